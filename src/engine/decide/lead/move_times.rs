//! Records when each phase of a move finished, so that the durations can be reported.

use crate::ledger::{Kind, Phases};
use vipd_model::Time;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MoveTimes {
    /// When we last heard from the previous leader.
    lost: Option<Time>,
    /// When this member began to campaign.
    campaign: Option<Time>,
    /// When this member was elected.
    led: Time,
    pub(crate) claimed: Time,
    pub(crate) address: Option<Time>,
    pub(crate) routed: Option<Time>,
    pub(crate) verified: Option<Time>,
}

impl MoveTimes {
    pub(crate) fn begin(lost: Option<Time>, campaign: Option<Time>, led: Time) -> Self {
        // Ignore a campaign that belongs to another election. The winning campaign must have started between our last
        // contact with the previous leader and our election.
        let campaign = campaign.filter(|c| lost.is_none_or(|l| *c >= l) && *c <= led);
        Self { lost, campaign, led, ..Self::default() }
    }

    /// Returns the duration of each phase, and the total. Each phase starts when the previous one ends. A switchover
    /// has no detection phase.
    pub(crate) fn phases(&self, kind: Kind) -> (Phases, u64) {
        let us = |from: Time, to: Time| u64::try_from(to.since(from).as_micros()).unwrap_or(u64::MAX);
        let lost = self.lost.unwrap_or(self.led);
        let planned = kind == Kind::Switchover;
        let campaign = if planned { lost } else { self.campaign.unwrap_or(self.led) };
        let address = self.address.unwrap_or(self.claimed).max(self.claimed);
        let routed = self.routed.map(|r| r.max(address));
        let phases = Phases {
            detect: (!planned && self.lost.is_some()).then(|| us(lost, campaign)),
            elect: Some(us(campaign, self.led)),
            claim: Some(us(self.led, self.claimed)),
            address: self.address.map(|_| us(self.claimed, address)),
            route: routed.map(|r| us(address, r)),
            verify: self.verified.map(|v| us(routed.unwrap_or(address), v)),
        };
        let Phases { detect, elect, claim, address, route, verify } = phases;
        (phases, [detect, elect, claim, address, route, verify].into_iter().flatten().sum())
    }
}
