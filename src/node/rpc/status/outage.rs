//! Detects outages by determining where each route leads. `status` lists an outage before all other problems. The
//! message includes the cause, the reason why the VIP is not moving, and a remedy.

use super::View;
use super::clients::{JudgedRoute, Target};
use super::ports::closed_port;
use super::problems::{cannot_serve, not_healthy};
use vipd_api::problem::{Kind, Names};
use vipd_api::proto::{self, Problem};
use vipd_api::relay::{forwards_to, has_failing_handshakes};
use vipd_api::routes::{in_words, key};
use vipd_api::words::RouteState;
use vipd_config::OnQuorumLoss;
use vipd_engine::decide::{Members, Verdict};
use vipd_model::Name;

impl View<'_> {
    pub(super) fn judge_routes<'a>(
        &self,
        members: &'a [proto::Member],
        vips: &'a [proto::VipRoutes],
    ) -> Vec<JudgedRoute<'a>> {
        let states = self.engine.members();
        let mut judged = Vec::new();
        for vip in vips {
            for route in &vip.routes {
                judged.push(JudgedRoute { vip, route, target: self.target(&states, members, vip, route) });
            }
        }
        judged
    }

    /// Determines where a route leads, using the most recent information. A follower rarely reads the routes, so after
    /// a move it relies on what the owner has written to the ledger.
    fn target<'a>(
        &self,
        states: &Members<'_>,
        members: &'a [proto::Member],
        vip: &proto::VipRoutes,
        route: &proto::Route,
    ) -> Target<'a> {
        let Some(key) = key(vip, route) else { return Target::Unknown };
        // A table that does not exist has no clients. Its id may be mistyped, though, and the intended table unmanaged.
        if !key.is_elastic() && self.engine.observed().is_some_and(|observed| observed.is_absent(&key)) {
            return Target::Unknown;
        }
        let (ledger, resource) = (self.engine.ledger(), key.resource());
        let has_swap_failed = self.swap_error(vip, route).is_some();
        // If reads from EC2 fail or lag, our view may be stale: an out-of-sync route may have been swapped already.
        let may_be_stale = self.engine.may_read_lag(&key) || self.engine.read_error().is_some();
        let may_be_swapped = !route.in_sync && may_be_stale && !has_swap_failed;
        let is_read = self.engine.is_observed_current() && route.state() != RouteState::Unknown;
        let named = |name: Option<&Name>| members.iter().find(|m| Some(&*m.name) == name.map(Name::as_str));
        // The packets of an Elastic IP are never forwarded.
        let forwards_to =
            |member: &'a proto::Member| forwards_to(member).filter(|_| vip.allocation.is_none());
        let former_server = ledger.assignment.unconfirmed.get(&resource).and_then(|former| former.first());
        let is_assigned = ledger.assignment.servers.contains_key(&resource);
        // Check whether the route's previous target is forwarding packets. If it is, clients reach the same server
        // whether or not the swap has succeeded.
        let forwarder =
            named(former_server.or(ledger.last_routed())).filter(|entry| forwards_to(entry).is_some());
        let member = if is_read && may_be_swapped {
            forwarder
        } else if is_read && route.state() != RouteState::Active {
            return Target::Nothing;
        } else if is_read {
            named(route.target.as_deref().and_then(|eni| self.engine.member_behind(&eni.parse().ok()?)))
        } else if former_server.is_some() {
            named(former_server.filter(|_| has_swap_failed)).or(forwarder)
        } else if is_assigned || ledger.is_in_sync() {
            named(ledger.server_of(&resource))
        } else if has_swap_failed {
            let move_before = ledger.moves.iter().rev().nth(1);
            named(move_before.filter(|before| before.in_sync).map(|before| &before.to)).or(forwarder)
        } else {
            forwarder
        };
        let Some((entry, state)) = member.and_then(|m| Some((m, states.named(&m.name)?))) else {
            return Target::Unknown;
        };
        if self.engine.is_route_disputed(&key, state.name()) {
            return Target::Unknown;
        }
        match forwards_to(entry) {
            None => Target::Member(entry, states.verdict(state, key.vip())),
            // A host that is listed as forwarding may in fact be dead. The owner keeps directing a lost host to forward
            // until the tunnel probes show that its kernel is down.
            Some(_) if has_failing_handshakes(entry) || states.has_vanished(state) => Target::Unknown,
            Some(receiver) => match members.iter().find(|m| m.name == receiver).zip(states.named(receiver)) {
                Some((receiver, state)) => Target::Member(receiver, states.verdict(state, key.vip())),
                None => Target::Unknown,
            },
        }
    }

    /// Returns the error from this member's failed attempt to change `route`. Returns `None` if this member is not the
    /// owner, or if the route is in sync.
    fn swap_error(&self, vip: &proto::VipRoutes, route: &proto::Route) -> Option<&str> {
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
        let (kind, result) = match (failing, routes.len()) {
            // No route is known to fail. Without a quorum, do not report a suspected outage, because the local member
            // itself may be cut off.
            (0, _) if !self.has_quorum() => return None,
            (0, _) => (Kind::MaybeNotServed, "clients may get no answer".to_owned()),
            _ if may_be_outdated => {
                let me = &self.config.member;
                (Kind::MaybeNotServed, format!("clients get no answer, unless {me} has missed a move"))
            }
            (_, all) if failing == all => (Kind::NotServed, "nobody serves the VIP".to_owned()),
            (_, all) => (Kind::NotServed, format!("nobody serves the VIP on {failing} of {all} routes")),
        };
        let worst = routes.iter().filter(|route| failing == 0 || route.is_failure());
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
            Target::Member(member, verdict) => (member, verdict),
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
            return outage;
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
                None if can_move && leads_to_owner => return then(outage, "no other member can serve"),
                None => return outage,
            };
            // If the target merely lacks the VIP address, keep the `ip address add` advice too. That fix is as quick as
            // a move.
            return if matches!(judged.target, Target::Member(_, Verdict::NoAddress)) {
                then(outage, &step)
            } else {
                outage.with_remedy(step)
            };
        };
        outage.summary.push_str(&format!("; {} cannot {action}", self.config.member));
        let outage = outage.because_of_ec2(error);
        // With zonal routing, a member can make the calls without serving any client.
        let is_zonal = self.engine.ledger().assignment.is_zonal;
        match (alternative, self.engine.members().drained_caller().filter(|_| is_zonal)) {
            (Some(Alternative::Held(step)), _) => then(outage, &step),
            (_, Some(name)) => then(
                outage,
                &format!("{name} reaches EC2, but an operator has drained it: vipctl undrain {name}"),
            ),
            // The operator need not move the VIP: the engine automatically hands over to a member with better access to
            // EC2.
            (Some(Alternative::Free(_)) | None, None) => outage,
        }
    }

    /// If an EC2 error is blocking the owner, returns the failed action ("change the route" or "read the routes") and
    /// the error.
    fn ec2_error(&self, judged: &JudgedRoute<'_>) -> Option<(&'static str, &str)> {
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

/// Appends a step to the remedy.
fn then(problem: Problem, step: &str) -> Problem {
    let separator = if problem.remedy.is_empty() { "" } else { "; " };
    Problem { remedy: format!("{}{separator}{step}", problem.remedy), ..problem }
}
