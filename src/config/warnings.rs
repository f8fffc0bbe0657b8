//! Warns of settings that are allowed but can do harm.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use super::{Config, RoutingMode, region_of_zone};
use vipd_model::{PORTS_MAX, SHORTENED_PORTS};
use vipd_runtime::HostPort;

/// EC2's burst limit for mutating calls, per account, region and action (see the EC2 API throttling page).
const EC2_BURST: usize = 50;

/// The number of declared ports for which a member's report has room beside an ordinary configuration.
const REPORTED_PORTS_MAX: usize = 2000;

impl Config {
    /// Returns warnings about risky settings. Each warning is one or two sentences for the operator.
    pub fn warnings(&self) -> Vec<String> {
        let mut all = Vec::new();
        self.warn_of_size(&mut all);
        self.warn_of_zones(&mut all);
        self.warn_of_addresses(&mut all);
        self.warn_of_mix_ups(&mut all);
        if !self.health.has_check() {
            all.push("no health check: a member whose HAProxy is dead stays owner; set health.haproxy_socket, health.http or both".to_owned());
        }
        if !self.health.required_backends.is_empty() && !self.health.reads_backends() {
            all.push("health.required_backends has no effect, because vipd does not read HAProxy's backends; set health.haproxy_socket, and do not set health.haproxy_serving = false".to_owned());
        }
        let mut unprobed = self.health.service_ports.iter().skip(PORTS_MAX);
        if let Some(first) = unprobed.next() {
            let ports = match unprobed.next_back() {
                Some(last) => format!("the declared ports from {first} to {last}"),
                None => format!("port {first}"),
            };
            all.push(format!(
                "the members probe only the lowest {PORTS_MAX} of health.service_ports, so they do not notice a firewall that closes {ports}"
            ));
        }
        if self.health.service_ports.len() > REPORTED_PORTS_MAX {
            all.push(format!(
                "health.service_ports has more than {REPORTED_PORTS_MAX} ports, so the members may compare only the lowest {SHORTENED_PORTS}, and vipctl in-service may miss the loss of a higher one; list only a few ports of each range"
            ));
        }
        if self.tls.insecure {
            all.push("tls.insecure: whoever reaches the peer port can vote, and nothing is encrypted; set tls.ca, tls.cert and tls.key".to_owned());
        }
        if self.vip.routing == RoutingMode::Zonal
            && self.relay_limit.is_zero()
            && !self.vip.addresses.is_empty()
        {
            all.push("relay.limit_s = 0 with zonal routing: a table that moves or returns resets its connections, and a zone with a dead HAProxy waits for EC2; remove relay.limit_s".to_owned());
        }
        // Validation rejects a region that looks like an availability zone, unless `aws.endpoint_url` is set. With a
        // custom endpoint we only warn, because a private endpoint may use arbitrary region names.
        if let Some(zone) = &self.aws.region
            && let Some(region) = region_of_zone(zone)
        {
            all.push(format!(
                "aws.region = \"{zone}\" looks like an availability zone, and EC2 refuses calls that are signed for one; write region = \"{region}\""
            ));
        }
        if self.aws.route_tables.len() * self.vip.addresses.len() > EC2_BURST {
            all.push(format!(
                "{} route tables x {} VIPs are more than EC2's burst of {EC2_BURST} calls: the rest of a move goes at 5 calls a second",
                self.aws.route_tables.len(),
                self.vip.addresses.len()
            ));
        }
        all
    }

    fn warn_of_size(&self, all: &mut Vec<String>) {
        let able = self.members.iter().filter(|m| !m.witness).count();
        match self.members.len() {
            1 => all.push("a single member: there is nobody to fail over to; three members survive the loss of one".to_owned()),
            2 => all.push("two members only: the cluster survives no loss, since a majority of two is two; add a third, a witness will do".to_owned()),
            n if n % 2 == 0 => all.push(format!("{n} members survive the loss of {}, as {} would; add one or remove one", (n - 1) / 2, n - 1)),
            _ => {}
        }
        if able == 1 && self.members.len() > 1 {
            all.push("only one member is not a witness: there is nobody to fail over to".to_owned());
        }
    }

    fn warn_of_zones(&self, all: &mut Vec<String>) {
        let mut zones: BTreeMap<&str, usize> = BTreeMap::new();
        for zone in self.members.iter().filter_map(|m| m.zone.as_deref()) {
            *zones.entry(zone).or_default() += 1;
        }
        let majority = self.members.len() / 2 + 1;
        // Skip groups of one or two members, which already get a warning about their size.
        let crowded = zones.iter().find(|(_, n)| self.members.len() > 2 && **n >= majority);
        if let Some((zone, n)) = crowded {
            all.push(format!(
                "{n} of {} members are in {zone}: the loss of that zone is the loss of the majority",
                self.members.len()
            ));
        }
    }

    /// Warns of values that are valid, but were probably meant for another key or another member.
    fn warn_of_mix_ups(&self, all: &mut Vec<String>) {
        let peers =
            || self.members.iter().filter_map(|m| Some((&m.name, m.peer.parse::<SocketAddr>().ok()?.ip())));
        let listened = self.peer_listen.ip();
        let is_own = peers().any(|(name, ip)| *name == self.member && ip == listened);
        if let Some((other, _)) = peers().find(|(_, ip)| *ip == listened && !is_own) {
            all.push(format!(
                "peer.listen has the address of {other}, but this member is {}; write its own address",
                self.member
            ));
        }
        for vip in &self.vip.addresses {
            if let Some((member, ip)) = peers().find(|(_, ip)| are_neighbours(*ip, vip.ip())) {
                all.push(format!(
                    "the VIP {vip} seems to be in the subnet of {member} ({ip}), where no route can move it; choose an address outside the VPC's CIDRs"
                ));
            }
        }
        let is_configuration = |path: &&std::path::PathBuf| path.extension().is_some_and(|end| end == "cfg");
        if let Some(path) = self.health.haproxy_socket.as_ref().filter(is_configuration) {
            all.push(format!(
                "health.haproxy_socket = \"{}\" looks like HAProxy's configuration; write the path from its `stats socket` line",
                path.display()
            ));
        }
        let port = self.peer_listen.port();
        if self.health.service_ports.contains(&port) {
            all.push(format!(
                "health.service_ports has {port}, which is vipd's own peer port; list the ports of HAProxy"
            ));
        }
    }

    fn warn_of_addresses(&self, all: &mut Vec<String>) {
        let me = self.members.iter().find(|m| m.name == self.member);
        if let Some(HostPort { port: listed, .. }) = me.and_then(|m| HostPort::parse(&m.peer))
            && self.peer_listen.port() != listed
        {
            all.push(format!(
                "peer.listen has port {}, but the others dial port {listed} of {}",
                self.peer_listen.port(),
                self.member
            ));
        }
        if self.peer_listen.ip().is_loopback() && self.members.len() > 1 {
            all.push(format!("peer.listen = {} is loopback: no other host reaches it", self.peer_listen));
        }
        if self.admin_listen.is_none() && self.admin_socket.is_none() {
            all.push("neither admin.listen nor admin.socket: vipctl cannot reach this member".to_owned());
        }
    }
}

/// Returns true if both addresses are probably in one subnet. The file has no masks, so this assumes /24 and /64.
fn are_neighbours(one: IpAddr, other: IpAddr) -> bool {
    ipnet::IpNet::new(one, if one.is_ipv4() { 24 } else { 64 }).is_ok_and(|subnet| subnet.contains(&other))
}
