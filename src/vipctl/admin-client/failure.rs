//! Converts a member's error response.

use std::fmt::Display;

use prost::Message as _;
use tonic::Code;
use vipd_api::proto::Failure;
use vipd_api::words::FailureKind;
use vipctl_common::error::{Error, Kind};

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
    let (kind, next) = match status.code() {
        Code::Unavailable => (Kind::Unreachable, "ask another member: --endpoint URL"),
        Code::DeadlineExceeded => (Kind::NoQuorum, "see vipctl status, or allow more --timeout"),
        Code::Unimplemented => {
            (Kind::Failed, "compare vipctl --version with the version that vipctl status shows")
        }
        _ => (Kind::Failed, "see the member's log"),
    };
    Error::new(kind, said, next)
}

fn kind_of(text: &str) -> Kind {
    match FailureKind::of(text) {
        FailureKind::Usage => Kind::Usage,
        FailureKind::NoQuorum => Kind::NoQuorum,
        FailureKind::Refused => Kind::Refused,
        FailureKind::Failed => Kind::Failed,
    }
}
