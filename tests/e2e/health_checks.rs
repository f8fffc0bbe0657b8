//! Tests of `health.tcp`, and of the commands that `vipctl check` runs.

use std::net::TcpListener;
use std::process::{Child, Command, Stdio};

use vip_lab::load::held::Clients;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, programs_dir, until};
use crate::harness::status::{Status, others};

/// A checker whose command fails while the file `MEMBER.down` is in the lab's directory.
struct Checker(Child);

impl Checker {
    fn start(lab: &Lab, member: &str) -> Self {
        let mut command = Command::new(programs_dir().join("vipctl"));
        command.arg(format!("--endpoint=unix:{}", lab.dir.join(member).join("admin.sock").display()));
        command.args(["check", "--", "test", "!", "-e"]).arg(lab.dir.join(format!("{member}.down")));
        Self(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Checker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn reason_of_last_move(lab: &Lab, owner: &str) -> String {
    let status = lab.wait_for_status(owner, "the move is recorded", |s| {
        s.last_move.as_ref().is_some_and(|m| m["to"] == owner)
    });
    status.last_move.unwrap()["reason"].to_string()
}

/// Watches the connections for twice the time after which vipd closes those of a frozen HAProxy.
fn assert_survive(lab: &Lab, clients: Clients, what: &str) {
    let end_ns = lab.now_ns() + 3_000_000_000;
    until("the check has failed for 3 s", BOUND, || holds(lab.now_ns() >= end_ns, || "not yet".into()));
    end_later(clients).assert_none_broke(what);
}

#[test]
fn the_vip_follows_an_external_check() {
    let check = "health.checks.app={ interval_ms = 200, timeout_ms = 5000 }";
    let lab = Lab::up_with("external", &["--set", check, "--set", "policy.min_hold_s=0"]);
    let mut checkers = Vec::from(MEMBERS.map(|member| (member, Checker::start(&lab, member))));
    let all_healthy = |s: &Status| s.state == "steady" && s.members.iter().all(|m| m.health == "healthy");
    lab.wait_for_status("az-a", "every check passes", all_healthy);
    let first = lab.steady();

    // Neither a reload of the owner nor a restart of a standby's vipd moves the VIP.
    let since = lab.now_ns();
    let standby = others(&first)[0];
    lab.configure(&["health.checks.app={ interval_ms = 100, timeout_ms = 5000, fall = 3 }"]);
    lab.reload(&first);
    lab.ok(&["kill", standby, "--only", "vipd"]);
    lab.ok(&["start", standby, "--only", "vipd"]);
    lab.wait_for_status(standby, "its checker has connected again", all_healthy);
    assert!(lab.swaps_since(since).is_empty());

    let down = lab.dir.join(format!("{first}.down"));
    std::fs::write(&down, "").unwrap();
    let second = lab.wait_for_takeover_from(&first);
    let reason = reason_of_last_move(&lab, &second);
    assert!(reason.contains("external check app: the command failed (exit status: 1)"), "{reason}");

    lab.wait_until_moves_keep_connections(&second);
    let clients = lab.clients(20);
    checkers.retain(|(member, _)| *member != second);
    lab.wait_for_status(&second, "its checker is missing", |s| s.member(&second).health == "unhealthy");
    let third = lab.wait_for_takeover_from(&second);
    assert_ne!(third, first, "its check still fails");
    let reason = reason_of_last_move(&lab, &third);
    assert!(reason.contains("no checker reports"), "{reason}");
    assert_survive(&lab, clients, "a stopped checker");
}

#[test]
fn a_failed_tcp_check_moves_the_vip() {
    let ports = r#"health.tcp=["127.0.0.1:8080", "127.0.0.1:2525"]"#;
    let lab = Lab::up_with("tcp", &["--set", "policy.min_hold_s=0"]);
    let listen = |member| lab.in_namespace(member, || TcpListener::bind("127.0.0.1:2525").unwrap());
    let mut listeners = Vec::from(MEMBERS.map(|member| (member, listen(member))));
    // The test accepts no connection, so the queue has to be long enough for all health checks.
    listeners.iter().for_each(|(_, listener)| rustix::net::listen(listener, 4096).unwrap());
    lab.steady();
    lab.configure(&[ports]);
    MEMBERS.into_iter().for_each(|member| lab.reload(member));
    let first = lab.steady();

    lab.wait_until_moves_keep_connections(&first);
    let clients = lab.clients(20);
    listeners.retain(|(member, _)| *member != first);
    let second = lab.wait_for_takeover_from(&first);
    let reason = reason_of_last_move(&lab, &second);
    assert!(reason.contains("tcp check 127.0.0.1:2525: connecting failed"), "{reason}");
    assert_survive(&lab, clients, "a failed TCP check");
    let _listener = lab.in_namespace(&first, || TcpListener::bind("127.0.0.1:2525").unwrap());
    lab.wait_for_status(&second, "the port is open again", |s| s.member(&first).health == "healthy");
}
