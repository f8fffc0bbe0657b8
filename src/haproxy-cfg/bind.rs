//! Reads `bind` lines (HAProxy's manual, "Bind options").

use std::net::IpAddr;
use std::ops::RangeInclusive;

use crate::MaybeKnown;
use crate::address::HaproxyAddress;

/// A TCP address in a `bind` line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BindLine {
    /// `FILE:LINE`
    pub place: String,
    pub address: String,
    /// A host name is unknown too.
    pub ip: MaybeKnown<IpAddr>,
    pub ports: MaybeKnown<RangeInclusive<u16>>,
    pub transparent: bool,
    pub may_speak_http2: bool,
    /// A `.if` decides whether HAProxy uses the line.
    pub is_conditional: bool,
}

/// The `bind` lines of a section.
#[derive(Default)]
pub(crate) struct SectionBinds {
    pub tcp: Vec<BindLine>,
    /// One of their addresses may be any socket.
    pub has_unknown: bool,
}

impl SectionBinds {
    /// Leaves out a line with `namespace`, because a socket in another network namespace never receives the VIP's packets.
    pub(crate) fn add(&mut self, place: &str, addresses: &str, options: &[&str], is_conditional: bool) {
        if options.contains(&"namespace") {
            return;
        }
        for address in addresses.split(',') {
            match HaproxyAddress::parse(address) {
                HaproxyAddress::Tcp { ip, ports } => self.tcp.push(BindLine {
                    place: place.to_owned(),
                    address: address.to_owned(),
                    ip,
                    ports,
                    transparent: options.contains(&"transparent"),
                    may_speak_http2: may_speak_http2(options),
                    is_conditional,
                }),
                HaproxyAddress::NotTcp => {}
                HaproxyAddress::Unknown => self.has_unknown = true,
            }
        }
    }
}

impl BindLine {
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
