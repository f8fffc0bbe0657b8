//! Handles incoming connections: accepts them, detects their protocol, limits their number, and authenticates and
//! authorizes their callers.
//!
//! ```text
//!   TCP  --accept--> handshake (TLS) --> detect --> limiter --> RpcCaller --> authorize --> rpc, raft
//!   unix --accept--> socket (SO_PEERCRED) ------> limiter --> RpcCaller --> authorize --> rpc
//! ```
//!
//! Only the peer port needs `detect`, which separates lifelines from gRPC connections. Lifelines skip the later stages,
//! so the limiter does not count them. `rpc` handles operators' requests.

pub mod accept;
pub mod authorize;
pub mod caller;
pub mod detect;
pub mod inflight_bytes;
pub mod limiter;
pub mod limits;
pub mod max_age;
pub mod roles;
pub mod socket;
pub mod truncate_errors;
