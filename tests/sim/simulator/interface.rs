//! A simulated network interface. Its addresses outlive the daemon, and remain until they expire or the host loses
//! power.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use vipd_datapath::VipInterface;
use vipd_engine::decide::Permit;
use vipd_model::Vip;
use vipd_net::NetlinkError;
use vipd_runtime as runtime;
use vipd_runtime::simulated::{Simulation, true_now};

use crate::checks::referee::Referee;
use crate::invariants::Lost;
use crate::simulator::clients::Clients;

/// netlink answers within microseconds.
const NETLINK_LATENCY: Duration = Duration::from_micros(150);

/// The expiry time of an address that never expires.
const FOREVER: Duration = Duration::MAX;

#[derive(Default)]
struct Kernel {
    /// When each address expires, in true time.
    present: BTreeMap<Vip, Duration>,
    /// `vip.lifetime_s` of the daemon that adds the addresses.
    lifetime: Option<Duration>,
    /// The kernel refuses IPv6 addresses.
    ipv6_off: bool,
    /// No program listens for the clients.
    has_no_listener: bool,
    /// The listening program is frozen, but the kernel keeps running.
    is_stalled: bool,
    /// The listening program is at its `maxconn`, so new connections wait in the kernel.
    is_full: bool,
    /// Publishes the addresses to the running daemon. Each life gets a new channel.
    shown: Option<watch::Sender<BTreeSet<Vip>>>,
    /// When an address was last added.
    added_at: Duration,
    refusals: u64,
    expired: u64,
    expired_on_owner: u64,
}

impl Kernel {
    fn vips(&self) -> BTreeSet<Vip> {
        self.present.keys().copied().collect()
    }
}

/// The interface of one member. Cheap to clone.
#[derive(Clone)]
pub struct SimInterface {
    seat: usize,
    kernel: Arc<Mutex<Kernel>>,
    referee: Referee,
    clients: Clients,
}

impl SimInterface {
    pub fn new(seat: usize, referee: Referee, clients: Clients, lifetime: Option<Duration>) -> Self {
        let kernel = Arc::new(Mutex::new(Kernel { lifetime, ..Kernel::default() }));
        Self { seat, kernel, referee, clients }
    }

    fn lock(&self) -> MutexGuard<'_, Kernel> {
        self.kernel.lock()
    }

    /// Returns the channel on which a starting daemon watches the addresses.
    pub fn watch(&self) -> watch::Receiver<BTreeSet<Vip>> {
        let mut kernel = self.lock();
        let (tx, rx) = watch::channel(kernel.vips());
        kernel.shown = Some(tx);
        rx
    }

    pub fn present(&self) -> BTreeSet<Vip> {
        self.lock().vips()
    }

    /// When an address was last added.
    pub fn added_at(&self) -> Duration {
        self.lock().added_at
    }

    /// Deletes the address as an operator would.
    pub fn delete(&self, vip: Vip) {
        self.change(|present| present.remove(&vip).is_some());
    }

    /// Removes all addresses, as a power failure does.
    pub fn clear(&self) {
        self.change(|present| !std::mem::take(present).is_empty());
    }

    /// Switches IPv6 off or on. Switching it off removes the IPv6 addresses.
    pub fn switch_ipv6(&self, off: bool) {
        self.lock().ipv6_off = off;
        if off {
            self.change(|present| {
                let before = present.len();
                present.retain(|vip, _| !vip.ip().is_ipv6());
                present.len() != before
            });
        }
    }

    pub fn set_listener(&self, listens: bool) {
        // The kernel closes the connections of a program that has exited.
        if !listens {
            self.clients.close_sockets_on(self.seat);
        }
        self.lock().has_no_listener = !listens;
    }

    pub fn has_listener(&self) -> bool {
        !self.lock().has_no_listener
    }

    pub fn set_stalled(&self, is_stalled: bool) {
        self.lock().is_stalled = is_stalled;
    }

    pub fn is_stalled(&self) -> bool {
        self.lock().is_stalled
    }

    pub fn fill(&self) {
        self.lock().is_full = true;
    }

    pub fn is_full(&self) -> bool {
        self.lock().is_full
    }

    pub fn refuses(&self, vip: Vip) -> bool {
        self.lock().ipv6_off && vip.ip().is_ipv6()
    }

    /// How often the kernel refused an address, and how many expired.
    pub fn counts(&self) -> (u64, u64) {
        let kernel = self.lock();
        (kernel.refusals, kernel.expired)
    }

    /// How many addresses have expired while this member owned the VIP.
    pub fn expired_on_owner(&self) -> u64 {
        self.lock().expired_on_owner
    }

    fn change(&self, change: impl FnOnce(&mut BTreeMap<Vip, Duration>) -> bool) -> bool {
        let mut kernel = self.lock();
        let changed = change(&mut kernel.present);
        if changed && let Some(shown) = &kernel.shown {
            shown.send_replace(kernel.vips());
        }
        changed
    }

    /// Adds the address, or renews its lifetime.
    fn set(&self, vip: Vip) {
        let lifetime = self.lock().lifetime;
        self.set_until(vip, lifetime.map_or(FOREVER, |lifetime| true_now() + lifetime));
    }

    /// Adds the address, and spawns a task that removes it at `end` unless its lifetime has changed meanwhile.
    fn set_until(&self, vip: Vip, end: Duration) {
        let mut kernel = self.lock();
        let before = kernel.present.insert(vip, end);
        if before.is_none() {
            kernel.added_at = true_now();
        }
        if before.is_none()
            && let Some(shown) = &kernel.shown
        {
            shown.send_replace(kernel.vips());
        }
        if end != FOREVER && before != Some(end) {
            Simulation::spawn(self.clone().expire(vip, end));
        }
    }

    async fn expire(self, vip: Vip, end: Duration) {
        while true_now() < end {
            Simulation::sleep(end.saturating_sub(true_now())).await;
        }
        if self.lock().present.get(&vip) != Some(&end) {
            return;
        }
        if self.change(|present| present.remove(&vip).is_some()) {
            self.lock().expired += 1;
            self.lock().expired_on_owner += u64::from(self.referee.owns(self.seat));
            self.referee.address_lost(self.seat, vip, Lost::Expired);
        }
    }
}

impl VipInterface for SimInterface {
    async fn add(&self, vip: Vip, _: &Permit) -> Result<(), NetlinkError> {
        self.restore(vip).await
    }

    async fn restore(&self, vip: Vip) -> Result<(), NetlinkError> {
        runtime::sleep(NETLINK_LATENCY).await;
        if self.refuses(vip) {
            self.lock().refusals += 1;
            let source = io::Error::from(io::ErrorKind::PermissionDenied);
            return Err(NetlinkError::Refused { what: "setting an address", source });
        }
        self.set(vip);
        Ok(())
    }

    async fn renew(&self, vip: Vip) -> Result<(), NetlinkError> {
        runtime::sleep(NETLINK_LATENCY).await;
        if self.present().contains(&vip) {
            self.set(vip);
        }
        Ok(())
    }

    async fn limit(&self, vip: Vip, lifetime: Duration) -> Result<(), NetlinkError> {
        runtime::sleep(NETLINK_LATENCY).await;
        let limit = true_now() + lifetime;
        let end = self.lock().present.get(&vip).copied();
        if end.is_some_and(|end| limit < end) {
            self.set_until(vip, limit);
        }
        Ok(())
    }

    async fn remove(&self, vip: Vip, _: impl FnOnce(usize) + Send + 'static) -> Result<(), NetlinkError> {
        runtime::sleep(NETLINK_LATENCY).await;
        self.clients.close_sockets_of(self.seat, vip);
        if self.change(|present| present.remove(&vip).is_some()) {
            self.referee.address_lost(self.seat, vip, Lost::Removed);
        }
        Ok(())
    }
}
