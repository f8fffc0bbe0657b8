//! Checks whether a member's service ports accept connections from the other members.
//!
//! A listening socket does not show a host firewall or a security group. So each member asks the others for their
//! ports and connects to them. The member that the operator asked then compares all attempts.
//!
//! Only the owner can be tried at the VIP. A standby is tried at its own address, which a filter may close while it
//! admits clients of the VIP. A failed attempt therefore proves no fault, and gives a warning that says what was tried.

pub mod connect;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use super::finding::{Finding, Level};
use super::haproxy;
use super::host::Root;
use crate::model::Vip;
use crate::net::survey::Network;
use crate::proto;
use crate::proto::connect_attempt::Outcome;

const CHECK: &str = "service-ports";

/// How many ports of one member are tried. With seven members, each opens about 220 connections at most.
const PORTS_MAX: usize = 32;

/// Lists this member's service ports for the others.
pub fn list(root: &Root, network: &Network, vips: &[Vip]) -> proto::ServicePorts {
    let mut ports = haproxy::service_ports(root, network, vips);
    let omitted = u32::try_from(ports.len().saturating_sub(PORTS_MAX)).unwrap_or(u32::MAX);
    ports.truncate(PORTS_MAX);
    let own = || network.addresses.iter().filter(|ip| vips.iter().all(|vip| vip.ip() != **ip));
    let addresses = [own().find(|ip| ip.is_ipv4()), own().find(|ip| ip.is_ipv6())];
    proto::ServicePorts {
        ports,
        omitted,
        addresses: addresses.into_iter().flatten().map(IpAddr::to_string).collect(),
    }
}

/// The findings about `member`, from the examinations of all members.
pub fn judge(
    member: &proto::Member,
    owner: Option<&str>,
    examined: &BTreeMap<String, proto::Findings>,
) -> Vec<Finding> {
    let Some(own) = examined.get(&member.name).filter(|_| !member.witness) else { return vec![] };
    let Some(listed) = &own.service_ports else { return vec![too_old(&member.version)] };
    // `haproxy-bind` reports a member that listens on no port.
    if listed.ports.is_empty() {
        return vec![];
    }
    let mut by_verdict: BTreeMap<Verdict, Evidence<'_>> = BTreeMap::new();
    for port in &listed.ports {
        let (verdict, attempts) = verdict(&member.name, port, examined);
        by_verdict.entry(verdict).or_default().add(port, attempts);
    }
    let owners_ports = owner.and_then(|name| Some((name, examined.get(name)?.service_ports.as_ref()?)));
    let mut all = Vec::from_iter(owners_ports.and_then(|(owner, served)| missing(listed, owner, served)));
    // One open port is no reason for an `ok` beside a warning.
    if by_verdict.len() > 1 || !all.is_empty() {
        by_verdict.remove(&Verdict::Open);
    }
    all.extend(by_verdict.iter().map(|(verdict, evidence)| finding(*verdict, evidence, listed.omitted)));
    all
}

/// What the attempts show about one port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Verdict {
    Open,
    /// The member owns the VIP, and no member can connect to the VIP.
    VipClosed,
    /// No member can connect to the member's own address, although that works with another member.
    ClosedHere,
    /// No member accepts the connection at its own address.
    ClosedEverywhere,
    /// The member's own address refuses the connection, as it must, because the socket listens on the VIP alone.
    VipOnly,
    NotTried,
}

/// An attempt, and the name of the member that made it.
type Attempt<'a> = (&'a str, &'a proto::ConnectAttempt);

/// The verdict about a port of `member`, and the attempts that it rests on.
fn verdict<'a>(
    member: &str,
    port: &proto::ServicePort,
    examined: &'a BTreeMap<String, proto::Findings>,
) -> (Verdict, Vec<Attempt<'a>>) {
    let all = examined
        .iter()
        .flat_map(|(by, found)| found.attempts.iter().map(move |attempt| (by.as_str(), attempt)));
    let (here, elsewhere): (Vec<_>, Vec<_>) =
        all.filter(|(_, attempt)| is_to(attempt, port)).partition(|(_, attempt)| attempt.member == member);
    let (to_vip, to_own): (Vec<_>, Vec<_>) = here.into_iter().partition(|(_, attempt)| attempt.to_vip);
    let is_vip_tried = !to_vip.is_empty();
    let mut attempts = if is_vip_tried { to_vip } else { to_own };
    let has = |outcome| attempts.iter().any(|(_, attempt)| attempt.outcome() == outcome);
    let verdict = if attempts.is_empty() {
        Verdict::NotTried
    } else if has(Outcome::Connected) {
        attempts.retain(|(_, attempt)| attempt.outcome() == Outcome::Connected);
        Verdict::Open
    } else if is_vip_tried {
        Verdict::VipClosed
    } else if port.vip_only && has(Outcome::Refused) {
        Verdict::VipOnly
    } else if elsewhere.iter().any(|(_, attempt)| !attempt.to_vip && attempt.outcome() == Outcome::Connected)
    {
        Verdict::ClosedHere
    } else {
        Verdict::ClosedEverywhere
    };
    (verdict, attempts)
}

/// Whether the attempt went to that port: at its VIP, or at a member's address of the VIP's IP version.
fn is_to(attempt: &proto::ConnectAttempt, port: &proto::ServicePort) -> bool {
    let (Ok(to), Ok(vip)) = (attempt.address.parse::<SocketAddr>(), port.vip.parse::<IpAddr>()) else {
        return false;
    };
    let is_the_address = if attempt.to_vip { to.ip() == vip } else { to.is_ipv4() == vip.is_ipv4() };
    is_the_address && u32::from(to.port()) == port.first
}

/// What was tried, for all ports that have the same verdict.
#[derive(Default)]
struct Evidence<'a> {
    ports: BTreeSet<String>,
    by: BTreeSet<&'a str>,
    addresses: BTreeSet<&'a str>,
    errors: BTreeSet<&'a str>,
}

impl<'a> Evidence<'a> {
    fn add(&mut self, port: &proto::ServicePort, attempts: Vec<Attempt<'a>>) {
        self.ports.insert(shown(port));
        for (by, attempt) in attempts {
            self.by.insert(by);
            self.addresses.insert(&attempt.address);
            self.errors.insert(&attempt.error);
        }
    }
}

fn finding(verdict: Verdict, evidence: &Evidence<'_>, omitted: u32) -> Finding {
    let (by, addresses) = (joined(&evidence.by), joined(&evidence.addresses));
    let failed = format!("{by} cannot connect to {addresses} ({})", joined(&evidence.errors));
    let filters = "the host firewall (nft list ruleset, iptables-save, firewall-cmd --list-all) and the security groups";
    let (found, why, mend) = match verdict {
        Verdict::Open => {
            let more = if omitted > 0 { format!("; {omitted} more ports were not tried") } else { String::new() };
            return Finding::ok(CHECK, format!("{by} connected to {addresses}{more}"));
        }
        Verdict::VipClosed => (
            failed,
            "this member owns the VIP. A host firewall or a security group blocks the port, or the members' subnets \
             have no route for the VIP. Clients may get no answer either",
            format!(
                "connect from a client. If that fails, open the port in {filters}. If it works, admit the members \
                 too, and give their subnets the VIP's route"
            ),
        ),
        Verdict::ClosedHere => (
            failed,
            "another member accepts such a connection, so a host firewall or a security group blocks the port on this \
             one. Unless it admits the VIP as a destination, clients get no answer after a failover to this member",
            format!("open the port in {filters} of this member"),
        ),
        Verdict::ClosedEverywhere => (
            failed,
            "no member accepts such a connection at its own address. A host firewall or a security group may admit \
             only clients, only the VIP, or nobody, so it is not known whether this member would answer clients",
            format!("admit the members to the port in {filters}; or move the VIP here, and connect from a client"),
        ),
        Verdict::VipOnly => (
            format!("{failed}, because HAProxy binds only the VIP: not checked"),
            "a host firewall that rejects the port looks the same, so it is not known whether this member would \
             answer clients",
            "bind *:PORT, or this member's own address too; or move the VIP here, and connect from a client".to_owned(),
        ),
        Verdict::NotTried => (
            format!("no other member has tried to connect for {}: not checked", joined(&evidence.ports)),
            "a host firewall or a security group may block the port",
            "run vipctl doctor again. It needs another member of version 0.3 or later that has this VIP in its file, \
             and an address of the VIP's IP version on this member"
                .to_owned(),
        ),
    };
    Finding::new(Level::Warn, CHECK, found, why, mend)
}

/// Names the ports that the owner serves, and on which this member does not listen.
fn missing(listed: &proto::ServicePorts, owner: &str, served: &proto::ServicePorts) -> Option<Finding> {
    if listed.omitted > 0 {
        return None;
    }
    let has = |port: &proto::ServicePort| {
        listed.ports.iter().any(|own| own.vip == port.vip && (own.first..=own.last).contains(&port.first))
    };
    let (shared, lacking): (Vec<_>, Vec<_>) =
        served.ports.iter().filter(|port| port.configured).partition(|port| has(port));
    if lacking.is_empty() {
        return None;
    }
    let lacking: BTreeSet<_> = lacking.into_iter().map(shown).collect();
    // A single port may be meant for the owner's host alone, such as a page of statistics.
    let level = if shared.is_empty() { Level::Fail } else { Level::Warn };
    Some(Finding::new(
        level,
        CHECK,
        format!("HAProxy does not listen for {}, which the owner {owner} serves", joined(&lacking)),
        "clients of such a port are refused after a failover to this member",
        format!("give haproxy.cfg the frontends that {owner} has; then systemctl reload-or-restart haproxy"),
    ))
}

fn too_old(version: &str) -> Finding {
    Finding::new(
        Level::Warn,
        CHECK,
        format!("vipd {version} does not list its service ports for the other members: not checked"),
        "a host firewall or a security group may block them",
        "upgrade this member; by hand, on another member: nc -vz ADDRESS PORT",
    )
}

fn shown(port: &proto::ServicePort) -> String {
    format!("{} port {}", port.vip, port.first)
}

fn joined(texts: &BTreeSet<impl AsRef<str>>) -> String {
    texts.iter().map(AsRef::as_ref).collect::<Vec<_>>().join(", ")
}
