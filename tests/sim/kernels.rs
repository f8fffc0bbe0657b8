//! The members' kernels, as far as they forward: their gates, the messages that set them, and the path of a packet. It
//! models `src/net/relay/rules.rs`, which `tests/relay` checks on a real kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use vipd::decide::{Directions, HostState, Permit};
use vipd::model::Name;
use vipd::net::relay::{
    HOLDER_GATE_LIFETIME, NEW_GATE_LIFETIME, OWNER_PRECEDENCE, Peer, Probes, Relay, RelayError,
    TRAFFIC_LIFETIME,
};
use vipd::runtime;
use vipd::runtime::simulated::true_now;

use crate::clients::Clients;
use crate::interface::SimInterface;
use crate::referee::Referee;
use crate::wires::Wires;

pub const NO_LOOP: &str = "no packet circles";
pub const LEASED_DIRECTIONS: &str = "a deposed leader directs no kernel";

/// How long a request to the kernel takes, and how long a round of probes waits for answers.
const REQUEST_TIME: Duration = Duration::from_millis(3);
const ANSWER_WAIT: Duration = Duration::from_millis(20);

/// How long a kernel keeps the answer to a probe.
const ANSWER_LIFETIME: Duration = Duration::from_secs(3);

/// Until when the gates for one member are open, in true time.
#[derive(Clone, Copy, Default)]
struct Gates {
    new: Duration,
    holds: Duration,
    last: Duration,
    spare: Duration,
}

/// One kernel. It outlives the daemon.
#[derive(Default)]
struct Kernel {
    /// The other members, by seat. Seats have the order of the names.
    gates: BTreeMap<usize, Gates>,
    directed_until: Duration,
    entered: Option<Duration>,
    /// The newest answer of each member, and when it arrived.
    answers: BTreeMap<usize, (Duration, HostState)>,
}

enum Message {
    Directions {
        about: usize,
        gates: [bool; 4],
        /// Whether one message of this round opens a gate `new`.
        has_target: bool,
        is_by_owner: bool,
    },
    Answer {
        from: usize,
        state: HostState,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Packet {
    Opening,
    /// It belongs to a connection whose socket is on this seat, or nowhere any more.
    Following(Option<usize>),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Leg {
    Outside,
    First,
    Search,
    Last,
}

struct Hosts {
    kernels: Vec<Kernel>,
    /// Messages on their way, by their time of arrival and a serial number, each with its receiver.
    in_flight: BTreeMap<(Duration, u64), (usize, Message)>,
    sent: u64,
}

/// All kernels. Cheap to clone.
#[derive(Clone)]
pub struct Kernels {
    hosts: Arc<Mutex<Hosts>>,
    names: Arc<[Name]>,
    interfaces: Arc<[SimInterface]>,
    wires: Wires,
    referee: Referee,
}

impl Kernels {
    pub fn new(names: &[String], interfaces: Vec<SimInterface>, wires: Wires, referee: Referee) -> Self {
        let kernels = names.iter().map(|_| Kernel::default()).collect();
        let hosts = Arc::new(Mutex::new(Hosts { kernels, in_flight: BTreeMap::new(), sent: 0 }));
        let names = names.iter().map(|name| name.parse().expect("a name")).collect();
        Self { hosts, names, interfaces: interfaces.into(), wires, referee }
    }

    /// The kernels, after every message that has arrived by now.
    fn lock(&self) -> MutexGuard<'_, Hosts> {
        let mut hosts = self.hosts.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(first) = hosts.in_flight.first_entry().filter(|first| first.key().0 <= true_now()) {
            let ((at, _), (to, message)) = first.remove_entry();
            hosts.kernels[to].receive(at, message);
        }
        hosts
    }

    pub fn relay(&self, seat: usize, clients: Clients) -> SimRelay {
        SimRelay { kernels: self.clone(), clients, seat, prepared: Arc::default() }
    }

    /// The host of `seat` has lost its power, or its relay was removed.
    pub fn clear(&self, seat: usize) {
        self.lock().kernels[seat] = Kernel::default();
    }

    /// A client's packet enters at `entry`. Returns the host whose TCP gets it; `None` if it is lost in the tunnel.
    pub fn deliver(&self, entry: usize, packet: Packet) -> Option<usize> {
        self.lock().kernels[entry].entered = Some(true_now());
        self.path(entry, packet)
    }

    /// The same, without a trace.
    pub fn path(&self, entry: usize, packet: Packet) -> Option<usize> {
        let hosts = self.lock();
        let next = |here: usize, leg| {
            let kernel = &hosts.kernels[here];
            let is_unheard =
                (packet, leg) == (Packet::Opening, Leg::Outside) && !self.interfaces[here].has_listener();
            kernel.next_hop(here, leg, packet).or_else(|| kernel.spare().filter(|_| is_unheard))
        };
        let passes =
            |from, to: usize| self.wires.passes(from, to) && hosts.kernels[to].gates.contains_key(&from);
        follow(entry, next, passes).unwrap_or_else(|path| {
            self.referee.violated(NO_LOOP, format!("{packet:?} visits {path:?}"));
            None
        })
    }
}

/// Follows a packet hop by hop. The error is its path, if it visits a host twice on the same leg.
fn follow(
    entry: usize,
    next: impl Fn(usize, Leg) -> Option<(usize, Leg)>,
    passes: impl Fn(usize, usize) -> bool,
) -> Result<Option<usize>, Vec<(usize, Leg)>> {
    let (mut here, mut path) = ((entry, Leg::Outside), Vec::new());
    while let Some(there) = next(here.0, here.1) {
        path.push(here);
        if path.contains(&there) {
            return Err(path);
        }
        if !passes(here.0, there.0) {
            return Ok(None);
        }
        here = there;
    }
    Ok(Some(here.0))
}

impl Kernel {
    /// Where this kernel, that of `me`, passes a packet on to; `None` if the packet stays.
    fn next_hop(&self, me: usize, leg: Leg, packet: Packet) -> Option<(usize, Leg)> {
        let open = |gate: fn(&Gates) -> Duration, from: usize, leg| {
            let mut members = self.gates.range(from..);
            members.find(|(_, gates)| true_now() < gate(gates)).map(|(seat, _)| (*seat, leg))
        };
        let owner = || open(|gates| gates.new, 0, Leg::First);
        let holder = |from| {
            open(|gates| gates.holds, from, Leg::Search).or_else(|| open(|gates| gates.last, 0, Leg::Last))
        };
        match (packet, leg) {
            (Packet::Opening, Leg::Outside) => owner(),
            (Packet::Opening, _) | (_, Leg::Last) => None,
            (Packet::Following(socket), _) if socket == Some(me) => None,
            (_, Leg::Outside) => owner().or_else(|| holder(0)),
            (_, Leg::First) => holder(0),
            (_, Leg::Search) => holder(me),
        }
    }

    /// Where this kernel passes a new connection on to if no program listens for it.
    fn spare(&self) -> Option<(usize, Leg)> {
        self.gates.iter().find(|(_, gates)| true_now() < gates.spare).map(|(seat, _)| (*seat, Leg::First))
    }

    fn receive(&mut self, at: Duration, message: Message) {
        match message {
            Message::Answer { from, state } => drop(self.answers.insert(from, (at, state))),
            Message::Directions { is_by_owner: false, .. } if at < self.directed_until => {}
            Message::Directions { about, gates: [new, holds, last, spare], has_target, is_by_owner } => {
                if new && self.gates.contains_key(&about) {
                    self.gates.values_mut().for_each(|gates| gates.new = Duration::ZERO);
                }
                let Some(gates) = self.gates.get_mut(&about) else { return };
                let until = |is_open, lifetime| if is_open { at + lifetime } else { Duration::ZERO };
                *gates = Gates {
                    new: if has_target && !new { gates.new } else { until(new, NEW_GATE_LIFETIME) },
                    holds: until(holds, HOLDER_GATE_LIFETIME),
                    last: until(last, HOLDER_GATE_LIFETIME),
                    spare: until(spare, HOLDER_GATE_LIFETIME),
                };
                if is_by_owner {
                    self.directed_until = at + OWNER_PRECEDENCE;
                }
            }
        }
    }

    fn traffic_age(&self) -> Option<Duration> {
        self.entered.map(|at| true_now() - at).filter(|age| *age < TRAFFIC_LIFETIME)
    }
}

impl Hosts {
    fn send(&mut self, to: usize, delay: Duration, message: Message) {
        self.sent += 1;
        self.in_flight.insert((true_now() + delay, self.sent), (to, message));
    }
}

/// The relay of one member's process.
#[derive(Clone)]
pub struct SimRelay {
    kernels: Kernels,
    clients: Clients,
    seat: usize,
    prepared: Arc<tokio::sync::Notify>,
}

impl SimRelay {
    fn seat_of(&self, name: &Name) -> usize {
        self.kernels.names.iter().position(|known| known == name).expect("a member")
    }

    /// How long a message takes to `to`'s rules; `None` if it gets lost.
    fn delay(&self, hosts: &Hosts, from: usize, to: usize) -> Option<Duration> {
        if from == to {
            return Some(Duration::ZERO);
        }
        self.kernels.wires.datagram(from, to).filter(|_| hosts.kernels[to].gates.contains_key(&from))
    }

    /// Each message about a member may be lost or late by itself.
    fn send_directions(&self, to: usize, directions: &Directions, is_by_owner: bool) {
        let mut hosts = self.kernels.lock();
        let known = &hosts.kernels[self.seat].gates;
        if to != self.seat && !known.contains_key(&to) {
            return;
        }
        let subjects: Vec<usize> =
            known.keys().copied().chain([self.seat]).filter(|about| *about != to).collect();
        let has_target =
            subjects.iter().any(|about| directions.new.as_ref() == Some(&self.kernels.names[*about]));
        for about in subjects {
            let name = &self.kernels.names[about];
            let is = |one: &Option<Name>| one.as_ref() == Some(name);
            let gates = [
                is(&directions.new),
                directions.holders.contains(name),
                is(&directions.last),
                is(&directions.spare),
            ];
            if let Some(delay) = self.delay(&hosts, self.seat, to) {
                hosts.send(to, delay, Message::Directions { about, gates, has_target, is_by_owner });
            }
        }
    }

    fn send_probes(&self) {
        let mut hosts = self.kernels.lock();
        for from in hosts.kernels[self.seat].gates.keys().copied().collect::<Vec<_>>() {
            let has_address = !self.kernels.interfaces[from].present().is_empty();
            let state = HostState {
                has_address,
                has_traffic: hosts.kernels[from].traffic_age().is_some(),
                ..HostState::default()
            };
            if let Some(there) = self.delay(&hosts, self.seat, from)
                && let Some(back) = self.delay(&hosts, from, self.seat)
            {
                hosts.send(self.seat, there + back, Message::Answer { from, state });
            }
        }
    }
}

impl Relay for SimRelay {
    async fn prepare(&self, others: BTreeSet<Peer>) -> Result<(), RelayError> {
        runtime::sleep(REQUEST_TIME).await;
        let gates = &mut self.kernels.lock().kernels[self.seat].gates;
        let seats = others.iter().map(|other| self.seat_of(&other.name));
        *gates = seats.map(|seat| (seat, gates.get(&seat).copied().unwrap_or_default())).collect();
        self.prepared.notify_one();
        Ok(())
    }

    async fn reloaded(&self) {
        self.prepared.notified().await;
    }

    fn suggest(&self, directions: &Directions) {
        self.send_directions(self.seat, directions, false);
    }

    fn direct(&self, host: &Name, directions: &Directions, permit: &Permit) {
        let newest = self.kernels.referee.led_term();
        if newest > permit.term().0 {
            let words =
                format!("{host} is directed under term {}, and term {newest} has a leader", permit.term());
            self.kernels.referee.violated(LEASED_DIRECTIONS, words);
        }
        self.send_directions(self.seat_of(host), directions, true);
    }

    async fn probe(&self) -> Result<Probes, RelayError> {
        self.send_probes();
        runtime::sleep(ANSWER_WAIT).await;
        let kernel = &self.kernels.lock().kernels[self.seat];
        let answer = |seat: &usize| {
            let answer = kernel.answers.get(seat).map(|(at, state)| (true_now() - *at, *state));
            (self.kernels.names[*seat].clone(), answer.filter(|(age, _)| *age < ANSWER_LIFETIME))
        };
        Ok(Probes { answers: kernel.gates.keys().map(answer).collect(), traffic_age: kernel.traffic_age() })
    }

    fn greet(&self, _: &Name) {
        unreachable!("all members have this version")
    }

    async fn count_connections(&self) -> Result<usize, RelayError> {
        runtime::sleep(self.clients.listing_time()).await;
        Ok(self.clients.sockets_on(self.seat))
    }

    async fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Result<(), RelayError> {
        runtime::sleep(self.clients.listing_time()).await;
        if is_wanted() {
            self.clients.close_sockets_on(self.seat);
        }
        Ok(())
    }

    async fn close(&self) -> Result<(), RelayError> {
        self.kernels.clear(self.seat);
        Ok(())
    }
}

#[test]
fn a_packet_that_circles_is_found() {
    let to_and_fro = |here: usize, _| Some((1 - here, Leg::Search));
    assert!(follow(0, to_and_fro, |_, _| true).is_err());
}

/// Four kernels, each with every combination of open gates that a few hundred thousand draws reach.
#[test]
fn no_disagreement_makes_a_packet_circle() {
    use rand::{RngExt as _, SeedableRng as _};
    let mut rng = rand::rngs::SmallRng::seed_from_u64(1);
    runtime::simulated::Simulation::with_seed(1).block_on(async move {
        for _ in 0..200_000 {
            let mut until = || if rng.random() { Duration::MAX } else { Duration::ZERO };
            let kernels = [0, 1, 2, 3].map(|me| {
                let others = (0..4).filter(|other| *other != me);
                let gates = others.map(|other| {
                    (other, Gates { new: until(), holds: until(), last: until(), ..Gates::default() })
                });
                Kernel { gates: gates.collect(), ..Kernel::default() }
            });
            let next = |here: usize, leg| kernels[here].next_hop(here, leg, Packet::Following(None));
            for entry in 0..4 {
                assert!(follow(entry, next, |_, _| true).is_ok());
            }
        }
    });
}
