//! Exposes the relay's state to operators, to the other members and to the rest of the engine.

use std::time::Duration;

use crate::decide::timing::{ADDRESS_LINGER, CUT_OFF_GRACE, ELASTIC_IP_LAG};
use crate::decide::{Engine, RelayReport};
use vipd_model::{Name, RoutingMode, Time};

/// The relay state of one member, as seen by the local member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayStatus {
    /// The number of connections that the member still serves as a former owner, and the deadline at which any that
    /// remain are reset. With zonal routing there is no deadline.
    pub remaining_connections: Option<(u64, Option<Time>)>,
    /// Whether client packets arrive at the member's host.
    pub has_traffic: bool,
    /// Where the member's host forwards new connections.
    pub forwards_to: Option<Name>,
    /// True if the member's host is supposed to forward new connections, but their handshakes do not complete.
    pub is_stalled: bool,
}

impl Engine {
    /// Returns the reason why a planned move from this member to `to` would reset the open connections, or `None` if
    /// they would survive.
    pub fn why_move_resets_connections(&self, to: &Name) -> Option<String> {
        let me = &self.settings.me;
        let view = self.relay.view();
        if self.settings.vips.is_empty() {
            return None;
        }
        if self.settings.relay_limit.is_zero() {
            return Some(format!("relay.limit_s is 0 on {me}"));
        }
        if let Some(why) = &view.problem {
            return Some(format!("{me} cannot keep them: {why}"));
        }
        if self.health_summary.is_frozen {
            return Some(format!("HAProxy on {me} is unhealthy"));
        }
        if let Some(why) = self.ineligible_apart_from_drain() {
            return Some(format!("the answers of {me} would not arrive: {why}"));
        }
        match self.peers.get(to).map(|peer| &peer.relay) {
            None => Some(format!("{to} has not reported yet")),
            Some(None) => Some(format!("{to} has relay.limit_s = 0")),
            Some(Some(RelayReport { problem: Some(why), .. })) => {
                Some(format!("{to} cannot forward them: {why}"))
            }
            Some(_) if view.tunnel_probes.get(to).is_some_and(|probed| probed.is_silent()) => {
                let peer = self.raft.member(to).map_or_default(|member| member.peer.as_str());
                let port = peer.rsplit(':').next().unwrap_or_default();
                Some(format!(
                    "no packet gets through the tunnel to {to} and back: open UDP {port} between the members, and allow \
                     outbound packets on the interface vipd{port}"
                ))
            }
            Some(_) => None,
        }
    }

    /// Says why this member resets the connections that it still has, at the moment at which it does so.
    pub fn why_connections_end(&self) -> String {
        let me = &self.settings.me;
        if self.health_summary.is_frozen {
            return format!("HAProxy on {me} does not answer");
        }
        if self.raft.removal_index.is_some() {
            return format!("{me} has left the cluster");
        }
        let Some(owner) = self.ledger.owner().filter(|owner| *owner != me) else {
            return format!("{me} has no majority, and policy.on_quorum_loss is release");
        };
        let limit_s = self.settings.relay_limit.as_secs();
        if limit_s > 0 && self.relay.has_outstayed_limit(self.now, me) {
            return format!("relay.limit_s ({limit_s} s) has passed since {me} lost the VIP");
        }
        // Without the owner's report, nothing more is known.
        self.why_move_resets_connections(owner)
            .filter(|_| self.peers.contains_key(owner))
            .unwrap_or_else(|| format!("{owner} has the VIP, and passes no packets on to {me}"))
    }

    /// Returns the relay state to report to the other members, or `None` if the relay is disabled on this member.
    pub(crate) fn relay_report(&self, now: Time) -> Option<RelayReport> {
        let open =
            self.remaining_connections(now, &self.settings.me).map_or(0, |(connections, _)| connections);
        let view = self.relay.view();
        let silent = view.tunnel_probes.iter().filter(|(_, probed)| probed.is_silent());
        let report = RelayReport {
            problem: view.problem.clone(),
            open_connections: open,
            unreached: silent.map(|(name, _)| name.clone()).collect(),
            is_idle: self.relay.has_no_connections(),
        };
        (!self.settings.relay_limit.is_zero()).then_some(report)
    }

    /// Returns true if both this member and `name` have a relay, so that this one probes the other.
    pub fn watches_relay_of(&self, name: &Name) -> bool {
        !self.settings.relay_limit.is_zero() && self.peers.get(name).is_some_and(|peer| peer.relay.is_some())
    }

    /// Whether this host's kernel has the relay's rules.
    pub(crate) fn is_forwarding_ready(&self) -> bool {
        self.relay.view().has_started && self.relay.view().problem.is_none()
    }

    /// Returns true if the routing is zonal and this member has counted its connections since losing its last route.
    pub(crate) fn has_counted_connections(&self) -> bool {
        self.routing() == RoutingMode::Zonal && self.relay.zonal_connections().is_some()
    }

    /// Returns true if the clients of an Elastic IP may arrive here, also just after it has left.
    pub(crate) fn gets_elastic_ip_clients(&self) -> bool {
        self.has_had_elastic_ip_within(ELASTIC_IP_LAG) || self.contacts.view().has_arrivals
    }

    pub(crate) fn has_had_elastic_ip_within(&self, span: Duration) -> bool {
        self.had_elastic_ip_at.is_some_and(|at| self.now.since(at) < span)
    }

    pub fn relay_status(&self, now: Time, name: &Name) -> RelayStatus {
        let has_traffic = if *name == self.settings.me {
            self.relay.view().has_traffic
        } else {
            self.relay.view().state_of(name).is_some_and(|state| state.has_traffic)
        };
        RelayStatus {
            remaining_connections: self.remaining_connections(now, name),
            has_traffic,
            forwards_to: self.forwarding_target(name).cloned(),
            is_stalled: self.relay.has_stalled(name),
        }
    }

    fn remaining_connections(&self, now: Time, name: &Name) -> Option<(u64, Option<Time>)> {
        if self.routing() == RoutingMode::Zonal {
            let connections = match self.peers.get(name) {
                _ if *name == self.settings.me => self.relay.zonal_connections()? as u64,
                Some(peer) if self.relay.is_holder(name) => peer.relay.as_ref()?.open_connections,
                _ => return None,
            };
            return (connections > 0).then_some((connections, None));
        }
        let (connections, until) = if *name == self.settings.me {
            (self.relay.connections(name)? as u64, self.relays_until(now)?)
        } else {
            let until = self.relay.serves_until(now, name)?;
            let peer = self.peers.get(name)?;
            // If the member has stopped reporting, keep using its last connection count for as long as packets are
            // forwarded to its host.
            if !peer.is_reachable && !self.relay.is_holder(name) {
                return None;
            }
            (peer.relay.as_ref()?.open_connections, until)
        };
        (connections > 0).then_some((connections, Some(until)))
    }
}

/// Relay queries for the rest of the engine.
impl Engine {
    /// Returns true if the relay is still starting and cannot forward yet. Planned moves to this member must wait
    /// meanwhile.
    pub fn is_relay_starting(&self, now: Time) -> bool {
        !self.settings.relay_limit.is_zero() && self.relay.is_starting(now)
    }

    /// Returns the deadline until which this member serves its remaining connections as a former owner, or `None` if it
    /// has none to serve.
    pub(crate) fn relays_until(&self, now: Time) -> Option<Time> {
        let me = &self.settings.me;
        let relay = &self.relay;
        let owner = self.ledger.owner().filter(|owner| *owner != me)?;
        let until = relay.serves_until(now, me)?;
        // If the owner has not reported yet, assume that its relay works. The report may be missing only because this
        // member has just started.
        let owner_takes_part = self.peers.get(owner).is_none_or(|peer| {
            let is_able = peer.relay.as_ref().is_some_and(|report| report.problem.is_none());
            let is_cut_off =
                relay.view().tunnel_probes.get(owner).is_some_and(|probed| probed.silence() >= CUT_OFF_GRACE);
            // If the local setup has failed, the rules of an earlier process may still work. The owner's probes show that.
            let lacks_rules = relay.view().problem.is_some()
                && peer.relay.as_ref().is_some_and(|report| report.unreached.contains(me));
            !peer.is_reachable || (is_able && !is_cut_off && !lacks_rules)
        });
        let serves = !self.addresses.is_empty()
            && !relay.has_haproxy_stayed_frozen(now)
            && self.ineligible_apart_from_drain().is_none();
        let takes_part = self.raft.removal_index.is_none() && owner_takes_part;
        (serves && takes_part && relay.connections(me) != Some(0)).then_some(until)
    }

    /// Returns true if this host still serves new connections itself after a move. That happens if packets still follow
    /// the old route, and this host does not forward them to the new owner.
    pub(crate) fn serves_late_clients(&self) -> bool {
        self.relay.view().has_traffic && !self.relay.forwards(&self.settings.me) && !self.serves_nobody()
    }

    /// Whether vipd may exit and leave the address on the interface. That is safe if no route leads here and the kernel
    /// will remove the address by itself. With zonal routing, vipd also leaves the address behind if a route may still
    /// lead here, because that route's clients need it.
    pub(crate) fn may_exit_with_address(&self, now: Time) -> bool {
        if self.has_zonal_address() {
            return !self.has_left_zone() || self.has_limited_addresses();
        }
        let is_counted = self.relay.connections(&self.settings.me).is_some();
        let is_unrouted = self.unrouted_since().is_some_and(|since| now >= since + ADDRESS_LINGER);
        is_unrouted && is_counted && self.relays_until(now).is_some() && self.has_limited_addresses()
    }

    /// Returns the member to which `host` forwards new connections, as far as we know. If vipd on `host` is silent, we
    /// assume that the host forwards only while a leader sends directions to its kernel. With single routing, that
    /// leader must also be the forwarding target.
    pub(crate) fn forwarding_target(&self, host: &Name) -> Option<&Name> {
        if self.routing() == RoutingMode::Zonal {
            return self.relay.substitute_for(host);
        }
        let target = self.relay.forward_target_for(host)?;
        let is_directed = self.is_reachable(host) || self.raft.leader_name() == Some(target);
        (*host == self.settings.me || (is_directed && self.relay.reaches(&self.peers, host)))
            .then_some(target)
    }
}
