//! The stage of a leader that has not yet claimed the VIP in its term. The leader either claims the VIP, or hands the
//! leadership to a better owner.

use super::move_times::MoveTimes;
use super::owning::Owning;
use super::proposal::Proposal;
use crate::decide::choice::place::elected::{Elected, Election};
use crate::decide::choice::place::passed_over::Pick;
use crate::decide::{Effect, Engine, Notice, Now, RaftView, Rationale, Stage};
use crate::ledger::{Claim, Command};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, Time};

#[derive(Debug)]
pub(crate) struct Claiming {
    move_times: MoveTimes,
    since: Time,
    /// The length of the log when this member was elected. Every entry committed before the election is at or below
    /// this index.
    log_end: u64,
    claim: Proposal,
    /// Whether `Notice::Claiming` was reported.
    reported_claiming: bool,
    /// Whether `Notice::NotClaiming` was reported.
    reported_not_claiming: bool,
    has_awaited_owner: bool,
}

impl Claiming {
    pub(crate) fn begin(now: Now, view: &RaftView) -> Self {
        Self {
            move_times: MoveTimes::begin(view.heard, view.campaigned, now.time),
            since: now.time,
            log_end: view.last_index,
            claim: Proposal::new(now.time),
            reported_claiming: false,
            reported_not_claiming: false,
            has_awaited_owner: false,
        }
    }

    /// Returns the earliest time at which the claim may be proposed or retried.
    pub(crate) fn claim_at(&self) -> Time {
        self.claim.not_before()
    }
}

impl Engine {
    pub(crate) fn claim_or_yield(
        &mut self,
        now: Now,
        mut claiming: Claiming,
        out: &mut Vec<Effect>,
    ) -> Stage {
        let me = &self.settings.me;
        let mine = |c: &&Claim| (c.member == *me && c.term == self.term()) || mutant::on(Mutant::OwnClaim);
        if let Some(claim) = self.ledger.claim.as_ref().filter(mine) {
            let claim = claim.clone();
            let passed_over = self.facts().passed_over_by(&claim);
            out.push(Effect::Report(Notice::Owning { term: claim.term, epoch: claim.epoch, passed_over }));
            self.moving = (!claim.done).then_some(claim.epoch);
            let owning = Owning::begin(now, &claim, claiming.move_times, self);
            self.routes.read_again(now.time);
            return self.own(now, Box::new(owning), out);
        }
        if !claiming.claim.is_due(now.time) {
            return Stage::Claiming(claiming);
        }
        let election = Election {
            at: claiming.since,
            has_applied_log: self.applied >= claiming.log_end,
            is_first_since_start: self.past_leaders.restores_owner(),
            gave_back: self.transfers.gave_back,
            may_claim: self.may_claim(),
            has_awaited_owner: claiming.has_awaited_owner,
        };
        match self.facts().as_new_leader(&election) {
            Elected::Wait => {}
            Elected::Decline { reason, to } => {
                let (to, passed_over) = match to {
                    Some(Pick { name, passed_over }) => (Some(name), passed_over),
                    None => (self.successor(), Vec::new()),
                };
                return self.yield_to(now, claiming, Rationale { reason, passed_over }, to, out);
            }
            Elected::AwaitOwner => {
                claiming.has_awaited_owner = true;
                if !std::mem::replace(&mut claiming.reported_not_claiming, true) {
                    let reason =
                        "the previous owner may still serve clients, and this member would serve them worse"
                            .to_owned();
                    out.push(Effect::Report(Notice::NotClaiming {
                        why: Rationale::without_choice(reason),
                        to: None,
                    }));
                }
            }
            Elected::Claim => {
                if !std::mem::replace(&mut claiming.reported_claiming, true) {
                    out.push(Effect::Report(Notice::Claiming { term: self.term() }));
                }
                let (member, routes) = (me.clone(), self.managed_routes());
                let claim = Command::Claim { member, term: self.term(), at: now.wall, routes };
                out.push(claiming.claim.propose(now.time, claim));
            }
        }
        Stage::Claiming(claiming)
    }

    fn yield_to(
        &mut self,
        now: Now,
        mut claiming: Claiming,
        why: Rationale,
        to: Option<Name>,
        out: &mut Vec<Effect>,
    ) -> Stage {
        if to.as_ref().is_some_and(|to| self.is_quarantined(to)) {
            // Wait until the target leaves its startup quarantine, because it would refuse a transfer now. Even a
            // refused transfer would prevent us from claiming the VIP in this term. The wait is bounded: the quarantine
            // lasts about one lease, and a member that falls silent is no longer chosen as the target.
            return Stage::Claiming(claiming);
        }
        let target = to.as_ref().and_then(|n| self.raft.incarnation_of(n));
        if target.is_some() || !claiming.reported_not_claiming {
            claiming.reported_not_claiming = true;
            out.push(Effect::Report(Notice::NotClaiming { why, to }));
        }
        match target {
            Some(id) => {
                self.trigger(id, out);
                self.transfers.gave_back = self.ledger.handover.as_ref().map(|handover| handover.term);
                // After a restart, this member gives way to the previous owner only once. If the leadership comes back
                // to this member, it may claim the VIP itself.
                self.past_leaders.stop_restoring();
                Stage::Transferred { since: now.time }
            }
            None => Stage::Claiming(claiming),
        }
    }

    /// Notifies the current stage that a proposal has failed. If an earlier stage proposed `command`, the current stage
    /// does not recognize it and ignores the failure.
    pub(crate) fn proposal_failed(&mut self, now: Now, command: &Command) {
        self.orders.proposal_failed(now.time, command);
        match &mut self.stage {
            Stage::Claiming(claiming) => claiming.claim.failed(now.time, command),
            Stage::Owning(owning) => owning.proposal_failed(now, command),
            Stage::HandingOver(handover) => handover.proposal_failed(now, command),
            Stage::Idle | Stage::Transferred { .. } => {}
        }
    }
}
