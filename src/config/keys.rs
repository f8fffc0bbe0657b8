//! Translates between the keys of a TOML file and their places in its text.
//!
//! A key is written with dots, and an element of an array by its index: `members.1.peer`.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::report::{self, ConfigError, ConfigText};

/// The decoded text of a file that need not be a `vipd.toml`.
pub struct TomlSource(ConfigText);

impl TomlSource {
    /// Decodes `bytes` in the same way as a `vipd.toml`. `origin` is the file name to show in errors.
    pub fn decode(bytes: &[u8], origin: &str) -> Result<Self, ConfigError> {
        report::decode(bytes, origin).map(Self)
    }

    pub fn text(&self) -> &str {
        self.0.as_str()
    }

    /// Returns the line and column of `key`, or `None` if the file does not have it.
    pub fn position(&self, key: &str) -> Option<(usize, usize)> {
        let entry = entries(self.text()).into_iter().find(|entry| entry.key == key)?;
        Some(self.0.position(entry.name.start))
    }
}

/// Returns the innermost key whose name or value is at `offset`.
pub(super) fn key_at(text: &str, offset: usize) -> Option<String> {
    let is_there = |entry: &TomlKeySpan| entry.name.contains(&offset) || entry.value.contains(&offset);
    entries(text).into_iter().filter(is_there).max_by_key(|entry| entry.key.len()).map(|entry| entry.key)
}

struct TomlKeySpan {
    key: String,
    name: Range<usize>,
    value: Range<usize>,
}

/// Returns every table, value and element. Empty if `text` is not TOML.
fn entries(text: &str) -> Vec<TomlKeySpan> {
    let mut all = Vec::new();
    if let Ok(table) = DeTable::parse(text) {
        for (name, value) in table.get_ref() {
            collect(name.get_ref().to_string(), name.span(), value, &mut all);
        }
    }
    all
}

/// The parser limits how deeply values are nested, and thereby this recursion.
fn collect(key: String, name: Range<usize>, value: &Spanned<DeValue<'_>>, all: &mut Vec<TomlKeySpan>) {
    for (name, inner) in value.get_ref().as_table().into_iter().flatten() {
        collect(format!("{key}.{}", name.get_ref()), name.span(), inner, all);
    }
    for (index, element) in value.get_ref().as_array().into_iter().flatten().enumerate() {
        collect(format!("{key}.{index}"), element.span(), element, all);
    }
    all.push(TomlKeySpan { key, name, value: value.span() });
}
