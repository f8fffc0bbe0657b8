//! Prints a line when the check begins to pass or to fail, and when vipd cannot be reached.
//!
//! A separate thread writes the lines. If the journal stalls, lines are dropped. Blocking on the log instead would stop
//! the checker from reporting, which would make the member unhealthy.

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{json, render};
use vipd_health::external::protocol::ExternalCheckOutcome;

/// The capacity of the writer thread's queue, in lines. If the thread stalls, a flapping check fills the queue within a
/// minute.
const QUEUE_MAX: usize = 64;

pub(super) struct CheckerLog {
    output: OutputFormat,
    lines: SyncSender<CheckerLogLine>,
    /// The most recently logged state.
    state: Option<CheckerState>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckerState {
    Passing,
    Failing,
    Disconnected,
}

enum CheckerLogLine {
    Stdout(String),
    Stderr(String),
}

/// The JSON record that is printed when the check's outcome changes.
#[derive(Serialize)]
struct CheckResultOutput<'a> {
    name: &'a str,
    passed: bool,
    reason: &'a str,
}

impl CheckerLog {
    pub(super) fn start(output: OutputFormat) -> Result<Self, CliError> {
        let (lines, queue) = sync_channel(QUEUE_MAX);
        match std::thread::Builder::new().spawn(move || write_lines(queue)) {
            Ok(_) => Ok(Self { output, lines, state: None }),
            Err(error) => Err(CliError::new(
                CliErrorKind::Failed,
                format!("cannot start a thread: {error}"),
                "try again",
            )),
        }
    }

    pub(super) fn outcome(&mut self, name: &str, outcome: &ExternalCheckOutcome) {
        let (state, reason) = match outcome {
            ExternalCheckOutcome::Passed => (CheckerState::Passing, ""),
            ExternalCheckOutcome::Failed { reason } | ExternalCheckOutcome::TimedOut { reason } => {
                (CheckerState::Failing, reason.as_str())
            }
        };
        let passed = state == CheckerState::Passing;
        let text = match self.output {
            OutputFormat::Table if passed => format!("check {name} passes\n"),
            OutputFormat::Table => format!("check {name} fails: {reason}\n"),
            OutputFormat::Json => json::line(&CheckResultOutput { name, passed, reason }).unwrap_or_default(),
        };
        self.print_change(state, CheckerLogLine::Stdout(text));
    }

    pub(super) fn outage(&mut self, error: &CliError) {
        self.print_change(
            CheckerState::Disconnected,
            CheckerLogLine::Stderr(error.in_words(render::TerminalWidth::of(std::io::stderr()))),
        );
    }

    fn print_change(&mut self, state: CheckerState, line: CheckerLogLine) {
        if self.state.replace(state) != Some(state) {
            let _ = self.lines.try_send(line);
        }
    }
}

fn write_lines(queue: Receiver<CheckerLogLine>) {
    for line in queue {
        match line {
            CheckerLogLine::Stdout(text) => console::say_last(&text),
            CheckerLogLine::Stderr(text) => console::complain(&text),
        }
    }
}
