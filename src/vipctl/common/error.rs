//! The errors that vipctl reports, and its exit codes.

use std::fmt::Display;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

use crate::render::{self, TerminalWidth, TextStyle, tone};

/// The category of an error. These names appear in members' error responses and in the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CliErrorKind {
    Failed,
    Usage,
    NoQuorum,
    Refused,
    Unreachable,
}

impl CliErrorKind {
    /// The exit code, as `vipctl --help` lists it.
    pub fn exit_code(self) -> ExitCode {
        ExitCode::from(match self {
            CliErrorKind::Failed => 1,
            CliErrorKind::Usage => 2,
            CliErrorKind::NoQuorum => 3,
            CliErrorKind::Refused => 4,
            CliErrorKind::Unreachable => 5,
        })
    }
}

/// Names an error on which another vipctl acts. The names are stable, whereas the sentences of an error are not.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "code", content = "value")]
pub enum CliErrorCode {
    /// Neither the host nor the bundle has a usable key.
    NeedsKey,
    /// `install` needs `--haproxy-socket` with this path.
    NeedsSocket(String),
    /// `install` needs `--discard-edits`.
    HasEdits,
    /// `install` needs `--roll-back`.
    OutdatedBundle,
}

/// An error as vipctl reports it: its kind, its cause and the next step.
#[derive(Clone, Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{cause}")]
pub struct CliError {
    pub kind: CliErrorKind,
    pub cause: String,
    pub next: String,
    /// Also `None` for a code of a later version.
    #[serde(flatten)]
    pub code: Option<CliErrorCode>,
}

#[derive(Serialize)]
struct ErrorOutput<'a> {
    error: &'a CliError,
}

impl CliError {
    pub fn new(kind: CliErrorKind, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { kind, cause: cause.into(), next: next.into(), code: None }
    }

    pub fn with_code(self, code: CliErrorCode) -> Self {
        Self { code: Some(code), ..self }
    }

    /// An error that no input should be able to cause.
    pub fn bug(cause: impl Display) -> Self {
        Self::new(CliErrorKind::Failed, cause.to_string(), "report this, it is a bug of vipctl")
    }

    /// Formats the cause and the suggested next step as human-readable text.
    pub fn in_words(&self, width: TerminalWidth) -> String {
        let cause =
            width.paragraph(&format!("{} ", tone(TextStyle::Bad, "error:")), &render::clean(&self.cause));
        cause + &width.paragraph(&format!("{} ", tone(TextStyle::Bold, "next:")), &render::clean(&self.next))
    }

    /// Formats the error as one line of JSON.
    pub fn as_json(&self) -> String {
        let json = serde_json::to_string(&ErrorOutput { error: self }).unwrap_or_default();
        format!("{json}\n")
    }
}
