//! Classifies the SDK's errors by their cause, and by whether EC2 may have executed the call.

use std::error::Error;
use std::time::Duration;

use aws_sdk_ec2::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_runtime_api::client::orchestrator::HttpResponse;
use aws_smithy_types::DateTime;
use aws_smithy_types::date_time::Format;
use http_body_util::LengthLimitError;

use super::CloudError;
use vipd_engine::decide::GateRefusalReason;
use vipd_model::millis;
use vipd_runtime::{causes, clock};

/// The maximum length of text quoted from a response. It is enough for an EC2 error message with two ARNs.
const TEXT_MAX: usize = 400;

/// IAM denial messages are truncated to this length before the resource's ARN is extracted. It is enough for a message
/// with three ARNs.
const DENIAL_MAX: usize = 1000;

/// EC2 refuses a signature whose time is more than five minutes off.
const SKEW_MAX: Duration = Duration::from_mins(5);

/// A failed call.
#[derive(Debug)]
pub(super) struct Ec2CallFailure {
    pub(super) error: CloudError,
    pub(super) effect: FailedCallEffect,
    /// The answer was longer than `http::ANSWER_MAX_BYTES`.
    pub(super) is_too_long: bool,
}

/// Whether a failed call may have taken effect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FailedCallEffect {
    /// The fence stopped the call before any byte was sent.
    Fenced(GateRefusalReason),
    /// The call had no effect: EC2 refused it, or nothing was sent.
    Nothing,
    /// EC2 may have executed the call, or may still do so.
    Unknown,
}

impl From<Ec2CallFailure> for CloudError {
    fn from(failure: Ec2CallFailure) -> Self {
        failure.error
    }
}

impl Ec2CallFailure {
    /// Wraps an error that was detected after EC2's response had been read in full.
    pub(super) fn of(error: CloudError) -> Self {
        Self { error, effect: FailedCallEffect::Unknown, is_too_long: false }
    }

    /// Returns true if the response was too long or timed out, so that a smaller page size might succeed.
    pub(super) fn is_page_too_large(&self) -> bool {
        self.is_too_long || matches!(self.error, CloudError::Timeout { .. })
    }

    /// Returns this failure's label value for the `vipd_ec2_requests_total` metric.
    pub(super) fn label(&self) -> &'static str {
        match self.effect {
            FailedCallEffect::Fenced(_) => "fenced",
            FailedCallEffect::Nothing if self.is_dry_run_yes() => "ok",
            FailedCallEffect::Nothing | FailedCallEffect::Unknown => self.error.into_str(),
        }
    }

    /// Returns true if a dry run succeeded. EC2 reports that as the error `DryRunOperation`.
    pub(super) fn is_dry_run_yes(&self) -> bool {
        matches!(&self.error, CloudError::Other { code, .. } if code == "DryRunOperation")
    }
}

/// Facts about the call that failed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ec2FailureContext<'a> {
    pub(super) action: &'static str,
    pub(super) endpoint: &'a str,
    pub(super) timeout: Duration,
    /// True if the request was signed, which proves that credentials were available.
    pub(super) signed: bool,
    /// The timestamp in the request's signature, in seconds since 1970.
    pub(super) signed_at: Option<i64>,
    /// No byte of the request was sent, and none can be sent any more.
    pub(super) nothing_left: bool,
}

impl Ec2FailureContext<'_> {
    pub(super) fn failure<E>(&self, error: &SdkError<E>) -> Ec2CallFailure
    where
        E: Error + ProvideErrorMetadata + 'static,
    {
        let effect = match causes::find::<GateRefusalReason>(error) {
            Some(fenced) if self.nothing_left => FailedCallEffect::Fenced(*fenced),
            None if self.nothing_left => FailedCallEffect::Nothing,
            Some(_) | None => said_no(error),
        };
        let is_too_long = causes::find::<LengthLimitError>(error).is_some();
        Ec2CallFailure { error: self.meaning(error), effect, is_too_long }
    }

    fn meaning<E>(&self, error: &SdkError<E>) -> CloudError
    where
        E: Error + ProvideErrorMetadata + 'static,
    {
        let action = self.action;
        let ms = millis(self.timeout);
        match error {
            SdkError::ServiceError(answer) => {
                let meta = answer.err().meta();
                self.answered(answer.raw(), meta.code(), meta.message().unwrap_or_default())
            }
            SdkError::ResponseError(_) => CloudError::Garbled { action, message: short_causes(error) },
            _ if !self.signed => CloudError::Credentials { message: short_causes(error) },
            SdkError::TimeoutError(_) => CloudError::Timeout { action, ms },
            SdkError::DispatchFailure(failure) if failure.is_timeout() => CloudError::Timeout { action, ms },
            SdkError::DispatchFailure(_) => CloudError::Unreachable {
                action,
                endpoint: self.endpoint.to_owned(),
                message: short_causes(error),
            },
            _ => CloudError::Other { action, code: "request".to_owned(), message: short_causes(error) },
        }
    }

    /// Translates EC2's error response. The codes are listed on the page "Error codes for the Amazon EC2 API".
    fn answered(&self, raw: &HttpResponse, code: Option<&str>, message: &str) -> CloudError {
        let action = self.action;
        let Some(code) = code else {
            let message = format!("HTTP status {} without an error code", raw.status().as_u16());
            return CloudError::Garbled { action, message };
        };
        // EC2 appends a long blob that only `aws sts decode-authorization-message` can read.
        let said = message.split("Encoded authorization failure").next().unwrap_or_default();
        let code = short(code);
        let message = short(said.trim_end());
        match code.as_str() {
            _ if is_throttle(&code) => CloudError::Throttled { action },
            "UnauthorizedOperation" | "AccessDenied" | "AccessDeniedException" => {
                let said = one_line(said.trim_end(), DENIAL_MAX);
                let resource = resource(&said);
                // Remove the generic first sentence and the resource, so that the reason at the end survives
                // truncation. Nothing is lost, because `CloudError::Unauthorized` itself prints the denied action and
                // the resource.
                let said = said.replace("You are not authorized to perform this operation. ", "");
                let message = short(&said.replace(&format!(" on resource: {resource}"), ""));
                CloudError::Unauthorized { action, resource, message }
            }
            "RequestTimeTooSkewed" | "RequestInTheFuture" => CloudError::Clock { action, code },
            // These codes have several possible causes. Blame the clock only if it really is skewed.
            "RequestExpired" | "AuthFailure" | "SignatureDoesNotMatch" | "InvalidSignatureException"
                if self.clock_is_off(raw) =>
            {
                CloudError::Clock { action, code }
            }
            // Without clock skew, these codes mean that the credentials are invalid or have expired.
            "RequestExpired"
            | "AuthFailure"
            | "SignatureDoesNotMatch"
            | "InvalidSignatureException"
            | "InvalidClientTokenId"
            | "UnrecognizedClientException"
            | "ExpiredToken"
            | "ExpiredTokenException"
            | "MissingAuthenticationToken" => {
                CloudError::Credentials { message: format!("{action}: {code}: {message}") }
            }
            // ReplaceRoute returns this error if the route to replace does not exist.
            "InvalidParameterValue" if message.contains("no route defined") => {
                CloudError::NotFound { action, code, message }
            }
            _ if code.ends_with(".NotFound") => CloudError::NotFound { action, code, message },
            _ => CloudError::Other { action, code, message },
        }
    }

    /// Returns true if the skew between the response's `Date` and the signature's timestamp exceeds EC2's limit. That
    /// timestamp may differ from the local clock, because the SDK compensates for skew after the first response.
    fn clock_is_off(&self, raw: &HttpResponse) -> bool {
        let signed_at = self.signed_at.unwrap_or_else(wall_seconds);
        date(raw).is_some_and(|theirs| theirs.abs_diff(signed_at) > SKEW_MAX.as_secs())
    }
}

/// Extracts the ARN from "... is not authorized to perform: ec2:ReplaceRoute on resource: ARN because ...". Returns `*`
/// if the message has no ARN, as is the case for denied reads.
fn resource(message: &str) -> String {
    let arn = message.split("on resource: ").nth(1).and_then(|rest| rest.split_whitespace().next());
    arn.map_or("*", |arn| arn.trim_end_matches(['.', ','])).to_owned()
}

/// Returns true if `code` is a throttling error. The list has EC2's own codes and the generic ones from AWS's SDKs.
fn is_throttle(code: &str) -> bool {
    [
        "RequestLimitExceeded",
        "EC2ThrottledException",
        "Throttling",
        "ThrottlingException",
        "ThrottledException",
        "RequestThrottled",
        "RequestThrottledException",
        "TooManyRequestsException",
        "BandwidthLimitExceeded",
        "SlowDown",
    ]
    .contains(&code)
}

/// Returns `FailedCallEffect::Nothing` if EC2 definitely refused the call. That requires either a 4xx status with an EC2 error
/// code, or a throttling error (status 503). After any other response, especially an internal error, the call may have
/// taken effect.
fn said_no<E: ProvideErrorMetadata>(error: &SdkError<E>) -> FailedCallEffect {
    let SdkError::ServiceError(answer) = error else {
        return FailedCallEffect::Unknown;
    };
    match answer.err().meta().code() {
        Some(code) if answer.raw().status().is_client_error() || is_throttle(code) => {
            FailedCallEffect::Nothing
        }
        Some(_) | None => FailedCallEffect::Unknown,
    }
}

/// Parses a response's `Date` header into seconds since 1970.
pub(super) fn date(raw: &HttpResponse) -> Option<i64> {
    let date = DateTime::from_str(raw.headers().get("date")?, Format::HttpDate).ok()?;
    Some(date.secs())
}

/// This machine's time in seconds since 1970.
pub(super) fn wall_seconds() -> i64 {
    i64::try_from(clock::wall().0 / 1000).unwrap_or(i64::MAX)
}

/// The error and its causes in one line, truncated to `TEXT_MAX`.
pub(super) fn short_causes(error: &(dyn Error + 'static)) -> String {
    short(&causes::describe(error))
}

/// Collapses `text` into one line and truncates it to `TEXT_MAX`.
pub(super) fn short(text: &str) -> String {
    one_line(text, TEXT_MAX)
}

fn one_line(text: &str, length: usize) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(length).collect()
}
