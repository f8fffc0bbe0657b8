//! Reads EC2's route tables, changes a route, and asks whether a change would be allowed. No other
//! library refers to the AWS SDK.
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
//! Invariant: each call has a deadline, and is not retried here. The engine decides in its next step whether to retry.

#![warn(unreachable_pub)]

pub use vipd_cloud_traits::{Cloud, fence};
pub use vipd_model::route::{
    CloudError, Ec2RequestStamp, GateRefusalReason, ObservedRoutes, RouteSwap, RouteSwapAction, SubnetZones,
    SwapOutcome, UnmanagedRoute,
};

mod call;
mod credentials;
pub mod dns;
pub mod ec2;
mod errors;
mod fenced_body;
#[cfg(debug_assertions)]
pub mod fuzz;
pub mod http;
pub mod imds;
pub mod notices;
mod offload;
pub mod own_interface;
pub mod own_vpc;
pub mod pool;
pub mod private_ips;
pub mod proxy;
mod routes;
mod tables;
pub mod unmanaged;
mod user_agent;
pub mod warm;

/// Returns the set of defaults that the AWS SDK uses in vipd. It is named, so that an update of the SDK changes none.
#[allow(deprecated, reason = "the SDK deprecates every version but its newest")]
pub fn behavior_version() -> aws_config::BehaviorVersion {
    aws_config::BehaviorVersion::v2026_01_12()
}
