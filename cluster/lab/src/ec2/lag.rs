//! Queues the changes that EC2 has accepted, but that have not taken effect yet.

use std::collections::{BTreeMap, VecDeque};

/// The longest lag: an hour, which outlasts every test.
pub const LONGEST_LAG_MS: u64 = 3_600_000;
/// The maximum number of pending changes. Fifty tables that move every second for a minute need 3 000.
const MAX_PENDING: usize = 10_000;

/// A change that takes effect after a lag.
pub trait Lagged {
    /// The id of the route table or other resource whose lag applies.
    fn resource(&self) -> &str;
    /// Returns true if both changes affect the same route or Elastic IP, so that they must take effect in order.
    fn has_same_subject(&self, other: &Self) -> bool;
}

/// A change of one route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Update {
    /// The route table's id, such as `rtb-0a`.
    pub table: String,
    /// The route's destination, such as `192.168.77.10/32`.
    pub destination: String,
    /// The new target. `None` deletes the route.
    pub eni: Option<String>,
}

impl Lagged for Update {
    fn resource(&self) -> &str {
        &self.table
    }

    fn has_same_subject(&self, other: &Self) -> bool {
        self.table == other.table && self.destination == other.destination
    }
}

/// The lag of each resource, and the pending changes.
#[derive(Debug)]
pub struct Lag<T = Update> {
    ms: BTreeMap<String, u64>,
    /// Changes with the time at which they take effect, in the order in which EC2 accepted them.
    waiting: VecDeque<(u64, T)>,
}

impl<T> Default for Lag<T> {
    fn default() -> Self {
        Self { ms: BTreeMap::new(), waiting: VecDeque::new() }
    }
}

impl<T: Lagged> Lag<T> {
    /// Sets the lag of a resource's future changes. 0 also makes its pending changes due at once.
    pub fn set(&mut self, resource: &str, ms: u64) {
        if ms > 0 {
            self.ms.insert(resource.into(), ms.min(LONGEST_LAG_MS));
            return;
        }
        self.ms.remove(resource);
        for (due_ns, _) in self.waiting.iter_mut().filter(|(_, update)| update.resource() == resource) {
            *due_ns = 0;
        }
    }

    /// The resources that lag, and by how many milliseconds.
    pub fn by_resource(&self) -> &BTreeMap<String, u64> {
        &self.ms
    }

    /// Queues a change. It never overtakes an earlier change of the same subject, even if the lag has become shorter.
    pub fn push(&mut self, update: T, now_ns: u64) -> Result<(), &'static str> {
        if self.waiting.len() >= MAX_PENDING {
            return Err("too many changes wait for the lag; end it (vip-lab ec2 lag 0)");
        }
        let lag_ns = self.ms.get(update.resource()).map_or(0, |ms| ms * 1_000_000);
        let previous = self.waiting.iter().rfind(|(_, other)| update.has_same_subject(other));
        let previous_ns = previous.map_or(0, |(due_ns, _)| *due_ns);
        self.waiting.push_back((previous_ns.max(now_ns + lag_ns), update));
        Ok(())
    }

    /// Returns true if a change of this resource has not taken effect yet.
    pub fn is_pending(&self, resource: &str) -> bool {
        self.waiting.iter().any(|(_, update)| update.resource() == resource)
    }

    /// Removes the oldest change that is due.
    pub fn pop_due(&mut self, now_ns: u64) -> Option<T> {
        let place = self.waiting.iter().position(|(due_ns, _)| *due_ns <= now_ns)?;
        self.waiting.remove(place).map(|(_, update)| update)
    }

    /// When the next change is due.
    pub fn next_ns(&self) -> Option<u64> {
        self.waiting.iter().map(|(due_ns, _)| *due_ns).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn update(table: &str, eni: &str) -> Update {
        Update { table: table.into(), destination: "192.168.77.10/32".into(), eni: Some(eni.into()) }
    }

    #[test]
    fn changes_are_ordered_per_route() {
        let mut lag = Lag::default();
        lag.set("rtb-0a", 30_000);
        lag.push(update("rtb-0a", "eni-0b"), 0).unwrap();
        lag.set("rtb-0a", 10);
        lag.push(update("rtb-0a", "eni-0c"), MS).unwrap();
        lag.push(update("rtb-0b", "eni-0c"), MS).unwrap();
        assert_eq!(lag.pop_due(MS), Some(update("rtb-0b", "eni-0c")));
        assert_eq!((lag.pop_due(29_999 * MS), lag.next_ns()), (None, Some(30_000 * MS)));
        assert_eq!(lag.pop_due(30_000 * MS), Some(update("rtb-0a", "eni-0b")));
        assert_eq!(lag.pop_due(30_000 * MS), Some(update("rtb-0a", "eni-0c")));
        assert_eq!(lag.next_ns(), None);
    }
}
