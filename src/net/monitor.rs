//! Notifications of changes in the kernel's network settings. A notification only says that it is time to list the
//! settings again.

use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use tokio::time::{Instant, sleep_until};

use super::NetError;

/// The minimum pause between two address listings. It limits vipd to 50 listings a second during a burst of changes.
/// The first listing after an idle period is not delayed.
pub const LISTING_PAUSE: Duration = Duration::from_millis(20);

/// The delay before retrying a failed address listing, or before reopening a broken netlink socket.
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the addresses are listed even if no change is announced. A change can go unnoticed, because rtnetlink
/// skips messages that it cannot decode.
pub const LISTING_INTERVAL: Duration = Duration::from_secs(30);

/// After a listing of all interfaces, their changes wait this multiple of the time that it took. Containers that come and go then
/// cost a listing task 5 % of a core at most.
const LINK_PAUSE_FACTOR: u32 = 20;

/// A longer listing was probably stalled.
const LINK_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The maximum number of queued messages to discard before one listing. This is enough to drain a full socket buffer
/// (rmem_default is 212992 bytes, and a message takes about 800 bytes).
const SWEEP: usize = 1024;

/// A stream of notifications from a netlink socket. It yields an item whenever a message arrives or messages are lost,
/// and ends when the socket fails.
pub type Monitor = Pin<Box<dyn Stream<Item = ()> + Send>>;

/// Subscribes to the netlink multicast `groups`.
///
/// The socket is read only while the stream is polled. So messages wait in the kernel's bounded buffer, and not in
/// rtnetlink's unbounded queue. If the buffer overflows, the stream yields an item to signal the loss.
pub fn subscribe(groups: &[MulticastGroup]) -> Result<Monitor, NetError> {
    subscribe_if(groups, |_| true)
}

/// Like [`subscribe`], but skips the messages for which `matters` returns false.
pub fn subscribe_if(
    groups: &[MulticastGroup],
    matters: impl Fn(&RouteNetlinkMessage) -> bool + Send + 'static,
) -> Result<Monitor, NetError> {
    let (mut connection, handle, mut messages) =
        rtnetlink::new_multicast_connection(groups).map_err(NetError::Socket)?;
    let all = stream::poll_fn(move |cx| {
        // Capture `handle` in the closure, because dropping it would close the connection.
        let _ = &handle;
        let broken = connection.poll_unpin(cx).is_ready();
        match messages.poll_next_unpin(cx) {
            Poll::Ready(message) => Poll::Ready(message),
            Poll::Pending if broken => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    });
    Ok(Box::pin(all.filter_map(move |received| {
        let is_skipped = match received.map(|(message, _)| message.payload) {
            Ok(NetlinkPayload::InnerMessage(message)) => !matters(&message),
            Ok(_) | Err(_) => false,
        };
        std::future::ready((!is_skipped).then_some(()))
    })))
}

/// The changes of all interfaces, for a task that has to list them all after each.
pub struct LinkChanges {
    monitor: Monitor,
    paused_until: Instant,
    last_listing: Duration,
}

impl LinkChanges {
    pub fn subscribe() -> Result<Self, NetError> {
        Ok(Self {
            monitor: subscribe(&[MulticastGroup::Link])?,
            paused_until: Instant::now(),
            last_listing: Duration::ZERO,
        })
    }

    /// Notes a listing that `began` at that time, and has just ended. The quicker of the last two decides, because one may have
    /// included a repair.
    pub fn on_listed(&mut self, began: Instant) {
        let before = std::mem::replace(&mut self.last_listing, began.elapsed());
        self.paused_until =
            Instant::now() + LINK_PAUSE_MAX.min(before.min(self.last_listing) * LINK_PAUSE_FACTOR);
    }

    /// Waits for a change, and until the pause has ended. Returns false if the socket has failed. Cancel-safe.
    pub async fn next(&mut self) -> bool {
        sleep_until(self.paused_until).await;
        self.monitor.next().await.is_some()
    }

    /// See [`sweep`].
    pub fn sweep(&mut self) {
        sweep(&mut self.monitor);
    }
}

/// Waits up to `wait` for a change notification. Returns false if the monitor socket has failed.
pub async fn wait_for_change(monitor: &mut Monitor, wait: Duration) -> bool {
    match tokio::time::timeout(wait, monitor.next()).await {
        Ok(Some(())) => {
            sweep(monitor);
            true
        }
        Ok(None) => false,
        Err(_elapsed) => true,
    }
}

/// Discards the queued notifications. They are redundant, because the next listing reads the current state.
pub fn sweep(monitor: &mut Monitor) {
    for _ in 0..SWEEP {
        if !matches!(monitor.next().now_or_never(), Some(Some(()))) {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The interfaces change without a break. Returns how often they are listed in ten seconds.
    async fn listings(each_takes: Duration) -> u32 {
        let mut links = LinkChanges {
            monitor: Box::pin(stream::repeat(())),
            paused_until: Instant::now(),
            last_listing: each_takes,
        };
        let (end, mut count) = (Instant::now() + Duration::from_secs(10), 0);
        while links.next().await && Instant::now() < end {
            let began = Instant::now();
            tokio::time::advance(each_takes).await;
            links.on_listed(began);
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn changing_interfaces_take_a_twentieth_of_the_time() {
        assert_eq!(listings(Duration::from_millis(25)).await, 20);
        assert_eq!(listings(Duration::from_secs(3)).await, 2, "a stall prolongs the pause only to its limit");
    }
}
