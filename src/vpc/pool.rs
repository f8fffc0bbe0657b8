//! The direct connections to EC2: hyper's pool, with a dialer that can open connections in advance.
//!
//! The SDK's own client consists of the same parts, but it opens a connection only for a request
//! (docs/decisions/0054).

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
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
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::{Request, Uri};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::client::legacy::connect::{HttpConnector as TcpConnector, capture_connection};
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tower::{Service, ServiceExt as _};

use super::errors::find;
use super::http::{IDLE_MAX, IDLE_TIMEOUT};
use super::spares::Spares;
use crate::tls::PublicClient;

type Connection = MaybeHttpsStream<TokioIo<TcpStream>>;

/// An HTTP/1.1 client for EC2's endpoint. Its clones share the connections.
#[derive(Clone, Debug)]
pub struct Pool {
    client: Client<Dialer, SdkBody>,
    dialer: Dialer,
}

impl Pool {
    /// `connect_timeout` covers DNS, TCP and TLS.
    pub fn new(resolver: impl ResolveDns + 'static, tls: PublicClient, connect_timeout: Duration) -> Self {
        let mut tcp = TcpConnector::new_with_resolver(Dns(SharedDnsResolver::new(resolver)));
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let connector = HttpsConnector::from((tcp, tls));
        let dialer =
            Dialer { connector, connect_timeout, endpoint: Arc::default(), spares: Spares::new(is_open) };
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_MAX)
            .build(dialer.clone());
        Self { client, dialer }
    }

    /// The endpoint's host, once a request has connected.
    pub(super) fn host(&self) -> Option<&str> {
        self.dialer.endpoint.get()?.host()
    }

    /// Begins to open `count` connections for requests that will follow shortly. Does nothing until a request has
    /// connected.
    pub fn preconnect(&self, count: usize) {
        let Dialer { connector, endpoint, spares, .. } = &self.dialer;
        if let Some(endpoint) = endpoint.get() {
            spares.fill(count, || connector.clone().oneshot(endpoint.clone()));
        }
    }
}

impl HttpClient for Pool {
    fn http_connector(&self, _: &HttpConnectorSettings, _: &RuntimeComponents) -> SharedHttpConnector {
        SharedHttpConnector::new(self.clone())
    }
}

impl HttpConnector for Pool {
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

/// Lets the SDK take the request's connection out of the pool. It does so after a server error, so that the next call
/// may reach another server.
fn allow_poisoning(request: &mut Request<SdkBody>) {
    let used = capture_connection(request);
    let poison = move || {
        if let Some(connection) = used.connection_metadata().as_ref() {
            connection.poison();
        }
    };
    if let Some(sdk) = request.extensions().get::<CaptureSmithyConnection>() {
        let connection = ConnectionMetadata::builder().proxied(false).poison_fn(poison).build();
        sdk.set_connection_retriever(move || Some(connection.clone()));
    }
}

fn classify(error: Error) -> ConnectorError {
    if find::<Elapsed>(&error).is_some() {
        ConnectorError::timeout(error.into())
    } else {
        ConnectorError::io(error.into())
    }
}

/// Whether the server has neither closed an unused connection nor sent data on it. hyper would not repeat the request
/// that finds it closed. The read goes through TLS, so session tickets do not count as data.
fn is_open(connection: &mut Connection) -> bool {
    TokioIo::new(connection).read_u8().now_or_never().is_none()
}

/// Gives the pool a connection when it has no idle one.
#[derive(Clone, Debug)]
struct Dialer {
    connector: HttpsConnector<TcpConnector<Dns>>,
    connect_timeout: Duration,
    /// Where the spare connections lead: the first endpoint that accepted a connection. Only the SDK knows it before.
    endpoint: Arc<OnceLock<Uri>>,
    spares: Arc<Spares<Connection>>,
}

impl Dialer {
    async fn connect(self, endpoint: Uri) -> Result<Connection, BoxError> {
        let dial = self.connector.oneshot(endpoint.clone());
        if self.endpoint.get() == Some(&endpoint) {
            return self.spares.take_or(dial).await;
        }
        let connection = dial.await?;
        self.endpoint.get_or_init(|| endpoint);
        Ok(connection)
    }
}

impl Service<Uri> for Dialer {
    type Response = Connection;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Connection, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, endpoint: Uri) -> Self::Future {
        let connecting = timeout(self.connect_timeout, self.clone().connect(endpoint));
        Box::pin(async { connecting.await? })
    }
}

/// Adapts the SDK's resolver to hyper, which sets the port.
#[derive(Clone, Debug)]
struct Dns(SharedDnsResolver);

impl Service<Name> for Dns {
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

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_connection_is_open_until_the_server_closes_it() -> std::io::Result<()> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        for closes in [false, true] {
            let stream = TcpStream::connect(listener.local_addr()?).await?;
            let server = listener.accept().await?;
            if closes {
                drop(server);
                stream.readable().await?;
            }
            assert_eq!(is_open(&mut Connection::Http(TokioIo::new(stream))), !closes);
        }
        Ok(())
    }
}
