//! Describes an outage, which `status` lists before all other problems. The message includes the cause and the reason
//! why the VIP is not moving. The remedy is the step that ends the outage soonest.

use super::StatusInputs;
use super::advice::{MoveTargetCandidates, NO_ALTERNATIVE, command_line, release_step, trial_advice};
use super::clients::{JudgedRoute, JudgedRouteTarget};
use super::members::ObservedMember;
use super::ports::closed_port;
use super::problems::{WAIT_FOR_EC2, not_healthy};
use vipd_api::problem::{NameList, ProblemKind};
use vipd_api::proto::{self, Problem};
use vipd_api::rescue;
use vipd_api::routes::{CREATE_BY_SCRIPT, in_words, key};
use vipd_api::verdict::Verdict;
use vipd_api::words::RouteState;
use vipd_config::QuorumLossPolicy;
use vipd_engine::decide::{ClientServingStatus, ForceRequirement, MoveAdvice};
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{Name, RouteResource};

impl StatusInputs<'_> {
    /// Returns the error from this member's failed attempt to change `route`. Returns `None` if this member is not the
    /// owner, or if the route is in sync.
    pub(super) fn swap_error(
        &self,
        vip: &proto::VipRoutes,
        route: &proto::Route,
    ) -> Option<&CloudErrorExplanation> {
        if !self.engine.is_owner() || route.in_sync {
            return None;
        }
        self.engine.route_error(&key(vip, route)?)
    }

    /// Returns a problem if the clients of any route are not served, or might not be. `may_be_outdated` is true if the
    /// local member may have missed a move. `problems` are those of the members.
    pub(super) fn outage(
        &self,
        members: &[ObservedMember<'_>],
        routes: &[JudgedRoute<'_>],
        problems: &[Problem],
        may_be_outdated: bool,
    ) -> Option<Problem> {
        let failing = routes.iter().filter(|route| route.verdict == Verdict::NotServed).count();
        let verdict = routes.iter().map(|route| route.verdict).max()?;
        let (kind, result) = match (failing, routes.len()) {
            (0, _) if verdict == Verdict::ProbablyNotServed => {
                (ProblemKind::MaybeNotServed, "clients are probably not served".to_owned())
            }
            (0, _) if verdict == Verdict::PartlyServed && !may_be_outdated => {
                (ProblemKind::NotServed, "some requests fail".to_owned())
            }
            // The missing quorum matters more than a faint doubt.
            (0, _) if !self.has_quorum() => return None,
            (0, _) => (ProblemKind::MaybeNotServed, "clients may get no answer".to_owned()),
            _ if may_be_outdated => {
                let me = &self.config.member;
                (ProblemKind::MaybeNotServed, format!("clients get no answer, unless {me} has missed a move"))
            }
            (_, all) if failing == all => (ProblemKind::NotServed, "nobody serves the VIP".to_owned()),
            (_, all) => {
                (ProblemKind::NotServed, format!("nobody serves the VIP on {failing} of {all} routes"))
            }
        };
        let worst = routes.iter().filter(|route| route.verdict == verdict);
        let ends: Vec<_> =
            worst.filter_map(|route| Some((route, self.target_problem(kind, route)?))).collect();
        let (first, end) = ends.first()?;
        let alike: Vec<_> =
            ends.iter().filter(|(_, other)| other.summary == end.summary).map(|(route, _)| route).collect();
        let tables: Vec<&String> = alike
            .iter()
            .filter(|r| r.vip.address == first.vip.address)
            .map(|r| &r.route.route_table)
            .collect();
        let subject = if routes.len() > 1 && alike.len() == routes.len() {
            "every route".to_owned()
        } else {
            let named = in_words(first.vip, &NameList::of(&tables));
            match alike.iter().find(|r| r.vip.allocation.is_some() && r.vip.address != first.vip.address) {
                Some(other) => format!("{named}, like {},", in_words(other.vip, &NameList::default())),
                None => named,
            }
        };
        let summary = format!("{result}: {subject} {}", end.summary);
        let outage = Problem { summary, ..end.clone() }.of_resources(tables);
        Some(self.with_obstacle(outage, members, &self.alternative_members(members, problems, first), first))
    }

    /// Describes what is wrong with a route's target. The summary is a predicate, whose subject is the route.
    fn target_problem(&self, kind: ProblemKind, judged: &JudgedRoute<'_>) -> Option<Problem> {
        let route = |predicate: &str| Problem::new(kind, predicate);
        Some(match &judged.target {
            JudgedRouteTarget::Member(member, reception)
            | JudgedRouteTarget::PresumedMember(member, reception) => {
                self.member_target_problem(kind, judged, member, *reception)?
            }
            JudgedRouteTarget::ImpairedMember(member, harm) => {
                points_to(kind, member, &harm.clause).like(harm.problem.clone())
            }
            JudgedRouteTarget::Nothing if judged.route.state() == RouteState::Missing => {
                route("points to nothing")
            }
            JudgedRouteTarget::Nothing => route(&format!("points to nothing ({})", judged.route.state)),
            JudgedRouteTarget::Foreign => {
                let target = judged.route.target.as_deref().unwrap_or("a target");
                let foreign = route(&format!("points to {target}, which is no member"));
                foreign.with_remedy("ask again in a few seconds, because vipd is correcting the route")
            }
            JudgedRouteTarget::Contended => route("keeps being changed"),
            JudgedRouteTarget::Unknown => return None,
        })
    }

    fn member_target_problem(
        &self,
        kind: ProblemKind,
        judged: &JudgedRoute<'_>,
        m: &ObservedMember<'_>,
        reception: ClientServingStatus,
    ) -> Option<Problem> {
        let at = |state: &str| points_to(kind, m, state);
        let nameless = NameList::default();
        Some(match reception {
            ClientServingStatus::Served | ClientServingStatus::Unknown => return None,
            ClientServingStatus::Unhealthy => at("which is unhealthy").like(not_healthy(m, &nameless)),
            ClientServingStatus::NoSocket if m.peer.has_socket_moved => {
                at("where HAProxy's socket is gone").like(not_healthy(m, &nameless))
            }
            ClientServingStatus::NoSocket => {
                at("where HAProxy may not be running").like(not_healthy(m, &nameless))
            }
            ClientServingStatus::PortClosed => {
                at("which does not accept clients").like(closed_port(m, &nameless)?)
            }
            ClientServingStatus::PortInDoubt => {
                at("which may not accept clients").like(closed_port(m, &nameless)?)
            }
            // Do not advise adding the address by hand, because vipd would remove it again.
            ClientServingStatus::NoAddress
                if !self.has_quorum() && self.config.policy.on_quorum_loss == QuorumLossPolicy::Release =>
            {
                at("which lacks the address (policy.on_quorum_loss is release)")
                    .with_remedy(rescue::keep_the_address(self.config.is_set_up_by_init))
            }
            ClientServingStatus::NoAddress => at("which lacks the address").with_remedy(format!(
                "run there: ip address add {} dev {}{}",
                judged.vip.address,
                m.vip_interface().unwrap_or(&self.config.vip.interface),
                if judged.vip.address.contains(':') { " nodad preferred_lft 0" } else { "" }
            )),
            ClientServingStatus::Silent if self.keeps_table_while_silent(m, judged.route) => {
                at("which is silent").with_remark("its service port still answers")
            }
            ClientServingStatus::Silent => at("which is silent"),
            ClientServingStatus::Ineligible => {
                at("which is not allowed to become the owner").because_of(&m.ineligibility())
            }
        })
    }

    /// Returns true if a zone's `route` is still assigned to the silent `member`, whose service port answers.
    fn keeps_table_while_silent(&self, member: &ObservedMember<'_>, route: &proto::Route) -> bool {
        let states = self.engine.members();
        let answers = states.named(&member.name).is_some_and(|state| states.answers_probes(state.name()));
        answers && !member.is_drained && route.zone.is_some() && route.member.as_ref() == Some(&member.name)
    }

    /// Adds to `outage` the reason why the route is not moving to another member. Where possible, the remedy explains
    /// how to unblock the move, instead of how to repair the route's current target.
    fn with_obstacle(
        &self,
        mut outage: Problem,
        members: &[ObservedMember<'_>],
        refuges: &MoveTargetCandidates,
        judged: &JudgedRoute<'_>,
    ) -> Problem {
        // The same clients would fill the next HAProxy.
        if matches!(&judged.target, JudgedRouteTarget::ImpairedMember(_, harm) if harm.problem.kind() == ProblemKind::HaproxyBusy)
        {
            return outage;
        }
        if !self.has_quorum() {
            return self.with_rescue_advice(outage, members, &refuges.certain, judged);
        }
        if self.is_contended(judged.vip, judged.route) {
            return Problem { remarks: Vec::new(), ..outage }
                .with_remedy("stop the program that keeps changing the route");
        }
        // A move does not create a missing route.
        let hold = match judged.target {
            JudgedRouteTarget::Nothing | JudgedRouteTarget::Foreign => None,
            _ => key(judged.vip, judged.route).and_then(|key| self.engine.move_blocker(&key.resource())),
        };
        let release = hold.as_ref().and_then(release_step);
        let Some((action, error)) = self.ec2_error(judged) else {
            return match (release, &judged.target) {
                // Adding the address is as quick as a move.
                (Some(step), JudgedRouteTarget::Member(_, ClientServingStatus::NoAddress)) => {
                    outage.then(&step)
                }
                (Some(step), _) => Problem { remarks: Vec::new(), ..outage }.with_remedy(step),
                (
                    None,
                    JudgedRouteTarget::ImpairedMember(member, _)
                    | JudgedRouteTarget::Member(member, ClientServingStatus::PortClosed),
                ) => self.with_outage_remedy(outage, judged, member, refuges),
                // The port of a frozen HAProxy answers too, and only an operator can tell the difference.
                (
                    None,
                    JudgedRouteTarget::Member(member, ClientServingStatus::Silent)
                    | JudgedRouteTarget::PresumedMember(member, ClientServingStatus::Silent),
                ) if self.keeps_table_while_silent(member, judged.route) => {
                    match self.outage_remedy(judged, member, &refuges.certain) {
                        Some(MoveAdvice::Command(advice)) => {
                            outage.first(&format!("if its clients fail: {}", command_line(&advice, "")))
                        }
                        _ => self.with_outage_remedy(outage, judged, member, refuges),
                    }
                }
                (None, _) if hold.is_some() && refuges.is_empty() => outage.with_remark(NO_ALTERNATIVE),
                (None, _) => outage,
            };
        };
        if !self.awaits_new_route(judged) {
            outage.summary.push_str(&format!("; {} cannot {action}", self.config.member));
        }
        if error.is_failure_of_ec2() {
            return outage.because_of(error).then(WAIT_FOR_EC2);
        }
        let outage = self.with_manual_change(outage.because_of(error), members, judged, error);
        // With zonal routing, a member can make the calls without serving any client.
        let is_zonal = self.engine.ledger().assignment.is_zonal;
        match (release, self.engine.members().drained_ec2_caller()) {
            (Some(step), _) => outage.then(&step),
            (None, Some(name)) if is_zonal => {
                let resume = if self.engine.ledger().paused.is_some() { " && vipctl resume" } else { "" };
                outage.then(&format!(
                    "{name} reaches EC2, but an operator has drained it: vipctl undrain {name}{resume}"
                ))
            }
            // The operator need not move the VIP, because another member gets a turn within seconds.
            (None, _) => outage,
        }
    }

    /// Adds the engine's advice for clients that it sees no motive to move.
    fn with_outage_remedy(
        &self,
        outage: Problem,
        judged: &JudgedRoute<'_>,
        assignee: &ObservedMember<'_>,
        refuges: &MoveTargetCandidates,
    ) -> Problem {
        let is_trial = refuges.certain.is_empty();
        let targets = if is_trial { &refuges.possible } else { &refuges.certain };
        let is_backend = matches!(&judged.target, JudgedRouteTarget::ImpairedMember(_, harm) if harm.problem.kind() == ProblemKind::ProxiesDown);
        match self.outage_remedy(judged, assignee, targets) {
            Some(MoveAdvice::Command(advice)) => {
                // vipd moves clients by itself for a required backend. Any other one may matter less than what the move costs.
                let comes_last = is_backend && matches!(advice.force, ForceRequirement::AcceptsLoss(_));
                let add = if comes_last { Problem::then } else { Problem::first };
                if !is_trial {
                    return add(outage, &command_line(&advice, ""));
                }
                let [step, doubt] = trial_advice(&advice, self.has_elastic_ip(assignee));
                add(outage, &step).with_remark(doubt)
            }
            Some(MoveAdvice::Refused { target, why }) => {
                let could = if is_trial { "might" } else { "could" };
                outage.with_remark(format!(
                    "{target} {could} serve, but no command moves the clients there now: {why}"
                ))
            }
            Some(MoveAdvice::NoTarget) => outage.with_remark(NO_ALTERNATIVE),
            None => outage,
        }
    }

    fn has_elastic_ip(&self, member: &ObservedMember<'_>) -> bool {
        let mut assignees = self.engine.ledger().assignment.assignees.iter();
        assignees.any(|(resource, assignee)| {
            matches!(resource, RouteResource::ElasticIp(_)) && assignee.as_str() == member.name
        })
    }

    /// Without a majority only an operator can change a route. Advises that first, if a member is left that could serve.
    fn with_rescue_advice(
        &self,
        outage: Problem,
        members: &[ObservedMember<'_>],
        alternatives: &[Name],
        judged: &JudgedRoute<'_>,
    ) -> Problem {
        let is_best_place = judged.verdict == Verdict::PartlyServed && alternatives.is_empty();
        if is_best_place
            || matches!(judged.target, JudgedRouteTarget::Member(_, ClientServingStatus::NoAddress))
        {
            return outage;
        }
        if self.engine.read_error().is_some_and(CloudErrorExplanation::is_failure_of_ec2) {
            return outage.then("start one of the lost hosts; no route can change while EC2 itself fails");
        }
        let survivors = members.iter().filter(|m| self.is_survivor(m, &outage));
        let survivor = survivors.min_by_key(|m| {
            (!alternatives.iter().any(|name| name.as_str() == m.name), m.name != self.config.member.as_str())
        });
        let Some(step) = survivor.map(|survivor| rescue::without_majority(&survivor.name)) else {
            return outage
                .then("start one of the lost hosts, or repair a running one and run vipctl rescue there");
        };
        // The fault may be on our side, and the others may serve the clients beyond a partition.
        let condition =
            if outage.kind() == ProblemKind::NotServed { "" } else { "if clients get no answer, " };
        let outage = outage.first(&format!("{condition}{step}"));
        match self.engine.read_error().filter(|error| error.is_throttling()) {
            Some(error) => outage.first(&format!("EC2 throttles the account: {}", error.remedy)),
            None => outage,
        }
    }

    fn is_survivor(&self, m: &ObservedMember<'_>, outage: &Problem) -> bool {
        self.is_reporting(&m.name)
            && rescue::can_serve(&self.member_entry(m))
            && !outage.members.contains(&m.name)
    }

    /// Advises first to make the change by hand that the owner cannot make, unless EC2 would throttle that call too.
    fn with_manual_change(
        &self,
        outage: Problem,
        members: &[ObservedMember<'_>],
        judged: &JudgedRoute<'_>,
        error: &CloudErrorExplanation,
    ) -> Problem {
        if self.awaits_new_route(judged) {
            // The error already has the command that creates the route.
            return if self.config.is_set_up_by_init { outage.first(CREATE_BY_SCRIPT) } else { outage };
        }
        let assignee = members.iter().find(|m| Some(&m.name) == judged.route.member.as_ref());
        if !assignee.is_some_and(|m| m.is_reachable && rescue::can_serve(&self.member_entry(m))) {
            outage
        } else if error.is_throttling() {
            outage.then(rescue::WHILE_THROTTLED)
        } else {
            outage.first(rescue::WITH_MAJORITY)
        }
    }

    /// Returns true if the route is missing, and only an operator may create it.
    fn awaits_new_route(&self, judged: &JudgedRoute<'_>) -> bool {
        let is_missing = judged.route.state() == RouteState::Missing && judged.vip.allocation.is_none();
        is_missing && !self.config.aws.create_missing
    }

    /// If an EC2 error is blocking the owner, returns the failed action ("change the route" or "read the routes") and
    /// the error.
    fn ec2_error(&self, judged: &JudgedRoute<'_>) -> Option<(&'static str, &CloudErrorExplanation)> {
        if !self.engine.is_owner() || judged.route.in_sync {
            return None;
        }
        let swap = self.swap_error(judged.vip, judged.route).map(|error| ("change the route", error));
        swap.or(self.engine.read_error().map(|error| ("read the routes", error)))
    }
}

fn points_to(kind: ProblemKind, member: &ObservedMember<'_>, state: &str) -> Problem {
    Problem::new(kind, format!("points to {}, {state}", member.name)).of_members([&member.name])
}
