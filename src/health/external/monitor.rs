//! Monitors one external check: requests a run from the checker once per interval, and derives an assessment from the
//! outcomes.

use std::collections::BTreeMap;
use std::future::pending;
use std::io;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};

use super::listener::AuthorizedChecker;
use super::protocol::{CheckerRefusal, ExternalCheckOutcome, MessageToChecker, printable};
use crate::judge::{HealthJudge, HealthProbeResult};
use vipd_config::ExternalCheckConfig;
use vipd_model::{Health, HealthSummary, millis};
use vipd_runtime::send_if_changed;

/// A check fails once it has had no checker for this long. This leaves enough time to restart the checker or vipd.
const CHECKER_GRACE: Duration = Duration::from_secs(5);

/// The extra time that a checker has to report an outcome after the command's timeout. If no outcome arrives by then,
/// the checker itself counts as hung.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// The capacity of a monitor's queue of newly connected checkers. It is small because the monitor drains it
/// immediately. If the queue is full, the checker is disconnected and then reconnects.
const ARRIVALS_MAX: usize = 4;

/// A command that fails after running this long has probably hit its own timeout, as with `curl -m 1`.
const LATE_FAILURE_LIMIT: Duration = Duration::from_millis(900);

/// The assessment of each check, by its name.
pub(super) type ExternalCheckAssessments = BTreeMap<String, HealthSummary>;

/// A running monitor. Dropping the handle stops the monitor and disconnects its checker.
pub(super) struct CheckMonitorHandle {
    check: watch::Sender<ExternalCheckConfig>,
    arrivals: mpsc::Sender<AuthorizedChecker>,
    task: JoinHandle<()>,
}

impl CheckMonitorHandle {
    /// Starts a monitor for `check`. Its entry in `assessments` is unknown until the first result arrives.
    pub(super) fn spawn(
        check: ExternalCheckConfig,
        assessments: watch::Sender<ExternalCheckAssessments>,
        own: watch::Receiver<HealthSummary>,
    ) -> Self {
        let unknown = Health::Unknown(reason(&check, "no result yet"));
        assessments.send_modify(|all| drop(all.insert(check.name.clone(), unknown.into())));
        let (check_tx, check_rx) = watch::channel(check.clone());
        let (arrivals, arrivals_rx) = mpsc::channel(ARRIVALS_MAX);
        let monitor = ExternalCheckMonitor {
            check,
            assessments,
            own,
            judge: None,
            session: None,
            missing_since: Some(Instant::now()),
        };
        Self { check: check_tx, arrivals, task: tokio::spawn(monitor.run(check_rx, arrivals_rx)) }
    }

    pub(super) fn configure(&self, check: &ExternalCheckConfig) {
        send_if_changed(&self.check, check.clone());
    }

    pub(super) fn attach(&self, checker: AuthorizedChecker) {
        let _ = self.arrivals.try_send(checker);
    }
}

impl Drop for CheckMonitorHandle {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct ExternalCheckMonitor {
    check: ExternalCheckConfig,
    assessments: watch::Sender<ExternalCheckAssessments>,
    /// The result of vipd's own checks, which says whether HAProxy is busy.
    own: watch::Receiver<HealthSummary>,
    /// `None` until the first result.
    judge: Option<HealthJudge>,
    session: Option<CheckerSession>,
    /// The time since which the check has had no working checker. It is cleared when an outcome arrives, not when a
    /// checker connects, so a checker that crashes on every run still counts as missing. It is also cleared when
    /// `CHECKER_GRACE` expires and the check fails.
    missing_since: Option<Instant>,
}

/// The connected checker.
struct CheckerSession {
    checker: AuthorizedChecker,
    /// When the newest run began.
    started: Instant,
    /// The deadline for the outcome of the current run. `None` between runs.
    deadline: Option<Instant>,
}

impl ExternalCheckMonitor {
    async fn run(
        mut self,
        mut check: watch::Receiver<ExternalCheckConfig>,
        mut arrivals: mpsc::Receiver<AuthorizedChecker>,
    ) {
        loop {
            let wake_at = self.wake_at();
            tokio::select! {
                // Poll the checker first, so that an outcome that has already arrived never counts as late, even if
                // vipd itself was stalled. This order also handles a checker's exit before the arrival of its
                // replacement, which would otherwise be refused as a duplicate.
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
            Some(CheckerSession { checker, deadline: None, .. }) => self.start_run(checker).await,
            Some(CheckerSession { checker, deadline: Some(_), .. }) => {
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

    fn on_received(&mut self, received: io::Result<ExternalCheckOutcome>) {
        let was_running = self.session.as_mut().and_then(|session| session.deadline.take()).is_some();
        match received {
            Ok(outcome) if was_running => self.on_outcome(outcome),
            Ok(_) | Err(_) => self.disconnect(),
        }
    }

    fn on_outcome(&mut self, outcome: ExternalCheckOutcome) {
        self.missing_since = None;
        let has_waited =
            self.session.as_ref().is_some_and(|session| session.started.elapsed() >= LATE_FAILURE_LIMIT);
        let is_late = has_waited || matches!(outcome, ExternalCheckOutcome::TimedOut { .. });
        let probe = match outcome {
            ExternalCheckOutcome::Passed => HealthProbeResult::Passed,
            // If HAProxy is under load and the command took a long time to fail, report `Busy` instead of a failure.
            // The command's request may have been waiting in HAProxy's queue.
            ExternalCheckOutcome::Failed { reason } | ExternalCheckOutcome::TimedOut { reason }
                if is_late && self.own.borrow().is_loaded() =>
            {
                HealthProbeResult::Busy(reason)
            }
            // vipd does not know what the command tests, so assume that the failure may affect all members.
            ExternalCheckOutcome::Failed { reason: why } | ExternalCheckOutcome::TimedOut { reason: why } => {
                HealthProbeResult::Rejected(reason(&self.check, &printable(&why)))
            }
        };
        self.note(probe);
    }

    async fn on_arrival(&mut self, mut checker: AuthorizedChecker) {
        if let Some(CheckerSession { checker: first, .. }) = &self.session {
            let name = &self.check.name;
            let refusal = MessageToChecker::Refuse(CheckerRefusal {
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

    /// Applies the check's new settings. Keeps the assessment, so that a reload by itself does not move the VIP.
    fn on_reload(&mut self, check: ExternalCheckConfig) {
        let old = std::mem::replace(&mut self.check, check);
        if old.user != self.check.user {
            // Force the checker to reconnect, so that it is authorized against the new `user` setting.
            self.disconnect();
        }
        if let Some(judge) = &mut self.judge {
            judge.set_limits(self.check.rise, self.check.fall);
        }
    }

    async fn start_run(&mut self, mut checker: AuthorizedChecker) {
        let timeout_ms = millis(self.check.timeout);
        let request = MessageToChecker::Run { name: self.check.name.clone(), timeout_ms };
        // The send blocks only if the checker has left earlier requests unread and the socket buffer is full.
        if let Ok(Ok(())) = timeout(REPORT_TIMEOUT, checker.connection.send(&request)).await {
            let started = Instant::now();
            let deadline = Some(started + self.check.timeout + REPORT_TIMEOUT);
            self.session = Some(CheckerSession { checker, started, deadline });
        } else {
            self.disconnect();
        }
    }

    fn disconnect(&mut self) {
        self.session = None;
        self.missing_since.get_or_insert_with(Instant::now);
    }

    /// Records a result. The first one sets the assessment at once, as in keepalived. Otherwise a restart of vipd would
    /// hide a failing check for `fall` intervals.
    fn note(&mut self, probe: HealthProbeResult) {
        match &mut self.judge {
            Some(judge) => judge.note(probe),
            None => self.decide(&probe),
        }
    }

    fn decide(&mut self, probe: &HealthProbeResult) {
        self.judge.get_or_insert_with(|| HealthJudge::new(self.check.rise, self.check.fall)).decide(probe);
    }

    fn failure(&self, what: &str) -> HealthProbeResult {
        HealthProbeResult::Failed(reason(&self.check, what))
    }

    fn publish(&self) {
        let Some(judge) = &self.judge else { return };
        let assessment =
            HealthSummary { spread: judge.spread(self.check.interval), ..judge.assessment().into() };
        self.assessments.send_if_modified(|all| {
            all.get_mut(&self.check.name)
                .is_some_and(|shown| std::mem::replace(shown, assessment.clone()) != assessment)
        });
    }
}

/// Waits for the checker's next outcome, or for ever if no checker is connected. Cancel-safe.
async fn receive(session: &mut Option<CheckerSession>) -> io::Result<ExternalCheckOutcome> {
    match session {
        Some(session) => session.checker.connection.receive().await,
        None => pending().await,
    }
}

fn reason(check: &ExternalCheckConfig, what: &str) -> String {
    format!("external check {}: {what}", check.name)
}
