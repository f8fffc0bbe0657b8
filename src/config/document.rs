//! An unvalidated configuration, stored as a tree of keys and values. `vipctl` uses it to build, compare and write
//! configuration files.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{ConfigError, report, syntax};

/// The order in which TOML tables are written. Tables that are not listed here come last.
const TABLES: [&str; 12] =
    ["peer", "admin", "members", "vip", "aws", "raft", "health", "policy", "relay", "metrics", "log", "tls"];

/// A tree of TOML tables. The methods take a `path`, which is a dotted key such as `vip.routing`. No part of a path may
/// itself contain a dot.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ConfigDocument(pub Map<String, Value>);

/// A key whose value differs between two documents. A member's keys are named `members.NAME.KEY`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct ConfigKeyChange {
    pub key: String,
    pub old: Option<Value>,
    pub new: Option<Value>,
}

impl ConfigDocument {
    /// Parses any TOML document, without validating its keys. `origin` is the file name to show in errors.
    pub fn parse(bytes: &[u8], origin: &str) -> Result<Self, ConfigError> {
        syntax::parse(&report::decode(bytes, origin)?)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, path: &str) -> Option<&Value> {
        let mut keys = path.split('.');
        let first = self.0.get(keys.next()?)?;
        keys.try_fold(first, |table, key| table.get(key))
    }

    pub fn set(&mut self, path: &str, value: impl Into<Value>) {
        let nest = |inner: Value, key: &str| Value::Object([(key.to_owned(), inner)].into_iter().collect());
        if let Value::Object(nested) = path.rsplit('.').fold(value.into(), nest) {
            merge(&mut self.0, &nested);
        }
    }

    /// Sets `path` to an array of strings. Does nothing if `values` is empty.
    pub fn set_list(&mut self, path: &str, values: &[impl ToString]) {
        if !values.is_empty() {
            self.set(path, values.iter().map(ToString::to_string).collect::<Vec<_>>());
        }
    }

    /// Removes and returns the value at `path`, which is `KEY` or `TABLE.KEY`. Also removes the table if it becomes
    /// empty.
    pub fn take(&mut self, path: &str) -> Option<Value> {
        let Some((name, key)) = path.split_once('.') else { return self.0.remove(path) };
        let table = self.0.get_mut(name)?.as_object_mut()?;
        let value = table.remove(key);
        if table.is_empty() {
            self.0.remove(name);
        }
        value
    }

    /// Copies all keys from `other` into this document, overwriting existing values.
    pub fn merge(&mut self, other: &Self) {
        merge(&mut self.0, &other.0);
    }

    pub fn changes_to(&self, newer: &Self) -> Vec<ConfigKeyChange> {
        let old = self.values();
        let new = newer.values();
        let keys: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        keys.into_iter()
            .map(|key| ConfigKeyChange {
                key: key.clone(),
                old: old.get(key).cloned(),
                new: new.get(key).cloned(),
            })
            .filter(|change| change.old != change.new)
            .collect()
    }

    /// Returns the edits that would be lost if `edited` were overwritten with `replacement`. `self` is the original
    /// document, before the edits.
    pub fn edits_lost(&self, edited: &Self, replacement: &Self) -> Vec<ConfigKeyChange> {
        let values = replacement.values();
        let mut edits = self.changes_to(edited);
        // The cluster itself knows its members, so nothing is lost if the file lists one of them again.
        let removes_member = |edit: &ConfigKeyChange| edit.key.starts_with("members.") && edit.new.is_none();
        let is_listed = |edit: &ConfigKeyChange| edited.values().contains_key(&peer_key(&edit.key));
        edits.retain(|edit| {
            !edit.is_part_of(values.get(&edit.key)) && (!removes_member(edit) || is_listed(edit))
        });
        // If the original array is unknown, name only the elements that the replacement lacks.
        for edit in edits.iter_mut().filter(|edit| edit.old.is_none()) {
            let new = strings(edit.new.as_ref());
            let kept = strings(values.get(&edit.key));
            let common: Vec<Value> = new
                .unwrap_or_default()
                .iter()
                .filter(|one| kept.unwrap_or_default().contains(one))
                .cloned()
                .collect();
            edit.old = (!common.is_empty()).then(|| common.into());
        }
        edits
    }

    fn values(&self) -> BTreeMap<String, Value> {
        let mut values = BTreeMap::new();
        flatten(&[], &self.0, &mut values);
        values
    }
}

/// Returns `members.NAME.peer` for any key of that member.
fn peer_key(key: &str) -> String {
    format!("{}.peer", key.rsplit_once('.').map_or(key, |(member, _)| member))
}

fn merge(table: &mut Map<String, Value>, other: &Map<String, Value>) {
    for (key, value) in other {
        match (table.get_mut(key), value) {
            (Some(Value::Object(inner)), Value::Object(other)) => merge(inner, other),
            _ => drop(table.insert(key.clone(), value.clone())),
        }
    }
}

fn flatten(path: &[&str], table: &Map<String, Value>, values: &mut BTreeMap<String, Value>) {
    // Even an empty `[health.checks.NAME]` defines a check, so record the table itself as a value.
    if let [.., "checks", _] = path {
        values.insert(dotted(path), Value::Object(Map::new()));
    }
    for (key, value) in table {
        let path = [path, &[key.as_str()]].concat();
        if let Value::Object(inner) = value {
            flatten(&path, inner, values);
        } else if let Some(entries) = tables_in(value) {
            for mut entry in entries.into_iter().cloned() {
                let name = entry.remove("name").unwrap_or_default();
                flatten(&[&path[..], &[name.as_str().unwrap_or_default()]].concat(), &entry, values);
            }
        } else {
            values.insert(dotted(&path), value.clone());
        }
    }
}

/// Returns the elements of `value` if it is a non-empty array of TOML tables.
fn tables_in(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    value.as_array().filter(|array| !array.is_empty())?.iter().map(Value::as_object).collect()
}

impl ConfigKeyChange {
    /// Returns the strings that this change adds to an array, and those that it removes. Returns `None` if the value is
    /// not an array of strings, or if only the order has changed.
    fn elements(&self) -> Option<(Vec<&Value>, Vec<&Value>)> {
        let old = strings(self.old.as_ref())?;
        let new = strings(self.new.as_ref())?;
        let added: Vec<_> = new.iter().filter(|value| !old.contains(value)).collect();
        let removed: Vec<_> = old.iter().filter(|value| !new.contains(value)).collect();
        (!added.is_empty() || !removed.is_empty()).then_some((added, removed))
    }

    /// Returns true if `value` already includes this change. For an array, only the added and removed elements are
    /// checked.
    fn is_part_of(&self, value: Option<&Value>) -> bool {
        let has_elements = self.elements().zip(strings(value)).is_some_and(|((added, removed), all)| {
            added.iter().all(|one| all.contains(one)) && !removed.iter().any(|one| all.contains(one))
        });
        has_elements || self.new.as_ref() == value
    }
}

/// Returns the elements of `value` if it is an array of strings. A missing value counts as an empty array.
fn strings(value: Option<&Value>) -> Option<&[Value]> {
    let Some(value) = value else { return Some(&[]) };
    value.as_array().map(Vec::as_slice).filter(|array| array.iter().all(Value::is_string))
}

impl fmt::Display for ConfigKeyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        if let Some((added, removed)) = self.elements() {
            let parts =
                [("added", added), ("removed", removed)].into_iter().filter(|(_, all)| !all.is_empty());
            let parts: Vec<String> = parts.map(|(verb, all)| format!("{verb} {}", joined(all))).collect();
            return write!(f, "{key}: {}", parts.join(", "));
        }
        let member = key.strip_circumfix("members.", ".peer");
        match (self.old.as_ref().map(toml_value), self.new.as_ref().map(toml_value), member) {
            (Some(old), Some(new), _) => write!(f, "{key}: {old} -> {new}"),
            (None, Some(new), Some(member)) => write!(f, "members: added {member} at {new}"),
            (Some(old), None, Some(member)) => write!(f, "members: removed {member} at {old}"),
            (None, new, _) => write!(f, "{key}: set to {}", new.unwrap_or_default()),
            (Some(old), None, _) => write!(f, "{key}: removed {old}"),
        }
    }
}

/// Formats the document as TOML. Keys and strings are quoted and escaped as needed, so a value cannot inject extra
/// lines.
impl fmt::Display for ConfigDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_table(f, &[], &self.0)
    }
}

fn write_table(f: &mut fmt::Formatter<'_>, path: &[&str], table: &Map<String, Value>) -> fmt::Result {
    let (mut tables, values): (Vec<_>, Vec<_>) =
        table.iter().partition(|(_, value)| value.is_object() || tables_in(value).is_some());
    for (key, value) in values {
        writeln!(f, "{} = {}", dotted(&[key]), toml_value(value))?;
    }
    tables.sort_by_key(|(key, _)| TABLES.iter().position(|known| known == key).unwrap_or(TABLES.len()));
    for (key, value) in tables {
        let path = [path, &[key.as_str()]].concat();
        if let Value::Object(inner) = value {
            writeln!(f, "\n[{}]", dotted(&path))?;
            write_table(f, &path, inner)?;
        }
        for entry in tables_in(value).unwrap_or_default() {
            writeln!(f, "\n[[{}]]", dotted(&path))?;
            write_table(f, &path, entry)?;
        }
    }
    Ok(())
}

fn dotted(path: &[&str]) -> String {
    let is_bare =
        |key: &str| !key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    let keys =
        path.iter().map(|key| if is_bare(key) { (*key).to_owned() } else { Value::from(*key).to_string() });
    keys.collect::<Vec<_>>().join(".")
}

/// Formats `value` as TOML on one line. Strings, numbers and booleans are written in JSON syntax, which TOML also
/// accepts.
pub fn toml_value(value: &Value) -> String {
    match value {
        Value::Array(values) => format!("[{}]", joined(values)),
        Value::Object(table) => {
            let pairs =
                table.iter().map(|(key, value)| format!("{} = {}", dotted(&[key]), toml_value(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
        }
        _ => value.to_string(),
    }
}

fn joined<'a>(values: impl IntoIterator<Item = &'a Value>) -> String {
    values.into_iter().map(toml_value).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn document(text: &str) -> ConfigDocument {
        ConfigDocument::parse(text.as_bytes(), "vipd.toml").unwrap()
    }

    #[test]
    fn a_written_document_reads_back_unchanged() {
        let read = document(
            "a = \"x\\\"\\n[b]\"\n\"c.d\\n\" = [1, [true], { e = 'ü' }]\n[health.checks.f]\n\
             [[members]]\nname = 'g'\nonly.aws.eni = 'h'\n[[members]]\nname = 'i'",
        );
        assert_eq!(document(&read.to_string()), read);
    }

    #[test]
    fn edits_missing_from_the_replacement_are_lost() {
        // Each case lists the installed file, the edited file, the replacement, and the lost edit.
        let cases = [
            ("t = ['a']", "t = ['a', 'b']", "t = ['a', 'c']", "t: added \"b\""),
            ("t = ['a']", "t = ['a', 'b']", "t = ['c', 'b']", ""),
            ("t = ['a', 'b']", "t = ['a']", "t = ['a', 'b', 'c']", "t: removed \"b\""),
            ("t = ['a', 'b']", "t = ['b', 'a']", "t = ['a', 'b']", "t: [\"a\", \"b\"] -> [\"b\", \"a\"]"),
            ("t = ['a', 'b']", "t = ['a', 'b']", "", ""),
            ("", "t = ['a', 'b', 'c']", "t = ['a', 'b']", "t: added \"c\""),
            (
                "[[members]]\nname = 'a'\npeer = 'x'\npriority = 5",
                "",
                "[[members]]\nname = 'a'\npeer = 'y'",
                "",
            ),
            ("", "[[members]]\nname = 'a'\npeer = 'x'", "", "members: added a at \"x\""),
            ("k = 1", "k = 2", "k = 3", "k: 1 -> 2"),
            ("k = 1", "k = 2", "k = 2", ""),
            ("k = 1", "", "k = 1", "k: removed 1"),
            ("", "[health.checks.x]", "[health]", "health.checks.x: set to {}"),
            ("", "[health.checks.x]", "[health.checks.x]\nfall = 3", ""),
            (
                "[[m]]\nname = 'a'",
                "[[m]]\nname = 'a'\npriority = 5",
                "[[m]]\nname = 'a'",
                "m.a.priority: set to 5",
            ),
        ];
        for (installed, edited, replacement, lost) in cases {
            let edits = document(installed).edits_lost(&document(edited), &document(replacement));
            assert_eq!(edits.iter().map(ToString::to_string).collect::<String>(), lost, "{edited}");
        }
    }
}
