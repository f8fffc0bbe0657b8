//! Whether the group has removed this member, and which names the group still knows.
//!
//! The entry that removes a voter also ends replication to it, so that member may never receive the entry. However, the
//! removed member still reports to the others once a second. Each report identifies the newest membership that includes
//! the reporter. If another member knows a newer committed membership without the reporter, it answers with the log
//! position of that membership.
//!
//! The ledger keeps the names of removed members, and a member with such a name is refused even if a
//! configuration file still lists it (docs/decisions/0041). A removed name may be added again. A member that
//! lags behind does not know that yet, and would refuse the added member, which may even be the leader. So
//! each answer to a report also lists the members of the group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;

use super::Shared;
use super::codec::MAX_NUMBER;
use super::types::StoredMembership;
use crate::clock;
use crate::decide::MEMBERS_MAX;
use crate::model::{Incarnation, Name, Term};
use crate::mutant::{self, Mutant};

/// Returns the position of `membership`, defined as its log index plus 1, or 0 if it has no log entry.
pub(super) fn position(membership: &StoredMembership) -> u64 {
    membership.log_id().map_or(0, |id| id.index + 1)
}

/// After this time without a leader, a member outside the group ignores the ledger's list of removed names
/// (`may_admit`). The limit is long enough for several elections.
const LEADERLESS_LIMIT: Duration = Duration::from_secs(3);

/// Tracks whether this member still belongs to the group, and stores the member lists that the others report.
#[derive(Default)]
pub(super) struct Inclusion {
    /// The position of the newest membership that includes this member; 0 if none does.
    included_at: AtomicU64,
    /// The position of a newer membership that excludes this member; 0 if there is none.
    removed_at: AtomicU64,
    rosters: Mutex<Rosters>,
}

/// The names in a membership, as another member reports them.
#[derive(Debug)]
struct Roster {
    position: u64,
    names: BTreeSet<Name>,
}

/// The newest roster from each member.
#[derive(Default, Debug)]
struct Rosters(BTreeMap<Incarnation, Roster>);

impl Rosters {
    fn insert(&mut self, from: Incarnation, position: u64, names: &[String]) {
        if position <= MAX_NUMBER && names.len() <= MEMBERS_MAX {
            let names = names.iter().filter_map(|name| name.parse().ok()).collect();
            self.0.insert(from, Roster { position, names });
        }
    }

    fn keep_only(&mut self, members: &BTreeSet<Incarnation>) {
        self.0.retain(|id, _| members.contains(id));
    }

    /// Returns true if `name` is in the newest roster that any of `members` has reported. The roster must be newer than
    /// this member's own membership, which is at position `known`.
    fn has(&self, name: &Name, known: u64, members: &BTreeSet<Incarnation>) -> bool {
        let of_members = self.0.iter().filter(|(id, _)| members.contains(*id)).map(|(_, roster)| roster);
        let newest = of_members.max_by_key(|roster| roster.position).filter(|roster| roster.position > known);
        newest.is_some_and(|roster| roster.names.contains(name))
    }
}

impl Inclusion {
    /// The position of the newest membership that includes this member; 0 if none does.
    pub(super) fn included_at(&self) -> u64 {
        self.included_at.load(Ordering::Relaxed)
    }

    /// The position of the membership that removed this member.
    pub(super) fn removed_at(&self) -> Option<u64> {
        Some(self.removed_at.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Records that the membership at position `at` includes this member. Returns true if this member had been removed
    /// and is now back in the group.
    fn include(&self, at: u64) -> bool {
        self.included_at.fetch_max(at, Ordering::Relaxed);
        let is_back = self.removed_at().is_some_and(|removed| removed < at);
        if is_back {
            self.removed_at.store(0, Ordering::Relaxed);
        }
        is_back
    }

    /// Records that the membership at position `at` excludes this member. Returns true if this member is newly marked
    /// as removed.
    fn exclude(&self, at: u64) -> bool {
        let is_removal = at > self.included_at() && self.removed_at().is_none();
        if is_removal {
            self.removed_at.store(at, Ordering::Relaxed);
        }
        is_removal
    }

    fn rosters(&self) -> MutexGuard<'_, Rosters> {
        self.rosters.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Shared {
    /// Updates whether this member belongs to the group, based on openraft's memberships. An addition counts as soon as
    /// it is in the log, but a removal counts only once it is committed.
    pub(super) fn update_inclusion(&self) {
        let Some(raft) = self.raft.get() else { return };
        let (included, excluded) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let includes_me = |m: &StoredMembership| m.nodes().any(|(id, _)| *id == self.me.0);
            let (effective, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
            let included = includes_me(effective).then(|| position(effective));
            let excluded = (!includes_me(committed)).then(|| position(committed));
            (included, excluded)
        };
        if let Some(at) = included {
            if self.inclusion.include(at) {
                tracing::info!(entry = at - 1, "the group has added this member again");
                self.update_elections();
            }
        } else if let Some(at) = excluded
            && self.inclusion.included_at() > 0
        {
            // The `included_at` check keeps a new member that has not joined yet from being marked as removed.
            self.mark_removed(at);
        }
    }

    /// Handles a peer's message that this member was removed by the membership at position `at`.
    ///
    /// This member ignores the message while it leads with a valid lease, or while its vote is promised to a leader.
    /// The message is then probably wrong: a promise implies a recent append, and a leader sends appends only to
    /// members. If the removal did just happen, the promise soon expires, and this member accepts the answer to its
    /// next report.
    pub(super) fn on_told_removed(&self, at: u64) {
        let now = clock::now();
        let leads = self.gate.current().is_some_and(|permit| now < permit.deadline());
        // A promise ends early if both members have seen the leader exit. The answer does not say what the other member
        // has seen, so pass `Term(0)`, which means "no exit seen".
        let bound = !self.promise().may_vote(now, Term(0));
        if leads || bound || at > MAX_NUMBER {
            tracing::debug!(at, leads, bound, "ignoring a report that the group has removed this member");
        } else {
            self.mark_removed(at);
        }
    }

    /// Records that the membership at position `at` has removed this member, unless a newer one includes it.
    /// From then on this member neither votes nor campaigns. It gives up the VIP once no route leads to this
    /// member. Its data stays as it is.
    pub(super) fn mark_removed(&self, at: u64) {
        if !self.inclusion.exclude(at) {
            return;
        }
        tracing::error!(
            entry = at - 1,
            "the group has removed this member: it neither votes nor leads, and gives up the address once no \
             route leads to it; stop vipd here, or add this member again, on a host that is a member: vipctl member add {0} \
             --peer HOST:PORT, then vipctl member promote {0}",
            self.name
        );
        self.update_elections();
        self.review.notify_one();
    }

    /// Switches elections on or off. They are off in quarantine (FENCING.md, hole 2), after a removal,
    /// while the data directory is an older copy, and on a clone.
    pub(super) fn update_elections(&self) {
        let quarantine_ended = !self.quarantine.is_on() || mutant::on(Mutant::QuarantineCampaign);
        let may = quarantine_ended
            && self.inclusion.removed_at().is_none()
            && !self.copies.is_reverted()
            && !self.clones.is_clone();
        if let Some(raft) = self.raft.get() {
            raft.runtime_config().elect(may);
        }
    }

    /// Returns true if a sender with an unknown incarnation should be accepted, based on the `name` in its certificate.
    /// Any one of these conditions is enough:
    ///
    /// - this member's own membership includes the name;
    /// - the configuration file lists it, and the ledger does not list it as removed;
    /// - another member reports a newer membership that includes it.
    ///
    /// A member that is outside the group and hears from no leader ignores the ledger's list of removed names. Its list
    /// may be outdated, because a removed name can be added again. Ignoring the list is safe, because this member has
    /// no vote.
    pub(super) fn may_admit(&self, name: &Name) -> bool {
        let listed = self.members.iter().any(|m| m.name == *name);
        let Some(raft) = self.raft.get() else { return listed };
        let (members, included, am_in, committed_at) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let (effective, committed) = (&metrics.membership_config, &metrics.committed_membership_config);
            // Check the committed membership too, because the effective (latest) one might never be committed.
            let nodes = || effective.nodes().chain(committed.nodes());
            let members: BTreeSet<_> = nodes().map(|(id, _)| Incarnation(*id)).collect();
            let included = nodes().any(|(_, node)| node.name == name.as_str());
            let am_in =
                effective.nodes().any(|(id, _)| *id == self.me.0) && self.inclusion.removed_at().is_none();
            (members, included, am_in, position(committed))
        };
        let hears_leader = clock::now().since(self.contacts.last_heard()) < LEADERLESS_LIMIT;
        let removed = (am_in || hears_leader) && self.applied.borrow().ledger.removed.contains(name);
        included || (listed && !removed) || self.inclusion.rosters().has(name, committed_at, &members)
    }

    /// Keeps the newest roster of another member, and drops those of members that have left.
    pub(super) fn keep_roster(&self, from: Incarnation, position: u64, names: &[String]) {
        let members = self.nodes().into_keys().collect();
        let mut rosters = self.inclusion.rosters();
        rosters.insert(from, position, names);
        rosters.keep_only(&members);
    }

    /// The newest membership that this member knows to be committed: its position, and the names in it.
    pub(super) fn roster(&self) -> (u64, Vec<String>) {
        let Some(raft) = self.raft.get() else { return (0, Vec::new()) };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let names: BTreeSet<_> = committed.nodes().map(|(_, node)| node.name.clone()).collect();
        (position(committed), names.into_iter().collect())
    }

    /// Returns the position of the committed membership if the member `who` has been removed from it. `known` is the
    /// position at which that member last saw itself in the membership, or 0 if it never has.
    pub(super) fn removal_of(&self, who: Incarnation, known: u64) -> Option<u64> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let newer = known > 0 && position(committed) > known;
        (newer && committed.nodes().all(|(id, _)| *id != who.0)).then(|| position(committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(of: &[u64]) -> BTreeSet<Incarnation> {
        of.iter().copied().map(Incarnation).collect()
    }

    fn rosters(said: &[(u64, u64, &[&str])]) -> Rosters {
        let mut rosters = Rosters::default();
        for (from, at, names) in said {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            rosters.insert(Incarnation(*from), *at, &names);
        }
        rosters
    }

    #[test]
    fn the_newest_roster_counts_and_replaces_an_older_one_of_the_same_member() {
        let name: Name = "az-c".parse().unwrap();
        let heard = rosters(&[(1, 7, &["az-a", "az-c"])]);
        assert!(heard.has(&name, 6, &ids(&[1, 2])));
        assert!(!heard.has(&name, 7, &ids(&[1, 2])), "what is known here is as new");
        assert!(!heard.has(&"az-d".parse().unwrap(), 6, &ids(&[1])), "it is not in it");
        let replaced = rosters(&[(1, 7, &["az-c"]), (1, 8, &["az-a"])]);
        assert!(!replaced.has(&name, 6, &ids(&[1])));
        let two = rosters(&[(1, 7, &["az-c"]), (2, 8, &["az-a"])]);
        assert!(!two.has(&name, 6, &ids(&[1, 2])), "the newest word of all counts");
        assert!(two.has(&name, 6, &ids(&[1])));
    }

    #[test]
    fn a_member_outside_the_group_vouches_for_nobody() {
        let name: Name = "az-c".parse().unwrap();
        let mut heard = rosters(&[(1, MAX_NUMBER, &["az-c"])]);
        assert!(heard.has(&name, 6, &ids(&[1])));
        assert!(!heard.has(&name, 6, &ids(&[2, 3])), "it has been removed since");
        heard.keep_only(&ids(&[2, 3]));
        assert!(!heard.has(&name, 6, &ids(&[1])), "and came back: what it said before is gone");
    }

    #[test]
    fn a_roster_that_no_group_can_have_is_not_kept() {
        let name: Name = "az-c".parse().unwrap();
        assert!(!rosters(&[(1, MAX_NUMBER + 1, &["az-c"])]).has(&name, 6, &ids(&[1])));
        let many: Vec<&str> = vec!["az-c"; MEMBERS_MAX + 1];
        assert!(!rosters(&[(1, 7, &many)]).has(&name, 6, &ids(&[1])));
    }
}
