//! Tests a leader's requests to a fake member, whose responses the test delays or drops.

use std::time::Duration;

use bytes::{BufMut as _, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http_body_util::Full;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use tonic::codegen::http;
use tower::util::BoxCloneSyncService;

use super::super::SharedRaftState;
use super::super::codec::TERMS_AHEAD_MAX;
use super::super::lifeline;
use super::super::links::{GrpcChannel, PeerDialer};
use super::super::tests::starting;
use super::super::types::{LogId, RaftLogEntry};
use super::*;
use vipd_engine::ledger::LedgerCommand;
use vipd_model::Time;

/// Sends the response to one request. Dropping it simulates a lost request.
type Responder = oneshot::Sender<http::Response<tonic::body::Body>>;

/// A network that hands each request to the test, which decides when to respond.
struct ManualNetwork(mpsc::UnboundedSender<Responder>);

impl PeerDialer for ManualNetwork {
    fn dial(&self, _: &str, _: &str) -> Result<GrpcChannel, PeerCallError> {
        let requests = self.0.clone();
        Ok(BoxCloneSyncService::new(tower::service_fn(move |_| {
            let (tx, rx) = oneshot::channel();
            requests.send(tx).unwrap();
            async move { rx.await.map_err(|_| Status::unavailable("lost")) }
        })))
    }

    fn lifeline(
        &self,
        _: &str,
        address: &str,
        _: Vec<u8>,
    ) -> BoxFuture<'static, Result<lifeline::OpenLifeline, PeerCallError>> {
        let nobody = PeerCallError::InvalidAddress(address.to_owned());
        Box::pin(async { Err(nobody) })
    }
}

/// Wraps `answer` in a gRPC frame: a compression flag, the length and the message.
fn framed(answer: impl prost::Message) -> http::Response<tonic::body::Body> {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(u32::try_from(answer.encoded_len()).unwrap());
    answer.encode(&mut frame).unwrap();
    let response =
        http::Response::builder().header("content-type", "application/grpc").header("grpc-status", "0");
    response.body(tonic::body::Body::new(Full::new(Bytes::from(frame)))).unwrap()
}

struct Leader {
    shared: Arc<SharedRaftState>,
    requests: mpsc::UnboundedReceiver<Responder>,
    events: mpsc::Receiver<Event>,
    _dir: tempfile::TempDir,
}

const VOTER: Incarnation = Incarnation(7);
const GRANTED_MS: u64 = 300;

/// This limit is long enough for a test on a busy host to respond in time.
const ROUND_TRIP_LIMIT: Duration = Duration::from_secs(2);

/// An openraft timeout that expires before any response arrives.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1);

fn leader() -> Leader {
    let (requests_tx, requests) = mpsc::unbounded_channel();
    let (events_tx, events) = mpsc::channel(16);
    let (mut starting, dir) = starting(Arc::new(ManualNetwork(requests_tx)), events_tx);
    Arc::get_mut(&mut starting.shared).unwrap().round_trip_limit = ROUND_TRIP_LIMIT;
    Leader { shared: starting.shared, requests, events, _dir: dir }
}

impl Leader {
    fn network(&self) -> RaftPeerNetwork {
        let node = MembershipNode {
            name: "az-b".to_owned(),
            peer: "10.0.2.10:7400".to_owned(),
            ..MembershipNode::default()
        };
        RaftPeerNetwork { shared: Arc::clone(&self.shared), target: VOTER, node }
    }

    /// Sends an append from a new task with its own `RaftPeerNetwork`, as openraft does. The task returns true if it got a
    /// valid response.
    fn send_append(&self, entries: Vec<RaftLogEntry>) -> tokio::task::JoinHandle<bool> {
        self.send_append_within(Duration::from_secs(10), entries)
    }

    /// Works like `send_append`, but passes `timeout` as openraft's suggested timeout.
    fn send_append_within(
        &self,
        timeout: Duration,
        entries: Vec<RaftLogEntry>,
    ) -> tokio::task::JoinHandle<bool> {
        let mut network = self.network();
        let rpc = AppendEntriesRequest {
            vote: Vote::new_committed(3, 1),
            prev_log_id: Some(LogId::new_term_index(0, 0)),
            entries,
            leader_commit: None,
        };
        tokio::spawn(async move { network.append_entries(rpc, RPCOption::new(timeout)).await.is_ok() })
    }

    /// Waits for the next request, which may be a repeat.
    async fn next_request(&mut self) -> Responder {
        let request = tokio::time::timeout(ROUND_TRIP_LIMIT * 5, self.requests.recv()).await;
        request.expect("a request").unwrap()
    }

    /// Asserts that there is exactly one acknowledgement, and returns the time from which its promise counts.
    fn promise_start(&mut self) -> Time {
        let Ok(Event::Acknowledged { sent, .. }) = self.events.try_recv() else {
            panic!("no acknowledgement");
        };
        assert!(self.events.try_recv().is_err(), "one response, one promise");
        sent
    }
}

fn accepted() -> proto::AppendResponse {
    let result = Some(proto::append_response::Result::Success(proto::Blank {}));
    proto::AppendResponse { result, granted_ms: GRANTED_MS, ..Default::default() }
}

/// An old append is acknowledged while a newer, empty one is lost. Both end at the same entry, but the promise must
/// count from the old one.
#[tokio::test]
async fn hole_4_a_lost_append_promises_nothing() {
    let mut leader = leader();
    let entry = RaftLogEntry {
        log_id: LogId::new_term_index(3, 1),
        payload: openraft::EntryPayload::Normal(LedgerCommand::Resume),
    };
    let old = leader.send_append(vec![entry]);
    let old_answer = leader.requests.recv().await.unwrap();
    let between = clock::now();
    while clock::now() <= between {}
    let newer = leader.send_append(Vec::new());
    drop(leader.requests.recv().await.unwrap());
    assert!(!newer.await.unwrap(), "the newer append is lost");
    assert!(leader.events.try_recv().is_err(), "a lost append promises nothing");

    old_answer.send(framed(accepted())).unwrap();
    assert!(old.await.unwrap());
    let Ok(Event::Acknowledged { from, term, sent, granted }) = leader.events.try_recv() else {
        panic!("no acknowledgement");
    };
    assert_eq!((from, term, granted), (VOTER, Term(3), Duration::from_millis(GRANTED_MS)));
    assert!(sent <= between, "the promise counts from {sent:?}, after {between:?}");
    assert!(leader.events.try_recv().is_err(), "one answer, one promise");
}

#[tokio::test]
async fn hole_4_a_slow_response_counts_from_its_own_request() {
    let mut leader = leader();
    let heartbeat = leader.send_append_within(SHORT_TIMEOUT, Vec::new());
    let first = leader.next_request().await;
    let between = clock::now();
    let _repeat = leader.next_request().await;
    first.send(framed(accepted())).unwrap();
    assert!(heartbeat.await.unwrap());
    assert!(leader.promise_start() <= between);
}

#[tokio::test]
async fn a_repeat_replaces_a_lost_append() {
    let mut leader = leader();
    let heartbeat = leader.send_append_within(SHORT_TIMEOUT, Vec::new());
    let _lost = leader.next_request().await;
    let between = clock::now();
    leader.next_request().await.send(framed(accepted())).unwrap();
    assert!(heartbeat.await.unwrap());
    assert!(leader.promise_start() > between);
}

#[tokio::test]
async fn a_silent_member_gets_few_repeats() {
    let mut leader = leader();
    assert!(!leader.send_append_within(SHORT_TIMEOUT, Vec::new()).await.unwrap());
    assert!(leader.requests.len() <= 1 + APPEND_REPEATS_MAX as usize, "{}", leader.requests.len());
    assert!(leader.events.try_recv().is_err());
}

#[tokio::test]
async fn a_late_transfer_starts_no_campaign() {
    use vipd_engine::decide::{RaftRole, RaftView};
    let mut leader = leader();
    leader
        .shared
        .contact_times
        .note_role(&RaftView::default(), &RaftView { role: RaftRole::Leader, ..RaftView::default() });
    let request = VoteRequest::new(Vote::new(4, 1), None);
    assert!(leader.network().pre_vote(request, RPCOption::new(SHORT_TIMEOUT)).await.is_err());
    assert!(leader.requests.try_recv().is_err(), "no request has left");
}

#[tokio::test]
async fn a_quarantined_member_asks_for_no_vote() {
    let mut leader = leader();
    leader.shared.quarantine.set_end(Time::MAX);
    let request = VoteRequest::new(Vote::new(4, 1), None);
    let error = leader.network().vote(request, RPCOption::new(SHORT_TIMEOUT)).await.unwrap_err();
    assert!(error.to_string().contains("quarantine") && leader.requests.try_recv().is_err(), "{error}");
}

#[tokio::test]
async fn a_pre_vote_outlasts_the_shortest_election_timeout() {
    let mut leader = leader();
    leader.shared.quarantine.set_end(Time::default());
    let (mut network, vote) = (leader.network(), Vote::new(4, 1));
    let request = VoteRequest::new(vote, None);
    let call = network.pre_vote(request, RPCOption::new(SHORT_TIMEOUT));
    let slow_voter = async {
        let held = leader.next_request().await;
        tokio::time::sleep(SHORT_TIMEOUT * 20).await;
        let granted = VoteResponse::<TypeConfig>::new(vote, None, true);
        held.send(framed(granted.to_proto().unwrap())).unwrap();
    };
    let (response, ()) = tokio::join!(call, slow_voter);
    assert!(response.unwrap().vote_granted);
}

#[tokio::test]
async fn hole_4_a_refused_append_promises_nothing() {
    let mut leader = leader();
    let higher = proto::RaftVote { term: 9, voted_for: 8, committed: false };
    let refusals = [
        proto::append_response::Result::Conflict(proto::Blank {}),
        proto::append_response::Result::HigherVote(higher),
    ];
    for refusal in refusals {
        let append = leader.send_append(Vec::new());
        let answer =
            proto::AppendResponse { result: Some(refusal), granted_ms: GRANTED_MS, ..Default::default() };
        leader.requests.recv().await.unwrap().send(framed(answer)).unwrap();
        assert!(append.await.unwrap(), "a refusal is still a response");
        assert!(leader.events.try_recv().is_err());
    }
}

/// A response can raise the leader's term. Without a limit, forged responses could raise it until no election is
/// possible.
#[tokio::test]
async fn fault_65_responses_with_distant_terms_are_refused() {
    let mut leader = leader();
    for (term, believed) in [(3 + TERMS_AHEAD_MAX, true), (4 + TERMS_AHEAD_MAX, false), (1 << 48, false)] {
        let append = leader.send_append(Vec::new());
        let higher = proto::RaftVote { term, voted_for: 8, committed: false };
        let result = Some(proto::append_response::Result::HigherVote(higher));
        let answer = proto::AppendResponse { result, ..Default::default() };
        leader.requests.recv().await.unwrap().send(framed(answer)).unwrap();
        assert_eq!(append.await.unwrap(), believed, "term {term}");
    }
}
