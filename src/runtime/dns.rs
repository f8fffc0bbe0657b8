//! Resolves the host names of members, AWS endpoints and the proxy, and tracks which names fail to resolve.
//!
//! The system resolver is blocking, and can take many seconds if no DNS server responds. Each lookup therefore runs in
//! its own thread, with at most one lookup per name at a time. A name keeps its cached addresses until a lookup returns
//! new ones. Like the resolver, the cache is shared by the whole process.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::HostPort;

/// How long a caller waits for a lookup before it falls back to the cached result. The wait is short because a VPC's
/// resolver responds within a few milliseconds, and connecting to a member must take no more than 500 ms in total.
const FRESH_ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

/// A lookup that is still running after this long is treated as failed until its result arrives.
const LOOKUP_OVERDUE: Duration = Duration::from_secs(1);

/// The pause after a failed lookup. Without it, every dial would start a lookup, and Raft dials a silent member twenty
/// times a second.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// How long [`failures`] keeps listing a failed lookup. Only unused names expire, because a name that is in use is
/// looked up again within this time.
const FAILURE_MEMORY: Duration = Duration::from_mins(1);

/// The state of each name. The table stays small, because names come only from the configuration, the membership and
/// the environment.
static NAMES: Mutex<BTreeMap<String, DnsCacheEntry>> = Mutex::new(BTreeMap::new());

/// A name that does not resolve.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the name {name} does not resolve in DNS ({cause})")]
pub struct DnsLookupError {
    pub name: String,
    pub cause: String,
    /// Whether the addresses of an earlier lookup are still in use.
    pub has_addresses: bool,
}

impl DnsLookupError {
    fn new(name: &str, cause: &str) -> Self {
        Self { name: name.to_owned(), cause: cause.to_owned(), has_addresses: false }
    }
}

/// Resolves `host`, a name or an IP address. If the lookup fails, returns the addresses of the last successful one.
pub async fn lookup(host: &str) -> Result<Vec<IpAddr>, DnsLookupError> {
    match host.parse() {
        Ok(address) => Ok(vec![address]),
        Err(_) => lookup_by(host, ask_system).await,
    }
}

/// Like [`lookup`], but takes `host:port`.
pub async fn lookup_with_port(address: &str) -> Result<Vec<SocketAddr>, DnsLookupError> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let HostPort { host, port } =
        HostPort::parse(address).ok_or_else(|| DnsLookupError::new(address, "it has no port"))?;
    Ok(lookup(&host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Returns the names whose last lookup failed recently, including those that still have cached addresses.
pub fn failures() -> Vec<DnsLookupError> {
    let mut names = NAMES.lock();
    names.iter_mut().filter_map(|(name, entry)| entry.current_failure(name)).collect()
}

fn with_entry<T>(name: &str, change: impl FnOnce(&mut DnsCacheEntry) -> T) -> T {
    change(NAMES.lock().entry(name.to_owned()).or_default())
}

fn ask_system(name: &str) -> io::Result<Vec<IpAddr>> {
    Ok((name, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

async fn lookup_by(
    name: &str,
    ask: impl FnOnce(&str) -> io::Result<Vec<IpAddr>> + Send + 'static,
) -> Result<Vec<IpAddr>, DnsLookupError> {
    let (pending, earlier) = with_entry(name, |entry| {
        entry.start(name, ask);
        entry.fail_if_overdue(name);
        (entry.pending.clone(), entry.result())
    });
    if let Some(PendingDnsLookup { started, mut end }) = pending {
        if earlier.is_some() {
            let left = FRESH_ANSWER_TIMEOUT.saturating_sub(started.elapsed());
            let _ = tokio::time::timeout(left, end.changed()).await;
        } else {
            let _ = end.changed().await;
        }
    }
    let aborted = || DnsLookupError::new(name, "the lookup was aborted");
    with_entry(name, |entry| entry.result()).unwrap_or_else(|| Err(aborted()))
}

#[derive(Default)]
struct DnsCacheEntry {
    /// The addresses from the last successful lookup.
    addresses: Vec<IpAddr>,
    failure: Option<DnsLookupError>,
    /// When the last lookup ended.
    ended: Option<Instant>,
    pending: Option<PendingDnsLookup>,
}

#[derive(Clone)]
struct PendingDnsLookup {
    started: Instant,
    /// A channel that closes when the lookup finishes.
    end: watch::Receiver<()>,
}

impl DnsCacheEntry {
    /// Returns the cached addresses, or else the last error. `None` until the first lookup has finished or is overdue.
    fn result(&self) -> Option<Result<Vec<IpAddr>, DnsLookupError>> {
        if self.addresses.is_empty() {
            self.failure.clone().map(Err)
        } else {
            Some(Ok(self.addresses.clone()))
        }
    }

    /// Starts a lookup, unless one is in progress or has just failed.
    fn start(&mut self, name: &str, ask: impl FnOnce(&str) -> io::Result<Vec<IpAddr>> + Send + 'static) {
        let has_just_failed =
            self.failure.is_some() && self.ended.is_some_and(|at| at.elapsed() < RETRY_PAUSE);
        if self.pending.is_some() || has_just_failed {
            return;
        }
        let (running, end) = watch::channel(());
        let asked = name.to_owned();
        let thread = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
            let answer = ask(&asked);
            with_entry(&asked, |entry| entry.finish(&asked, answer));
            drop(running);
        });
        match thread {
            Ok(_) => self.pending = Some(PendingDnsLookup { started: Instant::now(), end }),
            Err(error) => self.finish(name, Err(error)),
        }
    }

    fn finish(&mut self, name: &str, answer: io::Result<Vec<IpAddr>>) {
        self.pending = None;
        self.ended = Some(Instant::now());
        match answer {
            Ok(addresses) if addresses.is_empty() => self.fail(name, "it has no address"),
            Ok(addresses) => {
                self.addresses = addresses;
                if self.failure.take().is_some() {
                    tracing::info!("the name {name} resolves again");
                }
            }
            Err(error) => {
                let cause = error.to_string();
                self.fail(name, cause.trim_start_matches("failed to lookup address information: "));
            }
        }
    }

    fn fail_if_overdue(&mut self, name: &str) {
        let is_overdue =
            self.pending.as_ref().is_some_and(|lookup| lookup.started.elapsed() >= LOOKUP_OVERDUE);
        if is_overdue && self.failure.is_none() {
            self.fail(name, "no DNS server has answered in time");
        }
    }

    fn current_failure(&mut self, name: &str) -> Option<DnsLookupError> {
        self.fail_if_overdue(name);
        let is_recent = self.ended.is_some_and(|at| at.elapsed() < FAILURE_MEMORY);
        if is_recent || self.pending.is_some() { self.failure.clone() } else { None }
    }

    /// Records a failed lookup. Of several consecutive failures, only the first is logged.
    fn fail(&mut self, name: &str, cause: &str) {
        let failure =
            DnsLookupError { has_addresses: !self.addresses.is_empty(), ..DnsLookupError::new(name, cause) };
        if self.failure.is_none() {
            let effect = if self.addresses.is_empty() {
                "vipd cannot connect to it"
            } else {
                "vipd keeps using its last addresses"
            };
            tracing::warn!("{failure}: {effect}; check with getent hosts {name}");
        }
        self.failure = Some(failure);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt as _;

    use super::*;

    type Answer = io::Result<Vec<IpAddr>>;

    fn address(last: u8) -> Vec<IpAddr> {
        vec![IpAddr::from([192, 0, 2, last])]
    }

    fn fail_lookup(_: &str) -> Answer {
        Err(io::Error::other("Name or service not known"))
    }

    fn failure_of(name: &str) -> Option<String> {
        failures().iter().find(|failure| failure.name == name).map(ToString::to_string)
    }

    async fn wait_until(holds: impl AsyncFn() -> bool) {
        let wait = async {
            while !holds().await {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), wait).await.expect("the condition comes true");
    }

    #[tokio::test]
    async fn a_failing_name_keeps_its_addresses() {
        let name = "moves.test";
        assert_eq!(lookup_by(name, |_| Ok(address(1))).await, Ok(address(1)));
        assert_eq!(lookup_by(name, fail_lookup).await, Ok(address(1)));
        let expected = "the name moves.test does not resolve in DNS (Name or service not known)";
        wait_until(async || failure_of(name).as_deref() == Some(expected)).await;
        wait_until(async || lookup_by(name, |_| Ok(address(2))).await == Ok(address(2))).await;
        assert_eq!(failure_of(name), None);
    }

    #[tokio::test]
    async fn an_unknown_name_is_an_error() {
        assert_eq!(lookup_by("typo.test", fail_lookup).await.unwrap_err().name, "typo.test");
    }

    #[tokio::test]
    async fn a_slow_lookup_is_not_repeated() {
        let name = "silent.test";
        let (answer, answered) = mpsc::channel();
        assert_eq!(lookup_by(name, move |_| answered.recv().unwrap()).now_or_never(), None);
        wait_until(async || failure_of(name).is_some()).await;
        let second = lookup_by(name, |_| Ok(address(9))).await;
        assert_eq!(second.unwrap_err().cause, "no DNS server has answered in time");
        answer.send(Ok(address(1))).unwrap();
        wait_until(async || failure_of(name).is_none()).await;
        assert_eq!(lookup_by(name, fail_lookup).await, Ok(address(1)));
    }
}
