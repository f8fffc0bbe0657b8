//! The route types that the engine and the cloud adapter share.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use super::{
    AllocationId, EniId, Epoch, Name, ObservedRoute, ObservedRouteMap, RouteKey, RouteTableId, Term, Vip,
};

mod denial;
mod explanation;
pub use denial::NEEDS_LOGIN;
pub use explanation::CloudErrorExplanation;

/// The maximum number of routes (route tables times VIPs, plus Elastic IPs) that one cluster manages. A claim lists all
/// the routes that it will change, and has to fit into one log entry of 32 KiB (`raft::codec::MAX_COMMAND_BYTES`). The
/// longest route takes 92 bytes: an IPv6 VIP in a table whose id has 17 digits.
pub const ROUTES_MAX: usize = 350;

/// The maximum number of Elastic IPs in a cluster. The limit is ample, because each Elastic IP needs a secondary private
/// address on every member, and a large network interface supports only 15 addresses.
pub const ELASTIC_IPS_MAX: usize = 16;

/// The time limit for one read of all route tables. The adapter fails a read that takes longer. The engine therefore
/// waits at most this long for a pending read before it starts a new one. The limit is generous because a search by tag
/// can return many pages, which are fetched sequentially.
pub const READ_DEADLINE: Duration = Duration::from_secs(30);

/// The term and claim under which a request to EC2 is made. Both are appended to the request's User-Agent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ec2RequestStamp {
    pub term: Term,
    pub epoch: Epoch,
}

/// The timeout for `AssociateAddress`, unless `aws.attempt_timeout_ms` is longer. AWS users report that the call takes
/// up to 3.4 s. A call that times out has to be retried, and AWS may charge for the retry.
pub const ASSOCIATION_TIMEOUT: Duration = Duration::from_secs(4);

/// How long packets may still arrive at an Elastic IP's previous server after EC2 shows the new association.
pub const ASSOCIATION_LAG: Duration = Duration::from_secs(8);

/// The result of one read of the route tables and the Elastic IPs.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObservedRoutes {
    /// The state of each managed route. There is one entry per VIP and route table, and one per Elastic IP of the
    /// cluster. Tables and Elastic IPs that were not found have no entries.
    pub routes: ObservedRouteMap,
    /// The route tables in update order: first those listed in the configuration, then those found by tag.
    pub tables: Vec<RouteTableId>,
    /// The tables that are listed in the configuration but do not exist.
    pub absent: BTreeSet<RouteTableId>,
    /// The routes that were advertised into their table rather than created with CreateRoute. Each value describes the
    /// source, such as `vgw-0a1b, a virtual private gateway`. These routes count as missing, because EC2 cannot replace
    /// them. A route made with CreateRoute takes precedence over an advertised one.
    pub advertised: BTreeMap<RouteKey, String>,
    /// All Elastic IPs in the region, including those that the cluster does not manage. Empty if the cluster manages none.
    pub elastic_ips: BTreeMap<AllocationId, ElasticIp>,
    /// The cluster's Elastic IPs. Empty if they have never been read.
    pub own_elastic_ips: Vec<AllocationId>,
    /// The error, if the route tables could be read but the Elastic IPs could not. In that case `elastic_ips` may hold
    /// data from an earlier read.
    pub elastic_ip_error: Option<CloudErrorExplanation>,
}

impl ObservedRoutes {
    /// Stores `all` as the region's Elastic IPs, and adds a route for each one that is listed in `own`.
    pub fn set_elastic_ips(&mut self, own: &[AllocationId], all: BTreeMap<AllocationId, ElasticIp>) {
        for (allocation, ip) in all.iter().filter(|(allocation, _)| own.contains(allocation)) {
            let target = ip.association.as_ref().map(|to| ObservedRoute::Active(Some(to.eni.clone())));
            self.routes.insert(
                RouteKey::Elastic { allocation: allocation.clone() },
                target.unwrap_or(ObservedRoute::Missing),
            );
        }
        self.elastic_ips = all;
        self.own_elastic_ips = own.to_vec();
    }

    /// If reading the Elastic IPs failed, copies them from `before`, which is an earlier result. The stale data does
    /// not prove where an Elastic IP is now, but still shows which ones exist and which private addresses are taken.
    pub fn keep_elastic_ips_of(&mut self, before: Self) {
        if self.elastic_ip_error.is_some() {
            self.elastic_ips = before.elastic_ips;
            self.own_elastic_ips = before.own_elastic_ips;
        }
    }

    /// Returns the error that prevented `route` from being read, if any.
    pub fn error_of(&self, route: &RouteKey) -> Option<&CloudErrorExplanation> {
        if route.is_elastic() { self.elastic_ip_error.as_ref() } else { None }
    }

    /// Returns true if `route` refers to a route table or an Elastic IP that does not exist.
    pub fn is_absent(&self, route: &RouteKey) -> bool {
        match route {
            RouteKey::Overlay { table, .. } => self.absent.contains(table),
            RouteKey::Elastic { allocation } => {
                self.own_elastic_ips.contains(allocation) && !self.elastic_ips.contains_key(allocation)
            }
        }
    }

    pub fn leads_to(&self, route: &RouteKey, destination: &RouteDestination) -> bool {
        match route {
            RouteKey::Overlay { .. } => {
                matches!(self.routes.get(route), Some(ObservedRoute::Active(Some(eni))) if *eni == destination.eni)
            }
            RouteKey::Elastic { .. } if self.elastic_ip_error.is_some() => false,
            RouteKey::Elastic { allocation } => self
                .elastic_ips
                .get(allocation)
                .is_some_and(|ip| ip.association.as_ref() == Some(destination)),
        }
    }

    /// Returns the Elastic IP that is associated with `destination`, unless the cluster manages it. Associating one of
    /// the cluster's Elastic IPs with `destination` would displace this foreign one.
    pub fn foreign_ip_on(&self, destination: &RouteDestination) -> Option<&AllocationId> {
        let (allocation, _) =
            self.elastic_ips.iter().find(|(_, ip)| ip.association.as_ref() == Some(destination))?;
        (!self.own_elastic_ips.contains(allocation)).then_some(allocation)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElasticIp {
    pub public_ip: Ipv4Addr,
    pub association: Option<RouteDestination>,
}

/// The target of a route: a member's network interface and, for an Elastic IP, a private address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteDestination {
    pub eni: EniId,
    /// The private address that the Elastic IP is associated with; `None` for an overlay address.
    pub private_ip: Option<Ipv4Addr>,
}

/// Maps each route table of the VPC to the zones of the subnets that use the table.
pub type SubnetZones = BTreeMap<RouteTableId, BTreeSet<Name>>;

/// A route for a VIP in one of the VPC's unmanaged tables. vipd does not update it when the VIP moves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnmanagedRoute {
    pub table: RouteTableId,
    pub vip: Vip,
    /// The VIP, or a wider range with the VIP in it.
    pub destination: String,
    /// The network interface or gateway that it leads to.
    pub target: String,
}

impl UnmanagedRoute {
    /// Returns true if a move would cut off the clients that use this route. `members` holds the ids of the members'
    /// network interfaces. A route for a wider range, such as the default route, counts only if it targets one of those
    /// interfaces.
    pub fn concerns(&self, members: &[&str]) -> bool {
        self.destination == self.vip.to_string() || members.contains(&self.target.as_str())
    }
}

/// A change of one route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RouteSwap {
    pub route: RouteKey,
    pub eni: EniId,
    pub action: RouteSwapAction,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RouteSwapAction {
    Replace,
    Create,
    /// Associates an Elastic IP with this private address.
    Associate(Ipv4Addr),
}

impl RouteSwapAction {
    pub const ASSOCIATE: &str = "AssociateAddress";

    /// The name of EC2's action.
    pub fn api_name(self) -> &'static str {
        match self {
            RouteSwapAction::Replace => "ReplaceRoute",
            RouteSwapAction::Create => "CreateRoute",
            RouteSwapAction::Associate(_) => Self::ASSOCIATE,
        }
    }
}

/// Returns the AWS CLI command that creates a missing route (FAULTS 40). If `aws.create_missing` is set, vipd creates
/// the route automatically.
pub fn create_command(table: &str, destination: &str, eni: &str) -> String {
    let flag =
        if destination.contains(':') { "destination-ipv6-cidr-block" } else { "destination-cidr-block" };
    format!(
        "aws ec2 create-route --route-table-id {table} --{flag} {destination} --network-interface-id {eni}"
    )
}

/// The outcome of one attempt to change a route. Only a later read-back shows the route's final state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SwapOutcome {
    /// EC2 made the change.
    Done { request_id: Option<String> },
    /// Nothing was changed. Either EC2 refused the request, or the request was never sent and will not be sent later.
    Refused(CloudError),
    /// The fence blocked the call before any part of the request was sent.
    Fenced(GateRefusalReason),
    /// The response was missing or could not be parsed. EC2 may still make the change.
    Unknown(CloudError),
}

/// Why a call failed. It displays as its [`CloudErrorExplanation`].
#[derive(Clone, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum CloudError {
    Throttled {
        action: &'static str,
    },
    Unauthorized {
        action: &'static str,
        resource: String,
        message: String,
    },
    NotFound {
        action: &'static str,
        code: String,
        message: String,
    },
    Clock {
        action: &'static str,
        code: String,
    },
    Credentials {
        message: String,
    },
    Unreachable {
        action: &'static str,
        endpoint: String,
        message: String,
    },
    Timeout {
        action: &'static str,
        ms: u64,
    },
    /// Reading the route tables timed out. The timeout covers all pages of the response together.
    #[strum(serialize = "timeout")]
    SlowRead {
        action: &'static str,
        seconds: u64,
    },
    Dropped {
        action: &'static str,
    },
    Garbled {
        action: &'static str,
        message: String,
    },
    /// The endpoint reported success for a `DryRun` request, which means that it really made the change. EC2 itself
    /// always responds to a dry run with an error.
    #[strum(serialize = "error")]
    DryRunIgnored {
        action: &'static str,
    },
    #[strum(serialize = "error")]
    Other {
        action: &'static str,
        code: String,
        message: String,
    },
}

impl std::error::Error for CloudError {}

impl CloudError {
    /// Whether EC2 refused to create a route because it exists.
    pub fn says_route_exists(&self) -> bool {
        matches!(self, CloudError::Other { code, .. } if code == "RouteAlreadyExists")
    }

    /// Returns true if the call tried to replace a missing route, or to create an existing one.
    pub fn is_wrong_action(&self) -> bool {
        let is_missing = matches!(self, CloudError::NotFound { code, .. } if code == "InvalidParameterValue");
        is_missing || self.says_route_exists()
    }

    /// Returns true if the error is specific to this member (its host, its path to EC2 or its permissions), so another
    /// member might succeed. All other errors originate in EC2 itself.
    pub fn is_own(&self) -> bool {
        match self {
            CloudError::Unauthorized { .. }
            | CloudError::Clock { .. }
            | CloudError::Credentials { .. }
            | CloudError::Unreachable { .. }
            | CloudError::Timeout { .. }
            | CloudError::SlowRead { .. }
            | CloudError::Dropped { .. }
            | CloudError::Garbled { .. } => true,
            CloudError::Throttled { .. }
            | CloudError::NotFound { .. }
            | CloudError::DryRunIgnored { .. }
            | CloudError::Other { .. } => false,
        }
    }
}

/// Why the gate stopped a call. The reason appears as a label of `vipd_fenced_calls_total`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum GateRefusalReason {
    #[error("this member holds no open permit")]
    Closed,
    #[error("the permit is of another term or claim")]
    Superseded,
    #[error("the lease has expired")]
    LeaseOver,
}
