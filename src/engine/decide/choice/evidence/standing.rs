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

use super::drawbacks::{Drawback, Drawbacks};
use super::grace::{Grace, Signs};
use super::members::{Departure, MemberState};
use super::poor_links::PoorLinks;
use super::service::Service;
use crate::decide::Ports;
use crate::decide::Role;
use crate::decide::choice::Facts;
use crate::decide::peers::presence::sync_allowance;
use crate::decide::timing::{
    OWNER_RESTART_WAIT, OWNER_WAIT, REPLACED_OWNER_WAIT, REPORT_EXPIRING, STALL_MEMORY, UNATTENDED_LIMIT,
};
use crate::ledger::{Cause, Kind};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Health, Name, Routing, Time};

/// What a member is good for in the assignment. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Standing {
    /// It may get resources. Its grade is never [`Service::Down`].
    Takes(Service),
    /// It is not yet known whether the member serves. Meanwhile it keeps its resources, but gets no new ones.
    InDoubt,
    /// The member serves, but is drained or stopping.
    Leaving,
    Out,
}

impl Standing {
    pub(crate) const SERVING: Self = Self::Takes(Service::Healthy);

    /// Whether the member may get resources.
    pub(crate) fn takes(self) -> bool {
        matches!(self, Self::Takes(_))
    }

    fn lowered_by(self, drawback: Drawback) -> Self {
        match self {
            Self::Takes(service) => Self::Takes(drawback.lowers(service)),
            Self::InDoubt | Self::Leaving | Self::Out => self,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Presence {
    Present,
    InDoubt,
    /// We cannot reach the member's vipd, but another member still can. The flag is true if the member is serving
    /// clients.
    Heard(bool),
    Lost,
}

/// What is known of one voter.
#[derive(Clone, Debug)]
pub(crate) struct StandingRecord {
    pub standing: Standing,
    /// What its clients get, as far as is known. That is nothing if the standing is [`Standing::Out`].
    pub service: Service,
    pub drawbacks: Drawbacks,
    /// When the standing last changed. Also reset when a lost member comes back.
    pub since: Time,
    /// True if the member's vipd has been silent for so long that we ask the other members whether they can reach it.
    pub is_missed: bool,
    /// True if the member's health check has only just failed, and it is too early to tell whether it fails on the
    /// other members too.
    pub may_share_failure: bool,
    /// Set while the member fails a health check for a reason that may be external to its host. The flag is true if
    /// some other member passes its checks. The time is when the flag last changed.
    failing: Option<(bool, Time)>,
    /// When the member was declared lost because its vipd was silent.
    pub lost_since: Option<Time>,
    /// When the member came back from its last two losses, the earlier one first.
    back_at: [Option<Time>; 2],
    pub grace: Grace,
    /// When its vipd and its HAProxy were last silent together.
    stalled_at: Option<Time>,
    /// Set if the member is drained or stopping, whatever its health.
    pub departure: Option<Departure>,
    /// The start of the member's current period of uninterrupted service. A drain does not reset it.
    serving_since: Option<Time>,
    /// Whether the member has ever stopped serving because of a fault.
    pub has_failed: bool,
}

impl StandingRecord {
    const NEW: Self = Self {
        standing: Standing::InDoubt,
        service: Service::Unknown,
        drawbacks: Drawbacks::NONE,
        since: Time::from_millis(0),
        is_missed: false,
        may_share_failure: false,
        failing: None,
        lost_since: None,
        back_at: [None; 2],
        grace: Grace::UNUSED,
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
        self.back_at[0].is_some_and(|at| now.since(at) < STALL_MEMORY)
    }

    pub(crate) fn has_stalled(&self, now: Time, min_hold: Duration) -> bool {
        self.stalled_at.is_some_and(|at| now.since(at) < min_hold)
    }
}

/// The records of all voters except witnesses. They are kept only when a decision needs them: with zonal routing, with
/// Elastic IPs, or during a failure of the local health check.
#[derive(Debug, Default)]
pub(crate) struct Standings {
    records: BTreeMap<Name, StandingRecord>,
    /// The start and end of this leader's current uninterrupted lease.
    lease: Option<(Time, Time)>,
    poor_links: PoorLinks,
}

impl Standings {
    pub(crate) fn get(&self, name: &Name) -> Option<&StandingRecord> {
        self.records.get(name)
    }

    pub(crate) fn of(&self, name: &Name) -> Standing {
        self.get(name).map_or(Standing::Out, |record| record.standing)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Name, &StandingRecord)> {
        self.records.iter()
    }

    /// The standing of `target` for the clients of `source`, and how the two members differ.
    pub(crate) fn for_clients_of(&self, source: &Name, target: &Name) -> (Standing, Drawback) {
        let Some(record) = self.get(target) else { return (Standing::Out, Drawback::None) };
        let source = self.get(source).map_or(Drawbacks::NONE, |source| source.drawbacks.clone());
        let drawback = record.drawbacks.compared_with(&source);
        (record.standing.lowered_by(drawback), drawback)
    }

    pub(crate) fn has_failed(&self, name: &Name) -> bool {
        self.get(name).is_some_and(|record| {
            let is_certain = record.departure.is_none() && record.standing != Standing::InDoubt;
            is_certain && record.service >= Service::Partial
        })
    }

    /// Notes a renewal of the lease between two updates, so that the next one does not take it for a gap.
    pub(crate) fn on_lease_renewed(&mut self, now: Time, deadline: Time) {
        if let Some((_, until)) = self.lease.as_mut().filter(|(_, until)| now < *until) {
            *until = deadline;
        }
    }

    /// Computes the updated standings. `deadline` is the end of this member's lease.
    pub(crate) fn next(&self, facts: &Facts<'_>, deadline: Option<Time>) -> Self {
        let now = facts.now;
        let since = self.lease.filter(|(_, until)| now < *until).map_or(now, |(since, _)| since);
        let lease = deadline.filter(|deadline| now < *deadline).map(|deadline| (since, deadline));
        let watched = lease.map_or(Duration::ZERO, |(since, _)| now.since(since));
        let poor_links = self.poor_links.next(facts, watched);
        let voters = facts.members.iter().filter(|member| member.is_voter && !member.agreed.witness);
        let next = |member: &MemberState<'_>| {
            let record = self.get(member.name()).cloned().unwrap_or(StandingRecord::NEW);
            (member.name().clone(), facts.next_record(record, member, watched, &poor_links))
        };
        Self { records: voters.map(next).collect(), lease, poor_links }
    }

    /// Returns a human-readable reason why `name` should lose its clients, or `None` if it has no known problem.
    pub(crate) fn why_not_serving(&self, facts: &Facts<'_>, name: &Name) -> Option<String> {
        let Some((record, member)) = self.get(name).zip(facts.members.get(name)) else {
            return Some(Cause::Membership.words(name, ""));
        };
        match member.last_report().map(|report| (&report.ineligible, &report.health)) {
            _ if member.is_drained => Some(Cause::Drain.words(name, "")),
            _ if member.is_stopping() => Some(Cause::Stop.words(name, "")),
            _ if record.lost_since.is_some() => Some(format!("{name} does not answer")),
            _ if record.is_missed
                && record.standing == Standing::Out
                && member.service() != Service::Down =>
            {
                Some(format!("another member has heard that {name} does not serve"))
            }
            _ if matches!(record.standing, Standing::SERVING | Standing::InDoubt) => {
                let notice = member.notice().filter(|notice| notice.urgency().is_leaving())?;
                Some(Cause::Notice.words(name, &notice.to_string()))
            }
            Some((Some(why), _)) => Some(Cause::Ineligible.words(name, why)),
            Some((None, Health::Unhealthy(why) | Health::Absent(why) | Health::Unknown(why))) => {
                Some(Cause::Health.words(name, why))
            }
            Some((None, Health::Healthy | Health::NotChecked)) | None => None,
        }
    }
}

impl Facts<'_> {
    /// Returns how much longer `name` must stay healthy before it gets its resources back. Returns `None` if it is not
    /// serving.
    pub(crate) fn wait_left(&self, name: &Name, record: &StandingRecord) -> Option<Duration> {
        Some(self.return_wait(name).saturating_sub(self.now.since(record.serving_since?)))
    }

    /// Returns the updated record of `member`. `watched` is how long this leader has had its lease without a gap.
    fn next_record(
        &self,
        mut record: StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
        poor_links: &PoorLinks,
    ) -> StandingRecord {
        self.judge_failure(&mut record, member);
        record.drawbacks = self.members.drawbacks(member);
        record.is_missed = self.is_missed(member, watched);
        let presence = match self.presence(&record, member, watched) {
            Presence::Lost => match self.heard_by_others(member) {
                Some(serves) => Presence::Heard(serves),
                // A link that turns poor later does not revoke the judgement.
                None if record.lost_since.is_some() => Presence::Lost,
                None if poor_links.delays_judgement(self, member, watched) => Presence::InDoubt,
                None => Presence::Lost,
            },
            presence => presence,
        };
        let is_back = record.lost_since.is_some() && presence != Presence::Lost;
        if is_back {
            record.back_at = [record.back_at[1], Some(self.now)];
        }
        record.lost_since = (presence == Presence::Lost).then(|| record.lost_since.unwrap_or(self.now));
        if record.lost_since.is_some() && self.members.has_silent_haproxy(member.name()) {
            record.stalled_at = Some(self.now);
        }
        record.grace.follow(self.now, self.signs_of(&record, member, watched));
        let standing = match presence {
            Presence::Present => self.reported_standing(&record, member),
            Presence::InDoubt | Presence::Heard(true) => Standing::InDoubt,
            Presence::Lost if self.is_best_listener(&record, member) => Standing::InDoubt,
            Presence::Lost | Presence::Heard(false) => Standing::Out,
        };
        match standing {
            _ if member.is_stopping() => record.serving_since = None,
            Standing::SERVING => record.serving_since = record.serving_since.or(Some(self.now)),
            Standing::InDoubt | Standing::Leaving => {}
            Standing::Takes(Service::Unknown) => record.serving_since = None,
            Standing::Takes(_) | Standing::Out => record.has_failed |= record.serving_since.take().is_some(),
        }
        record.departure = member.departure();
        let standing = match standing {
            _ if record.departure.is_none() => standing,
            Standing::Takes(Service::Absent) | Standing::Out => Standing::Out,
            _ => Standing::Leaving,
        };
        record.service = if standing == Standing::Out { Service::Down } else { member.service() };
        if standing != record.standing || is_back {
            (record.standing, record.since) = (standing, self.now);
        }
        record
    }

    /// A follower would notice a silence only after seconds, so it goes by the leader's report. The follower may be the
    /// owner during the next silence. A member that is cut off misses everybody, so a leader trusts itself only with a lease.
    fn signs_of(&self, record: &StandingRecord, member: &MemberState<'_>, watched: Duration) -> Signs {
        let (members, name) = (&self.members, member.name());
        let other_leader = self.raft.leader_name().filter(|leader| *leader != self.me());
        let is_missed_by_leader = other_leader.is_some_and(|leader| members.contact(leader, name).is_missed)
            && !members.is_still_heard(name);
        let is_lost = record.lost_since.is_some();
        let is_confirmed = is_missed_by_leader || (is_lost && !watched.is_zero());
        if member.is_me || !(is_lost || is_missed_by_leader) {
            Signs::VipdIsHeard
        } else if !is_confirmed || !member.may_be_paused() || members.seems_to_answer(name) {
            Signs::HostMayRun
        } else if members.contacts_with(name).all(|contact| contact.ports == Ports::default()) {
            Signs::Unprobed
        } else {
            Signs::None
        }
    }

    /// Returns true if the clients of `silent` are best off where they are: its vipd does not respond but its HAProxy
    /// still does, and no other member could take over. If its vipd has exited, a member with a drawback counts only after
    /// the time that a restart may take.
    fn is_best_listener(&self, record: &StandingRecord, silent: &MemberState<'_>) -> bool {
        let absence = record.lost_since.map_or_default(|since| self.now.since(since));
        let may_restart = silent.has_exited() && absence < UNATTENDED_LIMIT && self.do_vips_outlast_vipd();
        let could_take_over = |other: &MemberState<'_>| {
            self.could_serve(other) && !(may_restart && self.members.why_worse(other, silent).is_some())
        };
        self.still_listens(silent, absence) && !self.substitutes_for(silent).any(could_take_over)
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
        match member.service() {
            // Trust the probes here, because a running HAProxy also looks absent if its socket path is misconfigured.
            Service::Absent => self.members.answers_probes(member.name()),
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
    fn judge_failure(&self, record: &mut StandingRecord, member: &MemberState<'_>) {
        let Some(report) = member.last_report() else { return };
        let may_be_external = report.health.is_unhealthy() && !report.failure_spread.is_zero();
        record.failing = may_be_external.then(|| {
            let passes = |other: &MemberState<'_>| {
                let may_serve =
                    other.current_report().is_some() && !other.is_drained && !other.agreed.witness;
                may_serve && other.name() != member.name() && other.service().is_up()
            };
            let another_passes = self.members.iter().any(passes);
            let is_unchanged = |(passed, _): &(bool, Time)| *passed == another_passes;
            record.failing.filter(is_unchanged).unwrap_or((another_passes, self.now))
        });
        record.may_share_failure =
            record.failing.is_some_and(|(_, since)| self.now.since(since) < report.failure_spread);
    }

    fn reported_standing(&self, record: &StandingRecord, member: &MemberState<'_>) -> Standing {
        let Some(report) = member.last_report() else { return Standing::InDoubt };
        let needs_addresses =
            self.ledger.assignment.is_zonal || self.settings.tunable.routing == Routing::Zonal;
        match member.service() {
            _ if record.may_share_failure && report.ineligible.is_none() => Standing::InDoubt,
            Service::Down => Standing::Out,
            // This state is short-lived: the member either adds the missing address at once, or reports that it is
            // unhealthy.
            _ if needs_addresses && !report.has_addresses => Standing::InDoubt,
            service => Standing::Takes(service),
        }
    }

    /// Returns true if `member` has been silent for so long that we should ask the others whether they can reach it.
    /// The leader asks before it would declare the member lost, so that the responses arrive in time: when half of
    /// `timeout` has elapsed, or when the report of an assignee is about to expire.
    fn is_missed(&self, member: &MemberState<'_>, watched: Duration) -> bool {
        let is_replaced = member.acknowledged.is_none() && self.has_failed_as_owner(member.name());
        let Some(report) = member.current_report() else { return !member.is_me };
        let is_expiring = self.now.since(report.heard) >= REPORT_EXPIRING
            && self.ledger.assignment.has_member(member.name());
        let is_suspect = is_replaced || is_expiring || self.is_late(member, watched);
        !member.is_me && self.raft.role == Role::Leader && is_suspect
    }

    /// Returns true if `member` has not acknowledged an append for half of `timeout`.
    pub(super) fn is_late(&self, member: &MemberState<'_>, watched: Duration) -> bool {
        let silence = member.acknowledged.map_or(watched, |sent| self.now.since(sent).min(watched));
        silence >= self.timeout(member) / 2
    }

    /// Returns whether `member` is serving, according to the members that can still reach it. If they disagree, returns
    /// `Some(false)`. Returns `None` if nobody has heard from `member` since it was reported missing.
    fn heard_by_others(&self, member: &MemberState<'_>) -> Option<bool> {
        self.members.contacts_with(member.name()).filter_map(|contact| contact.serves).min()
    }

    /// Returns how long `member` may go without acknowledging an append: 250 ms with the default timings (rule 6). The
    /// timeout is longer than a lease, so that a stalled leader never declares a healthy follower lost. If the leader
    /// stalls for that long, its lease expires, and the measurement of the follower's silence starts over.
    fn timeout(&self, member: &MemberState<'_>) -> Duration {
        self.settings.election_max * 5 / 4 + sync_allowance(member.disk())
    }

    fn presence(&self, record: &StandingRecord, member: &MemberState<'_>, watched: Duration) -> Presence {
        match member.last_report() {
            _ if member.is_me => Presence::Present,
            _ if member.is_awaited && !mutant::on(Mutant::AwaitAssignee) => Presence::InDoubt,
            _ if self.raft.role == Role::Leader => self.presence_of_follower(record, member, watched),
            Some(report) if report.reachable => Presence::Present,
            Some(_) => Presence::Lost,
            None => Presence::InDoubt,
        }
    }

    /// Decides whether a follower is present, lost or in doubt. The follower's silence is measured only while this
    /// leader holds its lease. Without a lease, the leader itself may have been frozen or partitioned.
    fn presence_of_follower(
        &self,
        record: &StandingRecord,
        member: &MemberState<'_>,
        watched: Duration,
    ) -> Presence {
        let timeout = self.timeout(member);
        let is_heard = member.acknowledged.is_some_and(|sent| self.now.since(sent) < timeout);
        let reports = member.current_report().is_some();
        // Until the member acknowledges its first append, a new leader can judge it only by its reports.
        let is_unasked = member.acknowledged.is_none();
        let is_replaced_owner = is_unasked && self.has_failed_as_owner(member.name());
        // Allow extra time for the member's first report, because the whole cluster may have just started.
        let may_start = watched < OWNER_WAIT && !self.members.has_vanished(member);
        let is_starting = member.report.is_none() && (is_heard || may_start);
        let is_overdue = watched >= timeout && !is_starting;
        if is_heard && reports {
            Presence::Present
        } else if record.lost_since.is_some()
            || (is_replaced_owner && watched >= REPLACED_OWNER_WAIT)
            || is_overdue
        {
            Presence::Lost
        } else if is_unasked && reports && !is_replaced_owner {
            Presence::Present
        } else {
            Presence::InDoubt
        }
    }

    pub(super) fn has_failed_as_owner(&self, name: &Name) -> bool {
        let claim = self.ledger.claim.as_ref().filter(|claim| claim.term == self.raft.term);
        claim.is_some_and(|claim| claim.kind == Kind::Failover && claim.previous.as_ref() == Some(name))
    }
}
