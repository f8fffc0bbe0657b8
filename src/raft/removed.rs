//! Tracks whether this member has been removed from the cluster, and which member names it should still accept.
//!
//! The leader stops replicating to a voter when it removes that voter, so the voter may never receive the log entry of
//! its own removal. It finds out through its reports instead, which it still sends once a second. Each report
//! identifies the newest membership that includes the sender. If the receiver has a newer committed membership that
//! excludes the sender, it responds with the log position of that membership.
//!
//! The ledger lists the names of removed members. Their messages are refused even if a configuration file still lists
//! them (docs/internals/decisions/0041). However, an operator may add a removed member again. A member whose log lags behind
//! would keep refusing the re-added member, which may even be the leader by then. To prevent this, each response to a
//! report also lists the current members of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;

use super::SharedRaftState;
use super::codec::MAX_TERM_OR_INDEX;
use super::types::StoredMembership;
use vipd_model::MEMBERS_MAX;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Name, Term};
use vipd_runtime::clock;

/// Returns the position of `membership`, defined as its log index plus 1, or 0 if it has no log entry.
pub(super) fn membership_version(membership: &StoredMembership) -> u64 {
    membership.log_id().map_or(0, |id| id.index + 1)
}

/// How long this member trusts the ledger's list of removed names without hearing from a leader. The limit applies only
/// while this member is itself outside the cluster (see `may_admit`). It is long enough for several elections.
const LEADERLESS_LIMIT: Duration = Duration::from_secs(3);

/// Tracks whether this member still belongs to the cluster, and stores the member lists that the others report.
#[derive(Default)]
pub(super) struct OwnMembershipStatus {
    /// The position of the newest membership that includes this member; 0 if none does.
    included_at: AtomicU64,
    /// The position of the membership that removed this member; 0 unless this member is currently removed.
    removed_at: AtomicU64,
    rosters: Mutex<ReportedRosters>,
}

/// The list of member names that another member has reported, with the position of that membership.
#[derive(Debug)]
struct ReportedRoster {
    position: u64,
    names: BTreeSet<Name>,
}

/// The newest roster from each member.
#[derive(Default, Debug)]
struct ReportedRosters(BTreeMap<Incarnation, ReportedRoster>);

impl ReportedRosters {
    fn insert(&mut self, from: Incarnation, position: u64, names: &[String]) {
        if position <= MAX_TERM_OR_INDEX && names.len() <= MEMBERS_MAX {
            let names = names.iter().filter_map(|name| name.parse().ok()).collect();
            self.0.insert(from, ReportedRoster { position, names });
        }
    }

    fn retain_members(&mut self, members: &BTreeSet<Incarnation>) {
        self.0.retain(|id, _| members.contains(id));
    }

    /// Returns true if `name` is in the newest roster that any of `members` has reported. The roster must be newer than
    /// this member's own membership, which is at position `known`.
    fn is_in_newest_roster(&self, name: &Name, known: u64, members: &BTreeSet<Incarnation>) -> bool {
        let of_members = self.0.iter().filter(|(id, _)| members.contains(*id)).map(|(_, roster)| roster);
        let newest = of_members.max_by_key(|roster| roster.position).filter(|roster| roster.position > known);
        newest.is_some_and(|roster| roster.names.contains(name))
    }
}

impl OwnMembershipStatus {
    /// The position of the newest membership that includes this member; 0 if none does.
    pub(super) fn included_at(&self) -> u64 {
        self.included_at.load(Ordering::Relaxed)
    }

    /// The position of the membership that removed this member.
    pub(super) fn removed_at(&self) -> Option<u64> {
        Some(self.removed_at.load(Ordering::Relaxed)).filter(|at| *at > 0)
    }

    /// Records that the membership at position `at` includes this member. Returns true if this member had been removed
    /// and is now back in the cluster.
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
}

impl SharedRaftState {
    /// Updates whether this member belongs to the cluster, based on openraft's memberships. An addition counts as soon as
    /// it is in the log, but a removal counts only once it is committed.
    pub(super) fn update_own_membership(&self) {
        let Some(raft) = self.raft.get() else { return };
        let (included, excluded) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let includes_me = |m: &StoredMembership| m.nodes().any(|(id, _)| *id == self.incarnation.0);
            let effective = &metrics.membership_config;
            let committed = &metrics.committed_membership_config;
            let included = includes_me(effective).then(|| membership_version(effective));
            let excluded = (!includes_me(committed)).then(|| membership_version(committed));
            (included, excluded)
        };
        if let Some(at) = included {
            if self.own_membership.include(at) {
                tracing::info!(entry = at - 1, "the cluster has added this member again");
                self.update_elections();
            }
        } else if let Some(at) = excluded
            && self.own_membership.included_at() > 0
        {
            // The `included_at` check keeps a new member that has not joined yet from being marked as removed.
            self.mark_removed(at);
        }
    }

    /// Handles a peer's message that this member was removed by the membership at position `at`.
    ///
    /// This member ignores the message while it leads with a valid lease, or while its vote is promised to a leader. In
    /// those cases the message is probably wrong. A promise means that the leader has recently sent us an append, and
    /// it sends appends only to members. If the removal is real, the promise soon expires, and the peer repeats the
    /// message in response to our next report.
    pub(super) fn on_removal_reported(&self, at: u64) {
        let now = clock::now();
        let leads = self.gate.current().is_some_and(|permit| now < permit.deadline());
        // The response does not say whether the peer has seen the leader exit, so pass `Term(0)` for "no exit seen".
        // `check_may_vote` releases the promise early only if both members have seen the exit.
        let bound = !self.promise.lock().may_vote(now, Term(0));
        if leads || bound || at > MAX_TERM_OR_INDEX {
            tracing::debug!(at, leads, bound, "ignoring a report that the cluster has removed this member");
        } else {
            self.mark_removed(at);
        }
    }

    /// Marks this member as removed by the membership at position `at`. Does nothing if a newer membership includes
    /// this member. A removed member neither votes nor campaigns, and gives up the VIP once no route points at it. Its
    /// data directory is left untouched.
    pub(super) fn mark_removed(&self, at: u64) {
        if !self.own_membership.exclude(at) {
            return;
        }
        tracing::error!(
            entry = at - 1,
            "the cluster has removed this member: it neither votes nor becomes the owner, and gives up the address once no \
             route points to it; stop vipd here, or add this member again, on a host that is a member: vipctl member add {0} \
             --peer HOST:PORT, then vipctl member promote {0}",
            self.name
        );
        self.update_elections();
        self.view_changed.notify_one();
    }

    /// Enables or disables campaigning. This member must not campaign if it is in quarantine (FENCING.md, hole 2), has
    /// been removed, has a rolled-back data directory, or is a clone.
    pub(super) fn update_elections(&self) {
        let quarantine_ended = !self.quarantine.is_active() || mutant::on(Mutant::QuarantineCampaign);
        let may = quarantine_ended
            && self.own_membership.removed_at().is_none()
            && self.rollback_detector.may_campaign()
            && !self.clone_detector.is_clone();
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
    /// The ledger's list of removed names is ignored if we are outside the cluster ourselves and have not heard from
    /// another leader recently. Our copy of the ledger may then be stale, and still list a member that has since been
    /// added again. Ignoring the list is safe, because we cannot vote while we are outside the cluster.
    pub(super) fn may_admit(&self, name: &Name, sender: Incarnation) -> bool {
        let listed = self.configured_members.iter().any(|m| m.name == *name);
        let Some(raft) = self.raft.get() else { return listed };
        let (members, included, am_in, committed_at) = {
            let metrics = raft.server_metrics();
            let metrics = metrics.borrow_watched();
            let effective = &metrics.membership_config;
            let committed = &metrics.committed_membership_config;
            // Check the committed membership too, because the effective (latest) one might never be committed.
            let nodes = || effective.nodes().chain(committed.nodes());
            let members: BTreeSet<_> = nodes().map(|(id, _)| Incarnation(*id)).collect();
            let included = nodes().any(|(_, node)| node.name == name.as_str());
            let am_in = effective.nodes().any(|(id, _)| *id == self.incarnation.0)
                && self.own_membership.removed_at().is_none();
            (members, included, am_in, membership_version(committed))
        };
        // The sender's own appends do not count. Otherwise each one would lock it out before we could catch up.
        let hears_other_leader = self.contact_times.last_leader() != sender
            && clock::now().since(self.contact_times.last_append_at()) < LEADERLESS_LIMIT;
        let removed = (am_in || hears_other_leader) && self.applied.borrow().ledger.removed.contains(name);
        included
            || (listed && !removed)
            || self.own_membership.rosters.lock().is_in_newest_roster(name, committed_at, &members)
    }

    /// Stores the member list reported by the member `from`. Drops any lists reported by members that have since left
    /// the cluster.
    pub(super) fn store_roster(&self, from: Incarnation, position: u64, names: &[String]) {
        let members = self.nodes().into_keys().collect();
        let mut rosters = self.own_membership.rosters.lock();
        rosters.insert(from, position, names);
        rosters.retain_members(&members);
    }

    /// Returns the position and the member names of the latest committed membership.
    pub(super) fn committed_roster(&self) -> (u64, Vec<String>) {
        let Some(raft) = self.raft.get() else { return (0, Vec::new()) };
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let names: BTreeSet<_> = committed.nodes().map(|(_, node)| node.name.clone()).collect();
        (membership_version(committed), names.into_iter().collect())
    }

    /// Checks whether the member `who` has been removed. If so, returns the position of our committed membership.
    /// `known` comes from that member's report: it is the position of the last membership that included the member, or
    /// 0 if there is none.
    pub(super) fn find_removal(&self, who: Incarnation, known: u64) -> Option<u64> {
        let metrics = self.raft.get()?.server_metrics();
        let metrics = metrics.borrow_watched();
        let committed = &metrics.committed_membership_config;
        let newer = known > 0 && membership_version(committed) > known;
        (newer && committed.nodes().all(|(id, _)| *id != who.0)).then(|| membership_version(committed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(of: &[u64]) -> BTreeSet<Incarnation> {
        of.iter().copied().map(Incarnation).collect()
    }

    fn rosters(said: &[(u64, u64, &[&str])]) -> ReportedRosters {
        let mut rosters = ReportedRosters::default();
        for (from, at, names) in said {
            let names: Vec<String> = names.iter().map(ToString::to_string).collect();
            rosters.insert(Incarnation(*from), *at, &names);
        }
        rosters
    }

    #[test]
    fn only_the_newest_roster_counts() {
        let name: Name = "az-c".parse().unwrap();
        let heard = rosters(&[(1, 7, &["az-a", "az-c"])]);
        assert!(heard.is_in_newest_roster(&name, 6, &ids(&[1, 2])));
        assert!(!heard.is_in_newest_roster(&name, 7, &ids(&[1, 2])), "the local membership is just as new");
        assert!(
            !heard.is_in_newest_roster(&"az-d".parse().unwrap(), 6, &ids(&[1])),
            "az-d is not in the roster"
        );
        let replaced = rosters(&[(1, 7, &["az-c"]), (1, 8, &["az-a"])]);
        assert!(!replaced.is_in_newest_roster(&name, 6, &ids(&[1])));
        let two = rosters(&[(1, 7, &["az-c"]), (2, 8, &["az-a"])]);
        assert!(!two.is_in_newest_roster(&name, 6, &ids(&[1, 2])), "the newest roster of any member counts");
        assert!(two.is_in_newest_roster(&name, 6, &ids(&[1])));
    }

    #[test]
    fn rosters_from_removed_members_are_ignored() {
        let name: Name = "az-c".parse().unwrap();
        let mut heard = rosters(&[(1, MAX_TERM_OR_INDEX, &["az-c"])]);
        assert!(heard.is_in_newest_roster(&name, 6, &ids(&[1])));
        assert!(!heard.is_in_newest_roster(&name, 6, &ids(&[2, 3])), "member 1 has been removed");
        heard.retain_members(&ids(&[2, 3]));
        assert!(
            !heard.is_in_newest_roster(&name, 6, &ids(&[1])),
            "member 1 has rejoined, but its old roster is gone"
        );
    }

    #[test]
    fn an_impossible_roster_is_dropped() {
        let name: Name = "az-c".parse().unwrap();
        assert!(!rosters(&[(1, MAX_TERM_OR_INDEX + 1, &["az-c"])]).is_in_newest_roster(&name, 6, &ids(&[1])));
        let many: Vec<&str> = vec!["az-c"; MEMBERS_MAX + 1];
        assert!(!rosters(&[(1, 7, &many)]).is_in_newest_roster(&name, 6, &ids(&[1])));
    }
}
