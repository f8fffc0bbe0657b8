//! Converts a member's error response.

use std::fmt::Display;

use prost::Message as _;
use tonic::Code;
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_api::proto::Failure;
use vipd_api::words::AdminFailureKind;

/// Converts a member's gRPC error. Uses the `Failure` in the status details if there is one, and otherwise the
/// status code and message.
pub(crate) fn error_of(endpoint: impl Display, status: &tonic::Status) -> CliError {
    if let Some(failure) = Failure::decode(status.details()).ok().filter(|f| !f.cause.is_empty()) {
        return CliError::new(kind_of(&failure.kind), failure.cause, failure.next);
    }
    let said = match status.message() {
        "" => format!("{endpoint}: {}", status.code()),
        message => format!("{endpoint}: {message}"),
    };
    let (kind, next) = match status.code() {
        Code::Unavailable => (CliErrorKind::Unreachable, "ask another member: --endpoint URL"),
        Code::DeadlineExceeded => (CliErrorKind::NoQuorum, "see vipctl status, or allow more --timeout"),
        Code::Unimplemented => {
            (CliErrorKind::Failed, "compare vipctl --version with the version that vipctl status shows")
        }
        _ => (CliErrorKind::Failed, "see the member's log"),
    };
    CliError::new(kind, said, next)
}

fn kind_of(text: &str) -> CliErrorKind {
    match AdminFailureKind::of(text) {
        AdminFailureKind::Usage => CliErrorKind::Usage,
        AdminFailureKind::NoQuorum => CliErrorKind::NoQuorum,
        AdminFailureKind::Refused => CliErrorKind::Refused,
        AdminFailureKind::Failed => CliErrorKind::Failed,
    }
}
