//! The sections of HAProxy's configuration, as far as vipd depends on them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use crate::{BackendFallbackRule, BackendServerOptions, BindLine, HaproxyLocalResponse};
use vipd_model::BackendMap;

/// Each section copies the pages of its `defaults`, so their number needs a limit. Real files have one or two.
const PAGES_503_MAX: usize = 8;

/// A value, or `None` if it depends on a `.if`, on an unknown variable, or on a file that was not read.
pub type MaybeKnown<T> = Option<T>;

/// Returns the value that holds whichever of two branches HAProxy takes.
pub(crate) fn either<T: Clone + PartialEq>(one: &MaybeKnown<T>, other: &MaybeKnown<T>) -> MaybeKnown<T> {
    if one == other { one.clone() } else { None }
}

pub(crate) fn longer(one: MaybeKnown<Duration>, other: MaybeKnown<Duration>) -> MaybeKnown<Duration> {
    Some(one?.max(other?))
}

#[derive(PartialEq, Debug, Default)]
pub struct ParsedHaproxyCfg {
    /// The `frontend` and `listen` sections that are not disabled.
    pub frontends: Vec<FrontendSection>,
    /// The `backend` and `listen` sections. A backend is unknown if two branches define it differently.
    pub backends: BackendMap<MaybeKnown<Arc<ProxySection>>>,
    /// The `bind` lines of the `log-forward` sections.
    pub(crate) log_binds: Vec<BindLine>,
    /// HAProxy may accept clients on more ports than [`ParsedHaproxyCfg::binds`] has, as with `bind fd@3`.
    pub has_unknown_binds: bool,
    /// The ports of the runtime sockets, of the master's socket and of the peers.
    pub(crate) control_ports: Vec<MaybeKnown<RangeInclusive<u16>>>,
    /// The paths of the runtime sockets.
    pub sockets: Vec<String>,
    /// The 503 page of each `http-errors` section that has one.
    pub(crate) shared_pages: BTreeMap<String, HaproxyLocalResponse>,
    /// `max-spread-checks`, if it is certainly set.
    pub max_spread: Option<Duration>,
}

#[derive(PartialEq, Debug)]
pub struct FrontendSection {
    pub name: String,
    pub binds: Vec<BindLine>,
    pub proxy: Arc<ProxySection>,
}

/// The content of a section. Equal sections share one, because a generated file may have a hundred thousand.
///
/// The settings are those that hold in every branch of a `.if`. The servers and the rules are those of all branches.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ProxySection {
    pub settings: ProxySectionSettings,
    /// Servers with the same options appear once.
    pub servers: BTreeSet<BackendServerOptions>,
    pub backup_names: BTreeSet<String>,
    /// The targets of `use_backend`.
    pub used_backends: BTreeSet<String>,
    pub fallbacks: Vec<BackendFallbackRule>,
    /// It has a page of statistics or health.
    pub shows_status: bool,
    /// It has servers, or answers requests by a rule.
    pub serves: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ProxyMode {
    Tcp,
    Http,
    /// Such as `log` and `spop`.
    Other,
}

impl ProxyMode {
    pub fn parse(word: &str) -> Self {
        match word {
            "tcp" => Self::Tcp,
            "http" => Self::Http,
            _ => Self::Other,
        }
    }
}

/// What a section inherits from its `defaults`, and may override. In the default value, everything is unknown.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct ProxySectionSettings {
    pub is_enabled: MaybeKnown<bool>,
    pub mode: MaybeKnown<ProxyMode>,
    pub has_keepalives: MaybeKnown<bool>,
    /// `None` stands for the kernel's time.
    pub keepalive_idle: MaybeKnown<Option<Duration>>,
    /// The checks go beyond a TCP handshake.
    pub has_protocol_check: MaybeKnown<bool>,
    /// `option httpclose`, which closes a client's connection only in a frontend.
    pub has_httpclose: MaybeKnown<bool>,
    /// A rule sets `Connection: close` in every response.
    pub closes_always: MaybeKnown<bool>,
    /// A rule sets `Connection: close` in every response of a server.
    pub closes_after_servers: MaybeKnown<bool>,
    /// The pages for the status 503. The last one that exists is in force.
    pub(crate) pages_503: MaybeKnown<Vec<HaproxyLocalResponse>>,
    /// The response of the first rule that takes all requests.
    pub response: MaybeKnown<Option<HaproxyLocalResponse>>,
    pub rejects_without_servers: MaybeKnown<bool>,
    pub default_backend: MaybeKnown<Option<String>>,
    pub(crate) default_server: BackendServerOptions,
}

impl ProxySectionSettings {
    pub(crate) fn built_in() -> Self {
        Self {
            is_enabled: Some(true),
            mode: Some(ProxyMode::Tcp),
            has_keepalives: Some(false),
            keepalive_idle: Some(None),
            has_protocol_check: Some(false),
            has_httpclose: Some(false),
            closes_always: Some(false),
            closes_after_servers: Some(false),
            pages_503: Some(Vec::new()),
            response: Some(None),
            rejects_without_servers: Some(false),
            default_backend: Some(None),
            default_server: BackendServerOptions::built_in(),
        }
    }

    pub(crate) fn set_503_page(&mut self, page: HaproxyLocalResponse) {
        match (&page, &mut self.pages_503) {
            (HaproxyLocalResponse::Imported(_), Some(pages)) if pages.len() < PAGES_503_MAX => {
                pages.push(page)
            }
            (HaproxyLocalResponse::Imported(_), pages) => *pages = None,
            (_, pages) => *pages = Some(vec![page]),
        }
    }

    pub(crate) fn either(&self, other: &Self) -> Self {
        Self {
            is_enabled: either(&self.is_enabled, &other.is_enabled),
            mode: either(&self.mode, &other.mode),
            has_keepalives: either(&self.has_keepalives, &other.has_keepalives),
            keepalive_idle: either(&self.keepalive_idle, &other.keepalive_idle),
            has_protocol_check: either(&self.has_protocol_check, &other.has_protocol_check),
            has_httpclose: either(&self.has_httpclose, &other.has_httpclose),
            closes_always: either(&self.closes_always, &other.closes_always),
            closes_after_servers: either(&self.closes_after_servers, &other.closes_after_servers),
            pages_503: either(&self.pages_503, &other.pages_503),
            response: either(&self.response, &other.response),
            rejects_without_servers: either(&self.rejects_without_servers, &other.rejects_without_servers),
            default_backend: either(&self.default_backend, &other.default_backend),
            default_server: self.default_server.either(&other.default_server),
        }
    }
}

impl ParsedHaproxyCfg {
    pub fn backend(&self, name: &str) -> MaybeKnown<&ProxySection> {
        self.backends.get(name)?.as_deref()
    }

    /// Returns the page that a section has for the status 503, be it its own or that of its `defaults`.
    pub fn page_503<'a>(&'a self, section: &'a ProxySection) -> MaybeKnown<Option<&'a HaproxyLocalResponse>> {
        Some(section.settings.pages_503.as_ref()?.iter().rev().find_map(|page| match page {
            HaproxyLocalResponse::Imported(name) => self.shared_pages.get(name),
            page => Some(page),
        }))
    }

    /// The addresses on which HAProxy accepts clients.
    pub fn binds(&self) -> impl Iterator<Item = &BindLine> {
        self.frontends.iter().flat_map(|frontend| &frontend.binds).chain(&self.log_binds)
    }

    /// The addresses on which HAProxy has to serve the VIP's clients. A `log-forward` section is often meant for the host alone, so
    /// it counts only with one of the `declared` ports.
    pub fn service_binds(&self, declared: &BTreeSet<u16>) -> impl Iterator<Item = &BindLine> {
        let log_binds = self.log_binds.iter().filter(|bind| declared.iter().any(|port| bind.has_port(*port)));
        self.frontends.iter().flat_map(|frontend| &frontend.binds).chain(log_binds)
    }

    /// Returns false only if a socket that listens on this TCP port cannot be HAProxy's.
    pub fn may_listen_on(&self, port: u16) -> bool {
        let mut all = self.binds().map(|bind| &bind.ports).chain(&self.control_ports);
        self.has_unknown_binds || all.any(|ports| ports.as_ref().is_none_or(|ports| ports.contains(&port)))
    }

    /// The frontends that do more than show statistics or health.
    pub fn services(&self) -> impl Iterator<Item = &FrontendSection> {
        self.frontends.iter().filter(|frontend| self.only_shows_status(&frontend.proxy) != Some(true))
    }

    fn only_shows_status(&self, frontend: &ProxySection) -> MaybeKnown<bool> {
        let mut involved = vec![frontend];
        // A name that is computed for each request matches no backend, so the result is unknown.
        for name in frontend.settings.default_backend.as_ref()?.iter().chain(&frontend.used_backends) {
            involved.push(self.backend(name)?);
        }
        Some(involved.iter().any(|proxy| proxy.shows_status) && !involved.iter().any(|proxy| proxy.serves))
    }
}
