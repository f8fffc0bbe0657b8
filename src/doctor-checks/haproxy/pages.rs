//! Finds the pages that keep their clients on a member whose backend has no server.
//!
//! A rule that tests the backend's servers comes first. Otherwise HAProxy sends the backend's 503 page, and the frontend's only if
//! the backend has none.

use crate::host::FilesystemRoot;
use vipd_haproxy_cfg::{
    FallbackTarget, FrontendSection, HaproxyLocalResponse, MaybeKnown, ParsedHaproxyCfg, ProxySection,
    error_file_closes,
};

/// Returns each setting that the backend `name` lacks, with the section or the line that needs it.
pub(super) fn lacking<'a>(
    root: &FilesystemRoot,
    config: &'a ParsedHaproxyCfg,
    frontends: &[&'a FrontendSection],
    name: &'a str,
    backend: &'a ProxySection,
) -> Vec<(&'static str, &'a str)> {
    let leading_there = frontends.iter().filter(|frontend| may_use(frontend, name));
    let mut frontends: Vec<_> = leading_there.map(|frontend| &*frontend.proxy).collect();
    if frontends.is_empty() {
        // The frontend that vipd does not see probably has the same `defaults`.
        frontends.push(backend);
    }
    let mut lacking = Vec::new();
    for frontend in frontends {
        let clients = BackendOutageScenario { root, config, frontend, name };
        let mut gets_503 = true;
        for section in [frontend, backend] {
            for fallback in section.fallbacks.iter().filter(|fallback| fallback.backend == name) {
                gets_503 &= !fallback.takes_all;
                if clients.are_closed_by_fallback(section, &fallback.target) == Some(false) {
                    lacking.push(("Connection: close in the 503 page of the rule", &*fallback.place));
                }
            }
        }
        if gets_503 && clients.are_closed_by_503(backend) == Some(false) {
            lacking.push(("a 503 page with Connection: close", name));
        }
    }
    lacking.sort_unstable();
    lacking.dedup();
    lacking
}

/// Returns true if the frontend may send clients to `backend`, or depends on its servers.
fn may_use(frontend: &FrontendSection, backend: &str) -> bool {
    let ProxySection { settings, used_backends, fallbacks, .. } = &*frontend.proxy;
    let Some(default_backend) = &settings.default_backend else { return true };
    let mut used = used_backends.iter().chain(default_backend).chain([&frontend.name]);
    used.any(|name| name == backend || name.contains(['%', '$']))
        || fallbacks.iter().any(|fallback| fallback.backend == backend)
}

/// The clients of one frontend, while the backend `name` has no server.
struct BackendOutageScenario<'a> {
    root: &'a FilesystemRoot,
    config: &'a ParsedHaproxyCfg,
    frontend: &'a ProxySection,
    name: &'a str,
}

impl BackendOutageScenario<'_> {
    /// `page` is that of a rule in `section`.
    fn are_closed_by_fallback(&self, section: &ProxySection, page: &FallbackTarget) -> MaybeKnown<bool> {
        match page {
            FallbackTarget::Own(response) => self.are_closed_by(section, response),
            FallbackTarget::Backend(name) => self.are_closed_by_backend(name),
            FallbackTarget::DefaultBackend => match section.settings.default_backend.as_ref()? {
                Some(name) => self.are_closed_by_backend(name),
                None => self.are_closed_by_503(section),
            },
        }
    }

    fn are_closed_by_backend(&self, name: &str) -> MaybeKnown<bool> {
        let backend = self.config.backend(name)?;
        if let Some(response) = backend.settings.response.as_ref()? {
            return self.are_closed_by(backend, response);
        }
        if name == self.name || !backend.serves {
            return self.are_closed_by_503(backend);
        }
        Some(
            self.are_always_closed(backend)?
                || backend.settings.closes_after_servers?
                || self.frontend.settings.closes_after_servers?,
        )
    }

    fn are_closed_by_503(&self, backend: &ProxySection) -> MaybeKnown<bool> {
        let page = match self.config.page_503(backend)? {
            Some(own) => Some(own),
            None => self.config.page_503(self.frontend)?,
        };
        self.are_closed_by(backend, page.unwrap_or(&HaproxyLocalResponse::MayKeep))
    }

    /// The result is unknown for an error file that vipd cannot read.
    fn are_closed_by(&self, section: &ProxySection, response: &HaproxyLocalResponse) -> MaybeKnown<bool> {
        if self.are_always_closed(section)? {
            return Some(true);
        }
        match response {
            HaproxyLocalResponse::Closes => Some(true),
            HaproxyLocalResponse::File(path) => {
                Some(error_file_closes(&self.root.read(path.strip_prefix('/')?)?))
            }
            HaproxyLocalResponse::MayKeep | HaproxyLocalResponse::Imported(_) => Some(false),
        }
    }

    fn are_always_closed(&self, section: &ProxySection) -> MaybeKnown<bool> {
        let frontend = &self.frontend.settings;
        Some(frontend.has_httpclose? || frontend.closes_always? || section.settings.closes_always?)
    }
}
