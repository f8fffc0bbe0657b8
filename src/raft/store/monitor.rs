//! Probes the disk every few seconds. An idle cluster writes nothing, so a failing disk would otherwise go unnoticed
//! until a failover needs to write to it.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;

use super::stable::{DiskProbeResult, DurableMemberState};
use vipd_engine::decide::Event;
use vipd_model::DiskMeasurements;
use vipd_model::disk::STALLED_SYNC;
use vipd_runtime as runtime;

/// The pause between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The interval at which a pending probe is checked. The waiting time is measured by counting these checks rather than
/// by reading the clock. That way, a process that was frozen does not mistake the pause for a disk stall.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How many slow syncs in a row make the disk count as slow.
const RECENT_SYNCS: usize = 3;

/// A save that has waited this long counts as failed. While a save hangs, Raft makes no progress and its queues grow.
const SAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Probes the disk in a loop, and sends [`Event::DiskMeasurements`] after each probe. Once a probe has hung for `STALLED_SYNC`, the
/// event is also sent every second. The loop stops if the store can no longer be probed.
pub async fn monitor_disk(store: Arc<dyn DurableMemberState>, events: mpsc::Sender<Event>) {
    let mut monitor = DiskMonitor::default();
    loop {
        let mut pending = store.probe();
        let probe = loop {
            if let Ok(probe) = runtime::timeout(CHECK_INTERVAL, &mut pending).await {
                break probe;
            }
            monitor.on_still_pending(store.is_saving());
            if monitor.has_save_timed_out() {
                store.give_up(SAVE_TIMEOUT);
            }
            if monitor.disk.pending >= STALLED_SYNC {
                // Ignore a send error. It means that the driver has stopped, so the process is about to exit.
                let _ = events.send(Event::Disk(monitor.disk.clone())).await;
            }
        };
        let Some(probe) = probe else { return };
        monitor.on_probed(probe);
        if events.send(Event::Disk(monitor.disk.clone())).await.is_err() {
            return;
        }
        runtime::sleep(PROBE_INTERVAL).await;
    }
}

#[derive(Default)]
struct DiskMonitor {
    disk: DiskMeasurements,
    /// The durations of the last syncs, oldest first.
    recent_syncs: [Duration; RECENT_SYNCS],
    /// How long a save has been waiting during the current probe. Saves and probes share one queue.
    save_pending: Duration,
}

impl DiskMonitor {
    fn on_probed(&mut self, probe: DiskProbeResult) {
        let [_, older, newer] = self.recent_syncs;
        self.recent_syncs = [older, newer, probe.sync_time];
        let sync = self.recent_syncs.into_iter().min().unwrap_or_default();
        self.disk = DiskMeasurements { sync, pending: Duration::ZERO, free_bytes: probe.free_bytes };
        self.save_pending = Duration::ZERO;
    }

    fn on_still_pending(&mut self, is_saving: bool) {
        self.disk.pending += CHECK_INTERVAL;
        self.save_pending = if is_saving { self.save_pending + CHECK_INTERVAL } else { Duration::ZERO };
    }

    /// Returns true if a save has hung for `SAVE_TIMEOUT`, which makes vipd exit. If only a probe hangs, vipd keeps
    /// running so that it can report the disk problem to operators.
    fn has_save_timed_out(&self) -> bool {
        self.save_pending >= SAVE_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_model::DiskProblem;

    fn after_syncs(millis: &[u64]) -> Option<DiskProblem> {
        let mut monitor = DiskMonitor::default();
        for ms in millis {
            monitor.on_probed(DiskProbeResult { sync_time: Duration::from_millis(*ms), free_bytes: None });
        }
        monitor.disk.problem()
    }

    #[test]
    fn three_slow_syncs_make_a_disk_slow() {
        assert_eq!(after_syncs(&[900]), None);
        assert_eq!(after_syncs(&[900, 900, 1, 900, 900]), None);
        assert_eq!(after_syncs(&[1, 900, 120, 900]), Some(DiskProblem::Slow(Duration::from_millis(120))));
        assert_eq!(after_syncs(&[900, 900, 900, 1]), None);
    }

    #[test]
    fn only_pending_saves_time_out() {
        let mut monitor = DiskMonitor::default();
        (0..100).for_each(|_| monitor.on_still_pending(false));
        assert_eq!(monitor.disk.problem(), Some(DiskProblem::Stalled(Duration::from_secs(100))));
        (0..29).for_each(|_| monitor.on_still_pending(true));
        assert!(!monitor.has_save_timed_out());
        monitor.on_still_pending(true);
        assert!(monitor.has_save_timed_out());
        monitor.on_probed(DiskProbeResult { sync_time: Duration::from_secs(130), free_bytes: None });
        assert!(!monitor.has_save_timed_out() && monitor.disk.problem().is_none());
    }
}
