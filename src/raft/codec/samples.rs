//! One valid message of each kind, for the codec's tests and as seeds for the fuzzer.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "samples")]

use vipd_model::{Term, WallMs};

use super::*;

pub(crate) fn id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

pub(crate) fn node(name: &str) -> MembershipNode {
    MembershipNode {
        name: name.to_owned(),
        peer: format!("{name}.example:7400"),
        admin: Some(format!("{name}.example:7401")),
        zone: Some("eu-west-1a".to_owned()),
        priority: Some(200),
        witness: true,
    }
}

pub(crate) fn membership() -> Membership {
    let nodes = BTreeMap::from([(1, node("az-a")), (u64::MAX, node("az-b")), (3, node("az-c"))]);
    Membership::new(vec![[1].into(), [1, u64::MAX].into()], nodes).unwrap()
}

pub(crate) fn entry(term: u64, index: u64, payload: EntryPayload<LedgerCommand, Membership>) -> RaftLogEntry {
    RaftLogEntry { log_id: id(term, index), payload }
}

pub(crate) fn handover_command(text: &str) -> LedgerCommand {
    let name = |text: &str| text.parse().expect("a name");
    LedgerCommand::Handover {
        from: name("az-a"),
        to: name("az-b"),
        term: Term(3),
        reason: text.to_owned(),
        cause: None,
        at: WallMs(1),
    }
}

/// Returns a valid log that starts at index 0 and contains every kind of command.
pub(crate) fn commands() -> Vec<RaftLogEntry> {
    use vipd_engine::ledger::{MovePhaseDurations, ZonalLayout};
    use vipd_model::{Epoch, RouteKey};
    let name = |text: &str| text.parse().expect("a name");
    let route = |table: &str| RouteKey::Overlay {
        table: table.parse().expect("a table"),
        vip: "192.168.77.10/32".parse().expect("a VIP"),
    };
    let routes = vec![route("rtb-0a"), route("rtb-0b")];
    let phases =
        MovePhaseDurations { detect: Some(312_000), elect: Some(9_000), ..MovePhaseDurations::default() };
    let claim = |member: &str, at| LedgerCommand::Claim {
        member: name(member),
        term: Term(3),
        at: WallMs(at),
        routes: routes.clone(),
    };
    let resource = |text: &str| text.parse().expect("a resource");
    let zones = [("rtb-0a".parse().expect("a table"), name("eu-west-1a"))].into();
    let all = [
        LedgerCommand::Pause { at: WallMs(1) },
        LedgerCommand::Resume,
        LedgerCommand::Drain { member: name("az-c") },
        LedgerCommand::Undrain { member: name("az-c") },
        claim("az-b", 4),
        LedgerCommand::Intent { epoch: Epoch(4), serial: 1, routes: routes.clone() },
        LedgerCommand::Outcome { epoch: Epoch(4), serial: 1, settled: vec![route("rtb-0a")] },
        handover_command("asked by an operator"),
        LedgerCommand::Recall { term: Term(3), at: WallMs(1) },
        claim("az-a", 5),
        LedgerCommand::Moved {
            epoch: Epoch(9),
            phases,
            total_us: 352_000,
            in_sync: true,
            request_ids: vec!["59dbff89-35bd-4eac-99ed-be587EXAMPLE".to_owned()],
        },
        LedgerCommand::Calm { epoch: Epoch(9) },
        LedgerCommand::AllUpgraded,
        LedgerCommand::Assign {
            epoch: Epoch(9),
            version: 0,
            at: WallMs(6),
            layout: Some(ZonalLayout::new(&zones, &[(resource("rtb-0a"), name("az-b"))].into())),
            elastic_ips: [(resource("eipalloc-0a"), name("az-b"))].into(),
            reasons: [(name("az-a"), "drained".to_owned())].into(),
        },
        LedgerCommand::Confirm { version: 13, resources: vec![resource("rtb-0a")] },
    ];
    (0..).zip(all).map(|(index, command)| entry(3, index, EntryPayload::Normal(command))).collect()
}

pub(crate) fn entries() -> Vec<RaftLogEntry> {
    let handover_command = |text: &str| EntryPayload::Normal(handover_command(text));
    vec![
        entry(3, 8, EntryPayload::Blank),
        entry(3, 9, handover_command("a \"quoted\" one, für alle")),
        entry(4, 10, EntryPayload::Membership(membership())),
        entry(7, 11, handover_command("")),
    ]
}

pub(crate) fn append() -> AppendEntriesRequest<TypeConfig> {
    AppendEntriesRequest {
        vote: Vote::new_committed(7, 1),
        prev_log_id: Some(id(2, 7)),
        entries: entries(),
        leader_commit: Some(id(3, 9)),
    }
}

pub(crate) fn push() -> SnapshotMessage {
    let mut ledger = Ledger::default();
    ledger.apply(9, 3, &handover_command("kept"));
    SnapshotMessage {
        vote: Some(Vote::new_committed(7, 1)),
        meta: SnapshotMeta {
            last_log_id: Some(id(3, 9)),
            last_membership: StoredMembership::new(Some(id(2, 4)), membership()),
        },
        data: serde_json::to_vec(&ledger).unwrap(),
    }
}

pub(crate) fn transfer() -> TransferLeaderRequest<TypeConfig> {
    TransferLeaderRequest::new(Vote::new_committed(7, 1), 3, Some(id(7, 11)))
}

pub(crate) fn vote_request() -> VoteRequest<TypeConfig> {
    let vote = Vote::new(8, 0xffff_0000_1111_2222);
    VoteRequest {
        vote,
        last_log_id: Some(id(7, 11)),
        leadership_transfer_from: Some(Vote::new_committed(7, 1)),
    }
}
