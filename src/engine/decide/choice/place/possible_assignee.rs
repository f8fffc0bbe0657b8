//! Describes the members to [`choose`] as assignees of route tables and Elastic IPs.

use std::time::Duration;

use super::choose::{CurrentClientHolder, FailbackTarget, MoveObstacle, MoveVetoReason, TargetOffer, choose};
use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::drawbacks::{MemberDrawbacks, TargetDrawback};
use crate::decide::choice::evidence::members::{DepartureKind, MemberState};
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::choice::evidence::standing::{MemberStanding, MemberStandings, StandingRecord};
use crate::decide::timing::{ELASTIC_IP_PATIENCE, UNATTENDED_LIMIT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{HostNoticeUrgency, Name};

/// The facts about a member that affect the assignment. The waits are rounded up to whole seconds, because the owner
/// reviews the assignment whenever one of these facts changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PossibleAssignee {
    pub name: Name,
    pub standing: MemberStanding,
    /// What its own clients get.
    pub grade: ServiceGrade,
    pub departure: Option<DepartureKind>,
    pub drawbacks: MemberDrawbacks,
    pub notice: HostNoticeUrgency,
    pub keep_reason: Option<MoveVetoReason>,
    /// The rest of its waiting time, if the member has just failed.
    pub hold_left: Duration,
    /// How much longer the member has to serve before resources return to it. `None` if they do not return at present.
    pub return_wait: Option<Duration>,
    /// True if both its vipd and its HAProxy have been silent within `policy.min_hold_s`.
    pub has_stalled: bool,
}

impl PossibleAssignee {
    /// The member as `record` alone shows it: without a notice, a wait or a pause.
    pub(crate) fn of(name: &Name, record: &StandingRecord) -> Self {
        Self {
            name: name.clone(),
            standing: record.standing,
            grade: record.grade,
            departure: record.departure,
            drawbacks: record.drawbacks.clone(),
            notice: HostNoticeUrgency::Stays,
            keep_reason: (record.standing == MemberStanding::InDoubt)
                .then_some(MoveVetoReason::FailureInDoubt),
            hold_left: Duration::ZERO,
            return_wait: None,
            has_stalled: false,
        }
    }

    /// Describes `assignee` as the member that has the clients. Without an assignee, they get nothing.
    pub(crate) fn source(assignee: Option<&Self>) -> CurrentClientHolder {
        let Some(&Self { grade, departure, notice, keep_reason, .. }) = assignee else {
            return CurrentClientHolder::with_grade(ServiceGrade::Down);
        };
        CurrentClientHolder { departure, notice, keep_reason, obstacle: obstacle_of(grade), grade }
    }

    /// What the clients of `assignee` would get from this member.
    pub(crate) fn offer_to(&self, assignee: Option<&Self>) -> TargetOffer<'_> {
        let drawback = assignee
            .map_or(TargetDrawback::None, |assignee| self.drawbacks.compared_with(&assignee.drawbacks));
        TargetOffer {
            name: &self.name,
            obstacle: if self.standing.is_assignable() {
                obstacle_of(self.grade)
            } else {
                MoveObstacle::Barred
            },
            grade: self.grade,
            drawback,
            lacks_permission: false,
            notice: self.notice,
            hold_left: self.hold_left,
            return_target: None,
            regain_wait: None,
        }
    }

    /// Like [`Self::offer_to`], for clients that belong on this member.
    pub(crate) fn return_offer_to(&self, assignee: Option<&Self>) -> Option<TargetOffer<'_>> {
        Some(TargetOffer {
            return_target: Some(FailbackTarget { priority: 0, wait: self.return_wait? }),
            ..self.offer_to(assignee)
        })
    }
}

/// A member without HAProxy must not outrank a working member that is itself only a last resort.
fn obstacle_of(service: ServiceGrade) -> MoveObstacle {
    if service == ServiceGrade::Absent { MoveObstacle::LastResort } else { MoveObstacle::None }
}

impl MemberStandings {
    /// Returns true if `target` is a better place than `assignee` for new connections, because `assignee` fails or departs.
    pub(crate) fn should_yield(&self, assignee: &Name, target: &Name) -> bool {
        let possible = |name| Some(PossibleAssignee::of(name, self.get(name)?));
        let (assignee, Some(target)) = (possible(assignee), possible(target)) else { return false };
        let source = PossibleAssignee::source(assignee.as_ref());
        choose(&source, &[target.offer_to(assignee.as_ref())], |_| ()).immediate_target().is_some()
    }
}

fn round_up_to_seconds(wait: Duration) -> Duration {
    Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0))
}

impl PlacementFacts<'_> {
    pub(super) fn possible_assignee(&self, name: &Name, record: &StandingRecord) -> PossibleAssignee {
        let wait = self.return_wait_left(name, record).map(round_up_to_seconds);
        let assignee = PossibleAssignee::of(name, record);
        let is_paused = self.is_paused() && record.stays_in_pause();
        PossibleAssignee {
            notice: self.members.get(name).map_or_default(MemberState::notice_urgency),
            keep_reason: is_paused.then_some(MoveVetoReason::Paused).or(assignee.keep_reason),
            hold_left: if record.has_failed {
                wait.unwrap_or(self.return_wait(name))
            } else {
                Duration::ZERO
            },
            return_wait: if self.is_paused() { None } else { wait },
            has_stalled: record.has_stalled(self.now, self.settings.reloadable.min_hold),
            ..assignee
        }
    }

    /// Rule 4 of CHOICE-RULES.md: returns true if `name` should keep its Elastic IPs. Even a member with a bad standing keeps them
    /// while it is probably still serving their clients. The only immediate evidence of an outage is a failed health
    /// check or a refused connection. Silence counts only after the host's grace (`evidence/grace.rs`).
    pub(crate) fn keeps_elastic_ips(&self, name: &Name, record: &StandingRecord) -> bool {
        let Some(member) = self.members.get(name) else { return false };
        if self.is_known_to_fail(member) || member.is_drained || mutant::on(Mutant::KeepElasticIp) {
            return false;
        }
        let answers = self.members.answers_probes(name);
        // A host that swaps stalls too often to be taken for a paused one, however short each stall is.
        let has_grace = member.may_be_paused() && !record.keeps_falling_silent(self.now);
        match record.lost_since {
            Some(since) if has_grace && self.now.since(since) < record.grace.remaining(self.now) => true,
            Some(since) => self.members.seems_to_answer(name) && self.now.since(since) < UNATTENDED_LIMIT,
            None if member.is_stopping() => answers,
            None => {
                let is_known_to_serve = answers && member.knows_private_ips && member.is_reporting();
                is_known_to_serve || self.now.since(record.since) < ELASTIC_IP_PATIENCE
            }
        }
    }
}
