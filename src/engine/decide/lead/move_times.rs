//! Records when each phase of a move finished, so that the durations can be reported.

use crate::ledger::{MoveKind, MovePhaseDurations};
use vipd_model::Time;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MoveTimestamps {
    /// When we last heard from the previous leader.
    leader_heard_at: Option<Time>,
    /// When this member began to campaign.
    campaigned_at: Option<Time>,
    /// When this member was elected.
    elected_at: Time,
    pub(crate) claimed_at: Time,
    pub(crate) address_added_at: Option<Time>,
    pub(crate) routed_at: Option<Time>,
    pub(crate) verified_at: Option<Time>,
}

impl MoveTimestamps {
    pub(crate) fn begin(
        leader_heard_at: Option<Time>,
        campaigned_at: Option<Time>,
        elected_at: Time,
    ) -> Self {
        // Ignore a campaign that belongs to another election. The winning campaign must have started between our last
        // contact with the previous leader and our election.
        let campaigned_at =
            campaigned_at.filter(|c| leader_heard_at.is_none_or(|l| *c >= l) && *c <= elected_at);
        Self { leader_heard_at, campaigned_at, elected_at, ..Self::default() }
    }

    /// Returns the duration of each phase, and the total. Each phase starts when the previous one ends. A switchover
    /// has no detection phase.
    pub(crate) fn phases(&self, kind: MoveKind) -> (MovePhaseDurations, u64) {
        let us = |from: Time, to: Time| u64::try_from(to.since(from).as_micros()).unwrap_or(u64::MAX);
        let lost = self.leader_heard_at.unwrap_or(self.elected_at);
        let planned = kind == MoveKind::Switchover;
        let campaign = if planned { lost } else { self.campaigned_at.unwrap_or(self.elected_at) };
        let address = self.address_added_at.unwrap_or(self.claimed_at).max(self.claimed_at);
        let routed = self.routed_at.map(|r| r.max(address));
        let phases = MovePhaseDurations {
            detect: (!planned && self.leader_heard_at.is_some()).then(|| us(lost, campaign)),
            elect: Some(us(campaign, self.elected_at)),
            claim: Some(us(self.elected_at, self.claimed_at)),
            address: self.address_added_at.map(|_| us(self.claimed_at, address)),
            route: routed.map(|r| us(address, r)),
            verify: self.verified_at.map(|v| us(routed.unwrap_or(address), v)),
        };
        let MovePhaseDurations { detect, elect, claim, address, route, verify } = phases;
        (phases, [detect, elect, claim, address, route, verify].into_iter().flatten().sum())
    }
}
