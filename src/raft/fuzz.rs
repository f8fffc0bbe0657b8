//! The entry points of the fuzz targets (`crate::fuzz`). Data from the network goes through the decoder and the codec
//! to values, and back.

#![allow(clippy::expect_used, reason = "a target is to panic where what was taken cannot be told on")]

use std::fmt::Debug;

use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, VoteRequest, VoteResponse,
};
use prost::Message;

use super::codec::{AppendOutcome, ProtoConvertible, SnapshotMessage, TransferAcceptance};
use super::form::FoundingRecord;
use super::reports::MemberReportExchange;
use super::types::TypeConfig;
use vipd_api::proto;
use vipd_api::unpack;
use vipd_engine::ledger::Ledger;
use vipd_model::{ClusterId, Name};

/// The part of a peer's message that the rest of vipd has to understand.
pub enum Said {
    Report(proto::Member),
    Forward(proto::forward_request::Verb),
}

/// Handles one message of the peer port, or one answer to it.
pub fn peer(data: &[u8]) -> Option<Said> {
    let (which, bytes) = data.split_first()?;
    match which % 18 {
        0 => drop(wire::<AppendEntriesRequest<TypeConfig>>(bytes)),
        1 => drop(wire::<AppendOutcome>(bytes)),
        2 => drop(wire::<VoteRequest<TypeConfig>>(bytes)),
        3 => drop(wire::<VoteResponse<TypeConfig>>(bytes)),
        4 => drop(taken::<proto::SnapshotRequest>(bytes).map(SnapshotMessage::from_leader)),
        5 => drop(wire::<SnapshotResponse<TypeConfig>>(bytes)),
        6 => drop(wire::<TransferLeaderRequest<TypeConfig>>(bytes)),
        7 => drop(wire::<TransferAcceptance>(bytes)),
        8 => {
            let hello = taken::<proto::HelloRequest>(bytes)?;
            drop(hello.cluster.parse::<Name>());
        }
        9 => group(&taken::<proto::HelloResponse>(bytes)?.group),
        10 => group(&taken::<proto::FormRequest>(bytes)?.group),
        11 => group(&taken::<proto::JoinRequest>(bytes)?.group),
        12 => drop(taken::<proto::JoinResponse>(bytes)),
        13 => {
            let report = taken::<proto::ReportRequest>(bytes)?;
            group(&report.envelope?.group);
            let member = report.member?;
            let reports = MemberReportExchange::default();
            reports.exchange(member.clone()).ok()?;
            return Some(Said::Report(member));
        }
        14 => return taken::<proto::ForwardRequest>(bytes)?.verb.map(Said::Forward),
        15 => {
            let greeting = taken::<proto::LifelineGreeting>(bytes)?;
            group(&greeting.envelope?.group);
        }
        16 => {
            let answer = taken::<proto::ReportResponse>(bytes)?;
            answer.members.iter().for_each(|name| drop(name.parse::<Name>()));
            return answer.member.map(Said::Report);
        }
        17 => drop(taken::<proto::ForwardResponse>(bytes)),
        _ => {}
    }
    None
}

/// Decodes a message as the port's codec does.
fn taken<M: Message + Default + 'static>(bytes: &[u8]) -> Option<M> {
    unpack::check::<M>(bytes).ok()?;
    M::decode(bytes).ok()
}

fn group(bytes: &[u8]) {
    if let Some(id) = ClusterId::from_bytes(bytes) {
        assert_eq!(id.to_bytes(), bytes);
    }
}

/// A value that passes the codec can be sent on, and arrives unchanged.
fn wire<T>(bytes: &[u8]) -> Option<T>
where
    T: ProtoConvertible + Debug,
    T::Message: Message + Default + 'static,
{
    let value = T::from_proto(taken(bytes)?).ok()?;
    let message = value.to_proto().expect("what was taken can be sent").encode_to_vec();
    let message = T::Message::decode(message.as_slice()).expect("what was sent can be decoded");
    let again = T::from_proto(message).expect("what was sent is taken");
    assert_eq!(format!("{again:?}"), format!("{value:?}"));
    Some(value)
}

/// The ledger after the entries of an append.
pub fn log(data: &[u8]) -> Ledger {
    let mut ledger = Ledger::default();
    let Some(append) = wire::<AppendEntriesRequest<TypeConfig>>(data) else { return ledger };
    for entry in append.entries {
        if let EntryPayload::Normal(command) = entry.payload {
            drop(command.to_string());
            ledger.apply(entry.log_id.index, entry.log_id.leader_id.term, &command);
        }
    }
    survives(&ledger);
    ledger
}

/// The ledger of a snapshot. The first byte says whether a leader sent it or the store kept it. With other values, the
/// rest is a founder's record.
pub fn snapshot(data: &[u8]) -> Ledger {
    let Some((which, bytes)) = data.split_first() else { return Ledger::default() };
    let push = match which % 3 {
        0 => {
            let message = proto::SnapshotRequest::decode(bytes).ok();
            message.and_then(|m| SnapshotMessage::from_leader(m).ok()).map(|(_, push)| push)
        }
        1 => wire::<SnapshotMessage>(bytes),
        _ => {
            drop(serde_json::from_slice::<FoundingRecord>(bytes));
            None
        }
    };
    let Some(push) = push else { return Ledger::default() };
    let ledger = serde_json::from_slice(&push.data).expect("from_proto has read it");
    survives(&ledger);
    ledger
}

fn survives(ledger: &Ledger) {
    let bytes = serde_json::to_vec(ledger).expect("a ledger can be written");
    assert_eq!(&serde_json::from_slice::<Ledger>(&bytes).expect("and read"), ledger);
}

pub use seeds::seeds;

mod seeds;
