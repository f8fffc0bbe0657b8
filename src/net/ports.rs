//! Probes TCP ports without the listening programs noticing, and lists this host's own service ports.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use netlink_packet_sock_diag::inet::{SocketId, StateFlags};
use rustix::net::sockopt;
use tokio::net::TcpSocket;

use super::{sock_diag, survey};
use vipd_model::{PORTS_MAX, Vip};

/// Each port is probed on at most two addresses: one IPv4 and one IPv6.
pub const ADDRESSES_MAX: usize = 2 * PORTS_MAX;

/// The 32-bit IPv6 prefix of EC2's own services, such as the instance metadata service.
const EC2_SERVICES: [u16; 2] = [0xfd00, 0xec2];

/// The interface to the kernel. [`KernelProber`] implements it.
pub trait Prober: Send + Sync + 'static {
    /// Returns the socket addresses at which other members can probe this member. Empty if no service port is open on
    /// any of the host's own addresses (a VIP does not count).
    fn own_ports(&self, private_ips: Vec<IpAddr>) -> impl Future<Output = Vec<SocketAddr>> + Send;

    /// Returns true if the port accepts a SYN. The caller must apply a timeout.
    fn is_open(&self, address: SocketAddr) -> impl Future<Output = bool> + Send;

    /// Returns the clients that are connected to the VIPs or to `private_ips`, or `None` if the sockets cannot be
    /// listed.
    fn clients(&self, private_ips: Vec<IpAddr>) -> impl Future<Output = Option<Clients>> + Send;
}

/// The clients' socket addresses, grouped by the local port that they connected to. A client is listed once its
/// handshake has completed, and is still listed just after its connection closes.
pub type Clients = BTreeMap<u16, BTreeSet<SocketAddr>>;

pub struct KernelProber {
    pub vips: Vec<Vip>,
    /// The address of this member's peer port.
    pub peer: SocketAddr,
    /// Reads the ports in HAProxy's `bind` lines. `None` on a witness, which is probed on its peer port instead. By
    /// reaching the witness, a member proves that its own outgoing connections work.
    pub haproxy_ports: Option<fn() -> Vec<RangeInclusive<u16>>>,
}

impl Prober for KernelProber {
    async fn own_ports(&self, private_ips: Vec<IpAddr>) -> Vec<SocketAddr> {
        let configured = match self.haproxy_ports {
            Some(read) => tokio::task::spawn_blocking(read).await.unwrap_or_default(),
            None => vec![self.peer.port()..=self.peer.port()],
        };
        let Ok(network) = survey::network().await else { return Vec::new() };
        let mut served: Vec<IpAddr> =
            self.vips.iter().map(|vip| vip.ip()).chain(private_ips.clone()).collect();
        if self.haproxy_ports.is_none() {
            served = vec![self.peer.ip()];
        }
        // Prefer the addresses in `private_ips`, because traffic for an Elastic IP arrives at these secondary
        // addresses.
        let addresses =
            private_ips.into_iter().chain([self.peer.ip()]).chain(network.addresses.iter().copied());
        let own: Vec<IpAddr> =
            addresses.filter(|ip| is_of_a_host(ip) && self.vips.iter().all(|vip| vip.ip() != *ip)).collect();
        let versions: BTreeSet<bool> = served.iter().map(IpAddr::is_ipv6).collect();
        let listening = |port: u16| {
            let listeners = || network.listeners.iter().filter(|socket| socket.address.port() == port);
            let is_covered = |ip: &&IpAddr| listeners().any(|socket| socket.covers(**ip));
            let first = |is_ipv6: &bool| own.iter().filter(is_covered).find(|ip| ip.is_ipv6() == *is_ipv6);
            versions.iter().filter_map(first).map(|ip| SocketAddr::new(*ip, port)).collect::<Vec<_>>()
        };
        let ports: BTreeSet<u16> = configured.iter().map(|range| *range.start()).collect();
        let found = ports.into_iter().map(listening).filter(|addresses| !addresses.is_empty());
        found.take(PORTS_MAX).flatten().collect()
    }

    async fn is_open(&self, address: SocketAddr) -> bool {
        is_of_a_host(&address.ip()) && half_handshake(address).await.is_ok()
    }

    async fn clients(&self, mut served: Vec<IpAddr>) -> Option<Clients> {
        served.extend(self.vips.iter().map(|vip| vip.ip()));
        tokio::task::spawn_blocking(move || clients(&served)).await.ok()?.ok()
    }
}

/// Probes `address` with half a TCP handshake: sends a SYN, and answers the SYN-ACK with a reset instead of an ACK.
/// HAProxy never sees the connection, so it creates no session, logs nothing and contacts no backend.
async fn half_handshake(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(address).await.map(drop)
}

fn clients(served: &[IpAddr]) -> io::Result<Clients> {
    let mut found = Clients::new();
    for family in [SocketId::new_v4(), SocketId::new_v6()] {
        let states = StateFlags::all() - StateFlags::LISTEN - StateFlags::SYN_RECV - StateFlags::CLOSE;
        sock_diag::list(family, states, |socket| {
            let id = &socket.header.socket_id;
            let (local, remote) = (id.source_address.to_canonical(), id.destination_address.to_canonical());
            if served.contains(&local) && remote != local && !remote.is_loopback() {
                found.entry(id.source_port).or_default().insert(SocketAddr::new(remote, id.destination_port));
            }
        })?;
    }
    Ok(found)
}

/// Returns true if `ip` is an ordinary unicast address that could belong to another host in a VPC.
fn is_of_a_host(ip: &IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local()
                || ip.to_ipv4_mapped().is_some()
                || ip.segments().starts_with(&EC2_SERVICES)
        }
    };
    !(is_special || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_cannot_send_probes_to_a_special_address() {
        let special = [
            "::1",
            "::",
            "fe80::1",
            "ff02::1",
            "::ffff:192.0.2.1",
            "fd00:ec2::1",
            "169.254.0.1",
            "127.0.0.1",
        ];
        assert!(special.iter().all(|ip| !is_of_a_host(&ip.parse().unwrap())));
        assert!(["10.0.2.10", "2001:db8::10"].iter().all(|ip| is_of_a_host(&ip.parse().unwrap())));
    }
}
