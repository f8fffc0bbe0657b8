//! Fragments the large packets that a client sends to certain ports, as a gateway on its path would.
//!
//! TCP chooses its segments for the link's MTU. The rules then mark them for a narrower route, and the kernel fragments
//! those of IPv4, if their socket allows it. Linux never fragments TCP over IPv6, but a NAT64 gateway passes such
//! fragments on. So a thread gets a copy of each such segment, and sends it through a raw socket, whose packets the
//! kernel does fragment.

use std::net::{IpAddr, Ipv6Addr, SocketAddrV6};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, ipproto, sockopt};
use vip_lab::ns;
use vip_lab::spec::{Client as Host, LINK};

use super::clients::{Frontend, Target};

const NARROW_MTU: u16 = 1280;
/// The mark of the packets for the narrow route, and the number of its table.
const NARROW: u32 = 5;
/// The hop limit of the segments that the thread has sent.
const RESENT: u8 = 63;
/// Where the TCP header has its checksum.
const CHECKSUM: std::ops::Range<usize> = 16..18;

pub fn prepare(host: &Host, router: &str, frontends: &[Frontend]) {
    let narrow = |gateway: IpAddr| {
        format!(
            "route add default via {gateway} mtu {NARROW_MTU} table {NARROW}\nrule add fwmark {NARROW} lookup {NARROW}\n"
        )
    };
    ns::ip(Some(&host.ns), &narrow(host.gateway.into())).unwrap();
    ns::ip_v6(&host.ns, &narrow(host.gateway_v6.into())).unwrap();
    let ports: Vec<String> =
        frontends.iter().map(|frontend| frontend.port_for_fragments().to_string()).collect();
    let ports = format!("{{ {} }}", ports.join(", "));
    let large = format!("oifname {LINK} tcp dport {ports} meta length > {NARROW_MTU}");
    // The host's own TCP also gets the copies, so drop the resets with which it would answer them.
    let rules = format!(
        "table ip fragments {{ chain output {{ type route hook output priority 0
             {large} meta mark set {NARROW}
         }}; }}
         table ip6 fragments {{ chain output {{ type route hook output priority 0
             {large} ip6 hoplimit != {RESENT} dup to ::1 accept
             {large} meta mark set {NARROW}
             oifname lo tcp sport {ports} drop
         }}; }}\n"
    );
    ns::within(&host.ns, || ns::nft(&rules)).unwrap();
    // The router drops the originals. If the host did, its TCP would know that they were never sent.
    let rules = format!(
        "table ip6 fragments {{ chain prerouting {{ type filter hook prerouting priority 0
             iifname {port} tcp dport {ports} meta length > {NARROW_MTU} drop
         }}; }}\n",
        port = host.port
    );
    ns::within(router, || ns::nft(&rules)).unwrap();
}

/// Fragments the target's packets while `work` runs. Call it in the namespace of the target's host.
pub fn during<T>(target: Target, work: impl FnOnce() -> T) -> T {
    let IpAddr::V6(vip) = target.vip else { return work() };
    let socket = rustix::net::socket_with(
        AddressFamily::INET6,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(ipproto::TCP),
    )
    .unwrap();
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(Duration::from_millis(100))).unwrap();
    sockopt::set_ipv6_unicast_hops(&socket, Some(RESENT)).unwrap();
    let (port, is_done) = (target.frontend.port_for_fragments(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut buffer = vec![0; 1 << 16];
            while !is_done.load(Ordering::Relaxed) {
                resend(&socket, &mut buffer, vip, port);
            }
        });
        let outcome = work();
        is_done.store(true, Ordering::Relaxed);
        outcome
    })
}

/// Resends the next segment if it is a copy for `port`. The socket also receives the VIP's segments, which are ignored.
fn resend(socket: &OwnedFd, buffer: &mut [u8], vip: Ipv6Addr, port: u16) {
    let Ok((length, _, Some(source))) = rustix::net::recvfrom(socket, &mut *buffer, RecvFlags::empty())
    else {
        return;
    };
    let (segment, source) = (&mut buffer[..length], *SocketAddrV6::try_from(source).unwrap().ip());
    if source != vip && segment[2..4] == port.to_be_bytes() {
        set_checksum(segment, source, vip);
        // If this fails, the packet is lost, and TCP repeats it.
        let _ = rustix::net::sendto(socket, segment, SendFlags::empty(), &SocketAddrV6::new(vip, 0, 0, 0));
    }
}

/// Computes the checksum, which the kernel has left to the network card (RFC 8200, section 8.1).
fn set_checksum(segment: &mut [u8], source: Ipv6Addr, destination: Ipv6Addr) {
    segment[CHECKSUM].fill(0);
    let (length, tcp) = ((segment.len() as u16).to_be_bytes(), [0, 6]);
    let covered = [&source.octets()[..], &destination.octets(), &length, &tcp, segment, &[0]].concat();
    let sum = covered.as_chunks().0.iter().fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    segment[CHECKSUM].copy_from_slice(&(!sum).to_be_bytes());
}
