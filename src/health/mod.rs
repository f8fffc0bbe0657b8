//! Checks whether HAProxy is healthy.
//!
//! The HTTP check sees what clients see. The runtime socket is a side channel with few connections. So a socket that
//! does not answer is tolerated at first, provided that an HTTP check is configured and passes. If the socket stays
//! silent, HAProxy counts as frozen even if the HTTP check passes, because another program may serve that page. If
//! nobody listens on the socket any more, HAProxy always counts as unhealthy.
//!
//! ```text
//!   RuntimeSocket --Probe--> Judge --Verdict--+
//!   HttpCheck ------Probe--> Judge --Verdict--+--> Board --> watch<Checkup> --> driver
//!   TcpCheck -------Probe--> Judge --Verdict--+
//!   proxies::read -------------------Reading--+
//! ```
//!
//! A check makes one probe, once, with a deadline. Its judge counts the results and gives the verdict, without a clock
//! or IO. Each check runs by itself, so one that hangs does not delay the other. A probe that times out while HAProxy
//! is busy counts as passed, because after a failover the same clients would overload the next HAProxy. [`external`]
//! adds the checks that run outside vipd.

mod board;
pub mod external;
mod http;
mod judge;
mod proxies;
mod socket;
mod tcp;

#[cfg(any(test, fuzzing))]
pub use socket::fuzz;

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::board::{Board, Entry};
use self::http::HttpCheck;
pub use self::http::{Target, UrlError};
use self::judge::{Judge, Probe, Verdict};
use self::proxies::Load;
use self::socket::RuntimeSocket;
use self::tcp::TcpCheck;
use crate::config::{HealthConfig, InForce};
use crate::model::Checkup;

/// Starts the checks that `config` names, inside a tokio runtime. They end when the last receiver is dropped. Without
/// any check the result stays `NotChecked`. Otherwise it is `Unknown` until the first verdict. A
/// reason names the check that it comes from.
pub fn spawn(config: &HealthConfig) -> watch::Receiver<Checkup> {
    let mut checks = Vec::new();
    if let Some(path) = &config.haproxy_socket {
        checks.push(Check::Socket(RuntimeSocket::new(path.clone(), config.timeout)));
    }
    if let Some(url) = &config.http {
        checks.push(Check::Http(HttpCheck::new(url, config.timeout, config.is_fall_given)));
    }
    for address in &config.tcp {
        checks.push(Check::Tcp(TcpCheck::new(address, config.timeout, config.is_fall_given)));
    }
    let (tx, rx) = watch::channel(Checkup::default());
    let tx = Arc::new(tx);
    if checks.is_empty() {
        // Keep the sender alive while there are receivers. They would see a dropped sender as a change.
        tokio::spawn(async move { tx.closed().await });
        return rx;
    }
    let judge = Judge::new(config.rise, config.fall);
    let unjudged = |_| Verdict { health: judge.verdict(), is_weak: false };
    let board = Board::new(tx, checks.iter().map(unjudged).collect(), config.haproxy_serving);
    let reading_due = Arc::new(Notify::new());
    if let Some(path) = &config.haproxy_socket {
        board.run_while_read(read_proxies(path.clone(), board.clone(), Arc::clone(&reading_due)));
    }
    for (place, check) in checks.into_iter().enumerate() {
        let runner = Runner {
            check,
            judge: judge.clone(),
            interval: config.interval,
            timeout: config.timeout,
            board: board.clone(),
            place,
            reading_due: Arc::clone(&reading_due),
        };
        board.run_while_read(runner.run());
    }
    rx
}

/// Like [`spawn`], but follows the newest configuration. New checks take over with their first verdict, after 5 s at
/// most. Until then the old verdict stays, so that a reload by itself moves nothing.
pub fn follow(mut config: watch::Receiver<InForce>) -> watch::Receiver<Checkup> {
    let mut wanted = config.borrow_and_update().config.health.clone();
    let mut verdicts = spawn(&wanted);
    let (tx, rx) = watch::channel(verdicts.borrow_and_update().clone());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = tx.closed() => return,
                Ok(()) = verdicts.changed() => {
                    let verdict = verdicts.borrow_and_update().clone();
                    tx.send_if_modified(|shown| std::mem::replace(shown, verdict.clone()) != verdict);
                }
                Ok(()) = config.changed() => {
                    let newer = config.borrow_and_update().config.health.clone();
                    if newer != wanted {
                        wanted = newer;
                        verdicts = spawn(&wanted);
                        let judged = verdicts.wait_for(|checkup| !checkup.health.is_unknown());
                        let _ = tokio::time::timeout(FIRST_VERDICT_WAIT, judged).await;
                        verdicts.mark_changed();
                    }
                }
            }
        }
    });
    rx
}

/// How long a reload waits for the first verdict of new checks: ten times the usual `interval + timeout x fall`.
const FIRST_VERDICT_WAIT: Duration = Duration::from_secs(5);

/// The pauses between the attempts to connect. A reload leaves a moment in which nobody listens. There are only three
/// attempts within 7 ms, because each millisecond prolongs the clients' outage. HAProxy usually binds again before it
/// stops the old process, so one attempt is mostly enough.
const AGAIN_AFTER: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(5)];

/// A closed connection triggers an early probe. This is the shortest pause between two early probes, so that a server
/// that closes after each answer costs 50 probes a second, and not a whole core. The first early probe after a quiet
/// time is not delayed.
const STIR_GAP: Duration = Duration::from_millis(20);

/// How long HAProxy may be too busy to answer on its runtime socket while it answers clients. If one of its threads hangs
/// for some seconds, its own watchdog terminates it.
const BUSY_MAX: Duration = Duration::from_secs(5);

/// How often HAProxy's frontends and backends are read, and the shortest pause between two readings.
const READING_INTERVAL: Duration = Duration::from_secs(1);
const READING_GAP: Duration = Duration::from_millis(100);

/// The failure of an HAProxy that looks full to the HTTP check, while its runtime socket shows no load.
const NO_NEW_CONNECTIONS: &str = "http check: new connections get no answer although HAProxy is not full, as when a \
                                  firewall or a full conntrack table drops them";

enum Check {
    Socket(RuntimeSocket),
    Http(HttpCheck),
    Tcp(TcpCheck),
}

impl Check {
    async fn probe(&mut self) -> Probe {
        match self {
            Check::Socket(socket) => socket.probe().await,
            Check::Http(http) => http.probe().await,
            Check::Tcp(tcp) => tcp.probe().await,
        }
    }

    /// Returns when there is a reason to probe before the interval has passed.
    async fn stirred(&mut self) {
        match self {
            Check::Socket(socket) => socket.closed().await,
            Check::Http(http) => http.closed().await,
            Check::Tcp(_) => std::future::pending().await,
        }
    }

    /// `failing` is how long the check's verdict has been unhealthy.
    fn verdict(&self, judge: &Judge, failing: Duration) -> Verdict {
        let health = judge.verdict();
        let is_weak = match self {
            Check::Socket(_) => !judge.is_dead() && failing < BUSY_MAX,
            Check::Http(_) => false,
            // The kernel accepts connections for a frozen process too.
            Check::Tcp(_) => !health.is_unhealthy(),
        };
        Verdict { health, is_weak }
    }
}

/// Runs one check for ever.
struct Runner {
    check: Check,
    judge: Judge,
    interval: Duration,
    timeout: Duration,
    board: Board,
    /// The check's place on the board.
    place: usize,
    reading_due: Arc<Notify>,
}

impl Runner {
    async fn run(mut self) {
        let mut gap_until = Instant::now();
        let mut failing_since = None;
        loop {
            let started = Instant::now();
            fault!(wait "health.probe");
            let probe = self.probe().await;
            let busy = if let Probe::Busy(why) = &probe { Some(why.clone()) } else { None };
            self.judge.note(probe);
            failing_since = self.judge.verdict().is_unhealthy().then(|| failing_since.unwrap_or(started));
            let failing = failing_since.map(|since| since.elapsed()).unwrap_or_default();
            let (verdict, spread) =
                (self.check.verdict(&self.judge, failing), self.judge.spread(self.interval));
            self.board.show(self.place, Entry { verdict, spread, busy });
            if let Check::Socket(socket) = &self.check {
                self.board.show_checked_process(socket.process());
            }
            // While failures are being counted, the next probe starts one timeout after the last. So the verdict is known
            // within interval + timeout x fall (FAULTS 80).
            let pause = if self.judge.is_falling() { self.interval.min(self.timeout) } else { self.interval };
            tokio::select! {
                () = sleep_until(started + pause) => {}
                () = self.check.stirred() => {
                    sleep_until(gap_until).await;
                    gap_until = Instant::now() + STIR_GAP;
                }
            }
        }
    }

    /// One probe. HAProxy's load is read while the answer is late, so that the reading does not delay the verdict.
    async fn probe(&mut self) -> Probe {
        let mut probing = pin!(self.check.probe());
        let probe = tokio::select! {
            probe = &mut probing => probe,
            () = sleep(self.timeout / 2) => {
                self.reading_due.notify_one();
                probing.await
            }
        };
        if matches!(probe, Probe::Rejected(_)) && !self.judge.verdict().is_unhealthy() {
            // Request a reading now, to learn whether a backend has just lost its servers.
            self.reading_due.notify_one();
        }
        match (probe, self.board.load()) {
            (Probe::TimedOut(_) | Probe::Busy(_), Some(Load::Full(why) | Load::Throttled(why))) => {
                Probe::Busy(why)
            }
            // HAProxy is idle, so load does not explain why open connections work and new ones do not. A full conntrack
            // table has that effect.
            (Probe::Busy(_), None) if self.board.was_idle_within(self.timeout + READING_GAP) => {
                Probe::Rejected(NO_NEW_CONNECTIONS.to_owned())
            }
            (probe, _) => probe,
        }
    }
}

async fn read_proxies(path: PathBuf, board: Board, is_due: Arc<Notify>) {
    loop {
        let started = Instant::now();
        board.show_reading(proxies::read(&path).await);
        sleep(READING_GAP).await;
        tokio::select! {
            () = sleep_until(started + READING_INTERVAL) => {}
            () = is_due.notified() => {}
        }
    }
}
