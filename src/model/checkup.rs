//! All that the health checks have found.

use std::time::Duration;

use super::Health;

/// How far apart the members may notice that a server is down, or up again. HAProxy checks a server every two seconds by
/// default, and vipd reads the result once a second.
pub const SERVER_SPREAD: Duration = Duration::from_secs(3);

/// The verdict of the health checks, and what else is known about HAProxy.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Checkup {
    pub health: Health,
    /// A check of HAProxy itself does not pass. External checks do not count.
    pub blames_haproxy: bool,
    /// How much later the other members may find the same failure, if its cause is shared. Zero for a dead or frozen
    /// HAProxy, which is a problem of one host.
    pub spread: Duration,
    /// The HAProxy limit that keeps new clients waiting. A busy HAProxy counts as healthy, because a move would only
    /// put the same load on another member.
    pub busy: Option<String>,
    /// A rate limit or a backend's queue delays clients. Some set-ups do that all day, so it is no problem by itself.
    pub is_throttled: bool,
    /// `None` if HAProxy's frontends and backends were not read.
    pub proxies_down: Option<ProxiesDown>,
    /// The ids of two HAProxy processes that both accept clients, the older one first.
    pub two_processes: Option<[u32; 2]>,
}

impl Checkup {
    /// Whether HAProxy makes clients wait. Health checks then have to wait too.
    pub fn is_loaded(&self) -> bool {
        self.busy.is_some() || self.is_throttled
    }

    /// Whether HAProxy can no longer serve its open connections. A check that merely gives a negative result does not
    /// imply that.
    pub fn is_haproxy_lost(&self) -> bool {
        self.health.is_unhealthy() && self.spread.is_zero()
    }
}

/// The frontends that accept no connection, and the backends that have no server left.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ProxiesDown {
    pub count: u32,
    /// Whether every frontend is down, or every backend that has servers.
    pub is_total: bool,
    /// Names the first of them. Empty if there is none.
    pub why: String,
}

impl From<Health> for Checkup {
    fn from(health: Health) -> Self {
        let blames_haproxy = !matches!(health, Health::Healthy | Health::NotChecked);
        Self { health, blames_haproxy, ..Self::default() }
    }
}
