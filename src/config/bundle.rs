//! A bundle is the file that `vipctl init` creates for each host. `vipctl install` reads it on that host.
//!
//! ```text
//!   vipd bundle 2 crc32=1c291ca3
//!   { "member": "az-a", "group": { ... }, "ca": "-----BEGIN ...", ... }
//! ```
//!
//! A bundle is installed as root, so for safety it holds only data values, never commands or raw configuration text.
//! `vipd.toml` is generated from those values, and checked before it is written. The checksum detects damage. It does
//! not prove who made the bundle.
//!
//! The first line has the format. A new field needs a new format, because an older `vipctl` can then say that it is too old.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Config, ConfigDocument, ConfigError};
use vipd_model::{AllocationId, Name, RouteTableId, Vip};

/// The maximum size of a bundle. A bundle with a thousand revoked certificates takes 60 KiB.
pub const MAX_BYTES: u64 = 1 << 20;

pub const PEER_PORT: u16 = 7400;
pub const ADMIN_PORT: u16 = 7401;
pub const METRICS_PORT: u16 = 9407;

/// The words with which [`HEADER`] begins in every release.
pub const SIGNATURE: &str = "# Written by vipctl install.";

/// The comment at the top of every `vipd.toml` that is generated from a bundle.
pub const HEADER: &str = "\
# Written by vipctl install. To change it, edit group.toml in the directory of vipctl init.
# Every key: /usr/share/doc/vipd/docs/CONFIGURATION.md
";

const TLS_FILES: [(&str, &str); 4] =
    [("tls.ca", "ca.pem"), ("tls.crl", "crl.pem"), ("tls.cert", "member.pem"), ("tls.key", "member.key")];

const MAGIC: &str = "vipd bundle ";

/// The format that is written. Format 1 differs only in that its bundles always have a key.
const FORMAT: u32 = 2;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct InstallBundle {
    pub member: Name,
    #[serde(rename = "group")]
    pub blueprint: ClusterBlueprint,
    /// The previous version of `blueprint`. `vipctl install` uses it to detect local edits if the host has no record of its
    /// last installation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier: Option<ClusterBlueprint>,
    /// The revisions of `group` that the directory of `vipctl init` knows, the current one last. `vipctl install` refuses
    /// to undo a revision that is missing here. Empty before version 0.5.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub revisions: Vec<u32>,
    /// The TLS files, in PEM.
    pub ca: String,
    pub crl: String,
    /// The list with which a new host starts, if it joins while members may still use certificates that `crl` revokes. This
    /// list revokes no member, and is older than any other, so it does not spread.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joining_crl: Option<String>,
    /// The member's certificate and key. A bundle has both or neither. Without them, the host keeps its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cert: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

/// The settings that all members share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClusterBlueprint {
    pub cluster: Name,
    pub hosts: Vec<BlueprintHost>,
    pub vips: Vec<Vip>,
    pub route_tables: Vec<RouteTableId>,
    /// Whether operators may use `vipctl` over the network.
    pub has_admin_port: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elastic_ips: Vec<AllocationId>,
    /// Whether `vip.routing` is `zonal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_zonal: bool,
    /// `None` means [`PEER_PORT`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer_port: Option<u16>,
    /// `health.service_ports`, unless `settings` has that key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub service_ports: Vec<u16>,
    /// Additional keys for every member's `vipd.toml`.
    #[serde(default, skip_serializing_if = "ConfigDocument::is_empty")]
    pub settings: ConfigDocument,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BlueprintHost {
    pub name: Name,
    pub address: Ipv4Addr,
    pub is_witness: bool,
    /// Additional keys for this host's entry in `[[members]]`.
    #[serde(default, skip_serializing_if = "ConfigDocument::is_empty")]
    pub entry: ConfigDocument,
    /// Keys that go only into this host's `vipd.toml`.
    #[serde(default, skip_serializing_if = "ConfigDocument::is_empty")]
    pub only: ConfigDocument,
}

#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("it is larger than 1 MiB, which no bundle is")]
    TooLong,
    #[error("it is not a bundle of vipctl init")]
    Foreign,
    #[error(
        "this vipctl is too old for it: the bundle has format {0}, and this version reads up to {FORMAT}"
    )]
    TooNew(u32),
    #[error("it is damaged or incomplete: its checksum is wrong")]
    Damaged,
    /// serde's message is omitted, because it could quote the private key.
    #[error("it has an invalid value in line {line}")]
    Invalid { line: usize },
    #[error("it lacks the certificate or the key")]
    Incomplete,
    #[error("it describes no valid cluster: {0}")]
    Blueprint(Box<ConfigError>),
}

impl InstallBundle {
    pub fn write(&self) -> Result<String, serde_json::Error> {
        Ok(seal(&serde_json::to_string_pretty(self)?))
    }

    /// Parses a bundle. Tolerates what editors and terminals add: a byte order mark, UTF-16, CRLF, and surrounding blank lines.
    pub fn read(bytes: &[u8]) -> Result<Self, BundleError> {
        if bytes.len() as u64 > MAX_BYTES {
            return Err(BundleError::TooLong);
        }
        let text = crate::file::decode(bytes).replace('\r', "");
        let text = text.trim();
        let (head, body) = text.split_once('\n').unwrap_or((text, ""));
        let head = head.strip_prefix(MAGIC).ok_or(BundleError::Foreign)?;
        let format = head.split(' ').next().and_then(|word| word.parse().ok()).ok_or(BundleError::Damaged)?;
        if format > FORMAT {
            return Err(BundleError::TooNew(format));
        }
        if format == 0 || seal_as(format, body).trim_end() != text {
            return Err(BundleError::Damaged);
        }
        let bundle: Self =
            serde_json::from_str(body).map_err(|error| BundleError::Invalid { line: error.line() + 1 })?;
        if bundle.cert.is_some() != bundle.key.is_some() {
            return Err(BundleError::Incomplete);
        }
        bundle.blueprint.check(&bundle.member).map_err(|error| BundleError::Blueprint(Box::new(error)))?;
        Ok(bundle)
    }
}

/// Prepends the header line, which has the format and the checksum of `body`.
pub fn seal(body: &str) -> String {
    seal_as(FORMAT, body)
}

fn seal_as(format: u32, body: &str) -> String {
    format!("{MAGIC}{format} crc32={:08x}\n{body}\n", crc32fast::hash(body.as_bytes()))
}

impl ClusterBlueprint {
    pub fn host(&self, name: &Name) -> Option<&BlueprintHost> {
        self.hosts.iter().find(|host| host.name == *name)
    }

    /// Generates and validates the configuration of `member`. Fails if vipd would reject it.
    pub fn check(&self, member: &Name) -> Result<Config, ConfigError> {
        Config::parse_for_another_host(self.configuration(member, None).as_bytes(), "vipd.toml")
    }

    pub fn peer_port(&self) -> u16 {
        self.peer_port.unwrap_or(PEER_PORT)
    }

    /// Renders `vipd.toml` for `member`. `haproxy_socket` is used only if the cluster's settings do not specify a socket.
    pub fn configuration(&self, member: &Name, haproxy_socket: Option<&str>) -> String {
        format!("{HEADER}\n{}", self.document(member, haproxy_socket))
    }

    /// Like [`configuration`](Self::configuration), but returns a [`ConfigDocument`] instead of text.
    pub fn document(&self, member: &Name, haproxy_socket: Option<&str>) -> ConfigDocument {
        let host = self.host(member);
        let address = host.map_or(Ipv4Addr::UNSPECIFIED, |host| host.address);
        let mut own = self.shared();
        if let Some(host) = host {
            if host.is_witness {
                own.take("health");
            }
            own.merge(&host.only);
        }
        let mut document = ConfigDocument::default();
        document.set("peer.listen", format!("{address}:{}", self.peer_port()));
        document.set("metrics.listen", format!("{address}:{METRICS_PORT}"));
        if self.has_admin_port {
            document.set("admin.listen", format!("{address}:{ADMIN_PORT}"));
        }
        if let Some(path) = haproxy_socket {
            document.set("health.haproxy_socket", path);
        }
        if !self.service_ports.is_empty() && !host.is_some_and(|host| host.is_witness) {
            document.set("health.service_ports", self.service_ports.clone());
        }
        if own.get("tls.insecure") != Some(&Value::Bool(true)) {
            for (key, file) in TLS_FILES {
                document.set(key, format!("/etc/vipd/{file}"));
            }
        }
        document.merge(&own);
        document.set("cluster", self.cluster.as_str());
        document.set("member", member.as_str());
        document.set("members", self.hosts.iter().map(|host| self.entry(host).0).collect::<Vec<_>>());
        document
    }

    /// Returns the settings that all members share, except for `cluster` and `[[members]]`.
    pub fn shared(&self) -> ConfigDocument {
        let mut document = self.settings.clone();
        document.set_list("vip.addresses", &self.vips);
        document.set_list("vip.elastic_ips", &self.elastic_ips);
        document.set_list("aws.route_tables", &self.route_tables);
        if self.is_zonal {
            document.set("vip.routing", "zonal");
        }
        document
    }

    /// The entry of `host` in `[[members]]`.
    pub fn entry(&self, host: &BlueprintHost) -> ConfigDocument {
        let mut entry = host.entry.clone();
        entry.set("name", host.name.as_str());
        entry.set("peer", format!("{}:{}", host.address, self.peer_port()));
        if host.is_witness {
            entry.set("witness", true);
        }
        entry
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: &str = include_str!("../../tests/fuzz/seeds/bundle.json");

    fn refusal(text: &str) -> String {
        InstallBundle::read(text.as_bytes()).err().expect("it is refused").to_string()
    }

    #[test]
    fn a_bundle_survives_editors_and_terminals() {
        let text = seal(BODY);
        let bundle = InstallBundle::read(text.as_bytes()).expect("a bundle");
        let written = bundle.write().expect("a text");
        let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(InstallBundle::read(&utf16).is_ok_and(|read| read == bundle));
        for text in [written, text.replace('\n', "\r\n"), format!("\u{feff}{text}"), format!("\n{text}\n\n")]
        {
            assert!(InstallBundle::read(text.as_bytes()).is_ok_and(|read| read == bundle), "{text}");
        }
    }

    #[test]
    fn truncation_and_bit_flips_are_refused() {
        let text = seal(BODY).trim_end().as_bytes().to_vec();
        for at in 0..text.len() {
            assert!(InstallBundle::read(&text[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = text.clone();
                flipped[at] ^= 1 << bit;
                assert!(InstallBundle::read(&flipped).is_err(), "bit {bit} of {at}");
            }
        }
    }

    #[test]
    fn other_files_are_refused_with_their_cause() {
        assert!(refusal("").contains("not a bundle"));
        assert!(refusal("vipd bundle 3 crc32=0\n{}").contains("this vipctl is too old"));
        assert!(refusal(&(seal(BODY) + &" ".repeat(1 << 20))).contains("larger"));
    }

    #[test]
    fn format_1_is_read_and_format_2_is_written() {
        let bundle = InstallBundle::read(seal_as(1, BODY).as_bytes()).expect("a bundle");
        let text = bundle.write().expect("a text");
        assert!(
            text.starts_with("vipd bundle 2 ")
                && InstallBundle::read(text.as_bytes()).is_ok_and(|read| read == bundle)
        );
    }

    #[test]
    fn a_bundle_has_both_certificate_and_key_or_neither() {
        let with_key = InstallBundle::read(seal(BODY).as_bytes()).expect("a bundle");
        let keyless = InstallBundle { cert: None, key: None, ..with_key.clone() };
        assert!(
            InstallBundle::read(keyless.write().expect("a text").as_bytes())
                .is_ok_and(|read| read == keyless)
        );
        let half = InstallBundle { key: None, ..with_key }.write().expect("a text");
        assert!(refusal(&half).contains("lacks the certificate or the key"));
    }

    #[test]
    fn a_value_cannot_inject_configuration() {
        let more = r#"\"\n[health.checks.x]\n#"#;
        for value in ["edge", "az-b", "10.0.2.10", "192.168.77.10/32", "rtb-0a", "eipalloc-01"] {
            let why = refusal(&seal(&BODY.replace(value, &format!("{value}{more}"))));
            assert!(why.contains("invalid value") && !why.contains("health"), "{value}: {why}");
        }
        assert!(refusal(&seal(&BODY.replace("\"ca\"", "\"path\": \"/\", \"ca\""))).contains("invalid value"));
    }

    #[test]
    fn settings_cannot_change_the_members_identity() {
        let settings =
            r#""settings": {"member": "az-b", "members": [], "log": {"filter": "info"}}, "is_zonal""#;
        let bundle =
            InstallBundle::read(seal(&BODY.replace("\"is_zonal\"", settings)).as_bytes()).expect("a bundle");
        let config = bundle.blueprint.check(&bundle.member).expect("a configuration");
        assert_eq!(
            (config.member.as_str(), config.members.len(), config.log.as_deref()),
            ("az-a", 3, Some("info"))
        );
    }

    #[test]
    fn an_invalid_group_is_refused() {
        for (old, new) in
            [("\"member\": \"az-a", "\"member\": \"az-x"), ("10.0.2.10", "10.0.1.10"), ("\"rtb-0a\"", "")]
        {
            assert!(refusal(&seal(&BODY.replace(old, new))).contains("no valid cluster"), "{new}");
        }
    }
}
