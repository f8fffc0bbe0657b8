//! The members' service ports, as the probes of the other members find them.

use std::collections::BTreeSet;
use std::future::pending;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use vipd_net::ports::{Clients, Prober};
use vipd_runtime as runtime;
use vipd_runtime::simulated::true_now;

use crate::interface::SimInterface;
use crate::wires::Wires;

const SERVICE_PORT: u16 = 443;

/// Whose connections a firewall drops.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Source {
    Clients,
    Member(usize),
}

/// The hosts' firewalls for the service port. Cheap to clone.
#[derive(Clone, Default)]
pub struct Firewalls(Arc<Mutex<BTreeSet<(usize, Source)>>>);

impl Firewalls {
    fn rules(&self) -> MutexGuard<'_, BTreeSet<(usize, Source)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn close(&self, seat: usize, to: impl IntoIterator<Item = Source>) {
        self.rules().extend(to.into_iter().map(|source| (seat, source)));
    }

    pub fn open_all(&self) {
        self.rules().clear();
    }

    pub fn admits(&self, seat: usize, source: Source) -> bool {
        !self.rules().contains(&(seat, source))
    }
}

pub struct SimProber {
    pub seat: usize,
    pub wires: Wires,
    pub firewalls: Firewalls,
    pub interfaces: Arc<[SimInterface]>,
}

fn service_address(seat: usize) -> SocketAddr {
    SocketAddr::from(([10, 0, seat as u8, 10], SERVICE_PORT))
}

impl Prober for SimProber {
    async fn own_ports(&self, _: Vec<IpAddr>) -> Vec<SocketAddr> {
        self.interfaces[self.seat].has_listener().then(|| service_address(self.seat)).into_iter().collect()
    }

    async fn is_open(&self, address: SocketAddr) -> bool {
        // Each member has a subnet of its own, and its HAProxy listens on all addresses.
        let IpAddr::V4(ip) = address.ip() else { return false };
        let to = usize::from(ip.octets()[2]);
        let there = self
            .wires
            .datagram(self.seat, to)
            .filter(|_| self.firewalls.admits(to, Source::Member(self.seat)));
        let Some((there, back)) = there.zip(self.wires.datagram(to, self.seat)) else {
            return pending().await;
        };
        runtime::sleep(there + back).await;
        self.interfaces[to].has_listener()
    }

    /// Clients open connections all the time, on a host that has the address and admits them.
    async fn clients(&self, _: Vec<IpAddr>) -> Option<Clients> {
        let has_clients = !self.interfaces[self.seat].present().is_empty();
        let is_admitted = self.firewalls.admits(self.seat, Source::Clients);
        let newest = SocketAddr::from(([192, 0, 2, 1], true_now().as_millis() as u16));
        Some((has_clients && is_admitted).then(|| (SERVICE_PORT, [newest].into())).into_iter().collect())
    }
}
