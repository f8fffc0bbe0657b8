//! Follows the structure of HAProxy's configuration: sections, inheritance, variables and conditional blocks.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use crate::address::HaproxyAddress;
use crate::bind::SectionBinds;
use crate::model::either;
use crate::section::{CfgLineLocation, CfgSection, CfgSectionKind};
use crate::words::{self, CfgLine, EnvironmentVariables};
use crate::{
    FrontendSection, HaproxyLocalResponse, MaybeKnown, ParsedHaproxyCfg, ProxySection, ProxySectionSettings,
};
use vipd_model::BackendMapBuilder;

/// The sections that have no clients, in all versions from 2.4 on. A test compares them with the newest HAProxy's.
#[rustfmt::skip]
const OTHER_SECTIONS: [&str; 18] = [
    "acme", "cache", "crt-store", "fcgi-app", "global", "healthcheck", "http-errors", "http-hardening", "log-profile",
    "loggers", "mailers", "namespace_list", "peers", "program", "resolvers", "ring", "traces", "userlist",
];

#[derive(Default)]
pub(crate) struct HaproxyCfgParser {
    config: ParsedHaproxyCfg,
    backends: BackendMapBuilder<MaybeKnown<Arc<ProxySection>>>,
    variables: EnvironmentVariables,
    section: CfgSection,
    /// How many `.if` blocks enclose the line.
    depth: usize,
    /// Those of the blocks that have begun inside the current section.
    blocks: Vec<CfgIfBlock>,
    /// The branch with the current section's header has ended, so the next line may belong to another section.
    is_section_in_doubt: bool,
    has_stray_line: bool,
    latest_defaults: ProxySectionSettings,
    named_defaults: BTreeMap<String, ProxySectionSettings>,
    proxies: HashSet<Arc<ProxySection>>,
}

/// A `.if` block, with the settings of the current section.
struct CfgIfBlock {
    before: ProxySectionSettings,
    /// What holds after each of the branches that have ended.
    after: Option<ProxySectionSettings>,
    has_else: bool,
}

impl CfgIfBlock {
    fn end_branch(&mut self, settings: &ProxySectionSettings) -> &ProxySectionSettings {
        self.after.insert(settings.either(self.after.as_ref().unwrap_or(settings)))
    }
}

impl ParsedHaproxyCfg {
    /// Parses the text of a single file, for an HAProxy without variables.
    pub fn parse(file: &str, text: &str) -> Self {
        let mut parser = HaproxyCfgParser::new(EnvironmentVariables::new());
        for (number, line) in (1..).zip(text.lines()) {
            parser.line(file, number, &CfgLine::split(line));
        }
        parser.finish()
    }
}

impl HaproxyCfgParser {
    pub(crate) fn new(variables: EnvironmentVariables) -> Self {
        let mut parser =
            Self { variables, latest_defaults: ProxySectionSettings::built_in(), ..Self::default() };
        parser.section.proxy.settings = ProxySectionSettings::built_in();
        parser
    }

    pub(crate) fn line(&mut self, file: &str, number: usize, line: &CfgLine<'_>) {
        if line.is_plain {
            self.apply(file, number, &line.written);
        } else {
            let words = line.expand(&self.variables);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            self.apply(file, number, &words);
        }
    }

    fn apply(&mut self, file: &str, number: usize, words: &[&str]) {
        match words {
            [] | [".diag" | ".notice" | ".warning" | ".alert", ..] => {}
            [".if", ..] => {
                self.depth += 1;
                self.blocks.push(CfgIfBlock {
                    before: self.section.proxy.settings.clone(),
                    after: None,
                    has_else: false,
                });
            }
            [word @ (".elif" | ".else"), ..] => self.next_branch(*word == ".else"),
            [".endif", ..] => self.end_block(),
            ["defaults", arguments @ ..] => self.begin(CfgSectionKind::Defaults, arguments),
            ["frontend", arguments @ ..] => self.begin(CfgSectionKind::Frontend, arguments),
            ["backend", arguments @ ..] => self.begin(CfgSectionKind::Backend, arguments),
            ["listen", arguments @ ..] => self.begin(CfgSectionKind::Listen, arguments),
            ["log-forward", ..] => self.begin(CfgSectionKind::LogForward, &[]),
            [word, arguments @ ..] if OTHER_SECTIONS.contains(word) => {
                self.begin(CfgSectionKind::Other, arguments)
            }
            _ if self.section.kind == CfgSectionKind::Other => self.other_line(words),
            _ => {
                // The line may belong to another proxy. `log-forward` has few keywords in common with a proxy.
                self.has_stray_line |=
                    self.is_section_in_doubt && self.section.kind != CfgSectionKind::LogForward;
                let is_conditional = self.depth > 0 || self.is_section_in_doubt;
                self.section.line(words, CfgLineLocation { file, number, is_conditional });
            }
        }
    }

    /// The file may have had a `defaults` section.
    pub(crate) fn skip_file(&mut self) {
        self.begin(CfgSectionKind::Other, &[]);
        self.latest_defaults = ProxySectionSettings::default();
    }

    pub(crate) fn finish(mut self) -> ParsedHaproxyCfg {
        self.end_section();
        self.config.backends = self.backends.finish(either);
        if self.has_stray_line {
            self.config.backends = self.config.backends.filter_map(|_, _| Some(None));
            for frontend in &mut self.config.frontends {
                Arc::make_mut(&mut frontend.proxy).settings = ProxySectionSettings::default();
            }
        }
        self.config
    }

    /// Notes the `addresses` on which HAProxy may listen for its operators or its peers.
    pub(crate) fn add_control_addresses(&mut self, addresses: &str) {
        for address in addresses.split(',') {
            match HaproxyAddress::parse(address) {
                HaproxyAddress::Tcp { ports, .. } => self.config.control_ports.push(ports),
                HaproxyAddress::Unknown => self.config.control_ports.push(None),
                HaproxyAddress::NotTcp => {}
            }
        }
    }

    /// Applies a line of one of the [`OTHER_SECTIONS`].
    fn other_line(&mut self, words: &[&str]) {
        match words {
            ["presetenv", name, _] if self.variables.contains_key(*name) => {}
            ["setenv" | "presetenv", name, value] => {
                let value = if self.depth > 0 { "$" } else { value };
                self.variables.insert((*name).to_owned(), value.to_owned());
            }
            ["max-spread-checks", time] => {
                self.config.max_spread =
                    words::millis(time).filter(|time| self.depth == 0 && !time.is_zero());
            }
            ["stats", "socket", address, ..] => {
                let path = address.trim_prefix("unix@");
                self.config.sockets.extend(path.starts_with('/').then(|| path.to_owned()));
                self.add_control_addresses(address);
            }
            // HAProxy listens on the address of the `peer` that has its own name, which the files need not tell.
            ["bind", addresses, ..] | ["peer", _, addresses, ..] => self.add_control_addresses(addresses),
            ["errorfile", ..] => {
                let page = HaproxyLocalResponse::of_503_line(words);
                self.config.shared_pages.extend(page.map(|page| (self.section.name.clone(), page)));
            }
            _ => {}
        }
    }

    fn next_branch(&mut self, is_else: bool) {
        let Some(block) = self.blocks.last_mut() else {
            self.is_section_in_doubt = true;
            return;
        };
        block.end_branch(&std::mem::replace(&mut self.section.proxy.settings, block.before.clone()));
        block.has_else = is_else;
    }

    fn end_block(&mut self) {
        self.depth = self.depth.saturating_sub(1);
        let Some(mut block) = self.blocks.pop() else {
            self.is_section_in_doubt = true;
            return;
        };
        let after = block.end_branch(&self.section.proxy.settings).clone();
        self.section.proxy.settings = if block.has_else { after } else { after.either(&block.before) };
    }

    fn begin(&mut self, kind: CfgSectionKind, arguments: &[&str]) {
        self.end_section();
        let settings = match arguments {
            [.., "from", parent] => self.named_defaults.get(*parent).cloned().unwrap_or_default(),
            _ if kind == CfgSectionKind::Defaults => ProxySectionSettings::built_in(),
            _ => self.latest_defaults.clone(),
        };
        self.is_section_in_doubt = false;
        self.section = CfgSection {
            kind,
            name: arguments.first().copied().unwrap_or_default().to_owned(),
            proxy: ProxySection { settings, ..ProxySection::default() },
            is_conditional: self.depth > 0,
            ..CfgSection::default()
        };
    }

    fn end_section(&mut self) {
        let CfgSection { kind, name, mut proxy, binds, is_conditional, .. } =
            std::mem::take(&mut self.section);
        // The section ends inside these blocks, so HAProxy may not have taken the branch that leads here.
        for block in self.blocks.drain(..) {
            proxy.settings =
                proxy.settings.either(&block.before).either(block.after.as_ref().unwrap_or(&block.before));
        }
        match kind {
            CfgSectionKind::Defaults => self.add_defaults(name, proxy.settings, is_conditional),
            CfgSectionKind::Frontend | CfgSectionKind::Backend | CfgSectionKind::Listen => {
                self.add_proxy(kind, name, proxy, binds)
            }
            CfgSectionKind::LogForward => {
                self.config.has_unknown_binds |= binds.has_unknown;
                self.config.log_binds.extend(binds.tcp);
            }
            CfgSectionKind::Other => {}
        }
    }

    fn add_proxy(&mut self, kind: CfgSectionKind, name: String, proxy: ProxySection, binds: SectionBinds) {
        let proxy = self.shared(proxy);
        if kind != CfgSectionKind::Frontend {
            self.backends.push(&name, Some(Arc::clone(&proxy)));
        }
        let is_enabled = proxy.settings.is_enabled;
        if kind == CfgSectionKind::Backend || is_enabled == Some(false) {
            return;
        }
        self.config.has_unknown_binds |= binds.has_unknown;
        let mut binds = binds.tcp;
        if !binds.is_empty() {
            binds.iter_mut().for_each(|bind| bind.is_conditional |= is_enabled.is_none());
            self.config.frontends.push(FrontendSection { name, binds, proxy });
        }
    }

    fn add_defaults(&mut self, name: String, settings: ProxySectionSettings, is_conditional: bool) {
        if is_conditional {
            self.latest_defaults = self.latest_defaults.either(&settings);
            let named = self.named_defaults.get(&name).unwrap_or(&settings).either(&settings);
            self.named_defaults.insert(name, named);
        } else {
            self.latest_defaults = settings.clone();
            self.named_defaults.insert(name, settings);
        }
    }

    fn shared(&mut self, proxy: ProxySection) -> Arc<ProxySection> {
        if let Some(equal) = self.proxies.get(&proxy) {
            return Arc::clone(equal);
        }
        let proxy = Arc::new(proxy);
        self.proxies.insert(Arc::clone(&proxy));
        proxy
    }
}
