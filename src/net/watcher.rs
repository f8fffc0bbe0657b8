//! The task that keeps the set of present addresses up to date.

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

/// Messages about addresses, and about interfaces that are gone or renamed.
pub(super) const GROUPS: [MulticastGroup; 3] =
    [MulticastGroup::Link, MulticastGroup::Ipv4Ifaddr, MulticastGroup::Ipv6Ifaddr];

/// The pause between two listings. A storm of changes then causes at most 50 listings a second. The first one after a
/// quiet time is not delayed.
pub(super) const LISTING_PAUSE: Duration = Duration::from_millis(20);

/// The pause after a failed listing, and before a broken monitor is opened again.
pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the addresses are listed even if no change is announced. A change can go unnoticed, because rtnetlink
/// skips messages that it cannot decode.
pub(super) const LISTING_INTERVAL: Duration = Duration::from_secs(30);

/// The most queued messages that are discarded before one listing. A full socket buffer holds fewer (rmem_default is
/// 212992 bytes, and a message takes about 800).
const SWEEP: usize = 1024;

/// The monitor socket. It yields an item for each message and for each loss of messages, and ends when the socket
/// breaks.
pub(super) type Monitor = Pin<Box<dyn Stream<Item = ()> + Send>>;

/// Subscribes to the changes of these groups.
///
/// The socket is read only while the stream is polled. So messages wait in the kernel's bounded buffer, and not in
/// rtnetlink's unbounded queue. If the buffer overflows, the loss is an item too.
pub(super) fn subscribe(groups: &[MulticastGroup]) -> Result<Monitor, NetError> {
    let (mut connection, handle, mut messages) =
        rtnetlink::new_multicast_connection(groups).map_err(NetError::Socket)?;
    Ok(Box::pin(stream::poll_fn(move |cx| {
        // The connection ends with its handle, so the handle is kept.
        let _ = &handle;
        let broken = connection.poll_unpin(cx).is_ready();
        match messages.poll_next_unpin(cx) {
            Poll::Ready(message) => Poll::Ready(message.map(|_| ())),
            Poll::Pending if broken => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    })))
}

/// Lists the addresses after each change and publishes them, until nobody reads them.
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

/// Drops the messages that are already there. The next listing shows what they announced.
pub(super) fn sweep(monitor: &mut Monitor) {
    for _ in 0..SWEEP {
        if !matches!(monitor.next().now_or_never(), Some(Some(()))) {
            break;
        }
    }
}

/// Logs addresses without a lifetime (FAULTS 72). The next refresh sets it.
fn tell(addresses: &Addresses, before: &BTreeSet<Vip>, now: &BTreeSet<Vip>) {
    for vip in now.difference(before) {
        warn!(
            %vip,
            interface = addresses.interface(),
            "the address is there without the lifetime of vip.lifetime_s; the next refresh sets it"
        );
    }
}
