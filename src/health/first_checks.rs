//! Tells what a new HAProxy process has found out about its servers by its own checks.
//!
//! HAProxy shows a server as up until a check has failed. With a `server-state-file`, it also shows its predecessor's results.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::stat::{Origin, Proxy, Server};
use vipd_model::TRACKING_DEPTH;

/// Why a backend counts as up. The variants are ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Evidence {
    /// Each server that is up is waiting for its first check, or has failed its latest one.
    None,
    /// The result comes from a `server-state-file`, or may do so while the first check is still running.
    Restored,
    /// The result may come from a `server-state-file`, but only if the first check has not begun yet.
    RestoredAndIdle,
    Checked,
}

/// Pairs each server with the one whose check decides its state: itself, or the last one that it tracks.
fn with_checked<'s, 'a>(servers: &'s [Server<'a>]) -> impl Iterator<Item = (&'s Server<'a>, &'s Server<'a>)> {
    let names: BTreeSet<_> = servers.iter().filter_map(|server| server.tracked).collect();
    let all = servers.iter().map(|server| ((server.backend, server.name), server));
    let tracked: BTreeMap<_, _> = all.filter(|(name, _)| names.contains(name)).collect();
    servers.iter().map(move |server| {
        let chain = std::iter::successors(Some(server), |server| tracked.get(&server.tracked?).copied());
        (server, chain.take(1 + TRACKING_DEPTH).last().unwrap_or(server))
    })
}

/// Returns the backends that may still be waiting for the first check of a server. `servers` is `None` if they were not read.
pub(super) fn unchecked<'a>(proxies: &[Proxy<'a>], servers: Option<&[Server<'a>]>) -> BTreeSet<&'a str> {
    match servers {
        Some(servers) => with_checked(servers)
            .filter(|(_, checked)| checked.is_unchecked)
            .map(|(server, _)| server.backend)
            .collect(),
        None => proxies.iter().filter(|proxy| proxy.has_servers).map(|proxy| proxy.name).collect(),
    }
}

/// Returns the backends in which every server is waiting for its address from DNS.
pub(super) fn unresolved<'a>(servers: &[Server<'a>]) -> BTreeSet<&'a str> {
    let (without, with): (Vec<_>, Vec<_>) = servers.iter().partition(|server| server.is_unresolved);
    let resolved: BTreeSet<&str> = with.iter().map(|server| server.backend).collect();
    without.iter().map(|server| server.backend).filter(|backend| !resolved.contains(backend)).collect()
}

/// Returns the best evidence for each backend that has a server up or unchecked, in a process that has run for `uptime` seconds.
pub(super) fn evidence<'a>(
    proxies: &[Proxy<'a>],
    servers: Option<&[Server<'a>]>,
    uptime: u64,
) -> BTreeMap<&'a str, Evidence> {
    let Some(servers) = servers else {
        return unchecked(proxies, None).into_iter().map(|backend| (backend, Evidence::None)).collect();
    };
    let http: BTreeSet<_> = proxies.iter().filter(|proxy| proxy.is_http).map(|proxy| proxy.name).collect();
    let mut best = BTreeMap::new();
    for (server, checked) in with_checked(servers).filter(|(server, _)| server.is_up || server.is_unchecked) {
        // The extra second covers HAProxy's rounding.
        let is_older_than_process = checked.unchanged_for > uptime.saturating_add(1);
        let evidence = match checked.result {
            _ if server.is_falling || checked.is_unchecked => Evidence::None,
            Origin::ThisProcess => Evidence::Checked,
            _ if !is_older_than_process => Evidence::Checked,
            // Outside of HTTP, there is a check of a protocol that leaves no trace: `spop-check`.
            Origin::StateFile if http.contains(checked.backend) => Evidence::Restored,
            _ if checked.is_being_checked => Evidence::Restored,
            Origin::StateFile | Origin::Unknown => Evidence::RestoredAndIdle,
        };
        let known = best.entry(server.backend).or_insert(evidence);
        *known = evidence.max(*known);
    }
    best
}

/// Remembers when a new process was last seen without a running check, for each backend with a restored state.
#[derive(Default)]
pub(super) struct Restored {
    /// The process, and when vipd first saw it.
    process: Option<(u64, Instant)>,
    idle_at: BTreeMap<String, Option<Duration>>,
}

impl Restored {
    /// Returns [`vipd_model::Backends::restored`].
    pub(super) fn on_reading(
        &mut self,
        now: Instant,
        pid: u64,
        watched: &[(&str, Evidence)],
    ) -> BTreeMap<String, Option<Duration>> {
        if self.process.is_none_or(|(known, _)| known != pid) {
            *self = Self { process: Some((pid, now)), ..Self::default() };
        }
        let before = std::mem::take(&mut self.idle_at);
        for (name, evidence) in watched {
            let idle_at = match evidence {
                Evidence::Restored => before.get(*name).copied().flatten(),
                Evidence::RestoredAndIdle => self.process.map(|(_, first_seen)| now - first_seen),
                Evidence::None | Evidence::Checked => continue,
            };
            self.idle_at.insert((*name).to_owned(), idle_at);
        }
        self.idle_at.clone()
    }
}
