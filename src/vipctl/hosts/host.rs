//! One member's host. It keeps the login, limits each command's time, and turns failures into errors.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_model::Name;

use crate::fence::RunIdentity;
use crate::shell::{CommandOutput, HostCommand, HostConnector, HostShell, ShellError};
use crate::status::ClusterStatus;

/// How long the first login may take, including ssh's questions to the user. ssh itself waits forever for a host that hangs.
pub const LOGIN_LIMIT: Duration = Duration::from_mins(1);

/// The same for a host that may well be down, and for every later login.
pub const SHORT_LOGIN_LIMIT: Duration = Duration::from_secs(20);

/// How long a command may take that waits for nothing.
pub const QUERY_LIMIT: Duration = Duration::from_secs(30);

/// How long a change may wait for the command of another run. `session.sh` gives up a little sooner.
const LOCK_LIMIT: Duration = Duration::from_secs(65);

/// A firewall or sshd may have closed a login that has been idle for longer than this.
const IDLE_TRUST: Duration = Duration::from_secs(10);

/// How long a drain may take to end the last connection. With zonal routing, vipd itself sets no limit.
pub const DRAIN_LIMIT: Duration = Duration::from_hours(1);

/// The exit codes of `vipctl status` with a majority: 6 reports an outage.
const WITH_MAJORITY: [i32; 2] = [0, 6];

pub struct Host {
    pub name: Name,
    pub address: String,
    connector: Rc<dyn HostConnector>,
    /// `None` before the login, and after a lost connection.
    shell: Mutex<Option<Box<dyn HostShell>>>,
    last_used: Cell<Instant>,
    run: RefCell<Option<RunIdentity>>,
    /// The name of the run that has taken over.
    later_run: RefCell<Option<String>>,
    /// Set if `admin.socket` is not the default.
    endpoint: RefCell<Option<String>>,
}

/// What `session.sh` knows about its host.
#[derive(Clone, Debug, Default)]
pub struct HostDescription {
    /// The latest run that has begun there. Its id is 0 if there is none.
    pub latest_run: RunIdentity,
    /// A change of that run has not ended yet.
    pub is_busy: bool,
    /// Its last change, and the process group in which that runs. A reboot forgets both.
    pub step: String,
    pub process_group: Option<u32>,
    /// The login of that change has not ended.
    pub is_logged_in: bool,
    /// `rollout haproxy` has installed files, and has neither kept them nor taken them back.
    pub has_unfinished_files: bool,
    pub boot_id: String,
    pub shutdown: Option<PendingShutdown>,
    /// When a rollout has drained the member (RFC 3339), unless it has undrained it too.
    pub drained_at: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PendingShutdown {
    Scheduled,
    Begun,
}

impl Host {
    pub fn new(connector: Rc<dyn HostConnector>, name: Name, address: String) -> Self {
        Self {
            name,
            address,
            connector,
            shell: Mutex::default(),
            last_used: Cell::new(Instant::now()),
            run: RefCell::default(),
            later_run: RefCell::default(),
            endpoint: RefCell::default(),
        }
    }

    pub async fn log_in(&self, limit: Duration) -> Result<(), ShellError> {
        *self.shell.lock().await = Some(self.open_shell(limit).await?);
        Ok(())
    }

    async fn open_shell(&self, limit: Duration) -> Result<Box<dyn HostShell>, ShellError> {
        let timed_out = |_| ShellError::NoLogin(format!("it has timed out after {} s", limit.as_secs()));
        timeout(limit, self.connector.log_in(&self.address)).await.map_err(timed_out)?
    }

    /// Returns false if the next command would have to log in first.
    pub fn is_connected(&self) -> bool {
        self.shell.try_lock().map_or(true, |shell| shell.is_some())
    }

    pub(crate) fn join_run(&self, run: &RunIdentity) {
        self.run.replace(Some(run.clone()));
    }

    /// Returns an error if a command has found that a later run has taken this host over.
    pub fn check_fence(&self) -> Result<(), CliError> {
        let Some(name) = self.later_run.borrow().clone() else { return Ok(()) };
        Err(self.shell_error(&ShellError::TakenOver(name)))
    }

    pub fn set_endpoint(&self, endpoint: Option<String>) {
        self.endpoint.replace(endpoint);
    }

    /// Runs `command`, and logs in again if necessary. Only the operator's own command may have `Duration::MAX` as its limit.
    pub async fn try_run(&self, command: &HostCommand, limit: Duration) -> Result<CommandOutput, ShellError> {
        // If the login is gone, this query notices that, so that the command gets a new one.
        if !command.is_repeatable && self.last_used.get().elapsed() > IDLE_TRUST {
            let _ = self.run_once(&HostCommand::query(["true"]), QUERY_LIMIT).await;
        }
        let result = match self.run_once(command, limit).await {
            Err(ShellError::Lost(_)) if command.is_repeatable => self.run_once(command, limit).await,
            result => result,
        };
        if let Err(ShellError::TakenOver(name)) = &result {
            self.later_run.replace(Some(name.clone()));
        }
        result
    }

    async fn run_once(&self, command: &HostCommand, limit: Duration) -> Result<CommandOutput, ShellError> {
        let mut slot = self.shell.lock().await;
        // The shell leaves its slot for the command. If the caller gives up meanwhile, the shell is dropped with its half-read
        // response.
        let mut shell = match slot.take() {
            Some(shell) => shell,
            None => self.open_shell(SHORT_LOGIN_LIMIT).await?,
        };
        let limit = if command.change.is_some() { limit.saturating_add(LOCK_LIMIT) } else { limit };
        let run = self.run.borrow().clone();
        let result = timeout(limit, shell.run(command, run.as_ref())).await;
        self.last_used.set(Instant::now());
        let result = result.map_err(|_| ShellError::TimedOut(limit.as_secs()))?;
        if !matches!(result, Err(ShellError::Lost(_))) {
            *slot = Some(shell);
        }
        result
    }

    /// Like [`Self::try_run`], with an error for the user.
    pub async fn run(&self, command: &HostCommand, limit: Duration) -> Result<CommandOutput, CliError> {
        self.try_run(command, limit).await.map_err(|error| self.shell_error(&error))
    }

    /// Runs a command of `vipctl` that has `-o json`, and returns its result.
    pub async fn run_json<T: DeserializeOwned>(
        &self,
        command: &HostCommand,
        limit: Duration,
    ) -> Result<T, CliError> {
        self.run(command, limit).await?.json().map_err(|error| self.named(error))
    }

    pub async fn describe(&self) -> Result<HostDescription, CliError> {
        let output = self.run(&HostCommand::query(["describe"]), QUERY_LIMIT).await?;
        let text = |key| output.value(key).unwrap_or_default().to_owned();
        Ok(HostDescription {
            latest_run: RunIdentity { id: text("run").parse().unwrap_or_default(), name: text("run_name") },
            is_busy: output.value("busy").is_some(),
            step: text("step"),
            // `kill -- -1` would signal every process.
            process_group: text("group").parse().ok().filter(|group| *group > 1),
            is_logged_in: output.value("logged_in").is_some(),
            has_unfinished_files: output.value("unfinished").is_some(),
            boot_id: text("boot"),
            shutdown: match output.value("shutdown") {
                None => None,
                Some("scheduled") => Some(PendingShutdown::Scheduled),
                Some(_) => Some(PendingShutdown::Begun),
            },
            drained_at: output.value("drained_at").map(str::to_owned),
        })
    }

    /// Returns the status that the host's vipd shows. The inner error is that of `vipctl status`, so the login has worked.
    pub async fn status(&self) -> Result<Result<ClusterStatus, CliError>, CliError> {
        let output =
            self.run(&HostCommand::query(self.vipctl(&["status", "-o", "json"])), QUERY_LIMIT).await?;
        let has_majority = WITH_MAJORITY.contains(&output.code);
        let status = output.json().map(|status| ClusterStatus { has_majority, ..status });
        Ok(status.map_err(|error| self.named(error)))
    }

    /// Returns the words of a command of `vipctl` that asks the host's vipd.
    pub fn vipctl(&self, words: &[impl AsRef<str>]) -> Vec<String> {
        let mut all = vec!["vipctl".to_owned()];
        all.extend(words.iter().map(|word| word.as_ref().to_owned()));
        if let Some(endpoint) = &*self.endpoint.borrow() {
            all.extend(["--endpoint".to_owned(), endpoint.clone()]);
        }
        all
    }

    /// Returns the line that a user would type to run `words` there.
    pub fn line(&self, words: &[String]) -> String {
        self.connector.line(&self.address, words)
    }

    /// Returns an error that names this member.
    pub fn error(&self, kind: CliErrorKind, cause: impl Display, next: impl Into<String>) -> CliError {
        self.named(CliError::new(kind, cause.to_string(), next))
    }

    fn named(&self, error: CliError) -> CliError {
        CliError { cause: format!("{}: {error}", self.name), ..error }
    }

    pub fn shell_error(&self, error: &ShellError) -> CliError {
        self.error(CliErrorKind::Failed, error, error.advice(&self.address))
    }
}
