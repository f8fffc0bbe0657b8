//! Who can be elected.

pub mod candidates;
