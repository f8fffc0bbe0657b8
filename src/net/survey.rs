//! Reads where this host can be reached: its listening TCP sockets, its outside interfaces, and their addresses.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_sock_diag::inet::nlas::Nla;
use netlink_packet_sock_diag::inet::{InetResponse, StateFlags};
use rustix::net::{AddressFamily, SocketType, netdevice};

use super::loops::outside_interfaces;
use super::request::{ask, find_interface, list_global};
use super::{NetlinkError, sock_diag};

/// A snapshot of this host's network state, read from the kernel.
#[derive(Clone, Default, Debug)]
pub struct HostNetworkSnapshot {
    pub listeners: Vec<ListeningSocket>,
    /// The interfaces on which packets from the VPC may arrive.
    pub outside: Vec<String>,
    /// The addresses of global scope on those interfaces.
    pub addresses: Vec<IpAddr>,
}

impl HostNetworkSnapshot {
    pub fn listens(&self, ip: IpAddr, port: u16) -> bool {
        self.listeners.iter().any(|socket| socket.address.port() == port && socket.covers(ip))
    }
}

/// A TCP socket that listens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListeningSocket {
    pub address: SocketAddr,
    /// True if the socket accepts only IPv6 connections (ipv6(7), IPV6_V6ONLY).
    pub v6only: bool,
    /// The only interface from which the socket accepts connections (socket(7), SO_BINDTODEVICE).
    pub interface: Option<String>,
}

impl ListeningSocket {
    /// Whether the socket's address is `ip`, or a wildcard that includes `ip`.
    pub fn covers(&self, ip: IpAddr) -> bool {
        match self.address.ip() {
            own if !own.is_unspecified() => own == ip,
            IpAddr::V4(_) => ip.is_ipv4(),
            IpAddr::V6(_) => ip.is_ipv6() || !self.v6only,
        }
    }
}

pub async fn network() -> io::Result<HostNetworkSnapshot> {
    let outside = outside_interfaces().await.map_err(io::Error::other)?;
    let addresses = addresses(&outside).await.map_err(io::Error::other)?;
    Ok(HostNetworkSnapshot { listeners: listeners().await?, outside, addresses })
}

async fn addresses(interfaces: &[String]) -> Result<Vec<IpAddr>, NetlinkError> {
    ask(|handle| async move {
        let mut found = Vec::new();
        for name in interfaces {
            found.extend(list_global(&handle, find_interface(&handle, name).await?).await?);
        }
        Ok(found)
    })
    .await
}

/// Every TCP socket that listens in this network namespace.
pub async fn listeners() -> io::Result<Vec<ListeningSocket>> {
    tokio::task::spawn_blocking(|| {
        let mut found = Vec::new();
        sock_diag::list(StateFlags::LISTEN, |socket| found.push(listener(socket)))?;
        Ok(found)
    })
    .await?
}

fn listener(socket: &InetResponse) -> ListeningSocket {
    let id = &socket.header.socket_id;
    ListeningSocket {
        address: SocketAddr::new(id.source_address.to_canonical(), id.source_port),
        v6only: socket.nlas.contains(&Nla::SkV6Only(true)),
        interface: (id.interface_id != 0).then(|| interface_name(id.interface_id)),
    }
}

/// Returns the name of interface `index`, or a placeholder if the interface no longer exists. A socket stays bound to
/// the index even after the interface is deleted.
fn interface_name(index: u32) -> String {
    let any_socket = rustix::net::socket(AddressFamily::INET, SocketType::DGRAM, None);
    let name = any_socket.and_then(|socket| netdevice::index_to_name(socket, index));
    name.unwrap_or_else(|_| format!("if{index}"))
}
