//! Derives how soon HAProxy's checks show the state of each backend.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::model::longer;
use crate::{BackendServerOptions, MaybeKnown, ParsedHaproxyCfg, ProxySection};
use vipd_model::{BackendCheckIntervals, BackendMap, TRACKING_DEPTH};

/// HAProxy ignores shorter intervals when it spreads the first checks (`SRV_CHK_INTER_THRES` in its source).
const SPREAD_MIN: Duration = Duration::from_secs(1);

/// The longest time among a backend's active servers, and among its backups. `None` if it has no such server.
type LongestServerCheckTimes = [Option<MaybeKnown<Duration>>; 2];

impl ParsedHaproxyCfg {
    /// Leaves out a backend without a `server` line, because its servers may be added at run time.
    pub fn check_intervals(&self) -> BackendCheckIntervals {
        let spread = self.spread();
        let failure = LongestIntervalFinder::new(self, BackendServerOptions::failure_interval);
        let first_check =
            LongestIntervalFinder::new(self, |server| server.first_check(spread, self.max_spread));
        BackendCheckIntervals {
            failure: failure.table(|[active, backups]| active.or(backups)),
            failure_of_backups: failure.table(|[_, backups]| backups),
            first_check: first_check.table(|roles| roles.into_iter().flatten().reduce(longer)),
        }
    }

    /// The longest interval of an agent check, or zero if there is none.
    pub fn agent_interval(&self) -> Duration {
        let servers =
            self.backends.iter().flat_map(|(_, backend)| backend).flat_map(|backend| &backend.servers);
        let with_agent = servers.filter(|server| server.has_agent != Some(false));
        with_agent.filter_map(|server| server.agent_inter).max().unwrap_or_default()
    }

    /// HAProxy spreads the first checks over the shortest interval of the whole file that is at least [`SPREAD_MIN`]. Which
    /// interval a server has depends on its state, so this is an upper bound.
    fn spread(&self) -> MaybeKnown<Duration> {
        let mut longest = Some(Duration::ZERO);
        let mut certain = None;
        for (_, backend) in self.backends.iter() {
            for server in &backend.as_ref()?.servers {
                let range = server.interval_range();
                longest = longer(longest, range.map(|(_, most)| most));
                if let Some((least, most)) = range
                    && least >= SPREAD_MIN
                {
                    certain = Some(most.min(certain.unwrap_or(most)));
                }
            }
        }
        certain.or(longest)
    }
}

impl BackendServerOptions {
    /// The interval of the check that shows the failure of a working server. With `observe`, the member with the clients
    /// notices a failure at once, and a standby only after all its checks.
    fn failure_interval(&self) -> MaybeKnown<Duration> {
        let times = if self.is_checked? && self.observes? { self.fall? } else { 1 };
        Some(self.main_interval()?.saturating_mul(times))
    }

    /// How soon a new process begins to check a working server. `spread-checks` may add half an interval.
    fn first_check(
        &self,
        spread: MaybeKnown<Duration>,
        max_spread: Option<Duration>,
    ) -> MaybeKnown<Duration> {
        let own = self.main_interval()?;
        let base = if own.is_zero() || own >= SPREAD_MIN { own } else { own.max(spread?) };
        Some(base.saturating_add(own / 2).min(max_spread.unwrap_or(Duration::MAX)))
    }

    fn main_interval(&self) -> MaybeKnown<Duration> {
        if self.is_checked? {
            self.inter
        } else if self.has_agent? {
            self.agent_inter
        } else {
            Some(Duration::ZERO)
        }
    }

    /// The shortest and the longest interval, whatever the server's state.
    fn interval_range(&self) -> MaybeKnown<(Duration, Duration)> {
        let all = [Some(self.main_interval()?), self.fastinter?, self.downinter?].into_iter().flatten();
        let most = all.clone().chain(self.has_agent?.then_some(self.agent_inter?)).max()?;
        Some((all.min()?, most))
    }
}

/// Finds the longest time among each backend's servers, and among the servers that they track.
struct LongestIntervalFinder<'a, F> {
    config: &'a ParsedHaproxyCfg,
    time_of: F,
    /// The results for the backends of which a server is tracked.
    tracked: BTreeMap<&'a str, LongestServerCheckTimes>,
}

impl<'a, F: Fn(&BackendServerOptions) -> MaybeKnown<Duration>> LongestIntervalFinder<'a, F> {
    fn new(config: &'a ParsedHaproxyCfg, time_of: F) -> Self {
        let mut longest = Self { config, time_of, tracked: BTreeMap::new() };
        let mut tracked: Vec<(&str, &ProxySection)> = Vec::new();
        for (name, backend) in config.backends.iter() {
            let servers = backend.iter().flat_map(|backend| &backend.servers);
            let names = servers.filter_map(|server| server.tracked(name)?);
            tracked.extend(names.filter_map(|(name, _)| Some((name, config.backend(name)?))));
        }
        tracked.sort_by_key(|(name, _)| *name);
        tracked.dedup_by_key(|(name, _)| *name);
        // Each round follows one more `track`, so that a cycle costs no more than a chain.
        longest.tracked.extend(tracked.iter().map(|(name, _)| (*name, [Some(Some(Duration::ZERO)); 2])));
        for _ in 0..TRACKING_DEPTH {
            longest.tracked =
                tracked.iter().map(|(name, backend)| (*name, longest.by_role(name, backend))).collect();
        }
        longest
    }

    fn by_role(&self, name: &str, backend: &ProxySection) -> LongestServerCheckTimes {
        let [mut active, mut backups]: LongestServerCheckTimes = [None, None];
        for server in &backend.servers {
            let Some(is_backup) = server.is_backup else { return [Some(None); 2] };
            let time = longer((self.time_of)(server), self.of_tracked(name, server));
            let role = if is_backup { &mut backups } else { &mut active };
            *role = Some(longer(time, role.unwrap_or(time)));
        }
        [active, backups]
    }

    fn of_tracked(&self, backend: &str, server: &BackendServerOptions) -> MaybeKnown<Duration> {
        let Some((backend, name)) = server.tracked(backend)? else { return Some(Duration::ZERO) };
        let [active, backups] = *self.tracked.get(backend)?;
        if self.config.backend(backend)?.backup_names.contains(name) {
            backups?
        } else {
            active.or(backups)?
        }
    }

    fn table(
        &self,
        pick: impl Fn(LongestServerCheckTimes) -> Option<MaybeKnown<Duration>>,
    ) -> Arc<BackendMap<Duration>> {
        Arc::new(
            self.config.backends.filter_map(|name, backend| pick(self.by_role(name, backend.as_ref()?))?),
        )
    }
}
