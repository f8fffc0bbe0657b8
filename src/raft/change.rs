//! Carries out the membership changes that `decide` requests, one at a time. Raft rejects a change proposed by a
//! deposed leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::vote::RaftLeaderId as _;

use super::SharedRaftState;
use super::form::send_hello;
use super::types::{MembershipNode, Raft, RaftMetrics, TypeConfig};
use vipd_engine::decide::{MembershipChange, RequestRefusal};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{ClusterId, Incarnation, MemberDescription, Time};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::fault;

/// How long a membership change may take. A change commits at most two entries, but may have to wait until a new
/// leader's first entry is committed.
const CHANGE_DEADLINE: Duration = Duration::from_secs(5);

/// The minimum time that a new member is given to catch up. This is enough because the ledger is small.
const CATCH_UP_WAIT: Duration = Duration::from_secs(10);

/// How long to wait for a newcomer's first report. Members report once a second.
const FIRST_REPORT_WAIT: Duration = Duration::from_secs(3);

/// The polling interval while waiting for a new member to respond.
const HELLO_INTERVAL: Duration = Duration::from_millis(200);

/// openraft's description of a membership change, with vipd's id and node types.
pub(super) type RaftMembershipChange = ChangeMembers<u64, MembershipNode>;

/// Carries out the membership `change`. Fails if this member is not the leader.
pub(super) async fn apply_change(
    shared: &Arc<SharedRaftState>,
    change: MembershipChange,
) -> Result<(), RequestRefusal> {
    match change {
        MembershipChange::AddLearner { member, until } => {
            let new = wait_for_newcomer(shared, &member, until).await?;
            admit_learner(shared, new, &member, until).await
        }
        MembershipChange::Promote(id) => {
            add_voter(shared, id, RaftMembershipChange::AddVoterIds([id.0].into())).await
        }
        MembershipChange::Remove(ids) => remove(shared, &ids).await,
        MembershipChange::Replace { old, member, until } => {
            let new = wait_for_newcomer(shared, &member, until).await?;
            if new == old {
                // The member has kept its data directory and only changed its address, so nobody joins or leaves.
                return update_node(shared, old, &member).await;
            }
            admit_learner(shared, new, &member, until).await?;
            if is_voter(shared, old) {
                return add_voter(shared, new, build_voter_swap(new, &[old].into())).await;
            }
            lock_and_write(shared, RaftMembershipChange::RemoveNodes([old.0].into())).await
        }
        MembershipChange::Relocate { id, member, until } => {
            if wait_for_newcomer(shared, &member, until).await? != id {
                return Err(RequestRefusal::StillRunning(member.name));
            }
            update_node(shared, id, &member).await
        }
        MembershipChange::UpdateDescription(id, member) => update_node(shared, id, &member).await,
        // Submitting an empty change makes openraft leave a joint membership and keep only the new voter set.
        MembershipChange::LeaveJointConsensus => {
            lock_and_write(shared, RaftMembershipChange::AddVoterIds(BTreeSet::new())).await
        }
    }
}

/// Builds a single membership change that promotes `new` to voter and removes the voters in `old`.
pub(super) fn build_voter_swap(new: Incarnation, old: &BTreeSet<Incarnation>) -> RaftMembershipChange {
    let old = old.iter().map(|id| id.0).collect();
    RaftMembershipChange::Batch(vec![
        RaftMembershipChange::AddVoterIds([new.0].into()),
        RaftMembershipChange::RemoveVoters(old),
    ])
}

fn require_leader(shared: &SharedRaftState) -> Result<&Raft, RequestRefusal> {
    shared.raft.get().filter(|r| r.is_leader()).ok_or(RequestRefusal::NotLeader)
}

/// Like `raft`, but first waits until the current membership and an entry of this term are committed. Until then
/// openraft refuses every membership change.
async fn require_settled_leader(shared: &SharedRaftState) -> Result<&Raft, RequestRefusal> {
    let wait = require_leader(shared)?.wait(Some(CHANGE_DEADLINE));
    let waited = wait.metrics(is_settled, "the membership is committed").await;
    waited.map_err(|_| {
        RequestRefusal::ChangeUnfinished(format!(
            "no majority committed the last change within {CHANGE_DEADLINE:?}"
        ))
    })?;
    require_leader(shared)
}

fn is_settled(metrics: &RaftMetrics) -> bool {
    let is_committed = metrics.committed_membership_config.log_id() == metrics.membership_config.log_id();
    let has_own_entry = metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term);
    !metrics.state.is_leader() || (is_committed && has_own_entry)
}

pub(super) fn is_voter(shared: &SharedRaftState, id: Incarnation) -> bool {
    shared.raft.get().is_some_and(|raft| raft.voter_ids().any(|voter| voter == id.0))
}

async fn remove(shared: &Arc<SharedRaftState>, ids: &BTreeSet<Incarnation>) -> Result<(), RequestRefusal> {
    let (out, learners): (BTreeSet<u64>, BTreeSet<u64>) =
        ids.iter().map(|id| id.0).partition(|id| is_voter(shared, Incarnation(*id)));
    if !learners.is_empty() {
        lock_and_write(shared, RaftMembershipChange::RemoveNodes(learners)).await?;
    }
    if out.is_empty() {
        Ok(())
    } else {
        lock_and_write(shared, RaftMembershipChange::RemoveVoters(out)).await
    }
}

async fn lock_and_write(
    shared: &Arc<SharedRaftState>,
    members: RaftMembershipChange,
) -> Result<(), RequestRefusal> {
    let _one_at_a_time = shared.membership_lock.try_lock().map_err(|_| RequestRefusal::ChangeInProgress)?;
    write(shared, members).await
}

/// Updates the details that the membership stores for `id`, such as its address. Nobody joins or leaves.
async fn update_node(
    shared: &Arc<SharedRaftState>,
    id: Incarnation,
    member: &MemberDescription,
) -> Result<(), RequestRefusal> {
    lock_and_write(
        shared,
        RaftMembershipChange::SetNodes(BTreeMap::from([(id.0, MembershipNode::from(member))])),
    )
    .await
}

async fn add_voter(
    shared: &SharedRaftState,
    new: Incarnation,
    members: RaftMembershipChange,
) -> Result<(), RequestRefusal> {
    let _one_at_a_time = shared.membership_lock.try_lock().map_err(|_| RequestRefusal::ChangeInProgress)?;
    write_promotion(shared, new, members).await
}

/// Writes a membership change to the log. The caller must hold `membership_lock`. A removed voter leaves the cluster
/// entirely, rather than becoming a learner.
pub(super) async fn write(
    shared: &SharedRaftState,
    members: RaftMembershipChange,
) -> Result<(), RequestRefusal> {
    write_if(shared, members, None).await
}

/// Like `write`, for a change that promotes the learner `new`. It first waits until `new` has replicated the log entry
/// that added it to the cluster.
///
/// Without the wait, openraft could promote a learner that has not yet received that entry. If the learner was removed
/// earlier, it would still consider itself removed and refuse to vote. If the leader then died before replicating the
/// promotion, no new leader could be elected. The change is rejected if the term has changed since the wait, because a
/// re-elected leader has to check the learner's progress again.
pub(super) async fn write_promotion(
    shared: &SharedRaftState,
    new: Incarnation,
    members: RaftMembershipChange,
) -> Result<(), RequestRefusal> {
    let wait = require_leader(shared)?.wait(Some(CHANGE_DEADLINE));
    // Stop waiting if this member no longer leads, because only a leader knows the replication progress.
    let waited = wait
        .metrics(
            |metrics| {
                has_replicated_membership(metrics, new) != Some(false) || mutant::on(Mutant::VoterKnowsItIsIn)
            },
            "the new voter knows that it is in",
        )
        .await;
    let metrics = waited.map_err(|_| catch_up_timeout_refusal(CHANGE_DEADLINE))?;
    has_replicated_membership(&metrics, new).ok_or(RequestRefusal::NotLeader)?;
    let committed_leader_id = metrics.vote.leader_id.to_committed();
    write_if(shared, members, Some(Precondition::CommittedLeaderId { committed_leader_id })).await
}

/// Returns `None` if this member no longer leads.
fn has_replicated_membership(metrics: &RaftMetrics, new: Incarnation) -> Option<bool> {
    let taken_in = metrics.membership_config.log_id().as_ref();
    let matched = metrics.replication.as_ref().map(|replication| replication.get(&new.0));
    matched.map(|matched| matched.is_some_and(|matched| matched.as_ref() >= taken_in))
}

async fn write_if(
    shared: &SharedRaftState,
    members: RaftMembershipChange,
    only: Option<Precondition<TypeConfig>>,
) -> Result<(), RequestRefusal> {
    let change = require_settled_leader(shared).await?.change_membership_if(members, false, only);
    match runtime::timeout(CHANGE_DEADLINE, change).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(refusal_from_write_error(&error)),
        Err(_) => Err(RequestRefusal::ChangeUnfinished(format!(
            "no majority committed it within {CHANGE_DEADLINE:?}"
        ))),
    }
}

/// Waits until `member` answers at its address. Returns the incarnation that answered.
async fn wait_for_newcomer(
    shared: &SharedRaftState,
    member: &MemberDescription,
    until: Time,
) -> Result<Incarnation, RequestRefusal> {
    loop {
        require_leader(shared)?;
        let why = match identify_newcomer(shared, member).await? {
            Ok(id) => return Ok(id),
            Err(why) => why,
        };
        if clock::now() >= until {
            return Err(RequestRefusal::NotReadyAtAddress(member.name.clone(), member.peer.clone(), why));
        }
        runtime::sleep(HELLO_INTERVAL).await;
    }
}

/// Adds the incarnation `id` of `member` as a learner, which receives the log.
async fn admit_learner(
    shared: &SharedRaftState,
    id: Incarnation,
    member: &MemberDescription,
    until: Time,
) -> Result<(), RequestRefusal> {
    let _one_at_a_time = shared.membership_lock.try_lock().map_err(|_| RequestRefusal::ChangeInProgress)?;
    let node = MembershipNode::from(member);
    add_learner(shared, id, node, until.since(clock::now()).max(CATCH_UP_WAIT)).await?;
    // Remove stale learners with the same name. A stale learner is left behind when a learner's data directory is
    // wiped, and nothing else would remove it.
    let of_name = shared.nodes().into_iter().filter(|(_, node)| node.name == member.name.as_str());
    let gone = of_name.map(|(of, _)| of).filter(|of| *of != id && !is_voter(shared, *of));
    let gone: BTreeSet<u64> = gone.map(|of| of.0).collect();
    if !gone.is_empty() {
        write(shared, RaftMembershipChange::RemoveNodes(gone)).await?;
    }
    tracing::info!(member = %member.name, incarnation = %id, "added as a learner");
    // Wait for the learner's first report. Until then the learner seems silent, and its promotion would be refused.
    shared.reports.wait_for_report(&member.name, FIRST_REPORT_WAIT).await;
    fault!(wait "member.learner", error(e) => return Err(RequestRefusal::ChangeUnfinished(e.to_string())));
    Ok(())
}

/// Adds a learner and waits until it has caught up. The caller must hold `membership_lock`.
pub(super) async fn add_learner(
    shared: &SharedRaftState,
    id: Incarnation,
    node: MembershipNode,
    patience: Duration,
) -> Result<(), RequestRefusal> {
    let waits_for_learner = !mutant::on(Mutant::VoterKnowsItIsIn);
    let learn = require_settled_leader(shared).await?.add_learner(id.0, node, waits_for_learner);
    match runtime::timeout(patience, learn).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => Err(refusal_from_write_error(&error)),
        Err(_) => Err(catch_up_timeout_refusal(patience)),
    }
}

/// openraft refuses a write with `ForwardToLeader` also while it leads without a majority.
fn refusal_from_write_error(error: &RaftError<TypeConfig, ClientWriteError<TypeConfig>>) -> RequestRefusal {
    RequestRefusal::ChangeUnfinished(match error.api_error() {
        Some(ClientWriteError::ForwardToLeader(_)) => {
            "this member has no majority, or is no longer the owner".to_owned()
        }
        Some(_) | None => error.to_string(),
    })
}

fn catch_up_timeout_refusal(patience: Duration) -> RequestRefusal {
    RequestRefusal::ChangeUnfinished(format!("the newcomer did not catch up within {patience:.0?}"))
}

/// Sends `Hello` to `member`. Returns the member's incarnation, or the reason why the member is not ready yet.
async fn identify_newcomer(
    shared: &SharedRaftState,
    member: &MemberDescription,
) -> Result<Result<Incarnation, String>, RequestRefusal> {
    let there = match send_hello(shared, member).await {
        Ok(there) => there,
        Err(error) => return Ok(Err(error.to_string())),
    };
    if there.member != member.name.as_str() {
        return Err(other_member_at(member, there.member));
    }
    let id = Incarnation(there.incarnation);
    if shared.nodes().get(&id).is_some_and(|node| node.name != there.member) {
        return Err(other_member_at(member, format!("a data directory that is a member already ({id})")));
    }
    match ClusterId::from_bytes(&there.group) {
        Some(group) if Some(group) == shared.store.group() => Ok(Ok(id)),
        Some(group) => Err(other_member_at(
            member,
            format!("{} of another cluster (id {:.8})", there.member, group.to_string()),
        )),
        None => Ok(Err("it has not found this cluster yet".to_owned())),
    }
}

fn other_member_at(member: &MemberDescription, who: String) -> RequestRefusal {
    RequestRefusal::OtherMemberAtAddress(member.peer.clone(), who, member.name.clone())
}
