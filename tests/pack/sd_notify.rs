//! vipd against a socket that plays systemd.

use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::harness::package::config;
use crate::harness::stall::stall;
use crate::harness::tools::{BOUND, holds, until};

/// The value of `WatchdogSec=` in these tests. vipd pings three times within it.
const WATCHDOG_TIMEOUT: Duration = Duration::from_millis(1500);

/// A vipd in its own network namespace, and the socket that it notifies.
struct Member {
    dir: TempDir,
    vipd: Child,
    socket: UnixDatagram,
}

impl Member {
    fn start(members: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("vipd.toml"), config(dir.path(), members)).unwrap();
        let notify = dir.path().join("notify");
        let socket = UnixDatagram::bind(&notify).unwrap();
        // `unshare` and `sh` both exec, so the child's PID is vipd's.
        let vipd = Command::new("unshare")
            .args(["-n", "sh", "-c", "ip link set lo up && exec \"$0\" --config \"$1\""])
            .arg(env!("CARGO_BIN_EXE_vipd"))
            .arg(dir.path().join("vipd.toml"))
            .env("NOTIFY_SOCKET", &notify)
            .env("WATCHDOG_USEC", WATCHDOG_TIMEOUT.as_micros().to_string())
            .env("AWS_ACCESS_KEY_ID", "none")
            .env("AWS_SECRET_ACCESS_KEY", "none")
            .stderr(Stdio::from(std::fs::File::create(dir.path().join("log")).unwrap()))
            .spawn()
            .unwrap();
        Self { dir, vipd, socket }
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    /// Returns the next message, or `None` if none arrives within `bound`.
    fn receive(&self, bound: Duration) -> Option<String> {
        self.socket.set_read_timeout(Some(bound)).unwrap();
        let mut bytes = [0; 1024];
        // A read with a timeout is not restarted after a signal, such as the SIGCHLD of another test's process.
        let n = rustix::io::retry_on_intr(|| rustix::io::read(&self.socket, &mut bytes[..])).ok()?;
        Some(String::from_utf8_lossy(&bytes[..n]).into_owned())
    }

    /// Waits for a message that starts with `wanted`. Returns the messages that came before it.
    fn wait_for(&self, wanted: &str) -> Vec<String> {
        let (start, mut before) = (Instant::now(), Vec::new());
        while start.elapsed() < BOUND {
            match self.receive(BOUND) {
                Some(message) if message.starts_with(wanted) => return before,
                Some(message) => before.push(message),
                None => break,
            }
        }
        panic!("{wanted} never came, but {before:?}\n{}", self.log());
    }

    fn wait_for_pings(&self) {
        for _ in 0..4 {
            self.wait_for("WATCHDOG=1");
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.vipd), signal).unwrap();
    }

    fn wait_for_exit(&mut self) -> ExitStatus {
        let log = self.log();
        until("vipd ends", BOUND + BOUND, || self.vipd.try_wait().unwrap().ok_or_else(|| log.clone()))
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        let _ = self.vipd.kill();
        let _ = self.vipd.wait();
    }
}

#[test]
#[ignore = "test.sh: it needs root"]
fn vipd_reports_ready_owning_and_stopping() {
    let mut member = Member::start(&["az-a"]);
    let before = member.wait_for("READY=1");
    assert!(before.iter().any(|message| message == "STATUS=owns the VIP"), "ready too early: {before:?}");
    assert!(member.dir.path().join("admin.sock").exists(), "ready, but the socket is not served");
    member.wait_for_pings();
    member.signal(Signal::TERM);
    member.wait_for("STOPPING=1");
    assert_eq!(member.wait_for_exit().code(), Some(0), "{}", member.log());
}

/// As sd_notify(3) requires, vipd sends RELOADING=1 with the time. It sends READY=1 once it has applied or refused the
/// new file.
#[test]
#[ignore = "test.sh: it needs root"]
fn a_reload_reports_its_start_and_end() {
    let member = Member::start(&["az-a"]);
    member.wait_for("READY=1");
    let file = member.dir.path().join("vipd.toml");
    let good = std::fs::read_to_string(&file).unwrap();
    for (text, words) in [
        (format!("{good}[log]\nfilter = \"debug\"\n"), "the configuration was reloaded"),
        ("nonsense".to_owned(), "the old configuration stays in force"),
    ] {
        std::fs::write(&file, text).unwrap();
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic).tv_sec;
        member.signal(Signal::HUP);
        member.wait_for(&format!("RELOADING=1\nMONOTONIC_USEC={}", now / 100));
        member.wait_for("READY=1");
        // A separate thread writes the log, so the line may appear a moment later.
        until(words, BOUND, || if member.log().contains(words) { Ok(()) } else { Err(member.log()) });
    }
    member.wait_for_pings();
}

/// On the first of three hosts, `systemctl start` must return, and the watchdog must not kill the waiting vipd.
#[test]
#[ignore = "test.sh: it needs root"]
fn vipd_is_ready_before_the_others_start() {
    let mut member = Member::start(&["az-a", "az-b", "az-c"]);
    member.wait_for("READY=1");
    member.wait_for_pings();
    assert!(!member.log().contains("the cluster is founded"), "{}", member.log());
    member.signal(Signal::TERM);
    assert_eq!(member.wait_for_exit().code(), Some(0), "{}", member.log());
}

#[test]
#[ignore = "test.sh: it needs root"]
fn a_failed_start_never_reports_ready() {
    let mut member = Member::start(&[]);
    assert_eq!(member.wait_for_exit().code(), Some(2), "{}", member.log());
    let heard = member.receive(Duration::from_millis(1));
    assert!(heard.is_none(), "{heard:?}");
}

/// The pings stop when the runtime's thread stalls, although the other threads still run. The SIGABRT that systemd then
/// sends terminates vipd.
#[test]
#[ignore = "test.sh: it needs root"]
fn fault_06_a_stall_stops_the_pings() {
    let mut member = Member::start(&["az-a"]);
    member.wait_for("STATUS=owns the VIP");
    member.wait_for_pings();
    let stalled = stall(member.vipd.id());
    // Discard the messages that were sent before the stall.
    while member.receive(Duration::from_millis(1)).is_some() {}
    let heard = member.receive(WATCHDOG_TIMEOUT);
    assert!(heard.is_none(), "the stalled vipd sent {heard:?}");
    assert!(member.vipd.try_wait().unwrap().is_none(), "vipd must still be running");
    member.signal(Signal::ABORT);
    let ended = member.wait_for_exit();
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&ended), Some(6), "{ended}");
    drop(stalled);
}

#[test]
#[ignore = "test.sh: it needs root"]
fn pings_resume_after_a_short_stall() {
    let member = Member::start(&["az-a"]);
    member.wait_for("STATUS=owns the VIP");
    let stalled = stall(member.vipd.id());
    while member.receive(Duration::from_millis(1)).is_some() {}
    drop(stalled);
    until("vipd pings again", BOUND, || {
        holds(member.receive(WATCHDOG_TIMEOUT).as_deref() == Some("WATCHDOG=1"), || "no ping".into())
    });
}
