use std::time::Duration;

use super::*;
use crate::servers::ServerStatsParser;
use crate::stat::{self, ServerStats};

fn reader() -> StatsInterpreter {
    StatsInterpreter::new(["shop", "mail", "typo"].map(String::from).into(), TrafficMeter::default())
}

impl StatsInterpreter {
    /// `servers` has the columns of [`ServerStats::COLUMNS`].
    fn sees(&mut self, now: Instant, info: &str, rows: &[&str], servers: &[&str]) -> HaproxyStateReading {
        let answer =
            format!("Name: HAProxy\n{info}\n\n# {},\n{}\n\n", ProxyStats::COLUMNS.join(","), rows.join("\n"));
        let table = format!("# {}\n{}\n\n", ServerStats::COLUMNS.join(","), servers.join("\n"));
        // The chunks end in the middle of rows.
        let overview = stat::parse(answer.as_bytes().chunks(7), StatsOverviewParser::default()).unwrap();
        let servers =
            stat::parse(table.as_bytes().chunks(7), ServerStatsParser::new(now, &overview)).unwrap();
        let servers = self.needs_servers(now, &overview).then_some(&servers);
        self.measure(now, &overview, servers);
        self.interpret(now, overview, servers)
    }
}

fn reading(info: &str, rows: &[&str]) -> HaproxyStateReading {
    reader().sees(Instant::now(), info, rows, &[])
}

/// The proxies of a process that has run for a long time.
fn with_servers(rows: &[&str], servers: &[&str]) -> DownProxiesSummary {
    reader().sees(Instant::now(), "Uptime_sec: 999", rows, servers).down
}

#[test]
fn a_reached_limit_is_named() {
    let open = "web,FRONTEND,OPEN,3,100,0,0,,,";
    let full = |why: &str| Some(HaproxyOverload::Full(why.to_owned()));
    let throttled = |why: &str| Some(HaproxyOverload::Throttled(why.to_owned()));
    for (info, row, load) in [
        ("Maxconn: 100\nCurrConns: 94", open, None),
        ("Maxconn: 100\nCurrConns: 95", open, full("it has reached its global maxconn of 100")),
        ("Maxconn: 100", "web,FRONTEND,OPEN,5,5,0,0,,,", full("frontend web has reached its maxconn of 5")),
        ("ConnRate: 9\nConnRateLimit: 9", open, throttled("it has reached its global maxconnrate of 9")),
        ("Pid: 1", "web,FRONTEND,OPEN,1,5,9,9,,,", throttled("frontend web has reached its rate-limit of 9")),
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
        (&[open, up, empty], 1, false, Some(true), "backend db has no server that is up"),
        (&[open, statistics, empty], 1, true, Some(false), "backend db has no server that is up"),
    ] {
        let down = reading("Pid: 1", rows).down;
        let found = (down.count, down.is_total, down.backends.has_server, down.why.as_str());
        assert_eq!(found, (count, is_total, has_server, why), "{rows:?}");
    }
    assert!(reading("Pid: 1", &[empty; 500]).down.why.ends_with("and 497 more are down"));
}

#[test]
fn other_backends_that_are_down_are_named() {
    let rows: Vec<String> = (100..200).rev().map(|n| format!("pool{n},BACKEND,DOWN,0,1,0,,0,0,0")).collect();
    let mut rows: Vec<&str> = rows.iter().map(String::as_str).collect();
    rows.extend([
        "api,FRONTEND,PAUSED,0,9,0,0,,,",
        "app,BACKEND,UP,0,1,0,,0,1,0",
        "mail,BACKEND,DOWN,0,1,0,,0,0,0",
    ]);
    let first: BTreeSet<String> = (100..164).map(|n| format!("pool{n}")).collect();
    assert_eq!(with_servers(&rows, &[]).backends.others_down, first);
}

#[test]
fn only_a_used_up_limit_leaves_no_slot() {
    let no_slot = |info, row| Vec::from_iter(reading(info, &[row]).no_slot);
    let (open, full) = ("web,FRONTEND,OPEN,99,100,0,0,,,", "web,FRONTEND,OPEN,100,100,0,0,,,");
    assert_eq!(no_slot("Maxconn: 100\nCurrConns: 99", open), []);
    assert_eq!(no_slot("Maxconn: 100\nCurrConns: 100", open), [ExhaustedConnectionLimit::Anywhere]);
    assert_eq!(
        no_slot("Maxconn: 900\nCurrConns: 100", full),
        [ExhaustedConnectionLimit::Frontend("web".into())]
    );
}

#[test]
fn counters_are_kept_of_backends_that_are_down_or_required() {
    let rows = [
        "db,BACKEND,DOWN,0,1,0,,0,0,0,5,6",
        "shop,BACKEND,UP,0,1,0,,2,1,0,7,9",
        "api,BACKEND,UP,0,1,0,,0,1,0,7,9",
    ];
    let db =
        BackendCounters { requests: 6, turned_away: 5, failed: 5, answered: 1, ..BackendCounters::default() };
    let shop = BackendCounters {
        requests: 9,
        turned_away: 7,
        failed: 7,
        answered: 2,
        has_queue: true,
        handed_over: 0,
    };
    assert_eq!(with_servers(&rows, &[]).counters, [("db".to_owned(), db), ("shop".to_owned(), shop)].into());
}

#[test]
fn the_queue_of_a_single_server_is_seen() {
    let backend = format!("shop,BACKEND,UP,9,1,0,,0,2,0{},40", ",".repeat(16));
    let servers = ["shop,UP,0,L4OK,one,,0", "shop,UP,0,L4OK,two,,7"];
    let reading = reader().sees(Instant::now(), "Uptime_sec: 999", &[&backend], &servers);
    assert_eq!(reading.delay.as_deref(), Some("server two of backend shop has reached its maxconn"));
    assert!(reading.down.counters["shop"].has_queue && reading.load.is_none());
}

#[test]
fn a_listen_section_counts_the_clients_that_it_hands_over() {
    let rows = ["shop,FRONTEND,OPEN,3,100,0,0,,,,,214", "shop,BACKEND,UP,0,1,0,,0,0,0,11,11"];
    assert_eq!(with_servers(&rows, &[]).counters["shop"].handed_over, 200);
    let pools = ["shop,FRONTEND,OPEN,3,100,0,0,,,,,14", rows[1], "db,BACKEND,UP,3,1,0,,0,1,0,0,3"];
    assert_eq!(with_servers(&pools, &[]).counters["shop"].handed_over, 3);
}

#[test]
fn an_unpublished_backend_never_works() {
    let rows = ["db,BACKEND,DOWN (UNPUB),0,1,0,,0,0,0", "shop,BACKEND,UP (UNPUB),0,1,0,,0,1,0"];
    let down = with_servers(&rows, &["db,DOWN,0,L4CON", "shop,UP,0,L4OK"]);
    assert_eq!(down.why, "backend shop is unpublished, backend db is unpublished");
    assert_eq!((down.count, down.is_total, down.are_all_servers_down), (2, true, true));
    assert_eq!((Vec::from_iter(down.backends.unpublished), down.backends.up.len()), (vec!["shop".into()], 0));
}

#[test]
fn only_a_working_backend_counts_as_empty() {
    let has_servers = |rows: &[&str]| with_servers(rows, &[]).backends.has_servers.get("shop").copied();
    let (empty, disabled) = ("shop,BACKEND,UP,0,1,0,,0,0,0", "shop,FRONTEND,PAUSED,0,9,0,0,,,");
    assert_eq!(has_servers(&[empty]), Some(false));
    assert_eq!(has_servers(&["shop,BACKEND,UP,0,1,0,,0,0,1"]), Some(true));
    assert_eq!(has_servers(&["shop,BACKEND,DOWN,0,1,0,,0,0,0"]), Some(true));
    assert_eq!(has_servers(&[disabled, empty]), None);
    assert_eq!(has_servers(&["shop,FRONTEND,OPEN,0,9,0,0,,,"]), None);
}

#[test]
fn a_server_of_weight_zero_is_up() {
    for (status, is_up) in [
        ("UP", true),
        ("UP 1/3", true),
        ("no check", true),
        ("DOWN 1/2", false),
        ("MAINT", false),
        ("DRAIN", false),
    ] {
        let down = with_servers(&["shop,BACKEND,DOWN,0,1,0,,0,0,0"], &[&format!("shop,{status},0,")]);
        assert_eq!(down.are_all_servers_down, !is_up, "{status}");
        assert_eq!(down.why.ends_with("has only servers of weight 0"), is_up, "{status}");
    }
    assert!(!with_servers(&["shop,BACKEND,UP,0,1,0,,0,0,0"], &[]).are_all_servers_down, "it only redirects");
}

#[test]
fn only_lost_active_servers_leave_a_backend_on_backups() {
    let on_backups =
        |servers: &[&str]| with_servers(&["shop,BACKEND,UP,0,1,0,,0,0,1"], servers).backends.on_backups;
    assert_eq!(Vec::from_iter(on_backups(&["shop,DOWN,0,L4CON", "shop,UP,1,L4OK"])), ["shop"]);
    assert!(on_backups(&["shop,UP,1,L4OK", "api,DOWN,0,L4CON"]).is_empty());
}

#[test]
fn a_backend_waits_only_for_its_own_servers() {
    let rows = ["shop,BACKEND,DOWN,0,1,0,,0,0,0", "mail,BACKEND,UP,0,1,0,,0,1,0"];
    let down =
        reader().sees(Instant::now(), "Uptime_sec: 1", &rows, &["shop,DOWN,0,L4CON", "mail,UP,0,INI"]).down;
    assert!(!down.is_total, "mail may work");
    let BackendStates { has_server, up, down, missing, .. } = down.backends;
    assert_eq!((has_server, up.len()), (None, 0));
    assert_eq!([down, missing].map(Vec::from_iter), [["shop"], ["typo"]]);
}

#[test]
fn a_tracking_server_waits_for_the_tracked_one() {
    for (check, is_known) in [("INI", false), ("L4OK", true)] {
        let checked = format!("checks,UP,0,{check},one,");
        let mut servers = ["shop,UP,0,,one,relay/one", "relay,UP,0,,one,checks/one", &checked];
        // The tracked server's row can be earlier or later.
        for _ in 0..servers.len() {
            let rows = ["shop,BACKEND,UP,0,1,0,,0,1,0"];
            let backends = reader().sees(Instant::now(), "Uptime_sec: 1", &rows, &servers).down.backends;
            assert_eq!((backends.up.contains("shop"), backends.are_some_unknown), (is_known, !is_known));
            servers.rotate_left(1);
        }
    }
}

const UNCHECKED: &str = "UP,0,INI";
const FAILED: &str = "DOWN,0,L4CON";
const PASSED: &str = "UP,0,L4OK";
const UNRESOLVED: &str = "MAINT (resolution),0,";

impl StatsInterpreter {
    /// Returns the state of the backend `shop` in the new process `pid`, given the state of its only server.
    fn sees_shop(&mut self, now: Instant, pid: u32, server: &str) -> &'static str {
        let row = if server.starts_with("UP") {
            "shop,BACKEND,UP,0,1,0,,0,1,0"
        } else {
            "shop,BACKEND,DOWN,0,1,0,,0,0,0"
        };
        let info = format!("Uptime_sec: 1\nPid: {pid}");
        let backends = self.sees(now, &info, &[row], &[&format!("shop,{server}")]).down.backends;
        match (backends.up.len(), backends.down.len()) {
            (0, 0) => "unknown",
            (0, _) => "down",
            _ => "up",
        }
    }
}

#[test]
fn a_reload_keeps_a_state_until_the_first_check() {
    let (mut reader, start) = (reader(), Instant::now());
    for (second, pid, server, state) in [
        (0, 1, FAILED, "down"),
        (1, 2, UNCHECKED, "down"),
        (119, 3, "UP,0,* INI", "down"),
        (120, 3, UNCHECKED, "unknown"),
        (121, 3, PASSED, "up"),
        (122, 4, UNCHECKED, "up"),
    ] {
        assert_eq!(
            reader.sees_shop(start + Duration::from_secs(second), pid, server),
            state,
            "second {second}"
        );
    }
    reader.on_haproxy_lost();
    assert_eq!(reader.sees_shop(start, 5, UNCHECKED), "unknown");
}

#[test]
fn a_remembered_state_is_marked_as_unchecked() {
    let (mut reader, now) = (reader(), Instant::now());
    reader.sees_shop(now, 1, PASSED);
    let rows = ["shop,BACKEND,UP,0,1,0,,0,1,0", "optional,BACKEND,UP,0,1,0,,0,1,0"];
    for (check, unchecked) in [("INI", vec!["shop"]), ("L4OK", vec![])] {
        let servers = [&format!("shop,UP,0,{check}"), "optional,UP,0,INI"];
        let backends = reader.sees(now, "Uptime_sec: 1\nPid: 2", &rows, &servers).down.backends;
        assert!(backends.up.contains("shop"));
        assert_eq!(Vec::from_iter(backends.unchecked), unchecked);
    }
}

#[test]
fn a_process_does_not_bridge_its_own_first_checks() {
    let (mut reader, now) = (reader(), Instant::now());
    assert_eq!([FAILED, UNCHECKED].map(|server| reader.sees_shop(now, 1, server)), ["down", "unknown"]);
}

#[test]
fn a_wait_for_dns_is_not_remembered() {
    let (mut reader, now) = (reader(), Instant::now());
    let readings = [(1, PASSED), (2, UNRESOLVED), (2, UNCHECKED), (3, UNRESOLVED), (4, UNCHECKED)];
    let states = readings.map(|(pid, server)| reader.sees_shop(now, pid, server));
    assert_eq!(states, ["up", "down", "up", "down", "up"]);
}

#[test]
fn required_backends_are_sorted_by_their_state() {
    let rows = [
        "db,BACKEND,DOWN,0,1,0,,0,0,0",
        "shop,BACKEND,UP,0,1,0,,0,1,0",
        "mail,FRONTEND,PAUSED,0,9,0,0,,,",
        "mail,BACKEND,UP,0,1,0,,0,1,0",
    ];
    let DownProxiesSummary { backends, why, .. } = reading("Pid: 1", &rows).down;
    let states = [backends.up, backends.down, backends.missing].map(Vec::from_iter);
    assert_eq!(states, [["shop"], ["mail"], ["typo"]]);
    assert!(why.starts_with("frontend mail is disabled"), "{why}");
}

#[test]
fn the_working_ones_of_several_backends_are_proposed() {
    let propose = |rows: &[&str]| {
        let answer = format!("Pid: 1\n\n# {}\n{}\n\n", ProxyStats::COLUMNS.join(","), rows.join("\n"));
        proposal(&stat::parse([answer], StatsOverviewParser::default()).unwrap().proxies)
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
    let answer = format!("Stopping: 0\n\n# {}\nweb,FRONTEND,OPEN\n\n", ProxyStats::COLUMNS.join(","));
    let parse = |answer: &str| stat::parse([answer], StatsOverviewParser::default());
    assert!(parse(&answer).is_some());
    assert!((0..answer.len()).all(|cut| parse(&answer[..cut]).is_none()));
    assert!(parse(&answer.replace("Stopping: 0", "Stopping: 1")).is_none());
}

#[test]
fn only_a_check_of_the_new_process_is_evidence() {
    let rows = ["shop,BACKEND,UP,0,1,0,,0,1,0"];
    // The last cell is the age of the server's state.
    for (servers, unchecked, restored) in [
        (&["shop,UP,0,L4OK,one,,0,4"][..], false, false),
        (&["shop,UP,0,L4OK,one,,0,900"], false, true),
        (&["shop,UP,0,L7OK,one,,0,900,0,0,"], false, true),
        (&["shop,UP,0,L7OK,one,,0,4,0,0,"], false, false),
        (&["shop,UP,0,* L7OK,one,,0,900,200,0,"], false, false),
        (&["shop,UP,0,L7OK,one,,0,900,0,0,(tcp-check)"], false, false),
        (&["shop,UP,0,L4OK,one,,0,900,,1,"], false, false),
        (&["checks,UP,0,L7OK,one,,0,900,200", "shop,UP,0,,one,checks/one,0,900"], false, false),
        (&["shop,DOWN 1/2,0,INI,one,,0,4"], true, false),
        (&["shop,UP 2/3,0,L4CON,one,,0,900"], true, false),
        (&["shop,UP,0,L4OK,one,,0,4", "shop,UP 1/3,1,INI,spare,,0,4"], false, false),
        (&["shop,DOWN,0,L4CON,one,,0,4", "shop,UP 1/3,1,INI,spare,,0,4"], true, false),
    ] {
        for mut reader in [reader(), StatsInterpreter::new([].into(), TrafficMeter::default())] {
            let backends = reader.sees(Instant::now(), "Uptime_sec: 3", &rows, servers).down.backends;
            let found = (backends.unchecked.contains("shop"), backends.restored.contains_key("shop"));
            assert_eq!(found, (unchecked, restored), "{servers:?}");
        }
    }
}

#[test]
fn a_required_backend_with_weight_0_is_marked() {
    let rows =
        ["shop,BACKEND,DOWN,0,1,0,,0,0,0", "mail,BACKEND,DOWN,0,1,0,,0,0,0", "other,BACKEND,UP,0,1,0,,0,1,0"];
    let backends = with_servers(&rows, &["shop,UP,0,L4OK", "mail,DOWN,0,L4CON"]).backends;
    assert_eq!((backends.down.len(), Vec::from_iter(backends.weightless)), (2, vec!["shop".to_owned()]));
}

#[test]
fn a_running_check_confirms_no_restored_state() {
    let (mut reader, start) = (reader(), Instant::now());
    for (second, pid, mode, check, idle_at) in [
        (0, 1, "tcp", "L4OK", Some(0)),
        (1, 1, "tcp", "L4OK", Some(1)),
        (30, 1, "tcp", "* L4OK", Some(1)),
        (31, 1, "tcp", "L4OK", Some(31)),
        (32, 2, "http", "* L4OK", None),
        (90, 2, "http", "L7OK", None),
        (91, 2, "tcp", "L7OK", Some(59)),
    ] {
        let (info, server) = (format!("Pid: {pid}"), format!("shop,UP,0,{check},one,,0,900"));
        let now = start + Duration::from_secs(second);
        let backend = format!("shop,BACKEND,UP,0,1,0,,0,1,0{}{mode}", ",".repeat(18));
        let backends = reader.sees(now, &info, &[&backend], &[&server]).down.backends;
        assert_eq!(backends.restored["shop"], idle_at.map(Duration::from_secs), "second {second}");
    }
}
