//! Messages from vipd to a member's kernel: probes and directions. The [`rules`](super::rules) process them, so they work
//! while that member's vipd is dead or frozen.
//!
//! A message travels through the tunnel as a client's packet does, but ends before the host's firewall. It is an empty UDP
//! datagram to a VIP. Its source port says what it means, and its source MAC address which member it is about.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use super::device::{self, Mac};
use super::{Family, Peer};
use crate::decide::{Directions, HostState};
use crate::model::{Name, Vip};

/// The source port of a probe.
pub(super) const PROBE: u16 = 1;

/// The source port of a probe that has come back. It says what the kernel there has.
#[derive(Clone, Copy)]
pub(super) enum Answer {
    Idle = 2,
    Address = 3,
    Traffic = 4,
    AddressAndTraffic = 5,
}

/// The bits in the source port of directions. A gate whose bit is clear is closed.
pub(super) const DIRECTIONS: u16 = 0x100;
/// Another message has `NEW`, and closes this member's gate as it opens its own. So a new connection finds an open gate
/// even if that message is lost or late.
pub(super) const NEW_ELSEWHERE: u16 = 0x20;
pub(super) const SPARE: u16 = 0x10;
pub(super) const BY_OWNER: u16 = 0x8;
pub(super) const NEW: u16 = 0x4;
pub(super) const HOLDS: u16 = 0x2;
pub(super) const LAST: u16 = 0x1;

/// The Ethernet types of version 0.2's probe, and of its answer.
const PROBE_OF_0_2: u16 = 0x88b5;
pub(super) const ANSWER_OF_0_2: u16 = 0x88b6;

/// A probe comes back with one less. That is a leg's TTL, with which the rules let a packet leave only by the tunnel.
const TTL: u8 = 201;

/// The IP protocol number of UDP, and the length of its header.
const UDP: u8 = 17;
const UDP_HEADER: u8 = 8;

/// Sends the messages of one member. A message that cannot be sent counts as lost on the way.
#[derive(Debug)]
pub(super) struct Messenger {
    socket: UdpSocket,
    own: Peer,
    others: BTreeSet<Peer>,
    /// One VIP of each IP version, because each version has its own table.
    vips: Vec<IpAddr>,
}

impl Messenger {
    pub(super) fn new(own: &Peer, others: &BTreeSet<Peer>, vips: &[Vip]) -> io::Result<Self> {
        let socket = UdpSocket::bind((device::source(own), 0))?;
        socket.set_nonblocking(true)?;
        let first = |family| vips.iter().map(|vip| vip.ip()).find(|ip| Family::of(*ip) == family);
        let vips = [Family::V4, Family::V6].into_iter().filter_map(first).collect();
        Ok(Self { socket, own: Peer { address: own_host(own), ..own.clone() }, others: others.clone(), vips })
    }

    /// Sends one message about each member except `host`. Gates open before others close, so no packet finds all closed.
    pub(super) fn direct(&self, host: &Name, directions: &Directions, sender: u16) {
        let members = || self.others.iter().chain([&self.own]);
        let Some(host) = members().find(|member| member.name == *host) else { return };
        let subjects = members().map(|member| &member.name).filter(|name| **name != host.name);
        let mut messages: Vec<(u16, &Name)> = subjects.map(|name| (gates(directions, name), name)).collect();
        messages.sort_by_key(|(gates, _)| std::cmp::Reverse(*gates));
        let has_target = messages.iter().any(|(gates, _)| gates & NEW != 0);
        for (gates, subject) in messages {
            let gates = if has_target && gates & NEW == 0 { gates | NEW_ELSEWHERE } else { gates };
            for vip in &self.vips {
                self.send_datagram(host, subject, (*vip, DIRECTIONS | sender | gates).into(), *vip);
            }
        }
    }

    /// A probe's source address is the member's gateway, which tells the answers apart.
    pub(super) fn probe(&self) {
        for vip in &self.vips {
            for (other, gateway) in self.others.iter().zip(device::gateways(self.port(), Family::of(*vip))) {
                self.send_datagram(other, &self.own.name, (gateway, PROBE).into(), *vip);
            }
        }
        for other in &self.others {
            self.send_frame(other, &self.own.name, PROBE_OF_0_2, b"vipd");
        }
    }

    /// Sends the answer for which a member of version 0.2 waits.
    pub(super) fn greet(&self, older: &Name) {
        if let Some(older) = self.others.iter().find(|other| other.name == *older) {
            self.send_frame(older, &self.own.name, ANSWER_OF_0_2, b"vipd");
        }
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &Name> {
        self.others.iter().map(|other| &other.name)
    }

    /// The member that has sent an answer from `source`, and its host's state. Version 0.2 says nothing about its address.
    pub(super) fn read_answer(&self, source: SocketAddr) -> Option<(&Name, HostState)> {
        let mut members = self.others.iter().zip(device::gateways(self.port(), Family::of(source.ip())));
        let (other, gateway) =
            members.find(|(other, gateway)| [other.address.ip(), *gateway].contains(&source.ip()))?;
        let says = |one: Answer| [one as u16, Answer::AddressAndTraffic as u16].contains(&source.port());
        let state = if gateway == source.ip() {
            HostState {
                has_address: says(Answer::Address),
                has_traffic: says(Answer::Traffic),
                has_older_rules: false,
            }
        } else {
            HostState { has_address: true, has_traffic: false, has_older_rules: true }
        };
        Some((&other.name, state))
    }

    fn port(&self) -> u16 {
        self.own.address.port()
    }

    /// Sends an empty UDP datagram. It never reaches a socket, so it has no UDP checksum.
    fn send_datagram(&self, host: &Peer, subject: &Name, source: SocketAddr, vip: IpAddr) {
        let udp = [source.port(), host.address.port(), UDP_HEADER.into(), 0].map(u16::to_be_bytes).concat();
        self.send_frame(
            host,
            subject,
            Family::of(vip).ether_type(),
            &[ip_header(source.ip(), vip), udp].concat(),
        );
    }

    /// Sends a VXLAN header (RFC 7348, section 5) and an Ethernet frame.
    fn send_frame(&self, host: &Peer, subject: &Name, ether_type: u16, payload: &[u8]) {
        let header = [0x0800_0000, device::NETWORK << 8].map(u32::to_be_bytes).concat();
        let frame =
            [&header[..], &Mac::of(&host.name).0, &Mac::of(subject).0, &ether_type.to_be_bytes(), payload];
        let _ = self.socket.send_to(&frame.concat(), host.address);
    }
}

/// The header of an IP packet with an empty UDP datagram (RFC 791, section 3.1; RFC 8200, section 3).
fn ip_header(source: IpAddr, destination: IpAddr) -> Vec<u8> {
    let addresses = [octets(source), octets(destination)].concat();
    match Family::of(destination) {
        Family::V4 => {
            let with_checksum = |[high, low]: [u8; 2]| {
                [&[0x45, 0, 0, 20 + UDP_HEADER, 0, 0, 0, 0, TTL, UDP, high, low], &addresses[..]].concat()
            };
            with_checksum((!device::sum(&with_checksum([0, 0]))).to_be_bytes())
        }
        Family::V6 => [&[0x60, 0, 0, 0, 0, UDP_HEADER, UDP, TTL], &addresses[..]].concat(),
    }
}

/// The address at which this member reaches its own device.
pub(super) fn own_host(own: &Peer) -> SocketAddr {
    let ip = match device::source(own) {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, own.address.port())
}

/// The bits of the gates that are open for `member`.
fn gates(directions: &Directions, member: &Name) -> u16 {
    let bit = |bit, is_open| if is_open { bit } else { 0 };
    bit(NEW, directions.new.as_ref() == Some(member))
        | bit(HOLDS, directions.holders.contains(member))
        | bit(SPARE, directions.spare.as_ref() == Some(member))
        | bit(LAST, directions.last.as_ref() == Some(member))
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}
