//! Starts a lab for one test with the vip-lab program, and takes it down even if the test fails.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use futures_util::TryStreamExt as _;
use rustix::process::Pid;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;
use vip_lab::control::{self, Request};
use vipd_model::ReleaseVersion;
use vipd_testkit::lab_process::{lab_directory, with_priority};
use vipd_testkit::tool::tool;
use vipd_testkit::wait::note_program_start;
pub use vipd_testkit::wait::{holds, until};

use crate::harness::machine;

/// The timeout for every wait. A test that waits longer gives its reason.
pub const BOUND: Duration = Duration::from_secs(10);

/// These timings are slow enough for the labs of several tests to share a busy machine.
pub const SLOW_TIMINGS: [&str; 6] =
    ["--heartbeat", "200", "--election", "1000,2000", "--set", "health.timeout_ms=1500"];

/// Restores vipd's default health timeout, which [`SLOW_TIMINGS`] overrides. Tests that freeze an HAProxy need it.
pub const DEFAULT_CHECK_TIMEOUT: [&str; 2] = ["--set", "health.timeout_ms="];

pub const MEMBERS: [&str; 3] = ["az-a", "az-b", "az-c"];
pub const VIP: &str = "192.168.77.10";

pub struct Lab {
    pub name: String,
    pub dir: PathBuf,
}

/// A long health timeout, for tests that assert that nothing else moves. A busy machine can stall an HAProxy for longer
/// than the default allows. A killed HAProxy is still noticed at once.
pub const LONG_CHECK_TIMEOUT: [&str; 2] = ["--set", "health.timeout_ms=5000"];

pub fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(work)
}

/// Prints a measurement directly to standard error, because the harness captures the output of a passing test.
pub fn print_measurement(words: &str) {
    let _ = writeln!(std::io::stderr(), "measured: {words}");
}

/// The directory of the programs that were built with this test.
pub fn programs_dir() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_vipd")).parent().unwrap()
}

/// Returns the path at which `cluster/setup.sh released` has put `program` of the previous release.
pub fn released(program: &str) -> PathBuf {
    let path = tool("released").join(ReleaseVersion::PREVIOUS.to_string()).join(program);
    assert!(path.exists(), "{} is missing: ./cluster/setup.sh released", path.display());
    path
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

impl Lab {
    /// Starts a lab with three zones, three members and [`SLOW_TIMINGS`].
    pub fn up(name: &str) -> Self {
        Self::up_with(name, &[])
    }

    pub fn up_with(name: &str, more: &[&str]) -> Self {
        Self::up_with_timings(name, &[&SLOW_TIMINGS, more].concat())
    }

    /// Starts a lab without [`SLOW_TIMINGS`], so that `options` can set the timings.
    pub fn up_with_timings(name: &str, options: &[&str]) -> Self {
        let program = programs_dir().join("vip-lab");
        assert!(program.exists(), "{} is missing: cargo build --workspace --bins", program.display());
        // The process id keeps the name unique if two checkouts run their tests on one machine.
        let name = format!("{name}{}", std::process::id() % 100_000);
        let dir = lab_directory(&format!("vipd-e2e-{name}"));
        machine::one_slot();
        let lab = Self { name, dir };
        lab.ok(&[&["up"], options].concat());
        lab
    }

    /// Runs a vip-lab command, which may fail.
    pub fn run(&self, verb: &[&str]) -> Output {
        self.command(verb).output().unwrap()
    }

    /// Runs a vip-lab command, asserts that it succeeds, and returns its output.
    pub fn ok(&self, verb: &[&str]) -> String {
        let output = self.run(verb);
        assert!(output.status.success(), "vip-lab {verb:?}: {}", text(&output.stderr));
        text(&output.stdout)
    }

    pub fn json(&self, verb: &[&str]) -> Value {
        serde_json::from_str(&self.ok(verb)).unwrap()
    }

    /// Sends a request to the lab's daemon. Unlike [`Lab::json`], this starts no program.
    pub fn ask(&self, request: &Request) -> Value {
        control::ask(&self.dir, request).unwrap()
    }

    /// Runs a command in the namespace of `who`, asserts that it succeeds, and returns its output.
    pub fn exec_in(&self, who: &str, command: &[&str]) -> String {
        self.ok(&[&["ns", who, "--"], command].concat())
    }

    /// Builds a vip-lab command without starting it, so that a test can run it in the background.
    pub fn command(&self, verb: &[&str]) -> Command {
        note_program_start();
        let program = programs_dir().join("vip-lab");
        // The lab's daemon passes its priority on to vipd and HAProxy.
        let has_priority = matches!(verb.first(), Some(&("up" | "load")));
        let mut command = if has_priority { with_priority(&program) } else { Command::new(program) };
        command.args(["--name", &self.name, "--dir"]).arg(&self.dir).args(verb);
        command
    }

    /// The path of the network namespace of `who`, which is the client, the router or a member.
    pub fn namespace(&self, who: &str) -> String {
        format!("/run/netns/{}-{}", self.name, who.trim_start_matches("az-"))
    }

    /// Runs `work` on a new thread in the network namespace of `who`.
    pub fn in_namespace<T: Send>(&self, who: &str, work: impl FnOnce() -> T + Send) -> T {
        let ns = self.namespace(who);
        let enter = move || {
            let file = std::fs::File::open(&ns).unwrap();
            move_into_link_name_space(std::os::fd::AsFd::as_fd(&file), Some(LinkNameSpaceType::Network))
                .unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
    }

    /// Sends a GET request from `who` on a new connection. Returns the status code and the body.
    pub fn get(&self, who: &str, address: &str, path: &str) -> Result<(u16, String), String> {
        self.in_namespace(who, || {
            let to = address.parse().map_err(|e| format!("{address}: {e}"))?;
            let mut stream =
                TcpStream::connect_timeout(&to, Duration::from_secs(2)).map_err(|e| e.to_string())?;
            stream.set_read_timeout(Some(Duration::from_secs(2))).map_err(|e| e.to_string())?;
            let request = format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n");
            stream.write_all(request.as_bytes()).map_err(|e| e.to_string())?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).map_err(|e| e.to_string())?;
            let (head, body) = answer.split_once("\r\n\r\n").ok_or("no head")?;
            let code = head.split(' ').nth(1).and_then(|c| c.parse().ok()).ok_or("no code")?;
            Ok((code, body.to_owned()))
        })
    }

    /// Waits until this member's HAProxy answers the client's requests to the VIP.
    pub fn client_reaches(&self, member: &str) {
        self.client_reaches_at(VIP, member);
    }

    pub fn client_reaches_at(&self, vip: &str, member: &str) {
        self.reaches("client", vip, member);
    }

    pub fn reaches(&self, client: &str, vip: &str, member: &str) {
        until(&format!("{client} reaches {member} at {vip}"), BOUND, || {
            let (_, body) = self.get(client, &format!("{vip}:8080"), "/")?;
            holds(body.trim() == member, || format!("{body:?} answers"))
        });
    }

    /// Whether the member's host has the VIP now.
    pub fn has_address(&self, member: &str) -> bool {
        let find = async {
            let (connection, netlink, _) = rtnetlink::new_connection().unwrap();
            tokio::spawn(connection);
            let vip = rtnetlink::packet_route::address::AddressAttribute::Address(VIP.parse().unwrap());
            // rtnetlink fails a listing that a change interrupts.
            loop {
                match netlink.address().dump().execute().try_collect::<Vec<_>>().await {
                    Err(rtnetlink::Error::IncompleteDump) => {}
                    all => break all.unwrap().iter().any(|address| address.attributes.contains(&vip)),
                }
            }
        };
        self.in_namespace(member, || block_on(find))
    }

    pub fn wait_for_address_removal(&self, member: &str) {
        until(&format!("the address leaves {member}"), BOUND, || {
            holds(!self.has_address(member), || "it is still there".into())
        });
    }

    pub fn vipd_log(&self, member: &str) -> String {
        std::fs::read_to_string(self.dir.join(member).join("vipd.log")).unwrap_or_default()
    }

    /// Waits until `member` has logged `words`. An action can become visible before its log line does.
    pub fn wait_for_log(&self, member: &str, words: &str) {
        until(&format!("{member} says: {words}"), BOUND, || {
            let log = self.vipd_log(member);
            holds(log.contains(words), || tail(&log, 40))
        });
    }

    /// Returns CLOCK_BOOTTIME in nanoseconds, which the log of EC2's calls uses too.
    pub fn now_ns(&self) -> u64 {
        vip_lab::clock::boot_ns()
    }

    /// Prints the logs, the status and the last EC2 calls of a failed test.
    fn print_diagnostics(&self) {
        for member in MEMBERS {
            eprintln!("--- {member}: vipd.log\n{}", tail(&self.vipd_log(member), 40));
        }
        eprintln!("--- the lab\n{}", text(&self.run(&["status"]).stdout));
        for member in MEMBERS {
            let status = self.vipctl(member, &["status", "--timeout", "2s"]);
            eprintln!("--- {member}: vipctl status\n{}{}", text(&status.stdout), text(&status.stderr));
        }
        eprintln!("--- the last calls");
        let all = self.calls();
        for call in &all[all.len().saturating_sub(40)..] {
            eprintln!("{call}");
        }
        eprintln!("--- all of it is in {}", self.dir.display());
    }

    pub fn pid(&self, member: &str) -> Pid {
        let status = self.ask(&Request::Status);
        let all = status["processes"].as_array().unwrap();
        let vipd = all.iter().find(|p| p["member"] == member && p["process"] == "vipd").unwrap();
        Pid::from_raw(i32::try_from(vipd["pid"].as_i64().unwrap()).unwrap()).unwrap()
    }
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<_> = text.lines().collect();
    all[all.len().saturating_sub(lines)..].join("\n")
}

impl Drop for Lab {
    fn drop(&mut self) {
        let failed = std::thread::panicking();
        if failed {
            // A second panic would abort the process before the lab is down.
            let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.print_diagnostics()));
        }
        let down = self.run(&["down"]);
        if !failed {
            let _ = std::fs::remove_dir_all(&self.dir);
            assert!(down.status.success(), "down: {}", text(&down.stderr));
        }
    }
}
