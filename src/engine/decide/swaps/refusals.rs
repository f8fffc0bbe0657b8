//! Tracks the members that EC2 has refused as the target of a route table or an Elastic IP. A policy or a setting may
//! rule out one particular target, no matter which member makes the call.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::timing::TARGET_RETRY;
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::CloudError;
use vipd_model::{Name, RouteResource, Time};

/// A target is avoided after this many consecutive refusals. One refusal is not enough, because it may be a spurious
/// EC2 error.
const REFUSALS_IN_A_ROW: u32 = 2;

/// The number of consecutive refusals and the time of the last one, for each resource and target.
#[derive(Debug, Default)]
pub(crate) struct RefusedSwapTargets(BTreeMap<(RouteResource, Name), (u32, Time)>);

impl RefusedSwapTargets {
    /// Counts a failed swap against `target` if the target may have caused it. Permission errors for a route table are
    /// not counted, because they never depend on the target.
    pub(crate) fn on_refused(
        &mut self,
        now: Time,
        resource: RouteResource,
        target: Name,
        error: &CloudError,
    ) {
        let may_be_the_target = match error {
            CloudError::Unauthorized { .. } => matches!(resource, RouteResource::ElasticIp(_)),
            CloudError::NotFound { .. } | CloudError::Other { .. } => !error.is_wrong_action(),
            _ => false,
        };
        if may_be_the_target {
            let (count, last) = self.0.entry((resource, target)).or_default();
            *count = count.saturating_add(1);
            *last = now;
        }
    }

    /// Forgets the refusals. Called when `resource` points at `target`, or when EC2 has accepted a swap to `target`.
    pub(crate) fn clear(&mut self, resource: RouteResource, target: Name) {
        self.0.remove(&(resource, target));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, now: Time, resource: &RouteResource) -> BTreeSet<Name> {
        let refused = self
            .0
            .iter()
            .filter(|((of, _), (count, last))| of == resource && is_refusal_in_force(now, *count, *last));
        refused.map(|((_, target), _)| target.clone()).collect()
    }
}

fn is_refusal_in_force(now: Time, count: u32, last: Time) -> bool {
    count >= REFUSALS_IN_A_ROW && now.since(last) < TARGET_RETRY && !mutant::on(Mutant::NextTarget)
}
