//! What a member asks of the cloud, without the SDK. The crate `vpc` implements it for AWS, and the simulation for its
//! model of EC2.
//!
//! Invariant: the bytes of a swap leave only through a [`fence::AttemptFence`], which checks the permit each time.

#![warn(unreachable_pub)]

pub mod fence;
pub mod inspect;
pub mod private_ips;

use std::sync::Arc;

use vipd_engine::decide::{Gate, Permit};
use vipd_model::EniId;
use vipd_model::route::{CloudError, Ec2RequestStamp, ObservedRoutes, RouteSwap, SubnetZones, SwapOutcome};

/// The interface to the cloud.
pub trait Cloud: Send + Sync + 'static {
    /// Reads the current state of every managed route table and of the Elastic IPs. The result includes the cluster's
    /// Elastic IPs and any others on `interfaces`. If `interfaces` is empty, it includes every Elastic IP in the
    /// region. The caller decides whether to retry after an error.
    fn read_routes(
        &self,
        interfaces: &[EniId],
        stamp: Ec2RequestStamp,
    ) -> impl Future<Output = Result<ObservedRoutes, CloudError>> + Send;

    /// Reads the zones of each table's subnets. The caller decides whether to retry after an error.
    fn read_zones(
        &self,
        stamp: Ec2RequestStamp,
    ) -> impl Future<Output = Result<SubnetZones, CloudError>> + Send;

    /// Makes one attempt to change a route. Checks `permit` against `gate` each time bytes are about to be sent.
    fn swap(
        &self,
        swap: RouteSwap,
        permit: Permit,
        gate: Arc<Gate>,
    ) -> impl Future<Output = SwapOutcome> + Send;

    /// Checks whether EC2 would allow the swap, with a single `DryRun` request. Changes nothing, and needs no permit.
    fn dry_run(
        &self,
        swap: RouteSwap,
        stamp: Ec2RequestStamp,
    ) -> impl Future<Output = Result<(), CloudError>> + Send;
}
