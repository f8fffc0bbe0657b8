//! The referee observes a run in true time, and checks the invariants. It never interferes. It sees only the members'
//! messages, their calls to EC2, and the state that they publish.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use vipd_api::proto;
use vipd_config::RaftTiming;
use vipd_engine::decide::{Gate, Permit, RaftRole, RaftView};
use vipd_engine::ledger::{Assignment, Ledger};
use vipd_model::route::RouteSwap;
use vipd_model::{
    EniId, Incarnation, Name, ObservedRoute, ObservedRouteMap, RouteKey, RouteResource, RouteTableId, Term,
    Time, Vip,
};
use vipd_raft::direct::{Request, Response};
use vipd_raft::store::AppliedLedger;
use vipd_runtime::simulated::{SimulatedHost, true_now};

use crate::invariants::{AddressLost, Call, InFlight, Invariants, Lost, Observation};
use crate::simulator::disk::Disk;
use crate::simulator::ec2::table_of;
use crate::simulator::member::{EVENT_DELAY_MAX, eni};

/// One life of one member, as the referee sees it.
pub struct Life {
    pub host: SimulatedHost,
    pub gate: Arc<Gate>,
    pub me: Incarnation,
    pub timing: RaftTiming,
    pub disk: Disk,
    /// The end of the quarantine, on the member's own clock.
    pub quarantined_until: Time,
    pub applied: Option<watch::Receiver<AppliedLedger>>,
    /// When `applied` was set, in true time.
    pub applies_since: Duration,
    pub view: RaftView,
    /// How many lives this member had before.
    pub number: u64,
}

impl Life {
    /// The member's permit, if its gate would let a call pass now.
    fn open_permit(&self) -> Option<Permit> {
        self.gate.current().filter(|permit| self.gate.check(permit, self.host.now()).is_ok())
    }
}

/// A call that has been sent to EC2.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub serial: u64,
    seat: usize,
    epoch: u64,
}

/// An attempt that has not ended.
struct Attempt {
    call: InFlight,
    /// The start of the attempt, on the caller's clock.
    began: Time,
    left: bool,
}

/// A broken property.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    pub at: Duration,
    pub property: &'static str,
    pub words: String,
}

struct Book {
    names: Vec<String>,
    lives: BTreeMap<usize, Life>,
    invariants: Invariants,
    /// A majority has lost its history, so only the invariants of the fence apply.
    is_history_split: bool,
    violations: Vec<Violation>,
    lines: Option<Vec<String>>,
    /// Whether the transcript includes every message.
    messages: bool,
    calls: u64,
    epochs: u64,
    /// The number of claims that changed the owner.
    moves: u64,
    /// How often a leader entered a joint configuration.
    joint: u64,
    /// How often a leader died in a joint configuration.
    joint_deaths: u64,
    /// The longest lease of any life so far. Past lives count, because a promise can outlast its process.
    longest_lease: Duration,
    attempts: BTreeMap<u64, Attempt>,
    attempts_begun: u64,
    checked_at: Duration,
    /// The ENI of the owner, according to the newest claim that any member has applied.
    owner_eni: Option<EniId>,
    /// When the newest claim was first seen.
    owned_since: Duration,
    /// When each member last lost the VIP.
    lost: BTreeMap<usize, Duration>,
    /// The newest assignment that was applied anywhere, and when it was first seen.
    assignment: (Assignment, Duration),
    /// When each member last lost a resource that was assigned to it.
    unassigned: BTreeMap<(Name, RouteResource), Duration>,
    /// When zonal routing last ended.
    zonal_ended: Option<Duration>,
    /// Each member's last two reads of the route tables, with their times.
    reads: BTreeMap<usize, [(Duration, ObservedRouteMap); 2]>,
    /// The members whose ledger confirms that every route leads to another member.
    knows_routes_left: BTreeSet<usize>,
    /// The actual target of each route, and when it was set.
    routes: BTreeMap<RouteKey, (EniId, Duration)>,
    /// How often each lasting trouble had an effect.
    counts: BTreeMap<&'static str, u64>,
    newest_term: u64,
    /// The newest term that has had a leader.
    led_term: u64,
    /// The newest term whose leader has triggered a transfer.
    transferred: u64,
    /// The newest term in which each incarnation has sent an append.
    led: BTreeMap<Incarnation, Term>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Referee(Arc<Mutex<Book>>);

/// How much detail the transcript has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Transcript {
    None,
    /// One line for each event.
    Lines,
    /// The events, and the bytes of every message.
    Whole,
}

/// The time that an event needs to reach the engine, plus the time to remove an address.
const REACTION_TIME: Duration = EVENT_DELAY_MAX.saturating_add(Duration::from_millis(2));

/// The last entry up to which the follower's log matches the leader's, according to its response to an append.
fn accepted(asked: &proto::AppendRequest, answer: &proto::AppendResponse) -> Option<proto::LogId> {
    use proto::append_response::Result as Answer;
    match answer.result.as_ref()? {
        Answer::Success(_) => asked.entries.last().and_then(|e| e.log_id).or(asked.prev_log_id),
        Answer::Partial(partial) => partial.log_id,
        Answer::Conflict(_) | Answer::HigherVote(_) => None,
    }
}

impl Referee {
    pub fn new(names: Vec<String>, transcript: Transcript) -> Self {
        Self(Arc::new(Mutex::new(Book {
            names,
            lives: BTreeMap::new(),
            invariants: Invariants::default(),
            is_history_split: false,
            violations: Vec::new(),
            lines: (transcript != Transcript::None).then(Vec::new),
            messages: transcript == Transcript::Whole,
            calls: 0,
            epochs: 0,
            moves: 0,
            joint: 0,
            joint_deaths: 0,
            longest_lease: Duration::ZERO,
            attempts: BTreeMap::new(),
            attempts_begun: 0,
            checked_at: Duration::ZERO,
            owner_eni: None,
            owned_since: Duration::ZERO,
            lost: BTreeMap::new(),
            assignment: Default::default(),
            unassigned: BTreeMap::new(),
            zonal_ended: None,
            reads: BTreeMap::new(),
            knows_routes_left: BTreeSet::new(),
            routes: BTreeMap::new(),
            counts: BTreeMap::new(),
            newest_term: 0,
            led_term: 0,
            transferred: 0,
            led: BTreeMap::new(),
        })))
    }

    fn lock(&self) -> MutexGuard<'_, Book> {
        self.0.lock()
    }

    /// Adds a line to the transcript.
    pub fn log(&self, words: &str) {
        self.lock().log(words);
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.lock().violations.clone()
    }

    pub fn split_history(&self) {
        let mut book = self.lock();
        book.is_history_split = true;
        book.invariants.forget_later_terms();
    }

    /// Applies all invariants again, as to a cluster without a past.
    pub fn join_history(&self) {
        let mut book = self.lock();
        book.is_history_split = false;
        book.invariants.forget_history();
    }

    /// Records a violation that a story or a model has found.
    pub fn violated(&self, property: &'static str, words: String) {
        self.lock().violated(property, words);
    }

    /// Checks the invariants against an observation made outside the referee.
    pub fn see(&self, seen: &Observation<'_>) {
        self.lock().see(seen);
    }

    /// Counts one effect of a trouble.
    pub fn count(&self, kind: &'static str) {
        *self.lock().counts.entry(kind).or_default() += 1;
    }

    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.lock().counts.clone()
    }

    pub fn calls(&self) -> u64 {
        self.lock().calls
    }

    /// How many claims were applied.
    pub fn claims(&self) -> u64 {
        self.lock().epochs
    }

    /// How often the VIP went from one member to another.
    pub fn moves(&self) -> u64 {
        self.lock().moves
    }

    /// How often a leader entered a joint configuration, and how often a leader died in one.
    pub fn joint(&self) -> (u64, u64) {
        let book = self.lock();
        (book.joint, book.joint_deaths)
    }

    /// The number of entries that the referee replayed, and how often it had to resume from a member's ledger.
    pub fn replayed(&self) -> (u64, u64) {
        self.lock().invariants.replayed()
    }

    /// The Raft view of each running member, by seat.
    pub fn views(&self) -> Vec<(usize, RaftView)> {
        self.lock().lives.iter().map(|(seat, life)| (*seat, life.view.clone())).collect()
    }

    /// The incarnation of each running member's data directory, by seat.
    pub fn directories(&self) -> BTreeMap<usize, Incarnation> {
        self.lock().lives.iter().map(|(seat, life)| (*seat, life.me)).collect()
    }

    /// The newest term that has had a leader.
    pub fn led_term(&self) -> u64 {
        self.lock().led_term
    }

    pub fn newest_term(&self) -> u64 {
        self.lock().newest_term
    }

    /// Whether the leader of `term`, or of a later one, has triggered a transfer.
    pub fn is_transferred(&self, term: u64) -> bool {
        self.lock().transferred >= term
    }

    /// The transcript's lines, if they were kept.
    pub fn transcript(&self) -> Vec<String> {
        self.lock().lines.clone().unwrap_or_default()
    }

    pub fn process_starts(&self, seat: usize, life: Life) {
        let mut book = self.lock();
        let words = format!("{} begins life {} as {}", book.names[seat], life.number, life.me);
        book.log(&words);
        book.longest_lease = book.longest_lease.max(life.timing.lease());
        book.see(&Observation::Starts { seat, me: life.me, quarantined_until: life.quarantined_until });
        book.reads.remove(&seat);
        book.lives.insert(seat, life);
    }

    pub fn process_ends(&self, seat: usize) {
        let mut book = self.lock();
        book.attempts.retain(|_, attempt| attempt.call.seat != seat);
        let Some(life) = book.lives.remove(&seat) else { return };
        book.joint_deaths += u64::from(life.view.role == RaftRole::Leader && life.view.is_joint());
        if let Some(term) = book.led.get(&life.me).copied() {
            book.see(&Observation::Dies { leader: life.me, term });
        }
    }

    pub fn watch_applied(&self, seat: usize, mut applied: watch::Receiver<AppliedLedger>) {
        if let Some(life) = self.lock().lives.get_mut(&seat) {
            applied.mark_changed();
            life.applied = Some(applied);
            life.applies_since = true_now();
        }
    }

    /// The applied state and the role of `seat`, or `None` unless its Raft node has started.
    pub fn member(&self, seat: usize) -> Option<(AppliedLedger, RaftRole)> {
        let book = self.lock();
        let life = book.lives.get(&seat)?;
        Some((life.applied.as_ref()?.borrow().clone(), life.view.role))
    }

    /// Records a Raft view just before the member's engine receives it.
    pub fn on_raft_view(&self, seat: usize, view: &RaftView) {
        let mut book = self.lock();
        let Some(life) = book.lives.get_mut(&seat) else { return };
        let news = (life.view.role, life.view.term, life.view.leader) != (view.role, view.term, view.leader);
        let joint = view.role == RaftRole::Leader && view.is_joint() && !life.view.is_joint();
        let same_term = (life.view.role, life.view.term) == (RaftRole::Leader, view.term);
        let before = life.view.voters();
        life.view = view.clone();
        let (me, number, disk) = (life.me, life.number, life.disk.clone());
        book.newest_term = book.newest_term.max(view.term.0);
        if view.role == RaftRole::Leader {
            book.led_term = book.led_term.max(view.term.0);
        }
        book.joint += u64::from(joint);
        if news {
            let words = format!("{} is {:?} in term {}", book.names[seat], view.role, view.term);
            book.log(&words);
        }
        if same_term && view.voters() != before {
            book.see(&Observation::ChangesVoters {
                leader: me,
                term: view.term,
                before: &before,
                after: &view.voters(),
            });
        }
        if view.role == RaftRole::Leader {
            book.see(&Observation::Leads { me, life: number, term: view.term, disk: &disk });
        }
    }

    /// Returns true if a call is in flight. An invariant can then break merely because time passes.
    pub fn has_call_in_flight(&self) -> bool {
        !self.lock().attempts.is_empty()
    }

    /// Checks the running members' ledgers and permits, and the calls in flight.
    pub fn check(&self) {
        let mut book = self.lock();
        let mut applied = Vec::new();
        for (seat, life) in &mut book.lives {
            if let Some(rx) = life.applied.as_mut().filter(|rx| rx.has_changed().unwrap_or(false)) {
                applied.push((*seat, rx.borrow_and_update().clone(), life.disk.clone()));
            }
        }
        // Usually at most one gate has a permit, and then no clock has to be read.
        if book.lives.values().filter(|life| life.gate.current().is_some()).count() > 1 {
            let open: Vec<_> =
                book.lives.iter().filter_map(|(seat, life)| Some((*seat, life.open_permit()?))).collect();
            book.see(&Observation::OpenPermits { permits: &open });
        }
        book.check_attempts();
        for (seat, applied, disk) in applied {
            book.see(&Observation::Applied { seat, applied: &applied, disk: &disk });
            book.follow_assignment(&applied.ledger.assignment);
            let epoch = applied.ledger.claim.as_ref().map_or(0, |c| c.epoch.0);
            book.forget_obsolete_reads(seat, &applied.ledger);
            if epoch > book.invariants.newest_epoch {
                book.invariants.newest_epoch = epoch;
                book.epochs += 1;
                book.owned_since = true_now();
                let owner = applied.ledger.owner().map_or_default(ToString::to_string);
                let why = applied.ledger.last_move().map_or("", |one| one.reason.as_str());
                book.log(&format!("{owner} owns, epoch {epoch}: {why}"));
                let seat = book.names.iter().position(|name| *name == owner);
                let before = (0..book.names.len())
                    .find(|seat| book.owner_eni.as_ref().is_some_and(|target| target.as_str() == eni(*seat)));
                if let Some(before) = before.filter(|before| Some(*before) != seat) {
                    book.lost.insert(before, true_now());
                }
                let new = seat.map(|seat| eni(seat).parse().expect("an ENI's id"));
                let old = std::mem::replace(&mut book.owner_eni, new);
                book.moves += u64::from(old.is_some() && old != book.owner_eni);
            }
        }
    }

    /// Records that `seat` sends a request. Returns the time on that member's clock.
    pub fn request_leaves(&self, seat: usize, request: &Request) -> Time {
        let mut book = self.lock();
        book.log_message("asks", seat, request.method(), || request.to_bytes());
        let Some(life) = book.lives.get(&seat) else { return Time::default() };
        let (now, me) = (life.host.now(), life.me);
        match request {
            Request::PreVote(asked) => {
                book.see(&Observation::ReportsLeaderDead { member: me, term: Term(asked.ended_term) })
            }
            Request::Vote(asked) => {
                let (open, by_transfer) = (life.open_permit(), asked.leadership_transfer);
                book.see(&Observation::ReportsLeaderDead { member: me, term: Term(asked.ended_term) });
                if let Some(vote) = asked.vote {
                    let (who, term) = (Incarnation(vote.voted_for), Term(vote.term));
                    book.see(&Observation::Votes { voter: who, term, candidate: who, open, by_transfer });
                }
            }
            Request::Append(asked) => {
                if let Some(vote) = asked.vote {
                    let newest = book.led.entry(me).or_default();
                    *newest = Term(vote.term).max(*newest);
                }
            }
            Request::Transfer(asked) => {
                if let Some(vote) = asked.from_leader {
                    let (term, to) = (Term(vote.term), Incarnation(asked.to));
                    book.transferred = book.transferred.max(vote.term);
                    let words = format!("{} transfers term {term}", book.names[seat]);
                    book.log(&words);
                    let in_flight = book.in_flight(seat, term, now);
                    book.see(&Observation::Transfers {
                        leader: Incarnation(vote.voted_for),
                        term,
                        to,
                        in_flight,
                    });
                }
            }
            _ => {}
        }
        now
    }

    /// The permit of `seat`, if its gate would let a call pass now.
    pub fn open_permit(&self, seat: usize) -> Option<Permit> {
        self.lock().lives.get(&seat)?.open_permit()
    }

    /// Records that `seat` responds to a request that was sent at `left`. `open` is the permit that `seat` held when
    /// the request arrived.
    pub fn answered(
        &self,
        seat: usize,
        request: &Request,
        response: &Response,
        left: Duration,
        open: Option<Permit>,
    ) {
        let mut book = self.lock();
        book.log_message("answers", seat, request.method(), || response.to_bytes());
        let Some(life) = book.lives.get(&seat) else { return };
        let me = life.me;
        match (request, response) {
            (Request::Vote(asked), Response::Vote(answer)) => {
                let (open, by_transfer) = (open.or(life.open_permit()), asked.leadership_transfer);
                if let (Some(vote), true) = (asked.vote, answer.granted) {
                    let (term, candidate) = (Term(vote.term), Incarnation(vote.voted_for));
                    let words = format!("{} votes for {candidate} in term {term}", book.names[seat]);
                    book.log(&words);
                    book.see(&Observation::Votes { voter: me, term, candidate, open, by_transfer });
                }
            }
            (Request::Append(asked), Response::Append(answer)) => {
                // The promise is measured from the send time, as the leader measures it. Waiting for the disk does not
                // extend it.
                let until =
                    left + life.host.clock().promise_in_true_time(Duration::from_millis(answer.granted_ms));
                if let Some(id) = accepted(asked, answer) {
                    let (disk, to_term) = (life.disk.clone(), asked.vote.map_or(0, |vote| vote.term));
                    book.see(&Observation::Appended {
                        me,
                        index: id.index,
                        term: id.term,
                        to_term,
                        disk: &disk,
                    });
                }
                if let (Some(vote), 1..) = (asked.vote, answer.granted_ms) {
                    let leader = Incarnation(vote.voted_for);
                    book.see(&Observation::Promises { voter: me, leader, term: Term(vote.term), until });
                }
            }
            _ => {}
        }
    }

    /// Records that `seat` receives the response to a request that it sent at `sent`.
    pub fn answer_arrives(&self, seat: usize, request: &Request, response: &Response, sent: Time) {
        let (Request::Append(asked), Response::Append(answer)) = (request, response) else { return };
        if let (Some(envelope), Some(vote), 1..) = (&asked.envelope, asked.vote, answer.granted_ms) {
            let granted = Duration::from_millis(answer.granted_ms);
            let (voter, term) = (Incarnation(envelope.to), Term(vote.term));
            self.lock().see(&Observation::Acknowledged { seat, voter, term, sent, granted });
        }
    }

    /// Records that `seat` begins an attempt to call EC2. Returns the attempt's number.
    pub fn attempt_begins(&self, seat: usize, permit: Permit, timeout: Duration) -> u64 {
        let mut book = self.lock();
        let Some(began) = book.lives.get(&seat).map(|life| life.host.now()) else { return 0 };
        let lease = book.longest_lease;
        book.attempts_begun += 1;
        if book.attempts.is_empty() {
            // Start the attempt's age from zero, because checks are skipped while no call is in flight.
            book.checked_at = true_now();
        }
        let number = book.attempts_begun;
        let call = InFlight { seat, permit, age: Duration::ZERO, shut_for: Duration::ZERO, timeout, lease };
        book.attempts.insert(number, Attempt { call, began, left: false });
        number
    }

    /// Records the end of an attempt, whatever its outcome.
    pub fn attempt_ends(&self, number: u64) {
        self.lock().attempts.remove(&number);
    }

    /// Records that attempt `number`, which began at `began`, is sent to EC2.
    pub fn bytes_leave(
        &self,
        seat: usize,
        number: u64,
        swap: &RouteSwap,
        permit: Permit,
        gate: &Gate,
        began: Time,
    ) -> Sent {
        let mut book = self.lock();
        book.calls += 1;
        if let Some(attempt) = book.attempts.get_mut(&number) {
            attempt.left = true;
        }
        let sent = Sent { serial: book.calls, seat, epoch: permit.epoch().0 };
        let words = format!(
            "{} calls {} -> {}, term {} epoch {}",
            book.names[seat],
            swap.route,
            swap.eni,
            permit.term(),
            permit.epoch()
        );
        book.log(&words);
        let Some(life) = book.lives.get(&seat) else {
            book.violated("a dead member calls", words);
            return sent;
        };
        let now = life.host.now();
        let (view, timing, me) = (life.view.clone(), life.timing, life.me);
        let applied = life.applied.as_ref().map_or_default(|rx| rx.borrow().clone());
        let name = book.names[seat].clone();
        let checked = gate.check(&permit, now);
        book.see(&Observation::Called(Call {
            seat,
            me,
            name: &name,
            swap,
            permit,
            began,
            now,
            margin: timing.margin(),
            view: &view,
            ledger: &applied.ledger,
            gate: checked,
        }));
        sent
    }

    pub fn executed(&self, sent: &Sent) {
        let mut book = self.lock();
        let words =
            format!("EC2 executes call {} of {} epoch {}", sent.serial, book.names[sent.seat], sent.epoch);
        book.log(&words);
    }

    /// Returns true if applying `swap` now would point a route away from the newest owner.
    pub fn misleads(&self, swap: &RouteSwap, is: Option<&ObservedRoute>) -> bool {
        let right = |eni: &EniId| Some(eni) == self.lock().owner_eni.as_ref();
        let was_right = matches!(is, Some(ObservedRoute::Active(Some(eni))) if right(eni));
        was_right && !right(&swap.eni)
    }

    /// Returns true if `seat` has the newest claim.
    pub fn owns(&self, seat: usize) -> bool {
        self.lock().owner_eni.as_ref().is_some_and(|target| target.as_str() == eni(seat))
    }

    /// When `seat` last lost the VIP. Every member loses it when zonal routing ends.
    pub fn lost_at(&self, seat: usize) -> Option<Duration> {
        let book = self.lock();
        book.lost.get(&seat).copied().max(book.zonal_ended)
    }

    /// Records that `seat` has completed a read of the route tables.
    pub fn has_read(&self, seat: usize, routes: &ObservedRouteMap) {
        let mut book = self.lock();
        let newest = (true_now(), routes.clone());
        let [_, before] = book.reads.remove(&seat).unwrap_or_default();
        book.reads.insert(seat, [before, newest]);
    }

    /// Records that the daemon or the kernel has removed `vip` from the interface of `seat`.
    pub fn address_lost(&self, seat: usize, vip: Vip, how: Lost) {
        let mut book = self.lock();
        let name = book.names[seat].clone();
        book.log(&format!("{name} loses {vip}: {how:?}"));
        let Some(life) = book.lives.get(&seat) else { return };
        let applied = life.applied.as_ref().map_or_default(|rx| rx.borrow().clone());
        let claim = applied.ledger.claim.as_ref();
        let newest = book.invariants.newest_epoch;
        let owns = claim.is_some_and(|c| c.member.as_str() == name && c.epoch.0 == newest);
        let now = true_now();
        // This member's own reads are obsolete once the new owner has confirmed that every route has moved.
        let has_moved = !owns && applied.ledger.owner_has_every_route();
        // Ignore a read that arrived too late to stop the removal.
        let reads = book.reads.get(&seat).into_iter().flatten();
        let read = reads.rev().find(|(at, _)| *at + REACTION_TIME < now && !has_moved);
        // A member that thaws may apply the next claim in the instant before its engine hears of that term.
        let is_claim_unseen = claim.is_some_and(|c| c.term > life.view.term);
        let before = applied.ledger.moves.iter().rev().nth(1);
        let had_moved = before.is_some_and(|moved| moved.in_sync && moved.to.as_str() != name);
        let read = if is_claim_unseen && had_moved { None } else { read };
        let here = ObservedRoute::Active(Some(eni(seat).parse().expect("an ENI's id")));
        let leads_here = |(route, seen): (&RouteKey, &ObservedRoute)| {
            if route.vip() == Some(vip) && *seen == here { table_of(route).cloned() } else { None }
        };
        // Excuse routes that were pointed here after this member lost the VIP, because it cannot learn of them in time.
        let is_owner = book.owner_eni.as_ref().is_some_and(|target| target.as_str() == eni(seat));
        let owned_until = match book.lost.get(&seat) {
            Some(lost) if !owns => *lost,
            _ if owns || is_owner => book.owned_since,
            // The member has never been the owner, and has the address because of zonal routing. Its initial routes
            // count.
            _ => Duration::from_nanos(1),
        };
        let (me, (assignment, assigned_since)): (Name, _) = (name.parse().expect("a name"), &book.assignment);
        let served_until = |resource: RouteResource| match assignment.assignees.get(&resource) {
            Some(server) if *server == me => now,
            _ => book.unassigned.get(&(me.clone(), resource)).map_or(owned_until, |at| owned_until.max(*at)),
        };
        let has_stayed = |(route, (target, since)): (&RouteKey, &(EniId, Duration))| {
            let is_here = route.vip() == Some(vip) && target.as_str() == eni(seat);
            if is_here && *since < served_until(route.resource()) { table_of(route).cloned() } else { None }
        };
        let is_assignee = applied.ledger.assignment.version == assignment.version
            && assignment.is_zonal
            && assignment.has_member(&me)
            && life.view.removal_index.is_none();
        let lost = AddressLost {
            has_route_in: book.routes.iter().find_map(has_stayed),
            name: &name,
            vip,
            how,
            owned_for: owns.then(|| now - book.owned_since).max(is_assignee.then(|| now - *assigned_since)),
            runs_for: life.applied.as_ref().map_or(Duration::ZERO, |_| now - life.applies_since),
            is_frozen: life.host.is_frozen(),
            is_removed: life.view.removal_index.is_some(),
            sees_route_in: read.and_then(|(_, routes)| routes.iter().find_map(leads_here)),
        };
        book.see(&Observation::AddressLost(lost));
    }

    pub fn set_route(&self, route: &RouteKey, eni: &EniId) {
        let mut book = self.lock();
        book.log(&format!("{route} is {eni}"));
        if book.routes.get(route).is_none_or(|(target, _)| target != eni) {
            book.routes.insert(route.clone(), (eni.clone(), true_now()));
        }
    }

    /// How long ago each route last changed. Routes that have never changed are left out.
    pub fn route_ages(&self) -> BTreeMap<RouteKey, Duration> {
        let book = self.lock();
        let changed = book.routes.iter().filter(|(_, (_, since))| !since.is_zero());
        changed.map(|(route, (_, since))| (route.clone(), true_now() - *since)).collect()
    }

    pub fn set_initial_routes(&self, routes: &ObservedRouteMap) {
        for (route, seen) in routes {
            if let ObservedRoute::Active(Some(eni)) = seen {
                self.lock().routes.insert(route.clone(), (eni.clone(), Duration::ZERO));
            }
        }
    }

    pub fn table_is_deleted(&self, table: &RouteTableId) {
        self.lock().routes.retain(|route, _| table_of(route) != Some(table));
    }

    /// Begins a period without faults, in which nothing may move.
    pub fn begin_calm(&self) {
        self.lock().see(&Observation::CalmBegins);
    }

    /// Ends the period in which nothing may move.
    pub fn end_calm(&self) {
        self.lock().see(&Observation::CalmEnds);
    }
}

impl Book {
    fn log(&mut self, words: &str) {
        if let Some(lines) = &mut self.lines {
            lines.push(format!("{:>13.6} {words}", true_now().as_secs_f64()));
        }
    }

    /// Forgets a member's reads when it learns that every route has moved to the newest owner. They stay obsolete even if
    /// its ledger is later out of sync again, as during the move of an Elastic IP.
    fn forget_obsolete_reads(&mut self, seat: usize, ledger: &Ledger) {
        let claim = ledger.claim.as_ref().filter(|claim| claim.epoch.0 >= self.invariants.newest_epoch);
        let is_others = claim.is_some_and(|claim| claim.member.as_str() != self.names[seat]);
        if !is_others || !ledger.owner_has_every_route() {
            self.knows_routes_left.remove(&seat);
        } else if self.knows_routes_left.insert(seat) {
            self.reads.remove(&seat);
        }
    }

    fn follow_assignment(&mut self, newer: &Assignment) {
        if newer.version <= self.assignment.0.version {
            return;
        }
        let (before, _) = std::mem::replace(&mut self.assignment, (newer.clone(), true_now()));
        self.unassigned
            .extend(before.assignees.into_iter().map(|(resource, server)| ((server, resource), true_now())));
        if !newer.is_zonal {
            self.zonal_ended = Some(true_now());
        }
        let servers: Vec<String> =
            newer.assignees.iter().map(|(resource, server)| format!("{resource} {server}")).collect();
        let news = newer.history.iter().filter(|entry| entry.version == newer.version);
        let reasons: Vec<&str> = news.map(|entry| entry.reason.as_str()).collect();
        self.log(&format!("assignment {}, zonal {}: {servers:?} {reasons:?}", newer.version, newer.is_zonal));
    }

    /// Counts the calls of `seat` in `term` that have been sent and have not timed out.
    fn in_flight(&self, seat: usize, term: Term, now: Time) -> usize {
        let waited_for = |a: &&Attempt| {
            let own = a.call.seat == seat && a.call.permit.term() == term;
            own && a.left && now.since(a.began) < a.call.timeout
        };
        self.attempts.values().filter(waited_for).count()
    }

    fn check_attempts(&mut self) {
        let now = true_now();
        let passed = now - std::mem::replace(&mut self.checked_at, now);
        if self.attempts.is_empty() {
            return;
        }
        let mut attempts = std::mem::take(&mut self.attempts);
        for Attempt { call, .. } in attempts.values_mut() {
            let Some(life) = self.lives.get(&call.seat).filter(|life| !life.host.is_frozen()) else {
                continue;
            };
            let (term, epoch, now) = (call.permit.term(), call.permit.epoch(), life.host.now());
            let open = life.gate.current();
            let open = open.is_some_and(|p| (p.term(), p.epoch()) == (term, epoch) && now < p.deadline());
            // A timer ends the attempt, and timers are late on a clock that is slewed backwards.
            let slew = life.host.clock().slew_ppm.min(0) as f64 / 1e6;
            let passed = passed.mul_f64(1.0 + slew);
            call.age += passed;
            call.lease = self.longest_lease;
            call.shut_for = if open { Duration::ZERO } else { call.shut_for + passed };
            self.see(&Observation::InFlight(call));
        }
        self.attempts = attempts;
    }

    /// Adds a message to the transcript, if every message is wanted.
    fn log_message(&mut self, what: &str, seat: usize, method: &str, bytes: impl FnOnce() -> Vec<u8>) {
        if self.messages
            && let Some(lines) = &mut self.lines
        {
            let mut line =
                format!("{:>16.9} {} {what} {method} ", true_now().as_secs_f64(), self.names[seat]);
            for byte in bytes() {
                let _ = write!(line, "{byte:02x}");
            }
            lines.push(line);
        }
    }

    fn see(&mut self, seen: &Observation<'_>) {
        for (property, words) in self.invariants.see(true_now(), seen) {
            if !self.is_history_split || Invariants::OF_THE_FENCE.contains(&property) {
                self.violated(property, words);
            }
        }
    }

    fn violated(&mut self, property: &'static str, words: String) {
        self.log(&format!("VIOLATION {property}: {words}"));
        // Keep only the first few violations of each property, so that a frequent one does not hide the others.
        if self.violations.iter().filter(|v| v.property == property).count() < 5 {
            self.violations.push(Violation { at: true_now(), property, words });
        }
    }
}
