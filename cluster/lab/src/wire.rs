//! Lets a packet take any number of hops through the members' tunnel.
//!
//! Newer kernels count in each packet's buffer how often a traffic filter has redirected it (`tc_depth`), and drop the
//! packet at the fourth redirect. vipd redirects a packet once on each host. A real wire carries only the bytes, and so
//! resets the count. The lab's hosts share a kernel and pass the buffer on, and even the kernel's own copies keep the
//! count.
//!
//! So when the router sees a packet in the tunnel for the second time, it passes the packet to the daemon, which sends
//! the same bytes in a new buffer. The first hop stays in the kernel, so that measurements of forwarding do not include
//! the daemon.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::os::fd::OwnedFd;

use anyhow::Context;
use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, ipproto, sockopt};

use crate::crossed::{INNER_IP, INNER_TYPE};
use crate::spec::{PEER_PORT, Spec};
use crate::topology::any_port;
use crate::{card, ns};

/// A veth whose ends are both in the router. The kernel completes the checksums of what it sends there.
const DEVICE: &str = "wire";
const PEER: &str = "wire-end";
const MAC: &str = "02:00:0a:00:00:03";
/// The routing table that delivers every packet from [`PEER`] to the router itself.
const TABLE: u32 = 1000;
/// The Ethernet types of IPv4 and IPv6, and the lengths of their headers in bits.
const INNER_HEADERS: [(u16, u32); 2] = [(0x0800, 20 * 8), (0x86dd, 40 * 8)];
/// The size of the receive buffer, which holds packets while the daemon waits for the CPU.
const BACKLOG: usize = 8 << 20;

/// Starts copying, for as long as the process runs. Call it in the router's namespace.
pub fn install(spec: &Spec) -> anyhow::Result<()> {
    let mtu = spec.mtu;
    ns::ip(
        None,
        &format!(
            "link add {DEVICE} address {MAC} mtu {mtu} type veth peer name {PEER} address {MAC} mtu {mtu}\n\
             link set {DEVICE} arp off up\nlink set {PEER} up\n\
             route add local default dev lo table {TABLE}\nrule add pref 50 iif {PEER} lookup {TABLE}\n"
        ),
    )?;
    card::set_feature(DEVICE, "tx-checksum-ip-generic", false)?;
    let raw = |protocol| rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(protocol));
    let (receiver, sender) = (raw(ipproto::UDP)?, raw(ipproto::RAW)?);
    // Fall back to the capped option, because a user namespace may not exceed the machine's limit.
    sockopt::set_socket_recv_buffer_size_force(&receiver, BACKLOG)
        .or_else(|_| sockopt::set_socket_recv_buffer_size(&receiver, BACKLOG))?;
    // Without a socket on the port, the router would also answer each packet with an ICMP error.
    let port =
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PEER_PORT)).context("cannot bind the tunnel's port")?;
    let members: Vec<Ipv4Addr> = spec.zones.iter().map(|zone| zone.ip).collect();
    std::thread::spawn(move || {
        let _port = port;
        eprintln!("wire: {}", copy(&receiver, &sender, &members));
    });
    ns::nft(&ruleset(spec))
}

/// Builds the ruleset. It recognizes a packet by the first 16 bytes after its inner IP header, which no hop changes.
/// The chain runs last, so cuts and counters see every hop once. It skips fragments, because they get new buffers
/// anyway.
fn ruleset(spec: &Spec) -> String {
    let members = any_port(spec.zones.iter().map(|zone| zone.port.as_str()));
    let rules = INNER_HEADERS.map(|(ether_type, header)| {
        let (family, key) =
            (format!("@th,{INNER_TYPE},16 {ether_type}"), format!("@th,{},128", INNER_IP + header));
        format!(
            "{family} {key} @seen dup to ip daddr device \"{DEVICE}\" drop\n{family} add @seen {{ {key} }}\n"
        )
    });
    format!(
        "table ip wire {{\nset seen {{ typeof @th,0,128; flags dynamic, timeout; timeout 100ms; size 65536; }}\n\
         chain hop {{\n{}}}\n\
         chain forward {{\ntype filter hook forward priority 1000; policy accept;\n\
         udp dport {PEER_PORT} iifname {members} oifname {members} ip frag-off & 0x3fff == 0 goto hop\n}}\n}}\n",
        rules.concat()
    )
}

/// Resends each packet that is addressed to a member. Returns only if receiving fails.
fn copy(receiver: &OwnedFd, sender: &OwnedFd, members: &[Ipv4Addr]) -> Errno {
    let mut packet = vec![0; 1 << 16];
    loop {
        let length = match rustix::net::recv(receiver, &mut packet[..], RecvFlags::empty()) {
            Ok((length, _)) => length,
            Err(Errno::INTR) => continue,
            Err(error) => return error,
        };
        let to = Ipv4Addr::new(packet[16], packet[17], packet[18], packet[19]);
        if members.contains(&to)
            && let Err(error) =
                rustix::net::sendto(sender, &packet[..length], SendFlags::empty(), &SocketAddrV4::new(to, 0))
        {
            eprintln!("wire: a packet of {length} bytes to {to} is lost: {error}");
        }
    }
}
