//! Detects that this member has applied entries which the leader's log does not have, and rebuilds its ledger.
//!
//! Raft rules that out, unless a majority has started from backups while the other members were down. The two histories then
//! differ in one of three ways:
//!
//! - **In their terms.** Each append shows that. openraft does not look, because it trusts every committed entry.
//! - **In the leader of one term,** because the restored members have forgotten their votes, and have used the term again.
//!   Each append shows that too.
//! - **Only in their content or length,** if that term has also had the same leader. So the leader answers each report with
//!   the end of its log and a checksum of its ledger.
//!
//! The member keeps its identity and its vote, so it can rebuild even if the others have no majority without it. It sets its
//! ledger aside, and restarts without its log. Once it has the leader's, it logs which of the operators' orders differ.

use std::io;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;

use super::SharedRaftState;
use super::types::{LogId, Raft, Vote};
use crate::store::{AppliedLedger, DurableMemberState, StoreError};
use vipd_api::problem::NameList;
use vipd_api::proto;
use vipd_engine::ledger::Ledger;
use vipd_model::Incarnation;
use vipd_model::mutant::{self, Mutant};
use vipd_runtime::lasting_fault::FaultLogLimiter;
use vipd_runtime::{self as runtime, clock};

/// A report does not wait longer for a Raft task that is busy with the disk.
const RAFT_STATE_TIMEOUT: Duration = Duration::from_millis(5);

/// Raise this whenever the same log would lead to another [`checksum`]. Otherwise every follower would drop its log in an upgrade.
const CHECKSUM_VERSION: u32 = 0;

/// How far this member is with the rebuilding of its ledger.
pub(super) struct LedgerRebuild(Mutex<LedgerRebuildState>);

struct LedgerRebuildState {
    /// This process has started without the log, and its ledger has not matched the leader's yet.
    is_unconfirmed: bool,
    failure: Option<String>,
    log_limit: FaultLogLimiter,
}

impl LedgerRebuild {
    pub(super) fn new(has_dropped_log: bool) -> Self {
        let log_limit = FaultLogLimiter::default();
        Self(Mutex::new(LedgerRebuildState { is_unconfirmed: has_dropped_log, failure: None, log_limit }))
    }

    fn is_unconfirmed(&self) -> bool {
        self.0.lock().is_unconfirmed
    }

    /// Why this member's ledger stays different from the leader's.
    pub(super) fn failure(&self) -> Option<String> {
        self.0.lock().failure.clone()
    }

    fn fail(&self, why: String) {
        let mut progress = self.0.lock();
        if progress.log_limit.failed(&why) {
            tracing::error!("this member's ledger differs from the owner's, and cannot be rebuilt: {why}");
        }
        progress.failure = Some(why);
    }

    /// Records that the ledger matches the leader's. Returns true if that completes a rebuild.
    fn confirm(&self) -> bool {
        let mut progress = self.0.lock();
        progress.failure = None;
        std::mem::take(&mut progress.is_unconfirmed)
    }
}

struct RaftLogDropOutcome {
    /// Why the ledger could not be set aside. A full disk must not prevent the rebuild.
    ledger_error: Option<io::Error>,
}

/// Sets `ledger` aside, and only then marks the log as dropped. In the other order, a crash in between would lose the ledger.
fn drop_log(
    store: &dyn DurableMemberState,
    ledger: Option<&Ledger>,
) -> Result<RaftLogDropOutcome, StoreError> {
    let ledger_error = ledger.and_then(|ledger| store.set_ledger_aside(ledger).err());
    store.drop_log()?;
    Ok(RaftLogDropOutcome { ledger_error })
}

/// Describes how the orders and the members differ. An operator may have changed either ledger since the histories have split.
fn describe_differences(dropped: &Ledger, now: &Ledger) -> Vec<String> {
    let lacking = orders_only_in(dropped, now)
        .into_iter()
        .map(|order| format!("lacks {order}: repeat it, if it is still wanted"));
    let extra = orders_only_in(now, dropped)
        .into_iter()
        .map(|order| format!("has {order}, which the dropped one did not have"));
    lacking.chain(extra).collect()
}

/// Describes the operators' orders that `ledger` has and `other` lacks.
fn orders_only_in(ledger: &Ledger, other: &Ledger) -> Vec<String> {
    let added = ledger.members.difference(&other.members).filter(|name| !other.removed.contains(name));
    let removed = ledger.removed.iter().filter(|name| other.members.contains(*name));
    let mut orders: Vec<String> = added.map(|name| format!("the addition of {name}")).collect();
    orders.extend(removed.map(|name| format!("the removal of {name}")));
    orders.extend(ledger.drained.difference(&other.drained).map(|name| format!("the drain of {name}")));
    orders.extend((ledger.paused.is_some() && other.paused.is_none()).then(|| "the pause".to_owned()));
    orders
}

/// Returns true if a log that has the entry `theirs` cannot have the entry that was `applied`.
fn contradicts(theirs: LogId, applied: &AppliedLedger) -> bool {
    let by_index = theirs.index.cmp(&applied.index);
    let by_term = theirs.leader_id.term.cmp(&applied.term);
    // Terms never fall along a log.
    applied.index > 0 && by_term.is_ne() && by_term != by_index
}

/// The checksum covers only what every release stores alike.
fn checksum(AppliedLedger { ledger, .. }: &AppliedLedger) -> u32 {
    let claim = ledger.claim.as_ref().map(|claim| (claim.epoch, claim.at));
    let moves: Vec<_> = ledger.moves.iter().map(|moved| (moved.epoch, moved.at)).collect();
    let assignees: Vec<_> = ledger.assignment.assignees.values().collect();
    let text =
        serde_json::to_vec(&(claim, moves, assignees, &ledger.drained, ledger.paused)).unwrap_or_default();
    crc32fast::hash(&text)
}

/// What a follower knew before it sent a report to its leader.
#[derive(Clone, Copy)]
pub(super) struct FollowerLogPosition {
    term: u64,
    applied_index: u64,
}

#[derive(PartialEq, Eq, Debug)]
enum LedgerComparison {
    Same,
    Different,
    /// The two have not applied the same number of entries, or the answer is of another term.
    Unknown,
}

fn compare(
    before: FollowerLogPosition,
    own: &AppliedLedger,
    leader: &proto::LeadersState,
) -> LedgerComparison {
    if leader.term != before.term {
        return LedgerComparison::Unknown;
    }
    // A leader has every entry that was committed before it answered.
    if leader.last_log_index < before.applied_index {
        return LedgerComparison::Different;
    }
    let Some(theirs) = leader.applied.filter(|theirs| theirs.index == own.index) else {
        return LedgerComparison::Unknown;
    };
    let has_other_content = leader.checksum_version == CHECKSUM_VERSION && leader.checksum != checksum(own);
    if theirs.term != own.term || has_other_content {
        LedgerComparison::Different
    } else {
        LedgerComparison::Same
    }
}

impl SharedRaftState {
    /// Checks the ids in a message from the leader of `vote`. Returns false if Raft must not see the message.
    pub(super) async fn check_log_agreement(&self, raft: &Raft, vote: &Vote, ids: &[LogId]) -> bool {
        let applied = self.applied.borrow().clone();
        let own = raft.server_metrics().borrow_watched().vote;
        let is_rival =
            own.committed && own.leader_id.term == vote.leader_id.term && own.leader_id != vote.leader_id;
        let has_diverged =
            (is_rival && !self.has_working_leader()) || ids.iter().any(|id| contradicts(*id, &applied));
        if !has_diverged || mutant::on(Mutant::Diverged) {
            return true;
        }
        // A deposed leader may lack committed entries, and Raft rejects its messages.
        let own_term = raft.with_raft_state(|state| state.vote_ref().leader_id.term).await;
        if !own_term.is_ok_and(|own| own <= vote.leader_id.term) {
            return true;
        }
        self.rebuild_ledger(&applied);
        false
    }

    /// Of two leaders of one term, the one with a majority stays.
    fn has_working_leader(&self) -> bool {
        let now = clock::now();
        self.gate.current().is_some_and(|permit| now < permit.deadline())
            || now.since(self.contact_times.last_append_at()) < Duration::from_millis(self.lease_ms)
    }

    /// Returns `None` unless this member is the leader.
    pub(super) async fn read_leader_state(&self) -> Option<proto::LeadersState> {
        let raft = self.raft.get().filter(|raft| raft.is_leader())?;
        // The metrics may lag behind the log, and a follower would then drop a sound one.
        let read = raft.with_raft_state(|state| (state.vote_ref().leader_id, state.log_ids.last().copied()));
        let (leader, last) = runtime::timeout(RAFT_STATE_TIMEOUT, read).await.ok()?.ok()?;
        let applied = self.applied.borrow();
        (leader.voted_for == self.incarnation.0).then_some(proto::LeadersState {
            term: leader.term,
            last_log_index: last?.index,
            applied: Some(proto::LogId { term: applied.term, index: applied.index }),
            checksum: checksum(&applied),
            checksum_version: CHECKSUM_VERSION,
        })
    }

    /// Returns `None` unless this member follows `other`.
    pub(super) fn position_if_following(&self, other: Incarnation) -> Option<FollowerLogPosition> {
        let applied_index = self.applied.borrow().index;
        let term = self.raft.get()?.server_metrics().borrow_watched().vote.leader_id.term;
        (self.leader() == Some(other)).then_some(FollowerLogPosition { term, applied_index })
    }

    pub(super) fn compare_with_leader(&self, before: FollowerLogPosition, leader: &proto::LeadersState) {
        if mutant::on(Mutant::Diverged) {
            return;
        }
        let own = self.applied.borrow().clone();
        match compare(before, &own, leader) {
            LedgerComparison::Same if self.rebuild.confirm() => self.log_lost_orders(&own.ledger),
            LedgerComparison::Same | LedgerComparison::Unknown => {}
            // Another rebuild would change nothing.
            LedgerComparison::Different if self.rebuild.is_unconfirmed() => {
                self.rebuild.fail("the owner's log leads to another ledger here".to_owned());
            }
            LedgerComparison::Different => self.rebuild_ledger(&own),
        }
    }

    fn rebuild_ledger(&self, AppliedLedger { ledger, index, .. }: &AppliedLedger) {
        if self.rollback_detector.is_rolled_back() {
            return;
        }
        // Log the orders first. After a crash, the member may no longer know that the last of them was committed.
        if self.rebuild.failure().is_none() {
            tracing::error!(
                index,
                members = %NameList::of(&ledger.members),
                drained = %NameList::of(&ledger.drained),
                paused = ledger.paused.is_some(),
                "this member has applied log entries that the owner does not have, as happens after a majority has started from \
                 backups. It drops its log, and rebuilds its ledger from the owner's"
            );
        }
        // A ledger that is still being rebuilt must not replace the evidence.
        let evidence = if self.rebuild.is_unconfirmed() { None } else { Some(&**ledger) };
        let dropped = match drop_log(&*self.store, evidence) {
            Ok(dropped) => dropped,
            Err(error) => {
                let cause = std::error::Error::source(&error).map_or_default(|source| format!(": {source}"));
                return self.rebuild.fail(format!("{error}{cause}"));
            }
        };
        if let Some(error) = dropped.ledger_error {
            tracing::warn!(%error, "the ledger cannot be set aside, so compare the line above with vipctl status");
        }
        self.rollback_detector.abandon_and_restart();
    }

    fn log_lost_orders(&self, now: &Ledger) {
        let Some(dropped) = self.store.dropped_ledger() else { return };
        tracing::info!("the ledger is rebuilt; dropped-ledger.json in the data directory has the former one");
        for difference in describe_differences(&dropped, now) {
            tracing::warn!("the owner's ledger {difference}");
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_leader_with_a_shorter_log_or_another_ledger_differs() {
        let own = AppliedLedger { index: 10, term: 4, ..AppliedLedger::default() };
        let compared = |term, last_log_index, index, checksum, checksum_version| {
            let applied = Some(proto::LogId { term: 4, index });
            let leader = proto::LeadersState { term, last_log_index, applied, checksum, checksum_version };
            compare(FollowerLogPosition { term: 4, applied_index: 10 }, &own, &leader)
        };
        let same = checksum(&own);
        let ours = CHECKSUM_VERSION;
        assert_eq!(compared(4, 10, 10, same, ours), LedgerComparison::Same);
        assert_eq!(compared(4, 10, 10, !same, ours + 1), LedgerComparison::Same);
        assert_eq!(compared(4, 12, 9, !same, ours), LedgerComparison::Unknown);
        assert_eq!(compared(3, 6, 6, !same, ours), LedgerComparison::Unknown);
        assert_eq!(compared(4, 10, 10, !same, ours), LedgerComparison::Different);
        assert_eq!(compared(4, 6, 6, same, ours), LedgerComparison::Different);
    }

    fn ledger_of(entries: impl IntoIterator<Item = Value>) -> Ledger {
        let mut ledger = Ledger::default();
        for (index, entry) in (1..).zip(entries) {
            ledger.apply(
                index,
                entry["term"].as_u64().unwrap_or(index),
                &serde_json::from_value(entry).unwrap(),
            );
        }
        ledger
    }

    /// If this fails, raise `CHECKSUM_VERSION`. The log has more moves than the ledger keeps.
    #[test]
    fn the_checksum_of_a_log_is_pinned() {
        let phases = serde_json::to_value(vipd_engine::ledger::MovePhaseDurations::default()).unwrap();
        let moves = (1..=300_u64).flat_map(|term| {
            let member = ["a", "b", "c"][term as usize % 3];
            let epoch = 2 * term - 1;
            [
                json!({"type": "claim", "member": member, "term": term, "at": 1000 * term, "routes": []}),
                json!({"type": "moved", "term": term, "epoch": epoch, "phases": phases, "total_us": 1, "in_sync": true, "request_ids": []}),
            ]
        });
        let orders = [json!({"type": "drain", "member": "b"}), json!({"type": "pause", "at": 7})];
        let mut ledger = ledger_of(moves.chain(orders));
        ledger.assignment.assignees.insert("rtb-0a".parse().unwrap(), "c".parse().unwrap());
        assert!(
            (2..300).contains(&ledger.moves.len()) && ledger.paused.is_some() && !ledger.drained.is_empty()
        );
        let applied = AppliedLedger { ledger: ledger.into(), ..AppliedLedger::default() };
        assert_eq!((CHECKSUM_VERSION, checksum(&applied)), (0, 2_636_462_732));
    }

    /// A directory in the place of a file stops the work at that file.
    #[test]
    fn the_ledger_is_on_disk_before_the_log_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let [cluster, member] = ["edge", "az-a"].map(|name| name.parse().unwrap());
        let store = crate::store::RaftStore::open(dir.path(), &cluster, &member, std::sync::Arc::new(|_| ()))
            .unwrap();
        let ledger = ledger_of([json!({"type": "pause", "at": 7})]);
        let [marker, file] = ["diverged", "dropped-ledger.json"].map(|name| dir.path().join(name));
        std::fs::create_dir(&marker).unwrap();
        assert!(drop_log(&store, Some(&ledger)).is_err());
        assert_eq!(store.dropped_ledger().as_ref(), Some(&ledger));

        std::fs::remove_file(&file).unwrap();
        std::fs::rename(&marker, &file).unwrap();
        assert!(drop_log(&store, Some(&ledger)).unwrap().ledger_error.is_some());
        assert!(marker.is_file());
    }

    #[test]
    fn each_lost_order_is_named() {
        let names = |names: &[&str]| names.iter().map(|name| name.parse().unwrap()).collect();
        let now = Ledger { members: names(&["a", "b", "c"]), drained: names(&["a"]), ..Ledger::default() };
        let dropped = ledger_of([json!({"type": "drain", "member": "b"}), json!({"type": "pause", "at": 7})]);
        let dropped =
            Ledger { members: names(&["a", "b", "d"]), removed: ["c".parse().unwrap()].into(), ..dropped };
        let found = describe_differences(&dropped, &now);
        let beginnings = Vec::from_iter(found.iter().filter_map(|line| line.split([':', ',']).next()));
        let expected = [
            "lacks the addition of d",
            "lacks the removal of c",
            "lacks the drain of b",
            "lacks the pause",
            "has the drain of a",
        ];
        assert_eq!(beginnings, expected);
        assert!(describe_differences(&now, &now).is_empty());
    }

    #[test]
    fn only_an_impossible_id_contradicts() {
        let applied = AppliedLedger { index: 10, term: 4, ..AppliedLedger::default() };
        let contradict =
            |index| [3, 4, 5].map(|term| contradicts(LogId::new_term_index(term, index), &applied));
        assert_eq!(contradict(9), [false, false, true]);
        assert_eq!(contradict(10), [true, false, true]);
        assert_eq!(contradict(11), [true, false, false]);
    }
}
