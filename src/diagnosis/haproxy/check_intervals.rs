//! Reads from HAProxy's configuration how often each backend's servers are checked (HAProxy's manual, "Server and
//! default-server options").

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use vipd_model::CheckIntervals;

/// HAProxy's defaults for `inter` and `agent-inter`, and for `fall`.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(2);
const DEFAULT_FALL: u32 = 3;

/// How many `track` options in a row are followed.
const TRACKING_DEPTH: usize = 4;

/// The options of a server, or of the `default-server` lines above it. A value is `None` if it cannot be read, for example
/// because it is an unknown variable.
#[derive(Clone)]
struct Options {
    is_checked: bool,
    has_agent: bool,
    is_backup: bool,
    observes: bool,
    inter: Option<Duration>,
    fastinter: Option<Duration>,
    downinter: Option<Duration>,
    agent_inter: Option<Duration>,
    fall: Option<u32>,
    /// The server whose state this one follows, as `BACKEND/SERVER`, or as `SERVER` in the same backend.
    tracked: Option<String>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            is_checked: false,
            has_agent: false,
            is_backup: false,
            observes: false,
            inter: Some(DEFAULT_INTERVAL),
            fastinter: Some(Duration::ZERO),
            downinter: Some(Duration::ZERO),
            agent_inter: Some(DEFAULT_INTERVAL),
            fall: Some(DEFAULT_FALL),
            tracked: None,
        }
    }
}

impl Options {
    fn apply(&mut self, words: &[String]) {
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            match word {
                "check" | "no-check" => self.is_checked = word == "check",
                "agent-check" | "no-agent-check" => self.has_agent = word == "agent-check",
                "backup" | "no-backup" => self.is_backup = word == "backup",
                "observe" => self.observes = words.next() != Some("none"),
                "inter" => self.inter = words.next().and_then(time),
                "fastinter" => self.fastinter = words.next().and_then(time),
                "downinter" => self.downinter = words.next().and_then(time),
                "agent-inter" => self.agent_inter = words.next().and_then(time),
                "fall" => self.fall = words.next().and_then(|count| count.parse().ok()),
                "track" => self.tracked = words.next().map(str::to_owned),
                _ => {}
            }
        }
    }

    /// The interval of the check that shows the failure of a working server.
    fn failure_interval(&self) -> Option<Duration> {
        if self.is_checked { self.with_observation(self.inter?) } else { self.agent_interval() }
    }

    fn longest_interval(&self) -> Option<Duration> {
        if !self.is_checked {
            return self.agent_interval();
        }
        let longest = self.inter?.max(self.fastinter?).max(self.downinter?);
        Some(self.with_observation(longest)?.max(self.agent_interval()?))
    }

    fn agent_interval(&self) -> Option<Duration> {
        if self.has_agent { self.agent_inter } else { Some(Duration::ZERO) }
    }

    /// With `observe`, the member with the clients notices a failure at once, and a standby only after all its checks.
    fn with_observation(&self, interval: Duration) -> Option<Duration> {
        Some(interval.saturating_mul(if self.observes { self.fall? } else { 1 }))
    }
}

/// Parses a time as HAProxy does. Without a unit, it is in milliseconds.
fn time(text: &str) -> Option<Duration> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit = match text.strip_prefix(number)? {
        "us" => Duration::from_micros(1),
        "" | "ms" => Duration::from_millis(1),
        "s" => Duration::from_secs(1),
        "m" => Duration::from_mins(1),
        "h" => Duration::from_hours(1),
        "d" => Duration::from_hours(24),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

#[derive(Default)]
enum Section {
    Defaults(String),
    Backend(String),
    #[default]
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Active,
    Backup,
}

/// What the `server` lines of one backend and one role add up to. An interval is `None` if it is unknown.
struct Servers {
    failure: Option<Duration>,
    longest: Option<Duration>,
    /// The backend and the name of each server that they track.
    tracked: BTreeSet<(String, String)>,
}

impl Default for Servers {
    fn default() -> Self {
        Self { failure: Some(Duration::ZERO), longest: Some(Duration::ZERO), tracked: BTreeSet::new() }
    }
}

fn longer(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    Some(one?.max(other?))
}

#[derive(Default)]
pub(super) struct Checks {
    section: Section,
    /// The defaults for the next `server` line.
    options: Options,
    latest_defaults: Options,
    named_defaults: BTreeMap<String, Options>,
    backends: BTreeMap<String, BTreeMap<Role, Servers>>,
    /// The backend and the name of each backup server.
    backups: BTreeSet<(String, String)>,
}

impl Checks {
    /// `expand` replaces the variables in a word.
    pub(super) fn line(&mut self, words: &[&str], expand: impl Fn(&str) -> String) {
        let expanded = |words: &[&str]| words.iter().map(|word| expand(word)).collect::<Vec<_>>();
        match words {
            ["defaults", rest @ ..] => {
                self.options = self.inherited(rest).unwrap_or_default();
                self.section = Section::Defaults(rest.first().copied().unwrap_or_default().to_owned());
                self.note_defaults();
            }
            ["backend" | "listen", name, rest @ ..] => {
                self.options = self.inherited(rest).unwrap_or_else(|| self.latest_defaults.clone());
                self.section = Section::Backend(expand(name));
            }
            ["frontend" | "global" | "peers" | "ring" | "log-forward", ..] => self.section = Section::Other,
            ["default-server", options @ ..] => {
                self.options.apply(&expanded(options));
                self.note_defaults();
            }
            ["server", name, _, options @ ..] | ["server-template", name, _, _, options @ ..] => {
                self.note_server(expand(name), &expanded(options));
            }
            _ => {}
        }
    }

    fn inherited(&self, arguments: &[&str]) -> Option<Options> {
        let [.., "from", name] = arguments else { return None };
        self.named_defaults.get(*name).cloned()
    }

    fn note_defaults(&mut self) {
        if let Section::Defaults(name) = &self.section {
            self.latest_defaults = self.options.clone();
            self.named_defaults.insert(name.clone(), self.options.clone());
        }
    }

    fn note_server(&mut self, name: String, words: &[String]) {
        let Section::Backend(backend) = &self.section else { return };
        let mut options = self.options.clone();
        options.apply(words);
        let role = if options.is_backup { Role::Backup } else { Role::Active };
        let servers = self.backends.entry(backend.clone()).or_default().entry(role).or_default();
        servers.failure = longer(servers.failure, options.failure_interval());
        servers.longest = longer(servers.longest, options.longest_interval());
        if let Some(tracked) = &options.tracked {
            let (its_backend, its_name) = tracked.split_once('/').unwrap_or((backend, tracked));
            servers.tracked.insert((its_backend.to_owned(), its_name.to_owned()));
        }
        if options.is_backup {
            self.backups.insert((backend.clone(), name));
        }
    }

    /// Leaves out a backend without a `server` line, because its servers may be added at run time.
    pub(super) fn intervals(&self) -> CheckIntervals {
        CheckIntervals {
            failure: self.known(|backend| self.failure(backend, Role::Active, TRACKING_DEPTH)),
            failure_of_backups: self.known(|backend| self.failure(backend, Role::Backup, TRACKING_DEPTH)),
            longest: self.known(|backend| self.longest(backend, TRACKING_DEPTH)),
        }
    }

    fn known(&self, interval: impl Fn(&str) -> Option<Duration>) -> Arc<BTreeMap<String, Duration>> {
        Arc::new(self.backends.keys().filter_map(|name| Some((name.clone(), interval(name)?))).collect())
    }

    /// A backend without active servers uses the interval of its backups.
    fn failure(&self, backend: &str, role: Role, depth: usize) -> Option<Duration> {
        let (_, servers) = self.backends.get(backend)?.range(role..).next()?;
        let Some(depth) = depth.checked_sub(1) else { return servers.failure };
        let tracked: BTreeSet<(&str, Role)> =
            servers.tracked.iter().map(|server| (server.0.as_str(), self.role_of(server))).collect();
        let intervals = tracked.into_iter().map(|(backend, role)| self.failure(backend, role, depth));
        intervals.fold(servers.failure, longer)
    }

    fn role_of(&self, server: &(String, String)) -> Role {
        if self.backups.contains(server) { Role::Backup } else { Role::Active }
    }

    fn longest(&self, backend: &str, depth: usize) -> Option<Duration> {
        let all = self.backends.get(backend)?.values();
        let own = all.clone().map(|servers| servers.longest).reduce(longer)?;
        let Some(depth) = depth.checked_sub(1) else { return own };
        let tracked: BTreeSet<&String> =
            all.flat_map(|servers| &servers.tracked).map(|(backend, _)| backend).collect();
        tracked.into_iter().map(|backend| self.longest(backend, depth)).fold(own, longer)
    }
}
