//! Checks that vipd's moves were needed. From the start of a trouble it compares the real clients with *frozen*
//! clients, whose routes never move. Clients belong to a zone, and a cut link of that zone affects them too.
//!
//! The comparison excuses what operators have asked for, including `policy.failback` and the resets that
//! `vip.lifetime_s` causes. It also excuses three cases in which vipd cannot do better:
//!
//! - Without forwarding (`relay.limit_s = 0`), clients of an overlay address notice every move. With forwarding, a move
//!   resets the connections that outlast that limit, so resets count only for that long after the trouble begins.
//! - A member whose links to all others fail looks like a lost host.
//! - Nothing checks the HAProxy of a member whose vipd stays down, so its Elastic IPs may leave after
//!   `STAYS_WITHOUT_VIPD`.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::{RouteKey, RoutingMode, Vip};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::kernels::Packet;
use crate::simulator::member::{TABLES, seat_behind};
use crate::simulator::ports::Source;
use crate::simulator::world::World;

pub const NO_HARM: &str = "vipd does no harm";
pub const BUDGET: &str = "a trouble causes few moves";

const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long an Elastic IP must stay on a host whose vipd is down.
const STAYS_WITHOUT_VIPD: Duration = Duration::from_secs(30);

/// The clients of one route.
#[derive(Debug)]
struct Followed {
    frozen_at: usize,
    /// When vipd last ran on that host.
    attended_at: Duration,
    /// Whether the frozen clients have been served all the time.
    would_be_served: bool,
    /// Where EC2 last showed the route, and how often that has changed.
    shown_at: Option<usize>,
    moves: u32,
    /// The first harm that the real clients suffered.
    harm: Option<String>,
}

#[derive(Debug)]
pub struct Comparison {
    routes: BTreeMap<RouteKey, Followed>,
    began: Duration,
    next: Duration,
}

impl World {
    /// Starts the comparison, and freezes the current routes for the frozen clients.
    pub fn begin_comparison(&mut self) {
        let follow = |(route, seen)| {
            let at = seat_behind(&seen)?;
            Some((
                route,
                Followed {
                    frozen_at: at,
                    attended_at: true_now(),
                    would_be_served: true,
                    shown_at: Some(at),
                    moves: 0,
                    harm: None,
                },
            ))
        };
        self.env.clients.take_resets();
        self.comparison = Some(Comparison {
            routes: self.env.ec2.routes().into_iter().filter_map(follow).collect(),
            began: true_now(),
            next: true_now(),
        });
    }

    /// Stops comparing the routes that lead to `victim`. A fault targets the current server, so it would have hit the
    /// frozen clients of those routes too. Harm that happened before the fault still fails the run.
    pub fn stop_comparing_clients_of(&mut self, victim: usize) -> Result<(), BrokenProperty> {
        self.is_harmless_so_far()?;
        let routes = self.comparison.iter_mut().flat_map(|comparison| comparison.routes.values_mut());
        routes
            .filter(|followed| followed.shown_at == Some(victim))
            .for_each(|followed| followed.would_be_served = false);
        Ok(())
    }

    pub fn compare_clients(&mut self) {
        let Some(mut comparison) = self.comparison.take_if(|comparison| true_now() >= comparison.next) else {
            return;
        };
        let (shown, effective) = (self.env.ec2.routes(), self.env.ec2.effective_routes());
        for (route, followed) in &mut comparison.routes {
            let (shown_at, entry) =
                (shown.get(route).and_then(seat_behind), effective.get(route).and_then(seat_behind));
            followed.would_be_served &=
                self.reaches(route, followed.frozen_at) && self.accepts(followed.frozen_at);
            let has_moved = std::mem::replace(&mut followed.shown_at, shown_at) != shown_at;
            followed.moves += u32::from(has_moved);
            if self.seats[followed.frozen_at].process.is_some() {
                followed.attended_at = true_now();
            }
            if has_moved && route.is_elastic() {
                let is_exempt =
                    followed.harm.is_none() && true_now() > followed.attended_at + STAYS_WITHOUT_VIPD;
                followed.would_be_served &= !is_exempt;
                followed
                    .harm
                    .get_or_insert_with(|| format!("at {:?} its move resets its clients", true_now()));
            } else if !entry.is_some_and(|entry| self.is_served_through(route, entry)) {
                followed.harm.get_or_insert_with(|| {
                    format!("at {:?} it leads to {entry:?}, where its clients are not served", true_now())
                });
            }
        }
        let mut resets = self.env.clients.take_resets();
        if true_now() >= comparison.began + self.env.relay_limit {
            // Past `relay.limit_s`, vipd may reset the connections of a former server.
            resets.clear();
        }
        for reset in resets {
            let route =
                RouteKey::Overlay { table: TABLES[reset.table].parse().expect("an id"), vip: reset.vip };
            let Some(followed) = comparison.routes.get_mut(&route) else { continue };
            // An earlier trouble may have left connections without a socket, or on another member.
            let was_sound =
                reset.at == followed.frozen_at && reset.closed.is_none_or(|at| at > comparison.began);
            if (was_sound || reset.opened >= comparison.began) && !self.has_expired(reset.at, reset.vip) {
                let harm = || format!("at {:?} a connection to {} is reset", true_now(), reset.at);
                followed.harm.get_or_insert_with(harm);
            }
        }
        comparison.next = true_now() + CHECK_INTERVAL;
        self.comparison = Some(comparison);
    }

    /// Whether `vip.lifetime_s` has removed `vip` from a host whose vipd does not run, which is the purpose of that
    /// key.
    fn has_expired(&self, seat: usize, vip: Vip) -> bool {
        self.env.setup.lifetime().is_some()
            && self.env.referee.member(seat).is_none()
            && !self.seats[seat].interface.present().contains(&vip)
    }

    /// Fails if clients were worse off than the frozen ones, or if a route has moved more often than its budget allows.
    pub fn end_comparison(&mut self, budget: impl Fn(&RouteKey) -> u32) -> Result<(), BrokenProperty> {
        self.is_harmless_so_far()?;
        let Some(Comparison { routes, .. }) = self.comparison.take() else { return Ok(()) };
        match routes.iter().find(|(route, followed)| followed.moves > budget(route)) {
            Some((route, Followed { moves, .. })) => {
                Err((BUDGET, format!("{route} has moved {moves} times, not {}", budget(route))))
            }
            None => Ok(()),
        }
    }

    fn is_harmless_so_far(&self) -> Result<(), BrokenProperty> {
        let Some(Comparison { routes, .. }) = &self.comparison else { return Ok(()) };
        // With single routing the overlay addresses move together, so one zone's gain may be another one's loss.
        let are_all_served =
            routes.iter().all(|(route, followed)| route.is_elastic() || followed.would_be_served);
        for (route, followed) in routes {
            let is_own = route.is_elastic() || self.routing == RoutingMode::Zonal || are_all_served;
            let is_promised = route.is_elastic() || !self.env.relay_limit.is_zero();
            if followed.would_be_served && is_own && is_promised {
                self.env.referee.count("clients that need no move");
                if let Some(harm) = &followed.harm {
                    return Err((
                        NO_HARM,
                        format!("{route} would have been served at {}, but {harm}", followed.frozen_at),
                    ));
                }
            }
        }
        Ok(())
    }

    /// Whether every client is served now.
    pub fn are_clients_served(&self) -> bool {
        let routes = self.env.ec2.effective_routes();
        routes
            .iter()
            .all(|(route, seen)| seat_behind(seen).is_some_and(|entry| self.is_served_through(route, entry)))
    }

    fn is_served_through(&self, route: &RouteKey, entry: usize) -> bool {
        self.reaches(route, entry) && self.is_accepted_behind(route, entry)
    }

    /// Returns true if an HAProxy accepts a new connection on `route` whose packets enter at the host `entry`.
    pub fn is_accepted_behind(&self, route: &RouteKey, entry: usize) -> bool {
        let Some(vip) = route.vip() else { return self.accepts(entry) };
        if !self.seats[entry].has_power {
            return false;
        }
        let end = self.env.kernels.path(entry, Packet::Opening).seat();
        end.is_some_and(|end| self.accepts(end) && self.seats[end].interface.present().contains(&vip))
    }

    fn accepts(&self, seat: usize) -> bool {
        self.seats[seat].serves()
            && !self.seats[seat].has_required_backend_down()
            && !self.env.setup.is_witness(seat)
            && self.env.firewalls.admits(seat, Source::Clients)
    }

    fn reaches(&self, route: &RouteKey, seat: usize) -> bool {
        self.reaches_over(route, |neighbour| self.env.wires.passes(neighbour, seat))
    }

    pub fn reaches_without_loss(&self, route: &RouteKey, seat: usize) -> bool {
        let wires = &self.env.wires;
        self.reaches_over(route, |neighbour| {
            wires.passes(neighbour, seat) && !wires.is_lossy(neighbour, seat)
        })
    }

    /// Returns true if the clients of `route` reach a host, which they do if `has_link` holds for a member in their
    /// zone. Clients of an Elastic IP come from the internet, and reach every host.
    fn reaches_over(&self, route: &RouteKey, has_link: impl Fn(usize) -> bool) -> bool {
        let layout = self.env.setup.layout;
        let zone = TABLES
            .iter()
            .position(|table| *table == route.id())
            .and_then(|table| layout.zone_of_table(table));
        let mut neighbours =
            (0..self.env.founders).filter(|other| Some(layout.zone_of_seat(*other)) == zone).peekable();
        neighbours.peek().is_none() || neighbours.any(has_link)
    }
}
