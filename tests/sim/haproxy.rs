//! What a member's HAProxy shows on its runtime socket, apart from being alive.

use std::collections::{BTreeMap, BTreeSet};

use vipd_model::ProxiesDown;

/// The backends of one HAProxy, and whether each has a working server. If the map is empty, vipd gets no reading.
#[derive(Clone, Default, Debug)]
pub struct Backends(BTreeMap<&'static str, bool>);

impl Backends {
    pub fn set(&mut self, name: &'static str, is_up: bool) {
        self.0.insert(name, is_up);
    }

    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub fn is_up(&self, name: &str) -> bool {
        self.0.get(name) == Some(&true)
    }

    /// Returns false for a backend that HAProxy does not have.
    pub fn is_down(&self, name: &str) -> bool {
        self.0.get(name) == Some(&false)
    }

    /// `required` is `health.required_backends`.
    pub fn reading(&self, required: &BTreeSet<String>) -> Option<ProxiesDown> {
        let down: Vec<&str> = self.0.keys().copied().filter(|name| self.is_down(name)).collect();
        let required_with = |state: Option<bool>| -> BTreeSet<String> {
            required.iter().filter(|name| self.0.get(name.as_str()).copied() == state).cloned().collect()
        };
        (!self.0.is_empty()).then(|| ProxiesDown {
            count: down.len() as u32,
            is_total: down.len() == self.0.len(),
            has_disabled_frontend: false,
            why: down
                .iter()
                .map(|name| format!("backend {name} has no server"))
                .collect::<Vec<_>>()
                .join(", "),
            backends: vipd_model::Backends {
                has_server: Some(down.len() < self.0.len()),
                up: required_with(Some(true)),
                down: required_with(Some(false)),
                missing: required_with(None),
            },
        })
    }
}
