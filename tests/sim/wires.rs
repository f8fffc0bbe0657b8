//! The network between the members: each request and each answer is a message of its own, which may be
//! late, lost or doubled, and overtake another.
//!
//! ```text
//!   Links --request--> leg(a, b) --> the peer port of b, on b's host --> leg(b, a) --> Links
//!                         '------ what passes is told to the referee ------'
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::oneshot;
use tonic::{Code, Status};

use vipd_raft::direct::{Client, Exchange, Port, Request, Response};
use vipd_raft::{CallError, Carrier, Dial, Held, Lifelines};
use vipd_runtime::simulated::{Host, Simulation, true_now};
use vipd_transport::tls::Principal;

use crate::lifelines::Lines;
use crate::referee::Referee;
use crate::seat::address;

/// How messages fare.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// One way, in microseconds: at least and at most.
    pub latency_us: (u64, u64),
    /// Of a thousand messages so many are lost ...
    pub lost: u32,
    /// ... arrive twice ...
    pub doubled: u32,
    /// ... or only after another 5 to 300 ms.
    pub late: u32,
}

impl Default for Weather {
    fn default() -> Self {
        Self { latency_us: (200, 900), lost: 0, doubled: 0, late: 0 }
    }
}

/// What is wrong with the link between two members, in both directions, until the troubles end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LinkTrouble {
    /// A round trip takes this long, and up to a quarter more.
    Slow(Duration),
    /// The link loses this many of every thousand messages.
    Lossy(u32),
    Cut,
}

/// What happened to messages, for the count of faults.
#[derive(Clone, Copy, Default, Debug)]
pub struct Mail {
    pub lost: u64,
    pub doubled: u64,
    pub late: u64,
    /// In bad weather, there before another that left the same member for the same one earlier.
    pub overtook: u64,
    pub cut: u64,
    /// A request to a closed port.
    pub unheard: u64,
    /// Its sender's name was not let in: it was removed, or is not known to be in yet.
    pub refused: u64,
    /// Lifelines: by the leader's death, without it, by a reset.
    pub ended: u64,
    pub ended_falsely: u64,
    pub reset: u64,
}

/// When messages from one member to another leave and arrive.
#[derive(Default)]
struct Traffic {
    /// When the last one left.
    left: Duration,
    /// When the last of those arrives that left before, and of all.
    earlier: Duration,
    all: Duration,
}

impl Traffic {
    /// Whether what leaves at `now` overtakes another. The two copies of a doubled message leave at one moment.
    fn overtakes(&mut self, now: Duration, arrives: Duration) -> bool {
        if now > self.left {
            (self.left, self.earlier) = (now, self.all);
        }
        self.all = self.all.max(arrives);
        arrives < self.earlier
    }
}

struct Net {
    doors: BTreeMap<usize, Arc<Door>>,
    traffic: BTreeMap<(usize, usize), Traffic>,
    /// From whom to whom nothing goes.
    cut: BTreeSet<(usize, usize)>,
    /// The members that no request reaches, whatever is healed. Their own requests are answered.
    closed: BTreeSet<usize>,
    /// By the two seats of a link, the lower one first.
    troubles: BTreeMap<(usize, usize), LinkTrouble>,
    /// Hosts without power.
    dark: BTreeSet<usize>,
    weather: Weather,
    rng: SmallRng,
    mail: Mail,
    lines: Lines,
}

struct Door {
    host: Host,
    port: Port,
    lifelines: Lifelines,
}

/// The network. Cheap to clone.
#[derive(Clone)]
pub struct Wires {
    net: Arc<Mutex<Net>>,
    referee: Referee,
    /// Of each seat, by its certificate.
    speakers: Arc<[Principal]>,
}

pub(crate) enum Leg {
    Lost,
    After(Duration),
}

fn link(a: usize, b: usize) -> (usize, usize) {
    (a.min(b), a.max(b))
}

/// As the files say.
const CLUSTER: &str = "edge";

impl Wires {
    pub fn new(seed: u64, referee: Referee, names: &[String]) -> Self {
        let named =
            |name: &String| format!("spiffe://{CLUSTER}/member/{name}").parse().map(Principal::Proven);
        let speakers = names.iter().map(named).collect::<Result<_, _>>().expect("members' names");
        let net = Net {
            doors: BTreeMap::new(),
            traffic: BTreeMap::new(),
            cut: BTreeSet::new(),
            closed: BTreeSet::new(),
            troubles: BTreeMap::new(),
            dark: BTreeSet::new(),
            weather: Weather::default(),
            rng: SmallRng::seed_from_u64(seed),
            mail: Mail::default(),
            lines: Lines::default(),
        };
        Self { net: Arc::new(Mutex::new(net)), referee, speakers }
    }

    fn lock(&self) -> MutexGuard<'_, Net> {
        self.net.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_weather(&self, weather: Weather) {
        self.lock().weather = weather;
    }

    /// Nothing goes from `from` to `to` any more.
    pub fn cut(&self, from: usize, to: usize) {
        self.lock().cut.insert((from, to));
    }

    /// Whether packets go from `from` to `to`.
    pub fn passes(&self, from: usize, to: usize) -> bool {
        let net = self.lock();
        !net.cut.contains(&(from, to)) && net.troubles.get(&link(from, to)) != Some(&LinkTrouble::Cut)
    }

    pub fn afflict(&self, a: usize, b: usize, trouble: LinkTrouble) {
        self.lock().troubles.insert(link(a, b), trouble);
    }

    /// Whether no lasting trouble is on the link between two members.
    pub fn is_sound(&self, a: usize, b: usize) -> bool {
        !self.lock().troubles.contains_key(&link(a, b))
    }

    pub fn is_lossy(&self, a: usize, b: usize) -> bool {
        matches!(self.lock().troubles.get(&link(a, b)), Some(LinkTrouble::Lossy(_)))
    }

    /// Whatever was cut is whole again.
    pub fn heal(&self) {
        self.lock().cut.clear();
    }

    /// No request reaches `seat` any more: a firewall closes its port.
    pub fn close_port(&self, seat: usize) {
        self.lock().closed.insert(seat);
    }

    /// All ports are open, and all links are sound.
    pub fn end_troubles(&self) {
        self.lock().troubles.clear();
        self.lock().closed.clear();
    }

    /// Whether requests reach `seat`, as far as its own port goes.
    pub fn hears(&self, seat: usize) -> bool {
        !self.lock().closed.contains(&seat)
    }

    /// Lets go of everybody: a service holds its links, and they hold this network.
    pub fn take_down(&self) {
        let mut net = self.lock();
        let parts = (std::mem::take(&mut net.doors), std::mem::take(&mut net.lines));
        drop(net);
        drop(parts);
    }

    pub fn mail(&self) -> Mail {
        let net = self.lock();
        let (ended, ended_falsely, reset) = (net.lines.ended, net.lines.false_ends, net.lines.resets);
        Mail { ended, ended_falsely, reset, ..net.mail }
    }

    /// From now on `port` answers at `seat`, on `host`.
    pub fn serve(&self, seat: usize, host: Host, port: Port, lifelines: Lifelines) {
        self.lock().dark.remove(&seat);
        self.lock().doors.insert(seat, Arc::new(Door { host, port, lifelines }));
    }

    /// The host that accepts lifelines at `seat`.
    pub(crate) fn door(&self, seat: usize) -> Option<(Host, Lifelines)> {
        self.lock().doors.get(&seat).map(|door| (door.host.clone(), door.lifelines.clone()))
    }

    fn seat_at(&self, wanted: &str) -> Result<usize, CallError> {
        let seat = (0..self.speakers.len()).find(|seat| address(*seat) == wanted);
        seat.ok_or_else(|| CallError::Address(wanted.to_owned()))
    }

    pub(crate) fn with_lines<T>(&self, what: impl FnOnce(&mut Lines) -> T) -> T {
        what(&mut self.lock().lines)
    }

    /// The host of `seat` has no power until its daemon is served again.
    pub fn host_is_dark(&self, seat: usize) {
        self.lock().dark.insert(seat);
    }

    /// Nobody answers at `seat`.
    pub fn close(&self, seat: usize) {
        self.lock().doors.remove(&seat);
    }

    /// The network as `seat` dials it.
    pub fn dialer(&self, seat: usize) -> Arc<dyn Dial> {
        Arc::new(Dialer { wires: self.clone(), seat })
    }

    /// The way of what `from` asks of `to`.
    pub(crate) fn request_leg(&self, from: usize, to: usize) -> Leg {
        {
            let mut net = self.lock();
            if net.closed.contains(&to) {
                net.mail.unheard += 1;
                return Leg::Lost;
            }
        }
        self.leg(from, to)
    }

    pub(crate) fn leg(&self, from: usize, to: usize) -> Leg {
        let mut net = self.lock();
        if net.cut.contains(&(from, to)) {
            net.mail.cut += 1;
            return Leg::Lost;
        }
        let weather = net.weather;
        if net.rng.random_range(0..1000) < weather.lost {
            net.mail.lost += 1;
            return Leg::Lost;
        }
        let (least, most) = weather.latency_us;
        let mut us = net.rng.random_range(least..=most);
        if net.rng.random_range(0..1000) < weather.late {
            net.mail.late += 1;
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
        let overtakes = net.traffic.entry((from, to)).or_default().overtakes(now, now + takes);
        let fair = weather.latency_us == Weather::default().latency_us && weather.late == 0;
        net.mail.overtook += u64::from(overtakes && !fair);
        Leg::After(takes)
    }

    fn is_doubled(&self) -> bool {
        let mut net = self.lock();
        let doubled = net.weather.doubled;
        let twice = net.rng.random_range(0..1000) < doubled;
        net.mail.doubled += u64::from(twice);
        twice
    }

    pub(crate) fn speaker(&self, seat: usize) -> Principal {
        self.speakers[seat].clone()
    }

    /// How long a UDP packet takes to the kernel of `to`, with a daemon or without one; `None` if it gets lost.
    pub fn datagram(&self, from: usize, to: usize) -> Option<Duration> {
        let Leg::After(delay) = self.leg(from, to) else { return None };
        (!self.lock().dark.contains(&to)).then_some(delay)
    }
}

struct Dialer {
    wires: Wires,
    seat: usize,
}

impl Dial for Dialer {
    fn dial(&self, _: &str, _: &str) -> Result<Carrier, CallError> {
        unreachable!("virtual members call through `client`")
    }

    fn client(&self, _: &str, address: &str) -> Result<Client, CallError> {
        let to = self.wires.seat_at(address)?;
        Ok(Client(Arc::new(Wire { wires: self.wires.clone(), from: self.seat, to })))
    }

    fn lifeline(
        &self,
        _: &str,
        address: &str,
        greeting: Vec<u8>,
    ) -> BoxFuture<'static, Result<Held, CallError>> {
        let (wires, from, to) = (self.wires.clone(), self.seat, self.wires.seat_at(address));
        Box::pin(async move { Ok(wires.hold(from, to?, greeting).await?) })
    }
}

/// The path of one member's calls to another.
struct Wire {
    wires: Wires,
    from: usize,
    to: usize,
}

type Reply = oneshot::Sender<Result<Response, Status>>;

impl Exchange for Wire {
    fn exchange(self: Arc<Self>, request: Request) -> BoxFuture<'static, Result<Response, Status>> {
        Box::pin(self.carry(Arc::new(request)))
    }
}

impl Wire {
    async fn carry(self: Arc<Self>, request: Arc<Request>) -> Result<Response, Status> {
        let Self { wires, from, to } = &*self;
        let sent = wires.referee.request_leaves(*from, &request);
        if wires.lock().dark.contains(to) {
            // A host without power refuses nothing, so the call waits for its deadline.
            return pending().await;
        }
        if !wires.lock().doors.contains_key(to) {
            // Nobody listens, and the kernel there says so.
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
            // Every copy was lost: the caller's own deadline ends the waiting.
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
        // Another process may have taken the seat meanwhile.
        let Some(door) = self.wires.lock().doors.get(&self.to).cloned() else { return };
        door.host.clone().spawn(async move {
            let Self { wires, from, to } = &*self;
            let open = matches!(*request, Request::Vote(_)).then(|| wires.referee.open(*to)).flatten();
            let response = door.port.serve(wires.speaker(*from), Request::clone(&request)).await;
            match &response {
                Ok(response) => wires.referee.answered(*to, &request, response, left, open),
                Err(status) => {
                    wires.lock().mail.refused += u64::from(status.code() == Code::PermissionDenied)
                }
            }
            if let Some(reply) = reply {
                let _ = reply.send(response);
            }
        });
    }
}
