//! The growths of the counters are those of HAProxy 2.6 and 3.4 for ten clients.

use super::*;
use crate::servers::ServerStatsParser;
use crate::stat::{self, ServerStats, StatsOverviewParser};

/// Builds a table in which each row has the cells that its text names, as in `pxname=web stot=10`. Numbers are multiplied by
/// `times`.
fn table(columns: &[&str], rows: &[&str], times: u64) -> String {
    let line = |row: &&str| {
        let cells: BTreeMap<&str, &str> = row.split(' ').filter_map(|cell| cell.split_once('=')).collect();
        let cell = |column: &&str| {
            let text = cells.get(column).copied().unwrap_or_default();
            text.parse().map_or(text.to_owned(), |number: u64| (number * times).to_string())
        };
        Vec::from_iter(columns.iter().map(cell)).join(",")
    };
    format!("# {}\n{}", columns.join(","), Vec::from_iter(rows.iter().map(line)).join("\n"))
}

/// The growth of each row's counters in a second.
#[derive(Clone, Copy, Default)]
struct Second<'a> {
    frontend: &'a str,
    backend: &'a str,
    server: &'a str,
}

impl TrafficMeter {
    /// Reads the counters after `count` seconds. Returns the frontend's requests, answers and denials so far.
    fn sees(&mut self, start: Instant, pid: u64, count: u64, second: Second<'_>) -> [u64; 3] {
        let frontend = format!("pxname=web svname=FRONTEND status=OPEN mode=http {}", second.frontend);
        let backend = format!("pxname=app svname=BACKEND status=UP act=1 {}", second.backend);
        let answer = format!("Pid: 1\n\n{}\n\n", table(&ProxyStats::COLUMNS, &[&frontend, &backend], count));
        let servers =
            table(&ServerStats::COLUMNS, &[&format!("pxname=app {}", second.server)], count) + "\n\n";
        let now = start + Duration::from_secs(count);
        let overview = stat::parse([answer], StatsOverviewParser::default()).unwrap();
        let servers = stat::parse([servers], ServerStatsParser::new(now, &overview)).unwrap();
        self.add(now, pid, &overview.proxies, self.wants_servers(now).then_some(&servers));
        let FrontendCounters { requests, answered, denied, .. } =
            self.traffic().get("web").copied().unwrap_or_default();
        [requests, answered, denied]
    }
}

/// The traffic of the tenth second.
fn steady(mut meter: TrafficMeter, second: Second<'_>) -> [u64; 3] {
    let start = Instant::now();
    let totals: Vec<_> = (0..=10).map(|count| meter.sees(start, 1, count, second)).collect();
    std::array::from_fn(|at| totals[10][at] - totals[9][at])
}

#[test]
fn each_fate_of_a_request_is_counted() {
    for (fate, frontend, backend, traffic) in [
        ("served", "req_tot=10 hrsp_2xx=10", "hrsp_2xx=10", [10, 10, 0]),
        ("not found", "req_tot=10 hrsp_4xx=10", "hrsp_4xx=10", [10, 10, 0]),
        ("redirected", "req_tot=10 hrsp_3xx=10 intercepted=10", "", [10, 10, 0]),
        ("a cancelled download", "req_tot=10 hrsp_2xx=10", "hrsp_2xx=10 cli_abrt=10", [10, 10, 0]),
        ("no backend", "req_tot=10 hrsp_5xx=10", "", [10, 0, 0]),
        ("hangs", "req_tot=10", "", [10, 0, 0]),
        ("gives up on a response", "req_tot=10 hrsp_4xx=10", "hrsp_4xx=10 cli_abrt=10", [10, 0, 0]),
        ("gives up on a connection", "req_tot=10 hrsp_other=10", "hrsp_other=10 cli_abrt=10", [10, 0, 0]),
        ("garbage", "req_tot=10 hrsp_4xx=10 ereq=10", "", [0, 0, 0]),
        ("deny", "req_tot=10 hrsp_4xx=10 dreq=10", "", [0, 0, 10]),
        ("deny with a 5xx", "req_tot=10 hrsp_5xx=10 dreq=10", "", [10, 0, 0]),
        ("reject a request", "req_tot=10 hrsp_other=10 dreq=10", "", [0, 0, 10]),
        ("reject robots early, and fail", "req_tot=10 hrsp_5xx=10 hrsp_other=20 dreq=20", "", [10, 0, 10]),
        ("reject robots early, and serve", "req_tot=10 hrsp_2xx=10 hrsp_other=20 dreq=20", "", [10, 10, 10]),
        ("reject", "dcon=6 dses=4", "", [0, 0, 10]),
        ("denials and failures", "req_tot=10 hrsp_4xx=7 dreq=7 hrsp_5xx=3", "", [3, 0, 7]),
        ("TCP", "mode=tcp stot=10 bout=900", "", [10, 10, 0]),
        ("TCP without a server", "mode=tcp stot=10", "", [10, 0, 0]),
    ] {
        assert_eq!(
            steady(TrafficMeter::default(), Second { frontend, backend, server: "" }),
            traffic,
            "{fate}"
        );
    }
}

#[test]
fn an_open_stream_is_answered() {
    let streams = Second { frontend: "req_tot=10", backend: "", server: "hrsp_1xx=4 hrsp_2xx=6" };
    assert_eq!(steady(TrafficMeter::default(), streams), [10, 10, 0]);
    let of_another_frontend = Second { frontend: "req_tot=10 hrsp_5xx=10", backend: "econ=1", ..streams };
    assert_eq!(steady(TrafficMeter::default(), of_another_frontend), [10, 0, 0]);
}

#[test]
fn the_own_health_check_is_no_client() {
    let second = Second { frontend: "req_tot=14 hrsp_2xx=10 intercepted=10 hrsp_5xx=4", ..Second::default() };
    assert_eq!(steady(TrafficMeter::new(Some(Duration::from_millis(100))), second), [4, 0, 0]);
}

#[test]
fn a_frontend_for_health_checks_takes_them_all() {
    let (mut meter, start) = (TrafficMeter::new(Some(Duration::from_millis(100))), Instant::now());
    let rows = [("health", 10), ("web", 6)].map(|(name, count)| {
        format!(
            "pxname={name} svname=FRONTEND mode=http req_tot={count} hrsp_3xx={count} intercepted={count}"
        )
    });
    let [_, traffic] = [0, 1].map(|second| {
        let answer = format!("Pid: 1\n\n{}\n\n", table(&ProxyStats::COLUMNS, &[&rows[0], &rows[1]], second));
        let overview = stat::parse([answer], StatsOverviewParser::default()).unwrap();
        meter.add(start + Duration::from_secs(second), 1, &overview.proxies, None);
        meter.traffic()
    });
    assert_eq!((traffic.get("health"), traffic["web"].answered), (None, 6));
}

#[test]
fn a_reload_adds_no_traffic() {
    let (mut meter, start) = (TrafficMeter::default(), Instant::now());
    let second = Second { frontend: "req_tot=10 hrsp_2xx=10", ..Second::default() };
    let totals =
        [(1, 0), (1, 1), (2, 50), (2, 51)].map(|(pid, count)| meter.sees(start, pid, count, second)[0]);
    assert_eq!(totals, [0, 10, 10, 20]);
    assert!(!meter.wants_servers(start));
}
