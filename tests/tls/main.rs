//! Which callers are authenticated, and what each may call. Covers `src/transport/tls`, `src/transport/conn/roles.rs`
//! and the code that uses them.

mod age;
mod bounds;
mod chains;
mod doctor;
mod forged;
mod handshake;
mod host;
mod kept_lists;
mod lifeline;
mod local;
mod material;
mod member;
mod open_connections;
mod peer_lists;
mod pem;
mod pki;
mod places;
mod raw;
mod refused;
mod removed;
mod revoked;
mod roles;
mod start;
mod unverified_lists;
