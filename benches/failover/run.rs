//! One run: what the client saw of one fault.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::bail;
use serde::Serialize;
use vip_lab::clock::boot_ns;
use vip_lab::control::Request;
use vip_lab::load::{Failure, Report, Sample};

use crate::bed::{Bed, Client, PATIENCE};
use crate::daemons::Daemons;
use crate::held::{Held, Open};
use crate::plan::{CROWD, EC2_DOWN, Fault, Group};

/// The pause before each fault. It is longer than a quarantine. By then a member that has just come back has its
/// connections to EC2 open.
const REST: Duration = Duration::from_secs(1);

/// The result of one run.
#[derive(Clone, Debug, Serialize)]
pub struct Run {
    pub from: String,
    /// `None` if no member had the VIP and served the client in time (`bed::PATIENCE`). Such a run is endless.
    pub to: Option<String>,
    /// How long new connections failed: from the first failure to the next answer. If that happened more than once, the
    /// sum. Infinite if the run is endless (null in JSON).
    pub outage_ms: f64,
    /// The longest time between the starts of two successive answered requests.
    pub longest_gap_ms: f64,
    /// The answered request that took longest.
    pub slowest_ok_ms: f64,
    /// The requests that failed, without those in `open_broken`.
    pub failed: usize,
    pub failed_by_kind: BTreeMap<String, usize>,
    /// The failed requests that began after the new owner's first answer: when the route took effect, for example.
    pub failed_after_takeover: usize,
    /// EC2 was down, and requests still failed when it came back. `outage_ms` then depends on how long it was down.
    pub waited_for_ec2: bool,
    /// Connections that were open when the VIP moved, were reset at once, and whose immediate second try was answered.
    /// Where routes take effect late, such requests count as failed.
    pub open_broken: usize,
    pub requests: usize,
    /// Connections that stayed open meanwhile, if the fault left HAProxy running.
    pub held: Option<Held>,
    /// From the fault until the last route table named the new owner.
    pub all_tables_ms: Option<f64>,
    /// The phases as the daemons measured them.
    pub phases_ms: BTreeMap<String, f64>,
    /// The failed requests of a second client, which runs from before the fault ends until all is in order.
    pub failed_on_return: Option<usize>,
    /// The daemons did not come to order by themselves afterwards, and were started again.
    pub mended: bool,
}

impl Run {
    /// Makes the fault, and waits until the VIP has moved. After an error the lab must not be used any more.
    pub fn measure(
        bed: &Bed,
        daemons: &mut dyn Daemons,
        fault: Fault,
        group: &Group,
    ) -> anyhow::Result<Self> {
        let held = group.held;
        let from = daemons.ready(bed)?;
        let open = if fault.holds_connections() { Some(Open::new(bed, held)?) } else { None };
        if fault == Fault::Ec2Down {
            bed.cut_ec2()?;
        }
        std::thread::sleep(REST);
        let mut leases = Vec::new();
        if held == CROWD {
            // The figure covers the last 30 s at most: not the time in which the connections are opened.
            std::thread::sleep(Duration::from_secs(31));
            leases.extend(daemons.lowest_lease_ms(bed, &from)?);
        }
        let client = Client::start(bed, &from)?;
        let since_ns = boot_ns();
        daemons.inflict(bed, fault, &from)?;
        let ec2_back_ns = (fault == Fault::Ec2Down).then(|| restore_ec2(bed)).transpose()?;
        let to = bed.wait_moved(&client, &from, group.linger())?;
        let load = client.load.clone();
        let samples = client.end()?;
        let held = match (open, &to) {
            (Some(open), Some(to)) => {
                if held == CROWD {
                    leases.extend(daemons.lowest_lease_ms(bed, to)?);
                }
                let seen = open.end()?;
                // Closing a crowd loads the owner most. If that has cost it the VIP, `put_in_order` reports it.
                if held == CROWD && bed.routed_to()?.as_ref() == Some(to) {
                    leases.extend(daemons.lowest_lease_ms(bed, to)?);
                }
                let lowest = leases.into_iter().reduce(f64::min);
                Some(Held::new(&seen, &samples, since_ns, lowest))
            }
            _ => None,
        };
        let swaps = match &to {
            Some(to) => bed.swaps(to, since_ns)?,
            None => None,
        };
        // A connection that was opened after its route moved was broken by the new owner, not by the move.
        let stood = |sample: &Sample| {
            group.route_lag_ms == 0 && swaps.as_ref().is_some_and(|s| sample.start_ns < s.client_ns)
        };
        let (open, counted): (Vec<Sample>, Vec<Sample>) =
            samples.into_iter().partition(|sample| sample.broke_and_recovered() && stood(sample));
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

    /// Ends the fault and waits until all is in order, before the next one. So everything that this fault leaves behind
    /// is counted here.
    pub fn put_in_order(&mut self, bed: &Bed, daemons: &mut dyn Daemons, fault: Fault) -> anyhow::Result<()> {
        let Some(to) = &self.to else {
            bail!("nobody had the VIP and served the client within {} s", PATIENCE.as_secs());
        };
        if let Some(other) = bed.routed_to()?.filter(|routed| routed != to) {
            bail!("the VIP moved a second time, from {to} to {other}");
        }
        let mended = daemons.mended();
        // This is a second client. The first one's last requests have ended, so the member that comes back answers none
        // of them.
        let client = Client::start(bed, to)?;
        match fault {
            // A daemon that is cut off has to be killed before it can send anything again.
            Fault::ZoneCut => {
                daemons.bring_back(bed, fault, &self.from)?;
                bed.mend(&self.from, fault)?;
            }
            _ => {
                bed.mend(&self.from, fault)?;
                daemons.bring_back(bed, fault, &self.from)?;
            }
        }
        daemons.ready(bed)?;
        self.mended = daemons.mended() > mended;
        self.failed_on_return = Some(client.end()?.iter().filter(|sample| sample.result.is_err()).count());
        self.phases_ms = daemons.phases_ms(bed, &self.from, to)?;
        Ok(())
    }
}

/// Leaves EC2 down for a while, and returns when its outage ended.
fn restore_ec2(bed: &Bed) -> anyhow::Result<u64> {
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
