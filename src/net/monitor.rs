//! Notifications of changes in the kernel's network settings. A notification only says that it is time to list the
//! settings again.

use std::future::ready;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use rtnetlink::MulticastGroup;
use rtnetlink::packet_core::NetlinkPayload;
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::link::{InfoKind, LinkAttribute, LinkInfo};
use tokio::time::{Instant, sleep_until};

use super::NetlinkError;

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
pub type NetlinkMonitor = Pin<Box<dyn Stream<Item = ()> + Send>>;

/// Subscribes to the netlink multicast `groups`.
///
/// The socket is read only while the stream is polled. So messages wait in the kernel's bounded buffer, and not in
/// rtnetlink's unbounded queue. If the buffer overflows, the stream yields an item to signal the loss.
pub fn subscribe(groups: &[MulticastGroup]) -> Result<NetlinkMonitor, NetlinkError> {
    subscribe_if(groups, |_| true)
}

/// Like [`subscribe`], but skips the messages for which `matters` returns false.
pub fn subscribe_if(
    groups: &[MulticastGroup],
    matters: impl Fn(&RouteNetlinkMessage) -> bool + Send + 'static,
) -> Result<NetlinkMonitor, NetlinkError> {
    let notify = move |message: Option<_>| ready(message.as_ref().is_none_or(&matters).then_some(()));
    Ok(Box::pin(messages(groups)?.filter_map(notify)))
}

/// `None` stands for lost messages.
type NetlinkMessageStream = Pin<Box<dyn Stream<Item = Option<RouteNetlinkMessage>> + Send>>;

fn messages(groups: &[MulticastGroup]) -> Result<NetlinkMessageStream, NetlinkError> {
    let (mut connection, handle, mut messages) =
        rtnetlink::new_multicast_connection(groups).map_err(NetlinkError::Socket)?;
    let all = stream::poll_fn(move |cx| {
        // Capture `handle` in the closure, because dropping it would close the connection.
        let _ = &handle;
        let broken = connection.poll_unpin(cx).is_ready();
        match messages.poll_next_unpin(cx) {
            Poll::Pending if broken => Poll::Ready(None),
            next => next,
        }
    });
    Ok(Box::pin(all.map(|received| match received.ok()?.0.payload {
        NetlinkPayload::InnerMessage(message) => Some(message),
        _ => None,
    })))
}

/// The changes of all interfaces, for a task that has to list them all after each.
pub struct LinkChangeMonitor {
    messages: NetlinkMessageStream,
    /// A change waits for the end of the pause.
    has_change: bool,
    paused_until: Instant,
}

impl LinkChangeMonitor {
    pub fn subscribe() -> Result<Self, NetlinkError> {
        Ok(Self::of(messages(&[MulticastGroup::Link])?))
    }

    fn of(messages: NetlinkMessageStream) -> Self {
        Self { messages, has_change: false, paused_until: Instant::now() }
    }

    /// Notes a listing that `began` at that time, and has just ended.
    pub fn on_listed(&mut self, began: Instant) {
        self.paused_until = Instant::now() + LINK_PAUSE_MAX.min(began.elapsed() * LINK_PAUSE_FACTOR);
    }

    /// Waits for a change, and until the pause has ended. A tunnel's change does not wait, because the relay may have to repair
    /// it. Returns false if the socket has failed. Cancel-safe.
    pub async fn next(&mut self) -> bool {
        loop {
            tokio::select! {
                biased;
                () = sleep_until(self.paused_until), if self.has_change => return true,
                message = self.messages.next() => match message {
                    Some(Some(message)) if is_about_tunnel(&message) => return true,
                    Some(_) => self.has_change = true,
                    None => return false,
                },
            }
        }
    }

    /// Discards the changes so far, because the next listing shows them.
    pub fn sweep(&mut self) {
        self.has_change = false;
        sweep(&mut self.messages);
    }
}

fn is_about_tunnel(message: &RouteNetlinkMessage) -> bool {
    let (RouteNetlinkMessage::NewLink(link) | RouteNetlinkMessage::DelLink(link)) = message else {
        return false;
    };
    link.attributes.iter().any(|attribute| {
        matches!(attribute, LinkAttribute::LinkInfo(infos) if infos.contains(&LinkInfo::Kind(InfoKind::Vxlan)))
    })
}

/// Waits up to `wait` for a change notification. Returns false if the monitor socket has failed.
pub async fn wait_for_change(monitor: &mut NetlinkMonitor, wait: Duration) -> bool {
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
fn sweep(monitor: &mut (impl Stream + Unpin)) {
    for _ in 0..SWEEP {
        if !matches!(monitor.next().now_or_never(), Some(Some(_))) {
            break;
        }
    }
}

#[cfg(test)]
mod tests {
    use rtnetlink::packet_route::link::LinkMessage;

    use super::*;

    /// An interface of this kind changes every millisecond. Returns how often the interfaces are listed in ten seconds.
    async fn listings(kind: InfoKind, each_takes: Duration) -> u32 {
        let mut link = LinkMessage::default();
        link.attributes.push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]));
        let changes = stream::repeat(Some(RouteNetlinkMessage::DelLink(link))).then(async |message| {
            tokio::time::sleep(Duration::from_millis(1)).await;
            message
        });
        let mut links = LinkChangeMonitor::of(Box::pin(changes));
        let end = Instant::now() + Duration::from_secs(10);
        let mut count = 0;
        while links.next().await && Instant::now() < end {
            links.sweep();
            let began = Instant::now();
            tokio::time::advance(each_takes).await;
            links.on_listed(began);
            count += 1;
        }
        count
    }

    #[tokio::test(start_paused = true)]
    async fn containers_take_a_twentieth_of_the_time() {
        assert_eq!(listings(InfoKind::Veth, Duration::from_millis(25)).await, 20);
        let stalled = listings(InfoKind::Veth, Duration::from_secs(3)).await;
        assert_eq!(stalled, 2, "a stall prolongs the pause only to its limit");
    }

    #[tokio::test(start_paused = true)]
    async fn a_deleted_tunnel_does_not_wait() {
        assert!(listings(InfoKind::Vxlan, Duration::from_millis(25)).await > 300);
    }
}
