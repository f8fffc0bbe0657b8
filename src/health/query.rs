//! Sends one query to HAProxy's runtime socket. Each opens its own connection, so that a large response never delays the
//! liveness check on the same socket.
//!
//! A response is parsed while it arrives. A buffer for all of a large one would stay with the allocator, and vipd locks its memory.

use std::iter;
use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use super::stat::{ShowInfoParser, ShowInfoResponse, SocketResponseParser, parse};
use vipd_runtime::background::BackgroundWorker;

/// The maximum size of a response. A server's row has 250 to 500 bytes.
pub(super) const RESPONSE_MAX: usize = 128 << 20;

/// A response may take this long, and as long again for every [`BYTES_PER_TIMEOUT`] that have arrived.
const TIMEOUT: Duration = Duration::from_secs(1);
const BYTES_PER_TIMEOUT: usize = 2 << 20;

/// Parsing this much takes about a millisecond. A smaller response keeps vipd's priority, so that a busy host does not delay it.
pub(super) const SMALL_RESPONSE: usize = 256 << 10;

/// The rest of a large response goes to the parser in chunks of this size. HAProxy has to wait while the queue is full.
const CHUNK: usize = 64 << 10;
const QUEUED_CHUNKS_MAX: usize = 16;

/// How many bytes of one table vipd asks for in a second, because writing them takes HAProxy's time.
const BYTES_PER_SECOND: u32 = 8 << 20;

/// What has become of a query.
pub(super) struct SocketQueryOutcome<T> {
    /// `None` unless the whole response has arrived in time, and makes sense.
    pub parsed: Option<T>,
    pub bytes: usize,
}

impl<T> SocketQueryOutcome<T> {
    pub(super) fn is_too_large(&self) -> bool {
        self.bytes > RESPONSE_MAX
    }

    /// How long after the start of this query HAProxy should be spared the same one.
    pub(super) fn pause(&self) -> Duration {
        Duration::from_secs(self.bytes as u64) / BYTES_PER_SECOND
    }
}

/// `worker` parses the response if it is large.
pub(super) async fn ask<P: SocketResponseParser>(
    path: &Path,
    commands: &[u8],
    worker: &BackgroundWorker,
    new_parser: impl FnOnce() -> P + Send + 'static,
) -> SocketQueryOutcome<P::Output> {
    match SocketQueryResponse::begin(path, commands).await {
        Some(response) => response.parse(worker, new_parser).await,
        None => SocketQueryOutcome { parsed: None, bytes: 0 },
    }
}

/// All of a small response, or the beginning of a large one.
pub(super) struct SocketQueryResponse {
    head: Vec<u8>,
    rest: SocketQueryConnection,
}

impl SocketQueryResponse {
    /// Returns within [`TIMEOUT`].
    pub(super) async fn begin(path: &Path, commands: &[u8]) -> Option<Self> {
        let began = Instant::now();
        let send = async {
            let mut stream = UnixStream::connect(path).await?;
            stream.write_all(commands).await.map(|()| stream)
        };
        let stream = timeout_at(began + TIMEOUT, send).await.ok()?.ok()?;
        let mut rest = SocketQueryConnection { stream, began, bytes: 0 };
        let head = rest.receive(Vec::with_capacity(16 << 10), SMALL_RESPONSE).await?;
        Some(Self { head, rest })
    }

    pub(super) fn is_small(&self) -> bool {
        self.head.len() < SMALL_RESPONSE
    }

    pub(super) async fn parse<P: SocketResponseParser>(
        self,
        worker: &BackgroundWorker,
        new_parser: impl FnOnce() -> P + Send + 'static,
    ) -> SocketQueryOutcome<P::Output> {
        if self.is_small() {
            return SocketQueryOutcome { parsed: parse([&self.head], new_parser()), bytes: self.head.len() };
        }
        let Self { head, mut rest } = self;
        let (queue, mut queued) = mpsc::channel(QUEUED_CHUNKS_MAX);
        let chunks = iter::once(head).chain(iter::from_fn(move || queued.blocking_recv()));
        let (parsed, end) =
            tokio::join!(worker.run(move || parse(chunks, new_parser())), rest.forward(queue));
        SocketQueryOutcome { parsed: end.and(parsed.flatten()), bytes: rest.bytes }
    }
}

struct SocketQueryConnection {
    stream: UnixStream,
    /// When the query began, plus the time for which the parser has held it up.
    began: Instant,
    bytes: usize,
}

impl SocketQueryConnection {
    /// Fills `buffer` until it has `size` bytes, or the response ends.
    async fn receive(&mut self, mut buffer: Vec<u8>, size: usize) -> Option<Vec<u8>> {
        while buffer.len() < size {
            let timeouts = u32::try_from(1 + self.bytes / BYTES_PER_TIMEOUT).ok()?;
            let read = timeout_at(self.began + TIMEOUT * timeouts, self.stream.read_buf(&mut buffer));
            match read.await.ok()?.ok()? {
                0 => break,
                bytes => self.bytes += bytes,
            }
            tokio::task::yield_now().await;
        }
        Some(buffer)
    }

    /// Passes the rest of the response to `queue`. Returns `None` unless that has reached its end.
    async fn forward(&mut self, queue: mpsc::Sender<Vec<u8>>) -> Option<()> {
        while self.bytes <= RESPONSE_MAX {
            let chunk = self.receive(Vec::with_capacity(CHUNK), CHUNK).await?;
            if chunk.is_empty() {
                return Some(());
            }
            let received = Instant::now();
            queue.send(chunk).await.ok()?;
            self.began += received.elapsed();
        }
        None
    }
}

/// Runs `work` on what a response of so many `bytes` has said, with the priority that its parser had.
pub(super) async fn evaluate<T: Send + 'static>(
    bytes: usize,
    worker: &BackgroundWorker,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    if bytes < SMALL_RESPONSE { Some(work()) } else { worker.run(work).await }
}

/// Why vipd does not know when HAProxy has started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HaproxyUptimeError {
    NoResponse,
    /// HAProxy reports it since version 2.4.
    NotReported,
}

/// Returns when the process that listens on the runtime socket `path` has started.
pub async fn start_time(path: &Path) -> Result<SystemTime, HaproxyUptimeError> {
    let info = ask(path, b"show info float\n", &BackgroundWorker::default(), ShowInfoParser::default).await;
    let info = info.parsed.ok_or(HaproxyUptimeError::NoResponse)?;
    let seconds = ShowInfoResponse(&info).text("Start_time_sec").and_then(|seconds| seconds.parse().ok());
    let since_epoch = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    since_epoch
        .and_then(|time| SystemTime::UNIX_EPOCH.checked_add(time))
        .ok_or(HaproxyUptimeError::NotReported)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct ByteCount(Arc<AtomicUsize>);

    impl SocketResponseParser for ByteCount {
        type Output = usize;

        fn on_line(&mut self, line: &str) {
            self.0.fetch_add(line.len() + 1, Ordering::Relaxed);
        }

        fn finish(self) -> Option<usize> {
            Some(self.0.load(Ordering::Relaxed))
        }
    }

    #[tokio::test]
    async fn a_large_response_is_never_held_whole() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin.sock");
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let parsed = Arc::new(AtomicUsize::new(0));
        let megabyte = format!("{}\n", "x".repeat(999)).repeat(1000);
        let haproxy = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            for sent in 1..=20 {
                stream.write_all(megabyte.as_bytes()).await.unwrap();
                let held = sent * megabyte.len() - parsed.load(Ordering::Relaxed);
                assert!(held < 4 << 20, "{held} bytes wait for the parser");
            }
        };
        let parser = ByteCount(Arc::clone(&parsed));
        let worker = BackgroundWorker::default();
        let ((), outcome) = tokio::join!(haproxy, ask(&path, b"\n", &worker, || parser));
        assert_eq!(outcome.parsed, Some(20 * megabyte.len()));
    }
}
