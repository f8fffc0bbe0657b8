//! The task that tracks which VIPs are currently on the interface.

use std::collections::BTreeSet;

use rtnetlink::MulticastGroup;
use rtnetlink::packet_route::RouteNetlinkMessage as Message;
use tokio::sync::watch;
use tracing::{info, warn};

use super::KernelVipInterface;
use super::addresses::VipListing;
use vipd_model::Vip;
use vipd_net::NetlinkError;
use vipd_net::monitor::{
    LISTING_INTERVAL, LISTING_PAUSE, NetlinkMonitor, RETRY_PAUSE, subscribe_if, wait_for_change,
};
use vipd_runtime::send_if_changed;

/// The netlink multicast groups that announce address changes and deleted or renamed interfaces.
const GROUPS: [MulticastGroup; 3] =
    [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];

/// Subscribes to the changes of the VIPs' interface. On a host with containers, most changes concern other interfaces.
pub(super) fn subscribe(addresses: &KernelVipInterface) -> Result<NetlinkMonitor, NetlinkError> {
    let addresses = addresses.clone();
    subscribe_if(&GROUPS, move |message| {
        // While the interface is missing, any other one may get its name.
        let Some(own) = addresses.index() else { return true };
        match message {
            Message::NewLink(link) | Message::DelLink(link) => link.header.index == own,
            Message::NewAddress(address) | Message::DelAddress(address) => address.header.index == own,
            _ => true,
        }
    })
}

/// Lists the addresses after each change and publishes them on `tx`, until all receivers are dropped.
pub(super) async fn run(
    addresses: KernelVipInterface,
    monitor: NetlinkMonitor,
    first: VipListing,
    tx: watch::Sender<BTreeSet<Vip>>,
) {
    tokio::select! {
        () = tx.closed() => {}
        () = follow(&addresses, monitor, first, &tx) => {}
    }
}

async fn follow(
    addresses: &KernelVipInterface,
    mut monitor: NetlinkMonitor,
    mut last: VipListing,
    tx: &watch::Sender<BTreeSet<Vip>>,
) {
    let mut had_interface = true;
    tell(addresses, &BTreeSet::new(), &last.without_lifetime);
    let mut wait = LISTING_INTERVAL;
    loop {
        if !wait_for_change(&mut monitor, wait).await {
            warn!("the netlink monitor broke, opening it again");
            tokio::time::sleep(RETRY_PAUSE).await;
            match subscribe(addresses) {
                Ok(new) => monitor = new,
                Err(error) => warn!(%error, "the netlink monitor could not be opened"),
            }
        }
        let mut have_vips_changed = false;
        wait = match addresses.list_vips().await {
            Ok(seen) => {
                tell(addresses, &last.without_lifetime, &seen.without_lifetime);
                addresses.wait_until_set_up(&seen.vips - &last.vips).await;
                have_vips_changed = send_if_changed(tx, seen.vips.clone());
                last = seen;
                LISTING_INTERVAL
            }
            Err(error) => {
                warn!(%error, "the addresses could not be listed, trying again");
                RETRY_PAUSE
            }
        };
        if had_interface != addresses.has_interface() {
            had_interface = !had_interface;
            if had_interface {
                info!(interface = addresses.interface(), "the interface is there again");
            } else {
                warn!(interface = addresses.interface(), "the interface is gone or renamed");
            }
        }
        // A new owner adds its VIPs one after the other, and its clients wait until it has seen the last.
        if !have_vips_changed {
            tokio::time::sleep(LISTING_PAUSE).await;
        }
    }
}

/// Warns about each VIP that has become a permanent address since the last listing (FAULTS 72). The next refresh gives
/// the address a finite lifetime again.
fn tell(addresses: &KernelVipInterface, before: &BTreeSet<Vip>, now: &BTreeSet<Vip>) {
    for vip in now.difference(before) {
        warn!(
            %vip,
            interface = addresses.interface(),
            "the address is there without the lifetime of vip.lifetime_s; the next refresh sets it"
        );
    }
}
