//! Decides which members may still hold open connections, for both routings.
//!
//! Leaving a member out resets its connections. But a lost host must be left out soon: a search offers a packet to one
//! member at a time, and a lost host never sends the packet back.

use super::{RelayInputs, RelayPlanner, TunnelProbeResult};
use crate::decide::PeerReport;
use crate::decide::timing::{CUT_OFF_GRACE, SILENCE_GRACE};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, Time};

impl RelayPlanner {
    /// Returns true if `name` may have open connections. A member keeps the VIP while it has connections, and its kernel
    /// reports the VIP in probe responses even if its vipd is not running.
    pub(super) fn may_hold_connections(&self, s: &RelayInputs<'_>, name: &Name) -> bool {
        let is_zonal = s.ledger.assignment.is_zonal;
        let former = if is_zonal { None } else { self.former_owners.get(name) };
        let is_within_limit = is_zonal || former.is_some_and(|former| s.now < former.until);
        if !is_within_limit || s.raft.member(name).is_none_or(|member| member.witness) {
            return false;
        }
        if name == s.me {
            return s.has_address;
        }
        if former.is_some() && mutant::on(Mutant::ForwardToTheDead) {
            return true;
        }
        let peer = s.peers.get(name);
        if peer.is_some_and(cannot_serve) {
            return false;
        }
        let Some(probed) = self.view.tunnel_probes.get(name) else { return true };
        // A response from before a move says nothing about the former owner.
        let is_current = former.is_none_or(|former| probed.heard_at > former.since);
        let state = if is_current { probed.state } else { None };
        // With zonal routing a member serves as soon as it has the VIP, which its report may show before a probe does.
        let has_address = state.is_none_or(|state| state.has_address)
            || (is_zonal && peer.is_some_and(|peer| peer.is_reachable && peer.has_addresses));
        if is_current && self.is_cut_off(s) && probed.silence() < CUT_OFF_GRACE {
            return has_address;
        }
        let is_lost = self.failed_while_routed(s, name, probed).is_some_and(|failed| {
            (state.is_none() || probed.heard_at < failed) && probed.sent_at >= failed + SILENCE_GRACE
        });
        has_address && !is_lost && !probed.is_silent()
    }

    /// Returns true if no member answers, so that this host is probably the one that is cut off. It then assumes for a while
    /// that the others still have their connections, or it would reset those as soon as its network is back.
    fn is_cut_off(&self, s: &RelayInputs<'_>) -> bool {
        // A witness never answers. With single routing, its silence must not delay the resets for a lost former owner.
        let known_hosts = self.view.tunnel_probes.values().filter(|other| other.state.is_some()).count();
        self.view.stays_isolated() && (known_hosts > 1 || s.ledger.assignment.is_zonal)
    }

    /// Returns when `name` was declared lost, if it had a route when it fell silent. Its clients are waiting for their
    /// resets, so its kernel gets only `SILENCE_GRACE` to answer. Any other member gets the probes' full timeout.
    fn failed_while_routed(
        &self,
        s: &RelayInputs<'_>,
        name: &Name,
        probed: &TunnelProbeResult,
    ) -> Option<Time> {
        if !s.ledger.assignment.is_zonal {
            return self
                .former_owners
                .get(name)
                .filter(|former| !former.was_planned)
                .map(|former| former.since);
        }
        let was_routed = self.last_routed.get(name).is_some_and(|at| *at >= probed.heard_at);
        // Unlike a failover, a standing is only this member's opinion, which is unreliable if it hears nobody.
        if !was_routed || self.view.is_isolated() {
            return None;
        }
        s.standings.get(name)?.lost_since
    }

    /// Records who has routes now, because a member may lose its routes before this one declares it lost.
    pub(super) fn note_routes(&mut self, s: &RelayInputs<'_>) {
        self.last_routed.retain(|name, _| s.raft.member(name).is_some());
        let members = s.raft.members().map(|(_, member)| &member.name);
        let assignees = members.filter(|name| s.ledger.assignment.may_have_table(name));
        for name in assignees.chain(s.owner).chain(self.substitutes.values()) {
            self.last_routed.insert(name.clone(), s.now);
        }
    }
}

/// Whether forwarding to `peer` is useless, because its relay is off or it is ineligible. EC2 may drop the responses of
/// an ineligible host. A drained member can still serve, because a drain does not set `ineligible`.
fn cannot_serve(peer: &PeerReport) -> bool {
    peer.ineligible.is_some() || (peer.is_reachable && peer.relay.is_none())
}
