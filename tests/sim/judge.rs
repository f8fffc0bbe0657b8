//! Judges a run as clients would: by the true routes, the true addresses and the true HAProxys. It asks no member.

use std::time::Duration;

use vipd_model::{Health, Observed, RouteKey, RouteMap, Routing, Vip};
use vipd_runtime::simulated::true_now;

use crate::elastic;
use crate::invariants::served::{Server, served};
use crate::kernels::Packet;
use crate::seat::{Seat, TABLES, eni, seat_behind};
use crate::stories::Broken;
use crate::world::World;

pub const SERVED: &str = "clients are served";
pub const AT_REST: &str = "the VIP comes to rest";

/// How long the clients of a story may wait, unless it demands more.
pub const SERVED_WITHIN: Duration = Duration::from_secs(30);

/// For so long the clients go on to be served.
const STAYS_SERVED: Duration = Duration::from_secs(1);

/// How often the clients are looked at. Every change of a route is seen, however short.
const JUDGE_EVERY: Duration = Duration::from_millis(200);

/// Waits that double after each failure exceed a rest when they add up to twice its length. Up to four members may take
/// turns.
const RESTS_UNTIL_REST: u32 = 8;

impl World {
    /// Served, and still so a while later.
    pub async fn until_served(&mut self) -> Result<(), Broken> {
        self.until_served_within(SERVED_WITHIN).await
    }

    pub async fn until_served_within(&mut self, within: Duration) -> Result<(), Broken> {
        let mut outage = Outage::begin(within);
        while true_now() < outage.last_seen + STAYS_SERVED {
            self.pass(true_now() + JUDGE_EVERY).await;
            outage.look(self)?;
            if true_now() > outage.began + outage.within + STAYS_SERVED * 2 {
                return Err((SERVED, format!("never for {STAYS_SERVED:?} on end: {}", outage.why)));
            }
        }
        Ok(())
    }

    /// Waits until the clients have been served for `rest` on end, and the VIP has not moved. Until then all outages
    /// together must be shorter than `within`.
    pub async fn comes_to_rest(&mut self, rest: Duration, within: Duration) -> Result<(), Broken> {
        let (mut outage, changes) = (Outage::begin(within), self.around.ec2.changes());
        while true_now() < outage.last_seen.max(self.moved_at()) + rest {
            self.pass(true_now() + JUDGE_EVERY).await;
            outage.look(self)?;
            let waited = true_now() - outage.began;
            if waited > outage.within + rest * RESTS_UNTIL_REST {
                let changes = self.around.ec2.changes() - changes;
                return Err((
                    AT_REST,
                    format!("{changes} changes of routes in {waited:.0?}, and no rest of {rest:?}"),
                ));
            }
        }
        self.around.referee.count("rest despite a lasting trouble");
        Ok(())
    }

    /// When a route last got another target, or a host an address.
    pub fn moved_at(&self) -> Duration {
        self.seats
            .iter()
            .map(|seat| seat.interface.added_at())
            .fold(self.around.ec2.changed_at(), Duration::max)
    }

    /// Whether the clients of each route reach a member that serves, if any could: else what is wrong.
    pub fn served(&self) -> Result<(), String> {
        self.served_by(&self.judged_routes())
    }

    /// The routes as EC2 shows them, and the Elastic IPs where their packets really go.
    fn judged_routes(&self) -> RouteMap {
        let mut routes = self.around.ec2.routes();
        if self.around.setup.elastic_ips > 0 {
            routes.extend(
                self.around.ec2.effective_routes().into_iter().filter(|(route, _)| route.is_elastic()),
            );
        }
        routes
    }

    fn served_by(&self, routes: &RouteMap) -> Result<(), String> {
        if self.are_answered(routes) {
            return Ok(());
        }
        let mut routes = routes.clone();
        routes.retain(|route, seen| !self.is_answered(route, seen) && !self.is_held_by_pause(seen));
        served(&self.servers(None), &routes)
    }

    /// Whether each route leads to a member that serves, whatever is possible.
    pub fn all_are_answered(&self) -> bool {
        self.are_answered(&self.around.ec2.routes())
    }

    pub fn are_answered(&self, routes: &RouteMap) -> bool {
        routes.iter().all(|(route, seen)| self.is_answered(route, seen))
    }

    /// Whether a new connection by this route is accepted, where it enters or after it was forwarded.
    fn is_answered(&self, route: &RouteKey, seen: &Observed) -> bool {
        let Some(vip) = route.vip() else {
            return seat_behind(seen).is_some_and(|seat| self.has_haproxy(&self.seats[seat]));
        };
        let end = seat_behind(seen).and_then(|entry| self.around.kernels.path(entry, Packet::Opening).seat());
        let seat = end.map(|seat| &self.seats[seat]);
        seat.is_some_and(|seat| self.has_haproxy(seat) && seat.interface.present().contains(&vip))
    }

    /// A pause holds the VIP on a dead HAProxy, if all routes lead there and that member's daemon runs. With zonal routing
    /// it holds each route by itself.
    fn is_held_by_pause(&self, seen: &Observed) -> bool {
        let holder = if self.routing == Routing::Zonal { seat_behind(seen) } else { self.routed_to() };
        let holder = holder.filter(|_| self.is_paused);
        holder.is_some_and(|seat| self.seats[seat].living.is_some() && !self.has_haproxy(&self.seats[seat]))
    }

    /// The member to which all routes lead.
    pub fn routed_to(&self) -> Option<usize> {
        let routes = self.around.ec2.routes();
        let first = routes.values().next()?;
        seat_behind(first).filter(|_| routes.values().all(|seen| seen == first))
    }

    /// Whether some member could own the VIP and serve all of it, if `lost` were gone.
    pub fn could_serve_without(&self, lost: Option<usize>) -> bool {
        let can = |s: &Server| s.answers && s.may_own && s.refused.is_empty() && !s.tables.is_empty();
        self.servers(lost).iter().any(can)
    }

    fn has_foreign_ip(&self, seat: usize) -> bool {
        let mut routes = (0..self.around.setup.elastic_ips).map(elastic::route);
        routes.any(|route| self.around.ec2.has_foreign_ip_on(&elastic::destination(&route, seat)))
    }

    pub fn has_haproxy(&self, seat: &Seat) -> bool {
        seat.serves() && !self.around.setup.is_witness(seat.index)
    }

    /// Whether `seat` has sound links to a majority of members with power and working disks, itself included. Whether
    /// their daemons run does not count: a daemon that terminates again and again excuses nothing.
    fn has_majority(&self, seat: usize, lost: Option<usize>) -> bool {
        let works = |s: usize| Some(s) != lost && self.seats[s].has_power && self.seats[s].disk.works();
        let founders = self.around.founders;
        let voters = (0..founders).filter(|other| works(*other) && self.around.wires.is_sound(seat, *other));
        works(seat) && voters.count() > founders / 2
    }

    /// Every host from outside.
    fn servers(&self, lost: Option<usize>) -> Vec<Server> {
        let vips: Vec<Vip> = self.around.setup.vips().iter().map(|vip| vip.parse().expect("a VIP")).collect();
        let tables: Vec<_> = self.around.ec2.routes().keys().map(RouteKey::resource).collect();
        let has_zone = |table| self.around.setup.layout.zone_of_table(table).is_some();
        let are_all_assigned = self.routing == Routing::Zonal && (0..TABLES.len()).all(has_zone);
        let calls_for = |caller: usize| {
            let only_calls = are_all_assigned && !self.around.setup.is_witness(caller);
            let targets =
                (0..self.seats.len()).filter(|to| only_calls && self.around.wires.is_sound(caller, *to));
            targets.map(|to| self.around.names[to].clone()).collect()
        };
        let server = |seat: &Seat| Server {
            name: self.around.names[seat.index].clone(),
            eni: eni(seat.index),
            answers: self.has_haproxy(seat),
            addresses: seat.interface.present(),
            may_own: self.around.wires.hears(seat.index)
                && !self.has_foreign_ip(seat.index)
                && self.has_majority(seat.index, lost),
            calls_for: calls_for(seat.index),
            is_known: seat.health == Health::Healthy,
            refused: vips.iter().filter(|vip| seat.interface.refuses(**vip)).copied().collect(),
            tables: tables
                .iter()
                .filter(|table| self.around.ec2.may_change(seat.index, table))
                .cloned()
                .collect(),
        };
        self.seats.iter().map(server).collect()
    }
}

/// For how long clients have not been served although they could be.
struct Outage {
    /// When the judge began to look.
    began: Duration,
    /// How long the clients may wait.
    within: Duration,
    looked_at: Duration,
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
            looked_at: now,
            waited: Duration::ZERO,
            last_seen: now,
            why: String::new(),
        }
    }

    fn look(&mut self, world: &World) -> Result<(), Broken> {
        let now = true_now();
        let passed = now - std::mem::replace(&mut self.looked_at, now);
        let Err(why) = world.served() else { return Ok(()) };
        self.waited += passed;
        if self.waited >= self.within {
            return Err((SERVED, format!("not for {:?}: {why}", self.within)));
        }
        (self.last_seen, self.why) = (now, why);
        Ok(())
    }
}
