//! Collects the engine state that the decisions in `choice/` need, and exposes their results to `status`.

use std::collections::{BTreeMap, BTreeSet};

use super::choice::eligible::objections::HandoverPurpose;
use super::choice::evidence::members::{
    MemberState, MemberStates, PeerReportRef, RouteTableAccess, is_healthy,
};
use super::choice::evidence::strikes::StrikeCause;
use super::choice::place::owner::{DelayedMove, OwnerObservations};
use super::choice::place::reasons::StayingClients;
use super::choice::stuck::stranded::{RouteState, RouteTarget};
use super::choice::{LocalFacts, PlacementFacts};
use super::lead::owning::OwningStage;
use super::swaps::plan::is_missing;
use super::swaps::record::SwapProgress;
use super::timing::READ_LAG;
use super::{Engine, OwnershipStage, PeerReport, RaftRole};
use vipd_model::{EniId, Incarnation, MemberDescription, Name, ObservedRoute, RouteKey, Time};

impl Engine {
    pub(super) fn facts(&self) -> PlacementFacts<'_> {
        let local = LocalFacts {
            ineligible: self.ineligible(),
            health: self.health(),
            may_share_failure: self.may_share_failure(),
            address_problem: self.address_problem(),
            ec2_lost_alone_at: self.ec2_access.lost_alone_at(),
            do_reads_fail: self.why_cut_off_from_ec2().is_some() || self.ec2_access.is_uncertain(),
            permissions: &self.permissions,
        };
        PlacementFacts {
            now: self.now,
            settings: &self.settings,
            raft: &self.raft,
            ledger: &self.ledger,
            members: self.members(),
            strikes: &self.strikes,
            losses: &self.service_losses,
            local,
        }
    }

    /// The table of members. The choice of the owner, the assignment and `status` all judge members by it.
    pub fn members(&self) -> MemberStates<'_> {
        let me = &self.settings.me;
        let others = self.raft.members().filter(|(_, member)| member.name != *me);
        let others = others.map(|(id, member)| {
            self.member_state(id, member, self.peers.get(&member.name).map(PeerReportRef::Received))
        });
        let own = self.raft.member(me).unwrap_or(&self.settings.reloadable.own_description);
        MemberStates {
            local: self.member_state(
                self.settings.my_incarnation,
                own,
                Some(PeerReportRef::Own(Box::new(self.own_peer_report()))),
            ),
            others: others.collect(),
        }
    }

    fn member_state<'a>(
        &self,
        id: Incarnation,
        agreed: &'a MemberDescription,
        report: Option<PeerReportRef<'a>>,
    ) -> MemberState<'a> {
        let name = &agreed.name;
        MemberState {
            membership: agreed,
            is_me: *name == self.settings.me,
            is_voter: self.raft.is_voter(name),
            is_drained: self.ledger.drained.contains(name),
            access: report
                .as_deref()
                .map_or(RouteTableAccess::AllTables, |report| self.reported_access(report)),
            reports_failure: report.as_deref().is_some_and(|report| self.shows_failure(report)),
            report,
            acknowledged_at: self.lease.last_acknowledged(id),
            is_acknowledging: self.has_acknowledged(id),
            has_acknowledged_recently: self.has_acknowledged_without_grace(id),
            is_forwarding: self.forwarding_target(name).is_some(),
            can_receive_elastic_ips: self.can_receive_elastic_ips(name),
            knows_private_ips: self.elastic_ips().iter().any(|ip| self.private_ip(name, ip).is_some()),
            contact: self.contact_with(name),
            is_awaited: self.is_restart_awaited(name),
            refuses_probes: self.contacts.view().refusing_members.contains(name),
        }
    }

    fn reported_access(&self, report: &PeerReport) -> RouteTableAccess {
        match report.denied_resources.len() {
            _ if report.ec2_problem.is_some() => RouteTableAccess::NoTable,
            0 => RouteTableAccess::AllTables,
            denied if denied < self.managed_resources().len() => RouteTableAccess::SomeTables,
            _ => RouteTableAccess::NoTable,
        }
    }

    /// The members that are known not to serve in full, and why.
    pub(super) fn failing_members(&self) -> BTreeMap<Name, StrikeCause> {
        self.members()
            .iter()
            .filter_map(|member| Some((member.name().clone(), self.current_strike_cause(member)?)))
            .collect()
    }

    fn current_strike_cause(&self, member: &MemberState<'_>) -> Option<StrikeCause> {
        let other = self.standings.has_failed(member.name()).then_some(StrikeCause::Other);
        member.has_closed_port().then_some(StrikeCause::ClosedPort).or(other)
    }

    /// Returns true if this member could not serve any client, even if every route led here.
    pub(super) fn serves_nobody(&self) -> bool {
        self.ineligible_apart_from_drain().is_some()
            || (self.effective_health().is_unhealthy() && !self.serves_some_clients())
    }

    pub(super) fn owner_observations<'a>(
        owning: &'a OwningStage,
        routes: Vec<RouteState<'a>>,
    ) -> OwnerObservations<'a> {
        OwnerObservations {
            routes,
            stranded_timers: owning.stranded_timers(),
            return_timers: owning.return_timers(),
        }
    }

    /// Returns where each route leads. Omits a route if only an operator can fix it: either its table does not exist,
    /// or the route is missing and `aws.create_missing` is off. Returns an empty list in the steady state, where no
    /// route can be stranded (left without a serving member).
    pub(super) fn route_states(
        &self,
        facts: &PlacementFacts<'_>,
        owning: &OwningStage,
    ) -> Vec<RouteState<'_>> {
        let has_addresses = self.settings.vips.iter().all(|vip| self.addresses().contains(vip));
        if owning.swaps().unconfirmed().next().is_none()
            && has_addresses
            && facts.grade_of_checks().is_up()
            && !self.is_any_reported_wrong(owning)
        {
            return Vec::new();
        }
        self.managed_routes()
            .into_iter()
            .filter(|route| self.can_be_swapped(route))
            .map(|route| RouteState {
                assignee: self.assignee_of(&route),
                target: self.target_of(&route, facts, owning),
                may_be_right: owning.swaps().record(&route).progress() == Some(SwapProgress::Contradicted),
                needs_read: owning.swaps().record(&route).is_weakly_contradicted()
                    && self.read_error_of(&route).is_some()
                    && self.reported_target(&route, owning).is_none(),
                follows_owner: !self.ledger.assignment.assignees.contains_key(&route.resource()),
                is_new: self.routes.is_new(&route),
                is_throttled: owning.swaps().record(&route).is_throttled(),
                is_address_here: route.vip().is_none_or(|vip| self.addresses().contains(&vip)),
                swap_error: self.route_error(&route),
                read_error: self.read_error_of(&route),
                route,
            })
            .collect()
    }

    fn can_be_swapped(&self, route: &RouteKey) -> bool {
        let Some(observed) = self.observed() else { return true };
        !observed.is_absent(route)
            && (!is_missing(observed, route) || self.settings.reloadable.create_missing)
    }

    /// Returns where `route` leads, which we normally assume to be its assigned assignee. That assumption fails if EC2
    /// has not accepted the route's swap yet, or if a read contradicts an accepted swap. In both cases we use the
    /// latest read made since our claim. While our own reads fail, we also believe the reads of the other members.
    fn target_of(
        &self,
        route: &RouteKey,
        facts: &PlacementFacts<'_>,
        owning: &OwningStage,
    ) -> RouteTarget<'_> {
        if matches!(owning.swaps().record(route).progress(), None | Some(SwapProgress::Accepted)) {
            return self
                .reported_target(route, owning)
                .unwrap_or(RouteTarget::Member(self.assignee_of(route)));
        }
        let observed =
            self.routes.observed_since(owning.since()).filter(|observed| observed.error_of(route).is_none());
        match observed.map(|observed| observed.routes.get(route)) {
            Some(Some(ObservedRoute::Active(Some(eni)))) => {
                // An unknown interface presumably belongs to an assignee that has never reported to us. If nobody hears
                // that assignee, a wrong guess ends with `UNATTENDED_LIMIT`. If another member hears it, do not guess:
                // that member knows the interface, and should get a turn.
                let assignee = self.assignee_of(route);
                let is_silent =
                    self.interface_of(assignee).is_none() && !facts.members.is_still_heard(assignee);
                let presumed = (route.is_elastic() && is_silent).then_some(assignee);
                self.member_behind(eni).or(presumed).map_or(RouteTarget::NoMember, RouteTarget::Member)
            }
            Some(_) => RouteTarget::NoMember,
            None => RouteTarget::OneOf(self.earlier_assignees(route)),
        }
    }

    fn is_any_reported_wrong(&self, owning: &OwningStage) -> bool {
        self.peers
            .values()
            .flat_map(|peer| peer.wrong_routes.keys())
            .any(|route| self.is_reported_wrong(route, owning))
    }

    fn is_reported_wrong(&self, route: &RouteKey, owning: &OwningStage) -> bool {
        self.reported_target(route, owning)
            .is_some_and(|to| to != RouteTarget::Member(self.assignee_of(route)))
    }

    /// Returns where another member has seen `route` lead, if we cannot read the route ourselves. That member's read
    /// must be newer than our last one, and too late to show the route as it was before our claim or our last swap.
    fn reported_target(&self, route: &RouteKey, owning: &OwningStage) -> Option<RouteTarget<'_>> {
        self.read_error_of(route)?;
        let last_change = owning.swaps().record(route).last_change().unwrap_or(owning.since());
        let peers = self.peers.values().filter(|peer| {
            peer.is_reachable
                && peer.ec2_reached_at.is_some_and(|at| self.is_peer_read_current(route, at, last_change))
        });
        let newest = peers.max_by_key(|peer| peer.ec2_reached_at)?;
        let member = newest.wrong_routes.get(route)?.as_ref().and_then(|eni| self.member_behind(eni));
        Some(member.map_or(RouteTarget::NoMember, RouteTarget::Member))
    }

    fn is_peer_read_current(&self, route: &RouteKey, at: Time, last_change: Time) -> bool {
        let own_read = self.routes.observed_since(at).filter(|read| read.error_of(route).is_none());
        at >= last_change + READ_LAG && own_read.is_none()
    }

    /// Returns the member that has this interface, or had it at its last report.
    pub fn member_behind(&self, eni: &EniId) -> Option<&Name> {
        if self.settings.eni.as_ref() == Some(eni) {
            return Some(&self.settings.me);
        }
        let behind = self.peers.iter().filter(|(_, peer)| peer.eni.as_ref() == Some(eni));
        // Prefer the reachable member. Two members can match if a replacement with a new name has inherited the old
        // host's interface.
        behind.max_by_key(|(_, peer)| peer.is_reachable).map(|(name, _)| name)
    }

    /// Returns the former assignees of `route`. Until the route has been read, it may lead to any of them.
    fn earlier_assignees(&self, route: &RouteKey) -> Vec<&Name> {
        let assignment = &self.ledger.assignment;
        let resource = route.resource();
        let mut earlier = Vec::new();
        if !assignment.assignees.contains_key(&resource) {
            earlier.extend(self.ledger.possibly_routed_owners());
        }
        earlier.extend(assignment.unconfirmed.get(&resource).into_iter().flatten());
        earlier
    }
}

/// Read access for `status` and the driver.
impl Engine {
    /// The move that this owner would make now if `policy.min_hold_s` did not delay it.
    pub fn delayed_move(&self, now: Time) -> Option<DelayedMove> {
        let OwnershipStage::Owning(owning) = &self.stage else { return None };
        if !self.has_lease(now) {
            return None;
        }
        let facts = PlacementFacts { now, ..self.facts() };
        facts.delayed_move(&Self::owner_observations(owning, self.route_states(&facts, owning)))
    }

    /// The clients that this owner leaves where they are, although they have a motive to move.
    pub fn staying_clients(&self, now: Time) -> Vec<StayingClients> {
        let OwnershipStage::Owning(owning) = &self.stage else { return Vec::new() };
        if !self.has_lease(now) {
            return Vec::new();
        }
        let facts = PlacementFacts { now, ..self.facts() };
        let state = Self::owner_observations(owning, self.route_states(&facts, owning));
        let vip = if self.do_clients_follow_owner() { facts.staying_vip_clients(&state) } else { None };
        vip.into_iter().chain(owning.assigner().staying_clients().iter().cloned()).collect()
    }

    /// If every route is assigned, no client depends on who the owner is.
    pub(super) fn do_clients_follow_owner(&self) -> bool {
        self.managed_resources()
            .iter()
            .any(|resource| !self.ledger.assignment.assignees.contains_key(resource))
    }

    /// If no member may own the VIP, returns the reasons. The last claim then stays in force. Always returns `None` if
    /// this member is not the leader.
    pub fn why_nobody_may_own(&self) -> Option<String> {
        if self.raft.role != RaftRole::Leader {
            return None;
        }
        let mine = self.ineligible()?;
        let why = self.facts().pick_replacement_owner().err()?;
        Some(format!("{}: {mine}; {why}", self.settings.me))
    }

    /// Returns why `name` could not take over immediately if the owner stopped serving, or `None` if it could.
    pub fn why_unfit(&self, name: &Name) -> Option<String> {
        self.facts().refusal(name, &HandoverPurpose::ServingOwner).map(|why| why.to_string())
    }

    /// The other members that report to this one, are healthy, and may own the VIP.
    pub(super) fn healthy_peers(&self) -> BTreeSet<Name> {
        let may_own = |name: &&Name| **name != self.settings.me && !self.ledger.drained.contains(*name);
        self.raft
            .members()
            .map(|(_, member)| &member.name)
            .filter(may_own)
            .filter(|name| self.does_peer_report_health(name))
            .cloned()
            .collect()
    }

    fn does_peer_report_health(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|report| is_healthy(report, self.reported_access(report)))
    }
}
