//! Records what faults cost the clients, by the path that their packets really take.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use vipd_engine::decide::timing::{REPORT_DEADLINE, SILENCE_GRACE};
use vipd_model::{ObservedRoute, RouteKey, RoutingMode};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::checks::budget::{Class, Faults};
use crate::simulator::conditions::LastFault;
use crate::simulator::failover::{ELECTIONS_MAX, PROBES_TAKE};
use crate::simulator::member::seat_behind;
use crate::simulator::world::World;

const IN_TIME: &str = "one fault costs no more than the manual says";

/// COMPARISON.md: new connections fail for tens of ms if a process dies. The meter's interval adds 20 ms, and a call
/// up to 50.
const HANDOVER_TAKES: Duration = Duration::from_millis(150);

/// How long the probes may need to tell that the HAProxy of a host that stalls does not answer.
const STALL_DETECTION_TAKES: Duration = Duration::from_millis(900);

/// CHOICE-RULES.md: a call that EC2 throttles is repeated within three seconds.
pub const THROTTLING_TAKES: Duration = Duration::from_secs(3);

/// CHOICE-RULES.md: an Elastic IP waits a second for a read that is slow, fails, or misses its last move.
pub const READ_TAKES: Duration = Duration::from_millis(1_100);

/// LIMITS.md: an Elastic IP waits three seconds on a member whose vipd has never seen HAProxy.
pub const ABSENCE_TAKES: Duration = Duration::from_secs(3);

/// CHOICE-RULES.md: the owner is slower to declare a member lost while its links to the other members lose packets or
/// are broken, or those members stall, and for a while afterwards.
const LINKS_DISTRUSTED_FOR: Duration = Duration::from_secs(10);
const VERDICT_TAKES: Duration = Duration::from_millis(2_500);

pub const LOST_AFTER_BAD_LINKS: &str = "follower lost after bad links";

const CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// What the clients of the worst route have lost.
#[derive(Clone, Copy, Default, Debug)]
pub struct Loss {
    /// How long they could not connect, or only over a lossy link.
    pub outage: Duration,
    /// The part of the outage for which vipd is responsible. It excludes faults of the clients' own links, and VIPs
    /// that every kernel refuses. Unless the routed host can forward, it also excludes a pause, and the time spent
    /// waiting for EC2, which either refuses all members or has not made the new route effective yet.
    pub own_share: Duration,
    /// The connections that were reset, on all routes.
    pub resets: u64,
}

#[derive(Debug)]
pub struct Meter {
    checked_at: Duration,
    first_term: u64,
    routes: BTreeMap<RouteKey, Loss>,
}

impl World {
    pub fn begin_metering(&mut self) {
        self.env.clients.take_stats();
        self.meter = Some(Meter {
            checked_at: true_now(),
            first_term: self.env.referee.newest_term(),
            routes: BTreeMap::new(),
        });
    }

    pub fn meter_losses(&mut self) {
        let Some(mut meter) = self.meter.take_if(|meter| true_now() >= meter.checked_at + CHECK_INTERVAL)
        else {
            return;
        };
        let passed = true_now() - std::mem::replace(&mut meter.checked_at, true_now());
        for (route, seen) in self.env.ec2.effective_routes() {
            let entry = seat_behind(&seen);
            let is_accepted = entry.is_some_and(|entry| self.is_accepted_behind(&route, entry));
            if is_accepted && entry.is_some_and(|entry| self.reaches_without_loss(&route, entry)) {
                continue;
            }
            let is_refused = |vip| self.seats.iter().all(|seat| seat.interface.refuses(vip));
            let waits_for_resume = !is_accepted && self.waits_for_resume(&route, &seen);
            if waits_for_resume {
                self.env.referee.count("outage held by a pause");
            }
            let is_own = !is_accepted
                && !waits_for_resume
                && !self.waits_for_ec2(&route, entry)
                && !route.vip().is_some_and(is_refused);
            let loss = meter.routes.entry(route).or_default();
            loss.outage += passed;
            loss.own_share += passed * u32::from(is_own);
        }
        self.meter = Some(meter);
    }

    /// Whether only EC2 can end the outage of `route`, whose packets enter at the host `entry`.
    fn waits_for_ec2(&self, route: &RouteKey, entry: Option<usize>) -> bool {
        let ec2 = &self.env.ec2;
        let shown = ec2.routes().get(route).and_then(seat_behind);
        let is_changed = shown.is_some_and(|shown| self.is_accepted_behind(route, shown));
        let is_refused = !(0..self.seats.len()).any(|seat| ec2.may_change(seat, &route.resource()));
        !self.can_forward(route, entry) && (is_changed || is_refused)
    }

    /// MOVES.md: a pause keeps the clients on a member whose HAProxy has exited. Only with zonal routing does that
    /// host forward their new connections.
    fn waits_for_resume(&self, route: &RouteKey, seen: &ObservedRoute) -> bool {
        let entry = seat_behind(seen);
        let has_exited = entry.is_some_and(|entry| !self.seats[entry].interface.has_listener());
        let must_forward = self.routing == RoutingMode::Zonal && self.can_forward(route, entry);
        self.is_held_by_pause(seen) && has_exited && !must_forward
    }

    fn can_forward(&self, route: &RouteKey, entry: Option<usize>) -> bool {
        entry.is_some_and(|entry| self.seats[entry].has_power)
            && !route.is_elastic()
            && !self.env.relay_limit.is_zero()
    }

    /// How much longer than usual the manual lets clients wait because of earlier faults, if `last_fault` hits `victim`
    /// now.
    pub fn aftermath(&self, owner: usize, victim: usize, last_fault: LastFault) -> Duration {
        let waits_for_verdict = [LastFault::Power, LastFault::Stall].contains(&last_fault)
            && victim != owner
            && self.distrusts_every_observer(owner, victim);
        if waits_for_verdict {
            self.env.referee.count(LOST_AFTER_BAD_LINKS);
        }
        // VIPCTL.md: a member neither votes nor leads during its quarantine, which is shorter than two leases.
        let others = self.seats.iter().filter(|seat| seat.index != victim);
        let last_start = others.filter_map(|seat| Some(seat.process.as_ref()?.started)).max();
        let quarantine_ends = last_start.unwrap_or_default() + 2 * self.timing().0;
        // A member has one report on its way to each other one. So a cut lasts until the report that it has lost is given up.
        let cuts = (0..self.env.founders).filter_map(|seat| self.env.wires.last_disturbed(victim, seat));
        let reports_resume = cuts.max().map_or_default(|at| at + REPORT_DEADLINE);
        VERDICT_TAKES * u32::from(waits_for_verdict)
            + quarantine_ends.max(reports_resume).saturating_sub(true_now())
    }

    /// Returns true if the owner may distrust its link to every member that it could ask about `silent`.
    fn distrusts_every_observer(&self, owner: usize, silent: usize) -> bool {
        let mut observers = (0..self.env.founders).filter(|seat| ![owner, silent].contains(seat));
        observers.all(|observer| {
            let disturbed = self.env.wires.last_disturbed(owner, observer);
            disturbed.is_some_and(|at| true_now() < at + LINKS_DISTRUSTED_FOR)
        })
    }

    /// Ends the metering, and keeps its result for the report. Fails if a single fault has cost more than the manual
    /// says for that kind of route. `delay` returns the time that the circumstances add for a route.
    pub fn end_metering(
        &mut self,
        faults: &Faults,
        last_fault: LastFault,
        delay: impl Fn(&RouteKey) -> Duration,
    ) -> Result<(), BrokenProperty> {
        let Meter { routes, first_term, .. } = self.meter.take().expect("a meter");
        let longest = |time: fn(&Loss) -> Duration| routes.values().map(time).max().unwrap_or_default();
        let loss = Loss {
            outage: longest(|loss| loss.outage),
            own_share: longest(|loss| loss.own_share),
            resets: self.env.clients.take_stats().resets,
        };
        let mode = match (self.routing, self.env.setup.elastic_ips) {
            (RoutingMode::Single, 0) => "",
            (RoutingMode::Zonal, 0) => ", zonal",
            (_, 1..) => ", Elastic IPs",
        };
        let beside = if faults.has_circumstance { ", beside a pause or a slow EC2" } else { "" };
        let kind = match faults.names.first() {
            Some(name) if faults.class == Class::One => format!("{name}{mode}{beside}"),
            _ => String::new(),
        };
        self.losses.add(faults.class, kind, loss);
        let elections = self.env.referee.newest_term() - first_term;
        for (route, loss) in &routes {
            let allowed = self.time_in_the_manual(route, last_fault, elections as u32) + delay(route);
            if faults.class == Class::One && loss.own_share > allowed {
                return Err((IN_TIME, format!("{route:?}: {:?} instead of {allowed:?}", loss.own_share)));
            }
        }
        Ok(())
    }

    /// How long the manual lets the clients of `route` wait for vipd.
    fn time_in_the_manual(&self, route: &RouteKey, last_fault: LastFault, elections: u32) -> Duration {
        // A failover without an election means that a follower was lost. The leader notices that after 1.25 leases.
        let failover = match elections {
            0 => self.failover_bound(0) + self.timing().1 / 4,
            _ => self.failover_bound(elections.min(ELECTIONS_MAX)),
        };
        match last_fault {
            LastFault::Haproxy => HANDOVER_TAKES,
            LastFault::Stall if route.is_elastic() => failover + STALL_DETECTION_TAKES + SILENCE_GRACE,
            LastFault::Power if route.is_elastic() => failover + PROBES_TAKE + SILENCE_GRACE,
            _ if route.is_elastic() => failover + PROBES_TAKE,
            _ => failover,
        }
    }
}

/// The losses of many runs, by the number of faults. Single faults are also told apart by their kind.
#[derive(Default, Debug)]
pub struct Losses(BTreeMap<(Class, String), Vec<Loss>>);

impl Losses {
    fn add(&mut self, class: Class, kind: String, loss: Loss) {
        for kind in Some(kind).filter(|kind| !kind.is_empty()).into_iter().chain([String::new()]) {
            self.0.entry((class, kind)).or_default().push(loss);
        }
    }

    /// The longest outage for which vipd was responsible, in any run.
    pub fn longest_own_share(&self) -> Duration {
        self.0.values().flatten().map(|loss| loss.own_share).max().unwrap_or_default()
    }

    pub fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|(key, losses)| self.0.entry(key.clone()).or_default().extend(losses));
    }
}

impl fmt::Display for Losses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<64}  runs  outage: mean, max  vipd's share: mean, max  resets: mean", "faults")?;
        for ((class, kind), losses) in &self.0 {
            let runs = losses.len() as f64;
            let mean_and_max = |value: fn(&Loss) -> f64| {
                (losses.iter().map(value).sum::<f64>() / runs, losses.iter().map(value).fold(0.0, f64::max))
            };
            let (outage, longest) = mean_and_max(|loss| loss.outage.as_secs_f64());
            let (share, largest) = mean_and_max(|loss| loss.own_share.as_secs_f64());
            let (resets, _) = mean_and_max(|loss| loss.resets as f64);
            let name = if kind.is_empty() { format!("{class:?}") } else { format!("  {kind}") };
            writeln!(
                f,
                "{name:<64}{runs:>6}{outage:>10.2} s{longest:>7.2}{share:>16.2} s{largest:>7.2}{resets:>14.1}"
            )?;
        }
        Ok(())
    }
}
