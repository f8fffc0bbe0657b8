//! The commands of vipctl that set up or change a cluster. Each module is one command, with its arguments and its `run`.
//!
//! ```text
//!   the operator's machine                                                       each host
//!   certs (the CA) -----.
//!   iam_policy ---------'--> init --- a bundle for each host --> apply ---- ssh --> install
//!                                                                rollout -- ssh --> host_haproxy
//! ```

#![warn(unreachable_pub)]

pub mod apply;
pub mod certs;
pub mod host_haproxy;
pub mod iam_policy;
pub mod init;
pub mod install;
pub mod rollout;
#[cfg(test)]
mod tests;
