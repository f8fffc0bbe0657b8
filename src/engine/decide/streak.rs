//! Decides when failures "keep happening", for frontends and backends alike.

use std::collections::VecDeque;
use std::time::Duration;

use super::timing::REJECTION_MEMORY;
use vipd_model::Time;

/// The number of readings in which clients have to fail. A stray request and its retry make only two.
const READINGS_MIN: u32 = 3;

/// A number of clients, and how many of them were answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Tally {
    pub asked: u64,
    pub answered: u64,
}

impl Tally {
    pub fn failed(self) -> u64 {
        self.asked.saturating_sub(self.answered)
    }

    pub(super) fn mostly_fails(self) -> bool {
        self.failed() > self.answered
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            asked: self.asked.saturating_add(other.asked),
            answered: self.answered.saturating_add(other.answered),
        }
    }
}

/// The readings of HAProxy's counters in which clients have failed, without a gap of [`REJECTION_MEMORY`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Streak {
    pub first: Time,
    latest: Time,
    readings: u32,
}

impl Streak {
    pub(super) fn begin(now: Time) -> Self {
        Self { first: now, latest: now, readings: 0 }
    }

    pub(super) fn count_failure(&mut self, now: Time) {
        self.latest = now;
        self.readings = self.readings.saturating_add(1);
    }

    pub(super) fn goes_on(self, now: Time) -> bool {
        now.since(self.latest) < REJECTION_MEMORY
    }

    pub(super) fn has_lasted(self, span: Duration) -> bool {
        self.readings >= READINGS_MIN && self.latest.since(self.first) >= span
    }
}

/// What the readings of the last [`REJECTION_MEMORY`] have added to some counters.
#[derive(Debug, Default)]
pub(super) struct Recent<T>(VecDeque<(Time, T)>);

impl<T: Copy> Recent<T> {
    pub(super) fn forget_old(&mut self, now: Time) {
        self.0.retain(|(at, _)| now.since(*at) < REJECTION_MEMORY);
    }

    pub(super) fn push(&mut self, now: Time, growth: T) {
        self.0.push_back((now, growth));
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = T> {
        self.0.iter().map(|(_, growth)| *growth)
    }

    pub(super) fn within(&self, window: Duration, now: Time) -> impl Iterator<Item = T> {
        self.0.iter().filter(move |(at, _)| now.since(*at) < window).map(|(_, growth)| *growth)
    }
}
