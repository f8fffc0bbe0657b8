//! The conditions for a vote and for a campaign (FENCING.md, section 2). The Raft adapter and the fence's model both call them.

use super::permit::Permit;
use super::promise::Promise;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Term, Time};

/// The local member, at the moment at which it votes or campaigns.
pub struct Voter<'a> {
    pub now: Time,
    pub promise: &'a Promise,
    pub quarantined_until: Time,
    /// The permit that is open at the gate.
    pub permit: Option<Permit>,
}

/// What the other side of an election says, in its request for a vote or in its response.
#[derive(Clone, Copy, Debug)]
pub struct Ballot {
    /// True if the leader has asked the candidate to take over.
    pub is_transfer: bool,
    /// The term of the leader that the other member has seen exit, or zero.
    pub ended: Term,
}

/// Why a member votes for nobody.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Abstention {
    /// The member may have made a promise that it has forgotten (hole 2).
    Quarantine,
    /// The member's own lease counts on it. A leader closes its permit before a transfer, so it can still vote for the target.
    Leading,
}

impl Voter<'_> {
    /// Checks that the member may vote at all. A vote for a particular candidate also needs [`Self::is_free`].
    pub fn may_vote(&self) -> Result<(), Abstention> {
        let leads = self.permit.is_some_and(|permit| self.now < permit.deadline());
        if self.is_quarantined() && !mutant::on(Mutant::QuarantineVote) {
            Err(Abstention::Quarantine)
        } else if leads && !mutant::on(Mutant::VoteWhileLeading) {
            Err(Abstention::Leading)
        } else {
            Ok(())
        }
    }

    /// Returns true if no promise keeps the member from granting this vote, or from counting it as the candidate. A
    /// transfer has released the promises.
    pub fn is_free(&self, ballot: Ballot) -> bool {
        ballot.is_transfer || self.promise.may_vote(self.now, ballot.ended)
    }

    /// Returns true if the member may ask for votes. It votes for itself then, so the same limits apply.
    pub fn may_campaign(&self, is_transfer: bool) -> bool {
        let must_wait = self.is_quarantined() && !mutant::on(Mutant::QuarantineCampaign);
        !must_wait && (is_transfer || self.promise.may_ask(self.now))
    }

    fn is_quarantined(&self) -> bool {
        self.now < self.quarantined_until
    }
}
