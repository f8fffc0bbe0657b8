//! Checks that every item in the protobuf files of a release still exists, with the same name, number and type.
//!
//! To store the descriptors of a release, run this command in its checkout:
//!
//! ```console
//! $ protoc -I proto -o src/api/tests/released/VERSION.binpb vipd/v1/admin.proto vipd/v1/peer.proto
//! ```

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

const RELEASES: [(&str, &[u8]); 8] = [
    ("0.1", include_bytes!("released/0.1.binpb")),
    ("0.2", include_bytes!("released/0.2.binpb")),
    ("0.3", include_bytes!("released/0.3.binpb")),
    ("0.4", include_bytes!("released/0.4.binpb")),
    ("0.5", include_bytes!("released/0.5.binpb")),
    ("0.6", include_bytes!("released/0.6.binpb")),
    ("0.7", include_bytes!("released/0.7.binpb")),
    ("0.8", include_bytes!("released/0.8.binpb")),
];

/// Returns one line for each method, message, field and enum value.
fn items(descriptors: &[u8]) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for file in FileDescriptorSet::decode(descriptors).unwrap().file {
        for service in &file.service {
            lines.extend(service.method.iter().map(|method| {
                let streams = (method.client_streaming(), method.server_streaming());
                format!(
                    "{}/{}: {} -> {} {streams:?}",
                    service.name(),
                    method.name(),
                    method.input_type(),
                    method.output_type()
                )
            }));
        }
        add_types(file.package(), &file.message_type, &file.enum_type, &mut lines);
    }
    lines
}

fn add_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for one in enums {
        lines.extend(
            one.value
                .iter()
                .map(|value| format!("{scope}.{}.{} = {}", one.name(), value.name(), value.number())),
        );
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        lines.extend(message.field.iter().map(|field| {
            let shape = (field.label(), field.r#type(), field.type_name(), field.oneof_index.is_some());
            format!("{name}.{} = {} {shape:?}", field.name(), field.number())
        }));
        add_types(&name, &message.nested_type, &message.enum_type, lines);
        lines.insert(name);
    }
}

#[test]
fn released_items_still_exist() {
    let today = items(vipd_api::proto::DESCRIPTORS);
    for (version, descriptors) in RELEASES {
        let released = items(descriptors);
        assert!(released.len() > 100, "{version}: {released:?}");
        let gone: Vec<_> = released.difference(&today).collect();
        assert!(gone.is_empty(), "{version} has these; restore them, and mark them as deprecated: {gone:#?}");
    }
}

#[test]
fn reflection_omits_only_relay() {
    let omitted = &items(vipd_api::proto::DESCRIPTORS) - &items(vipd_api::SERVED_DESCRIPTORS);
    assert!(matches!(&Vec::from_iter(&omitted)[..], [one] if one.starts_with("Peer/Relay:")), "{omitted:?}");
}
