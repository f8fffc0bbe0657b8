//! The quarantine is a period after a restart in which this member neither votes nor campaigns. The previous process
//! may have granted leases, and the quarantine lasts until they have all expired (FENCING.md, hole 2). The member is
//! also quarantined after it has wrongly considered a leader dead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::SharedRaftState;
use vipd_model::Time;
use vipd_model::mutant::{self, Mutant};
use vipd_runtime as runtime;
use vipd_runtime::clock;

pub(super) struct Quarantine {
    /// How long a member is quarantined after it wrongly believed the leader dead: a lease plus its margin.
    length: Duration,
    /// When the quarantine ends, in nanoseconds on `clock::now`; `u64::MAX` until the first quarantine is set.
    until: AtomicU64,
}

impl Quarantine {
    pub(super) fn new(length: Duration) -> Self {
        Self { length, until: AtomicU64::new(u64::MAX) }
    }

    pub(super) fn until(&self) -> Time {
        Time::from_nanos(self.until.load(Ordering::Relaxed))
    }

    pub(super) fn is_active(&self) -> bool {
        clock::now() < self.until()
    }

    /// Sets the end of the quarantine. Elections stay off until [`enable_elections_after`] turns them on.
    pub(super) fn set_end(&self, until: Time) {
        self.until.store(until.as_nanos(), Ordering::Relaxed);
    }

    /// Starts a new quarantine now, and returns the time at which it expires.
    pub(super) fn begin(&self) -> Time {
        let until = clock::now() + self.length;
        self.set_end(until);
        until
    }
}

/// Waits for the quarantine to expire at the time `until`, then enables elections.
pub(super) async fn enable_elections_after(shared: Arc<SharedRaftState>, until: Time) {
    if !mutant::on(Mutant::QuarantineCampaign) {
        runtime::sleep(until.since(clock::now())).await;
    }
    // Leave elections disabled if a new quarantine has started in the meantime.
    if shared.quarantine.until() == until {
        shared.update_elections();
    }
}
