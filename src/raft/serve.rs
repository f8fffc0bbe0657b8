//! Serves the other members' requests on the peer port. The sender and the intended recipient of each message are
//! verified before Raft sees the message (FENCING.md, hole 9). A member in quarantine does not vote (hole 2).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};

use super::codec::{AppendOutcome, ProtoConvertible, SnapshotMessage, TransferAcceptance, is_term_plausible};
use super::join::ClusterJoinError;
use super::reverted::OLDER_COPY_REASON;
use super::types::{Raft, Snapshot, TypeConfig, Vote};
use super::{DelegatedRequest, OperatorIdentity, SharedRaftState, takeover};
use vipd_api::proto;
use vipd_api::proto::peer_server::Peer;
use vipd_engine::decide::{AbstentionReason, AppendDecision, VoteJustification};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{ClusterId, Incarnation, Name, Term, millis};
use vipd_runtime as runtime;
use vipd_runtime::clock;
use vipd_runtime::fault;
use vipd_transport::tls::{AccessRole, CallerPrincipal};

type GrpcResult<T> = Result<Response<T>, Status>;

/// The length to which an operator's name in a delegated request is truncated. It is enough for an identity URI that
/// contains two 63-character names.
const OPERATOR_NAME_MAX: usize = 200;

const REBUILDING_REASON: &str = "this member has applied other entries, and rebuilds its ledger";

/// Serves the peer port of one member.
#[derive(Clone)]
pub struct PeerService(pub(super) Arc<SharedRaftState>);

fn refused(why: impl Into<String>) -> Status {
    Status::failed_precondition(why)
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::internal(error.to_string())
}

fn malformed(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("the message cannot be read: {error}"))
}

/// Splits `request` into its authenticated sender and its message. Fails if the sender is unknown.
fn split_request<T>(request: Request<T>) -> Result<(CallerPrincipal, T), Status> {
    let principal = request.extensions().get::<CallerPrincipal>().cloned();
    let principal = principal.ok_or_else(|| Status::unauthenticated("the sender is not known"))?;
    Ok((principal, request.into_inner()))
}

/// The address from which a request comes.
fn source_address<T>(request: &Request<T>) -> Option<IpAddr> {
    request.extensions().get::<SocketAddr>().map(|address| address.ip().to_canonical())
}

impl SharedRaftState {
    /// Checks that `name`, the sender named in a message, matches the sender's certificate. An invalid name is never
    /// echoed in the response or in the log.
    fn check_sender_name(&self, principal: &CallerPrincipal, name: &str) -> Result<(), Status> {
        match (principal, name.parse::<Name>()) {
            (CallerPrincipal::Unproven, _) => Ok(()),
            (CallerPrincipal::Proven(identity), Ok(name))
                if identity.role == AccessRole::Member && identity.name == name =>
            {
                Ok(())
            }
            (CallerPrincipal::Proven(_) | CallerPrincipal::Local { .. }, Ok(name)) => {
                self.log_limiter.log(principal, format_args!("a message claims to be from {name}: refused"));
                Err(Status::permission_denied(format!(
                    "the message claims to be from {name}, and comes from {principal}"
                )))
            }
            (CallerPrincipal::Proven(_) | CallerPrincipal::Local { .. }, Err(_)) => {
                // The first report of a starting member is still empty, and that is no cause for a warning.
                if !name.is_empty() {
                    let words = format_args!("a message names an invalid sender: refused");
                    self.log_limiter.log(principal, words);
                }
                Err(Status::invalid_argument("the message names an invalid sender"))
            }
        }
    }

    /// Checks that `cluster`, the cluster name in a message, matches our own.
    fn check_cluster_name(&self, cluster: &str) -> Result<(), Status> {
        match cluster.parse::<Name>() {
            Ok(meant) if meant == self.cluster => Ok(()),
            Ok(meant) => Err(refused(format!("this member is of cluster {}, not {meant}", self.cluster))),
            Err(_) => Err(refused(format!(
                "this member is of cluster {}, and the message names none",
                self.cluster
            ))),
        }
    }

    /// Checks that the certificate belongs to the claimed sender `from`. This member may not know that incarnation yet,
    /// because the incarnation is new or this member lags behind. In that case only the name in the certificate is
    /// checked, by `may_admit`.
    pub(super) fn check_sender(&self, principal: &CallerPrincipal, from: Incarnation) -> Result<(), Status> {
        match (self.node(from).map(|node| node.name), principal) {
            (Some(name), _) => self.check_sender_name(principal, &name),
            (None, CallerPrincipal::Proven(identity)) if self.may_admit(&identity.name, from) => {
                self.check_sender_name(principal, identity.name.as_str())
            }
            (None, CallerPrincipal::Unproven) => Ok(()),
            (None, CallerPrincipal::Proven(_) | CallerPrincipal::Local { .. }) => {
                Err(Status::permission_denied(format!("{principal} is not a member of this cluster")))
            }
        }
    }

    /// Checks that the message is meant for this cluster name, cluster id and incarnation. Returns the sender's incarnation.
    fn check_recipient(&self, envelope: Option<&proto::Envelope>) -> Result<Incarnation, Status> {
        let envelope = envelope.ok_or_else(|| refused("the message has no envelope"))?;
        self.check_cluster_name(&envelope.cluster)?;
        let group = ClusterId::from_bytes(&envelope.group);
        if group.is_none() || group != self.store.group() {
            return Err(refused("this member is of another cluster, or of none yet"));
        }
        if Incarnation(envelope.to) != self.incarnation && !mutant::on(Mutant::TargetIncarnation) {
            return Err(refused(format!(
                "this data directory is {}, not {:016x}",
                self.incarnation, envelope.to
            )));
        }
        Ok(Incarnation(envelope.from))
    }

    /// Checks the receiver and the sender of a message. Returns the Raft handle, or an error if Raft has not started
    /// yet.
    pub(super) fn admit(
        &self,
        principal: &CallerPrincipal,
        envelope: Option<&proto::Envelope>,
    ) -> Result<&Raft, Status> {
        let from = self.check_recipient(envelope)?;
        self.check_sender(principal, from)?;
        self.on_request_received();
        if let Some(envelope) = envelope {
            self.rollback_detector.note_saved_count(from, envelope.saved, || self.nodes());
            self.check_for_rollback(envelope.known);
        }
        if self.rollback_detector.is_rolled_back() {
            return Err(refused(format!("{}: {OLDER_COPY_REASON}", self.name)));
        }
        self.raft.get().ok_or_else(|| Status::unavailable("this member has not started its Raft yet"))
    }
}

impl PeerService {
    /// Like [`SharedRaftState::admit`], but also checks that the sender is the leader or candidate named in `vote`.
    fn admit_from(
        &self,
        principal: &CallerPrincipal,
        envelope: Option<&proto::Envelope>,
        vote: Option<&proto::RaftVote>,
    ) -> Result<&Raft, Status> {
        let raft = self.0.admit(principal, envelope)?;
        if let (Some(envelope), Some(vote)) = (envelope, vote)
            && envelope.from != vote.voted_for
        {
            let from = Incarnation(envelope.from);
            let named = Incarnation(vote.voted_for);
            return Err(refused(format!("{from} speaks in the name of {named}")));
        }
        let own = raft.server_metrics().borrow_watched().vote.leader_id.term;
        if let Some(vote) = vote.filter(|vote| !is_term_plausible(own, vote.term)) {
            let words =
                format!("no cluster in term {own} comes to term {} from one message to the next", vote.term);
            return Err(Status::invalid_argument(words));
        }
        Ok(raft)
    }

    /// Checks whether this member may vote at all. A removed member must not.
    fn check_may_vote(&self) -> Result<(), Status> {
        match self.0.with_local_voter(|voter| voter.may_vote()) {
            Err(AbstentionReason::Quarantine) => {
                Err(Status::unavailable("in quarantine after a start: no vote yet"))
            }
            _ if self.0.own_membership.removed_at().is_some() => {
                Err(Status::failed_precondition("the cluster has removed this member: no vote"))
            }
            Err(AbstentionReason::Leading) => {
                Err(Status::unavailable("this member leads and its lease is valid"))
            }
            Ok(()) => Ok(()),
        }
    }

    fn is_free_to_vote(&self, ended_term: u64, is_transfer: bool) -> bool {
        self.0.with_local_voter(|voter| {
            voter.is_free_of_promise(VoteJustification { is_transfer, dead_leader_term: Term(ended_term) })
        })
    }

    /// Adds vipd's own fields to a vote response. `ended_term` is the term of a leader that this member has seen exit.
    /// `saved` and `known` are used to detect a rolled-back directory (`reverted.rs`).
    fn complete_vote_response(&self, answer: proto::VoteResponse, candidate: &Vote) -> proto::VoteResponse {
        proto::VoteResponse {
            ended_term: self.0.promise.lock().dead_leader_term(clock::now()).0,
            saved: self.0.store.saved_changes(),
            known: self.0.rollback_detector.saved_count(Incarnation(candidate.leader_id.voted_for)),
            ..answer
        }
    }

    /// Gives the target of a transfer time to take over, in case its disk is slow. If this member is the target, it
    /// keeps retrying the takeover. Otherwise it delays its own campaign.
    fn expect_takeover(&self, request: &TransferLeaderRequest<TypeConfig>, stated_sync: Duration) {
        let target = Incarnation(*request.to_node_id());
        if target != self.0.incarnation {
            self.0.contact_times.note_transfer(stated_sync);
        } else if self.0.contact_times.note_takeover_request(Term(request.from_leader().leader_id.term)) {
            runtime::spawn(takeover::retry_until_synced(Arc::clone(&self.0), request.clone()));
        }
    }

    /// Checks that messages from the leader in `vote` may be accepted. They are refused for a while after that leader's
    /// lifeline has signalled its exit.
    fn check_leader_alive(&self, vote: &Vote) -> Result<(), Status> {
        let term = Term(vote.leader_id.term);
        let hearing = self.0.promise.lock().on_append(term, clock::now());
        match hearing {
            AppendDecision::Accept => Ok(()),
            AppendDecision::IgnoreDeadLeader => {
                Err(Status::unavailable(format!("the leader of term {term} has ended")))
            }
            AppendDecision::LeaderIsAlive => {
                self.0.on_false_leader_death(term);
                Ok(())
            }
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn hello(&self, request: Request<proto::HelloRequest>) -> GrpcResult<proto::HelloResponse> {
        let (principal, hello) = split_request(request)?;
        self.0.check_cluster_name(&hello.cluster)?;
        self.0.check_sender_name(&principal, &hello.member)?;
        Ok(Response::new(self.0.hello_response()))
    }

    async fn form(&self, request: Request<proto::FormRequest>) -> GrpcResult<proto::FormResponse> {
        let (principal, request) = split_request(request)?;
        self.0.check_sender_name(&principal, &request.from)?;
        self.0.handle_form_request(&request).await.map_err(|e| refused(e.to_string()))?;
        Ok(Response::new(proto::FormResponse {}))
    }

    async fn join(&self, request: Request<proto::JoinRequest>) -> GrpcResult<proto::JoinResponse> {
        let from = source_address(&request);
        let (principal, request) = split_request(request)?;
        self.0.check_sender_name(&principal, &request.member)?;
        let reverted = request.reverted;
        self.0.note_lost_data(&request);
        if reverted && super::reverted::are_older_copies_needed(&self.0, &request) {
            let known = self.0.rollback_detector.saved_count(Incarnation(request.incarnation));
            return Ok(Response::new(proto::JoinResponse {
                resume_after: Some(known),
                ..Default::default()
            }));
        }
        let answer = if reverted {
            super::reverted::allow_start_over(&self.0, &request)
        } else {
            super::join::admit(&self.0, request, from).await
        };
        Ok(Response::new(match answer {
            Ok(()) => proto::JoinResponse { taken_in: !reverted, start_over: reverted, ..Default::default() },
            Err(error) => proto::JoinResponse {
                reason: error.to_string(),
                by_leader: Some(!matches!(error, ClusterJoinError::NotLeader)),
                ..Default::default()
            },
        }))
    }

    async fn append(&self, request: Request<proto::AppendRequest>) -> GrpcResult<proto::AppendResponse> {
        let (principal, request) = split_request(request)?;
        let raft = self.admit_from(&principal, request.envelope.as_ref(), request.vote.as_ref())?;
        let rpc = AppendEntriesRequest::from_proto(request).map_err(malformed)?;
        self.check_leader_alive(&rpc.vote)?;
        let ids: Vec<_> =
            rpc.prev_log_id.into_iter().chain(rpc.entries.iter().map(|entry| entry.log_id)).collect();
        if !self.0.check_log_agreement(raft, &rpc.vote, &ids).await {
            return Err(Status::unavailable(REBUILDING_REASON));
        }
        // The promise starts when the append arrives. The leader's lease started when the append was sent, so the lease
        // expires before the promise.
        let came = clock::now();
        let term = Term(rpc.vote.leader_id.term);
        let leader = Incarnation(rpc.vote.leader_id.voted_for);
        fault!(wait "serve.append", error(e) => return Err(internal(e)));
        let response = raft.append_entries(rpc).await.map_err(internal)?;
        let accepted = response.is_ok();
        if accepted {
            let until = came + Duration::from_millis(self.0.lease_ms);
            if !self.0.promise.lock().acknowledge(term, until) {
                return Err(Status::unavailable(format!("no longer bound to the leader of term {term}")));
            }
            self.0.contact_times.note_append(leader);
            self.0.on_append_accepted(term);
        }
        let mut answer = AppendOutcome::from(response).to_proto().map_err(internal)?;
        answer.granted_ms = if accepted { self.0.lease_ms } else { 0 };
        answer.saved = self.0.store.saved_changes();
        Ok(Response::new(answer))
    }

    async fn vote(&self, request: Request<proto::VoteRequest>) -> GrpcResult<proto::VoteResponse> {
        let (principal, request) = split_request(request)?;
        let raft = self.admit_from(&principal, request.envelope.as_ref(), request.vote.as_ref())?;
        self.check_may_vote()?;
        let ended = request.ended_term;
        let transfer = request.leadership_transfer;
        let mut rpc = VoteRequest::from_proto(request).map_err(malformed)?;
        if transfer {
            // Attribute the transfer to the leader that this voter follows, because openraft waives its lease only for
            // that leader's transfers. This is safe even if an earlier leader started the transfer: the request then
            // has a stale term and is refused anyway.
            let followed = raft.with_raft_state(|state| *state.vote_ref()).await.map_err(internal)?;
            rpc.leadership_transfer_from = Some(followed);
        }
        let candidate = rpc.vote;
        let mut response = if self.is_free_to_vote(ended, transfer) {
            raft.vote(rpc).await.map_err(internal)?
        } else {
            // Refuse the vote here instead of passing the request to openraft. vipd may have cancelled openraft's
            // leader lease (docs/internals/decisions/0020), in which case openraft might grant the vote.
            let last = raft.data_metrics().borrow_watched().last_log;
            VoteResponse::new(raft.server_metrics().borrow_watched().vote, last, false)
        };
        if response.vote_granted {
            let term = Term(response.vote.leader_id.term);
            self.0.gate.on_vote_granted(term);
            self.0.promise.lock().record_vote(term);
            self.0.contact_times.note_vote_saved(term);
            // Check again: this member may have renewed its promise by acknowledging an append while openraft handled
            // the vote.
            response.vote_granted = self.is_free_to_vote(ended, transfer);
        }
        Ok(Response::new(self.complete_vote_response(response.to_proto().map_err(internal)?, &candidate)))
    }

    async fn pre_vote(&self, request: Request<proto::VoteRequest>) -> GrpcResult<proto::VoteResponse> {
        let (principal, request) = split_request(request)?;
        let raft = self.admit_from(&principal, request.envelope.as_ref(), request.vote.as_ref())?;
        self.check_may_vote()?;
        let ended = request.ended_term;
        let transfer = request.leadership_transfer;
        let rpc = VoteRequest::from_proto(request).map_err(malformed)?;
        let candidate = rpc.vote;
        let mut response = raft.pre_vote(rpc).await.map_err(internal)?;
        response.vote_granted &= self.is_free_to_vote(ended, transfer);
        response.vote_granted |= mutant::on(Mutant::PreVote);
        Ok(Response::new(self.complete_vote_response(response.to_proto().map_err(internal)?, &candidate)))
    }

    async fn snapshot(
        &self,
        request: Request<proto::SnapshotRequest>,
    ) -> GrpcResult<proto::SnapshotResponse> {
        let (principal, request) = split_request(request)?;
        let raft = self.admit_from(&principal, request.envelope.as_ref(), request.vote.as_ref())?;
        let (vote, push) = SnapshotMessage::from_leader(request).map_err(malformed)?;
        self.check_leader_alive(&vote)?;
        if !self.0.check_log_agreement(raft, &vote, push.meta.last_log_id.as_slice()).await {
            return Err(Status::unavailable(REBUILDING_REASON));
        }
        let snapshot = Snapshot { meta: push.meta, snapshot: push.data };
        let response = raft.install_full_snapshot(vote, snapshot).await.map_err(internal)?;
        Ok(Response::new(response.to_proto().map_err(internal)?))
    }

    async fn transfer(
        &self,
        request: Request<proto::TransferRequest>,
    ) -> GrpcResult<proto::TransferResponse> {
        let (principal, request) = split_request(request)?;
        let raft = self.admit_from(&principal, request.envelope.as_ref(), request.from_leader.as_ref())?;
        if clock::now() < self.0.quarantine.until() {
            return Err(Status::unavailable("in quarantine after a start: no transfer yet"));
        }
        if self.0.own_membership.removed_at().is_some() {
            return Err(Status::failed_precondition("the cluster has removed this member: no transfer"));
        }
        let targets_sync = Duration::from_millis(request.target_sync_ms.into());
        let rpc = TransferLeaderRequest::from_proto(request).map_err(malformed)?;
        self.0.promise.lock().release(Term(rpc.from_leader().leader_id.term));
        self.expect_takeover(&rpc, targets_sync);
        let answer = raft.handle_transfer_leader(rpc).await.map_err(internal)?;
        Ok(Response::new(TransferAcceptance::from(answer).to_proto().map_err(internal)?))
    }

    async fn report(&self, request: Request<proto::ReportRequest>) -> GrpcResult<proto::ReportResponse> {
        let source = source_address(&request);
        let (principal, request) = split_request(request)?;
        let from = self.0.check_recipient(request.envelope.as_ref())?;
        let member = request.member.clone().ok_or_else(|| malformed("no report in it"))?;
        self.0.check_sender_name(&principal, &member.name)?;
        // Check for a removed member first, because `admit` may refuse a sender that is in neither the configuration
        // file nor the membership. The response reveals only that the member was removed.
        if let Some(at) = self.0.find_removal(from, request.membership) {
            let told = proto::ReportResponse { removed_at: Some(at), ..Default::default() };
            return Ok(Response::new(told));
        }
        self.0.admit(&principal, request.envelope.as_ref())?;
        let Some(node) = self.0.node(from).filter(|node| node.name == member.name) else {
            return Err(refused(format!("{from} is not {} in this cluster", member.name)));
        };
        let clones = &self.0.clone_detector;
        let now = clock::now();
        let mine = if clones.accept_report((from, &node), &request, source, now) {
            self.0.reports.secrets.learn(&node.name, request.tunnel_secret.as_deref());
            self.0.reports.exchange(member).map_err(|error| {
                self.0.log_limiter.log(&principal, format_args!("refused: {error}"));
                Status::invalid_argument(error.to_string())
            })?
        } else {
            self.0.reports.own_report()
        };
        let (membership, members) = self.0.committed_roster();
        let answer = proto::ReportResponse {
            member: Some(mine),
            removed_at: None,
            membership,
            members,
            known: self.0.rollback_detector.saved_count(from),
            process: clones.own_process_id(),
            other_answered_ms: clones.time_since_other_responded(from, request.process, now).map(millis),
            tunnel_secret: self.0.reports.secrets.encode_own(),
            leader: self.0.read_leader_state().await,
        };
        Ok(Response::new(answer))
    }

    async fn forward(&self, request: Request<proto::ForwardRequest>) -> GrpcResult<proto::ForwardResponse> {
        let (principal, request) = split_request(request)?;
        self.0.admit(&principal, request.envelope.as_ref())?;
        let command = request.verb.ok_or_else(|| malformed("no command in it"))?;
        let delegation_handler =
            self.0.delegation_handler.get().ok_or_else(|| Status::unavailable("this member is starting"))?;
        let operator = OperatorIdentity {
            name: request.who.chars().take(OPERATOR_NAME_MAX).collect(),
            role: request.role,
        };
        let delegated = DelegatedRequest { command, sender: principal, operator };
        Ok(Response::new(proto::ForwardResponse { answer: Some(delegation_handler(delegated).await) }))
    }
}
