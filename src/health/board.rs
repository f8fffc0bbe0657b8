//! Collects the verdicts of the checks and the readings of HAProxy's state, and publishes what they say together.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::judge::{Verdict, combine};
use super::proxies::{Load, Reading};
use crate::model::{Checkup, Health, SERVER_SPREAD};

/// How often the log names a check that has no useful result while another one passes.
const DOUBT_LOG_INTERVAL: Duration = Duration::from_secs(600);

/// How long a load counts after a reading has shown it. It bridges one reading that is late, or that finds a free slot.
const LOAD_MEMORY: Duration = Duration::from_millis(1_500);

/// The newest result of one check.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub verdict: Verdict,
    /// See [`Checkup::spread`].
    pub spread: Duration,
    /// The load that has kept the newest probe from its answer.
    pub busy: Option<String>,
}

#[derive(Clone)]
pub(super) struct Board {
    tx: Arc<watch::Sender<Checkup>>,
    state: Arc<Mutex<State>>,
}

struct State {
    entries: Vec<Entry>,
    reading: Option<Reading>,
    /// The newest load, and when it was read.
    load: Option<(Instant, Load)>,
    /// `health.haproxy_serving`.
    counts_proxies: bool,
    doubted: Option<Instant>,
}

impl Board {
    pub(super) fn new(tx: Arc<watch::Sender<Checkup>>, verdicts: Vec<Verdict>, counts_proxies: bool) -> Self {
        let entries =
            verdicts.into_iter().map(|verdict| Entry { verdict, spread: Duration::ZERO, busy: None });
        let state =
            State { entries: entries.collect(), reading: None, load: None, counts_proxies, doubted: None };
        tx.send_replace(state.checkup());
        Self { tx, state: Arc::new(Mutex::new(state)) }
    }

    pub(super) fn show(&self, place: usize, entry: Entry) {
        let mut state = self.lock();
        if let Some(own) = state.entries.get_mut(place) {
            *own = entry;
        }
        self.publish(&mut state);
    }

    pub(super) fn show_reading(&self, reading: Option<Reading>) {
        let mut state = self.lock();
        if let Some(load) = reading.as_ref().and_then(|reading| reading.load.clone()) {
            state.load = Some((Instant::now(), load));
        }
        state.reading = reading;
        self.publish(&mut state);
    }

    pub(super) fn load(&self) -> Option<Load> {
        self.lock().load().cloned()
    }

    /// Runs `task` until nobody reads the results any more.
    pub(super) fn run_while_read(&self, task: impl Future<Output = ()> + Send + 'static) {
        let tx = Arc::clone(&self.tx);
        tokio::spawn(async move {
            tokio::select! {
                () = tx.closed() => {}
                () = task => {}
            }
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn publish(&self, state: &mut State) {
        let checkup = state.checkup();
        let doubt = state.entries.iter().find_map(|entry| entry.verdict.doubt());
        if let Some(why) = doubt.filter(|_| checkup.health == Health::Healthy)
            && state.doubted.is_none_or(|at| at.elapsed() >= DOUBT_LOG_INTERVAL)
        {
            tracing::warn!("{why}; HAProxy counts as healthy by the other check alone");
            state.doubted = Some(Instant::now());
        }
        self.tx.send_if_modified(|told| {
            let changed = *told != checkup;
            *told = checkup;
            changed
        });
    }
}

impl State {
    fn load(&self) -> Option<&Load> {
        self.load.as_ref().filter(|(at, _)| at.elapsed() < LOAD_MEMORY).map(|(_, load)| load)
    }

    fn checkup(&self) -> Checkup {
        let verdicts: Vec<Verdict> = self.entries.iter().map(|entry| entry.verdict.clone()).collect();
        let health = combine(&verdicts);
        let reading = self.reading.as_ref().filter(|_| self.counts_proxies);
        let proxies_down = reading.and_then(|reading| reading.down.clone());

        // Use the shortest spread, because one failure that is certainly local justifies an immediate handover.
        let failing = self.entries.iter().filter(|entry| entry.verdict.health.is_unhealthy());
        let mut spread = failing.map(|entry| entry.spread).min().unwrap_or_default();
        if !spread.is_zero() && proxies_down.as_ref().is_some_and(|down| down.count > 0) {
            // The check may fail for lack of servers, which each HAProxy notices in its own time.
            spread = spread.max(SERVER_SPREAD);
        }

        let busy = match self.load() {
            Some(Load::Full(why)) => Some(why.clone()),
            Some(Load::Throttled(_)) | None => self.entries.iter().find_map(|entry| entry.busy.clone()),
        };
        Checkup { spread, busy, proxies_down, ..health.into() }
    }
}
