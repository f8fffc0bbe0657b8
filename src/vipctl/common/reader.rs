//! Detects that the reader of standard output has closed the pipe, as `| head -1` does.
//!
//! A one-shot command still runs to completion and keeps its exit code, because a script may rely on both. A command
//! that normally prints until ^C exits when the pipe is closed.

use std::future::pending;
use std::os::fd::AsFd as _;
use std::process::ExitCode;

use rustix::fs::FileType;
use tokio::io::Interest;
use tokio::net::unix::pipe::Sender;
use tokio::sync::Notify;

use crate::error::CliError;

static WRITE_FAILED: Notify = Notify::const_new();

/// Records that a write to standard output failed with a broken pipe.
pub(crate) fn note_gone() {
    WRITE_FAILED.notify_one();
}

/// Runs `command` until it completes or the reader closes standard output. A closed pipe counts as success.
pub async fn while_read(
    command: impl Future<Output = Result<ExitCode, CliError>>,
) -> Result<ExitCode, CliError> {
    tokio::select! {
        ended = command => ended,
        () = WRITE_FAILED.notified() => Ok(ExitCode::SUCCESS),
        () = pipe_closed() => Ok(ExitCode::SUCCESS),
    }
}

/// Waits until the read end of the standard output pipe is closed. poll(2) reports this immediately. Waiting for a
/// write to fail instead could take days.
async fn pipe_closed() {
    let out = std::io::stdout();
    let is_pipe = rustix::fs::fstat(&out).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_fifo());
    // Use the unchecked constructor. The checked one would make the pipe non-blocking, which would also affect normal
    // writes to standard output.
    if is_pipe
        && let Ok(pipe) = out.as_fd().try_clone_to_owned().and_then(Sender::from_owned_fd_unchecked)
        && pipe.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending().await
}
