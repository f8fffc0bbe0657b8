//! Judges one cell by what its clients get, compared with clients whose routes never move.
//!
//! 1. A route moves only as often as the action needs.
//! 2. A new connection gets everything that it would have got from the route's first server.
//! 3. No connection is reset, except on a host that reboots.
//! 4. A drain or a transfer is accepted if all is well, and moves the routes if it is accepted.

use std::collections::{BTreeMap, BTreeSet};

use vipd_model::{RouteKey, Routing};
use vipd_runtime::simulated::true_now;

use super::cells::{Action, Cell, Change, OWNER, State};
use crate::kernels::Packet;
use crate::ports::{SECOND_PORT, SERVICE_PORT, Source};
use crate::seat::seat_behind;
use crate::world::World;

/// Some requests need the backend `API`. The server of `CANARY` passes its health check, but fails its requests.
pub const API: &str = "api";
pub const CANARY: &str = "canary";

/// Something that a client can get from a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Benefit {
    Connection,
    SecondPort,
    Api,
    NoCanary,
    FreeSlot,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Harm {
    Lacks(Benefit),
    Reset,
    NeedlessMove,
    /// A command was refused without a reason, or was accepted and moved nothing.
    Disobeyed,
    /// A property of every simulated run is broken.
    Violation,
}

#[derive(Clone, Default, Debug)]
pub struct Outcome {
    /// The highest number of moves of any one table, and of any one Elastic IP.
    table_moves: u32,
    elastic_ip_moves: u32,
    pub is_refused: bool,
    /// Each kind of harm, with a description of its first occurrence.
    pub harms: BTreeMap<Harm, String>,
}

impl Outcome {
    pub fn note(&mut self, harm: Harm, words: String) {
        self.harms.entry(harm).or_insert(words);
    }

    /// The entry in `outcomes.txt`.
    pub fn mark(&self) -> String {
        let mut mark = if self.table_moves > 0 { self.table_moves.to_string() } else { String::new() };
        mark += &"e".repeat(self.elastic_ip_moves as usize);
        mark += if self.is_refused { "r" } else { "" };
        mark += if self.harms.is_empty() { "" } else { "!" };
        if mark.is_empty() { ".".to_owned() } else { mark }
    }
}

struct Route {
    first_server: usize,
    /// What the clients got there before the action.
    first_benefits: Option<BTreeSet<Benefit>>,
    server: Option<usize>,
    moves: u32,
}

pub struct Observer {
    cell: Cell,
    routes: BTreeMap<RouteKey, Route>,
    pub outcome: Outcome,
}

impl Observer {
    pub fn begin(world: &World, cell: Cell) -> Self {
        let follow = |(key, seen)| {
            let seat = seat_behind(&seen).expect("a route to a member");
            (key, Route { first_server: seat, first_benefits: None, server: Some(seat), moves: 0 })
        };
        world.env.clients.take_resets();
        Self {
            cell,
            routes: world.env.ec2.routes().into_iter().map(follow).collect(),
            outcome: Outcome::default(),
        }
    }

    pub fn on_action(&mut self, world: &World) {
        for route in self.routes.values_mut() {
            route.first_benefits = Some(world.benefits_at(route.first_server));
        }
    }

    pub fn check(&mut self, world: &World) {
        let (shown, effective) = (world.env.ec2.routes(), world.env.ec2.effective_routes());
        for (key, route) in &mut self.routes {
            let server = seat_behind(&shown[key]);
            route.moves += u32::from(std::mem::replace(&mut route.server, server) != server);
            let end = seat_behind(&effective[key]).and_then(|entry| world.end_of_path(key, entry));
            let got = end.map(|seat| world.benefits_at(seat)).unwrap_or_default();
            for lost in due_benefits(world, self.cell, key, route).difference(&got) {
                let words =
                    format!("at {:.2?} the clients of {key} lack {lost:?} on seat {end:?}", true_now());
                self.outcome.note(Harm::Lacks(*lost), words);
            }
        }
        for reset in world.env.clients.take_resets() {
            if self.cell.action != Action::Reboot(reset.at) {
                let words = format!("at {:.2?} a connection to seat {} is reset", true_now(), reset.at);
                self.outcome.note(Harm::Reset, words);
            }
        }
    }

    pub fn end(mut self) -> Outcome {
        if self.outcome.is_refused && self.cell.state == State::Well {
            self.outcome.note(Harm::Disobeyed, "the command was refused".to_owned());
        }
        for (key, route) in &self.routes {
            let needed = needed_moves(self.cell, key, route.first_server, self.outcome.is_refused);
            if route.moves > needed {
                self.outcome.note(
                    Harm::NeedlessMove,
                    format!("{key} has moved {} times instead of {needed}", route.moves),
                );
            }
            let is_ordered = matches!(self.cell.action, Action::Drain(_) | Action::Transfer(_));
            if is_ordered
                && route.moves == 0
                && moves_away(self.cell, key, route.first_server, self.outcome.is_refused) > 0
            {
                self.outcome.note(Harm::Disobeyed, format!("{key} has not moved"));
            }
            let outcome = &mut self.outcome;
            let most =
                if key.is_elastic() { &mut outcome.elastic_ip_moves } else { &mut outcome.table_moves };
            *most = route.moves.max(*most);
        }
        self.outcome
    }
}

/// The benefits that the clients of `route` must get now. If their host reboots, they must get what they had before,
/// provided that another member offers it and some member can change the route.
fn due_benefits(world: &World, cell: Cell, key: &RouteKey, route: &Route) -> BTreeSet<Benefit> {
    let Some(had) =
        route.first_benefits.as_ref().filter(|_| cell.action == Action::Reboot(route.first_server))
    else {
        return world.benefits_at(route.first_server);
    };
    let others = || {
        let is_drained = |seat: usize| cell.state == State::Drained && seat == super::cells::STANDBY;
        (0..world.seats.len()).filter(move |seat| {
            *seat != route.first_server && !world.env.setup.is_witness(*seat) && !is_drained(*seat)
        })
    };
    let can_move = others().any(|seat| world.env.ec2.may_change(seat, &key.resource()));
    let offers = others().filter(|_| can_move).map(|seat| &world.benefits_at(seat) & had);
    offers.max_by_key(BTreeSet::len).unwrap_or_default()
}

/// How often the action may move a route that first leads to `server`, not counting its return.
fn moves_away(cell: Cell, key: &RouteKey, server: usize, is_refused: bool) -> u32 {
    let is_zonal = cell.cluster.routing == Routing::Zonal;
    match cell.action {
        _ if is_refused => 0,
        Action::Drain(seat) | Action::Reboot(seat) => u32::from(seat == server),
        Action::Transfer(_) => u32::from(!is_zonal),
        _ if key.is_elastic() => 0,
        Action::Restart(seat) | Action::Kill(seat) => u32::from(seat == server),
        Action::RestartAll(_) => 3 - cell.cluster.witnesses as u32,
        // Only another owner can serve the new table's clients.
        Action::Rollout(Change::AddTable, _) => u32::from(cell.state == State::NoEc2(OWNER) && !is_zonal),
        Action::None | Action::Pause | Action::Rollout(..) => 0,
    }
}

fn needed_moves(cell: Cell, key: &RouteKey, server: usize, is_refused: bool) -> u32 {
    let (away, is_zonal) =
        (moves_away(cell, key, server, is_refused), cell.cluster.routing == Routing::Zonal);
    // A table returns to its zone, and the VIP returns to the member that has kept the Elastic IP.
    let has_left_elastic_ip = cell.cluster.elastic_ips > 0
        && matches!(
            cell.action,
            Action::Restart(_) | Action::Kill(_) | Action::RestartAll(_) | Action::Rollout(..)
        );
    let is_away = away > 0 || (is_zonal && cell.state == State::Restarted);
    away + u32::from(is_away && !key.is_elastic() && (is_zonal || has_left_elastic_ip))
}

impl World {
    /// The host that accepts a new connection on the route `key`, if its packets enter at `entry`.
    fn end_of_path(&self, key: &RouteKey, entry: usize) -> Option<usize> {
        let Some(vip) = key.vip() else { return Some(entry) };
        let end =
            self.env.kernels.path(entry, Packet::Opening).seat().filter(|_| self.seats[entry].has_power);
        end.filter(|end| self.seats[*end].interface.present().contains(&vip))
    }

    fn benefits_at(&self, seat: usize) -> BTreeSet<Benefit> {
        let (host, firewalls) = (&self.seats[seat], &self.env.firewalls);
        let accepts = host.serves()
            && !self.env.setup.is_witness(seat)
            && firewalls.admits_to(seat, SERVICE_PORT, Source::Clients);
        let all = [
            (Benefit::Connection, true),
            (Benefit::SecondPort, firewalls.ports_of(seat).any(|port| port == SECOND_PORT)),
            (Benefit::Api, host.backends.is_up(API)),
            (Benefit::NoCanary, !host.backends.is_up(CANARY)),
            (Benefit::FreeSlot, !host.interface.is_full()),
        ];
        all.into_iter().filter(|(_, is_there)| accepts && *is_there).map(|(benefit, _)| benefit).collect()
    }
}
