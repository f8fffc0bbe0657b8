//! Finds out where each route leads, and writes the first `!` line if clients get no answer: the cause, what keeps the
//! VIP from moving, and the next step.

use super::clients::{JudgedRoute, Target, Verdict, judge};
use super::relay::forwards_to;
use super::routes::{in_words, key};
use super::{DENIAL_MAX, View};
use crate::config::OnQuorumLoss;
use crate::model::{Name, cut, truncate};
use crate::proto;
use crate::rpc::words::{HealthState, RouteState};

impl View<'_> {
    pub(super) fn judge_routes<'a>(
        &self,
        members: &'a [proto::Member],
        vips: &'a [proto::VipRoutes],
    ) -> Vec<JudgedRoute<'a>> {
        let mut judged = Vec::new();
        for vip in vips {
            for route in &vip.routes {
                let verdict = judge(vip, self.target(members, vip, route));
                judged.push(JudgedRoute { vip, route, verdict });
            }
        }
        judged
    }

    /// Where a route leads, by the newest evidence. A follower reads the routes rarely, so after a move it relies on what
    /// the owner has written into the ledger.
    fn target<'a>(
        &self,
        members: &'a [proto::Member],
        vip: &proto::VipRoutes,
        route: &proto::Route,
    ) -> Target<'a> {
        let ledger = self.engine.ledger();
        let has_swap_failed = self.swap_error(vip, route).is_some();
        // While reads fail, nothing shows a swap that has succeeded since the last one.
        let may_be_swapped = !route.in_sync && self.engine.read_error().is_some() && !has_swap_failed;
        let is_read = self.engine.is_observed_current() && route.state() != RouteState::Unknown;
        let named = |name: Option<&Name>| members.iter().find(|m| Some(&*m.name) == name.map(Name::as_str));
        // The packets of an Elastic IP are never forwarded.
        let forwards_to =
            |member: &'a proto::Member| forwards_to(member).filter(|_| vip.allocation.is_none());
        let Some(resource) = key(vip, route).map(|key| key.resource()) else { return Target::Unknown };
        let former_server = ledger.assignment.unconfirmed.get(&resource).and_then(|former| former.first());
        let is_assigned = ledger.assignment.servers.contains_key(&resource);
        // If the last routed member forwards, it does not matter whether a swap has succeeded since.
        let forwarder =
            named(former_server.or(ledger.last_routed())).filter(|entry| forwards_to(entry).is_some());
        let member = if is_read && may_be_swapped {
            forwarder
        } else if is_read && route.state() != RouteState::Active {
            return Target::Nothing;
        } else if is_read {
            route.target.as_deref().and_then(|eni| self.member_with_eni(members, eni))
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
        // If the host forwards the clients' packets, judge the member that receives them.
        match members.iter().find(|m| Some(m.name.as_str()) == member.and_then(forwards_to)).or(member) {
            Some(member) if self.reports(&member.name) => Target::Reporting(member),
            Some(member) => Target::Silent(member),
            None => Target::Unknown,
        }
    }

    /// The report of a member whose process has exited is gone, but the engine remembers its interface.
    fn member_with_eni<'a>(&self, members: &'a [proto::Member], eni: &str) -> Option<&'a proto::Member> {
        let mut peers = self.engine.peers().iter();
        let last_known = peers.find(|(_, peer)| peer.eni.as_ref().is_some_and(|own| own.as_str() == eni));
        let had_it = |m: &proto::Member| last_known.is_some_and(|(name, _)| name.as_str() == m.name);
        members.iter().find(|m| m.eni == eni || had_it(m))
    }

    /// Why this member, as the owner, could not change a route.
    fn swap_error(&self, vip: &proto::VipRoutes, route: &proto::Route) -> Option<&str> {
        self.engine.route_error(&key(vip, route)?).filter(|_| self.engine.is_owner() && !route.in_sync)
    }

    /// The line for routes whose clients get no answer, or may get none.
    pub(super) fn outage(&self, members: &[proto::Member], routes: &[JudgedRoute<'_>]) -> Option<String> {
        let failing: Vec<_> = routes.iter().filter(|route| route.verdict.is_failure()).collect();
        let Some(first) = failing.first() else { return self.possible_outage(members, routes) };
        let cause = self.cause(first)?;
        let obstacle = self.obstacle(members, first);
        if failing.len() == routes.len() {
            return Some(format!("nobody serves the VIP: {cause}{obstacle}"));
        }
        let (failing, all) = (failing.len(), routes.len());
        Some(format!("nobody serves the VIP on {failing} of {all} routes: {cause}{obstacle}"))
    }

    fn possible_outage(&self, members: &[proto::Member], routes: &[JudgedRoute<'_>]) -> Option<String> {
        // Without a quorum it may be this member that is cut off.
        if !self.has_quorum() {
            return None;
        }
        let (route, cause) = routes.iter().find_map(|route| Some((route, self.cause(route)?)))?;
        Some(format!("clients may get no answer: {cause}{}", self.obstacle(members, route)))
    }

    /// What is wrong at the end of a route.
    fn cause(&self, judged: &JudgedRoute<'_>) -> Option<String> {
        let JudgedRoute { vip, route, verdict } = judged;
        let end = match verdict {
            Verdict::Served | Verdict::Unknown => return None,
            Verdict::NoTarget => format!("nothing ({})", route.state),
            Verdict::Unhealthy(m) => {
                format!("{}, which is unhealthy ({})", m.name, truncate(&m.health_reason))
            }
            Verdict::ProxiesDown(m) => {
                format!(
                    "{}, where HAProxy has no open frontend or no server ({})",
                    m.name,
                    truncate(&m.proxies_down_reason)
                )
            }
            Verdict::NoAddress(m) => {
                format!("{}, which lacks the address{}", m.name, self.how_to_add(&vip.address))
            }
            Verdict::Silent(m) => {
                format!("{}, which does not report, although its HAProxy may still serve", m.name)
            }
            Verdict::NoSocket(m) => {
                format!("{}, where HAProxy may not be running ({})", m.name, truncate(&m.health_reason))
            }
            Verdict::Ineligible(m) => {
                format!("{}, which may not own ({})", m.name, cut(&m.not_eligible, DENIAL_MAX))
            }
        };
        Some(format!("{} leads to {end}", in_words(vip, route)))
    }

    fn how_to_add(&self, vip: &str) -> String {
        if !self.has_quorum() && self.config.policy.on_quorum_loss == OnQuorumLoss::Release {
            // vipd would remove the address again.
            return " (policy.on_quorum_loss is release)".to_owned();
        }
        format!(" (run there: ip address add {vip} dev {})", self.config.vip.interface)
    }

    /// Why the route does not lead to another member, with the next step. Each clause begins with a semicolon.
    fn obstacle(&self, members: &[proto::Member], judged: &JudgedRoute<'_>) -> String {
        if !self.has_quorum() {
            return "; the VIP cannot move without a quorum".to_owned();
        }
        let mut clauses = self.ec2_errors(judged);
        // Another owner would find the same route missing. A table with a zone does not follow the owner.
        let follows_owner = judged.route.zone.is_none() || self.engine.ledger().paused.is_some();
        if follows_owner && !matches!(judged.verdict, Verdict::NoTarget) {
            clauses.extend(self.alternative(members, judged.verdict));
        }
        clauses.iter().map(|clause| format!("; {clause}")).collect()
    }

    /// The calls that keep the owner from changing a route. Each error names its action.
    fn ec2_errors(&self, judged: &JudgedRoute<'_>) -> Vec<String> {
        let me = &self.config.member;
        let swap = self.swap_error(judged.vip, judged.route);
        let read = self.engine.read_error().filter(|_| self.engine.is_owner() && !judged.route.in_sync);
        let swap = swap.map(|error| format!("{me} cannot change the route: {}", cut(error, DENIAL_MAX)));
        let read = read.map(|error| format!("{me} cannot read the routes: {}", cut(error, DENIAL_MAX)));
        swap.into_iter().chain(read).collect()
    }

    /// Names a member that could serve in place of the owner, and the command that gives it the VIP.
    fn alternative(&self, members: &[proto::Member], verdict: Verdict<'_>) -> Option<String> {
        let ledger = self.engine.ledger();
        let is_owner = |m: &proto::Member| ledger.owner().is_some_and(|owner| owner.as_str() == m.name);
        let can_serve = |m: &&proto::Member| {
            m.reachable
                && m.voter
                && !m.witness
                && m.health() == HealthState::Healthy
                && m.not_eligible.is_empty()
        };
        let others = || members.iter().filter(can_serve).filter(|m| !is_owner(m) && !m.all_proxies_down);
        if let Some(proto::Member { name, .. }) = others().find(|m| !m.drained) {
            return Some(if ledger.paused.is_some() {
                format!("{name} could serve, but the group is paused: vipctl resume")
            } else {
                format!("if the VIP does not move within seconds: vipctl transfer-leader --to {name}")
            });
        }
        if let Some(proto::Member { name, .. }) = others().next() {
            return Some(format!(
                "{name} could serve, but an operator has drained it: vipctl undrain {name}"
            ));
        }
        match verdict {
            Verdict::Unhealthy(m) | Verdict::NoSocket(m) if is_owner(m) && m.haproxy_blamed => {
                Some(format!("no other member can serve: systemctl status haproxy on {}", m.name))
            }
            _ => None,
        }
    }
}
