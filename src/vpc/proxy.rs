//! Chooses between two paths to EC2 and STS: the proxy configured in the environment, or a direct connection.
//!
//! - With `HTTPS_PROXY`, a host that is not in `NO_PROXY` is called through the proxy. If one path keeps failing, the
//!   other is tried.
//! - Everything else is called directly, and so are IMDS and a container's credentials endpoint.
//!
//! Many hosts set `HTTPS_PROXY` for other programs, but can reach EC2 only directly. So if no request has succeeded
//! through the proxy yet, vipd switches to the direct path after a single failure.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use aws_sdk_ec2::config::{HttpClient, RuntimeComponents, SharedHttpClient};
use aws_smithy_http_client::Connector;
use aws_smithy_http_client::proxy::{ProxyConfig, ProxyError};
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, HttpConnectorSettings, SharedHttpConnector,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use parking_lot::Mutex;

use super::dns::CachingDnsResolver;
use super::errors::short_causes;
use super::fence::AttemptEndedError;
use super::http::{IDLE_MAX, IDLE_TIMEOUT, provider};
use vipd_cloud_traits::inspect::EndpointProxyStatus;
use vipd_engine::decide::GateRefusalReason;
use vipd_runtime::causes::find;

/// The number of consecutive failures after which vipd abandons a previously working path. One failure is not enough,
/// because EC2 itself may have caused it.
const FAILURES_MAX: u32 = 3;

/// Decides whether requests to EC2 and STS go through the proxy.
pub struct HttpProxySelector {
    config: ProxyConfig,
    matcher: Matcher,
    /// The state of each destination host. There are two: EC2 and STS.
    paths: Mutex<BTreeMap<String, ProxyChoiceState>>,
}

/// The current path to one host, and how well it has worked.
#[derive(Clone, Debug)]
struct ProxyChoiceState {
    proxy: String,
    path: HttpProxyChoice,
    /// Incremented each time the path changes, so that late results from an earlier path can be ignored.
    change: u32,
    has_worked: bool,
    failures: u32,
    /// Why vipd last switched from the proxy to the direct path.
    why: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum HttpProxyChoice {
    Proxy,
    Direct,
}

/// Wraps a connection error to show that the request went through the proxy.
#[derive(Debug, thiserror::Error)]
#[error("through the proxy {proxy}")]
struct HttpProxyError {
    proxy: String,
    source: ConnectorError,
}

impl fmt::Debug for HttpProxySelector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit all fields, because the proxy configuration may contain a password.
        f.debug_struct("Proxy").finish_non_exhaustive()
    }
}

impl HttpProxySelector {
    /// Reads HTTPS_PROXY, HTTP_PROXY, ALL_PROXY and NO_PROXY, in upper or lower case. `None` if no proxy is set.
    pub fn of_environment() -> Option<Self> {
        ["HTTPS_PROXY", "HTTP_PROXY", "ALL_PROXY"].into_iter().any(is_variable_set).then(|| Self {
            config: ProxyConfig::from_env(),
            matcher: Matcher::from_env(),
            paths: Mutex::default(),
        })
    }

    /// Uses the proxy at `url` for every host but those in `except`, which has the syntax of NO_PROXY.
    pub fn at(url: &str, except: &str) -> Result<Self, ProxyError> {
        let config = ProxyConfig::all(url)?.no_proxy(except);
        let matcher = Matcher::builder().all(url.to_owned()).no(except.to_owned()).build_lossy();
        Ok(Self { config, matcher, paths: Mutex::default() })
    }

    /// The current path to each host that was called. Hosts without a configured proxy are left out.
    pub fn reached(&self) -> Vec<EndpointProxyStatus> {
        let paths = self.paths.lock();
        paths
            .iter()
            .map(|(host, now)| EndpointProxyStatus {
                host: host.clone(),
                proxy: now.proxy.clone(),
                bypass_reason: (now.path == HttpProxyChoice::Direct).then(|| now.why.clone()),
            })
            .collect()
    }

    /// If a proxy applies to `uri`, returns the destination host and the proxy's URL (without its password).
    fn proxy_of(&self, uri: &Uri) -> Option<(String, String)> {
        let proxy = self.matcher.intercept(uri)?.uri().to_string();
        Some((uri.host()?.to_owned(), proxy.trim_end_matches('/').to_owned()))
    }

    fn begin(&self, host: String, proxy: String) -> ProxyChoiceState {
        let mut paths = self.paths.lock();
        let state = paths.entry(host).or_insert_with(|| ProxyChoiceState {
            proxy,
            path: HttpProxyChoice::Proxy,
            change: 0,
            has_worked: false,
            failures: 0,
            why: String::new(),
        });
        state.clone()
    }

    /// Records the result of an attempt, and switches the path if necessary. `begun` is the state when the attempt
    /// started. If the path failed, `result` holds the reason.
    fn ended(&self, host: &str, begun: &ProxyChoiceState, result: Result<(), String>) {
        let mut paths = self.paths.lock();
        let Some(now) = paths.get_mut(host).filter(|now| now.change == begun.change) else { return };
        match result {
            Ok(()) => {
                now.has_worked = true;
                now.failures = 0;
            }
            Err(why) => {
                now.failures += 1;
                if now.has_worked && now.failures < FAILURES_MAX {
                    return;
                }
                let (way, why) = match now.path {
                    HttpProxyChoice::Proxy => (HttpProxyChoice::Direct, why),
                    HttpProxyChoice::Direct => (HttpProxyChoice::Proxy, now.why.clone()),
                };
                tracing::debug!(host, ?way, why, "the other way to AWS is tried");
                now.path = way;
                now.why = why;
                now.change += 1;
                now.has_worked = false;
                now.failures = 0;
            }
        }
    }
}

/// Returns true if the environment variable `name`, in upper or lower case, has a value.
fn is_variable_set(name: &str) -> bool {
    [name.to_owned(), name.to_lowercase()].iter().any(|n| std::env::var_os(n).is_some_and(|v| !v.is_empty()))
}

/// An HTTP client that sends each request on the path that `proxy` selects.
#[derive(Debug)]
pub(super) struct ProxyAwareClient {
    pub(super) direct: SharedHttpClient,
    pub(super) resolver: CachingDnsResolver,
    pub(super) proxy: Arc<HttpProxySelector>,
    /// One connector for each combination of connect timeout and read timeout, as in the SDK's own client. Each has its
    /// own connection pool.
    pub(super) connectors: Mutex<BTreeMap<AwsHttpTimeouts, SharedHttpConnector>>,
}

type AwsHttpTimeouts = (Option<Duration>, Option<Duration>);

impl ProxyAwareClient {
    fn proxied_connector(
        &self,
        settings: &HttpConnectorSettings,
        components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        let mut builder = Connector::builder()
            .proxy_config(self.proxy.config.clone())
            .connector_settings(settings.clone())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(IDLE_MAX);
        builder.set_sleep_impl(components.sleep_impl());
        SharedHttpConnector::new(builder.tls_provider(provider()).build_with_resolver(self.resolver.clone()))
    }
}

impl HttpClient for ProxyAwareClient {
    fn http_connector(
        &self,
        settings: &HttpConnectorSettings,
        components: &RuntimeComponents,
    ) -> SharedHttpConnector {
        let timeouts = (settings.connect_timeout(), settings.read_timeout());
        let mut connectors = self.connectors.lock();
        SharedHttpConnector::new(ProxyAwareConnector {
            longest: settings.connect_timeout(),
            direct: self.direct.http_connector(settings, components),
            proxied: connectors
                .entry(timeouts)
                .or_insert_with(|| self.proxied_connector(settings, components))
                .clone(),
            proxy: Arc::clone(&self.proxy),
        })
    }
}

#[derive(Debug)]
struct ProxyAwareConnector {
    /// How long an attempt may take.
    longest: Option<Duration>,
    direct: SharedHttpConnector,
    proxied: SharedHttpConnector,
    proxy: Arc<HttpProxySelector>,
}

impl HttpConnector for ProxyAwareConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        // Only POST requests, which go to EC2 and STS, may use the proxy. No proxy can reach IMDS or a container's
        // endpoint.
        let uri: Option<Uri> = if request.method() == "POST" { request.uri().parse().ok() } else { None };
        let Some((host, proxy)) = uri.as_ref().and_then(|uri| self.proxy.proxy_of(uri)) else {
            return self.direct.call(request);
        };
        let begun = self.proxy.begin(host.clone(), proxy);
        let answer = match begun.path {
            HttpProxyChoice::Proxy => self.proxied.call(request),
            HttpProxyChoice::Direct => self.direct.call(request),
        };
        let proxy = Arc::clone(&self.proxy);
        let attempt = ProxyChoiceAttempt {
            proxy,
            host,
            begun,
            at: Instant::now(),
            longest: self.longest,
            is_over: false,
        };
        HttpConnectorFuture::new(async move {
            let answer = answer.await;
            let begun = attempt.begun.clone();
            attempt.end(verdict(&answer));
            answer.map_err(|error| {
                if begun.path == HttpProxyChoice::Proxy { named(begun.proxy, error) } else { error }
            })
        })
    }
}

/// Tracks one request in flight. If the SDK drops the request after a timeout, that counts as a failure of the path. If
/// vipd cancels the request earlier because the lease has expired, no failure is recorded.
struct ProxyChoiceAttempt {
    proxy: Arc<HttpProxySelector>,
    host: String,
    begun: ProxyChoiceState,
    at: Instant,
    longest: Option<Duration>,
    is_over: bool,
}

impl ProxyChoiceAttempt {
    fn end(mut self, verdict: Option<Result<(), String>>) {
        self.is_over = true;
        if let Some(result) = verdict {
            self.proxy.ended(&self.host, &self.begun, result);
        }
    }
}

impl Drop for ProxyChoiceAttempt {
    fn drop(&mut self) {
        // Allow a margin, because the SDK's timer started slightly earlier than ours.
        let is_late = self.longest.is_none_or(|longest| self.at.elapsed() >= longest * 9 / 10);
        if !self.is_over && is_late {
            self.proxy.ended(&self.host, &self.begun, Err("no answer in time".to_owned()));
        }
    }
}

/// Whether the path worked, judging by `answer`. `None` if the fence stopped the request, which proves nothing about
/// the path.
fn verdict(answer: &Result<HttpResponse, ConnectorError>) -> Option<Result<(), String>> {
    match answer {
        Ok(answer) if is_proxys(answer) => {
            Some(Err(format!("the proxy answers with HTTP status {}", answer.status().as_u16())))
        }
        Ok(_) => Some(Ok(())),
        Err(error)
            if find::<GateRefusalReason>(error).is_some() || find::<AttemptEndedError>(error).is_some() =>
        {
            None
        }
        Err(error) => Some(Err(short_causes(error))),
    }
}

/// Wraps `source` so that the error message includes the proxy's URL.
fn named(proxy: String, source: ConnectorError) -> ConnectorError {
    let is_timeout = source.is_timeout();
    let is_user = source.is_user();
    let is_io = source.is_io();
    let kind = source.as_other();
    let by_proxy = Box::new(HttpProxyError { proxy, source });
    match (is_timeout, is_user, is_io) {
        (true, _, _) => ConnectorError::timeout(by_proxy),
        (_, true, _) => ConnectorError::user(by_proxy),
        (_, _, true) => ConnectorError::io(by_proxy),
        _ => ConnectorError::other(by_proxy, kind),
    }
}

/// Returns true if the response was generated by the proxy instead of AWS. A proxy's response is an HTML page or an
/// error (403, 407 or 5xx), and has neither XML content nor an AWS request id.
fn is_proxys(answer: &HttpResponse) -> bool {
    let kind = answer.headers().get("content-type").unwrap_or_default();
    let of_aws = answer.headers().get("x-amzn-requestid").is_some() || kind.contains("xml");
    let refuses = matches!(answer.status().as_u16(), 403 | 407 | 500..);
    !of_aws && (refuses || kind.contains("html"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EC2: &str = "ec2.eu-west-1.amazonaws.com";
    const PROXY: &str = "http://proxy.example:3128";

    fn proxy(except: &str) -> HttpProxySelector {
        HttpProxySelector::at("http://user:secret@proxy.example:3128", except).unwrap()
    }

    fn begin(proxy: &HttpProxySelector) -> ProxyChoiceState {
        proxy.begin(EC2.to_owned(), PROXY.to_owned())
    }

    #[test]
    fn no_proxy_applies_and_passwords_stay_hidden() {
        let asked = |except: &str, url: &str| proxy(except).proxy_of(&url.parse().unwrap());
        let ec2 = format!("https://{EC2}/");
        assert_eq!(asked("", &ec2), Some((EC2.to_owned(), PROXY.to_owned())));
        assert_eq!(asked("10.0.0.0/8, .amazonaws.com", &ec2), None);
        assert_eq!(asked("10.0.0.0/8", "http://10.0.0.2:5000/"), None);
        assert_eq!(asked("*", &ec2), None);
        assert!(!format!("{:?}", proxy("")).contains("secret"));
    }

    /// vipd cancels calls when its lease expires, which says nothing about the path. The SDK cancels calls that time
    /// out, which counts as a failure of the path.
    #[test]
    fn only_timeouts_count_against_a_path() {
        let proxy = Arc::new(proxy(""));
        let drop_after = |ms: u64| {
            let at = Instant::now().checked_sub(Duration::from_millis(ms)).unwrap();
            let begun = begin(&proxy);
            let longest = Some(Duration::from_secs(1));
            let proxy = Arc::clone(&proxy);
            let host = EC2.to_owned();
            drop(ProxyChoiceAttempt { proxy, host, begun, at, longest, is_over: false });
        };
        drop_after(200);
        assert_eq!(proxy.reached()[0].bypass_reason, None);
        drop_after(1_000);
        assert_eq!(proxy.reached()[0].bypass_reason.as_deref(), Some("no answer in time"));
    }

    /// A path that never worked is abandoned after one failure, and a path that has worked after three failures in a
    /// row.
    #[test]
    fn repeated_failures_switch_the_path() {
        let proxy = proxy("");
        let past = || proxy.reached()[0].bypass_reason.clone();
        let fail = |begun: &ProxyChoiceState, why: &str| proxy.ended(EC2, begun, Err(why.to_owned()));
        let begun = begin(&proxy);
        assert_eq!(past(), None);
        (0..8).for_each(|_| fail(&begun, "refused"));
        assert_eq!(past().as_deref(), Some("refused"), "late failures on the old path do not switch back");
        let begun = begin(&proxy);
        for _ in 0..2 {
            proxy.ended(EC2, &begun, Ok(()));
            (0..2).for_each(|_| fail(&begun, "EC2 is slow"));
            assert_eq!(past().as_deref(), Some("refused"), "not three in a row");
        }
        fail(&begun, "EC2 is slow");
        assert_eq!(past(), None);
    }
}
