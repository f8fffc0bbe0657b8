//! The load generator. It opens a new connection to the VIP every few milliseconds, and records each outcome.

pub mod held;
mod report;
mod spread;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Semaphore, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use crate::clock::boot_ns;
use crate::ns;
use crate::spec::{Spec, VIP_PORT};

pub use report::{Outage, Report};
pub use spread::Spread;

/// How long a connect may take. The kernel retransmits a lost SYN after a second, so a lost SYN counts as a failure.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a response may take. HAProxy responds without a backend, within a millisecond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The maximum number of requests in flight. With a new one every 5 ms, 300 hang at once if all of them time out and
/// are retried.
const MAX_IN_FLIGHT: usize = 512;
/// How long to wait for the last requests. Their own timeouts are shorter.
const LAST_REQUESTS_TIMEOUT: Duration = Duration::from_secs(4);
/// The size limit of a response. HAProxy's response has a few hundred bytes at most.
const MAX_RESPONSE_BYTES: u64 = 4096;

/// The target address, the interval between connections, and the duration of the load.
#[derive(Clone, Debug)]
pub struct Plan {
    target: SocketAddr,
    every: Duration,
    lasting: Duration,
}

impl Plan {
    /// Plans requests to the lab's first VIP.
    pub fn new(spec: &Spec, every: Duration, lasting: Duration) -> anyhow::Result<Self> {
        Self::for_host(spec, "client", every, lasting)
    }

    /// Plans requests to the default address for `host`: the first Elastic IP for `internet`, and the first VIP for all
    /// others.
    pub fn for_host(spec: &Spec, host: &str, every: Duration, lasting: Duration) -> anyhow::Result<Self> {
        let ip = match spec.elastic_ips.first() {
            Some(first) if host == "internet" => first.public_ip.into(),
            _ if spec.vips.is_empty() => {
                bail!("the lab has no VIP; use --from internet, or name an address by --to")
            }
            _ => spec.vip_ip().parse().context("the lab's VIP is no address")?,
        };
        Ok(Self::to(ip, every, lasting))
    }

    /// Plans requests to HAProxy's port at `ip`.
    pub fn to(ip: IpAddr, every: Duration, lasting: Duration) -> Self {
        Self { target: SocketAddr::new(ip, VIP_PORT), every, lasting }
    }
}

/// How a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Failure {
    /// The connection was refused.
    Refused,
    /// The network reports that there is no route.
    Unreachable,
    /// No SYN-ACK arrived within 500 ms.
    ConnectTimeout,
    /// The connection was open, and was reset or closed before the answer.
    Reset,
    /// The connection was open, but there was no answer within a second.
    AnswerTimeout,
    /// The response did not contain a member's name.
    BadAnswer,
    /// The request was not sent: too many were in flight, or the client had no socket.
    NotSent,
}

impl Failure {
    /// Returns true if the connection was established before the request failed. Such a request is retried at once.
    fn was_open(self) -> bool {
        matches!(self, Self::Reset | Self::AnswerTimeout | Self::BadAnswer)
    }
}

/// One request.
#[derive(Clone, Debug)]
pub struct Sample {
    /// CLOCK_BOOTTIME before the connect.
    pub start_ns: u64,
    /// When the first attempt succeeded or failed.
    pub end_ns: u64,
    /// The member that responded, or the kind of failure.
    pub result: Result<String, Failure>,
    /// The result of the immediate retry, if an established connection broke.
    pub retry: Option<Result<String, Failure>>,
    /// When the retry succeeded or failed. Equals `end_ns` if there was no retry.
    pub over_ns: u64,
}

/// A reset or a retry counts as immediate below this time, which is about ten times a request's duration on a busy
/// machine.
const IMMEDIATE_LIMIT: Duration = Duration::from_millis(50);

impl Sample {
    /// Returns true if an established connection was reset immediately, and the retry succeeded immediately. A client
    /// that retries does not notice such a failure. A connection that hung before its reset does not count.
    pub fn broke_and_recovered(&self) -> bool {
        let at_once = |from: u64, to: u64| Duration::from_nanos(to.saturating_sub(from)) < IMMEDIATE_LIMIT;
        self.result == Err(Failure::Reset)
            && self.retry.as_ref().is_some_and(Result::is_ok)
            && at_once(self.start_ns, self.end_ns)
            && at_once(self.end_ns, self.over_ns)
    }
}

/// The requests so far. All clones share them.
#[derive(Clone, Debug, Default)]
pub struct Samples(Arc<Mutex<Vec<Sample>>>);

impl Samples {
    /// The requests that have ended, in the order in which they started.
    pub fn all(&self) -> Vec<Sample> {
        let mut all = self.lock().clone();
        all.sort_by_key(|sample| sample.start_ns);
        all
    }

    /// How many requests have ended.
    pub fn count(&self) -> usize {
        self.lock().len()
    }

    fn push(&self, sample: Sample) {
        self.lock().push(sample);
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Sample>> {
        self.0.lock()
    }
}

/// Runs the client on the calling thread, which stays in the namespace. Stops after the plan's duration, or when `stop`
/// becomes true or its sender is dropped. Creates the file `on` after the first response.
pub fn run(
    ns: &str,
    plan: &Plan,
    samples: &Samples,
    on: Option<&Path>,
    stop: watch::Receiver<bool>,
) -> anyhow::Result<()> {
    ns::enter(ns)?;
    runtime()?.block_on(drive(plan, samples, on, stop));
    Ok(())
}

/// Like `run`, but SIGINT and SIGTERM end it early.
pub fn run_until_signal(ns: &str, plan: &Plan, samples: &Samples, on: Option<&Path>) -> anyhow::Result<()> {
    ns::enter(ns)?;
    runtime()?.block_on(async {
        let (mut interrupt, mut end) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(async move {
            tokio::select! { _ = interrupt.recv() => {}, _ = end.recv() => {} }
            stop.send_replace(true);
            stop.closed().await;
        });
        drive(plan, samples, on, stopped).await;
        Ok(())
    })
}

fn runtime() -> anyhow::Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

async fn drive(plan: &Plan, samples: &Samples, on: Option<&Path>, mut stop: watch::Receiver<bool>) {
    let slots = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let mut ticks = interval(plan.every);
    // Skip missed ticks, so that a stalled client does not catch up in a burst.
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut announce = on;
    let deadline = tokio::time::sleep(plan.lasting);
    tokio::pin!(deadline);
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            () = &mut deadline => break,
            _ = ticks.tick() => {}
        }
        if let Some(path) = announce
            && samples.lock().iter().any(|sample| sample.result.is_ok())
        {
            announce = None;
            let _ = std::fs::write(path, "");
        }
        let start_ns = boot_ns();
        let Ok(slot) = slots.clone().try_acquire_owned() else {
            let (result, retry) = (Err(Failure::NotSent), None);
            samples.push(Sample { start_ns, end_ns: start_ns, result, retry, over_ns: start_ns });
            continue;
        };
        let (target, samples) = (plan.target, samples.clone());
        tokio::spawn(async move {
            let result = request(target).await;
            let end_ns = boot_ns();
            let retry = match &result {
                Err(failure) if failure.was_open() => Some(request(target).await),
                Ok(_) | Err(_) => None,
            };
            let over_ns = if retry.is_some() { boot_ns() } else { end_ns };
            samples.push(Sample { start_ns, end_ns, result, retry, over_ns });
            drop(slot);
        });
    }
    let all = u32::try_from(MAX_IN_FLIGHT).unwrap_or(u32::MAX);
    let _ = timeout(LAST_REQUESTS_TIMEOUT, slots.acquire_many(all)).map(drop).await;
}

/// Opens one connection and sends one GET. Every fourth client closes first, as HTTP libraries do, which leaves no
/// socket on the server. The others use HTTP/1.0 and let HAProxy close, so that they keep no port in TIME-WAIT.
async fn request(target: SocketAddr) -> Result<String, Failure> {
    let mut stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(target)).await {
        Err(_) => return Err(Failure::ConnectTimeout),
        Ok(Err(error)) => return Err(classify_connect_error(&error)),
        Ok(Ok(stream)) => stream,
    };
    let talk = async {
        static CLIENTS: AtomicUsize = AtomicUsize::new(0);
        let closes_first = CLIENTS.fetch_add(1, Ordering::Relaxed).is_multiple_of(4);
        let version = if closes_first { "1.1" } else { "1.0" };
        stream.write_all(format!("GET / HTTP/{version}\r\nHost: {target}\r\n\r\n").as_bytes()).await?;
        let (mut answer, mut stream) = (Vec::new(), (&mut stream).take(MAX_RESPONSE_BYTES));
        // The lab's HAProxy ends its answer with a line that has the member's name.
        let is_complete = |answer: &[u8]| answer.ends_with(b"\n") && member(answer).is_some();
        while !(closes_first && is_complete(&answer)) && stream.read_buf(&mut answer).await? > 0 {}
        Ok::<_, std::io::Error>(answer)
    };
    match timeout(RESPONSE_TIMEOUT, talk).await {
        Err(_) => Err(Failure::AnswerTimeout),
        Ok(Err(_)) => Err(Failure::Reset),
        Ok(Ok(answer)) if answer.is_empty() => Err(Failure::Reset),
        Ok(Ok(answer)) => member(&answer).ok_or(Failure::BadAnswer),
    }
}

fn classify_connect_error(error: &std::io::Error) -> Failure {
    match error.kind() {
        ErrorKind::ConnectionRefused => Failure::Refused,
        ErrorKind::ConnectionReset | ErrorKind::ConnectionAborted => Failure::Reset,
        ErrorKind::TimedOut => Failure::ConnectTimeout,
        ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable => Failure::Unreachable,
        _ => Failure::NotSent,
    }
}

/// Extracts the member's name from the body of a 200 response.
fn member(answer: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(answer).ok()?;
    let (head, body) = text.split_once("\r\n\r\n")?;
    let status = head.split(' ').nth(1)?;
    let name = body.trim();
    (status == "200" && name.starts_with("az-")).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn only_immediate_resets_count_as_recovered() {
        let reset = |ms: u64, retry| {
            let end_ns = 1_000_000_000 + ms * 1_000_000;
            Sample { start_ns: 1_000_000_000, end_ns, result: Err(Failure::Reset), retry, over_ns: end_ns }
        };
        assert!(reset(2, Some(Ok("az-b".into()))).broke_and_recovered());
        assert!(!reset(600, Some(Ok("az-b".into()))).broke_and_recovered());
        assert!(!reset(2, Some(Err(Failure::Refused))).broke_and_recovered());
        let hung = Sample { result: Err(Failure::AnswerTimeout), ..reset(2, Some(Ok("az-b".into()))) };
        assert!(!hung.broke_and_recovered());
        let again = reset(2, Some(Ok("az-b".into())));
        let late = Sample { over_ns: again.end_ns + 600_000_000, ..again };
        assert!(!late.broke_and_recovered());
    }

    #[tokio::test]
    async fn failures_are_classified() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        let answers: [&[u8]; 3] = [b"HTTP/1.1 200 OK\r\n\r\naz-b\n", b"", b"HTTP/1.1 503 No\r\n\r\naz-b\n"];
        tokio::spawn(async move {
            for answer in answers {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = [0; 512];
                let _ = stream.read(&mut head).await;
                stream.write_all(answer).await.unwrap();
            }
        });
        assert_eq!(request(target).await, Ok("az-b".into()));
        assert_eq!(request(target).await, Err(Failure::Reset));
        assert_eq!(request(target).await, Err(Failure::BadAnswer));
        assert_matches!(request(target).await, Err(Failure::Refused | Failure::Reset));
    }
}
