//! Connections between members, and from operators: mutual TLS (`tls`), and how a connection comes in (`conn`).
//!
//! Invariant: no request reaches a service before its caller is known, authorized and within the limits.

#![warn(unreachable_pub)]

pub mod conn;
pub mod tls;
