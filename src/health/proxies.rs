//! Queries HAProxy's runtime socket to learn whether HAProxy is busy, and which frontends and backends are down.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::counts::Sample;
use super::first_checks::{self, Evidence, Restored};
use super::load::{self, Load};
use super::query::{self, Unread, ask};
use super::stat::{self, Info, Proxy, Server};
use super::traffic::{self, Meter};
use vipd_config::HealthConfig;
use vipd_model::{Backends, Counters, NoSlot, ProxiesDown, REQUIRED_BACKENDS_MAX};

/// Both commands need only the `user` privilege level. The arguments of `show stat` select frontends and backends, but
/// not servers (management guide, section 9.3).
const COMMANDS: &[u8] = b"show info; show stat -1 3 -1\n";

const SERVERS_COMMAND: &[u8] = b"show stat -1 4 -1\n";

/// How long a new HAProxy process may take to check its servers for the first time.
pub(super) const FIRST_CHECKS: Duration = Duration::from_mins(2);

/// How many bytes of statistics vipd asks for in a second, because writing them takes HAProxy's time.
const BYTES_PER_SECOND: u32 = 8 << 20;

/// An HAProxy that is idle for less than this percentage of its time may be too busy to accept connections.
const IDLE_PERCENT: u64 = 10;

/// The maximum number of proxies listed in a reason.
const NAMED_MAX: usize = 3;

/// The maximum number of backends that are not required and whose counters are passed on, because each health check copies
/// them.
const COUNTERS_MAX: usize = 64;

/// The maximum number of names in [`Backends::others_down`], because every report carries them.
const OTHERS_DOWN_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Reading {
    pub load: Option<Load>,
    /// See [`vipd_model::Checkup::delay`].
    pub delay: Option<String>,
    pub no_slot: BTreeSet<NoSlot>,
    /// HAProxy has processor time to spare.
    pub is_idle: bool,
    pub down: ProxiesDown,
    /// The PID of the process that listens on the socket. After a reload, this is the newest HAProxy process.
    pub process: Option<u32>,
    /// This goes to `status`, and never into a [`vipd_model::Checkup`].
    pub sample: Sample,
}

/// Reads the state of one HAProxy, across its reloads.
pub(super) struct Reader {
    /// `health.required_backends`
    required: BTreeSet<String>,
    known: BTreeMap<String, KnownState>,
    meter: Meter,
    restored: Restored,
}

/// The outcome of one attempt to read HAProxy's state.
#[derive(Default)]
pub(super) struct Attempt {
    /// `None` if no working HAProxy responds in time. Reporting that failure is left to the runtime socket check.
    pub reading: Option<Reading>,
    /// The frontends and backends, or the servers, exceed the limit.
    pub is_too_large: bool,
    /// How long HAProxy should be spared the next routine reading.
    pub pause: Duration,
}

/// What the rows of the frontends and backends lead to.
enum FirstLook {
    Complete(Box<Reading>),
    NeedsServers(Option<Load>, Vec<u8>),
}

/// Reads HAProxy's state. If the servers have to be read too, `on_load` gets HAProxy's load before that and meanwhile, because
/// a check may be waiting for it.
pub(super) async fn read(reader: &Arc<Mutex<Reader>>, path: &Path, on_load: impl Fn(Load)) -> Attempt {
    let mut attempt = Attempt::default();
    let Some(answer) = attempt.count(ask(path, COMMANDS).await) else { return attempt };
    let shared = Arc::clone(reader);
    let look = query::parse(answer.len(), move || shared.lock().look(answer));
    attempt.reading = match look.await {
        None => None,
        Some(FirstLook::Complete(reading)) => Some(*reading),
        Some(FirstLook::NeedsServers(load, answer)) => {
            load.into_iter().for_each(&on_load);
            let table = tokio::select! {
                table = ask(path, SERVERS_COMMAND) => attempt.count(table).unwrap_or_default(),
                never = keep_reading_load(path, &on_load) => match never {},
            };
            let shared = Arc::clone(reader);
            let bytes = answer.len() + table.len();
            query::parse(bytes, move || {
                let (answer, table) = (String::from_utf8_lossy(&answer), String::from_utf8_lossy(&table));
                let (info, proxies) = stat::split(&answer)?;
                let mut reader = shared.lock();
                reader.interpret(Instant::now(), &info, proxies, stat::servers(&table).as_deref())
            })
            .await
        }
    };
    attempt
}

async fn keep_reading_load(path: &Path, on_load: impl Fn(Load)) -> Infallible {
    loop {
        sleep(query::TIMEOUT).await;
        let answer = ask(path, COMMANDS).await.unwrap_or_default();
        let load = query::parse(answer.len(), move || {
            let text = String::from_utf8_lossy(&answer);
            let (info, proxies) = stat::split(&text)?;
            load::load(&info, &proxies)
        });
        load.await.into_iter().for_each(&on_load);
    }
}

impl Attempt {
    fn count(&mut self, response: Result<Vec<u8>, Unread>) -> Option<Vec<u8>> {
        let bytes = match &response {
            Ok(response) => response.len(),
            Err(Unread::TooLarge) => query::RESPONSE_MAX,
            Err(Unread::NoResponse) => 0,
        };
        self.is_too_large |= response == Err(Unread::TooLarge);
        self.pause += Duration::from_secs(bytes as u64) / BYTES_PER_SECOND;
        response.ok()
    }
}

/// The last state that a process has shown for a backend on its own evidence.
#[derive(Clone, Copy)]
struct KnownState {
    is_down: bool,
    at: Instant,
    pid: u64,
}

/// The backends of which a new process knows too little.
#[derive(Default)]
struct Pending<'a> {
    /// A server may still be waiting for its first check.
    unchecked: BTreeSet<&'a str>,
    /// Every server is waiting for its address from DNS.
    unresolved: BTreeSet<&'a str>,
    evidence: BTreeMap<&'a str, Evidence>,
}

impl Reader {
    pub(super) fn new(required: BTreeSet<String>, meter: Meter) -> Self {
        Self { required, known: BTreeMap::new(), meter, restored: Restored::default() }
    }

    /// The list of servers may be large, so it is read only when it matters.
    fn look(&mut self, answer: Vec<u8>) -> Option<FirstLook> {
        let text = String::from_utf8_lossy(&answer);
        let (info, proxies) = stat::split(&text)?;
        if info.number("Stopping") == 0 && self.needs_servers(Instant::now(), &info, &proxies) {
            let load = load::load(&info, &proxies);
            return Some(FirstLook::NeedsServers(load, answer));
        }
        Some(FirstLook::Complete(Box::new(self.interpret(Instant::now(), &info, proxies, None)?)))
    }

    /// The next process will not be a reload of the last one, so it may have other states.
    pub(super) fn on_haproxy_lost(&mut self) {
        self.known.clear();
    }

    fn needs_servers(&self, now: Instant, info: &Info<'_>, proxies: &[Proxy<'_>]) -> bool {
        let lacks_active_servers =
            |proxy: &Proxy<'_>| (proxy.is_on_backups || proxy.is_down) && self.required.contains(proxy.name);
        let may_have_queue = |proxy: &Proxy<'_>| proxy.has_queued_lately && proxy.sessions.used > 0;
        is_new(info)
            || has_server(proxies) == Some(false)
            || proxies.iter().any(|proxy| lacks_active_servers(proxy) || may_have_queue(proxy))
            || self.meter.wants_servers(now)
    }

    /// `servers` is `None` if they were not read.
    pub(super) fn interpret(
        &mut self,
        now: Instant,
        info: &Info<'_>,
        mut proxies: Vec<Proxy<'_>>,
        servers: Option<&[Server<'_>]>,
    ) -> Option<Reading> {
        if info.number("Stopping") == 1 {
            return None;
        }
        let (load, no_slot) = (load::load(info, &proxies), load::used_up(info, &proxies));
        let delay = load::delay(info, &proxies, servers.unwrap_or_default());
        let traffic = self.meter.add(now, info.number("Pid"), &proxies, servers.unwrap_or_default());
        let pending = if is_new(info) {
            Pending {
                unchecked: first_checks::unchecked(&proxies, servers),
                unresolved: first_checks::unresolved(servers.unwrap_or_default()),
                evidence: first_checks::evidence(&proxies, servers, info.number("Uptime_sec")),
            }
        } else {
            Pending::default()
        };
        let is_shown = |name: &str| self.required.contains(name) && !pending.unchecked.contains(name);
        let sample = Sample::of(info, &proxies, servers, is_shown);
        let unknown = self.bridge_first_checks(now, info.number("Pid"), &pending, &mut proxies);
        let watched = self.watched(&pending.evidence);
        let table = Table {
            proxies: &proxies,
            servers,
            required: &self.required,
            unchecked: pending.unchecked,
            unknown,
        };
        let mut down = ProxiesDown { traffic, ..table.down() };
        let unchecked = watched.iter().filter(|(_, evidence)| *evidence == Evidence::None);
        down.backends.unchecked = unchecked.map(|(name, _)| (*name).to_owned()).collect();
        down.backends.restored = self.restored.on_reading(now, info.number("Pid"), &watched);
        Some(Reading {
            load,
            delay,
            no_slot,
            is_idle: info.number("Idle_pct") >= IDLE_PERCENT,
            down,
            process: info.process(),
            sample,
        })
    }

    /// Returns the evidence of the required backends. If none is required, any one backend keeps the clients on this member,
    /// so only the one with the best evidence matters.
    fn watched<'a>(&self, evidence: &BTreeMap<&'a str, Evidence>) -> Vec<(&'a str, Evidence)> {
        let all = evidence.iter().map(|(name, evidence)| (*name, *evidence));
        if self.required.is_empty() {
            all.max_by_key(|(_, evidence)| *evidence).into_iter().collect()
        } else {
            all.filter(|(name, _)| self.required.contains(*name)).collect()
        }
    }

    /// Gives each unchecked backend the state that it had in an earlier process than `pid`. A new process shows unchecked
    /// servers as up, which would make this member look healthier than the others. Removes the backends that have no such state
    /// from `proxies`, and returns their names.
    fn bridge_first_checks<'a>(
        &mut self,
        now: Instant,
        pid: u64,
        pending: &Pending<'_>,
        proxies: &mut Vec<Proxy<'a>>,
    ) -> BTreeSet<&'a str> {
        let (mut before, mut unknown) = (std::mem::take(&mut self.known), BTreeSet::new());
        for backend in proxies.iter_mut().filter(|proxy| !proxy.is_frontend) {
            let earlier =
                before.remove(backend.name).filter(|known| known.pid != pid && now - known.at < FIRST_CHECKS);
            let known = if pending.unchecked.contains(backend.name) {
                match earlier {
                    Some(earlier) => backend.is_down = earlier.is_down,
                    None => unknown.extend([backend.name]),
                }
                earlier
            } else if pending.unresolved.contains(backend.name) {
                // The backend is down now, but that says nothing about the servers that DNS is going to name.
                earlier
            } else {
                Some(KnownState { is_down: backend.is_down, at: now, pid })
            };
            self.known.extend(known.map(|known| (backend.name.to_owned(), known)));
        }
        proxies.retain(|proxy| proxy.is_frontend || !unknown.contains(proxy.name));
        unknown
    }
}

fn is_new(info: &Info<'_>) -> bool {
    info.number("Uptime_sec") < FIRST_CHECKS.as_secs()
}

/// See [`Backends::has_server`].
fn has_server(proxies: &[Proxy<'_>]) -> Option<bool> {
    proxies.iter().filter(|proxy| proxy.has_servers).map(Proxy::works).max()
}

/// What one reading shows of the frontends and backends.
struct Table<'a> {
    proxies: &'a [Proxy<'a>],
    servers: Option<&'a [Server<'a>]>,
    required: &'a BTreeSet<String>,
    unchecked: BTreeSet<&'a str>,
    /// The backends whose state is not known yet. They are not among `proxies`.
    unknown: BTreeSet<&'a str>,
}

impl Table<'_> {
    fn down(&self) -> ProxiesDown {
        let mut down: Vec<&Proxy<'_>> = self.proxies.iter().filter(|proxy| !proxy.works()).collect();
        // The reason of a move has to name its cause, so the required proxies come first.
        down.sort_by_key(|proxy| !self.required.contains(proxy.name));
        let has_disabled_frontend = down.iter().any(|proxy| proxy.is_frontend);
        let has_open_frontend = self.proxies.iter().any(|proxy| proxy.is_frontend && proxy.works());
        let backends = self.backends();
        let are_all_backends_down = backends.has_server == Some(false);
        let mut named: Vec<String> = down.iter().take(NAMED_MAX).map(|proxy| self.why_down(proxy)).collect();
        if down.len() > NAMED_MAX {
            named.push(format!("and {} more are down", down.len() - NAMED_MAX));
        }
        ProxiesDown {
            count: u32::try_from(down.len()).unwrap_or(u32::MAX),
            is_total: (has_disabled_frontend && !has_open_frontend) || are_all_backends_down,
            are_all_servers_down: are_all_backends_down && !self.may_have_server_up(),
            has_disabled_frontend,
            why: named.join(", "),
            backends,
            counters: self.counters(),
            traffic: BTreeMap::new(),
        }
    }

    fn may_have_server_up(&self) -> bool {
        let unpublished = self.proxies.iter().filter(|proxy| proxy.is_unpublished);
        let unpublished: BTreeSet<&str> = unpublished.map(|proxy| proxy.name).collect();
        let is_usable = |server: &Server<'_>| server.is_up && !unpublished.contains(server.backend);
        self.servers.is_none_or(|servers| servers.iter().any(is_usable))
    }

    fn backends(&self) -> Backends {
        let has_server = has_server(self.proxies).filter(|works| *works || self.unknown.is_empty());
        let mut backends = Backends {
            has_server,
            are_some_unknown: !self.unknown.is_empty(),
            others_down: self.others_down(),
            ..Backends::default()
        };
        for name in self.required {
            // A `listen` section has two rows, and is down if either is.
            let rows = || self.proxies.iter().filter(|proxy| proxy.name == name);
            let set = if rows().any(|row| row.is_unpublished) {
                &mut backends.unpublished
            } else if rows().any(|row| row.is_down) {
                &mut backends.down
            } else if self.unknown.contains(name.as_str()) {
                continue;
            } else if rows().next().is_some() {
                &mut backends.up
            } else {
                &mut backends.missing
            };
            set.insert(name.clone());
            let Some(backend) = rows().find(|row| !row.is_frontend) else { continue };
            if backend.has_servers || backends.up.contains(name) {
                backends.has_servers.insert(name.clone(), backend.has_servers);
            }
            if backend.works() && backend.is_on_backups && self.has_active_server(name) {
                backends.on_backups.insert(name.clone());
            }
            if backend.is_down && self.is_weightless(name) {
                backends.weightless.insert(name.clone());
            }
        }
        backends
    }

    /// Takes the first by name, so that the lists of two members can be compared even if they are cut.
    fn others_down(&self) -> BTreeSet<String> {
        let down = self.proxies.iter().filter(|proxy| !proxy.is_frontend && !proxy.works());
        let names: BTreeSet<&str> =
            down.map(|backend| backend.name).filter(|name| !self.required.contains(*name)).collect();
        names.into_iter().take(OTHERS_DOWN_MAX).map(str::to_owned).collect()
    }

    /// Returns true if `backend`, which HAProxy calls down, has a server that is up.
    fn is_weightless(&self, backend: &str) -> bool {
        !self.unchecked.contains(backend) && self.servers_of(backend).any(|server| server.is_up)
    }

    /// Returns true if `backend` has a server that is no backup, in whatever state.
    fn has_active_server(&self, backend: &str) -> bool {
        self.servers_of(backend).any(|server| !server.is_backup)
    }

    fn servers_of(&self, backend: &str) -> impl Iterator<Item = &Server<'_>> {
        self.servers.into_iter().flatten().filter(move |server| server.backend == backend)
    }

    /// The counters of the required backends, and the highest of the other backends that do not work.
    fn counters(&self) -> BTreeMap<String, Counters> {
        let backends = self.proxies.iter().filter(|proxy| !proxy.is_frontend);
        let (required, mut others): (Vec<_>, Vec<_>) =
            backends.partition(|backend| self.required.contains(backend.name));
        others.retain(|backend| !backend.works());
        others.sort_by_key(|backend| Reverse(backend.counts.turned_away));
        let counted = required.into_iter().chain(others.into_iter().take(COUNTERS_MAX));
        counted.map(|backend| (backend.name.to_owned(), self.counters_of(backend))).collect()
    }

    fn counters_of(&self, backend: &Proxy<'_>) -> Counters {
        let frontend = self.proxies.iter().find(|row| row.is_frontend && row.name == backend.name);
        let (answered, failed) = traffic::outcomes(backend);
        Counters {
            requests: backend.counts.sessions,
            turned_away: backend.counts.turned_away,
            failed,
            answered,
            has_queue: backend.queued > 0 || self.servers_of(backend.name).any(|server| server.has_queue),
            handed_over: frontend.map_or(0, |frontend| traffic::handed_over(frontend, backend, self.proxies)),
        }
    }

    fn why_down(&self, proxy: &Proxy<'_>) -> String {
        let name = proxy.shown_name();
        if proxy.is_frontend {
            format!("frontend {name} is disabled")
        } else if proxy.is_unpublished {
            format!("backend {name} is unpublished")
        } else if self.is_weightless(proxy.name) {
            format!("backend {name} has only servers of weight 0")
        } else {
            format!("backend {name} has no server that is up")
        }
    }
}

/// Returns the backends that work now, if HAProxy has several and `health.required_backends` is absent. Returns `None` if the
/// operator has nothing to decide, or if HAProxy does not respond.
pub async fn propose_backends(config: &HealthConfig) -> Option<Vec<String>> {
    if config.are_backends_given || !config.reads_backends() {
        return None;
    }
    let answer = ask(config.haproxy_socket.as_deref()?, COMMANDS).await.ok()?;
    query::parse(answer.len(), move || proposal(&stat::split(&String::from_utf8_lossy(&answer))?.1)).await
}

/// A single backend needs no name, because clients leave an HAProxy that has no working backend.
fn proposal(proxies: &[Proxy<'_>]) -> Option<Vec<String>> {
    let backends = || proxies.iter().filter(|proxy| proxy.has_servers);
    // A `listen` section has two rows, and is down if either is.
    let down: BTreeSet<&str> =
        proxies.iter().filter(|proxy| !proxy.works()).map(|proxy| proxy.name).collect();
    let working = backends().filter(|proxy| !down.contains(proxy.name)).take(REQUIRED_BACKENDS_MAX);
    (backends().count() > 1).then(|| working.map(|proxy| proxy.name.to_owned()).collect())
}
