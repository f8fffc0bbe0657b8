//! The errors that vipctl reports, and its exit codes.

use std::fmt::Display;
use std::process::ExitCode;

use prost::Message as _;
use serde::Serialize;
use tonic::Code;
use vipd_api::proto::Failure;
use vipd_api::words::FailureKind;

use crate::Output;
use crate::render::{self, Tone, Width, tone};

/// The category of an error. These names appear in members' error responses and in the JSON output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Failed,
    Usage,
    NoQuorum,
    Refused,
    Unreachable,
}

impl Kind {
    /// The exit code, as docs/VIPCTL.md lists it.
    pub(crate) fn exit_code(self) -> ExitCode {
        ExitCode::from(match self {
            Kind::Failed => 1,
            Kind::Usage => 2,
            Kind::NoQuorum => 3,
            Kind::Refused => 4,
            Kind::Unreachable => 5,
        })
    }

    fn parse(text: &str) -> Self {
        match FailureKind::of(text) {
            FailureKind::Usage => Kind::Usage,
            FailureKind::NoQuorum => Kind::NoQuorum,
            FailureKind::Refused => Kind::Refused,
            FailureKind::Failed => Kind::Failed,
        }
    }
}

/// An error as vipctl reports it: its kind, its cause and the next step.
#[derive(Clone, Debug, Serialize, thiserror::Error)]
#[error("{cause}")]
pub(crate) struct Error {
    pub kind: Kind,
    pub cause: String,
    pub next: String,
}

#[derive(Serialize)]
struct Envelope<'a> {
    error: &'a Error,
}

impl Error {
    pub(crate) fn new(kind: Kind, cause: impl Into<String>, next: impl Into<String>) -> Self {
        Self { kind, cause: cause.into(), next: next.into() }
    }

    /// Converts a member's gRPC error. Uses the `Failure` in the status details if there is one, and otherwise the
    /// status code and message.
    pub(crate) fn from_status(endpoint: impl Display, status: &tonic::Status) -> Self {
        if let Some(failure) = Failure::decode(status.details()).ok().filter(|f| !f.cause.is_empty()) {
            return Self::new(Kind::parse(&failure.kind), failure.cause, failure.next);
        }
        let said = match status.message() {
            "" => format!("{endpoint}: {}", status.code()),
            message => format!("{endpoint}: {message}"),
        };
        if status.code() == Code::Unavailable {
            return Self::new(Kind::Unreachable, said, "ask another member: --endpoint URL");
        }
        if status.code() == Code::DeadlineExceeded {
            return Self::new(Kind::NoQuorum, said, "see vipctl status, or allow more --timeout");
        }
        if status.code() == Code::Unimplemented {
            let next = "compare vipctl --version with the version that vipctl status shows";
            return Self::new(Kind::Failed, said, next);
        }
        Self::new(Kind::Failed, said, "see the member's log")
    }

    /// Prints the error, either as text on standard error or as JSON on standard output.
    pub(crate) fn report(&self, output: Output) {
        match output {
            Output::Table => render::complain(&self.in_words(Width::of(std::io::stderr()))),
            Output::Json => render::say_last(&self.as_json()),
        }
    }

    /// Formats the cause and the suggested next step as human-readable text.
    pub(crate) fn in_words(&self, width: Width) -> String {
        let cause = width.paragraph(&format!("{} ", tone(Tone::Bad, "error:")), &render::clean(&self.cause));
        cause + &width.paragraph(&format!("{} ", tone(Tone::Bold, "next:")), &render::clean(&self.next))
    }

    /// Formats the error as one line of JSON.
    pub(crate) fn as_json(&self) -> String {
        let json = serde_json::to_string(&Envelope { error: self }).unwrap_or_default();
        format!("{json}\n")
    }
}
