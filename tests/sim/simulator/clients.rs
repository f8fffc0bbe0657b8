//! Simulated clients, which open connections, keep them alive and record every failure.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use vipd_model::Vip;
use vipd_runtime::simulated::true_now;

use crate::checks::referee::Referee;
use crate::simulator::kernels::{Fate, Kernels, Packet};

/// How often each client sends a packet, and how often a new connection is opened.
pub const PACKET_INTERVAL: Duration = Duration::from_millis(100);

/// The minimum and the usual maximum time to list a host's connections.
const SHORT_LIST_TAKES: Duration = Duration::from_millis(3);
const LIST_TAKES: Duration = Duration::from_millis(200);

/// The maximum for one listing in four, which stands for a host with very many connections.
const LONG_LIST_TAKES: Duration = Duration::from_millis(1_200);

/// How long a relay may need to notice that its last connection has closed. It pauses for four times as long as a
/// listing took, and the listings before and after the pause add two more.
const RELAY_NOTICES_WITHIN: Duration = LONG_LIST_TAKES.saturating_mul(6);

/// The number of long-lived connections that are open at a time.
const LONG_CONNECTIONS: usize = 12;

/// The lifetime of all other connections. One is opened in every interval, so that some begin just as the VIP moves.
const SHORT_LIFETIME: Duration = Duration::from_secs(3);

struct Connection {
    vip: Vip,
    /// The route table of the client's subnet.
    table: usize,
    /// The seat that accepted the connection. `closed` is when that seat lost the socket.
    at: usize,
    closed: Option<Duration>,
    /// The seats that have noted that the connection belongs to another member.
    noted_by: BTreeSet<usize>,
    opened: Duration,
    ends: Duration,
    unanswered_since: Option<Duration>,
    /// The paused host at which a packet waits.
    held_at: Option<usize>,
}

struct Book {
    connections: Vec<Connection>,
    /// When each seat last had the socket of a connection.
    served: BTreeMap<usize, Duration>,
    rng: SmallRng,
    next: Duration,
    seen: ClientStats,
    resets: Vec<Reset>,
}

/// A connection that was reset.
pub struct Reset {
    pub vip: Vip,
    pub table: usize,
    /// The seat that had accepted the connection. `opened` is when it did.
    pub at: usize,
    pub opened: Duration,
    /// When that seat lost the socket, if it did.
    pub closed: Option<Duration>,
}

/// Counts what happened to the clients' connections.
#[derive(Clone, Debug, Default)]
pub struct ClientStats {
    pub opened: u64,
    /// Attempts to open a connection that were refused or got no answer.
    pub failed: u64,
    pub resets: u64,
    /// Packets that entered at one member and were answered by another.
    pub forwarded: u64,
    /// The longest time that an open connection had no answer.
    pub longest_wait: Duration,
    /// For the clients of each table: failed attempts, resets, and packets without an answer.
    pub hurt: [u64; 3],
}

/// The current state of one member's host.
pub struct Host {
    /// Whether the host has power.
    pub runs: bool,
    /// Whether the whole host stands still. The packets of open connections wait, and new connections time out.
    pub is_paused: bool,
    /// Whether HAProxy is working and clients can reach its ports.
    pub serves: bool,
    pub addresses: BTreeSet<Vip>,
}

/// The current state of the VPC and the hosts.
pub struct Network<'a> {
    pub hosts: &'a [Host],
    pub kernels: &'a Kernels,
    pub referee: &'a Referee,
    /// The seat to which the packets of a table really go.
    pub route: &'a dyn Fn(usize, Vip) -> Option<usize>,
}

impl Network<'_> {
    /// The running host at which the packets of a table enter.
    fn entry(&self, table: usize, vip: Vip) -> Option<usize> {
        (self.route)(table, vip).filter(|entry| self.hosts[*entry].runs)
    }

    /// Delivers a packet. A host that lacks the address drops it.
    fn send(&self, entry: usize, vip: Vip, packet: Packet) -> Fate {
        let fate = self.kernels.deliver(entry, packet);
        if self.hosts[fate.seat().unwrap_or(entry)].addresses.contains(&vip) { fate } else { Fate::Lost }
    }
}

/// All clients. Cheap to clone.
#[derive(Clone)]
pub struct Clients(Arc<Mutex<Book>>);

impl Clients {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Book {
            connections: Vec::new(),
            served: BTreeMap::new(),
            rng: SmallRng::seed_from_u64(seed),
            next: Duration::ZERO,
            seen: ClientStats::default(),
            resets: Vec::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }

    /// Returns the statistics since the last call, and resets them.
    pub fn take_stats(&self) -> ClientStats {
        std::mem::take(&mut self.lock().seen)
    }

    /// The connections that were reset since the last call.
    pub fn take_resets(&self) -> Vec<Reset> {
        std::mem::take(&mut self.lock().resets)
    }

    /// Closes all connections, and resets the statistics.
    pub fn begin_again(&self) {
        let mut book = self.lock();
        book.connections.clear();
        book.seen = ClientStats::default();
    }

    /// Whether any client believes that `seat` has its connection.
    pub fn are_served_by(&self, seat: usize) -> bool {
        self.lock().connections.iter().any(|connection| connection.at == seat)
    }

    /// Returns true if the relay of `seat` may believe that it has connections. The relay counts them only
    /// periodically, so it learns late that the last one has closed.
    pub fn seem_served_by(&self, seat: usize) -> bool {
        let seems =
            self.lock().served.get(&seat).is_some_and(|last| true_now() < *last + RELAY_NOTICES_WITHIN);
        seems || self.are_served_by(seat)
    }

    pub fn sockets_on(&self, seat: usize) -> usize {
        self.lock()
            .connections
            .iter()
            .filter(|connection| connection.at == seat && connection.closed.is_none())
            .count()
    }

    pub fn close_sockets_on(&self, seat: usize) {
        for connection in self.lock().connections.iter_mut().filter(|connection| connection.at == seat) {
            connection.closed.get_or_insert(true_now());
        }
    }

    pub fn close_sockets_of(&self, seat: usize, vip: Vip) {
        for connection in self.lock().connections.iter_mut().filter(|one| one.at == seat && one.vip == vip) {
            connection.closed.get_or_insert(true_now());
        }
    }

    /// How long the next list of a host's sockets takes.
    pub fn listing_time(&self) -> Duration {
        let rng = &mut self.lock().rng;
        let is_long = rng.random_range(0..4) == 0;
        rng.random_range(SHORT_LIST_TAKES..if is_long { LONG_LIST_TAKES } else { LIST_TAKES })
    }

    /// Whether it is time for the clients' next packets.
    pub fn are_due(&self) -> bool {
        true_now() >= self.lock().next
    }

    /// Sends a packet on each connection, and opens a new one. Most connections last no longer than `longest`.
    pub fn send_traffic(&self, network: &Network<'_>, vips: &[Vip], longest: Duration) {
        let (now, mut book) = (true_now(), self.lock());
        book.next = now + PACKET_INTERVAL;
        let mut connections = std::mem::take(&mut book.connections);
        connections.retain(|connection| now < connection.ends);
        let Book { seen, resets, .. } = &mut *book;
        let reset = connections.extract_if(.., |connection| !connection.send_packet(network, seen));
        resets.extend(reset.map(|Connection { vip, table, at, opened, closed, .. }| Reset {
            vip,
            table,
            at,
            opened,
            closed,
        }));
        book.served.extend(connections.iter().map(|connection| (connection.at, now)));
        book.connections = connections;
        let lasting =
            book.connections.iter().filter(|connection| connection.ends > now + SHORT_LIFETIME).count();
        let lasts = if lasting < LONG_CONNECTIONS { book.lifetime(longest) } else { SHORT_LIFETIME };
        book.open(network, vips, now + lasts);
    }
}

impl Connection {
    /// Sends a packet. Returns false if the answer is a reset.
    ///
    /// A packet that has waited at a paused host enters there, even if the route has moved meanwhile.
    fn send_packet(&mut self, network: &Network<'_>, seen: &mut ClientStats) -> bool {
        let resumed = self.held_at.take_if(|host| !network.hosts[*host].is_paused);
        let resumed = resumed.filter(|host| network.hosts[*host].runs);
        if resumed.is_some() && !self.send_through(resumed, network, seen) {
            return false;
        }
        let entry = network.entry(self.table, self.vip);
        if entry.is_some_and(|entry| network.hosts[entry].is_paused) {
            network.referee.count("packet held by a paused host");
            self.held_at = entry;
            self.unanswered_since.get_or_insert(true_now());
            return true;
        }
        self.send_through(entry, network, seen)
    }

    fn send_through(&mut self, entry: Option<usize>, network: &Network<'_>, seen: &mut ClientStats) -> bool {
        let socket = Some(self.at).filter(|at| self.closed.is_none() && network.hosts[*at].serves);
        let since = *self.unanswered_since.get_or_insert(true_now());
        seen.longest_wait = seen.longest_wait.max(true_now() - since);
        let sent = entry.and_then(|entry| {
            let packet = Packet::Following { socket, is_noted: self.noted_by.contains(&entry) };
            let fate = network.send(entry, self.vip, packet);
            if ![Fate::Lost, Fate::Arrives(entry)].contains(&fate) {
                self.noted_by.insert(entry);
            }
            Some((entry, fate.seat()?))
        });
        let Some((entry, end)) = sent else {
            seen.hurt[self.table] += 1;
            return true;
        };
        if Some(end) != socket {
            network.referee.log(&format!(
                "seat {end} resets a connection of seat {}, which entered at {entry}",
                self.at
            ));
            seen.resets += 1;
            seen.hurt[self.table] += 1;
            return false;
        }
        self.unanswered_since = None;
        seen.forwarded += u64::from(entry != end);
        true
    }
}

impl Book {
    /// Draws a connection's lifetime. One connection in six outlasts every limit.
    fn lifetime(&mut self, longest: Duration) -> Duration {
        let times = if self.rng.random_range(0..6) == 0 { 10.0 } else { self.rng.random_range(0.0..1.0) };
        longest.mul_f64(times)
    }

    fn open(&mut self, network: &Network<'_>, vips: &[Vip], ends: Duration) {
        let (table, vip) = (self.rng.random_range(0..3), vips[self.rng.random_range(0..vips.len())]);
        let send = |entry| Some((entry, network.send(entry, vip, Packet::Opening).seat()?));
        let entry = network.entry(table, vip).filter(|entry| !network.hosts[*entry].is_paused);
        match entry.and_then(send).filter(|(_, end)| network.hosts[*end].serves) {
            Some((entry, at)) => {
                self.seen.opened += 1;
                self.seen.forwarded += u64::from(entry != at);
                self.connections.push(Connection {
                    vip,
                    table,
                    at,
                    closed: None,
                    noted_by: BTreeSet::new(),
                    opened: true_now(),
                    ends,
                    unanswered_since: None,
                    held_at: None,
                });
            }
            None => {
                let entry = (network.route)(table, vip);
                let end = entry.and_then(|entry| network.kernels.path(entry, Packet::Opening).seat());
                network.referee.log(&format!("table {table}: a connection fails from {entry:?} to {end:?}"));
                self.seen.failed += 1;
                self.seen.hurt[table] += 1;
            }
        }
    }
}
