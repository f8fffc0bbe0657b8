//! The state of the relay, as the local relay task and the other members report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::timing::{FIRST_PROBE_TIMEOUT, PROBE_LATE, PROBE_MISSES, PROBE_TIMEOUT};
use vipd_model::{Name, Time};

/// The latest observations of the local relay task.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayView {
    /// Whether the first attempt to set up the relay has finished, successfully or not.
    pub has_started: bool,
    /// Why this member cannot take part in the relay; `None` if it can.
    pub problem: Option<String>,
    /// The latest count of this host's VIP connections: the time at which counting began, and the number found.
    pub connections: Option<(Time, usize)>,
    /// How many connections the relay has reset since vipd started. No decision depends on it.
    pub reset_total: usize,
    pub tunnel_probes: BTreeMap<Name, TunnelProbeResult>,
    /// When a client's packet last entered at this host.
    pub last_packet_at: Option<Time>,
    /// Whether a client's packet has arrived at this host within the last few seconds.
    pub has_traffic: bool,
    /// True if this host forwards new connections, but their handshakes do not complete. See [`ProbedHostState`].
    pub is_stalled: bool,
}

/// The results of probing one member through the tunnel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TunnelProbeResult {
    /// When the newest probe was sent.
    pub sent_at: Time,
    /// When the latest response arrived. Until the member responds, this is the time of the first probe.
    pub heard_at: Time,
    /// The host state in the latest response.
    pub state: Option<ProbedHostState>,
    /// How many probes have been sent since the latest response.
    pub misses: u32,
}

/// The state of a member's host, as its kernel reports it in response to a probe.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ProbedHostState {
    pub has_address: bool,
    /// Client packets have arrived at the host within the last few seconds.
    pub has_traffic: bool,
    /// The host has been forwarding new connections, but the most recent ones have all failed to complete their
    /// handshakes.
    pub is_stalled: bool,
}

/// The relay state that a member reports to the other members.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayReport {
    /// Why the member cannot take part in the relay; `None` if it can.
    pub problem: Option<String>,
    /// How many connections the member still serves as a former owner.
    pub open_connections: u64,
    /// The peers that do not answer the member's probes.
    pub unreached: BTreeSet<Name>,
    /// Whether the member has just counted its connections and found none.
    pub is_idle: bool,
}

impl RelayView {
    /// Whether packets are known to get through the tunnel to `name` and back.
    pub(super) fn answers(&self, name: &Name) -> bool {
        self.state_of(name).is_some()
    }

    /// Returns true if some member has never answered a probe but has not timed out yet. It may still be starting.
    pub fn expects_first_answer(&self) -> bool {
        self.tunnel_probes.values().any(|probed| probed.state.is_none() && !probed.is_silent())
    }

    /// Returns true if no other member answered its latest probe, which suggests that this host is cut off. Always
    /// false if there is only one other member, because either side could then be at fault.
    pub(super) fn is_isolated(&self) -> bool {
        self.tunnel_probes.len() > 1 && self.tunnel_probes.keys().all(|name| self.is_late(name))
    }

    /// Like `is_isolated`, but for more than one round of probes, which a slow network does not explain.
    pub(super) fn stays_isolated(&self) -> bool {
        self.is_isolated() && self.tunnel_probes.values().all(|probed| probed.misses > 1)
    }

    /// Whether `name` has not answered the newest probe yet.
    fn is_late(&self, name: &Name) -> bool {
        self.tunnel_probes.get(name).is_some_and(|probed| probed.silence() >= PROBE_LATE)
    }

    /// Returns true if `name` has not answered the latest probe, although another member has. The comparison with
    /// another member is needed because on a slow network every response is late.
    pub(super) fn may_be_lost(&self, name: &Name) -> bool {
        let Some(probed) = self.tunnel_probes.get(name) else { return false };
        self.is_late(name)
            && self.tunnel_probes.values().any(|other| other.heard_at >= probed.heard_at + PROBE_LATE)
    }

    /// The state of `name`'s host; `None` unless the host answers probes.
    pub(in crate::decide) fn state_of(&self, name: &Name) -> Option<ProbedHostState> {
        self.tunnel_probes.get(name).filter(|probed| !probed.is_silent())?.state
    }
}

impl TunnelProbeResult {
    /// Records that a probe was sent at time `sent_at`, and returns the updated results. `before` holds the previous
    /// results. `answer` is the latest response that the kernel has received, with its arrival time.
    pub fn after_probe(before: Option<Self>, sent_at: Time, answer: Option<(Time, ProbedHostState)>) -> Self {
        let before = before.unwrap_or(Self { sent_at, heard_at: sent_at, state: None, misses: 0 });
        let (heard_at, state) =
            answer.map_or((before.heard_at, before.state), |(at, state)| (at, Some(state)));
        let is_missed = |probe: Time| state.is_none() || probe.since(heard_at) >= PROBE_LATE;
        let earlier_misses = if is_missed(before.sent_at) { before.misses } else { 0 };
        Self { sent_at, heard_at, state, misses: earlier_misses.saturating_add(is_missed(sent_at).into()) }
    }

    pub(in crate::decide) fn silence(&self) -> Duration {
        self.sent_at.since(self.heard_at)
    }

    /// Returns true if the probes have timed out, which means that the member's host is gone or UDP is blocked. At
    /// least `PROBE_MISSES` probes must have gone unanswered. Elapsed time alone is not enough, because the local vipd
    /// may have stalled and sent no probes.
    pub(in crate::decide) fn is_silent(&self) -> bool {
        let timeout = if self.state.is_some() { PROBE_TIMEOUT } else { FIRST_PROBE_TIMEOUT };
        self.silence() >= timeout && self.misses >= PROBE_MISSES
    }
}

impl ProbedHostState {
    /// Merges the IPv4 and IPv6 responses. A flag is set if either response sets it.
    pub fn merge(self, other: Self) -> Self {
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
    fn silence_needs_three_missed_probes() {
        let at = |seconds: u64| Time::from_millis(seconds * 1000);
        let answered = TunnelProbeResult::after_probe(None, at(1), Some((at(1), ProbedHostState::default())));
        for (missed, is_silent) in
            [(&[2, 3][..], false), (&[2, 3, 4], true), (&[9, 10], false), (&[9, 10, 11], true)]
        {
            let probed = missed.iter().fold(answered, |before, asked| {
                TunnelProbeResult::after_probe(Some(before), at(*asked), None)
            });
            assert_eq!(probed.is_silent(), is_silent, "{missed:?}");
        }
    }
}
