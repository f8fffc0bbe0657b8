//! Tells what a new HAProxy process has found out about its servers by its own checks.
//!
//! HAProxy shows a server as up until a check has failed. With a `server-state-file`, it also shows its predecessor's results.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use tokio::time::Instant;

use super::servers::ServerStatsTable;
use super::stat::{CheckResultOrigin, ServerStats, ShowInfoResponse, StatsOverview};
use vipd_model::TRACKING_DEPTH;

/// How long a new HAProxy process may take to check its servers for the first time.
pub(super) const FIRST_CHECKS: Duration = Duration::from_mins(2);

pub(super) fn is_new(info: &ShowInfoResponse<'_>) -> bool {
    info.uptime() < FIRST_CHECKS.as_secs()
}

/// Why a backend counts as up. The variants are ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum BackendUpEvidence {
    /// Each server that is up is waiting for its first check, or has failed its latest one.
    None,
    /// The result comes from a `server-state-file`, or may do so while the first check is still running.
    Restored,
    /// The result may come from a `server-state-file`, but only if the first check has not begun yet.
    RestoredAndIdle,
    Checked,
}

/// The backends of which a new process knows too little.
#[derive(Default)]
pub(super) struct UncheckedBackends {
    /// A server may still be waiting for its first check.
    pub unchecked: BTreeSet<String>,
    /// Every server is waiting for its address from DNS.
    pub unresolved: BTreeSet<String>,
    /// The best evidence for each backend that has a server up or unchecked.
    pub evidence: BTreeMap<String, BackendUpEvidence>,
}

impl UncheckedBackends {
    /// `servers` is `None` if they are not known.
    pub(super) fn of(overview: &StatsOverview, servers: Option<&ServerStatsTable>) -> Self {
        let mut pending = Self::default();
        if !is_new(&overview.info()) {
            return pending;
        }
        for backend in overview.backends() {
            let summary = servers.and_then(|servers| servers.of(&backend.name));
            let mut progress = summary.unwrap_or_default().first_checks;
            if servers.map_or(backend.has_servers, |servers| servers.has_come_up(backend)) {
                // No row shows why the backend is up. If it had no server with an address before, its servers are new.
                let is_unchecked = summary.is_none_or(|summary| summary.count == 0);
                progress
                    .add(ServerFirstCheckProgress { is_unchecked, evidence: Some(BackendUpEvidence::None) });
            }
            if progress.is_unchecked {
                pending.unchecked.insert(backend.name.clone());
            }
            if summary.is_some_and(|summary| summary.count == 0) {
                pending.unresolved.insert(backend.name.clone());
            }
            pending.evidence.extend(progress.evidence.map(|evidence| (backend.name.clone(), evidence)));
        }
        pending
    }
}

/// How far the first checks of some servers have come.
#[derive(Clone, Copy, Default)]
pub(super) struct ServerFirstCheckProgress {
    /// One of them is waiting for its first check.
    is_unchecked: bool,
    /// The best evidence among those that are up or unchecked.
    evidence: Option<BackendUpEvidence>,
}

impl ServerFirstCheckProgress {
    pub(super) fn add(&mut self, other: Self) {
        self.is_unchecked |= other.is_unchecked;
        self.evidence = self.evidence.max(other.evidence);
    }
}

/// Judges the checks in one table of servers, row by row.
///
/// A server can take its state from the check of any other (`track`), whose row may be earlier or later. So 16 bytes of each row are
/// kept until the table ends.
pub(super) struct FirstCheckEvaluator {
    uptime: u64,
    http_backends: BTreeSet<String>,
    hasher: RandomState,
    all: Vec<(ServerNameHash, ServerCheckStatus)>,
    trackers: Vec<TrackingServer>,
}

/// A hash of the names of a backend and of its server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ServerNameHash(u64);

/// What a server's row says about its own check.
#[derive(Clone, Copy)]
struct ServerCheckStatus {
    is_unchecked: bool,
    evidence: BackendUpEvidence,
}

/// What a server's row says about its state, whichever check decides that.
#[derive(Clone, Copy)]
struct ServerUpState {
    may_be_up: bool,
    is_falling: bool,
}

struct TrackingServer {
    /// The caller's number for the server's backend.
    backend: usize,
    id: ServerNameHash,
    tracked: ServerNameHash,
    state: ServerUpState,
    own_check: ServerCheckStatus,
}

impl ServerUpState {
    fn progress(self, check: ServerCheckStatus) -> ServerFirstCheckProgress {
        let evidence = if self.is_falling { BackendUpEvidence::None } else { check.evidence };
        ServerFirstCheckProgress {
            is_unchecked: check.is_unchecked,
            evidence: self.may_be_up.then_some(evidence),
        }
    }
}

impl FirstCheckEvaluator {
    /// Returns `None` if the process has had the time for its first checks.
    pub(super) fn of_new_process(overview: &StatsOverview) -> Option<Self> {
        let http = overview.proxies.iter().filter(|proxy| proxy.is_http);
        is_new(&overview.info()).then(|| Self {
            uptime: overview.info().uptime(),
            http_backends: http.map(|proxy| proxy.name.clone()).collect(),
            hasher: RandomState::new(),
            all: Vec::new(),
            trackers: Vec::new(),
        })
    }

    /// Returns the progress of `server`. That of a server that tracks another comes from [`Self::into_trackers`] instead.
    pub(super) fn note(&mut self, backend: usize, server: &ServerStats<'_>) -> ServerFirstCheckProgress {
        let id = self.id((server.backend, server.name));
        let own_check =
            ServerCheckStatus { is_unchecked: server.is_unchecked, evidence: self.evidence(server) };
        let state =
            ServerUpState { may_be_up: server.is_up || server.is_unchecked, is_falling: server.is_falling };
        self.all.push((id, own_check));
        let Some(tracked) = server.tracked else { return state.progress(own_check) };
        self.trackers.push(TrackingServer { backend, id, tracked: self.id(tracked), state, own_check });
        ServerFirstCheckProgress::default()
    }

    /// Returns the backend and the progress of each server that tracks another. The last server of a chain decides.
    pub(super) fn into_trackers(self) -> impl Iterator<Item = (usize, ServerFirstCheckProgress)> {
        let tracked: BTreeSet<ServerNameHash> = self.trackers.iter().map(|tracker| tracker.tracked).collect();
        let checks: BTreeMap<_, _> = self.all.into_iter().filter(|(id, _)| tracked.contains(id)).collect();
        let links = self.trackers.iter().filter(|tracker| tracked.contains(&tracker.id));
        let next: BTreeMap<_, _> = links.map(|tracker| (tracker.id, tracker.tracked)).collect();
        self.trackers.into_iter().map(move |tracker| {
            let chain = std::iter::successors(Some(tracker.tracked), |id| next.get(id).copied());
            let check = chain.take(TRACKING_DEPTH).map_while(|id| checks.get(&id).copied()).last();
            (tracker.backend, tracker.state.progress(check.unwrap_or(tracker.own_check)))
        })
    }

    fn id(&self, backend_and_name: (&str, &str)) -> ServerNameHash {
        ServerNameHash(self.hasher.hash_one(backend_and_name))
    }

    fn evidence(&self, server: &ServerStats<'_>) -> BackendUpEvidence {
        // The extra second covers HAProxy's rounding.
        let is_older_than_process = server.unchanged_for > self.uptime.saturating_add(1);
        match server.result {
            _ if server.is_unchecked => BackendUpEvidence::None,
            CheckResultOrigin::ThisProcess => BackendUpEvidence::Checked,
            _ if !is_older_than_process => BackendUpEvidence::Checked,
            // Outside of HTTP, there is a check of a protocol that leaves no trace: `spop-check`.
            CheckResultOrigin::StateFile if self.http_backends.contains(server.backend) => {
                BackendUpEvidence::Restored
            }
            _ if server.is_being_checked => BackendUpEvidence::Restored,
            CheckResultOrigin::StateFile | CheckResultOrigin::Unknown => BackendUpEvidence::RestoredAndIdle,
        }
    }
}

/// Remembers when a new process was last seen without a running check, for each backend with a restored state.
#[derive(Default)]
pub(super) struct RestoredBackendTracker {
    /// The process, and when vipd first saw it.
    process: Option<(u64, Instant)>,
    idle_at: BTreeMap<String, Option<Duration>>,
}

impl RestoredBackendTracker {
    /// Returns [`vipd_model::BackendStates::restored`]. `seen_at` is when the servers had the `watched` evidence.
    pub(super) fn on_reading(
        &mut self,
        seen_at: Instant,
        pid: u64,
        watched: &[(&str, BackendUpEvidence)],
    ) -> BTreeMap<String, Option<Duration>> {
        if self.process.is_none_or(|(known, _)| known != pid) {
            *self = Self { process: Some((pid, seen_at)), ..Self::default() };
        }
        let before = std::mem::take(&mut self.idle_at);
        for (name, evidence) in watched {
            let idle_at = match evidence {
                BackendUpEvidence::Restored => before.get(*name).copied().flatten(),
                BackendUpEvidence::RestoredAndIdle => {
                    self.process.map(|(_, first_seen)| seen_at - first_seen)
                }
                BackendUpEvidence::None | BackendUpEvidence::Checked => continue,
            };
            self.idle_at.insert((*name).to_owned(), idle_at);
        }
        self.idle_at.clone()
    }
}
