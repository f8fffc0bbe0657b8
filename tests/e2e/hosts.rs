//! Cloned hosts, and names that do not resolve.
