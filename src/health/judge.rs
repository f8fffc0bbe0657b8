//! Turns the probes of a check into its verdict, and combines the verdicts. It has no clock and does no IO.
//!
//! Built-in and external checks use the same rules.

#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::model::{Health, ProxiesDown, SERVER_SPREAD};

/// The time for another member's verdict to arrive, on a loaded host too.
const REPORT_DELAY: Duration = Duration::from_millis(500);

/// The longest wait for the other members' verdicts. Clients get no answer meanwhile if the failure is not shared.
const LONGEST_SPREAD: Duration = Duration::from_secs(5);

/// The reason until the first probe has ended.
const NOT_YET: &str = "not checked yet";

/// The result of one probe. The texts are for people, and name the check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Probe {
    Passed,
    /// A broken answer, or none. `fall` failures in a row are needed for a verdict.
    Failed(String),
    /// A failure: nobody has answered a new client in time. HAProxy is frozen, or busy.
    TimedOut(String),
    /// A failure: the check ran and gave a negative result. The cause may be one that all members share.
    Rejected(String),
    /// The response is late because of load, and HAProxy is known to work. The probe counts as passed, but does not
    /// outweigh an earlier `Rejected`.
    Busy(String),
    /// Nobody listens, and a second attempt right afterwards found nobody either. If the process was seen alive before,
    /// it has died. If it never was, it has not started, or the path is wrong.
    Absent(String),
    /// Like `Absent`, but on a port that should be served. If the process was never seen alive, the probe counts as
    /// `Failed`.
    Refused(String),
    /// Somebody listens, but did not answer a new connection: the process is frozen, or has no room for one more. The
    /// verdict is unknown. But the process counts as seen alive, so a later `Absent` proves that it has died.
    Silent(String),
    /// Nothing can be said: the socket cannot be read, or is not HAProxy's.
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
/// Refused counts as Absent if the process was ever seen alive, and otherwise as Failed. Mute and Silent leave the
/// condition unchanged, and so does Absent if the process was never seen alive. These three override the verdict until
/// the next probe: Mute and Silent with Unknown, Absent with Absent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Judge {
    rise: u32,
    fall: u32,
    condition: Condition,
    /// Counts consecutive probes: successes while the condition is `Down`, and failures while it is not.
    run: u32,
    /// Whether any probe passed, or found somebody who listens.
    seen_alive: bool,
    /// Whether `Down` follows from a proven death, and not from wrong or missing answers.
    is_dead: bool,
    /// Whether the newest probe that did not pass was `Rejected`.
    was_rejected: bool,
    /// The verdict while the newest probe proves nothing.
    mute: Option<Health>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Condition {
    Unjudged,
    Up,
    Down(String),
}

impl Judge {
    /// `rise` and `fall` of 0 count as 1.
    pub(super) fn new(rise: u32, fall: u32) -> Self {
        Self {
            rise: rise.max(1),
            fall: fall.max(1),
            condition: Condition::Unjudged,
            run: 0,
            seen_alive: false,
            is_dead: false,
            was_rejected: false,
            mute: None,
        }
    }

    pub(super) fn note(&mut self, probe: Probe) {
        self.mute = None;
        if !matches!(probe, Probe::Passed | Probe::Busy(_)) {
            self.was_rejected = matches!(probe, Probe::Rejected(_));
        }
        match probe {
            Probe::Busy(_) if self.was_rejected && matches!(self.condition, Condition::Down(_)) => {}
            Probe::Passed | Probe::Busy(_) => self.passed(),
            Probe::Failed(why) | Probe::TimedOut(why) | Probe::Rejected(why) => self.failed(why),
            Probe::Absent(why) | Probe::Refused(why) if self.seen_alive => {
                self.down(why);
                self.is_dead = true;
            }
            Probe::Refused(why) => self.failed(why),
            Probe::Silent(why) => {
                self.seen_alive = true;
                self.run = 0;
                self.mute = Some(Health::Unknown(why));
            }
            // This also resets the count of failures. The process that failed is gone, and was never seen alive.
            Probe::Absent(why) => (self.run, self.mute) = (0, Some(Health::Absent(why))),
            Probe::Mute(why) => (self.run, self.mute) = (0, Some(Health::Unknown(why))),
        }
    }

    /// Makes `probe` the verdict, whatever `rise` and `fall` are.
    pub(super) fn decide(&mut self, probe: &Probe) {
        (self.condition, self.run) = (Condition::Unjudged, 0);
        (0..self.fall).for_each(|_| self.note(probe.clone()));
    }

    /// Keeps the verdict, and counts anew.
    pub(super) fn set_limits(&mut self, rise: u32, fall: u32) {
        (self.rise, self.fall, self.run) = (rise.max(1), fall.max(1), 0);
    }

    /// How much later the other members may detect the newest failure, assuming that each probes once per `interval`.
    pub(super) fn spread(&self, interval: Duration) -> Duration {
        if self.was_rejected { (interval + REPORT_DELAY).min(LONGEST_SPREAD) } else { Duration::ZERO }
    }

    pub(super) fn verdict(&self) -> Health {
        match (&self.mute, &self.condition) {
            (Some(verdict), _) => verdict.clone(),
            (None, Condition::Unjudged) => Health::Unknown(NOT_YET.to_owned()),
            (None, Condition::Up) => Health::Healthy,
            (None, Condition::Down(why)) => Health::Unhealthy(why.clone()),
        }
    }

    /// Whether the verdict is unhealthy because of a proven death.
    pub(super) fn is_dead(&self) -> bool {
        self.is_dead && self.mute.is_none() && matches!(self.condition, Condition::Down(_))
    }

    /// Whether there are failures, but not yet enough for a verdict.
    pub(super) fn is_falling(&self) -> bool {
        self.run > 0 && !matches!(self.condition, Condition::Down(_))
    }

    fn passed(&mut self) {
        self.seen_alive = true;
        match self.condition {
            Condition::Unjudged | Condition::Up => self.up(),
            Condition::Down(_) => {
                self.run = self.run.saturating_add(1);
                if self.run >= self.rise {
                    self.up();
                }
            }
        }
    }

    fn failed(&mut self, why: String) {
        match self.condition {
            Condition::Unjudged | Condition::Up => {
                self.run = self.run.saturating_add(1);
                if self.run >= self.fall {
                    self.down(why);
                } else if self.condition == Condition::Unjudged {
                    self.mute = Some(Health::Unknown(why));
                }
            }
            Condition::Down(_) => self.down(why),
        }
    }

    fn up(&mut self) {
        self.condition = Condition::Up;
        self.run = 0;
    }

    fn down(&mut self, why: String) {
        self.condition = Condition::Down(why);
        self.is_dead = false;
        self.run = 0;
    }
}

/// The verdict of one check, and how much it counts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Verdict {
    pub health: Health,
    /// Whether the verdict proves little: the runtime socket has not answered, or a TCP check has passed, for which the
    /// kernel alone suffices. A weak failure is ignored if another check passes with a strong verdict.
    pub is_weak: bool,
}

impl Verdict {
    /// Why this check has no useful result. `None` if it passes, and before its first probe.
    pub(super) fn doubt(&self) -> Option<&str> {
        match &self.health {
            Health::Unhealthy(why) | Health::Unknown(why) if why != NOT_YET => Some(why),
            Health::Absent(why) => Some(why),
            Health::Unhealthy(_) | Health::Unknown(_) | Health::Healthy | Health::NotChecked => None,
        }
    }
}

/// Combines all checks: unhealthy if one says so, else healthy if one says so, else absent or unknown.
pub(super) fn combine(verdicts: &[Verdict]) -> Health {
    let mut sick = Vec::new();
    let mut unknown = Vec::new();
    let healthy = verdicts.iter().any(|verdict| verdict.health == Health::Healthy);
    let is_proven = verdicts.iter().any(|verdict| verdict.health == Health::Healthy && !verdict.is_weak);
    for verdict in verdicts {
        match &verdict.health {
            Health::Unhealthy(why) if verdict.is_weak && is_proven => unknown.push(why.as_str()),
            Health::Unhealthy(why) => sick.push(why.as_str()),
            Health::Unknown(why) | Health::Absent(why) => unknown.push(why.as_str()),
            Health::Healthy | Health::NotChecked => {}
        }
    }
    unknown.dedup();
    if !sick.is_empty() {
        Health::Unhealthy(sick.join("; "))
    } else if healthy {
        Health::Healthy
    } else if verdicts.iter().any(|verdict| matches!(verdict.health, Health::Absent(_))) {
        Health::Absent(unknown.join("; "))
    } else if !unknown.is_empty() {
        Health::Unknown(unknown.join("; "))
    } else {
        Health::NotChecked
    }
}

/// Combines the spreads of the failing checks. A spread is how much later the other members may detect the same
/// failure. The shortest counts, because one failure that is certainly local justifies an immediate handover.
pub(super) fn combine_spreads(
    failing: impl Iterator<Item = Duration>,
    proxies: Option<&ProxiesDown>,
) -> Duration {
    let shortest = failing.min().unwrap_or_default();
    if !shortest.is_zero() && proxies.is_some_and(|down| down.count > 0) {
        // The cause may be a backend without servers. Wait longer, because each HAProxy detects that at a different
        // time.
        shortest.max(SERVER_SPREAD)
    } else {
        shortest
    }
}
