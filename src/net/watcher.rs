//! The task that tracks which VIPs are currently on the interface.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use rtnetlink::MulticastGroup;
use tokio::sync::watch;
use tracing::{info, warn};

use super::addresses::Seen;
use super::{Addresses, NetError};
use crate::model::Vip;

/// The netlink multicast groups that announce address changes and deleted or renamed interfaces.
pub(super) const GROUPS: [MulticastGroup; 3] =
    [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];

/// The minimum pause between two address listings. It limits vipd to 50 listings a second during a burst of changes.
/// The first listing after an idle period is not delayed.
pub(super) const LISTING_PAUSE: Duration = Duration::from_millis(20);

/// The delay before retrying a failed address listing, or before reopening a broken netlink socket.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the addresses are listed even if no change is announced. A change can go unnoticed, because rtnetlink
/// skips messages that it cannot decode.
pub(super) const LISTING_INTERVAL: Duration = Duration::from_secs(30);

/// The maximum number of queued messages to discard before one listing. This is enough to drain a full socket buffer
/// (rmem_default is 212992 bytes, and a message takes about 800 bytes).
const SWEEP: usize = 1024;

/// A stream of notifications from a netlink socket. It yields an item whenever a message arrives or messages are lost,
/// and ends when the socket fails.
pub(super) type Monitor = Pin<Box<dyn Stream<Item = ()> + Send>>;

/// Subscribes to the netlink multicast `groups`.
///
/// The socket is read only while the stream is polled. So messages wait in the kernel's bounded buffer, and not in
/// rtnetlink's unbounded queue. If the buffer overflows, the stream yields an item to signal the loss.
pub(super) fn subscribe(groups: &[MulticastGroup]) -> Result<Monitor, NetError> {
    let (mut connection, handle, mut messages) =
        rtnetlink::new_multicast_connection(groups).map_err(NetError::Socket)?;
    Ok(Box::pin(stream::poll_fn(move |cx| {
        // Capture `handle` in the closure, because dropping it would close the connection.
        let _ = &handle;
        let broken = connection.poll_unpin(cx).is_ready();
        match messages.poll_next_unpin(cx) {
            Poll::Ready(message) => Poll::Ready(message.map(|_| ())),
            Poll::Pending if broken => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })))
}

/// Lists the addresses after each change and publishes them on `tx`, until all receivers are dropped.
pub(super) async fn run(
    addresses: Addresses,
    monitor: Monitor,
    first: Seen,
    tx: watch::Sender<BTreeSet<Vip>>,
) {
    tokio::select! {
        () = tx.closed() => {}
        () = follow(&addresses, monitor, first, &tx) => {}
    }
}

async fn follow(
    addresses: &Addresses,
    mut monitor: Monitor,
    mut last: Seen,
    tx: &watch::Sender<BTreeSet<Vip>>,
) {
    let mut had_interface = true;
    tell(addresses, &BTreeSet::new(), &last.without_lifetime);
    let mut wait = LISTING_INTERVAL;
    loop {
        match tokio::time::timeout(wait, monitor.next()).await {
            Ok(Some(())) => sweep(&mut monitor),
            Ok(None) => {
                warn!("the netlink monitor broke, opening it again");
                tokio::time::sleep(RETRY_PAUSE).await;
                match subscribe(&GROUPS) {
                    Ok(new) => monitor = new,
                    Err(error) => warn!(%error, "the netlink monitor could not be opened"),
                }
            }
            Err(_elapsed) => {}
        }
        wait = match addresses.look().await {
            Ok(seen) => {
                tell(addresses, &last.without_lifetime, &seen.without_lifetime);
                tx.send_if_modified(|shown| {
                    let changed = *shown != seen.vips;
                    shown.clone_from(&seen.vips);
                    changed
                });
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
        tokio::time::sleep(LISTING_PAUSE).await;
    }
}

/// Discards the queued notifications. They are redundant, because the next listing reads the current state.
pub(super) fn sweep(monitor: &mut Monitor) {
    for _ in 0..SWEEP {
        if !matches!(monitor.next().now_or_never(), Some(Some(()))) {
            break;
        }
    }
}

/// Warns about each VIP that has become a permanent address since the last listing (FAULTS 72). The next refresh gives
/// the address a finite lifetime again.
fn tell(addresses: &Addresses, before: &BTreeSet<Vip>, now: &BTreeSet<Vip>) {
    for vip in now.difference(before) {
        warn!(
            %vip,
            interface = addresses.interface(),
            "the address is there without the lifetime of vip.lifetime_s; the next refresh sets it"
        );
    }
}
