//! Combines the health check assessments and the readings of HAProxy's state into one `HealthSummary`, and publishes it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::first_checks::FIRST_CHECKS;
use super::judge::{HealthAssessment, combine, combine_spreads};
use super::liveness::HaproxyLiveness;
use super::load::HaproxyOverload;
use super::proxies::HaproxyStateReading;
use vipd_model::{DownProxiesSummary, ExhaustedConnectionLimit, Health, HealthSummary};
use vipd_runtime::send_if_changed;

/// How often to repeat the warning that one check is inconclusive while another check passes.
const DOUBT_LOG_INTERVAL: Duration = Duration::from_mins(10);

/// How long HAProxy counts as busy after a reading has shown it under load. This keeps the state from flapping if one
/// reading is late, or happens to find a free connection slot.
const LOAD_MEMORY: Duration = Duration::from_millis(1_500);

/// How long HAProxy counts as having no free slot, or a queue. A few readings in a row may each find a slot that a client has
/// just left.
const NO_SLOT_MEMORY: Duration = Duration::from_millis(3_500);

/// How long the last `proxies_down` count stays valid while readings fail. Otherwise one late reading would reset the timer
/// that tracks how long this member has lacked a backend that another member has.
const COUNT_MEMORY: Duration = FIRST_CHECKS;

/// Readings that fail for this long count as a check that cannot look. A reload makes one or two fail.
const UNREAD_MAX: Duration = Duration::from_secs(5);

const ROWS_UNREAD: &str = "HAProxy answers no new connection to its runtime socket, so its frontends and backends are \
                           unknown; it may have run out of file descriptors, or others may hold all connections \
                           (`stats maxconn`)";

const TOO_LARGE: &str =
    "HAProxy's statistics exceed vipd's limit of 128 MiB, so the state of its servers is unknown";
const _: () = assert!(super::query::RESPONSE_MAX == 128 << 20);

/// Two HAProxy processes are reported only after they have run side by side for this long. A brief overlap is normal
/// during a reload.
const OVERLAP_MAX: Duration = Duration::from_secs(3);

/// The newest result of one check.
#[derive(Clone, Debug)]
pub(super) struct HealthBoardEntry {
    pub assessment: HealthAssessment,
    /// See [`HealthSummary::spread`].
    pub spread: Duration,
    /// Describes HAProxy's load if the latest probe got no response because HAProxy is busy. `None` otherwise.
    pub busy: Option<String>,
    pub liveness: HaproxyLiveness,
    /// Nothing listens on the runtime socket any more.
    pub has_lost_socket: bool,
    /// The check keeps a connection to a frontend open.
    pub holds_connection: bool,
}

#[derive(Clone)]
pub(super) struct HealthBoard {
    tx: Arc<watch::Sender<HealthSummary>>,
    state: Arc<Mutex<HealthBoardState>>,
}

#[derive(Default)]
struct HealthBoardState {
    entries: Vec<HealthBoardEntry>,
    /// When the latest reading arrived. `None` unless that reading showed HAProxy to be idle.
    idle_at: Option<Instant>,
    /// The newest load, and when it was read.
    load: Option<(Instant, HaproxyOverload)>,
    /// The newest rate limit or queue, and when it was read.
    delay: Option<(Instant, String)>,
    /// Since when every reading has failed, although HAProxy passes its checks and is not full.
    unread_since: Option<Instant>,
    is_too_large: bool,
    /// When a reading last found each limit used up.
    no_slot_at: BTreeMap<ExhaustedConnectionLimit, Instant>,
    /// The latest count of proxies that are down, and when it was read.
    proxies_down: Option<(Instant, DownProxiesSummary)>,
    /// Whether to report the proxies that are down (`health.haproxy_serving`).
    counts_proxies: bool,
    second_haproxy: SecondHaproxyDetector,
    doubted: Option<Instant>,
}

/// Detects a second HAProxy process. The health check stays connected to one process until that process stops. In
/// contrast, each reading of HAProxy's state opens a new connection, which reaches the process that bound the socket
/// last. If the check and the readings keep seeing different PIDs, two processes are running.
#[derive(Default)]
struct SecondHaproxyDetector {
    newest: Option<u32>,
    /// If the health check is connected to an older process, holds its PID and the time when this was first noticed.
    older: Option<(u32, Instant)>,
    /// See [`HealthSummary::two_processes`].
    both: Option<[u32; 2]>,
    /// The last process that has answered the health check.
    checked: Option<u32>,
    /// The health check has come upon a new process since the last reading.
    is_reading_outdated: bool,
}

impl SecondHaproxyDetector {
    fn on_probe(&mut self, checked: Option<u32>, now: Instant) {
        if checked.is_some() && checked != self.checked {
            self.checked = checked;
            self.is_reading_outdated = checked != self.newest;
        }
        let pair = checked.zip(self.newest).filter(|(checked, newest)| checked != newest);
        let known = self.older.filter(|(older, _)| Some(*older) == checked);
        self.older = pair.map(|(older, _)| known.unwrap_or((older, now)));
        let has_lasted = self.older.is_some_and(|(_, since)| now - since >= OVERLAP_MAX);
        self.both = if has_lasted { pair.map(Into::into) } else { None };
    }
}

impl HealthBoard {
    pub(super) fn new(
        tx: Arc<watch::Sender<HealthSummary>>,
        assessments: Vec<HealthAssessment>,
        counts_proxies: bool,
    ) -> Self {
        let entries = assessments.into_iter().map(|assessment| HealthBoardEntry {
            assessment,
            spread: Duration::ZERO,
            busy: None,
            liveness: HaproxyLiveness::Unknown,
            has_lost_socket: false,
            holds_connection: false,
        });
        let state =
            HealthBoardState { entries: entries.collect(), counts_proxies, ..HealthBoardState::default() };
        tx.send_replace(state.checkup());
        Self { tx, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn show(&self, place: usize, entry: HealthBoardEntry) {
        let mut state = self.state.lock();
        if let Some(own) = state.entries.get_mut(place) {
            *own = entry;
        }
        self.publish(&mut state);
    }

    /// Records the PID of the process that has just responded to the health check on the runtime socket.
    pub(super) fn show_checked_process(&self, process: Option<u32>) {
        let mut state = self.state.lock();
        let before = (state.second_haproxy.both, state.second_haproxy.is_reading_outdated);
        state.second_haproxy.on_probe(process, Instant::now());
        if (state.second_haproxy.both, state.second_haproxy.is_reading_outdated) != before {
            self.publish(&mut state);
        }
    }

    /// Records a reading of HAProxy's state and publishes the result. If `reading` is `None`, the earlier values are
    /// kept until they expire, because a failed reading alone proves nothing. But if the health checks also show that
    /// HAProxy is down, the proxy count and the PID are cleared.
    pub(super) fn show_reading(&self, reading: Option<HaproxyStateReading>, is_too_large: bool) {
        let mut state = self.state.lock();
        let now = Instant::now();
        state.is_too_large = is_too_large;
        if let Some(HaproxyStateReading { load, delay, no_slot, is_idle, down, process, sample: _ }) = reading
        {
            state.unread_since = None;
            state.delay = delay.map(|why| (now, why)).or(state.delay.take());
            state.second_haproxy.newest = process;
            state.second_haproxy.is_reading_outdated = false;
            state.idle_at = is_idle.then_some(now);
            state.no_slot_at.retain(|_, at| now - *at < NO_SLOT_MEMORY);
            state.no_slot_at.extend(no_slot.into_iter().map(|limit| (limit, now)));
            state.load = load.map(|load| (now, load)).or(state.load.take());
            state.proxies_down = Some((now, down));
        } else {
            let checkup = state.checkup();
            if checkup.has_local_failure() {
                state.proxies_down = None;
                state.second_haproxy.newest = None;
            }
            let is_unexplained = checkup.health == Health::Healthy && checkup.busy.is_none();
            state.unread_since = is_unexplained.then(|| state.unread_since.unwrap_or(now));
        }
        self.publish(&mut state);
    }

    /// Records the load of a reading that is not complete yet.
    pub(super) fn show_load(&self, load: HaproxyOverload) {
        self.state.lock().load = Some((Instant::now(), load));
    }

    /// Returns false before the first reading, and after HAProxy has died.
    pub(super) fn knows_proxies(&self) -> bool {
        self.state.lock().proxies_down.is_some()
    }

    /// How many of HAProxy's connections belong to the health checks.
    pub(super) fn own_connections(&self) -> u64 {
        self.state.lock().entries.iter().map(|entry| u64::from(entry.holds_connection)).sum()
    }

    pub(super) fn was_idle_within(&self, age: Duration) -> bool {
        self.state.lock().idle_at.is_some_and(|at| at.elapsed() <= age)
    }

    pub(super) fn load(&self) -> Option<HaproxyOverload> {
        self.state.lock().load().cloned()
    }

    /// Spawns `task`, and cancels it once all receivers of the results have been dropped.
    pub(super) fn run_while_read(&self, task: impl Future<Output = ()> + Send + 'static) {
        let tx = Arc::clone(&self.tx);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = tx.closed() => {}
                () = task => {}
            }
        });
    }

    fn publish(&self, state: &mut HealthBoardState) {
        let checkup = state.checkup();
        let doubt = state.entries.iter().find_map(|entry| entry.assessment.doubt());
        if let Some(why) = doubt
            && checkup.health == Health::Healthy
            && state.doubted.is_none_or(|at| at.elapsed() >= DOUBT_LOG_INTERVAL)
        {
            tracing::warn!("{why}; HAProxy counts as healthy by the other check alone");
            state.doubted = Some(Instant::now());
        }
        send_if_changed(&self.tx, checkup);
    }
}

impl HealthBoardState {
    fn load(&self) -> Option<&HaproxyOverload> {
        self.load.as_ref().filter(|(at, _)| at.elapsed() < LOAD_MEMORY).map(|(_, load)| load)
    }

    fn checkup(&self) -> HealthSummary {
        let assessments: Vec<HealthAssessment> =
            self.entries.iter().map(|entry| entry.assessment.clone()).collect();
        let health = combine(&assessments);
        let count =
            self.proxies_down.as_ref().filter(|(at, _)| self.counts_proxies && at.elapsed() < COUNT_MEMORY);
        let proxies_down = count.map(|(_, down)| down.clone());
        let failing = || self.entries.iter().filter(|entry| entry.assessment.health.is_unhealthy());
        let spread = combine_spreads(failing().map(|entry| entry.spread), proxies_down.as_ref());
        let is_throttled = matches!(self.load(), Some(HaproxyOverload::Throttled(_)));
        let busy = match self.load() {
            Some(HaproxyOverload::Full(why)) => Some(why.clone()),
            Some(HaproxyOverload::Throttled(_)) | None => {
                self.entries.iter().find_map(|entry| entry.busy.clone())
            }
        };
        let liveness = self.entries.iter().map(|entry| entry.liveness).max();
        let no_slot = match (&busy, self.load()) {
            (None, _) => [].into(),
            // If no reading shows a load, `busy` means that a check's new connection gets no response.
            (Some(_), None) => [ExhaustedConnectionLimit::Anywhere].into(),
            (Some(_), Some(_)) => {
                let recent = self.no_slot_at.iter().filter(|(_, at)| at.elapsed() < NO_SLOT_MEMORY);
                recent.map(|(limit, _)| limit.clone()).collect()
            }
        };
        let blind = self.entries.iter().find_map(|entry| entry.assessment.blindness());
        let stays_unread = self.unread_since.is_some_and(|since| since.elapsed() >= UNREAD_MAX);
        let are_rows_unread = self.counts_proxies && blind.is_none() && (stays_unread || self.is_too_large);
        let blind =
            blind.or(are_rows_unread.then_some(if self.is_too_large { TOO_LARGE } else { ROWS_UNREAD }));
        let delay = self.delay.as_ref().filter(|(at, _)| at.elapsed() < NO_SLOT_MEMORY);
        HealthSummary {
            no_slot,
            delay: delay.map(|(_, why)| why.clone()),
            are_rows_unread,
            are_statistics_too_large: are_rows_unread && self.is_too_large,
            // An unknown health has that reason already.
            blind_check: if health.is_unknown() { None } else { blind.map(str::to_owned) },
            has_only_lost_socket: health.is_unhealthy() && failing().all(|entry| entry.has_lost_socket),
            is_frozen: health.is_unhealthy() && liveness.is_some_and(HaproxyLiveness::is_frozen),
            spread,
            busy,
            is_throttled,
            is_reading_outdated: proxies_down.is_some() && self.second_haproxy.is_reading_outdated,
            proxies_down,
            process: self.second_haproxy.newest,
            two_processes: self.second_haproxy.both,
            ..health.into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reading_of_the_previous_process_is_outdated() {
        let (tx, checkups) = watch::channel(HealthSummary::default());
        let board = HealthBoard::new(Arc::new(tx), Vec::new(), true);
        let read = |process| {
            board.show_reading(
                Some(HaproxyStateReading {
                    load: None,
                    delay: None,
                    no_slot: [].into(),
                    is_idle: true,
                    down: DownProxiesSummary::default(),
                    process,
                    sample: crate::counts::ServiceCountsSample::default(),
                }),
                false,
            );
        };
        let is_outdated = || checkups.borrow().is_reading_outdated;
        read(Some(1));
        board.show_checked_process(Some(1));
        assert!(!is_outdated());
        board.show_checked_process(Some(2));
        assert!(is_outdated());
        read(Some(2));
        assert!(!is_outdated());
        read(Some(3));
        board.show_checked_process(Some(2));
        assert!(!is_outdated(), "the check is on the older of two processes");
    }

    #[tokio::test(start_paused = true)]
    async fn rows_that_stay_unread_are_a_blind_check() {
        for (busy, seconds, is_blind) in [(None, 4, false), (None, 6, true), (Some("maxconn"), 60, false)] {
            let (tx, checkups) = watch::channel(HealthSummary::default());
            let assessment = HealthAssessment { health: Health::Healthy, is_weak: false };
            let board = HealthBoard::new(Arc::new(tx), vec![assessment], true);
            board.state.lock().entries[0].busy = busy.map(str::to_owned);
            for _ in 0..seconds {
                board.show_reading(None, false);
                tokio::time::advance(Duration::from_secs(1)).await;
            }
            let checkup = checkups.borrow().clone();
            assert_eq!((checkup.are_rows_unread, checkup.blind_check.is_some()), (is_blind, is_blind));
            assert_eq!(checkup.health, Health::Healthy);
        }
    }

    #[test]
    fn only_a_lingering_old_process_is_reported() {
        let mut processes = SecondHaproxyDetector::default();
        let start = Instant::now();
        for (second, checked, newest, both) in [
            (0, 1, 1, None),
            // During a reload, either the probe or the reading reaches the new process first. That brief mismatch is
            // not reported.
            (10, 2, 1, None),
            (20, 3, 2, None),
            (21, 3, 4, None),
            (22, 4, 4, None),
            (30, 4, 5, None),
            (33, 4, 6, Some([4, 6])),
            (34, 6, 6, None),
        ] {
            processes.newest = Some(newest);
            processes.on_probe(Some(checked), start + Duration::from_secs(second));
            assert_eq!(processes.both, both, "second {second}");
        }
    }
}
