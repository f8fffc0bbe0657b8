//! The APIs for operators (gRPC, on a TCP port and a unix socket) and for monitoring (plain HTTP).
//!
//! ```text
//!   vipctl --conn--> AdminService --> AdminHandler --DriverQuery--> driver
//!   another member --Forward-----------^    '--Forward--> the leader
//!   Prometheus --HTTP--> http
//! ```

pub mod admin;
pub mod admin_handler;
pub mod bind;
mod delegated;
pub mod http;
pub mod listen;
mod recent;
pub mod status;
