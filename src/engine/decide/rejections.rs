//! Tracks whether HAProxy keeps turning clients away. Only `status` and the metrics read this, so it moves no client.

use std::collections::{BTreeMap, BTreeSet};

use super::Engine;
use super::timing::{REJECTION_MEMORY, REJECTION_SPAN};
use vipd_model::{Checkup, Time};

/// The number of readings in which a counter has to rise. A stray request and its retry make only two.
const RISES_MIN: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Rejections {
    full_since: Option<Time>,
    /// The counter of each backend that is down.
    counters: BTreeMap<String, Counter>,
}

#[derive(Clone, Copy, Debug)]
struct Counter {
    value: u64,
    rises: Option<Rises>,
}

/// A series of rises without a long gap.
#[derive(Clone, Copy, Debug)]
struct Rises {
    first: Time,
    latest: Time,
    count: u32,
}

impl Rejections {
    pub(super) fn on_checkup(&mut self, now: Time, checkup: &Checkup) {
        self.full_since = checkup.has_no_slot.then(|| self.full_since.unwrap_or(now));
        let before = std::mem::take(&mut self.counters);
        for (name, &value) in checkup.proxies_down.iter().flat_map(|down| &down.turned_away) {
            let rises = before.get(name).and_then(|counter| counter.rises_with(now, value));
            self.counters.insert(name.clone(), Counter { value, rises });
        }
    }

    fn backends(&self, now: Time) -> impl Iterator<Item = &String> {
        self.counters.iter().filter(move |(_, counter)| counter.keeps_rising(now)).map(|(name, _)| name)
    }
}

impl Counter {
    fn recent_rises(self, now: Time) -> Option<Rises> {
        self.rises.filter(|rises| now.since(rises.latest) < REJECTION_MEMORY)
    }

    /// A reload resets the counter, so a lower `value` neither continues nor ends the series.
    fn rises_with(self, now: Time, value: u64) -> Option<Rises> {
        match self.recent_rises(now) {
            rises if value <= self.value => rises,
            Some(rises) => Some(Rises { latest: now, count: rises.count.saturating_add(1), ..rises }),
            None => Some(Rises { first: now, latest: now, count: 1 }),
        }
    }

    fn keeps_rising(self, now: Time) -> bool {
        self.recent_rises(now).is_some_and(|rises| {
            rises.count >= RISES_MIN && rises.latest.since(rises.first) >= REJECTION_SPAN
        })
    }
}

impl Engine {
    pub fn stays_full(&self) -> bool {
        self.rejections.full_since.is_some_and(|since| self.now.since(since) >= REJECTION_SPAN)
    }

    /// The backends that are down, and keep turning clients away.
    pub fn rejecting_backends(&self) -> impl Iterator<Item = &String> {
        self.rejections.backends(self.now)
    }

    /// The backends that do not work and matter, because they are required or keep turning clients away.
    pub fn failing_backends(&self) -> BTreeSet<&String> {
        let down = self.checkup.proxies_down.iter();
        let required = down.flat_map(|down| down.backends.down.union(&down.unpublished));
        required.chain(self.rejecting_backends()).collect()
    }

    /// The number of frontends and backends that deserve a warning. No counter shows whom a disabled frontend refuses, and an
    /// HAProxy without any working backend is unlikely to be idle on purpose.
    pub fn failing_proxies(&self) -> usize {
        let is_suspect = self
            .checkup
            .proxies_down
            .as_ref()
            .is_some_and(|down| down.is_total || down.has_disabled_frontend);
        self.failing_backends().len().max(is_suspect.into())
    }

    /// Returns true if HAProxy runs, but serves nobody. That all backends are down does not prove it: a backend whose
    /// servers have the weight 0 is down too, and `use-server` still reaches them.
    pub fn is_haproxy_useless(&self) -> bool {
        let total = self.checkup.proxies_down.as_ref().filter(|down| down.is_total);
        total.is_some_and(|down| down.has_disabled_frontend || !self.failing_backends().is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_model::ProxiesDown;

    /// Each reading is a second, and the counter's value at that time.
    fn keeps_rising(readings: &[(u64, u64)]) -> bool {
        let (mut rejections, mut now) = (Rejections::default(), Time::from_millis(0));
        for &(second, value) in readings {
            let down =
                ProxiesDown { turned_away: [("app".to_owned(), value)].into(), ..ProxiesDown::default() };
            now = Time::from_millis(second * 1000);
            rejections.on_checkup(now, &Checkup { proxies_down: Some(down), ..Checkup::default() });
        }
        rejections.backends(now).count() == 1
    }

    #[test]
    fn only_a_lasting_rise_counts() {
        assert!(keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3)]));
        assert!(keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3), (9, 0)]), "a reload");
        assert!(!keeps_rising(&[(0, 0), (1, 1), (3, 2), (5, 3), (20, 3)]), "the clients have left");
        assert!(!keeps_rising(&[(0, 7), (1, 8), (9, 9), (10, 0)]), "a request, its retry and a reload");
        assert!(!keeps_rising(&[(0, 0), (1, 10), (2, 20), (3, 30), (9, 30)]), "a burst");
        assert!(!keeps_rising(&[(0, 0), (20, 1), (40, 2), (60, 3)]), "stray requests");
    }
}
