//! A HAProxy that is full, or that runs and cannot serve.
