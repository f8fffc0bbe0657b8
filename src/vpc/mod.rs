//! Reads EC2's route tables, changes a route, and asks whether a change would be allowed.
//!
//! ```text
//!   driver --read_routes--> Cloud ----> DescribeRouteTables, DescribeAddresses
//!          --read_zones---> Cloud ----> DescribeRouteTables, DescribeSubnets
//!          --swap---------> Cloud --+-> ReplaceRoute | CreateRoute | AssociateAddress
//!          |                        |
//!          |                      Gate: asked each time the request's body is polled
//!          '-dry_run------> Cloud ----> the same with DryRun: changes nothing, needs no permit
//! ```
//!
//! Each call has a deadline, and the adapter does not retry it. The engine decides in its next step whether to retry.

pub use crate::cloud::{Cloud, door};
pub use crate::model::route::{
    CloudError, Fenced, ObservedRoutes, Outcome, Stamp, SubnetZones, Swap, UnmanagedRoute, Verb,
};

#[cfg(feature = "aws")]
mod call;
#[cfg(feature = "aws")]
mod credentials;
#[cfg(feature = "aws")]
pub mod dns;
#[cfg(feature = "aws")]
pub mod ec2;
#[cfg(feature = "aws")]
mod errors;
#[cfg(feature = "aws")]
mod fenced_body;
#[cfg(all(any(test, fuzzing), feature = "aws"))]
pub mod fuzz;
#[cfg(feature = "aws")]
pub mod http;
#[cfg(feature = "aws")]
pub mod imds;
#[cfg(feature = "aws")]
pub mod notices;
#[cfg(feature = "aws")]
mod offload;
#[cfg(feature = "aws")]
pub mod own_interface;
#[cfg(feature = "aws")]
pub mod own_vpc;
#[cfg(feature = "aws")]
pub mod pool;
#[cfg(feature = "aws")]
pub mod private_ips;
#[cfg(feature = "aws")]
pub mod proxy;
#[cfg(feature = "aws")]
mod routes;
#[cfg(feature = "aws")]
mod tables;
#[cfg(feature = "aws")]
pub mod unmanaged;
#[cfg(feature = "aws")]
mod user_agent;
#[cfg(feature = "aws")]
pub mod warm;
