//! The errors that vipctl reports, and its exit codes.

use std::fmt::Display;
use std::process::ExitCode;

use serde::Serialize;

use crate::render::{self, Tone, Width, tone};

/// The category of an error. These names appear in members' error responses and in the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    Failed,
    Usage,
    NoQuorum,
    Refused,
    Unreachable,
}

impl Kind {
    /// The exit code, as docs/VIPCTL.md lists it.
    pub fn exit_code(self) -> ExitCode {
        ExitCode::from(match self {
            Kind::Failed => 1,
            Kind::Usage => 2,
            Kind::NoQuorum => 3,
            Kind::Refused => 4,
            Kind::Unreachable => 5,
        })
    }
}

/// An error as vipctl reports it: its kind, its cause and the next step.
#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{cause}")]
pub struct Error {
    pub kind: Kind,
    pub cause: String,
    pub next: String,
}

#[derive(Serialize)]
struct Envelope<'a> {
    error: &'a Error,
}

impl Error {
    pub fn new(kind: Kind, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { kind, cause: cause.into(), next: next.into() }
    }

    /// An error that no input should be able to cause.
    pub fn bug(cause: impl Display) -> Self {
        Self::new(Kind::Failed, cause.to_string(), "report this, it is a bug of vipctl")
    }

    /// Formats the cause and the suggested next step as human-readable text.
    pub fn in_words(&self, width: Width) -> String {
        let cause = width.paragraph(&format!("{} ", tone(Tone::Bad, "error:")), &render::clean(&self.cause));
        cause + &width.paragraph(&format!("{} ", tone(Tone::Bold, "next:")), &render::clean(&self.next))
    }

    /// Formats the error as one line of JSON.
    pub fn as_json(&self) -> String {
        let json = serde_json::to_string(&Envelope { error: self }).unwrap_or_default();
        format!("{json}\n")
    }
}
