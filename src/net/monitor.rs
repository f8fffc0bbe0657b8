//! Notifications of changes in the kernel's network settings. A notification only says that it is time to list the
//! settings again.

use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use rtnetlink::MulticastGroup;

use super::NetError;

/// The minimum pause between two address listings. It limits vipd to 50 listings a second during a burst of changes.
/// The first listing after an idle period is not delayed.
pub const LISTING_PAUSE: Duration = Duration::from_millis(20);

/// The delay before retrying a failed address listing, or before reopening a broken netlink socket.
pub const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How often the addresses are listed even if no change is announced. A change can go unnoticed, because rtnetlink
/// skips messages that it cannot decode.
pub const LISTING_INTERVAL: Duration = Duration::from_secs(30);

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
