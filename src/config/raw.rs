//! The shape of the file: its tables and keys, and the TOML type of each. Every key is optional here, so that `check`
//! can report all missing ones at once.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::{Deserializer, SeqAccess, Visitor};
use toml::Spanned;

pub(super) type TomlString = Option<Spanned<String>>;
pub(super) type TomlInteger = Option<Spanned<i64>>;
pub(super) type TomlBool = Option<Spanned<bool>>;
pub(super) type TomlStringList = Option<Spanned<Vec<Spanned<String>>>>;
pub(super) type TomlTable<T> = Option<Spanned<T>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawConfig {
    pub cluster: TomlString,
    pub member: TomlString,
    pub data_dir: TomlString,
    pub peer: TomlTable<RawPeerConfig>,
    pub admin: TomlTable<RawAdminConfig>,
    #[serde(default)]
    pub members: Vec<Spanned<RawMemberConfig>>,
    pub vip: TomlTable<RawVipConfig>,
    pub aws: TomlTable<RawAwsConfig>,
    pub raft: TomlTable<RawRaftConfig>,
    pub health: TomlTable<RawHealthConfig>,
    pub policy: TomlTable<RawPolicyConfig>,
    pub relay: TomlTable<RawRelayConfig>,
    pub tls: TomlTable<RawTlsConfig>,
    pub metrics: TomlTable<RawMetricsConfig>,
    pub log: TomlTable<RawLogConfig>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawPeerConfig {
    pub listen: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawAdminConfig {
    pub listen: TomlString,
    pub socket: TomlString,
    pub group: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawMemberConfig {
    pub name: TomlString,
    pub peer: TomlString,
    pub admin: TomlString,
    pub zone: TomlString,
    pub priority: TomlInteger,
    pub witness: TomlBool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawVipConfig {
    pub addresses: TomlStringList,
    pub elastic_ips: TomlStringList,
    pub routing: TomlString,
    pub interface: TomlString,
    pub lifetime_s: TomlInteger,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawAwsConfig {
    pub region: TomlString,
    pub route_tables: TomlStringList,
    pub route_table_tag: TomlString,
    #[serde(default)]
    pub table_zones: BTreeMap<Spanned<String>, Spanned<String>>,
    pub eni: TomlString,
    pub private_ips: TomlStringList,
    pub endpoint_url: TomlString,
    pub assume_role_arn: TomlString,
    pub assume_role_external_id: TomlString,
    pub use_proxy: TomlBool,
    pub create_missing: TomlBool,
    pub read_notices: TomlBool,
    pub source_dest_check: TomlString,
    pub attempt_timeout_ms: TomlInteger,
    pub reconcile_s: TomlInteger,
    pub warm_connections: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawRaftConfig {
    pub profile: TomlString,
    pub heartbeat_ms: TomlInteger,
    pub election_ms: Option<Spanned<Vec<Spanned<i64>>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawHealthConfig {
    pub haproxy_socket: TomlString,
    pub haproxy_serving: TomlBool,
    pub required_backends: Option<Spanned<Vec<Spanned<String>>>>,
    pub http: TomlString,
    pub tcp: Option<Spanned<OneOrMany>>,
    pub service_ports: Option<Spanned<Vec<Spanned<i64>>>>,
    pub interval_ms: TomlInteger,
    pub timeout_ms: TomlInteger,
    pub fall: TomlInteger,
    pub rise: TomlInteger,
    #[serde(default)]
    pub checks: BTreeMap<Spanned<String>, RawCheckConfig>,
}

impl RawHealthConfig {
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
pub(super) struct RawCheckConfig {
    pub interval_ms: TomlInteger,
    pub timeout_ms: TomlInteger,
    pub fall: TomlInteger,
    pub rise: TomlInteger,
    pub user: TomlString,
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
pub(super) struct RawPolicyConfig {
    pub on_quorum_loss: TomlString,
    pub failback: TomlBool,
    pub min_hold_s: TomlInteger,
    pub on_unreachable: TomlString,
    pub shutdown_wait_s: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawRelayConfig {
    pub limit_s: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawTlsConfig {
    pub ca: TomlString,
    pub cert: TomlString,
    pub key: TomlString,
    pub crl: TomlString,
    pub insecure: TomlBool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawMetricsConfig {
    pub listen: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawLogConfig {
    pub filter: TomlString,
}
