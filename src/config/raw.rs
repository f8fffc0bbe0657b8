//! The shape of the file: its tables and keys, and the TOML type of each. Every key is optional here, so that `check`
//! can report all missing ones at once.
//!
//! `tests/reference/keys.rs` copies each key's comment into CONFIGURATION.md, and checks its default.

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
    /// The cluster's name.
    /// - Type: name
    /// - Default: required
    pub cluster: TomlString,
    /// This host's entry of `[[members]]`. `VIPD_MEMBER` overrides it.
    /// - Type: name
    /// - Default: required
    pub member: TomlString,
    /// The Raft log and this member's identity.
    /// - Type: path
    /// - Default: `"/var/lib/vipd"`, or the unit's `StateDirectory`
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
    /// Where vipd listens for the other members.
    /// - Type: IP:PORT
    /// - Default: required
    pub listen: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawAdminConfig {
    /// Where vipd listens for `vipctl` on other machines.
    /// - Type: IP:PORT
    /// - Default: none
    pub listen: TomlString,
    /// The socket for `vipctl` on this host. `""` switches it off.
    /// - Type: path, up to 107 bytes
    /// - Default: `"/run/vipd/admin.sock"`, or in the unit's `RuntimeDirectory`
    pub socket: TomlString,
    /// The users of this group [can operate vipd](INSTALL.md#operators-who-are-not-root) through the socket.
    /// - Type: a Unix group
    /// - Default: none
    pub group: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawMemberConfig {
    /// The member's name, which has to be unique.
    /// - Type: name
    /// - Default: required
    pub name: TomlString,
    /// Where the others reach this member: unique, and not a VIP. vipd tries up to four addresses of a DNS name.
    /// - Type: HOST:PORT
    /// - Default: required
    pub peer: TomlString,
    /// Where `vipctl` reaches this member.
    /// - Type: HOST:PORT
    /// - Default: none
    pub admin: TomlString,
    /// The availability zone.
    /// - Type: name
    /// - Default: from the instance metadata
    pub zone: TomlString,
    /// A move prefers the highest.
    /// - Type: 0 to 1000
    /// - Default: `100`
    pub priority: TomlInteger,
    /// The member only votes.
    /// - Type: boolean
    /// - Default: `false`
    pub witness: TomlBool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawVipConfig {
    /// The VIPs, outside every CIDR of the VPC. vipd rejects multicast, loopback and link-local addresses, and
    /// fd00:ec2::/32.
    /// - Type: array of `/32` and `/128`
    /// - Default: none
    pub addresses: TomlStringList,
    /// The [Elastic IPs](ZONES.md#elastic-ips).
    /// - Type: array of `eipalloc-…`
    /// - Default: none
    pub elastic_ips: TomlStringList,
    /// Whether the owner or [each zone's member](ZONES.md) serves.
    /// - Type: `"single"`, `"zonal"`
    /// - Default: `"single"`
    pub routing: TomlString,
    /// The interface that gets the VIPs.
    /// - Type: 1 to 15 bytes
    /// - Default: `"lo"`
    pub interface: TomlString,
    /// The kernel removes the VIPs this long after vipd has frozen or died. With `0` they stay.
    /// - Type: 0, or 2 to 3600
    /// - Default: `0`
    pub lifetime_s: TomlInteger,
}

#[derive(Deserialize, Default)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawAwsConfig {
    /// The region of the route tables.
    /// - Type: name
    /// - Default: from the instance metadata
    pub region: TomlString,
    /// The tables to manage, the most important first.
    /// - Type: array of `rtb-…`
    /// - Default: none
    pub route_tables: TomlStringList,
    /// vipd also manages every table of its VPC with this tag.
    /// - Type: `"KEY=VALUE"`
    /// - Default: none
    pub route_table_tag: TomlString,
    /// Overrides a table's zone. Give the zone's name, or its id such as `euw1-az1`. With `assume_role_arn`, vipd
    /// compares ids, because names differ between accounts. With `"none"`, the owner serves it.
    /// - Type: `{ rtb-… = "ZONE" }`
    /// - Default: from the subnets
    #[serde(default)]
    pub table_zones: BTreeMap<Spanned<String>, Spanned<String>>,
    /// This member's address for each Elastic IP, in the same order.
    /// - Type: array of IPv4 addresses
    /// - Default: the secondary addresses
    pub private_ips: TomlStringList,
    /// The target of the routes on this member.
    /// - Type: `eni-…`
    /// - Default: the primary interface
    pub eni: TomlString,
    /// The URL of EC2's API.
    /// - Type: URL
    /// - Default: EC2's own
    pub endpoint_url: TomlString,
    /// The role for tables in [another account](REQUIREMENTS.md#shared-vpcs).
    /// - Type: ARN
    /// - Default: none
    pub assume_role_arn: TomlString,
    /// That role's external ID.
    /// - Type: 2 to 1224 bytes
    /// - Default: none
    pub assume_role_external_id: TomlString,
    /// vipd uses `HTTPS_PROXY`, if it is set.
    /// - Type: boolean
    /// - Default: `true`
    pub use_proxy: TomlBool,
    /// vipd polls for [notices from AWS](internals/MOVES.md#notices-from-aws) every five seconds. With `false`, clients
    /// stay on a host until AWS stops it.
    /// - Type: boolean
    /// - Default: `true`
    pub read_notices: TomlBool,
    /// vipd creates a missing route.
    /// - Type: boolean
    /// - Default: `false`
    pub create_missing: TomlBool,
    /// The reaction to a check that is on. `"verify"`: the member may not own the VIP. `"fix"`: vipd switches the check
    /// off. `"ignore"`: nothing.
    /// - Type: `"verify"`, `"fix"`, `"ignore"`
    /// - Default: `"verify"`
    pub source_dest_check: TomlString,
    /// The timeout of a request to EC2, but at least 4 seconds for `AssociateAddress`.
    /// - Type: 50 to 60000
    /// - Default: `1000`
    pub attempt_timeout_ms: TomlInteger,
    /// How often the owner reads the routes, and each member its interface.
    /// - Type: 1 to 3600
    /// - Default: `10`
    pub reconcile_s: TomlInteger,
    /// Open connections to EC2, which speed up a move of many tables. Each costs a call every 10 seconds.
    /// - Type: 0 to 50
    /// - Default: `0`
    pub warm_connections: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawRaftConfig {
    /// A preset for the other two keys.
    /// - Type: `"steady"`, `"balanced"`, `"fast"`
    /// - Default: `"balanced"`
    pub profile: TomlString,
    /// How often the leader sends a heartbeat.
    /// - Type: 5 to 60000
    /// - Default: from the profile
    pub heartbeat_ms: TomlInteger,
    /// How long a member waits for a heartbeat before an election. `max` is also the lease.
    /// - Type: `[min, max]`, 1 to 60000
    /// - Default: from the profile
    pub election_ms: Option<Spanned<Vec<Spanned<i64>>>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawHealthConfig {
    /// HAProxy's runtime socket.
    /// - Type: path, or `unix@PATH`
    /// - Default: none
    pub haproxy_socket: TomlString,
    /// vipd also reads the frontends, backends and `bind` lines.
    /// - Type: boolean
    /// - Default: `true`
    pub haproxy_serving: TomlBool,
    /// The backends and frontends whose failure on one member [moves its clients](HAPROXY.md#declare-the-service). An
    /// empty list ends `doctor`'s warning.
    /// - Type: up to 64 names
    /// - Default: none
    pub required_backends: Option<Spanned<Vec<Spanned<String>>>>,
    /// The ports on which HAProxy serves clients.
    /// - Type: array of ports
    /// - Default: from `haproxy.cfg`
    pub service_ports: Option<Spanned<Vec<Spanned<i64>>>>,
    /// A page that has to respond with a status from 200 to 399.
    /// - Type: an `http://` URL, not a VIP
    /// - Default: none
    pub http: TomlString,
    /// Ports that have to accept connections.
    /// - Type: HOST:PORT, or up to 16
    /// - Default: none
    pub tcp: Option<Spanned<OneOrMany>>,
    /// The time between two checks.
    /// - Type: 1 to 60000
    /// - Default: `100`
    pub interval_ms: TomlInteger,
    /// How long a check may take. The longer default keeps a short stall from moving an Elastic IP.
    /// - Type: 1 to 60000
    /// - Default: `175`, or `750` with Elastic IPs
    pub timeout_ms: TomlInteger,
    /// Failures in a row until the member is unhealthy. With 1, a single stall of the host is enough.
    /// - Type: 1 to 100
    /// - Default: `2`
    pub fall: TomlInteger,
    /// Successes in a row until it is healthy again.
    /// - Type: 1 to 100
    /// - Default: `2`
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
    /// The time from one start to the next. Runs never overlap.
    /// - Type: 10 to 86400000
    /// - Default: `1000`
    pub interval_ms: TomlInteger,
    /// The checker then kills the script, and the run fails, unless HAProxy is at `maxconn`.
    /// - Type: 10 to 86400000
    /// - Default: `2000`
    pub timeout_ms: TomlInteger,
    /// Failures in a row until the member is unhealthy. The first result counts at once.
    /// - Type: 1 to 100
    /// - Default: `2`
    pub fall: TomlInteger,
    /// Successes in a row until it is healthy again.
    /// - Type: 1 to 100
    /// - Default: `2`
    pub rise: TomlInteger,
    /// This user may report the results, and so may root.
    /// - Type: a name or number
    /// - Default: `"vipd-check"`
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
    /// Without a majority, the owner keeps the VIP, or removes it after 0.4 seconds.
    /// - Type: `"hold"`, `"release"`
    /// - Default: `"hold"`
    pub on_quorum_loss: TomlString,
    /// The VIP and the Elastic IPs return to the member with the highest priority.
    /// - Type: boolean
    /// - Default: `false`
    pub failback: TomlBool,
    /// How long a member has to be healthy before clients return.
    /// - Type: 0 to 86400
    /// - Default: `10`
    pub min_hold_s: TomlInteger,
    /// If no other member reaches this member's service port, `"move"` moves its clients, and `"report"` only shows it.
    /// With `"off"` the member neither probes nor is probed, so its Elastic IPs move even if only vipd restarts.
    /// - Type: `"move"`, `"report"`, `"off"`
    /// - Default: `"move"`
    pub on_unreachable: TomlString,
    /// How long a host that shuts down waits for its connections.
    /// - Type: 0 to 60
    /// - Default: `30`
    pub shutdown_wait_s: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawRelayConfig {
    /// How long a former owner keeps its connections after a move. `0` switches
    /// [forwarding](REQUIREMENTS.md#forwarding) off.
    /// - Type: 0 to 86400
    /// - Default: `600`
    pub limit_s: TomlInteger,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawTlsConfig {
    /// One or more CAs.
    /// - Type: PEM file
    /// - Default: required
    pub ca: TomlString,
    /// This member's certificate, valid for clients and servers, and any intermediate ones.
    /// - Type: PEM file
    /// - Default: required
    pub cert: TomlString,
    /// Its private key.
    /// - Type: PEM file, mode 0640 or less
    /// - Default: required
    pub key: TomlString,
    /// Revocation lists. They [add up](SECURITY.md#when-access-ends) with all earlier ones, and an expired list still
    /// applies.
    /// - Type: PEM file
    /// - Default: none
    pub crl: TomlString,
    /// No TLS, so whoever reaches a port can do everything. Only for a trial in a closed network.
    /// - Type: boolean
    /// - Default: `false`
    pub insecure: TomlBool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawMetricsConfig {
    /// Where vipd serves [metrics and HTTP checks](MONITORING.md).
    /// - Type: IP:PORT
    /// - Default: none
    pub listen: TomlString,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table")]
pub(super) struct RawLogConfig {
    /// The filter for the log, such as `"info,vipd=debug"`. `VIPD_LOG` overrides it. Only `"off"` may hide vipd's errors.
    /// `openraft` and `sled` need levels of their own. For JSON, start `vipd --log-format json`.
    /// - Type: an [env-filter](https://docs.rs/tracing-subscriber/0.3.10/tracing_subscriber/struct.EnvFilter.html)
    /// - Default: `"info"`
    pub filter: TomlString,
}
