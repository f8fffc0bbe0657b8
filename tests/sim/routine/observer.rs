//! Judges one cell by what its clients get, compared with clients whose routes never move.
//!
//! 1. A route moves only as often as the action needs. A return that regains a declared part is needed.
//! 2. A new connection gets everything that it would have got from the route's first server.
//! 3. No connection is reset, unless the action terminates its HAProxy.
//! 4. A drain or a transfer is accepted if all is well, and moves the routes if it is accepted.
//! 5. At the end, the clients have everything declared that they had before the action, if an eligible member can serve it
//!    and the operator has not taken it away.
//! 6. `vipctl in-service --all` passes during a sound rollout, and stops a broken one (`operator/rollouts.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{RouteKey, RoutingMode};
use vipd_runtime::simulated::true_now;

use super::cells::{Action, Cell, Change, Fault, OWNER, STANDBY, State};
use crate::simulator::haproxy::{API, APP, Backend, CANARY};
use crate::simulator::kernels::Packet;
use crate::simulator::member::seat_behind;
use crate::simulator::ports::{SECOND_PORT, SERVICE_PORT, Source};
use crate::simulator::world::World;

/// How long clients may go without service after a fault. vipd compares a backend for 3 s, and packets follow a route
/// within another 3 s. `losses.rs` has the exact limits.
const FAILOVER_TIME: Duration = Duration::from_secs(7);

/// How long an empty backend may take to turn its first client away.
const FIRST_REJECTION: Duration = Duration::from_secs(1);

/// Something that a client can get from a member.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Benefit {
    Connection,
    SecondPort,
    App,
    /// `APP` does not run on backups.
    RealServers,
    /// The files of the last rollout.
    CurrentFiles,
    Api,
    NoCanary,
    FreeSlot,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Harm {
    Lacks(Benefit),
    /// The clients end without a declared part that they had, and that a member could give them.
    Stranded,
    /// `vipctl in-service --all` has stopped a sound rollout, or has passed a broken one.
    WrongGate,
    /// At the end, `status` contradicts what the clients get (`operator/verdict.rs`).
    WrongVerdict,
    /// vipd has refused its own advice, or the advice has not helped (`operator/advice.rs`).
    BadAdvice,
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
    pub has_tried_advice: bool,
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
        mark += if self.has_tried_advice { "a" } else { "" };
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
    /// Whether the route has returned to its first server from a member that lacks a declared part.
    has_regained: bool,
}

impl Route {
    /// The declared benefits that the clients had before the action, and would get on `seat` now.
    fn kept_at(&self, world: &World, cell: Cell, seat: Option<usize>) -> BTreeSet<Benefit> {
        let Some((seat, had)) = seat.zip(self.first_benefits.as_ref()) else { return BTreeSet::new() };
        let mut kept = &world.benefits_at(seat) & had;
        kept.retain(|benefit| world.is_declared(*benefit) && cell.withdrawn_benefit() != Some(*benefit));
        kept
    }

    /// Returns true if a move would give the clients a declared part back, and cost them no other.
    fn would_regain(&self, world: &World, cell: Cell, from: Option<usize>, to: usize) -> bool {
        let (here, there) = (self.kept_at(world, cell, from), self.kept_at(world, cell, Some(to)));
        here != there && here.is_subset(&there)
    }
}

pub struct Observer {
    cell: Cell,
    routes: BTreeMap<RouteKey, Route>,
    /// Until this time the clients of az-a may lack anything.
    failover_ends: Duration,
    pub outcome: Outcome,
}

impl Observer {
    pub fn begin(world: &World, cell: Cell) -> Self {
        let follow = |(key, seen)| {
            let seat = seat_behind(&seen).expect("a route to a member");
            (
                key,
                Route {
                    first_server: seat,
                    first_benefits: None,
                    server: Some(seat),
                    moves: 0,
                    has_regained: false,
                },
            )
        };
        world.env.clients.take_resets();
        Self {
            cell,
            routes: world.env.ec2.routes().into_iter().map(follow).collect(),
            failover_ends: Duration::ZERO,
            outcome: Outcome::default(),
        }
    }

    pub fn on_action(&mut self, world: &World) {
        if matches!(self.cell.action, Action::Fault(fault) if fault.needs_failover()) {
            self.failover_ends = true_now() + FAILOVER_TIME + self.cell.check_wait();
        }
        if self.cell.action == Action::Fault(Fault::EmptyBackend) {
            self.failover_ends += FIRST_REJECTION + self.cell.template_wait();
        }
        for route in self.routes.values_mut() {
            route.first_benefits = Some(world.benefits_at(route.first_server));
        }
    }

    pub fn check(&mut self, world: &World) {
        let (shown, effective) = (world.env.ec2.routes(), world.env.ec2.effective_routes());
        for (key, route) in &mut self.routes {
            let server = seat_behind(&shown[key]);
            if server != route.server {
                route.has_regained |= server == Some(route.first_server)
                    && route.would_regain(world, self.cell, route.server, route.first_server);
                route.moves += 1;
                route.server = server;
            }
            if route.first_server == OWNER && true_now() < self.failover_ends {
                continue;
            }
            let end = seat_behind(&effective[key]).and_then(|entry| world.end_of_path(key, entry));
            let got = end.map_or_default(|seat| world.benefits_at(seat));
            let due = due_benefits(world, self.cell, key, route);
            for lost in due.difference(&got).filter(|lost| self.cell.withdrawn_benefit() != Some(**lost)) {
                let words =
                    format!("at {:.2?} the clients of {key} lack {lost:?} on seat {end:?}", true_now());
                self.outcome.note(Harm::Lacks(*lost), words);
            }
        }
        for reset in world.env.clients.take_resets() {
            if !self.cell.terminates_haproxy(reset.at) {
                let words = format!("at {:.2?} a connection to seat {} is reset", true_now(), reset.at);
                self.outcome.note(Harm::Reset, words);
            }
        }
    }

    /// Describes the first route whose clients lack a declared part that they had, and could have again.
    pub fn stranded_clients(&self, world: &World) -> Option<String> {
        let effective = world.env.ec2.effective_routes();
        self.routes.iter().find_map(|(key, route)| {
            let end = seat_behind(&effective[key]).and_then(|entry| world.end_of_path(key, entry));
            let better = eligible_seats(world, self.cell)
                .find(|seat| route.would_regain(world, self.cell, end, *seat))?;
            let lost = &route.kept_at(world, self.cell, Some(better)) - &route.kept_at(world, self.cell, end);
            Some(format!(
                "the clients of {key} end on seat {end:?} without {lost:?}, which seat {better} has"
            ))
        })
    }

    pub fn end(mut self, world: &World) -> Outcome {
        if let Some(words) = self.stranded_clients(world) {
            self.outcome.note(Harm::Stranded, words);
        }
        let is_command = !matches!(self.cell.action, Action::NewImage(..));
        if is_command && self.outcome.is_refused && self.cell.state == State::Well {
            self.outcome.note(Harm::Disobeyed, "the command was refused".to_owned());
        }
        for (key, route) in &self.routes {
            let needed = needed_moves(self.cell, key, route, self.outcome.is_refused);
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

fn eligible_seats(world: &World, cell: Cell) -> impl Iterator<Item = usize> {
    let is_drained = move |seat: usize| cell.state == State::Drained && seat == STANDBY;
    (0..world.seats.len()).filter(move |seat| !world.env.setup.is_witness(*seat) && !is_drained(*seat))
}

/// Returns true if the action forces the route off `server`, even if all other members are worse.
fn is_forced_off(cell: Cell, key: &RouteKey, server: usize) -> bool {
    match cell.action {
        Action::Fault(Fault::RequiredBackend | Fault::EmptyBackend) => server == OWNER,
        // No health check fails.
        Action::Fault(Fault::HaproxyStalls) => false,
        // A silent owner looks like a lost host, and only an Elastic IP waits for the probes.
        Action::Fault(Fault::Stall) => server == OWNER && !key.is_elastic(),
        _ => cell.terminates_haproxy(server),
    }
}

/// The benefits that the clients of `route` must get now. If they have to leave, they must get what they had before,
/// provided that another member offers it and some member can change the route.
fn due_benefits(world: &World, cell: Cell, key: &RouteKey, route: &Route) -> BTreeSet<Benefit> {
    let had = match &route.first_benefits {
        // The gate has to keep a sound host running at all times.
        Some(had) if matches!(cell.action, Action::NewImage(..)) => return had.clone(),
        Some(had) if is_forced_off(cell, key, route.first_server) => had,
        _ => return world.benefits_at(route.first_server),
    };
    let others = || eligible_seats(world, cell).filter(|seat| *seat != route.first_server);
    if !others().any(|seat| world.env.ec2.may_change(seat, &key.resource())) {
        return BTreeSet::new();
    }
    let offers = others().map(|seat| &world.benefits_at(seat) & had);
    offers.max_by_key(BTreeSet::len).unwrap_or_default()
}

/// How often the action may move a route that first leads to `server`, not counting its return.
fn moves_away(cell: Cell, key: &RouteKey, server: usize, is_refused: bool) -> u32 {
    let is_zonal = cell.cluster.routing == RoutingMode::Zonal;
    match cell.action {
        Action::NewImage(None, order) => cell.servers(order).count() as u32,
        Action::NewImage(..) | Action::Fault(_) => u32::from(is_forced_off(cell, key, server)),
        Action::Notice(_) => u32::from(server == OWNER),
        _ if is_refused => 0,
        Action::Drain(seat) | Action::Reboot(seat) => u32::from(seat == server),
        Action::Transfer(_) => u32::from(!is_zonal),
        _ if key.is_elastic() => 0,
        Action::Stop(seat) | Action::Kill(seat) => u32::from(seat == server),
        Action::Restart(seat) => u32::from(seat == server && cell.state.prevents_restart_of(seat)),
        Action::RestartAll(_) => u32::from(cell.state.prevents_restart_of(server)),
        Action::StopAll(_) => 3 - cell.cluster.witnesses as u32,
        // Only another owner can serve the new table's clients.
        Action::Rollout(Change::AddTable, _) => u32::from(cell.state == State::NoEc2(OWNER) && !is_zonal),
        Action::None | Action::Pause | Action::Rollout(..) => 0,
    }
}

fn needed_moves(cell: Cell, key: &RouteKey, route: &Route, is_refused: bool) -> u32 {
    let (away, is_zonal) =
        (moves_away(cell, key, route.first_server, is_refused), cell.cluster.routing == RoutingMode::Zonal);
    // A table returns to its zone, and the VIP returns to the member that has kept the Elastic IP.
    let has_left_elastic_ip = cell.cluster.elastic_ips > 0
        && matches!(
            cell.action,
            Action::Stop(_)
                | Action::Kill(_)
                | Action::StopAll(_)
                | Action::Rollout(..)
                | Action::Fault(Fault::Stall)
        );
    let is_away = away > 0 || (is_zonal && cell.state == State::Restarted);
    let has_home = !key.is_elastic() && (is_zonal || has_left_elastic_ip);
    let is_given_up = cell.state == State::NotBack(route.first_server) && !key.is_elastic();
    away.max(u32::from(is_given_up)) + u32::from(is_away && (has_home || route.has_regained))
}

impl World {
    /// The host that accepts a new connection on the route `key`, if its packets enter at `entry`.
    pub(super) fn end_of_path(&self, key: &RouteKey, entry: usize) -> Option<usize> {
        let Some(vip) = key.vip() else { return Some(entry) };
        if !self.seats[entry].has_power {
            return None;
        }
        let end = self.env.kernels.path(entry, Packet::Opening).seat();
        end.filter(|end| self.seats[*end].interface.present().contains(&vip))
    }

    /// Returns true if the configuration of every member declares `benefit`. A connection needs no declaration.
    pub(super) fn is_declared(&self, benefit: Benefit) -> bool {
        self.seats.iter().all(|seat| match benefit {
            Benefit::Connection => true,
            Benefit::SecondPort => seat.keys.service_ports.contains(&SECOND_PORT),
            Benefit::App => seat.keys.required_backends.contains(APP),
            Benefit::RealServers
            | Benefit::CurrentFiles
            | Benefit::Api
            | Benefit::NoCanary
            | Benefit::FreeSlot => false,
        })
    }

    pub(super) fn benefits_at(&self, seat: usize) -> BTreeSet<Benefit> {
        let (host, firewalls) = (&self.seats[seat], &self.env.firewalls);
        let accepts = host.serves()
            && !self.env.setup.is_witness(seat)
            && firewalls.admits_to(seat, SERVICE_PORT, Source::Clients);
        let all = [
            (Benefit::Connection, true),
            (Benefit::SecondPort, firewalls.ports_of(seat).contains(&SECOND_PORT)),
            (Benefit::App, host.backends.is_up(APP)),
            (Benefit::RealServers, host.backends.get(APP) != Some(Backend::OnBackups)),
            (Benefit::CurrentFiles, self.seats.iter().all(|other| other.rollout <= host.rollout)),
            (Benefit::Api, host.backends.is_up(API)),
            (Benefit::NoCanary, !host.backends.is_up(CANARY)),
            (Benefit::FreeSlot, !host.interface.is_full()),
        ];
        all.into_iter().filter(|(_, is_there)| accepts && *is_there).map(|(benefit, _)| benefit).collect()
    }
}
