//! Serves `/metrics`, `/livez`, `/readyz`, `/leader`, `/server` and `/in-service` to Prometheus and to load balancer
//! health checks.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Bytes;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, on};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tower::ServiceExt as _;

use super::admin_handler::AdminHandler;
use super::recent::{CallRateMeter, ResponseCache};
use crate::metrics::{MEDIA_TYPE, Metrics};
use vipd_runtime::clock;
use vipd_transport::conn::accept;
use vipd_transport::conn::limiter::{ConnectionLimiter, ConnectionLimits};

/// The connection limits are low, because there are few monitors, and they only make a quick request every few seconds.
/// Members' addresses get no separate quota.
const LIMITS: ConnectionLimits = ConnectionLimits {
    others_total: 64,
    per_other_address: 16,
    per_member_address: 0,
    half_for_operators: false,
};

/// The maximum size of the request line and headers. Our endpoints need less, but this is hyper's minimum.
const HEAD_MAX_BYTES: usize = 8 * 1024;
const HEADERS_MAX: usize = 32;

/// The timeout for reading a request's headers, which is also the idle timeout. A monitor that scrapes every few
/// seconds keeps its connection. A monitor with a longer interval reconnects for each scrape.
const HEAD_DEADLINE: Duration = Duration::from_secs(10);

/// The maximum lifetime of a connection. It applies even if the client has stopped reading responses.
const CONNECTION_LIFETIME_MAX: Duration = Duration::from_mins(1);

/// Serves the HTTP endpoints in `routes` until the process exits.
pub(super) async fn serve(listener: TcpListener, routes: Router) {
    let limiter = ConnectionLimiter::new(LIMITS);
    loop {
        let (stream, from) = accept::next("metrics port", || listener.accept()).await;
        let Some(place) = limiter.admit(from.ip()) else { continue };
        let routes = routes.clone();
        // Yield to the other tasks before each request. hyper serves pipelined requests without yielding as long as the
        // responses fit into the socket buffer. That could block the thread that sends heartbeats for half a second.
        let service = service_fn(move |request| {
            let routes = routes.clone();
            async move {
                tokio::task::yield_now().await;
                routes.oneshot(request).await
            }
        });
        tokio::spawn(async move {
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(HEAD_DEADLINE)
                .max_headers(HEADERS_MAX)
                .max_buf_size(HEAD_MAX_BYTES)
                .serve_connection(TokioIo::new(stream), service);
            let _ = tokio::time::timeout(CONNECTION_LIFETIME_MAX, connection).await;
            drop(place);
        });
    }
}

/// The member state exposed by the HTTP health check endpoints.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberReadiness {
    /// True if this member is the leader or a follower in a cluster.
    pub is_ready: bool,
    pub is_owner: bool,
    /// A route table or an Elastic IP is assigned to this member.
    pub is_assignee: bool,
    /// Why this member is not in service, or `None` if it is in service. A rolling upgrade or replacement waits for
    /// `None` before it proceeds to the next host.
    pub not_in_service: Option<String>,
}

impl Default for MemberReadiness {
    /// The state of a member that has just started.
    fn default() -> Self {
        Self {
            is_ready: false,
            is_owner: false,
            is_assignee: false,
            not_in_service: Some("it belongs to no cluster yet".to_owned()),
        }
    }
}

/// Builds the HTTP router. `/livez` always returns 200. The other health checks return 200 if their condition holds,
/// and 503 otherwise:
///
/// - `/readyz`: this member is in a cluster that has a leader.
/// - `/leader`: this member is the owner.
/// - `/server`: routes are assigned to this member.
/// - `/in-service`: this member is a voter, has caught up and can serve.
///
/// OPTIONS is handled like GET, because HAProxy's `option httpchk /leader` sends OPTIONS requests.
pub fn router(
    metrics: Metrics,
    handler: AdminHandler,
    readiness: watch::Receiver<MemberReadiness>,
) -> Router {
    let ready = readiness.clone();
    let assignee = readiness.clone();
    let in_service = readiness.clone();
    let asked = MethodFilter::GET.or(MethodFilter::OPTIONS);
    let scrapes = Arc::new(MetricsEndpoint {
        metrics,
        handler,
        call_rate: CallRateMeter::default(),
        cache: ResponseCache::default(),
    });
    Router::new()
        .route("/metrics", on(asked, move || async move { scrapes.answer().await }))
        .route("/livez", on(asked, || async { "ok\n" }))
        .route("/readyz", on(asked, move || async move { check_response(ready.borrow().is_ready) }))
        .route("/leader", on(asked, move || async move { check_response(readiness.borrow().is_owner) }))
        .route("/server", on(asked, move || async move { check_response(assignee.borrow().is_assignee) }))
        .route("/in-service", on(asked, move || async move { in_service_response(&in_service.borrow()) }))
}

fn check_response(ok: bool) -> (StatusCode, &'static str) {
    if ok { (StatusCode::OK, "ok\n") } else { (StatusCode::SERVICE_UNAVAILABLE, "no\n") }
}

fn in_service_response(readiness: &MemberReadiness) -> (StatusCode, String) {
    match &readiness.not_in_service {
        None => (StatusCode::OK, "ok\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("no: {why}\n")),
    }
}

struct MetricsEndpoint {
    metrics: Metrics,
    handler: AdminHandler,
    call_rate: CallRateMeter,
    cache: ResponseCache<Result<Bytes, String>>,
}

impl MetricsEndpoint {
    async fn answer(&self) -> Response {
        let is_crowded = self.call_rate.is_high(clock::now());
        let text =
            if is_crowded { self.cache.get_or_refresh(self.render()).await } else { self.render().await };
        match text {
            Ok(text) => ([(CONTENT_TYPE, MEDIA_TYPE)], text).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error).into_response(),
        }
    }

    async fn render(&self) -> Result<Bytes, String> {
        let gauges = self.handler.gauges().await;
        self.metrics.render(&gauges).map(Bytes::from).map_err(|error| format!("{error}\n"))
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::{Method, Request};

    use super::*;

    fn routes_with(readiness: watch::Receiver<MemberReadiness>) -> Router {
        let starting = AdminHandler::new(tokio::sync::mpsc::channel(1).0, watch::channel(None).1);
        router(Metrics::new().unwrap(), starting, readiness)
    }

    #[tokio::test]
    async fn options_and_head_are_answered_as_get() {
        for (owner, wanted) in [(true, StatusCode::OK), (false, StatusCode::SERVICE_UNAVAILABLE)] {
            let (_readiness, seen) = watch::channel(MemberReadiness {
                is_ready: true,
                is_owner: owner,
                is_assignee: false,
                not_in_service: None,
            });
            let routes = routes_with(seen);
            for method in [Method::GET, Method::HEAD, Method::OPTIONS] {
                let request = Request::builder().method(&method).uri("/leader").body(Body::empty()).unwrap();
                let answer = routes.clone().oneshot(request).await.unwrap();
                assert_eq!(answer.status(), wanted, "{method}");
            }
            let request = Request::post("/leader").body(Body::empty()).unwrap();
            assert_eq!(routes.oneshot(request).await.unwrap().status(), StatusCode::METHOD_NOT_ALLOWED);
        }
    }

    #[tokio::test]
    async fn in_service_explains_a_refusal() {
        let (readiness, seen) = watch::channel(MemberReadiness::default());
        let routes = routes_with(seen);
        let ask = || async {
            let answer = routes
                .clone()
                .oneshot(Request::get("/in-service").body(Body::empty()).unwrap())
                .await
                .unwrap();
            let status = answer.status();
            let body = axum::body::to_bytes(answer.into_body(), 1024).await.unwrap();
            (status, String::from_utf8(body.to_vec()).unwrap())
        };
        let no = "no: it belongs to no cluster yet\n".to_owned();
        assert_eq!(ask().await, (StatusCode::SERVICE_UNAVAILABLE, no));
        readiness.send_replace(MemberReadiness {
            is_ready: true,
            is_owner: false,
            is_assignee: false,
            not_in_service: None,
        });
        assert_eq!(ask().await, (StatusCode::OK, "ok\n".to_owned()));
    }
}
