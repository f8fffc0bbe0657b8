//! The HTTP clients for EC2, STS and IMDS. They use rustls with `ring`, keep connections warm, and limit response
//! sizes.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use aws_sdk_ec2::config::SharedHttpClient;
use aws_sdk_ec2::config::{ConfigBag, HttpClient, RuntimeComponents, RuntimeComponentsBuilder};
use aws_sdk_ec2::error::BoxError;
use aws_smithy_http_client::tls::{Provider, rustls_provider::CryptoMode};
use aws_smithy_runtime_api::client::connector_metadata::ConnectorMetadata;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::HttpRequest;
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;

use super::dns::CachingDnsResolver;
use super::pool::Ec2ConnectionPool;
use super::proxy::{HttpProxySelector, ProxyAwareClient};
use vipd_cloud_traits::inspect::EndpointProxyStatus;
use vipd_transport::tls;

/// The maximum size of a response body. A route is about 300 bytes of XML, and a table has up to 2000 routes. If a
/// response exceeds the limit, the adapter requests fewer tables per page (`tables::PAGE_SIZES`).
pub const ANSWER_MAX_BYTES: usize = 8 * 1024 * 1024;

/// The maximum size of an IMDS response that the SDK copies into its next request. An IMDS token has 56 bytes, and an
/// IAM role name at most 64.
const NARROW_MAX_BYTES: usize = 1024;

/// The maximum number of idle connections per endpoint. It is enough for the burst of 50 changes that EC2 accepts.
pub(super) const IDLE_MAX: usize = 64;

/// How long an idle connection is kept, unless EC2 closes it earlier. A member reads the routes several times within
/// that time, so one connection is always open.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// The DNS resolver, proxy and connection pool that a member uses to reach AWS.
#[derive(Clone, Debug)]
pub struct AwsHttpTransport {
    pub(super) resolver: CachingDnsResolver,
    proxy: Option<Arc<HttpProxySelector>>,
    /// The connections to EC2 that do not go through the proxy.
    pool: Ec2ConnectionPool,
}

impl AwsHttpTransport {
    pub fn new(proxy: Option<Arc<HttpProxySelector>>, connect_timeout: Duration) -> Self {
        let resolver = CachingDnsResolver::default();
        let pool = Ec2ConnectionPool::new(resolver.clone(), tls::public_tls_config(), connect_timeout);
        Self { resolver, proxy, pool }
    }

    pub fn ec2_client(&self) -> SharedHttpClient {
        bounded(self.with_proxy(SharedHttpClient::new(self.pool.clone())))
    }

    /// A client for IMDS and STS, with its own connections.
    pub(super) fn credentials_client(&self) -> SharedHttpClient {
        bounded(self.with_proxy(direct(&self.resolver)))
    }

    /// Reports whether EC2 and STS are currently reached through the proxy or directly. Omits hosts for which no proxy
    /// is configured.
    pub(super) fn reached(&self) -> Vec<EndpointProxyStatus> {
        self.proxy.as_ref().map_or_default(|proxy| proxy.reached())
    }

    fn with_proxy(&self, direct: SharedHttpClient) -> SharedHttpClient {
        let Some(proxy) = self.proxy.clone() else { return direct };
        let resolver = self.resolver.clone();
        SharedHttpClient::new(ProxyAwareClient { direct, resolver, proxy, connectors: Mutex::default() })
    }
}

/// A client for IMDS, with its own connections. It uses no proxy.
pub fn http_client(resolver: &CachingDnsResolver) -> SharedHttpClient {
    bounded(direct(resolver))
}

fn direct(resolver: &CachingDnsResolver) -> SharedHttpClient {
    aws_smithy_http_client::Builder::new()
        .pool_idle_timeout(IDLE_TIMEOUT)
        .pool_max_idle_per_host(IDLE_MAX)
        .tls_provider(provider())
        .build_with_resolver(resolver.clone())
}

pub(super) fn provider() -> Provider {
    Provider::Rustls(CryptoMode::Ring)
}

/// Wraps `client` to limit the size of its responses. Every HTTP client that vipd gives to the SDK has this wrapper.
pub(super) fn bounded(client: SharedHttpClient) -> SharedHttpClient {
    SharedHttpClient::new(ResponseLimitClient(client))
}

/// Limits every response body to [`ANSWER_MAX_BYTES`], because the SDK would buffer a body of any size.
#[derive(Debug)]
struct ResponseLimitClient(SharedHttpClient);

impl HttpClient for ResponseLimitClient {
    fn http_connector(
        &self,
        settings: &HttpConnectorSettings,
        components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        SharedHttpConnector::new(ResponseLimitConnector(self.0.http_connector(settings, components)))
    }

    fn validate_base_client_config(
        &self,
        components: &RuntimeComponentsBuilder,
        cfg: &ConfigBag,
    ) -> Result<(), BoxError> {
        self.0.validate_base_client_config(components, cfg)
    }

    fn validate_final_config(&self, components: &RuntimeComponents, cfg: &ConfigBag) -> Result<(), BoxError> {
        self.0.validate_final_config(components, cfg)
    }

    fn connector_metadata(&self) -> Option<ConnectorMetadata> {
        self.0.connector_metadata()
    }
}

#[derive(Debug)]
struct ResponseLimitConnector(SharedHttpConnector);

impl HttpConnector for ResponseLimitConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let narrow = ImdsResponseKind::of(&request);
        let answer = self.0.call(request);
        HttpConnectorFuture::new(async move {
            let mut answer = answer.await?;
            let body = mem::replace(answer.body_mut(), SdkBody::taken());
            *answer.body_mut() = match narrow {
                // Validate only successful responses, because only those are copied into the SDK's next request. Pass
                // error responses through, so that the SDK can report them.
                Some(narrow) if answer.status().is_success() => narrow.read(body).await?,
                Some(_) | None => SdkBody::from_body_1_x(Limited::new(body, ANSWER_MAX_BYTES)),
            };
            Ok(answer)
        })
    }
}

/// A response from IMDS that the SDK copies into its next request. We validate it first, because the SDK panics on an
/// invalid header or URL.
#[derive(Clone, Copy, Debug)]
enum ImdsResponseKind {
    /// The session token, which the SDK puts into a header.
    Token,
    /// The name of the instance's role, which the SDK puts into a URL path.
    RoleName,
}

impl ImdsResponseKind {
    fn of(request: &HttpRequest) -> Option<Self> {
        let path = request.uri().split('?').next().unwrap_or_default();
        // Calls to EC2 and STS never match here, because they use POST.
        match request.method() {
            "PUT" => Some(ImdsResponseKind::Token),
            "GET" if path.contains("/security-credentials") && path.ends_with('/') => {
                Some(ImdsResponseKind::RoleName)
            }
            _ => None,
        }
    }

    async fn read(self, body: SdkBody) -> Result<SdkBody, ConnectorError> {
        let unusable = |why: BoxError| ConnectorError::other(why, None);
        let bytes = Limited::new(body, NARROW_MAX_BYTES).collect().await.map_err(unusable)?.to_bytes();
        let bytes = bytes.trim_ascii();
        let fits = match self {
            ImdsResponseKind::Token => bytes.iter().all(u8::is_ascii_graphic),
            // Accept only the characters that IAM allows in a role name (see `RoleName` in the `CreateRole` API).
            ImdsResponseKind::RoleName => {
                bytes.iter().all(|b| b.is_ascii_alphanumeric() || b"+=,.@_-".contains(b))
            }
        };
        if !fits {
            return Err(unusable(format!("IMDS' answer is no {self:?}").into()));
        }
        Ok(SdkBody::from(bytes))
    }
}
