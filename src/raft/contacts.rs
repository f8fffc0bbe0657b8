//! Tracks when this member last heard from a leader, campaigned and received acknowledgements. Also tracks when it may
//! next send an append or request votes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use vipd_engine::decide::{Elections, RaftView, Role};
use vipd_model::{Incarnation, Term, Time};
use vipd_runtime as runtime;
use vipd_runtime::clock;

/// Times are nanoseconds on `clock::now`.
pub(super) struct Contacts {
    /// When this process began to track its contacts.
    started: Time,
    /// When this member last accepted an append from a leader; 0 if it never has.
    heard: AtomicU64,
    /// The incarnation that sent that append.
    heard_from: AtomicU64,
    /// When the newest campaign began; 0 if there was none.
    campaigned: AtomicU64,
    /// When this member's current leadership began; `u64::MAX` if it does not lead.
    led_since: AtomicU64,
    /// When each incarnation last acknowledged an append.
    answers: Mutex<BTreeMap<Incarnation, Time>>,
    elections: Mutex<Elections>,
    /// True while the engine waits for the owner's restart.
    holds_elections: AtomicBool,
    /// The latest term in which the leader asked this member to take over the leadership.
    asked_in: AtomicU64,
    /// A term and a deadline. Until the deadline, this member sends no appends in that term.
    silence: Mutex<(Term, Time)>,
}

impl Contacts {
    pub(super) fn new(election_min: Duration) -> Self {
        Self {
            started: clock::now(),
            heard: AtomicU64::new(0),
            heard_from: AtomicU64::new(0),
            campaigned: AtomicU64::new(0),
            led_since: AtomicU64::new(u64::MAX),
            answers: Mutex::default(),
            elections: Mutex::new(Elections::new(election_min)),
            holds_elections: AtomicBool::new(false),
            asked_in: AtomicU64::new(0),
            silence: Mutex::default(),
        }
    }

    pub(super) fn started(&self) -> Time {
        self.started
    }

    pub(super) fn note_vote_saved(&self, term: Term) {
        self.elections.lock().on_vote_saved(term, clock::now(), runtime::random_u64());
    }

    pub(super) fn note_transfer(&self, targets_sync: Duration) {
        self.elections.lock().on_transfer(clock::now(), targets_sync);
    }

    /// Records that the leader of `term` has asked this member to take over. Returns false if the request is a repeat.
    pub(super) fn note_asked_to_lead(&self, term: Term) -> bool {
        self.asked_in.fetch_max(term.0, Ordering::Relaxed) < term.0
    }

    pub(super) fn may_ask_for_election(&self, voters_sync: Duration) -> bool {
        !self.holds_elections.load(Ordering::Relaxed)
            && self.elections.lock().may_ask(clock::now(), voters_sync)
    }

    pub(super) fn hold_elections(&self, holds: bool) {
        self.holds_elections.store(holds, Ordering::Relaxed);
    }

    pub(super) fn fall_silent(&self, term: Term, until: Time) {
        *self.silence.lock() = (term, until);
    }

    pub(super) fn is_silent_in(&self, term: Term) -> bool {
        let (silent_term, until) = *self.silence.lock();
        term == silent_term && clock::now() < until
    }

    pub(super) fn note_heard(&self, leader: Incarnation) {
        self.heard_from.store(leader.0, Ordering::Relaxed);
        self.elections.lock().on_leader_known();
        self.heard.store(clock::now().as_nanos(), Ordering::Relaxed);
    }

    pub(super) fn last_leader(&self) -> Incarnation {
        Incarnation(self.heard_from.load(Ordering::Relaxed))
    }

    pub(super) fn last_heard(&self) -> Time {
        Time::from_nanos(self.heard.load(Ordering::Relaxed))
    }

    /// Records the start time of a campaign, which is normally the time of the latest pre-vote. A leadership transfer
    /// skips the pre-vote, so in that case the first vote request marks the start.
    pub(super) fn note_campaign(&self, pre_vote: bool) {
        let begun = self.campaigned.load(Ordering::Relaxed) > self.heard.load(Ordering::Relaxed);
        if pre_vote || !begun {
            self.campaigned.store(clock::now().as_nanos(), Ordering::Relaxed);
        }
    }

    pub(super) fn last_campaign(&self) -> Option<Time> {
        Some(self.campaigned.load(Ordering::Relaxed)).filter(|at| *at > 0).map(Time::from_nanos)
    }

    /// The time at which this member became the leader, or a time in the far future if it is not the leader.
    pub(super) fn led_since(&self) -> Time {
        Time::from_nanos(self.led_since.load(Ordering::Relaxed))
    }

    pub(super) fn leads(&self) -> bool {
        self.led_since.load(Ordering::Relaxed) != u64::MAX
    }

    pub(super) fn note_role(&self, before: &RaftView, view: &RaftView) {
        let led = |v: &RaftView| v.role == Role::Leader;
        if !led(view) {
            self.led_since.store(u64::MAX, Ordering::Relaxed);
        } else if !led(before) || before.term != view.term {
            self.elections.lock().on_leader_known();
            self.led_since.store(clock::now().as_nanos(), Ordering::Relaxed);
        }
    }

    pub(super) fn note_answer(&self, of: Incarnation) {
        self.answers.lock().insert(of, clock::now());
    }

    pub(super) fn last_answer(&self, of: Incarnation) -> Option<Time> {
        self.answers.lock().get(&of).copied()
    }

    pub(super) fn forget_answer(&self, of: Incarnation) {
        self.answers.lock().remove(&of);
    }
}
