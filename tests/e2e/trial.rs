//! Runs `cluster/trial/run.sh` against the lab. `./cluster/scripts/terraform.sh trial` runs its AWS part against moto.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use vipd_testkit::lab_process::with_priority;
use vipd_testkit::tool::tool;

use crate::harness::lab::{programs_dir, text};
use crate::harness::machine;

const TRACKED: &str = "**Open connections survive a move behind a security group that tracks them**";
const SECOND_TYPE: &str = "**They do so on the other generation of hosts too,** before Nitro v6 or with it";
const CALL: &str = "**`ReplaceRoute` is quick**";
const LAG: &str = "**Packets follow a changed route soon**";
const REBOOT: &str = "**A host keeps its network while EC2 reboots it**";
const STOP: &str = "**A host keeps its network while EC2 stops it**";
const TERMINATE: &str = "**A host keeps its network while EC2 terminates it**";
const NOTICE: &str = "Auto Scaling announces a termination, and the clients leave that host";
const FAILS: &str = "**FAILS**";

/// Each assumption's measurement and verdict.
type Rows = BTreeMap<String, (String, String)>;

fn project_file(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Runs the trial with the programs in `dir` first in its `PATH`.
fn trial(dir: &Path, options: &[&str]) -> Rows {
    let script = project_file("cluster/trial/run.sh");
    let path = format!("{}:{}:{}", dir.display(), programs_dir().display(), std::env::var("PATH").unwrap());
    let output = with_priority(&script)
        .arg("--lab")
        .args(options)
        .env("PATH", path)
        .current_dir(dir)
        .output()
        .unwrap();
    let (page, progress) = (text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "{progress}{page}");
    assert!(
        page.contains("says nothing about AWS") && page.contains("- reports/az-c.tar.gz"),
        "{progress}{page}"
    );
    assert!(dir.join("vipd-trial/result.tar.gz").exists() && !dir.join("vipd-trial/private").exists());
    let id = progress.split([' ', ';']).find(|word| word.starts_with("trial-")).unwrap();
    assert!(!Path::new(&format!("/run/netns/{id}-client")).exists(), "the lab is still up");
    let row = |line: &str| {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
        (cells[0].clone(), (cells[2].clone(), cells[3].clone()))
    };
    page.lines().filter(|line| line.starts_with("| ")).skip(1).map(row).collect()
}

/// Runs these steps in a lab that differs from the trial's own. The shell text `change` runs before each call of
/// `vip-lab`. It finds the command in `$5`, may replace the arguments, and calls the real program as `lab`.
fn trial_with(change: &str, steps: &str) -> Rows {
    machine::half("the trial's lab has the default timings");
    let dir = tempfile::tempdir().unwrap();
    let (real, wrapper) = (programs_dir().join("vip-lab"), dir.path().join("vip-lab"));
    let script = format!(
        r#"#!/bin/bash -e
real='{}' options=("${{@:1:4}}")
lab() {{ "$real" "${{options[@]}}" "$@"; }}
{change}
exec "$real" "$@"
"#,
        real.display()
    );
    std::fs::write(&wrapper, script).unwrap();
    std::fs::set_permissions(&wrapper, PermissionsExt::from_mode(0o755)).unwrap();
    trial(dir.path(), &["--steps", steps])
}

/// Returns the assumptions that have this verdict.
fn assumptions_with<'a>(verdict: &str, rows: &'a Rows) -> Vec<&'a str> {
    rows.iter()
        .filter(|(_, (_, found))| found == verdict)
        .map(|(assumption, _)| assumption.as_str())
        .collect()
}

/// The trial passes only the assumptions that it has measured. The lab's security groups break the one about tracking.
#[test]
#[ignore = "variant: a tier has the main case"]
fn the_trial_continues_after_a_failed_step() {
    // This lab cannot kill HAProxy, and only pretends to cut a host off.
    let rows = trial_with("case $5 in kill) exit 1 ;; cut) exit 0 ;; esac", "haproxy isolation tracked");
    assert_eq!(
        assumptions_with("holds", &rows),
        ["The hosts boot, form a cluster, and pass `vipctl doctor` with its dry runs"],
        "{rows:#?}"
    );
    assert_eq!(assumptions_with(FAILS, &rows), [TRACKED], "{rows:#?}");
    assert!(rows[TRACKED].0.starts_with("20 of 20 broke (20 hung)"), "{rows:#?}");
    assert!(rows[TRACKED].0.ends_with("onto c7g.large"), "{rows:#?}");
    assert_eq!(rows["A dead HAProxy costs little"].0, "the step broke off: see logs/haproxy.log");
    assert!(
        rows["A route leaves an isolated host quickly"].0.starts_with("the fault had no effect"),
        "{rows:#?}"
    );
}

#[test]
#[ignore = "release: all steps take five minutes"]
fn the_whole_trial_blames_only_tracking() {
    machine::half("the trial's lab has the default timings");
    let dir = tempfile::tempdir().unwrap();
    let rows = trial(dir.path(), &[]);
    let idle = "An idle, tracked connection without keepalives survives a move after more than 350 s";
    assert_eq!(assumptions_with(FAILS, &rows), [TRACKED, SECOND_TYPE, idle], "{rows:#?}");
    for assumption in assumptions_with("not measured", &rows) {
        let why = &rows[assumption].0;
        assert!(why.contains("no counters of ENA") || why.contains("the lab has neither"), "{rows:#?}");
    }
}

/// A new row in bold needs a test that breaks its assumption, and sees the row fail.
#[test]
fn the_bold_rows_are_those_that_tests_break() {
    let page = std::fs::read_to_string(project_file("cluster/trial/page.sh")).unwrap().replace('\\', "");
    let assumptions = page.lines().filter_map(|line| line.split('|').nth(2));
    let bold: Vec<_> = assumptions.filter(|assumption| assumption.starts_with("**")).collect();
    assert_eq!(bold, [TRACKED, SECOND_TYPE, CALL, LAG, REBOOT, STOP, TERMINATE]);
}

#[test]
#[ignore = "release: a step of the trial"]
fn slow_calls_fail_their_row() {
    let rows = trial_with(r#"[[ "$5 $6" != "ec2 delay" ]] || set -- "${@:1:6}" 600"#, "speed");
    assert_eq!(rows[CALL].1, FAILS, "{rows:#?}");
}

#[test]
#[ignore = "release: a step of the trial"]
fn late_routes_fail_their_row() {
    let rows = trial_with(r#"[[ "$5 $6" != "ec2 lag" ]] || set -- "${@:1:6}" 2500"#, "speed");
    assert_eq!(rows[LAG].1, FAILS, "{rows:#?}");
    assert!(rows[LAG].0.starts_with("median"), "{rows:#?}");
}

/// Drops the packets of the host `$6`. Its connections hang, unless the new owner resets them first.
const CUT: &str = r#"lab cut "$6""#;

/// Resets the host's connections before the cut, so that none of them hangs.
const RESET_AND_CUT: &str = r#"lab ns "$6" -- ss --kill --tcp state established sport = :8080; lab cut "$6""#;

/// Runs a step whose host suffers `loss` during its shutdown.
///
/// The loss comes after the packets have left the host, so only the open connections can show it. The host's wait is
/// longer than in the trial's own lab, because a client takes over two seconds to notice a hang.
fn shut_down_with(step: &str, loss: &str) -> Rows {
    let change = format!(
        r#"case $5 in
up) set -- "$@" --set policy.shutdown_wait_s=8 ;;
shut-down)
    lab shut-down "$6" &
    while lab routes | grep -q "\"effective_member\": \"$6\""; do sleep 0.1; done
    {loss}
    wait $!
    exit ;;
esac"#
    );
    trial_with(&change, step)
}

/// Returns the measurement of the row that has to fail for the `loss`.
fn lose_network(step: &str, assumption: &str, loss: &str) -> String {
    let rows = shut_down_with(step, loss);
    let (measured, verdict) = rows[assumption].clone();
    assert_eq!(verdict, FAILS, "{rows:#?}");
    assert!(measured.contains("10 held ones broke early"), "{measured}");
    measured
}

#[test]
#[ignore = "release: a step of the trial"]
fn a_cut_in_a_reboot_fails_its_row() {
    lose_network("reboot", REBOOT, CUT);
}

#[test]
#[ignore = "release: a step of the trial"]
fn resets_in_a_stop_fail_their_row() {
    let measured = lose_network("stop", STOP, RESET_AND_CUT);
    assert!(measured.starts_with("no gap") && measured.contains("(0 hung)"), "{measured}");
}

#[test]
#[ignore = "release: a step of the trial"]
fn a_cut_in_a_termination_fails_its_row() {
    lose_network("terminate", TERMINATE, CUT);
}

#[test]
#[ignore = "release: a step of the trial"]
fn resets_after_a_notice_fail_their_row() {
    let measured = lose_network("scale_in", NOTICE, RESET_AND_CUT);
    assert!(measured.starts_with("no gap") && measured.contains("(0 hung)"), "{measured}");
}

/// Without open connections, nothing shows the cut.
#[test]
#[ignore = "release: a step of the trial"]
fn a_host_that_closes_its_connections_first_gets_no_verdict() {
    // A plain `wait` ignores that the lab's shutdown finds no HAProxy to stop.
    let loss = format!(r#"lab kill "$6" --only haproxy; sleep 1; {CUT}; wait; exit"#);
    let rows = shut_down_with("stop", &loss);
    assert_eq!(rows[STOP], ("HAProxy closed the held connections early".into(), "not measured".into()));
}

/// The host could still lose its network after the watch.
#[test]
#[ignore = "release: a step of the trial"]
fn a_host_that_outlasts_the_watch_gets_no_verdict() {
    let rows = trial_with(r#"[[ $5 != up ]] || set -- "$@" --set policy.shutdown_wait_s=18"#, "stop");
    assert_eq!(rows[STOP], ("the host still served at the end of the watch".into(), "not measured".into()));
}

#[test]
#[ignore = "release: it waits for HAProxy's keepalives"]
fn the_idle_connection_carries_no_packet() {
    let output = Command::new(project_file("tests/trial/idle.sh")).arg(tool("haproxy")).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert_eq!(text(&output.stdout), "0 packets\ntrue\n");
}
