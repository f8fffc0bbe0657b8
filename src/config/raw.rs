//! The shape of the file: its tables and keys, and the TOML type of each. Every key is optional here, so that `check`
//! can report all missing ones at once.

use std::collections::BTreeMap;
use strsim::levenshtein;

use serde::Deserialize;
use serde::de::{DeserializeOwned, Deserializer, SeqAccess, Visitor};
use toml::Spanned;

use super::reason::Reason;
use super::report::{ConfigError, Mistake, Text};

pub(super) type Word = Option<Spanned<String>>;
pub(super) type Number = Option<Spanned<i64>>;
pub(super) type Flag = Option<Spanned<bool>>;
pub(super) type Words = Option<Spanned<Vec<Spanned<String>>>>;
pub(super) type Table<T> = Option<Spanned<T>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Raw {
    pub cluster: Word,
    pub member: Word,
    pub data_dir: Word,
    pub peer: Table<Peer>,
    pub admin: Table<Admin>,
    #[serde(default)]
    pub members: Vec<Spanned<Member>>,
    pub vip: Table<Vip>,
    pub aws: Table<Aws>,
    pub raft: Table<Raft>,
    pub health: Table<Health>,
    pub policy: Table<Policy>,
    pub relay: Table<Relay>,
    pub tls: Table<Tls>,
    pub metrics: Table<Metrics>,
    pub log: Table<Log>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Peer {
    pub listen: Word,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Admin {
    pub listen: Word,
    pub socket: Word,
    pub group: Word,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Member {
    pub name: Word,
    pub peer: Word,
    pub admin: Word,
    pub zone: Word,
    pub priority: Number,
    pub witness: Flag,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Vip {
    pub addresses: Words,
    pub elastic_ips: Words,
    pub routing: Word,
    pub interface: Word,
    pub lifetime_s: Number,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Aws {
    pub region: Word,
    pub route_tables: Words,
    pub route_table_tag: Word,
    #[serde(default)]
    pub table_zones: BTreeMap<Spanned<String>, Spanned<String>>,
    pub eni: Word,
    pub private_ips: Words,
    pub endpoint_url: Word,
    pub assume_role_arn: Word,
    pub assume_role_external_id: Word,
    pub use_proxy: Flag,
    pub create_missing: Flag,
    pub read_notices: Flag,
    pub source_dest_check: Word,
    pub attempt_timeout_ms: Number,
    pub reconcile_s: Number,
    pub warm_connections: Number,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Raft {
    pub profile: Word,
    pub heartbeat_ms: Number,
    pub election_ms: Option<Spanned<Vec<Spanned<i64>>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Health {
    pub haproxy_socket: Word,
    pub haproxy_serving: Flag,
    pub required_backends: Option<Spanned<Vec<Spanned<String>>>>,
    pub http: Word,
    pub tcp: Option<Spanned<OneOrMany>>,
    pub service_ports: Option<Spanned<Vec<Spanned<i64>>>>,
    pub interval_ms: Number,
    pub timeout_ms: Number,
    pub fall: Number,
    pub rise: Number,
    #[serde(default)]
    pub checks: BTreeMap<Spanned<String>, ExternalCheck>,
}

impl Health {
    /// Returns the addresses in `tcp`, each with its span in the file.
    pub(crate) fn tcp_addresses(&self) -> Vec<Spanned<String>> {
        let Some(tcp) = &self.tcp else { return Vec::new() };
        match tcp.get_ref() {
            OneOrMany::One(address) => vec![Spanned::new(tcp.span(), address.clone())],
            OneOrMany::Many(addresses) => addresses.clone(),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table, for instance [health.checks.NAME]")]
pub(super) struct ExternalCheck {
    pub interval_ms: Number,
    pub timeout_ms: Number,
    pub fall: Number,
    pub rise: Number,
    pub user: Word,
}

/// A string, or an array of strings. `Deserialize` is implemented by hand, because serde's `untagged` would lose the
/// spans of the array's elements.
pub(super) enum OneOrMany {
    One(String),
    Many(Vec<Spanned<String>>),
}

impl<'de> Deserialize<'de> for OneOrMany {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(OneOrManyVisitor)
    }
}

struct OneOrManyVisitor;

impl<'de> Visitor<'de> for OneOrManyVisitor {
    type Value = OneOrMany;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("\"HOST:PORT\", or an array of them")
    }

    fn visit_str<E>(self, text: &str) -> Result<OneOrMany, E> {
        Ok(OneOrMany::One(text.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut array: A) -> Result<OneOrMany, A::Error> {
        let elements = std::iter::from_fn(|| array.next_element().transpose());
        elements.collect::<Result<_, _>>().map(OneOrMany::Many)
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Policy {
    pub on_quorum_loss: Word,
    pub failback: Flag,
    pub min_hold_s: Number,
    pub on_unreachable: Word,
    pub shutdown_wait_s: Number,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Relay {
    pub limit_s: Number,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Tls {
    pub ca: Word,
    pub cert: Word,
    pub key: Word,
    pub crl: Word,
    pub insecure: Flag,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Metrics {
    pub listen: Word,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct Log {
    pub filter: Word,
}

/// Parses `text` as TOML, and then deserializes it into `T`. Reports only the first error.
pub(super) fn parse<T: DeserializeOwned>(text: &Text) -> Result<T, ConfigError> {
    let tokens = toml::Deserializer::parse(text.as_str()).map_err(|e| {
        let line = line_at(text.as_str(), e.span().unwrap_or(0..0).start);
        let reason = pasted(line).or_else(|| slip(line, e.message()));
        let reason = reason.unwrap_or_else(|| Reason::Syntax { message: e.message().to_owned() });
        mistake(text, &e, reason, "here")
    })?;
    T::deserialize(tokens).map_err(|e| {
        let (reason, label) = shape(e.message());
        mistake(text, &e, reason, label)
    })
}

fn line_at(text: &str, offset: usize) -> &str {
    let before = text.get(..offset).and_then(|before| before.rfind('\n')).map_or(0, |at| at + 1);
    text.get(before..).and_then(|rest| rest.split('\n').next()).unwrap_or_default()
}

/// Looks for copy-and-paste damage in a `line` that failed to parse: Markdown fences, typographic quotes, Unicode
/// spaces or classic Mac line endings. Many of these characters are invisible.
fn pasted(line: &str) -> Option<Reason> {
    let has = |chars: &[char]| line.contains(chars);
    let (what, command) = if line.trim_end_matches('\r').contains('\r') {
        ("the lines end as on an old Mac, by a carriage return alone", "tr '\\r' '\\n' < FILE > FILE.new")
    } else if line.starts_with("```") {
        ("this line is a Markdown fence, copied with the text", "sed -i '/^```/d' FILE")
    } else if has(&['\u{201c}', '\u{201d}', '\u{201e}', '\u{2018}', '\u{2019}']) {
        (
            "this line has typographic quotes, as a word processor makes them",
            "sed -i 's/[\u{201c}\u{201d}\u{201e}\u{2018}\u{2019}]/\"/g' FILE",
        )
    } else if has(&['\u{a0}', '\u{202f}', '\u{3000}', '\u{200b}', '\u{feff}']) {
        (
            "this line has a blank that is none to TOML, as web pages contain it",
            "sed -i 's/\\xc2\\xa0/ /g; s/\\xe2\\x80\\xaf/ /g; s/\\xe3\\x80\\x80/ /g; s/\\xe2\\x80\\x8b//g; s/\\xef\\xbb\\xbf//g' FILE",
        )
    } else {
        return None;
    };
    Some(Reason::Pasted { what, command })
}

/// Recognizes the habits of other configuration formats in a `line` that failed to parse with `message`.
fn slip(line: &str, message: &str) -> Option<Reason> {
    let code = line.split('#').next()?.trim();
    if code.starts_with('[') && message.contains("duplicate key") {
        return Some(Reason::TableTwice { header: code.to_owned() });
    }
    let word = code.split_once('=')?.1.trim();
    let meant = match word.to_ascii_lowercase().as_str() {
        _ if word == "true" || word == "false" => return None,
        "yes" | "on" | "true" => true,
        "no" | "off" | "false" => false,
        _ => return None,
    };
    // `policy.on_unreachable` has the value "off".
    (!code.contains("on_unreachable")).then(|| Reason::NotAFlag { word: word.to_owned(), meant })
}

/// Says in which table `key` belongs, if it is a key of exactly one.
pub fn misplaced(key: &str) -> Option<String> {
    const TABLES: [&str; 11] =
        ["peer", "admin", "vip", "aws", "raft", "health", "policy", "relay", "tls", "metrics", "log"];
    let has_key = |table: &&str| {
        let error = toml::from_str::<Raw>(&format!("{table}.{key:?} = 0")).err();
        error.is_none_or(|error| error.message().starts_with("invalid type"))
    };
    let tables: Vec<_> = TABLES.into_iter().filter(has_key).collect();
    let [only] = tables[..] else { return None };
    Some(format!("{key} belongs in [{only}]"))
}

fn mistake(text: &Text, e: &toml::de::Error, reason: Reason, label: &'static str) -> ConfigError {
    let span = e.span().unwrap_or(0..0);
    ConfigError::new(vec![Mistake::new(text, reason, vec![(span, label)])])
}

/// Converts serde's error message into a reason and a label. The message has to be parsed, because serde does not
/// expose the expected keys or type in structured form. An unrecognized message is passed through unchanged.
fn shape(message: &str) -> (Reason, &'static str) {
    if let Some((key, expected)) =
        message.strip_prefix("unknown field `").and_then(|rest| rest.split_once("`, expected "))
    {
        // Extract the expected key names, which serde encloses in backticks.
        let known: Vec<&str> = expected.split('`').skip(1).step_by(2).collect();
        let near = known.iter().min_by_key(|k| levenshtein(k, key));
        let near = near.filter(|k| levenshtein(k, key) <= key.len().min(9) / 3);
        // The manual calls the relay forwarding.
        let near = near.or_else(|| known.iter().find(|known| key == "forwarding" && **known == "relay"));
        let hint =
            misplaced(key).map(|place| format!("{place}; ")).or(near.map(|k| format!("did you mean {k}? ")));
        let reason = Reason::UnknownKey {
            key: key.to_owned(),
            hint: hint.unwrap_or_default(),
            known: known.join(", "),
        };
        return (reason, "not a key of this table");
    }
    let message = message
        .replace("expected i64", "expected a whole number")
        .replace("expected a boolean", "expected a boolean: true or false, without quotes")
        .replace("expected a sequence", "expected an array");
    (Reason::WrongType { message }, "wrong type")
}
