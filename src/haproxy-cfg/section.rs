//! Applies the lines of one `defaults`, `frontend`, `backend`, `listen` or `log-forward` section.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::address::{has_open_family, is_not_tcp};
use crate::bind::SectionBinds;
use crate::response::{HaproxyLocalResponse, is_close};
use crate::rules::{AclCriterion, BackendFallbackRule, FallbackTarget, RuleServerCondition};
use crate::words::{known, time};
use crate::{ProxyMode, ProxySection};

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum CfgSectionKind {
    Defaults,
    #[default]
    Frontend,
    Backend,
    Listen,
    LogForward,
    Other,
}

#[derive(Default)]
pub(crate) struct CfgSection {
    pub kind: CfgSectionKind,
    pub name: String,
    pub proxy: ProxySection,
    pub binds: SectionBinds,
    /// Its header is inside a `.if`.
    pub is_conditional: bool,
    pub acls: BTreeMap<String, AclCriterion>,
}

/// Where a line stands.
#[derive(Clone, Copy)]
pub(crate) struct CfgLineLocation<'a> {
    pub file: &'a str,
    pub number: usize,
    pub is_conditional: bool,
}

impl CfgLineLocation<'_> {
    fn shown(self) -> String {
        format!("{}:{}", self.file, self.number)
    }
}

impl CfgSection {
    pub(crate) fn line(&mut self, words: &[&str], place: CfgLineLocation<'_>) {
        let settings = &mut self.proxy.settings;
        match words {
            [word @ ("enabled" | "disabled")] => settings.is_enabled = Some(*word == "enabled"),
            ["mode", "health"] | ["stats" | "monitor-uri", ..] => self.proxy.shows_status = true,
            ["mode", mode] => settings.mode = known(mode).map(ProxyMode::parse),
            ["option", name, ..] => self.option(name, Some(true)),
            ["no", "option", name, ..] => self.option(name, Some(false)),
            ["default", "option", name, ..] => self.option(name, None),
            ["clitcpka-idle", idle] => settings.keepalive_idle = time(idle, Duration::from_secs(1)).map(Some),
            ["http-response", "set-header" | "add-header", name, value] if is_close(name, value) => {
                settings.closes_after_servers = Some(true);
            }
            ["http-after-response", "set-header" | "add-header", name, value] if is_close(name, value) => {
                settings.closes_always = Some(true);
            }
            ["default_backend", name] => {
                settings.default_backend = known(name).map(|name| Some(name.to_owned()))
            }
            // A named set (HAProxy 3.5) concerns only the servers that refer to it by `from`.
            ["default-server", "name", ..] => {}
            ["default-server", options @ ..] => settings.default_server.apply(options),
            ["server", name, address, options @ ..] | ["server-template", name, _, address, options @ ..] => {
                self.add_server(name, address, options);
            }
            ["bind", addresses, options @ ..] => {
                self.binds.add(&place.shown(), addresses, options, place.is_conditional);
            }
            ["acl", name, test @ ..] => {
                self.acls
                    .extend(AclCriterion::parse(test, &self.name).map(|test| ((*name).to_owned(), test)));
            }
            ["use_backend", name, condition @ ..] => self.use_backend(name, condition, place),
            ["http-request", rule @ ..] => self.request_rule(rule, place),
            ["redirect", ..] => self.request_rule(words, place),
            ["dispatch", ..] => self.proxy.serves = true,
            _ => {
                if let Some(page) = HaproxyLocalResponse::of_503_line(words) {
                    settings.set_503_page(page);
                }
            }
        }
    }

    fn option(&mut self, name: &str, is_on: Option<bool>) {
        let settings = &mut self.proxy.settings;
        match name {
            "clitcpka" | "tcpka" => settings.has_keepalives = is_on,
            "httpchk" | "tcp-check" | "external-check" => settings.has_protocol_check = is_on,
            "httpclose" => settings.has_httpclose = is_on,
            "http-keep-alive" | "http-server-close" if is_on == Some(true) => {
                settings.has_httpclose = Some(false)
            }
            _ => {}
        }
    }

    fn add_server(&mut self, name: &str, address: &str, options: &[&str]) {
        let mut server = self.proxy.settings.default_server.clone();
        // HAProxy accepts `tcp-ut` in `default-server`, but ignores it there (2.6 to 3.5).
        server.user_timeout = Some(None);
        server.apply(options);
        if is_not_tcp(address) {
            // The option means nothing to a Unix socket, so it cannot be lacking.
            server.user_timeout = None;
        } else if has_open_family(address) {
            // HAProxy stores the option only if it knows the address family while it parses the line (2.4 to 3.5).
            server.user_timeout = Some(None);
        }
        if server.is_backup == Some(true) {
            self.proxy.backup_names.insert(name.to_owned());
        }
        self.proxy.servers.insert(server);
        self.proxy.serves = true;
    }

    fn use_backend(&mut self, name: &str, condition: &[&str], place: CfgLineLocation<'_>) {
        self.proxy.used_backends.insert(name.to_owned());
        let RuleServerCondition { backends, tests } =
            RuleServerCondition::parse(condition, &self.name, &self.acls);
        for (backend, applies) in backends {
            let target = match (applies, backend == name) {
                (true, false) => FallbackTarget::Backend(name.to_owned()),
                (false, true) => FallbackTarget::DefaultBackend,
                _ => continue,
            };
            self.proxy.fallbacks.push(BackendFallbackRule {
                backend,
                target,
                takes_all: tests == 1,
                place: place.shown(),
            });
        }
    }

    fn request_rule(&mut self, rule: &[&str], place: CfgLineLocation<'_>) {
        let Some(response) = HaproxyLocalResponse::of_rule(rule) else { return };
        let RuleServerCondition { backends, tests } =
            RuleServerCondition::parse(rule, &self.name, &self.acls);
        match rule {
            ["use-service", "prometheus-exporter", ..] => self.proxy.shows_status = true,
            ["redirect" | "return" | "use-service", ..] => self.proxy.serves = true,
            ["reject", ..] if !backends.is_empty() => {
                self.proxy.settings.rejects_without_servers = Some(true)
            }
            _ => {}
        }
        if tests == 0
            && let Some(first) = &mut self.proxy.settings.response
        {
            first.get_or_insert_with(|| response.clone());
        }
        for (backend, _) in backends.into_iter().filter(|(_, applies)| *applies) {
            let target = FallbackTarget::Own(response.clone());
            self.proxy.fallbacks.push(BackendFallbackRule {
                backend,
                target,
                takes_all: tests == 1,
                place: place.shown(),
            });
        }
    }
}
