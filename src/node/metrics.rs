//! A member's metrics, in the Prometheus text format. The gauges of its state are defined in `driver/gauges.rs`.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::{
    GaugeVec, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry,
    TEXT_FORMAT, TextEncoder, exponential_buckets,
};

/// The media type of [`Metrics::render`].
pub const MEDIA_TYPE: &str = TEXT_FORMAT;

/// The EC2 operations that vipd calls. `ALERTING_OUTCOMES` lists the outcomes that raise an alert.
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
const ALERTING_OUTCOMES: [&str; 5] = ["unauthorized", "credentials", "clock", "not-found", "throttled"];

/// The phases of a move, in their order.
const PHASES: [&str; 6] = ["detect", "elect", "claim", "address", "route", "verify"];

/// A metric is invalid, or has the same name as another.
#[derive(Debug, thiserror::Error)]
#[error("a metric cannot be registered: {0}")]
pub struct MetricRegistrationError(#[from] prometheus::Error);

/// The ENA driver's statistics on security group connection tracking, for one interface.
pub struct ConntrackAllowance {
    pub interface: String,
    /// The number of packets that EC2 has dropped because its connection tracking table was full.
    pub exceeded: u64,
    /// How many further connections the table can hold. Older drivers do not report it.
    pub available: Option<u64>,
}

/// The values of one gauge at one moment. A gauge without samples is not exported.
pub struct Gauge {
    pub name: &'static str,
    pub help: &'static str,
    pub labels: &'static [&'static str],
    pub samples: Vec<GaugeSample>,
}

/// The label values of one time series, and its current value.
pub type GaugeSample = (Vec<String>, f64);

/// All metrics. Cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    registry: Registry,
    pub reassignments: IntCounter,
    pub repairs: IntCounter,
    pub address_repairs: IntCounter,
    pub log_lines_dropped: IntCounter,
    conntrack_available: IntGaugeVec,
    conntrack_exceeded: IntCounterVec,
    requests: IntCounterVec,
    request_time: HistogramVec,
    fenced: IntCounterVec,
    moves: IntCounterVec,
    phases: HistogramVec,
}

/// Returns histogram options with buckets that double from 1 ms to 8 s. This range covers a move within a region, which
/// takes 10 ms to 1 s.
fn histogram(name: &str, help: &str) -> Result<HistogramOpts, MetricRegistrationError> {
    Ok(HistogramOpts::new(name, help).buckets(exponential_buckets(0.001, 2.0, 14)?))
}

fn register<M: Collector + Clone + 'static>(
    registry: &Registry,
    metric: prometheus::Result<M>,
) -> Result<M, MetricRegistrationError> {
    let metric = metric?;
    registry.register(Box::new(metric.clone()))?;
    Ok(metric)
}

impl Metrics {
    pub fn new() -> Result<Self, MetricRegistrationError> {
        let r = Registry::new();
        let counter = |name: &str, help: &str| register(&r, IntCounter::new(name, help));
        let build = register_gauges(&r, "vipd_build_info", "The version that runs", &["version"])?;
        build.get_metric_with_label_values(&[env!("CARGO_PKG_VERSION")])?.set(1);
        Ok(Self {
            reassignments: counter(
                "vipd_reassignments_total",
                "Times that this member, as the owner, gave one member's routes to another",
            )?,
            repairs: counter("vipd_route_repairs_total", "Routes corrected outside a move")?,
            address_repairs: counter(
                "vipd_address_repairs_total",
                "Times that somebody took the address away from the owner and it was put back",
            )?,
            log_lines_dropped: counter(
                "vipd_log_lines_dropped_total",
                "Lines of the log that were dropped because standard error did not take them",
            )?,
            conntrack_available: register_gauges(
                &r,
                "vipd_ena_conntrack_allowance_available",
                "How many further connections the security groups can track for this instance; absent unless ENA reports it",
                &["interface"],
            )?,
            conntrack_exceeded: register_counters(
                &r,
                "vipd_ena_conntrack_allowance_exceeded_total",
                "Packets that EC2 dropped because the security groups could track no further connection; absent unless ENA reports it",
                &["interface"],
            )?,
            requests: register_counters(
                &r,
                "vipd_ec2_requests_total",
                "Requests to EC2 by outcome",
                &["operation", "outcome"],
            )?,
            request_time: register(
                &r,
                HistogramVec::new(
                    histogram("vipd_ec2_request_duration_seconds", "How long EC2 took to answer")?,
                    &["operation"],
                ),
            )?,
            fenced: register_counters(
                &r,
                "vipd_fenced_calls_total",
                "Calls to EC2 that the fence stopped: before a byte left, or half-way (dropped)",
                &["reason"],
            )?,
            moves: register_counters(
                &r,
                "vipd_moves_total",
                "Moves of the VIP onto this member",
                &["kind", "reason"],
            )?,
            phases: register(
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

    /// Initializes the counters to 0. Otherwise a counter would first appear with the value 1, and Prometheus's
    /// `increase()` would miss that first event.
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
            for outcome in ALERTING_OUTCOMES {
                self.requests.with_label_values(&[operation, outcome]);
            }
        }
    }

    /// Replaces all ENA metrics. The old values are cleared, because a stale value could hide a full connection
    /// tracking table.
    pub fn set_conntrack_allowances(&self, allowances: &[ConntrackAllowance]) {
        self.conntrack_available.reset();
        self.conntrack_exceeded.reset();
        for ConntrackAllowance { interface, exceeded, available } in allowances {
            self.conntrack_exceeded.with_label_values(&[interface]).inc_by(*exceeded);
            if let Some(available) = available {
                let available = i64::try_from(*available).unwrap_or(i64::MAX);
                self.conntrack_available.with_label_values(&[interface]).set(available);
            }
        }
    }

    pub fn record_ec2_request(&self, operation: &str, outcome: &str, took: Duration) {
        self.request_time.with_label_values(&[operation]).observe(took.as_secs_f64());
        self.requests.with_label_values(&[operation, outcome]).inc();
    }

    pub fn count_fenced_call(&self, reason: &str) {
        self.fenced.with_label_values(&[reason]).inc();
    }

    /// How many calls were fenced for this reason.
    pub fn fenced_calls(&self, reason: &str) -> u64 {
        self.fenced.with_label_values(&[reason]).get()
    }

    pub fn count_move(&self, kind: &str, reason: &str) {
        self.moves.with_label_values(&[kind, reason]).inc();
    }

    pub fn record_move_phase(&self, phase: &str, took: Duration) {
        self.phases.with_label_values(&[phase]).observe(took.as_secs_f64());
    }

    /// Renders all metrics and these gauges in the Prometheus text format.
    pub fn render(&self, gauges: &[Gauge]) -> Result<String, MetricRegistrationError> {
        let shown = Registry::new();
        for Gauge { name, help, labels, samples } in gauges {
            let gauge = register(&shown, GaugeVec::new(Opts::new(*name, *help), labels))?;
            for (labels, value) in samples {
                gauge.get_metric_with_label_values(labels)?.set(*value);
            }
        }
        let mut families = [self.registry.gather(), shown.gather()].concat();
        families.sort_by(|a, b| a.name().cmp(b.name()));
        Ok(TextEncoder::new().encode_to_string(&families)?)
    }
}

fn register_counters(
    registry: &Registry,
    name: &str,
    help: &str,
    labels: &[&str],
) -> Result<IntCounterVec, MetricRegistrationError> {
    register(registry, IntCounterVec::new(Opts::new(name, help), labels))
}

fn register_gauges(
    registry: &Registry,
    name: &str,
    help: &str,
    labels: &[&str],
) -> Result<IntGaugeVec, MetricRegistrationError> {
    register(registry, IntGaugeVec::new(Opts::new(name, help), labels))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_are_sorted_and_omitted_when_empty() {
        let metrics = Metrics::new().expect("metrics");
        let show = |members: &[&str]| {
            let samples = members.iter().map(|member| (vec![(*member).to_owned()], 2.0)).collect();
            let text = metrics
                .render(&[Gauge { name: "lag", help: "Lag", labels: &["member"], samples }])
                .expect("text");
            text.lines().filter(|line| line.contains("lag")).map(str::to_owned).collect::<Vec<_>>().join("; ")
        };
        assert!(show(&["b", "a"]).ends_with(r#"gauge; lag{member="a"} 2; lag{member="b"} 2"#));
        assert!(show(&["b"]).ends_with(r#"gauge; lag{member="b"} 2"#));
        assert_eq!(show(&[]), "");
    }
}
