//! Tests the relay's rules and devices on a real kernel.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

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
