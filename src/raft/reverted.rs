//! Detects a data directory that was rolled back to an earlier state by restoring a backup or a disk snapshot.
//!
//! A member with such a directory has forgotten votes that it gave and entries that it acknowledged. A majority that
//! includes this member could elect a leader that lacks committed entries. So the member stays out of Raft until it has
//! joined again with an empty directory.
//!
//! Each member counts the changes saved in its data directory, and this count never decreases. Every message carries
//! two counts: `saved` is the sender's own, and `known` is the highest count that the receiver has reported to the
//! sender. If `known` exceeds the receiver's current count, the receiver knows that its directory is an older copy. A
//! member checks only its own directory. A drop in a peer's count proves nothing, because messages can arrive out of
//! order.
//!
//! ```text
//!   az-c  812 changes --answer to an append--> az-a  remembers 812 for that directory
//!   az-c  starts with a copy that has 640
//!   az-a  append, known = 812 -------------> az-c  refuses it, and everything else that is meant for that directory
//!   az-c  Join, reverted ------------------> leader: have the others a majority?
//!         <-- start_over -------------------
//!   az-c  abandons the directory, starts again with an empty one, and joins as a new incarnation (`join.rs`)
//! ```
//!
//! If so many members have lost data that the others can never form a majority, the older copies are the best that is left.
//! They vote again once all other members are present, and do not campaign until they have caught up with a leader. So the newest log
//! wins, unless they restart in between.
//!
//! The peers' counts are kept only in memory. So a rollback goes undetected if all members that knew the higher count
//! have since restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::join::{ClusterJoinError, JoinRefusals};
use super::store::StoreError;
use super::types::MembershipNode;
use super::{DataLossKind, SharedRaftState};
use vipd_api::proto;
use vipd_engine::decide::absent_after;
use vipd_engine::decide::timing::REPORT_TIMEOUT;
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, MEMBERS_MAX, Term, truncate};
use vipd_runtime as runtime;
use vipd_runtime::clock;

/// The explanation that a member with a rolled-back directory sends to the other members. It appears in `status`.
pub(super) const OLDER_COPY_REASON: &str = "its data directory is an older copy of itself, from a backup or a disk snapshot; it does not vote, and starts over \
     with an empty one as soon as the others have a majority";

/// The interval at which a member asks for permission to start over with an empty directory.
const START_OVER_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for each request for permission to start over.
const START_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// The state used to detect that a data directory has been replaced by an older copy.
#[derive(Default)]
pub(super) struct DataRollbackDetector {
    /// The highest count of saved changes that each incarnation has reported.
    saved_counts: Mutex<BTreeMap<Incarnation, u64>>,
    directory_state: watch::Sender<DataDirectoryState>,
}

impl DataRollbackDetector {
    /// Records how many saved changes an incarnation has reported. If the map is full, incarnations that are not in
    /// `members` are evicted.
    pub(super) fn note_saved_count(
        &self,
        of: Incarnation,
        saved: u64,
        members: impl FnOnce() -> BTreeMap<Incarnation, MembershipNode>,
    ) {
        if saved == 0 {
            return;
        }
        let mut counts = self.saved_counts.lock();
        if !counts.contains_key(&of) && counts.len() >= 2 * MEMBERS_MAX {
            let members = members();
            counts.retain(|id, _| members.contains_key(id));
        }
        let highest = counts.entry(of).or_default();
        *highest = saved.max(*highest);
    }

    /// Returns the highest count of saved changes that the given incarnation has reported, or 0 if it has reported
    /// none.
    pub(super) fn saved_count(&self, of: Incarnation) -> u64 {
        self.saved_counts.lock().get(&of).copied().unwrap_or(0)
    }

    /// Marks this directory as an older copy if `known` exceeds `saved`. `saved` is our current count of saved changes,
    /// and `known` is the highest count that a peer has received from us. Returns true if the directory was newly
    /// marked.
    fn detect_rollback(&self, saved: u64, known: u64, has_permit: impl FnOnce() -> bool) -> bool {
        if known <= saved || self.is_rolled_back() || mutant::on(Mutant::OlderCopy) {
            return false;
        }
        // Ignore the peer's count while we hold a permit. Otherwise one false message could depose a valid leader.
        if has_permit() {
            tracing::debug!(
                known,
                saved,
                "ignoring a report that this data directory is an older copy: this member is the owner"
            );
            return false;
        }
        self.set_directory_state(DataDirectoryState::OlderCopy);
        tracing::error!(
            saved,
            known,
            "this data directory is an older copy of itself: it lacks entries or votes that this member had saved and reported \
             to the others, as after restoring a backup or a disk snapshot. This member does not vote. It starts over with an \
             empty directory as soon as the other members have a majority, so bring them back; do not empty data_dir by hand."
        );
        true
    }

    /// Whether this member's directory is known to be an older copy.
    pub(super) fn is_rolled_back(&self) -> bool {
        matches!(
            *self.directory_state.borrow(),
            DataDirectoryState::OlderCopy | DataDirectoryState::Abandoned
        )
    }

    /// An older copy must not lead, because it would undo the entries that it lacks.
    pub(super) fn may_campaign(&self) -> bool {
        *self.directory_state.borrow() == DataDirectoryState::Current
    }

    /// Takes this member out of Raft, and makes its process restart.
    pub(super) fn abandon_and_restart(&self) {
        self.set_directory_state(DataDirectoryState::Abandoned);
    }

    fn set_directory_state(&self, directory: DataDirectoryState) {
        self.directory_state.send_replace(directory);
    }

    /// Waits until this member has abandoned its data directory.
    pub(super) fn wait_until_abandoned(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut directory = self.directory_state.subscribe();
        async move {
            if directory.wait_for(|directory| *directory == DataDirectoryState::Abandoned).await.is_err() {
                pending().await
            }
        }
    }
}

/// The state of this member's own directory, as far as it knows.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum DataDirectoryState {
    #[default]
    Current,
    /// The directory was rolled back, and lacks changes that this member had saved.
    OlderCopy,
    /// The directory is an older copy, but the cluster needs its vote. It has not caught up with a leader yet.
    Resumed,
    /// The directory or its log was abandoned, so the process has to restart.
    Abandoned,
}

impl SharedRaftState {
    /// Checks whether our data directory has been rolled back. `known` is the highest count of saved changes that a
    /// peer has received from us.
    pub(super) fn check_for_rollback(&self, known: u64) {
        if self
            .rollback_detector
            .detect_rollback(self.store.saved_changes(), known, || self.has_unexpired_permit())
        {
            self.update_elections();
        }
    }

    fn has_unexpired_permit(&self) -> bool {
        self.gate.current().is_some_and(|permit| clock::now() < permit.deadline())
    }

    /// A member has caught up once it has applied an entry of the present leader.
    pub(super) fn on_append_accepted(&self, term: Term) {
        if self.applied.borrow().term >= term.0 {
            self.on_caught_up();
        }
    }

    pub(super) fn on_caught_up(&self) {
        if *self.rollback_detector.directory_state.borrow() == DataDirectoryState::Resumed {
            self.rollback_detector.set_directory_state(DataDirectoryState::Current);
            self.update_elections();
        }
    }

    /// Records that the sender of `request` has lost its data, if it uses a voter's name.
    pub(super) fn note_lost_data(&self, request: &proto::JoinRequest) {
        let nodes = self.nodes();
        let id = Incarnation(request.incarnation);
        let listed = nodes.iter().find(|(_, node)| node.name == request.member);
        let loss = if request.reverted { DataLossKind::Restored } else { DataLossKind::Emptied };
        if let Some((listed, _)) = listed
            && nodes.contains_key(&id) == request.reverted
            && self.check_same_cluster(request).is_ok()
        {
            self.lost_data.note(if request.reverted { id } else { *listed }, loss, clock::now());
        }
    }
}

/// Returns true if the voters that still have their data are all present, and are no majority.
pub(super) fn are_older_copies_needed(shared: &SharedRaftState, request: &proto::JoinRequest) -> bool {
    let Some(raft) = shared.raft.get() else { return false };
    if shared.check_same_cluster(request).is_err()
        || !shared.rollback_detector.may_campaign()
        || !shared.is_voter()
    {
        return false;
    }
    let now = clock::now();
    let lost = shared.lost_data.recent(now, &shared.nodes());
    let heard = shared.reports.watch_received().borrow().clone();
    let voters = raft.server_metrics().borrow_watched().membership_config.get_joint_config().clone();
    let mut intact = BTreeSet::from([shared.incarnation]);
    for (id, node) in
        shared.other_nodes().into_iter().filter(|(id, _)| voters.iter().any(|set| set.contains(&id.0)))
    {
        let Ok(name) = node.name.parse() else { return false };
        if lost.contains_key(&name) {
            continue;
        }
        if heard.get(&name).is_none_or(|(at, _)| now.since(*at) >= REPORT_TIMEOUT) {
            return false;
        }
        intact.insert(id);
    }
    !is_majority(&voters, |id| intact.contains(&id))
}

fn is_majority(voters: &[BTreeSet<u64>], is_present: impl Fn(Incarnation) -> bool) -> bool {
    voters.iter().all(|set| set.iter().filter(|id| is_present(Incarnation(**id))).count() * 2 > set.len())
}

/// Returns true if a majority answers this leader, not counting the `old` directories.
pub(super) fn has_majority_without_old(shared: &SharedRaftState, old: &BTreeSet<Incarnation>) -> bool {
    let Some(raft) = shared.raft.get() else { return false };
    let voters = raft.server_metrics().borrow_watched().membership_config.get_joint_config().clone();
    // `absent_after` expects the maximum election timeout, which equals the lease duration.
    let patience = absent_after(Duration::from_millis(shared.lease_ms));
    let now = clock::now();
    is_majority(&voters, |id| {
        let answers = shared
            .contact_times
            .last_acknowledged_at(id)
            .is_some_and(|answered| now.since(answered) < patience);
        !old.contains(&id) && (id == shared.incarnation || answers)
    })
}

/// Runs on the leader, and decides whether a member may abandon its rolled-back data directory. This is allowed only if
/// the other members form a majority without that member. Otherwise the abandoned log might hold the last copy of an
/// entry.
pub(super) fn allow_start_over(
    shared: &SharedRaftState,
    request: &proto::JoinRequest,
) -> Result<(), ClusterJoinError> {
    shared.raft.get().filter(|raft| raft.is_leader()).ok_or(ClusterJoinError::NotLeader)?;
    shared.check_same_cluster(request)?;
    let name = truncate(&request.member);
    let old = Incarnation(request.incarnation);
    if !has_majority_without_old(shared, &[old].into()) {
        return Err(ClusterJoinError::NoMajorityWithout(name));
    }
    tracing::warn!(
        member = %name,
        incarnation = %old,
        "its data directory is an older copy of itself: it lacks entries that it had acknowledged. It starts over with an \
         empty directory and joins again"
    );
    // Let the new incarnation join without the usual wait for the old one to fall silent. The member itself has told us
    // that it no longer uses the old directory.
    shared.contact_times.forget_acknowledgement(old);
    Ok(())
}

/// Whenever this directory turns out to be an older copy, asks the other members what to do.
pub(super) async fn recover_from_rollback(shared: Arc<SharedRaftState>) {
    let mut directory = shared.rollback_detector.directory_state.subscribe();
    let mut refusals = JoinRefusals::default();
    while directory.wait_for(|directory| *directory == DataDirectoryState::OlderCopy).await.is_ok() {
        for (name, address) in shared.known_peers() {
            let request = shared.join_request(true);
            let call = shared
                .connections
                .call(&name, &address, START_OVER_TIMEOUT, |mut c| async move { c.join(request).await });
            let Ok(mut answer) = call.await else { continue };
            match apply_join_response(&shared, &answer).await {
                Ok(true) => break,
                Ok(false) => {}
                Err(error) => answer.reason = error.to_string(),
            }
            if let Some(why) = refusals.record_response(&address, &answer) {
                tracing::warn!(by = %address, "this member cannot start over yet: {why}");
            }
        }
        runtime::sleep(START_OVER_INTERVAL).await;
    }
}

/// Returns false if `answer` is a refusal.
async fn apply_join_response(
    shared: &SharedRaftState,
    answer: &proto::JoinResponse,
) -> Result<bool, StoreError> {
    if answer.start_over {
        shared.store.abandon()?;
        shared.rollback_detector.abandon_and_restart();
    } else if let Some(known) = answer.resume_after {
        // Otherwise the next message would reveal the older copy again.
        shared.store.raise_saved_changes(known).await?;
        tracing::warn!(
            "the other members can have no majority without this one, so it votes with its older data, and catches up from the \
             next owner. Check vipctl status for changes that only the restored members knew"
        );
        shared.rollback_detector.set_directory_state(DataDirectoryState::Resumed);
    } else {
        return Ok(false);
    }
    Ok(true)
}
