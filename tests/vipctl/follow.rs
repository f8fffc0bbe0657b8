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

/// Makes a script that appends its arguments to a file as one line, and then runs `more`.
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
async fn lines(log: &Path, count: usize) -> Vec<String> {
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

/// Waits until the fake member was asked for its state this many times.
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

/// Changes what the fake member says. It is az-b, and owns the VIP at first.
fn now(fake: &Fake, epoch: u64, owner: &str, moves: &[Move]) {
    fake.script(|s| {
        s.local = Status { epoch, owner: Some(owner.into()), ..steady() };
        s.history = Answer::Is(History { moves: moves.iter().rev().cloned().collect() });
    });
}

#[tokio::test]
async fn a_script_is_told_of_the_start_and_of_each_change_in_order() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let _following = follow(&fake.on_tcp().await, &["--notify", &format!("{program} 'a  b' $(id);")]);
    // Nothing is expanded as in a shell.
    let line = |state: &str| format!("<a  b><$(id);><INSTANCE><edge><{state}><100>");
    assert_eq!(lines(&log, 1).await, [line("MASTER")]);
    // The member loses, gets and loses the VIP between two questions.
    let moves = [a_move(93, "az-b"), a_move(94, "az-a"), a_move(95, "az-b"), a_move(97, "az-c")];
    now(&fake, 97, "az-c", &moves);
    assert_eq!(lines(&log, 4).await, ["MASTER", "BACKUP", "MASTER", "BACKUP"].map(line));
    // vipd restarts. At first it has not read its log.
    fake.script(|s| s.local = Status { epoch: 0, owner: None, ..steady() });
    tokio::time::sleep(Duration::from_secs(1)).await;
    now(&fake, 97, "az-c", &moves);
    // HAProxy dies, and nothing moves.
    fake.script(|s| s.local.members[1].health = "unhealthy".into());
    assert_eq!(lines(&log, 5).await[4], line("FAULT"));
}

#[tokio::test]
async fn a_replaced_host_is_not_told_of_its_predecessors_moves() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    // The group has not taken it in yet.
    fake.script(|s| {
        s.local = Status { epoch: 0, owner: None, leader: None, state: "no-quorum".into(), ..steady() };
        s.local.members[1].voter = false;
    });
    let _following = follow(&fake.on_tcp().await, &["--notify", &program]);
    let line = |state: &str| format!("<INSTANCE><edge><{state}><100>");
    assert_eq!(lines(&log, 1).await, [line("BACKUP")]);
    let moves = [a_move(93, "az-b"), a_move(94, "az-a")];
    now(&fake, 94, "az-a", &moves);
    // It is asked at least once before the next change.
    let asked = fake.script(|s| s.asked);
    until_asked(&fake, asked + 2).await;
    now(&fake, 95, "az-b", &[&moves[..], &[a_move(95, "az-b")]].concat());
    assert_eq!(lines(&log, 2).await, ["BACKUP", "MASTER"].map(line));
}

#[tokio::test]
async fn a_fault_that_begins_and_ends_while_a_script_runs_is_told() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let go = dir.path().join("go");
    let (program, log) = script(&dir, &format!("until [ -e {} ]; do sleep 0.02; done", go.display()));
    now(&fake, 94, "az-a", &[]);
    let _following = follow(&fake.on_tcp().await, &["--notify", &program]);
    lines(&log, 1).await;
    for health in ["unhealthy", "healthy"] {
        let asked = fake.script(|s| {
            s.local.members[1].health = health.into();
            s.asked
        });
        until_asked(&fake, asked + 2).await;
    }
    std::fs::write(&go, "").unwrap();
    let line = |state: &str| format!("<INSTANCE><edge><{state}><100>");
    assert_eq!(lines(&log, 3).await, ["BACKUP", "FAULT", "BACKUP"].map(line));
}

#[tokio::test]
async fn each_state_has_a_script_of_its_own_and_the_general_one_comes_last() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let of = |what: &str| format!("{program} {what}");
    let (master, backup, all) = (of("master"), of("backup"), of("all"));
    let arguments =
        ["--notify", &all, "--notify-master", &master, "--notify-backup", &backup, "--group", "G1"];
    let _following = follow(&fake.on_tcp().await, &arguments);
    assert_eq!(lines(&log, 2).await, ["<master>", "<all><GROUP><G1><MASTER><0>"]);
    now(&fake, 94, "az-a", &[a_move(94, "az-a")]);
    assert_eq!(lines(&log, 4).await[2..], ["<backup>", "<all><GROUP><G1><BACKUP><0>"]);
}

#[tokio::test]
async fn a_script_that_hangs_is_stopped_and_the_next_change_is_told() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    // The script's child would outlive it.
    let (program, log) =
        script(&dir, &format!("sleep 1000 & echo $! >{}; wait", dir.path().join("child").display()));
    let mut following = follow(&fake.on_tcp().await, &["--notify", &program, "--limit", "300ms"]);
    lines(&log, 1).await;
    now(&fake, 94, "az-a", &[a_move(94, "az-a")]);
    assert_eq!(lines(&log, 2).await[1], "<INSTANCE><edge><BACKUP><100>");
    let said = BufReader::new(following.stderr.take().unwrap()).lines().next_line().await.unwrap().unwrap();
    assert!(said.contains("was stopped after 0.3 s, at the change to MASTER"), "{said}");
    let child = std::fs::read_to_string(dir.path().join("child")).unwrap();
    let start = Instant::now();
    // The child ends as well.
    while Path::new("/proc").join(child.trim()).join("exe").exists() {
        assert!(start.elapsed() < BOUND, "{child} lives on");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn a_member_that_is_gone_is_at_fault_and_its_moves_are_told_when_it_is_back() {
    let (dir, fake) = (tempfile::tempdir().unwrap(), Fake::new());
    let (program, log) = script(&dir, "");
    let socket = dir.path().join("admin.sock");
    // There is no member yet.
    let _following = follow(&format!("unix:{}", socket.display()), &["--notify", &program]);
    assert_eq!(lines(&log, 1).await, ["<INSTANCE><><FAULT><0>"]);
    fake.on_unix(&socket).await;
    assert_eq!(lines(&log, 2).await[1], "<INSTANCE><edge><MASTER><100>");
}

#[tokio::test]
async fn follow_refuses_what_it_cannot_run() {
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
