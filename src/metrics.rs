//! A member's metrics, in the Prometheus text format.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{
    Gauge, GaugeVec, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts,
    Registry, TEXT_FORMAT, TextEncoder, exponential_buckets,
};

/// The media type of [`Metrics::text`].
pub const MEDIA_TYPE: &str = TEXT_FORMAT;

/// What vipd calls, and the outcomes that raise an alert.
const OPERATIONS: [&str; 8] = [
    "DescribeRouteTables",
    "DescribeSubnets",
    "DescribeAddresses",
    "AssociateAddress",
    "DescribeNetworkInterfaces",
    "ReplaceRoute",
    "CreateRoute",
    "ModifyNetworkInterfaceAttribute",
];
const REFUSALS: [&str; 5] = ["unauthorized", "credentials", "clock", "not-found", "throttled"];

/// The phases of a move, in their order.
const PHASES: [&str; 6] = ["detect", "elect", "claim", "address", "route", "verify"];

/// Two metrics have the same name, or Prometheus could not read one.
#[derive(Debug, thiserror::Error)]
#[error("a metric cannot be registered: {0}")]
pub struct MetricsError(#[from] prometheus::Error);

/// All metrics. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    pub term: IntGauge,
    pub is_leader: IntGauge,
    pub is_owner: IntGauge,
    pub is_server: IntGauge,
    pub is_zonal: IntGauge,
    pub reassignments: IntCounter,
    route_server: IntGaugeVec,
    served_abroad: IntGaugeVec,
    pub has_leader: IntGauge,
    pub lifelines: IntGauge,
    pub lease_remaining: Gauge,
    pub lease_lowest: Gauge,
    haproxy_healthy: IntGaugeVec,
    haproxy_known: IntGaugeVec,
    pub haproxy_busy: IntGauge,
    pub proxies_down: IntGauge,
    may_own: IntGaugeVec,
    pub is_witness: IntGauge,
    pub paused: IntGauge,
    pub config_refused: IntGauge,
    pub cannot_restart: IntGauge,
    pub learner_for: IntGauge,
    pub repairs: IntCounter,
    pub address_repairs: IntCounter,
    pub log_lines_dropped: IntCounter,
    clients_served: IntGaugeVec,
    pub disk_sync: Gauge,
    disk_free: IntGaugeVec,
    disk_problem: IntGaugeVec,
    certificate: GaugeVec,
    certificate_lifetime: GaugeVec,
    ca: GaugeVec,
    ca_lifetime: GaugeVec,
    peer_lag: IntGaugeVec,
    relayed: IntGaugeVec,
    relay_left: IntGaugeVec,
    move_resets: IntGaugeVec,
    traffic_enters: IntGaugeVec,
    traffic_forwarded: IntGaugeVec,
    route_lag: GaugeVec,
    route_in_sync: IntGaugeVec,
    requests: IntCounterVec,
    request_time: HistogramVec,
    fenced: IntCounterVec,
    moves: IntCounterVec,
    phases: HistogramVec,
}

/// Buckets from 1 ms to 8 s, each twice the one before. A move in one region takes 10 ms to 1 s.
fn histogram(name: &str, help: &str) -> Result<HistogramOpts, MetricsError> {
    Ok(HistogramOpts::new(name, help).buckets(exponential_buckets(0.001, 2.0, 14)?))
}

fn add<M: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<M>,
) -> Result<M, MetricsError> {
    let metric = metric?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

impl Metrics {
    pub fn new() -> Result<Self, MetricsError> {
        let r = Registry::new();
        let gauge = |name: &str, help: &str| add(&r, IntGauge::new(name, help));
        let gauges = |name: &str, help: &str, labels: &[&str]| {
            add(&r, IntGaugeVec::new(Opts::new(name, help), labels))
        };
        let optional = |name: &str, help: &str| add(&r, GaugeVec::new(Opts::new(name, help), &[]));
        let counters = |name: &str, help: &str, labels: &[&str]| {
            add(&r, IntCounterVec::new(Opts::new(name, help), labels))
        };
        let build = gauges("vipd_build_info", "The version that runs", &["version"])?;
        build.get_metric_with_label_values(&[env!("CARGO_PKG_VERSION")])?.set(1);
        Ok(Self {
            term: gauge("vipd_term", "Raft's term")?,
            is_leader: gauge("vipd_is_leader", "1 on the leader")?,
            is_owner: gauge("vipd_is_owner", "1 on the owner of the VIP")?,
            is_server: gauge(
                "vipd_is_server",
                "1 on a member to which a route table or an Elastic IP is assigned",
            )?,
            is_zonal: gauge("vipd_zonal_routing", "1 while zonal routing is in force")?,
            reassignments: add(
                &r,
                IntCounter::new(
                    "vipd_reassignments_total",
                    "Times that this member, as the owner, gave one member's routes to another",
                ),
            )?,
            route_server: gauges(
                "vipd_route_server",
                "1 for the member to which a route table or an Elastic IP is assigned, by the owner",
                &["route_table", "zone", "server"],
            )?,
            served_abroad: gauges(
                "vipd_served_from_other_zone",
                "1 if a route table of that zone is assigned to a member in another zone, by the owner",
                &["route_table", "zone"],
            )?,
            lifelines: gauge(
                "vipd_lifelines",
                "Lifelines with an end here: on a follower its own to the leader, on the leader one of each other member",
            )?,
            has_leader: gauge("vipd_has_leader", "1 where a leader is known")?,
            lease_remaining: add(
                &r,
                Gauge::new(
                    "vipd_lease_remaining_seconds",
                    "Until the owner's lease ends; 0 where there is none",
                ),
            )?,
            lease_lowest: add(
                &r,
                Gauge::new(
                    "vipd_lease_lowest_seconds",
                    "The least that was left of the owner's lease within the last 15 to 30 s; 0 where there was none",
                ),
            )?,
            haproxy_healthy: gauges("vipd_haproxy_healthy", "0 where HAProxy is known to be unhealthy", &[])?,
            haproxy_known: gauges(
                "vipd_haproxy_known",
                "0 where it is not known whether HAProxy is healthy: no check has an answer",
                &[],
            )?,
            haproxy_busy: gauge(
                "vipd_haproxy_busy",
                "1 while a limit of HAProxy, such as maxconn, keeps new clients waiting",
            )?,
            proxies_down: gauge(
                "vipd_haproxy_proxies_down",
                "Frontends that accept no connection, and backends without a server",
            )?,
            may_own: gauges(
                "vipd_may_own",
                "0 where this member may not own the VIP; vipctl status says why",
                &[],
            )?,
            is_witness: gauge("vipd_is_witness", "1 on a member that votes and is never to own")?,
            paused: gauge("vipd_paused", "1 while operators keep the group from moving")?,
            config_refused: gauge(
                "vipd_config_refused",
                "1 if the last reload was refused, so the previous configuration is in force",
            )?,
            cannot_restart: gauge(
                "vipd_cannot_restart",
                "1 if vipd would not start with the configuration and the TLS files that are on the disk now",
            )?,
            learner_for: gauge(
                "vipd_learner_for_seconds",
                "How long a member has been a learner that no change under way makes a voter; 0 where none is, and on all but the leader",
            )?,
            repairs: add(&r, IntCounter::new("vipd_route_repairs_total", "Routes corrected outside a move"))?,
            address_repairs: add(
                &r,
                IntCounter::new(
                    "vipd_address_repairs_total",
                    "Times that somebody took the address away from the owner and it was put back",
                ),
            )?,
            log_lines_dropped: add(
                &r,
                IntCounter::new(
                    "vipd_log_lines_dropped_total",
                    "Lines of the log that were dropped because standard error did not take them",
                ),
            )?,
            clients_served: gauges(
                "vipd_clients_served",
                "1 if every route leads to a member that serves, 0 if one does not; absent if this member cannot know",
                &[],
            )?,
            disk_sync: add(
                &r,
                Gauge::new(
                    "vipd_disk_sync_seconds",
                    "How long a sync of the data directory takes: the shortest of the last three",
                ),
            )?,
            disk_free: gauges("vipd_disk_free_bytes", "The free space for the data directory", &[])?,
            disk_problem: gauges(
                "vipd_disk_problem",
                "1 for the worst problem of the data directory's disk: stalled, full or slow",
                &["problem"],
            )?,
            certificate: optional(
                "vipd_certificate_expiry_seconds",
                "Until this member's certificate expires, less than 0 if it has expired; absent without TLS",
            )?,
            certificate_lifetime: optional(
                "vipd_certificate_lifetime_seconds",
                "How long this member's certificate is valid in all; absent without TLS",
            )?,
            ca: optional(
                "vipd_ca_expiry_seconds",
                "Until the CA of this member's certificate expires; absent without TLS",
            )?,
            ca_lifetime: optional(
                "vipd_ca_lifetime_seconds",
                "How long that CA is valid in all; absent without TLS",
            )?,
            peer_lag: gauges(
                "vipd_peer_lag_entries",
                "Log entries a member is behind the leader",
                &["member"],
            )?,
            relayed: gauges(
                "vipd_relayed_connections",
                "Connections that a former owner still serves, by the owner",
                &["member"],
            )?,
            relay_left: gauges(
                "vipd_relay_remaining_seconds",
                "How long until those that are still open are reset",
                &["member"],
            )?,
            move_resets: gauges(
                "vipd_move_resets_connections",
                "1 where a planned move to that member would reset the open connections, by the owner",
                &["member"],
            )?,
            traffic_enters: gauges(
                "vipd_traffic_enters",
                "1 if clients' packets enter at that member's host, by the owner",
                &["member"],
            )?,
            traffic_forwarded: gauges(
                "vipd_traffic_forwarded",
                "1 if that member's host forwards the clients' packets that enter there, by the owner",
                &["member"],
            )?,
            route_lag: add(
                &r,
                GaugeVec::new(
                    Opts::new(
                        "vipd_route_lag_seconds",
                        "How long packets still entered at that member after EC2 had shown the last move away from it, by the owner",
                    ),
                    &["member"],
                ),
            )?,
            route_in_sync: gauges(
                "vipd_route_in_sync",
                "1 where the route or the Elastic IP points at the member to which it is assigned",
                &["vip", "route_table"],
            )?,
            requests: counters(
                "vipd_ec2_requests_total",
                "Requests to EC2 by outcome",
                &["operation", "outcome"],
            )?,
            request_time: add(
                &r,
                HistogramVec::new(
                    histogram("vipd_ec2_request_duration_seconds", "How long EC2 took to answer")?,
                    &["operation"],
                ),
            )?,
            fenced: counters(
                "vipd_fenced_calls_total",
                "Calls to EC2 that the fence stopped: before a byte left, or half-way (dropped)",
                &["reason"],
            )?,
            moves: counters("vipd_moves_total", "Moves of the VIP onto this member", &["kind", "reason"])?,
            phases: add(
                &r,
                HistogramVec::new(
                    histogram(
                        "vipd_move_phase_seconds",
                        "How long each phase of a move onto this member took",
                    )?,
                    &["phase"],
                ),
            )?,
            registry: r,
        })
    }

    /// Makes the counters start at 0. `increase()` would not see a counter that starts with its first event.
    pub fn start_at_zero(&self, moves: &[(&str, &str)], fences: &[&str]) {
        for (kind, reason) in moves {
            self.moves.with_label_values(&[*kind, *reason]);
        }
        for reason in fences {
            self.fenced.with_label_values(&[*reason]);
        }
        for phase in PHASES {
            self.phases.with_label_values(&[phase]);
        }
        for operation in OPERATIONS {
            for outcome in REFUSALS {
                self.requests.with_label_values(&[operation, outcome]);
            }
        }
    }

    /// How long this member's certificate is valid, and how much of it is left, in seconds.
    pub fn certificate(&self, whole: f64, left: f64) {
        self.certificate_lifetime.with_label_values::<&str>(&[]).set(whole);
        self.certificate.with_label_values::<&str>(&[]).set(left);
    }

    /// The same for the CA that has issued it.
    pub fn ca(&self, whole: f64, left: f64) {
        self.ca_lifetime.with_label_values::<&str>(&[]).set(whole);
        self.ca.with_label_values::<&str>(&[]).set(left);
    }

    /// Sets the gauges that say whether this member can serve. They are absent until the member belongs to a group, so
    /// that no alert fires for a member that is still starting.
    pub fn serving(&self, healthy: bool, known: bool, may_own: bool) {
        let all = [(&self.haproxy_healthy, healthy), (&self.haproxy_known, known), (&self.may_own, may_own)];
        all.into_iter().for_each(|(gauge, is)| gauge.with_label_values::<&str>(&[]).set(i64::from(is)));
    }

    pub fn clients_served(&self, are_served: bool) {
        self.clients_served.with_label_values::<&str>(&[]).set(i64::from(are_served));
    }

    pub fn disk_free(&self, bytes: u64) {
        self.disk_free.with_label_values::<&str>(&[]).set(i64::try_from(bytes).unwrap_or(i64::MAX));
    }

    pub fn disk_problem(&self, problem: &str, is_present: bool) {
        self.disk_problem.with_label_values(&[problem]).set(i64::from(is_present));
    }

    pub fn peer_lag(&self, member: &str, entries: u64) {
        self.peer_lag.with_label_values(&[member]).set(i64::try_from(entries).unwrap_or(i64::MAX));
    }

    /// What the former owner `member` still serves, and for how long at most.
    pub fn relayed(&self, member: &str, connections: u64, left_s: u64) {
        let number = |n: u64| i64::try_from(n).unwrap_or(i64::MAX);
        self.relayed.with_label_values(&[member]).set(number(connections));
        self.relay_left.with_label_values(&[member]).set(number(left_s));
    }

    /// Whether clients' packets enter at `member`'s host, and whether it forwards them.
    pub fn traffic(&self, member: &str, enters: bool, is_forwarded: bool) {
        self.traffic_enters.with_label_values(&[member]).set(i64::from(enters));
        self.traffic_forwarded.with_label_values(&[member]).set(i64::from(is_forwarded));
    }

    pub fn route_lag(&self, member: &str, lag: Duration) {
        self.route_lag.with_label_values(&[member]).set(lag.as_secs_f64());
    }

    /// Whether a planned move to `member` would reset the open connections.
    pub fn move_resets(&self, member: &str, resets: bool) {
        self.move_resets.with_label_values(&[member]).set(i64::from(resets));
    }

    pub fn route_in_sync(&self, vip: &str, route_table: &str, in_sync: bool) {
        self.route_in_sync.with_label_values(&[vip, route_table]).set(i64::from(in_sync));
    }

    pub fn route_server(&self, route_table: &str, zone: &str, server: &str) {
        self.route_server.with_label_values(&[route_table, zone, server]).set(1);
    }

    pub fn served_abroad(&self, route_table: &str, zone: &str, is_abroad: bool) {
        self.served_abroad.with_label_values(&[route_table, zone]).set(i64::from(is_abroad));
    }

    /// Removes the values of members that have left, and of route tables that are no longer managed. The others are set
    /// again.
    pub fn clear_status(&self) {
        self.clients_served.reset();
        self.peer_lag.reset();
        self.relayed.reset();
        self.relay_left.reset();
        self.move_resets.reset();
        self.traffic_enters.reset();
        self.traffic_forwarded.reset();
        self.route_lag.reset();
        self.route_in_sync.reset();
        self.route_server.reset();
        self.served_abroad.reset();
    }

    pub fn request(&self, operation: &str, outcome: &str, took: Duration) {
        self.request_time.with_label_values(&[operation]).observe(took.as_secs_f64());
        self.requests.with_label_values(&[operation, outcome]).inc();
    }

    pub fn fenced(&self, reason: &str) {
        self.fenced.with_label_values(&[reason]).inc();
    }

    /// How many calls were fenced for this reason.
    pub fn fenced_calls(&self, reason: &str) -> u64 {
        self.fenced.with_label_values(&[reason]).get()
    }

    pub fn moved(&self, kind: &str, reason: &str) {
        self.moves.with_label_values(&[kind, reason]).inc();
    }

    pub fn phase(&self, phase: &str, took: Duration) {
        self.phases.with_label_values(&[phase]).observe(took.as_secs_f64());
    }

    /// All metrics, as Prometheus reads them.
    pub fn text(&self) -> Result<String, MetricsError> {
        Ok(TextEncoder::new().encode_to_string(&self.registry.gather())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An alert would take a 0 for a member that does not serve.
    #[test]
    fn whether_a_member_serves_is_absent_until_it_is_known() {
        let metrics = Metrics::new().expect("metrics");
        let says = |end: &str| metrics.text().expect("text").lines().any(|line| line.ends_with(end));
        assert!(!metrics.text().expect("text").contains("vipd_haproxy_healthy"));
        metrics.serving(true, true, false);
        assert!(says("_haproxy_healthy 1") && says("_haproxy_known 1") && says("_may_own 0"));
    }
}
