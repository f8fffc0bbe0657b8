//! Finds the settings of docs/HAPROXY.md that HAProxy's configuration lacks. They end the connections that a move leaves behind.
//! A setting that is unknown does not count as lacking.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{is_wanted, pages};
use crate::finding::{DoctorFinding, FindingLevel};
use crate::host::FilesystemRoot;
use vipd_api::problem::NameList;
use vipd_config::HealthConfig;
use vipd_haproxy_cfg::files::{self, HaproxyCfgFiles};
use vipd_haproxy_cfg::{
    BackendServerOptions, FrontendSection, MaybeKnown, ParsedHaproxyCfg, ProxyMode, ProxySection,
    ProxySectionSettings,
};

/// Keepalives that begin later than this, or a longer `tcp-ut`, leave connections hanging for longer than clients wait.
const HANG_MAX: Duration = Duration::from_mins(1);

/// Judges the service's frontends, and the backends whose failure moves clients: the required ones, or the only one.
pub fn lacking_settings(root: &FilesystemRoot, health: &HealthConfig) -> Option<DoctorFinding> {
    let HaproxyCfgFiles { config, unread, .. } = &*files::read(root);
    if !unread.is_empty() {
        return None;
    }
    let mut frontends: Vec<&FrontendSection> = config.services().collect();
    frontends
        .retain(|of| of.binds.iter().any(|bind| bind.is_public() && is_wanted(bind, &health.service_ports)));
    let mut backends: Vec<&str> = config.backends.keys().collect();
    backends.retain(|name| config.backend(name).is_none_or(|backend| !backend.servers.is_empty()));
    if backends.len() > 1 {
        backends.retain(|name| health.required_backends.contains(*name));
    }
    let kernel_idle = root.number("proc/sys/net/ipv4/tcp_keepalive_time");
    let kernel_idle = kernel_idle.map(|seconds| Duration::from_secs(seconds.unsigned_abs()));
    let mut lacking: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for frontend in
        frontends.iter().filter(|of| has_keepalives(&of.proxy.settings, kernel_idle) == Some(false))
    {
        lacking
            .entry("early keepalives (option clitcpka, and clitcpka-idle 10s)")
            .or_default()
            .push(&frontend.name);
    }
    for name in backends {
        let Some(backend) = config.backend(name) else { continue };
        for (setting, place) in
            (WatchedBackend { root, config, frontends: &frontends, name, backend }).lacking()
        {
            lacking.entry(setting).or_default().push(place);
        }
    }
    let parts: Vec<_> =
        lacking.iter().map(|(setting, names)| format!("{setting} in {}", NameList::of(names))).collect();
    (!parts.is_empty()).then(|| {
        DoctorFinding::new(
            FindingLevel::Warn,
            "haproxy-settings",
            format!("haproxy.cfg lacks {}", parts.join("; ")),
            "after a move, open connections may hang, or go on failing on this member",
            "add the lines of HAPROXY.md, \"What haproxy.cfg needs\", \"When a member's servers fail\", \"A database\" and \"A 'sorry' page\"",
        )
    })
}

fn has_keepalives(settings: &ProxySectionSettings, kernel_idle: MaybeKnown<Duration>) -> MaybeKnown<bool> {
    Some(settings.has_keepalives? && settings.keepalive_idle?.or(kernel_idle)? <= HANG_MAX)
}

/// After a reload, HAProxy's old worker checks no server. Only the kernel can then end its connections to a lost one.
fn may_hang(server: &BackendServerOptions) -> bool {
    match server.user_timeout {
        None => false,
        Some(None) => true,
        Some(Some(timeout)) => timeout.is_zero() || timeout > HANG_MAX,
    }
}

/// A backend whose failure moves clients.
struct WatchedBackend<'a> {
    root: &'a FilesystemRoot,
    config: &'a ParsedHaproxyCfg,
    frontends: &'a [&'a FrontendSection],
    name: &'a str,
    backend: &'a ProxySection,
}

impl<'a> WatchedBackend<'a> {
    /// Returns each lacking setting, with the section or the line that needs it.
    fn lacking(&self) -> Vec<(&'static str, &'a str)> {
        let servers = || self.backend.servers.iter();
        let mut lacking = Vec::new();
        if servers().all(|server| server.is_checked == Some(false) && server.tracked(self.name) == Some(None))
        {
            lacking.push(("health checks (check)", self.name));
        }
        if servers().all(|server| server.shuts_sessions_down == Some(false)) {
            lacking.push(("on-marked-down shutdown-sessions", self.name));
        }
        if self.backend.settings.mode == Some(ProxyMode::Tcp) && servers().any(may_hang) {
            lacking.push(("tcp-ut 20s on each server line (not on default-server, and a host name needs ipv4@ before it)", self.name));
        }
        if self.backend.settings.mode != Some(ProxyMode::Http) {
            return lacking;
        }
        if servers().all(|server| self.has_protocol_check(server) == Some(false)) {
            lacking.push(("option httpchk", self.name));
        }
        if self.frontends.iter().any(|frontend| keeps_http2(frontend))
            && self.backend.settings.rejects_without_servers == Some(false)
        {
            lacking.push(("http-request reject for HTTP/2", self.name));
        }
        lacking.extend(pages::lacking(self.root, self.config, self.frontends, self.name, self.backend));
        lacking
    }

    fn has_protocol_check(&self, server: &BackendServerOptions) -> MaybeKnown<bool> {
        let Some((name, _)) = server.tracked(self.name)? else {
            return Some(server.has_own_check? || self.backend.settings.has_protocol_check?);
        };
        let tracked = self.config.backend(name)?;
        Some(
            tracked.settings.has_protocol_check?
                || !tracked.servers.iter().all(|server| is_plain(server, name)),
        )
    }
}

/// Returns true if `server` certainly has no check of its own, and tracks no other server.
fn is_plain(server: &BackendServerOptions, backend: &str) -> bool {
    server.has_own_check == Some(false) && server.tracked(backend) == Some(None)
}

fn keeps_http2(frontend: &FrontendSection) -> bool {
    let settings = &frontend.proxy.settings;
    settings.mode == Some(ProxyMode::Http)
        && settings.rejects_without_servers == Some(false)
        && frontend.binds.iter().any(|bind| bind.may_speak_http2)
}
