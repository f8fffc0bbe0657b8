//! Queries HAProxy's runtime socket to learn whether HAProxy is busy, and which frontends and backends are down.
//!
//! Each query opens its own connection, so that a large response never delays the liveness check on the same socket.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use vipd_config::HealthConfig;
use vipd_model::{Backends, ProxiesDown, REQUIRED_BACKENDS_MAX};

/// Both commands need only the `user` privilege level. The arguments of `show stat` select frontends and backends, but
/// not servers (management guide, section 9.3).
const COMMANDS: &[u8] = b"show info; show stat -1 3 -1\n";

const SERVERS_COMMAND: &[u8] = b"show stat -1 4 -1\n";

/// The state of individual backend servers is read only for this many seconds after HAProxy starts, because the
/// response may be large.
pub(super) const FIRST_CHECKS_S: u64 = 120;

/// The maximum size of a response, which is enough for more than ten thousand proxies.
const MAX_ANSWER: u64 = 4 << 20;

const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A limit counts as reached when its usage is at least this percentage. The value is below 100 because even a full
/// HAProxy briefly has a free slot whenever a client disconnects.
const REACHED_PERCENT: u64 = 95;

/// An HAProxy that is idle for less than this percentage of its time may be too busy to accept connections.
const IDLE_PERCENT: u64 = 10;

/// The maximum number of proxies listed in a reason, and the maximum length of each name.
const NAMED_MAX: usize = 3;
const NAME_MAX: usize = 48;

/// The maximum number of backends whose counters are passed on, because each health check copies them.
const COUNTERS_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Reading {
    pub load: Option<Load>,
    /// A limit on connections is used up completely.
    pub has_no_slot: bool,
    /// HAProxy has processor time to spare.
    pub is_idle: bool,
    /// The proxies that are down. `None` until a newly started HAProxy has checked all its backend servers.
    pub down: Option<ProxiesDown>,
    /// The PID of the process that listens on the socket. After a reload, this is the newest HAProxy process.
    pub process: Option<u32>,
}

/// The reason why HAProxy is delaying clients. The string names the HAProxy limit that has been reached.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Load {
    /// HAProxy or a frontend has reached its `maxconn`.
    Full(String),
    /// A rate limit or a backend's queue delays clients. In some deployments this is normal.
    Throttled(String),
}

/// Returns `None` if no working HAProxy responds in time. Reporting that failure is left to the runtime socket check.
/// `required` is `health.required_backends`.
pub(super) async fn read(path: &Path, required: &BTreeSet<String>) -> Option<Reading> {
    let answer = ask(path, COMMANDS).await?;
    let mut reading = parse(&answer, required)?;
    // Do not report which proxies are down until HAProxy has checked all its servers. A new process shows unchecked
    // servers as UP, which would make this member look healthier than the others.
    if Info(&answer).number("Uptime_sec") < FIRST_CHECKS_S {
        let servers = ask(path, SERVERS_COMMAND).await;
        if servers.is_none_or(|servers| has_unchecked_server(&servers)) {
            reading.down = None;
        }
    }
    Some(reading)
}

/// Returns the backends that work now, if HAProxy has several and `health.required_backends` is absent. Returns `None` if the
/// operator has nothing to decide, or if HAProxy does not respond.
pub async fn propose_backends(config: &HealthConfig) -> Option<Vec<String>> {
    if config.are_backends_given || !config.reads_backends() {
        return None;
    }
    let answer = ask(config.haproxy_socket.as_deref()?, COMMANDS).await?;
    proposal(&split(&answer)?.1)
}

/// A single backend needs no name, because clients leave an HAProxy that has no working backend.
fn proposal(proxies: &[Proxy<'_>]) -> Option<Vec<String>> {
    let backends = || proxies.iter().filter(|proxy| proxy.has_servers());
    // A `listen` section has two rows, and is down if either is.
    let down: BTreeSet<&str> = proxies
        .iter()
        .filter(|proxy| proxy.is_down() || proxy.is_unpublished())
        .map(|proxy| proxy.name)
        .collect();
    let working = backends().filter(|proxy| !down.contains(proxy.name)).take(REQUIRED_BACKENDS_MAX);
    (backends().count() > 1).then(|| working.map(|proxy| proxy.name.to_owned()).collect())
}

async fn ask(path: &Path, commands: &[u8]) -> Option<String> {
    let exchange = async {
        let mut stream = UnixStream::connect(path).await.ok()?;
        stream.write_all(commands).await.ok()?;
        let mut answer = Vec::new();
        stream.take(MAX_ANSWER).read_to_end(&mut answer).await.ok()?;
        Some(String::from_utf8_lossy(&answer).into_owned())
    };
    tokio::time::timeout(READ_TIMEOUT, exchange).await.ok()?
}

/// Returns true if any server is still waiting for its first check result. HAProxy shows the `check_status` as `INI`
/// before the first check, and as `* INI` while that check runs.
fn has_unchecked_server(servers: &str) -> bool {
    let mut rows = servers.lines().map(|line| line.split(','));
    let column = rows.next().and_then(|mut header| header.position(|name| name == "check_status"));
    column.is_some_and(|column| rows.any(|mut row| matches!(row.nth(column), Some("INI" | "* INI"))))
}

/// Splits the responses to `show info` and `show stat`. Returns `None` unless both end with an empty line, because a
/// truncated response could be missing some proxies.
fn split(answer: &str) -> Option<(Info<'_>, Vec<Proxy<'_>>)> {
    let (info, rest) = answer.split_once("\n\n")?;
    let (table, _) = rest.split_once("\n\n")?;
    let mut lines = table.lines();
    let columns = Columns::of(lines.next()?.strip_prefix("# ")?)?;
    Some((Info(info), lines.filter_map(|line| columns.proxy(line)).collect()))
}

pub(super) fn parse(answer: &str, required: &BTreeSet<String>) -> Option<Reading> {
    let (info, proxies) = split(answer)?;
    if info.number("Stopping") == 1 {
        return None;
    }
    Some(Reading {
        load: load(&info, &proxies, REACHED_PERCENT),
        has_no_slot: matches!(load(&info, &proxies, 100), Some(Load::Full(_))),
        is_idle: info.number("Idle_pct") >= IDLE_PERCENT,
        down: Some(down(&proxies, required)),
        process: info.process(),
    })
}

/// Describes the first limit of which at least `percent` are used.
fn load(info: &Info<'_>, proxies: &[Proxy<'_>], percent: u64) -> Option<Load> {
    let global = |used, limit, setting| {
        let usage = Usage { used: info.number(used), limit: info.number(limit) };
        usage.reached(percent).map(|limit| format!("it has reached its global {setting} of {limit}"))
    };
    let frontend = |usage: fn(&Proxy<'_>) -> Usage, setting| {
        let mut frontends = proxies.iter().filter(|proxy| proxy.is_frontend);
        let (proxy, limit) = frontends.find_map(|proxy| Some((proxy, usage(proxy).reached(percent)?)))?;
        Some(format!("frontend {} has reached its {setting} of {limit}", proxy.shown_name()))
    };
    let queue = || {
        let backend = proxies.iter().find(|proxy| proxy.queued > 0)?;
        Some(format!("the servers of backend {} have reached their maxconn", backend.shown_name()))
    };
    let full = global("CurrConns", "Maxconn", "maxconn")
        .or_else(|| global("CurrSslConns", "MaxSslConns", "maxsslconn"))
        .or_else(|| frontend(|proxy| proxy.sessions, "maxconn"));
    let throttled = || {
        global("ConnRate", "ConnRateLimit", "maxconnrate")
            .or_else(|| global("SessRate", "SessRateLimit", "maxsessrate"))
            .or_else(|| global("SslRate", "SslRateLimit", "maxsslrate"))
            .or_else(|| frontend(|proxy| proxy.rate, "rate-limit"))
            .or_else(queue)
    };
    full.map(Load::Full).or_else(|| throttled().map(Load::Throttled))
}

fn down(proxies: &[Proxy<'_>], required: &BTreeSet<String>) -> ProxiesDown {
    let mut down: Vec<&Proxy<'_>> = proxies.iter().filter(|proxy| proxy.is_down()).collect();
    // The reason of a move has to name its cause, so the required proxies come first.
    down.sort_by_key(|proxy| !required.contains(proxy.name));
    let has_disabled_frontend = down.iter().any(|proxy| proxy.is_frontend);
    let no_frontend =
        has_disabled_frontend && !proxies.iter().any(|proxy| proxy.is_frontend && !proxy.is_down());
    let backends = backends(proxies, required);
    let mut named: Vec<String> = down.iter().take(NAMED_MAX).map(|proxy| proxy.why_down()).collect();
    if down.len() > NAMED_MAX {
        named.push(format!("and {} more are down", down.len() - NAMED_MAX));
    }
    let unpublished = || proxies.iter().filter(|proxy| proxy.is_unpublished());
    named.extend(
        unpublished().take(NAMED_MAX).map(|proxy| format!("backend {} is unpublished", proxy.shown_name())),
    );
    ProxiesDown {
        count: u32::try_from(down.len()).unwrap_or(u32::MAX),
        is_total: no_frontend || backends.has_server == Some(false),
        has_disabled_frontend,
        why: named.join(", "),
        backends,
        turned_away: turned_away(proxies),
        unpublished: unpublished().filter_map(|proxy| required.get(proxy.name)).cloned().collect(),
    }
}

/// The highest counters of the backends that do not work.
fn turned_away(proxies: &[Proxy<'_>]) -> BTreeMap<String, u64> {
    let mut backends: Vec<&Proxy<'_>> = proxies
        .iter()
        .filter(|proxy| !proxy.is_frontend && (proxy.is_down() || proxy.is_unpublished()))
        .collect();
    backends.sort_by_key(|proxy| Reverse(proxy.turned_away));
    backends.iter().take(COUNTERS_MAX).map(|proxy| (proxy.name.to_owned(), proxy.turned_away)).collect()
}

fn backends(proxies: &[Proxy<'_>], required: &BTreeSet<String>) -> Backends {
    let with_servers = proxies.iter().filter(|proxy| proxy.has_servers());
    let mut backends =
        Backends { has_server: with_servers.map(|proxy| !proxy.is_down()).max(), ..Backends::default() };
    for name in required {
        // A `listen` section has two rows, and is down if either is.
        let set = match proxies.iter().filter(|proxy| proxy.name == name).map(Proxy::is_down).max() {
            Some(false) => &mut backends.up,
            Some(true) => &mut backends.down,
            None => &mut backends.missing,
        };
        set.insert(name.clone());
    }
    backends
}

/// The answer to `show info`.
pub(super) struct Info<'a>(pub &'a str);

impl Info<'_> {
    /// Returns HAProxy's PID. Returns `None` if `nbproc` is above 1, because several processes then share the socket by
    /// design.
    pub(super) fn process(&self) -> Option<u32> {
        u32::try_from(self.number("Pid")).ok().filter(|pid| *pid > 0 && self.number("Nbproc") <= 1)
    }

    /// Returns the value of the field `name`, or 0 if this version of HAProxy does not report it.
    fn number(&self, name: &str) -> u64 {
        let value = self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
        value.and_then(|value| value.parse().ok()).unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
struct Usage {
    used: u64,
    /// 0 if there is no limit.
    limit: u64,
}

impl Usage {
    /// The limit, if it is reached.
    fn reached(self, percent: u64) -> Option<u64> {
        let is_reached = self.used.saturating_mul(100) >= self.limit.saturating_mul(percent);
        (self.limit > 0 && is_reached).then_some(self.limit)
    }
}

/// A frontend or a backend. A `listen` section appears as both a frontend and a backend.
struct Proxy<'a> {
    name: &'a str,
    is_frontend: bool,
    status: &'a str,
    sessions: Usage,
    rate: Usage,
    queued: u64,
    turned_away: u64,
    has_servers_up: bool,
}

impl Proxy<'_> {
    /// Returns true if the proxy is down, stopped or paused. HAProxy reports a backend with no configured servers (a
    /// statistics page, for example) as `UP`.
    fn is_down(&self) -> bool {
        matches!(self.status, "DOWN" | "STOP" | "PAUSED")
    }

    /// Returns true for the states `UP (UNPUB)` and `DOWN (UNPUB)`. HAProxy's rules skip such a backend.
    fn is_unpublished(&self) -> bool {
        self.status.ends_with("(UNPUB)")
    }

    /// Returns true for a backend with servers, whether they work or not.
    fn has_servers(&self) -> bool {
        !self.is_frontend && (self.has_servers_up || self.is_down())
    }

    fn why_down(&self) -> String {
        let name = self.shown_name();
        if self.is_frontend {
            format!("frontend {name} is disabled")
        } else {
            format!("backend {name} has no server")
        }
    }

    fn shown_name(&self) -> String {
        self.name.chars().filter(char::is_ascii_graphic).take(NAME_MAX).collect()
    }
}

/// The indexes of the needed columns in the answer to `show stat`. Splitting at commas is safe, because these columns
/// come before any column that may contain a comma.
struct Columns([usize; 11]);

impl Columns {
    const NAMES: [&'static str; 11] =
        ["pxname", "svname", "status", "scur", "slim", "rate", "rate_lim", "qcur", "act", "bck", "econ"];

    fn of(header: &str) -> Option<Self> {
        let mut places = [0; 11];
        for (place, name) in places.iter_mut().zip(Self::NAMES) {
            *place = header.split(',').position(|column| column == name)?;
        }
        Some(Self(places))
    }

    fn proxy<'a>(&self, line: &'a str) -> Option<Proxy<'a>> {
        let cells: Vec<&str> = line.split(',').take(self.0.iter().max()? + 1).collect();
        let [name, kind, status, numbers @ ..] =
            self.0.map(|place| cells.get(place).copied().unwrap_or_default());
        let [sessions, sessions_limit, rate, rate_limit, queued, active, backups, turned_away] =
            numbers.map(|cell| cell.parse::<u64>().unwrap_or_default());
        matches!(kind, "FRONTEND" | "BACKEND").then_some(Proxy {
            name,
            is_frontend: kind == "FRONTEND",
            status,
            sessions: Usage { used: sessions, limit: sessions_limit },
            rate: Usage { used: rate, limit: rate_limit },
            queued,
            turned_away,
            has_servers_up: active > 0 || backups > 0,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(info: &str, rows: &[&str]) -> Reading {
        let header = Columns::NAMES.join(",");
        let required = ["shop", "mail", "typo"].map(String::from).into();
        parse(&format!("Name: HAProxy\n{info}\n\n# {header},\n{}\n\n", rows.join("\n")), &required).unwrap()
    }

    #[test]
    fn a_reached_limit_is_named() {
        let open = "web,FRONTEND,OPEN,3,100,0,0,,,";
        let full = |why: &str| Some(Load::Full(why.to_owned()));
        let throttled = |why: &str| Some(Load::Throttled(why.to_owned()));
        for (info, row, load) in [
            ("Maxconn: 100\nCurrConns: 94", open, None),
            ("Maxconn: 100\nCurrConns: 95", open, full("it has reached its global maxconn of 100")),
            (
                "Maxconn: 100",
                "web,FRONTEND,OPEN,5,5,0,0,,,",
                full("frontend web has reached its maxconn of 5"),
            ),
            ("ConnRate: 9\nConnRateLimit: 9", open, throttled("it has reached its global maxconnrate of 9")),
            (
                "Pid: 1",
                "web,FRONTEND,OPEN,1,5,9,9,,,",
                throttled("frontend web has reached its rate-limit of 9"),
            ),
            (
                "Pid: 1",
                "app,BACKEND,UP,9,1,0,,2,1,0",
                throttled("the servers of backend app have reached their maxconn"),
            ),
            // A backend's `slim` is its `fullconn`, which limits nothing.
            ("Pid: 1", "app,BACKEND,UP,9,1,0,,0,1,0", None),
        ] {
            assert_eq!(reading(info, &[row]).load, load, "{info}, {row}");
        }
    }

    #[test]
    fn proxies_that_are_down_are_counted() {
        let (open, paused) = ("web,FRONTEND,OPEN,0,9,0,0,,,", "api,FRONTEND,PAUSED,0,9,0,0,,,");
        let (up, empty) = ("app,BACKEND,UP,0,1,0,,0,0,1", "db,BACKEND,DOWN,0,1,0,,0,0,0");
        let statistics = "stats,BACKEND,UP,0,1,0,,0,0,0";
        for (rows, count, is_total, has_server, why) in [
            (&[open, statistics][..], 0, false, None, ""),
            (&[open, paused, up], 1, false, Some(true), "frontend api is disabled"),
            (&[paused, up], 1, true, Some(true), "frontend api is disabled"),
            (&[open, up, empty], 1, false, Some(true), "backend db has no server"),
            (&[open, statistics, empty], 1, true, Some(false), "backend db has no server"),
        ] {
            let down = reading("Pid: 1", rows).down.unwrap();
            let found = (down.count, down.is_total, down.backends.has_server, down.why.as_str());
            assert_eq!(found, (count, is_total, has_server, why), "{rows:?}");
        }
        assert!(reading("Pid: 1", &[empty; 500]).down.unwrap().why.ends_with("and 497 more are down"));
    }

    #[test]
    fn a_nearly_full_haproxy_has_a_slot() {
        let has_no_slot = |info| reading(info, &["web,FRONTEND,OPEN,3,100,0,0,,,"]).has_no_slot;
        assert!(!has_no_slot("Maxconn: 100\nCurrConns: 99") && has_no_slot("Maxconn: 100\nCurrConns: 100"));
    }

    #[test]
    fn only_backends_that_are_down_have_a_counter() {
        let rows = ["db,BACKEND,DOWN,0,1,0,,0,0,0,5", "shop,BACKEND,UP,0,1,0,,0,1,0,7"];
        assert_eq!(
            Vec::from_iter(reading("Pid: 1", &rows).down.unwrap().turned_away),
            [("db".to_owned(), 5)]
        );
    }

    #[test]
    fn unpublished_backends_are_named() {
        let rows = ["db,BACKEND,DOWN (UNPUB),0,1,0,,0,0,0", "shop,BACKEND,UP (UNPUB),0,1,0,,0,1,0"];
        let down = reading("Pid: 1", &rows).down.unwrap();
        assert_eq!(down.why, "backend db is unpublished, backend shop is unpublished");
        assert_eq!(Vec::from_iter(down.unpublished), ["shop"]);
    }

    #[test]
    fn required_backends_are_sorted_by_their_state() {
        let rows = [
            "db,BACKEND,DOWN,0,1,0,,0,0,0",
            "shop,BACKEND,UP,0,1,0,,0,1,0",
            "mail,FRONTEND,PAUSED,0,9,0,0,,,",
            "mail,BACKEND,UP,0,1,0,,0,1,0",
        ];
        let ProxiesDown { backends, why, .. } = reading("Pid: 1", &rows).down.unwrap();
        let states = [backends.up, backends.down, backends.missing].map(Vec::from_iter);
        assert_eq!(states, [["shop"], ["mail"], ["typo"]]);
        assert!(why.starts_with("frontend mail is disabled"), "{why}");
    }

    #[test]
    fn the_working_ones_of_several_backends_are_proposed() {
        let propose = |rows: &[&str]| {
            let answer = format!("Pid: 1\n\n# {}\n{}\n\n", Columns::NAMES.join(","), rows.join("\n"));
            let (_, proxies) = split(&answer).unwrap();
            proposal(&proxies)
        };
        let (shop, mail) = ("shop,BACKEND,UP,0,1,0,,0,1,0", "mail,BACKEND,UP,0,1,0,,0,1,0");
        assert_eq!(propose(&[shop, "stats,BACKEND,UP,0,1,0,,0,0,0"]), None);
        assert_eq!(propose(&[shop, mail]).unwrap(), ["shop", "mail"]);
        assert_eq!(propose(&[shop, "db,BACKEND,DOWN,0,1,0,,0,0,0"]).unwrap(), ["shop"]);
        assert_eq!(propose(&[shop, mail, "mail,FRONTEND,PAUSED,0,9,0,0,,,"]).unwrap(), ["shop"]);
        assert_eq!(propose(&[shop; 100]).unwrap().len(), REQUIRED_BACKENDS_MAX);
    }

    #[test]
    fn truncated_or_stopping_responses_are_ignored() {
        let answer = format!("Stopping: 0\n\n# {}\nweb,FRONTEND,OPEN\n\n", Columns::NAMES.join(","));
        let parse = |answer: &str| parse(answer, &BTreeSet::new());
        assert!(parse(&answer).is_some());
        assert!((0..answer.len()).all(|cut| parse(&answer[..cut]).is_none()));
        assert_eq!(parse(&answer.replace("Stopping: 0", "Stopping: 1")), None);
    }
}
