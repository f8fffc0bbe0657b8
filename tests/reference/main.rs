//! Generates the manual's reference from the source. The commands of vipctl and the metrics have such a test in their own
//! crates. `UPDATE_EXPECT=1 cargo test reference` writes all these pages.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::process::Command;

use strum::VariantArray as _;
use vipd_api::problem::ProblemKind;
use vipd_api::proto::Problem;
use vipd_testkit::reference::{assert_current, table};

mod alerts;
mod keys;

#[test]
fn the_reference_has_the_daemons_help() {
    let output =
        Command::new(env!("CARGO_BIN_EXE_vipd")).arg("--help").env("COLUMNS", "100").output().unwrap();
    let help = String::from_utf8(output.stdout).unwrap();
    assert_current("COMMANDS.md", &[("vipd --help", format!("```text\n{help}```\n"))]);
}

#[test]
fn the_reference_lists_every_problem() {
    let problems: Vec<Problem> = ProblemKind::VARIANTS.iter().map(|kind| Problem::new(*kind, "")).collect();
    let mut severities: Vec<&str> = problems.iter().map(|problem| problem.severity.as_str()).collect();
    severities.sort_unstable();
    severities.dedup();
    let rows = severities.into_iter().map(|severity| {
        let problems = problems.iter().filter(|problem| problem.severity == severity);
        let keys: Vec<String> = problems.map(|problem| format!("`{}`", problem.key)).collect();
        [format!("`{severity}`"), keys.join(", ")]
    });
    assert_current("VIPCTL.md", &[("src/api/problem.rs", table(["`severity`", "`key`"], rows))]);
}
