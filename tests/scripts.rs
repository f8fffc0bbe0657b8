//! The scripts that the README names.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const README: &str = include_str!("../README.md");

/// Each script runs alone in an empty directory, and `sed` is the only program in its `PATH`. So the script can succeed
/// only if it prints its help before it installs or builds anything.
#[test]
fn every_script_prints_its_help_first() {
    let words = README.split([' ', '`', '\n']);
    let scripts: BTreeSet<&str> = words.filter(|word| word.starts_with("./cluster/")).collect();
    assert!(scripts.len() >= 4, "{scripts:?}");
    for script in scripts {
        let dir = tempfile::tempdir().unwrap();
        std::fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(script), dir.path().join("script")).unwrap();
        std::os::unix::fs::symlink("/bin/sed", dir.path().join("sed")).unwrap();
        let mut bash = Command::new("/bin/bash");
        let output =
            bash.args(["script", "--help"]).env("PATH", dir.path()).current_dir(&dir).output().unwrap();
        let help = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && output.stderr.is_empty() && help.contains(script),
            "{script}: {output:?}"
        );
    }
}
