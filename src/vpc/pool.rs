//! A pool of direct (unproxied) connections to EC2, built on hyper and restricted to HTTP/1.1.
//!
//! The SDK's own client is built from the same components, but is unsuitable because it always offers HTTP/2. With
//! HTTP/2 a request can wait in a buffer after the fence has checked it (`fenced_body.rs`).

use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use aws_sdk_ec2::config::{HttpClient, RuntimeComponents};
use aws_sdk_ec2::error::BoxError;
use aws_smithy_runtime_api::client::connection::{CaptureSmithyConnection, ConnectionMetadata};
use aws_smithy_runtime_api::client::dns::{ResolveDns, ResolveDnsError, SharedDnsResolver};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use futures_util::future::BoxFuture;
use hyper::{Request, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{HttpConnector as TcpConnector, capture_connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tower::{Service, ServiceExt as _};

use super::http::{IDLE_MAX, IDLE_TIMEOUT};
use vipd_runtime::causes;
use vipd_transport::tls::PublicTlsConfig;

type Ec2Connection = MaybeHttpsStream<TokioIo<TcpStream>>;

/// An HTTP/1.1 client for EC2's endpoint. Its clones share the connections.
#[derive(Clone, Debug)]
pub struct Ec2ConnectionPool {
    client: Client<Ec2Dialer, SdkBody>,
}

impl Ec2ConnectionPool {
    /// `connect_timeout` covers DNS, TCP and TLS.
    pub fn new(resolver: impl ResolveDns + 'static, tls: PublicTlsConfig, connect_timeout: Duration) -> Self {
        let mut tcp = TcpConnector::new_with_resolver(HyperDnsAdapter(SharedDnsResolver::new(resolver)));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        // Limit how long the kernel retransmits a request. If vipd is frozen, it cannot close the socket to stop the
        // retransmissions.
        tcp.set_tcp_user_timeout(Some(connect_timeout * 2));
        let connector = HttpsConnector::from((tcp, tls));
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_MAX)
            .build(Ec2Dialer { connector, connect_timeout });
        Self { client }
    }
}

impl HttpClient for Ec2ConnectionPool {
    fn http_connector(&self, _: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

impl HttpConnector for Ec2ConnectionPool {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let client = self.client.clone();
        HttpConnectorFuture::new(async move {
            let mut request =
                request.try_into_http1x().map_err(|error| ConnectorError::user(error.into()))?;
            allow_poisoning(&mut request);
            let answer = client.request(request).await.map_err(classify)?;
            HttpResponse::try_from(answer.map(SdkBody::from_body_1_x))
                .map_err(|error| ConnectorError::other(error.into(), None))
        })
    }
}

/// Lets the SDK evict the request's connection from the pool. The SDK evicts a connection after a server error, so that
/// the next call may reach a different server.
fn allow_poisoning(request: &mut Request<SdkBody>) {
    let used = capture_connection(request);
    if let Some(sdk) = request.extensions().get::<CaptureSmithyConnection>() {
        let connection = ConnectionMetadata::builder()
            .proxied(false)
            .poison_fn(move || {
                if let Some(connection) = used.connection_metadata().as_ref() {
                    connection.poison();
                }
            })
            .build();
        sdk.set_connection_retriever(move || Some(connection.clone()));
    }
}

fn classify(error: Error) -> ConnectorError {
    if causes::find::<Elapsed>(&error).is_some() {
        ConnectorError::timeout(error.into())
    } else {
        ConnectorError::io(error.into())
    }
}

/// Opens a new connection when the pool has no idle connection.
#[derive(Clone, Debug)]
struct Ec2Dialer {
    connector: HttpsConnector<TcpConnector<HyperDnsAdapter>>,
    connect_timeout: Duration,
}

impl Service<Uri> for Ec2Dialer {
    type Response = Ec2Connection;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Ec2Connection, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, endpoint: Uri) -> Self::Future {
        let connecting = timeout(self.connect_timeout, self.connector.clone().oneshot(endpoint));
        Box::pin(async {
            let connection = connecting.await??;
            discard_on_close(&connection)?;
            Ok(connection)
        })
    }
}

/// Makes the kernel drop the unacknowledged bytes when the socket is closed. Otherwise the kernel would keep
/// retransmitting an abandoned request for minutes. The request could then reach EC2 after a partition heals, when
/// another member already owns the VIP.
fn discard_on_close(connection: &Ec2Connection) -> std::io::Result<()> {
    let socket = match connection {
        MaybeHttpsStream::Http(plain) => plain.inner(),
        MaybeHttpsStream::Https(tls) => tls.inner().get_ref().0.inner().inner(),
    };
    socket.set_zero_linger()
}

/// Adapts the SDK's DNS resolver for hyper. The returned addresses have port 0, because hyper fills in the port.
#[derive(Clone, Debug)]
struct HyperDnsAdapter(SharedDnsResolver);

impl Service<Name> for HyperDnsAdapter {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = ResolveDnsError;
    type Future = BoxFuture<'static, Result<Self::Response, ResolveDnsError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ResolveDnsError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.0.clone();
        Box::pin(async move {
            let found = resolver.resolve_dns(name.as_str()).await?;
            let addresses: Vec<_> = found.into_iter().map(|ip| SocketAddr::new(ip, 0)).collect();
            Ok(addresses.into_iter())
        })
    }
}
