//! Keeps a member out of service until its new HAProxy process has checked the servers. Nothing here moves a client.

use std::time::Duration;

use crate::decide::Engine;
use crate::decide::timing::{RELOAD_PAUSE, RELOADING_LIMIT, UNKNOWN_SPREAD};
use vipd_model::{HealthSummary, Time};

#[derive(Debug, Default)]
pub(crate) struct NewHaproxyProcess {
    id: Option<u32>,
    wait: Option<HaproxyFirstChecksWait>,
}

/// A time in which one process after another has been waiting for its checks.
#[derive(Clone, Copy, Debug)]
struct HaproxyFirstChecksWait {
    first: Time,
    latest: Time,
    /// How many processes have started during the wait.
    reloads: u32,
}

/// An operator does not reload this often within one wait.
const RELOADS_BY_HAND: u32 = 3;

impl NewHaproxyProcess {
    /// `was_waiting` says whether the previous checkup still lacked the first checks.
    pub(crate) fn on_checkup(&mut self, now: Time, checkup: &HealthSummary, was_waiting: bool) {
        self.wait = match self.wait {
            Some(wait) if was_waiting => Some(HaproxyFirstChecksWait { latest: now, ..wait }),
            Some(wait) if now.since(wait.latest) < RELOAD_PAUSE => Some(wait),
            None if was_waiting => Some(HaproxyFirstChecksWait { first: now, latest: now, reloads: 0 }),
            Some(_) | None => None,
        };
        if checkup.process != self.id {
            self.id = checkup.process;
            if let Some(wait) = &mut self.wait {
                wait.reloads = wait.reloads.saturating_add(1);
            }
        }
    }

    /// Returns true if HAProxy is reloaded so often that its checks may never catch up.
    fn keeps_reloading(&self, now: Time) -> bool {
        self.wait
            .is_some_and(|wait| wait.reloads > RELOADS_BY_HAND && now.since(wait.first) >= RELOADING_LIMIT)
    }
}

impl Engine {
    pub(crate) fn lacks_first_checks(&self) -> bool {
        self.unchecked_backend().is_some() || self.health_summary.is_reading_outdated
    }

    /// Says what the member is waiting for, if a reload may have broken something that its HAProxy does not show yet.
    pub(crate) fn why_awaiting_first_checks(&self) -> Option<String> {
        if self.health().is_unhealthy() || self.new_haproxy_process.keeps_reloading(self.now) {
            return None;
        }
        if self.health_summary.is_reading_outdated {
            return Some("it has not read the state of the new HAProxy process yet".to_owned());
        }
        let backend = self.unchecked_backend()?;
        Some(format!("it waits for the new HAProxy process to check the servers of backend {backend}"))
    }

    fn unchecked_backend(&self) -> Option<&String> {
        let backends = &self.health_summary.proxies_down.as_ref()?.backends;
        if let Some(backend) = backends.unchecked.first() {
            return Some(backend);
        }
        let (backend, _) = backends
            .restored
            .iter()
            .find(|(name, idle_at)| **idle_at < Some(self.first_check_delay(name)))?;
        Some(backend)
    }

    /// How soon a new process begins to check the servers of `backend`.
    fn first_check_delay(&self, backend: &str) -> Duration {
        let known = self.contacts.view().check_intervals.first_check.get(backend);
        known.copied().unwrap_or(UNKNOWN_SPREAD.saturating_mul(2))
    }
}
