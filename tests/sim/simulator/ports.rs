//! The members' service ports, as the probes of the other members find them.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use vipd_model::{BackendCheckIntervals, BackendMap, Vip};
use vipd_net::ports::{ClientsByPort, PortProber};
use vipd_net::service::{
    FrontendBind, HaproxyServiceConfig, OwnServicePorts, ServiceEndpoints, WantedServicePorts,
};
use vipd_net::survey::{HostNetworkSnapshot, ListeningSocket};
use vipd_runtime as runtime;
use vipd_runtime::simulated::true_now;

use crate::checks::referee::Referee;
use crate::simulator::haproxy::{API, APP, FRONTEND};
use crate::simulator::interface::SimInterface;
use crate::simulator::member::VIPS;
use crate::simulator::network::Wires;

pub const SERVICE_PORT: u16 = 443;
pub const SECOND_PORT: u16 = 8443;

/// Whose connections a firewall drops.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    Clients,
    Member(usize),
}

/// The address in all `bind` lines of one HAProxy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Binding {
    #[default]
    Wildcard,
    /// The first VIP, where no probe arrives. Do not use it with other VIPs or with Elastic IPs.
    Vip,
    /// The host's primary address, where no client arrives.
    Host,
    /// HAProxy has no frontend.
    Nothing,
}

impl Binding {
    pub fn covers_clients(self) -> bool {
        matches!(self, Self::Wildcard | Self::Vip)
    }

    /// Returns `None` unless the HAProxy of `seat` binds one specific address.
    fn ip(self, seat: usize) -> Option<IpAddr> {
        match self {
            Self::Wildcard | Self::Nothing => None,
            Self::Vip => Some(VIPS[0].parse::<Vip>().expect("a VIP").ip()),
            Self::Host => Some(host_ip(seat)),
        }
    }
}

fn host_ip(seat: usize) -> IpAddr {
    [10, 0, seat as u8, 10].into()
}

#[derive(Default)]
struct Rules {
    /// The seat, the port, and whose connections are dropped.
    closed: BTreeSet<(usize, u16, Source)>,
    /// The seats whose HAProxy binds [`SECOND_PORT`] too.
    with_second_port: BTreeSet<usize>,
    check_interval: Option<Duration>,
    bindings: BTreeMap<usize, Binding>,
}

/// The hosts' service ports and their firewalls. Cheap to clone.
#[derive(Clone, Default)]
pub struct Firewalls(Arc<Mutex<Rules>>);

impl Firewalls {
    fn rules(&self) -> MutexGuard<'_, Rules> {
        self.0.lock()
    }

    /// Adds [`SECOND_PORT`] to the HAProxy of `seat`, or removes it. Clients use that port where it exists.
    pub fn set_second_port(&self, seat: usize, is_bound: bool) {
        let seats = &mut self.rules().with_second_port;
        seats.retain(|other| *other != seat);
        seats.extend(is_bound.then_some(seat));
    }

    pub fn set_binding(&self, seat: usize, binding: Binding) {
        self.rules().bindings.insert(seat, binding);
    }

    /// How often every HAProxy checks its servers.
    pub fn check_interval(&self) -> Duration {
        self.rules().check_interval.unwrap_or(Duration::from_secs(2))
    }

    pub fn set_check_interval(&self, interval: Duration) {
        self.rules().check_interval = Some(interval);
    }

    pub fn binding(&self, seat: usize) -> Binding {
        self.rules().bindings.get(&seat).copied().unwrap_or_default()
    }

    pub fn ports_of(&self, seat: usize) -> Vec<u16> {
        if self.binding(seat) == Binding::Nothing {
            Vec::new()
        } else if self.rules().with_second_port.contains(&seat) {
            vec![SERVICE_PORT, SECOND_PORT]
        } else {
            vec![SERVICE_PORT]
        }
    }

    pub fn close(&self, seat: usize, to: impl IntoIterator<Item = Source>) {
        self.close_port(seat, SERVICE_PORT, to);
    }

    pub fn close_port(&self, seat: usize, port: u16, to: impl IntoIterator<Item = Source>) {
        self.rules().closed.extend(to.into_iter().map(|source| (seat, port, source)));
    }

    pub fn open_all(&self) {
        self.rules().closed.clear();
    }

    /// Whether `source` reaches every port.
    pub fn admits(&self, seat: usize, source: Source) -> bool {
        self.binding(seat) != Binding::Nothing
            && self.ports_of(seat).into_iter().all(|port| self.admits_to(seat, port, source))
    }

    pub fn admits_to(&self, seat: usize, port: u16, source: Source) -> bool {
        let is_bound = source != Source::Clients || self.binding(seat).covers_clients();
        is_bound && !self.rules().closed.contains(&(seat, port, source))
    }
}

pub struct SimProber {
    pub seat: usize,
    pub referee: Referee,
    pub wires: Wires,
    pub firewalls: Firewalls,
    pub interfaces: Arc<[SimInterface]>,
}

/// Maps an address to its seat. Each member has its own subnet.
fn seat_at(address: SocketAddr) -> Option<usize> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(ip.octets()[2].into())
}

impl SimProber {
    fn listening_ports(&self) -> Vec<u16> {
        if !self.interfaces[self.seat].has_listener() {
            return Vec::new();
        }
        self.firewalls.ports_of(self.seat)
    }
}

impl PortProber for SimProber {
    async fn file(&self) -> HaproxyServiceConfig {
        let intervals =
            Arc::new(BackendMap::from_iter([APP, API].map(|name| (name, self.firewalls.check_interval()))));
        let ip = self.firewalls.binding(self.seat).ip(self.seat);
        let ports = self.listening_ports().into_iter();
        HaproxyServiceConfig {
            binds: ports
                .map(|port| FrontendBind { ip, ports: port..=port, frontend: FRONTEND.to_owned() })
                .collect(),
            check_intervals: BackendCheckIntervals {
                failure: Arc::clone(&intervals),
                failure_of_backups: Arc::clone(&intervals),
                first_check: intervals,
            },
        }
    }

    async fn redirected(&self, _: BTreeSet<u16>) -> BTreeSet<u16> {
        BTreeSet::new()
    }

    async fn may_have_queue(&self) -> bool {
        self.interfaces[self.seat].is_full()
    }

    async fn own_ports(&self, wanted: WantedServicePorts, binds: &[FrontendBind]) -> OwnServicePorts {
        let ip = self.firewalls.binding(self.seat).ip(self.seat);
        let bound = ip.unwrap_or(IpAddr::from([0_u8; 4]));
        let listener =
            |port| ListeningSocket { address: SocketAddr::new(bound, port), v6only: false, interface: None };
        let listeners = self.listening_ports().into_iter().map(listener).collect();
        let network = HostNetworkSnapshot { listeners, ..HostNetworkSnapshot::default() };
        let vips = [VIPS[0].parse().expect("a VIP")];
        let service = ServiceEndpoints { vips: &vips, has_elastic_ips: false, binds };
        service.own_ports(&wanted, host_ip(self.seat), &network)
    }

    async fn is_open(&self, address: SocketAddr) -> bool {
        let Some(to) = seat_at(address) else { return false };
        let is_admitted = self.firewalls.admits_to(to, address.port(), Source::Member(self.seat));
        if !is_admitted {
            self.referee.count("probe of a closed port");
        }
        let delays = self.wires.datagram(self.seat, to).zip(self.wires.datagram(to, self.seat));
        let Some((there, back)) = delays else { return pending().await };
        if !is_admitted {
            return pending().await;
        }
        runtime::sleep(there + back).await;
        self.interfaces[to].has_listener()
            && self.firewalls.binding(to).ip(to).is_none_or(|ip| ip == address.ip())
            && self.firewalls.ports_of(to).contains(&address.port())
    }

    async fn is_answered(&self, address: SocketAddr, patience: Duration) -> Option<bool> {
        let mut is_connected = false;
        let ask = async {
            is_connected = self.is_open(address).await;
            let host = &self.interfaces[seat_at(address)?];
            while is_connected && (host.is_stalled() || host.is_full()) {
                runtime::sleep(patience / 10).await;
            }
            // The answer needs another round trip.
            Some(is_connected && self.is_open(address).await)
        };
        let is_in_time = runtime::timeout(patience, ask).await.is_ok();
        is_connected.then_some(is_in_time)
    }

    /// Clients connect continuously to any host that has the address and admits them. Clients close their connections
    /// first, so no socket lingers on a port that a firewall blocks.
    async fn clients(&self, _: Vec<IpAddr>) -> Option<ClientsByPort> {
        let has_clients = !self.interfaces[self.seat].present().is_empty();
        let is_used = |port: &u16| has_clients && self.firewalls.admits_to(self.seat, *port, Source::Clients);
        let newest = SocketAddr::from(([192, 0, 2, 1], true_now().as_millis() as u16));
        let used = self.firewalls.ports_of(self.seat).into_iter().filter(is_used);
        Some(used.map(|port| (port, [newest].into())).collect())
    }
}
