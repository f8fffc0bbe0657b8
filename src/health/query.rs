//! Sends one query to HAProxy's runtime socket. Each opens its own connection, so that a large response never delays the
//! liveness check on the same socket.

use std::path::Path;
use std::time::{Duration, SystemTime};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};

use super::stat::Info;
use vipd_runtime::background;

/// The maximum size of a response. A server's row has 250 to 500 bytes.
pub(super) const RESPONSE_MAX: usize = 128 << 20;

/// A response may take this long, and as long again for every [`BYTES_PER_TIMEOUT`] that have arrived.
pub(super) const TIMEOUT: Duration = Duration::from_secs(1);
const BYTES_PER_TIMEOUT: usize = 2 << 20;

/// Parsing this much takes about a millisecond.
const SMALL_RESPONSE: usize = 256 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Unread {
    NoResponse,
    TooLarge,
}

pub(super) async fn ask(path: &Path, commands: &[u8]) -> Result<Vec<u8>, Unread> {
    let began = Instant::now();
    let send = async {
        let mut stream = UnixStream::connect(path).await?;
        stream.write_all(commands).await.map(|()| stream)
    };
    let Ok(Ok(mut stream)) = timeout_at(began + TIMEOUT, send).await else { return Err(Unread::NoResponse) };
    let mut response = Vec::with_capacity(16 << 10);
    while response.len() <= RESPONSE_MAX {
        let timeouts = u32::try_from(1 + response.len() / BYTES_PER_TIMEOUT).unwrap_or(u32::MAX);
        match timeout_at(began + TIMEOUT * timeouts, stream.read_buf(&mut response)).await {
            Ok(Ok(0)) => return Ok(response),
            Ok(Ok(_)) => tokio::task::yield_now().await,
            Ok(Err(_)) | Err(_) => return Err(Unread::NoResponse),
        }
    }
    Err(Unread::TooLarge)
}

/// Runs `work`, which parses so many `bytes`. A small response keeps vipd's priority, so that a busy host does not delay it.
pub(super) async fn parse<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    if bytes <= SMALL_RESPONSE { work() } else { background::spawn(work).await.ok()? }
}

/// Why vipd does not know when HAProxy has started.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UnknownStart {
    NoResponse,
    /// HAProxy reports it since version 2.4.
    NotReported,
}

/// Returns when the process that listens on the runtime socket `path` has started.
pub async fn start_time(path: &Path) -> Result<SystemTime, UnknownStart> {
    let response = ask(path, b"show info float\n").await.unwrap_or_default();
    let text = String::from_utf8_lossy(&response);
    let (info, _) = text.split_once("\n\n").ok_or(UnknownStart::NoResponse)?;
    let seconds = Info(info).text("Start_time_sec").and_then(|seconds| seconds.parse().ok());
    let since_epoch = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    since_epoch.and_then(|time| SystemTime::UNIX_EPOCH.checked_add(time)).ok_or(UnknownStart::NotReported)
}
