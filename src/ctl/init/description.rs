//! Reads and writes `group.toml`, the only file that the operator edits. The file has the same keys as `vipd.toml`,
//! plus a `[setup]` table for the settings that only `aws.sh` needs.

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike};
use vipd_config::bundle::{Host, PEER_PORT};
use vipd_config::{Document, Reason, toml_value};
use vipd_model::{Name, Routing};

use super::setup::Setup;
use crate::error::{Error, Kind};

pub const FILE: &str = "group.toml";

const HEADER: &str = "\
# The group. Edit this file, run vipctl init, and follow the steps that it prints.
#
# It takes the keys of vipd.toml, such as health.http: /usr/share/doc/vipd/docs/CONFIGURATION.md
# A key for one host goes into its [[members]] entry: only.aws.eni = \"eni-0a\"
# [setup] is for aws.sh: ports, clients, operators, vpc, region, profile. ports also sets health.service_ports.
";

pub struct Description {
    path: PathBuf,
    /// The parsed file, in a form that preserves the operator's comments and layout.
    text: DocumentMut,
    document: Document,
}

impl Description {
    pub fn read(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join(FILE);
        let text = match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| unusable(&path, &error.to_string()))?,
        };
        let document = Document::parse(text.as_bytes(), &path.display().to_string())
            .map_err(|error| Error::new(Kind::Usage, error.to_string(), "correct the file"))?;
        let text = text.parse().map_err(|error: toml_edit::TomlError| unusable(&path, error.message()))?;
        Ok(Some(Self { path, text, document }))
    }

    pub fn cluster(&self) -> Option<Name> {
        self.document.get("cluster")?.as_str()?.parse().ok()
    }

    /// Returns `known`, overridden by the file's values. The values that were discovered in AWS are kept.
    pub fn setup(&self, known: &Setup) -> Result<Setup, Error> {
        let setup = parse(self.document.clone(), known).map_err(|why| unusable(&self.path, &why))?;
        // Report a mistyped key now. Otherwise the intended key would appear to be unset, and would get a default
        // value.
        for error in setup.group.hosts.iter().filter_map(|host| setup.group.check(&host.name).err()) {
            let is_typo =
                |reason: &Reason| matches!(reason, Reason::UnknownKey { .. } | Reason::WrongType { .. });
            if let Some(mistake) = error.mistakes().iter().find(|mistake| is_typo(mistake.reason())) {
                let cause = format!("{}: {}", self.path.display(), mistake.reason());
                return Err(Error::new(Kind::Usage, cause, mistake.next_step()));
            }
        }
        Ok(setup)
    }

    /// Returns the file's text, updated to match `setup`. `read` holds the values that were parsed from the file. Only
    /// changed values are rewritten.
    pub fn updated(mut self, read: &Setup, setup: &Setup) -> String {
        update(self.text.as_table_mut(), &document(read).0, &document(setup).0);
        self.text.to_string()
    }
}

/// Returns the text of a new `group.toml`.
pub fn text(setup: &Setup) -> String {
    format!("{HEADER}\n{}", document(setup))
}

/// Converts `setup` to the keys and values of `group.toml`.
pub fn document(setup: &Setup) -> Document {
    let group = &setup.group;
    let entry = |host: &Host| {
        let mut entry = group.entry(host);
        if !host.only.is_empty() {
            entry.set("only", host.only.0.clone());
        }
        entry.0
    };
    let mut document = group.shared();
    document.set("cluster", group.cluster.as_str());
    document.set("members", group.hosts.iter().map(entry).collect::<Vec<_>>());
    if !setup.ports.is_empty() {
        document.set("setup.ports", setup.ports.clone());
    }
    document.set_list("setup.clients", &setup.clients);
    document.set_list("setup.operators", &setup.operators);
    for (key, value) in
        [("setup.vpc", &setup.vpc), ("setup.region", &setup.region), ("setup.profile", &setup.profile)]
    {
        if let Some(value) = value {
            document.set(key, value.as_str());
        }
    }
    document
}

fn unusable(path: &Path, why: &str) -> Error {
    Error::new(Kind::Usage, format!("{}: {why}", path.display()), "correct the file")
}

fn parse(mut rest: Document, known: &Setup) -> Result<Setup, String> {
    let mut setup = known.clone();
    let group = &mut setup.group;
    if take::<Option<Name>>(&mut rest, "cluster")?.is_some_and(|cluster| cluster != group.cluster) {
        return Err(format!("cluster has to be \"{}\", as in the certificates", group.cluster));
    }
    if rest.get("member").is_some() {
        return Err("member differs from host to host, and vipctl sets it: delete that line".to_owned());
    }
    let members = take::<Vec<Document>>(&mut rest, "members")?;
    let (hosts, ports): (Vec<Host>, Vec<u16>) = members.into_iter().map(host).collect::<Result<_, _>>()?;
    if ports.iter().any(|port| Some(port) != ports.first()) {
        return Err("members: every peer needs the same port".to_owned());
    }
    (group.hosts, group.peer_port) = (hosts, ports.first().copied().filter(|port| *port != PEER_PORT));
    let vips = take::<Vec<String>>(&mut rest, "vip.addresses")?;
    let vips = vips.iter().map(|vip| super::vip(vip).map_err(|why| format!("vip.addresses: {why}")));
    group.vips = vips.collect::<Result<_, _>>()?;
    group.elastic_ips = take(&mut rest, "vip.elastic_ips")?;
    group.route_tables = take(&mut rest, "aws.route_tables")?;
    let routing = checked(&mut rest, "vip.routing", super::routing)?;
    group.is_zonal = routing == Some(Routing::Zonal);
    setup.ports = take(&mut rest, "setup.ports")?;
    if setup.ports.contains(&0) {
        return Err("setup.ports: 0 is not a port".to_owned());
    }
    setup.clients = take(&mut rest, "setup.clients")?;
    setup.operators = take(&mut rest, "setup.operators")?;
    setup.group.has_admin_port = !setup.operators.is_empty();
    setup.group.service_ports.clone_from(&setup.ports);
    setup.vpc = checked(&mut rest, "setup.vpc", super::vpc)?;
    setup.region = checked(&mut rest, "setup.region", crate::iam_policy::region)?;
    setup.profile = take(&mut rest, "setup.profile")?;
    if let Some(unknown) = rest.get("setup") {
        let unknown = toml_value(unknown);
        return Err(format!(
            "[setup] has {unknown}, and its keys are ports, clients, operators, vpc, region and profile"
        ));
    }
    setup.group.settings = rest;
    Ok(setup)
}

/// Parses a `[[members]]` entry. Returns the host and its peer port.
fn host(mut entry: Document) -> Result<(Host, u16), String> {
    let name: Name =
        take::<Option<Name>>(&mut entry, "name")?.ok_or("an entry of [[members]] has no name")?;
    let of_member = |why: String| format!("member {name}: {why}");
    let parse = |text: &str| {
        text.parse::<SocketAddrV4>().map_err(|_| "write the host's private IPv4 address and a port")
    };
    let peer = checked(&mut entry, "peer", parse).map_err(of_member)?;
    let peer = peer.ok_or_else(|| of_member("peer is missing".to_owned()))?;
    let is_witness = take(&mut entry, "witness").map_err(of_member)?;
    let only = take(&mut entry, "only").map_err(of_member)?;
    Ok((Host { name, address: *peer.ip(), is_witness, entry, only }, peer.port()))
}

/// Removes a key and returns its value, or the default if it is missing.
fn take<T: DeserializeOwned + Default>(document: &mut Document, key: &str) -> Result<T, String> {
    let value = document.take(key).map(serde_json::from_value).transpose();
    value.map(Option::unwrap_or_default).map_err(|error| format!("{key}: {error}"))
}

/// Like [`take`], but parses the string value with `parse`.
fn checked<T, E: std::fmt::Display>(
    document: &mut Document,
    key: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, String> {
    let text = take::<Option<String>>(document, key)?;
    text.as_deref().map(parse).transpose().map_err(|why| format!("{key}: {why}"))
}

/// Applies the differences between `old` and `new` to `table`.
fn update(table: &mut dyn TableLike, old: &Map<String, Value>, new: &Map<String, Value>) {
    let none = Map::new();
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        table.remove(key);
    }
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        let (item, before) = (table.entry(key).or_insert(Item::None), old.get(key));
        match value {
            Value::Object(inner) => {
                if let Some(table) = item.or_insert(toml_edit::table()).as_table_like_mut() {
                    update(table, before.and_then(Value::as_object).unwrap_or(&none), inner);
                }
            }
            Value::Array(entries) if key == "members" => update_members(item, elements(before), entries),
            _ => update_value(item, elements(before), value),
        }
    }
}

fn elements(value: Option<&Value>) -> &[Value] {
    value.and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

fn update_members(item: &mut Item, old: &[Value], new: &[Value]) {
    let written = std::mem::take(item).into_array_of_tables().unwrap_or_default();
    let mut tables = ArrayOfTables::new();
    for entry in new.iter().filter_map(Value::as_object) {
        let name = entry.get("name");
        let has_name =
            |table: &&Table| table.get("name").and_then(Item::as_str) == name.and_then(Value::as_str);
        let mut table = written.iter().find(has_name).cloned().unwrap_or_default();
        let before = old.iter().find(|old| old.get("name") == name).and_then(Value::as_object);
        update(&mut table, before.unwrap_or(&Map::new()), entry);
        tables.push(table);
    }
    *item = Item::ArrayOfTables(tables);
}

/// Sets `item` to `new`, preserving its trailing comment. If `new` only appends to an array, the comments inside the
/// array are preserved too.
fn update_value(item: &mut Item, old: &[Value], new: &Value) {
    let parse = |value: &Value| toml_value(value).parse::<toml_edit::Value>().ok();
    let added = new.as_array().and_then(|new| new.strip_prefix(old));
    if let Some((array, added)) = item.as_array_mut().zip(added) {
        added.iter().filter_map(parse).for_each(|value| array.push(value));
    } else if let Some(mut value) = parse(new) {
        *value.decor_mut() = item.as_value().map(|old| old.decor().clone()).unwrap_or_default();
        *item = Item::Value(value);
    }
}
