//! What operators and the other members learn of the relay.

use std::time::Duration;

use super::{RelayReport, is_older};
use crate::decide::Engine;
use crate::model::{Name, Routing, Time};

/// One member's part in the relay, as this member sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayStatus {
    /// How many connections it still serves as a former owner, and when those that are left are reset. With zonal
    /// routing they are never reset.
    pub remaining: Option<(u64, Option<Time>)>,
    /// Whether clients' packets enter at its host.
    pub has_traffic: bool,
    /// The member to which its host passes new connections.
    pub forwards_to: Option<Name>,
}

impl Engine {
    /// Why a planned move of the VIP from this member to `to` would reset the open connections; `None` if it keeps
    /// them.
    pub fn resets_connections(&self, to: &Name) -> Option<String> {
        let (me, view) = (&self.settings.me, &self.relay.view);
        if self.settings.vips.is_empty() {
            return None;
        }
        if self.settings.relay_limit.is_zero() {
            return Some(format!("relay.limit_s is 0 on {me}"));
        }
        if let Some(why) = &view.problem {
            return Some(format!("{me} cannot keep them: {why}"));
        }
        if self.checkup.is_haproxy_lost() {
            return Some(format!("HAProxy on {me} is unhealthy"));
        }
        if let Some(why) = self.ineligible_apart_from_drain() {
            return Some(format!("the answers of {me} would not arrive: {why}"));
        }
        match self.peers.get(to).map(|peer| &peer.relay) {
            None => Some(format!("{to} has not reported yet")),
            Some(None) => Some(format!("{to} runs an older version of vipd, or has relay.limit_s = 0")),
            Some(Some(RelayReport { problem: Some(why), .. })) => {
                Some(format!("{to} cannot forward them: {why}"))
            }
            Some(_) if is_older(&self.peers, to) => {
                Some(format!("{to} runs an older version of vipd, which cannot take them over from this one"))
            }
            Some(_) if view.probed.get(to).is_some_and(|probed| probed.is_silent()) => {
                let peer = self.raft.member(to).map(|member| member.peer.as_str()).unwrap_or_default();
                let port = peer.rsplit(':').next().unwrap_or_default();
                Some(format!(
                    "no UDP packet gets through to {to} and back: open UDP {port} between the members"
                ))
            }
            Some(_) => None,
        }
    }

    /// What this member tells the others; `None` if the relay is switched off here.
    pub fn relay_report(&self, now: Time) -> Option<RelayReport> {
        let open = self.remaining(now, &self.settings.me).map_or(0, |(connections, _)| connections);
        let report = RelayReport { problem: self.relay.view.problem.clone(), open, forwards: true };
        (!self.settings.relay_limit.is_zero()).then_some(report)
    }

    /// With zonal routing: whether this member has counted its connections since its last route went to another one.
    pub fn has_counted_connections(&self) -> bool {
        self.routing() == Routing::Zonal && self.relay.zonal_connections().is_some()
    }

    pub fn relay_status(&self, now: Time, name: &Name) -> RelayStatus {
        let has_traffic = if *name == self.settings.me {
            self.relay.view.has_traffic
        } else {
            self.relay.view.state_of(name).is_some_and(|state| state.has_traffic)
        };
        RelayStatus {
            remaining: self.remaining(now, name),
            has_traffic,
            forwards_to: self.forwarding_target(name).cloned(),
        }
    }

    /// How long packets still entered here after EC2 had shown the last move away from this member. `None` before the
    /// first such move with traffic.
    pub fn route_lag(&self) -> Option<Duration> {
        self.relay.route_lag.map(|(_, lag)| lag)
    }

    fn remaining(&self, now: Time, name: &Name) -> Option<(u64, Option<Time>)> {
        if self.routing() == Routing::Zonal {
            let connections = match self.peers.get(name) {
                _ if *name == self.settings.me => self.relay.zonal_connections()? as u64,
                peer => {
                    peer.filter(|_| self.relay.plan.directions.holders.contains(name))?.relay.as_ref()?.open
                }
            };
            return (connections > 0).then_some((connections, None));
        }
        let (connections, until) = if *name == self.settings.me {
            (self.relay.connections(name)? as u64, self.relays_until(now)?)
        } else {
            let former = self.relay.former_owners.get(name).filter(|former| now < former.until)?;
            let (peer, directions) = (self.peers.get(name)?, &self.relay.plan.directions);
            // Use a silent member's last count as long as packets are still forwarded to its host.
            let is_visited = directions.holders.contains(name) || directions.last.as_ref() == Some(name);
            (peer.relay.as_ref().filter(|_| peer.reachable || is_visited)?.open, former.until)
        };
        (connections > 0).then_some((connections, Some(until)))
    }
}
