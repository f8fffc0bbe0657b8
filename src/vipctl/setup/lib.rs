//! The commands of vipctl that set up or change a cluster. Each module is one command, with its arguments and its `run`.
//!
//! ```text
//!   the operator's machine                                                       each host
//!   certs (the CA) -----.
//!   iam_policy ---------'--> init --- a bundle for each host --> apply -- ssh --> install
//! ```

#![warn(unreachable_pub)]

pub mod apply;
pub mod certs;
pub mod iam_policy;
pub mod init;
pub mod install;
