//! The conditions for a permit (FENCING.md, F-a). The engine and the fence's model both call them.

use std::time::Duration;

use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Term, Time};

/// The local member, at the moment at which it wants to act as the owner.
pub struct LocalLeader {
    pub now: Time,
    pub term: Term,
    /// The newest claim in the ledger, if this member has made it.
    pub own_claim: Option<(Term, Epoch)>,
    pub lease_end: Option<Time>,
    pub margin: Duration,
    pub is_handing_over: bool,
    /// True if the member has triggered a transfer in `term`. That has released the promises on which its lease rests.
    pub has_triggered_transfer: bool,
}

impl LocalLeader {
    /// Returns the deadline of a permit for the claim `epoch`, or `None` if the leader may not have one.
    pub fn permit_deadline(&self, epoch: Epoch) -> Option<Time> {
        let has_claim = self.own_claim == Some((self.term, epoch)) || mutant::on(Mutant::NewestClaim);
        let has_given_up = if self.is_handing_over {
            !mutant::on(Mutant::ClosedBeforeTransfer)
        } else {
            self.has_triggered_transfer && !mutant::on(Mutant::SpentTerm)
        };
        self.lease_end.filter(|end| has_claim && !has_given_up && self.now + self.margin < *end)
    }
}
