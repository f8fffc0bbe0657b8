//! Decides when this member cannot tell where a route leads. `status` then says `unknown` instead of judging the wrong
//! host. One member's false verdict would be enough to raise the alert for an outage.

use crate::decide::swaps::record::SwapProgress;
use crate::decide::{Engine, OwnershipStage, RaftRole};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, RouteKey};

impl Engine {
    /// Returns true if the other members may have moved the routes without this member's knowledge.
    pub fn may_have_missed_a_move(&self, has_quorum: bool) -> bool {
        if (has_quorum && self.raft.role == RaftRole::Leader) || mutant::on(Mutant::MissedMove) {
            return false;
        }
        if has_quorum || self.is_majority(|name| self.is_reachable(name)) {
            // Every move is in the log of a majority. Leave the verdict to a member that has applied more of that log.
            self.peers.values().any(|peer| peer.is_reachable && peer.applied > self.applied)
        } else {
            // A majority may be at work beyond a partition, and only EC2 would show its moves.
            !self.can_read_routes()
        }
    }

    /// Returns true if our latest read may show `route` as it was before a swap that EC2 has accepted. A follower does
    /// not see the swaps, so it presumes one after each move in the ledger.
    pub fn may_read_lag(&self, route: &RouteKey) -> bool {
        if let OwnershipStage::Owning(owning) = &self.stage {
            return owning.swaps().record(route).is_weakly_contradicted();
        }
        self.raft.role != RaftRole::Leader && self.routes.may_lag_behind_move(route)
    }

    /// Returns true if this member is the owner, and EC2 has accepted every swap that `route` has needed.
    pub fn is_swap_accepted(&self, route: &RouteKey) -> bool {
        let OwnershipStage::Owning(owning) = &self.stage else { return false };
        owning.swaps().record(route).progress() != Some(SwapProgress::NotAccepted)
    }

    /// Returns true if a member with better knowledge reports that `route` does not lead to `presumed`. The owner knows
    /// better, because it reads the routes most often. If we cannot read them, every other member does.
    pub fn is_route_disputed(&self, route: &RouteKey, presumed: &Name) -> bool {
        let knows_better = |name: &Name| self.ledger.owner() == Some(name) || !self.can_read_routes();
        let reports = self.peers.iter().filter(|(name, report)| report.is_reachable && knows_better(name));
        let mut targets = reports.filter_map(|(_, report)| report.wrong_routes.get(route));
        targets.any(|eni| eni.as_ref() != self.interface_of(presumed))
    }

    /// Returns false if the latest read has failed, and always on a witness, which stops reading once it has joined.
    fn can_read_routes(&self) -> bool {
        self.observed().is_some() && self.read_error().is_none() && !self.is_witness(&self.settings.me)
    }
}
