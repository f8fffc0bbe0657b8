//! Converts a member's error response.

use std::fmt::Display;

use prost::Message as _;
use tonic::Code;
use vipd_api::proto::Failure;
use vipd_api::words::FailureKind;
use vipd_cli::error::{Error, Kind};

/// Converts a member's gRPC error. Uses the `Failure` in the status details if there is one, and otherwise the
/// status code and message.
pub(crate) fn error_of(endpoint: impl Display, status: &tonic::Status) -> Error {
    if let Some(failure) = Failure::decode(status.details()).ok().filter(|f| !f.cause.is_empty()) {
        return Error::new(kind_of(&failure.kind), failure.cause, failure.next);
    }
    let said = match status.message() {
        "" => format!("{endpoint}: {}", status.code()),
        message => format!("{endpoint}: {message}"),
    };
    if status.code() == Code::Unavailable {
        return Error::new(Kind::Unreachable, said, "ask another member: --endpoint URL");
    }
    if status.code() == Code::DeadlineExceeded {
        return Error::new(Kind::NoQuorum, said, "see vipctl status, or allow more --timeout");
    }
    if status.code() == Code::Unimplemented {
        let next = "compare vipctl --version with the version that vipctl status shows";
        return Error::new(Kind::Failed, said, next);
    }
    Error::new(Kind::Failed, said, "see the member's log")
}

fn kind_of(text: &str) -> Kind {
    match FailureKind::of(text) {
        FailureKind::Usage => Kind::Usage,
        FailureKind::NoQuorum => Kind::NoQuorum,
        FailureKind::Refused => Kind::Refused,
        FailureKind::Failed => Kind::Failed,
    }
}
