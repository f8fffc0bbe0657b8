//! Reads the options of `server` and `default-server` (HAProxy's manual, "Server and default-server options").

use std::time::Duration;

use crate::model::{MaybeKnown, either, longer};
use crate::words::{is_list, known, millis};

/// A server's options. In the default value, everything is unknown.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct BackendServerOptions {
    pub is_checked: MaybeKnown<bool>,
    pub has_agent: MaybeKnown<bool>,
    pub is_backup: MaybeKnown<bool>,
    pub observes: MaybeKnown<bool>,
    pub shuts_sessions_down: MaybeKnown<bool>,
    /// A `healthcheck` section describes its check (HAProxy 3.4).
    pub has_own_check: MaybeKnown<bool>,
    /// If the branches of a `.if` differ, this and `agent_inter` are the longest, because vipd only waits for them.
    pub inter: MaybeKnown<Duration>,
    /// These two are `None` unless they differ from `inter`.
    pub fastinter: MaybeKnown<Option<Duration>>,
    pub downinter: MaybeKnown<Option<Duration>>,
    pub agent_inter: MaybeKnown<Duration>,
    pub fall: MaybeKnown<u32>,
    /// `tcp-ut`: how long the kernel keeps a connection whose data the server does not acknowledge.
    pub user_timeout: MaybeKnown<Option<Duration>>,
    /// The server whose state this one follows, as `BACKEND/SERVER`, or as `SERVER` in the same backend.
    pub(crate) track: MaybeKnown<Option<String>>,
}

impl BackendServerOptions {
    pub(crate) fn built_in() -> Self {
        Self {
            is_checked: Some(false),
            has_agent: Some(false),
            is_backup: Some(false),
            observes: Some(false),
            shuts_sessions_down: Some(false),
            has_own_check: Some(false),
            inter: Some(Duration::from_secs(2)),
            fastinter: Some(None),
            downinter: Some(None),
            agent_inter: Some(Duration::from_secs(2)),
            fall: Some(3),
            user_timeout: Some(None),
            track: Some(None),
        }
    }

    pub(crate) fn either(&self, other: &Self) -> Self {
        Self {
            is_checked: either(&self.is_checked, &other.is_checked),
            has_agent: either(&self.has_agent, &other.has_agent),
            is_backup: either(&self.is_backup, &other.is_backup),
            observes: either(&self.observes, &other.observes),
            shuts_sessions_down: either(&self.shuts_sessions_down, &other.shuts_sessions_down),
            has_own_check: either(&self.has_own_check, &other.has_own_check),
            inter: longer(self.inter, other.inter),
            fastinter: either(&self.fastinter, &other.fastinter),
            downinter: either(&self.downinter, &other.downinter),
            agent_inter: longer(self.agent_inter, other.agent_inter),
            fall: either(&self.fall, &other.fall),
            user_timeout: either(&self.user_timeout, &other.user_timeout),
            track: either(&self.track, &other.track),
        }
    }

    pub(crate) fn apply(&mut self, options: &[&str]) {
        // `from` (HAProxy 3.5) replaces all options with those of another server, which vipd does not look up.
        if options.first() == Some(&"from") {
            *self = Self::default();
        }
        let mut words = options.iter().copied();
        // The word after an option that is not listed here may be its value.
        let mut may_be_value = false;
        while let Some(word) = words.next() {
            let is_value = std::mem::take(&mut may_be_value);
            match word {
                "check" | "no-check" => self.is_checked = Some(word == "check"),
                "agent-check" | "no-agent-check" => self.has_agent = Some(word == "agent-check"),
                "backup" | "no-backup" => self.is_backup = Some(word == "backup"),
                "observe" => self.observes = words.next().and_then(known).map(|layer| layer != "none"),
                "on-marked-down" => self.shuts_sessions_down = words.next().map(|_| true),
                "healthcheck" => self.has_own_check = words.next().map(|_| true),
                "inter" => self.inter = words.next().and_then(millis),
                "fastinter" => self.fastinter = words.next().and_then(millis).map(Some),
                "downinter" => self.downinter = words.next().and_then(millis).map(Some),
                "agent-inter" => self.agent_inter = words.next().and_then(millis),
                "fall" => self.fall = words.next().and_then(|count| count.parse().ok()),
                "tcp-ut" => self.user_timeout = words.next().and_then(millis).map(Some),
                "track" => self.track = words.next().and_then(known).map(|name| Some(name.to_owned())),
                _ if is_list(word) || (known(word).is_none() && !is_value) => *self = Self::default(),
                _ => may_be_value = true,
            }
        }
    }

    /// Returns the backend and the name of the server that this one tracks. `backend` is this server's own.
    pub fn tracked<'a>(&'a self, backend: &'a str) -> MaybeKnown<Option<(&'a str, &'a str)>> {
        let name = self.track.as_ref()?.as_deref();
        Some(name.map(|name| name.split_once('/').unwrap_or((backend, name))))
    }
}
