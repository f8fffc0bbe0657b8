//! Clients are served: each managed route leads to a serving member, if any member could serve it. The judge checks
//! this a limited time after the last fault.
//!
//! - A member could serve a route if it may change that table, or if the route already leads to it and it may change
//!   others.
//! - All VIPs have one owner, so a member whose kernel refuses some VIPs counts only if no member can have all of them.
//! - If no route follows the owner, one member may change the table while another one serves it.

use std::collections::BTreeSet;

use vipd_model::{ObservedRoute, ObservedRouteMap, RouteResource, Vip};

/// The observed state of one host.
pub struct Server {
    pub name: String,
    pub eni: String,
    /// The host runs and its HAProxy answers.
    pub answers: bool,
    pub addresses: BTreeSet<Vip>,
    /// Whether the member could become the owner: its peer port is open, and it has sound links to a majority with
    /// working disks. At the time of the check every member votes, and no order forbids a move.
    pub may_own: bool,
    /// The other members at which this one could point a route. It needs their reports, and therefore a sound link.
    pub calls_for: BTreeSet<String>,
    /// Whether the daemon knows that HAProxy is healthy. A member of unknown health need not own the VIP if another one
    /// could.
    pub is_known: bool,
    /// The addresses that the host's kernel refuses.
    pub refused: BTreeSet<Vip>,
    /// The tables and Elastic IPs that the member can change.
    pub tables: BTreeSet<RouteResource>,
}

impl Server {
    /// `None` stands for an Elastic IP, whose secondary address a host always has.
    fn serves(&self, vip: Option<Vip>) -> bool {
        self.answers && vip.is_none_or(|vip| self.addresses.contains(&vip))
    }

    fn could_own(&self) -> bool {
        self.answers && self.may_own
    }
}

/// Fails if the clients of some route are not served although they could be.
pub fn served(servers: &[Server], routes: &ObservedRouteMap) -> Result<(), String> {
    for (route, seen) in routes {
        let eni = match seen {
            ObservedRoute::Active(eni) => eni.as_ref(),
            ObservedRoute::Blackhole(_) | ObservedRoute::Missing => None,
        };
        let target = servers.iter().find(|s| eni.is_some_and(|eni| eni.as_str() == s.eni));
        if target.is_some_and(|target| target.serves(route.vip())) {
            continue;
        }
        let leads_to = |server: &Server| target.is_some_and(|target| target.eni == server.eni);
        let one_has_all =
            servers.iter().any(|s| s.could_own() && s.refused.is_empty() && !s.tables.is_empty());
        let one_is_known = servers.iter().any(|s| s.could_own() && s.is_known && !s.tables.is_empty());
        let has_caller = |target: &Server| {
            servers.iter().any(|s| {
                s.may_own && s.calls_for.contains(&target.name) && s.tables.contains(&route.resource())
            })
        };
        let could = |s: &&Server| {
            let has_address = if one_has_all {
                s.refused.is_empty()
            } else {
                route.vip().is_none_or(|vip| !s.refused.contains(&vip))
            };
            let is_reached = has_caller(s)
                || s.tables.contains(&route.resource())
                || (leads_to(s) && !s.tables.is_empty());
            s.could_own() && (s.is_known || !one_is_known) && has_address && is_reached
        };
        if let Some(better) = servers.iter().find(could) {
            let target = target.map_or("nobody", |target| &target.name);
            return Err(format!("{route} leads to {target}, which does not serve; {} could", better.name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulator::ec2::route;

    const TABLE: &str = "rtb-1";
    const VIP: &str = "192.168.77.10/32";

    fn server(name: &str, answers: bool, has_address: bool, may_change: bool) -> Server {
        let one = |is: bool| is.then(|| route(TABLE, VIP));
        Server {
            name: name.to_owned(),
            eni: format!("eni-{name}"),
            answers,
            addresses: one(has_address).and_then(|r| r.vip()).into_iter().collect(),
            may_own: true,
            calls_for: BTreeSet::new(),
            is_known: true,
            refused: BTreeSet::new(),
            tables: one(may_change).map(|r| r.resource()).into_iter().collect(),
        }
    }

    fn holds(servers: &[Server]) -> bool {
        served(servers, &crate::simulator::ec2::routes(&[TABLE], &[VIP], "eni-0a")).is_ok()
    }

    #[test]
    fn an_avoidable_outage_is_a_violation() {
        let well = || server("0b", true, false, true);
        assert!(holds(&[server("0a", true, true, true), well()]));
        assert!(!holds(&[server("0a", false, true, true), well()]), "its HAProxy is dead");
        assert!(!holds(&[server("0a", true, false, true), well()]), "it lacks the address");
        let denied = server("0b", true, false, false);
        assert!(holds(&[server("0a", false, true, true), denied]), "nobody else may change the table");
        let caller = Server { calls_for: ["0b".to_owned()].into(), ..server("0a", false, true, true) };
        assert!(!holds(&[caller, server("0b", true, false, false)]), "one can call, and the other serve");
        let mut restarted = server("0a", true, false, false);
        restarted.tables.insert(route("rtb-2", VIP).resource());
        let all = [restarted, server("0b", true, false, false)];
        assert!(!holds(&all), "as the owner it would have the address");
        let refuses = Server { refused: route(TABLE, VIP).vip().into_iter().collect(), ..well() };
        assert!(holds(&[server("0a", false, true, true), refuses]), "nobody else can have the address");
    }
}
