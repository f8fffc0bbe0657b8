//! Every gauge: its name, its help text, and how its value is read. They are read when they are scraped.

use std::time::Duration;

use strum::VariantArray as _;

use crate::metrics::{Gauge, GaugeSample};
use crate::rpc::status::StatusInputs;
use vipd_api::problem::ProblemKind;
use vipd_api::proto::{Member, RelayState, Route, Status};
use vipd_api::relay::{forwarding, has_relay, targets};
use vipd_api::routes::is_leftover;
use vipd_api::verdict::Verdict;
use vipd_engine::decide::{Engine, MemberReport, RaftRole, UnreachablePortFinding};
use vipd_model::{DiskProblem, HostNoticeKind, RoutingMode};
use vipd_runtime::clock;
use vipd_transport::tls::CertificateLifetime;

/// What the gauges are read from.
pub(super) struct GaugeInputs<'a> {
    pub(super) view: StatusInputs<'a>,
    pub(super) report: MemberReport,
    pub(super) lifelines: usize,
    pub(super) lease_lowest: Duration,
    pub(super) status: Status,
}

fn is_outdated(inputs: &GaugeInputs<'_>) -> f64 {
    let members = &inputs.status.members;
    let me = members.iter().find(|member| member.name == inputs.view.config.member.as_str());
    me.is_some_and(|me| vipd_api::haproxy_cfg::missed_rollout(me, members).is_some()).into()
}

struct GaugeDefinition {
    name: &'static str,
    help: &'static str,
    read: GaugeReader,
}

enum GaugeReader {
    /// The gauge is 0 until the member belongs to a cluster.
    Always(fn(&GaugeInputs<'_>) -> f64),
    /// The gauge is absent while its value is unknown, so that no alert fires for a member that is still starting.
    IfKnown(fn(&GaugeInputs<'_>) -> Option<f64>),
    ByLabels(&'static [&'static str], fn(&GaugeInputs<'_>) -> Vec<GaugeSample>),
}

use GaugeReader::{Always, ByLabels, IfKnown};

const GAUGE_DEFINITIONS: &[GaugeDefinition] = &[
    GaugeDefinition {
        name: "vipd_term",
        help: "Raft's term",
        read: Always(|s| s.engine().raft().term.0 as f64),
    },
    GaugeDefinition {
        name: "vipd_is_leader",
        help: "1 on the leader",
        read: Always(|s| (s.engine().raft().role == RaftRole::Leader).into()),
    },
    GaugeDefinition {
        name: "vipd_is_owner",
        help: "1 on the owner of the VIP",
        read: Always(|s| s.engine().is_owner_with_lease(s.view.now).into()),
    },
    GaugeDefinition {
        name: "vipd_is_server",
        help: "1 on a member to which a route table or an Elastic IP is assigned",
        read: Always(|s| s.engine().is_assignee().into()),
    },
    GaugeDefinition {
        name: "vipd_zonal_routing",
        help: "1 while zonal routing is in force",
        read: Always(|s| (s.engine().routing() == RoutingMode::Zonal).into()),
    },
    GaugeDefinition {
        name: "vipd_lifelines",
        help: "Lifelines with an end here: on a follower its own to the leader, on the leader one of each other member",
        read: Always(|s| s.lifelines as f64),
    },
    GaugeDefinition {
        name: "vipd_has_leader",
        help: "1 where a leader is known",
        read: Always(|s| s.view.has_quorum().into()),
    },
    GaugeDefinition {
        name: "vipd_lease_remaining_seconds",
        help: "Until the owner's lease ends; 0 where there is none",
        read: Always(|s| {
            s.engine().open_permit().map_or(0.0, |permit| permit.deadline().since(s.view.now).as_secs_f64())
        }),
    },
    GaugeDefinition {
        name: "vipd_lease_lowest_seconds",
        help: "The least that was left of the owner's lease within the last 15 to 30 s; 0 where there was none",
        read: Always(|s| s.lease_lowest.as_secs_f64()),
    },
    GaugeDefinition {
        name: "vipd_haproxy_healthy",
        help: "0 where HAProxy is known to be unhealthy",
        read: IfKnown(|s| {
            Some((!s.engine().health().is_unhealthy() || s.report.peer.has_socket_moved).into())
        }),
    },
    GaugeDefinition {
        name: "vipd_haproxy_known",
        help: "0 where it is not known whether HAProxy is healthy, because a check cannot look at it",
        read: IfKnown(|s| Some((!s.is_health_uncertain()).into())),
    },
    GaugeDefinition {
        name: "vipd_haproxy_busy",
        help: "1 while a limit of HAProxy, such as maxconn, keeps new clients waiting",
        read: Always(|s| s.report.peer.is_full.into()),
    },
    GaugeDefinition {
        name: "vipd_haproxy_cfg_loaded",
        help: "0 where a configuration file of HAProxy has changed since its process started, as after a refused reload; absent if \
               vipd cannot tell",
        read: IfKnown(|s| s.view.haproxy_cfg.borrow().as_ref()?.loaded.map(f64::from)),
    },
    GaugeDefinition {
        name: "vipd_haproxy_outdated",
        help: "1 where a finished vipctl rollout haproxy has not reached this member, so that clients avoid it",
        read: Always(is_outdated),
    },
    GaugeDefinition {
        name: "vipd_haproxy_proxies_down",
        help: "Frontends that accept no connection, and backends without a server that is up",
        read: Always(|s| s.report.peer.proxies_down.unwrap_or(0).into()),
    },
    GaugeDefinition {
        name: "vipd_haproxy_backends_failing",
        help: "Backends that are required and down on this member, or that keep turning clients away. At least 1 \
               if all are down, or if a frontend is disabled",
        read: Always(|s| s.engine().failing_proxies() as f64),
    },
    GaugeDefinition {
        name: "vipd_haproxy_frontends_failing",
        help: "Frontends of the service on which most HTTP requests have been getting a 5xx or no response for 15 s",
        read: Always(|s| s.report.requests.failing_frontends.len() as f64),
    },
    GaugeDefinition {
        name: "vipd_declared_parts_lost",
        help: "Declared ports, backends and addresses that this member lacks, although the cluster used to serve them",
        read: Always(|s| s.report.peer.declared.lost().count() as f64),
    },
    GaugeDefinition {
        name: "vipd_service_port_closed",
        help: "1 while neither another member nor a client is seen to connect to one of this member's service ports",
        read: Always(|s| s.report.peer.port_finding.is_some_and(UnreachablePortFinding::is_risk).into()),
    },
    GaugeDefinition {
        name: "vipd_may_own",
        help: "0 where this member is not allowed to own the VIP; vipctl status says why",
        read: IfKnown(|s| Some(s.engine().ineligible().is_none().into())),
    },
    GaugeDefinition {
        name: "vipd_is_witness",
        help: "1 on a member that votes and is never to own",
        read: Always(|s| s.view.config.is_witness().into()),
    },
    GaugeDefinition {
        name: "vipd_paused",
        help: "1 while operators keep the cluster from moving",
        read: Always(|s| s.engine().ledger().paused.is_some().into()),
    },
    GaugeDefinition {
        name: "vipd_config_refused",
        help: "1 if the last reload was refused, so the previous configuration is in force",
        read: Always(|s| s.view.config_error.is_some().into()),
    },
    GaugeDefinition {
        name: "vipd_cannot_restart",
        help: "1 if vipd would not start with the configuration and the TLS files that are on the disk now",
        read: Always(|s| s.view.start_problem.is_some().into()),
    },
    GaugeDefinition {
        name: "vipd_clients_served",
        help: "1 if every route points to a member that serves all its clients, 0 if one does not; absent if this member cannot know",
        read: IfKnown(|s| Verdict::of(&s.status).are_served().map(f64::from)),
    },
    GaugeDefinition {
        name: "vipd_outage_suspected",
        help: "1 if this member cannot know whether clients are served, but a route probably points to a member that does not serve",
        read: Always(|s| s.status.outage_suspected.into()),
    },
    GaugeDefinition {
        name: "vipd_problem",
        help: "1 for the key of each problem that makes vipctl status say degraded; absent on a follower, whose vipctl shows the \
               leader's view",
        read: ByLabels(&["key"], |s| {
            let is_follower = s.engine().raft().role != RaftRole::Leader && s.view.has_quorum();
            if is_follower { Vec::new() } else { problems(&s.status) }
        }),
    },
    GaugeDefinition {
        name: "vipd_learner_for_seconds",
        help: "How long a member has been a learner that no change under way makes a voter; 0 where none is, and on all but the leader",
        read: Always(|s| s.status.members.iter().filter_map(|m| m.learner_for_s).max().unwrap_or(0) as f64),
    },
    GaugeDefinition {
        name: "vipd_peer_lag_entries",
        help: "Log entries a member is behind the leader",
        read: ByLabels(&["member"], |s| {
            s.status.members.iter().map(|m| sample([&m.name], m.lag as f64)).collect()
        }),
    },
    GaugeDefinition {
        name: "vipd_disk_sync_seconds",
        help: "How long a sync of the data directory takes: the shortest of the last three",
        read: Always(|s| s.report.disk.sync.as_secs_f64()),
    },
    GaugeDefinition {
        name: "vipd_disk_free_bytes",
        help: "The free space for the data directory",
        read: IfKnown(|s| s.report.disk.free_bytes.map(|bytes| bytes as f64)),
    },
    GaugeDefinition {
        name: "vipd_disk_problem",
        help: "1 for the worst problem of the data directory's disk: stalled, full or slow",
        read: ByLabels(&["problem"], disk_problems),
    },
    GaugeDefinition {
        name: "vipd_host_notice",
        help: "1 for AWS's most urgent notice that this host leaves",
        read: ByLabels(&["kind"], host_notices),
    },
    GaugeDefinition {
        name: "vipd_certificate_expiry_seconds",
        help: "Until this member's certificate expires, less than 0 if it has expired; absent without TLS",
        read: IfKnown(|s| Some(seconds_left(s.view.credentials?.lifetime()))),
    },
    GaugeDefinition {
        name: "vipd_certificate_lifetime_seconds",
        help: "How long this member's certificate is valid in all; absent without TLS",
        read: IfKnown(|s| Some(s.view.credentials?.lifetime().seconds() as f64)),
    },
    GaugeDefinition {
        name: "vipd_ca_expiry_seconds",
        help: "Until the CA of this member's certificate expires; absent without TLS",
        read: IfKnown(|s| s.view.credentials?.ca_lifetime().map(seconds_left)),
    },
    GaugeDefinition {
        name: "vipd_ca_lifetime_seconds",
        help: "How long that CA is valid in all; absent without TLS",
        read: IfKnown(|s| Some(s.view.credentials?.ca_lifetime()?.seconds() as f64)),
    },
    GaugeDefinition {
        name: "vipd_relayed_connections",
        help: "Connections that a former owner still serves, by the owner",
        read: ByLabels(&["member"], |s| s.relay_samples(|_, relay| Some(relay.connections as f64))),
    },
    GaugeDefinition {
        name: "vipd_relay_remaining_seconds",
        help: "How long until those that are still open are reset; absent with zonal routing, which has no limit",
        read: ByLabels(&["member"], |s| {
            s.relay_samples(
                |_, relay| if relay.connections == 0 { Some(0.0) } else { Some(relay.ends_in_s? as f64) },
            )
        }),
    },
    GaugeDefinition {
        name: "vipd_traffic_enters",
        help: "1 if clients' packets enter at that member's host, by the owner",
        read: ByLabels(&["member"], |s| s.relay_samples(|_, relay| Some(relay.has_traffic.into()))),
    },
    GaugeDefinition {
        name: "vipd_traffic_forwarded",
        help: "1 if that member's host forwards the clients' packets that enter there, by the owner",
        read: ByLabels(&["member"], |s| {
            s.relay_samples(|member, _| Some(forwarding(member).is_some().into()))
        }),
    },
    GaugeDefinition {
        name: "vipd_route_lag_seconds",
        help: "How long packets still entered at that member after EC2 had shown the last move away from it, by the owner",
        read: ByLabels(&["member"], |s| {
            s.relay_samples(|_, relay| Some(relay.route_lag_ms? as f64 / 1000.0))
        }),
    },
    GaugeDefinition {
        name: "vipd_move_resets_connections",
        help: "1 where a planned move to that member would reset the open connections, by the owner",
        read: ByLabels(&["member"], move_resets),
    },
    GaugeDefinition {
        name: "vipd_route_in_sync",
        help: "1 where the route or the Elastic IP points to the member to which it is assigned",
        read: ByLabels(&["vip", "route_table"], routes_in_sync),
    },
    GaugeDefinition {
        name: "vipd_route_tables_absent",
        help: "Listed route tables that do not exist",
        read: Always(|s| {
            let first = s.status.vips.iter().take(1).filter(|vip| vip.allocation.is_none());
            first.flat_map(|vip| &vip.routes).filter(|route| route.is_absent).count() as f64
        }),
    },
    GaugeDefinition {
        name: "vipd_route_server",
        help: "1 for the member to which a route table or an Elastic IP is assigned, by the owner",
        read: ByLabels(&["route_table", "zone", "server"], route_assignees),
    },
    GaugeDefinition {
        name: "vipd_served_from_other_zone",
        help: "1 if a route table of that zone is assigned to a member in another zone, by the owner",
        read: ByLabels(&["route_table", "zone"], served_from_other_zones),
    },
];

/// The gauges of a member that does not belong to a cluster yet.
pub fn at_start() -> impl Iterator<Item = Gauge> {
    let rows = GAUGE_DEFINITIONS.iter().filter(|row| matches!(row.read, Always(_)));
    rows.map(|&GaugeDefinition { name, help, .. }| Gauge {
        name,
        help,
        labels: &[],
        samples: vec![sample([], 0.0)],
    })
}

impl GaugeDefinition {
    fn read(&self, snapshot: &GaugeInputs<'_>) -> Gauge {
        let (labels, samples): (&[&str], _) = match self.read {
            Always(read) => (&[], vec![sample([], read(snapshot))]),
            IfKnown(read) => (&[], read(snapshot).map(|value| sample([], value)).into_iter().collect()),
            ByLabels(labels, read) => (labels, read(snapshot)),
        };
        Gauge { name: self.name, help: self.help, labels, samples }
    }
}

impl GaugeInputs<'_> {
    fn engine(&self) -> &Engine {
        self.view.engine
    }

    fn is_health_uncertain(&self) -> bool {
        let MemberReport { peer, haproxy, .. } = &self.report;
        self.engine().health().is_unknown() || haproxy.blind_check.is_some() || peer.has_socket_moved
    }

    pub(super) fn gauges(&self) -> Vec<Gauge> {
        GAUGE_DEFINITIONS.iter().map(|row| row.read(self)).collect()
    }

    /// Returns one sample for each member's relay. Only the owner exports these samples, so that summing the metric
    /// across members does not count a relay twice.
    fn relay_samples(&self, value: fn(&Member, &RelayState) -> Option<f64>) -> Vec<GaugeSample> {
        if !self.engine().is_owner() {
            return Vec::new();
        }
        let members = self.status.members.iter();
        members
            .filter_map(|member| Some(sample([&member.name], value(member, member.relay.as_ref()?)?)))
            .collect()
    }

    /// Each assigned route, with the name of the member that serves it. Empty unless this member is the owner.
    fn assigned_routes(&self) -> impl Iterator<Item = (&Route, &str)> {
        let vips = if self.engine().is_owner() { self.status.vips.as_slice() } else { &[] };
        let routes = vips.iter().flat_map(|vip| &vip.routes);
        routes.filter_map(|route| Some((route, route.member.as_deref()?)))
    }
}

fn sample<const N: usize>(labels: [&str; N], value: f64) -> GaugeSample {
    (labels.map(str::to_owned).into(), value)
}

fn seconds_left(lifetime: CertificateLifetime) -> f64 {
    lifetime.seconds_left(clock::wall()) as f64
}

fn problems(status: &Status) -> Vec<GaugeSample> {
    let has = |kind| status.problem_details.iter().any(|problem| problem.kind() == kind);
    ProblemKind::errors().map(|kind| sample([kind.into_str()], has(kind).into())).collect()
}

fn disk_problems(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let problem = snapshot.report.peer.disk_problem;
    vec![
        sample(["slow"], matches!(problem, Some(DiskProblem::Slow(_))).into()),
        sample(["full"], matches!(problem, Some(DiskProblem::Full(_))).into()),
        sample(["stalled"], matches!(problem, Some(DiskProblem::Stalled(_))).into()),
    ]
}

fn host_notices(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let worst = snapshot.report.peer.notice.map(|notice| notice.kind);
    HostNoticeKind::VARIANTS
        .iter()
        .map(|kind| sample([kind.into_str()], (worst == Some(*kind)).into()))
        .collect()
}

fn move_resets(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let Status { members, owner, .. } = &snapshot.status;
    if !has_relay(members, owner.as_deref()) {
        return Vec::new();
    }
    targets(members).map(|(member, why)| sample([&member.name], (!why.is_empty()).into())).collect()
}

fn routes_in_sync(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let routes = snapshot.status.vips.iter().flat_map(|vip| vip.routes.iter().map(move |route| (vip, route)));
    let routes = routes.filter(|(vip, route)| !is_leftover(vip, route));
    routes.map(|(vip, route)| sample([&vip.address, &route.route_table], route.in_sync.into())).collect()
}

fn route_assignees(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let routes = snapshot.assigned_routes();
    routes.map(|(route, assignee)| sample([&route.route_table, route.zone(), assignee], 1.0)).collect()
}

fn served_from_other_zones(snapshot: &GaugeInputs<'_>) -> Vec<GaugeSample> {
    let routes = snapshot.assigned_routes().filter(|(route, _)| route.zone.is_some());
    routes
        .map(|(route, _)| sample([&route.route_table, route.zone()], route.crosses_zones.is_some().into()))
        .collect()
}

#[cfg(test)]
mod tests {
    use vipd_testkit::reference::{assert_current, table};

    use super::*;
    use crate::metrics::{ConntrackAllowance, Metrics};

    /// `tests/pack/shipped_files.rs` shows that each such series raises an alert.
    #[test]
    fn each_problem_that_degrades_the_cluster_has_a_series() {
        use vipd_api::problem::ProblemSeverity;
        for kind in ProblemKind::VARIANTS {
            let problem = vipd_api::proto::Problem::new(*kind, "something is wrong");
            let expected =
                (problem.severity() == ProblemSeverity::Error).then(|| sample([&problem.key], 1.0));
            let mut status = Status::default();
            status.add_problem(problem);
            let raised = problems(&status).into_iter().filter(|(_, value)| *value > 0.0);
            assert_eq!(Vec::from_iter(raised), Vec::from_iter(expected));
        }
    }

    /// A family without a series is not rendered, so the test gives one to each.
    #[test]
    fn the_reference_lists_every_metric() {
        let metrics = Metrics::new().expect("metrics");
        metrics.start_at_zero(&[("", "")], &[""]);
        metrics.record_ec2_request("", "", Duration::ZERO);
        let allowance = ConntrackAllowance { interface: String::new(), exceeded: 0, available: Some(0) };
        metrics.set_conntrack_allowances(&[allowance]);
        let gauges: Vec<Gauge> = GAUGE_DEFINITIONS.iter().map(with_one_sample).collect();
        let text = metrics.render(&gauges).expect("text");
        let families = gauges.len() + include_str!("../metrics.rs").matches("\"vipd").count();
        assert_eq!(text.matches("# HELP ").count(), families, "a family has no series");
        let rows = text.split("# HELP ").skip(1).map(|family| reference_row(family).expect("a family"));
        let listed = table(["metric", "type", "labels", "meaning"], rows);
        assert_current("MONITORING.md", &[("src/node/metrics.rs and src/node/driver/gauges.rs", listed)]);
    }

    fn with_one_sample(row: &GaugeDefinition) -> Gauge {
        let labels = if let ByLabels(labels, _) = row.read { labels } else { &[] };
        let samples = vec![(vec![String::new(); labels.len()], 0.0)];
        Gauge { name: row.name, help: row.help, labels, samples }
    }

    /// Reads a family in Prometheus's text format, from after `# HELP`.
    fn reference_row(family: &str) -> Option<[String; 4]> {
        let mut lines = family.lines();
        let (name, help) = lines.next()?.split_once(' ')?;
        let (_, kind) = lines.next()?.rsplit_once(' ')?;
        let pairs = lines.last()?.split(['{', ',']).skip(1);
        let labels: Vec<String> =
            pairs.filter_map(|pair| Some(format!("`{}`", pair.split_once('=')?.0))).collect();
        Some([format!("`{name}`"), kind.to_owned(), labels.join(", "), help.to_owned()])
    }

    /// If these gauges started at 0, an alert would conclude that the member does not serve.
    #[test]
    fn serving_gauges_are_absent_until_known() {
        let names: Vec<&str> = at_start().map(|gauge| gauge.name).collect();
        assert!(names.contains(&"vipd_has_leader"), "a member that finds no group raises an alert");
        for name in ["vipd_haproxy_healthy", "vipd_haproxy_known", "vipd_may_own", "vipd_clients_served"] {
            assert!(!names.contains(&name), "{name}");
        }
    }
}
