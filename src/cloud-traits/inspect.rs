//! What a member reads from the cloud about its own surroundings, above all for `vipctl doctor`. Nothing here changes a route.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::IpNet;
use vipd_model::route::{CloudError, Ec2RequestStamp, ElasticIp, RouteSwap, UnmanagedRoute};
use vipd_model::{AllocationId, EniId, RouteTableId, Vip};

#[async_trait::async_trait]
pub trait CloudInspector: Send + Sync {
    fn region(&self) -> Option<&str>;

    /// Reports whether EC2 and STS are currently reached through the proxy or directly. Omits hosts for which no proxy
    /// is configured.
    fn reached(&self) -> Vec<EndpointProxyStatus>;

    /// How many seconds EC2's clock is ahead of this machine's wall clock. `None` before the first answer.
    fn clock_ahead(&self) -> Option<i64>;

    /// Reads the route table attributes that `vipctl doctor` needs.
    async fn survey(&self, stamp: Ec2RequestStamp) -> Result<Vec<RouteTableAttributes>, CloudError>;

    /// Returns the tables that have the configured tag but belong to another VPC. Each read by tag updates the list,
    /// including the reads made by [`survey`](Self::survey).
    fn foreign_tables(&self) -> ForeignRouteTables;

    async fn unmanaged_tables(&self, stamp: Ec2RequestStamp) -> Result<UnmanagedRouteTables, CloudError>;

    /// Reads this member's interface `eni`. `NotFound` if it does not exist in this region and account.
    async fn eni_facts(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<EniAttributes, CloudError>;

    /// Reads all network interfaces of `instance`. All of them matter, because traffic for the VIP may arrive on one
    /// interface while the responses leave through another.
    async fn enis_of(&self, instance: &str, stamp: Ec2RequestStamp) -> Result<Vec<InstanceEni>, CloudError>;

    /// Sends one `DryRun` request to test whether disabling the source/dest check would be
    /// allowed. If the endpoint ignores `DryRun`, the request actually disables the source/dest check. That is
    /// harmless, because vipd is configured to disable the check anyway.
    async fn dry_run_fix(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<(), CloudError>;

    /// Reads the cluster's Elastic IPs, plus any unrelated Elastic IPs on `interfaces`. The unrelated ones show which
    /// private addresses are already in use. If `interfaces` is empty, reads the Elastic IPs of the whole region, which
    /// is slow in a large account.
    async fn read_elastic_ips(
        &self,
        interfaces: &[EniId],
        stamp: Ec2RequestStamp,
    ) -> Result<BTreeMap<AllocationId, ElasticIp>, CloudError>;

    async fn interface_addresses(
        &self,
        eni: &EniId,
        stamp: Ec2RequestStamp,
    ) -> Result<EniAddresses, CloudError>;

    /// Returns the target of the default route in the interface's subnet, or `None` if there is no active default
    /// route.
    async fn default_route(
        &self,
        interface: &EniAddresses,
        stamp: Ec2RequestStamp,
    ) -> Result<Option<String>, CloudError>;

    /// The same as [`Cloud::dry_run`](crate::Cloud::dry_run), for a trait object.
    async fn dry_run_swap(&self, swap: RouteSwap, stamp: Ec2RequestStamp) -> Result<(), CloudError>;
}

/// The route tables of the VPC that vipd does not manage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UnmanagedRouteTables {
    /// Their routes for the VIPs.
    pub routes: Vec<UnmanagedRoute>,
    /// Those that are associated with a subnet, and have no route for any VIP.
    pub unrouted: Vec<RouteTableId>,
    /// The main table, if it is not among those and has no such route either. Only DescribeSubnets could show whether a subnet
    /// uses it.
    pub unrouted_main: Option<RouteTableId>,
}

/// The attributes of a network interface that a member needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EniAttributes {
    /// True if the source/dest check is enabled, in which case EC2 drops packets to and from overlay addresses.
    pub source_dest_check: bool,
    /// True if the interface is attached to an instance. A route to a detached interface is a black hole.
    pub attached: bool,
    pub zone: String,
    pub vpc: String,
    /// Empty if the interface is not attached to an instance.
    pub instance: String,
}

/// A network interface of an instance.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InstanceEni {
    pub eni: EniId,
    pub mac: String,
    pub source_dest_check: bool,
}

/// The attributes of a route table that `vipctl doctor` needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteTableAttributes {
    pub id: RouteTableId,
    pub vpc: String,
    /// The AWS account that owns the table.
    pub owner: String,
    /// The VPC's own ranges, which the table routes locally.
    pub local: Vec<IpNet>,
    /// The VIPs that have only an advertised route in this table, each paired with the source of the advertisement.
    pub advertised: Vec<(Vip, String)>,
}

/// The private IPv4 addresses of an interface, along with its subnet, VPC and account.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EniAddresses {
    pub primary: Ipv4Addr,
    pub secondary: Vec<Ipv4Addr>,
    pub subnet: String,
    pub vpc: String,
    pub account: String,
}

/// The tagged tables that vipd ignores because they are in another VPC, each with the id of that VPC.
pub type ForeignRouteTables = BTreeMap<RouteTableId, String>;

/// The current path to a host for which a proxy is configured.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EndpointProxyStatus {
    pub host: String,
    /// The proxy's URL, without a password.
    pub proxy: String,
    /// Why vipd bypasses the proxy. `None` while it uses the proxy.
    pub bypass_reason: Option<String>,
}
