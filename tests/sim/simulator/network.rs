//! The network between the members. Each request and each response is a separate message, which may be delayed, lost,
//! duplicated or reordered.
//!
//! ```text
//!   Links --request--> leg(a, b) --> the peer port of b, on b's host --> leg(b, a) --> Links
//!                         '------ what passes is told to the referee ------'
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::oneshot;
use tonic::{Code, Status};
use vipd_raft::direct::{Request, Response, SimulatedPeerClient, SimulatedPeerPort, SimulatedPeerTransport};
use vipd_raft::{GrpcChannel, LifelineAcceptor, OpenLifeline, PeerCallError, PeerDialer};
use vipd_runtime::simulated::{SimulatedHost, Simulation, true_now};
use vipd_transport::tls::CallerPrincipal;

use crate::checks::referee::Referee;
use crate::simulator::lifelines::Lines;
use crate::simulator::member::address;

/// The latency and the error rates of the whole network.
#[derive(Clone, Copy, Debug)]
pub struct NetworkQuality {
    /// The minimum and maximum one-way latency, in microseconds.
    pub latency_us: (u64, u64),
    /// How many of a thousand messages are lost.
    pub lost: u32,
    /// How many of a thousand messages arrive twice.
    pub doubled: u32,
    /// How many of a thousand messages are delayed by another 5 to 300 ms.
    pub late: u32,
}

impl Default for NetworkQuality {
    fn default() -> Self {
        Self { latency_us: (200, 900), lost: 0, doubled: 0, late: 0 }
    }
}

/// A lasting fault of the link between two members, in both directions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkTrouble {
    /// A round trip takes this long, and up to a quarter more.
    Slow(Duration),
    /// The link loses this many of every thousand messages.
    Lossy(u32),
    Cut,
}

/// Counts the faults that hit messages.
#[derive(Clone, Copy, Default, Debug)]
pub struct MessageCounts {
    pub lost: u64,
    pub doubled: u64,
    pub late: u64,
    /// Messages that overtook an earlier one on the same link while the network was degraded.
    pub overtook: u64,
    pub cut: u64,
    /// Requests that were sent to a closed port.
    pub to_closed_port: u64,
    /// Requests that were refused because the sender was removed, or is not yet known as a member.
    pub refused: u64,
    /// Lifelines that ended because the leader died. The next two fields count false ends and resets.
    pub ended: u64,
    pub ended_falsely: u64,
    pub reset: u64,
}

/// Detects reordering of the messages from one member to another.
#[derive(Default)]
struct Traffic {
    /// When the last message was sent.
    left: Duration,
    /// The latest arrival among the messages sent before `left`. `all` is the latest arrival of any message.
    earlier: Duration,
    all: Duration,
}

impl Traffic {
    /// Records a message sent at `now`, and returns true if it overtakes an earlier one. The two copies of a duplicated
    /// message are sent together, so neither counts as earlier.
    fn overtakes(&mut self, now: Duration, arrives: Duration) -> bool {
        if now > self.left {
            (self.left, self.earlier) = (now, self.all);
        }
        self.all = self.all.max(arrives);
        arrives < self.earlier
    }
}

struct Net {
    endpoints: BTreeMap<usize, Arc<Endpoint>>,
    traffic: BTreeMap<(usize, usize), Traffic>,
    /// The `(from, to)` pairs between which all messages are dropped.
    cut: BTreeSet<(usize, usize)>,
    /// The members whose peer port is closed, even after `heal`. Their own requests still get responses.
    closed: BTreeSet<usize>,
    /// The lasting trouble of each link. The key has the lower seat first.
    troubles: BTreeMap<(usize, usize), LinkTrouble>,
    /// Hosts without power.
    powered_off: BTreeSet<usize>,
    /// The latest pause of each host, in true time.
    pauses: BTreeMap<usize, Range<Duration>>,
    quality: NetworkQuality,
    /// When each link last lost a message, or delayed one by more than `harmless_delay` or `harmless_stall`.
    last_disturbed: BTreeMap<(usize, usize), Duration>,
    harmless_delay: Duration,
    harmless_stall: Duration,
    rng: SmallRng,
    message_counts: MessageCounts,
    lines: Lines,
}

struct Endpoint {
    host: SimulatedHost,
    port: SimulatedPeerPort,
    lifelines: LifelineAcceptor,
}

/// The network. Cheap to clone.
#[derive(Clone)]
pub struct Wires {
    net: Arc<Mutex<Net>>,
    referee: Referee,
    /// The identity in each seat's certificate.
    principals: Arc<[CallerPrincipal]>,
}

pub(crate) enum Leg {
    Lost,
    After(Duration),
}

fn link(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

/// A paused host's messages arrive this many times faster than they were sent. They keep their order, and the last one
/// arrives before any message that is sent after the pause.
const CATCH_UP_FACTOR: u32 = 10_000;

/// The cluster's name in the members' configuration.
const CLUSTER: &str = "edge";

impl Wires {
    pub fn new(seed: u64, referee: Referee, names: &[String]) -> Self {
        let named =
            |name: &String| format!("spiffe://{CLUSTER}/member/{name}").parse().map(CallerPrincipal::Proven);
        let principals = names.iter().map(named).collect::<Result<_, _>>().expect("members' names");
        let net = Net {
            endpoints: BTreeMap::new(),
            traffic: BTreeMap::new(),
            cut: BTreeSet::new(),
            closed: BTreeSet::new(),
            troubles: BTreeMap::new(),
            powered_off: BTreeSet::new(),
            pauses: BTreeMap::new(),
            quality: NetworkQuality::default(),
            last_disturbed: BTreeMap::new(),
            harmless_delay: Duration::ZERO,
            harmless_stall: Duration::ZERO,
            rng: SmallRng::seed_from_u64(seed),
            message_counts: MessageCounts::default(),
            lines: Lines::default(),
        };
        Self { net: Arc::new(Mutex::new(net)), referee, principals }
    }

    fn lock(&self) -> MutexGuard<'_, Net> {
        self.net.lock()
    }

    pub fn set_quality(&self, quality: NetworkQuality) {
        self.lock().quality = quality;
    }

    /// Drops all further messages from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) {
        self.lock().cut.insert((from, to));
    }

    /// Makes the messages to `seat` wait for `duration`.
    pub fn pause(&self, seat: usize, duration: Duration) {
        self.lock().pauses.insert(seat, true_now()..true_now() + duration);
    }

    pub fn is_paused(&self, seat: usize) -> bool {
        self.lock().pauses.get(&seat).is_some_and(|pause| pause.contains(&true_now()))
    }

    /// Whether packets go from `from` to `to`.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        let net = self.lock();
        !net.cut.contains(&(from, to)) && net.troubles.get(&link(from, to)) != Some(&LinkTrouble::Cut)
    }

    pub fn set_trouble(&self, a: usize, b: usize, trouble: LinkTrouble) {
        self.lock().troubles.insert(link(a, b), trouble);
    }

    /// Returns true if the link between two members has no lasting trouble.
    pub fn is_sound(&self, a: usize, b: usize) -> bool {
        !self.lock().troubles.contains_key(&link(a, b))
    }

    pub fn is_lossy(&self, a: usize, b: usize) -> bool {
        matches!(self.lock().troubles.get(&link(a, b)), Some(LinkTrouble::Lossy(_)))
    }

    /// Restores every link that `cut` has broken.
    pub fn heal(&self) {
        self.lock().cut.clear();
    }

    /// Closes the peer port of `seat` as a firewall would, so that no request reaches it.
    pub fn close_port(&self, seat: usize) {
        self.lock().closed.insert(seat);
    }

    /// Ends all lasting troubles of links, and opens all ports.
    pub fn end_troubles(&self) {
        self.lock().troubles.clear();
        self.lock().closed.clear();
    }

    /// Returns true if no firewall closes the peer port of `seat`.
    pub fn is_port_open(&self, seat: usize) -> bool {
        !self.lock().closed.contains(&seat)
    }

    /// Drops all endpoints and lifelines to break a reference cycle: a service holds its links, and they hold this
    /// network.
    pub fn take_down(&self) {
        let mut net = self.lock();
        let parts = (std::mem::take(&mut net.endpoints), std::mem::take(&mut net.lines));
        drop(net);
        drop(parts);
    }

    /// The owner distrusts a link once its newest acknowledged append is 5/8 of `election_max` old. On a slow link, the next
    /// append leaves when that one is acknowledged, so four messages have to fit into this time. On a quick link it leaves a
    /// heartbeat later.
    pub fn derive_harmless_delays(&self, election_max: Duration, heartbeat: Duration) {
        let late = election_max * 5 / 8;
        let mut net = self.lock();
        net.harmless_delay = late / 4;
        net.harmless_stall = late - heartbeat;
    }

    /// Records that the vipd of `a` or `b` has kept the messages between them waiting for `stall`.
    pub fn note_stall(&self, a: usize, b: usize, stall: Duration) {
        let mut net = self.lock();
        let round_trip = 2 * Duration::from_micros(net.quality.latency_us.1);
        if stall + round_trip > net.harmless_stall {
            net.last_disturbed.insert(link(a, b), true_now());
        }
    }

    /// When the link between two members last lost or delayed a message.
    pub fn last_disturbed(&self, a: usize, b: usize) -> Option<Duration> {
        self.lock().last_disturbed.get(&link(a, b)).copied()
    }

    pub fn message_counts(&self) -> MessageCounts {
        let net = self.lock();
        let (ended, ended_falsely, reset) = (net.lines.ended, net.lines.false_ends, net.lines.resets);
        MessageCounts { ended, ended_falsely, reset, ..net.message_counts }
    }

    /// Delivers further requests for `seat` to `port`, which runs on `host`.
    pub fn serve(
        &self,
        seat: usize,
        host: SimulatedHost,
        port: SimulatedPeerPort,
        lifelines: LifelineAcceptor,
    ) {
        self.lock().powered_off.remove(&seat);
        self.lock().endpoints.insert(seat, Arc::new(Endpoint { host, port, lifelines }));
    }

    /// The host that accepts lifelines at `seat`.
    pub(crate) fn endpoint(&self, seat: usize) -> Option<(SimulatedHost, LifelineAcceptor)> {
        self.lock().endpoints.get(&seat).map(|endpoint| (endpoint.host.clone(), endpoint.lifelines.clone()))
    }

    fn seat_at(&self, wanted: &str) -> Result<usize, PeerCallError> {
        let seat = (0..self.principals.len()).find(|seat| address(*seat) == wanted);
        seat.ok_or_else(|| PeerCallError::InvalidAddress(wanted.to_owned()))
    }

    pub(crate) fn with_lines<T>(&self, what: impl FnOnce(&mut Lines) -> T) -> T {
        what(&mut self.lock().lines)
    }

    /// Marks the host of `seat` as powered off until the next call of `serve`.
    pub fn power_off(&self, seat: usize) {
        self.lock().powered_off.insert(seat);
    }

    /// Removes the listener of `seat`.
    pub fn close(&self, seat: usize) {
        self.lock().endpoints.remove(&seat);
    }

    /// Returns the dialer through which `seat` calls other members.
    pub fn dialer(&self, seat: usize) -> Arc<dyn PeerDialer> {
        Arc::new(Dialer { wires: self.clone(), seat })
    }

    /// Draws the delay or loss of a request. Unlike a response, a request is lost if the receiver's port is closed.
    pub(crate) fn request_leg(&self, from: usize, to: usize) -> Leg {
        {
            let mut net = self.lock();
            if net.closed.contains(&to) {
                net.message_counts.to_closed_port += 1;
                return Leg::Lost;
            }
        }
        self.leg(from, to)
    }

    pub(crate) fn leg(&self, from: usize, to: usize) -> Leg {
        let leg = self.draw_leg(from, to);
        let mut net = self.lock();
        if !matches!(leg, Leg::After(delay) if delay <= net.harmless_delay) {
            net.last_disturbed.insert(link(from, to), true_now());
        }
        leg
    }

    fn draw_leg(&self, from: usize, to: usize) -> Leg {
        let mut net = self.lock();
        if net.cut.contains(&(from, to)) {
            net.message_counts.cut += 1;
            return Leg::Lost;
        }
        let quality = net.quality;
        if net.rng.random_range(0..1000) < quality.lost {
            net.message_counts.lost += 1;
            return Leg::Lost;
        }
        let (least, most) = quality.latency_us;
        let mut us = net.rng.random_range(least..=most);
        if net.rng.random_range(0..1000) < quality.late {
            net.message_counts.late += 1;
            us += net.rng.random_range(5_000..=300_000);
        }
        let (now, mut takes) = (true_now(), Duration::from_micros(us));
        match net.troubles.get(&link(from, to)).copied() {
            Some(LinkTrouble::Slow(round_trip)) => {
                self.referee.count("message on a slow link");
                takes += net.rng.random_range(round_trip / 2..=round_trip * 5 / 8);
            }
            Some(LinkTrouble::Lossy(lost)) if net.rng.random_range(0..1000) < lost => {
                self.referee.count("message lost on a lossy link");
                return Leg::Lost;
            }
            Some(LinkTrouble::Cut) => {
                self.referee.count("message into a lasting cut");
                return Leg::Lost;
            }
            Some(LinkTrouble::Lossy(_)) | None => {}
        }
        if let Some(pause) = net.pauses.get(&to).filter(|pause| pause.contains(&(now + takes))) {
            self.referee.count("message held by a paused host");
            takes = pause.end - now + (now + takes - pause.start) / CATCH_UP_FACTOR;
        }
        let overtakes = net.traffic.entry((from, to)).or_default().overtakes(now, now + takes);
        let fair = quality.latency_us == NetworkQuality::default().latency_us && quality.late == 0;
        net.message_counts.overtook += u64::from(overtakes && !fair);
        Leg::After(takes)
    }

    fn is_doubled(&self) -> bool {
        let mut net = self.lock();
        let doubled = net.quality.doubled;
        let twice = net.rng.random_range(0..1000) < doubled;
        net.message_counts.doubled += u64::from(twice);
        twice
    }

    pub(crate) fn principal(&self, seat: usize) -> CallerPrincipal {
        self.principals[seat].clone()
    }

    /// How long a UDP packet takes to reach the kernel of `to`, or `None` if it is lost. The daemon need not run.
    pub fn datagram(&self, from: usize, to: usize) -> Option<Duration> {
        let Leg::After(delay) = self.leg(from, to) else { return None };
        (!self.lock().powered_off.contains(&to)).then_some(delay)
    }
}

struct Dialer {
    wires: Wires,
    seat: usize,
}

impl PeerDialer for Dialer {
    fn dial(&self, _: &str, _: &str) -> Result<GrpcChannel, PeerCallError> {
        unreachable!("virtual members call through `client`")
    }

    fn client(&self, _: &str, address: &str) -> Result<SimulatedPeerClient, PeerCallError> {
        let to = self.wires.seat_at(address)?;
        Ok(SimulatedPeerClient(Arc::new(Wire { wires: self.wires.clone(), from: self.seat, to })))
    }

    fn lifeline(
        &self,
        _: &str,
        address: &str,
        greeting: Vec<u8>,
    ) -> BoxFuture<'static, Result<OpenLifeline, PeerCallError>> {
        let (wires, from, to) = (self.wires.clone(), self.seat, self.wires.seat_at(address));
        Box::pin(async move { Ok(wires.open_lifeline(from, to?, greeting).await?) })
    }
}

/// The path of one member's calls to another.
struct Wire {
    wires: Wires,
    from: usize,
    to: usize,
}

type Reply = oneshot::Sender<Result<Response, Status>>;

impl SimulatedPeerTransport for Wire {
    fn exchange(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Response, Status>> {
        Box::pin(self.carry(Arc::new(request)))
    }
}

impl Wire {
    async fn carry(self: Arc<Self>, request: Arc<Request>) -> Result<Response, Status> {
        let Self { wires, from, to } = &*self;
        let sent = wires.referee.request_leaves(*from, &request);
        if wires.lock().powered_off.contains(to) {
            // A host without power refuses nothing, so the call waits for its deadline.
            return pending().await;
        }
        if !wires.lock().endpoints.contains_key(to) {
            // No process listens, so the kernel refuses the connection.
            Simulation::sleep(Duration::from_micros(500)).await;
            return Err(Status::unavailable("connection refused"));
        }
        let (reply, replied) = oneshot::channel();
        let mut reply = Some(reply);
        for _ in 0..1 + usize::from(wires.is_doubled()) {
            let Leg::After(delay) = wires.request_leg(*from, *to) else { continue };
            Simulation::spawn(Arc::clone(&self).deliver(delay, Arc::clone(&request), reply.take()));
        }
        if reply.is_some() {
            // Every copy was lost, so the call waits for its deadline.
            return pending().await;
        }
        let Ok(response) = replied.await else { return Err(Status::unavailable("connection closed")) };
        let Leg::After(delay) = wires.leg(*to, *from) else { return pending().await };
        Simulation::sleep(delay).await;
        let response = response?;
        wires.referee.answer_arrives(*from, &request, &response, sent);
        Ok(response)
    }

    async fn deliver(self: Arc<Self>, delay: Duration, request: Arc<Request>, reply: Option<Reply>) {
        let left = true_now();
        Simulation::sleep(delay).await;
        // Look the endpoint up again, because the daemon may have restarted meanwhile.
        let Some(endpoint) = self.wires.lock().endpoints.get(&self.to).cloned() else { return };
        endpoint.host.clone().spawn(async move {
            let Self { wires, from, to } = &*self;
            let open = matches!(*request, Request::Vote(_)).then(|| wires.referee.open_permit(*to)).flatten();
            let response = endpoint.port.serve(wires.principal(*from), Request::clone(&request)).await;
            match &response {
                Ok(response) => wires.referee.answered(*to, &request, response, left, open),
                Err(status) => {
                    wires.lock().message_counts.refused += u64::from(status.code() == Code::PermissionDenied)
                }
            }
            if let Some(reply) = reply {
                let _ = reply.send(response);
            }
        });
    }
}
