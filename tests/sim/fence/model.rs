//! Three members that run the shipped `LocalVoter`, `LocalLeader`, `Lease`, `Promise`, `Gate` and `LeaseClock`.
//!
//! Raft is reduced to its guarantees: a member's term is on disk and never falls, it votes once in a term, and a
//! majority elects and commits. Each step names the shipped code whose calls it restates.

use std::collections::BTreeSet;
use std::time::Duration;

use vipd_config::RaftTiming;
use vipd_engine::decide::{
    AppendDecision, Gate, Lease, LocalLeader, LocalVoter, Permit, Promise, VoteJustification,
};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Incarnation, Term, Time};
use vipd_runtime::clock::{KernelClock, LeaseClock};

/// A member believes for one second that a leader has died. The lease is half of that, so that the belief can expire
/// within the bounds.
const LEASE: Duration = Duration::from_millis(500);
/// The source of the margin and the quarantine. The model has no timers that would use the other two fields.
const TIMING: RaftTiming = RaftTiming { election_max: LEASE, election_min: LEASE, heartbeat: LEASE };

pub type Seat = usize;
pub const SEATS: [Seat; 3] = [0, 1, 2];

/// The limits of the checker's search.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    pub terms: u64,
    /// Time passes in ticks, and any number of steps fit between two of them.
    pub ticks: u32,
    pub ticks_per_lease: u32,
    pub crashes: u8,
    pub transfers: u8,
    /// How many members may wrongly believe that their leader has died.
    pub false_ends: usize,
    /// How much faster the clocks that measure promises run than those that measure leases.
    pub drift_percent: u32,
    /// How fast the time services slew: forwards where a promise is measured, and backwards where a lease is.
    pub slew_ppm: i64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Message {
    Heartbeat { from: Seat, term: Term, sent: u32 },
    Acknowledgement { from: Seat, term: Term, sent: u32 },
    VoteRequest { from: Seat, term: Term, ended: Term, is_transfer: bool },
    Vote { from: Seat, to: Seat, term: Term, ended: Term },
    Transfer { from: Seat, to: Seat, term: Term },
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Step {
    Tick,
    Receive(Seat, Message),
    Campaign(Seat),
    /// The target of a transfer campaigns.
    TakeOver(Seat),
    /// A refusal tells the member of a higher term.
    LearnTerm(Seat),
    ApplyClaim(Seat),
    Transfer {
        from: Seat,
        to: Seat,
    },
    Restart(Seat),
    /// The member's lifeline to its leader ends.
    SeeEnd(Seat),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
enum Role {
    #[default]
    Follower,
    Candidate {
        is_transfer: bool,
    },
    Leader,
}

/// The engine's state for the last term that its member has won. The real engine may learn arbitrarily late that Raft
/// has stepped down, so in the model it never learns that.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Reign {
    term: Term,
    lease: Lease,
    is_transferred: bool,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
struct Member {
    term: Term,
    role: Role,
    promise: Promise,
    quarantined_until: Time,
    reign: Option<Reign>,
    /// The permit that the gate was last given.
    permit: Option<Permit>,
    voted: Term,
    /// The terms that this process has won. A call from each of them may still wait for its socket.
    led: BTreeSet<Term>,
}

impl Member {
    fn gate(&self) -> Gate {
        let gate = Gate::new(TIMING.margin());
        gate.set(self.permit);
        gate.on_vote_granted(self.voted);
        gate
    }

    fn voter(&self, now: Time) -> LocalVoter<'_> {
        LocalVoter {
            now,
            promise: &self.promise,
            quarantined_until: self.quarantined_until,
            permit: self.gate().current(),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct World {
    tick: u32,
    members: [Member; 3],
    /// A message stays here after its delivery. So it can arrive at any time, any number of times, or never.
    network: BTreeSet<Message>,
    /// The terms whose leader's process has really ended.
    dead: BTreeSet<Term>,
    pub committed: BTreeSet<Epoch>,
    /// The highest epoch with which a call could have left so far.
    pub highest_call: Epoch,
    crashes: u8,
    transfers: u8,
    /// The members that have wrongly believed that their leader had died.
    mistaken: BTreeSet<Seat>,
}

fn id(seat: Seat) -> Incarnation {
    Incarnation(seat as u64)
}

/// A later term's claim has a higher index in the log.
fn epoch_of(term: Term) -> Epoch {
    Epoch(term.0)
}

fn deadline(lease: &Lease, leader: Seat) -> Option<Time> {
    lease.deadline(id(leader), &[SEATS.map(id).into()])
}

/// Whether the gate would let a call pass under a lease with this deadline.
fn is_usable(deadline: Option<Time>, now: Time) -> bool {
    let (gate, permit) =
        (Gate::new(TIMING.margin()), deadline.map(|deadline| Permit::for_tests(Term(0), Epoch(0), deadline)));
    gate.set(permit);
    permit.is_some_and(|permit| gate.check(&permit, now).is_ok())
}

/// Returns true if an acknowledgement of the heartbeat sent at tick `sent` can still grant a lease.
fn is_fresh(bounds: &Bounds, sent: u32, now: Time) -> bool {
    let mut lease = Lease::default();
    lease.acknowledge(Term(0), id(1), bounds.slow(sent), LEASE);
    is_usable(deadline(&lease, 0), now) || mutant::on(Mutant::SendTime)
}

/// Every promise is measured by the fastest clock and every lease by the slowest, which is worse than any real group.
impl Bounds {
    fn fast(&self, tick: u32) -> Time {
        measure(LEASE * tick / self.ticks_per_lease, self.slew_ppm)
    }

    fn slow(&self, tick: u32) -> Time {
        measure(LEASE * tick / self.ticks_per_lease * 100 / (100 + self.drift_percent), -self.slew_ppm)
    }
}

/// Returns what the shipped `LeaseClock` shows when the hardware's clock shows `raw`.
fn measure(raw: Duration, slew_ppm: i64) -> Time {
    let raw = i64::try_from(raw.as_nanos()).expect("a few leases");
    LeaseClock::new(|_| 0).now(|clock| match clock {
        KernelClock::Raw => raw,
        KernelClock::Monotonic | KernelClock::Boottime => raw + raw * slew_ppm / 1_000_000,
    })
}

impl World {
    /// The first member has just been elected.
    pub fn start() -> Self {
        let mut world = Self::default();
        world.members.iter_mut().for_each(|member| member.term = Term(1));
        world.win(0);
        world.send_heartbeats();
        world
    }

    /// The first member owns the VIP, and both others are bound to it.
    pub fn established(bounds: &Bounds) -> Self {
        let (term, sent) = (Term(1), 0);
        let heartbeat = Message::Heartbeat { from: 0, term, sent };
        let acknowledgement = Message::Acknowledgement { from: 1, term, sent };
        let steps = [
            Step::Receive(1, heartbeat),
            Step::Receive(2, heartbeat),
            Step::Receive(0, acknowledgement),
            Step::ApplyClaim(0),
        ];
        steps
            .into_iter()
            .try_fold(Self::start(), |world, step| world.after(bounds, step))
            .expect("possible steps")
    }

    /// The epochs with which a call of this member can leave now (`vpc/fenced_body.rs`).
    pub fn calls(&self, bounds: &Bounds, seat: Seat) -> impl Iterator<Item = Epoch> {
        let (gate, now) = (self.members[seat].gate(), bounds.slow(self.tick));
        let permits =
            self.members[seat].led.iter().map(|term| Permit::for_tests(*term, epoch_of(*term), Time::MAX));
        permits.filter(move |permit| gate.check(permit, now).is_ok()).map(|permit| permit.epoch())
    }

    /// Lists the possible steps. Pauses and downtime need no step of their own, because a member may simply take none.
    pub fn steps(&self, steps: &mut Vec<Step>) {
        steps.push(Step::Tick);
        for seat in SEATS {
            let own = [
                Step::Campaign,
                Step::TakeOver,
                Step::LearnTerm,
                Step::ApplyClaim,
                Step::Restart,
                Step::SeeEnd,
            ];
            steps.extend(own.map(|step| step(seat)));
            steps.extend(
                SEATS.into_iter().filter(|to| *to != seat).map(|to| Step::Transfer { from: seat, to }),
            );
            let is_for_seat = |message: &&Message| self.is_for(seat, **message);
            steps
                .extend(self.network.iter().filter(is_for_seat).map(|message| Step::Receive(seat, *message)));
        }
    }

    /// Whether `message` can still have an effect on the member. Raft refuses heartbeats and votes of past terms. Old
    /// acknowledgements and transfers reach the fence.
    fn is_for(&self, seat: Seat, message: Message) -> bool {
        let member = &self.members[seat];
        match message {
            Message::Heartbeat { from, term, .. } => from != seat && term >= member.term,
            Message::Transfer { from, .. } => from != seat,
            Message::Acknowledgement { term, .. } => member.led.contains(&term),
            Message::VoteRequest { from, term, .. } => from != seat && term > member.term,
            Message::Vote { to, term, .. } => {
                to == seat && term == member.term && matches!(member.role, Role::Candidate { .. })
            }
        }
    }

    /// Returns `None` if `step` cannot happen.
    pub fn after(&self, bounds: &Bounds, step: Step) -> Option<Self> {
        let mut next = self.clone();
        match step {
            Step::Tick => next.pass_time(bounds)?,
            Step::Receive(seat, message) => next.receive(bounds, seat, message)?,
            Step::Campaign(seat) => next.campaign(bounds, seat, false)?,
            Step::TakeOver(seat) => next.take_over(bounds, seat)?,
            Step::LearnTerm(seat) => next.learn_term(seat)?,
            Step::ApplyClaim(seat) => next.apply_claim(bounds, seat)?,
            Step::Transfer { from, to } => next.transfer(bounds, from, to)?,
            Step::Restart(seat) => next.restart(bounds, seat)?,
            Step::SeeEnd(seat) => next.see_end(bounds, seat)?,
        }
        next.send_heartbeats();
        let mut network = std::mem::take(&mut next.network);
        network.retain(|message| SEATS.into_iter().any(|seat| next.is_for(seat, *message)));
        let calls = SEATS.into_iter().flat_map(|seat| next.calls(bounds, seat));
        Some(Self { highest_call: calls.fold(self.highest_call, Epoch::max), network, ..next })
    }

    /// Advances the clock and forgets whatever has expired, so that states which differ only in expired data count as
    /// one. The shipped gate decides what has expired.
    fn pass_time(&mut self, bounds: &Bounds) -> Option<()> {
        self.tick = Some(self.tick + 1).filter(|tick| *tick <= bounds.ticks)?;
        let now = bounds.slow(self.tick);
        for (seat, member) in self.members.iter_mut().enumerate() {
            member.permit.take_if(|permit| !is_usable(Some(permit.deadline()), now));
            if let Some(reign) =
                member.reign.as_mut().filter(|reign| !is_usable(deadline(&reign.lease, seat), now))
            {
                reign.lease = Lease::begin(reign.term, Time::default());
            }
        }
        let is_fresh = |sent| is_fresh(bounds, sent, now);
        let aged = |message: Message| match message {
            // An old heartbeat still binds its receiver, but its exact age no longer matters.
            Message::Heartbeat { from, term, sent } if !is_fresh(sent) => {
                Some(Message::Heartbeat { from, term, sent: 0 })
            }
            Message::Acknowledgement { sent, .. } if !is_fresh(sent) => None,
            message => Some(message),
        };
        self.network = std::mem::take(&mut self.network).into_iter().filter_map(aged).collect();
        Some(())
    }

    fn send_heartbeats(&mut self) {
        for (from, member) in
            self.members.iter().enumerate().filter(|(_, member)| member.role == Role::Leader)
        {
            self.network.insert(Message::Heartbeat { from, term: member.term, sent: self.tick });
        }
    }

    /// Models `raft/serve.rs` for requests, and `raft/network.rs` for responses.
    fn receive(&mut self, bounds: &Bounds, seat: Seat, message: Message) -> Option<()> {
        let (now, member) = (bounds.fast(self.tick), &mut self.members[seat]);
        match message {
            Message::Heartbeat { term, sent, .. } => {
                match member.promise.on_append(term, now) {
                    AppendDecision::Accept => {}
                    AppendDecision::IgnoreDeadLeader => return None,
                    AppendDecision::LeaderIsAlive => member.quarantined_until = now + TIMING.quarantine(),
                }
                (member.term, member.role) = (term, Role::Follower);
                if member.promise.acknowledge(term, now + LEASE)
                    && is_fresh(bounds, sent, bounds.slow(self.tick))
                {
                    self.network.insert(Message::Acknowledgement { from: seat, term, sent });
                }
            }
            Message::Acknowledgement { from, term, sent } => {
                let sent = if mutant::on(Mutant::SendTime) { self.tick } else { sent };
                member.reign.as_mut()?.lease.acknowledge(term, id(from), bounds.slow(sent), LEASE);
                self.publish_permit(bounds, seat, false)?;
            }
            Message::VoteRequest { from, term, ended, is_transfer } => {
                let voter = member.voter(now);
                if voter.may_vote().is_err()
                    || !voter.is_free_of_promise(VoteJustification { is_transfer, dead_leader_term: ended })
                {
                    return None;
                }
                (member.term, member.role, member.voted) = (term, Role::Follower, term);
                member.promise.record_vote(term);
                self.network.insert(Message::Vote {
                    from: seat,
                    to: from,
                    term,
                    ended: member.promise.dead_leader_term(now),
                });
            }
            Message::Vote { ended, .. } => {
                let is_transfer = member.role == Role::Candidate { is_transfer: true };
                member
                    .voter(now)
                    .is_free_of_promise(VoteJustification { is_transfer, dead_leader_term: ended })
                    .then(|| self.win(seat))?;
            }
            Message::Transfer { term, .. } => {
                (now >= member.quarantined_until).then(|| member.promise.release(term))?
            }
        }
        Some(())
    }

    /// Models `raft/takeover.rs`.
    fn take_over(&mut self, bounds: &Bounds, seat: Seat) -> Option<()> {
        let term = self.members[seat].term;
        SEATS
            .into_iter()
            .find(|from| self.network.contains(&Message::Transfer { from: *from, to: seat, term }))?;
        self.campaign(bounds, seat, true)
    }

    /// Adopts the next higher term of another member. A leader steps down, but its gate is not told.
    fn learn_term(&mut self, seat: Seat) -> Option<()> {
        let own = self.members[seat].term;
        let term = self.members.iter().map(|member| member.term).filter(|term| *term > own).min()?;
        (self.members[seat].term, self.members[seat].role) = (term, Role::Follower);
        Some(())
    }

    /// Models `raft/network.rs`. The model has no pre-votes or timeouts, so a member campaigns whenever it may.
    fn campaign(&mut self, bounds: &Bounds, seat: Seat, is_transfer: bool) -> Option<()> {
        let (now, member) = (bounds.fast(self.tick), &mut self.members[seat]);
        let may_campaign = member.voter(now).may_campaign(is_transfer);
        if !may_campaign || member.role == Role::Leader || member.term.0 == bounds.terms {
            return None;
        }
        let term = Term(member.term.0 + 1);
        (member.term, member.role) = (term, Role::Candidate { is_transfer });
        member.promise.record_vote(term);
        self.network.insert(Message::VoteRequest {
            from: seat,
            term,
            ended: member.promise.dead_leader_term(now),
            is_transfer,
        });
        Some(())
    }

    /// The gate keeps the permit of an earlier term until the engine has a new one.
    fn win(&mut self, seat: Seat) {
        let member = &mut self.members[seat];
        let (term, lease) = (member.term, Lease::begin(member.term, Time::default()));
        member.reign = Some(Reign { term, lease, is_transferred: false });
        member.role = Role::Leader;
        member.led.insert(term);
    }

    /// The claim is committed once another member has acknowledged the leader.
    fn apply_claim(&mut self, bounds: &Bounds, seat: Seat) -> Option<()> {
        let reign = self.members[seat].reign.as_ref()?;
        SEATS.into_iter().find_map(|voter| reign.lease.last_acknowledged(id(voter)))?;
        self.committed.insert(epoch_of(reign.term));
        self.publish_permit(bounds, seat, false)
    }

    /// Models `Engine::permit`. Unlike the engine, the model asks for a permit in every stage, so only
    /// `LocalLeader::may_own` can refuse one.
    fn publish_permit(&mut self, bounds: &Bounds, seat: Seat, is_handing_over: bool) -> Option<()> {
        let member = &mut self.members[seat];
        let Reign { term, ref lease, is_transferred } = *member.reign.as_ref()?;
        let mut own_claims = member.led.iter().map(|term| (*term, epoch_of(*term)));
        let leader = LocalLeader {
            now: bounds.slow(self.tick),
            term,
            own_claim: own_claims.rfind(|(_, epoch)| self.committed.contains(epoch)),
            lease_end: deadline(lease, seat),
            margin: TIMING.margin(),
            is_handing_over,
            has_triggered_transfer: is_transferred,
        };
        let epoch = epoch_of(term);
        member.permit =
            leader.permit_deadline(epoch).map(|deadline| Permit::for_tests(term, epoch, deadline));
        Some(())
    }

    /// Models `engine/decide/lead/handover.rs`.
    fn transfer(&mut self, bounds: &Bounds, from: Seat, to: Seat) -> Option<()> {
        let member = &mut self.members[from];
        if member.role != Role::Leader || self.transfers >= bounds.transfers {
            return None;
        }
        let reign = member.reign.as_mut()?;
        self.network.insert(Message::Transfer { from, to, term: reign.term });
        self.transfers += 1;
        // The engine closes the gate when the handover begins, and marks the term as spent only when it triggers the
        // transfer.
        self.publish_permit(bounds, from, true)?;
        self.members[from].reign.as_mut()?.is_transferred = true;
        Some(())
    }

    /// Models `raft/quarantine.rs`. Only the term survives a restart.
    fn restart(&mut self, bounds: &Bounds, seat: Seat) -> Option<()> {
        self.crashes = Some(self.crashes + 1).filter(|crashes| *crashes <= bounds.crashes)?;
        let (term, quarantined_until) =
            (self.members[seat].term, bounds.fast(self.tick) + TIMING.quarantine());
        let crashed = std::mem::replace(
            &mut self.members[seat],
            Member { term, quarantined_until, ..Member::default() },
        );
        self.dead.extend(crashed.led);
        Some(())
    }

    /// Models `raft/lifeline.rs`.
    fn see_end(&mut self, bounds: &Bounds, seat: Seat) -> Option<()> {
        let (now, member) = (bounds.fast(self.tick), &mut self.members[seat]);
        self.mistaken.extend((!self.dead.contains(&member.term)).then_some(seat));
        let may_see = self.mistaken.len() <= bounds.false_ends && now >= member.quarantined_until;
        (may_see && member.promise.record_leader_death(member.term, now)).then_some(())
    }
}
