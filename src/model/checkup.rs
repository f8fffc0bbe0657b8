//! The combined results of the health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::{BackendMap, Health, ServicePart, ServicePartFault, ServicePartState};

/// The longest time by which one member may lag behind another in noticing that a backend server is down or has
/// recovered. HAProxy checks a server every two seconds by default, and vipd reads the result once a second.
pub const SERVER_SPREAD: Duration = Duration::from_secs(3);

/// How many of HAProxy's `track` options in a row vipd follows, in the configuration and in the statistics. Real chains
/// have one or two, so the limit only bounds the work.
pub const TRACKING_DEPTH: usize = 16;

/// How often HAProxy checks the servers of each backend. A backend is missing if HAProxy's configuration does not tell.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackendCheckIntervals {
    /// The longest time by which one HAProxy may notice the failure of the backend later than another.
    pub failure: Arc<BackendMap<Duration>>,
    /// The same for an HAProxy on which the backend runs on backups alone.
    pub failure_of_backups: Arc<BackendMap<Duration>>,
    /// The time within which a new process begins to check each of the backend's working servers.
    pub first_check: Arc<BackendMap<Duration>>,
}

/// The assessment of the health checks, and what else is known about HAProxy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HealthSummary {
    pub health: Health,
    /// True if one of the built-in HAProxy checks is not passing. External checks do not affect this field.
    pub blames_haproxy: bool,
    /// True if HAProxy itself has stopped responding, so that its open connections hang. No other failure justifies
    /// closing them: a running HAProxy still serves them, and the kernel closes those of a dead one.
    pub is_frozen: bool,
    /// The extra time that other members may need to detect the same failure, if it affects them too. Zero for a dead
    /// or frozen HAProxy, because that failure is local to one host.
    pub spread: Duration,
    /// If HAProxy is too busy to accept new clients, describes the limit that it has reached. A busy HAProxy counts as
    /// healthy, because a move would only put the same load on another member.
    pub busy: Option<String>,
    /// Where HAProxy has no free slot for a new client. `busy` is already set shortly before that.
    pub no_slot: BTreeSet<ExhaustedConnectionLimit>,
    /// Why a check cannot look at HAProxy, if other checks decide `health`.
    pub blind_check: Option<String>,
    /// The member is unhealthy only because nothing listens on the runtime socket any more. Either HAProxy has died, or its
    /// socket has another path.
    pub has_only_lost_socket: bool,
    /// A rate limit or a backend's queue delays clients, and with them the health checks.
    pub is_throttled: bool,
    /// Describes a rate limit or a queue that delays clients, also a single server's queue. It only leads to a warning.
    pub delay: Option<String>,
    /// HAProxy has not shown its frontends and backends for some seconds, so `proxies_down` may be out of date.
    /// `blind_check` says so too.
    pub are_rows_unread: bool,
    /// HAProxy's statistics exceed vipd's limit. `blind_check` says so too.
    pub are_statistics_too_large: bool,
    /// A new process has answered the health check, and `proxies_down` still describes its predecessor.
    pub is_reading_outdated: bool,
    /// `None` if HAProxy's frontends and backends were not read.
    pub proxies_down: Option<DownProxiesSummary>,
    /// The id of HAProxy's newest process, if its runtime socket is checked. A reload changes it.
    pub process: Option<u32>,
    /// Set if two HAProxy processes are accepting clients at the same time. Holds their PIDs, the older process first.
    pub two_processes: Option<[u32; 2]>,
}

impl HealthSummary {
    /// Returns true if HAProxy is delaying clients because of load. The load delays health checks as well.
    pub fn is_loaded(&self) -> bool {
        self.busy.is_some() || self.is_throttled
    }

    /// Returns true if a check has failed for a reason that the other members cannot share.
    pub fn has_local_failure(&self) -> bool {
        self.health.is_unhealthy() && self.spread.is_zero()
    }
}

/// A limit on connections that is used up.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ExhaustedConnectionLimit {
    /// The limit applies to all frontends.
    Anywhere,
    Frontend(String),
}

/// The frontends that accept no connection, and the backends that have no server left or are unpublished.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct DownProxiesSummary {
    pub count: u32,
    /// True if all frontends are down or all backends are down. Backends configured without servers are ignored.
    pub is_total: bool,
    /// True if there are servers, and none of a published backend is up. `is_total` alone does not prove that: a backend whose
    /// servers have the weight 0 is down too, and `use-server` still reaches them.
    pub are_all_servers_down: bool,
    pub has_disabled_frontend: bool,
    /// Describes the first few proxies that are down or unpublished. Empty if there is none.
    pub why: String,
    pub backends: BackendStates,
    /// The counters of the backends that are required, or that do not work.
    pub counters: BTreeMap<String, BackendCounters>,
    /// The frontends that have had clients.
    pub traffic: BTreeMap<String, FrontendCounters>,
}

/// What has become of a frontend's clients since vipd began to read its counters. A reload does not reset the counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FrontendCounters {
    pub is_http: bool,
    /// The valid HTTP requests, or the TCP connections, that no rule has denied. A denial with a 5xx counts as a request.
    pub requests: u64,
    /// The HTTP responses with a status below 500, or the TCP connections that may have got data.
    pub answered: u64,
    /// The HTTP responses with a 5xx. The other requests without an answer may still get one.
    pub errors: u64,
    pub denied: u64,
}

impl FrontendCounters {
    pub fn is_none(self) -> bool {
        (self.requests, self.answered, self.denied) == (0, 0, 0)
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    #[must_use]
    pub fn since(self, before: Self) -> Self {
        self.combine(before, u64::saturating_sub)
    }

    fn combine(self, other: Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            is_http: self.is_http,
            requests: operation(self.requests, other.requests),
            answered: operation(self.answered, other.answered),
            errors: operation(self.errors, other.errors),
            denied: operation(self.denied, other.denied),
        }
    }
}

/// What has become of a backend's requests. A reload may reset the counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BackendCounters {
    /// HAProxy's `stot`
    pub requests: u64,
    /// HAProxy's `econ`: the requests that have reached no server.
    pub turned_away: u64,
    /// The requests that have got a 5xx, or the TCP connections that have reached no server.
    pub failed: u64,
    /// The requests that have ended with a server's response below 500, or the TCP connections that have ended otherwise.
    pub answered: u64,
    /// Requests wait in the queue of the backend, or of one of its servers.
    pub has_queue: bool,
    /// The clients that a `listen` section has passed to other backends. They are not among `requests`.
    pub handed_over: u64,
}

/// The maximum number of names in `health.required_backends`. Every report carries them.
pub const REQUIRED_BACKENDS_MAX: usize = 64;

/// The state of the backends that can move clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BackendStates {
    /// Whether any backend has a working server. `None` if no backend has servers at all, or if only the first checks of a new
    /// process can tell.
    pub has_server: Option<bool>,
    /// True if some backend has no state yet, so that [`DownProxiesSummary::count`] may be too low.
    pub are_some_unknown: bool,
    /// The names in `health.required_backends`, by their state. HAProxy has no backend or frontend of a `missing` name. A backend
    /// that waits for the first checks of its servers is in no set.
    pub up: BTreeSet<String>,
    pub down: BTreeSet<String>,
    pub missing: BTreeSet<String>,
    /// The first few backends, by name, that are not required and do not work.
    pub others_down: BTreeSet<String>,
    /// The required backends of a new process in which no server has passed a check yet. If none is required, this has one
    /// such backend for as long as no other has a server that has passed.
    pub unchecked: BTreeSet<String>,
    /// Like `unchecked`, for backends whose results may still be those of a `server-state-file`. The value is the age of the
    /// process when vipd last saw such a server without a running check. If the first check had begun by then, it had ended.
    pub restored: BTreeMap<String, Option<Duration>>,
    /// The backends in `down` that have a server of weight 0 up, which `use-server` can reach.
    pub weightless: BTreeSet<String>,
    /// These get no traffic (HAProxy 3.4).
    pub unpublished: BTreeSet<String>,
    /// Whether each required backend has servers, in whatever state. It is false only for one that is `up`.
    pub has_servers: BTreeMap<String, bool>,
    /// The required backends that have lost their active servers, and run on backups.
    pub on_backups: BTreeSet<String>,
}

impl BackendStates {
    pub fn parts(&self) -> impl Iterator<Item = (ServicePart, ServicePartState)> {
        let sets = [
            (&self.up, ServicePartState::Served),
            (&self.down, ServicePartState::Lacking(ServicePartFault::Down)),
            (&self.missing, ServicePartState::Lacking(ServicePartFault::Missing)),
            (&self.unpublished, ServicePartState::Lacking(ServicePartFault::Unpublished)),
        ];
        sets.into_iter().flat_map(|(names, state)| {
            names.iter().map(move |name| (ServicePart::Backend(name.clone()), state))
        })
    }
}

impl From<Health> for HealthSummary {
    fn from(health: Health) -> Self {
        let blames_haproxy = !matches!(health, Health::Healthy | Health::NotChecked);
        Self { health, blames_haproxy, ..Self::default() }
    }
}
