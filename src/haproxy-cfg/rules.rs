//! Finds the rules that take over when a backend has no server left (HAProxy's manual, "Using ACLs to form conditions").

use std::collections::BTreeMap;

/// A rule that answers the clients of `backend` while that has no server.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Fallback {
    pub backend: String,
    pub page: Page,
    /// `FILE:LINE`
    pub place: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Page {
    /// The rule has the response itself.
    Own {
        closes: bool,
    },
    Backend(String),
    DefaultBackend,
}

/// What an ACL tests.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum Test {
    /// The number of a backend's servers, by `nbsrv`.
    Servers { backend: String, holds_for_none: bool },
    /// One exact path, as for a page of health.
    Path,
}

impl Test {
    /// Returns `None` for any other test. `section` is the backend of an `nbsrv` without an argument.
    pub(crate) fn parse(words: &[&str], section: &str) -> Option<Self> {
        let (fetch, patterns) = words.split_first()?;
        let backend = match fetch.strip_prefix("nbsrv") {
            None => return (*fetch == "path" && !patterns.contains(&"-m")).then_some(Self::Path),
            Some("" | "()") => section,
            Some(argument) => argument.strip_circumfix('(', ')')?,
        };
        let (number, before) = patterns.split_last()?;
        let is_zero = number.parse::<u32>().ok()? == 0;
        let holds_for_none = match before.last().copied() {
            Some("lt") => !is_zero,
            Some("le") => true,
            Some("gt") => false,
            _ => is_zero,
        };
        Some(Self::Servers { backend: backend.to_owned(), holds_for_none })
    }
}

/// Returns each backend whose servers the condition of `rule` counts, and whether the rule applies while that backend has none.
/// Returns nothing for a rule that is limited to one path.
pub(crate) fn counted_backends(
    rule: &[&str],
    section: &str,
    acls: &BTreeMap<String, Test>,
) -> Vec<(String, bool)> {
    let mut words = rule.iter().copied();
    let Some(keyword) = words.find(|word| ["if", "unless"].contains(word)) else { return Vec::new() };
    let mut counted = Vec::new();
    let mut is_negated = false;
    while let Some(word) = words.next() {
        is_negated ^= word.starts_with('!');
        let test = match word.trim_start_matches('!') {
            "" => continue,
            "{" => Test::parse(&Vec::from_iter(words.by_ref().take_while(|word| *word != "}")), section),
            name => acls.get(name).cloned(),
        };
        let is_inverse = std::mem::take(&mut is_negated) != (keyword == "unless");
        match test {
            Some(Test::Servers { backend, holds_for_none }) => {
                counted.push((backend, holds_for_none != is_inverse))
            }
            Some(Test::Path) if !is_inverse => return Vec::new(),
            Some(Test::Path) | None => {}
        }
    }
    counted
}

/// Returns true if the words of a response or a rule set `Connection: close`. vipd reads no error file, and takes it to have
/// the header, as those of HAProxy's packages do.
pub(crate) fn closes(words: &[&str]) -> bool {
    let is_header = |pair: &[&str]| pair.join(" ").eq_ignore_ascii_case("connection close");
    words.windows(2).any(is_header) || words.iter().any(|word| word.contains("errorfile"))
}
