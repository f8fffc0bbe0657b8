//! Judges a run from the clients' point of view. It uses the real state of routes, addresses and HAProxy, and asks no
//! member.

use std::time::Duration;

use vipd_model::{Health, ObservedRoute, ObservedRouteMap, RouteKey, RoutingMode, Vip};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::invariants::served::{Server, served};
use crate::simulator::elastic_ips;
use crate::simulator::kernels::Packet;
use crate::simulator::member::{Seat, TABLES, eni, seat_behind};
use crate::simulator::world::World;

pub const SERVED: &str = "clients are served";
pub const AT_REST: &str = "the VIP comes to rest";

/// How long the clients of a story may wait, unless it demands more.
pub const SERVED_WITHIN: Duration = Duration::from_secs(30);

/// How long the clients must be served without interruption.
const STAYS_SERVED: Duration = Duration::from_secs(1);

/// How often the judge checks the clients. Route changes between two checks still count, because EC2 records them.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// How many rest periods the routes may take to settle. The backoff doubles after each failure, so its waits add up to
/// at most two periods before one of them exceeds a period. Up to four members may take turns.
const MAX_REST_PERIODS: u32 = 8;

impl World {
    /// Waits until the clients have been served for [`STAYS_SERVED`] without interruption.
    pub async fn until_served(&mut self) -> Result<(), BrokenProperty> {
        self.until_served_within(SERVED_WITHIN).await
    }

    pub async fn until_served_within(&mut self, within: Duration) -> Result<(), BrokenProperty> {
        let mut outage = Outage::begin(within);
        while true_now() < outage.last_seen + STAYS_SERVED {
            self.run_until(true_now() + CHECK_INTERVAL).await;
            outage.check(self)?;
            if true_now() > outage.began + outage.within + STAYS_SERVED * 2 {
                return Err((SERVED, format!("never for {STAYS_SERVED:?} on end: {}", outage.why)));
            }
        }
        Ok(())
    }

    /// Waits until the clients have been served for `rest` without an interruption or a move. All outages until then
    /// must add up to less than `within`.
    pub async fn comes_to_rest(&mut self, rest: Duration, within: Duration) -> Result<(), BrokenProperty> {
        let (mut outage, changes) = (Outage::begin(within), self.env.ec2.changes());
        while true_now() < outage.last_seen.max(self.moved_at()) + rest {
            self.run_until(true_now() + CHECK_INTERVAL).await;
            outage.check(self)?;
            let waited = true_now() - outage.began;
            if waited > outage.within + rest * MAX_REST_PERIODS {
                let changes = self.env.ec2.changes() - changes;
                return Err((
                    AT_REST,
                    format!("{changes} changes of routes in {waited:.0?}, and no rest of {rest:?}"),
                ));
            }
        }
        self.env.referee.count("rest despite a lasting trouble");
        Ok(())
    }

    /// When a route last changed its target, or a host last added an address.
    pub fn moved_at(&self) -> Duration {
        self.seats.iter().map(|seat| seat.interface.added_at()).fold(self.env.ec2.changed_at(), Duration::max)
    }

    /// Fails if the clients of some route reach no serving member although some member could serve them.
    pub fn served(&self) -> Result<(), String> {
        self.served_by(&self.judged_routes())
    }

    /// The routes as EC2 shows them, and the Elastic IPs where their packets really go.
    fn judged_routes(&self) -> ObservedRouteMap {
        let mut routes = self.env.ec2.routes();
        if self.env.setup.elastic_ips > 0 {
            routes
                .extend(self.env.ec2.effective_routes().into_iter().filter(|(route, _)| route.is_elastic()));
        }
        routes
    }

    fn served_by(&self, routes: &ObservedRouteMap) -> Result<(), String> {
        if self.are_answered(routes) {
            return Ok(());
        }
        let mut routes = routes.clone();
        routes.retain(|route, seen| !self.is_answered(route, seen) && !self.is_held_by_pause(seen));
        served(&self.servers(None), &routes)
    }

    /// Returns true if each route leads to a serving member. Unlike [`Self::served`], this excuses nothing.
    pub fn all_are_answered(&self) -> bool {
        self.are_answered(&self.env.ec2.routes())
    }

    pub fn are_answered(&self, routes: &ObservedRouteMap) -> bool {
        routes.iter().all(|(route, seen)| self.is_answered(route, seen))
    }

    /// Returns true if a new connection on this route is accepted, either directly or after forwarding.
    fn is_answered(&self, route: &RouteKey, seen: &ObservedRoute) -> bool {
        let Some(vip) = route.vip() else {
            return seat_behind(seen).is_some_and(|seat| self.has_haproxy(&self.seats[seat]));
        };
        let end = seat_behind(seen).and_then(|entry| self.env.kernels.path(entry, Packet::Opening).seat());
        let seat = end.map(|seat| &self.seats[seat]);
        seat.is_some_and(|seat| self.has_haproxy(seat) && seat.interface.present().contains(&vip))
    }

    /// Returns true if a pause keeps this route on a dead HAProxy, which needs that member's daemon to be running. With
    /// single routing, all routes must lead to that member.
    pub fn is_held_by_pause(&self, seen: &ObservedRoute) -> bool {
        if !self.is_paused {
            return false;
        }
        let holder = if self.routing == RoutingMode::Zonal { seat_behind(seen) } else { self.routed_to() };
        holder.is_some_and(|seat| self.seats[seat].process.is_some() && !self.has_haproxy(&self.seats[seat]))
    }

    /// The member to which all routes lead.
    pub fn routed_to(&self) -> Option<usize> {
        let routes = self.env.ec2.routes();
        let first = routes.values().next()?;
        if routes.values().all(|seen| seen == first) { seat_behind(first) } else { None }
    }

    /// Whether some member could own the VIP and serve all of it, if `lost` were gone.
    pub fn could_serve_without(&self, lost: Option<usize>) -> bool {
        let can = |s: &Server| s.answers && s.may_own && s.refused.is_empty() && !s.tables.is_empty();
        self.servers(lost).iter().any(can)
    }

    fn has_foreign_ip(&self, seat: usize) -> bool {
        let mut routes = (0..self.env.setup.elastic_ips).map(elastic_ips::route);
        routes.any(|route| self.env.ec2.has_foreign_ip_on(&elastic_ips::destination(&route, seat)))
    }

    pub fn has_haproxy(&self, seat: &Seat) -> bool {
        seat.serves() && !self.env.setup.is_witness(seat.index)
    }

    /// Returns true if `seat` has sound links to a majority of members with power and working disks, itself included.
    /// Their daemons need not be running, because a daemon that keeps terminating does not excuse an outage.
    fn has_majority(&self, seat: usize, lost: Option<usize>) -> bool {
        let works = |s: usize| Some(s) != lost && self.seats[s].has_power && self.seats[s].disk.works();
        let founders = self.env.founders;
        let voters = (0..founders).filter(|other| works(*other) && self.env.wires.is_sound(seat, *other));
        works(seat) && voters.count() > founders / 2
    }

    /// The observed state of every host, assuming that `lost` is gone.
    fn servers(&self, lost: Option<usize>) -> Vec<Server> {
        let vips: Vec<Vip> = self.env.setup.vips().iter().map(|vip| vip.parse().expect("a VIP")).collect();
        let tables: Vec<_> = self.env.ec2.routes().keys().map(RouteKey::resource).collect();
        let has_zone = |table| self.env.setup.layout.zone_of_table(table).is_some();
        let are_all_assigned = self.routing == RoutingMode::Zonal && (0..TABLES.len()).all(has_zone);
        let calls_for = |caller: usize| {
            let only_calls = are_all_assigned && !self.env.setup.is_witness(caller);
            let targets =
                (0..self.seats.len()).filter(|to| only_calls && self.env.wires.is_sound(caller, *to));
            targets.map(|to| self.env.names[to].clone()).collect()
        };
        let server = |seat: &Seat| Server {
            name: self.env.names[seat.index].clone(),
            eni: eni(seat.index),
            answers: self.has_haproxy(seat),
            addresses: seat.interface.present(),
            may_own: self.env.wires.is_port_open(seat.index)
                && !self.has_foreign_ip(seat.index)
                && self.has_majority(seat.index, lost),
            calls_for: calls_for(seat.index),
            is_known: seat.health == Health::Healthy,
            refused: vips.iter().filter(|vip| seat.interface.refuses(**vip)).copied().collect(),
            tables: tables
                .iter()
                .filter(|table| self.env.ec2.may_change(seat.index, table))
                .cloned()
                .collect(),
        };
        self.seats.iter().map(server).collect()
    }
}

/// Tracks how long clients have not been served although they could be.
struct Outage {
    /// When the judge began to check.
    began: Duration,
    /// How long the clients may wait.
    within: Duration,
    checked_at: Duration,
    /// The sum of all outages.
    waited: Duration,
    /// When clients were last seen waiting, and why.
    last_seen: Duration,
    why: String,
}

impl Outage {
    fn begin(within: Duration) -> Self {
        let now = true_now();
        Self {
            began: now,
            within,
            checked_at: now,
            waited: Duration::ZERO,
            last_seen: now,
            why: String::new(),
        }
    }

    fn check(&mut self, world: &World) -> Result<(), BrokenProperty> {
        let now = true_now();
        let passed = now - std::mem::replace(&mut self.checked_at, now);
        let Err(why) = world.served() else { return Ok(()) };
        self.waited += passed;
        if self.waited >= self.within {
            return Err((SERVED, format!("not for {:?}: {why}", self.within)));
        }
        (self.last_seen, self.why) = (now, why);
        Ok(())
    }
}
