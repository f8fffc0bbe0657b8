//! Runs `cluster/trial/run.sh` against the lab. `./cluster/scripts/terraform.sh trial` runs its AWS part against moto.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::lab::{programs_dir, text};
use crate::machine;
use vipd_testkit::lab_process::with_priority;

const TRACKED: &str = "**Open connections survive a move behind a security group that tracks them**";
const FAILS: &str = "**FAILS**";

/// Runs the trial with the programs in `dir` first in its `PATH`. Returns each assumption's measurement and verdict.
fn trial(dir: &Path, options: &[&str]) -> BTreeMap<String, (String, String)> {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("cluster/trial/run.sh");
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

/// Returns the assumptions that have this verdict.
fn assumptions_with<'a>(verdict: &str, rows: &'a BTreeMap<String, (String, String)>) -> Vec<&'a str> {
    rows.iter()
        .filter(|(_, (_, found))| found == verdict)
        .map(|(assumption, _)| assumption.as_str())
        .collect()
}

/// The trial passes only the assumptions that it has measured.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn the_trial_continues_after_a_failed_step() {
    machine::half("the trial's lab has the default timings");
    let dir = tempfile::tempdir().unwrap();
    // This lab cannot kill HAProxy, and only pretends to cut a host off.
    let lab = programs_dir().join("vip-lab");
    let broken = format!(
        "#!/bin/sh\ncase $5 in kill) exit 1 ;; cut) exit 0 ;; esac\nexec '{}' \"$@\"\n",
        lab.display()
    );
    std::fs::write(dir.path().join("vip-lab"), broken).unwrap();
    std::fs::set_permissions(dir.path().join("vip-lab"), PermissionsExt::from_mode(0o755)).unwrap();

    let rows = trial(dir.path(), &["--steps", "haproxy isolation tracked"]);
    assert_eq!(
        assumptions_with("holds", &rows),
        ["The hosts boot, form a cluster, and pass `vipctl doctor` with its dry runs"],
        "{rows:#?}"
    );
    assert_eq!(assumptions_with(FAILS, &rows), [TRACKED], "{rows:#?}");
    assert!(rows[TRACKED].0.starts_with("20 of 20 broke (20 hung)"), "{rows:#?}");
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
    let idle = "An idle, tracked connection survives a move after more than 350 s";
    assert_eq!(assumptions_with(FAILS, &rows), [TRACKED, idle], "{rows:#?}");
    for assumption in assumptions_with("not measured", &rows) {
        let why = &rows[assumption].0;
        assert!(why.contains("no counters of ENA") || why.contains("the lab has neither"), "{rows:#?}");
    }
}
