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

use std::future::Future;
use std::sync::Arc;

use crate::decide::{Gate, Permit};
use crate::model::EniId;
pub use crate::model::route::{
    CloudError, Fenced, ObservedRoutes, Outcome, Stamp, SubnetZones, Swap, UnmanagedRoute, Verb,
};

#[cfg(feature = "aws")]
mod call;
#[cfg(feature = "aws")]
mod credentials;
#[cfg(feature = "aws")]
pub mod dns;
pub mod door;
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

/// The interface to the cloud. `vpc::ec2` implements it for AWS.
pub trait Cloud: Send + Sync + 'static {
    /// Reads the current state of every managed route table and of the Elastic IPs. The result includes the group's
    /// Elastic IPs and any others on `interfaces`. If `interfaces` is empty, it includes every Elastic IP in the
    /// region. The caller decides whether to retry after an error.
    fn read_routes(
        &self,
        interfaces: &[EniId],
        stamp: Stamp,
    ) -> impl Future<Output = Result<ObservedRoutes, CloudError>> + Send;

    /// Reads the zones of each table's subnets. The caller decides whether to retry after an error.
    fn read_zones(&self, stamp: Stamp) -> impl Future<Output = Result<SubnetZones, CloudError>> + Send;

    /// Makes one attempt to change a route. Checks `permit` against `gate` each time bytes are about to be sent.
    fn swap(&self, swap: Swap, permit: Permit, gate: Arc<Gate>) -> impl Future<Output = Outcome> + Send;

    /// Checks whether EC2 would allow the swap, with a single `DryRun` request. Changes nothing, and needs no permit.
    fn dry_run(&self, swap: Swap, stamp: Stamp) -> impl Future<Output = Result<(), CloudError>> + Send;
}
