//! Runs the notify scripts for each state change. The scripts run sequentially, without a shell and with a timeout.

use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::keepalived::split_command;

use super::states::VrrpState;

/// The time between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(2);

/// A program and its arguments.
struct NotifyScript {
    option: &'static str,
    program: String,
    arguments: Vec<String>,
}

/// A queued state change, with the four arguments that keepalived passes to a notify script.
pub(super) struct NotifyScriptCall {
    pub state: VrrpState,
    pub arguments: [String; 4],
}

/// The scripts, and how long each may run.
pub(super) struct NotifyScripts {
    /// The state-specific scripts, such as `--notify-master`. They get no extra arguments.
    of_state: Vec<(VrrpState, NotifyScript)>,
    /// The `--notify` script, which runs on every state change. It gets keepalived's four arguments.
    of_all: Option<NotifyScript>,
    limit: Duration,
}

/// The reasons why a script failed.
#[derive(Debug, thiserror::Error)]
enum NotifyScriptError {
    #[error("cannot be started: {0}")]
    Start(io::Error),
    #[error("ended with {0}")]
    Status(ExitStatus),
    #[error("was stopped after {} s", .0.as_secs_f64())]
    TooLong(Duration),
}

impl NotifyScripts {
    pub(super) fn new(limit: Duration) -> Self {
        Self { of_state: Vec::new(), of_all: None, limit }
    }

    /// Parses the command in `text`, and registers it for `state`, or for all states if `state` is `None`. Returns a
    /// usage error if the command is invalid.
    pub(super) fn add(
        &mut self,
        option: &'static str,
        state: Option<VrrpState>,
        text: &str,
    ) -> Result<(), CliError> {
        let words = split_command(text).map_err(|error| {
            usage_error(option, error.to_string(), "write a program and its arguments as in keepalived.conf")
        })?;
        let mut words = words.into_iter();
        let program = words.next().unwrap_or_default();
        let path = Path::new(&program);
        if !path.is_absolute() {
            return Err(usage_error(
                option,
                format!("{program} is not a full path"),
                "name the program from / on",
            ));
        }
        let is_program = path.is_file() && access(path, Access::EXEC_OK).is_ok();
        if !is_program {
            let cause = format!("{program} is not a program that this user may run");
            return Err(usage_error(option, cause, "correct the path, or its owner and mode (chmod 755)"));
        }
        let script = NotifyScript { option, program, arguments: words.collect() };
        match state {
            Some(state) => self.of_state.push((state, script)),
            None => self.of_all = Some(script),
        }
        Ok(())
    }

    /// Runs the scripts for each change, one after the other.
    pub(super) async fn run_all(self, mut waiting: Receiver<NotifyScriptCall>) {
        while let Some(NotifyScriptCall { state, arguments }) = waiting.recv().await {
            self.run(state, &arguments).await;
        }
    }

    /// Runs the scripts for `state`. The generic `--notify` script runs last, as in keepalived.
    async fn run(&self, state: VrrpState, arguments: &[String; 4]) {
        for (_, script) in self.of_state.iter().filter(|(of, _)| *of == state) {
            self.run_one(script, &[], state).await;
        }
        if let Some(script) = &self.of_all {
            self.run_one(script, arguments, state).await;
        }
    }

    async fn run_one(&self, script: &NotifyScript, more: &[String], state: VrrpState) {
        if let Err(failed) = script.run(more, self.limit).await {
            let NotifyScript { option, program, .. } = script;
            let cause = format!("{option}: {program} {failed}, at the change to {}", state.into_str());
            let next = "the next change runs it again; vipctl follow --help has its time limit";
            console::report(&CliError::new(CliErrorKind::Failed, cause, next), OutputFormat::Table);
        }
    }
}

fn usage_error(option: &str, cause: String, next: &str) -> CliError {
    CliError::new(CliErrorKind::Usage, format!("{option}: {cause}"), next)
}

impl NotifyScript {
    async fn run(&self, more: &[String], limit: Duration) -> Result<(), NotifyScriptError> {
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).args(more).stdin(Stdio::null());
        // The script gets a process group of its own, so that its children can be stopped as well.
        let mut child = command.process_group(0).spawn().map_err(NotifyScriptError::Start)?;
        let status = match timeout(limit, child.wait()).await {
            Ok(ended) => ended.map_err(NotifyScriptError::Start)?,
            Err(_elapsed) => {
                stop(&mut child).await;
                return Err(NotifyScriptError::TooLong(limit));
            }
        };
        if status.success() { Ok(()) } else { Err(NotifyScriptError::Status(status)) }
    }
}

/// Terminates the script and its children with SIGTERM, followed by SIGKILL.
async fn stop(child: &mut Child) {
    let Some(group) = child.id().and_then(|id| Pid::from_raw(id.cast_signed())) else { return };
    let _ = kill_process_group(group, Signal::TERM);
    let _ = timeout(GRACE, child.wait()).await;
    // Send SIGKILL even if the script has exited, because its children may still be running.
    let _ = kill_process_group(group, Signal::KILL);
    let _ = child.wait().await;
}
