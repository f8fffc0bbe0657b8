//! Tracks the [`EXIT_GRACE`] of a member whose HAProxy has exited.
//!
//! systemd usually restarts HAProxy before an Elastic IP could move, and the move would then reset the new connections too.
//! But a crash loop must lose its Elastic IPs, so not every exit gets the grace.

use crate::decide::timing::{EXIT_GRACE, GRACE_MEMORY, STALL_MEMORY};
use vipd_model::Time;
use vipd_model::mutant::{self, Mutant};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ExitGrace {
    has_exited: bool,
    /// When the grace of the present exit ends.
    until: Option<Time>,
    /// An exit before this time gets no grace.
    barred_until: Time,
}

impl ExitGrace {
    pub(super) const UNUSED: Self =
        Self { has_exited: false, until: None, barred_until: Time::from_millis(0) };

    /// An exit gets no grace within [`STALL_MEMORY`] of the previous one, or within [`GRACE_MEMORY`] of a grace that ran out.
    pub(super) fn follow(&mut self, now: Time, has_exited: bool) {
        if has_exited && !self.has_exited {
            self.until = (now >= self.barred_until).then_some(now + EXIT_GRACE);
            self.barred_until = self.barred_until.max(now + STALL_MEMORY);
        }
        self.has_exited = has_exited;
        if !has_exited {
            self.until = None;
        } else if self.until.take_if(|until| now >= *until).is_some() {
            self.barred_until = now + GRACE_MEMORY;
        }
    }

    pub(crate) fn lasts(&self, now: Time) -> bool {
        self.until.is_some_and(|until| now < until) && !mutant::on(Mutant::ExitGrace)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grace_that_ran_out_bars_the_next_for_a_minute() {
        for (next_exit, gets_grace) in [(60_000, false), (61_000, true)] {
            let mut grace = ExitGrace::UNUSED;
            for (millis, has_exited) in [(0, true), (1_000, true), (2_000, false), (next_exit, true)] {
                grace.follow(Time::from_millis(millis), has_exited);
            }
            assert_eq!(grace.lasts(Time::from_millis(next_exit)), gets_grace);
        }
    }
}
