use std::assert_matches;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

use super::*;
use crate::stat::{ProxyStats, ServerStats};
use crate::traffic::TrafficMeter;
use vipd_model::{BackendStates, DownProxiesSummary};

const NEW: &str = "Pid: 1\nUptime_sec: 9";
const UP: &str = "shop,BACKEND,UP,0,1,0,,0,1,0";
const DOWN: &str = "shop,BACKEND,DOWN,0,1,0,,0,0,0";
const PASSED: &str = "shop,UP,0,L4OK,one\n\n";

/// A poller that requires the backend `shop`, and the runtime socket that it reads.
struct Bench {
    _directory: tempfile::TempDir,
    listener: UnixListener,
    poller: StatsPoller,
    /// The table that HAProxy has begun to send.
    table: Option<UnixStream>,
}

async fn accept(listener: &UnixListener, command: &[u8]) -> UnixStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    let mut received = command.to_vec();
    stream.read_exact(&mut received).await.unwrap();
    assert_eq!(received, command);
    stream
}

async fn send_overview(listener: &UnixListener, info: &str, rows: &str) {
    let overview = format!("{info}\n\n# {}\n{rows}\n\n", ProxyStats::COLUMNS.join(","));
    accept(listener, StatsOverview::COMMANDS).await.write_all(overview.as_bytes()).await.unwrap();
}

fn other_servers(kibibytes: usize) -> String {
    format!("{},UP,0,INI,one\n", "x".repeat(1010)).repeat(kibibytes)
}

impl Bench {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("admin.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let poller = StatsPoller::new(
            path,
            StatsInterpreter::new(["shop".to_owned()].into(), TrafficMeter::default()),
        );
        Self { _directory: directory, listener, poller, table: None }
    }

    /// Takes one reading. If that asks for the servers, HAProxy sends the beginning of a large table, and holds back the rest.
    async fn attempt(&mut self, info: &str, rows: &str) -> StatsPollOutcome {
        let haproxy = async {
            send_overview(&self.listener, info, rows).await;
            let table = self.table.insert(accept(&self.listener, SERVERS_COMMAND).await);
            let head = format!(
                "# {}\n{}",
                ServerStats::COLUMNS.join(","),
                other_servers(query::SMALL_RESPONSE >> 10)
            );
            table.write_all(head.as_bytes()).await.unwrap();
            std::future::pending().await
        };
        tokio::select! {
            attempt = self.poller.read(drop) => attempt,
            never = haproxy => never,
        }
    }

    async fn read(&mut self, info: &str, rows: &str) -> DownProxiesSummary {
        self.attempt(info, rows).await.reading.unwrap().down
    }

    async fn backends(&mut self, info: &str, rows: &str) -> BackendStates {
        self.read(info, rows).await.backends
    }

    /// Sends the `rest` of the table, and waits until the next reading will find it. Unless the table is huge, the pause after it is
    /// over by then.
    async fn end_table(&mut self, rest: &str) {
        let _ = self.table.take().unwrap().write_all(rest.as_bytes()).await;
        let fetching = &mut self.poller.large.fetching;
        let result = fetching.join_next().await.unwrap().unwrap();
        let task = fetching.spawn(std::future::ready(result));
        while !task.is_finished() {
            tokio::task::yield_now().await;
        }
        skip(Duration::from_secs(1)).await;
    }
}

async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

#[tokio::test]
async fn a_small_table_is_part_of_its_reading() {
    for (rows, is_read) in [(PASSED, true), (PASSED.trim_end(), false)] {
        let mut bench = Bench::new();
        let load = std::cell::OnceCell::new();
        let haproxy = async {
            send_overview(&bench.listener, "Maxconn: 100\nCurrConns: 100", UP).await;
            let mut table = accept(&bench.listener, SERVERS_COMMAND).await;
            assert_matches!(
                load.get(),
                Some(HaproxyOverload::Full(_)),
                "the load does not wait for the servers"
            );
            table
                .write_all(format!("# {}\n{rows}", ServerStats::COLUMNS.join(",")).as_bytes())
                .await
                .unwrap();
        };
        let ((), attempt) = tokio::join!(haproxy, bench.poller.read(|early| load.set(early).unwrap()));
        assert_eq!(attempt.reading.unwrap().down.backends.up.contains("shop"), is_read);
    }
}

#[tokio::test]
async fn a_large_table_is_read_whole_or_not_believed() {
    for (kibibytes, end, is_read, is_too_large) in [
        (6 << 10, PASSED, true, false),
        (1, PASSED.trim_end(), false, false),
        (130 << 10, PASSED, false, true),
    ] {
        // Making the table can take longer than vipd waits for it.
        let rest = other_servers(kibibytes) + end;
        let mut bench = Bench::new();
        bench.read(NEW, UP).await;
        bench.end_table(&rest).await;
        // The second reading has no new table.
        for _ in 0..2 {
            let attempt = bench.attempt(NEW, UP).await;
            let backends = attempt.reading.unwrap().down.backends;
            assert_eq!(
                (backends.up.contains("shop"), attempt.is_too_large),
                (is_read, is_too_large),
                "{kibibytes}"
            );
        }
    }
}

#[tokio::test]
async fn backends_do_not_wait_for_a_large_table() {
    let mut bench = Bench::new();
    bench.read(NEW, UP).await;
    bench.end_table(PASSED).await;
    for row in [UP, DOWN, UP, DOWN] {
        let backends = bench.backends(NEW, row).await;
        assert_eq!((backends.up.contains("shop"), backends.down.contains("shop")), (row == UP, row == DOWN));
        assert!(backends.weightless.is_empty(), "the server was up before the backend went down");
        assert!(bench.poller.large.is_fetching());
    }
}

/// Each reading finds a new process. A busy machine can make some tables late, but not all.
#[tokio::test]
async fn constant_reloads_hide_no_backend() {
    let mut bench = Bench::new();
    let table = format!(
        "# {}\n{}{PASSED}",
        ServerStats::COLUMNS.join(","),
        other_servers(query::SMALL_RESPONSE >> 10)
    );
    for pid in 1..50 {
        let haproxy = async {
            send_overview(&bench.listener, &format!("Pid: {pid}\nUptime_sec: 0"), UP).await;
            accept(&bench.listener, SERVERS_COMMAND).await.write_all(table.as_bytes()).await.unwrap();
        };
        let ((), attempt) = tokio::join!(haproxy, bench.poller.read(drop));
        if attempt.reading.unwrap().down.backends.unchecked.is_empty() {
            return;
        }
    }
    panic!("no reading has used its own table");
}

#[tokio::test]
async fn only_the_servers_pause_after_a_large_table() {
    let mut bench = Bench::new();
    bench.read(NEW, UP).await;
    bench.end_table(&(other_servers(100 << 10) + PASSED)).await;
    assert!(bench.attempt(NEW, UP).await.pause < crate::READING_INTERVAL);
    assert!(bench.table.is_none());
    skip(Duration::from_secs(13)).await;
    bench.read(NEW, UP).await;
    assert!(bench.table.is_some());
}

#[tokio::test]
async fn a_table_says_nothing_about_the_next_process() {
    for next in ["Pid: 2\nUptime_sec: 9", "Pid: 1\nUptime_sec: 0"] {
        let mut bench = Bench::new();
        bench.read(NEW, UP).await;
        bench.end_table(PASSED).await;
        assert!(bench.backends(NEW, UP).await.unchecked.is_empty());
        bench.end_table(PASSED).await;
        assert!(bench.backends(next, UP).await.unchecked.contains("shop"), "{next}");
        bench.end_table(PASSED).await;
        assert!(bench.backends(next, UP).await.unchecked.is_empty(), "{next}");
    }
}

#[tokio::test]
async fn a_table_outlasts_a_failed_one_for_a_while() {
    let mut bench = Bench::new();
    bench.read(NEW, UP).await;
    bench.end_table(PASSED).await;
    bench.read(NEW, UP).await;
    bench.end_table("").await;
    assert!(bench.backends(NEW, UP).await.up.contains("shop"));
    skip(TABLE_MEMORY).await;
    assert!(bench.backends(NEW, UP).await.are_some_unknown);
}

#[tokio::test]
async fn a_backend_that_comes_up_after_the_table_waits_for_its_checks() {
    let empty = "shop,BACKEND,UP,0,1,0,,0,0,0";
    for (row, servers, is_up) in [
        (DOWN, "shop,DOWN,0,L4CON,one\n\n", true),
        (DOWN, "shop,MAINT (resolution),0,,one\n\n", false),
        (empty, "\n", false),
    ] {
        let mut bench = Bench::new();
        bench.read(NEW, row).await;
        bench.end_table(servers).await;
        let backends = bench.backends(NEW, UP).await;
        assert_eq!(
            (backends.up.contains("shop"), backends.unchecked.contains("shop")),
            (is_up, true),
            "{servers}"
        );
    }
}

#[tokio::test]
async fn a_restored_state_is_as_old_as_its_table() {
    let mut bench = Bench::new();
    bench.read(NEW, UP).await;
    bench.end_table("shop,UP,0,L4OK,one,,0,900\n\n").await;
    assert_eq!(bench.backends(NEW, UP).await.restored["shop"], Some(Duration::ZERO));
}

#[tokio::test]
async fn a_reload_does_not_change_who_is_on_backups() {
    let row = "shop,BACKEND,UP,0,1,0,,0,0,1";
    for (first_server, is_on_backups) in [("shop,DOWN,0,L4CON,one", true), ("shop,DOWN,1,L4CON,one", false)] {
        let mut bench = Bench::new();
        bench.read(NEW, row).await;
        bench.end_table(&format!("{first_server}\nshop,UP,1,L4OK,spare\n\n")).await;
        for info in [NEW, "Pid: 2"] {
            let backends = bench.backends(info, row).await;
            assert_eq!(backends.on_backups.contains("shop"), is_on_backups, "{first_server}, {info}");
        }
    }
}

#[tokio::test]
async fn open_streams_are_answered_between_large_tables() {
    let rows = |requests| format!("web,FRONTEND,OPEN,0,9,0,0,,,,,,{requests}{}http\n{UP}", ",".repeat(15));
    let mut bench = Bench::new();
    let mut traffic = None;
    for second in 0..10 {
        traffic = bench.read(NEW, &rows(10 * second)).await.traffic.remove("web");
        assert!(traffic.is_none_or(|web| web.answered == web.requests), "second {second}: {traffic:?}");
        if second % 3 == 2 {
            bench.end_table(&format!("shop,UP,0,L4OK,one,,,,,,,{}\n\n", 10 * (second - 2))).await;
        }
    }
    assert_eq!(traffic.unwrap().answered, 60);
}
