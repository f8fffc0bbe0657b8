//! Injects one fault, and records what the client saw.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::bail;
use serde::Serialize;
use vip_lab::clock::boot_ns;
use vip_lab::control::Request;
use vip_lab::load::held::Seen;
use vip_lab::load::{Failure, Report, Sample};

use crate::bed::{Client, MOVE_TIMEOUT, Testbed};
use crate::busy;
use crate::daemons::Daemons;
use crate::held::{Held, Leases, Open, lower_lease};
use crate::plan::{CROWD, EC2_DOWN, Fault, Group, LEASE_METRIC_SPAN};

/// The pause before each fault. It outlasts vipd's quarantine, and lets a member that has just restarted open its
/// connections to EC2.
const PAUSE_BEFORE_FAULT: Duration = Duration::from_secs(1);
/// By this time after a restart, another member has taken over if it is going to.
const RESTART_TAKES: Duration = Duration::from_secs(4);
const LEASE_READ_INTERVAL: Duration = Duration::from_secs(2);

/// The result of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    pub from: String,
    /// The new owner. `None` if no member took over and served the client within `bed::MOVE_TIMEOUT`.
    pub to: Option<String>,
    /// The sum of all outages, each from the first failed request to the next successful one. It is infinite (null in
    /// JSON) if `to` is `None`.
    pub outage_ms: f64,
    /// The longest time between the starts of two successive answered requests.
    pub longest_gap_ms: f64,
    /// The response time of the slowest successful request.
    pub slowest_ok_ms: f64,
    /// The number of failed requests, excluding those in `open_broken`.
    pub failed: usize,
    pub failed_by_kind: BTreeMap<String, usize>,
    /// The number of failed requests that began after the new owner's first response, for example when the route took
    /// effect.
    pub failed_after_takeover: usize,
    /// True if requests were still failing when EC2 came back. `outage_ms` then depends on how long EC2 was down.
    pub waited_for_ec2: bool,
    /// The number of requests in flight that the move reset at once, and whose immediate retry succeeded. If routes
    /// take effect late, such requests count as failed instead.
    pub open_broken: usize,
    pub requests: usize,
    /// The results of the held connections, if the fault left HAProxy running.
    pub held: Option<Held>,
    /// The time from the fault until EC2 pointed the last route to the new owner.
    pub all_tables_ms: Option<f64>,
    /// The phases as the daemons measured them.
    pub phases_ms: BTreeMap<String, f64>,
    /// The number of requests that failed while the former owner recovered. A second client measures this.
    pub failed_on_return: Option<usize>,
    /// True if the daemons did not recover by themselves, so that the benchmark restarted them.
    pub mended: bool,
}

impl Run {
    /// Injects the fault, and waits until the VIP has moved. The lab is unusable after an error.
    pub fn measure(
        bed: &Testbed,
        daemons: &mut dyn Daemons,
        fault: Fault,
        group: &Group,
    ) -> anyhow::Result<Self> {
        let held = group.held;
        let from = daemons.ready(bed)?;
        let open = if fault.holds_connections() { Some(Open::new(bed, held)?) } else { None };
        let _idle =
            group.layout.idle_connections().map(|count| busy::open_connections(bed, count)).transpose()?;
        if fault == Fault::Ec2Down {
            bed.cut_ec2()?;
        }
        std::thread::sleep(PAUSE_BEFORE_FAULT);
        let mut lease_before_ms = None;
        if held == CROWD {
            // Wait until the lease metric no longer includes the opening of the connections.
            std::thread::sleep(LEASE_METRIC_SPAN);
            lease_before_ms = daemons.lowest_lease_ms(bed, &from)?;
        }
        let client = Client::start(bed, &from)?;
        let since_ns = boot_ns();
        daemons.inject(bed, fault, &from)?;
        let ec2_back_ns = (fault == Fault::Ec2Down).then(|| restore_ec2(bed)).transpose()?;
        let to = if fault == Fault::Restart {
            // The VIP need not move, so the run lasts until the daemons have settled.
            std::thread::sleep(RESTART_TAKES + group.linger());
            Some(daemons.ready(bed)?)
        } else {
            bed.wait_for_move(&client, &from, group.linger())?
        };
        let load = client.load.clone();
        let samples = client.end()?;
        let held = match (open, &to) {
            (Some(open), Some(to)) if held == CROWD => {
                let (seen, leases) = close_crowd(bed, daemons, open, to, lease_before_ms)?;
                Some(Held::new(&seen, &samples, since_ns, leases))
            }
            (Some(open), Some(_)) => Some(Held::new(&open.end()?, &samples, since_ns, Leases::default())),
            _ => None,
        };
        let swaps = match &to {
            Some(to) => bed.route_change_times(to, since_ns)?,
            None => None,
        };
        // Excuse only connections that were opened before their route changed. A later one was broken by the new owner,
        // not by the move.
        let predates_move = |sample: &Sample| {
            group.route_lag_ms == 0 && swaps.as_ref().is_some_and(|s| sample.start_ns < s.client_ns)
        };
        let (open, counted): (Vec<Sample>, Vec<Sample>) =
            samples.into_iter().partition(|sample| sample.broke_and_recovered() && predates_move(sample));
        let report = Report::new(&load, &counted);
        let outage_ms = report.outages.iter().fold(0.0, |sum, outage| sum + outage.ms);
        let by_new_owner = counted.iter().filter(|s| s.result.as_ref().is_ok_and(|by| *by != from));
        let takeover_ns = by_new_owner.map(|sample| sample.end_ns).min().unwrap_or(u64::MAX);
        let after_takeover = counted.iter().filter(|sample| sample.start_ns >= takeover_ns);
        let spans = |at_ns: u64| {
            report.outages.iter().any(|o| o.from_boot_ns <= at_ns && o.to_boot_ns.is_none_or(|to| at_ns < to))
        };
        Ok(Self {
            failed_after_takeover: after_takeover.filter(|sample| sample.result.is_err()).count(),
            waited_for_ec2: ec2_back_ns.is_some_and(spans),
            from,
            outage_ms: if to.is_some() { outage_ms } else { f64::INFINITY },
            to,
            longest_gap_ms: report.longest_gap_ms,
            slowest_ok_ms: report.slowest_ok_ms,
            failed: report.failed,
            failed_by_kind: report.failed_by_kind.iter().map(|(kind, n)| (label(*kind), *n)).collect(),
            open_broken: open.len(),
            requests: counted.len() + open.len(),
            held,
            all_tables_ms: swaps.map(|s| ms(s.last_ns.saturating_sub(since_ns))),
            phases_ms: BTreeMap::new(),
            failed_on_return: None,
            mended: false,
        })
    }

    /// Ends the fault and waits until the daemons are steady, so that all its after-effects count towards this run and
    /// not the next.
    pub fn recover(&mut self, bed: &Testbed, daemons: &mut dyn Daemons, fault: Fault) -> anyhow::Result<()> {
        let Some(to) = &self.to else {
            bail!("nobody had the VIP and served the client within {} s", MOVE_TIMEOUT.as_secs());
        };
        if let Some(other) = bed.routed_to()?.filter(|routed| routed != to) {
            bail!("the VIP moved a second time, from {to} to {other}");
        }
        let mended = daemons.restarts();
        // Start a second client. The first client's requests have all finished, so the returning member cannot serve
        // any of them.
        let client = Client::start(bed, to)?;
        match fault {
            // Restore the daemon before the network, because a keepalived that was cut off must be killed before it can
            // send an advert.
            Fault::ZoneCut => {
                daemons.restore_daemon(bed, fault, &self.from)?;
                bed.restore_host(&self.from, fault)?;
            }
            _ => {
                bed.restore_host(&self.from, fault)?;
                daemons.restore_daemon(bed, fault, &self.from)?;
            }
        }
        daemons.ready(bed)?;
        self.mended = daemons.restarts() > mended;
        self.failed_on_return = Some(client.end()?.iter().filter(|sample| sample.result.is_err()).count());
        self.phases_ms = daemons.phases_ms(bed, &self.from, to)?;
        Ok(())
    }
}

/// Closes the crowd after a move to `owner`, and reads the lease for the move and for the close. The two are kept apart,
/// because the close loads every core of the lab, and the move does not.
fn close_crowd(
    bed: &Testbed,
    daemons: &dyn Daemons,
    crowd: Open,
    owner: &str,
    lease_before_ms: Option<f64>,
) -> anyhow::Result<(Seen, Leases)> {
    // The old owner's connections are forwarded meanwhile. Afterwards the lease metric no longer includes the handover.
    let moved = Instant::now();
    let lease_after_ms = watch_lease(bed, daemons, owner, || moved.elapsed() >= LEASE_METRIC_SPAN)?;
    let move_lease_ms = lower_lease(lease_before_ms, lease_after_ms);
    std::thread::scope(|scope| {
        let closing = scope.spawn(|| crowd.end());
        let close_lease_ms = watch_lease(bed, daemons, owner, || closing.is_finished())?;
        let seen = closing.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        Ok((seen, Leases { move_lease_ms, close_lease_ms }))
    })
}

/// Returns the owner's lowest lease until `is_over`. It reads the metric repeatedly, because that forgets old values.
fn watch_lease(
    bed: &Testbed,
    daemons: &dyn Daemons,
    owner: &str,
    is_over: impl Fn() -> bool,
) -> anyhow::Result<Option<f64>> {
    let mut lowest_ms = None;
    loop {
        let is_last = is_over();
        lowest_ms = lower_lease(lowest_ms, daemons.lowest_lease_ms(bed, owner)?);
        if is_last {
            return Ok(lowest_ms);
        }
        std::thread::sleep(LEASE_READ_INTERVAL);
    }
}

/// Keeps EC2 down for `EC2_DOWN`, and then restores it. Returns the time of the restoration.
fn restore_ec2(bed: &Testbed) -> anyhow::Result<u64> {
    std::thread::sleep(EC2_DOWN);
    let back_ns = boot_ns();
    bed.ask(&Request::Heal { member: "all".into() })?;
    Ok(back_ns)
}

fn label(kind: Failure) -> String {
    serde_json::to_value(kind).ok().and_then(|v| v.as_str().map(str::to_owned)).unwrap_or_default()
}

pub fn ms(ns: u64) -> f64 {
    Duration::from_nanos(ns).as_secs_f64() * 1_000.0
}
