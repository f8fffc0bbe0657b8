//! Sends openraft's requests to the other members over gRPC. The leader's lease is measured from the time an append is
//! sent. Only the response to that same append can grant the lease (FENCING.md, hole 4).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::select_all;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use super::SharedRaftState;
use super::codec::{AppendOutcome, ProtoConvertible, SnapshotMessage, TransferAcceptance, is_term_plausible};
use super::links::{PeerCallError, PeerRpcClient};
use super::types::{MembershipNode, Snapshot, TypeConfig, Vote};
use vipd_api::proto;
use vipd_engine::decide::{Event, VoteJustification};
use vipd_model::disk::{SLOW_SYNC, STALLED_SYNC};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Incarnation, Term};
use vipd_runtime as runtime;
use vipd_runtime::clock;

/// How long a candidate waits for a vote. The timeout is long because the voter must sync its vote to disk before
/// responding, possibly after finishing an earlier sync.
const VOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of times that an unanswered append is resent. Without a limit, a short heartbeat interval
/// combined with a long lease would pile up requests at a slow member.
const APPEND_REPEATS_MAX: u32 = 4;

/// Makes a [`RaftPeerNetwork`] for each member.
pub(super) struct PeerNetworkFactory(pub(super) Arc<SharedRaftState>);

impl RaftNetworkFactory<TypeConfig> for PeerNetworkFactory {
    type Network = RaftPeerNetwork;

    async fn new_client(&mut self, target: u64, node: &MembershipNode) -> RaftPeerNetwork {
        RaftPeerNetwork { shared: Arc::clone(&self.0), target: Incarnation(target), node: node.clone() }
    }
}

/// The connection to one incarnation of a member.
pub(super) struct RaftPeerNetwork {
    shared: Arc<SharedRaftState>,
    target: Incarnation,
    /// The member's name and address at the time openraft created this connection.
    node: MembershipNode,
}

type RaftRpcResult<T> = Result<T, RPCError<TypeConfig>>;

fn unreachable(error: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

/// Refuses an answer whose vote is too many terms ahead, because openraft would adopt that vote.
fn check_term(mine: &Vote, theirs: &Vote) -> RaftRpcResult<()> {
    let own = mine.leader_id.term;
    let term = theirs.leader_id.term;
    if is_term_plausible(own, term) {
        Ok(())
    } else {
        Err(unreachable(format!("it answers with term {term} to {own}")))
    }
}

impl RaftPeerNetwork {
    fn envelope(&self) -> Option<proto::Envelope> {
        Some(self.shared.envelope(self.target))
    }

    /// Builds a vote request. Fails while this member may not campaign.
    fn to_vote_request(
        &self,
        rpc: &VoteRequest<TypeConfig>,
        pre_vote: bool,
    ) -> RaftRpcResult<proto::VoteRequest> {
        let is_transfer = rpc.leadership_transfer_from.is_some();
        // openraft begins a transfer only once this member has the leader's whole log. A witness hands over so early that no
        // further append would tell us that we have caught up.
        if is_transfer {
            self.shared.on_caught_up();
        }
        if !self.shared.rollback_detector.may_campaign() {
            return Err(unreachable("this member's data directory is an older copy"));
        }
        if self.shared.clone_detector.is_clone() {
            return Err(unreachable("this host is a clone of a member"));
        }
        let ended = self.shared.with_local_voter(|voter| {
            voter.may_campaign(is_transfer).then(|| voter.promise.dead_leader_term(voter.now))
        });
        let Some(Term(ended_term)) = ended else {
            return Err(unreachable("this member is bound to its leader, or in quarantine"));
        };
        self.shared.contact_times.note_campaign(pre_vote);
        let request = rpc.to_proto().map_err(unreachable)?;
        Ok(proto::VoteRequest { envelope: self.envelope(), ended_term, ..request })
    }

    /// Checks whether a granted vote may be counted. While this member is still bound by its promise to a leader, the
    /// vote counts in only two cases: during a leadership transfer, or if both this member and the voter have seen that
    /// leader exit.
    fn check_vote(&self, rpc: &VoteRequest<TypeConfig>, answer: &proto::VoteResponse) -> RaftRpcResult<()> {
        self.shared.rollback_detector.note_saved_count(self.target, answer.saved, || self.shared.nodes());
        self.shared.check_for_rollback(answer.known);
        if self.shared.rollback_detector.is_rolled_back() {
            return Err(unreachable("this member's data directory is an older copy"));
        }
        let ballot = VoteJustification {
            is_transfer: rpc.leadership_transfer_from.is_some(),
            dead_leader_term: Term(answer.ended_term),
        };
        if answer.granted && !self.shared.with_local_voter(|voter| voter.is_free_of_promise(ballot)) {
            return Err(unreachable("the voter has not seen the leader's end"));
        }
        Ok(())
    }

    /// Returns the extra time that a follower with a slow disk needs to store the entries in `rpc`. This allows for
    /// three syncs: one for these entries, and two that are queued ahead of them. With less time every attempt might
    /// time out, because each retry carries newer entries that need another sync.
    fn time_to_store(&self, rpc: &AppendEntriesRequest<TypeConfig>) -> Duration {
        if rpc.entries.is_empty() {
            return Duration::ZERO;
        }
        let sync = self.shared.reports.disk_sync_time(&self.node.name);
        if sync < SLOW_SYNC { Duration::ZERO } else { sync.min(STALLED_SYNC) * 3 }
    }

    /// Sends an append, and waits up to `timeout` for the response.
    ///
    /// The append is resent at the heartbeat rate, because openraft sends nothing else through this `RaftPeerNetwork` while it
    /// waits. Otherwise TCP would notice a lost packet only by its retransmission timer, which takes longer than a
    /// lease. The result comes from whichever attempt finishes first.
    async fn append_with_repeats(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        heartbeat: Duration,
        timeout: Duration,
    ) -> RaftRpcResult<AppendResult<TypeConfig>> {
        let interval = heartbeat.max(timeout / APPEND_REPEATS_MAX);
        let mut attempts = Vec::new();
        for _ in 0..=APPEND_REPEATS_MAX {
            attempts.push(Box::pin(self.append_once(rpc, timeout)));
            if let Ok((result, ..)) = runtime::timeout(interval, select_all(&mut attempts)).await {
                return result;
            }
        }
        Err(unreachable(PeerCallError::Timeout(timeout)))
    }

    /// Sends an append once. If the follower accepts it, the resulting lease is measured from the start of this
    /// attempt.
    async fn append_once(
        &self,
        rpc: &AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> RaftRpcResult<AppendResult<TypeConfig>> {
        let vote = rpc.vote;
        let term = Term(rpc.vote.leader_id.term);
        if self.shared.contact_times.are_heartbeats_paused(term) {
            return Err(unreachable("this leader has no lease, and lets the others elect"));
        }
        let mut request = rpc.to_proto().map_err(unreachable)?;
        request.envelope = self.envelope();
        let sent = clock::now();
        let response = self.call(timeout, |mut c| async move { c.append(request).await }).await?;
        let sent = if mutant::on(Mutant::SendTime) { clock::now() } else { sent };
        let granted = match response.granted_ms {
            0 => 0,
            _ if mutant::on(Mutant::GrantedLength) => self.shared.lease_ms,
            ms => ms,
        };
        let granted = Duration::from_millis(granted);
        self.shared.rollback_detector.note_saved_count(self.target, response.saved, || self.shared.nodes());
        let response = AppendOutcome::from_proto(response)
            .and_then(|answer| answer.into_result(rpc))
            .map_err(unreachable)?;
        if let Err(AppendError::HigherVote(theirs)) = &response {
            check_term(&vote, theirs)?;
        }
        if response.is_ok() {
            self.shared.contact_times.note_acknowledgement(self.target);
            // If the queue is full, the acknowledgement is lost. That only shortens the lease.
            let _ =
                self.shared.events.try_send(Event::Acknowledged { from: self.target, term, sent, granted });
        }
        Ok(response)
    }

    /// Makes one gRPC call to the member, and fails if it takes longer than `timeout`.
    async fn call<T, F, Fut>(&self, timeout: Duration, call: F) -> RaftRpcResult<T>
    where
        F: FnOnce(PeerRpcClient) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
    {
        // Look up the address for each call. It may have changed, and openraft keeps using the same `RaftPeerNetwork`.
        let node = self.shared.node(self.target).unwrap_or_else(|| self.node.clone());
        self.shared.connections.call(&node.name, &node.peer, timeout, call).await.map_err(unreachable)
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeerNetwork {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RaftRpcResult<AppendResult<TypeConfig>> {
        let heartbeat = option.hard_ttl();
        let timeout = if mutant::on(Mutant::LateAcknowledgement) {
            heartbeat
        } else {
            self.shared.round_trip_limit.max(heartbeat) + self.time_to_store(&rpc)
        };
        self.append_with_repeats(&rpc, heartbeat, timeout).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RaftRpcResult<VoteResponse<TypeConfig>> {
        // This member has now voted for itself, and openraft has saved the vote. Stop acknowledging appends from
        // leaders of earlier terms.
        let term = Term(rpc.vote.leader_id.term);
        self.shared.promise.lock().record_vote(term);
        self.shared.contact_times.note_vote_saved(term);
        let request = self.to_vote_request(&rpc, false)?;
        let timeout = if mutant::on(Mutant::LateVote) {
            option.hard_ttl()
        } else {
            VOTE_TIMEOUT.max(option.hard_ttl())
        };
        let response = self.call(timeout, |mut c| async move { c.vote(request).await }).await?;
        self.check_vote(&rpc, &response)?;
        let response = VoteResponse::from_proto(response).map_err(unreachable)?;
        check_term(&rpc.vote, &response.vote)?;
        Ok(response)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RaftRpcResult<VoteResponse<TypeConfig>> {
        // Do not campaign while leading. openraft starts a campaign if a transfer has not completed within an election
        // timeout, but this leader is trying to step down. `decide/lead/handover.rs` tries the next target instead.
        if self.shared.contact_times.is_leader() {
            return Err(unreachable("this member is transferring its leadership"));
        }
        // Withhold the pre-vote to give another candidate time to win. This delays our own campaign, because a campaign
        // triggered by an election timeout always starts with a pre-vote.
        if !self.shared.contact_times.may_start_election(self.shared.reports.disk_sync_time(&self.node.name))
        {
            return Err(unreachable("this member waits for another candidate"));
        }
        let request = self.to_vote_request(&rpc, true)?;
        // Wait for the longest round trip that the lease tolerates. The timeout that openraft suggests (`hard_ttl`) is
        // only the minimum election timeout.
        let timeout = self.shared.round_trip_limit.max(option.hard_ttl());
        let response = self.call(timeout, |mut c| async move { c.pre_vote(request).await }).await?;
        self.check_vote(&rpc, &response)?;
        let response = VoteResponse::from_proto(response).map_err(unreachable)?;
        check_term(&rpc.vote, &response.vote)?;
        Ok(response)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let failed = |e: String| StreamingError::Unreachable(Unreachable::from_string(e));
        let push = SnapshotMessage { vote: Some(vote), meta: snapshot.meta, data: snapshot.snapshot };
        let mut request = push.to_proto().map_err(|e| failed(e.to_string()))?;
        request.envelope = self.envelope();
        let call = self.call(option.hard_ttl(), |mut c| async move { c.snapshot(request).await });
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = call => response.map_err(|e| failed(e.to_string()))?,
        };
        let response = SnapshotResponse::from_proto(response).map_err(|e| failed(e.to_string()))?;
        check_term(&vote, &response.vote).map_err(|e| failed(e.to_string()))?;
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RaftRpcResult<TransferLeaderResponse<TypeConfig>> {
        let mut request = rpc.to_proto().map_err(unreachable)?;
        request.envelope = self.envelope();
        let target = self.shared.node(Incarnation(*rpc.to_node_id()));
        let sync = target.map_or_default(|node| self.shared.reports.disk_sync_time(&node.name));
        request.target_sync_ms = u32::try_from(sync.as_millis()).unwrap_or(u32::MAX);
        let response = self.call(option.hard_ttl(), |mut c| async move { c.transfer(request).await }).await?;
        match TransferAcceptance::from_proto(response).map_err(unreachable)? {
            TransferAcceptance::Accepted => Ok(Ok(())),
            TransferAcceptance::Refused(why) => Err(unreachable(why)),
        }
    }

    /// Returns the delay before replication to an unreachable member is retried. Heartbeats continue meanwhile.
    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(50))))
    }
}

#[cfg(test)]
mod tests;
