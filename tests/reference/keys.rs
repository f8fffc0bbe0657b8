//! The tables of the configuration's keys, from the comments in `src/config/raw.rs`.

use toml::{Table, Value};
use vipd_config::Config;
use vipd_testkit::reference::{assert_current, table};

const SOURCE: &str = include_str!("../../src/config/raw.rs");

/// The page's tables. Each has the keys of one or more structs, which stand here with their paths in the file.
const TABLES: [&[(&str, &str)]; 10] = [
    &[("RawConfig", "")],
    &[
        ("RawPeerConfig", "peer"),
        ("RawAdminConfig", "admin"),
        ("RawMetricsConfig", "metrics"),
        ("RawLogConfig", "log"),
    ],
    &[("RawMemberConfig", "members")],
    &[("RawVipConfig", "vip")],
    &[("RawAwsConfig", "aws")],
    &[("RawRaftConfig", "raft")],
    &[("RawHealthConfig", "health")],
    &[("RawCheckConfig", "health.checks.disk")],
    &[("RawPolicyConfig", "policy"), ("RawRelayConfig", "relay")],
    &[("RawTlsConfig", "tls")],
];

/// A configuration that sets no key with a default, apart from `tls.insecure`.
const LEAST: &str = r#"
cluster = "edge"
member = "az-a"
peer.listen = "10.0.1.10:7400"
members = [{ name = "az-a", peer = "10.0.1.10:7400" }]
vip.addresses = ["192.168.77.10/32"]
aws.route_tables = ["rtb-0a"]
health.checks.disk = {}
tls.insecure = true
"#;

#[derive(Default)]
struct Key {
    name: &'static str,
    meaning: Vec<&'static str>,
    values: &'static str,
    default: &'static str,
}

/// Returns the fields of a struct, except those that are tables themselves.
fn keys_of(name: &str) -> Vec<Key> {
    let (_, rest) = SOURCE.split_once(&format!("struct {name} {{\n")).unwrap();
    let mut keys = Vec::new();
    let mut key = Key::default();
    for line in rest.lines().take_while(|line| *line != "}").map(str::trim_start) {
        if let Some(values) = line.strip_prefix("/// - Type: ") {
            key.values = values;
        } else if let Some(default) = line.strip_prefix("/// - Default: ") {
            key.default = default;
        } else if let Some(words) = line.strip_prefix("/// ") {
            key.meaning.push(words);
        } else if let Some(field) = line.strip_prefix("pub ").filter(|field| !field.contains("Raw")) {
            key.name = field.split_once(':').unwrap().0;
            let is_complete = !key.meaning.is_empty() && !key.values.is_empty() && !key.default.is_empty();
            assert!(is_complete, "{name}.{} needs a comment with its meaning, type and default", key.name);
            keys.push(std::mem::take(&mut key));
        }
    }
    keys
}

fn table_of(structs: &[(&str, &str)]) -> (String, String) {
    let mut rows = Vec::new();
    for (name, path) in structs {
        let prefix = if structs.len() > 1 { format!("{path}.") } else { String::new() };
        for key in keys_of(name) {
            let name = format!("`{prefix}{}`", key.name);
            rows.push([name, key.values.to_owned(), key.default.to_owned(), key.meaning.join(" ")]);
        }
    }
    let names: Vec<&str> = structs.iter().map(|(name, _)| *name).collect();
    (names.join(", "), table(["key", "type", "default", "meaning"], rows))
}

#[test]
fn the_reference_lists_every_key() {
    assert_eq!(TABLES.concat().len(), SOURCE.matches("struct Raw").count(), "a struct is in no table");
    assert_current("CONFIGURATION.md", &TABLES.map(table_of));
}

/// Returns [`LEAST`] with one more key.
fn least_with(path: &str, key: &str, value: &str) -> String {
    let mut file: Table = LEAST.parse().unwrap();
    let mut table = &mut file;
    for name in path.split_terminator('.') {
        table = match table.entry(name).or_insert_with(|| Table::new().into()) {
            Value::Array(entries) => entries.first_mut().unwrap().as_table_mut().unwrap(),
            other => other.as_table_mut().unwrap(),
        };
    }
    table.insert(key.to_owned(), value.parse().unwrap());
    file.to_string()
}

fn meaning_of(text: &str) -> String {
    format!("{:#?}", Config::parse(text.as_bytes(), "vipd.toml", None).unwrap())
}

#[test]
fn writing_a_default_of_the_reference_changes_nothing() {
    let mut checked = 0;
    let mut different = Vec::new();
    for (name, path) in TABLES.concat() {
        for key in keys_of(name) {
            let Some((default, _)) = key.default.strip_prefix('`').and_then(|rest| rest.split_once('`'))
            else {
                continue;
            };
            if key.name != "insecure" && meaning_of(&least_with(path, key.name, default)) != meaning_of(LEAST)
            {
                different.push(format!("{path}.{}", key.name));
            }
            checked += 1;
        }
    }
    assert!(checked > 30, "only {checked} defaults were found");
    // `Config` records whether these two were written. The daemon supplies the filter's default, and the reference says what
    // an explicit `fall` changes.
    assert_eq!(different, ["log.filter", "health.fall"]);
}
