//! Simulates forwarding in the members' kernels: the switches, the messages that set them, and the path of a packet. It
//! models `src/datapath/relay_datapath/rules/`, which `src/datapath/tests/relay` checks on a real kernel.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use vipd_datapath::relay_datapath::{
    ANSWER_LIFETIME, HOLDER_LIFETIME, NEW_TARGET_LIFETIME, OWNER_PRECEDENCE, RelayDatapath, RelayError,
    RelayPeer, RelayProbeResults, TRAFFIC_LIFETIME,
};
use vipd_engine::decide::{Permit, ProbedHostState, RelayDirections};
use vipd_model::Name;
use vipd_runtime as runtime;
use vipd_runtime::simulated::true_now;

use crate::checks::referee::Referee;
use crate::simulator::clients::Clients;
use crate::simulator::interface::SimInterface;
use crate::simulator::network::Wires;

pub const LEASED_DIRECTIONS: &str = "a deposed leader directs no kernel";

/// How long a request to the kernel takes, and how long a round of probes waits for answers.
const REQUEST_TIME: Duration = Duration::from_millis(3);
const ANSWER_WAIT: Duration = Duration::from_millis(20);

/// When each of the switches for one member expires, in true time.
#[derive(Clone, Copy, Default)]
struct Switches {
    new: Duration,
    spare: Duration,
    likely: Duration,
    holds: Duration,
}

/// One kernel. It outlives the daemon.
#[derive(Default)]
struct Kernel {
    /// The switches for each other member, by seat. Seats sort in the same order as names.
    switches: BTreeMap<usize, Switches>,
    searching_until: Duration,
    directed_until: Duration,
    entered: Option<Duration>,
    /// The newest answer of each member, and when it arrived.
    answers: BTreeMap<usize, (Duration, ProbedHostState)>,
}

enum Message {
    Directions {
        about: usize,
        switches: [bool; 4],
        /// Whether any message of this round turns a `new` switch on.
        has_target: bool,
        is_searching: bool,
        is_by_owner: bool,
    },
    Release,
    Answer {
        from: usize,
        state: ProbedHostState,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Packet {
    Opening,
    Following {
        /// The seat that has the connection's socket; `None` if none has it any more.
        socket: Option<usize>,
        /// Whether the entry host has noted that the connection belongs to another member.
        is_noted: bool,
    },
}

/// What becomes of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    /// The TCP stack of this seat receives the packet.
    Arrives(usize),
    /// The entry host is not searching for other members' connections. It suppresses the reset, and notes the
    /// connection.
    Noted,
    Lost,
}

impl Fate {
    pub fn seat(self) -> Option<usize> {
        match self {
            Self::Arrives(seat) => Some(seat),
            Self::Noted | Self::Lost => None,
        }
    }
}

struct Hosts {
    kernels: Vec<Kernel>,
    /// The messages in flight with their receivers, keyed by arrival time and serial number.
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

    /// Locks the kernels, and first delivers every message that is due.
    fn lock(&self) -> MutexGuard<'_, Hosts> {
        let mut hosts = self.hosts.lock();
        while let Some(first) = hosts.in_flight.first_entry().filter(|first| first.key().0 <= true_now()) {
            let ((at, _), (to, message)) = first.remove_entry();
            hosts.kernels[to].receive(at, message);
        }
        hosts
    }

    pub fn interfaces(&self) -> Arc<[SimInterface]> {
        Arc::clone(&self.interfaces)
    }

    pub fn relay(&self, seat: usize, clients: Clients) -> SimRelay {
        SimRelay {
            kernels: self.clone(),
            clients,
            seat,
            prepared: Arc::default(),
            is_prepared: Arc::default(),
        }
    }

    /// Resets the kernel of `seat`, because the host has lost power or its relay was removed.
    pub fn clear(&self, seat: usize) {
        self.lock().kernels[seat] = Kernel::default();
    }

    /// Delivers a client's packet that enters at `entry`, and records the traffic there.
    pub fn deliver(&self, entry: usize, packet: Packet) -> Fate {
        let fate = self.path(entry, packet);
        let kernel = &mut self.lock().kernels[entry];
        // A host that is not searching does not record the packets of its own connections.
        if packet == Packet::Opening || kernel.is_searching() || fate != Fate::Arrives(entry) {
            kernel.entered = Some(true_now());
        }
        fate
    }

    /// Like [`Self::deliver`], but records nothing.
    pub fn path(&self, entry: usize, packet: Packet) -> Fate {
        let hosts = self.lock();
        let kernel = &hosts.kernels[entry];
        let passes =
            |from, to: usize| self.wires.passes(from, to) && hosts.kernels[to].switches.contains_key(&from);
        let send = |to: Option<usize>| match to {
            Some(to) if !passes(entry, to) => Fate::Lost,
            to => Fate::Arrives(to.unwrap_or(entry)),
        };
        let new = kernel.members(|switches| switches.new).next();
        let Packet::Following { socket, is_noted } = packet else {
            if new.is_some() && kernel.is_searching() {
                return send(new);
            }
            if self.interfaces[entry].has_listener() {
                return Fate::Arrives(entry);
            }
            return send(kernel.members(|switches| switches.spare).next());
        };
        if socket == Some(entry) {
            return Fate::Arrives(entry);
        }
        let holders = || kernel.members(|switches| switches.holds);
        if !kernel.is_searching() && !is_noted {
            return if holders().next().is_some() { Fate::Noted } else { Fate::Arrives(entry) };
        }
        for asked in new.into_iter().chain(kernel.members(|switches| switches.likely)).chain(holders()) {
            if socket == Some(asked) {
                return send(socket);
            }
            if !passes(entry, asked) || !passes(asked, entry) {
                return Fate::Lost;
            }
        }
        send(new)
    }
}

impl Kernel {
    /// The members for which this switch is on.
    fn members(&self, switch: fn(&Switches) -> Duration) -> impl Iterator<Item = usize> {
        self.switches.iter().filter(move |(_, switches)| true_now() < switch(switches)).map(|(seat, _)| *seat)
    }

    fn is_searching(&self) -> bool {
        true_now() < self.searching_until
    }

    fn receive(&mut self, at: Duration, message: Message) {
        match message {
            Message::Answer { from, state } => drop(self.answers.insert(from, (at, state))),
            Message::Release => self.directed_until = Duration::ZERO,
            Message::Directions { is_by_owner: false, .. } if at < self.directed_until => {}
            Message::Directions {
                about,
                switches: [new, spare, likely, holds],
                has_target,
                is_searching,
                is_by_owner,
            } => {
                if new && self.switches.contains_key(&about) {
                    self.switches.values_mut().for_each(|switches| switches.new = Duration::ZERO);
                }
                let Some(switches) = self.switches.get_mut(&about) else { return };
                let until = |is_on, lifetime| if is_on { at + lifetime } else { Duration::ZERO };
                *switches = Switches {
                    new: if has_target && !new { switches.new } else { until(new, NEW_TARGET_LIFETIME) },
                    spare: until(spare, HOLDER_LIFETIME),
                    likely: until(new || likely, HOLDER_LIFETIME),
                    holds: until(new || likely || holds, HOLDER_LIFETIME),
                };
                if new || likely || holds || !is_searching {
                    self.searching_until = until(is_searching, HOLDER_LIFETIME);
                }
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
    /// Like the real relay, a process directs and probes no kernel before it has installed its rules.
    is_prepared: Arc<AtomicBool>,
}

impl SimRelay {
    fn seat_of(&self, name: &Name) -> usize {
        self.kernels.names.iter().position(|known| known == name).expect("a member")
    }

    /// How long a message takes to reach the rules of `to`, or `None` if it is lost.
    fn delay(&self, hosts: &Hosts, from: usize, to: usize) -> Option<Duration> {
        if from == to {
            return Some(Duration::ZERO);
        }
        let delay = self.kernels.wires.datagram(from, to)?;
        hosts.kernels[to].switches.contains_key(&from).then_some(delay)
    }

    /// Sends one message about each member. Each can be lost or delayed separately.
    fn send_directions(&self, to: usize, directions: &RelayDirections, is_by_owner: bool) {
        let mut hosts = self.kernels.lock();
        let known = &hosts.kernels[self.seat].switches;
        if !self.is_prepared.load(Ordering::Relaxed) || (to != self.seat && !known.contains_key(&to)) {
            return;
        }
        let subjects: Vec<usize> =
            known.keys().copied().chain([self.seat]).filter(|about| *about != to).collect();
        let has_target = subjects
            .iter()
            .any(|about| directions.new_connections_to.as_ref() == Some(&self.kernels.names[*about]));
        let is_searching = directions.is_searching(&self.kernels.names[to]);
        for about in subjects {
            let name = &self.kernels.names[about];
            let is = |one: &Option<Name>| one.as_ref() == Some(name);
            let switches = [
                is(&directions.new_connections_to),
                is(&directions.spare),
                directions.likely_holders.contains(name),
                directions.holders.contains(name),
            ];
            if let Some(delay) = self.delay(&hosts, self.seat, to) {
                hosts.send(
                    to,
                    delay,
                    Message::Directions { about, switches, has_target, is_searching, is_by_owner },
                );
            }
        }
    }

    fn check_term(&self, host: &Name, permit: &Permit) {
        let newest = self.kernels.referee.led_term();
        if newest > permit.term().0 {
            let words =
                format!("{host} is directed under term {}, and term {newest} has a leader", permit.term());
            self.kernels.referee.violated(LEASED_DIRECTIONS, words);
        }
    }

    fn send_probes(&self) {
        let mut hosts = self.kernels.lock();
        for from in hosts.kernels[self.seat].switches.keys().copied().collect::<Vec<_>>() {
            let has_address = !self.kernels.interfaces[from].present().is_empty();
            let state = ProbedHostState {
                has_address,
                has_traffic: hosts.kernels[from].traffic_age().is_some(),
                ..ProbedHostState::default()
            };
            if let Some(there) = self.delay(&hosts, self.seat, from)
                && let Some(back) = self.delay(&hosts, from, self.seat)
            {
                hosts.send(self.seat, there + back, Message::Answer { from, state });
            }
        }
    }
}

impl RelayDatapath for SimRelay {
    async fn prepare(&self, others: BTreeSet<RelayPeer>) -> Result<(), RelayError> {
        runtime::sleep(REQUEST_TIME).await;
        let switches = &mut self.kernels.lock().kernels[self.seat].switches;
        let seats = others.iter().map(|other| self.seat_of(&other.name));
        *switches = seats.map(|seat| (seat, switches.get(&seat).copied().unwrap_or_default())).collect();
        self.is_prepared.store(true, Ordering::Relaxed);
        self.prepared.notify_one();
        Ok(())
    }

    async fn reloaded(&self) {
        self.prepared.notified().await;
    }

    fn suggest(&self, directions: &RelayDirections) {
        self.send_directions(self.seat, directions, false);
    }

    fn direct(&self, host: &Name, directions: &RelayDirections, permit: &Permit) {
        self.check_term(host, permit);
        self.send_directions(self.seat_of(host), directions, true);
    }

    fn release(&self, host: &Name, permit: &Permit) {
        self.check_term(host, permit);
        let (mut hosts, to) = (self.kernels.lock(), self.seat_of(host));
        if self.is_prepared.load(Ordering::Relaxed)
            && let Some(delay) = self.delay(&hosts, self.seat, to)
        {
            hosts.send(to, delay, Message::Release);
        }
    }

    async fn probe(&self) -> Result<RelayProbeResults, RelayError> {
        if !self.is_prepared.load(Ordering::Relaxed) {
            return Ok(RelayProbeResults::default());
        }
        self.send_probes();
        runtime::sleep(ANSWER_WAIT).await;
        let kernel = &self.kernels.lock().kernels[self.seat];
        let answer = |seat: &usize| {
            let answer = kernel.answers.get(seat).map(|(at, state)| (true_now() - *at, *state));
            (self.kernels.names[*seat].clone(), answer.filter(|(age, _)| *age < ANSWER_LIFETIME))
        };
        let answers = kernel.switches.keys().map(answer).collect();
        Ok(RelayProbeResults { answers, traffic_age: kernel.traffic_age(), is_stalled: false })
    }

    async fn count_connections(&self) -> Result<usize, RelayError> {
        runtime::sleep(self.clients.listing_time()).await;
        Ok(self.clients.sockets_on(self.seat))
    }

    async fn close_connections(
        &self,
        is_wanted: impl Fn() -> bool + Send + 'static,
    ) -> Result<usize, RelayError> {
        runtime::sleep(self.clients.listing_time()).await;
        if is_wanted() {
            self.clients.close_sockets_on(self.seat);
        }
        Ok(0)
    }

    async fn close(&self) -> Result<(), RelayError> {
        self.kernels.clear(self.seat);
        Ok(())
    }
}
