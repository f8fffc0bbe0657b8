//! Detects problems with the cluster and its members, and suggests remedies. `doctor` prints them too.

use super::certificates::{expired_certificates, expiry_warning};
use super::members::ObservedMember;
use super::{StatusInputs, declared, doubts, ports, unmanaged};
use crate::report::non_empty;
use vipd_api::advice::{
    FEWER_SERVERS, NO_QUORUM, PROXIES_MAY_DIFFER, READ_ROWS, disk_remedy, held, lingering, too_old,
    two_haproxys, without_declared_parts,
};
use vipd_api::config_drift::{SettingDifference, differences, differing_cas};
use vipd_api::problem::{NameList, ProblemKind, per_member};
use vipd_api::proto::{self, Problem};
use vipd_api::report::health;
use vipd_api::{haproxy_cfg, relay, routes};
use vipd_config::QuorumLossPolicy;
use vipd_engine::decide::timing::RESTART_WAIT;
use vipd_engine::decide::{StayingClients, UnreachablePortFinding};
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{DiskProblem, Health, Name, RouteResource, truncate};
use vipd_raft::DataLossKind;
use vipd_runtime::HostPort;
use vipd_runtime::clock;
use vipd_transport::tls::TlsCredentials;

pub(super) const WAIT_FOR_EC2: &str = "wait for EC2, and do not stop or reboot a host until it works again";

impl StatusInputs<'_> {
    /// Returns all problems and warnings, most serious first. The caller must have filled in every field of `status`
    /// except the problems, the warnings and the state.
    pub(super) fn problems(
        &self,
        status: &proto::Status,
        members: &[ObservedMember<'_>],
        outage: Option<Problem>,
        of_members: Vec<Problem>,
    ) -> Vec<Problem> {
        let mut all: Vec<Problem> = outage.into_iter().chain(self.why_outside_cluster(members)).collect();
        // A host outside the cluster does not know where the routes should lead.
        if !self.is_outside_cluster() {
            all.extend(self.routing_problems(status));
            all.extend(routes::out_of_sync(status));
        }
        all.extend(self.why_nothing_moves(members));
        all.extend(of_members);
        all.extend(without_declared_parts(&status.members));
        all.extend(differing_settings(status));
        all.extend(self.host_problems(members));
        all.extend(super::revocations::problems(members));
        all.extend(relay::problems(status));
        all.extend(too_old(&status.members));
        all.extend(held(status));
        let owner = self.engine.ledger().owner().and_then(|name| self.eni_of(name));
        // The entry of a silent member has no interface, but its last report had one.
        let last: Vec<String> =
            self.engine.raft().members().filter_map(|(_, m)| self.eni_of(&m.name)).collect();
        let enis: Vec<&str> =
            status.members.iter().map(|m| &m.eni).chain(&last).map(String::as_str).collect();
        all.extend(unmanaged::problems(
            &self.unmanaged_routes.borrow(),
            owner.as_deref(),
            &enis,
            self.config,
        ));
        all.extend(per_member(members, |m, who| refused_config(m, who, status.set_up_by_init)));
        all.extend(per_member(members, needs_restart));
        all.extend(per_member(members, diverged_ledger));
        all.extend(per_member(members, |m, _| self.slow_link(m)));
        let ca = self.credentials.and_then(TlsCredentials::ca_lifetime);
        all.extend(per_member(members, |m, _| expiry_warning(m, ca, status.set_up_by_init)));
        all.extend(differing_cas(&status.members));
        all.extend(haproxy_cfg::problems(&status.members));
        all.extend(self.engine.size_warning().map(|warning| Problem::new(ProblemKind::SmallGroup, warning)));
        // Warn only about tables that belong to a zone. For any other table, cross-zone traffic is expected.
        all.extend(routes::crossing(status, |route| route.zone.is_some()));
        all.extend(lingering(status));
        all.sort_by_key(Problem::kind);
        all
    }

    /// The problems with the members' health and service. The verdict about the clients follows from these (`harm.rs`).
    pub(super) fn member_problems(&self, members: &[ObservedMember<'_>]) -> Vec<Problem> {
        let mut all = per_member(members, |m, who| self.worst_problem(m, who));
        all.extend(per_member(members, blind_check));
        all.extend(per_member(members, first_blocker_problem));
        all.extend(per_member(members, ports::closed_port));
        all.extend(per_member(members, host_notice));
        all.extend(per_member(members, second_haproxy));
        all.extend(per_member(members, limited_haproxy));
        all.extend(declared::warnings(members));
        all.extend(doubts::warnings(members));
        all.extend(per_member(members, |m, _| self.disk_risk(m)));
        all
    }

    /// Explains why clients stay on a member that they should leave.
    fn why_nothing_moves(&self, members: &[ObservedMember<'_>]) -> Vec<Problem> {
        let Some(why) = self.engine.why_nobody_may_own() else {
            let all = self.engine.staying_clients(self.now).into_iter();
            return all.filter(|clients| !clients.is_reported_elsewhere).map(held_move_problem).collect();
        };
        let summary = "no member is allowed to own the VIP, so the routes stay as they are";
        let problem = Problem::new(ProblemKind::NoEligibleOwner, summary);
        // The problems of the members list each one's reason.
        let me = members.iter().find(|member| member.description.name == self.config.member);
        match me.and_then(|me| me.aws.interface_problem.as_ref()) {
            Some(own) => vec![problem.because_of(own)],
            None => vec![problem.because(&why)],
        }
    }

    /// Returns a problem if this member has been removed, has not been added yet, or has no quorum.
    fn why_outside_cluster(&self, members: &[ObservedMember<'_>]) -> Option<Problem> {
        let me = &self.config.member;
        if let Some(at) = self.engine.raft().removal_index {
            let summary =
                format!("the cluster has removed {me} (log entry {at}), so it neither votes nor owns");
            let remedy = "stop vipd here: systemctl disable --now vipd";
            return Some(Problem::new(ProblemKind::Removed, summary).of_members([me]).with_remedy(remedy));
        }
        if self.is_outside_cluster() {
            return Some(self.not_a_member().of_members([me]));
        }
        (!self.has_quorum()).then(|| self.no_quorum(members))
    }

    /// Builds the problem for a host that is not a member yet, with instructions for adding it.
    fn not_a_member(&self) -> Problem {
        if !self.join_refusal.is_empty() {
            let summary = format!("{}; until then this host is not a member", self.join_refusal);
            return Problem::new(ProblemKind::NotAMember, summary);
        }
        let me = &self.config.member;
        let summary = format!("{me} is not a member of the cluster yet, and no owner has answered it");
        Problem::new(ProblemKind::NotAMember, summary)
            .with_remedy("run vipctl status on another member, to see whether the cluster has an owner")
            .with_remark(format!("if it has, vipctl member add {me} --peer HOST:PORT there adds this host"))
    }

    fn no_quorum(&self, members: &[ObservedMember<'_>]) -> Problem {
        let result = match self.config.policy.on_quorum_loss {
            QuorumLossPolicy::Hold => NO_QUORUM,
            QuorumLossPolicy::Release => {
                "no majority: the owner removes the VIP (policy.on_quorum_loss), and the routes stay as they are"
            }
        };
        let expired: Vec<&String> =
            members.iter().filter(|m| has_expired_certificate(m)).map(|m| &m.name).collect();
        let is_valid = |name: &Name| !expired.iter().any(|expired| *expired == name.as_str());
        if !expired.is_empty() && (!is_valid(&self.config.member) || !self.engine.is_majority(is_valid)) {
            return expired_certificates(result, &NameList::of(&expired))
                .of_members(members.iter().map(|m| &m.name));
        }
        if let Some(problem) = self.majority_data_loss(result) {
            return problem;
        }
        let (reporting, not_reporting): (Vec<&String>, Vec<&String>) =
            members.iter().map(|m| &m.name).partition(|name| self.is_reporting(name));
        if self.engine.is_majority(|name| self.is_reporting(name.as_str())) {
            let running = format!("{result}; a majority is running ({})", NameList::of(&reporting));
            let problem = match members.iter().find_map(|m| self.latency_problem(m)) {
                Some(delay) => {
                    Problem::new(ProblemKind::NoQuorum, format!("{running}, but {}", delay.summary))
                        .with_remedy(delay.remedy)
                }
                None => Problem::new(ProblemKind::NoQuorum, running)
                    .with_remedy("vipctl doctor says what is in the way"),
            };
            return problem.with_remark("keep this cluster, because its members are running");
        }
        let silent = NameList::of(&not_reporting);
        let summary = format!("{result}; {silent} {} not answer", silent.pick("does", "do"));
        let port = self.config.peer_listen.port();
        Problem::new(ProblemKind::NoQuorum, summary)
            .of_members(not_reporting)
            .with_remedy(format!("start vipd on {silent}, or the host if it is off"))
            .with_remark(format!("if vipd runs there, check TCP {port} between the members"))
            .with_remark("RUNBOOK.md, \"No quorum\", says when to run vipctl rescue, and what to do if those hosts are lost")
    }

    /// Returns a problem if so many members run with an empty data directory that the others can never form a majority.
    fn majority_data_loss(&self, result: &str) -> Option<Problem> {
        if self.engine.is_majority(|name| !self.is_emptied(name.as_str())) {
            return None;
        }
        let emptied = self.lost_data.keys().filter(|name| self.is_emptied(name.as_str()));
        let names = NameList::of(emptied.clone());
        let summary = format!(
            "{result}; {names} {} lost {} data",
            names.pick("has", "have"),
            names.pick("its", "their")
        );
        let remedy = format!(
            "if you still have the old data directories, put them back. Otherwise bootstrap a new cluster on {}: RARE-TASKS.md, \
             \"A majority is lost for good\"",
            self.config.member
        );
        Some(Problem::new(ProblemKind::NoQuorum, summary).of_members(emptied).with_remedy(remedy))
    }

    fn is_emptied(&self, member: &str) -> bool {
        self.lost_data.iter().any(|(name, loss)| name.as_str() == member && *loss == DataLossKind::Emptied)
            && !self.is_reporting(member)
    }

    /// Returns the most serious problem of member `m`, with its remedy.
    fn worst_problem(&self, m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
        if !m.is_reachable {
            return match self.wrong_address(m) {
                _ if self.is_outside_cluster() => None,
                _ if self.engine.is_restart_awaited(&m.description.name) => Some(restarting(who)),
                Some(problem) => Some(problem),
                None if !self.is_reporting(&m.name) => Some(self.silence_problem(m, who)),
                None if m.peer.ineligible.is_some() => Some(may_not_own(m, who)),
                None => Some(self.not_acknowledging(m)),
            };
        }
        // If the service port is unreachable, `ports::closed_port` reports that, so do not also report bad health.
        if !matches!(m.health, Health::Healthy | Health::NotChecked)
            && !m.description.witness
            && m.peer.port_finding != Some(UnreachablePortFinding::Unreachable)
        {
            return Some(not_healthy(m, who));
        }
        if m.peer.ineligible.is_some() && !m.description.witness {
            return Some(may_not_own(m, who));
        }
        if let Some(error) = &m.aws.ec2_problem {
            let summary = format!("{who} {} not reach EC2", who.pick("does", "do"));
            return Some(Problem::new(ProblemKind::Ec2Unreachable, summary).because_of(error));
        }
        if let Some(error) = &m.aws.failure {
            let problem =
                Problem::new(ProblemKind::Ec2Unreachable, format!("EC2 answers {who} only with errors"));
            return Some(problem.with_remedy(WAIT_FOR_EC2).because_of(error));
        }
        let denials = self.denials_that_matter(m);
        let (_, error) = denials.first()?;
        let tables: Vec<_> = denials.iter().map(|(resource, _)| truncate(&resource.to_string())).collect();
        let summary = format!(
            "{who} {} a permission for {}, so {} the last choice as the owner",
            who.pick("lacks", "lack"),
            NameList::of(&tables),
            who.pick("it is", "they are")
        );
        Some(Problem::new(ProblemKind::PermissionDenied, summary).because_of(error).of_resources(tables))
    }

    /// Leaves out a table that has lost its tag, because a standby learns of that only with its next read.
    fn denials_that_matter<'m>(
        &self,
        m: &'m ObservedMember<'_>,
    ) -> Vec<(&'m RouteResource, &'m CloudErrorExplanation)> {
        let mut denials: Vec<_> = m.aws.denials.iter().map(|(resource, (why, _))| (resource, why)).collect();
        if !denials.is_empty()
            && self.engine.observed().is_some()
            && m.wire.configured_tables == self.configured_tables()
        {
            let managed = self.engine.managed_tables();
            denials.retain(
                |(resource, _)| !matches!(resource, RouteResource::Table(table) if !managed.contains(table)),
            );
        }
        denials
    }

    fn silence_problem(&self, m: &ObservedMember<'_>, who: &NameList) -> Problem {
        if self.is_emptied(&m.name) {
            let summary = format!("{who} {} with an empty data directory", who.pick("runs", "run"));
            return Problem::new(ProblemKind::Silent, summary)
                .with_remedy("wait: an emptied member joins by itself if the others have a majority");
        }
        let since = match m.silent_for {
            Some(time) => format!("silent for {} s", time.as_secs()),
            None => format!("no report since vipd started on {}", self.config.member),
        };
        let summary = format!("{who} {} not answer: {since}", who.pick("does", "do"));
        let problem = Problem::new(ProblemKind::Silent, summary);
        if !self.has_quorum() {
            // Do not advise replacing the silent host, because a replaced host loses its vote. We have no quorum, so
            // the fault may be on our side: the local member may be cut off.
            return problem.with_remark("replace no host yet, because only this one might be cut off");
        }
        let name = &m.name;
        let replace = if self.config.is_set_up_by_init {
            format!(
                "replace it: run vipctl init {name}=ADDRESS and apply.sh; a new host with the old address needs \
                 other steps (YEARLY.md, \"Replace a host\")"
            )
        } else {
            format!(
                "a new one with the same address, vipd.toml and TLS files joins by itself; at another address: \
                 vipctl member replace {name} --peer HOST:PORT"
            )
        };
        problem
            .with_remedy("systemctl status vipd there")
            .with_remark(format!("if the host is lost, {replace}"))
    }

    /// Builds the problem for a member that sends reports but does not acknowledge the leader's messages. The problem
    /// includes the most likely cause.
    fn not_acknowledging(&self, m: &ObservedMember<'_>) -> Problem {
        // A measured round trip means that `m` answers our reports, so its peer port is open.
        let (cause, remedy) = match (m.wire.round_trip_ms, self.latency_problem(m)) {
            (None, _) => ("its peer port does not answer".to_owned(), open_port_remedy(&m.description.peer)),
            (Some(_), Some(delay)) => (delay.summary, delay.remedy),
            (Some(round_trip), None) => (
                format!("its peer port answers within {round_trip:.0} ms"),
                "look for lost packets, and for a host that is short of CPU (journalctl -u vipd there)"
                    .to_owned(),
            ),
        };
        let summary = format!(
            "{} reports, but acknowledges nothing that the owner sends, so it does not count for the majority; {cause}",
            m.name
        );
        Problem::new(ProblemKind::NotAcknowledging, summary).with_remedy(remedy)
    }

    /// Returns the disk problem that `m` has reported, if any. Returns `None` if `m` has stopped sending reports,
    /// because its last report is stale.
    fn disk_problem(&self, m: &ObservedMember<'_>) -> Option<DiskProblem> {
        if self.is_reporting(&m.name) { m.peer.disk_problem } else { None }
    }

    fn disk_risk(&self, m: &ObservedMember<'_>) -> Option<Problem> {
        let problem = self.disk_problem(m)?;
        let summary = format!("{} endangers the next failover: {problem}", m.name);
        Some(Problem::new(ProblemKind::Disk, summary).with_remedy(disk_remedy(problem)))
    }

    /// Reports a slow disk or network link that delays the votes and acknowledgements of `m`. Ignores a full disk,
    /// because it causes no delay.
    fn latency_problem(&self, m: &ObservedMember<'_>) -> Option<Problem> {
        let Some(disk) = self.disk_problem(m).filter(|problem| !matches!(problem, DiskProblem::Full(_)))
        else {
            return self.slow_link(m);
        };
        let summary = format!("{} answers late, because {disk}", m.name);
        Some(Problem::new(ProblemKind::Disk, summary).with_remedy(disk_remedy(disk)))
    }

    /// Returns a problem if the round-trip time to `m` is at least `round_trip_limit`. Acknowledgements from `m` then
    /// arrive too late to count towards the local member's quorum.
    fn slow_link(&self, m: &ObservedMember<'_>) -> Option<Problem> {
        let limit = self.config.timing.round_trip_limit().as_secs_f64() * 1000.0;
        let round_trip = m.wire.round_trip_least_ms.filter(|round_trip| *round_trip >= limit)?;
        let summary = format!(
            "a round trip from {} to {} takes {round_trip:.0} ms, and the timings wait {limit:.0} ms for an answer",
            self.config.member, m.name
        );
        let remedy = "repair the network, or raise the maximum of raft.election_ms to three round trips";
        Some(Problem::new(ProblemKind::SlowLink, summary).with_remedy(remedy))
    }
}

fn has_expired_certificate(m: &ObservedMember<'_>) -> bool {
    m.certificate().is_some_and(|of| of.until <= clock::wall())
}

fn may_not_own(m: &ObservedMember<'_>, who: &NameList) -> Problem {
    let problem = Problem::new(
        ProblemKind::NotEligible,
        format!("{who} {} not allowed to become the owner", who.pick("is", "are")),
    )
    .because_of(&m.ineligibility());
    if m.aws.interface_problem.is_some() && who.are_several() {
        return problem.with_remark("vipctl doctor prints the step for each of them");
    }
    problem
}

fn held_move_problem(StayingClients { member, resources, why, .. }: StayingClients) -> Problem {
    let ids = NameList::of(&resources);
    let subject = if resources.is_empty() { "the VIP".to_owned() } else { ids.to_string() };
    let summary = format!("{subject} {} on {member}", ids.pick("stays", "stay"));
    Problem::new(ProblemKind::ClientsStay, summary).because(&why).of_members([member]).of_resources(resources)
}

fn restarting(who: &NameList) -> Problem {
    let remedy =
        format!("wait: the clients stay, unless vipd is not back within {} s", RESTART_WAIT.as_secs());
    Problem::new(ProblemKind::Silent, format!("vipd restarts on {who}")).with_remedy(remedy)
}

pub(super) fn not_healthy(m: &ObservedMember<'_>, who: &NameList) -> Problem {
    let problem = if m.health.is_unhealthy() {
        Problem::new(ProblemKind::Unhealthy, format!("{who} {} unhealthy", who.pick("is", "are")))
    } else {
        Problem::new(ProblemKind::HealthUnknown, format!("the health of {who} is unknown"))
    };
    let has_lost_comparison =
        m.peer.serves_some && m.peer.refused_vips.is_empty() && m.haproxy.why_down.is_some();
    let problem = problem.because(health(&m.health).1);
    // Only a dead or frozen HAProxy is sure to be a fault of that one host.
    let is_lost = m.health.is_unhealthy() && m.peer.failure_spread.is_zero();
    if m.peer.has_socket_moved {
        problem
            .with_remedy("set health.haproxy_socket to the path of a `stats socket` line in haproxy.cfg")
            .with_remark("the service ports still answer, so HAProxy probably runs")
    } else if m.haproxy.has_failing_check && is_lost {
        problem.with_remedy("systemctl restart haproxy there")
    } else if m.haproxy.has_failing_check && matches!(m.health, Health::Absent(_)) {
        problem
            .with_remedy("systemctl start haproxy there")
            .with_remark("if HAProxy runs already, check that it answers on health.haproxy_socket")
    } else if m.haproxy.has_failing_check {
        problem
            .with_remedy("systemctl status haproxy there")
            .with_remark("if HAProxy works, check the settings of [health]")
    } else if has_lost_comparison {
        problem
            .with_remedy("repair those proxies, which are up on another member")
            .with_remark(PROXIES_MAY_DIFFER)
    } else {
        problem
    }
}

fn diverged_ledger(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let why = non_empty(&m.wire.ledger_problem)?;
    let summary = format!("the ledger of {who} differs from the owner's, and cannot be rebuilt");
    let remedy = "repair its disk, if that is the cause. Otherwise: RUNBOOK.md, \"Empty a data directory\"";
    Some(Problem::new(ProblemKind::LedgerDiffers, summary).because(&why).with_remedy(remedy))
}

fn blind_check(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let why = m.haproxy.blind_check.as_ref()?;
    (m.is_reachable && !m.description.witness).then(|| {
        Problem::new(ProblemKind::CheckBlind, format!("a health check on {who} cannot look at HAProxy"))
            .because(why)
            .with_remedy(if m.requests.statistics_too_large {
                FEWER_SERVERS
            } else if m.requests.rows_unread {
                READ_ROWS
            } else {
                "check the settings of [health], and that vipd may open the socket"
            })
    })
}

/// Returns the remedy for a peer port that the leader cannot reach.
pub(super) fn open_port_remedy(peer: &str) -> String {
    let target = HostPort::parse(peer)
        .map_or_else(|| peer.to_owned(), |HostPort { host, port }| format!("{host} {port}"));
    format!(
        "open its peer port {peer} to the other members (nc -zv {target} from another member shows whether it is)"
    )
}

/// One problem for each setting that is not the same on every member.
fn differing_settings(status: &proto::Status) -> Vec<Problem> {
    let all = differences(&status.members);
    all.chunk_by(|one, next| one.what == next.what)
        .filter_map(|of_setting| differing_setting(status, of_setting))
        .collect()
}

fn differing_setting(status: &proto::Status, of_setting: &[SettingDifference]) -> Option<Problem> {
    let values: Vec<String> = of_setting.iter().map(ToString::to_string).collect();
    Some(
        Problem::new(ProblemKind::SettingsDiffer, values.join("; "))
            .with_remedy(of_setting.first()?.remedy(status.set_up_by_init)),
    )
}

fn refused_config(m: &ObservedMember<'_>, who: &NameList, is_set_up_by_init: bool) -> Option<Problem> {
    let remedy = if is_set_up_by_init {
        "undo any edit on that host, then systemctl reload vipd there"
    } else {
        "correct the file there, then systemctl reload vipd"
    };
    let why = non_empty(&m.wire.config_refused)?;
    let summary = format!("{who} {} old configuration", who.pick("keeps its", "keep their"));
    Some(Problem::new(ProblemKind::ConfigRefused, summary).because(&why).with_remedy(remedy))
}

fn needs_restart(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    (!m.wire.restart_for.is_empty()).then(|| {
        let keys = truncate(&m.wire.restart_for.join(", "));
        Problem::new(
            ProblemKind::RestartNeeded,
            format!("{who} {} a restart to apply {keys}", who.pick("needs", "need")),
        )
        .with_remedy("systemctl restart vipd there, on the owner last")
    })
}

fn second_haproxy(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let processes = m.haproxy.two_processes?;
    m.is_reachable.then(|| two_haproxys(processes, who))
}

fn host_notice(member: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    if !member.is_reachable {
        return None;
    }
    let notice = member.peer.notice?;
    let consequence = if notice.urgency().is_leaving() {
        who.pick(
            "so its clients go to a member that stays longer",
            "so their clients go to a member that stays longer",
        )
    } else {
        "which moves no clients yet"
    };
    let summary = format!("{who} {} a notice from AWS, {consequence}", who.pick("has", "have"));
    Some(
        Problem::new(ProblemKind::HostNotice, summary)
            .because(&notice.to_string())
            .with_remedy("keep the other members running until the host is back or replaced"),
    )
}

fn first_blocker_problem(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    let blocker = m.wire.blockers.first()?;
    (m.may_serve() && !m.requests.serves_nobody).then(|| blocker_problem(blocker, who))
}

pub(super) fn blocker_problem(blocker: &proto::Blocker, who: &NameList) -> Problem {
    let summary = format!("clients would get no answer from {who}");
    Problem::new(ProblemKind::CannotAnswer, summary).because(&blocker.reason).with_remedy(&blocker.remedy)
}

/// Reports an HAProxy that passes its health checks, but is too busy to accept clients or has all its proxies down.
fn limited_haproxy(m: &ObservedMember<'_>, who: &NameList) -> Option<Problem> {
    if !m.may_serve() {
        None
    } else if m.requests.serves_nobody {
        Some(cannot_serve(m, who))
    } else if let Some(limit) = &m.haproxy.reached_limit {
        let problem =
            Problem::new(ProblemKind::HaproxyBusy, format!("HAProxy on {who} is busy, so new clients wait"));
        let problem = problem.because(limit).with_remedy("raise the limit in haproxy.cfg");
        Some(problem.with_remark(
            "vipd moves no client for that, because the same clients could fill the next HAProxy",
        ))
    } else {
        None
    }
}

fn cannot_serve(m: &ObservedMember<'_>, who: &NameList) -> Problem {
    Problem::new(ProblemKind::HaproxyCannotServe, format!("HAProxy on {who} runs, but cannot serve"))
        .because(m.haproxy.why_down.as_deref().unwrap_or_default())
        .with_remedy("check the application, or enable the frontends")
        .with_remark("if that state is intended, set health.haproxy_serving = false")
}
