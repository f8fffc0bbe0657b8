//! Runs the command of `--try`, on the operator's machine.

use std::process::Stdio;
use std::time::Duration;

use tokio::time::timeout;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::Host;

/// A request that hangs must not keep a bad file in service.
const TRY_TIMEOUT: Duration = Duration::from_mins(1);

/// How many of the last lines of a failed `--try` are shown. curl follows the cause of a TLS error with five lines of advice.
const TRY_LINES: usize = 8;

pub(super) async fn run(host: &Host, request: &str) -> Result<(), CliError> {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", "--", request]).env("ADDRESS", &host.address).env("MEMBER", host.name.as_str());
    let why = match timeout(TRY_TIMEOUT, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let said = String::from_utf8_lossy_owned(output.stderr);
            let mut lines: Vec<&str> = said.lines().rev().take(TRY_LINES).collect();
            lines.reverse();
            format!("has failed with {}. {}", output.status, lines.join(" "))
        }
        Ok(Err(error)) => format!("cannot be run: {error}"),
        Err(_) => format!("has not returned within {} s", TRY_TIMEOUT.as_secs()),
    };
    let cause = format!("the command of --try {}", why.trim_end());
    Err(host.error(
        CliErrorKind::Failed,
        cause,
        "correct the files or that command, and run the rollout again",
    ))
}
