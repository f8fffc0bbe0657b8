//! Describes an outage, which `status` lists before all other problems. The message includes the cause and the reason
//! why the VIP is not moving. The remedy is the step that ends the outage soonest.

use super::View;
use super::clients::{JudgedRoute, Target};
use super::declared::proxies_down;
use super::hindrances::{self, Hindrance};
use super::ports::closed_port;
use super::problems::{cannot_serve, not_healthy};
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::rescue;
use vipd_api::routes::{CREATE_BY_SCRIPT, in_words, key};
use vipd_api::words::RouteState;
use vipd_config::OnQuorumLoss;
use vipd_engine::decide::Verdict;
use vipd_model::Name;
use vipd_model::route::Explanation;

const NO_ALTERNATIVE: &str = "no other member can serve, so a move would not help";

impl View<'_> {
    /// Returns the error from this member's failed attempt to change `route`. Returns `None` if this member is not the
    /// owner, or if the route is in sync.
    pub(super) fn swap_error(&self, vip: &proto::VipRoutes, route: &proto::Route) -> Option<&Explanation> {
        self.engine.route_error(&key(vip, route)?).filter(|_| self.engine.is_owner() && !route.in_sync)
    }

    /// Returns a problem if the clients of any route are not served, or might not be. `may_be_outdated` is true if the
    /// local member may have missed a move.
    pub(super) fn outage(
        &self,
        members: &[proto::Member],
        routes: &[JudgedRoute<'_>],
        may_be_outdated: bool,
    ) -> Option<Problem> {
        let failing = routes.iter().filter(|route| route.is_failure()).count();
        let is_suspected = routes.iter().any(|route| route.is_suspect);
        let (kind, result) = match (failing, routes.len()) {
            (0, _) if is_suspected => (Kind::MaybeNotServed, "clients are probably not served".to_owned()),
            // The missing quorum matters more than a faint doubt.
            (0, _) if !self.has_quorum() => return None,
            (0, _) => (Kind::MaybeNotServed, "clients may get no answer".to_owned()),
            _ if may_be_outdated => {
                let me = &self.config.member;
                (Kind::MaybeNotServed, format!("clients get no answer, unless {me} has missed a move"))
            }
            (_, all) if failing == all => (Kind::NotServed, "nobody serves the VIP".to_owned()),
            (_, all) => (Kind::NotServed, format!("nobody serves the VIP on {failing} of {all} routes")),
        };
        let is_worst = |route: &&JudgedRoute<'_>| {
            if failing > 0 { route.is_failure() } else { route.is_suspect == is_suspected }
        };
        let worst = routes.iter().filter(is_worst);
        let ends: Vec<_> = worst.filter_map(|route| Some((route, self.end_of(kind, route)?))).collect();
        let (first, end) = ends.first()?;
        let alike = || ends.iter().filter(|(_, other)| other.summary == end.summary).map(|(route, _)| route);
        let tables = || alike().filter(|r| r.vip.address == first.vip.address).map(|r| &r.route.route_table);
        let subject = if routes.len() > 1 && alike().count() == routes.len() {
            "every route".to_owned()
        } else {
            in_words(first.vip, &Names::of(tables()))
        };
        let summary = format!("{result}: {subject} {}", end.summary);
        Some(self.with_obstacle(Problem { summary, ..end.clone() }.of_resources(tables()), members, first))
    }

    /// Describes what is wrong with a route's target. The summary is a predicate, whose subject is the route.
    fn end_of(&self, kind: Kind, judged: &JudgedRoute<'_>) -> Option<Problem> {
        let nameless = Names::default();
        let route = |predicate: &str| Problem::new(kind, predicate);
        Some(match judged.target {
            Target::Member(member, verdict) | Target::Presumed(member, verdict) => {
                self.end_at_member(kind, judged, member, verdict)?
            }
            Target::Hindered(member, Hindrance::Blocker(blocker)) => {
                points_to(kind, member, "which does not answer them")
                    .like(hindrances::problem(blocker, &nameless))
            }
            Target::Hindered(member, Hindrance::RequiredBackend) => {
                points_to(kind, member, "where a required backend is down")
                    .like(proxies_down(member, &nameless)?)
            }
            Target::Nothing if judged.route.state() == RouteState::Missing => route("points to nothing"),
            Target::Nothing => route(&format!("points to nothing ({})", judged.route.state)),
            Target::Foreign => {
                let target = judged.route.target.as_deref().unwrap_or("a target");
                let foreign = route(&format!("points to {target}, which is no member"));
                foreign.with_remedy("ask again in a few seconds, because vipd is correcting the route")
            }
            Target::Contended => route("keeps being changed"),
            Target::Unknown => return None,
        })
    }

    fn end_at_member(
        &self,
        kind: Kind,
        judged: &JudgedRoute<'_>,
        m: &proto::Member,
        verdict: Verdict,
    ) -> Option<Problem> {
        let at = |state: &str| points_to(kind, m, state);
        let nameless = Names::default();
        Some(match verdict {
            Verdict::Served | Verdict::Unknown => return None,
            Verdict::Unhealthy => at("which is unhealthy").like(not_healthy(m, &nameless)),
            Verdict::NoSocket => at("where HAProxy may not be running").like(not_healthy(m, &nameless)),
            Verdict::PortClosed => at("which does not accept clients").like(closed_port(m, &nameless)?),
            Verdict::PortInDoubt => at("which may not accept clients").like(closed_port(m, &nameless)?),
            Verdict::ProxiesDown => {
                at("where HAProxy has no open frontend or no server").like(cannot_serve(m, &nameless))
            }
            // Do not advise adding the address by hand, because vipd would remove it again.
            Verdict::NoAddress
                if !self.has_quorum() && self.config.policy.on_quorum_loss == OnQuorumLoss::Release =>
            {
                at("which lacks the address (policy.on_quorum_loss is release)")
                    .with_remedy(rescue::keep_the_address(self.config.is_set_up_by_init))
            }
            Verdict::NoAddress => at("which lacks the address").with_remedy(format!(
                "run there: ip address add {} dev {}",
                judged.vip.address,
                self.vip_interface_of(m)
            )),
            // The port of a frozen HAProxy answers too, and only an operator can tell the difference.
            Verdict::Silent if self.keeps_table_while_silent(m, judged.route) => at("which is silent")
                .with_remedy(format!("if its clients fail: vipctl drain {}", m.name))
                .with_remark("its service port still answers"),
            Verdict::Silent => at("which is silent"),
            Verdict::Ineligible => {
                at("which is not allowed to become the owner").because_of(&m.explain_ineligibility())
            }
        })
    }

    /// Returns true if a zone's `route` is still assigned to the silent `member`, whose service port answers.
    fn keeps_table_while_silent(&self, member: &proto::Member, route: &proto::Route) -> bool {
        let states = self.engine.members();
        let answers = states.named(&member.name).is_some_and(|state| states.answers_probes(state.name()));
        answers && !member.drained && route.zone.is_some() && route.member.as_ref() == Some(&member.name)
    }

    /// The interface on which `member` configures the VIP. Falls back to the local one if the reported name is unsafe
    /// in a shell command, or if the member has not reported.
    fn vip_interface_of(&self, member: &proto::Member) -> String {
        let name = &member.vip_interface;
        let is_plain =
            !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if is_plain { name.clone() } else { self.config.vip.interface.clone() }
    }

    /// Adds to `outage` the reason why the route is not moving to another member. Where possible, the remedy explains
    /// how to unblock the move, instead of how to repair the route's current target.
    fn with_obstacle(
        &self,
        mut outage: Problem,
        members: &[proto::Member],
        judged: &JudgedRoute<'_>,
    ) -> Problem {
        if !self.has_quorum() {
            return self.without_majority(outage, members, judged);
        }
        if self.is_contended(judged.vip, judged.route) {
            return Problem { remarks: Vec::new(), ..outage }
                .with_remedy("stop the program that keeps changing the route");
        }
        if let Target::Hindered(member, _) = judged.target {
            return match self.step_off(member, members, judged) {
                Some(step) => outage.first(&step),
                None => outage.with_remark(NO_ALTERNATIVE),
            };
        }
        // Suggest a move only if it can help. Changing the owner does not create a missing route, nor does it move a
        // table that is routed by zone.
        let follows_owner = judged.route.zone.is_none() || self.engine.ledger().paused.is_some();
        let can_move = follows_owner && !matches!(judged.target, Target::Nothing | Target::Foreign);
        let alternative = self.alternative(members, judged).filter(|_| can_move);
        let owner = self.engine.ledger().owner().map(Name::as_str);
        let leads_to_owner = outage.members.iter().any(|name| Some(name.as_str()) == owner);
        let Some((action, error)) = self.ec2_error(judged) else {
            let step = match alternative {
                Some(Alternative::Held(step) | Alternative::Free(step)) => step,
                None if can_move && leads_to_owner => return outage.with_remark(NO_ALTERNATIVE),
                None => return outage,
            };
            // If the target merely lacks the VIP address, keep the `ip address add` advice too. That fix is as quick as
            // a move.
            return if matches!(judged.target, Target::Member(_, Verdict::NoAddress)) {
                outage.then(&step)
            } else {
                Problem { remarks: Vec::new(), ..outage }.with_remedy(step)
            };
        };
        if !self.awaits_new_route(judged) {
            outage.summary.push_str(&format!("; {} cannot {action}", self.config.member));
        }
        let outage = self.with_manual_change(outage.because_of(error), members, judged);
        // With zonal routing, a member can make the calls without serving any client.
        let is_zonal = self.engine.ledger().assignment.is_zonal;
        match (alternative, self.engine.members().drained_caller().filter(|_| is_zonal)) {
            (Some(Alternative::Held(step)), _) => outage.then(&step),
            (_, Some(name)) => outage
                .then(&format!("{name} reaches EC2, but an operator has drained it: vipctl undrain {name}")),
            // The operator need not move the VIP, because another member gets a turn within seconds.
            (Some(Alternative::Free(_)) | None, None) => outage,
        }
    }

    /// Without a majority only an operator can change a route. Advises that first, if a member is left that could serve.
    fn without_majority(
        &self,
        outage: Problem,
        members: &[proto::Member],
        judged: &JudgedRoute<'_>,
    ) -> Problem {
        if matches!(judged.target, Target::Member(_, Verdict::NoAddress)) {
            return outage;
        }
        let is_survivor = |m: &&proto::Member| {
            self.reports(&m.name) && rescue::can_serve(m) && !outage.members.contains(&m.name)
        };
        let survivors = members.iter().filter(is_survivor);
        let survivor =
            survivors.min_by_key(|m| (!self.could_serve(m, judged), m.name != self.config.member.as_str()));
        let Some(step) = survivor.map(|survivor| rescue::without_majority(&survivor.name)) else {
            return outage
                .then("start one of the lost hosts, or repair a running one and run vipctl rescue there");
        };
        // The fault may be on our side, and the others may serve the clients beyond a partition.
        let condition = if outage.kind() == Kind::NotServed { "" } else { "if clients get no answer, " };
        outage.first(&format!("{condition}{step}"))
    }

    /// Advises first to make the change by hand that the owner cannot make.
    fn with_manual_change(
        &self,
        outage: Problem,
        members: &[proto::Member],
        judged: &JudgedRoute<'_>,
    ) -> Problem {
        if self.awaits_new_route(judged) {
            // The error already has the command that creates the route.
            return if self.config.is_set_up_by_init { outage.first(CREATE_BY_SCRIPT) } else { outage };
        }
        let server = members.iter().find(|m| Some(&m.name) == judged.route.member.as_ref());
        if server.is_some_and(|m| m.reachable && rescue::can_serve(m)) {
            return outage.first(rescue::WITH_MAJORITY);
        }
        outage
    }

    /// Returns the step that moves the clients off `hindered`, if another member could serve them. The engine does not know
    /// which members are hindered, so the step names the target where that matters.
    fn step_off(
        &self,
        hindered: &proto::Member,
        members: &[proto::Member],
        judged: &JudgedRoute<'_>,
    ) -> Option<String> {
        let others = || members.iter().filter(|m| m.name != hindered.name);
        let target = others().filter(|m| self.could_serve(m, judged)).min_by_key(|m| m.drained)?;
        let ledger = self.engine.ledger();
        let force = if ledger.paused.is_some() { " --force" } else { "" };
        let is_another_hindered = others().any(|m| hindrances::hindrance(m, judged.vip).is_some());
        Some(if target.drained {
            format!("{0} could serve, but an operator has drained it: vipctl undrain {0}", target.name)
        } else if is_another_hindered && !ledger.assignment.is_zonal {
            format!("vipctl transfer-leader --to {}{force}", target.name)
        } else {
            format!("vipctl drain {}{force}", hindered.name)
        })
    }

    /// Returns true if the route is missing, and only an operator may create it.
    fn awaits_new_route(&self, judged: &JudgedRoute<'_>) -> bool {
        let is_missing = judged.route.state() == RouteState::Missing && judged.vip.allocation.is_none();
        is_missing && !self.config.aws.create_missing
    }

    /// Returns true if `member` would serve every client of the route. Ignores a drain.
    fn could_serve(&self, member: &proto::Member, judged: &JudgedRoute<'_>) -> bool {
        let states = self.engine.members();
        states.named(&member.name).is_some_and(|state| states.could_serve(state))
            && hindrances::hindrance(member, judged.vip).is_none()
    }

    /// If an EC2 error is blocking the owner, returns the failed action ("change the route" or "read the routes") and
    /// the error.
    fn ec2_error(&self, judged: &JudgedRoute<'_>) -> Option<(&'static str, &Explanation)> {
        let swap = self.swap_error(judged.vip, judged.route).map(|error| ("change the route", error));
        let read = self.engine.read_error().filter(|_| self.engine.is_owner() && !judged.route.in_sync);
        swap.or(read.map(|error| ("read the routes", error)))
    }

    /// Finds a member that could take over from the owner, and returns advice on how to move the VIP to it.
    fn alternative(&self, members: &[proto::Member], judged: &JudgedRoute<'_>) -> Option<Alternative> {
        let ledger = self.engine.ledger();
        let is_owner = |m: &proto::Member| ledger.owner().is_some_and(|owner| owner.as_str() == m.name);
        let others = || members.iter().filter(|m| !is_owner(m) && self.could_serve(m, judged));
        // The leader sets `unfit` for each member that it would refuse as the target of a transfer.
        let is_target = |m: &&proto::Member| !m.drained && m.unfit.as_deref().is_none_or(str::is_empty);
        if let Some(proto::Member { name, .. }) = others().find(is_target) {
            return Some(if ledger.paused.is_some() {
                Alternative::Held(format!("{name} could serve, but the cluster is paused: vipctl resume"))
            } else {
                Alternative::Free(format!(
                    "if the VIP does not move within seconds: vipctl transfer-leader --to {name}"
                ))
            });
        }
        let name = &others().find(|m| m.drained)?.name;
        Some(Alternative::Held(format!(
            "{name} could serve, but an operator has drained it: vipctl undrain {name}"
        )))
    }
}

fn points_to(kind: Kind, member: &proto::Member, state: &str) -> Problem {
    Problem::new(kind, format!("points to {}, {state}", member.name)).of_members([&member.name])
}

/// Advice to the operator on how to move the VIP to another member.
enum Alternative {
    /// A member could serve, but an operator's order (a pause or a drain) prevents the move.
    Held(String),
    Free(String),
}
