//! Interprets the listings of this host's sockets, for the probe task.
//!
//! A declared port without a socket is lacking, whichever program had it. The exception is a port that NAT leads to HAProxy,
//! while a local server has had the port itself. An HAProxy process closes a listener only if that frontend is disabled, so a
//! socket that closes beside an unchanged HAProxy was another program's.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::decide::PortProbePlan;
use crate::decide::timing::RELOAD_OVERLAP;
use vipd_model::{ServicePart, ServicePartState, Time};

#[derive(Debug, Default)]
pub struct ListenerTracker {
    /// HAProxy's process, and since when it has been known.
    process: Option<(u32, Time)>,
    /// The parts that have worked beside that process, after its predecessor had stopped listening.
    working_parts: BTreeMap<ServicePart, ServicePartState>,
    /// The named ports and the secondary addresses for which `working_parts` holds.
    ports_and_ips: (BTreeSet<u16>, Vec<IpAddr>),
    /// Since when the listings have offered no address, although HAProxy has lost nothing.
    empty_since: Option<Time>,
    /// The last addresses at which the other members could probe this one.
    offered_addresses: Vec<SocketAddr>,
}

impl ListenerTracker {
    /// Notes HAProxy's process. If that is new, returns the time after which the sockets have to be listed once more.
    pub fn follow(&mut self, now: Time, plan: &PortProbePlan) -> Option<Duration> {
        let process =
            if plan.is_healthy && !plan.named_ports.is_empty() { plan.haproxy_process } else { None };
        if process != self.process.map(|(id, _)| id) {
            self.process = process.map(|id| (id, now));
            self.working_parts = BTreeMap::new();
        }
        let wanted = (plan.named_ports.clone(), plan.private_ips.clone());
        if wanted != self.ports_and_ips {
            self.ports_and_ips = wanted;
            self.working_parts = BTreeMap::new();
        }
        let (_, since) = self.process?;
        Some(RELOAD_OVERLAP.saturating_sub(now.since(since))).filter(|left| !left.is_zero())
    }

    /// Returns true if [`Self::correct`] needs to know which ports NAT leads elsewhere.
    pub fn has_lost_socket(&self, parts: &BTreeMap<ServicePart, ServicePartState>) -> bool {
        parts.iter().any(|(part, state)| !state.works() && self.working_parts.contains_key(part))
    }

    /// Corrects a listing that began at `began`. `redirected` has the named ports that NAT leads elsewhere.
    pub fn correct(
        &mut self,
        began: Time,
        plan: &PortProbePlan,
        redirected: &BTreeSet<u16>,
        addresses: &mut Vec<SocketAddr>,
        parts: &mut BTreeMap<ServicePart, ServicePartState>,
    ) {
        let is_settled = self.process.is_some_and(|(_, since)| began.since(since) >= RELOAD_OVERLAP);
        for (part, state) in parts.iter_mut() {
            let is_redirected = match part {
                ServicePart::Port(port) => redirected.contains(port),
                ServicePart::Backend(_) | ServicePart::Vip(_) | ServicePart::ElasticIps => {
                    !redirected.is_empty()
                }
            };
            if state.works() && is_settled {
                self.working_parts.insert(part.clone(), *state);
            } else if is_redirected
                && plan.are_frontends_enabled
                && let Some(before) = self.working_parts.get(part)
            {
                *state = *before;
            }
        }
        // An HAProxy that has lost its last service port serves nobody. The others have to go on missing its ports. While
        // no check can look at HAProxy, that is also the only sign of its death.
        let has_lost_last_port = if parts.is_empty() {
            !plan.is_healthy && addresses.is_empty()
        } else {
            parts.values().all(|state| state.is_lacking())
        };
        if has_lost_last_port {
            addresses.clone_from(&self.offered_addresses);
            return;
        }
        // Keep the last offer for a moment, because the news of a reload may come after the listing that shows its effect.
        self.empty_since = (is_settled && addresses.is_empty()).then(|| self.empty_since.unwrap_or(began));
        if self.empty_since.is_none_or(|since| began.since(since) >= RELOAD_OVERLAP) {
            self.offered_addresses.clone_from(addresses);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_model::ServicePartFault;

    fn plan(process: Option<u32>, are_frontends_enabled: bool) -> PortProbePlan {
        let named_ports = [80].into_iter().collect();
        PortProbePlan {
            named_ports,
            is_healthy: true,
            haproxy_process: process,
            are_frontends_enabled,
            ..PortProbePlan::default()
        }
    }

    /// Lists the only service port, which NAT leads elsewhere, and returns whether the member then lacks it.
    fn lacks_port(sockets: &mut ListenerTracker, second: u64, plan: &PortProbePlan, is_bound: bool) -> bool {
        let now = Time::from_millis(second * 1000);
        let state = if is_bound {
            ServicePartState::Served
        } else {
            ServicePartState::Lacking(ServicePartFault::Unbound)
        };
        let mut addresses = Vec::from_iter(is_bound.then_some(([10, 0, 1, 10], 80).into()));
        let mut parts = [(ServicePart::Port(80), state)].into();
        sockets.follow(now, plan);
        sockets.correct(now, plan, &[80].into(), &mut addresses, &mut parts);
        let is_lacking = parts.values().any(|state| state.is_lacking());
        assert_eq!(
            !addresses.is_empty(),
            is_bound || is_lacking,
            "only a lost port is probed while it is closed"
        );
        is_lacking
    }

    #[test]
    fn only_haproxy_loses_a_redirected_port() {
        let first = plan(Some(1), true);
        for later in [plan(Some(2), true), plan(Some(1), false), plan(None, true)] {
            let mut sockets = ListenerTracker::default();
            for second in [0, 3] {
                assert!(!lacks_port(&mut sockets, second, &first, true));
            }
            assert!(!lacks_port(&mut sockets, 9, &first, false), "HAProxy has not changed");
            assert!(lacks_port(&mut sockets, 10, &later, false), "{later:?}");
        }
    }

    #[test]
    fn another_programs_port_is_lacking_without_nat() {
        let mut sockets = ListenerTracker::default();
        let plan = plan(Some(1), true);
        for second in [0, 3] {
            assert!(!lacks_port(&mut sockets, second, &plan, true));
        }
        let mut parts =
            [(ServicePart::Port(80), ServicePartState::Lacking(ServicePartFault::Unbound))].into();
        assert!(sockets.has_lost_socket(&parts));
        sockets.correct(Time::from_millis(9_000), &plan, &[443].into(), &mut Vec::new(), &mut parts);
        assert!(parts[&ServicePart::Port(80)].is_lacking());
    }

    #[test]
    fn a_later_reload_does_not_offer_another_programs_port() {
        let mut sockets = ListenerTracker::default();
        for (second, is_bound) in [(0, true), (3, true), (9, false), (12, false)] {
            assert!(!lacks_port(&mut sockets, second, &plan(Some(1), true), is_bound));
        }
        assert_eq!(sockets.offered_addresses, []);
    }

    #[test]
    fn a_blind_member_keeps_its_last_port_on_offer() {
        let blind = PortProbePlan { is_healthy: false, ..plan(None, false) };
        let mut sockets = ListenerTracker::default();
        assert!(!lacks_port(&mut sockets, 0, &blind, true));
        assert!(lacks_port(&mut sockets, 40, &blind, false));
        let derived = PortProbePlan { named_ports: [].into(), ..blind };
        let mut addresses = Vec::new();
        sockets.correct(
            Time::from_millis(50_000),
            &derived,
            &[].into(),
            &mut addresses,
            &mut BTreeMap::new(),
        );
        assert_eq!(addresses.len(), 1);
    }

    #[test]
    fn the_old_process_may_close_its_port_late() {
        let mut sockets = ListenerTracker::default();
        let reloaded = plan(Some(2), true);
        assert!(!lacks_port(&mut sockets, 0, &reloaded, true));
        assert!(lacks_port(&mut sockets, 3, &reloaded, false));
    }
}
