//! Tracks the members that have lost their data, from their requests to join.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use super::types::MembershipNode;
use vipd_model::{Incarnation, MEMBERS_MAX, Name, Time};

/// A member asks once a second, and each request may take three.
const REQUEST_MEMORY: Duration = Duration::from_secs(8);

/// What has happened to a member's data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DataLossKind {
    Emptied,
    /// It is an older copy (`reverted.rs`).
    Restored,
}

#[derive(Default)]
pub(super) struct DataLossTracker(Mutex<BTreeMap<Incarnation, (DataLossKind, Time)>>);

impl DataLossTracker {
    /// `member` is the incarnation that the membership lists.
    pub(super) fn note(&self, member: Incarnation, loss: DataLossKind, now: Time) {
        let mut all = self.0.lock();
        all.retain(|_, (_, at)| now.since(*at) < REQUEST_MEMORY);
        if all.len() < MEMBERS_MAX || all.contains_key(&member) {
            all.insert(member, (loss, now));
        }
    }

    /// Returns the losses among `members`. A loss is over once a new incarnation has replaced the member.
    pub(super) fn recent(
        &self,
        now: Time,
        members: &BTreeMap<Incarnation, MembershipNode>,
    ) -> BTreeMap<Name, DataLossKind> {
        let all = self.0.lock();
        let recent = all.iter().filter(|(_, (_, at))| now.since(*at) < REQUEST_MEMORY);
        recent.filter_map(|(id, (loss, _))| Some((members.get(id)?.name.parse().ok()?, *loss))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_ends_when_the_member_has_joined_again() {
        let lost = DataLossTracker::default();
        let now = Time::from_millis(0);
        let listing = |id| {
            [(Incarnation(id), MembershipNode { name: "az-b".into(), ..MembershipNode::default() })].into()
        };
        lost.note(Incarnation(1), DataLossKind::Emptied, now);
        assert_eq!(lost.recent(now, &listing(1)).len(), 1);
        assert_eq!(lost.recent(now, &listing(2)).len(), 0);
    }
}
