//! Tells what a new HAProxy process has found out about its servers by its own checks.
//!
//! HAProxy shows a server as up until a check has failed. With a `server-state-file`, it also shows its predecessor's results.

use std::collections::{BTreeMap, BTreeSet};

use super::stat::{Proxy, Server};

/// Why a backend counts as up. The variants are ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Evidence {
    /// Each server that is up is waiting for its first check, or has failed its latest one.
    None,
    /// The result may come from a `server-state-file`.
    Restored,
    Checked,
}

/// Returns the servers that may still be waiting for their first check, each with its backend.
fn waiting<'a>(servers: &[Server<'a>]) -> BTreeSet<(&'a str, &'a str)> {
    let mut waiting = BTreeSet::new();
    // A server that tracks another one waits for that one's check, which may again be another server's.
    loop {
        let before = waiting.len();
        for server in servers {
            if server.is_unchecked || server.tracked.is_some_and(|other| waiting.contains(&other)) {
                waiting.insert((server.backend, server.name));
            }
        }
        if waiting.len() == before {
            return waiting;
        }
    }
}

/// Returns the backends that may still be waiting for the first check of a server. `servers` is `None` if they were not read.
pub(super) fn unchecked<'a>(proxies: &[Proxy<'a>], servers: Option<&[Server<'a>]>) -> BTreeSet<&'a str> {
    match servers {
        Some(servers) => waiting(servers).into_iter().map(|(backend, _)| backend).collect(),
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
    let waiting = waiting(servers);
    let mut best = BTreeMap::new();
    for server in servers.iter().filter(|server| server.is_up || server.is_unchecked) {
        let evidence = if server.is_falling || waiting.contains(&(server.backend, server.name)) {
            Evidence::None
        } else if server.unchanged_for > uptime.saturating_add(1) {
            // The state is older than the process. The extra second covers HAProxy's rounding.
            Evidence::Restored
        } else {
            Evidence::Checked
        };
        let known = best.entry(server.backend).or_insert(evidence);
        *known = evidence.max(*known);
    }
    best
}
