//! The rules of a security group as EC2 describes them, and what they allow.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use serde::Deserialize;

use super::cidr::Cidr;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecurityGroup {
    pub group_id: String,
    #[serde(default, rename = "IpPermissions")]
    pub inbound: Vec<SecurityGroupRule>,
    #[serde(default, rename = "IpPermissionsEgress")]
    pub outbound: Vec<SecurityGroupRule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecurityGroupReference {
    pub group_id: String,
    pub group_name: Option<String>,
}

/// A security group rule. Prefix lists are not resolved.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SecurityGroupRule {
    ip_protocol: String,
    from_port: Option<i32>,
    to_port: Option<i32>,
    #[serde(default)]
    ip_ranges: Vec<CidrRange>,
    #[serde(default)]
    ipv6_ranges: Vec<CidrRange>,
    #[serde(default)]
    user_id_group_pairs: Vec<SecurityGroupReference>,
    #[serde(default)]
    prefix_list_ids: Vec<PrefixList>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PrefixList {
    prefix_list_id: String,
}

/// What an inbound rule admits.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum IngressSource {
    Network(IpNet),
    Group(String),
    PrefixList(String),
}

#[derive(Deserialize)]
struct CidrRange {
    #[serde(rename = "CidrIp", alias = "CidrIpv6")]
    cidr: Cidr,
}

#[derive(Clone, Copy)]
pub(super) enum TransportProtocol {
    Tcp,
    Udp,
}

/// The networks and security groups allowed by a set of rules, for one protocol and port range. Prefix lists
/// count as empty.
pub(super) struct AllowedTraffic<'a> {
    networks: Vec<IpNet>,
    groups: Vec<&'a str>,
}

impl<'a> AllowedTraffic<'a> {
    pub(super) fn by(
        rules: impl Iterator<Item = &'a SecurityGroupRule>,
        protocol: TransportProtocol,
        ports: RangeInclusive<u16>,
    ) -> Self {
        let rules: Vec<&SecurityGroupRule> = rules.filter(|rule| rule.applies_to(protocol, &ports)).collect();
        let ranges = rules.iter().flat_map(|rule| rule.ip_ranges.iter().chain(&rule.ipv6_ranges));
        let groups = rules.iter().flat_map(|rule| &rule.user_id_group_pairs);
        Self {
            networks: ranges.map(|range| range.cidr.0).collect(),
            groups: groups.map(|group| group.group_id.as_str()).collect(),
        }
    }

    /// Returns true if a rule's CIDR is exactly `network`.
    pub(super) fn names(&self, network: IpNet) -> bool {
        self.networks.contains(&network)
    }

    /// Whether the rules together allow every address of this network.
    pub(super) fn covers(&self, network: IpNet) -> bool {
        IpNet::aggregate(&self.networks).iter().any(|allowed| allowed.contains(&network))
    }

    /// Whether the rules allow a host, by its address or by one of its groups.
    pub(super) fn includes_host(&self, address: IpAddr, groups: &[SecurityGroupReference]) -> bool {
        self.covers(address.into())
            || groups.iter().any(|group| self.groups.contains(&group.group_id.as_str()))
    }
}

impl SecurityGroup {
    /// The sources that this group admits to a TCP port, without the networks that `aws.sh` has added. Which of those are
    /// still clients is for `setup.clients` to say. `added` is the text of `aws.added`.
    pub(super) fn sources(&self, port: u16, added: &str) -> Vec<IngressSource> {
        let mut sources = Vec::new();
        for rule in self.inbound.iter().filter(|rule| rule.applies_to(TransportProtocol::Tcp, &(port..=port)))
        {
            sources.extend(rule.sources().filter(|source| !self.is_added(rule, source, added)));
        }
        sources
    }

    fn is_added(&self, rule: &SecurityGroupRule, source: &IngressSource, added: &str) -> bool {
        let IngressSource::Network(network) = source else { return false };
        let record = format!("rule {} {}", self.group_id, rule.shorthand(*network));
        added.lines().any(|line| line == record)
    }
}

impl SecurityGroupRule {
    fn sources(&self) -> impl Iterator<Item = IngressSource> {
        let networks =
            self.ip_ranges.iter().chain(&self.ipv6_ranges).map(|one| IngressSource::Network(one.cidr.0));
        let groups = self.user_id_group_pairs.iter().map(|one| IngressSource::Group(one.group_id.clone()));
        let lists =
            self.prefix_list_ids.iter().map(|one| IngressSource::PrefixList(one.prefix_list_id.clone()));
        networks.chain(groups).chain(lists)
    }

    /// This rule for one of its networks, as `allow` in `aws.sh` records it.
    fn shorthand(&self, network: IpNet) -> String {
        let from = self.from_port.unwrap_or(-1);
        let to = self.to_port.unwrap_or(-1);
        format!("IpProtocol={},FromPort={from},ToPort={to},{}", self.ip_protocol, ranges(network))
    }

    fn applies_to(&self, protocol: TransportProtocol, ports: &RangeInclusive<u16>) -> bool {
        let has_ports = self.from_port.is_some_and(|from| from <= i32::from(*ports.start()))
            && self.to_port.is_some_and(|to| to >= i32::from(*ports.end()));
        match (self.ip_protocol.as_str(), protocol) {
            ("-1", _) => true,
            ("tcp" | "6", TransportProtocol::Tcp) | ("udp" | "17", TransportProtocol::Udp) => has_ports,
            _ => false,
        }
    }
}

/// A rule's network in the AWS CLI's shorthand.
pub(super) fn ranges(network: IpNet) -> String {
    match network {
        IpNet::V4(_) => format!("IpRanges=[{{CidrIp={network}}}]"),
        IpNet::V6(_) => format!("Ipv6Ranges=[{{CidrIpv6={network}}}]"),
    }
}
