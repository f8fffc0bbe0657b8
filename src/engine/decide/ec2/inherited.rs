//! The reassignments that a new owner takes over unconfirmed, and that its reads may not show yet (FAULTS 42).
//!
//! Say that the previous owner has moved a route from b to c, c fails, and the route is assigned to b again. A lagging
//! read shows it on b, as if no swap were needed, while its clients get nothing from c.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::timing::{MOVE_READ_LAG, READ_LAG};
use crate::ledger::Assignment;
use vipd_model::{Name, RouteResource, Time};

#[derive(Debug)]
pub(crate) struct InheritedRouteMoves {
    claimed_at: Time,
    moves: BTreeMap<RouteResource, InheritedRouteMove>,
}

#[derive(Debug)]
struct InheritedRouteMove {
    /// The members that have served the resource since it was last confirmed.
    from: BTreeSet<Name>,
    to: Name,
    is_reopened: bool,
}

impl InheritedRouteMoves {
    pub(crate) fn at_claim(now: Time, assignment: &Assignment) -> Self {
        let mut moves = BTreeMap::new();
        for (resource, from) in &assignment.unconfirmed {
            if let Some(to) = assignment.assignees.get(resource) {
                let moved = InheritedRouteMove { from: from.clone(), to: to.clone(), is_reopened: false };
                moves.insert(resource.clone(), moved);
            }
        }
        Self { claimed_at: now, moves }
    }

    /// Returns true if the previous owner has lately sent `resource` to `member`, or was about to.
    pub(crate) fn may_have_reached(&self, now: Time, resource: &RouteResource, member: &Name) -> bool {
        now.since(self.claimed_at) < MOVE_READ_LAG
            && self.moves.get(resource).is_some_and(|moved| moved.to == *member)
    }

    /// Returns the resources that are assigned to a former assignee again, and that should leave every other member that
    /// might have them. Each resource is returned only once. `should_leave` gets the resource, that other member, and
    /// the assigned assignee.
    pub(crate) fn take_doubtful(
        &mut self,
        now: Time,
        assignment: &Assignment,
        should_leave: impl Fn(&RouteResource, &Name, &Name) -> bool,
    ) -> BTreeSet<RouteResource> {
        let mut doubtful = BTreeSet::new();
        if now.since(self.claimed_at) >= READ_LAG {
            return doubtful;
        }
        for (resource, InheritedRouteMove { from, to, is_reopened }) in &mut self.moves {
            let Some(assignee) =
                assignment.assignees.get(resource).filter(|assignee| from.contains(*assignee))
            else {
                continue;
            };
            let mut others = from.iter().chain([&*to]).filter(|name| *name != assignee);
            if !*is_reopened && others.all(|name| should_leave(resource, name, assignee)) {
                *is_reopened = true;
                doubtful.insert(resource.clone());
            }
        }
        doubtful
    }
}
