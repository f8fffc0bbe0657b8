//! The decisions of a member (`decide`), and the state that results from the Raft log (`ledger`).
//!
//! Invariant: no IO, clock, `await`, lock, log or randomness. The same events always give the same effects.

#![warn(unreachable_pub)]

pub mod decide;
pub mod ledger;
