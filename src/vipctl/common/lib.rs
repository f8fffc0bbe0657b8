//! What all commands of vipctl share: errors, output, durations, new files, shell quoting and signals. It calls no member's API.
//!
//! ```text
//! a command -> console (where the text goes) -> error (cause, next step, exit code) -> render (how it looks)
//! ```

#![warn(unreachable_pub)]

pub mod cluster_dir;
pub mod console;
pub mod duration;
pub mod error;
pub mod json;
pub mod keepalived;
pub mod new_file;
pub mod reader;
pub mod render;
pub mod shell;
pub mod signals;
