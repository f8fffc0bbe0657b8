//! The state of the relay, as the local relay task and the other members report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::timing::{FIRST_PROBE_TIMEOUT, PROBE_LATE, PROBE_MISSES, PROBE_TIMEOUT};
use crate::model::{Name, Time};

/// What the relay's task has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayView {
    /// Whether the first attempt to set the relay up has ended.
    pub has_started: bool,
    /// Why this member cannot take part; `None` if it can.
    pub problem: Option<String>,
    /// When the newest count of this host's connections to the VIPs began, and its result.
    pub connections: Option<(Time, usize)>,
    pub probed: BTreeMap<Name, Probed>,
    /// When a client's packet last entered at this host.
    pub entered: Option<Time>,
    /// Whether that was within the last few seconds.
    pub has_traffic: bool,
    /// As in [`HostState`], for this host.
    pub is_stalled: bool,
}

/// What the probes of one member have shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Probed {
    /// When the newest probe was sent.
    pub asked: Time,
    /// When the newest answer arrived. Without any answer, when the first probe was sent.
    pub heard: Time,
    /// What the newest answer says.
    pub state: Option<HostState>,
    /// How many probes have been sent since that answer.
    pub misses: u32,
}

/// What a member's kernel says of its host.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HostState {
    pub has_address: bool,
    /// Clients' packets have entered there within the last few seconds.
    pub has_traffic: bool,
    /// The host has forwarded new connections, and none of the latest has completed its handshake.
    pub is_stalled: bool,
}

/// What a member reports of its part in the relay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayReport {
    /// Why it cannot take part; `None` if it can.
    pub problem: Option<String>,
    /// How many connections it still serves as a former owner.
    pub open: u64,
    /// Whether its version forwards new connections.
    pub forwards: bool,
    /// The members that do not answer its probes.
    pub unreached: BTreeSet<Name>,
    /// Whether it has just counted its connections, and has none.
    pub is_idle: bool,
}

impl RelayView {
    /// Whether packets are known to get through the tunnel to `name` and back.
    pub(super) fn answers(&self, name: &Name) -> bool {
        self.state_of(name).is_some()
    }

    /// Whether a member has not answered yet, and may still be starting.
    pub fn expects_first_answer(&self) -> bool {
        self.probed.values().any(|probed| probed.state.is_none() && !probed.is_silent())
    }

    /// Whether the newest probes of all other members went unanswered, which suggests that this host is cut off. This
    /// takes at least two other members: with only one, either side may be at fault.
    pub(super) fn is_isolated(&self) -> bool {
        self.probed.len() > 1 && self.probed.keys().all(|name| self.is_late(name))
    }

    /// Whether `name` has not answered the newest probe yet.
    fn is_late(&self, name: &Name) -> bool {
        self.probed.get(name).is_some_and(|probed| probed.silence() >= PROBE_LATE)
    }

    /// Whether `name` has missed a probe that another member has answered. Being late is not enough, because on a slow
    /// network every answer is late.
    pub(super) fn may_be_lost(&self, name: &Name) -> bool {
        let Some(probed) = self.probed.get(name) else { return false };
        self.is_late(name) && self.probed.values().any(|other| other.heard >= probed.heard + PROBE_LATE)
    }

    /// The state of `name`'s host; `None` unless the host answers probes.
    pub(in crate::decide) fn state_of(&self, name: &Name) -> Option<HostState> {
        self.probed.get(name).filter(|probed| !probed.is_silent())?.state
    }
}

impl Probed {
    /// Adds the probe that was sent at `asked`. `answer` is the newest answer that the kernel has, and when it arrived.
    pub fn after(before: Option<Self>, asked: Time, answer: Option<(Time, HostState)>) -> Self {
        let before = before.unwrap_or(Self { asked, heard: asked, state: None, misses: 0 });
        let (heard, state) = answer.map_or((before.heard, before.state), |(at, state)| (at, Some(state)));
        let is_missed = |probe: Time| state.is_none() || probe.since(heard) >= PROBE_LATE;
        let earlier_misses = if is_missed(before.asked) { before.misses } else { 0 };
        Self { asked, heard, state, misses: earlier_misses.saturating_add(is_missed(asked).into()) }
    }

    pub(in crate::decide) fn silence(&self) -> Duration {
        self.asked.since(self.heard)
    }

    /// Whether the member's host is gone, or UDP is blocked on the path. Missed probes are counted as well as time,
    /// because the silence also grows while the local vipd stalls and sends no probes.
    pub(in crate::decide) fn is_silent(&self) -> bool {
        let timeout = if self.state.is_some() { PROBE_TIMEOUT } else { FIRST_PROBE_TIMEOUT };
        self.silence() >= timeout && self.misses >= PROBE_MISSES
    }
}

impl HostState {
    /// Joins the answers of both IP versions.
    pub fn or(self, other: Self) -> Self {
        Self {
            has_address: self.has_address || other.has_address,
            has_traffic: self.has_traffic || other.has_traffic,
            is_stalled: self.is_stalled || other.is_stalled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_silent_only_after_three_missed_probes() {
        let at = |seconds: u64| Time::from_millis(seconds * 1000);
        let answered = Probed::after(None, at(1), Some((at(1), HostState::default())));
        for (missed, is_silent) in
            [(&[2, 3][..], false), (&[2, 3, 4], true), (&[9, 10], false), (&[9, 10, 11], true)]
        {
            let probed =
                missed.iter().fold(answered, |before, asked| Probed::after(Some(before), at(*asked), None));
            assert_eq!(probed.is_silent(), is_silent, "{missed:?}");
        }
    }
}
