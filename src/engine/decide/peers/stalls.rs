//! Judges the HAProxy of a member whose vipd is silent, by its answers to this member's connections.

use crate::decide::timing::STALL_MEMORY;
use vipd_model::{Name, Time};

/// When each member's HAProxy has failed to answer, within the last `STALL_MEMORY`.
#[derive(Debug, Default)]
pub struct HaproxyStallTracker(Vec<(Name, Time)>);

impl HaproxyStallTracker {
    /// Records `answer`, which is `None` if there was no connection. Returns whether HAProxy counts as answering. One
    /// stall leaves that open, and a second one decides it, whatever came in between.
    pub fn judge(&mut self, name: &Name, answer: Option<bool>, now: Time) -> Option<bool> {
        self.0.retain(|(_, at)| now.since(*at) < STALL_MEMORY);
        self.0.extend((answer == Some(false)).then(|| (name.clone(), now)));
        match self.0.iter().filter(|(other, _)| other == name).count() {
            0 => answer,
            1 => None,
            _ => Some(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalls_add_up_until_they_are_forgotten() {
        let mut stalls = HaproxyStallTracker::default();
        let name = "az-a".parse().unwrap();
        for (second, answer, expected) in [
            (0, None, None),
            (1, Some(true), Some(true)),
            (2, Some(false), None),
            (3, Some(true), None),
            (9, Some(false), Some(false)),
            (10, Some(true), Some(false)),
            (13, Some(true), None),
            (20, Some(true), Some(true)),
        ] {
            assert_eq!(stalls.judge(&name, answer, Time::from_millis(second * 1_000)), expected, "{second}");
        }
    }
}
