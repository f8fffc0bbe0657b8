//! Reads a `bind` line (HAProxy's manual, "Address formats" and "Bind options").

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use crate::Known;

/// The prefixes that may precede the `@` in a TCP address.
const TCP_PREFIXES: [&str; 9] = ["", "ipv4", "ipv6", "tcp", "tcp4", "tcp6", "mptcp", "mptcp4", "mptcp6"];

/// A TCP address in a `bind` line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Bind {
    /// `FILE:LINE`
    pub place: String,
    pub address: String,
    /// A host name is unknown too.
    pub ip: Known<IpAddr>,
    pub ports: Known<RangeInclusive<u16>>,
    pub transparent: bool,
    pub may_speak_http2: bool,
    /// A `.if` decides whether HAProxy uses the line.
    pub is_conditional: bool,
}

impl Bind {
    /// Leaves out a line with `namespace`, because a socket in another network namespace never receives the VIP's packets.
    pub(crate) fn parse(place: &str, addresses: &str, options: &[&str], is_conditional: bool) -> Vec<Self> {
        if options.contains(&"namespace") {
            return Vec::new();
        }
        let (transparent, may_speak_http2) = (options.contains(&"transparent"), may_speak_http2(options));
        let mut binds = Vec::new();
        for address in addresses.split(',') {
            let Some((ip, ports)) = tcp_address(address) else { continue };
            let (place, address) = (place.to_owned(), address.to_owned());
            binds.push(Self { place, address, ip, ports, transparent, may_speak_http2, is_conditional });
        }
        binds
    }

    pub fn has_port(&self, port: u16) -> bool {
        self.ports.as_ref().is_some_and(|ports| ports.contains(&port))
    }

    pub fn is_public(&self) -> bool {
        !self.ip.is_some_and(|ip| ip.is_loopback())
    }
}

/// HTTP/2 is the default on TLS ports since HAProxy 2.8.
fn may_speak_http2(options: &[&str]) -> bool {
    let names_it = options.iter().any(|word| word.split(',').any(|protocol| protocol == "h2"));
    names_it || (options.contains(&"ssl") && !options.contains(&"alpn") && !options.contains(&"no-alpn"))
}

/// Returns `None` for Unix sockets, inherited file descriptors and QUIC.
fn tcp_address(address: &str) -> Option<(Known<IpAddr>, Known<RangeInclusive<u16>>)> {
    let (prefix, plain) = address.split_once('@').unwrap_or(("", address));
    if plain.starts_with('/') || !TCP_PREFIXES.contains(&prefix.trim_start_matches("stream+")) {
        return None;
    }
    let Some((host, ports)) = plain.rsplit_once(':') else {
        return plain.contains('$').then_some((None, None));
    };
    let ip = match host.trim_start_matches('[').trim_end_matches(']') {
        "" | "*" if prefix.ends_with('6') => Some(Ipv6Addr::UNSPECIFIED.into()),
        "" | "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => host.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
    };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((ip, first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last)))
}
