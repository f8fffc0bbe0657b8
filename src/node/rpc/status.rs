//! The state of the cluster as operators see it.

mod advice;
mod certificates;
mod clients;
mod declared;
mod doubts;
mod harm;
mod history;
mod hosts;
mod members;
mod outage;
mod ports;
mod problems;
mod revocations;
mod routes;
mod set_up;
mod targets;
pub mod unmanaged;

use std::collections::{BTreeMap, BTreeSet};

use tokio::sync::watch;

use self::clients::JudgedRoute;
pub use self::history::a_move;
use self::members::Seen;
use crate::report::Received;
use vipd_api::problem::{Kind, Severity};
use vipd_api::proto;
use vipd_api::verdict::Verdict;
use vipd_api::words::ClusterState;
use vipd_config::Config;
use vipd_engine::decide::{Engine, Role, Waits};
use vipd_model::route::UnmanagedRoute;
use vipd_model::{EniId, Name, ServiceCounts, Time, WallMs, millis};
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

/// What remains of a member's last report after its process has exited.
#[derive(Clone, Debug)]
pub struct LastExit {
    pub at: Time,
    /// By this, `vipctl install` can tell whether the key of a terminated host is revoked.
    pub certificate_serial: String,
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
    /// The reports in `heard`, parsed.
    pub reports: &'a BTreeMap<Name, Received>,
    /// The last exit of each member's process. A member's report is removed from `heard` when its process exits.
    pub exits: &'a BTreeMap<Name, LastExit>,
    /// When this member last received an append from another leader.
    pub leader_heard: Option<Time>,
    pub quarantined: bool,
    /// Why the cluster has not admitted this member yet. Empty once the member is admitted.
    pub not_taken_in: String,
    /// Why this member's ledger stays different from the leader's.
    pub ledger_problem: Option<String>,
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
    /// What this member knows of HAProxy's files.
    pub haproxy_cfg: &'a watch::Receiver<Option<proto::HaproxyCfg>>,
    /// This member's connections and servers.
    pub counts: &'a watch::Receiver<Option<ServiceCounts>>,
}

/// What the clients get.
#[derive(Debug)]
pub(crate) struct Judgement {
    pub verdict: Verdict,
    pub outage: Option<proto::Problem>,
    /// The members to which the failing routes lead.
    pub failing_members: BTreeSet<Name>,
}

impl View<'_> {
    /// The status of the whole cluster, as this member sees it.
    pub fn status(&self) -> proto::Status {
        let d = self.engine;
        let members = self.members();
        let vips = self.vips();
        let of_members = self.member_problems(&members);
        let Judgement { verdict, outage, .. } = self.judge(&members, &vips, &of_members);
        let claim = d.ledger().claim.as_ref();
        let paused_since = d.ledger().paused.map(WallMs::rfc3339);
        let mut status = proto::Status {
            cluster: self.config.cluster.to_string(),
            term: d.raft().term.0,
            leader: d.raft().leader_name().map(ToString::to_string),
            owner: d.ledger().owner().map(ToString::to_string),
            set_up_by_init: self.config.is_set_up_by_init,
            routing: d.routing().into_str().to_owned(),
            changing: d.raft().is_changing(),
            members: self.entries(&members),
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
        verdict.write_to(&mut status);
        let mut problems = self.problems(&status, &members, outage, of_members);
        let is_degraded = problems.iter().any(|problem| problem.severity() == Severity::Error);
        status.state = self.state(is_degraded).into();
        // Suggest `vipctl doctor` if the first problem has no remedy. Skip this if the host is outside the cluster,
        // because the cluster's rejection message already includes the command to run.
        if is_degraded
            && !self.is_outside()
            && let Some(first) = problems.first_mut().filter(|first| first.remedy.is_empty())
        {
            "vipctl doctor says more".clone_into(&mut first.remedy);
        }
        problems.into_iter().for_each(|problem| status.add_problem(problem));
        status
    }

    #[cfg(test)]
    fn verdict(&self) -> Verdict {
        self.judgement().verdict
    }

    /// The judgement about the clients costs less than the whole status.
    pub(crate) fn judgement(&self) -> Judgement {
        let members = self.members();
        self.judge(&members, &self.vips(), &self.member_problems(&members))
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
        members: &[Seen<'_>],
        vips: &[proto::VipRoutes],
        problems: &[proto::Problem],
    ) -> Judgement {
        // A host outside the cluster receives no reports, so it cannot tell whether clients are served.
        if self.is_outside() {
            return Judgement { verdict: Verdict::Unknown, outage: None, failing_members: BTreeSet::new() };
        }
        let routes = self.judge_routes(members, vips, problems);
        let worst = routes.iter().map(|route| route.verdict).max().unwrap_or(Verdict::Unknown);
        let failing_members = routes.iter().filter_map(JudgedRoute::failing_member).collect();
        if worst <= Verdict::Unknown
            && let Some(unmanaged) = self.unmanaged_outage(members)
        {
            return Judgement {
                verdict: Verdict::ProbablyNotServed,
                outage: Some(unmanaged),
                failing_members,
            };
        }
        let may_be_outdated = self.engine.may_have_missed_a_move(self.has_quorum());
        let verdict = match worst {
            // A member that is merely behind with its log leaves the suspicion to the others.
            Verdict::ProbablyNotServed | Verdict::NotServed if may_be_outdated && !self.has_quorum() => {
                Verdict::ProbablyNotServed
            }
            _ if may_be_outdated => Verdict::Unknown,
            Verdict::Served if members.iter().any(doubts::fails_kept_connections) => Verdict::Unknown,
            Verdict::NotServed if routes.iter().any(|route| route.verdict != worst) => Verdict::PartlyServed,
            _ => worst,
        };
        Judgement {
            verdict,
            outage: self.outage(members, &routes, problems, may_be_outdated),
            failing_members,
        }
    }

    fn state(&self, is_degraded: bool) -> ClusterState {
        let d = self.engine;
        let is_moving = d.is_handing_over()
            || d.ledger().claim.as_ref().is_some_and(|claim| !claim.done)
            || (d.raft().role == Role::Leader && !d.is_owner() && d.nobody_may_own().is_none());
        if !self.has_quorum() {
            ClusterState::NoQuorum
        } else if is_moving {
            ClusterState::Moving
        } else if d.ledger().paused.is_some() {
            ClusterState::Paused
        } else if is_degraded {
            ClusterState::Degraded
        } else {
            ClusterState::Steady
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

    /// Returns true if this host has not been added to the cluster yet, or has been removed. Members send no reports to a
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
            .or_else(|| Some(format!("it cannot rebuild its ledger: {}", self.ledger_problem.as_ref()?)))
            .or_else(|| self.lacks_list())
            .or_else(cannot_start)
    }

    fn lacks_list(&self) -> Option<String> {
        let (member, _) = crate::revocations::missing(self.credentials?, self.heard, self.now).next()?;
        Some(format!("it has not fetched the revocation lists from {member} yet"))
    }

    fn is_drained(&self, name: &Name) -> bool {
        self.engine.ledger().drained.contains(name)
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

#[cfg(test)]
mod tests;
