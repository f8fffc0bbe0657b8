//! The routes that an owner has to change, until a read confirms each change.

use std::collections::BTreeMap;

use crate::model::RouteKey;

/// How far the change of one route has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Progress {
    /// EC2 has accepted no swap of the route. The swap is repeated, with or without a read.
    NotAccepted,
    /// EC2 has accepted a swap, and no read has shown the route since.
    Accepted,
    /// EC2 has accepted a swap, and a later read shows another target. Either the read lags, or the swap was lost.
    Contradicted,
}

#[derive(Debug, Default)]
pub(super) struct Unconfirmed(BTreeMap<RouteKey, Progress>);

impl Unconfirmed {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn get(&self, route: &RouteKey) -> Option<Progress> {
        self.0.get(route).copied()
    }

    pub(super) fn not_accepted(&self) -> impl Iterator<Item = &RouteKey> {
        self.0.iter().filter(|(_, progress)| **progress == Progress::NotAccepted).map(|(route, _)| route)
    }

    /// The route still needs a swap. If EC2 accepted an earlier one, that one may yet show in a read.
    pub(super) fn on_not_accepted(&mut self, route: RouteKey) {
        self.0.entry(route).or_insert(Progress::NotAccepted);
    }

    /// The route has another server now, so earlier swaps no longer count.
    pub(super) fn on_reassigned(&mut self, route: RouteKey) {
        self.0.insert(route, Progress::NotAccepted);
    }

    /// A swap that is accepted again does not lift an earlier contradiction. Only a read does.
    pub(super) fn on_accepted(&mut self, route: RouteKey) {
        let progress = self.0.entry(route).or_insert(Progress::Accepted);
        if *progress == Progress::NotAccepted {
            *progress = Progress::Accepted;
        }
    }

    /// A read that began after the last swap shows another target.
    pub(super) fn on_read_wrong(&mut self, route: &RouteKey) {
        if let Some(progress @ Progress::Accepted) = self.0.get_mut(route) {
            *progress = Progress::Contradicted;
        }
    }

    /// Keeps only the routes for which a swap can still do something.
    pub(super) fn retain(&mut self, needs_swap: impl Fn(&RouteKey) -> bool) {
        self.0.retain(|route, _| needs_swap(route));
    }
}
