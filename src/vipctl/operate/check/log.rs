//! Prints a line when the check begins to pass or to fail, and when vipd cannot be reached.
//!
//! A separate thread writes the lines. If the journal stalls, lines are dropped. Blocking on the log instead would stop
//! the checker from reporting, which would make the member unhealthy.

use std::sync::mpsc::{SyncSender, sync_channel};

use serde::Serialize;
use vipctl_common::console::{self, Output};
use vipctl_common::error::{Error, Kind};
use vipctl_common::{json, render};
use vipd_health::external::protocol::Outcome;

/// The capacity of the writer thread's queue, in lines. If the thread stalls, a flapping check fills the queue within a
/// minute.
const QUEUE_MAX: usize = 64;

pub(super) struct Log {
    output: Output,
    lines: SyncSender<Line>,
    /// The most recently logged state.
    state: Option<State>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Passing,
    Failing,
    Disconnected,
}

enum Line {
    Stdout(String),
    Stderr(String),
}

/// The JSON record that is printed when the check's outcome changes.
#[derive(Serialize)]
struct Change<'a> {
    name: &'a str,
    passed: bool,
    reason: &'a str,
}

impl Log {
    pub(super) fn start(output: Output) -> Result<Self, Error> {
        let (lines, queue) = sync_channel(QUEUE_MAX);
        let write = move || {
            for line in queue {
                match line {
                    Line::Stdout(text) => console::say_last(&text),
                    Line::Stderr(text) => console::complain(&text),
                }
            }
        };
        match std::thread::Builder::new().spawn(write) {
            Ok(_) => Ok(Self { output, lines, state: None }),
            Err(error) => {
                Err(Error::new(Kind::Failed, format!("cannot start a thread: {error}"), "try again"))
            }
        }
    }

    pub(super) fn outcome(&mut self, name: &str, outcome: &Outcome) {
        let (state, reason) = match outcome {
            Outcome::Passed => (State::Passing, ""),
            Outcome::Failed { reason } | Outcome::TimedOut { reason } => (State::Failing, reason.as_str()),
        };
        let passed = state == State::Passing;
        let text = match self.output {
            Output::Table if passed => format!("check {name} passes\n"),
            Output::Table => format!("check {name} fails: {reason}\n"),
            Output::Json => json::line(&Change { name, passed, reason }).unwrap_or_default(),
        };
        self.print_change(state, Line::Stdout(text));
    }

    pub(super) fn outage(&mut self, error: &Error) {
        self.print_change(
            State::Disconnected,
            Line::Stderr(error.in_words(render::Width::of(std::io::stderr()))),
        );
    }

    fn print_change(&mut self, state: State, line: Line) {
        if self.state.replace(state) != Some(state) {
            let _ = self.lines.try_send(line);
        }
    }
}
