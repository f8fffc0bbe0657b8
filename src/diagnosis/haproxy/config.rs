//! Extracts the client-facing `bind` lines, the runtime sockets and the check intervals from HAProxy's configuration.
//!
//! This is not a full parser. It does not resolve host names or evaluate conditions, because the kernel's socket list
//! already shows what HAProxy ended up binding.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use super::check_intervals::Checks;
use super::launch::{self, Launch, Variables};
use super::purpose::Purposes;
use super::settings::Settings;
use crate::host::Root;
use vipd_config::file::Version;
use vipd_model::CheckIntervals;

/// The prefixes that may precede the `@` in a TCP address (HAProxy's manual, "Address formats").
const TCP_PREFIXES: [&str; 9] = ["", "ipv4", "ipv6", "tcp", "tcp4", "tcp6", "mptcp", "mptcp4", "mptcp6"];

/// The maximum length of a word after its variables are expanded. A limit is needed because each `setenv` can multiply
/// the length of a value.
const EXPANDED_MAX_BYTES: usize = 4096;

/// The maximum number of HAProxy's configuration files, and their total size. Generators write some megabytes.
pub(super) const FILES_MAX: usize = 10_000;
pub(super) const BYTES_MAX: u64 = 64 << 20;

/// How many HAProxys on one host keep their parsed configuration.
const RECENT_MAX: usize = 4;

/// The maximum number of HAProxy processes whose files are read. Each reload may leave one.
const HAPROXYS_MAX: usize = 16;

/// A TCP address in a `bind` line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Bind {
    /// `FILE:LINE`
    pub place: String,
    pub address: String,
    /// The name of the line's section.
    pub frontend: String,
    /// `None` if the address is a host name, or a variable whose value is unknown.
    pub ip: Option<IpAddr>,
    /// `None` if the ports come from a variable whose value is unknown.
    pub ports: Option<RangeInclusive<u16>>,
    pub transparent: bool,
    /// True if a `.if` condition determines whether HAProxy uses the line.
    pub is_conditional: bool,
    /// The number of the line's section in [`Purposes`].
    section: usize,
}

impl Bind {
    pub(super) fn has_port(&self, port: u16) -> bool {
        self.ports.as_ref().is_some_and(|ports| ports.contains(&port))
    }
}

/// What HAProxy's configuration says.
pub(super) struct Parsed {
    /// The TCP addresses of all frontends that are not disabled.
    pub binds: Vec<Bind>,
    /// Those of `binds` whose frontends do more than show statistics or health.
    pub service_binds: Vec<Bind>,
    pub check_intervals: CheckIntervals,
    pub settings: Settings,
    /// The paths of the runtime sockets.
    sockets: Vec<String>,
    /// The files that were not read.
    pub unread: Vec<String>,
    /// No file was read, because they exceed a limit.
    pub is_too_large: bool,
}

/// A result, with all that it depends on.
type Recent = (Launch, Vec<Option<Version>>, Arc<Parsed>);

/// The latest results, the newest last.
static RECENT: Mutex<VecDeque<Recent>> = Mutex::new(VecDeque::new());

/// Reads the configuration of the running HAProxy.
pub(super) fn read(root: &Root) -> Arc<Parsed> {
    read_files(root, launch::find(root))
}

/// The paths of the runtime sockets.
pub fn sockets(root: &Root) -> Vec<String> {
    read(root).sockets.clone()
}

/// The binds of the HAProxy that has the runtime socket `socket`, because a host may run several. Returns `None` unless the
/// ports of all its binds are known.
pub(super) fn all_binds_beside(root: &Root, socket: Option<&Path>) -> Option<Vec<Bind>> {
    let has_socket = |parsed: &Arc<Parsed>| parsed.sockets.iter().any(|path| Some(Path::new(path)) == socket);
    let mut running = launch::find_all(root).take(HAPROXYS_MAX).map(|launch| read_files(root, launch));
    let Parsed { binds, unread, .. } = &*running.find(has_socket).unwrap_or_else(|| read(root));
    let is_complete = unread.is_empty() && binds.iter().all(|bind| bind.ports.is_some());
    (is_complete && !binds.is_empty()).then(|| binds.clone())
}

/// Parses the files, unless they are unchanged. Callers wait for each other, so that a large file is parsed only once.
fn read_files(root: &Root, launch: Launch) -> Arc<Parsed> {
    let versions: Vec<_> = launch.files.iter().take(FILES_MAX).map(|file| root.version(file)).collect();
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some((.., parsed)) = recent.iter().find(|(known, of, _)| *known == launch && *of == versions) {
        return Arc::clone(parsed);
    }
    let bytes: u64 = versions.iter().flatten().map(|version| version.bytes).sum();
    let parsed = Arc::new(parse(root, &launch, bytes > BYTES_MAX || launch.files.len() > FILES_MAX));
    recent.retain(|(known, ..)| known.files != launch.files);
    // A file that exists but was not read may be readable the next time.
    let missing = versions.iter().filter(|version| version.is_none()).count();
    let is_final = parsed.is_too_large || parsed.unread.len() == missing;
    if is_final && versions.iter().flatten().all(|version| version.is_settled()) {
        if recent.len() == RECENT_MAX {
            recent.pop_front();
        }
        recent.push_back((launch, versions, Arc::clone(&parsed)));
    }
    parsed
}

/// A part of the files would lead to wrong conclusions, so none is read if they are too large.
fn parse(root: &Root, launch: &Launch, is_too_large: bool) -> Parsed {
    let mut parser = Parser { variables: launch.variables.clone(), ..Parser::default() };
    let mut unread = Vec::new();
    for file in &launch.files {
        let text = if is_too_large { None } else { root.read_at_most(file, BYTES_MAX) };
        let Some(text) = text else {
            unread.push(Root::shown(file));
            continue;
        };
        for (number, line) in (1..).zip(text.lines()) {
            let words = words(line);
            let words: Vec<&str> = words.iter().map(String::as_str).collect();
            parser.line(&words, || format!("{}:{number}", Root::shown(file)));
        }
    }
    parser.end_section();
    let Parser { finished: binds, purposes, checks, settings, sockets, .. } = parser;
    let service_binds =
        binds.iter().filter(|bind| !purposes.only_shows_status(bind.section)).cloned().collect();
    Parsed {
        binds,
        service_binds,
        check_intervals: checks.intervals(),
        settings,
        sockets,
        unread,
        is_too_large,
    }
}

#[derive(Default)]
struct Parser {
    variables: Variables,
    /// How many `.if` blocks enclose the line.
    depth: usize,
    section: Section,
    /// The name of the latest `frontend` or `listen` section.
    frontend: String,
    /// Whether the current section is enabled. This is final only at the end of the section, because `disabled` may
    /// come after the `bind` lines.
    state: State,
    /// The `bind` lines of the current section.
    pending: Vec<Bind>,
    /// The state of the most recent `defaults` section. `named_defaults` has the state of every such section, by name.
    latest_defaults: State,
    named_defaults: BTreeMap<String, State>,
    finished: Vec<Bind>,
    sockets: Vec<String>,
    purposes: Purposes,
    checks: Checks,
    settings: Settings,
}

#[derive(Default)]
enum Section {
    #[default]
    Frontend,
    Defaults(String),
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Enabled,
    Disabled,
    /// `enabled` or `disabled` appears inside a `.if` block.
    Conditional,
}

impl Parser {
    fn line(&mut self, words: &[&str], place: impl Fn() -> String) {
        self.purposes.line(words);
        self.settings.line(words);
        self.checks.line(words, |word| expand(word, &self.variables));
        match words {
            [".if", ..] => self.depth += 1,
            [".endif", ..] => self.depth = self.depth.saturating_sub(1),
            ["frontend" | "listen", rest @ ..] => {
                self.end_section();
                self.frontend = expand(rest.first().copied().unwrap_or_default(), &self.variables);
                self.begin(Section::Frontend, self.inherited(rest).unwrap_or(self.latest_defaults));
            }
            ["defaults", rest @ ..] => {
                self.end_section();
                let name = rest.first().copied().unwrap_or_default().to_owned();
                self.begin(Section::Defaults(name), self.inherited(rest).unwrap_or_default());
            }
            // Track these sections so that their lines are not attributed to the preceding frontend. A backend can have
            // its own `disabled`, and the `bind` lines of `peers` and `log-forward` are not for clients.
            ["backend" | "peers" | "log-forward", ..] => {
                self.end_section();
                self.begin(Section::Other, State::Enabled);
            }
            ["enabled" | "disabled"] if self.depth > 0 => self.state = State::Conditional,
            ["enabled"] => self.state = State::Enabled,
            ["disabled"] => self.state = State::Disabled,
            ["presetenv", name, _] if self.variables.contains_key(*name) => {}
            ["setenv" | "presetenv", name, value] => {
                // Inside a `.if` block, we cannot tell whether HAProxy sets the variable. Treat its value as unknown,
                // so that references to it stay unexpanded.
                let value =
                    if self.depth > 0 { format!("${{{name}}}") } else { expand(value, &self.variables) };
                self.variables.insert((*name).to_owned(), value);
            }
            ["stats", "socket", address, ..] => {
                let address = expand(address, &self.variables);
                let path = address.strip_prefix("unix@").unwrap_or(&address);
                self.sockets.extend(path.starts_with('/').then(|| path.to_owned()));
            }
            // Skip lines with the `namespace` option, because a socket in another network namespace never receives the
            // VIP's packets.
            ["bind", addresses, options @ ..] if !options.contains(&"namespace") => {
                for address in expand(addresses, &self.variables).split(',') {
                    let Some((ip, ports)) = tcp_address(address) else { continue };
                    self.pending.push(Bind {
                        place: place(),
                        address: address.to_owned(),
                        frontend: self.frontend.clone(),
                        ip,
                        ports,
                        transparent: options.contains(&"transparent"),
                        is_conditional: self.depth > 0,
                        section: self.purposes.current(),
                    });
                }
            }
            _ => {}
        }
    }

    /// If the section header ends in `from NAME`, returns the state of the `defaults` section with that name.
    fn inherited(&self, arguments: &[&str]) -> Option<State> {
        let [.., "from", name] = arguments else { return None };
        self.named_defaults.get(*name).copied()
    }

    fn begin(&mut self, section: Section, state: State) {
        (self.section, self.state) = (section, state);
    }

    fn end_section(&mut self) {
        let pending = std::mem::take(&mut self.pending);
        match &self.section {
            Section::Frontend if self.state != State::Disabled => {
                for mut bind in pending {
                    bind.is_conditional |= self.state == State::Conditional;
                    self.finished.push(bind);
                }
            }
            Section::Defaults(name) => {
                self.latest_defaults = self.state;
                self.named_defaults.insert(name.clone(), self.state);
            }
            Section::Frontend | Section::Other => {}
        }
    }
}

/// Splits a line into words, without quotes and without the comment (HAProxy's manual, "Quoting and escaping").
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = line.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('#', None) => break,
            (' ' | '\t', None) => words.extend(word.take()),
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, Some(open)) if c == open => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(chars.next()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Replaces `$NAME`, `${NAME}` and `${NAME-default}`. A variable whose value is not known stays as it is written.
fn expand(text: &str, variables: &Variables) -> String {
    let mut parts = text.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (reference, rest) =
            part.strip_prefix('{').and_then(|braced| braced.split_once('}')).unwrap_or_else(|| {
                part.split_at(
                    part.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(part.len()),
                )
            });
        let (name, default) =
            reference.split_once('-').map_or((reference, None), |(name, or)| (name, Some(or)));
        match variables.get(name.trim_end_matches("[*]")).map(String::as_str).or(default) {
            Some(value) if expanded.len() + value.len() <= EXPANDED_MAX_BYTES => {
                expanded.extend([value, rest])
            }
            Some(_) | None => expanded.extend(["$", part]),
        }
    }
    expanded
}

/// Parses a `bind` address into its IP address and ports, either of which may be unknown. Returns `None` for Unix
/// sockets, inherited file descriptors and QUIC.
fn tcp_address(address: &str) -> Option<(Option<IpAddr>, Option<RangeInclusive<u16>>)> {
    let (prefix, plain) = address.split_once('@').unwrap_or(("", address));
    if plain.starts_with('/') || !TCP_PREFIXES.contains(&prefix.trim_start_matches("stream+")) {
        return None;
    }
    let Some((host, ports)) = plain.rsplit_once(':') else {
        return plain.contains('$').then_some((None, None));
    };
    let ip = match host.trim_start_matches('[').trim_end_matches(']') {
        "" | "*" if prefix.ends_with('6') => Some(Ipv6Addr::UNSPECIFIED.into()),
        "" | "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
        "localhost" => Some(Ipv4Addr::LOCALHOST.into()),
        host => host.parse().ok().map(|ip: IpAddr| ip.to_canonical()),
    };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
    Some((ip, first.parse().ok().zip(last.parse().ok()).map(|(first, last)| first..=last)))
}
