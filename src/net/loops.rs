//! Prevents routing loops between this host and the VPC.
//!
//! A packet for the VIP may arrive while this host does not have the address. If `ip_forward` is on, the host sends the
//! packet back to the VPC, which routes it here again, until its TTL expires. To prevent that, each external interface
//! gets the rule `ip rule iif DEV to VIP blackhole`, directly after the rule that looks up the local table:
//!
//! ```text
//!   0:  from all lookup local                        the VIP is here: the packet is accepted
//!   1:  from all to 192.168.77.10 iif eth0 blackhole it is not: dropped. Packets that start here have no such iif
//!   32766:  from all lookup main
//! ```
//!
//! The rules stay installed at all times, so a move never has to wait for them (docs/internals/decisions/0027).

use std::collections::BTreeSet;

use rtnetlink::MulticastGroup;
use rtnetlink::packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol};
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleFlags, RuleMessage};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tracing::{info, warn};

use super::IpFamily;
use super::NetlinkError;
use super::monitor::{
    LISTING_INTERVAL, LISTING_PAUSE, LinkChangeMonitor, RETRY_PAUSE, subscribe, wait_for_change,
};
use super::request::{add_rule, ask, list_links, list_routes, list_rules, remove_rule};
use vipd_model::Vip;

/// The protocol number that marks vipd's rules (`proto` in `ip rule`). It lets vipd recognize and adopt the rules left
/// behind by a killed process. The number is unassigned in iproute2's `rt_protos`.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(77);

/// RT_TABLE_LOCAL (linux/rtnetlink.h).
const LOCAL: u32 = 255;

/// The netlink multicast groups that report changes to routing rules.
const GROUPS: [MulticastGroup; 2] = [MulticastGroup::Ipv4Rule, MulticastGroup::Ipv6Rule];

/// Maintains the blackhole rules until `lift` is called. Dropping the guard leaves the rules in the kernel, just as
/// killing vipd would.
#[derive(Debug)]
pub struct RoutingLoopGuard {
    rules: watch::Receiver<Vec<(Vip, String)>>,
    lift: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl RoutingLoopGuard {
    /// Installs the rules for `vips`, and updates them as interfaces appear and disappear. Needs a tokio runtime.
    /// Kernel errors are only logged and retried, because nothing else depends on the rules.
    pub fn set(vips: Vec<Vip>) -> Self {
        let (lift, lifted) = oneshot::channel();
        let (in_place, rules) = watch::channel(Vec::new());
        let guard = BlackholeRuleInstaller { vips, in_place };
        let task = tokio::spawn(async move {
            tokio::select! {
                biased;
                () = told(lifted) => {}
                () = guard.keep() => {}
            }
            if let Err(error) = guard.take_away().await {
                warn!(%error, "a rule against loops stays behind: ip rule lists it");
            }
        });
        Self { rules, lift, task }
    }

    /// Returns a receiver for the blackhole rules that were in the kernel at the last check. There is one rule per VIP
    /// and interface.
    pub fn rules(&self) -> watch::Receiver<Vec<(Vip, String)>> {
        self.rules.clone()
    }

    /// Removes the rules, with a one-second timeout.
    pub async fn lift(self) {
        // Sending fails only if the task has already exited.
        let _ = self.lift.send(());
        let _ = self.task.await;
    }
}

/// Returns when `lift` is called. Never returns if the guard is dropped instead.
async fn told(lifted: oneshot::Receiver<()>) {
    if lifted.await.is_err() {
        std::future::pending().await
    }
}

/// A blackhole rule for one VIP on one interface.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct BlackholeRule {
    pub vip: Vip,
    pub interface: String,
    pub priority: u32,
}

/// The attributes of a network interface that this module needs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NetworkLink {
    pub index: u32,
    pub name: String,
    /// True for a software device such as a bridge, veth or tunnel. False for an ENI.
    pub is_virtual: bool,
}

struct BlackholeRuleInstaller {
    vips: Vec<Vip>,
    in_place: watch::Sender<Vec<(Vip, String)>>,
}

impl BlackholeRuleInstaller {
    async fn keep(&self) {
        let mut said = String::new();
        let mut monitor = None;
        loop {
            let began = Instant::now();
            let wait = match self.restore().await {
                Ok(()) => {
                    said.clear();
                    LISTING_INTERVAL
                }
                Err(error) => {
                    self.in_place.send_replace(Vec::new());
                    let words = error.to_string();
                    if words != said {
                        warn!(error = words, "no rule keeps packets for an absent VIP from looping");
                        said = words;
                    }
                    RETRY_PAUSE
                }
            };
            // The loop checks the rules again right after subscribing, so it cannot miss a change made before the
            // subscription.
            match &mut monitor {
                None => {
                    monitor = subscribe(&GROUPS).ok().zip(LinkChangeMonitor::subscribe().ok());
                    if monitor.is_none() {
                        tokio::time::sleep(RETRY_PAUSE).await;
                    }
                }
                Some((rules, links)) => {
                    links.on_listed(began);
                    let is_open = tokio::select! {
                        is_open = wait_for_change(rules, wait) => is_open,
                        is_open = links.next() => is_open,
                    };
                    links.sweep();
                    if !is_open {
                        monitor = None;
                    }
                    tokio::time::sleep(LISTING_PAUSE).await;
                }
            }
        }
    }

    /// Reads the rules once, adds missing ones and removes surplus ones.
    async fn restore(&self) -> Result<(), NetlinkError> {
        ask(|handle| async move {
            let links = list_links(&handle).await?;
            let gateways = gateways(&list_routes(&handle).await?);
            let outside: Vec<String> = outside(links, &gateways).collect();
            let mut in_place = Vec::new();
            for family in self.families() {
                let found = list_rules(&handle, family).await?;
                let wanted = match behind_local(&found) {
                    Some(priority) => self.wanted(family, priority, &outside),
                    None => return Err(NetlinkError::NoLocalRule),
                };
                in_place.extend(wanted.iter().map(|rule| (rule.vip, rule.interface.clone())));
                let (add, remove) = compare(wanted, self.mine(found));
                for rule in add {
                    add_rule(&handle, &rule, PROTOCOL).await?;
                    info!(vip = %rule.vip, interface = rule.interface, "packets that come in for the absent VIP are dropped");
                }
                for message in remove {
                    remove_rule(&handle, message).await?;
                }
            }
            self.in_place.send_replace(in_place);
            Ok(())
        })
        .await
    }

    async fn take_away(&self) -> Result<(), NetlinkError> {
        ask(|handle| async move {
            let mut outcome = Ok(());
            for family in self.families() {
                for (_, message) in self.mine(list_rules(&handle, family).await?) {
                    // Try them all, even if one cannot be removed.
                    outcome = outcome.and(remove_rule(&handle, message).await);
                }
            }
            outcome
        })
        .await
    }

    fn families(&self) -> BTreeSet<IpFamily> {
        self.vips.iter().map(|vip| IpFamily::of(vip.ip())).collect()
    }

    fn wanted(&self, family: IpFamily, priority: u32, outside: &[String]) -> BTreeSet<BlackholeRule> {
        let vips = self.vips.iter().filter(|vip| IpFamily::of(vip.ip()) == family);
        let mut rules = BTreeSet::new();
        for &vip in vips {
            rules.extend(outside.iter().map(|name| BlackholeRule { vip, interface: name.clone(), priority }));
        }
        rules
    }

    /// Returns the rules in `found` that vipd installed for `self.vips`, in this run or an earlier one. Rules for other
    /// VIPs are skipped, because they may belong to another vipd on this host.
    fn mine(&self, found: Vec<RuleMessage>) -> Vec<(BlackholeRule, RuleMessage)> {
        found.into_iter().filter_map(|m| Some((self.of_vipd(&m)?, m))).collect()
    }

    fn of_vipd(&self, message: &RuleMessage) -> Option<BlackholeRule> {
        let mut vip = None;
        let mut interface = String::new();
        let mut marked = false;
        for attribute in &message.attributes {
            match attribute {
                RuleAttribute::Destination(ip) => vip = self.vips.iter().find(|v| v.ip() == *ip).copied(),
                RuleAttribute::IifName(name) => interface.clone_from(name),
                RuleAttribute::Protocol(protocol) => marked = *protocol == PROTOCOL,
                _ => {}
            }
        }
        let rule = BlackholeRule { vip: vip?, interface, priority: priority(message) };
        (marked && message.header.action == RuleAction::BlackHole).then_some(rule)
    }
}

/// Returns the interfaces on which packets from the VPC may arrive: physical devices, and virtual devices that lead to
/// a gateway. Interfaces to local containers are excluded, so that containers can reach the VIP just as the host can.
fn outside(links: Vec<NetworkLink>, gateways: &BTreeSet<u32>) -> impl Iterator<Item = String> {
    let inside = |l: &NetworkLink| l.name == "lo" || (l.is_virtual && !gateways.contains(&l.index));
    links.into_iter().filter(move |l| !inside(l)).map(|l| l.name)
}

/// Lists the interfaces on which packets from the VPC may arrive. The interface of the preferred default route comes
/// first.
pub async fn outside_interfaces() -> Result<Vec<String>, NetlinkError> {
    ask(|handle| async move {
        let mut links = list_links(&handle).await?;
        let routes = list_routes(&handle).await?;
        let default = default_interface(&routes);
        links.sort_by_key(|link| (Some(link.index) != default, link.index));
        Ok(outside(links, &gateways(&routes)).collect())
    })
    .await
}

/// Returns the interface of the default route in the main table. If there are several, the lowest metric wins.
fn default_interface(routes: &[RouteMessage]) -> Option<u32> {
    routes
        .iter()
        .filter(|route| is_default_route(route))
        .filter_map(metric_and_interface)
        .min()
        .map(|(_, interface)| interface)
}

fn is_default_route(route: &RouteMessage) -> bool {
    route.header.destination_prefix_length == 0 && route.header.table == RouteHeader::RT_TABLE_MAIN
}

fn metric_and_interface(route: &RouteMessage) -> Option<(u32, u32)> {
    let mut metric = 0;
    let mut interface = None;
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Priority(priority) => metric = *priority,
            RouteAttribute::Oif(index) => interface = Some(*index),
            _ => {}
        }
    }
    Some((metric, interface?))
}

/// Returns the output interfaces of all routes that have a gateway, in any routing table.
fn gateways(routes: &[RouteMessage]) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for route in routes {
        let mut by = None;
        let mut behind = false;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => by = Some(*index),
                RouteAttribute::Gateway(_) | RouteAttribute::Via(_) => behind = true,
                RouteAttribute::MultiPath(hops) => found.extend(hops.iter().map(|hop| hop.interface_index)),
                _ => {}
            }
        }
        if behind {
            found.extend(by);
        }
    }
    found
}

/// Returns the priority for the blackhole rules: directly after the last `from all lookup local` rule. That rule has
/// priority 0 unless somebody moved it. A blackhole rule ahead of the local lookup would drop packets that the VIP's
/// owner has to accept. Returns `None` if there is no local lookup rule.
fn behind_local(rules: &[RuleMessage]) -> Option<u32> {
    rules
        .iter()
        .filter(|rule| is_local_lookup_for_all(rule))
        .map(priority)
        .max()
        .and_then(|p| p.checked_add(1))
}

fn is_local_lookup_for_all(rule: &RuleMessage) -> bool {
    rule.header.action == RuleAction::ToTable
        && table(rule) == LOCAL
        && !rule.header.flags.contains(RuleFlags::Invert)
        && !rule.attributes.iter().any(narrows_rule)
}

fn narrows_rule(attribute: &RuleAttribute) -> bool {
    !matches!(
        attribute,
        RuleAttribute::Priority(_)
            | RuleAttribute::Table(_)
            | RuleAttribute::Protocol(_)
            | RuleAttribute::SuppressPrefixLen(u32::MAX)
    )
}

/// The rule's priority. The kernel omits the attribute if it is 0 (fib_nl_fill_rule in net/core/fib_rules.c).
fn priority(rule: &RuleMessage) -> u32 {
    let of = |a: &RuleAttribute| if let RuleAttribute::Priority(n) = a { Some(*n) } else { None };
    rule.attributes.iter().find_map(of).unwrap_or(0)
}

fn table(rule: &RuleMessage) -> u32 {
    let of = |a: &RuleAttribute| if let RuleAttribute::Table(n) = a { Some(*n) } else { None };
    rule.attributes.iter().find_map(of).unwrap_or(u32::from(rule.header.table))
}

/// Returns the rules to add and the rules to remove. A rule is removed if it is unwanted or a duplicate.
fn compare<M>(
    mut wanted: BTreeSet<BlackholeRule>,
    found: Vec<(BlackholeRule, M)>,
) -> (BTreeSet<BlackholeRule>, Vec<M>) {
    let surplus = found.into_iter().filter_map(|(rule, m)| (!wanted.remove(&rule)).then_some(m)).collect();
    (wanted, surplus)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(interface: &str, priority: u32) -> BlackholeRule {
        BlackholeRule { vip: "192.168.77.10/32".parse().unwrap(), interface: interface.to_owned(), priority }
    }

    fn lookup(table: u8, attributes: Vec<RuleAttribute>) -> RuleMessage {
        let mut message = RuleMessage::default();
        message.header.action = RuleAction::ToTable;
        message.header.table = table;
        message.attributes = attributes;
        message
    }

    #[test]
    fn compare_finds_missing_and_surplus_rules() {
        let found = vec![
            (rule("eth0", 1), 'a'),
            (rule("eth0", 1), 'b'),
            (rule("gone", 1), 'c'),
            (rule("eth1", 101), 'd'),
        ];
        let (add, remove) = compare([rule("eth0", 1), rule("eth1", 1)].into(), found);
        assert_eq!(add, [rule("eth1", 1)].into());
        assert_eq!(remove, ['b', 'c', 'd']);
    }

    #[test]
    fn the_priority_follows_the_local_rule() {
        let main = || lookup(254, vec![RuleAttribute::Priority(32766)]);
        let local = |p: u32| {
            lookup(255, vec![RuleAttribute::Priority(p), RuleAttribute::SuppressPrefixLen(u32::MAX)])
        };
        assert_eq!(behind_local(&[lookup(255, vec![]), main()]), Some(1));
        assert_eq!(
            behind_local(&[lookup(255, vec![]), local(100), main()]),
            Some(101),
            "the local rule is being moved"
        );
        // A local rule that matches only some packets is ignored.
        let some = lookup(255, vec![RuleAttribute::Priority(9), RuleAttribute::FwMark(1)]);
        assert_eq!(behind_local(&[some.clone(), local(100)]), Some(101));
        assert_eq!(behind_local(&[some, main()]), None);
    }

    #[test]
    fn outside_interfaces_are_physical_or_have_gateways() {
        let link = |index, name: &str, is_virtual| NetworkLink { index, name: name.to_owned(), is_virtual };
        let links = vec![
            link(1, "lo", false),
            link(2, "ens5", false),
            link(3, "docker0", true),
            link(4, "vip0", true),
            link(5, "bond0", true),
        ];
        // ens5 needs a rule even if the VIP is configured on it. Otherwise packets would loop while the VIP is absent.
        let found: Vec<_> = outside(links, &BTreeSet::from([5])).collect();
        assert_eq!(found, ["ens5", "bond0"]);
    }
}
