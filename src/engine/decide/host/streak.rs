//! Decides when failures "keep happening", for frontends and backends alike.

use std::collections::VecDeque;
use std::time::Duration;

use crate::decide::timing::REJECTION_MEMORY;
use vipd_model::Time;

/// The number of readings in which clients have to fail. A stray request and its retry make only two.
const STREAK_READINGS_MIN: u32 = 3;

/// A number of clients, and how many of them were answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RequestTally {
    pub total: u64,
    pub answered: u64,
}

impl RequestTally {
    pub fn failed(self) -> u64 {
        self.total.saturating_sub(self.answered)
    }

    pub(crate) fn mostly_fails(self) -> bool {
        self.failed() > self.answered
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self {
            total: self.total.saturating_add(other.total),
            answered: self.answered.saturating_add(other.answered),
        }
    }
}

/// The readings of HAProxy's counters in which clients have failed, without a gap of [`REJECTION_MEMORY`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailureStreak {
    pub first: Time,
    latest: Time,
    readings: u32,
}

impl FailureStreak {
    pub(crate) fn begin(now: Time) -> Self {
        Self { first: now, latest: now, readings: 0 }
    }

    pub(crate) fn count_failure(&mut self, now: Time) {
        self.latest = now;
        self.readings = self.readings.saturating_add(1);
    }

    pub(crate) fn is_ongoing(self, now: Time) -> bool {
        now.since(self.latest) < REJECTION_MEMORY
    }

    pub(crate) fn has_lasted(self, span: Duration) -> bool {
        self.readings >= STREAK_READINGS_MIN && self.latest.since(self.first) >= span
    }
}

/// What the readings of the last [`REJECTION_MEMORY`] have added to some counters.
#[derive(Debug, Default)]
pub(crate) struct CounterWindow<T>(VecDeque<(Time, T)>);

impl<T: Copy> CounterWindow<T> {
    pub(crate) fn forget_old(&mut self, now: Time) {
        self.0.retain(|(at, _)| now.since(*at) < REJECTION_MEMORY);
    }

    pub(crate) fn push(&mut self, now: Time, growth: T) {
        self.0.push_back((now, growth));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = T> {
        self.0.iter().map(|(_, growth)| *growth)
    }

    pub(crate) fn newest_first(&self) -> impl Iterator<Item = (Time, T)> {
        self.0.iter().rev().copied()
    }

    pub(crate) fn within(&self, window: Duration, now: Time) -> impl Iterator<Item = T> {
        self.0.iter().filter(move |(at, _)| now.since(*at) < window).map(|(_, growth)| *growth)
    }
}
