//! What a member's HAProxy shows on its runtime socket, apart from being alive.

use std::collections::{BTreeMap, BTreeSet};

use vipd_model::ProxiesDown;

/// The backends of one HAProxy, and whether each has a working server. If there is none, vipd gets no reading.
#[derive(Clone, Default, Debug)]
pub struct Backends {
    states: BTreeMap<&'static str, bool>,
    /// HAProxy's counter `econ`.
    turned_away: BTreeMap<&'static str, u64>,
}

impl Backends {
    pub fn set(&mut self, name: &'static str, is_up: bool) {
        self.states.insert(name, is_up);
    }

    pub fn remove(&mut self, name: &str) {
        self.states.remove(name);
    }

    pub fn is_up(&self, name: &str) -> bool {
        self.states.get(name) == Some(&true)
    }

    /// Returns false for a backend that HAProxy does not have.
    pub fn is_down(&self, name: &str) -> bool {
        self.states.get(name) == Some(&false)
    }

    /// A client sends a request that needs the backend `name`.
    pub fn request(&mut self, name: &'static str) {
        if self.is_down(name) {
            *self.turned_away.entry(name).or_default() += 1;
        }
    }

    pub fn has_turned_clients_away(&self) -> bool {
        self.turned_away.keys().any(|name| self.is_down(name))
    }

    /// `required` is `health.required_backends`.
    pub fn reading(&self, required: &BTreeSet<String>) -> Option<ProxiesDown> {
        let down: Vec<&str> = self.states.keys().copied().filter(|name| self.is_down(name)).collect();
        let required_with = |state: Option<bool>| -> BTreeSet<String> {
            required.iter().filter(|name| self.states.get(name.as_str()).copied() == state).cloned().collect()
        };
        (!self.states.is_empty()).then(|| ProxiesDown {
            count: down.len() as u32,
            is_total: down.len() == self.states.len(),
            has_disabled_frontend: false,
            why: down
                .iter()
                .map(|name| format!("backend {name} has no server"))
                .collect::<Vec<_>>()
                .join(", "),
            turned_away: down
                .iter()
                .map(|&name| (name.to_owned(), self.turned_away.get(name).copied().unwrap_or(0)))
                .collect(),
            unpublished: BTreeSet::new(),
            backends: vipd_model::Backends {
                has_server: Some(down.len() < self.states.len()),
                up: required_with(Some(true)),
                down: required_with(Some(false)),
                missing: required_with(None),
            },
        })
    }
}
