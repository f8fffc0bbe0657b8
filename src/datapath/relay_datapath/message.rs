//! Messages from vipd to a member's kernel. The [`rules`](super::rules) process them, so they work even while that
//! member's vipd is dead or frozen. A message is a packet for a VIP, travels through the tunnel, and carries the
//! receiver's [`TunnelSecret`].
//!
//! - *Directions* are UDP. The source MAC address says which member they are about, and the source port encodes that
//!   member's roles.
//! - A *release* is UDP too. It lets the kernel accept directions from its local vipd again.
//! - A *probe* is TCP. This host's kernel forwards it to the member, whose kernel sends it back. Both kernels treat
//!   the probe like a client's packet, so it is subject to the same outbound firewall rules as forwarded traffic. The
//!   source port of the returned probe encodes the member's [`RelayProbeFlag`]s.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::device::{self, MacAddress};
use super::leg::TunnelLeg;
use super::{IpFamily, RelayHostSettings, RelayPeer};
use vipd_engine::decide::{ProbedHostState, RelayDirections};
use vipd_model::{Name, TunnelSecret};

/// The source port of a probe. `PROBED_PORT` is its destination port, the well-known "discard" port.
const PROBE: u16 = 1;
const PROBED_PORT: u16 = 9;

/// The base source port of an answer to a probe. The responder adds its [`RelayProbeFlag`] bits to this value.
pub(super) const FIRST_ANSWER: u16 = 2;

/// The flags that a kernel reports when it answers a probe. They correspond to the fields of [`ProbedHostState`].
#[derive(Clone, Copy)]
pub(super) enum RelayProbeFlag {
    Address = 1,
    Traffic = 2,
    Stall = 4,
}

impl RelayProbeFlag {
    pub(super) const ALL: [Self; 3] = [Self::Address, Self::Traffic, Self::Stall];
}

/// The flags that a directions message carries in its source port. If the flag for a role is not set, the receiver
/// turns that role's switch off.
pub(super) const NO_HOLDERS: u16 = 0x200;
pub(super) const DIRECTIONS: u16 = 0x100;
pub(super) const AT_REST: u16 = 0x80;
pub(super) const HOLDS: u16 = 0x40;
/// Set in a message about member A when another member, B, takes new connections. The receiver leaves A's `new` switch
/// unchanged, and turns it off only when the `NEW` message about B arrives. New connections therefore still have a
/// target if the message about B is lost or late.
pub(super) const NEW_ELSEWHERE: u16 = 0x20;
pub(super) const SPARE: u16 = 0x10;
pub(super) const BY_OWNER: u16 = 0x8;
pub(super) const NEW: u16 = 0x4;
const LIKELY: u16 = 0x2;
pub(super) const ANY_LIKELY: u16 = NEW | LIKELY;

/// The source port of a release message, which lets a kernel accept directions from its local vipd again. Unlike
/// directions, this message does not refer to a particular member.
pub(super) const RELEASE: u16 = 0x400;

/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;

const IPV4_HEADER: u16 = 20;
const UDP_HEADER: u16 = 8;

/// The part of a probe's TCP header that follows the ports. It holds the sequence numbers, a header length of five
/// words, the flags PSH and ACK, a window size, and a zero checksum.
const TCP_HEADER_REST: [u8; 16] = [0, 0, 0, 1, 0, 0, 0, 1, 0x50, 0x18, 0xff, 0xff, 0, 0, 0, 0];

/// Sends this member's relay messages. Send errors are ignored, as if the message had been lost in transit. The UDP and
/// TCP checksums are omitted, because the messages are never delivered to a socket.
#[derive(Debug)]
pub(super) struct RelayMessageSender {
    socket: UdpSocket,
    own: RelayPeer,
    secret: TunnelSecret,
    others: BTreeSet<RelayPeer>,
    /// One VIP per IP version. Each message is sent to all of these, because IPv4 and IPv6 have separate nftables
    /// tables.
    vips: Vec<IpAddr>,
}

impl RelayMessageSender {
    pub(super) fn new(host: &RelayHostSettings, others: &BTreeSet<RelayPeer>) -> io::Result<Self> {
        let RelayHostSettings { secret, vips, .. } = host;
        let own = &host.peer();
        let socket = UdpSocket::bind((device::source(own), 0))?;
        socket.set_nonblocking(true)?;
        let first = |family| vips.iter().map(|vip| vip.ip()).find(|ip| IpFamily::of(*ip) == family);
        let vips = [IpFamily::V4, IpFamily::V6].into_iter().filter_map(first).collect();
        let own = RelayPeer { address: own_host(own), ..own.clone() };
        Ok(Self { socket, own, secret: *secret, others: others.clone(), vips })
    }

    /// Sends `directions` to `host`, as one message about each of the other members. The first message is about the
    /// member that takes new connections.
    pub(super) fn direct(&self, host: &Name, directions: &RelayDirections, sender: u16) {
        let members = || self.others.iter().chain([&self.own]);
        let Some(host) = members().find(|member| member.name == *host) else { return };
        let mut subjects: Vec<&RelayPeer> = members().filter(|member| member.name != host.name).collect();
        let takes_new = |member: &RelayPeer| directions.new_connections_to.as_ref() == Some(&member.name);
        subjects.sort_by_key(|subject| !takes_new(subject));
        let holds = |member: &RelayPeer| directions.holders.contains(&member.name);
        let has_target = subjects.iter().any(|subject| takes_new(subject));
        let bit = |bit, is_set| if is_set { bit } else { 0 };
        let shared = DIRECTIONS
            | sender
            | bit(NO_HOLDERS, !has_target && !subjects.iter().any(|subject| holds(subject)))
            | bit(AT_REST, !directions.is_searching(&host.name));
        for subject in subjects {
            let bits = shared
                | bit(NEW, takes_new(subject))
                | bit(NEW_ELSEWHERE, has_target && !takes_new(subject))
                | bit(SPARE, directions.spare.as_ref() == Some(&subject.name))
                | bit(HOLDS, holds(subject))
                | bit(LIKELY, directions.likely_holders.contains(&subject.name));
            for vip in &self.vips {
                self.send_datagram(host, &subject.name, (*vip, bits).into(), *vip);
            }
        }
    }

    pub(super) fn release(&self, host: &Name) {
        let mut members = self.others.iter().chain([&self.own]);
        let Some(host) = members.find(|member| member.name == *host) else { return };
        for vip in &self.vips {
            self.send_datagram(host, &self.own.name, (*vip, RELEASE).into(), *vip);
        }
    }

    pub(super) fn probe(&self) {
        for (vip, other) in
            self.vips.iter().flat_map(|vip| self.others.iter().map(move |other| (*vip, other)))
        {
            let Some(secret) = other.secret else { continue };
            let source = device::gateway(self.own.address.port(), IpFamily::of(vip), &other.name);
            let ports = [PROBE, PROBED_PORT].map(u16::to_be_bytes).concat();
            let secrets = [secret, self.secret].map(TunnelSecret::to_bytes).concat();
            let segment = [&ports[..], &TCP_HEADER_REST, &secrets].concat();
            self.send(
                &self.own,
                &other.name,
                vip,
                &ip_packet(source, vip, TCP, TunnelLeg::OwnProbe, &segment),
            );
        }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &Name> {
        self.others.iter().map(|other| &other.name)
    }

    /// Decodes the answer to a probe into the sender's name and the state of its host.
    pub(super) fn read_answer(&self, sender: MacAddress, port: u16) -> Option<(&Name, ProbedHostState)> {
        let name = self.others().find(|name| MacAddress::of(name) == sender)?;
        let bits = port.checked_sub(FIRST_ANSWER)?;
        let [has_address, has_traffic, is_stalled] =
            RelayProbeFlag::ALL.map(|finding| bits & finding as u16 != 0);
        Some((name, ProbedHostState { has_address, has_traffic, is_stalled }))
    }

    fn send_datagram(&self, host: &RelayPeer, subject: &Name, source: SocketAddr, vip: IpAddr) {
        let Some(secret) = host.secret.map(TunnelSecret::to_bytes) else { return };
        let header = [source.port(), host.address.port(), UDP_HEADER + secret.len() as u16, 0];
        let datagram = [&header.map(u16::to_be_bytes).concat()[..], &secret].concat();
        self.send(host, subject, vip, &ip_packet(source.ip(), vip, UDP, TunnelLeg::Last, &datagram));
    }

    /// Wraps `packet` in an Ethernet frame and a VXLAN header (RFC 7348, section 5), and sends it to `host`.
    fn send(&self, host: &RelayPeer, subject: &Name, vip: IpAddr, packet: &[u8]) {
        let header = [0x0800_0000, device::NETWORK << 8].map(u32::to_be_bytes).concat();
        let ether_type = IpFamily::of(vip).ether_type().to_be_bytes();
        let frame =
            [&header[..], &MacAddress::of(&host.name).0, &MacAddress::of(subject).0, &ether_type, packet];
        let _ = self.socket.send_to(&frame.concat(), host.address);
    }
}

/// Builds an IPv4 or IPv6 packet (RFC 791, section 3.1; RFC 8200, section 3).
fn ip_packet(source: IpAddr, destination: IpAddr, protocol: u8, leg: TunnelLeg, payload: &[u8]) -> Vec<u8> {
    let addresses = [octets(source), octets(destination)].concat();
    let length = payload.len() as u16;
    let ttl = leg as u8;
    let header = match IpFamily::of(destination) {
        IpFamily::V4 => {
            let length = (IPV4_HEADER + length).to_be_bytes();
            let start = [&[0x45, 0][..], &length, &[0, 0, 0, 0, ttl, protocol]].concat();
            let checksum = !device::sum(&[start.as_slice(), &[0, 0], &addresses].concat());
            [start.as_slice(), &checksum.to_be_bytes(), &addresses].concat()
        }
        IpFamily::V6 => [&[0x60, 0, 0, 0][..], &length.to_be_bytes(), &[protocol, ttl], &addresses].concat(),
    };
    [&header, payload].concat()
}

/// Returns the address that this member uses to send messages to its own VXLAN device.
pub(super) fn own_host(own: &RelayPeer) -> SocketAddr {
    let ip = match device::source(own) {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, own.address.port())
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}
