//! The interface through which the benchmark controls both vipd and keepalived.

use std::collections::BTreeMap;

use crate::bed::Testbed;
use crate::plan::Fault;

/// The daemons that keep the VIP available, one per member.
pub trait Daemons {
    /// Waits until the daemons are steady. Returns the member that has the VIP.
    fn ready(&mut self, bed: &Testbed) -> anyhow::Result<String>;

    /// Injects the fault on the owner. For a planned move, this may block until the move has finished.
    fn inject(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()>;

    /// Restores the former owner's daemon. `Testbed::restore_host` restores HAProxy and the network.
    fn restore_daemon(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()>;

    /// Returns the process ids of one member's daemon.
    fn pids(&self, bed: &Testbed, member: &str) -> anyhow::Result<Vec<i32>>;

    /// Returns the duration of each phase of the move, as the daemons measured it. The map is empty if their last move
    /// was a different one.
    fn phases_ms(&self, bed: &Testbed, from: &str, to: &str) -> anyhow::Result<BTreeMap<String, f64>>;

    /// Returns the lowest recent remainder of the owner's lease, or `None` if the system has no leases.
    fn lowest_lease_ms(&self, _bed: &Testbed, _owner: &str) -> anyhow::Result<Option<f64>> {
        Ok(None)
    }

    /// Returns how often the benchmark had to restart the daemons between runs.
    fn restarts(&self) -> usize;
}
