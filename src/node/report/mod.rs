//! A member's report, parsed once when it arrives. The engine decides by [`Report::peer`]. `status` judges by the same
//! value, and explains with the other parts.

mod peer;

use std::net::IpAddr;
use std::sync::Arc;

use vipd_api::proto;
use vipd_engine::decide::{Peer, RelayStatus};
use vipd_model::route::Explanation;
use vipd_model::{Time, Vip, WallMs};
use vipd_transport::tls::Lifetime;

/// What remains of a member's last report after its process has exited.
#[derive(Clone, Debug)]
pub struct LastExit {
    pub at: Time,
    /// By this, `vipctl install` can tell whether the key of a terminated host is revoked.
    pub certificate_serial: String,
}

#[derive(Clone, Debug)]
pub struct Report {
    pub peer: Peer,
    pub haproxy: Haproxy,
    pub requests: Requests,
    pub aws: Aws,
    pub host: Host,
    /// The findings of `doctor` because of which clients get no answer there.
    pub blockers: Vec<Blocker>,
    pub relay: RelayStatus,
    /// The smoothed round trip from the local member, and the shortest of the last three.
    pub round_trip_ms: Option<f64>,
    pub least_round_trip_ms: Option<f64>,
    /// The message as it has arrived, for printing.
    pub wire: Arc<proto::Member>,
}

/// The details of a member's health.
#[derive(Clone, Debug)]
pub struct Haproxy {
    /// A check of HAProxy itself does not pass.
    pub is_blamed: bool,
    /// The limit that keeps new clients waiting.
    pub busy: Option<String>,
    /// Why a health check cannot look at HAProxy.
    pub blind_check: Option<String>,
    /// Describes the frontends and backends that do not work.
    pub why_down: Option<String>,
    /// The older and the newer process, while two accept clients.
    pub two_processes: Option<[u32; 2]>,
    /// The service port that no other member reaches.
    pub closed_port: Option<u16>,
}

/// What HAProxy's counters say about the clients' requests. The fields are those of `Rejections` in `admin.proto`.
pub type Requests = proto::Rejections;

#[derive(Clone, Debug)]
pub struct Aws {
    /// Explains [`Peer::ineligible`].
    pub ineligibility: Explanation,
    /// The member is ineligible because of its network interface.
    pub has_interface_problem: bool,
    /// Explains [`Peer::cut_off`].
    pub cut_off: Explanation,
    /// The latest error, if EC2 answers only with errors.
    pub failure: Option<Explanation>,
    /// The ids of the resources that the member may not change.
    pub denials: Vec<(String, Explanation)>,
}

#[derive(Clone, Debug)]
pub struct Host {
    /// `None` if the name is missing, or unsafe in a shell command.
    pub vip_interface: Option<String>,
    /// Why the last reload refused the file.
    pub refused_file: Option<String>,
    pub restart_for: Vec<String>,
    /// Why the member's ledger stays different from the owner's.
    pub ledger_problem: Option<String>,
    pub certificate: Option<Lifetime>,
    pub unverified_list: Option<proto::UnverifiedList>,
    pub keeps_too_many_lists: bool,
    /// One sentence for each name that does not resolve.
    pub unresolved: Vec<String>,
    pub second_hosts: Vec<SecondHost>,
}

/// A host that calls in the name of `member`, which runs elsewhere.
#[derive(Clone, Debug)]
pub struct SecondHost {
    pub member: String,
    pub source: Option<IpAddr>,
    pub is_clone: bool,
}

#[derive(Clone, Debug)]
pub struct Blocker {
    pub vips: Vec<Vip>,
    pub blocks_elastic_ips: bool,
    pub reason: String,
    pub remedy: String,
}

impl Report {
    /// Parses a report that arrived at `at`.
    pub fn parse(wire: Arc<proto::Member>, at: Time, is_reachable: bool) -> Self {
        let relay = wire.relay.clone().unwrap_or_default();
        Self {
            peer: peer::read_peer(&wire, at, is_reachable),
            haproxy: Haproxy::parse(&wire),
            requests: wire.rejections.clone().unwrap_or_default(),
            aws: Aws::parse(&wire),
            host: Host::parse(&wire),
            blockers: wire.blockers.iter().map(Blocker::parse).collect(),
            relay: RelayStatus {
                remaining: None,
                has_traffic: relay.has_traffic,
                is_stalled: relay.handshakes_fail,
                forwards_to: relay.forwards_to.and_then(|name| name.parse().ok()),
            },
            round_trip_ms: wire.round_trip_ms,
            least_round_trip_ms: wire.round_trip_least_ms,
            wire,
        }
    }
}

impl Haproxy {
    fn parse(wire: &proto::Member) -> Self {
        Self {
            is_blamed: wire.haproxy_blamed,
            busy: text(&wire.haproxy_busy),
            blind_check: text(&wire.blind_check),
            why_down: text(&wire.proxies_down_reason),
            two_processes: wire.second_haproxy.map(|two| [two.older, two.newer]),
            closed_port: wire.closed_port.and_then(|port| port.try_into().ok()),
        }
    }
}

impl Aws {
    fn parse(wire: &proto::Member) -> Self {
        let denied = wire.rights.iter().filter(|right| !right.allowed);
        Self {
            ineligibility: wire.explain_ineligibility(),
            has_interface_problem: wire.not_eligible_parts.is_some(),
            cut_off: wire.explain_cloud_error(),
            failure: wire.explain_ec2_failure(),
            denials: denied.map(|right| (right.route_table.clone(), right.explain_error())).collect(),
        }
    }
}

impl Host {
    fn parse(wire: &proto::Member) -> Self {
        let is_plain = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        let second_host = |host: &proto::SecondHost| SecondHost {
            member: host.member.clone(),
            source: host.source.parse().ok(),
            is_clone: host.is_clone,
        };
        // A certificate whose start is unknown counts as long-lived.
        let from = wire.certificate_from.as_deref().and_then(WallMs::of_rfc3339).unwrap_or(WallMs(0));
        let until = wire.certificate_expires.as_deref().and_then(WallMs::of_rfc3339);
        Self {
            vip_interface: text(&wire.vip_interface).filter(is_plain),
            refused_file: text(&wire.config_refused),
            restart_for: wire.restart_for.clone(),
            ledger_problem: text(&wire.ledger_problem),
            certificate: until.map(|until| Lifetime { from, until }),
            unverified_list: wire.unverified_list.clone(),
            keeps_too_many_lists: wire.too_many_lists,
            unresolved: wire.unresolved.clone(),
            second_hosts: wire.second_hosts.iter().map(second_host).collect(),
        }
    }
}

impl Blocker {
    fn parse(wire: &proto::Blocker) -> Self {
        Self {
            vips: wire.vips.iter().filter_map(|vip| vip.parse().ok()).collect(),
            blocks_elastic_ips: wire.elastic_ips,
            reason: wire.reason.clone(),
            remedy: wire.remedy.clone(),
        }
    }
}

/// Protobuf writes an absent text as an empty one.
fn text(field: &str) -> Option<String> {
    (!field.is_empty()).then(|| field.to_owned())
}
