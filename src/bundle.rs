//! A bundle: what `vipctl init` hands to one host, and `vipctl install` reads there.
//!
//! ```text
//!   vipd bundle 1 crc32=1c291ca3
//!   { "member": "az-a", "group": { ... }, "ca": "-----BEGIN ...", ... }
//! ```
//!
//! root installs it, so it has no path, command or configuration text. Its values are typed, and `vipd.toml` is written
//! from them. The checksum finds damage. It does not prove who made the bundle.

use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

use crate::config::{Config, ConfigError};
use crate::model::{AllocationId, Name, RouteTableId, Vip};

/// The longest bundle. One with a thousand revoked certificates takes 60 KiB.
pub const MAX_BYTES: u64 = 1 << 20;

pub const PEER_PORT: u16 = 7400;
pub const ADMIN_PORT: u16 = 7401;
const METRICS_PORT: u16 = 9407;

const MAGIC: &str = "vipd bundle ";
const FORMAT: &str = "1";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bundle {
    pub member: Name,
    pub group: Group,
    /// The TLS files, in PEM.
    pub ca: String,
    pub crl: String,
    pub cert: String,
    pub key: String,
}

/// What all members' configurations share.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Group {
    pub cluster: Name,
    pub hosts: Vec<Host>,
    pub vips: Vec<Vip>,
    pub route_tables: Vec<RouteTableId>,
    /// Whether operators may use `vipctl` over the network.
    pub has_admin_port: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub elastic_ips: Vec<AllocationId>,
    /// Whether `vip.routing` is `zonal`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_zonal: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Host {
    pub name: Name,
    pub address: Ipv4Addr,
    pub is_witness: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum BundleError {
    #[error("it is larger than 1 MiB, which no bundle is")]
    TooLong,
    #[error("it is not a bundle of vipctl init")]
    Foreign,
    #[error("it has a format that this version of vipctl does not know")]
    OtherFormat,
    #[error("it is damaged or incomplete: its checksum is wrong")]
    Damaged,
    /// Without serde's message, which could quote the key.
    #[error("it has an invalid value in line {line}")]
    Invalid { line: usize },
    #[error("it describes no valid group: {0}")]
    Group(Box<ConfigError>),
}

impl Bundle {
    pub fn write(&self) -> Result<String, serde_json::Error> {
        Ok(seal(&serde_json::to_string_pretty(self)?))
    }

    /// Accepts what editors and terminals do to a text: a byte order mark, CRLF, and blank lines around it.
    pub fn read(bytes: &[u8]) -> Result<Self, BundleError> {
        if bytes.len() as u64 > MAX_BYTES {
            return Err(BundleError::TooLong);
        }
        let text = String::from_utf8_lossy(bytes).replace('\r', "");
        let text = text.trim_start_matches('\u{feff}').trim();
        let (head, body) = text.split_once('\n').unwrap_or((text, ""));
        let head = head.strip_prefix(MAGIC).ok_or(BundleError::Foreign)?;
        if head.split(' ').next() != Some(FORMAT) {
            return Err(BundleError::OtherFormat);
        }
        if seal(body).trim_end() != text {
            return Err(BundleError::Damaged);
        }
        let bundle: Self =
            serde_json::from_str(body).map_err(|error| BundleError::Invalid { line: error.line() + 1 })?;
        bundle.group.check(&bundle.member).map_err(|error| BundleError::Group(Box::new(error)))?;
        Ok(bundle)
    }
}

/// Puts the first line before `body`.
pub(crate) fn seal(body: &str) -> String {
    format!("{MAGIC}{FORMAT} crc32={:08x}\n{body}\n", crc32fast::hash(body.as_bytes()))
}

impl Group {
    pub fn host(&self, name: &Name) -> Option<&Host> {
        self.hosts.iter().find(|host| host.name == *name)
    }

    /// The configuration of `member`, if vipd would accept it.
    pub fn check(&self, member: &Name) -> Result<Config, ConfigError> {
        Config::parse_for_another_host(self.configuration(member, None).as_bytes(), "vipd.toml")
    }

    /// The text of `member`'s `vipd.toml`.
    pub fn configuration(&self, member: &Name, haproxy_socket: Option<&str>) -> String {
        let address = self.host(member).map_or(Ipv4Addr::UNSPECIFIED, |host| host.address);
        let mut sections = vec![
            "# Written by vipctl install. Every key: /usr/share/doc/vipd/docs/CONFIGURATION.md".to_owned(),
            format!("cluster = \"{}\"\nmember  = \"{member}\"", self.cluster),
            format!("[peer]\nlisten = \"{address}:{PEER_PORT}\""),
        ];
        sections.extend(self.has_admin_port.then(|| format!("[admin]\nlisten = \"{address}:{ADMIN_PORT}\"")));
        sections.extend(self.hosts.iter().map(|Host { name, address, is_witness }| {
            let witness = if *is_witness { "\nwitness = true" } else { "" };
            format!("[[members]]\nname = \"{name}\"\npeer = \"{address}:{PEER_PORT}\"{witness}")
        }));
        sections.push(self.vip_section());
        if !self.route_tables.is_empty() {
            sections.push(format!("[aws]\nroute_tables = {}", list(&self.route_tables)));
        }
        // A JSON string is a TOML string.
        let quoted = haproxy_socket.map(serde_json::Value::from);
        sections.extend(quoted.map(|path| format!("[health]\nhaproxy_socket = {path}")));
        sections.push(format!("[metrics]\nlisten = \"{address}:{METRICS_PORT}\""));
        let tls = [("ca  ", "ca.pem"), ("crl ", "crl.pem"), ("cert", "member.pem"), ("key ", "member.key")];
        sections.push(format!(
            "[tls]\n{}",
            tls.map(|(key, file)| format!("{key} = \"/etc/vipd/{file}\"\n")).concat()
        ));
        sections.join("\n\n")
    }

    fn vip_section(&self) -> String {
        let mut lines = vec!["[vip]".to_owned()];
        lines.extend((!self.vips.is_empty()).then(|| format!("addresses = {}", list(&self.vips))));
        lines.extend(
            (!self.elastic_ips.is_empty()).then(|| format!("elastic_ips = {}", list(&self.elastic_ips))),
        );
        lines.extend(self.is_zonal.then(|| "routing = \"zonal\"".to_owned()));
        lines.join("\n")
    }
}

fn list(values: &[impl ToString]) -> String {
    let quoted: Vec<String> = values.iter().map(|value| format!("\"{}\"", value.to_string())).collect();
    format!("[{}]", quoted.join(", "))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) const BODY: &str = r#"{
  "member": "az-a",
  "group": {
    "cluster": "edge",
    "hosts": [
      {"name": "az-a", "address": "10.0.1.10", "is_witness": false},
      {"name": "az-b", "address": "10.0.2.10", "is_witness": false},
      {"name": "az-c", "address": "10.0.3.10", "is_witness": true}
    ],
    "vips": ["192.168.77.10/32"],
    "route_tables": ["rtb-0a"],
    "has_admin_port": true,
    "elastic_ips": ["eipalloc-01"],
    "is_zonal": true
  },
  "ca": "", "crl": "", "cert": "", "key": "secret"
}"#;

    fn refusal(text: &str) -> String {
        Bundle::read(text.as_bytes()).err().expect("it is refused").to_string()
    }

    #[test]
    fn a_bundle_survives_editors_and_terminals() {
        let text = seal(BODY);
        let bundle = Bundle::read(text.as_bytes()).expect("a bundle");
        let written = bundle.write().expect("a text");
        for text in [written, text.replace('\n', "\r\n"), format!("\u{feff}{text}"), format!("\n{text}\n\n")]
        {
            assert!(Bundle::read(text.as_bytes()).is_ok_and(|read| read == bundle), "{text}");
        }
    }

    #[test]
    fn every_cut_and_every_flipped_bit_is_refused() {
        let text = seal(BODY).trim_end().as_bytes().to_vec();
        for at in 0..text.len() {
            assert!(Bundle::read(&text[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut flipped = text.clone();
                flipped[at] ^= 1 << bit;
                assert!(Bundle::read(&flipped).is_err(), "bit {bit} of {at}");
            }
        }
    }

    #[test]
    fn other_files_are_refused_with_their_cause() {
        assert!(refusal("").contains("not a bundle"));
        assert!(refusal("vipd bundle 2 crc32=0\n{}").contains("format"));
        assert!(refusal(&(seal(BODY) + &" ".repeat(1 << 20))).contains("larger"));
    }

    #[test]
    fn a_value_cannot_add_text_to_the_configuration() {
        let more = r#"\"\n[health.checks.x]\n#"#;
        for value in ["edge", "az-b", "10.0.2.10", "192.168.77.10/32", "rtb-0a", "eipalloc-01"] {
            let why = refusal(&seal(&BODY.replace(value, &format!("{value}{more}"))));
            assert!(why.contains("invalid value") && !why.contains("health"), "{value}: {why}");
        }
        assert!(refusal(&seal(&BODY.replace("\"ca\"", "\"path\": \"/\", \"ca\""))).contains("invalid value"));
    }

    #[test]
    fn a_group_that_vipd_would_refuse_is_refused() {
        for (old, new) in
            [("\"member\": \"az-a", "\"member\": \"az-x"), ("10.0.2.10", "10.0.1.10"), ("\"rtb-0a\"", "")]
        {
            assert!(refusal(&seal(&BODY.replace(old, new))).contains("no valid group"), "{new}");
        }
    }
}
