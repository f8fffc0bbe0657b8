//! The conditions for a vote and for a campaign (FENCING.md, section 2). The Raft adapter and the fence's model both call them.

use super::permit::Permit;
use super::promise::Promise;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Term, Time};

/// The local member, at the moment at which it votes or campaigns.
pub struct LocalVoter<'a> {
    pub now: Time,
    pub promise: &'a Promise,
    pub quarantined_until: Time,
    /// The permit that is open at the gate.
    pub permit: Option<Permit>,
}

/// What the other side of an election says, in its request for a vote or in its response.
#[derive(Clone, Copy, Debug)]
pub struct VoteJustification {
    /// True if the leader has asked the candidate to take over.
    pub is_transfer: bool,
    /// The term of the leader that the other member has seen exit, or zero.
    pub dead_leader_term: Term,
}

/// Why a member votes for nobody.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AbstentionReason {
    /// The member may have made a promise that it has forgotten (hole 2).
    Quarantine,
    /// The member's own lease counts on it. A leader closes its permit before a transfer, so it can still vote for the target.
    Leading,
}

impl LocalVoter<'_> {
    /// Checks that the member may vote at all. A vote for a particular candidate also needs [`Self::is_free_of_promise`].
    pub fn may_vote(&self) -> Result<(), AbstentionReason> {
        let leads = self.permit.is_some_and(|permit| self.now < permit.deadline());
        if self.is_quarantined() && !mutant::on(Mutant::QuarantineVote) {
            Err(AbstentionReason::Quarantine)
        } else if leads && !mutant::on(Mutant::VoteWhileLeading) {
            Err(AbstentionReason::Leading)
        } else {
            Ok(())
        }
    }

    /// Returns true if no promise keeps the member from granting this vote, or from counting it as the candidate. A
    /// transfer has released the promises.
    pub fn is_free_of_promise(&self, ballot: VoteJustification) -> bool {
        ballot.is_transfer || self.promise.may_vote(self.now, ballot.dead_leader_term)
    }

    /// Returns true if the member may ask for votes. It votes for itself then, so the same limits apply.
    pub fn may_campaign(&self, is_transfer: bool) -> bool {
        let must_wait = self.is_quarantined() && !mutant::on(Mutant::QuarantineCampaign);
        !must_wait && (is_transfer || self.promise.may_campaign(self.now))
    }

    fn is_quarantined(&self) -> bool {
        self.now < self.quarantined_until
    }
}
