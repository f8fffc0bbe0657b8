//! Helpers that run external programs and wait for conditions.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use vipd_testkit::wait::note_program_start;
pub use vipd_testkit::wait::{holds, until};

/// The usual limit for a wait.
pub const BOUND: Duration = Duration::from_secs(10);

pub const ROOT: &str = env!("CARGO_MANIFEST_DIR");

pub fn repo(path: &str) -> PathBuf {
    Path::new(ROOT).join(path)
}

pub fn read(path: &str) -> String {
    std::fs::read_to_string(repo(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Runs a command that must succeed, and returns its standard output.
pub fn ok(command: &mut Command) -> String {
    let output = run(command);
    let shown = format!("{command:?}:\n{}{}", text(&output.stdout), text(&output.stderr));
    assert!(output.status.success(), "{shown}");
    text(&output.stdout)
}

pub fn run(command: &mut Command) -> Output {
    note_program_start();
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}
