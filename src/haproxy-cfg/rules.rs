//! Finds the rules that take over when a backend has no server left (HAProxy's manual, "Using ACLs to form conditions").

use std::collections::BTreeMap;

use crate::HaproxyLocalResponse;

/// A rule that answers the clients of `backend` while that has no server.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct BackendFallbackRule {
    pub backend: String,
    pub target: FallbackTarget,
    /// The rule has no other condition, so none of these clients gets the 503 page.
    pub takes_all: bool,
    /// `FILE:LINE`
    pub place: String,
}

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum FallbackTarget {
    /// The rule has the response itself.
    Own(HaproxyLocalResponse),
    Backend(String),
    DefaultBackend,
}

/// What an ACL tests.
#[derive(Clone, PartialEq, Debug)]
pub(crate) enum AclCriterion {
    /// Whether a backend's servers are up, by `nbsrv` or `srv_is_up`.
    Servers { backend: String, holds_for_none: bool },
    /// One exact path, as for a page of health.
    Path,
}

impl AclCriterion {
    /// Returns `None` for any other test. `section` is the backend of a test that names none.
    pub(crate) fn parse(words: &[&str], section: &str) -> Option<Self> {
        let (fetch, patterns) = words.split_first()?;
        if let Some(server) = fetch.strip_circumfix("srv_is_up(", ')') {
            let backend = server.split_once('/').map_or(section, |(backend, _)| backend);
            return Some(Self::Servers { backend: backend.to_owned(), holds_for_none: false });
        }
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

/// What the condition of a rule says about servers.
#[derive(Default)]
pub(crate) struct RuleServerCondition {
    /// Each backend whose servers it tests, and whether that test holds while the backend has none. Empty for a rule that is limited
    /// to one path.
    pub backends: Vec<(String, bool)>,
    /// How many tests it has. Zero for a rule that always applies.
    pub tests: usize,
}

impl RuleServerCondition {
    pub(crate) fn parse(rule: &[&str], section: &str, acls: &BTreeMap<String, AclCriterion>) -> Self {
        let mut condition = Self::default();
        let mut words = rule.iter().copied();
        let Some(keyword) = words.find(|word| ["if", "unless"].contains(word)) else { return condition };
        let mut is_negated = false;
        while let Some(word) = words.next() {
            is_negated ^= word.starts_with('!');
            let test = match word.trim_start_matches('!') {
                "" => continue,
                "{" => {
                    let inner: Vec<_> = words.by_ref().take_while(|word| *word != "}").collect();
                    AclCriterion::parse(&inner, section)
                }
                name => acls.get(name).cloned(),
            };
            condition.tests += 1;
            let is_inverse = std::mem::take(&mut is_negated) != (keyword == "unless");
            match test {
                Some(AclCriterion::Servers { backend, holds_for_none }) => {
                    condition.backends.push((backend, holds_for_none != is_inverse));
                }
                Some(AclCriterion::Path) if !is_inverse => return Self { backends: Vec::new(), ..condition },
                Some(AclCriterion::Path) | None => {}
            }
        }
        condition
    }
}
