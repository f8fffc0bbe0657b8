//! Reads and writes `group.toml`, the only file that the operator edits. The file has the same keys as `vipd.toml`,
//! plus a `[setup]` table for the settings that only `aws.sh` needs.

use std::net::SocketAddrV4;
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TableLike};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::shell_word;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint, PEER_PORT};
use vipd_config::{
    ConfigDocument, ConfigError, ConfigKeyChange, ConfigMistake, ConfigMistakeReason, TomlSource, misplaced,
    toml_value,
};
use vipd_model::{Name, RoutingMode};

use super::fault::ClusterDescriptionError;
use super::setup::ClusterSetup;

pub(super) const FILE: &str = "group.toml";

const HEADER: &str = "\
# The cluster. Edit this file, run vipctl init, and then apply.sh.
#
# It takes the keys of vipd.toml, such as health.http: /usr/share/doc/vipd/docs/CONFIGURATION.md
# A key for one host goes into its [[members]] entry: only.aws.eni = \"eni-0a\"
# [setup] is for aws.sh: ports, clients, untracked, accept_sharing, operators, vpc, region, profile.
# ports also sets health.service_ports.
";

pub(super) struct ClusterDescriptionFile {
    path: PathBuf,
    source: TomlSource,
    /// The parsed file, in a form that preserves the operator's comments and layout.
    text: DocumentMut,
    document: ConfigDocument,
}

impl ClusterDescriptionFile {
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, CliError> {
        let path = dir.join(FILE);
        let bytes = match vipd_config::file::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            read => read.map_err(|error| unreadable(&path, &error.to_string()))?,
        };
        let origin = path.display().to_string();
        let source = TomlSource::decode(&bytes, &origin).map_err(|error| invalid(&origin, &error))?;
        let document = ConfigDocument::parse(&bytes, &origin).map_err(|error| invalid(&origin, &error))?;
        let text = source
            .text()
            .parse()
            .map_err(|error: toml_edit::TomlError| unreadable(&path, error.message()))?;
        Ok(Some(Self { path, source, text, document }))
    }

    pub(super) fn cluster(&self) -> Option<Name> {
        self.document.get("cluster")?.as_str()?.parse().ok()
    }

    /// Returns `known`, overridden by the file's values. The values that were discovered in AWS are kept.
    pub(super) fn setup(&self, known: &ClusterSetup) -> Result<ClusterSetup, CliError> {
        let setup = parse(self.document.clone(), known).map_err(|fault| self.locate(fault))?;
        // Report a mistyped key now. Otherwise the intended key would appear to be unset, and would get a default
        // value.
        for BlueprintHost { name, .. } in &setup.blueprint.hosts {
            if let Some(error) =
                setup.blueprint.check(name).err().filter(|error| error.mistakes().iter().any(is_typo))
            {
                return Err(self.locate(ClusterDescriptionError::of_configuration(name, &error)));
            }
        }
        Ok(setup)
    }

    /// Returns the error for `fault`, with the line and the key of this file.
    pub(super) fn locate(&self, fault: ClusterDescriptionError) -> CliError {
        let members = elements(self.document.get("members"));
        let index = members.iter().position(|entry: &Value| {
            entry.get("name").and_then(Value::as_str) == fault.member.as_ref().map(Name::as_str)
        });
        let only = index.map(|index| format!("members.{index}.only.{}", fault.key));
        // If the key itself is missing, point at its table.
        let outwards = std::iter::successors(Some(fault.key.as_str()), |key| Some(key.rsplit_once('.')?.0));
        let position = only.as_deref().into_iter().chain(outwards).find_map(|key| self.source.position(key));
        let place = position.map_or_default(|(line, column)| format!(":{line}:{column}"));
        let key: Vec<&str> = fault.key.split('.').filter(|part| part.parse::<usize>().is_err()).collect();
        let key = Some(key.join(".")).filter(|key| !fault.why.contains(key)).map(|key| key + ": ");
        let cause = format!("{}{place}: {}{}", self.path.display(), key.unwrap_or_default(), fault.why);
        CliError::new(CliErrorKind::Usage, cause, fault.next)
    }

    /// Returns the file's text, updated to match `setup`. `read` holds the values that were parsed from the file. Only
    /// changed values are rewritten.
    pub(super) fn updated(mut self, read: &ClusterSetup, setup: &ClusterSetup) -> String {
        update(self.text.as_table_mut(), &document(read).0, &document(setup).0);
        self.text.to_string()
    }
}

fn is_typo(mistake: &ConfigMistake) -> bool {
    matches!(mistake.reason(), ConfigMistakeReason::UnknownKey { .. } | ConfigMistakeReason::WrongType { .. })
}

fn unreadable(path: &Path, why: &str) -> CliError {
    CliError::new(
        CliErrorKind::Usage,
        format!("{}: {why}", path.display()),
        "make the file readable, or correct it",
    )
}

fn invalid(origin: &str, error: &ConfigError) -> CliError {
    let next = error.mistakes().first().map_or("correct the file", ConfigMistake::next_step);
    CliError::new(CliErrorKind::Usage, error.to_string(), next.replace("FILE", &shell_word(origin)))
}

/// Returns the text of a new `group.toml`.
pub(super) fn text(setup: &ClusterSetup) -> String {
    format!("{HEADER}\n{}", document(setup))
}

/// Returns the keys of `group.toml` that differ.
pub(super) fn changes(old: &ClusterSetup, new: &ClusterSetup) -> Vec<ConfigKeyChange> {
    document(old).changes_to(&document(new))
}

/// Converts `setup` to the keys and values of `group.toml`.
fn document(setup: &ClusterSetup) -> ConfigDocument {
    let blueprint = &setup.blueprint;
    let mut document = blueprint.shared();
    document.set("cluster", blueprint.cluster.as_str());
    document
        .set("members", blueprint.hosts.iter().map(|host| member_entry(blueprint, host)).collect::<Vec<_>>());
    if !setup.ports.is_empty() {
        document.set("setup.ports", setup.ports.clone());
    }
    document.set_list("setup.clients", &setup.clients);
    if setup.untracked {
        document.set("setup.untracked", true);
    }
    if setup.accept_sharing {
        document.set("setup.accept_sharing", true);
    }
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

fn member_entry(blueprint: &ClusterBlueprint, host: &BlueprintHost) -> Map<String, Value> {
    let mut entry = blueprint.entry(host);
    if !host.only.is_empty() {
        entry.set("only", host.only.0.clone());
    }
    entry.0
}

fn parse(document: ConfigDocument, known: &ClusterSetup) -> Result<ClusterSetup, ClusterDescriptionError> {
    let mut rest = UnreadTomlKeys { document, prefix: String::new() };
    let mut setup = known.clone();
    let blueprint = &mut setup.blueprint;
    if rest.take::<Option<Name>>("cluster", r#""edge""#)?.is_some_and(|cluster| cluster != blueprint.cluster)
    {
        let why = format!("cluster has to be \"{}\", as in the certificates", blueprint.cluster);
        return Err(ClusterDescriptionError::new(
            "cluster",
            why,
            "write that name again; for a new cluster, name another --dir",
        ));
    }
    if rest.document.get("member").is_some() {
        return Err(ClusterDescriptionError::new(
            "member",
            "member differs from host to host, and vipctl sets it",
            "delete that line",
        ));
    }
    let members =
        rest.take::<Vec<ConfigDocument>>("members", r#"[{ name = "az-a", peer = "10.0.1.10:7400" }]"#)?;
    let (hosts, ports): (Vec<BlueprintHost>, Vec<u16>) =
        members.into_iter().enumerate().map(host).collect::<Result<_, _>>()?;
    if let Some(index) = ports.iter().position(|port| Some(port) != ports.first()) {
        let key = format!("members.{index}.peer");
        return Err(ClusterDescriptionError::new(
            &key,
            "every peer needs the same port",
            "write the port of the first member",
        ));
    }
    blueprint.hosts = hosts;
    blueprint.peer_port = ports.first().copied().filter(|port| *port != PEER_PORT);
    let example = r#"["192.168.77.10/32"]"#;
    let vips = rest.take::<Vec<String>>("vip.addresses", example)?;
    let vips = vips
        .iter()
        .map(|vip| super::arguments::vip(vip).map_err(|why| rest.fault("vip.addresses", &why, example)));
    blueprint.vips = vips.collect::<Result<_, _>>()?;
    blueprint.elastic_ips = rest.take("vip.elastic_ips", r#"["eipalloc-0a1b2c3d"]"#)?;
    blueprint.route_tables = rest.take("aws.route_tables", r#"["rtb-0a1b2c3d"]"#)?;
    blueprint.is_zonal =
        rest.checked("vip.routing", r#""zonal""#, super::arguments::routing)? == Some(RoutingMode::Zonal);
    let ports: Vec<NonZeroU16> = rest.take("setup.ports", "[80, 443]")?;
    setup.ports = ports.into_iter().map(NonZeroU16::get).collect();
    setup.clients = rest.take("setup.clients", r#"["10.0.0.0/16"]"#)?;
    setup.untracked = rest.take("setup.untracked", "true")?;
    setup.accept_sharing = rest.take("setup.accept_sharing", "true")?;
    setup.operators = rest.take("setup.operators", r#"["10.0.9.0/24"]"#)?;
    setup.blueprint.has_admin_port = !setup.operators.is_empty();
    setup.blueprint.service_ports.clone_from(&setup.ports);
    setup.vpc = rest.checked("setup.vpc", r#""vpc-0a1b2c3d""#, super::arguments::vpc)?;
    setup.region = rest.checked("setup.region", r#""eu-west-1""#, crate::iam_policy::region)?;
    setup.profile = rest.take("setup.profile", r#""default""#)?;
    if let Some(left) = rest.document.get("setup") {
        let unknown = left.as_object().and_then(|table| table.keys().next());
        let key = unknown.map_or_else(|| "setup".to_owned(), |key| format!("setup.{key}"));
        let next = unknown.and_then(|key| misplaced(key)).map_or_else(
            || {
                "the keys of [setup] are ports, clients, untracked, accept_sharing, operators, vpc, region and profile"
                    .to_owned()
            },
            |place| format!("move that line up: {place}"),
        );
        return Err(ClusterDescriptionError::new(&key, format!("unknown key {key}"), next));
    }
    setup.blueprint.settings = rest.document;
    Ok(setup)
}

/// Parses a `[[members]]` entry. Returns the host and its peer port.
fn host((index, document): (usize, ConfigDocument)) -> Result<(BlueprintHost, u16), ClusterDescriptionError> {
    const NAME: &str = r#""az-a""#;
    const PEER: &str = r#""10.0.1.10:7400""#;
    let mut entry = UnreadTomlKeys { document, prefix: format!("members.{index}.") };
    let name = entry.take::<Option<Name>>("name", NAME)?;
    let name = name.ok_or_else(|| entry.fault("name", "this member has none", NAME))?;
    let peer = entry.checked("peer", PEER, |text: &str| {
        text.parse::<SocketAddrV4>().map_err(|_| format!("{name} needs its private IPv4 address and a port"))
    })?;
    let peer = peer.ok_or_else(|| entry.fault("peer", &format!("{name} has none"), PEER))?;
    let is_witness = entry.take("witness", "true")?;
    let only = entry.take("only", r#"{ aws.eni = "eni-0a1b2c3d" }"#)?;
    Ok((BlueprintHost { name, address: *peer.ip(), is_witness, entry: entry.document, only }, peer.port()))
}

/// The keys of a table that have not been read yet. Each method takes an `example` of a valid value, for its error.
struct UnreadTomlKeys {
    document: ConfigDocument,
    /// The table's own key, with a trailing dot.
    prefix: String,
}

impl UnreadTomlKeys {
    /// Removes a key and returns its value, or the default if it is missing.
    fn take<T: DeserializeOwned + Default>(
        &mut self,
        key: &str,
        example: &str,
    ) -> Result<T, ClusterDescriptionError> {
        let value = self.document.take(key).map(serde_json::from_value).transpose();
        value.map(Option::unwrap_or_default).map_err(|error| {
            let why = error.to_string().replace("a nonzero u16", "a port from 1 to 65535");
            self.fault(key, &why.replace("a sequence", "an array"), example)
        })
    }

    /// Like [`Self::take`], but parses the string value with `parse`.
    fn checked<T, E: std::fmt::Display>(
        &mut self,
        key: &str,
        example: &str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Result<Option<T>, ClusterDescriptionError> {
        let text = self.take::<Option<String>>(key, example)?;
        text.as_deref().map(parse).transpose().map_err(|why| self.fault(key, &why.to_string(), example))
    }

    fn fault(&self, key: &str, why: &str, example: &str) -> ClusterDescriptionError {
        let name = key.rsplit('.').next().unwrap_or(key);
        ClusterDescriptionError::new(
            &format!("{}{key}", self.prefix),
            why,
            format!("write it as in {name} = {example}"),
        )
    }
}

/// Applies the differences between `old` and `new` to `table`.
fn update(table: &mut dyn TableLike, old: &Map<String, Value>, new: &Map<String, Value>) {
    let none = Map::new();
    for key in old.keys().filter(|key| !new.contains_key(*key)) {
        table.remove(key);
    }
    for (key, value) in new.iter().filter(|(key, value)| old.get(*key) != Some(value)) {
        let item = table.entry(key).or_insert(Item::None);
        let before = old.get(key);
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
        *value.decor_mut() = item.as_value().map_or_default(|old| old.decor().clone());
        *item = Item::Value(value);
    }
}
