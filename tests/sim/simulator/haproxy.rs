//! What a member's HAProxy shows on its runtime socket, apart from being alive.

use std::collections::{BTreeMap, BTreeSet};

use vipd_model::{BackendCounters, DownProxiesSummary, FrontendCounters};

/// The only frontend.
pub const FRONTEND: &str = "web";

/// Some requests need the backend `APP`, and others `API`, which is never declared. The server of `CANARY` passes its health
/// check, but fails its requests.
pub const APP: &str = "app";
pub const API: &str = "api";
pub const CANARY: &str = "canary";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    Up,
    Down,
    /// Only its backup server is up.
    OnBackups,
    /// It has no `server` line, so HAProxy calls it up, and turns every request away.
    Empty,
    /// It has no `server` line, and answers every request itself.
    Redirects,
}

impl Backend {
    fn has_servers(self) -> bool {
        matches!(self, Self::Up | Self::Down | Self::OnBackups)
    }
}

/// The backends of one HAProxy. If there is none, vipd gets no reading.
#[derive(Clone, Default, Debug)]
pub struct Backends {
    states: BTreeMap<&'static str, Backend>,
    counters: BTreeMap<&'static str, BackendCounters>,
    traffic: FrontendCounters,
    /// The frontend chooses no backend, so every request gets a 503.
    pub has_lost_rules: bool,
}

impl Backends {
    pub fn set(&mut self, name: &'static str, is_up: bool) {
        self.replace(name, if is_up { Backend::Up } else { Backend::Down });
    }

    pub fn replace(&mut self, name: &'static str, backend: Backend) {
        self.states.insert(name, backend);
    }

    pub fn remove(&mut self, name: &str) {
        self.states.remove(name);
    }

    pub fn get(&self, name: &str) -> Option<Backend> {
        self.states.get(name).copied()
    }

    /// Returns true if the backend answers its requests.
    pub fn is_up(&self, name: &str) -> bool {
        matches!(self.get(name), Some(Backend::Up | Backend::OnBackups | Backend::Redirects))
    }

    /// Returns false for a backend that HAProxy does not have.
    pub fn is_down(&self, name: &str) -> bool {
        matches!(self.get(name), Some(Backend::Down | Backend::Empty))
    }

    /// A client sends a request that needs the backend `name`.
    pub fn request(&mut self, name: &'static str) {
        let is_turned_away = self.is_down(name);
        let counters = self.counters.entry(name).or_default();
        counters.requests += 1;
        counters.turned_away += u64::from(is_turned_away);
        counters.failed += u64::from(is_turned_away);
        counters.answered += u64::from(!is_turned_away);
    }

    /// Counts requests for the backend `name` at the frontend.
    pub fn count_at_frontend(&mut self, name: &str, requests: u64) {
        let answered = if self.is_down(name) || self.has_lost_rules { 0 } else { requests };
        let errors = requests.saturating_sub(answered);
        self.traffic =
            FrontendCounters { is_http: true, requests, answered, errors, denied: 0 }.plus(self.traffic);
    }

    pub fn has_turned_clients_away(&self) -> bool {
        self.counters.iter().any(|(name, counters)| counters.turned_away > 0 && self.is_down(name))
    }

    /// `required` is `health.required_backends`.
    pub fn reading(&self, required: &BTreeSet<String>) -> Option<DownProxiesSummary> {
        let names = || self.states.keys().copied();
        let down: Vec<&str> = names().filter(|name| self.get(name) == Some(Backend::Down)).collect();
        let with_servers = self.states.values().filter(|backend| backend.has_servers());
        let has_server = with_servers.map(|backend| *backend != Backend::Down).max();
        let required_if = |is_wanted: fn(Option<Backend>) -> bool| -> BTreeSet<String> {
            required.iter().filter(|name| is_wanted(self.get(name))).cloned().collect()
        };
        let counted = names().filter(|name| required.contains(*name) || down.contains(name));
        let has_servers = |name: &String| Some((name.clone(), self.get(name)?.has_servers()));
        (!self.states.is_empty()).then(|| DownProxiesSummary {
            count: down.len() as u32,
            is_total: has_server == Some(false),
            are_all_servers_down: has_server == Some(false),
            has_disabled_frontend: false,
            why: Vec::from_iter(down.iter().map(|name| format!("backend {name} has no server that is up")))
                .join(", "),
            traffic: [(FRONTEND.to_owned(), self.traffic)].into(),
            counters: counted
                .map(|name| (name.to_owned(), self.counters.get(name).copied().unwrap_or_default()))
                .collect(),
            backends: vipd_model::BackendStates {
                has_server,
                up: required_if(|backend| backend.is_some_and(|backend| backend != Backend::Down)),
                down: required_if(|backend| backend == Some(Backend::Down)),
                missing: required_if(|backend| backend.is_none()),
                others_down: down
                    .iter()
                    .filter(|name| !required.contains(**name))
                    .map(ToString::to_string)
                    .collect(),
                on_backups: required_if(|backend| backend == Some(Backend::OnBackups)),
                has_servers: required.iter().filter_map(has_servers).collect(),
                ..vipd_model::BackendStates::default()
            },
        })
    }
}
