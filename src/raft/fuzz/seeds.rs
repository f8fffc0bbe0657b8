//! Seeds for the fuzzer: valid messages, built from the codec's samples.

use super::*;
use crate::codec::samples::{append, commands, id, push, transfer, vote_request};
use crate::types::Vote;
use vipd_model::{Term, WallMs};

fn envelope() -> proto::Envelope {
    proto::Envelope {
        cluster: "edge".into(),
        group: ClusterId(7).to_bytes(),
        from: 1,
        to: 3,
        saved: 812,
        known: 640,
    }
}

fn members() -> Vec<String> {
    vec!["az-a=10.0.1.10:7400".into(), "az-b=10.0.2.10:7400".into(), "az-c=10.0.3.10:7400".into()]
}

fn member() -> proto::Member {
    proto::Member {
        name: "az-b".into(),
        zone: "eu-west-1b".into(),
        role: "follower".into(),
        voter: true,
        reachable: true,
        health: "unhealthy".into(),
        health_reason: "http check: no answer within 500 ms".into(),
        eni: "eni-0b".into(),
        peer: "10.0.2.10:7400".into(),
        admin: "10.0.2.10:7401".into(),
        applied: 93,
        version: "0.1.0".into(),
        priority: 100,
        lease_ms: 200,
        incarnation: "0000000000000003".into(),
        cloud_error: "ReplaceRoute: no answer within 1000 ms".into(),
        cloud_seen_ms: Some(250),
        ..Default::default()
    }
}

/// Encodes `message`, prefixed with the byte that selects its kind.
fn with_selector(which: u8, message: &impl Message) -> Vec<u8> {
    [&[which], message.encode_to_vec().as_slice()].concat()
}

fn encode_seed<T: ProtoConvertible>(which: u8, value: &T) -> Vec<u8>
where
    T::Message: Message,
{
    with_selector(which, &value.to_proto().expect("an example can be sent"))
}

fn raft_seeds() -> Vec<(&'static str, Vec<u8>)> {
    vec![
        ("append", encode_seed(0, &append())),
        ("heartbeat", encode_seed(0, &AppendEntriesRequest { entries: vec![], ..append() })),
        ("append-done", encode_seed(1, &AppendOutcome::Success)),
        ("append-partial", encode_seed(1, &AppendOutcome::PartialSuccess(Some(id(1, 2))))),
        ("append-higher-vote", encode_seed(1, &AppendOutcome::HigherVote(Vote::new(9, 2)))),
        ("vote", encode_seed(2, &vote_request())),
        ("voted", encode_seed(3, &VoteResponse::<TypeConfig>::new(Vote::new(8, 2), Some(id(7, 11)), true))),
        ("snapshot", encode_seed(4, &push())),
        ("snapshot-done", encode_seed(5, &SnapshotResponse::<TypeConfig>::new(Vote::new_committed(7, 1)))),
        ("transfer", encode_seed(6, &transfer())),
        ("transfer-refused", encode_seed(7, &TransferAcceptance::Refused("the log is behind".to_owned()))),
    ]
}

fn group_seeds() -> Vec<(&'static str, Vec<u8>)> {
    use proto::forward_request::Verb;
    let cluster = "edge".to_owned();
    let group = ClusterId(7).to_bytes();
    let hello = proto::HelloRequest { cluster: cluster.clone(), member: "az-a".into(), incarnation: 1 };
    let answer = proto::HelloResponse {
        cluster: cluster.clone(),
        member: "az-b".into(),
        incarnation: 3,
        group: group.clone(),
        members: members(),
        founded: true,
    };
    let form = proto::FormRequest {
        cluster: cluster.clone(),
        group: group.clone(),
        from: "az-a".into(),
        to: "az-b".into(),
        to_incarnation: 3,
        members: members(),
    };
    let join = proto::JoinRequest { cluster, group, member: "az-b".into(), incarnation: 5, reverted: true };
    let refused = proto::JoinResponse {
        resume_after: None,
        by_leader: Some(false),
        taken_in: false,
        reason: "this member is not the owner".into(),
        start_over: true,
    };
    let forward =
        |verb| proto::ForwardRequest { envelope: Some(envelope()), verb: Some(verb), ..Default::default() };
    let transfer = proto::TransferLeaderRequest { to: Some("az-c".into()), ..Default::default() };
    let report =
        proto::ReportRequest { envelope: Some(envelope()), member: Some(member()), ..Default::default() };
    let order = proto::OrderRequest { order: 1, member: "az-b".into(), ..Default::default() };
    let who = "spiffe://edge/operator/alice".into();
    let role = "operator".into();
    let named = proto::ForwardRequest { who, role, ..forward(Verb::Order(order)) };
    let told = proto::ReportResponse {
        member: Some(member()),
        membership: 12,
        members: vec!["az-a".into(), "az-b".into()],
        ..Default::default()
    };
    let failure =
        proto::Failure { kind: "refused".into(), cause: "it is paused".into(), next: "vipctl resume".into() };
    let failed = proto::ForwardResponse { answer: Some(proto::forward_response::Answer::Failure(failure)) };
    vec![
        ("hello", with_selector(8, &hello)),
        ("hello-answer", with_selector(9, &answer)),
        ("form", with_selector(10, &form)),
        ("join", with_selector(11, &join)),
        ("join-refused", with_selector(12, &refused)),
        ("report", with_selector(13, &report)),
        ("report-answer", with_selector(16, &told)),
        ("forward-failed", with_selector(17, &failed)),
        (
            "forward-status",
            with_selector(14, &forward(Verb::Status(proto::StatusRequest { local: true, shared: false }))),
        ),
        ("forward-transfer", with_selector(14, &forward(Verb::Transfer(transfer)))),
        ("forward-order", with_selector(14, &named)),
        ("lifeline", with_selector(15, &proto::LifelineGreeting { envelope: Some(envelope()), term: 7 })),
    ]
}

/// Returns the target, the name and the bytes of each seed.
pub fn seeds() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let mut seeds: Vec<_> =
        raft_seeds().into_iter().chain(group_seeds()).map(|(name, b)| ("peer", name, b)).collect();
    seeds.push(("log", "entries", append().to_proto().expect("an example").encode_to_vec()));
    let every = AppendEntriesRequest { prev_log_id: None, entries: commands(), ..append() };
    seeds.push(("log", "every-command", every.to_proto().expect("an example").encode_to_vec()));
    let heartbeat = AppendEntriesRequest { entries: vec![], ..append() };
    seeds.push(("log", "heartbeat", heartbeat.to_proto().expect("an example").encode_to_vec()));
    let mut ledger = Ledger::default();
    for entry in commands() {
        if let EntryPayload::Normal(command) = entry.payload {
            ledger.apply(entry.log_id.index, entry.log_id.leader_id.term, &command);
        }
    }
    let full = SnapshotMessage { data: serde_json::to_vec(&ledger).expect("a ledger"), ..push() };
    seeds.push(("snapshot", "sent", encode_seed(0, &full)));
    seeds.push(("snapshot", "kept", encode_seed(1, &SnapshotMessage { vote: None, ..full })));
    let founding = br#"{"group":7,"members":{"1":"az-a","3":"az-b"}}"#;
    assert!(serde_json::from_slice::<FoundingRecord>(founding).is_ok());
    let founding = [&[2], founding.as_slice()].concat();
    seeds.push(("snapshot", "founding", founding));
    assert!(ledger.claim.is_some_and(|c| c.term == Term(3) && c.at == WallMs(5)));
    seeds
}
