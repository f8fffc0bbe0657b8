//! Monitors one external check: asks its checker for a run in each interval, and turns the outcomes into a verdict.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::listener::Checker;
use super::protocol::{Outcome, Refusal, Request, printable};
use crate::config::ExternalCheck;
use crate::health::judge::{Judge, Probe};
use crate::model::{Checkup, Health};

/// How long a check may be without a checker before it fails. A restart of the checker or of vipd takes less.
const CHECKER_GRACE: Duration = Duration::from_secs(5);

/// How long after the command's timeout its outcome may arrive. After that the checker itself counts as hung.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// How many checkers may wait for the monitor. The monitor takes each one at once. A checker that finds the queue full
/// is disconnected, and reconnects.
const ARRIVALS_MAX: usize = 4;

/// A command that fails this late has probably run into a time limit of its own, such as that of `curl -m 1`.
const LATE_FAILURE_LIMIT: Duration = Duration::from_millis(900);

/// The verdict of each check, by its name.
pub(super) type Verdicts = BTreeMap<String, Checkup>;

/// A running monitor. Dropping the handle stops the monitor and disconnects its checker.
pub(super) struct MonitorHandle {
    check: watch::Sender<ExternalCheck>,
    arrivals: mpsc::Sender<Checker>,
    task: JoinHandle<()>,
}

impl MonitorHandle {
    /// Adds the check to `verdicts`, as unknown until its first result.
    pub(super) fn spawn(
        check: ExternalCheck,
        verdicts: watch::Sender<Verdicts>,
        own: watch::Receiver<Checkup>,
    ) -> Self {
        let unknown = Health::Unknown(reason(&check, "no result yet"));
        verdicts.send_modify(|all| drop(all.insert(check.name.clone(), unknown.into())));
        let (check_tx, check_rx) = watch::channel(check.clone());
        let (arrivals, arrivals_rx) = mpsc::channel(ARRIVALS_MAX);
        let monitor =
            Monitor { check, verdicts, own, judge: None, session: None, missing_since: Some(Instant::now()) };
        Self { check: check_tx, arrivals, task: tokio::spawn(monitor.run(check_rx, arrivals_rx)) }
    }

    pub(super) fn configure(&self, check: &ExternalCheck) {
        self.check.send_if_modified(|old| std::mem::replace(old, check.clone()) != *check);
    }

    pub(super) fn attach(&self, checker: Checker) {
        let _ = self.arrivals.try_send(checker);
    }
}

impl Drop for MonitorHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Monitor {
    check: ExternalCheck,
    verdicts: watch::Sender<Verdicts>,
    /// The result of vipd's own checks, which says whether HAProxy is busy.
    own: watch::Receiver<Checkup>,
    /// `None` until the first result.
    judge: Option<Judge>,
    session: Option<Session>,
    /// Since when the check has had no working checker. Only an outcome resets this, not a new connection, so a checker
    /// that crashes in every run counts as missing. `None` once the missing checker has made the check fail.
    missing_since: Option<Instant>,
}

/// The connected checker.
struct Session {
    checker: Checker,
    /// When the newest run began.
    started: Instant,
    /// When its outcome has to be here. `None` between two runs.
    deadline: Option<Instant>,
}

impl Monitor {
    async fn run(mut self, mut check: watch::Receiver<ExternalCheck>, mut arrivals: mpsc::Receiver<Checker>) {
        loop {
            let wake_at = self.wake_at();
            tokio::select! {
                // Read from the checker first. An outcome that has arrived then never counts as late, even if vipd
                // itself was stalled. And a checker's exit is noticed before its successor could be refused as a
                // duplicate.
                biased;
                received = receive(&mut self.session) => self.on_received(received),
                Ok(()) = check.changed() => self.on_reload(check.borrow_and_update().clone()),
                Some(checker) = arrivals.recv() => self.on_arrival(checker).await,
                () = sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => self.on_timer().await,
            }
            self.publish();
        }
    }

    fn wake_at(&self) -> Option<Instant> {
        match &self.session {
            Some(session) => Some(session.deadline.unwrap_or(session.started + self.check.interval)),
            None => self.missing_since.map(|since| since + CHECKER_GRACE),
        }
    }

    async fn on_timer(&mut self) {
        match self.session.take() {
            Some(Session { checker, deadline: None, .. }) => self.start_run(checker).await,
            Some(Session { checker, deadline: Some(_), .. }) => {
                self.note(self.failure(&format!("its checker ({}) sent no result in time", checker.process)));
                self.disconnect();
            }
            None => {
                self.missing_since = None;
                let name = &self.check.name;
                self.decide(&self.failure(&format!(
                    "no checker reports; start it with systemctl enable --now vipd-check@{name}, or see journalctl -u \
                     vipd-check@{name}"
                )));
            }
        }
    }

    fn on_received(&mut self, received: io::Result<Outcome>) {
        let was_running = self.session.as_mut().and_then(|session| session.deadline.take()).is_some();
        match received {
            Ok(outcome) if was_running => self.on_outcome(outcome),
            Ok(_) | Err(_) => self.disconnect(),
        }
    }

    fn on_outcome(&mut self, outcome: Outcome) {
        self.missing_since = None;
        let has_waited =
            self.session.as_ref().is_some_and(|session| session.started.elapsed() >= LATE_FAILURE_LIMIT);
        let is_late = has_waited || matches!(outcome, Outcome::TimedOut { .. });
        let probe = match outcome {
            Outcome::Passed => Probe::Passed,
            // The command may be waiting in HAProxy's queue.
            Outcome::Failed { reason } | Outcome::TimedOut { reason }
                if is_late && self.own.borrow().is_loaded() =>
            {
                Probe::Busy(reason)
            }
            // vipd cannot know what the command looks at, so the cause may be one that all members share.
            Outcome::Failed { reason: why } | Outcome::TimedOut { reason: why } => {
                Probe::Rejected(reason(&self.check, &printable(&why)))
            }
        };
        self.note(probe);
    }

    async fn on_arrival(&mut self, mut checker: Checker) {
        if let Some(Session { checker: first, .. }) = &self.session {
            let name = &self.check.name;
            let refusal = Request::Refuse(Refusal {
                is_wrong_name: false,
                cause: format!("the check {name} already has a checker: {}", first.process),
                next: format!(
                    "stop that one first (systemctl stop vipd-check@{name}), or choose another --name"
                ),
            });
            let _ = timeout(REPORT_TIMEOUT, checker.connection.send(&refusal)).await;
        } else if checker.admitted_for == self.check.user {
            self.start_run(checker).await;
        }
    }

    /// Applies the check's new settings. Keeps the verdict, so that a reload by itself does not move the VIP.
    fn on_reload(&mut self, check: ExternalCheck) {
        let old = std::mem::replace(&mut self.check, check);
        if old.user != self.check.user {
            // The checker connects again, and is authorized against the new user.
            self.disconnect();
        }
        if let Some(judge) = &mut self.judge {
            judge.set_limits(self.check.rise, self.check.fall);
        }
    }

    async fn start_run(&mut self, mut checker: Checker) {
        let timeout_ms = u64::try_from(self.check.timeout.as_millis()).unwrap_or(u64::MAX);
        let request = Request::Run { name: self.check.name.clone(), timeout_ms };
        // The socket has room for the request, unless the checker has never read the earlier ones.
        if let Ok(Ok(())) = timeout(REPORT_TIMEOUT, checker.connection.send(&request)).await {
            let started = Instant::now();
            let deadline = Some(started + self.check.timeout + REPORT_TIMEOUT);
            self.session = Some(Session { checker, started, deadline });
        } else {
            self.disconnect();
        }
    }

    fn disconnect(&mut self) {
        self.session = None;
        self.missing_since.get_or_insert_with(Instant::now);
    }

    /// Records a result. The first one sets the verdict at once, as in keepalived. Otherwise a restart of vipd would
    /// hide a failing check for `fall` intervals.
    fn note(&mut self, probe: Probe) {
        match &mut self.judge {
            Some(judge) => judge.note(probe),
            None => self.decide(&probe),
        }
    }

    fn decide(&mut self, probe: &Probe) {
        self.judge.get_or_insert_with(|| Judge::new(self.check.rise, self.check.fall)).decide(probe);
    }

    fn failure(&self, what: &str) -> Probe {
        Probe::Failed(reason(&self.check, what))
    }

    fn publish(&self) {
        let Some(judge) = &self.judge else { return };
        let verdict = Checkup { spread: judge.spread(self.check.interval), ..judge.verdict().into() };
        self.verdicts.send_if_modified(|all| {
            all.get_mut(&self.check.name)
                .is_some_and(|shown| std::mem::replace(shown, verdict.clone()) != verdict)
        });
    }
}

/// Waits for the checker's next outcome, or for ever if no checker is connected. Cancel-safe.
async fn receive(session: &mut Option<Session>) -> io::Result<Outcome> {
    match session {
        Some(session) => session.checker.connection.receive().await,
        None => pending().await,
    }
}

fn reason(check: &ExternalCheck, what: &str) -> String {
    format!("external check {}: {what}", check.name)
}
