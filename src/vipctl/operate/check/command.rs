//! Runs a check's command once, without a shell and with a timeout. The command gets its own process group, which is
//! killed after the run.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout_at};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_health::external::protocol::{ExternalCheckOutcome, printable};

/// How much of the output is kept. Only its first line is used.
const OUTPUT_MAX_BYTES: usize = 4096;

pub(super) struct ExternalCheckProcess {
    program: OsString,
    arguments: Vec<OsString>,
    /// The child process of the latest run. It may survive SIGKILL, for instance if it is blocked on a hung NFS mount.
    child: Option<Child>,
}

/// Why a run has failed.
#[derive(Debug, thiserror::Error)]
enum CheckProcessError {
    #[error("the command cannot be run: {0}")]
    Io(#[from] io::Error),
    #[error("the command is neither a program nor a script that begins with #!")]
    NoInterpreter,
    #[error("the command failed ({0})")]
    Status(ExitStatus),
    #[error("the command was killed after {} ms", .0.as_millis())]
    TimedOut(Duration),
    #[error("the previous run was killed, and has not exited yet")]
    Stuck,
}

impl ExternalCheckProcess {
    /// Creates the command. Returns a usage error if the program is missing or not executable.
    pub(super) fn new(words: Vec<OsString>) -> Result<Self, CliError> {
        let mut words = words.into_iter();
        let program = words.next().unwrap_or_default();
        if !can_be_run(&program) {
            let cause = format!("\"{}\" is not a program that this user may run", program.display());
            let next = "correct the path, or its owner and mode (chmod 755); for a shell command write -- sh -c 'COMMAND'";
            return Err(CliError::new(CliErrorKind::Usage, cause, next));
        }
        Ok(Self { program, arguments: words.collect(), child: None })
    }

    /// Runs the command once, with `limit` as its timeout. Dropping the future kills the command.
    pub(super) async fn run(&mut self, limit: Duration) -> ExternalCheckOutcome {
        let mut output = CapturedOutput::default();
        let Err(failure) = self.try_run(limit, &mut output).await else {
            return ExternalCheckOutcome::Passed;
        };
        let line = output.first_line().map_or_default(|line| format!(": {line}"));
        let reason = printable(&format!("{failure}{line}"));
        match failure {
            CheckProcessError::TimedOut(_) => ExternalCheckOutcome::TimedOut { reason },
            _ => ExternalCheckOutcome::Failed { reason },
        }
    }

    async fn try_run(
        &mut self,
        limit: Duration,
        output: &mut CapturedOutput,
    ) -> Result<(), CheckProcessError> {
        let deadline = Instant::now() + limit;
        if let Some(previous) = &mut self.child {
            timeout_at(deadline, previous.wait()).await.map_err(|_| CheckProcessError::Stuck)??;
        }
        let (child, mut pipe) = self.spawn()?;
        let child = self.child.insert(child);
        let _group = ProcessGroupKillGuard::of(child);
        // The run ends when the process exits. Do not wait for the pipe to close, because a background process may keep
        // it open.
        let exited = async {
            tokio::select! {
                status = child.wait() => status,
                () = output.read_to_end(&mut pipe) => child.wait().await,
            }
        };
        let status = timeout_at(deadline, exited).await;
        output.read_rest(&pipe);
        let status = status.map_err(|_| CheckProcessError::TimedOut(limit))??;
        if status.success() { Ok(()) } else { Err(CheckProcessError::Status(status)) }
    }

    /// Starts the command. The returned pipe carries both its standard output and its standard error.
    fn spawn(&self) -> Result<(Child, pipe::Receiver), CheckProcessError> {
        let (reader, writer) = io::pipe()?;
        let reader = pipe::Receiver::from_owned_fd(reader.into())?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
        match command.process_group(0).spawn() {
            Ok(child) => Ok((child, reader)),
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
                Err(CheckProcessError::NoInterpreter)
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns true if `program` is an executable file. Searches `PATH` as execvp(3) does.
fn can_be_run(program: &OsStr) -> bool {
    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.as_encoded_bytes().contains(&b'/') {
        return is_executable(Path::new(program));
    }
    let directories = std::env::var_os("PATH").unwrap_or_else(|| "/bin:/usr/bin".into());
    std::env::split_paths(&directories).any(|directory| is_executable(&directory.join(program)))
}

/// Kills the command and its children when dropped. Otherwise each run could leave a process behind.
struct ProcessGroupKillGuard(Option<Pid>);

impl ProcessGroupKillGuard {
    fn of(leader: &Child) -> Self {
        Self(leader.id().and_then(|id| Pid::from_raw(id.cast_signed())))
    }
}

impl Drop for ProcessGroupKillGuard {
    fn drop(&mut self) {
        if let Some(group) = self.0 {
            // Ignore the error, which is expected if all processes in the group have already exited.
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// The beginning of a command's output.
#[derive(Default)]
struct CapturedOutput(Vec<u8>);

impl CapturedOutput {
    /// Reads until EOF, so that the command never blocks on a full pipe. Cancel-safe.
    async fn read_to_end(&mut self, pipe: &mut pipe::Receiver) {
        let mut chunk = [0; OUTPUT_MAX_BYTES];
        while let Ok(length @ 1..) = pipe.read(&mut chunk).await {
            self.keep(&chunk, length);
        }
    }

    /// Reads pending output without waiting. This bypasses tokio, which may not have seen the pipe become readable yet.
    fn read_rest(&mut self, pipe: &pipe::Receiver) {
        let mut chunk = [0; OUTPUT_MAX_BYTES];
        let length = rustix::io::read(pipe, &mut chunk).unwrap_or(0);
        self.keep(&chunk, length);
    }

    fn keep(&mut self, chunk: &[u8], length: usize) {
        let room = OUTPUT_MAX_BYTES.saturating_sub(self.0.len());
        self.0.extend(chunk.iter().take(length.min(room)));
    }

    /// Returns the first non-empty line, which is where monitoring plugins and curl print the cause of a failure.
    fn first_line(&self) -> Option<String> {
        String::from_utf8_lossy(&self.0)
            .lines()
            .map(str::trim)
            .find(|line| !line.is_empty())
            .map(str::to_owned)
    }
}
