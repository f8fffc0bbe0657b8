//! Installs the relay's tunnel device and nftables rules. Reinstalls them if another program modifies them, or if the
//! host's network setup changes.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

use super::conntrack::{self, NatUsage};
use super::device::{self, VxlanDevice};
use super::netfilter::{self, NftChainOrSet, NftChangeMonitor, NftTable};
use super::rules::{self, RelayRuleset};
use super::{IpFamily, RelayError, RelayHostSettings, RelayPeer, filters, nft};
use vipd_model::Vip;
use vipd_net::loops::outside_interfaces;
use vipd_net::monitor::{LISTING_INTERVAL, LISTING_PAUSE, LinkChangeMonitor, RETRY_PAUSE};

#[derive(Debug)]
pub(super) struct RelayInstaller {
    host: RelayHostSettings,
    state: Mutex<RelayInstallerState>,
    /// Notified when the kernel's directions may have been lost or replaced.
    pub(super) reloaded: Notify,
}

#[derive(Default, Debug)]
struct RelayInstallerState {
    others: BTreeSet<RelayPeer>,
    /// `None` unless the device and the rules are fully installed.
    installed: Option<InstalledRelay>,
    /// Holds the task that watches the kernel for changes. Empty until the first installation has succeeded.
    watcher: JoinSet<()>,
}

#[derive(Debug)]
struct InstalledRelay {
    rules: RelayRuleset,
    /// The device as read back from the kernel after the installation. `listing` holds the rules that were read back.
    device: Option<VxlanDevice>,
    listing: Vec<u8>,
    is_guarded: bool,
}

impl InstalledRelay {
    /// Adds or removes the filter that drops outgoing TCP resets unless the nftables rules have approved them. A
    /// failure is not fatal, because forwarding works without this filter. Adding the filter can fail if the interface
    /// has an incompatible queueing discipline.
    async fn apply_guard(&self) {
        let Self { rules, device: Some(device), .. } = self else { return };
        let vips = if self.is_guarded { &rules.vips[..] } else { &[] };
        let interfaces: BTreeSet<_> = rules.entry.iter().chain(rules.outside.first()).collect();
        for interface in interfaces {
            if let Err(error) = filters::guard_resets(interface, device, vips).await {
                debug!(%error, "a flush of the nftables ruleset may reset forwarded connections");
            }
        }
    }

    fn is_intact(&self, rules: &RelayRuleset, device: &VxlanDevice, listing: &[u8]) -> bool {
        self.rules == *rules && self.device.as_ref() == Some(device) && self.listing == listing
    }
}

impl RelayInstaller {
    pub(super) fn new(host: RelayHostSettings) -> Self {
        Self { host, state: Mutex::default(), reloaded: Notify::new() }
    }

    /// Installs the device and the rules for relaying to `others`, and keeps them installed.
    pub(super) async fn keep(self: &Arc<Self>, others: BTreeSet<RelayPeer>) -> Result<(), RelayError> {
        let mut state = self.state.lock().await;
        state.others = others;
        if !state.watcher.is_empty() {
            return self.reconcile(&mut state).await.map(drop);
        }
        self.remove_other_ports().await?;
        // The rules of an earlier process may still carry connections, so a failure must leave them. A device without
        // rules carries none, and its filter would drop every reset.
        let is_inherited = match netfilter::tables().await {
            Ok(tables) => tables.iter().any(|table| rules::port(&table.name) == Some(self.port())),
            Err(_) => device::find(self.port()).await?.is_some(),
        };
        if let Err(error) = self.reconcile(&mut state).await {
            if !is_inherited {
                // Ignore a cleanup error. The installation error is the one that explains what went wrong.
                let _ = remove(self.port()).await;
            }
            return Err(error);
        }
        state.watcher.spawn(watch(Arc::downgrade(self)));
        Ok(())
    }

    pub(super) async fn close(&self) -> Result<(), RelayError> {
        let mut state = self.state.lock().await;
        *state = RelayInstallerState::default();
        let others = self.remove_other_ports().await;
        remove(self.port()).await.and(others)
    }

    fn port(&self) -> u16 {
        self.host.address.port()
    }

    /// Compares the kernel's state with the desired state, and reinstalls everything if they differ. Returns the
    /// maximum time to wait before the next comparison.
    async fn reconcile(&self, state: &mut RelayInstallerState) -> Result<Duration, RelayError> {
        let own = self.host.peer();
        let device = device::adopt_or_create(&self.host.cluster, &own).await?;
        let nat = conntrack::nat().await.map_err(RelayError::of_rules)?;
        let outside = outside().await?;
        let entry = outside.iter().find(|name| **name == self.host.interface).or(outside.first()).cloned();
        let rules = RelayRuleset {
            own: own.clone(),
            secret: self.host.secret,
            vips: self.usable_vips(entry.as_ref()),
            others: state.others.clone(),
            outside,
            entry,
            mac: device.mac,
            segments: device::segments(&own, &state.others),
            has_nat: nat == NatUsage::InUse,
            is_tracking: conntrack::is_tracking(),
        };
        let listing = self.listing().await?;
        if !state.installed.as_ref().is_some_and(|installed| installed.is_intact(&rules, &device, &listing)) {
            let is_repair = state.installed.take().is_some_and(|installed| installed.rules == rules);
            state.installed = Some(self.install(&device, rules).await?);
            if is_repair {
                info!(
                    "another program had changed the forwarding rules or their device, and they are restored"
                );
            }
        }
        // Poll more often while NAT is unused, because no event announces that the host has begun to track connections.
        Ok(if nat == NatUsage::Unused { RETRY_PAUSE } else { LISTING_INTERVAL })
    }

    async fn install(&self, device: &VxlanDevice, rules: RelayRuleset) -> Result<InstalledRelay, RelayError> {
        // Set up the gateways before loading the rules, because the rules forward packets to those gateways.
        device.connect(&rules.others, &rules.vips.iter().map(|vip| IpFamily::of(vip.ip())).collect()).await?;
        let tables = own_tables(self.port()).await;
        let families = rules.families();
        let is_unused = |table: &&NftTable| !families.iter().any(|family| table.is_of(*family));
        let unused: String = tables.iter().filter(is_unused).map(NftTable::deletion).collect();
        match load(unused, &rules).await {
            // Delete our tables and retry. Another version of vipd may have left sets with the same names but different
            // types.
            Err(RelayError::Refused(_)) if !tables.is_empty() => {
                load(tables.iter().map(NftTable::deletion).collect(), &rules).await?;
            }
            outcome => outcome?,
        }
        self.reloaded.notify_one();
        let listing = self.listing().await?;
        if let Some(entry) = &rules.entry {
            filters::deliver_on(entry, device).await?;
        }
        // A failed cleanup harms nothing, because no rule uses what a former member has left. The next installation tries
        // again. The routes go before the device is read back, because their number is part of its state.
        if let Err(error) = device.disconnect_all_but(&rules.others).await {
            warn!(%error, "the unused routes and tunnel entries of former members could not be deleted");
        }
        let installed =
            InstalledRelay { rules, device: device::find(self.port()).await?, listing, is_guarded: true };
        installed.apply_guard().await;
        if let Err(error) = delete_former_members(&installed.rules).await {
            warn!(%error, "the unused nftables sets and chains of former members could not be deleted");
        }
        Ok(installed)
    }

    /// Adds or removes the [`filters::guard_resets`] filter. The filter runs on every outgoing packet, so it is
    /// attached only while this host relays packets. A call made during an installation is skipped, and the next call
    /// applies the change.
    pub(super) async fn guard_resets(&self, is_wanted: bool) {
        let Ok(mut state) = self.state.try_lock() else { return };
        if let Some(installed) =
            state.installed.as_mut().filter(|installed| installed.is_guarded != is_wanted)
        {
            installed.is_guarded = is_wanted;
            installed.apply_guard().await;
        }
    }

    /// Returns the VIPs that the relay can forward. A host with IPv6 disabled cannot have IPv6 gateways, but can still
    /// forward its IPv4 VIPs.
    fn usable_vips(&self, interface: Option<&String>) -> Vec<Vip> {
        let ipv4: Vec<Vip> = self.host.vips.iter().copied().filter(|vip| vip.ip().is_ipv4()).collect();
        if !ipv4.is_empty() && interface.is_some_and(|name| is_ipv6_disabled(name)) {
            ipv4
        } else {
            self.host.vips.clone()
        }
    }

    async fn listing(&self) -> Result<Vec<u8>, RelayError> {
        netfilter::rules(&rules::table(self.port())).await.map_err(RelayError::of_rules)
    }

    /// Removes any relay that this cluster installed earlier, when it was configured with a different peer port. The
    /// relays of other clusters on this host are left alone.
    async fn remove_other_ports(&self) -> Result<(), RelayError> {
        for device in device::all().await? {
            if device.port != self.port() && device.cluster == self.host.cluster.as_str() {
                remove(device.port).await?;
            }
        }
        Ok(())
    }
}

/// Runs `deletions`, and loads the rules in the same transaction.
async fn load(deletions: String, rules: &RelayRuleset) -> Result<(), RelayError> {
    let script = deletions + &rules.script();
    if let Err(error) = nft::run(script.clone() + &rules.reassembly_script()).await {
        nft::run(script).await?;
        warn!(%error, "without the module nft_tproxy, a move breaks connections whose packets are fragmented");
    }
    Ok(())
}

/// Deletes the chains and sets of former members, which loading the rules leaves in place. This is a transaction of its
/// own, so that its failure cannot keep the rules from loading.
async fn delete_former_members(rules: &RelayRuleset) -> Result<(), RelayError> {
    let parts =
        netfilter::parts(rules::table(rules.own.address.port())).await.map_err(RelayError::of_rules)?;
    let script: String = parts
        .iter()
        .filter(|part| rules.is_of_former_member(&part.name))
        .map(NftChainOrSet::deletion)
        .collect();
    if script.is_empty() { Ok(()) } else { nft::run(script).await }
}

/// Removes the filters, the tables and the device for `port`. If the tables cannot be removed, the device is kept too,
/// because a later cleanup needs the device to find the tables.
pub(super) async fn remove(port: u16) -> Result<(), RelayError> {
    let was_installed = device::find(port).await?.is_some();
    filters::remove_guards(port, &if was_installed { outside().await? } else { Vec::new() }).await?;
    let tables = own_tables(port).await;
    if !tables.is_empty() {
        nft::run(tables.iter().map(NftTable::deletion).collect()).await?;
    }
    device::remove(port).await
}

async fn own_tables(port: u16) -> Vec<NftTable> {
    // Treat an error as an empty list, because a kernel without nftables has no tables.
    let tables = netfilter::tables().await.unwrap_or_default();
    tables.into_iter().filter(|table| rules::port(&table.name) == Some(port)).collect()
}

/// The interfaces on which clients' packets may arrive. The default route's interface comes first.
async fn outside() -> Result<Vec<String>, RelayError> {
    let mut found = outside_interfaces().await?;
    found.retain(|name| rules::quotable(name));
    Ok(found)
}

fn is_ipv6_disabled(interface: &str) -> bool {
    let switch = std::fs::read_to_string(format!("/proc/sys/net/ipv6/conf/{interface}/disable_ipv6"));
    !switch.is_ok_and(|switch| switch.trim() == "0")
}

/// Reconciles after each change of the host's rules or interfaces, until the relay is dropped or closed.
async fn watch(installer: Weak<RelayInstaller>) {
    let mut monitors = None;
    loop {
        // Subscribe before reconciling, so that no change is missed in between.
        if monitors.is_none() {
            monitors = NftChangeMonitor::subscribe().ok().zip(LinkChangeMonitor::subscribe().ok());
        }
        let began = Instant::now();
        let Some(installer) = installer.upgrade() else { return };
        // Always request fresh directions, even if `reconcile` finds nothing to repair. After somebody restores a saved
        // ruleset, the rules are correct but the directions stored with them are stale.
        installer.reloaded.notify_one();
        let outcome = installer.reconcile(&mut *installer.state.lock().await).await;
        drop(installer);
        if let Some((_, links)) = &mut monitors {
            links.on_listed(began);
        }
        match outcome {
            Ok(wait) => {
                // Rate-limit before waiting for a change, so that the first change after an idle period is handled at
                // once.
                sleep(LISTING_PAUSE.saturating_sub(began.elapsed())).await;
                let _ = timeout(wait, next_change(&mut monitors)).await;
            }
            Err(error) => {
                warn!(%error, "the forwarding rules could not be restored, trying again");
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn next_change(monitors: &mut Option<(NftChangeMonitor, LinkChangeMonitor)>) {
    let Some((rules, links)) = monitors else { return std::future::pending().await };
    let is_broken = tokio::select! {
        is_open = links.next() => !is_open,
        () = rules.next() => false,
    };
    rules.sweep();
    links.sweep();
    monitors.take_if(|_| is_broken);
}
