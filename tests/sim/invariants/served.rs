//! Clients are served: each managed route leads to a member that serves, if any member can. It can if it may change that
//! table, or if the route leads to it already and it may change others. All VIPs have one owner: a member that can have
//! only some of them counts if none can have all. If no route follows the owner, one member may change the table
//! and another one serve it. Asked a bounded time after the last fault.

use std::collections::BTreeSet;

use vipd_model::{Observed, Resource, RouteMap, Vip};

/// One host from outside.
pub struct Server {
    pub name: String,
    pub eni: String,
    /// The host runs and its HAProxy answers.
    pub answers: bool,
    pub addresses: BTreeSet<Vip>,
    /// Its daemon could come to own: it hears the others, and has sound links to a majority with working disks.
    /// Every member votes by then, and no order forbids it.
    pub may_own: bool,
    /// The members at which it could point a route without serving itself. It needs their reports, and so a sound link.
    pub calls_for: BTreeSet<String>,
    /// Its daemon can tell that HAProxy answers. A member that cannot tell need not own while another one could.
    pub is_known: bool,
    /// Addresses that its kernel refuses.
    pub refused: BTreeSet<Vip>,
    /// Tables and Elastic IPs that it can change.
    pub tables: BTreeSet<Resource>,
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

/// A route whose clients are not served although they could be.
pub fn served(servers: &[Server], routes: &RouteMap) -> Result<(), String> {
    for (route, seen) in routes {
        let eni = match seen {
            Observed::Active(eni) => eni.as_ref(),
            Observed::Blackhole(_) | Observed::Missing => None,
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
    use crate::ec2::route;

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
        served(servers, &crate::ec2::routes(&[TABLE], &[VIP], "eni-0a")).is_ok()
    }

    #[test]
    fn a_route_to_a_member_that_does_not_serve_is_seen_where_another_could() {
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
