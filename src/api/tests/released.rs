//! Checks that every item in the protobuf files of the previous release still exists, with the same name, number and
//! type. A field or an enum value may be deleted if its number is `reserved`. So may a deprecated method, and a type that nothing
//! uses any more.
//!
//! To store the descriptors of a release, run this command in its checkout:
//!
//! ```console
//! $ protoc -I proto -o src/api/tests/released/VERSION.binpb vipd/v1/admin.proto vipd/v1/peer.proto
//! ```

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use prost::Message as _;
use prost_types::descriptor_proto::ReservedRange;
use prost_types::enum_descriptor_proto::EnumReservedRange;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto, FileDescriptorSet,
};
use vipd_model::ReleaseVersion;

/// The number of a field or an enum value.
struct Number {
    /// The full name of the message or enum.
    of: String,
    value: i32,
}

#[derive(Default)]
struct Interface {
    /// One line for each method, field and enum value.
    items: BTreeMap<String, Option<Number>>,
    types: BTreeSet<String>,
    /// The reserved numbers, with the full name of their message or enum.
    reserved: Vec<(String, RangeInclusive<i32>)>,
}

impl Interface {
    fn decode(descriptors: &[u8]) -> Self {
        let mut interface = Self::default();
        for file in FileDescriptorSet::decode(descriptors).unwrap().file {
            for service in &file.service {
                for method in &service.method {
                    if method.options.as_ref().is_some_and(|options| options.deprecated()) {
                        continue;
                    }
                    let streams = (method.client_streaming(), method.server_streaming());
                    let line = format!(
                        "{}/{}: {} -> {} {streams:?}",
                        service.name(),
                        method.name(),
                        method.input_type(),
                        method.output_type()
                    );
                    interface.items.insert(line, None);
                }
            }
            interface.add_types(file.package(), &file.message_type, &file.enum_type);
        }
        interface
    }

    fn add_types(&mut self, scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto]) {
        for one in enums {
            let name = format!("{scope}.{}", one.name());
            for value in &one.value {
                let line = format!("{name}.{} = {}", value.name(), value.number());
                self.items.insert(line, Some(Number { of: name.clone(), value: value.number() }));
            }
            for range in &one.reserved_range {
                self.reserved.push((name.clone(), range.start()..=range.end()));
            }
            self.types.insert(name);
        }
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            for field in &message.field {
                let shape = (field.label(), field.r#type(), field.type_name(), field.oneof_index.is_some());
                let line = format!("{name}.{} = {} {shape:?}", field.name(), field.number());
                self.items.insert(line, Some(Number { of: name.clone(), value: field.number() }));
            }
            // A message's range excludes its end, unlike an enum's.
            for range in &message.reserved_range {
                self.reserved.push((name.clone(), range.start()..=range.end() - 1));
            }
            self.add_types(&name, &message.nested_type, &message.enum_type);
            self.types.insert(name);
        }
    }

    /// Whatever has used a deleted type is missing too, and is judged by itself.
    fn reserves(&self, number: &Number) -> bool {
        !self.types.contains(&number.of)
            || self.reserved.iter().any(|(of, range)| *of == number.of && range.contains(&number.value))
    }

    /// Returns the items of `other` that this interface neither has nor reserves.
    fn lacks<'a>(&self, other: &'a Self) -> Vec<&'a str> {
        let mut lacking = Vec::new();
        for (line, number) in &other.items {
            let is_reserved = number.as_ref().is_some_and(|number| self.reserves(number));
            if !self.items.contains_key(line) && !is_reserved {
                lacking.push(line.as_str());
            }
        }
        lacking
    }
}

#[test]
fn released_items_exist_or_are_reserved() {
    let path = format!("{}/tests/released/{}.binpb", env!("CARGO_MANIFEST_DIR"), ReleaseVersion::PREVIOUS);
    let descriptors = std::fs::read(&path);
    assert!(descriptors.is_ok(), "{path} is missing: CONTRIBUTING.md, \"Release\"");
    let released = Interface::decode(&descriptors.unwrap());
    assert!(released.items.len() > 100, "{:?}", released.items.keys());
    let gone = Interface::decode(vipd_api::proto::DESCRIPTORS).lacks(&released);
    assert!(
        gone.is_empty(),
        "the previous release has these; restore them, or reserve their numbers: {gone:#?}"
    );
}

#[test]
fn only_its_own_reserved_number_excuses_a_deletion() {
    let mut message = DescriptorProto { name: Some("M".into()), ..Default::default() };
    let mut one = EnumDescriptorProto { name: Some("E".into()), ..Default::default() };
    let (mut later_message, mut later_enum) = (message.clone(), one.clone());
    for number in [1, 2, 3].map(Some) {
        message.field.push(FieldDescriptorProto { number, ..Default::default() });
        one.value.push(EnumValueDescriptorProto { number, ..Default::default() });
    }
    later_message.reserved_range.push(ReservedRange { start: Some(1), end: Some(2) });
    later_enum.reserved_range.push(EnumReservedRange { start: Some(2), end: Some(3) });

    let mut released = Interface::default();
    released.add_types("v1", &[message], &[one]);
    let mut later = Interface::default();
    later.add_types("v1", &[later_message], &[later_enum]);
    let gone: Vec<_> =
        later.lacks(&released).into_iter().filter_map(|line| line.split(" (").next()).collect();
    assert_eq!(gone, ["v1.E. = 1", "v1.M. = 2", "v1.M. = 3"]);
}
