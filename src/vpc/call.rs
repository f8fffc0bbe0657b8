//! A per-request SDK interceptor. It extends the User-Agent, wraps the request body in the fence, and validates the
//! response.

use std::mem;
use std::sync::{Arc, OnceLock};

use aws_sdk_ec2::config::interceptors::{
    AfterDeserializationInterceptorContextRef, BeforeTransmitInterceptorContextMut,
};
use aws_sdk_ec2::config::{ConfigBag, Intercept, RuntimeComponents};
use aws_sdk_ec2::error::BoxError;
use aws_smithy_runtime_api::client::interceptors::dyn_dispatch_hint;
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_types::body::SdkBody;
use http_body::Body;
use jiff::Timestamp;
use parking_lot::Mutex;

use super::errors;
use super::fence::AttemptFence;
use super::fenced_body::FencedBody;

/// The root element of an XML response must start within this many bytes. The XML declaration comes before it.
const ROOT_WITHIN: usize = 512;

/// The state of one request. It holds the EC2 action, the User-Agent suffix and, for a route change, the fence
/// (`AttemptFence`).
#[derive(Clone, Debug)]
pub(super) struct Ec2CallInterceptor {
    pub(super) action: &'static str,
    user_agent_suffix: String,
    fence: Option<Arc<AttemptFence>>,
    access_key: Arc<OnceLock<String>>,
    signed_at: Arc<Mutex<Option<i64>>>,
    clock: Arc<Mutex<Ec2ClockOffset>>,
}

/// How many seconds EC2's clock is ahead of ours, according to the `Date` header of the latest response.
#[derive(Debug, Default)]
pub(super) struct Ec2ClockOffset {
    /// EC2's time minus this machine's wall-clock time.
    pub(super) ahead: Option<i64>,
    /// EC2's time minus the timestamp in the request's signature.
    pub(super) signature_behind: Option<i64>,
}

impl Ec2ClockOffset {
    fn note(&mut self, answer: &HttpResponse, signed_at: Option<i64>) {
        if let Some(theirs) = errors::date(answer) {
            self.ahead = Some(theirs.saturating_sub(errors::wall_seconds()));
            self.signature_behind = signed_at.map(|at| theirs.saturating_sub(at));
        }
    }
}

/// Why this interceptor rejected a request or its response.
#[derive(Debug, thiserror::Error)]
enum Ec2InterceptorError {
    #[error("a request without a body cannot be fenced")]
    NoBody,
    #[error("not a whole answer to {action}, it begins with {begin:?}")]
    NotTheAnswer { action: &'static str, begin: String },
}

impl Ec2CallInterceptor {
    pub(super) fn new(
        action: &'static str,
        user_agent_suffix: String,
        fence: Option<Arc<AttemptFence>>,
        clock: &Arc<Mutex<Ec2ClockOffset>>,
    ) -> Self {
        Self {
            action,
            user_agent_suffix,
            fence,
            access_key: Arc::default(),
            signed_at: Arc::default(),
            clock: Arc::clone(clock),
        }
    }

    /// Returns the id of the access key that signed the request, or `None` if the request was not signed.
    pub(super) fn access_key(&self) -> Option<&str> {
        self.access_key.get().map(String::as_str)
    }

    /// Returns the timestamp in the request's signature, in seconds since 1970.
    pub(super) fn signed_at(&self) -> Option<i64> {
        *self.signed_at.lock()
    }

    /// Ends the attempt. Returns true if it is certain that nothing was sent and nothing will be.
    pub(super) fn shut(&self) -> bool {
        self.fence.as_ref().is_some_and(|fence| fence.shut())
    }

    fn append_tail(&self, request: &mut HttpRequest, header: &'static str) -> Result<(), BoxError> {
        let agent =
            format!("{}{}", request.headers().get(header).unwrap_or_default(), self.user_agent_suffix);
        request.headers_mut().try_insert(header, agent)?;
        Ok(())
    }
}

/// Extracts `KEY` from `AWS4-HMAC-SHA256 Credential=KEY/20261217/...`.
fn access_key(authorization: &str) -> Option<&str> {
    authorization.split_once("Credential=")?.1.split('/').next()
}

/// Parses `20261217T224800Z` into seconds since 1970.
fn signature_time(text: &str) -> Option<i64> {
    text.parse().ok().map(Timestamp::as_second)
}

#[dyn_dispatch_hint]
impl Intercept for Ec2CallInterceptor {
    fn name(&self) -> &'static str {
        "vipd"
    }

    /// Appends our suffix to `x-amz-user-agent`. This must happen before signing, because the signature covers that
    /// header. The SDK also sends `user-agent`, which aws-sigv4 does not sign, so that header is extended later.
    fn modify_before_signing(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.append_tail(context.request_mut(), "x-amz-user-agent")
    }

    fn modify_before_transmit(
        &self,
        context: &mut BeforeTransmitInterceptorContextMut<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        let request = context.request_mut();
        let access_key = request.headers().get("authorization").and_then(access_key);
        self.access_key.get_or_init(|| access_key.unwrap_or_default().to_owned());
        *self.signed_at.lock() = request.headers().get("x-amz-date").and_then(signature_time);
        self.append_tail(request, "user-agent")?;
        if let Some(fence) = &self.fence {
            // If the body is empty, hyper sends the request without polling the body, which would bypass the fence.
            if request.body().is_end_stream() {
                return Err(Ec2InterceptorError::NoBody.into());
            }
            let inner = mem::replace(request.body_mut(), SdkBody::taken());
            *request.body_mut() = SdkBody::from_body_1_x(FencedBody { inner, fence: Arc::clone(fence) });
        }
        Ok(())
    }

    /// Checks that the body is a complete answer to this request. The SDK ignores the body of a successful
    /// ReplaceRoute, so a proxy's HTML page with status 200 would count as success. The SDK also reads a truncated list
    /// of route tables as an empty one.
    fn read_after_deserialization(
        &self,
        context: &AfterDeserializationInterceptorContextRef<'_>,
        _: &RuntimeComponents,
        _: &mut ConfigBag,
    ) -> Result<(), BoxError> {
        self.clock.lock().note(context.response(), self.signed_at());
        if context.output_or_error().is_err() {
            return Ok(());
        }
        let bytes = context.response().body().bytes().unwrap_or_default().trim_ascii();
        let begin = String::from_utf8_lossy(bytes.get(..ROOT_WITHIN).unwrap_or(bytes));
        let root = format!("<{}Response", self.action);
        let end = format!("</{}Response>", self.action);
        if begin.contains(&root) && bytes.ends_with(end.as_bytes()) {
            return Ok(());
        }
        let begin = begin.chars().take(60).collect();
        Err(Ec2InterceptorError::NotTheAnswer { action: self.action, begin }.into())
    }
}
