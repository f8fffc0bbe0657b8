//! Probes the TCP ports of other hosts, and lists the clients of this one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use netlink_packet_sock_diag::inet::StateFlags;
use rustix::net::sockopt;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout_at};

use super::service::{
    FrontendBind, HaproxyServiceConfig, OwnServicePorts, ServiceEndpoints, WantedServicePorts,
};
use super::{nat, sock_diag, survey};
use vipd_model::{PORTS_MAX, Vip};

/// Each port is probed on at most two addresses: one IPv4 and one IPv6.
pub const ADDRESSES_MAX: usize = 2 * PORTS_MAX;

/// The 32-bit IPv6 prefix of EC2's own services, such as the instance metadata service.
const EC2_SERVICES: [u16; 2] = [0xfd00, 0xec2];

/// The interface to the kernel. [`KernelPortProber`] implements it.
pub trait PortProber: Send + Sync + 'static {
    /// Reads HAProxy's configuration.
    fn file(&self) -> impl Future<Output = HaproxyServiceConfig> + Send;

    /// Returns the socket addresses at which other members can probe this member. A VIP does not count.
    fn own_ports(
        &self,
        wanted: WantedServicePorts,
        binds: &[FrontendBind],
    ) -> impl Future<Output = OwnServicePorts> + Send;

    /// Returns those of `ports` that this host's NAT may lead elsewhere.
    fn redirected(&self, ports: BTreeSet<u16>) -> impl Future<Output = BTreeSet<u16>> + Send;

    /// Returns true if a connection from another host may be waiting to be accepted.
    fn may_have_queue(&self) -> impl Future<Output = bool> + Send;

    /// Returns true if the port accepts a SYN. The caller must apply a timeout.
    fn is_open(&self, address: SocketAddr) -> impl Future<Output = bool> + Send;

    /// Connects, closes the own direction, and waits for the listening program to send or close. Only a running process
    /// does that. Returns whether it did so within `patience`, or `None` if there was no connection.
    fn is_answered(
        &self,
        address: SocketAddr,
        patience: Duration,
    ) -> impl Future<Output = Option<bool>> + Send;

    /// Returns the clients that are connected to the VIPs or to `private_ips`, or `None` if the sockets cannot be
    /// listed.
    fn clients(&self, private_ips: Vec<IpAddr>) -> impl Future<Output = Option<ClientsByPort>> + Send;
}

/// The clients' socket addresses, grouped by the local port that they connected to. A client is listed once its
/// handshake has completed, and is still listed just after its connection closes.
pub type ClientsByPort = BTreeMap<u16, BTreeSet<SocketAddr>>;

pub struct KernelPortProber {
    pub vips: Vec<Vip>,
    pub has_elastic_ips: bool,
    /// The address of this member's peer port.
    pub peer: SocketAddr,
    pub read_file: fn() -> HaproxyServiceConfig,
}

impl PortProber for KernelPortProber {
    async fn file(&self) -> HaproxyServiceConfig {
        tokio::task::spawn_blocking(self.read_file).await.unwrap_or_default()
    }

    async fn own_ports(&self, wanted: WantedServicePorts, binds: &[FrontendBind]) -> OwnServicePorts {
        let Ok(network) = survey::network().await else { return OwnServicePorts::default() };
        let service = ServiceEndpoints { vips: &self.vips, has_elastic_ips: self.has_elastic_ips, binds };
        service.own_ports(&wanted, self.peer.ip(), &network)
    }

    async fn redirected(&self, ports: BTreeSet<u16>) -> BTreeSet<u16> {
        nat::redirected(ports).await
    }

    async fn may_have_queue(&self) -> bool {
        !matches!(tokio::task::spawn_blocking(has_queue).await, Ok(Ok(false)))
    }

    async fn is_open(&self, address: SocketAddr) -> bool {
        is_of_a_host(&address.ip()) && half_handshake(address).await.is_ok()
    }

    async fn is_answered(&self, address: SocketAddr, patience: Duration) -> Option<bool> {
        if is_of_a_host(&address.ip()) { ask(address, patience).await } else { None }
    }

    async fn clients(&self, mut served: Vec<IpAddr>) -> Option<ClientsByPort> {
        served.extend(self.vips.iter().map(|vip| vip.ip()));
        tokio::task::spawn_blocking(move || clients(&served)).await.ok()?.ok()
    }
}

/// Probes `address` with half a TCP handshake: sends a SYN, and answers the SYN-ACK with a reset instead of an ACK.
/// HAProxy never sees the connection, so it creates no session, logs nothing and contacts no backend.
pub async fn half_handshake(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    sockopt::set_tcp_quickack(&socket, false)?;
    sockopt::set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(address).await.map(drop)
}

async fn ask(address: SocketAddr, patience: Duration) -> Option<bool> {
    let deadline = Instant::now() + patience;
    let mut stream = timeout_at(deadline, TcpStream::connect(address)).await.ok()?.ok()?;
    stream.shutdown().await.ok()?;
    // A reset is an answer too. If HAProxy has died, the other probes find its port closed.
    Some(timeout_at(deadline, stream.read(&mut [0])).await.is_ok())
}

/// The receive queue of a listening socket holds the connections that wait to be accepted.
fn has_queue() -> io::Result<bool> {
    let mut found = false;
    sock_diag::list(StateFlags::LISTEN, |socket| {
        found |= socket.header.recv_queue > 0 && !socket.header.socket_id.source_address.is_loopback();
    })?;
    Ok(found)
}

/// Returns true if `client` has a connection to `service` on this host.
pub async fn is_connected(client: SocketAddr, service: SocketAddr) -> io::Result<bool> {
    let all = tokio::task::spawn_blocking(move || clients(&[service.ip()])).await??;
    Ok(all.get(&service.port()).is_some_and(|clients| clients.contains(&client)))
}

/// Counts the established connections from other hosts to `ports`, at any address. This call blocks.
pub fn count_connections(ports: &[RangeInclusive<u16>]) -> io::Result<u64> {
    let mut count = 0;
    sock_diag::list(StateFlags::ESTABLISHED, |socket| {
        let id = &socket.header.socket_id;
        let is_remote = id.source_address != id.destination_address;
        count += u64::from(is_remote && ports.iter().any(|ports| ports.contains(&id.source_port)));
    })?;
    Ok(count)
}

fn clients(served: &[IpAddr]) -> io::Result<ClientsByPort> {
    let mut found = ClientsByPort::new();
    let states = StateFlags::all() - StateFlags::LISTEN - StateFlags::SYN_RECV - StateFlags::CLOSE;
    sock_diag::list(states, |socket| {
        let id = &socket.header.socket_id;
        let local = id.source_address.to_canonical();
        let remote = id.destination_address.to_canonical();
        if served.contains(&local) && remote != local && !remote.is_loopback() {
            found.entry(id.source_port).or_default().insert(SocketAddr::new(remote, id.destination_port));
        }
    })?;
    Ok(found)
}

/// Returns true if `ip` is an ordinary unicast address that could belong to another host in a VPC.
pub(super) fn is_of_a_host(ip: &IpAddr) -> bool {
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
    fn special_addresses_are_never_probed() {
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

    #[tokio::test]
    async fn only_a_running_program_answers() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        assert_eq!(
            ask(address, Duration::from_millis(300)).await,
            Some(false),
            "only the kernel has accepted"
        );
        let accept = async {
            // Accept twice, because the earlier, unanswered probe is still first in the queue.
            for _ in 0..2 {
                drop(listener.accept().await.unwrap());
            }
        };
        assert_eq!(tokio::join!(ask(address, Duration::from_secs(10)), accept).0, Some(true));
        drop(listener);
        assert_eq!(ask(address, Duration::from_secs(10)).await, None);
    }
}
