//! Tracks when this member last heard from a leader, campaigned and received acknowledgements. Also tracks when it may
//! next send an append or request votes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use vipd_engine::decide::{ElectionBackoff, RaftRole, RaftView};
use vipd_model::{Incarnation, Term, Time};
use vipd_runtime as runtime;
use vipd_runtime::clock;

/// Times are nanoseconds on `clock::now`.
pub(super) struct RaftContactTimes {
    /// When this process began to track its contacts.
    started_at: Time,
    /// When this member last accepted an append from a leader; 0 if it never has.
    last_append_at: AtomicU64,
    /// The incarnation that sent that append.
    last_leader: AtomicU64,
    /// When the newest campaign began; 0 if there was none.
    campaigned_at: AtomicU64,
    /// When this member's current leadership began; `u64::MAX` if it does not lead.
    leader_since: AtomicU64,
    /// When each incarnation last acknowledged an append.
    acknowledged_at: Mutex<BTreeMap<Incarnation, Time>>,
    election_backoff: Mutex<ElectionBackoff>,
    /// True while the engine waits for the owner's restart.
    holds_elections: AtomicBool,
    /// The latest term in which the leader asked this member to take over the leadership.
    takeover_term: AtomicU64,
    /// A term and a deadline. Until the deadline, this member sends no appends in that term.
    heartbeat_pause: Mutex<(Term, Time)>,
}

impl RaftContactTimes {
    pub(super) fn new(election_min: Duration) -> Self {
        Self {
            started_at: clock::now(),
            last_append_at: AtomicU64::new(0),
            last_leader: AtomicU64::new(0),
            campaigned_at: AtomicU64::new(0),
            leader_since: AtomicU64::new(u64::MAX),
            acknowledged_at: Mutex::default(),
            election_backoff: Mutex::new(ElectionBackoff::new(election_min)),
            holds_elections: AtomicBool::new(false),
            takeover_term: AtomicU64::new(0),
            heartbeat_pause: Mutex::default(),
        }
    }

    pub(super) fn started_at(&self) -> Time {
        self.started_at
    }

    pub(super) fn note_vote_saved(&self, term: Term) {
        self.election_backoff.lock().on_vote_saved(term, clock::now(), runtime::random_u64());
    }

    pub(super) fn note_transfer(&self, targets_sync: Duration) {
        self.election_backoff.lock().on_transfer(clock::now(), targets_sync);
    }

    /// Records that the leader of `term` has asked this member to take over. Returns false if the request is a repeat.
    pub(super) fn note_takeover_request(&self, term: Term) -> bool {
        self.takeover_term.fetch_max(term.0, Ordering::Relaxed) < term.0
    }

    pub(super) fn may_start_election(&self, voters_sync: Duration) -> bool {
        !self.holds_elections.load(Ordering::Relaxed)
            && self.election_backoff.lock().may_request_vote(clock::now(), voters_sync)
    }

    pub(super) fn hold_elections(&self, holds: bool) {
        self.holds_elections.store(holds, Ordering::Relaxed);
    }

    pub(super) fn pause_heartbeats(&self, term: Term, until: Time) {
        *self.heartbeat_pause.lock() = (term, until);
    }

    pub(super) fn are_heartbeats_paused(&self, term: Term) -> bool {
        let (silent_term, until) = *self.heartbeat_pause.lock();
        term == silent_term && clock::now() < until
    }

    pub(super) fn note_append(&self, leader: Incarnation) {
        self.last_leader.store(leader.0, Ordering::Relaxed);
        self.election_backoff.lock().on_leader_known();
        self.last_append_at.store(clock::now().as_nanos(), Ordering::Relaxed);
    }

    pub(super) fn last_leader(&self) -> Incarnation {
        Incarnation(self.last_leader.load(Ordering::Relaxed))
    }

    pub(super) fn last_append_at(&self) -> Time {
        Time::from_nanos(self.last_append_at.load(Ordering::Relaxed))
    }

    /// Records the start time of a campaign, which is normally the time of the latest pre-vote. A leadership transfer
    /// skips the pre-vote, so in that case the first vote request marks the start.
    pub(super) fn note_campaign(&self, pre_vote: bool) {
        let begun = self.campaigned_at.load(Ordering::Relaxed) > self.last_append_at.load(Ordering::Relaxed);
        if pre_vote || !begun {
            self.campaigned_at.store(clock::now().as_nanos(), Ordering::Relaxed);
        }
    }

    pub(super) fn campaigned_at(&self) -> Option<Time> {
        Some(self.campaigned_at.load(Ordering::Relaxed)).filter(|at| *at > 0).map(Time::from_nanos)
    }

    /// The time at which this member became the leader, or a time in the far future if it is not the leader.
    pub(super) fn leader_since(&self) -> Time {
        Time::from_nanos(self.leader_since.load(Ordering::Relaxed))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.leader_since.load(Ordering::Relaxed) != u64::MAX
    }

    pub(super) fn note_role(&self, before: &RaftView, view: &RaftView) {
        let led = |v: &RaftView| v.role == RaftRole::Leader;
        if !led(view) {
            self.leader_since.store(u64::MAX, Ordering::Relaxed);
        } else if !led(before) || before.term != view.term {
            self.election_backoff.lock().on_leader_known();
            self.leader_since.store(clock::now().as_nanos(), Ordering::Relaxed);
        }
    }

    pub(super) fn note_acknowledgement(&self, of: Incarnation) {
        self.acknowledged_at.lock().insert(of, clock::now());
    }

    pub(super) fn last_acknowledged_at(&self, of: Incarnation) -> Option<Time> {
        self.acknowledged_at.lock().get(&of).copied()
    }

    pub(super) fn forget_acknowledgement(&self, of: Incarnation) {
        self.acknowledged_at.lock().remove(&of);
    }
}
