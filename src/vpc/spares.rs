//! Connections that are opened before a request needs them.

use std::collections::VecDeque;
use std::fmt::Display;
use std::future::Future;
use std::pin::pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a spare connection is kept. An election ends well within this time, and a server waits longer for the
/// first request.
const LIFETIME: Duration = Duration::from_secs(1);

/// How long a spare may take to open before its request also dials. A handshake within a region takes a few
/// milliseconds, but a lost SYN is only sent again after a second.
const HEAD_START: Duration = Duration::from_millis(50);

/// The thread that opens spare connections. On the main thread their TLS handshakes would delay the election. Requests
/// are still written on the main thread, where the gate closes.
static HANDSHAKES: LazyLock<Option<Runtime>> =
    LazyLock::new(|| start_thread(thread::available_parallelism().map_or(1, usize::from)));

/// Connections that are open or being opened, oldest first. No request has used them.
#[derive(Debug)]
pub(super) struct Spares<C> {
    queue: Mutex<VecDeque<Spare<C>>>,
    is_open: fn(&mut C) -> bool,
}

#[derive(Debug)]
struct Spare<C> {
    dialed: Instant,
    /// Yields `None` if the connection could not be opened.
    opening: JoinHandle<Option<C>>,
}

impl<C> Drop for Spare<C> {
    fn drop(&mut self) {
        self.opening.abort();
    }
}

impl<C: Send + 'static> Spares<C> {
    pub(super) fn new(is_open: fn(&mut C) -> bool) -> Arc<Self> {
        // Starts the thread now, so that no election waits for it.
        LazyLock::force(&HANDSHAKES);
        Arc::new(Self { queue: Mutex::default(), is_open })
    }

    /// Begins to open connections until there are `wanted`. Failed ones count until they expire, so a series of
    /// elections opens at most `wanted` unused connections a second.
    pub(super) fn fill<E: Display, F>(self: &Arc<Self>, wanted: usize, dial: impl Fn() -> F)
    where
        F: Future<Output = Result<C, E>> + Send + 'static,
    {
        let Some(handshakes) = HANDSHAKES.as_ref() else { return };
        let mut spares = self.unexpired();
        while spares.len() < wanted {
            let connection = dial();
            let opening = handshakes.spawn(async {
                connection
                    .await
                    .inspect_err(|error| tracing::debug!(%error, "a spare connection failed"))
                    .ok()
            });
            spares.push_back(Spare { dialed: Instant::now(), opening });
        }
        let this = Arc::clone(self);
        tokio::spawn(async move {
            sleep(LIFETIME).await;
            drop(this.unexpired());
        });
    }

    /// Returns a spare connection. Runs `dial` if there is none, or if the spare one has failed, is closed or is late.
    pub(super) async fn take_or<E>(&self, dial: impl Future<Output = Result<C, E>>) -> Result<C, E> {
        let Some(mut spare) = self.unexpired().pop_front() else { return dial.await };
        let late = spare.dialed + HEAD_START;
        let mut opened = pin!(async {
            let mut connection = (&mut spare.opening).await.ok()??;
            (self.is_open)(&mut connection).then_some(connection)
        });
        match timeout_at(late, &mut opened).await {
            Ok(Some(connection)) => Ok(connection),
            Ok(None) => dial.await,
            Err(_late) => tokio::select! {
                Some(connection) = opened => Ok(connection),
                dialed = dial => dialed,
            },
        }
    }

    /// Closes the connections that have expired, and returns the others.
    fn unexpired(&self) -> MutexGuard<'_, VecDeque<Spare<C>>> {
        let mut spares = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        spares.retain(|spare| spare.dialed.elapsed() < LIFETIME);
        spares
    }
}

fn start_thread(cores: usize) -> Option<Runtime> {
    // With one core the handshakes would delay the election on any thread.
    if cores < 2 {
        return None;
    }
    let runtime =
        Builder::new_multi_thread().worker_threads(1).thread_name("handshakes").enable_all().build();
    if let Err(error) = &runtime {
        tracing::warn!(%error, "connections to EC2 cannot be opened in advance: moves take slightly longer");
    }
    runtime.ok()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::sync::{Notify, mpsc};
    use tokio::time::timeout;

    use super::*;

    type Dialed = Result<&'static str, &'static str>;

    const SPARE: Dialed = Ok("spare");
    const OWN: Dialed = Ok("own");

    async fn soon<T>(future: impl Future<Output = T>) -> T {
        timeout(Duration::from_secs(10), future).await.expect("an end within 10 s")
    }

    #[tokio::test]
    async fn a_second_election_adds_only_the_missing_connections() {
        let spares = Spares::new(|_| true);
        spares.fill(1, || ready(SPARE));
        spares.fill(2, || ready(SPARE));
        for _ in 0..2 {
            assert_eq!(soon(spares.take_or(pending())).await, SPARE);
        }
        assert_eq!(spares.take_or(ready(OWN)).await, OWN);
    }

    #[tokio::test]
    async fn handshakes_run_on_another_thread() {
        let spares = Spares::new(|_| true);
        spares.fill(1, || async { Ok::<_, &str>(thread::current().id()) });
        assert_ne!(soon(spares.take_or::<()>(pending())).await, Ok(thread::current().id()));
    }

    #[test]
    fn a_host_with_one_core_opens_no_spares() {
        assert_eq!([1, 2].map(|cores| start_thread(cores).is_some()), [false, true]);
    }

    #[tokio::test]
    async fn a_spare_that_failed_fails_no_request() {
        let spares = Spares::new(|_| true);
        spares.fill(1, || ready(Err("refused")));
        assert_eq!(spares.take_or(ready(OWN)).await, OWN);
    }

    #[tokio::test]
    async fn a_spare_that_the_server_closed_is_not_used() {
        let spares = Spares::new(|_| false);
        spares.fill(1, || ready(SPARE));
        assert_eq!(spares.take_or(ready(OWN)).await, OWN);
    }

    #[tokio::test]
    async fn a_spare_that_hangs_blocks_no_request() {
        let spares = Spares::new(|_| true);
        spares.fill(1, pending::<Dialed>);
        assert_eq!(soon(spares.take_or(ready(OWN))).await, OWN);
    }

    #[tokio::test]
    async fn a_late_spare_is_used_if_it_opens_first() {
        static DIALING: Notify = Notify::const_new();
        let spares = Spares::new(|_| true);
        spares.fill(1, || async {
            DIALING.notified().await;
            SPARE
        });
        let own = async {
            DIALING.notify_one();
            pending().await
        };
        assert_eq!(soon(spares.take_or(own)).await, SPARE);
    }

    #[tokio::test]
    async fn unused_spares_are_closed_whether_open_or_not() {
        let (connection, mut server) = mpsc::channel::<()>(1);
        let spares = Spares::new(|_| true);
        spares.fill(1, || ready(Ok::<_, &str>(connection.clone())));
        spares.fill(2, || {
            let connection = connection.clone();
            async { pending::<Result<(), &str>>().await.map(|()| connection) }
        });
        drop(connection);
        assert_eq!(soon(server.recv()).await, None);
    }
}
