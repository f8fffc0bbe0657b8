//! The overlay addresses on one interface.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use super::{VipInterface, watcher};
use crate::relay_datapath::sockets;
use vipd_engine::decide::Permit;
use vipd_engine::decide::timing::CONNECTION_CLOSE_WAIT;
use vipd_model::Vip;
use vipd_net::NetlinkError;
use vipd_net::request::{FOREVER, NetlinkHandle, ask, find_interface, is_local, list, remove, set, valid_s};
use vipd_runtime::send_if_changed;

/// How often the kernel is asked whether it has set up a new address.
const SET_UP_POLL: Duration = Duration::from_millis(1);

/// A handle to the overlay addresses on one interface. Cheap to clone.
#[derive(Clone, Debug)]
pub struct KernelVipInterface(Arc<VipInterfaceState>);

#[derive(Debug)]
struct VipInterfaceState {
    interface: String,
    vips: Vec<Vip>,
    lifetime_s: u32,
    present: watch::Sender<bool>,
    /// The interface's index at the last successful lookup by name. The index still finds the interface and its
    /// addresses after a rename.
    last_index: AtomicU32,
}

/// The result of listing the interface's addresses.
pub(super) struct VipListing {
    pub(super) vips: BTreeSet<Vip>,
    /// The VIPs that the kernel would never expire, even though `lifetime_s` requires a finite lifetime.
    pub(super) without_lifetime: BTreeSet<Vip>,
}

impl KernelVipInterface {
    /// Watches which of `vips` are assigned to `interface`. The returned receiver reflects each change within
    /// milliseconds. Watching stops when the last receiver is dropped. If `lifetime_s` > 0, the kernel removes any
    /// address that is not renewed within that many seconds. The removal may be up to a second late.
    ///
    /// Fails if the interface is missing or netlink does not work. Reading needs no CAP_NET_ADMIN;
    /// [`may_configure`](super::may_configure) checks for that capability.
    pub async fn open(
        interface: &str,
        vips: Vec<Vip>,
        lifetime_s: u32,
    ) -> Result<(KernelVipInterface, watch::Receiver<BTreeSet<Vip>>), NetlinkError> {
        let addresses = KernelVipInterface(Arc::new(VipInterfaceState {
            interface: interface.to_owned(),
            vips,
            lifetime_s,
            present: watch::Sender::new(false),
            last_index: AtomicU32::new(0),
        }));
        // Subscribe before the first listing, so that a change between the two is not lost.
        let monitor = watcher::subscribe(&addresses)?;
        let seen = addresses.list_vips().await?;
        if !addresses.has_interface() {
            return Err(NetlinkError::NoInterface(interface.to_owned()));
        }
        let (tx, rx) = watch::channel(seen.vips.clone());
        tokio::spawn(watcher::run(addresses.clone(), monitor, seen, tx));
        Ok((addresses, rx))
    }

    /// Removes `vip` from `interface`, which may differ from the configured interface. Returns whether the address was
    /// there. Its connections are reset first, and `on_reset` gets their number.
    pub async fn remove_from(
        interface: &str,
        vip: Vip,
        on_reset: impl FnOnce(usize) + Send + 'static,
    ) -> Result<bool, NetlinkError> {
        if is_on(interface, vip).await {
            close_connections(vip, on_reset).await;
        }
        remove_entries(interface, vip).await
    }

    /// Moves `vip` from `former` to the configured interface, if it is there. Clients may be using the address, so it is added
    /// first. Returns whether it was there.
    pub async fn take_from(&self, former: &str, vip: Vip) -> Result<bool, NetlinkError> {
        if is_on(former, vip).await {
            self.restore(vip).await?;
            self.wait_until_set_up(BTreeSet::from([vip])).await;
        }
        remove_entries(former, vip).await
    }

    /// Waits, for one second in all, until the kernel accepts packets for the `new` VIPs. It lists an IPv6 address at once, but
    /// leaves its local route to a worker, even without duplicate address detection (addrconf_dad_work in
    /// net/ipv6/addrconf.c). On a busy host that takes milliseconds, in which the clients' packets would be lost.
    pub(super) async fn wait_until_set_up(&self, mut new: BTreeSet<Vip>) {
        let Some(index) = self.index() else { return };
        new.retain(|vip| vip.ip().is_ipv6());
        if new.is_empty() {
            return;
        }
        let set_up = ask(|handle| async move {
            for vip in new {
                while !is_local(&handle, index, vip).await {
                    tokio::time::sleep(SET_UP_POLL).await;
                }
            }
            Ok(())
        });
        if let Err(error) = set_up.await {
            tracing::warn!(%error, "a new IPv6 VIP may not get its packets yet: see ip -6 route show table local");
        }
    }

    /// Whether the interface exists. Without it every `add` fails (FAULTS 75).
    pub fn has_interface(&self) -> bool {
        *self.0.present.borrow()
    }

    /// The interface's index at the last listing; `None` while it is missing.
    pub(super) fn index(&self) -> Option<u32> {
        self.has_interface().then(|| self.0.last_index.load(Ordering::Relaxed))
    }

    /// Reports changes of [`has_interface`](Self::has_interface).
    pub fn watch_interface(&self) -> watch::Receiver<bool> {
        self.0.present.subscribe()
    }

    /// The interface's name, from the configuration.
    pub fn interface(&self) -> &str {
        &self.0.interface
    }

    /// Lists the addresses once.
    pub(super) async fn list_vips(&self) -> Result<VipListing, NetlinkError> {
        ask(|handle| async move {
            let found = match self.locate(&handle).await? {
                Some(index) => list(&handle, index, &self.0.vips).await?,
                None => Vec::new(),
            };
            let without_lifetime =
                found.iter().filter(|(_, entry)| self.0.lifetime_s > 0 && valid_s(entry) == FOREVER);
            Ok(VipListing {
                vips: found.iter().map(|(vip, _)| *vip).collect(),
                without_lifetime: without_lifetime.map(|(vip, _)| *vip).collect(),
            })
        })
        .await
    }

    /// Returns the index of the configured interface. If no interface has that name now, returns the last known index,
    /// because the interface may have been renamed. Returns `None` if the interface was never found.
    async fn locate(&self, handle: &NetlinkHandle) -> Result<Option<u32>, NetlinkError> {
        match find_interface(handle, &self.0.interface).await {
            Ok(index) => {
                self.0.last_index.store(index, Ordering::Relaxed);
                send_if_changed(&self.0.present, true);
                Ok(Some(index))
            }
            Err(NetlinkError::NoInterface(_)) => {
                send_if_changed(&self.0.present, false);
                let last = self.0.last_index.load(Ordering::Relaxed);
                Ok((last != 0).then_some(last))
            }
            Err(other) => Err(other),
        }
    }

    /// Sets the lifetime of those entries of `vip` whose remaining seconds satisfy `applies`.
    ///
    /// Checks first that the address exists, because the netlink request that renews an address also adds a missing
    /// one. If the address is deleted between the check and the renewal, this call adds it back.
    async fn set_lifetime(
        &self,
        vip: Vip,
        lifetime_s: u32,
        applies: impl Fn(u32) -> bool,
    ) -> Result<(), NetlinkError> {
        ask(|handle| async move {
            let Some(index) = self.locate(&handle).await? else {
                return Ok(());
            };
            let mut outcome = Ok(());
            for (_, found) in list(&handle, index, &[vip]).await? {
                if applies(valid_s(&found)) {
                    let prefix_len = found.header.prefix_len;
                    let set = set(&handle, index, vip, prefix_len, &self.0.interface, lifetime_s).await;
                    outcome = outcome.and(set);
                }
            }
            outcome
        })
        .await
    }
}

async fn is_on(interface: &str, vip: Vip) -> bool {
    let listed = ask(|handle| async move {
        let index = find_interface(&handle, interface).await?;
        list(&handle, index, &[vip]).await
    });
    listed.await.is_ok_and(|entries| !entries.is_empty())
}

/// Returns whether `interface` had `vip`.
async fn remove_entries(interface: &str, vip: Vip) -> Result<bool, NetlinkError> {
    ask(|handle| async move {
        let index = match find_interface(&handle, interface).await {
            Err(NetlinkError::NoInterface(_)) => return Ok(false),
            found => found?,
        };
        let found = list(&handle, index, &[vip]).await?;
        let was_there = !found.is_empty();
        for (_, entry) in found {
            remove(&handle, entry).await?;
        }
        Ok(was_there)
    })
    .await
}

impl VipInterface for KernelVipInterface {
    /// If the address already exists, adopts it and resets its lifetime. Makes a single attempt, with a one-second
    /// timeout.
    async fn add(&self, vip: Vip, _permit: &Permit) -> Result<(), NetlinkError> {
        self.restore(vip).await
    }

    async fn restore(&self, vip: Vip) -> Result<(), NetlinkError> {
        ask(|handle| async move {
            let index = find_interface(&handle, &self.0.interface).await?;
            set(&handle, index, vip, vip.prefix_len(), &self.0.interface, self.0.lifetime_s).await
        })
        .await
    }

    async fn renew(&self, vip: Vip) -> Result<(), NetlinkError> {
        self.set_lifetime(vip, self.0.lifetime_s, |_| true).await
    }

    async fn limit(&self, vip: Vip, lifetime: Duration) -> Result<(), NetlinkError> {
        let lifetime_s = u32::try_from(lifetime.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1);
        self.set_lifetime(vip, lifetime_s, |left_s| left_s > lifetime_s).await
    }

    /// Resets the address's connections, and then removes it regardless of its prefix length, even if the interface was
    /// renamed. Makes a single attempt, with a one-second timeout.
    async fn remove(
        &self,
        vip: Vip,
        on_reset: impl FnOnce(usize) + Send + 'static,
    ) -> Result<(), NetlinkError> {
        close_connections(vip, on_reset).await;
        ask(|handle| async move {
            let Some(index) = self.locate(&handle).await? else {
                return Ok(());
            };
            let mut outcome = Ok(());
            for (_, found) in list(&handle, index, &[vip]).await? {
                // Try them all, even if one cannot be removed.
                outcome = outcome.and(remove(&handle, found).await);
            }
            outcome
        })
        .await
    }
}

/// Resets every connection of `vip`, whichever program has it. Without the address the kernel could send no reset, and a
/// client that waits in silence would wait for hours. A failure does not stop the removal.
async fn close_connections(vip: Vip, on_reset: impl FnOnce(usize) + Send + 'static) {
    let close = tokio::task::spawn_blocking(move || {
        let _shared = sockets::CLOSING.read();
        sockets::close(&[vip], |listed| on_reset(listed.len()))
    });
    let why = match tokio::time::timeout(CONNECTION_CLOSE_WAIT, close).await {
        Ok(Ok(Ok(_))) => return,
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(error) => error.to_string(),
    };
    tracing::warn!(%vip, why, "not all connections were reset before the address was removed, so their clients may wait");
}
