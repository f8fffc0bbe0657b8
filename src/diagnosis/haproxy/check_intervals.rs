//! Reads from HAProxy's configuration how often each backend's servers are checked (HAProxy's manual, "Server and
//! default-server options").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::CheckIntervals;

/// HAProxy's defaults for `inter` and `agent-inter`, and for `fall`.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(2);
const DEFAULT_FALL: u32 = 3;

/// How many `track` options in a row are followed.
const TRACKING_DEPTH: usize = 4;

/// The options of a server, or of the `default-server` lines above it.
#[derive(Clone, Default)]
struct Options {
    is_checked: bool,
    has_agent: bool,
    observes: bool,
    inter: Option<Duration>,
    fastinter: Option<Duration>,
    downinter: Option<Duration>,
    agent_inter: Option<Duration>,
    fall: Option<u32>,
    /// The backend of the server whose state this one follows, if that is another backend.
    tracked: Option<String>,
    /// A value cannot be read, for example because it is an unknown variable.
    is_unknown: bool,
}

impl Options {
    fn apply(&mut self, words: &[String]) {
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            match word {
                "check" | "no-check" => self.is_checked = word == "check",
                "agent-check" | "no-agent-check" => self.has_agent = word == "agent-check",
                "observe" => self.observes = words.next() != Some("none"),
                "inter" => self.inter = self.known(words.next().and_then(time)),
                "fastinter" => self.fastinter = self.known(words.next().and_then(time)),
                "downinter" => self.downinter = self.known(words.next().and_then(time)),
                "agent-inter" => self.agent_inter = self.known(words.next().and_then(time)),
                "fall" => self.fall = self.known(words.next().and_then(|count| count.parse().ok())),
                "track" => self.tracked = words.next().and_then(tracked_backend),
                _ => {}
            }
        }
    }

    fn known<T>(&mut self, value: Option<T>) -> Option<T> {
        self.is_unknown |= value.is_none();
        value
    }

    fn interval(&self) -> Duration {
        let mut longest = Duration::ZERO;
        if self.is_checked {
            // `downinter` counts, because a member may be the last to notice that a server has recovered.
            let others = [self.fastinter, self.downinter].into_iter().flatten();
            longest = others.fold(self.inter.unwrap_or(DEFAULT_INTERVAL), Duration::max);
        }
        if self.observes {
            // The member with the clients notices a failure at once, and a standby only after all its checks.
            longest = longest.saturating_mul(self.fall.unwrap_or(DEFAULT_FALL));
        }
        if self.has_agent {
            longest = longest.max(self.agent_inter.unwrap_or(DEFAULT_INTERVAL));
        }
        longest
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

/// What the `server` lines of one backend add up to.
#[derive(Default)]
struct Backend {
    longest: Duration,
    tracked: BTreeSet<String>,
    is_unknown: bool,
}

#[derive(Default)]
pub(super) struct Checks {
    section: Section,
    /// The defaults for the next `server` line.
    options: Options,
    latest_defaults: Options,
    named_defaults: BTreeMap<String, Options>,
    backends: BTreeMap<String, Backend>,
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
        let backend = self.backends.entry(name.clone()).or_default();
        backend.longest = backend.longest.max(options.interval());
        backend.is_unknown |= options.is_unknown;
        backend.tracked.extend(options.tracked.filter(|tracked| tracked != name));
    }

    /// Leaves out a backend without a `server` line, because its servers may be added at run time.
    pub(super) fn intervals(&self) -> CheckIntervals {
        let known = |name: &String| Some((name.clone(), self.interval_of(name, TRACKING_DEPTH)?));
        CheckIntervals::new(self.backends.keys().filter_map(known).collect())
    }

    fn interval_of(&self, name: &str, depth: usize) -> Option<Duration> {
        let backend = self.backends.get(name).filter(|backend| !backend.is_unknown)?;
        let mut longest = backend.longest;
        if let Some(depth) = depth.checked_sub(1) {
            for tracked in &backend.tracked {
                longest = longest.max(self.interval_of(tracked, depth)?);
            }
        }
        Some(longest)
    }
}
