//! Decides which ports are this member's service ports, and at which addresses the other members can probe them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use super::ports::is_of_a_host;
use super::survey::HostNetworkSnapshot;
use vipd_model::{BackendCheckIntervals, PORTS_MAX, ServicePart, ServicePartFault, ServicePartState, Vip};

/// What HAProxy's configuration says about the service.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct HaproxyServiceConfig {
    /// The `bind` lines that may be meant for clients.
    pub binds: Vec<FrontendBind>,
    pub check_intervals: BackendCheckIntervals,
}

/// An address in one of HAProxy's `bind` lines.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FrontendBind {
    /// `None` for a wildcard, a host name, or a variable whose value is unknown.
    pub ip: Option<IpAddr>,
    pub ports: RangeInclusive<u16>,
    /// The name of the line's section.
    pub frontend: String,
}

/// What the running member knows about the ports that it should offer.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct WantedServicePorts {
    /// `health.service_ports`
    pub named: BTreeSet<u16>,
    /// The secondary addresses on which the Elastic IPs arrive.
    pub private_ips: Vec<IpAddr>,
}

/// This member's service ports.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct OwnServicePorts {
    /// Where the other members can probe them.
    pub addresses: Vec<SocketAddr>,
    /// What the sockets show of the declared parts. Empty if no port is named.
    pub parts: BTreeMap<ServicePart, ServicePartState>,
    /// The frontends that bind them. `None` if HAProxy's configuration does not tell.
    pub frontends: Option<BTreeSet<String>>,
}

/// What clients connect to.
pub struct ServiceEndpoints<'a> {
    pub vips: &'a [Vip],
    pub has_elastic_ips: bool,
    /// Empty if HAProxy's configuration cannot be read.
    pub binds: &'a [FrontendBind],
}

impl ServiceEndpoints<'_> {
    /// The service ports of a file without `health.service_ports`: the first port of each `bind` line that clients can
    /// reach.
    pub fn derived_ports(&self) -> BTreeSet<u16> {
        self.binds.iter().filter(|bind| self.is_for_clients(bind)).map(|bind| *bind.ports.start()).collect()
    }

    fn is_for_clients(&self, bind: &FrontendBind) -> bool {
        self.has_elastic_ips || bind.ip.is_none_or(|ip| self.is_vip(ip))
    }

    /// Offers the lowest [`PORTS_MAX`] service ports to the probes: at one own address for each IP version that clients use.
    pub fn own_ports(
        &self,
        wanted: &WantedServicePorts,
        peer: IpAddr,
        network: &HostNetworkSnapshot,
    ) -> OwnServicePorts {
        // The secondary addresses come first, because the clients of an Elastic IP arrive there.
        let all = wanted.private_ips.iter().chain([&peer]).chain(&network.addresses).copied();
        let own: Vec<IpAddr> = all.filter(|ip| is_of_a_host(ip) && !self.is_vip(*ip)).collect();
        let served = self.vips.iter().map(|vip| vip.ip()).chain(wanted.private_ips.iter().copied());
        let versions: BTreeSet<bool> = served.map(|ip| ip.is_ipv6()).collect();
        let ports = if wanted.named.is_empty() { self.derived_ports() } else { wanted.named.clone() };
        // All members probe the same named ports, whichever of them listen here.
        let probed = ports.iter().copied().take(if wanted.named.is_empty() { usize::MAX } else { PORTS_MAX });
        let found = probed
            .map(|port| self.probe_addresses(port, &own, &versions, network))
            .filter(|addresses| !addresses.is_empty());
        let parts = self.parts(wanted, &own, network);
        OwnServicePorts {
            addresses: found.take(PORTS_MAX).flatten().collect(),
            frontends: self.frontends_of(ports.into_iter().filter(|port| is_served(&parts, *port))),
            parts,
        }
    }

    /// Returns the first of the `own` addresses that serves `port`, for each IP version. In `versions`, true means IPv6.
    fn probe_addresses(
        &self,
        port: u16,
        own: &[IpAddr],
        versions: &BTreeSet<bool>,
        network: &HostNetworkSnapshot,
    ) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for &is_ipv6 in versions {
            let first = own.iter().find(|ip| {
                ip.is_ipv6() == is_ipv6 && network.listens(**ip, port) && self.may_bind(**ip, port)
            });
            addresses.extend(first.map(|ip| SocketAddr::new(*ip, port)));
        }
        addresses
    }

    /// Returns `None` unless each of the `ports` has a `bind` line.
    fn frontends_of(&self, ports: impl Iterator<Item = u16>) -> Option<BTreeSet<String>> {
        let mut frontends = BTreeSet::new();
        for port in ports {
            let mut binds = self.binds.iter().filter(|bind| bind.ports.contains(&port)).peekable();
            binds.peek()?;
            frontends.extend(binds.map(|bind| bind.frontend.clone()));
        }
        (!frontends.is_empty()).then_some(frontends)
    }

    /// A named port needs at least one address, and an address for clients needs at least one named port.
    fn parts(
        &self,
        wanted: &WantedServicePorts,
        own: &[IpAddr],
        network: &HostNetworkSnapshot,
    ) -> BTreeMap<ServicePart, ServicePartState> {
        if wanted.named.is_empty() {
            return BTreeMap::new();
        }
        let mut parts: BTreeMap<_, _> = wanted
            .named
            .iter()
            .map(|&port| (ServicePart::Port(port), self.port_state(port, wanted, own, network)))
            .collect();
        parts.extend(
            self.vips.iter().map(|vip| (ServicePart::Vip(*vip), address_state(&[vip.ip()], wanted, network))),
        );
        if !wanted.private_ips.is_empty() {
            parts.insert(ServicePart::ElasticIps, address_state(&wanted.private_ips, wanted, network));
        }
        parts
    }

    fn port_state(
        &self,
        port: u16,
        wanted: &WantedServicePorts,
        own: &[IpAddr],
        network: &HostNetworkSnapshot,
    ) -> ServicePartState {
        let mut for_clients = self.vips.iter().map(|vip| vip.ip()).chain(wanted.private_ips.iter().copied());
        if for_clients.any(|ip| network.listens(ip, port)) {
            ServicePartState::Served
        } else if own.iter().any(|ip| network.listens(*ip, port) && self.may_bind(*ip, port)) {
            ServicePartState::HostOnly
        } else {
            ServicePartState::Lacking(ServicePartFault::Unbound)
        }
    }

    fn is_vip(&self, ip: IpAddr) -> bool {
        self.vips.iter().any(|vip| vip.ip() == ip)
    }

    /// Returns false if HAProxy binds `port` only on other addresses. A socket at `ip` then belongs to another program.
    fn may_bind(&self, ip: IpAddr, port: u16) -> bool {
        let binds = || self.binds.iter().filter(|bind| bind.ports.contains(&port));
        binds().next().is_none() || binds().any(|bind| bind.ip.is_none_or(|bound| bound == ip))
    }
}

fn address_state(
    ips: &[IpAddr],
    wanted: &WantedServicePorts,
    network: &HostNetworkSnapshot,
) -> ServicePartState {
    let has_port = |ip: &IpAddr| wanted.named.iter().any(|port| network.listens(*ip, *port));
    if ips.iter().all(has_port) {
        ServicePartState::Served
    } else {
        ServicePartState::Lacking(ServicePartFault::Unbound)
    }
}

fn is_served(parts: &BTreeMap<ServicePart, ServicePartState>, port: u16) -> bool {
    parts.get(&ServicePart::Port(port)).is_none_or(|state| *state == ServicePartState::Served)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::ListeningSocket;

    const VIP: &str = "192.168.77.10";
    const OWN: &str = "10.0.1.10";

    /// `binds` and `sockets` are written as `IP:PORT`.
    fn own_ports(named: &[u16], binds: &[&str], sockets: &[&str]) -> OwnServicePorts {
        let parse = |text: &&str| {
            let text = text.replace("VIP", VIP).replace("OWN", OWN).replace('*', "0.0.0.0");
            text.parse::<SocketAddr>().unwrap()
        };
        let bind = |at: SocketAddr| FrontendBind {
            ip: Some(at.ip()).filter(|ip| !ip.is_unspecified()),
            ports: at.port()..=at.port(),
            frontend: format!("on-{}", at.port()),
        };
        let binds: Vec<FrontendBind> = binds.iter().map(parse).map(bind).collect();
        let listener = |address| ListeningSocket { address, v6only: false, interface: None };
        let network = HostNetworkSnapshot {
            listeners: sockets.iter().map(parse).map(listener).collect(),
            ..HostNetworkSnapshot::default()
        };
        let vips = [format!("{VIP}/32").parse().unwrap()];
        let service = ServiceEndpoints { vips: &vips, has_elastic_ips: false, binds: &binds };
        let wanted = WantedServicePorts { named: named.iter().copied().collect(), private_ips: vec![] };
        service.own_ports(&wanted, OWN.parse().unwrap(), &network)
    }

    /// Returns the ports that the member offers for probing at its own address.
    fn offered(named: &[u16], binds: &[&str], sockets: &[&str]) -> Vec<u16> {
        let addresses = own_ports(named, binds, sockets).addresses;
        assert!(addresses.iter().all(|address| address.ip().to_string() == OWN), "{addresses:?}");
        addresses.iter().map(SocketAddr::port).collect()
    }

    #[test]
    fn named_ports_override_the_bind_lines() {
        let sockets = ["*:22", "*:80", "*:443"];
        assert_eq!(offered(&[443], &["*:80", "*:443"], &sockets), [443]);
        assert_eq!(offered(&[80, 443], &[], &sockets), [80, 443]);
    }

    #[test]
    fn a_port_without_a_socket_is_unbound() {
        let sockets = ["*:80", "127.0.0.1:443", "VIP:5432"];
        assert_eq!(offered(&[80, 443, 5432], &[], &sockets), [80]);
        assert_eq!(states(&[80, 443, 5432], &[], &sockets), ["served", "unbound", "served", "served"]);
    }

    /// The states of the named ports, and then that of the VIP.
    fn states(named: &[u16], binds: &[&str], sockets: &[&str]) -> Vec<&'static str> {
        own_ports(named, binds, sockets).parts.into_values().map(ServicePartState::into_str).collect()
    }

    #[test]
    fn every_named_port_has_a_state_but_only_eight_are_probed() {
        let named: Vec<u16> = (1..=10).collect();
        let sockets: Vec<String> = (2..=9).map(|port| format!("*:{port}")).collect();
        let sockets: Vec<&str> = sockets.iter().map(String::as_str).collect();
        assert_eq!(offered(&named, &[], &sockets), [2, 3, 4, 5, 6, 7, 8]);
        assert_eq!(states(&named, &[], &sockets)[8..10], ["served", "unbound"]);
    }

    #[test]
    fn frontends_are_named_only_if_the_file_has_every_served_port() {
        let frontends =
            |named, binds| own_ports(named, binds, &["*:80", "*:81"]).frontends.map(Vec::from_iter);
        assert_eq!(frontends(&[80, 443], &["*:80", "*:81"]).unwrap(), ["on-80"]);
        assert_eq!(frontends(&[], &["*:80", "OWN:81"]).unwrap(), ["on-80"]);
        assert_eq!((frontends(&[80, 81], &["*:80"]), frontends(&[], &[])), (None, None));
    }

    #[test]
    fn a_vip_needs_one_named_port() {
        assert_eq!(states(&[80, 7000], &[], &["*:80", "OWN:7000"]), ["served", "host-only", "served"]);
        assert_eq!(states(&[80], &[], &["*:22", "OWN:80"]), ["host-only", "unbound"]);
        assert!(states(&[], &["*:80"], &["*:80"]).is_empty());
    }

    #[test]
    fn a_local_database_does_not_stand_in_for_haproxy() {
        assert_eq!(states(&[5432], &["VIP:5432"], &["OWN:5432"]), ["unbound", "unbound"]);
    }

    #[test]
    fn vip_only_ports_are_not_offered() {
        for named in [&[][..], &[5432]] {
            assert!(offered(named, &["VIP:5432"], &["VIP:5432"]).is_empty());
            let with_database = ["VIP:5432", "OWN:5432"];
            assert!(offered(named, &["VIP:5432"], &with_database).is_empty());
            assert_eq!(offered(named, &with_database, &with_database), [5432]);
        }
    }

    #[test]
    fn derived_ports_must_listen_for_clients() {
        assert_eq!(offered(&[], &["*:80", "*:81", "OWN:82"], &["*:22", "*:80", "OWN:82"]), [80]);
    }
}
