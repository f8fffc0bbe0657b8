//! The state of the group as operators see it.

mod advice;
mod certificates;
mod clients;
mod declared;
mod doubts;
mod harm;
mod history;
mod hosts;
mod outage;
mod ports;
mod problems;
mod relay;
pub mod report;
mod routes;
mod targets;
pub mod unmanaged;

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;

use self::harm::Impact;
pub use self::history::a_move;
use crate::revocations;
use vipd_api::clients::Clients;
use vipd_api::problem::{Kind, Severity};
use vipd_api::proto;
use vipd_api::words::{GroupState, HealthState, MemberRole};
use vipd_config::Config;
use vipd_engine::decide::{Engine, Role, Waits};
use vipd_model::route::UnmanagedRoute;
use vipd_model::{EniId, Incarnation, Member, Name, Time, WallMs, cut};
use vipd_raft::{DataLoss, Heard, Stray};
use vipd_runtime::dns::Unresolved;
use vipd_transport::tls::Credentials;

/// Facts about this member's host.
#[derive(Clone, Debug)]
pub struct LocalHost {
    pub zone: String,
    pub zone_id: Option<String>,
    pub eni: Option<EniId>,
}

/// The data from which a status is built.
pub struct View<'a> {
    pub config: &'a Config,
    /// Why the newest configuration file was refused.
    pub refused: Option<&'a str>,
    /// The changed configuration keys that take effect only after a restart.
    pub restart: &'a [&'static str],
    /// Why vipd would fail to start if it were restarted now.
    pub start_problem: Option<&'a str>,
    pub local_host: &'a LocalHost,
    pub engine: &'a Engine,
    pub heard: &'a Heard,
    /// When each member's process last exited. A member's report is removed from `heard` when its process exits.
    pub exits: &'a BTreeMap<Name, Time>,
    /// When this member last received an append from another leader.
    pub leader_heard: Option<Time>,
    pub quarantined: bool,
    /// Why the group has not admitted this member yet. Empty once the member is admitted.
    pub not_taken_in: String,
    /// The hosts that use a member's name but do not connect from that member's address.
    pub strays: Vec<Stray>,
    /// The members that are running without their data.
    pub lost_data: BTreeMap<Name, DataLoss>,
    /// The names that do not resolve on this host.
    pub unresolved: Vec<Unresolved>,
    pub now: Time,
    /// `None` without TLS.
    pub credentials: Option<&'a Credentials>,
    /// The routes for the VIPs in tables that vipd does not manage.
    pub unmanaged: &'a watch::Receiver<Vec<UnmanagedRoute>>,
    /// The findings of `doctor` because of which clients get no answer from this member.
    pub blockers: &'a watch::Receiver<Vec<proto::Blocker>>,
}

/// What the clients get.
struct Judgement {
    clients: Clients,
    outage: Option<proto::Problem>,
    outage_suspected: bool,
}

/// The maximum length of a member's `unfit` reason. It is sized for an IAM denial, which includes EC2's message
/// (`WORDS_MAX`), the ARN, and the line to add to the policy.
const DENIAL_MAX: usize = 1024;

impl View<'_> {
    /// The status of the whole group, as this member sees it.
    pub fn status(&self) -> proto::Status {
        let d = self.engine;
        let members = self.members();
        let vips = self.vips();
        let of_members = self.member_problems(&members);
        let Judgement { clients, outage, outage_suspected } = self.judge(&members, &vips, &of_members);
        let claim = d.ledger().claim.as_ref();
        let paused_since = d.ledger().paused.map(WallMs::rfc3339);
        let mut status = proto::Status {
            cluster: self.config.cluster.to_string(),
            term: d.raft().term.0,
            leader: d.raft().leader_name().map(ToString::to_string),
            owner: d.ledger().owner().map(ToString::to_string),
            clients: clients.into_str().to_owned(),
            outage_suspected,
            set_up_by_init: self.config.is_set_up_by_init,
            routing: d.routing().into_str().to_owned(),
            changing: d.raft().is_changing(),
            members,
            vips,
            last_move: d.ledger().last_move().map(a_move),
            seen_by: self.config.member.to_string(),
            epoch: claim.map_or(0, |c| c.epoch.0),
            route_repairs: d.repairs(),
            paused: paused_since.is_some(),
            paused_since,
            waiting: d.waits(self.now).map(|waits| self.waiting(waits)),
            lease_remaining_ms: d.open_permit().map(|p| millis(p.deadline().since(self.now))),
            ..proto::Status::default()
        };
        let mut problems = self.problems(&status, outage, of_members);
        let is_degraded = problems.iter().any(|problem| problem.severity() == Severity::Error);
        status.state = self.state(is_degraded).into();
        // Suggest `vipctl doctor` if the first problem has no remedy. Skip this if the host is outside the group,
        // because the group's rejection message already includes the command to run.
        if is_degraded
            && !self.is_outside()
            && let Some(first) = problems.first_mut().filter(|first| first.remedy.is_empty())
        {
            "vipctl doctor says more".clone_into(&mut first.remedy);
        }
        problems.into_iter().for_each(|problem| status.add_problem(problem));
        status
    }

    /// The verdict about the clients in one word. It costs less than the whole status.
    pub fn verdict(&self) -> &'static str {
        let members = self.members();
        let judgement = self.judge(&members, &self.vips(), &self.member_problems(&members));
        if judgement.outage_suspected { "probably-not-served" } else { judgement.clients.into_str() }
    }

    /// Explains a verdict other than `served`.
    pub fn cause_of_verdict(&self) -> String {
        let problems = self.status().problem_details;
        let first =
            |kinds: &[Kind]| kinds.iter().find_map(|kind| problems.iter().find(|of| of.kind() == *kind));
        let cause = first(&[Kind::NotServed, Kind::MaybeNotServed]).or_else(|| first(&doubts::REASONS));
        (cause.or(problems.first())).map_or_else(
            || "no read or report confirms yet where every route leads".to_owned(),
            proto::Problem::statement,
        )
    }

    /// `problems` are those of the members.
    fn judge(
        &self,
        members: &[proto::Member],
        vips: &[proto::VipRoutes],
        problems: &[proto::Problem],
    ) -> Judgement {
        // A host outside the group receives no reports, so it cannot tell whether clients are served.
        if self.is_outside() {
            return Judgement { clients: Clients::Unknown, outage: None, outage_suspected: false };
        }
        let routes = self.judge_routes(members, vips, problems);
        if routes.iter().all(|route| route.impact == Impact::None)
            && let Some(unmanaged) = self.unmanaged_outage(members)
        {
            return Judgement { clients: Clients::Unknown, outage: Some(unmanaged), outage_suspected: true };
        }
        let may_be_outdated = self.engine.may_have_missed_a_move(self.has_quorum());
        let clients = match clients::summarize(&routes) {
            _ if may_be_outdated => Clients::Unknown,
            Clients::Served if members.iter().any(doubts::fails_kept_connections) => Clients::Unknown,
            clients => clients,
        };
        // A member that is merely behind with its log leaves the suspicion to the others.
        let is_behind = may_be_outdated && self.has_quorum();
        let outage_suspected = clients == Clients::Unknown
            && !is_behind
            && routes.iter().any(|route| route.impact >= Impact::Suspected);
        Judgement {
            clients,
            outage: self.outage(members, &routes, problems, may_be_outdated),
            outage_suspected,
        }
    }

    fn state(&self, is_degraded: bool) -> GroupState {
        let d = self.engine;
        let is_moving = d.is_handing_over()
            || d.ledger().claim.as_ref().is_some_and(|claim| !claim.done)
            || (d.raft().role == Role::Leader && !d.is_owner() && d.nobody_may_own().is_none());
        if !self.has_quorum() {
            GroupState::NoQuorum
        } else if is_moving {
            GroupState::Moving
        } else if d.ledger().paused.is_some() {
            GroupState::Paused
        } else if is_degraded {
            GroupState::Degraded
        } else {
            GroupState::Steady
        }
    }

    pub fn has_quorum(&self) -> bool {
        self.engine.has_quorum(self.now, self.leader_heard)
    }

    /// Returns true if we are receiving reports from member `name`, which shows that its vipd is running. Always true
    /// for the local member.
    fn reports(&self, name: &str) -> bool {
        let is_heard =
            self.engine.peers().iter().any(|(peer, report)| peer.as_str() == name && report.reachable);
        is_heard || name == self.config.member.as_str()
    }

    /// Returns true if this host has not been added to the group yet, or has been removed. Members send no reports to a
    /// non-member, so their silence does not mean that they are down.
    fn is_outside(&self) -> bool {
        let raft = self.engine.raft();
        raft.removed.is_some() || !self.not_taken_in.is_empty() || raft.members().next().is_none()
    }

    /// Returns the reason why this member is not in service, or `None` if it is in service. A rolling upgrade or
    /// replacement must wait for `None` before it proceeds to the next host.
    pub fn not_in_service(&self) -> Option<String> {
        let cannot_start = || Some(format!("it would not start again: {}", self.start_problem?));
        self.engine
            .not_in_service(self.has_quorum(), self.quarantined)
            .or_else(|| self.lacks_list())
            .or_else(cannot_start)
    }

    fn lacks_list(&self) -> Option<String> {
        let (member, _) = revocations::missing(self.credentials?, self.heard, self.now).next()?;
        Some(format!("it has not fetched the newer revocation list from {member} yet"))
    }

    fn is_drained(&self, name: &Name) -> bool {
        self.engine.ledger().drained.contains(name)
    }

    /// Returns the members of the group, or the members in the configuration file if no group has formed yet.
    fn members(&self) -> Vec<proto::Member> {
        let raft = self.engine.raft();
        let me = &self.config.member;
        let mut all: Vec<proto::Member> = raft.members().map(|(id, m)| self.member(Some(id), m)).collect();
        if all.is_empty() {
            return self.config.members.iter().map(|m| self.member(None, m)).collect();
        }
        if raft.member(me).is_none() {
            all.push(self.me());
        }
        if let Some((age, learners)) = self.engine.lingering(self.now) {
            let is_one = |m: &&mut proto::Member| learners.iter().any(|name| name.as_str() == m.name);
            all.iter_mut().filter(is_one).for_each(|m| m.learner_for_s = Some(age.as_secs()));
        }
        all
    }

    fn member(&self, id: Option<Incarnation>, m: &Member) -> proto::Member {
        let raft = self.engine.raft();
        let heard = self.heard.get(&m.name);
        let mut member = if m.name == self.config.member {
            self.me()
        } else {
            heard.map(|(_, member)| proto::Member::clone(member)).unwrap_or_default()
        };
        member.name = m.name.to_string();
        member.choices.clear();
        member.peer.clone_from(&m.peer);
        member.admin = m.admin.clone().unwrap_or_default();
        member.witness = m.witness;
        member.priority = m.priority;
        member.drained = self.is_drained(&m.name);
        if member.zone.is_empty() {
            member.zone = m.zone.clone().unwrap_or_default();
        }
        if let Some(id) = id {
            member.incarnation = id.to_string();
        }
        if m.name == self.config.member {
            return member;
        }
        member.voter = raft.is_voter(&m.name);
        let reports = self.engine.peers().get(&m.name).is_some_and(|p| p.reachable);
        member.reachable = reports && self.engine.acknowledges(&m.name);
        if !member.reachable {
            member.role = MemberRole::Unknown.into();
        }
        if !reports || heard.is_none() {
            let last_heard = heard.map(|(at, _)| at).or(self.exits.get(&m.name));
            member.silent_ms = last_heard.map(|at| millis(self.now.since(*at)));
            member.health = HealthState::Unknown.into();
            "it does not report".clone_into(&mut member.health_reason);
        }
        member.relay = self.relay_of(&m.name, member.relay.take());
        member.resets_connections = self.resets_connections(&m.name);
        let leads = raft.role == Role::Leader;
        member.unfit = leads.then(|| cut(&self.engine.unfit(&m.name).unwrap_or_default(), DENIAL_MAX));
        member.lag = raft.last_index.saturating_sub(member.applied);
        member
    }

    fn eni_of(&self, name: &Name) -> Option<String> {
        if *name == self.config.member {
            return self.local_host.eni.as_ref().map(ToString::to_string);
        }
        self.engine.peers().get(name)?.eni.as_ref().map(ToString::to_string)
    }

    fn waiting(&self, Waits { to, left, reason }: Waits) -> proto::Waiting {
        proto::Waiting {
            remedy: Some(self.end_of_wait(&to)),
            to: to.to_string(),
            left_ms: millis(left),
            reason,
        }
    }
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
