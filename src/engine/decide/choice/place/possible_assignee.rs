//! Describes the members to [`choose`] as assignees of route tables and Elastic IPs.

use std::time::Duration;

use super::choose::{Home, Keep, Obstacle, Offer, Source, choose};
use crate::decide::choice::Facts;
use crate::decide::choice::evidence::drawbacks::{Drawback, Drawbacks};
use crate::decide::choice::evidence::members::{Departure, MemberState};
use crate::decide::choice::evidence::service::Service;
use crate::decide::choice::evidence::standing::{Standing, StandingRecord, Standings};
use crate::decide::timing::{ELASTIC_IP_PATIENCE, UNATTENDED_LIMIT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, NoticeUrgency};

/// The facts about a member that affect the assignment. The waits are rounded up to whole seconds, because the owner
/// reviews the assignment whenever one of these facts changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct PossibleAssignee {
    pub name: Name,
    pub standing: Standing,
    /// What its own clients get.
    pub service: Service,
    pub departure: Option<Departure>,
    pub drawbacks: Drawbacks,
    pub notice: NoticeUrgency,
    pub keep: Option<Keep>,
    /// The rest of its waiting time, if the member has just failed.
    pub hold: Duration,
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
            service: record.service,
            departure: record.departure,
            drawbacks: record.drawbacks.clone(),
            notice: NoticeUrgency::Stays,
            keep: (record.standing == Standing::InDoubt).then_some(Keep::InDoubt),
            hold: Duration::ZERO,
            return_wait: None,
            has_stalled: false,
        }
    }

    /// Describes `assignee` as the member that has the clients. Without an assignee, they get nothing.
    pub(crate) fn source(assignee: Option<&Self>) -> Source {
        let Some(&Self { service, departure, notice, keep, .. }) = assignee else {
            return Source::serving(Service::Down);
        };
        Source { departure, notice, keep, obstacle: obstacle_of(service), service }
    }

    /// What the clients of `assignee` would get from this member.
    pub(crate) fn offer_to(&self, assignee: Option<&Self>) -> Offer<'_> {
        let drawback =
            assignee.map_or(Drawback::None, |assignee| self.drawbacks.compared_with(&assignee.drawbacks));
        Offer {
            name: &self.name,
            obstacle: if self.standing.takes() { obstacle_of(self.service) } else { Obstacle::Barred },
            service: self.service,
            drawback,
            is_denied: false,
            notice: self.notice,
            hold: self.hold,
            home: None,
            regain_wait: None,
        }
    }

    /// Like [`Self::offer_to`], for clients that belong on this member.
    pub(crate) fn return_offer_to(&self, assignee: Option<&Self>) -> Option<Offer<'_>> {
        Some(Offer { home: Some(Home { priority: 0, wait: self.return_wait? }), ..self.offer_to(assignee) })
    }
}

/// A member without HAProxy must not outrank a working member that is itself only a last resort.
fn obstacle_of(service: Service) -> Obstacle {
    if service == Service::Absent { Obstacle::LastResort } else { Obstacle::None }
}

impl Standings {
    /// Returns true if `target` is a better place than `assignee` for new connections, because `assignee` fails or departs.
    pub(crate) fn gives_way(&self, assignee: &Name, target: &Name) -> bool {
        let possible = |name| Some(PossibleAssignee::of(name, self.get(name)?));
        let (assignee, Some(target)) = (possible(assignee), possible(target)) else { return false };
        let source = PossibleAssignee::source(assignee.as_ref());
        choose(&source, &[target.offer_to(assignee.as_ref())], |_| ()).moves_to().is_some()
    }
}

impl Facts<'_> {
    pub(super) fn possible_assignee(&self, name: &Name, record: &StandingRecord) -> PossibleAssignee {
        let whole_seconds =
            |wait: Duration| Duration::from_secs(wait.as_secs() + u64::from(wait.subsec_nanos() > 0));
        let wait = self.wait_left(name, record).map(whole_seconds);
        let assignee = PossibleAssignee::of(name, record);
        let is_paused = self.is_paused() && record.stays_in_pause();
        PossibleAssignee {
            notice: self.members.get(name).map_or_default(MemberState::notice_urgency),
            keep: is_paused.then_some(Keep::Paused).or(assignee.keep),
            hold: if record.has_failed { wait.unwrap_or(self.return_wait(name)) } else { Duration::ZERO },
            return_wait: if self.is_paused() { None } else { wait },
            has_stalled: record.has_stalled(self.now, self.settings.tunable.min_hold),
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
            Some(since) if has_grace && self.now.since(since) < record.grace.left(self.now) => true,
            Some(since) => self.members.seems_to_answer(name) && self.now.since(since) < UNATTENDED_LIMIT,
            None if member.is_stopping() => answers,
            None => {
                let is_known_to_serve = answers && member.knows_private_ips && member.is_reporting();
                is_known_to_serve || self.now.since(record.since) < ELASTIC_IP_PATIENCE
            }
        }
    }
}
