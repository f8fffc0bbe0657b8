//! Checks whether HAProxy is healthy.
//!
//! The HTTP check sees what clients see. The runtime socket is a side channel with few connections. If it does not
//! answer, that counts at first only if the HTTP check does not pass, or is not configured. If it stays silent, HAProxy is
//! frozen, and another program serves the page. If nobody listens on the socket any more, that always counts.
//!
//! ```text
//!   RuntimeSocket --Probe--> Judge --Health--+
//!                                            +--combine--> watch<Health> --> driver
//!   HttpCheck ------Probe--> Judge --Health--+
//! ```
//!
//! A check makes one probe, once, with a deadline. Its judge counts the results and gives the verdict, without a clock
//! or IO. Each check runs by itself, so one that hangs does not delay the other. [`external`] adds the checks
//! that run outside vipd.

pub mod external;
mod http;
mod judge;
mod socket;
mod tcp;

#[cfg(any(test, fuzzing))]
pub use socket::fuzz;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use self::http::HttpCheck;
pub use self::http::{Target, UrlError};
use self::judge::{Judge, Probe, Verdict, combine};
use self::socket::RuntimeSocket;
use self::tcp::TcpCheck;
use crate::config::{HealthConfig, InForce};
use crate::model::Health;

/// Starts the checks that `config` names, inside a tokio runtime. They end when the last receiver is dropped. Without
/// any check the result stays [`Health::NotChecked`]. Otherwise it is [`Health::Unknown`] until the first verdict. A
/// reason names the check that it comes from.
pub fn spawn(config: &HealthConfig) -> watch::Receiver<Health> {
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
    let (tx, rx) = watch::channel(Health::NotChecked);
    let tx = Arc::new(tx);
    if checks.is_empty() {
        // The sender is kept as long as somebody reads. A receiver would report its end as a change.
        tokio::spawn(async move { tx.closed().await });
        return rx;
    }
    let judge = Judge::new(config.rise, config.fall);
    let unjudged = |_| Verdict { health: judge.verdict(), is_weak: false };
    let board = Board::new(tx, checks.iter().map(unjudged).collect());
    for (place, check) in checks.into_iter().enumerate() {
        let (board, judge) = (board.clone(), judge.clone());
        let (interval, timeout) = (config.interval, config.timeout);
        tokio::spawn(async move {
            tokio::select! {
                () = board.unread() => {}
                () = run(check, judge, &board, place, interval, timeout) => {}
            }
        });
    }
    rx
}

/// Like [`spawn`], but follows the newest configuration. New checks take over with their first verdict, after 5 s at
/// most. Until then the old verdict stays, so that a reload by itself moves nothing.
pub fn follow(mut config: watch::Receiver<InForce>) -> watch::Receiver<Health> {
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
                        let judged = verdicts.wait_for(|health| !health.is_unknown());
                        let _ = tokio::time::timeout(FIRST_VERDICT, judged).await;
                        verdicts.mark_changed();
                    }
                }
            }
        }
    });
    rx
}

/// How long a reload waits for the first verdict of new checks: ten times the usual `interval + timeout x fall`.
const FIRST_VERDICT: Duration = Duration::from_secs(5);

/// The pauses between the attempts to connect. A reload leaves a moment in which nobody listens. There are only three
/// attempts within 7 ms, because each millisecond prolongs the clients' outage. HAProxy usually binds again before it
/// ends the old process, so one attempt is mostly enough.
const AGAIN_AFTER: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(5)];

/// The pause between two probes that a closed connection causes. So a server that closes after each answer costs 50
/// probes a second, and not a whole core. The first one after a quiet time is not delayed.
const STIR_GAP: Duration = Duration::from_millis(20);

/// How long HAProxy may be too busy to answer on its runtime socket while it answers clients. If one of its threads hangs
/// for some seconds, its own watchdog ends it.
const BUSY_MAX: Duration = Duration::from_secs(5);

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

    /// `failing` is the time since the check's verdict is unhealthy.
    fn verdict(&self, judge: &Judge, failing: Duration) -> Verdict {
        let is_weak = matches!(self, Check::Socket(_)) && !judge.is_dead() && failing < BUSY_MAX;
        Verdict { health: judge.verdict(), is_weak }
    }
}

async fn run(
    mut check: Check,
    mut judge: Judge,
    board: &Board,
    place: usize,
    interval: Duration,
    timeout: Duration,
) {
    let mut gap_until = Instant::now();
    let mut failing_since = None;
    loop {
        let started = Instant::now();
        fault!(wait "health.probe");
        judge.note(check.probe().await);
        failing_since = judge.verdict().is_unhealthy().then(|| failing_since.unwrap_or(started));
        let failing = failing_since.map(|since| since.elapsed()).unwrap_or_default();
        board.show(place, check.verdict(&judge, failing));
        // While failures are being counted, the next probe starts one timeout after the last. So the verdict is known
        // within interval + timeout x fall (FAULTS 80).
        let pause = if judge.is_falling() { interval.min(timeout) } else { interval };
        tokio::select! {
            () = sleep_until(started + pause) => {}
            () = check.stirred() => {
                sleep_until(gap_until).await;
                gap_until = Instant::now() + STIR_GAP;
            }
        }
    }
}

/// How often the log names a check that has no useful result while the other one passes.
const DOUBT_EVERY: Duration = Duration::from_secs(600);

/// Collects the verdicts of the checks, and publishes what they say together.
#[derive(Clone)]
struct Board {
    tx: Arc<watch::Sender<Health>>,
    shown: Arc<Mutex<Shown>>,
}

struct Shown {
    verdicts: Vec<Verdict>,
    doubted: Option<Instant>,
}

impl Board {
    fn new(tx: Arc<watch::Sender<Health>>, verdicts: Vec<Verdict>) -> Self {
        tx.send_replace(combine(&verdicts));
        Self { tx, shown: Arc::new(Mutex::new(Shown { verdicts, doubted: None })) }
    }

    fn show(&self, place: usize, verdict: Verdict) {
        let mut shown = self.shown.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(own) = shown.verdicts.get_mut(place) {
            *own = verdict;
        }
        let health = combine(&shown.verdicts);
        let doubt = shown.verdicts.iter().find_map(Verdict::doubt).filter(|_| health == Health::Healthy);
        if let Some(why) = doubt
            && shown.doubted.is_none_or(|at| at.elapsed() >= DOUBT_EVERY)
        {
            tracing::warn!("{why}; HAProxy counts as healthy by the other check alone");
            shown.doubted = Some(Instant::now());
        }
        self.tx.send_if_modified(|told| {
            let changed = *told != health;
            *told = health;
            changed
        });
    }

    async fn unread(&self) {
        self.tx.closed().await;
    }
}
