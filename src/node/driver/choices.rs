//! Copies the reason for each choice of a target into the other members' journals. A Spot host takes its own journal with it.

use std::collections::VecDeque;
use std::time::Duration;

use vipd_api::proto;
use vipd_engine::decide::{LogNotice, MoveRationale};
use vipd_model::{Time, WallMs, cut, truncate};
use vipd_raft::ReceivedReports;

/// How long a choice stays in the report. Several reports leave meanwhile.
const CHOICE_RETENTION: Duration = Duration::from_secs(10);

/// These two limits keep the choices to a quarter of a report.
const CHOICES_MAX: usize = 4;
const PASSED_OVER_MAX: usize = 700;

/// This member's latest choices, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentMoveTargetChoices(VecDeque<(Time, proto::Choice)>);

impl RecentMoveTargetChoices {
    pub(super) fn on_notice(&mut self, now: Time, wall: WallMs, notice: &LogNotice) {
        let (LogNotice::HandingOver { to, why }
        | LogNotice::NotClaiming { to: Some(to), why }
        | LogNotice::Reassigned { to, why, .. }) = notice
        else {
            return;
        };
        // The history has the reason itself.
        let MoveRationale { reason, passed_over } = why;
        if passed_over.is_empty() {
            return;
        }
        if self.0.len() == CHOICES_MAX {
            self.0.pop_front();
        }
        let choice = proto::Choice {
            at: wall.rfc3339(),
            to: to.to_string(),
            reason: truncate(reason),
            passed_over: cut(&passed_over.join("; "), PASSED_OVER_MAX),
        };
        self.0.push_back((now, choice));
    }

    pub(super) fn recent(&self, now: Time) -> Vec<proto::Choice> {
        let recent = self.0.iter().filter(|(at, _)| now.since(*at) < CHOICE_RETENTION);
        recent.map(|(_, choice)| choice.clone()).collect()
    }
}

/// Logs the choices that the reports in `newer` have gained.
pub(super) fn log_new(known: &ReceivedReports, newer: &ReceivedReports) {
    for (member, (_, report)) in newer {
        let logged = known.get(member).map_or_default(|(_, report)| report.choices.as_slice());
        let fresh = report.choices.iter().take(CHOICES_MAX).filter(|choice| !logged.contains(choice));
        for proto::Choice { at, to, reason, passed_over } in fresh {
            tracing::info!(%member, at, to, reason, passed_over, "another member has chosen the target of a move");
        }
    }
}
