//! What the engine knows about another member from its reports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use super::{Contact, PortFinding, RelayReport};
use vipd_model::{
    AllocationId, Declared, DiskProblem, EniId, Health, HostNotice, Incarnation, Member, Name, Release,
    Resource, RouteKey, Routing, Time, Vip,
};

/// The last report from another member, and whether that member is still sending reports.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Peer {
    pub reachable: bool,
    /// True if the peer's process has exited since this report: its lifeline has ended, or its peer port refuses.
    pub has_exited: bool,
    /// When the report arrived.
    pub heard: Time,
    pub health: Health,
    pub applied: u64,
    /// True if the peer has just started and cannot become the leader yet.
    pub quarantined: bool,
    /// Why the peer must not own the VIP; `None` if it is eligible.
    pub ineligible: Option<String>,
    /// Its network interface. Routes point at interfaces, so this id shows which tables the member serves.
    pub eni: Option<EniId>,
    /// True if the peer has all VIPs on its interface, not counting any that its kernel rejects.
    pub has_addresses: bool,
    /// True if the peer's failure affects only some VIPs or proxies, so it can still serve the rest.
    pub serves_some: bool,
    /// How many of the peer's HAProxy frontends and backends are down; `None` if the peer does not monitor them.
    pub proxies_down: Option<u32>,
    /// True if `proxies_down` may be too low, because HAProxy has not checked all its servers yet.
    pub has_unknown_backends: bool,
    /// The required backends that run on backup servers alone.
    pub on_backups: BTreeSet<String>,
    /// See [`vipd_model::Backends::others_down`].
    pub others_down: BTreeSet<String>,
    /// True if the peer's HAProxy has no open frontend or no backend server.
    pub are_all_proxies_down: bool,
    /// Whether any of the peer's backends has a working server. See [`vipd_model::Backends::has_server`].
    pub has_server: Option<bool>,
    pub declared: Declared,
    /// True if the peer's HAProxy is at a limit that keeps new clients waiting.
    pub is_full: bool,
    /// True if a backend that matters is down there, or `doctor` knows that the Elastic IPs get no answer. Only the verdict
    /// reads this.
    pub fails_clients: bool,
    /// True if HAProxy's socket is gone, although the probes reach its ports. Only the verdict reads this.
    pub has_socket_moved: bool,
    /// The VIPs that the peer's kernel rejects. Filled in only if the peer can still serve some clients.
    pub refused: BTreeSet<Vip>,
    /// When the peer last got a response from EC2, converted to the local clock.
    pub reached: Option<Time>,
    /// Why the peer cannot reach EC2; `None` if it can.
    pub cut_off: Option<String>,
    /// The routes that needed a correction when the peer read them, at the time `reached`. Each comes with the
    /// interface to which it led.
    pub wrong_routes: BTreeMap<RouteKey, Option<EniId>>,
    /// The resources that the peer lacks permission to change, each with the reason.
    pub denied: BTreeMap<Resource, String>,
    /// The resources that EC2 lets the peer change, each with the time at which EC2 last said so.
    pub allowed: BTreeMap<Resource, Time>,
    /// How the peer describes itself: its incarnation, and the `Member` settings in its local configuration file.
    pub says: Option<(Incarnation, Member)>,
    /// The peer's release, if it is too old to work in a cluster with this one.
    pub too_old: Option<Release>,
    /// The member's relay state; `None` if its relay is switched off.
    pub relay: Option<RelayReport>,
    /// The peer's disk problem; `None` if the disk is healthy.
    pub disk: Option<DiskProblem>,
    /// The members that the peer hears from and considers healthy and eligible to own the VIP.
    pub healthy_peers: BTreeSet<Name>,
    /// The routing mode in the peer's configuration file; `None` if the report names no mode that we know.
    pub routing: Option<Routing>,
    pub zone_id: Option<String>,
    /// The private address on which the peer receives each Elastic IP.
    pub private_ips: BTreeMap<AllocationId, Ipv4Addr>,
    /// True if the peer's vipd is shutting down.
    pub is_stopping: bool,
    /// How long the other members may take to detect a health check failure after this peer has detected it
    /// ([`vipd_model::Checkup::spread`]).
    pub failure_spread: Duration,
    /// True if the peer's whole host is shutting down.
    pub is_host_stopping: bool,
    pub leads_without_quorum: bool,
    /// What the peer knows about its connectivity to each other member.
    pub contacts: BTreeMap<Name, Contact>,
    /// The addresses at which the peer can be probed.
    pub service_ports: Vec<SocketAddr>,
    /// The finding on the peer's service port, if no other member can connect to that port.
    pub port_finding: Option<PortFinding>,
    /// The most urgent AWS notice for the peer's host.
    pub notice: Option<HostNotice>,
}

impl Peer {
    /// Returns true if the peer is unhealthy, or has fallen silent without having been told to stop.
    pub(super) fn is_failing(&self) -> bool {
        self.health.is_unhealthy() || (!self.reachable && !self.is_stopping)
    }

    /// Returns true if the peer's vipd is stopping, or has stopped or crashed. That explains its silence.
    pub(super) fn is_gone(&self) -> bool {
        self.has_exited || self.is_stopping
    }

    /// Returns true if the peer is unhealthy because no other member can connect to its service port.
    pub(super) fn is_unreachable(&self) -> bool {
        self.port_finding == Some(PortFinding::Unreachable)
    }

    /// Returns true if the peer serves clients. VIPs that its kernel rejects are ignored.
    pub(super) fn answers_clients(&self) -> bool {
        // An ineligible member does not count as serving, because EC2 may drop its responses to clients.
        self.ineligible.is_none() && self.has_addresses && (self.serves_some || !self.health.is_unhealthy())
    }
}
