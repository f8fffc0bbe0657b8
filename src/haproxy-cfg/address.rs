//! Reads an address (HAProxy's manual, "Address formats").

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use crate::MaybeKnown;

/// The prefixes that may precede the `@` in a TCP address.
const TCP_PREFIXES: [&str; 9] = ["", "ipv4", "ipv6", "tcp", "tcp4", "tcp6", "mptcp", "mptcp4", "mptcp6"];

/// How the prefixes begin that never stand for a TCP socket of their own.
const OTHER_PREFIXES: [&str; 8] = ["abns", "dgram+", "quic", "rhttp", "sockpair", "udp", "unix", "ux"];

pub(crate) enum HaproxyAddress {
    /// A host name is an unknown `ip` too.
    Tcp { ip: MaybeKnown<IpAddr>, ports: MaybeKnown<RangeInclusive<u16>> },
    /// A Unix socket, UDP or QUIC.
    NotTcp,
    /// It may be any socket, as with an inherited file descriptor.
    Unknown,
}

impl HaproxyAddress {
    pub(crate) fn parse(address: &str) -> Self {
        if is_not_tcp(address) {
            return Self::NotTcp;
        }
        let (prefix, plain) = split_prefix(address);
        if !TCP_PREFIXES.contains(&prefix) {
            return Self::Unknown;
        }
        let Some((host, ports)) = plain.rsplit_once(':') else {
            return if plain.contains('$') { Self::Tcp { ip: None, ports: None } } else { Self::Unknown };
        };
        let ip = match host.trim_start_matches('[').trim_end_matches(']') {
            "" | "*" if prefix.ends_with('6') => Some(Ipv6Addr::UNSPECIFIED.into()),
            "" | "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
            host => host.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
        };
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        Self::Tcp { ip, ports: first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last) }
    }
}

pub(crate) fn is_not_tcp(address: &str) -> bool {
    let (prefix, plain) = split_prefix(address);
    plain.contains('/')
        || (!prefix.is_empty() && OTHER_PREFIXES.iter().any(|other| prefix.starts_with(other)))
}

/// Returns true for a host name without a prefix such as `ipv4@`. A lone variable may be an address, so it is none.
pub(crate) fn has_open_family(address: &str) -> bool {
    let (prefix, plain) = split_prefix(address);
    let host = plain.rsplit_once(':').map_or(plain, |(host, _)| host).trim_matches(['[', ']']);
    let is_literal =
        matches!(host, "" | "*") || [plain, host].iter().any(|text| text.parse::<IpAddr>().is_ok());
    !is_literal && !host.starts_with('$') && !prefix.ends_with(['4', '6'])
}

fn split_prefix(address: &str) -> (&str, &str) {
    address.trim_prefix("stream+").split_once('@').unwrap_or(("", address))
}
