//! Applies the table in `roles.rs` to every request of a port.

use std::future::{Ready, ready};
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::Either;
use prost::Message as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::{Layer, Service};

use super::caller::{CallerAddress, RpcCaller};
use super::limiter::ConnectionLimitError;
use super::roles::{self, AuthorizationError};
use vipd_api::proto::Failure;
use vipd_runtime::log_limit::RequestLogLimiter;

/// Puts a [`AuthorizeService`] in front of a service.
#[derive(Clone, Default, Debug)]
pub struct AuthorizeLayer(Arc<RequestLogLimiter>);

impl<S> Layer<S> for AuthorizeLayer {
    type Service = AuthorizeService<S>;

    fn layer(&self, inner: S) -> AuthorizeService<S> {
        AuthorizeService(inner, Arc::clone(&self.0))
    }
}

/// Passes authorized requests to the inner service. Rejects all other requests without reading their bodies.
#[derive(Clone, Debug)]
pub struct AuthorizeService<S>(S, Arc<RequestLogLimiter>);

impl<S, B> Service<Request<B>> for AuthorizeService<S>
where
    S: Service<Request<B>, Response = Response<Body>>,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Either<S::Future, Ready<Result<S::Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<B>) -> Self::Future {
        let caller = request.extensions().get::<RpcCaller>().cloned();
        if let Some(crowded) = caller.as_ref().and_then(|caller| caller.limit_error) {
            return Either::Right(ready(Ok(turn_away(crowded).into_http())));
        }
        match roles::check(caller.as_ref().map(|c| &c.principal), request.uri().path()) {
            Ok(allowed) => {
                if let Some(RpcCaller { principal, from, .. }) = caller {
                    if roles::is_for_operators(allowed) {
                        let method = request.uri().path();
                        // `count_order` returns `None` if too many requests were logged within the last minute.
                        match self.1.count_order() {
                            Some(left_out) => {
                                tracing::info!(who = %principal, %from, method, left_out, "request by an operator");
                            }
                            None => {
                                tracing::debug!(who = %principal, %from, method, "request by an operator")
                            }
                        }
                    }
                    // Store the address and the principal as separate extensions, because the handlers in `raft/` do
                    // not use the `RpcCaller` type.
                    if let CallerAddress::Tcp(address) = from {
                        request.extensions_mut().insert(address);
                    }
                    request.extensions_mut().insert(principal);
                }
                Either::Left(self.0.call(request))
            }
            Err(denied) => {
                let from = caller.map_or_default(|c| c.from.to_string());
                self.1.log(&from, format_args!("refused: {denied}"));
                Either::Right(ready(Ok(refuse(&denied).into_http())))
            }
        }
    }
}

impl From<&AuthorizationError> for Failure {
    fn from(denied: &AuthorizationError) -> Self {
        let next = match denied {
            AuthorizationError::NoSuchMethod(_) => {
                "compare vipctl --version with the version that vipctl status shows"
            }
            AuthorizationError::Role { .. } => {
                "use an operator's certificate: vipctl certs issue operator NAME; on the unix socket be root or in admin.group"
            }
            AuthorizationError::Unknown => "connect with a certificate: --ca, --cert, --key",
        };
        Self { kind: "refused".to_owned(), cause: denied.to_string(), next: next.to_owned() }
    }
}

fn turn_away(crowded: ConnectionLimitError) -> Status {
    let next = "end some vipctl status --watch or vipctl follow, or ask another member".to_owned();
    let failure = Failure { kind: "failed".to_owned(), cause: crowded.to_string(), next };
    Status::with_details(tonic::Code::ResourceExhausted, crowded.to_string(), failure.encode_to_vec().into())
}

fn refuse(denied: &AuthorizationError) -> Status {
    let code = match denied {
        AuthorizationError::NoSuchMethod(_) => tonic::Code::Unimplemented,
        AuthorizationError::Role { .. } => tonic::Code::PermissionDenied,
        AuthorizationError::Unknown => tonic::Code::Unauthenticated,
    };
    let failure = Failure::from(denied);
    Status::with_details(code, denied.to_string(), failure.encode_to_vec().into())
}
