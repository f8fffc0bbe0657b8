//! Determines whether the clients of each route are served, as far as the owner can tell. A route is *stranded* if it
//! does not lead to a serving member.

use crate::decide::choice::PlacementFacts;
use crate::decide::choice::evidence::members::MemberState;
use crate::decide::choice::evidence::service::ServiceGrade;
use vipd_model::route::CloudErrorExplanation;
use vipd_model::{Name, RouteKey, Vip};

/// What the owner knows of one route.
pub(crate) struct RouteState<'a> {
    pub route: RouteKey,
    /// The member that the route should lead to.
    pub assignee: &'a Name,
    pub target: RouteTarget<'a>,
    /// True if the route has no assigned assignee, and so should lead to whichever member is the owner.
    pub follows_owner: bool,
    /// True if the route has never been seen to exist, so that no client has depended on it yet.
    pub is_new: bool,
    /// True if EC2 throttled the last swap of this route.
    pub is_throttled: bool,
    /// True if EC2 has accepted a swap, but reads do not show it yet. The reads may be stale, so the route may already
    /// be correct.
    pub may_be_right: bool,
    /// True if the only evidence against the route is reads that may have lagged, and reads now fail.
    pub needs_read: bool,
    /// Whether the route's VIP is on the local interface.
    pub is_address_here: bool,
    /// Why the last swap failed.
    pub swap_error: Option<&'a CloudErrorExplanation>,
    pub read_error: Option<&'a CloudErrorExplanation>,
}

/// Where a route leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RouteTarget<'a> {
    Member(&'a Name),
    /// The route does not lead to a member. It points at a foreign interface, is a black hole, or does not exist.
    NoMember,
    /// The route has not been read since this owner's claim, so it may lead to any of these former assignees.
    OneOf(Vec<&'a Name>),
}

impl RouteState<'_> {
    /// Returns true if the route already leads to `assignee`, in which case a swap would not help.
    pub(crate) fn is_at_assignee(&self) -> bool {
        self.target == RouteTarget::Member(self.assignee)
    }

    /// Returns true if the route would need no swap if `member` became the owner.
    pub(crate) fn is_right_for_owner(&self, member: &Name) -> bool {
        self.follows_owner && self.target == RouteTarget::Member(member)
    }
}

impl PlacementFacts<'_> {
    /// Returns true if the route does not lead to a serving member.
    pub(super) fn is_stranded(&self, state: &RouteState<'_>) -> bool {
        let is_left_to_assignment =
            self.is_with_other_assignee(state) && !self.lacks_replacement(state.assignee);
        !is_left_to_assignment && !self.grade_behind(state).is_up()
    }

    /// Returns true if the route is assigned to another member and already leads there. Detecting a failure of that
    /// member is left to the assignment logic, which has more evidence than the member's own report.
    pub(super) fn is_with_other_assignee(&self, state: &RouteState<'_>) -> bool {
        state.is_at_assignee() && state.assignee != self.me()
    }

    /// Returns true if we can reach `assignee`, but cannot reach any member that could replace it. The only remedy is to
    /// hand over to a leader that can reach more members (see `pick_intermediary` in `turns.rs`).
    fn lacks_replacement(&self, assignee: &Name) -> bool {
        let could_serve = |member: &MemberState<'_>| member.may_get_clients() && member.grade().is_up();
        self.members.get(assignee).is_some_and(MemberState::is_present)
            && !self.members.iter().any(could_serve)
    }

    pub(super) fn grade_behind(&self, state: &RouteState<'_>) -> ServiceGrade {
        let service = |name: &Name| self.grade_of(name, state.route.vip(), state.is_address_here);
        match &state.target {
            RouteTarget::Member(name) => service(name),
            RouteTarget::NoMember => ServiceGrade::Down,
            // The route may lead to any of these members, so assume the worst service among them.
            RouteTarget::OneOf(names) => {
                names.iter().map(|name| service(name)).max().unwrap_or(ServiceGrade::Down)
            }
        }
    }

    /// Returns how well `name` serves the clients of `vip`. For the local member, we know exactly which VIPs are on the
    /// interface. Other members report only which VIPs their kernel rejects, and whether they have all the rest.
    fn grade_of(&self, name: &Name, vip: Option<Vip>, is_address_here: bool) -> ServiceGrade {
        match self.members.get(name) {
            Some(member) if member.is_me && is_address_here => self.grade_of_checks(),
            Some(member) if !member.is_me => member.grade_for(vip),
            Some(_) | None => ServiceGrade::Down,
        }
    }

    /// Returns how well the local member serves the clients of a VIP, assuming that the VIP is on its interface.
    pub(crate) fn grade_of_checks(&self) -> ServiceGrade {
        let is_out = self.members.local.ineligibility().is_some() || self.members.local.has_closed_port();
        if is_out { ServiceGrade::Down } else { ServiceGrade::of_health(self.local.health) }
    }

    /// Returns true if a stranded route still works, because its target host forwards the packets to a serving member.
    pub(super) fn is_forwarded(&self, state: &RouteState<'_>) -> bool {
        let forwards = |name: &Name| self.members.get(name).is_some_and(|member| member.is_forwarding);
        match &state.target {
            _ if state.route.is_elastic() => false,
            RouteTarget::Member(name) if *name == self.me() => {
                self.ledger.assignment.is_zonal && forwards(name)
            }
            RouteTarget::Member(name) => forwards(name),
            // The route has not been read yet and may lead to any of these members, so require all of them to be
            // forwarding.
            RouteTarget::OneOf(names) => {
                let mut others = names.iter().filter(|name| **name != state.assignee).peekable();
                others.peek().is_some() && others.all(|name| forwards(name))
            }
            RouteTarget::NoMember => false,
        }
    }
}
