//! The engine's settings, from the configuration file and the host.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{
    AllocationId, EniId, Incarnation, MemberDescription, Name, QuorumLossPolicy, RouteTableId, RoutingMode,
    UnreachablePortPolicy, Vip,
};

#[derive(Clone, Debug)]
pub struct MemberSettings {
    pub me: Name,
    pub my_incarnation: Incarnation,
    pub vips: Vec<Vip>,
    pub elastic_ips: Vec<AllocationId>,
    /// The id of this member's availability zone. Unlike the zone's name, the id is the same in every AWS account.
    pub zone_id: Option<String>,
    /// The network interface that the routes point at while this member owns the VIP. A witness may have none.
    pub eni: Option<EniId>,
    /// A safety margin: the leader stops using its lease this long before the lease expires.
    pub margin: Duration,
    pub election_max: Duration,
    pub attempt_timeout: Duration,
    /// `vip.lifetime_s`; `None` if the address has no lifetime.
    pub address_lifetime: Option<Duration>,
    /// How long a former owner serves its connections; zero switches the relay off.
    pub relay_limit: Duration,
    pub reloadable: ReloadableSettings,
}

/// The settings that a reload may change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReloadableSettings {
    /// This member's description from the local configuration file. The leader copies it into the Raft membership, and
    /// decisions are based on that copy.
    pub own_description: MemberDescription,
    /// The routing mode in the local configuration file. The mode that is actually in effect is stored in the ledger.
    pub routing: RoutingMode,
    /// `aws.table_zones`. `None` means that the table has no zone.
    pub table_zones: BTreeMap<RouteTableId, Option<Name>>,
    /// The route tables listed in the configuration file. Tagged tables are discovered separately, on each read.
    pub tables: Vec<RouteTableId>,
    pub create_missing: bool,
    pub reconcile_interval: Duration,
    pub on_quorum_loss: QuorumLossPolicy,
    pub failback: bool,
    pub min_hold: Duration,
    pub on_unreachable: UnreachablePortPolicy,
    /// `health.service_ports`. Empty if the file does not name them.
    pub service_ports: BTreeSet<u16>,
    /// `health.required_backends`. Empty if vipd does not read HAProxy's backends.
    pub required_backends: BTreeSet<String>,
    pub shutdown_wait: Duration,
}
