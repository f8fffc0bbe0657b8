//! `vipctl follow` against a fake member: which scripts run, when, and with which arguments.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use tempfile::TempDir;
use tokio::process::Child;
use vipd_api::proto::{History, Move};

use super::fake::failover;
use super::*;

/// Creates a script that logs its arguments as one line, and then runs `more`. Returns the paths of the script and the
/// log.
fn script(dir: &TempDir, more: &str) -> (String, PathBuf) {
    let (path, log) = (dir.path().join("notify.sh"), dir.path().join("log"));
    let text = format!(
        "#!/bin/sh\nfor word; do printf '<%s>' \"$word\"; done >>{0}\necho >>{0}\n{more}\n",
        log.display()
    );
    std::fs::write(&path, text).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
    (path.display().to_string(), log)
}

fn follow(endpoint: &str, arguments: &[&str]) -> Child {
    let mut command = command(&[endpoint], &["follow"]);
    command.args(arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Waits until the script has run `count` times, and returns its lines.
async fn wait_for_lines(log: &Path, count: usize) -> Vec<String> {
    let start = Instant::now();
    loop {
        let text = std::fs::read_to_string(log).unwrap_or_default();
        let lines: Vec<String> = text.lines().map(str::to_owned).collect();
        if lines.len() >= count && text.ends_with('\n') {
            return lines;
        }
        assert!(start.elapsed() < BOUND, "{count} lines were expected: {lines:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the fake member has received `times` status requests in total.
pub async fn until_asked(fake: &Fake, times: usize) {
    let start = Instant::now();
    while fake.script(|s| s.asked) < times {
        assert!(start.elapsed() < BOUND, "the member is no longer asked");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn a_move(epoch: u64, to: &str) -> Move {
    Move { epoch, to: to.into(), ..failover() }
}

/// Sets the epoch, the owner and the history that the fake member reports. The member is az-b, the initial owner.
fn set_owner(fake: &Fake, epoch: u64, owner: &str, moves: &[Move]) {
    fake.script(|s| {
        s.local = Status { epoch, owner: Some(owner.into()), ..steady() };
        s.history =
            Answer::Is(History { moves: moves.iter().rev().cloned().collect(), ..History::default() });
    });
}

#[tokio::test]
async fn a_script_sees_every_change_in_order() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let _following = follow(&fake.on_tcp().await, &["--notify", &format!("{program} 'a  b' $(id);")]);
    // The arguments get no shell expansion.
    let line = |state: &str| format!("<a  b><$(id);><INSTANCE><edge><{state}><100>");
    assert_eq!(wait_for_lines(&log, 1).await, [line("MASTER")]);
    // The member loses, regains and loses the VIP between two polls.
    let moves = [a_move(93, "az-b"), a_move(94, "az-a"), a_move(95, "az-b"), a_move(97, "az-c")];
    set_owner(&fake, 97, "az-c", &moves);
    assert_eq!(wait_for_lines(&log, 4).await, ["MASTER", "BACKUP", "MASTER", "BACKUP"].map(line));
    // vipd restarts, and reports no owner until it has read its Raft log.
    fake.script(|s| s.local = Status { epoch: 0, owner: None, ..steady() });
    tokio::time::sleep(Duration::from_secs(1)).await;
    set_owner(&fake, 97, "az-c", &moves);
    // HAProxy dies, but the VIP does not move.
    fake.script(|s| s.local.members[1].health = "unhealthy".into());
    assert_eq!(wait_for_lines(&log, 5).await[4], line("FAULT"));
}

#[tokio::test]
async fn a_replacement_skips_its_predecessors_moves() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    // The host has not joined the cluster yet.
    fake.script(|s| {
        s.local = Status { epoch: 0, owner: None, leader: None, state: "no-quorum".into(), ..steady() };
        s.local.members[1].voter = false;
    });
    let _following = follow(&fake.on_tcp().await, &["--notify", &program]);
    let line = |state: &str| format!("<INSTANCE><edge><{state}><100>");
    assert_eq!(wait_for_lines(&log, 1).await, [line("BACKUP")]);
    let moves = [a_move(93, "az-b"), a_move(94, "az-a")];
    set_owner(&fake, 94, "az-a", &moves);
    // Wait until vipctl has seen this state, before making the next change.
    let asked = fake.script(|s| s.asked);
    until_asked(&fake, asked + 2).await;
    set_owner(&fake, 95, "az-b", &[&moves[..], &[a_move(95, "az-b")]].concat());
    assert_eq!(wait_for_lines(&log, 2).await, ["BACKUP", "MASTER"].map(line));
}

#[tokio::test]
async fn a_fault_during_a_script_is_reported() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let go = dir.path().join("go");
    let (program, log) = script(&dir, &format!("until [ -e {} ]; do sleep 0.02; done", go.display()));
    set_owner(&fake, 94, "az-a", &[]);
    let _following = follow(&fake.on_tcp().await, &["--notify", &program]);
    wait_for_lines(&log, 1).await;
    for health in ["unhealthy", "healthy"] {
        let asked = fake.script(|s| {
            s.local.members[1].health = health.into();
            s.asked
        });
        until_asked(&fake, asked + 2).await;
    }
    std::fs::write(&go, "").unwrap();
    let line = |state: &str| format!("<INSTANCE><edge><{state}><100>");
    assert_eq!(wait_for_lines(&log, 3).await, ["BACKUP", "FAULT", "BACKUP"].map(line));
}

#[tokio::test]
async fn the_general_script_runs_last() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let of = |what: &str| format!("{program} {what}");
    let (master, backup, all) = (of("master"), of("backup"), of("all"));
    let arguments =
        ["--notify", &all, "--notify-master", &master, "--notify-backup", &backup, "--group", "G1"];
    let _following = follow(&fake.on_tcp().await, &arguments);
    assert_eq!(wait_for_lines(&log, 2).await, ["<master>", "<all><GROUP><G1><MASTER><0>"]);
    set_owner(&fake, 94, "az-a", &[a_move(94, "az-a")]);
    assert_eq!(wait_for_lines(&log, 4).await[2..], ["<backup>", "<all><GROUP><G1><BACKUP><0>"]);
}

#[tokio::test]
async fn a_hanging_script_is_stopped() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    // The script's child would survive if vipctl killed only the script.
    let children = dir.path().join("children");
    let (program, log) = script(&dir, &format!("sleep 1000 & echo $! >>{}; wait", children.display()));
    let mut following = follow(&fake.on_tcp().await, &["--notify", &program, "--limit", "300ms"]);
    let child: u32 = wait_for_lines(&children, 1).await[0].parse().unwrap();
    set_owner(&fake, 94, "az-a", &[a_move(94, "az-a")]);
    assert_eq!(wait_for_lines(&log, 2).await[1], "<INSTANCE><edge><BACKUP><100>");
    let said = BufReader::new(following.stderr.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    assert!(said.contains("was stopped after 0.3 s, at the change to MASTER"), "{said}");
    let start = Instant::now();
    // The child is killed too.
    while Path::new(&format!("/proc/{child}/exe")).exists() {
        assert!(start.elapsed() < BOUND, "{child} lives on");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn an_unreachable_member_is_reported_as_fault() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let socket = dir.path().join("admin.sock");
    // Nothing listens on the socket yet.
    let _following = follow(&format!("unix:{}", socket.display()), &["--notify", &program]);
    assert_eq!(wait_for_lines(&log, 1).await, ["<INSTANCE><><FAULT><0>"]);
    fake.on_unix(&socket).await;
    assert_eq!(wait_for_lines(&log, 2).await[1], "<INSTANCE><edge><MASTER><100>");
}

#[tokio::test]
async fn follow_refuses_invalid_arguments() {
    let endpoint = nobody().await;
    for (arguments, cause) in [
        (&["--notify", "notify.sh"][..], "--notify: notify.sh is not a full path"),
        (
            &["--notify-master", "/nowhere/master.sh on"],
            "/nowhere/master.sh is not a program that this user may run",
        ),
        (&["--notify-fault", "/bin/true 'open"], "--notify-fault: a quote is not closed"),
        (&["--notify-backup", "  "], "--notify-backup: it names no program"),
        (&["--limit", "0s"], "must be more than 0"),
    ] {
        let output = vipctl(&[&endpoint], &[&["follow"], arguments].concat()).await;
        assert_eq!(code(output.status), 2, "{arguments:?}");
        assert!(text(&output.stderr).contains(cause), "{}", text(&output.stderr));
    }
    let output = vipctl(&[&endpoint, &endpoint], &["follow"]).await;
    assert_eq!(code(output.status), 2);
    assert!(text(&output.stderr).contains("several endpoints"), "{}", text(&output.stderr));
}
