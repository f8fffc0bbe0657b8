//! Finds the settings of docs/HAPROXY.md that HAProxy's configuration lacks. They end the connections that a move leaves behind.

use std::collections::{BTreeMap, BTreeSet};

use crate::finding::{Finding, Level};
use vipd_api::problem::Names;

const CHECK: &str = "haproxy-settings";

/// What the lines of one section say, on top of its `defaults`.
#[derive(Clone, Default)]
struct Section {
    is_http: bool,
    has_keepalives: bool,
    may_speak_http2: bool,
    /// The checks go beyond a TCP handshake.
    has_protocol_check: bool,
    closes_after_503: bool,
    rejects_without_servers: bool,
    default_server: Server,
    /// What at least one `server` line has. `None` without such a line.
    servers: Option<Server>,
}

#[derive(Clone, Copy, Default)]
struct Server {
    is_checked: bool,
    shuts_sessions_down: bool,
}

impl Server {
    fn with(self, options: &[&str]) -> Self {
        Self {
            is_checked: self.is_checked || options.contains(&"check") || options.contains(&"track"),
            shuts_sessions_down: self.shuts_sessions_down || options.contains(&"on-marked-down"),
        }
    }
}

impl Section {
    fn line(&mut self, words: &[&str]) {
        match words {
            ["mode", mode, ..] => self.is_http = *mode == "http",
            ["option", "clitcpka" | "tcpka", ..] => self.has_keepalives = true,
            ["option", "httpchk" | "tcp-check" | "external-check", ..] => self.has_protocol_check = true,
            // vipd does not read the page itself. The pages of Debian's package have the header.
            ["option", "httpclose", ..] | ["errorfile", "503", ..] | ["errorfiles", ..] => {
                self.closes_after_503 = true
            }
            ["http-error", "status", "503", rest @ ..] => {
                self.closes_after_503 =
                    rest.iter().any(|word| ["close", "errorfile", "errorfiles"].contains(word));
            }
            ["http-request", "reject", condition @ ..] => {
                self.rejects_without_servers |= condition.iter().any(|word| word.contains("nbsrv"));
            }
            ["bind", _, options @ ..] => self.may_speak_http2 |= may_speak_http2(options),
            ["default-server", options @ ..] => self.default_server = self.default_server.with(options),
            ["server" | "server-template", _, options @ ..] => {
                let (this, others) = (self.default_server.with(options), self.servers.unwrap_or_default());
                self.servers = Some(Server {
                    is_checked: this.is_checked || others.is_checked,
                    shuts_sessions_down: this.shuts_sessions_down || others.shuts_sessions_down,
                });
            }
            _ => {}
        }
    }
}

/// HTTP/2 is the default on TLS ports since HAProxy 2.8.
fn may_speak_http2(options: &[&str]) -> bool {
    let names_it = options.iter().any(|word| word.split(',').any(|protocol| protocol == "h2"));
    names_it || (options.contains(&"ssl") && !options.contains(&"alpn") && !options.contains(&"no-alpn"))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Defaults,
    Frontend,
    Backend,
    Listen,
}

#[derive(Default)]
pub(super) struct Settings {
    sections: BTreeMap<(Kind, String), Section>,
    /// `None` in any other kind of section.
    current: Option<(Kind, String)>,
    latest_defaults: Option<String>,
}

impl Settings {
    pub(super) fn line(&mut self, words: &[&str]) {
        match words {
            ["defaults", rest @ ..] => self.begin(Kind::Defaults, rest),
            ["frontend", rest @ ..] => self.begin(Kind::Frontend, rest),
            ["backend", rest @ ..] => self.begin(Kind::Backend, rest),
            ["listen", rest @ ..] => self.begin(Kind::Listen, rest),
            ["global" | "peers" | "ring" | "log-forward" | "http-errors", ..] => self.current = None,
            _ => {
                if let Some(section) = self.current.as_ref().and_then(|key| self.sections.get_mut(key)) {
                    section.line(words);
                }
            }
        }
    }

    fn begin(&mut self, kind: Kind, arguments: &[&str]) {
        let name = arguments.first().copied().unwrap_or_default().to_owned();
        let parent = match arguments {
            [.., "from", parent] => Some((*parent).to_owned()),
            _ if kind == Kind::Defaults => None,
            _ => self.latest_defaults.clone(),
        };
        let inherited = parent.and_then(|parent| self.sections.get(&(Kind::Defaults, parent))).cloned();
        if kind == Kind::Defaults {
            self.latest_defaults = Some(name.clone());
        }
        self.sections.insert((kind, name.clone()), inherited.unwrap_or_default());
        self.current = Some((kind, name));
    }

    /// The sections of this kind, and the `listen` sections.
    fn of_kind(&self, wanted: Kind) -> impl Iterator<Item = (&String, &Section)> {
        let all = self.sections.iter().filter(move |((kind, _), _)| [wanted, Kind::Listen].contains(kind));
        all.map(|((_, name), section)| (name, section))
    }

    /// Judges the service's `frontends`, and the backends whose failure moves clients: the `required` ones, or the only one.
    pub(super) fn judge(&self, frontends: &BTreeSet<String>, required: &BTreeSet<String>) -> Option<Finding> {
        let frontends: Vec<_> =
            self.of_kind(Kind::Frontend).filter(|(name, _)| frontends.contains(*name)).collect();
        let mut backends: Vec<_> =
            self.of_kind(Kind::Backend).filter(|(_, of)| of.servers.is_some()).collect();
        if backends.len() > 1 {
            backends.retain(|(name, _)| required.contains(*name));
        }
        let mut lacking: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        for (name, _) in frontends.iter().filter(|(_, frontend)| !frontend.has_keepalives) {
            lacking.entry("keepalives (option clitcpka)").or_default().push(name);
        }
        let frontends: Vec<&Section> = frontends.into_iter().map(|(_, frontend)| frontend).collect();
        for (name, backend) in backends {
            for setting in lacking_in_backend(backend, &frontends) {
                lacking.entry(setting).or_default().push(name);
            }
        }
        let parts: Vec<String> =
            lacking.iter().map(|(setting, names)| format!("{setting} in {}", Names::of(names))).collect();
        (!parts.is_empty()).then(|| {
            Finding::new(
                Level::Warn,
                CHECK,
                format!("haproxy.cfg lacks {}", parts.join("; ")),
                "after a move, open connections may hang, or go on failing on this member",
                "add the lines of HAPROXY.md, \"What haproxy.cfg needs\" and \"When a member's servers fail\"",
            )
        })
    }
}

fn lacking_in_backend(backend: &Section, frontends: &[&Section]) -> Vec<&'static str> {
    let servers = backend.servers.unwrap_or_default();
    let mut lacking = Vec::new();
    if !servers.is_checked {
        lacking.push("health checks (check)");
    }
    if !servers.shuts_sessions_down {
        lacking.push("on-marked-down shutdown-sessions");
    }
    if !backend.is_http {
        return lacking;
    }
    if !backend.has_protocol_check {
        lacking.push("option httpchk");
    }
    if !backend.closes_after_503 && !frontends.iter().any(|frontend| frontend.closes_after_503) {
        lacking.push("a 503 page with Connection: close");
    }
    let keeps_http2 = frontends.iter().any(|of| of.may_speak_http2 && !of.rejects_without_servers);
    if keeps_http2 && !backend.rejects_without_servers {
        lacking.push("http-request reject for HTTP/2");
    }
    lacking
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lacking(text: &str, required: &[&str]) -> Option<String> {
        let mut settings = Settings::default();
        text.split([';', '\n']).for_each(|line| settings.line(&Vec::from_iter(line.split_whitespace())));
        let required = required.iter().map(ToString::to_string).collect();
        settings.judge(&["service".to_owned()].into(), &required).map(|found| found.finding)
    }

    #[test]
    fn the_shipped_file_lacks_nothing() {
        assert_eq!(
            lacking(include_str!("../../../cluster/deploy/haproxy/haproxy.cfg"), &["application"]),
            None
        );
    }

    #[test]
    fn each_lacking_setting_is_named() {
        let bare = "defaults; mode http; frontend service; bind *:443 ssl; backend app; server a a:80";
        let all = "haproxy.cfg lacks a 503 page with Connection: close in app; health checks (check) in app; http-request \
                   reject for HTTP/2 in app; keepalives (option clitcpka) in service; on-marked-down shutdown-sessions in \
                   app; option httpchk in app";
        assert_eq!(lacking(bare, &[]).unwrap(), all);
    }

    #[test]
    fn a_default_server_counts_only_above_the_servers() {
        let (default, server) =
            ("default-server check on-marked-down shutdown-sessions", "server a a:80 check");
        let listen = "defaults; option tcpka; listen service";
        assert_eq!(lacking(&format!("{listen}; {default}; {server}"), &[]), None);
        assert!(lacking(&format!("{listen}; {server}; {default}"), &[]).unwrap().contains("on-marked-down"));
        assert_eq!(
            lacking(&format!("{listen}; {server}; backend other; {server}"), &[]),
            None,
            "none is required"
        );
    }
}
