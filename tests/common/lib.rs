//! Helpers that several test programs share.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

pub mod anybody;
pub mod lab_process;
pub mod pair;
pub mod random;
pub mod reference;
pub mod tool;
pub mod verbs;
pub mod wait;
