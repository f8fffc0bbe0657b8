//! Tests the relay's rules and devices on a real kernel.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]
#![allow(clippy::single_range_in_vec_init, reason = "HAProxy has a list of port ranges")]

mod forwarding;
mod group;
mod guards;
mod handshakes;
mod hosts;
mod network;
mod nft;
mod probes;
mod search;
mod upkeep;
