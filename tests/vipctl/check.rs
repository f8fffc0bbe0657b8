//! `vipctl check` against vipd's server for external checks, which runs inside the test process.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "tests")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use vipd_config::{ActiveConfig, Config};
use vipd_health::external::protocol::{
    CheckerConnection, CheckerHello, ExternalCheckOutcome, MessageToChecker,
};
use vipd_health::external::serve;
use vipd_model::{DownProxiesSummary, Health, HealthSummary, SERVER_SPREAD};

const BOUND: Duration = Duration::from_secs(30);

/// A check that runs often, with a timeout that is long enough for a loaded machine.
const QUICK_CHECK: &str = "a = { interval_ms = 20, timeout_ms = 20000, fall = 1, rise = 1 }";

/// The uids of `nobody` and `daemon` on Debian.
const NOBODY: u32 = 65534;
const DAEMON: u32 = 1;

struct Member {
    dir: tempfile::TempDir,
    config: watch::Sender<ActiveConfig>,
    /// The result of vipd's own checks.
    own: watch::Sender<HealthSummary>,
    health: watch::Receiver<HealthSummary>,
}

fn own_uid() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Unless `checks` name a user, they belong to the user who runs the test.
fn in_force(dir: &tempfile::TempDir, checks: &str) -> ActiveConfig {
    let own = checks.replace('{', &format!("{{ user = \"{}\",", own_uid())).replace(",}", " }");
    let checks = if checks.contains("user =") { checks } else { &own };
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\npeer.listen = \"127.0.0.1:7400\"\nadmin.socket = \"{}/admin.sock\"\n\
         vip.addresses = [\"192.168.77.10/32\"]\naws.route_tables = [\"rtb-0a\"]\ntls.insecure = true\n\
         [[members]]\nname = \"az-a\"\npeer = \"127.0.0.1:7400\"\n[health.checks]\n{checks}\n",
        dir.path().display()
    );
    ActiveConfig::new(Arc::new(Config::parse(text.as_bytes(), "test", None).unwrap()))
}

impl Member {
    /// Starts the server. `checks` are the lines of `[health.checks]`.
    fn start(checks: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let config = watch::Sender::new(in_force(&dir, checks));
        let own = watch::Sender::new(HealthSummary::default());
        let health = serve(config.subscribe(), own.subscribe()).unwrap();
        Self { dir, config, own, health }
    }

    fn reload(&self, checks: &str) {
        self.config.send_replace(in_force(&self.dir, checks));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Starts `vipctl check ARGUMENTS` as the user `uid`, in the member's directory.
    fn checker_as(&self, uid: u32, arguments: &[&str]) -> Child {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipctl"));
        if uid != own_uid() {
            command = Command::new("setpriv");
            command.args([format!("--reuid={uid}"), format!("--regid={uid}"), "--clear-groups".into()]);
            command.arg(env!("CARGO_BIN_EXE_vipctl"));
        }
        command.arg("check");
        command.arg(format!("--endpoint=unix:{}", self.path("admin.sock").display())).args(arguments);
        command.current_dir(self.dir.path()).stdout(Stdio::null()).stderr(Stdio::piped());
        command.kill_on_drop(true).spawn().unwrap()
    }

    fn checker(&self, script: &str) -> Child {
        self.checker_as(own_uid(), &["--", "sh", "-c", script])
    }

    /// Opens a connection on which the test itself plays the checker.
    async fn connect(&self) -> CheckerConnection {
        let mut connection =
            CheckerConnection::new(UnixStream::connect(self.path("admin.sock.check")).await.unwrap());
        connection.send(&CheckerHello { name: None }).await.unwrap();
        connection
    }

    async fn wait_for_health(&mut self, is: impl Fn(&Health) -> bool) -> Health {
        let seen = timeout(BOUND, self.health.wait_for(|checkup| is(&checkup.health)))
            .await
            .map(|seen| seen.unwrap().health.clone());
        seen.unwrap_or_else(|_| panic!("the health is still {:?}", *self.health.borrow()))
    }

    async fn wait_until_healthy(&mut self) {
        self.wait_for_health(|health| *health == Health::Healthy).await;
    }

    async fn wait_for_failure(&mut self, words: &str) -> Health {
        self.wait_for_health(|health| matches!(health, Health::Unhealthy(why) if why.contains(words))).await
    }

    /// Waits until a command has written a whole line into the file, and returns the line.
    async fn wait_for_line(&self, file: &str) -> String {
        let read = || std::fs::read_to_string(self.path(file)).unwrap_or_default();
        until(file, || read().contains('\n')).await;
        read().lines().next().unwrap().to_owned()
    }
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let wait = async {
        while !holds() {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(BOUND, wait).await.expect(what);
}

/// Waits until the process has died. A zombie counts as dead, because the test's container may have no init that reaps
/// it.
async fn wait_for_death(pid: &str) {
    let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat"));
    until("the process dies", || !stat().is_ok_and(|stat| !stat.contains(") Z "))).await;
}

fn signal(checker: &Child, signal: Signal) {
    kill_process(Pid::from_raw(checker.id().unwrap().cast_signed()).unwrap(), signal).unwrap();
}

async fn assert_exits(checker: Child, code: i32, words: &str) {
    let output = timeout(BOUND, checker.wait_with_output()).await.unwrap().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{}: {said}", output.status);
}

/// Waits for the next request to run the command, and returns its timeout in milliseconds.
async fn wait_for_request(connection: &mut CheckerConnection) -> u64 {
    match timeout(BOUND, connection.receive()).await.unwrap().unwrap() {
        MessageToChecker::Run { timeout_ms, .. } => timeout_ms,
        MessageToChecker::Refuse(refusal) => panic!("{refusal:?}"),
    }
}

/// Sends an outcome, and waits for the next request. vipd has counted the outcome by then.
async fn report(connection: &mut CheckerConnection, outcome: ExternalCheckOutcome) -> u64 {
    connection.send(&outcome).await.unwrap();
    wait_for_request(connection).await
}

/// The first line of the command's output becomes the reason.
#[tokio::test]
async fn the_exit_code_decides_the_health() {
    let mut member = Member::start(QUICK_CHECK);
    let _checker = member.checker(
        r"test -e down || exit 0; printf '\n disk\033[2J full\342\200\256\377\n' >&2; yes | head -c 1000000; exit 3",
    );
    member.wait_until_healthy().await;
    std::fs::write(member.path("down"), "").unwrap();
    let why = "external check a: the command failed (exit status: 3): disk [2J full \u{fffd}";
    assert_eq!(member.wait_for_failure("").await, Health::Unhealthy(why.to_owned()));
    std::fs::remove_file(member.path("down")).unwrap();
    member.wait_until_healthy().await;
}

#[tokio::test]
async fn a_timeout_kills_the_whole_process_group() {
    let mut member = Member::start("a = { timeout_ms = 500 }");
    let _checker = member.checker("trap '' TERM; sleep 600 & echo $! >>child; wait");
    member.wait_for_failure("killed after 500 ms").await;
    wait_for_death(&member.wait_for_line("child").await).await;
}

#[tokio::test]
async fn a_background_process_dies_with_its_run() {
    let mut member = Member::start("a = { timeout_ms = 600000 }");
    let _checker = member.checker("sleep 600 & echo $! >>child");
    member.wait_until_healthy().await;
    wait_for_death(&member.wait_for_line("child").await).await;
}

#[tokio::test]
async fn a_checker_restart_is_tolerated() {
    let mut member = Member::start(QUICK_CHECK);
    let first = member.checker("test -e hang || exit 0; echo $$ >pid; exec sleep 600");
    member.wait_until_healthy().await;
    std::fs::write(member.path("hang"), "").unwrap();
    let command = member.wait_for_line("pid").await;
    signal(&first, Signal::TERM);
    assert_exits(first, 0, "").await;
    wait_for_death(&command).await;
    let mut second = member.connect().await;
    wait_for_request(&mut second).await;
    report(&mut second, ExternalCheckOutcome::Passed).await;
    assert!(!member.health.has_changed().unwrap(), "{:?}", member.health.borrow().health);
}

#[tokio::test]
async fn a_missing_checker_is_a_failure() {
    let mut member = Member::start("a = { interval_ms = 600000, fall = 100 }");
    member.own.send_replace(Health::Healthy.into());
    assert!(member.wait_for_health(|_| true).await.is_unknown());
    member.wait_for_failure("no checker reports; start it with systemctl enable --now vipd-check@a").await;
}

#[tokio::test]
async fn a_dead_checker_is_a_failure() {
    let mut member = Member::start("a = { interval_ms = 600000, timeout_ms = 20000, fall = 100 }");
    let checker = member.checker("true");
    member.wait_until_healthy().await;
    signal(&checker, Signal::KILL);
    member.wait_for_failure("no checker reports").await;
}

#[tokio::test]
async fn a_crash_loop_is_a_failure() {
    let member = Member::start(QUICK_CHECK);
    let crash_loop = async {
        while !member.health.borrow().health.is_unhealthy() {
            wait_for_request(&mut member.connect().await).await;
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(BOUND, crash_loop).await.unwrap();
}

#[tokio::test]
async fn a_hung_checker_fails_until_it_resumes() {
    let mut member = Member::start("a = { interval_ms = 20, timeout_ms = 1000, fall = 1, rise = 1 }");
    let checker = member.checker("true");
    member.wait_until_healthy().await;
    signal(&checker, Signal::STOP);
    member.wait_for_failure("sent no result in time").await;
    signal(&checker, Signal::CONT);
    member.wait_until_healthy().await;
}

/// A reload changes the timeout and the counts, but keeps the verdict.
#[tokio::test]
async fn rise_and_fall_count_results() {
    let mut member = Member::start("a = { interval_ms = 10, timeout_ms = 20000, fall = 3, rise = 2 }");
    let mut checker = member.connect().await;
    assert_eq!(wait_for_request(&mut checker).await, 20000);
    let failed = || ExternalCheckOutcome::Failed { reason: format!("no\n{}", "x".repeat(1000)) };
    let unhealthy = Health::Unhealthy(format!("external check a: no {}", "x".repeat(197)));
    // The first result sets the verdict, regardless of `rise` and `fall`.
    let (up, down) = (&Health::Healthy, &unhealthy);
    for (passes, expected) in
        [(false, down), (true, down), (true, up), (false, up), (false, up), (false, down)]
    {
        report(&mut checker, if passes { ExternalCheckOutcome::Passed } else { failed() }).await;
        assert_eq!(member.health.borrow_and_update().health, *expected);
    }
    member.reload("a = { interval_ms = 10, timeout_ms = 21000, fall = 50, rise = 3 }");
    assert_eq!(report(&mut checker, failed()).await, 21000);
    for _ in 0..2 {
        report(&mut checker, ExternalCheckOutcome::Passed).await;
    }
    assert!(!member.health.has_changed().unwrap(), "{:?}", member.health.borrow().health);
    report(&mut checker, ExternalCheckOutcome::Passed).await;
    assert_eq!(member.health.borrow().health, Health::Healthy);
}

#[tokio::test]
async fn a_passing_command_does_not_override_haproxy() {
    let mut member = Member::start(QUICK_CHECK);
    let _checker = member.checker("true");
    member.wait_until_healthy().await;
    for own in [Health::Absent("no socket".to_owned()), Health::Unhealthy("frozen".to_owned())] {
        member.own.send_replace(own.clone().into());
        member.wait_for_health(|health| *health == own).await;
    }
}

#[tokio::test]
async fn a_busy_haproxy_excuses_a_timeout() {
    let member = Member::start(QUICK_CHECK);
    let mut checker = member.connect().await;
    wait_for_request(&mut checker).await;
    let timed_out = || ExternalCheckOutcome::TimedOut { reason: "killed".to_owned() };
    for (is_busy, outcome, is_healthy) in [
        (true, ExternalCheckOutcome::Passed, true),
        (true, timed_out(), true),
        (true, ExternalCheckOutcome::Failed { reason: "no".to_owned() }, false),
        (true, timed_out(), false),
        (false, ExternalCheckOutcome::Passed, true),
        (false, timed_out(), false),
    ] {
        member.own.send_modify(|own| own.busy = is_busy.then(|| "maxconn".to_owned()));
        let case = format!("{outcome:?}, busy: {is_busy}");
        report(&mut checker, outcome).await;
        assert_eq!(member.health.borrow().health == Health::Healthy, is_healthy, "{case}");
    }
}

/// A command such as curl may give up by itself, before the check's timeout.
#[tokio::test]
async fn a_busy_haproxy_excuses_a_slow_failure() {
    let member = Member::start(QUICK_CHECK);
    let mut checker = member.connect().await;
    wait_for_request(&mut checker).await;
    report(&mut checker, ExternalCheckOutcome::Passed).await;
    member.own.send_modify(|own| own.busy = Some("maxconn".to_owned()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    report(&mut checker, ExternalCheckOutcome::Failed { reason: "curl: (28)".to_owned() }).await;
    assert_eq!(member.health.borrow().health, Health::Healthy);
}

#[tokio::test]
async fn a_command_is_judged_like_http_checks() {
    let member = Member::start(QUICK_CHECK);
    let mut checker = member.connect().await;
    wait_for_request(&mut checker).await;
    let proxies_down = Some(DownProxiesSummary { count: 1, ..DownProxiesSummary::default() });
    member.own.send_replace(HealthSummary { is_throttled: true, proxies_down, ..HealthSummary::default() });
    report(&mut checker, ExternalCheckOutcome::Passed).await;
    report(&mut checker, ExternalCheckOutcome::TimedOut { reason: "killed".to_owned() }).await;
    assert_eq!(member.health.borrow().health, Health::Healthy, "a rate limit delays the command too");
    report(&mut checker, ExternalCheckOutcome::Failed { reason: "503".to_owned() }).await;
    assert_eq!(member.health.borrow().spread, SERVER_SPREAD, "the others notice the lost servers later");
}

/// The same command may fail on the other members a little later. A missing checker affects only this host.
#[tokio::test]
async fn only_a_failed_command_may_be_shared() {
    let mut member = Member::start(QUICK_CHECK);
    let checker = member.checker("false");
    member.wait_for_failure("exit status: 1").await;
    assert!(member.health.borrow().spread > Duration::ZERO);
    drop(checker);
    member.wait_for_failure("no checker reports").await;
    assert_eq!(member.health.borrow().spread, Duration::ZERO);
}

#[tokio::test]
#[ignore = "test.sh: it needs root"]
async fn only_root_and_the_configured_user_report() {
    assert!(rustix::process::geteuid().is_root(), "this test changes users: run it as root");
    let of = |user: &str| format!("a = {{ timeout_ms = 20000, rise = 1, user = \"{user}\" }}");
    let mut member = Member::start(&of("nobody"));
    let refused = |uid| format!("uid {uid} may not report for the check a");
    assert_exits(member.checker_as(DAEMON, &["--", "true"]), 4, &refused(DAEMON)).await;
    let checker = member.checker_as(NOBODY, &["--", "true"]);
    member.wait_until_healthy().await;
    // A reload also applies to a checker that is connected.
    member.reload(&of("1"));
    assert_exits(checker, 4, &refused(NOBODY)).await;
    let checker = member.checker_as(DAEMON, &["--", "false"]);
    member.wait_for_failure("exit status: 1").await;
    member.reload(&of("nobody"));
    assert_exits(checker, 4, &refused(DAEMON)).await;
    let _checker = member.checker_as(0, &["--", "true"]);
    member.wait_until_healthy().await;
    std::fs::set_permissions(member.dir.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
    assert_exits(member.checker_as(NOBODY, &["--", "true"]), 5, "enter the socket's directory").await;
}

#[tokio::test]
async fn usage_errors_are_explained() {
    let mut member = Member::start("");
    assert_exits(member.checker("true"), 2, "add [health.checks.NAME] to vipd.toml").await;
    member.reload(QUICK_CHECK);
    let first = member.checker("true");
    member.wait_until_healthy().await;
    assert_exits(
        member.checker("true"),
        4,
        &format!("already has a checker: process {}", first.id().unwrap()),
    )
    .await;
    member.reload(&format!("{QUICK_CHECK}\nb = {{}}"));
    for (arguments, words) in [
        (&["--", "true"][..], "several checks: a, b"),
        (&["--name", "c", "--", "true"], "no check c, only a, b"),
        (&["--name", "b", "--", "/no/such"], "\"/no/such\" is not a program"),
        (&["--name", "b", "--", "pidof nginx"], "sh -c"),
        (&["--endpoint", "http://127.0.0.1:9", "--", "true"], "one member on this host"),
    ] {
        assert_exits(member.checker_as(own_uid(), arguments), 2, words).await;
    }
    // The first checker stays bound to the check a. It does not switch to b, although it was started without `--name`.
    member.reload("b = {}");
    assert_exits(first, 2, "no check a, only b").await;
    member.reload("");
    member.wait_for_health(|health| *health == Health::NotChecked).await;
}

#[tokio::test]
async fn bad_connections_do_not_disturb_a_checker() {
    let member = Member::start(QUICK_CHECK);
    let mut checker = member.connect().await;
    wait_for_request(&mut checker).await;
    let connect = async || UnixStream::connect(member.path("admin.sock.check")).await.unwrap();
    // The limits on line length and on connections must apply before the five-second deadline for naming a check.
    let is_closed = async |stream: &mut UnixStream| {
        matches!(timeout(Duration::from_secs(4), stream.read(&mut [0])).await, Ok(Ok(0) | Err(_)))
    };
    let mut endless = connect().await;
    endless.write_all(&[b' '; 4096]).await.unwrap();
    assert!(is_closed(&mut endless).await);
    let mut idle = Vec::new();
    for _ in 0..=64 {
        idle.push(connect().await);
    }
    assert!(is_closed(&mut idle[0]).await);
    report(&mut checker, ExternalCheckOutcome::Passed).await;
    assert_eq!(member.health.borrow().health, Health::Healthy);
}
