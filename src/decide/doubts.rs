//! Decides when this member cannot tell where a route leads. `status` then says `unknown` instead of judging the wrong
//! host. One member's false verdict would be enough to raise the alert for an outage.

use super::{Engine, Role, Stage};
use crate::model::{Name, RouteKey};
use crate::mutant::{self, Mutant};

impl Engine {
    /// Returns true if the other members may have moved the routes without this member's knowledge.
    pub fn may_have_missed_a_move(&self, has_quorum: bool) -> bool {
        if (has_quorum && self.raft.role == Role::Leader) || mutant::on(Mutant::MissedMove) {
            return false;
        }
        if has_quorum || self.is_majority(|name| self.is_reachable(name)) {
            // Every move is in the log of a majority. Leave the verdict to a member that has applied more of that log.
            self.peers.values().any(|peer| peer.reachable && peer.applied > self.applied)
        } else {
            // A majority may be at work beyond a partition, and only EC2 would show its moves.
            self.observed().is_none() || self.read_error().is_some()
        }
    }

    /// Returns true if our latest read may show `route` as it was before a swap that EC2 has accepted. A follower knows of
    /// such a swap from the ledger.
    pub fn may_read_lag(&self, route: &RouteKey) -> bool {
        if let Stage::Owning(owning) = &self.stage {
            return owning.swaps().record(route).is_weakly_contradicted();
        }
        let is_confirmed =
            self.ledger.is_in_sync() && !self.ledger.assignment.unconfirmed.contains_key(&route.resource());
        self.raft.role != Role::Leader && is_confirmed && self.routes.may_lag_behind_move(route)
    }

    /// Returns true if the owner reports that `route` is wrong, and does not lead to `presumed`. The owner reads the
    /// routes more often than a follower does, and a witness never reads them.
    pub fn does_owner_dispute(&self, route: &RouteKey, presumed: &Name) -> bool {
        let report =
            self.ledger.owner().and_then(|owner| self.peers.get(owner)).filter(|report| report.reachable);
        let shown = report.and_then(|report| report.wrong_routes.get(route));
        shown.is_some_and(|eni| eni.as_ref() != self.interface_of(presumed))
    }
}
