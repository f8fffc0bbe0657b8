//! Checks whether HAProxy is healthy.
//!
//! Invariant: it reports what the checks add up to. The engine decides what follows from that.
//!
//! The HTTP check sees what clients see, whereas the runtime socket is a side channel that allows only a few
//! connections. An unresponsive socket is therefore tolerated for a short time, as long as an HTTP check passes. After
//! that time, HAProxy counts as frozen. The HTTP check cannot rule that out, because another program may be serving its
//! URL. If HAProxy stops listening on the socket, it always counts as unhealthy.
//!
//! ```text
//!   RuntimeSocketCheck --HealthProbeResult--> HealthJudge --HealthAssessment--+
//!   HttpCheck -----------HealthProbeResult--> HealthJudge --HealthAssessment--+--> HealthBoard --> watch<HealthSummary> --> driver
//!   TcpCheck ------------HealthProbeResult--> HealthJudge --HealthAssessment--+
//!   StatsPoller --> StatsInterpreter -+-----------------------HaproxyStateReading--+
//!                                     '--ServiceCountsSample--> counts --> watch<ConnectionAndServerCounts> --> reports
//! ```
//!
//! Each check sends one probe at a time, with a deadline. The check's `HealthJudge` counts the results and produces the
//! assessment, without a clock or IO. Each check runs in its own task, so a hung check does not delay the others. If an
//! HTTP or TCP probe times out while HAProxy is busy, the probe counts as passed. A failover would not help, because
//! the same clients would overload the next HAProxy. [`external`] adds the checks that run outside vipd.

#![warn(unreachable_pub)]

mod board;
mod counts;
pub mod external;
mod first_checks;
mod http;
mod judge;
mod liveness;
mod load;
mod poll;
mod proxies;
mod query;
mod servers;
pub mod snapshot;
mod socket;
mod stat;
mod tcp;
mod traffic;

#[cfg(debug_assertions)]
pub use socket::fuzz;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until};

use self::board::{HealthBoard, HealthBoardEntry};
pub use self::counts::HaproxyPortsReader;
use self::counts::ServiceCountsSample;
use self::http::HttpCheck;
pub use self::http::{CheckUrlError, HttpCheckTarget};
use self::judge::{HealthAssessment, HealthJudge, HealthProbeResult};
use self::liveness::HaproxyLiveness;
use self::load::HaproxyOverload;
use self::poll::StatsPoller;
use self::proxies::StatsInterpreter;
pub use self::proxies::propose_backends;
pub use self::query::{HaproxyUptimeError, start_time};
use self::socket::RuntimeSocketCheck;
use self::tcp::TcpCheck;
use self::traffic::TrafficMeter;
use vipd_config::{ActiveConfig, HealthConfig};
use vipd_model::{ConnectionAndServerCounts, HealthSummary};
use vipd_runtime::fault;
use vipd_runtime::send_if_changed;

/// Starts the checks in `config`. Must be called inside a tokio runtime. The checks stop when the last receiver is
/// dropped. If no check is configured, the result stays `NotChecked`. Otherwise it is `Unknown` until the first
/// assessment. Each failure reason names the check that produced it.
pub fn spawn(config: &HealthConfig) -> watch::Receiver<HealthSummary> {
    spawn_with(config, watch::Sender::default())
}

/// `samples` gets the figures of each reading.
fn spawn_with(
    config: &HealthConfig,
    samples: watch::Sender<Option<ServiceCountsSample>>,
) -> watch::Receiver<HealthSummary> {
    let mut checks = Vec::new();
    if let Some(path) = &config.haproxy_socket {
        checks.push(BuiltInCheck::Socket(RuntimeSocketCheck::new(path.clone(), config.timeout)));
    }
    if let Some(url) = &config.http {
        checks.push(BuiltInCheck::Http(HttpCheck::new(url, config.timeout, config.is_fall_given)));
    }
    for address in &config.tcp {
        checks.push(BuiltInCheck::Tcp(TcpCheck::new(address, config.timeout, config.is_fall_given)));
    }
    let (tx, rx) = watch::channel(HealthSummary::default());
    let tx = Arc::new(tx);
    if checks.is_empty() {
        // Keep the sender alive while there are receivers, because dropping it would wake them as if the health had
        // changed.
        tokio::spawn(async move { tx.closed().await });
        return rx;
    }
    let judge = HealthJudge::new(config.rise, config.fall);
    let unjudged = |_| HealthAssessment { health: judge.assessment(), is_weak: false };
    let board = HealthBoard::new(tx, checks.iter().map(unjudged).collect(), config.haproxy_serving);
    let reading_due = Arc::new(Notify::new());
    if let Some(path) = &config.haproxy_socket {
        let meter = TrafficMeter::new(config.http.as_ref().map(|_| config.interval));
        let poller =
            StatsPoller::new(path.clone(), StatsInterpreter::new(config.required_backends.clone(), meter));
        let is_due = Arc::clone(&reading_due);
        board.run_while_read(read_proxies(poller, board.clone(), is_due, samples));
    }
    for (place, check) in checks.into_iter().enumerate() {
        let runner = HealthCheckRunner {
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

/// Like [`spawn`], but restarts the checks when their configuration changes. The old assessment stays in effect for up to
/// 5 s while the new checks reach their first assessment. This keeps the reload itself from moving the VIP.
///
/// `counts` gets the figures for `status`. They have a channel of their own, so that their changes do not wake the engine.
pub fn follow(
    mut config: watch::Receiver<ActiveConfig>,
    counts: watch::Sender<Option<ConnectionAndServerCounts>>,
    haproxy_ports: HaproxyPortsReader,
) -> watch::Receiver<HealthSummary> {
    let samples = watch::Sender::default();
    tokio::spawn(counts::publish(samples.subscribe(), config.clone(), counts, haproxy_ports));
    let mut wanted = config.borrow_and_update().config.health.clone();
    let mut assessments = spawn_with(&wanted, samples.clone());
    let (tx, rx) = watch::channel(assessments.borrow_and_update().clone());
    tokio::spawn(async move {
        loop {
            tokio::select! {
                () = tx.closed() => return,
                Ok(()) = assessments.changed() => {
                    let assessment = assessments.borrow_and_update().clone();
                    send_if_changed(&tx, assessment);
                }
                Ok(()) = config.changed() => {
                    let newer = config.borrow_and_update().config.health.clone();
                    if newer != wanted {
                        wanted = newer;
                        assessments = spawn_with(&wanted, samples.clone());
                        // The new settings may have no runtime socket.
                        samples.send_replace(None);
                        let judged = assessments.wait_for(|checkup| !checkup.health.is_unknown());
                        let _ = tokio::time::timeout(FIRST_ASSESSMENT_WAIT, judged).await;
                        assessments.mark_changed();
                    }
                }
            }
        }
    });
    rx
}

/// How long a configuration reload waits for the first assessment of the new checks. This is three times what an assessment
/// needs with the slowest defaults (`interval + timeout x fall`).
const FIRST_ASSESSMENT_WAIT: Duration = Duration::from_secs(5);

/// The delays between connection attempts. Retries are needed because nothing may be listening for a moment while
/// HAProxy reloads. There are only three attempts within 7 ms, because every millisecond prolongs the outage if HAProxy
/// has died. The first attempt usually succeeds, because the new process normally binds before the old one stops.
const AGAIN_AFTER: [Duration; 2] = [Duration::from_millis(2), Duration::from_millis(5)];

/// The minimum interval between early probes, which are triggered when the held connection closes. If the server closes
/// the connection after every response, this limit prevents a busy loop by allowing only 50 probes a second. The first
/// early probe after a quiet period is not delayed.
const STIR_GAP: Duration = Duration::from_millis(20);

/// How long an unresponsive runtime socket is tolerated while HAProxy still responds to clients. If a thread hangs for
/// several seconds, HAProxy's own watchdog terminates the process.
const BUSY_MAX: Duration = Duration::from_secs(5);

/// How often the state of HAProxy's frontends and backends is read. A probe can request an earlier reading, but
/// readings are always at least `READING_GAP` apart.
const READING_INTERVAL: Duration = Duration::from_secs(1);
const READING_GAP: Duration = Duration::from_millis(100);

/// The failure reason if the HTTP check suggests that HAProxy is at its connection limit, but the runtime socket shows
/// no load.
const NO_NEW_CONNECTIONS: &str = "http check: new connections get no answer although HAProxy is not full, as when a \
                                  firewall or a full conntrack table drops them";

enum BuiltInCheck {
    Socket(RuntimeSocketCheck),
    Http(HttpCheck),
    Tcp(TcpCheck),
}

impl BuiltInCheck {
    async fn probe(&mut self) -> HealthProbeResult {
        match self {
            BuiltInCheck::Socket(socket) => socket.probe().await,
            BuiltInCheck::Http(http) => http.probe().await,
            BuiltInCheck::Tcp(tcp) => tcp.probe().await,
        }
    }

    /// Waits until the check's held connection closes, which calls for an early probe. Never returns for a TCP check.
    async fn stirred(&mut self) {
        match self {
            BuiltInCheck::Socket(socket) => socket.closed().await,
            BuiltInCheck::Http(http) => http.closed().await,
            BuiltInCheck::Tcp(_) => std::future::pending().await,
        }
    }

    /// `failing` is how long the check's assessment has been unhealthy.
    fn assessment(&self, judge: &HealthJudge, failing: Duration) -> HealthAssessment {
        let health = judge.assessment();
        let is_weak = match self {
            BuiltInCheck::Socket(_) => {
                !judge.is_dead() && !judge.may_have_frozen_early() && failing < BUSY_MAX
            }
            BuiltInCheck::Http(_) => false,
            // A pass is weak evidence, because the kernel accepts connections even for a frozen process.
            BuiltInCheck::Tcp(_) => !health.is_unhealthy(),
        };
        HealthAssessment { health, is_weak }
    }
}

/// Runs one check for ever.
struct HealthCheckRunner {
    check: BuiltInCheck,
    judge: HealthJudge,
    interval: Duration,
    timeout: Duration,
    board: HealthBoard,
    /// The index of this check's entry in `board`.
    place: usize,
    reading_due: Arc<Notify>,
}

impl HealthCheckRunner {
    async fn run(mut self) {
        let mut gap_until = Instant::now();
        let mut failing_since = None;
        loop {
            let started = Instant::now();
            fault!(wait "health.probe");
            let probe = self.probe().await;
            let busy = if let HealthProbeResult::Busy(why) = &probe { Some(why.clone()) } else { None };
            let liveness = HaproxyLiveness::of(&self.check, &probe);
            self.judge.note(probe);
            failing_since = self.judge.assessment().is_unhealthy().then(|| failing_since.unwrap_or(started));
            let failing = failing_since.map_or_default(|since| since.elapsed());
            let assessment = self.check.assessment(&self.judge, failing);
            let spread = self.judge.spread(self.interval);
            let has_lost_socket = matches!(self.check, BuiltInCheck::Socket(_)) && self.judge.is_dead();
            let holds_connection = matches!(&self.check, BuiltInCheck::Http(http) if http.holds_connection());
            let entry =
                HealthBoardEntry { assessment, spread, busy, liveness, has_lost_socket, holds_connection };
            self.board.show(self.place, entry);
            if let BuiltInCheck::Socket(socket) = &self.check {
                self.board.show_checked_process(socket.process());
            }
            // While counting failures towards `fall`, start the probes at most `timeout` apart. This yields an assessment
            // within `interval + timeout x fall` (FAULTS 80).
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

    /// Runs one probe. If half the timeout passes without a response, HAProxy's load is read concurrently, so that the
    /// assessment does not have to wait for that reading.
    async fn probe(&mut self) -> HealthProbeResult {
        let mut probing = pin!(self.check.probe());
        let probe = tokio::select! {
            probe = &mut probing => probe,
            () = sleep(self.timeout / 2) => {
                self.reading_due.notify_one();
                probing.await
            }
        };
        if matches!(probe, HealthProbeResult::Rejected(_)) && !self.judge.assessment().is_unhealthy() {
            // Request a reading now, to learn whether a backend has just lost its servers.
            self.reading_due.notify_one();
        }
        match (probe, self.board.load()) {
            (
                HealthProbeResult::TimedOut(_) | HealthProbeResult::Busy(_),
                Some(HaproxyOverload::Full(why) | HaproxyOverload::Throttled(why)),
            ) => HealthProbeResult::Busy(why),
            // Open connections work and new ones do not, yet HAProxy is idle. The cause cannot be load, so count this
            // as a failure. A full conntrack table has these symptoms.
            (HealthProbeResult::Busy(_), None) if self.board.was_idle_within(self.timeout + READING_GAP) => {
                HealthProbeResult::Rejected(NO_NEW_CONNECTIONS.to_owned())
            }
            (probe, _) => probe,
        }
    }
}

async fn read_proxies(
    mut poller: StatsPoller,
    board: HealthBoard,
    is_due: Arc<Notify>,
    samples: watch::Sender<Option<ServiceCountsSample>>,
) {
    loop {
        let started = Instant::now();
        let mut attempt = poller.read(|load| board.show_load(load)).await;
        let sample = attempt.reading.as_mut().map(|reading| std::mem::take(&mut reading.sample));
        samples.send_replace(sample.map(|sample| sample.without_connections(board.own_connections())));
        board.show_reading(attempt.reading, attempt.is_too_large);
        if !board.knows_proxies() {
            poller.on_haproxy_lost();
        }
        sleep(READING_GAP).await;
        tokio::select! {
            () = sleep_until(started + READING_INTERVAL.max(attempt.pause)) => {}
            () = is_due.notified() => {}
        }
    }
}
