//! Tests that values survive encoding and decoding, and that invalid messages are refused.

use std::assert_matches;
use std::collections::BTreeSet;
use std::fmt::Debug;

use prost::Message;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::samples::*;
use super::*;
use vipd_model::{Term, WallMs};

/// A claim on the maximum number of routes must fit into one entry, even with the longest names.
#[test]
fn the_longest_claim_fits_into_an_entry() {
    let vip: vipd_model::Vip = "fd00:1111:2222:3333:4444:5555:6666:7777/128".parse().unwrap();
    let route =
        |n: usize| vipd_model::RouteKey::Overlay { table: format!("rtb-{n:017x}").parse().unwrap(), vip };
    let claim = |n: usize| LedgerCommand::Claim {
        member: "m".repeat(63).parse().unwrap(),
        term: Term(u64::MAX),
        at: WallMs(u64::MAX),
        routes: (0..n).map(route).collect(),
    };
    let max = vipd_model::route::ROUTES_MAX;
    let length = serde_json::to_vec(&claim(max)).unwrap().len();
    assert!(length <= MAX_COMMAND_BYTES, "{length}");
    // `ROUTES_MAX` is not needlessly low: 30 more routes would not fit.
    assert!(serde_json::to_vec(&claim(max + 30)).unwrap().len() > MAX_COMMAND_BYTES, "{length}");
}

/// The oldest data directories store only a name and an address for each node.
#[test]
fn an_old_node_gets_default_values() {
    let old = proto::RaftNode {
        name: "az-a".to_owned(),
        peer: "az-a:7400".to_owned(),
        ..proto::RaftNode::default()
    };
    // These bytes contain only fields 1 and 2.
    let bytes = b"\x0a\x04az-a\x12\x09az-a:7400";
    assert_eq!(old.encode_to_vec(), bytes);
    let node = MembershipNode::from_proto(proto::RaftNode::decode(&bytes[..]).unwrap()).unwrap();
    let member = node.member().unwrap();
    assert_eq!((member.priority, member.witness, member.admin), (100, false, None));
    let json = r#"{"name":"az-a","peer":"az-a:7400"}"#;
    assert_eq!(serde_json::from_str::<MembershipNode>(json).unwrap(), node);
}

/// Asserts that `value` is unchanged after it is encoded to protobuf bytes and decoded again.
fn round_trip<T>(value: T)
where
    T: ProtoConvertible + Debug,
    T::Message: Message + Default,
{
    let bytes = value.to_proto().unwrap().encode_to_vec();
    let back = T::from_proto(T::Message::decode(bytes.as_slice()).unwrap()).unwrap();
    assert_eq!(format!("{back:?}"), format!("{value:?}"));
}

#[test]
fn a_transfer_travels_as_a_flag() {
    assert!(vote_request().to_proto().unwrap().leadership_transfer);
    let ordinary = VoteRequest { leadership_transfer_from: None, ..vote_request() };
    assert!(!ordinary.to_proto().unwrap().leadership_transfer);
}

#[test]
fn responses_refer_only_to_sent_entries() {
    let request = append();
    let (previous, last) = (request.prev_log_id, request.entries.last().map(|entry| entry.log_id));
    let heartbeat = AppendEntriesRequest { entries: vec![], ..append() };
    assert_eq!(AppendOutcome::Success.into_result(&request).unwrap(), Ok(last));
    assert_eq!(AppendOutcome::Success.into_result(&heartbeat).unwrap(), Ok(previous));
    assert_eq!(AppendOutcome::PartialSuccess(last).into_result(&request).unwrap(), Ok(last));
    assert_eq!(AppendOutcome::PartialSuccess(previous).into_result(&request).unwrap(), Ok(previous));
    assert!(AppendOutcome::PartialSuccess(last).into_result(&heartbeat).is_err());

    let conflict = AppendError::Conflict { log_id: previous.unwrap(), hint: None };
    assert_eq!(AppendOutcome::Conflict.into_result(&request).unwrap(), Err(conflict));
    // openraft would panic on a conflict with the empty log.
    let first_heartbeat = AppendEntriesRequest { prev_log_id: None, ..heartbeat };
    assert!(AppendOutcome::Conflict.into_result(&first_heartbeat).is_err());
}

#[test]
fn the_samples_cover_every_command() {
    let mut sampled = BTreeSet::new();
    for entry in commands() {
        if let EntryPayload::Normal(command) = entry.payload {
            let json = serde_json::to_value(command).unwrap();
            sampled.insert(json.get("type").unwrap().as_str().unwrap().to_owned());
        }
    }
    // serde lists all variants, each in backticks, when it refuses an unknown one.
    let error = serde_json::from_str::<LedgerCommand>(r#"{"type":"?"}"#).unwrap_err().to_string();
    let (_, variants) = error.split_once("expected one of").unwrap();
    let all: BTreeSet<String> = variants.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    assert_eq!(sampled, all, "add the missing command to `samples::commands`");
}

#[test]
fn every_value_survives_a_round_trip() {
    round_trip(id(5, 6));
    round_trip(id(0, 0));
    round_trip(Vote::new(0, 0));
    round_trip(Vote::new_committed(9, u64::MAX));
    round_trip(membership());
    for entry in entries().into_iter().chain(commands()) {
        round_trip(entry);
    }
    round_trip(append());
    let beginning = AppendEntriesRequest {
        prev_log_id: None,
        entries: vec![entry(0, 0, EntryPayload::Membership(membership()))],
        leader_commit: None,
        ..append()
    };
    round_trip(beginning);
    round_trip(AppendEntriesRequest { entries: vec![], ..append() });
    round_trip(AppendOutcome::Success);
    round_trip(AppendOutcome::PartialSuccess(None));
    round_trip(AppendOutcome::PartialSuccess(Some(id(1, 2))));
    round_trip(AppendOutcome::Conflict);
    round_trip(AppendOutcome::HigherVote(Vote::new(9, 2)));
    round_trip(VoteRequest { leadership_transfer_from: None, ..vote_request() });
    round_trip(VoteRequest { last_log_id: None, leadership_transfer_from: None, ..vote_request() });
    round_trip(VoteResponse::<TypeConfig>::new(Vote::new(8, 2), Some(id(7, 11)), true));
    round_trip(VoteResponse::<TypeConfig>::new(Vote::new(8, 2), None, false));
    round_trip(push());
    let empty = SnapshotMeta::default();
    round_trip(SnapshotMessage { vote: None, meta: empty, ..push() });
    round_trip(SnapshotResponse::<TypeConfig>::new(Vote::new_committed(7, 1)));
    round_trip(transfer());
    round_trip(TransferAcceptance::Accepted);
    round_trip(TransferAcceptance::Refused("the log is behind".to_owned()));
}

fn decode_error<T: ProtoConvertible + Debug>(message: T::Message) -> String {
    T::from_proto(message).expect_err("refused").to_string()
}

#[test]
fn invalid_messages_are_refused() {
    type Append = AppendEntriesRequest<TypeConfig>;
    let base = append().to_proto().unwrap();
    let with = |change: &dyn Fn(&mut proto::AppendRequest)| {
        let mut message = base.clone();
        change(&mut message);
        decode_error::<Append>(message)
    };
    let index = |m: &mut proto::AppendRequest, at: usize, index| {
        m.entries[at].log_id.as_mut().unwrap().index = index;
    };
    let term = |m: &mut proto::AppendRequest, at: usize, term| {
        m.entries[at].log_id.as_mut().unwrap().term = term;
    };
    assert_eq!(with(&|m| m.vote = None), "an append's vote is missing");
    let uncommitted = with(&|m| m.vote.as_mut().unwrap().committed = false);
    assert!(uncommitted.contains("vote is of the wrong kind"), "{uncommitted}");
    assert!(with(&|m| m.vote.as_mut().unwrap().term = 6).starts_with("term 7 is beyond"));
    assert!(with(&|m| m.vote.as_mut().unwrap().term = u64::MAX).contains("is beyond"));
    assert!(with(&|m| index(m, 0, 9)).contains("follows 8"));
    assert!(with(&|m| index(m, 2, 9)).contains("follows 10"));
    assert!(with(&|m| m.prev_log_id = None).contains("follows 0"));
    assert!(with(&|m| term(m, 2, 2)).contains("follows 10"));
    assert!(with(&|m| m.entries[1].log_id = None).contains("place is missing"));
    assert!(with(&|m| m.entries[1].payload = None).contains("payload is missing"));
    assert!(with(&|m| m.entries = vec![m.entries[0].clone(); MAX_ENTRIES + 1]).contains("4097"));
    assert!(with(&|m| m.leader_commit = Some(proto::LogId { term: 1, index: u64::MAX })).contains("index"));

    let vote = vote_request().to_proto().unwrap();
    let committed = proto::RaftVote { committed: true, ..vote.vote.unwrap() };
    let forged = proto::VoteRequest { vote: Some(committed), ..vote.clone() };
    assert!(decode_error::<VoteRequest<TypeConfig>>(forged).contains("wrong kind"));
    let greatest = proto::RaftVote { term: u64::MAX, voted_for: 1, committed: false };
    let forged = proto::VoteRequest { vote: Some(greatest), ..vote };
    assert!(decode_error::<VoteRequest<TypeConfig>>(forged).contains("term 18446744073709551615"));

    let whole = push().to_proto().unwrap();
    let garbled = proto::SnapshotRequest { data: b"{".to_vec(), ..whole.clone() };
    assert!(decode_error::<SnapshotMessage>(garbled).contains("not a ledger"));
    let huge = proto::SnapshotRequest { data: vec![b' '; MAX_SNAPSHOT_BYTES + 1], ..whole.clone() };
    assert!(decode_error::<SnapshotMessage>(huge).contains("more than 2097152"));
    let nowhere = proto::SnapshotRequest { membership_log_id: None, ..whole.clone() };
    assert!(decode_error::<SnapshotMessage>(nowhere).contains("do not go together"));
    let nobodys = proto::SnapshotRequest { vote: None, ..whole };
    assert!(SnapshotMessage::from_leader(nobodys.clone()).is_err());
    assert!(SnapshotMessage::from_proto(nobodys).is_ok());
    let follower = proto::RaftVote { term: 7, voted_for: 1, committed: false };
    let forged = proto::TransferRequest { from_leader: Some(follower), ..Default::default() };
    assert!(decode_error::<TransferLeaderRequest<TypeConfig>>(forged).contains("wrong kind"));
}

/// Returns the largest ledger that correct members can produce.
fn largest_ledger() -> Ledger {
    use vipd_engine::ledger::{MoveKind, MovePhaseDurations, MoveRecord};
    use vipd_model::{Epoch, RouteKey};
    let name = |i: usize| -> vipd_model::Name { format!("{i:063}").parse().unwrap() };
    let us = Some(u64::MAX);
    let a_move = |i: usize| MoveRecord {
        stored_cause: Some(vipd_engine::ledger::SwitchoverCause::Membership),
        kind: MoveKind::Switchover,
        from: Some(name(i)),
        to: name(i),
        term: Term(MAX_TERM_OR_INDEX),
        epoch: Epoch(MAX_TERM_OR_INDEX),
        reason: "az-b, \"az-c\" [az-d]".repeat(15),
        at: WallMs(u64::MAX),
        total_us: us,
        in_sync: true,
        phases: MovePhaseDurations { detect: us, elect: us, claim: us, address: us, route: us, verify: us },
        request_ids: vec!["59dbff89-35bd-4eac-99ed-be587EXAMPLE".to_owned(); REQUEST_IDS_KEPT],
    };
    let vip = "192.168.77.10/32".parse().unwrap();
    let route = |i: usize| RouteKey::Overlay { table: format!("rtb-{i:017x}").parse().unwrap(), vip };
    // One intent holds up to `ROUTES_MAX` routes. Routes that were changed by hand or found by a tag get separate
    // intents, so allow twice as many.
    let routes = 0..2 * vipd_model::route::ROUTES_MAX;
    Ledger {
        unsettled: routes.map(|i| (route(i), u64::MAX)).collect(),
        stray: true,
        moves: (0..MOVES_KEPT).map(a_move).collect(),
        drained: (0..MAX_NODES).map(name).collect(),
        paused: Some(WallMs(u64::MAX)),
        members: (0..MAX_NODES).map(name).collect(),
        removed: (0..REMOVED_KEPT).map(name).collect(),
        assignment: largest_assignment(),
        ..Ledger::default()
    }
}

fn largest_assignment() -> vipd_engine::ledger::Assignment {
    use vipd_model::{Epoch, Name, RouteResource, RouteTableId};
    let name = |i: usize| -> Name { format!("{:063}", i % 7).parse().unwrap() };
    let table = |i: usize| -> RouteTableId { format!("rtb-{i:017x}").parse().unwrap() };
    let tables = || 0..vipd_model::route::ROUTES_MAX;
    let reassignment = |i| vipd_engine::ledger::Reassignment {
        from: name(i),
        to: name(i),
        resources: (0..8).map(|i| RouteResource::Table(table(i))).collect(),
        count: usize::MAX,
        reason: "x".repeat(200),
        term: Term(MAX_TERM_OR_INDEX),
        epoch: Epoch(MAX_TERM_OR_INDEX),
        version: MAX_TERM_OR_INDEX,
        at: WallMs(u64::MAX),
    };
    vipd_engine::ledger::Assignment {
        version: MAX_TERM_OR_INDEX,
        is_zonal: true,
        zones: tables().map(|i| (table(i), name(i))).collect(),
        assignees: tables().map(|i| (RouteResource::Table(table(i)), name(i))).collect(),
        unconfirmed: tables().map(|i| (RouteResource::Table(table(i)), (0..6).map(name).collect())).collect(),
        ended: None,
        history: (0..128).map(reassignment).collect(),
    }
}

#[test]
fn the_largest_assignment_fits_into_an_entry() {
    let full = largest_assignment();
    let command = LedgerCommand::Assign {
        elastic_ips: Default::default(),
        epoch: vipd_model::Epoch(MAX_TERM_OR_INDEX),
        version: MAX_TERM_OR_INDEX,
        at: WallMs(u64::MAX),
        reasons: full.assignees.values().map(|name| (name.clone(), "x".repeat(200))).collect(),
        layout: Some(vipd_engine::ledger::ZonalLayout::new(&full.zones, &full.assignees)),
    };
    assert!(serde_json::to_vec(&command).unwrap().len() <= MAX_COMMAND_BYTES);
}

#[test]
fn fault_66_an_oversized_ledger_is_refused() {
    let sent = |data: Vec<u8>| {
        let taken =
            SnapshotMessage::from_leader(proto::SnapshotRequest { data, ..push().to_proto().unwrap() });
        taken.map(drop).map_err(|error| error.to_string())
    };
    let of = |ledger: &Ledger| sent(serde_json::to_vec(ledger).unwrap());
    of(&largest_ledger()).unwrap();
    let with = |change: &dyn Fn(&mut Ledger)| {
        let mut ledger = largest_ledger();
        change(&mut ledger);
        of(&ledger).unwrap_err()
    };
    let first = |l: &Ledger| l.moves[0].clone();
    assert_eq!(with(&|l| l.moves.push_back(first(l))), "past moves are 257, more than 256");
    assert_eq!(
        with(&|l| l.removed.push_back("x".parse().unwrap())),
        "removed members are 257, more than 256"
    );
    assert_eq!(
        with(&|l| l.members.extend(["x".parse::<vipd_model::Name>().unwrap()])),
        "members are 65, more than 64"
    );
    let ids = with(&|l| l.moves[0].request_ids.push(String::new()));
    assert_eq!(ids, "request ids are 65, more than 64");
    // Values are counted before parsing, so JSON that is not a valid ledger hits the limit too.
    for (open, value, close) in
        [("{\"removed\":[\"a\"", ",\"a\"", "]}"), ("[0", ",[]", "]"), ("", "{\"a\":", "")]
    {
        let long = [open.to_owned(), value.repeat(MAX_LEDGER_VALUES), close.to_owned()].concat();
        let refused = sent(long.into_bytes()).unwrap_err();
        assert!(
            refused.starts_with("a ledger's values are ") && refused.ends_with("more than 65536"),
            "{refused}"
        );
    }
    // The limit applies only to a leader's snapshot. The store must read back any ledger that log entries have
    // produced.
    let many: BTreeSet<vipd_model::Name> = (0..70_000).map(|i| format!("{i}").parse().unwrap()).collect();
    let drained = serde_json::to_vec(&Ledger { drained: many, ..Ledger::default() }).unwrap();
    assert!(sent(drained.clone()).is_err());
    let kept = proto::SnapshotRequest { data: drained, ..push().to_proto().unwrap() };
    assert!(SnapshotMessage::from_proto(kept).is_ok());
}

#[test]
fn fault_66_commands_are_counted_before_parsing() {
    let command = format!("[{}]", vec!["\"\""; 4_096].join(","));
    let append = |commands: usize| {
        let entry = |index| proto::Entry {
            log_id: Some(proto::LogId { term: 1, index }),
            payload: Some(proto::entry::Payload::Command(command.clone().into_bytes())),
        };
        let entries = (1..=commands as u64).map(entry).collect();
        let vote = Vote::new_committed(1, 7).to_proto().unwrap();
        let prev_log_id = Some(proto::LogId { term: 1, index: 0 });
        let request = proto::AppendRequest { vote: Some(vote), prev_log_id, entries, ..Default::default() };
        AppendEntriesRequest::from_proto(request).unwrap_err().to_string()
    };
    assert_eq!(append(65), "the commands' values are 266305, more than 262144");
    assert!(
        !append(63).starts_with("the commands' values"),
        "within the limit, the error comes from parsing"
    );
}

#[test]
fn invalid_memberships_are_refused() {
    let of = |configs: Vec<Vec<u64>>, nodes: u64| proto::Membership {
        configs: configs.into_iter().map(|ids| proto::Voters { ids }).collect(),
        nodes: (1..=nodes).map(|id| (id, proto::RaftNode::default())).collect(),
    };
    assert!(Membership::from_proto(of(vec![vec![1, 2]], 3)).is_ok());
    assert!(decode_error::<Membership>(of(vec![vec![1, 4]], 3)).contains("0000000000000004 has no node"));
    assert!(decode_error::<Membership>(of(vec![vec![1], vec![]], 3)).contains("without voters"));
    assert!(decode_error::<Membership>(of(vec![vec![1]; 8], 3)).contains("8, more than 7"));
    assert!(decode_error::<Membership>(of(vec![vec![1]], 65)).contains("65, more than 64"));
    assert!(decode_error::<Membership>(of(vec![vec![1; 65]], 3)).contains("65, more than 64"));
    let mut long = of(vec![vec![1]], 1);
    long.nodes.get_mut(&1).unwrap().peer = "x".repeat(261);
    assert!(decode_error::<Membership>(long).contains("261 bytes"));
    // A membership without any configuration is refused, because every set of members would be a quorum.
    let payload = Some(proto::entry::Payload::Membership(of(vec![], 0)));
    let log_id = Some(proto::LogId::default());
    assert!(decode_error::<RaftLogEntry>(proto::Entry { log_id, payload }).contains("without voters"));
}

#[test]
fn an_oversized_command_is_refused() {
    let fits = handover_command(&"x".repeat(MAX_COMMAND_BYTES - 120));
    assert!(encode_command(&fits).is_ok());
    let long = handover_command(&"x".repeat(MAX_COMMAND_BYTES));
    assert_matches!(encode_command(&long), Err(RaftCodecError::TooLong { .. }));
    assert!(entry(1, 1, EntryPayload::Normal(long)).to_proto().is_err());
    // The longest `Moved` command must fit. It has 64 request ids of 64 bytes each.
    let ids = vec!["r".repeat(64); vipd_engine::ledger::REQUEST_IDS_KEPT];
    let phases = vipd_engine::ledger::MovePhaseDurations { detect: Some(u64::MAX), ..Default::default() };
    let epoch = vipd_model::Epoch(MAX_TERM_OR_INDEX);
    let moved = LedgerCommand::Moved { epoch, phases, total_us: u64::MAX, in_sync: true, request_ids: ids };
    assert!(encode_command(&moved).is_ok());
}

/// Decodes random bytes, and copies of `good` with bytes changed, cut off or repeated. Returns how many inputs both
/// prost and the codec accepted.
fn count_accepted_mutations<T>(random: &mut StdRng, good: &T) -> usize
where
    T: ProtoConvertible,
    T::Message: Message + Default,
{
    let good = good.to_proto().unwrap().encode_to_vec();
    let mut accepted = 0;
    for round in 0..20_000 {
        let mut bytes = good.clone();
        if round % 4 == 0 {
            bytes = (0..random.random_range(0..200)).map(|_| random.random()).collect();
        }
        for _ in 0..random.random_range(0..4) {
            let at = random.random_range(0..bytes.len().max(1));
            match random.random_range(0..4) {
                0 => bytes.truncate(at),
                1 => bytes.extend_from_within(at..),
                _ => {
                    if let Some(byte) = bytes.get_mut(at) {
                        *byte = random.random();
                    }
                }
            }
        }
        if let Ok(message) = T::Message::decode(bytes.as_slice()) {
            // A member must be able to encode every value that it has accepted.
            if let Ok(value) = T::from_proto(message) {
                assert!(value.to_proto().is_ok());
                accepted += 1;
            }
        }
    }
    accepted
}

#[test]
fn fault_68_random_bytes_never_panic() {
    let r = &mut StdRng::seed_from_u64(68);
    let accepted = [
        count_accepted_mutations(r, &id(5, 6)),
        count_accepted_mutations(r, &Vote::new_committed(9, 4)),
        count_accepted_mutations(r, &membership()),
        count_accepted_mutations(r, &entries()[1]),
        count_accepted_mutations(r, &entries()[2]),
        count_accepted_mutations(r, &append()),
        count_accepted_mutations(r, &AppendOutcome::PartialSuccess(Some(id(1, 2)))),
        count_accepted_mutations(r, &vote_request()),
        count_accepted_mutations(r, &VoteResponse::<TypeConfig>::new(Vote::new(8, 2), Some(id(7, 11)), true)),
        count_accepted_mutations(r, &push()),
        count_accepted_mutations(r, &SnapshotResponse::<TypeConfig>::new(Vote::new_committed(7, 1))),
        count_accepted_mutations(r, &transfer()),
        count_accepted_mutations(r, &TransferAcceptance::Refused("busy".to_owned())),
    ];
    // Each kind of message had both accepted and refused inputs.
    assert!(accepted.iter().all(|n| (100..20_000).contains(n)), "{accepted:?}");
}
