//! Limits the memory that a message may take once it is decoded. Two bytes on the wire can become a field of a hundred
//! bytes in memory, so a limit on the length is not enough. Every request on every port, and every response, is checked
//! before it is decoded.

use std::any::TypeId;

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost::{DecodeError, Message};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};

use crate::proto;

/// The maximum number of entries in one append: over ten times openraft's default (`max_payload_entries`, 300).
pub const MAX_ENTRIES: usize = 4096;

/// The size limit for messages that carry neither log entries nor a ledger. It is a hundred times what vipd needs.
const SHORT_MAX_BYTES: usize = 64 * 1024;

/// The maximum number of fields in a message with log entries, nested fields included. Half of this budget covers the
/// entries, at three fields each, and the other half covers memberships. A decoded field takes at most 200 bytes, so
/// the fields of one message take at most 5 MiB. The limit also applies to a leader's response (`ANSWER`), whose fields
/// take up to 700 bytes each, or 17 MiB in total.
const FIELDS_MAX: usize = 6 * MAX_ENTRIES;

/// Lists the nested messages whose fields also count towards the limit. Each pair holds the field number of a nested
/// message and its `NestedMessageFields`.
struct NestedMessageFields(&'static [(u32, NestedMessageFields)]);

const MEMBERSHIP: NestedMessageFields = FLAT;
const ENTRY: NestedMessageFields = NestedMessageFields(&[(4, MEMBERSHIP)]);
const APPEND: NestedMessageFields = NestedMessageFields(&[(4, ENTRY)]);
const SNAPSHOT: NestedMessageFields = NestedMessageFields(&[(5, MEMBERSHIP)]);

/// The shape of the leader's response to a delegated operator request. Every nested list counts towards the field
/// limit. Lists occur in the status (members, routes, last move, problems), and in the transfer, orders, findings,
/// revocation list, timeline and members responses.
const ANSWER: NestedMessageFields = NestedMessageFields(&[
    (1, NestedMessageFields(&[(7, MEMBER), (8, FLAT), (9, FLAT), (130, FLAT)])),
    (2, NestedMessageFields(&[(1, FLAT)])),
    (4, NestedMessageFields(&[(4, FLAT)])),
    (20, NestedMessageFields(&[(3, FLAT)])),
    (22, FLAT),
    (24, FLAT),
    (40, NestedMessageFields(&[(1, MEMBER), (4, FLAT)])),
]);
const MEMBER: NestedMessageFields = NestedMessageFields(&[
    (80, FLAT),
    (160, FLAT),
    (165, FLAT),
    (166, FLAT),
    (168, FLAT),
    (190, HAPROXY_CFG),
]);
const HAPROXY_CFG: NestedMessageFields = NestedMessageFields(&[(4, FLAT)]);
const FLAT: NestedMessageFields = NestedMessageFields(&[]);

/// Subtracts the number of fields in a message from the budget `left`. Returns false if the budget is exceeded.
fn has_at_most(left: &mut usize, mut bytes: &[u8], shape: &NestedMessageFields) -> Result<bool, DecodeError> {
    while bytes.has_remaining() {
        let Some(less) = left.checked_sub(1) else { return Ok(false) };
        *left = less;
        let (tag, kind) = decode_key(&mut bytes)?;
        let inner = shape.0.iter().find(|(looked_into, _)| *looked_into == tag);
        match inner {
            Some((_, inner)) if kind == WireType::LengthDelimited => {
                let length = usize::try_from(decode_varint(&mut bytes)?).unwrap_or(usize::MAX);
                // It is safe to accept a truncated field here, because the decoder fails when it reaches that field.
                let Some((field, rest)) = bytes.split_at_checked(length) else { return Ok(true) };
                if !has_at_most(left, field, inner)? {
                    return Ok(false);
                }
                bytes = rest;
            }
            _ => skip_field(kind, tag, &mut bytes, DecodeContext::default())?,
        }
    }
    Ok(true)
}

/// Checks that `bytes`, an encoded message of type `T`, is within the size or field limit for that type.
pub fn check<T: 'static>(bytes: &[u8]) -> Result<(), Status> {
    let kind = TypeId::of::<T>();
    let shape = if kind == TypeId::of::<proto::AppendRequest>() {
        &APPEND
    } else if kind == TypeId::of::<proto::SnapshotRequest>() {
        &SNAPSHOT
    } else if kind == TypeId::of::<proto::ForwardResponse>() {
        &ANSWER
    } else if is_told_to_persons(kind) || bytes.len() <= SHORT_MAX_BYTES {
        return Ok(());
    } else {
        return Err(Status::out_of_range(format!(
            "a message of {} bytes: one of this kind has {SHORT_MAX_BYTES} at most",
            bytes.len()
        )));
    };
    match has_at_most(&mut FIELDS_MAX.clone(), bytes, shape) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Status::out_of_range(format!("a message of more than {FIELDS_MAX} fields"))),
        Err(error) => Err(Status::invalid_argument(format!("the message cannot be read: {error}"))),
    }
}

/// Returns true if `kind` is a response that only `vipctl` decodes, such as the cluster's status or the history of moves.
/// Requests from operators are limited separately, in `rpc/admin.rs`.
fn is_told_to_persons(kind: TypeId) -> bool {
    [
        TypeId::of::<proto::Status>(),
        TypeId::of::<proto::TransferLeaderResponse>(),
        TypeId::of::<proto::StandingOrders>(),
        TypeId::of::<proto::Members>(),
        TypeId::of::<proto::History>(),
        TypeId::of::<proto::Diagnosis>(),
        TypeId::of::<proto::IamPolicies>(),
    ]
    .contains(&kind)
}

/// A protobuf codec that enforces these limits. `build.rs` configures every gRPC service to use it.
#[derive(Debug)]
pub struct BoundedCodec<T, U>(ProstCodec<T, U>);

impl<T, U> Default for BoundedCodec<T, U> {
    fn default() -> Self {
        Self(ProstCodec::default())
    }
}

impl<T: Message + 'static, U: Message + Default + 'static> Codec for BoundedCodec<T, U> {
    type Encode = T;
    type Decode = U;
    type Encoder = ProstEncoder<T>;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> ProstEncoder<T> {
        self.0.encoder()
    }

    fn decoder(&mut self) -> BoundedDecoder<U> {
        BoundedDecoder(self.0.decoder())
    }
}

/// Decodes a message after checking it.
#[derive(Debug)]
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U: Message + Default + 'static> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        // `check` needs the whole message in one contiguous buffer, which is how tonic provides it.
        if from.chunk().len() != from.remaining() {
            return Err(Status::internal("a message in pieces"));
        }
        check::<U>(from.chunk())?;
        self.0.decode(from)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost_types::field_descriptor_proto::{Label, Type};
    use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

    use super::*;

    fn check_encoded<T: Message + 'static>(message: &T) -> Result<(), Status> {
        check::<T>(&message.encode_to_vec())
    }

    /// An empty field takes only two bytes on the wire, but much more memory once it is decoded.
    #[test]
    #[ignore = "release: it encodes millions of fields, which takes half a minute"]
    fn fault_66_field_floods_are_refused_before_decoding() {
        for bytes in [[0x22, 0], [0x08, 0], [0x2a, 0]].map(|field| field.repeat(2 << 20)) {
            assert!(check::<proto::AppendRequest>(&bytes).is_err(), "{:x?}", &bytes[..2]);
            assert!(check::<proto::SnapshotRequest>(&bytes).is_err(), "{:x?}", &bytes[..2]);
            assert!(check::<proto::ForwardResponse>(&bytes).is_err(), "{:x?}", &bytes[..2]);
            assert!(check::<proto::ReportRequest>(&bytes).is_err(), "{:x?}", &bytes[..2]);
        }
        let configs =
            proto::Membership { configs: vec![proto::Voters::default(); 1 << 20], ..Default::default() };
        let payload = Some(proto::entry::Payload::Membership(configs.clone()));
        let entries = vec![proto::Entry { log_id: None, payload }];
        assert!(check_encoded(&proto::AppendRequest { entries, ..Default::default() }).is_err());
        assert!(
            check_encoded(&proto::SnapshotRequest { membership: Some(configs), ..Default::default() })
                .is_err()
        );
        let status = proto::Status { members: vec![proto::Member::default(); 1 << 20], ..Default::default() };
        let member = proto::Member { rights: vec![proto::Right::default(); 1 << 20], ..Default::default() };
        let vip = proto::VipRoutes { routes: vec![proto::Route::default(); 1 << 20], ..Default::default() };
        let last_move = proto::Move { request_ids: vec![String::new(); 1 << 20], ..Default::default() };
        let of_members = proto::Status { members: vec![member.clone()], ..Default::default() };
        let of_vips = proto::Status { vips: vec![vip], ..Default::default() };
        let of_move = proto::Status { last_move: Some(last_move.clone()), ..Default::default() };
        let orders = proto::StandingOrders { last_move: Some(last_move.clone()), ..Default::default() };
        let transfer = proto::TransferLeaderResponse { last_move: Some(last_move), ..Default::default() };
        let findings = vec![proto::Finding::default(); 1 << 20];
        use proto::forward_response::Answer;
        let answers = [
            Answer::Status(status),
            Answer::Status(of_members),
            Answer::Status(of_vips),
            Answer::Status(of_move),
            Answer::Orders(orders),
            Answer::Transfer(transfer),
            Answer::Findings(proto::Findings { findings, ..Default::default() }),
            Answer::Members(proto::Members { members: vec![member], ..Default::default() }),
        ];
        for (n, answer) in answers.into_iter().enumerate() {
            assert!(check_encoded(&proto::ForwardResponse { answer: Some(answer) }).is_err(), "answer {n}");
        }
    }

    /// Every message type, by its full name.
    struct MessageTypes(BTreeMap<String, DescriptorProto>);

    impl MessageTypes {
        fn add(&mut self, within: &str, kind: DescriptorProto) {
            let name = format!("{within}.{}", kind.name());
            kind.nested_type.iter().for_each(|inner| self.add(&name, inner.clone()));
            self.0.insert(name, kind);
        }

        /// Returns true if the message has a list, or contains a message that has one. A list of fixed-width numbers
        /// does not count, because it takes as much space on the wire as in memory.
        fn has_list(&self, name: &str) -> bool {
            let is_one = |f: &FieldDescriptorProto| {
                f.label() == Label::Repeated && ![Type::Fixed32, Type::Fixed64].contains(&f.r#type())
            };
            self.0[name].field.iter().any(|f| is_one(f) || self.leads_to_list(f))
        }

        fn leads_to_list(&self, field: &FieldDescriptorProto) -> bool {
            field.r#type() == Type::Message && self.has_list(field.type_name())
        }

        /// Asserts that `shape` names exactly those fields of the message `name` that contain a list at any depth.
        fn assert_shape_matches(&self, name: &str, shape: &NestedMessageFields) {
            let fields = &self.0[name].field;
            for field in fields {
                let inner = shape.0.iter().find(|(tag, _)| i32::try_from(*tag) == Ok(field.number()));
                let has_list = self.leads_to_list(field);
                assert_eq!(
                    inner.is_some(),
                    has_list,
                    "{name}.{} must be in the shape: {has_list}",
                    field.name()
                );
                // A list of varints is packed into one field, so counting fields would not limit its length.
                let long = [Type::Fixed32, Type::Fixed64, Type::String, Type::Message, Type::Bytes]
                    .contains(&field.r#type());
                let counts = field.label() != Label::Repeated || long;
                assert!(counts, "{name}.{} may be a byte on the wire and eight in memory", field.name());
                inner.into_iter().for_each(|(_, inner)| self.assert_shape_matches(field.type_name(), inner));
            }
            let known = |tag: &u32| fields.iter().any(|f| i32::try_from(*tag) == Ok(f.number()));
            assert!(shape.0.iter().all(|(tag, _)| known(tag)), "{name} has no such field");
        }
    }

    #[test]
    fn fault_66_shapes_cover_every_nested_list() {
        let mut kinds = MessageTypes(BTreeMap::new());
        for file in FileDescriptorSet::decode(proto::DESCRIPTORS).unwrap().file {
            let package = format!(".{}", file.package());
            file.message_type.into_iter().for_each(|kind| kinds.add(&package, kind));
        }
        let long = [("AppendRequest", &APPEND), ("SnapshotRequest", &SNAPSHOT), ("ForwardResponse", &ANSWER)];
        for (name, shape) in long {
            assert!(kinds.has_list(&format!(".vipd.v1.{name}")), "{name}");
            kinds.assert_shape_matches(&format!(".vipd.v1.{name}"), shape);
        }
    }

    #[test]
    fn the_largest_valid_messages_pass() {
        let log_id = Some(proto::LogId { term: 1 << 40, index: 1 << 40 });
        let payload = Some(proto::entry::Payload::Command(vec![0x22; 200]));
        let entry = proto::Entry { log_id, payload };
        let mut entries = vec![entry; MAX_ENTRIES];
        let node = |id| (id, proto::RaftNode { name: format!("az-{id}"), ..Default::default() });
        let nodes = (0..64).map(node).collect();
        let configs = vec![proto::Voters { ids: (0..64).collect() }; 2];
        let membership = proto::Membership { configs, nodes };
        let payload = Some(proto::entry::Payload::Membership(membership.clone()));
        entries.truncate(MAX_ENTRIES - 100);
        entries.extend(vec![proto::Entry { log_id, payload }; 100]);
        check_encoded(&proto::AppendRequest { entries, leader_commit: log_id, ..Default::default() })
            .unwrap();
        let data = b"\"\"".repeat(1 << 20);
        check_encoded(&proto::SnapshotRequest { membership: Some(membership), data, ..Default::default() })
            .unwrap();
        let members = vec!["x".repeat(1000); 66];
        let long = proto::FormRequest { members: members.clone(), ..Default::default() };
        assert_eq!(check_encoded(&long).unwrap_err().code(), tonic::Code::OutOfRange);
        check_encoded(&proto::FormRequest { members: members[..64].to_vec(), ..Default::default() }).unwrap();
        assert!(
            check::<proto::AppendRequest>(&[0x22, 5, 0]).is_ok(),
            "malformed input is left for prost to report"
        );
    }
}
