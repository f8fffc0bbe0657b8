//! Describes an outage, which `status` lists before all other problems. The message includes the cause and the reason
//! why the VIP is not moving. The remedy begins with the step that ends the outage soonest.

use super::View;
use super::clients::{JudgedRoute, Target};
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
        let summary = format!("{result}: {subject} leads to {}", end.summary);
        Some(self.with_obstacle(Problem { summary, ..end.clone() }.of_resources(tables()), members, first))
    }

    /// Describes what is wrong with a route's target. The summary is a fragment that the caller puts after "leads to".
    fn end_of(&self, kind: Kind, judged: &JudgedRoute<'_>) -> Option<Problem> {
        let (m, verdict) = match judged.target {
            Target::Member(member, verdict) | Target::Presumed(member, verdict) => (member, verdict),
            Target::Nothing => return Some(Problem::new(kind, format!("nothing ({})", judged.route.state))),
            Target::Unknown => return None,
        };
        let at = |state: &str| Problem::new(kind, format!("{}, {state}", m.name)).of_members([&m.name]);
        let like = |end: Problem, own: Problem| Problem { reason: own.reason, remedy: own.remedy, ..end };
        let nameless = Names::default();
        Some(match verdict {
            Verdict::Served | Verdict::Unknown => return None,
            Verdict::Unhealthy => like(at("which is unhealthy"), not_healthy(m, &nameless)),
            Verdict::NoSocket => like(at("where HAProxy may not be running"), not_healthy(m, &nameless)),
            Verdict::PortClosed => like(at("which does not accept clients"), closed_port(m, &nameless)?),
            Verdict::PortInDoubt => like(at("which may not accept clients"), closed_port(m, &nameless)?),
            Verdict::ProxiesDown => {
                like(at("where HAProxy has no open frontend or no server"), cannot_serve(m, &nameless))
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
                .with_remedy(format!(
                    "its service port still answers; if its clients fail: vipctl drain {}",
                    m.name
                )),
            Verdict::Silent => at("which is silent"),
            Verdict::Ineligible => at("which may not own").because(&m.not_eligible),
        })
    }

    /// Returns true if a zone's `route` is still assigned to the silent `member`, whose service port answers.
    fn keeps_table_while_silent(&self, member: &proto::Member, route: &proto::Route) -> bool {
        let states = self.engine.members();
        let answers = states.named(&member.name).is_some_and(|state| states.answers_probes(state.name()));
        answers && !member.drained && route.zone.is_some() && route.member.as_ref() == Some(&member.name)
    }

    /// The interface on which `member` configures the VIP. Falls back to the local one if the reported name is unsafe
    /// in a shell command, or if it is missing, as it is before version 0.4.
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
        // Suggest a move only if it can help. Changing the owner does not create a missing route, nor does it move a
        // table that is routed by zone.
        let follows_owner = judged.route.zone.is_none() || self.engine.ledger().paused.is_some();
        let can_move = follows_owner && !matches!(judged.target, Target::Nothing);
        let alternative = self.alternative(members).filter(|_| can_move);
        let owner = self.engine.ledger().owner().map(Name::as_str);
        let leads_to_owner = outage.members.iter().any(|name| Some(name.as_str()) == owner);
        let Some((action, error)) = self.ec2_error(judged) else {
            let step = match alternative {
                Some(Alternative::Held(step) | Alternative::Free(step)) => step,
                None if can_move && leads_to_owner => return outage.then("no other member can serve"),
                None => return outage,
            };
            // If the target merely lacks the VIP address, keep the `ip address add` advice too. That fix is as quick as
            // a move.
            return if matches!(judged.target, Target::Member(_, Verdict::NoAddress)) {
                outage.then(&step)
            } else {
                outage.with_remedy(step)
            };
        };
        outage.summary.push_str(&format!("; {} cannot {action}", self.config.member));
        let outage = self.with_manual_change(outage.because_of_ec2(error), members, judged);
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
        let states = self.engine.members();
        let is_sound =
            |m: &proto::Member| states.named(&m.name).is_some_and(|state| states.could_serve(state));
        let survivors = members.iter().filter(is_survivor);
        let survivor = survivors.min_by_key(|m| (!is_sound(m), m.name != self.config.member.as_str()));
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
        let is_missing = judged.route.state() == RouteState::Missing && judged.vip.allocation.is_none();
        if is_missing && !self.config.aws.create_missing {
            // The error already has the command that creates the route.
            return if self.config.is_set_up_by_init { outage.first(CREATE_BY_SCRIPT) } else { outage };
        }
        let server = members.iter().find(|m| Some(&m.name) == judged.route.member.as_ref());
        if server.is_some_and(|m| m.reachable && rescue::can_serve(m)) {
            return outage.first(rescue::WITH_MAJORITY);
        }
        outage
    }

    /// If an EC2 error is blocking the owner, returns the failed action ("change the route" or "read the routes") and
    /// the error.
    fn ec2_error(&self, judged: &JudgedRoute<'_>) -> Option<(&'static str, &Explanation)> {
        let swap = self.swap_error(judged.vip, judged.route).map(|error| ("change the route", error));
        let read = self.engine.read_error().filter(|_| self.engine.is_owner() && !judged.route.in_sync);
        swap.or(read.map(|error| ("read the routes", error)))
    }

    /// Finds a member that could take over from the owner, and returns advice on how to move the VIP to it.
    fn alternative(&self, members: &[proto::Member]) -> Option<Alternative> {
        let ledger = self.engine.ledger();
        let is_owner = |m: &proto::Member| ledger.owner().is_some_and(|owner| owner.as_str() == m.name);
        let states = self.engine.members();
        let could_serve =
            |m: &&proto::Member| states.named(&m.name).is_some_and(|state| states.could_serve(state));
        let others = || members.iter().filter(could_serve).filter(|m| !is_owner(m));
        // The leader sets `unfit` for each member that it would refuse as the target of a transfer.
        let is_target = |m: &&proto::Member| !m.drained && m.unfit.as_deref().is_none_or(str::is_empty);
        if let Some(proto::Member { name, .. }) = others().find(is_target) {
            return Some(if ledger.paused.is_some() {
                Alternative::Held(format!("{name} could serve, but the group is paused: vipctl resume"))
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

/// Advice to the operator on how to move the VIP to another member.
enum Alternative {
    /// A member could serve, but an operator's order (a pause or a drain) prevents the move.
    Held(String),
    Free(String),
}
