//! Tracks each member's *standing*, that is, how fit it is to serve clients, and when that standing last changed. This
//! includes rule 6 of CHOICE-RULES.md, which says when a member is lost.
//!
//! Every member derives the standings from the reports. The leader also tracks Raft acknowledgements, so it notices the
//! loss of a follower as fast as the followers notice the loss of a leader. A member that seems to have failed keeps
//! its resources in five cases:
//!
//! - **Its vipd restarts** (`lead/restart.rs`).
//! - **Another member can still reach it.** Only a link has failed, so we use the health status that the other member
//!   passes on.
//! - **The leader's own links are poor.** It may not learn that the others reach the member (`poor_links.rs`).
//! - **All members may have the same failure.** Members detect a shared failure at different times, and the same goes
//!   for the recovery. So a member counts as worse than another only if their health differs for longer than the
//!   possible skew (`failure_spread`).
//! - **Only its vipd is gone, and the clients would be worse off on any other member.** Its service port still accepts
//!   connections.

use std::collections::BTreeMap;
use std::time::Duration;

use super::drawbacks::{MemberDrawbacks, TargetDrawback};
use super::grace::{HostLifeSigns, SilenceGrace};
use super::members::{DepartureKind, MemberState};
use super::poor_links::SlowAckVoters;
use super::service::ServiceGrade;
use crate::decide::ProbedPorts;
use crate::decide::RaftRole;
use crate::decide::choice::PlacementFacts;
use crate::decide::peers::presence::sync_allowance;
use crate::decide::timing::{
    OWNER_RESTART_WAIT, OWNER_WAIT, REPLACED_OWNER_WAIT, REPORT_EXPIRING, STALL_MEMORY, UNATTENDED_LIMIT,
};
use crate::ledger::{MoveKind, SwitchoverCause};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Health, Name, RoutingMode, Time};

/// What a member is good for in the assignment. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum MemberStanding {
    /// It may get resources. Its grade is never [`ServiceGrade::Down`].
    Assignable(ServiceGrade),
    /// It is not yet known whether the member serves. Meanwhile it keeps its resources, but gets no new ones.
    InDoubt,
    /// The member serves, but is drained or stopping.
    Leaving,
    NotServing,
}

impl MemberStanding {
    pub(crate) const SERVING: Self = Self::Assignable(ServiceGrade::Healthy);

    /// Whether the member may get resources.
    pub(crate) fn is_assignable(self) -> bool {
        matches!(self, Self::Assignable(_))
    }

    fn lowered_by(self, drawback: TargetDrawback) -> Self {
        match self {
            Self::Assignable(service) => Self::Assignable(drawback.effective_grade(service)),
            Self::InDoubt | Self::Leaving | Self::NotServing => self,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MemberPresence {
    Present,
    InDoubt,
    /// We cannot reach the member's vipd, but another member still can. The flag is true if the member is serving
    /// clients.
    HeardByOthers(bool),
    Lost,
}

/// What is known of one voter.
#[derive(Clone, Debug)]
pub(crate) struct StandingRecord {
    pub standing: MemberStanding,
    /// What its clients get, as far as is known. That is nothing if the standing is [`MemberStanding::NotServing`].
    pub grade: ServiceGrade,
    pub drawbacks: MemberDrawbacks,
    /// When the standing last changed. Also reset when a lost member comes back.
    pub since: Time,
    /// True if the member's vipd has been silent for so long that we ask the other members whether they can reach it.
    pub is_missed: bool,
    /// True if the member's health check has only just failed, and it is too early to tell whether it fails on the
    /// other members too.
    pub may_share_failure: bool,
    /// Set while the member fails a health check for a reason that may be external to its host. The flag is true if
    /// some other member passes its checks. The time is when the flag last changed.
    external_failure: Option<(bool, Time)>,
    /// When the member was declared lost because its vipd was silent.
    pub lost_since: Option<Time>,
    /// When the member came back from its last two losses, the earlier one first.
    recovered_at: [Option<Time>; 2],
    pub grace: SilenceGrace,
    /// When its vipd and its HAProxy were last silent together.
    stalled_at: Option<Time>,
    /// Set if the member is drained or stopping, whatever its health.
    pub departure: Option<DepartureKind>,
    /// The start of the member's current period of uninterrupted service. A drain does not reset it.
    serving_since: Option<Time>,
    /// Whether the member has ever stopped serving because of a fault.
    pub has_failed: bool,
}

impl StandingRecord {
    const NEW: Self = Self {
        standing: MemberStanding::InDoubt,
        grade: ServiceGrade::Unknown,
        drawbacks: MemberDrawbacks::NONE,
        since: Time::from_millis(0),
        is_missed: false,
        may_share_failure: false,
        external_failure: None,
        lost_since: None,
        recovered_at: [None; 2],
        grace: SilenceGrace::UNUSED,
        stalled_at: None,
        departure: None,
        serving_since: None,
        has_failed: false,
    };

    /// Returns true if the member keeps its routes and new connections while the cluster is paused. As with single
    /// routing, a silent, drained or stopping member loses them despite the pause.
    pub(crate) fn stays_in_pause(&self) -> bool {
        self.lost_since.is_none() && self.departure.is_none()
    }

    /// Returns true if the member has been lost twice lately, and has come back each time.
    pub(crate) fn keeps_falling_silent(&self, now: Time) -> bool {
        self.recovered_at[0].is_some_and(|at| now.since(at) < STALL_MEMORY)
    }

    pub(crate) fn has_stalled(&self, now: Time, min_hold: Duration) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < min_hold)
    }
}

/// The records of all voters except witnesses. They are kept only when a decision needs them: with zonal routing, with
/// Elastic IPs, or during a failure of the local health check.
#[derive(Debug, Default)]
pub(crate) struct MemberStandings {
    records: BTreeMap<Name, StandingRecord>,
    /// The start and end of this leader's current uninterrupted lease.
    lease: Option<(Time, Time)>,
    poor_links: SlowAckVoters,
}

impl MemberStandings {
    pub(crate) fn get(&self, name: &Name) -> Option<&StandingRecord> {
        self.records.get(name)
    }

    pub(crate) fn of(&self, name: &Name) -> MemberStanding {
        self.get(name).map_or(MemberStanding::NotServing, |record| record.standing)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Name, &StandingRecord)> {
        self.records.iter()
    }

    /// The standing of `target` for the clients of `source`, and how the two members differ.
    pub(crate) fn for_clients_of(&self, source: &Name, target: &Name) -> (MemberStanding, TargetDrawback) {
        let Some(record) = self.get(target) else {
            return (MemberStanding::NotServing, TargetDrawback::None);
        };
        let source = self.get(source).map_or(MemberDrawbacks::NONE, |source| source.drawbacks.clone());
        let drawback = record.drawbacks.compared_with(&source);
        (record.standing.lowered_by(drawback), drawback)
    }

    pub(crate) fn has_failed(&self, name: &Name) -> bool {
        self.get(name).is_some_and(|record| {
            let is_certain = record.departure.is_none() && record.standing != MemberStanding::InDoubt;
            is_certain && record.grade >= ServiceGrade::Partial
        })
    }

    /// Notes a renewal of the lease between two updates, so that the next one does not take it for a gap.
    pub(crate) fn on_lease_renewed(&mut self, now: Time, deadline: Time) {
        if let Some((_, until)) = self.lease.as_mut().filter(|(_, until)| now < *until) {
            *until = deadline;
        }
    }

    /// Computes the updated standings. `deadline` is the end of this member's lease.
    pub(crate) fn next(&self, facts: &PlacementFacts<'_>, deadline: Option<Time>) -> Self {
        let now = facts.now;
        let since = self.lease.filter(|(_, until)| now < *until).map_or(now, |(since, _)| since);
        let lease = deadline.filter(|deadline| now < *deadline).map(|deadline| (since, deadline));
        let watched = lease.map_or(Duration::ZERO, |(since, _)| now.since(since));
        let poor_links = self.poor_links.next(facts, watched);
        let voters = facts.members.iter().filter(|member| member.is_voter && !member.membership.witness);
        let records = voters
            .map(|member| {
                let record = self.get(member.name()).cloned().unwrap_or(StandingRecord::NEW);
                (member.name().clone(), facts.next_record(record, member, watched, &poor_links))
            })
            .collect();
        Self { records, lease, poor_links }
    }

    /// Returns a human-readable reason why `name` should lose its clients, or `None` if it has no known problem.
    pub(crate) fn why_not_serving(&self, facts: &PlacementFacts<'_>, name: &Name) -> Option<String> {
        let Some((record, member)) = self.get(name).zip(facts.members.get(name)) else {
            return Some(SwitchoverCause::Membership.sentence(name, ""));
        };
        match member.last_report().map(|report| (&report.ineligible, &report.health)) {
            _ if member.is_drained => Some(SwitchoverCause::Drain.sentence(name, "")),
            _ if member.is_stopping() => Some(SwitchoverCause::Stop.sentence(name, "")),
            _ if record.lost_since.is_some() => Some(format!("{name} does not answer")),
            _ if record.is_missed
                && record.standing == MemberStanding::NotServing
                && member.grade() != ServiceGrade::Down =>
            {
                Some(format!("another member has heard that {name} does not serve"))
            }
            _ if matches!(record.standing, MemberStanding::SERVING | MemberStanding::InDoubt) => {
                let notice = member.notice().filter(|notice| notice.urgency().is_leaving())?;
                Some(SwitchoverCause::Notice.sentence(name, &notice.to_string()))
            }
            Some((Some(why), _)) => Some(SwitchoverCause::Ineligible.sentence(name, why)),
            Some((None, Health::Unhealthy(why) | Health::Absent(why) | Health::Unknown(why))) => {
                Some(SwitchoverCause::Health.sentence(name, why))
            }
            Some((None, Health::Healthy | Health::NotChecked)) | None => None,
        }
    }
}

impl PlacementFacts<'_> {
    /// Returns how much longer `name` must stay healthy before it gets its resources back. Returns `None` if it is not
    /// serving.
    pub(crate) fn return_wait_left(&self, name: &Name, record: &StandingRecord) -> Option<Duration> {
        Some(self.return_wait(name).saturating_sub(self.now.since(record.serving_since?)))
    }

    /// Returns the updated record of `member`. `watched` is how long this leader has had its lease without a gap.
    fn next_record(
        &self,
        mut record: StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
        poor_links: &SlowAckVoters,
    ) -> StandingRecord {
        self.track_external_failure(&mut record, member);
        record.drawbacks = self.members.drawbacks(member);
        record.is_missed = self.is_missed(member, watched);
        let presence = match self.presence(&record, member, watched) {
            MemberPresence::Lost => match self.serves_according_to_others(member) {
                Some(serves) => MemberPresence::HeardByOthers(serves),
                // A link that turns poor later does not revoke the judgement.
                None if record.lost_since.is_some() => MemberPresence::Lost,
                None if poor_links.delays_judgement(self, member, watched) => MemberPresence::InDoubt,
                None => MemberPresence::Lost,
            },
            presence => presence,
        };
        let is_back = record.lost_since.is_some() && presence != MemberPresence::Lost;
        if is_back {
            record.recovered_at = [record.recovered_at[1], Some(self.now)];
        }
        record.lost_since = (presence == MemberPresence::Lost).then(|| record.lost_since.unwrap_or(self.now));
        if record.lost_since.is_some() && self.members.has_silent_haproxy(member.name()) {
            record.stalled_at = Some(self.now);
        }
        record.grace.update(self.now, self.life_signs_of(&record, member, watched));
        let standing = match presence {
            MemberPresence::Present => self.reported_standing(&record, member),
            MemberPresence::InDoubt | MemberPresence::HeardByOthers(true) => MemberStanding::InDoubt,
            MemberPresence::Lost if self.should_keep_clients_without_vipd(&record, member) => {
                MemberStanding::InDoubt
            }
            MemberPresence::Lost | MemberPresence::HeardByOthers(false) => MemberStanding::NotServing,
        };
        match standing {
            _ if member.is_stopping() => record.serving_since = None,
            MemberStanding::SERVING => record.serving_since = record.serving_since.or(Some(self.now)),
            MemberStanding::InDoubt | MemberStanding::Leaving => {}
            MemberStanding::Assignable(ServiceGrade::Unknown) => record.serving_since = None,
            MemberStanding::Assignable(_) | MemberStanding::NotServing => {
                record.has_failed |= record.serving_since.take().is_some()
            }
        }
        record.departure = member.departure();
        let standing = match standing {
            _ if record.departure.is_none() => standing,
            MemberStanding::Assignable(ServiceGrade::Absent) | MemberStanding::NotServing => {
                MemberStanding::NotServing
            }
            _ => MemberStanding::Leaving,
        };
        record.grade =
            if standing == MemberStanding::NotServing { ServiceGrade::Down } else { member.grade() };
        if standing != record.standing || is_back {
            record.standing = standing;
            record.since = self.now;
        }
        record
    }

    /// A follower would notice a silence only after seconds, so it goes by the leader's report. The follower may be the
    /// owner during the next silence. A member that is cut off misses everybody, so a leader trusts itself only with a lease.
    fn life_signs_of(
        &self,
        record: &StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
    ) -> HostLifeSigns {
        let members = &self.members;
        let name = member.name();
        let other_leader = self.raft.leader_name().filter(|leader| *leader != self.me());
        let is_missed_by_leader = other_leader.is_some_and(|leader| members.contact(leader, name).is_missed)
            && !members.is_still_heard(name);
        let is_lost = record.lost_since.is_some();
        let is_confirmed = is_missed_by_leader || (is_lost && !watched.is_zero());
        if member.is_me || !(is_lost || is_missed_by_leader) {
            HostLifeSigns::VipdIsHeard
        } else if !is_confirmed || !member.may_be_paused() || members.seems_to_answer(name) {
            HostLifeSigns::HostMayRun
        } else if members.contacts_with(name).all(|contact| contact.ports == ProbedPorts::default()) {
            HostLifeSigns::Unprobed
        } else {
            HostLifeSigns::None
        }
    }

    /// Returns true if the clients of `silent` are best off where they are: its vipd does not respond but its HAProxy
    /// still does, and no other member could take over. If its vipd has exited, a member with a drawback counts only after
    /// the time that a restart may take.
    fn should_keep_clients_without_vipd(&self, record: &StandingRecord, silent: &MemberState<'_>) -> bool {
        let absence = record.lost_since.map_or_default(|since| self.now.since(since));
        let may_restart = silent.has_exited() && absence < UNATTENDED_LIMIT && self.do_vips_outlast_vipd();
        self.still_listens(silent, absence)
            && !self.substitutes_for(silent).any(|other| {
                self.could_serve(other) && !(may_restart && self.members.why_worse(other, silent).is_some())
            })
    }

    /// Returns false with `vip.lifetime_s`. A host without vipd then soon loses the VIPs, which the probes cannot see.
    pub(crate) fn do_vips_outlast_vipd(&self) -> bool {
        self.settings.address_lifetime.is_none()
    }

    /// Returns true if the HAProxy of `member`, whose vipd has been away for `absence`, seems to go on serving. Without
    /// probes, only an orderly stop suggests that.
    pub(crate) fn still_listens(&self, member: &MemberState<'_>, absence: Duration) -> bool {
        let name = member.name();
        let is_presumed = member.is_stopping()
            && absence < OWNER_RESTART_WAIT
            && !self.members.contacts_with(name).any(|contact| contact.ports.are_all_closed());
        (self.members.answers_probes(name) || is_presumed)
            && !self.members.has_silent_haproxy(name)
            && !self.is_known_to_fail(member)
            && !member.is_drained
    }

    /// Returns true if `member` would probably serve some clients.
    pub(crate) fn could_serve(&self, member: &MemberState<'_>) -> bool {
        match member.grade() {
            // Trust the probes here, because a running HAProxy also looks absent if its socket path is misconfigured.
            ServiceGrade::Absent => self.members.answers_probes(member.name()),
            service => service.is_up() && !self.members.drawbacks(member).accepts_nobody,
        }
    }

    fn substitutes_for<'s>(
        &'s self,
        member: &'s MemberState<'_>,
    ) -> impl Iterator<Item = &'s MemberState<'s>> {
        self.members.iter().filter(|other| other.name() != member.name() && other.may_get_clients())
    }

    /// Returns true if `member` has reported that its HAProxy or service port has failed, or that its host is stopping.
    pub(crate) fn is_known_to_fail(&self, member: &MemberState<'_>) -> bool {
        // Another member may know of a failure that we have missed, because our link is down or we have restarted.
        member.reports_failure
            || member.is_host_stopping()
            || self.members.contacts_with(member.name()).any(|contact| contact.has_failed)
    }

    /// Tracks how long a health check has been failing, if the cause may be external to the host.
    fn track_external_failure(&self, record: &mut StandingRecord, member: &MemberState<'_>) {
        let Some(report) = member.last_report() else { return };
        let may_be_external = report.health.is_unhealthy() && !report.failure_spread.is_zero();
        record.external_failure = may_be_external.then(|| {
            let another_passes = self.does_another_pass_checks(member);
            let is_unchanged = |(passed, _): &(bool, Time)| *passed == another_passes;
            record.external_failure.filter(is_unchanged).unwrap_or((another_passes, self.now))
        });
        record.may_share_failure =
            record.external_failure.is_some_and(|(_, since)| self.now.since(since) < report.failure_spread);
    }

    fn does_another_pass_checks(&self, member: &MemberState<'_>) -> bool {
        self.members.iter().any(|other| {
            let may_serve =
                other.current_report().is_some() && !other.is_drained && !other.membership.witness;
            may_serve && other.name() != member.name() && other.grade().is_up()
        })
    }

    fn reported_standing(&self, record: &StandingRecord, member: &MemberState<'_>) -> MemberStanding {
        let Some(report) = member.last_report() else { return MemberStanding::InDoubt };
        let needs_addresses =
            self.ledger.assignment.is_zonal || self.settings.reloadable.routing == RoutingMode::Zonal;
        match member.grade() {
            _ if record.may_share_failure && report.ineligible.is_none() => MemberStanding::InDoubt,
            ServiceGrade::Down => MemberStanding::NotServing,
            // This state is short-lived: the member either adds the missing address at once, or reports that it is
            // unhealthy.
            _ if needs_addresses && !report.has_addresses => MemberStanding::InDoubt,
            service => MemberStanding::Assignable(service),
        }
    }

    /// Returns true if `member` has been silent for so long that we should ask the others whether they can reach it.
    /// The leader asks before it would declare the member lost, so that the responses arrive in time: when half of
    /// `acknowledgement_timeout` has elapsed, or when the report of an assignee is about to expire.
    fn is_missed(&self, member: &MemberState<'_>, watched: Duration) -> bool {
        let is_replaced = member.acknowledged_at.is_none() && self.has_failed_as_owner(member.name());
        let Some(report) = member.current_report() else { return !member.is_me };
        let is_expiring = self.now.since(report.received_at) >= REPORT_EXPIRING
            && self.ledger.assignment.has_member(member.name());
        let is_suspect = is_replaced || is_expiring || self.is_late(member, watched);
        !member.is_me && self.raft.role == RaftRole::Leader && is_suspect
    }

    /// Returns true if `member` has not acknowledged an append for half of `acknowledgement_timeout`.
    pub(super) fn is_late(&self, member: &MemberState<'_>, watched: Duration) -> bool {
        let silence = member.acknowledged_at.map_or(watched, |sent| self.now.since(sent).min(watched));
        silence >= self.acknowledgement_timeout(member) / 2
    }

    /// Returns whether `member` is serving, according to the members that can still reach it. If they disagree, returns
    /// `Some(false)`. Returns `None` if nobody has heard from `member` since it was reported missing.
    fn serves_according_to_others(&self, member: &MemberState<'_>) -> Option<bool> {
        self.members.contacts_with(member.name()).filter_map(|contact| contact.serves).min()
    }

    /// Returns how long `member` may go without acknowledging an append: 250 ms with the default timings (rule 6). The
    /// timeout is longer than a lease, so that a stalled leader never declares a healthy follower lost. If the leader
    /// stalls for that long, its lease expires, and the measurement of the follower's silence starts over.
    fn acknowledgement_timeout(&self, member: &MemberState<'_>) -> Duration {
        self.settings.election_max * 5 / 4 + sync_allowance(member.disk_problem())
    }

    fn presence(
        &self,
        record: &StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
    ) -> MemberPresence {
        match member.last_report() {
            _ if member.is_me => MemberPresence::Present,
            _ if member.is_awaited && !mutant::on(Mutant::AwaitAssignee) => MemberPresence::InDoubt,
            _ if self.raft.role == RaftRole::Leader => self.presence_of_follower(record, member, watched),
            Some(report) if report.is_reachable => MemberPresence::Present,
            Some(_) => MemberPresence::Lost,
            None => MemberPresence::InDoubt,
        }
    }

    /// Decides whether a follower is present, lost or in doubt. The follower's silence is measured only while this
    /// leader holds its lease. Without a lease, the leader itself may have been frozen or partitioned.
    fn presence_of_follower(
        &self,
        record: &StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
    ) -> MemberPresence {
        let timeout = self.acknowledgement_timeout(member);
        let is_heard = member.acknowledged_at.is_some_and(|sent| self.now.since(sent) < timeout);
        let reports = member.current_report().is_some();
        // Until the member acknowledges its first append, a new leader can judge it only by its reports.
        let is_unasked = member.acknowledged_at.is_none();
        let is_replaced_owner = is_unasked && self.has_failed_as_owner(member.name());
        // Allow extra time for the member's first report, because the whole cluster may have just started.
        let may_start = watched < OWNER_WAIT && !self.members.has_vanished(member);
        let is_starting = member.report.is_none() && (is_heard || may_start);
        let is_overdue = watched >= timeout && !is_starting;
        if is_heard && reports {
            MemberPresence::Present
        } else if record.lost_since.is_some()
            || (is_replaced_owner && watched >= REPLACED_OWNER_WAIT)
            || is_overdue
        {
            MemberPresence::Lost
        } else if is_unasked && reports && !is_replaced_owner {
            MemberPresence::Present
        } else {
            MemberPresence::InDoubt
        }
    }

    pub(super) fn has_failed_as_owner(&self, name: &Name) -> bool {
        let claim = self.ledger.claim.as_ref().filter(|claim| claim.term == self.raft.term);
        claim.is_some_and(|claim| claim.kind == MoveKind::Failover && claim.previous.as_ref() == Some(name))
    }
}
