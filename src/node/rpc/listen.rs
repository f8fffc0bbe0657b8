//! The listeners. Each port is served until the process exits. Each function here binds its port before it returns. The
//! exception is a busy metrics port, which is bound later.

use tokio::net::TcpListener;
use tokio::sync::watch;
use tonic::service::Routes;
use tonic::transport::Server;
use tower::layer::util::{Identity, Stack};

use super::admin;
use super::admin_handler::AdminHandler;
use super::bind::{self, BindError};
use super::http::{self, MemberReadiness, router};
use crate::metrics::Metrics;
use vipd_api::proto;
use vipd_api::proto::peer_server::PeerServer;
use vipd_config::Config;
use vipd_raft::PeerService;
use vipd_raft::lifeline::LifelineAcceptor;
use vipd_transport::conn::accept;
use vipd_transport::conn::authorize::AuthorizeLayer;
use vipd_transport::conn::caller::ConnectionAgeLimits;
use vipd_transport::conn::inflight_bytes::InflightLimitLayer;
use vipd_transport::conn::limiter::ConnectionLimiter;
use vipd_transport::conn::limits::{self, Http2Limits};
use vipd_transport::conn::socket::{UnixSocketAuthenticator, UnixSocketError};
use vipd_transport::conn::truncate_errors::TruncateErrorsLayer;
use vipd_transport::tls::TransportSecurity;

/// Why a port or socket cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    #[error(transparent)]
    Tcp(#[from] BindError),
    #[error(transparent)]
    Unix(#[from] UnixSocketError),
    #[error("gRPC reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

type GrpcServerLayers =
    Stack<InflightLimitLayer, Stack<AuthorizeLayer, Stack<TruncateErrorsLayer, Identity>>>;

/// Builds the gRPC server used for every port and socket. Its layers authorize the caller, and then limit the request
/// bytes held in memory. They also truncate long error messages.
fn server(bounds: &Http2Limits, age: ConnectionAgeLimits) -> Server<GrpcServerLayers> {
    Server::builder()
        .max_connection_age(age.max)
        .max_concurrent_streams(bounds.streams)
        .initial_stream_window_size(bounds.stream_window_bytes)
        .initial_connection_window_size(bounds.connection_window_bytes)
        .http2_max_header_list_size(limits::HEADERS_MAX_BYTES)
        .http2_max_pending_accept_reset_streams(Some(limits::RESETS_PENDING_MAX))
        .http2_max_local_error_reset_streams(Some(limits::RESETS_OF_ERRORS_MAX))
        .timeout(limits::REQUEST_DEADLINE)
        .tcp_nodelay(true)
        .http2_keepalive_interval(Some(limits::KEEPALIVE))
        .http2_keepalive_timeout(Some(limits::KEEPALIVE))
        .layer(TruncateErrorsLayer)
        .layer(AuthorizeLayer::default())
        .layer(InflightLimitLayer::new(bounds))
}

/// Binds and serves the peer port, which carries both gRPC calls and lifelines.
pub async fn open_peer_port(
    config: &Config,
    transport: &TransportSecurity,
    service: PeerServer<PeerService>,
    lifelines: LifelineAcceptor,
    handler: &AdminHandler,
) -> Result<(), ListenError> {
    let listener = bind::bind_required("peer.listen", config.peer_listen, handler).await?;
    let limiter = ConnectionLimiter::new(limits::PEERS);
    let known = lifelines.clone();
    tokio::spawn(limits::track_member_addresses(limiter.clone(), move || known.peer_addresses()));
    serve_members(listener, transport, service, lifelines, limiter, ConnectionAgeLimits::USUAL);
    Ok(())
}

/// Serves a peer port that is already bound. The connection limits for non-members apply to all source addresses.
pub fn serve_peers(
    listener: TcpListener,
    transport: &TransportSecurity,
    service: PeerServer<PeerService>,
    lifelines: LifelineAcceptor,
) {
    serve_peers_until(listener, transport, service, lifelines, ConnectionAgeLimits::USUAL);
}

/// Like [`serve_peers`], but `age` sets the maximum connection age. Lifelines have no maximum age.
pub fn serve_peers_until(
    listener: TcpListener,
    transport: &TransportSecurity,
    service: PeerServer<PeerService>,
    lifelines: LifelineAcceptor,
    age: ConnectionAgeLimits,
) {
    serve_members(listener, transport, service, lifelines, ConnectionLimiter::new(limits::PEERS), age);
}

fn serve_members(
    listener: TcpListener,
    transport: &TransportSecurity,
    service: PeerServer<PeerService>,
    lifelines: LifelineAcceptor,
    limiter: ConnectionLimiter,
    age: ConnectionAgeLimits,
) {
    let calls = accept::members(
        listener,
        transport,
        limiter,
        move |wire, principal| async move {
            // Once its greeting is verified, a lifeline moves to a new task, so that `accept` can no longer evict it.
            if let Some(greeted) = lifelines.accept_greeting(wire, &principal).await {
                tokio::spawn(lifelines.hold(greeted));
            }
        },
        age,
    );
    tokio::spawn(async move {
        let server = &mut server(&limits::PEER_HTTP2_LIMITS, age);
        panic_on_end("peer", server.add_service(service).serve_with_incoming(calls).await);
    });
}

/// Panics when the server of a port stops, because the member would otherwise keep running with that port dead.
#[allow(clippy::panic, reason = "FAULTS 5: the process ends whole")]
fn panic_on_end(port: &str, served: Result<(), tonic::transport::Error>) {
    panic!("the {port} port is no longer served: {served:?}");
}

/// Serves `routes` on the operators' unix socket.
pub fn open_admin_socket(config: &Config, routes: Routes) -> Result<(), ListenError> {
    let Some(path) = &config.admin_socket else { return Ok(()) };
    let authenticator = UnixSocketAuthenticator::new(config.admin_group.as_deref())?;
    let listener = authenticator.listen(path, config.admin_group.as_deref())?;
    tokio::spawn(async move {
        let calls = accept::local(listener, authenticator);
        let server = &mut server(&limits::OPERATOR_HTTP2_LIMITS, ConnectionAgeLimits::USUAL);
        panic_on_end("operators' unix", server.add_routes(routes).serve_with_incoming(calls).await);
    });
    Ok(())
}

/// Serves `routes` on the operators' TCP port. `handler` tells the operators why the port is not open yet.
pub async fn open_admin_port(
    config: &Config,
    transport: &TransportSecurity,
    routes: Routes,
    handler: &AdminHandler,
) -> Result<(), ListenError> {
    if let Some(address) = config.admin_listen {
        serve_operators(bind::bind_required("admin.listen", address, handler).await?, transport, routes);
    }
    Ok(())
}

/// The gRPC services for operators, with gRPC's health and reflection services.
pub async fn admin_routes(handler: AdminHandler) -> Result<Routes, ListenError> {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<proto::admin_server::AdminServer<admin::AdminService>>().await;
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(vipd_api::proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()?;
    let health = health.max_decoding_message_size(limits::NAMES_MAX_BYTES);
    let reflection = reflection.max_decoding_message_size(limits::NAMES_MAX_BYTES);
    Ok(Routes::new(admin::service(handler)).add_service(health).add_service(reflection))
}

/// Serves an operators' port that is already bound.
pub fn serve_operators(listener: TcpListener, transport: &TransportSecurity, routes: Routes) {
    serve_operators_until(listener, transport, routes, ConnectionAgeLimits::USUAL);
}

/// Like [`serve_operators`], but `age` sets the maximum connection age.
pub fn serve_operators_until(
    listener: TcpListener,
    transport: &TransportSecurity,
    routes: Routes,
    age: ConnectionAgeLimits,
) {
    let calls = accept::operators(listener, transport, age);
    tokio::spawn(async move {
        let server = &mut server(&limits::OPERATOR_HTTP2_LIMITS, age);
        panic_on_end("operators'", server.add_routes(routes).serve_with_incoming(calls).await);
    });
}

/// Serves the HTTP port, if one is configured. If the port is in use, keeps retrying in the background, because
/// failover does not depend on this port. The returned channel holds the bind error until a retry succeeds.
pub async fn open_metrics_port(
    config: &Config,
    metrics: Metrics,
    member: AdminHandler,
    readiness: watch::Receiver<MemberReadiness>,
) -> Result<watch::Receiver<Option<String>>, ListenError> {
    let key = "metrics.listen";
    let (problem, problem_rx) = watch::channel(None);
    let Some(address) = config.metrics_listen else { return Ok(problem_rx) };
    let routes = router(metrics, member, readiness);
    match bind::try_bind(key, address).await {
        Ok(listener) => drop(tokio::spawn(http::serve(listener, routes))),
        Err(error) if error.is_transient() => {
            tracing::warn!("{error}; vipd runs without the metrics port, and keeps trying");
            problem.send_replace(Some(error.to_string()));
            tokio::spawn(async move {
                let report = |error: BindError| drop(problem.send_replace(Some(error.to_string())));
                let listener = bind::retry_until_bound(key, address, report).await;
                problem.send_replace(None);
                tracing::info!(%address, "the metrics port is served now");
                http::serve(listener, routes).await;
            });
        }
        Err(error) => return Err(error.into()),
    }
    Ok(problem_rx)
}
