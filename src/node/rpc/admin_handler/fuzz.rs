//! The entry points for fuzzing operators' requests (`crate::fuzz`). They stop before the query to the driver.

use prost::Message as _;

use super::{
    AdminFailure, REQUEST_WAIT_MAX, parse_member_change, parse_member_name, parse_order, request_wait,
};
use crate::timeline::EventTimeline;
use vipd_api::proto;
use vipd_raft as raft;

/// Decodes and converts one request. The first byte selects the method.
pub fn operator(data: &[u8]) {
    let Some((which, bytes)) = data.split_first() else { return };
    match which % 6 {
        0 => drop(proto::StatusRequest::decode(bytes).map(|r| verb(&raft::DelegatedCommand::Status(r)))),
        1 => drop(
            proto::TransferLeaderRequest::decode(bytes).map(|r| verb(&raft::DelegatedCommand::Transfer(r))),
        ),
        2 => drop(proto::OrderRequest::decode(bytes).map(|r| verb(&raft::DelegatedCommand::Order(r)))),
        5 => drop(proto::MembersRequest::decode(bytes).map(|r| verb(&raft::DelegatedCommand::Members(r)))),
        3 => drop(proto::HistoryRequest::decode(bytes).map(|r| usize::try_from(r.limit))),
        // Convert a failure that another member has returned for the operator.
        _ => drop(proto::Failure::decode(bytes).map(|f| tonic::Status::from(AdminFailure(f)))),
    }
}

/// Converts a request as the handler does.
pub fn verb(verb: &raft::DelegatedCommand) {
    match verb {
        raft::DelegatedCommand::Status(_)
        | raft::DelegatedCommand::Examine(_)
        | raft::DelegatedCommand::FindConnection(_)
        | raft::DelegatedCommand::RevocationList(_) => {}
        raft::DelegatedCommand::Timeline(theirs) => {
            let Ok(timeline) = parse_member_name("az-a").map(EventTimeline::new) else { return };
            timeline.merge(theirs.clone());
            timeline.add_to_history(vipd_model::WallMs(0), usize::MAX, &mut proto::History::default());
        }
        raft::DelegatedCommand::Transfer(request) => {
            drop(request.to.as_deref().map(parse_member_name).transpose());
            assert!(request_wait(request.wait_ms) <= REQUEST_WAIT_MAX);
        }
        raft::DelegatedCommand::Members(request) => {
            drop(parse_member_change(request).map_err(tonic::Status::from))
        }
        raft::DelegatedCommand::Order(request) => drop(parse_order(request).map_err(tonic::Status::from)),
    }
}

/// Returns the target, the name and the bytes of each seed.
pub fn seeds() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let with = |which: u8, bytes: Vec<u8>| [&[which], bytes.as_slice()].concat();
    let transfer =
        proto::TransferLeaderRequest { to: Some("az-b".into()), wait_ms: 10_000, dry_run: true, force: true };
    let drain = proto::OrderRequest { order: 1, member: "az-a".into(), force: true, wait_ms: 10_000 };
    let newcomer = proto::Newcomer {
        name: "az-d".into(),
        peer: "10.0.4.10:7400".into(),
        admin: Some("10.0.4.10:7401".into()),
        priority: Some(50),
        witness: true,
    };
    let add = proto::MembersRequest { newcomer: Some(newcomer), ..proto::MembersRequest::default() };
    let add = proto::MembersRequest { change: proto::members_request::Change::Add.into(), ..add };
    let failure = proto::Failure {
        kind: "refused".into(),
        cause: "the cluster is paused".into(),
        next: "vipctl resume".into(),
    };
    vec![
        ("operator", "status", with(0, proto::StatusRequest { local: true, shared: false }.encode_to_vec())),
        ("operator", "transfer", with(1, transfer.encode_to_vec())),
        ("operator", "drain", with(2, drain.encode_to_vec())),
        ("operator", "history", with(3, proto::HistoryRequest { limit: 20 }.encode_to_vec())),
        ("operator", "member-add", with(5, add.encode_to_vec())),
        ("operator", "failure", with(4, failure.encode_to_vec())),
    ]
}
