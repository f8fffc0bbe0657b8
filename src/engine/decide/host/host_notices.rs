//! Tracks AWS's notices for the local host, and selects the most urgent one.

use std::cmp::Reverse;
use std::time::Duration;

use crate::decide::timing::{SCHEDULED_EVENT_LAST_CALL, SCHEDULED_EVENT_MARGIN};
use crate::decide::{Effect, LogNotice};
use vipd_model::{HostNotice, WallMs};

#[derive(Debug, Default)]
pub(crate) struct HostNotices {
    all: Vec<HostNotice>,
    most_urgent: Option<HostNotice>,
}

impl HostNotices {
    pub(crate) fn on_read(&mut self, all: Vec<HostNotice>) {
        self.all = all;
    }

    pub(crate) fn most_urgent(&self) -> Option<HostNotice> {
        self.most_urgent
    }

    /// Picks the most urgent notice, and reports when it changes. A scheduled event is marked `is_near` once it is due
    /// within `relay_limit` plus a margin. This gives open connections the whole of `relay_limit` to finish after the
    /// move.
    pub(crate) fn follow(&mut self, now: WallMs, relay_limit: Duration, out: &mut Vec<Effect>) {
        let judged = self.all.iter().map(|notice| HostNotice {
            is_near: is_within(notice, now, relay_limit + SCHEDULED_EVENT_MARGIN),
            is_beginning: is_within(notice, now, SCHEDULED_EVENT_LAST_CALL),
            ..*notice
        });
        // Rank a termination above a Spot interruption, because a termination has a lifecycle hook waiting on it. The
        // sort key achieves this because a termination notice has no `time`, and `Reverse` ranks `None` highest.
        let worst = judged.max_by_key(|notice| (notice.urgency(), Reverse(notice.time.map(|time| time.0))));
        if worst != self.most_urgent {
            self.most_urgent = worst;
            out.push(Effect::Notify(LogNotice::HostNoticeChanged(worst)));
        }
    }
}

fn is_within(notice: &HostNotice, now: WallMs, limit: Duration) -> bool {
    notice.time.is_some_and(|time| Duration::from_millis(time.0.saturating_sub(now.0)) <= limit)
}
