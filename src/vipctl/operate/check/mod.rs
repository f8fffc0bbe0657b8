//! `vipctl check` is the *checker*: the process that runs one external health check for vipd. It runs the command on
//! each request from vipd, and sends back the outcome. vipd schedules the runs and counts the results
//! (`health/external/`).

mod command;
mod log;

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use vipctl_admin_client::GlobalArguments;
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::check_socket_beside;
use vipd_health::external::protocol::{CheckerConnection, CheckerHello, CheckerRefusal, MessageToChecker};

use self::command::ExternalCheckProcess;
use self::log::CheckerLog;

/// The delay between connection attempts. A freshly started vipd gives its checkers five seconds to connect.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// The checker gives up after this many "permission denied" errors in a row. A single error may be transient, because
/// vipd sets the socket's permissions only after creating it.
const DENIALS_MAX: u32 = 10;

/// Run a command as a health check of this host's member
///
/// Runs COMMAND again and again, without a shell, and reports each result to vipd. Exit code 0 passes. vipd.toml
/// declares the check as [health.checks.NAME], with its interval, timeout, rise and fall. Only root and the check's
/// user may report. The checker outlasts restarts of vipd. If it stops reporting, the member becomes unhealthy.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl check -- pidof nginx
  vipctl check --name maintenance -- test ! -e /etc/vipd/maintenance
  vipctl check --name https -- curl -fsSk -o /dev/null https://127.0.0.1/healthz

The unit vipd-check@NAME runs /etc/vipd/checks/NAME in this way.")]
pub struct CheckArguments {
    /// The NAME of [health.checks.NAME] in vipd.toml [default: the only check there]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

pub async fn run(global: &GlobalArguments, arguments: CheckArguments) -> Result<ExitCode, CliError> {
    let socket = socket(&global.endpoints)?;
    let command = ExternalCheckProcess::new(arguments.command)?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut checker =
        ExternalCheckRunner { name: arguments.name, command, log: CheckerLog::start(global.output)? };
    tokio::select! {
        // Poll the signals first. The same signal may also have killed the command, which must not be reported as a
        // failed check.
        biased;
        _ = terminate.recv() => Ok(ExitCode::SUCCESS),
        _ = interrupt.recv() => Ok(ExitCode::SUCCESS),
        error = checker.run(&socket) => Err(error),
    }
}

fn listen(kind: SignalKind) -> Result<Signal, CliError> {
    signal(kind).map_err(|error| {
        CliError::new(CliErrorKind::Failed, format!("cannot wait for signals: {error}"), "try again")
    })
}

/// Returns the path of the member's socket for checkers. `endpoints` must be a single `unix:` endpoint.
fn socket(endpoints: &[String]) -> Result<PathBuf, CliError> {
    if let [endpoint] = endpoints
        && let Some(path) = endpoint.trim().strip_prefix("unix:")
        && let Some(socket) = check_socket_beside(Path::new(path.trim_prefix("//")))
    {
        return Ok(socket);
    }
    let cause = format!("a check reports to one member on this host, not to {}", endpoints.join(", "));
    Err(CliError::new(
        CliErrorKind::Usage,
        cause,
        "name that member's admin.socket: --endpoint unix:/run/vipd/admin.sock",
    ))
}

struct ExternalCheckRunner {
    name: Option<String>,
    command: ExternalCheckProcess,
    log: CheckerLog,
}

/// The reason why a connection to vipd was closed.
enum CheckerDisconnectReason {
    Refused(CheckerRefusal),
    Broken(io::Error),
}

impl From<io::Error> for CheckerDisconnectReason {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl ExternalCheckRunner {
    /// Serves vipd's requests, and reconnects whenever the connection breaks. Returns only if this checker is not
    /// allowed to report.
    async fn run(&mut self, socket: &Path) -> CliError {
        let mut denials = 0;
        loop {
            let Err(disconnect) = self.serve(socket).await;
            let error = match disconnect {
                CheckerDisconnectReason::Broken(error) => error,
                CheckerDisconnectReason::Refused(CheckerRefusal { is_wrong_name, cause, next }) => {
                    return CliError::new(
                        if is_wrong_name { CliErrorKind::Usage } else { CliErrorKind::Refused },
                        cause,
                        next,
                    );
                }
            };
            let cause = format!("cannot report to vipd at {}: {error}", socket.display());
            denials = if error.kind() == ErrorKind::PermissionDenied { denials + 1 } else { 0 };
            if denials >= DENIALS_MAX {
                return CliError::new(
                    CliErrorKind::Unreachable,
                    cause,
                    "let this user enter the socket's directory (mode 0751)",
                );
            }
            let next = "the checker keeps trying; see systemctl status vipd, and restart vipd if it is older than vipctl";
            self.log.outage(&CliError::new(CliErrorKind::Unreachable, cause, next));
            tokio::time::sleep(RECONNECT_INTERVAL).await;
        }
    }

    /// Answers vipd's requests on one connection.
    async fn serve(&mut self, socket: &Path) -> Result<Infallible, CheckerDisconnectReason> {
        let mut connection = CheckerConnection::new(UnixStream::connect(socket).await?);
        connection.send(&CheckerHello { name: self.name.clone() }).await?;
        loop {
            let (name, timeout) = match connection.receive().await? {
                MessageToChecker::Run { name, timeout_ms } => (name, Duration::from_millis(timeout_ms)),
                MessageToChecker::Refuse(refusal) => return Err(CheckerDisconnectReason::Refused(refusal)),
            };
            // Remember the check's name for reconnects. Omitting the name would be ambiguous if a reload added a second
            // check.
            let name = self.name.insert(name);
            let outcome = tokio::select! {
                outcome = self.command.run(timeout) => outcome,
                // vipd sends nothing during a run, so this read completes only if vipd has disconnected. Abandon the
                // run, so that the checker can reconnect in time when vipd restarts.
                ended = connection.receive::<MessageToChecker>() => {
                    return Err(ended.err().unwrap_or_else(|| io::Error::other("unexpected request")).into());
                }
            };
            connection.send(&outcome).await?;
            self.log.outcome(name, &outcome);
        }
    }
}
