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
mod observation;
mod outage;
mod ports;
mod problems;
mod revocations;
mod routes;
mod set_up;
mod targets;
pub mod unmanaged;

use std::collections::BTreeMap;

use tokio::sync::watch;

use self::clients::JudgedRoute;
pub use self::history::move_to_proto;
use self::members::ObservedMember;
pub(crate) use self::observation::ClusterObservation;
use crate::report::ReceivedReport;
use vipd_api::problem::{ProblemKind, ProblemSeverity};
use vipd_api::proto;
use vipd_api::verdict::Verdict;
use vipd_api::words::ClusterState;
use vipd_config::Config;
use vipd_engine::decide::{DelayedMove, Engine, RaftRole};
use vipd_model::route::UnmanagedRoute;
use vipd_model::{ConnectionAndServerCounts, EniId, Name, Time, WallMs, millis};
use vipd_raft::{DataLossKind, ReceivedReports, StrayHost};
use vipd_runtime::dns::DnsLookupError;
use vipd_transport::tls::TlsCredentials;

/// Facts about this member's host.
#[derive(Clone, Debug)]
pub struct LocalHostInfo {
    pub zone: String,
    pub zone_id: Option<String>,
    pub eni: Option<EniId>,
    /// `None` unless vipd had to ask IMDS anyway.
    pub instance_type: Option<String>,
}

/// What remains of a member's last report after its process has exited.
#[derive(Clone, Debug)]
pub struct LastMemberExit {
    pub at: Time,
    /// By this, `vipctl install` can tell whether the key of a terminated host is revoked.
    pub certificate_serial: String,
}

/// The data from which a status is built.
pub struct StatusInputs<'a> {
    pub config: &'a Config,
    /// Why the newest configuration file was refused.
    pub config_error: Option<&'a str>,
    /// The changed configuration keys that take effect only after a restart.
    pub keys_needing_restart: &'a [&'static str],
    /// Why vipd would fail to start if it were restarted now.
    pub start_problem: Option<&'a str>,
    pub local_host: &'a LocalHostInfo,
    pub engine: &'a Engine,
    pub wire_reports: &'a ReceivedReports,
    /// The reports in `wire_reports`, parsed.
    pub reports: &'a BTreeMap<Name, ReceivedReport>,
    /// The last exit of each member's process. A member's report is removed from `wire_reports` when its process exits.
    pub exits: &'a BTreeMap<Name, LastMemberExit>,
    /// When this member last received an append from another leader.
    pub last_leader_contact: Option<Time>,
    pub is_quarantined: bool,
    /// Why the cluster has not admitted this member yet. Empty once the member is admitted.
    pub join_refusal: String,
    /// Why this member's ledger stays different from the leader's.
    pub ledger_problem: Option<String>,
    /// The hosts that use a member's name but do not connect from that member's address.
    pub strays: Vec<StrayHost>,
    /// The members that are running without their data.
    pub lost_data: BTreeMap<Name, DataLossKind>,
    /// The names that do not resolve on this host.
    pub unresolved_names: Vec<DnsLookupError>,
    pub now: Time,
    /// `None` without TLS.
    pub credentials: Option<&'a TlsCredentials>,
    /// The routes for the VIPs in tables that vipd does not manage.
    pub unmanaged_routes: &'a watch::Receiver<Vec<UnmanagedRoute>>,
    /// The findings of `doctor` because of which clients get no answer from this member.
    pub blockers: &'a watch::Receiver<Vec<proto::Blocker>>,
    /// What this member knows of HAProxy's files.
    pub haproxy_cfg: &'a watch::Receiver<Option<proto::HaproxyCfg>>,
    /// This member's connections and servers.
    pub counts: &'a watch::Receiver<Option<ConnectionAndServerCounts>>,
}

/// What the clients get.
#[derive(Debug)]
struct ServiceVerdictDetails {
    verdict: Verdict,
    outage: Option<proto::Problem>,
}

impl StatusInputs<'_> {
    /// The status of the whole cluster, as this member sees it.
    pub fn status(&self) -> proto::Status {
        let d = self.engine;
        let members = self.members();
        let vips = self.vip_routes();
        let of_members = self.member_problems(&members);
        let ServiceVerdictDetails { verdict, outage } =
            self.judge(&members, &self.judge_routes(&members, &vips, &of_members), &of_members);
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
            members: self.member_entries(&members),
            vips,
            last_move: d.ledger().last_move().map(move_to_proto),
            seen_by: self.config.member.to_string(),
            epoch: claim.map_or(0, |c| c.epoch.0),
            route_repairs: d.repairs(),
            paused: paused_since.is_some(),
            paused_since,
            waiting: d.delayed_move(self.now).map(|waits| self.waiting_move(waits)),
            lease_remaining_ms: d.open_permit().map(|p| millis(p.deadline().since(self.now))),
            ..proto::Status::default()
        };
        verdict.write_to(&mut status);
        let mut problems = self.problems(&status, &members, outage, of_members);
        let is_degraded = problems.iter().any(|problem| problem.severity() == ProblemSeverity::Error);
        status.state = self.state(is_degraded).into();
        // Suggest `vipctl doctor` if the first problem has no remedy. Skip this if the host is outside the cluster,
        // because the cluster's rejection message already includes the command to run.
        if is_degraded
            && !self.is_outside_cluster()
            && let Some(first) = problems.first_mut().filter(|first| first.remedy.is_empty())
        {
            "vipctl doctor says more".clone_into(&mut first.remedy);
        }
        problems.into_iter().for_each(|problem| status.add_problem(problem));
        status
    }

    #[cfg(test)]
    fn verdict(&self) -> Verdict {
        self.observe().verdict
    }

    /// Explains a verdict other than `served`.
    pub fn cause_of_verdict(&self) -> String {
        let problems = self.status().problem_details;
        let cause = first_of_kinds(&problems, &[ProblemKind::NotServed, ProblemKind::MaybeNotServed])
            .or_else(|| first_of_kinds(&problems, &doubts::DOUBT_KINDS));
        (cause.or(problems.first())).map_or_else(
            || "no read or report confirms yet where every route leads".to_owned(),
            proto::Problem::statement,
        )
    }

    /// `problems` are those of the members.
    fn judge(
        &self,
        members: &[ObservedMember<'_>],
        routes: &[JudgedRoute<'_>],
        problems: &[proto::Problem],
    ) -> ServiceVerdictDetails {
        // A host outside the cluster receives no reports, so it cannot tell whether clients are served.
        if self.is_outside_cluster() {
            return ServiceVerdictDetails { verdict: Verdict::Unknown, outage: None };
        }
        let worst = routes.iter().map(|route| route.verdict).max().unwrap_or(Verdict::Unknown);
        if worst <= Verdict::Unknown
            && let Some(unmanaged) = self.unmanaged_outage(members)
        {
            return ServiceVerdictDetails { verdict: Verdict::ProbablyNotServed, outage: Some(unmanaged) };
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
        ServiceVerdictDetails { verdict, outage: self.outage(members, routes, problems, may_be_outdated) }
    }

    fn state(&self, is_degraded: bool) -> ClusterState {
        let d = self.engine;
        let is_moving = d.is_handing_over()
            || d.ledger().claim.as_ref().is_some_and(|claim| !claim.done)
            || (d.raft().role == RaftRole::Leader && !d.is_owner() && d.why_nobody_may_own().is_none());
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
        self.engine.has_quorum(self.now, self.last_leader_contact)
    }

    /// Returns true if we are receiving reports from member `name`, which shows that its vipd is running. Always true
    /// for the local member.
    fn is_reporting(&self, name: &str) -> bool {
        let is_heard =
            self.engine.peers().iter().any(|(peer, report)| peer.as_str() == name && report.is_reachable);
        is_heard || name == self.config.member.as_str()
    }

    /// Returns true if this host has not been added to the cluster yet, or has been removed. Members send no reports to a
    /// non-member, so their silence does not mean that they are down.
    fn is_outside_cluster(&self) -> bool {
        let raft = self.engine.raft();
        raft.removal_index.is_some() || !self.join_refusal.is_empty() || raft.members().next().is_none()
    }

    /// Returns the reason why this member is not in service, or `None` if it is in service. A rolling upgrade or
    /// replacement must wait for `None` before it proceeds to the next host.
    pub fn not_in_service(&self) -> Option<String> {
        let cannot_start = || Some(format!("it would not start again: {}", self.start_problem?));
        self.engine
            .why_not_in_service(self.has_quorum(), self.is_quarantined)
            .or_else(|| Some(format!("it cannot rebuild its ledger: {}", self.ledger_problem.as_ref()?)))
            .or_else(|| self.missing_revocation_lists())
            .or_else(cannot_start)
    }

    fn missing_revocation_lists(&self) -> Option<String> {
        let (member, _) =
            crate::revocations::unfetched_offers(self.credentials?, self.wire_reports, self.now).next()?;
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

    fn waiting_move(&self, DelayedMove { to, remaining, reason }: DelayedMove) -> proto::Waiting {
        proto::Waiting {
            remedy: Some(self.move_now_command(&to)),
            to: to.to_string(),
            left_ms: millis(remaining),
            reason,
        }
    }
}

fn first_of_kinds<'a>(problems: &'a [proto::Problem], kinds: &[ProblemKind]) -> Option<&'a proto::Problem> {
    kinds.iter().find_map(|kind| problems.iter().find(|of| of.kind() == *kind))
}

#[cfg(test)]
mod tests;
