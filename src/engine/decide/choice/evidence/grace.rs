//! Tracks how much of [`SILENCE_GRACE`] a host has left.
//!
//! The grace is meant for a rare pause of the machine. If each silence got all of it, a host behind a flapping link would
//! keep its Elastic IPs for ever. So a silence shares the grace with the two before it.

use std::time::Duration;

use crate::decide::timing::{GRACE_MEMORY, SILENCE_GRACE, UNPROBED_ALLOWANCE};
use vipd_model::Time;
use vipd_model::mutant::{self, Mutant};

/// What the other members notice of a host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HostLifeSigns {
    VipdIsHeard,
    /// vipd is silent, but the host may well be running: HAProxy answers, the host has shown that vipd has exited, or no leader
    /// has confirmed the silence. This uses none of the grace.
    HostMayRun,
    /// vipd is silent, and nobody probes the host.
    Unprobed,
    None,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct SilenceGrace {
    /// What the present silence has used so far.
    current: Option<UsedSilenceGrace>,
    /// The last two silences that have used any of the grace, the earlier one first.
    past: [Option<UsedSilenceGrace>; 2],
}

/// The time within one silence in which the host has given no sign.
#[derive(Clone, Copy, Debug)]
struct UsedSilenceGrace {
    from: Time,
    until: Time,
}

impl UsedSilenceGrace {
    fn is_recent(&self, now: Time) -> bool {
        now.since(self.until) < GRACE_MEMORY && !mutant::on(Mutant::SharedGrace)
    }
}

impl SilenceGrace {
    pub(super) const UNUSED: Self = Self { current: None, past: [None; 2] };

    pub(super) fn update(&mut self, now: Time, signs: HostLifeSigns) {
        match signs {
            HostLifeSigns::Unprobed | HostLifeSigns::None => {
                let begin = if signs == HostLifeSigns::Unprobed { now + UNPROBED_ALLOWANCE } else { now };
                self.current = Some(UsedSilenceGrace {
                    from: self.current.map_or(begin, |present| present.from),
                    until: now,
                });
            }
            HostLifeSigns::HostMayRun => {}
            HostLifeSigns::VipdIsHeard => {
                if let Some(ended) = self.current.take().filter(|ended| ended.from < ended.until) {
                    self.past = [self.past[1], Some(ended)];
                }
            }
        }
    }

    /// How long the present or the next silence may last.
    pub(crate) fn remaining(&self, now: Time) -> Duration {
        let recent = self.past.iter().flatten().filter(|past| past.is_recent(now));
        let used = recent.map(|past| past.until.since(past.from));
        SILENCE_GRACE.saturating_sub(used.sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each silence is its start and its length in milliseconds.
    fn left_at(now: u64, signs: HostLifeSigns, silences: &[(u64, u64)]) -> u128 {
        let mut grace = SilenceGrace::UNUSED;
        for &(start, length) in silences {
            grace.update(Time::from_millis(start), signs);
            grace.update(Time::from_millis(start + length), signs);
            grace.update(Time::from_millis(start + length), HostLifeSigns::VipdIsHeard);
        }
        grace.remaining(Time::from_millis(now)).as_millis()
    }

    #[test]
    fn the_last_two_silences_count_for_a_minute() {
        let silences = [(0, 900), (10_000, 500), (20_000, 300)];
        assert_eq!(
            [30_000, 70_500, 80_300].map(|now| left_at(now, HostLifeSigns::None, &silences)),
            [1200, 1700, 2000]
        );
        assert_eq!(left_at(10_000, HostLifeSigns::None, &[(0, 2_500)]), 0);
    }

    #[test]
    fn without_probes_two_short_pauses_leave_room_for_a_third() {
        assert!(left_at(20_000, HostLifeSigns::Unprobed, &[(0, 850), (10_000, 850)]) > 850);
    }

    #[test]
    fn a_silence_that_uses_nothing_displaces_no_other() {
        let silences = [(0, 1_350), (10_000, 300), (20_000, 300)];
        assert_eq!(left_at(30_000, HostLifeSigns::Unprobed, &silences), 1000);
    }

    #[test]
    fn a_silence_of_vipd_alone_uses_nothing() {
        assert_eq!(left_at(10_000, HostLifeSigns::HostMayRun, &[(0, 5_000)]), 2000);
    }
}
