//! Turns a check's probe results into an assessment, and combines the assessments of all checks. This module reads no clock
//! and does no IO.
//!
//! Built-in and external checks use the same rules.

#[cfg(test)]
mod tests;

use std::time::Duration;

use vipd_model::{DownProxiesSummary, Health, SERVER_SPREAD};

/// The time allowed for another member's assessment to arrive, even if its host is under load.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// The maximum time to wait for the other members' assessments. The wait is capped because it prolongs the outage if only
/// this member has failed.
const LONGEST_SPREAD: Duration = Duration::from_secs(5);

/// The reason that is reported until the first probe completes.
const NOT_YET: &str = "not checked yet";

/// The result of one probe. Each string is a human-readable reason that names the check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum HealthProbeResult {
    Passed,
    /// The response was invalid or missing. The assessment becomes unhealthy after `fall` consecutive failures.
    Failed(String),
    /// A failure: a new connection got no response in time. HAProxy is either frozen or busy.
    TimedOut(String),
    /// A failure: a connection that HAProxy had accepted got no response in time. No connection limit explains that.
    Stalled(String),
    /// A failure: the check ran and gave a negative result, such as an HTTP error status. The same cause may affect all
    /// members.
    Rejected(String),
    /// HAProxy is working, but the response is late because of load. The probe counts as passed. However, a check that
    /// is unhealthy because of a `Rejected` probe stays unhealthy.
    Busy(String),
    /// Nothing is listening on the socket, even after an immediate retry. If the process was seen alive earlier, it has
    /// died. Otherwise it has not started yet, or the socket path is wrong.
    Absent(String),
    /// A TCP connection was refused. This counts as `Absent` if the process was seen alive earlier, and as `Failed`
    /// otherwise.
    Refused(String),
    /// A process is listening, but did not respond on a new connection: it is either frozen or at its connection limit.
    /// The process still counts as seen alive, so a later `Absent` proves that it has died.
    Silent(String),
    /// The probe is inconclusive: the socket cannot be read, or does not belong to HAProxy.
    Mute(String),
}

/// ```text
///               Passed                  Failed x fall, Absent
///   Unjudged -----------> Up --------------------------------> Down
///       |                  ^                                    | ^
///       |                  +----------- Passed x rise ----------+ |
///       +----------------------- Failed x fall -------------------+
/// ```
///
/// `Refused` counts as `Absent` if the process was ever seen alive, and as `Failed` otherwise. `Mute` and `Silent`
/// leave the state unchanged, but the assessment is `Health::Unknown` until the next probe. If the process was never seen
/// alive, `Absent` also leaves the state unchanged, and the assessment is `Health::Absent` until the next probe. The
/// assessment is also `Health::Absent` after `fall` times `Silent` in a row, unless a probe has ever passed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HealthJudge {
    rise: u32,
    fall: u32,
    condition: RiseFallState,
    /// The length of the current streak. It counts successful probes while the condition is `Down`, and failed probes
    /// otherwise.
    streak: u32,
    /// True once a probe has passed or has found a listening process.
    seen_alive: bool,
    /// True once a probe has passed.
    has_answered: bool,
    /// How many of the latest probes were `Silent`.
    silences: u32,
    /// True if the condition is `Down` because the process is known to have died, rather than because of bad responses
    /// or timeouts.
    is_dead: bool,
    /// True if the most recent unsuccessful probe was `Rejected`.
    was_rejected: bool,
    /// Overrides the assessment while the latest probe is inconclusive.
    inconclusive: Option<Health>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum RiseFallState {
    Unjudged,
    Up,
    Down(String),
}

impl HealthJudge {
    /// A `rise` or `fall` of 0 is treated as 1.
    pub(super) fn new(rise: u32, fall: u32) -> Self {
        Self {
            rise: rise.max(1),
            fall: fall.max(1),
            condition: RiseFallState::Unjudged,
            streak: 0,
            seen_alive: false,
            has_answered: false,
            silences: 0,
            is_dead: false,
            was_rejected: false,
            inconclusive: None,
        }
    }

    pub(super) fn note(&mut self, probe: HealthProbeResult) {
        self.inconclusive = None;
        let is_silent = matches!(probe, HealthProbeResult::Silent(_));
        self.silences = if is_silent { self.silences.saturating_add(1) } else { 0 };
        if !matches!(probe, HealthProbeResult::Passed | HealthProbeResult::Busy(_)) {
            self.was_rejected = matches!(probe, HealthProbeResult::Rejected(_));
        }
        match probe {
            HealthProbeResult::Busy(_)
                if self.was_rejected && matches!(self.condition, RiseFallState::Down(_)) => {}
            HealthProbeResult::Passed | HealthProbeResult::Busy(_) => self.passed(),
            HealthProbeResult::Failed(why)
            | HealthProbeResult::TimedOut(why)
            | HealthProbeResult::Stalled(why)
            | HealthProbeResult::Rejected(why) => self.failed(why),
            HealthProbeResult::Absent(why) | HealthProbeResult::Refused(why) if self.seen_alive => {
                self.down(why);
                self.is_dead = true;
            }
            HealthProbeResult::Refused(why) => self.failed(why),
            HealthProbeResult::Silent(why) => {
                self.seen_alive = true;
                self.streak = 0;
                let health =
                    if self.may_have_frozen_early() { Health::Absent(why) } else { Health::Unknown(why) };
                self.inconclusive = Some(health);
            }
            // The process was never seen alive, so its absence is not a failure. Also reset the count of earlier
            // failures, because the process that caused them is gone.
            HealthProbeResult::Absent(why) => {
                self.streak = 0;
                self.inconclusive = Some(Health::Absent(why));
            }
            HealthProbeResult::Mute(why) => {
                self.streak = 0;
                self.inconclusive = Some(Health::Unknown(why));
            }
        }
    }

    /// Sets the assessment from `probe` alone, bypassing the `rise` and `fall` thresholds.
    pub(super) fn decide(&mut self, probe: &HealthProbeResult) {
        self.condition = RiseFallState::Unjudged;
        self.streak = 0;
        (0..self.fall).for_each(|_| self.note(probe.clone()));
    }

    /// Sets new thresholds and resets the count of consecutive probes. The current assessment is kept.
    pub(super) fn set_limits(&mut self, rise: u32, fall: u32) {
        self.rise = rise.max(1);
        self.fall = fall.max(1);
        self.streak = 0;
    }

    /// Returns how much longer the other members may need to detect the latest failure, if each probes once per
    /// `interval`.
    pub(super) fn spread(&self, interval: Duration) -> Duration {
        if self.was_rejected { (interval + REPORT_DELAY).min(LONGEST_SPREAD) } else { Duration::ZERO }
    }

    pub(super) fn assessment(&self) -> Health {
        match (&self.inconclusive, &self.condition) {
            (Some(assessment), _) => assessment.clone(),
            (None, RiseFallState::Unjudged) => Health::Unknown(NOT_YET.to_owned()),
            (None, RiseFallState::Up) => Health::Healthy,
            (None, RiseFallState::Down(why)) => Health::Unhealthy(why.clone()),
        }
    }

    /// Returns true if the assessment is unhealthy because the process is known to have died.
    pub(super) fn is_dead(&self) -> bool {
        self.is_dead && self.inconclusive.is_none() && matches!(self.condition, RiseFallState::Down(_))
    }

    /// Returns true if HAProxy may have frozen before its first answer. No probe would ever fail then, because only a connection
    /// that HAProxy has accepted can stall. That doubt has to weigh more than `Health::Unknown`, on which clients stay.
    pub(super) fn may_have_frozen_early(&self) -> bool {
        !self.has_answered && self.silences >= self.fall
    }

    /// Returns true if the latest probes have failed, but their number has not reached `fall` yet.
    pub(super) fn is_falling(&self) -> bool {
        self.streak > 0 && !matches!(self.condition, RiseFallState::Down(_))
    }

    fn passed(&mut self) {
        self.seen_alive = true;
        self.has_answered = true;
        match self.condition {
            RiseFallState::Unjudged | RiseFallState::Up => self.up(),
            RiseFallState::Down(_) => {
                self.streak = self.streak.saturating_add(1);
                if self.streak >= self.rise {
                    self.up();
                }
            }
        }
    }

    fn failed(&mut self, why: String) {
        match self.condition {
            RiseFallState::Unjudged | RiseFallState::Up => {
                self.streak = self.streak.saturating_add(1);
                if self.streak >= self.fall {
                    self.down(why);
                } else if self.condition == RiseFallState::Unjudged {
                    self.inconclusive = Some(Health::Unknown(why));
                }
            }
            RiseFallState::Down(_) => self.down(why),
        }
    }

    fn up(&mut self) {
        self.condition = RiseFallState::Up;
        self.streak = 0;
    }

    fn down(&mut self, why: String) {
        self.condition = RiseFallState::Down(why);
        self.is_dead = false;
        self.streak = 0;
    }
}

/// The assessment of one check, and whether it is weak or strong evidence.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct HealthAssessment {
    pub health: Health,
    /// True if the assessment is only weak evidence. An unresponsive runtime socket is weak evidence of a failure, and is
    /// ignored if another check gives strong evidence of health. A successful TCP check is weak evidence of health,
    /// because the kernel accepts connections even for a frozen process.
    pub is_weak: bool,
}

impl HealthAssessment {
    /// Returns the reason why this check has run, and cannot tell whether HAProxy works.
    pub(super) fn blindness(&self) -> Option<&str> {
        if self.health.is_unhealthy() { None } else { self.doubt() }
    }

    /// Returns the reason why this check is not passing. Returns `None` if it passes or has not run yet.
    pub(super) fn doubt(&self) -> Option<&str> {
        match &self.health {
            Health::Unhealthy(why) | Health::Unknown(why) if why != NOT_YET => Some(why),
            Health::Absent(why) => Some(why),
            Health::Unhealthy(_) | Health::Unknown(_) | Health::Healthy | Health::NotChecked => None,
        }
    }
}

/// Combines the assessments of all checks. The result is unhealthy if any check is unhealthy. Otherwise it is healthy if
/// any check is healthy, unless only weak evidence of health stands against strong evidence of absence. Failing that, it is
/// absent or unknown.
pub(super) fn combine(assessments: &[HealthAssessment]) -> Health {
    let mut sick = Vec::new();
    let mut unknown = Vec::new();
    let healthy = assessments.iter().any(|assessment| assessment.health == Health::Healthy);
    let is_proven =
        assessments.iter().any(|assessment| assessment.health == Health::Healthy && !assessment.is_weak);
    let has_strong_absence = assessments
        .iter()
        .any(|assessment| matches!(assessment.health, Health::Absent(_)) && !assessment.is_weak);
    for assessment in assessments {
        match &assessment.health {
            Health::Unhealthy(why) if assessment.is_weak && is_proven => unknown.push(why.as_str()),
            Health::Unhealthy(why) => sick.push(why.as_str()),
            Health::Unknown(why) | Health::Absent(why) => unknown.push(why.as_str()),
            Health::Healthy | Health::NotChecked => {}
        }
    }
    unknown.dedup();
    if !sick.is_empty() {
        Health::Unhealthy(sick.join("; "))
    } else if is_proven || (healthy && !has_strong_absence) {
        Health::Healthy
    } else if assessments.iter().any(|assessment| matches!(assessment.health, Health::Absent(_))) {
        Health::Absent(unknown.join("; "))
    } else if !unknown.is_empty() {
        Health::Unknown(unknown.join("; "))
    } else {
        Health::NotChecked
    }
}

/// Combines the spreads of the failing checks. A *spread* is the extra time that other members may need to detect the
/// same failure. It is zero for a failure that can only be local, such as a dead HAProxy. The shortest spread wins,
/// because one local failure is enough to justify an immediate handover.
pub(super) fn combine_spreads(
    failing: impl Iterator<Item = Duration>,
    proxies: Option<&DownProxiesSummary>,
) -> Duration {
    let shortest = failing.min().unwrap_or_default();
    if !shortest.is_zero() && proxies.is_some_and(|down| down.count > 0) {
        // The checks may be failing because a backend has lost all its servers. Allow at least `SERVER_SPREAD`, because
        // each member's HAProxy detects the loss at a different time.
        shortest.max(SERVER_SPREAD)
    } else {
        shortest
    }
}
