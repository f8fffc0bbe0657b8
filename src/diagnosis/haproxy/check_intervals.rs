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
    /// The backend of the server whose state this one follows, if that is another backend.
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
                "track" => self.tracked = words.next().and_then(tracked_backend),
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

fn tracked_backend(server: &str) -> Option<String> {
    Some(server.split_once('/')?.0.to_owned())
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

/// What some `server` lines of one backend add up to.
#[derive(Default)]
struct Servers {
    longest: Duration,
    tracked: BTreeSet<String>,
    is_unknown: bool,
}

/// One kind of interval, by backend.
#[derive(Default)]
struct Intervals(BTreeMap<String, Servers>);

impl Intervals {
    fn add(&mut self, backend: &str, interval: Option<Duration>, tracked: Option<&String>) {
        let servers = self.0.entry(backend.to_owned()).or_default();
        servers.longest = servers.longest.max(interval.unwrap_or_default());
        servers.is_unknown |= interval.is_none();
        servers.tracked.extend(tracked.filter(|tracked| *tracked != backend).cloned());
    }

    fn known(&self) -> Arc<BTreeMap<String, Duration>> {
        let known = self.0.keys().filter_map(|name| Some((name.clone(), self.of(name, TRACKING_DEPTH)?)));
        Arc::new(known.collect())
    }

    fn of(&self, backend: &str, depth: usize) -> Option<Duration> {
        let servers = self.0.get(backend).filter(|servers| !servers.is_unknown)?;
        let mut longest = servers.longest;
        if let Some(depth) = depth.checked_sub(1) {
            for tracked in &servers.tracked {
                longest = longest.max(self.of(tracked, depth)?);
            }
        }
        Some(longest)
    }
}

#[derive(Default)]
pub(super) struct Checks {
    section: Section,
    /// The defaults for the next `server` line.
    options: Options,
    latest_defaults: Options,
    named_defaults: BTreeMap<String, Options>,
    failure_of_active: Intervals,
    failure_of_backups: Intervals,
    longest: Intervals,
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
            ["server", _, _, options @ ..] | ["server-template", _, _, _, options @ ..] => {
                self.note_server(&expanded(options));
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

    fn note_server(&mut self, words: &[String]) {
        let Section::Backend(name) = &self.section else { return };
        let mut options = self.options.clone();
        options.apply(words);
        let failure =
            if options.is_backup { &mut self.failure_of_backups } else { &mut self.failure_of_active };
        failure.add(name, options.failure_interval(), options.tracked.as_ref());
        self.longest.add(name, options.longest_interval(), options.tracked.as_ref());
    }

    /// Leaves out a backend without a `server` line, because its servers may be added at run time.
    pub(super) fn intervals(self) -> CheckIntervals {
        // Backups count only in a backend without other servers.
        let mut failure = self.failure_of_backups;
        failure.0.extend(self.failure_of_active.0);
        CheckIntervals { failure: failure.known(), longest: self.longest.known() }
    }
}
