//! The commands of vipctl that inspect or operate a running cluster. Each sends requests to a member, prints the response,
//! and reports the outcome in its exit code.
//!
//! Each public module is one command, with its arguments and its `run`, except that `order` has four small ones.
//! The private modules are what the commands share.

#![warn(unreachable_pub)]

pub mod await_termination;
pub mod check;
pub mod doctor;
pub mod drain;
pub mod drill;
pub mod follow;
pub mod history;
pub mod in_service;
pub mod member;
pub mod order;
pub mod report;
pub mod rescue;
pub mod routes;
pub mod status;
pub mod transfer_leader;

mod fold;
mod idle;
mod moves;
mod progress;
mod view;
