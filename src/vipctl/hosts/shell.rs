//! What a login at a host can do. [`crate::ssh`] is the real one, and the property test has a model.

use std::rc::Rc;

use async_trait::async_trait;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::shell_word;

use crate::fence::RunIdentity;

#[async_trait(?Send)]
pub trait HostConnector {
    async fn log_in(&self, address: &str) -> Result<Box<dyn HostShell>, ShellError>;

    /// Returns the line that a user would type to run `words` as root there.
    fn line(&self, address: &str, words: &[String]) -> String;
}

/// A root shell. After an error other than [`ShellError::TakenOver`] and [`ShellError::Busy`], it is unusable.
#[async_trait(?Send)]
pub trait HostShell {
    /// `run` is `None` until the run has begun.
    async fn run(
        &mut self,
        command: &HostCommand,
        run: Option<&RunIdentity>,
    ) -> Result<CommandOutput, ShellError>;
}

#[derive(Clone, Debug)]
pub struct HostCommand {
    /// No shell interprets a word. The first one may also name a function of `session.sh`.
    pub words: Vec<String>,
    /// The standard input. It travels only once, however many commands in a row have it.
    pub input: Option<Rc<[u8]>>,
    /// Set if no other run may begin while the command runs. The text goes into the host's journal, unless it is empty.
    pub change: Option<String>,
    /// A second execution does no harm, so a lost connection is a reason to try again.
    pub is_repeatable: bool,
    /// The user sees the standard error as it arrives.
    pub is_aloud: bool,
}

impl HostCommand {
    /// A command that changes nothing on the host.
    pub fn query(words: impl IntoIterator<Item: Into<String>>) -> Self {
        let words = words.into_iter().map(Into::into).collect();
        Self { words, input: None, change: None, is_repeatable: true, is_aloud: false }
    }

    pub fn change(step: impl Into<String>, words: impl IntoIterator<Item: Into<String>>) -> Self {
        Self { change: Some(step.into()), is_repeatable: false, ..Self::query(words) }
    }

    pub fn with_input(self, input: Rc<[u8]>) -> Self {
        Self { input: Some(input), ..self }
    }

    pub fn repeatable(self) -> Self {
        Self { is_repeatable: true, ..self }
    }

    pub fn aloud(self) -> Self {
        Self { is_aloud: true, ..self }
    }
}

#[derive(Clone, Debug, Default)]
pub struct CommandOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

#[derive(Deserialize)]
struct ErrorOutput {
    error: CliError,
}

impl CommandOutput {
    pub fn is_ok(&self) -> bool {
        self.code == 0
    }

    /// Returns the last line of the standard error.
    pub fn complaint(&self) -> &str {
        self.stderr.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default()
    }

    /// Returns the value of the line `KEY=VALUE` in the standard output.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.stdout.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    }

    /// Reads the result or the error of `vipctl -o json`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, CliError> {
        if let Ok(ErrorOutput { error }) = serde_json::from_str(&self.stdout) {
            return Err(error);
        }
        serde_json::from_str(&self.stdout).map_err(|error| {
            let why = if self.stdout.is_empty() { self.complaint().to_owned() } else { error.to_string() };
            CliError::new(
                CliErrorKind::Failed,
                format!("vipctl has printed no result there: {why}"),
                "check that the host has the package of vipd, in this version or the previous one",
            )
        })
    }
}

/// A command has not run, or its result is unknown.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ShellError {
    #[error("ssh cannot log in: {0}")]
    NoLogin(String),
    #[error("ssh cannot log in, because the host's key has changed")]
    HostKeyChanged,
    /// The command may have run, and may still run.
    #[error("ssh has lost the connection: {0}")]
    Lost(String),
    /// The command may still run.
    #[error("the step has not ended within {0} s")]
    TimedOut(u64),
    #[error("a later run has taken over: {0}")]
    TakenOver(String),
    #[error("a command of another run is still running: {0}")]
    Busy(String),
}

impl ShellError {
    /// Returns what the user can do about the host at `address`.
    pub fn advice(&self, address: &str) -> String {
        match self {
            Self::NoLogin(_) => {
                "check that host; for another user, a key or a jump host, set SSH, as in SSH='ssh -l ec2-user -J bastion'".to_owned()
            }
            Self::HostKeyChanged => format!(
                "if you have replaced that host, forget its old key with ssh-keygen -R {}. Otherwise find out who answers there",
                shell_word(address)
            ),
            Self::Lost(_) | Self::TimedOut(_) => "check that host, and run the command again".to_owned(),
            Self::TakenOver(_) => "let that run finish. If your change is still missing then, run the command again".to_owned(),
            Self::Busy(_) => "wait for that command, or end it there. Then run this one again".to_owned(),
        }
    }
}
