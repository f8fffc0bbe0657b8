//! Tests of the engine in virtual time, one for each rule. `invariants` checks every step of every test.

mod address;
mod claiming;
mod configured;
mod doubting;
mod failback;
mod fence;
mod invariants;
mod leader_died;
mod membership;
mod orders;
mod preconnect;
mod random;
mod reaching;
mod recall;
mod rehearsing;
mod relay;
mod repairing;
mod service;
mod settling;
mod standing;
mod swapping;
mod switchover;
mod words;
mod world;
