//! The HTTP check. Each probe sends one GET over a new connection. Like the runtime socket check, this check also holds
//! an idle connection open, which closes within a millisecond if the server dies.

use std::future::pending;
use std::io::ErrorKind;
use std::pin::Pin;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONNECTION, HOST, HeaderValue, USER_AGENT};
use hyper::{Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::AGAIN_AFTER;
use super::judge::HealthProbeResult;
use vipd_runtime::{HostPort, causes};

/// The maximum size of a response's status line and headers. hyper's default limit is 400 KiB.
const MAX_HEAD: usize = 16 * 1024;

/// The maximum size of a response body. The body is read only so that the connection can be reused. If the body is
/// larger, the connection is dropped instead.
const MAX_BODY: usize = 64 * 1024;

/// The minimum interval between attempts to hold a connection open. If the server closes every connection immediately,
/// this limit prevents a busy loop by allowing only four extra probes a second.
const HOLD_INTERVAL: Duration = Duration::from_millis(250);

/// The connect timeout for the idle connection that is opened after a successful probe.
const HOLD_TIMEOUT: Duration = Duration::from_millis(50);

/// The address and path for an HTTP check, parsed from an absolute `http://` URL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpCheckTarget {
    host: String,
    port: u16,
    /// The value of the Host header.
    authority: HeaderValue,
    path: Uri,
}

/// An error from parsing the URL of an HTTP check.
#[derive(Debug, thiserror::Error)]
pub enum CheckUrlError {
    #[error("\"{0}\" is not a URL: it looks like http://127.0.0.1:8404/healthz")]
    Malformed(String),
    #[error("\"{0}\" does not begin with http://: the check runs on this host and speaks plain HTTP")]
    NotHttp(String),
    #[error("\"{0}\" has a user or password: the check sends none")]
    UserInfo(String),
}

impl FromStr for HttpCheckTarget {
    type Err = CheckUrlError;

    fn from_str(text: &str) -> Result<Self, CheckUrlError> {
        let malformed = || CheckUrlError::Malformed(text.to_owned());
        let url: Uri = text.parse().map_err(|_| malformed())?;
        if url.scheme_str() != Some("http") {
            return Err(CheckUrlError::NotHttp(text.to_owned()));
        }
        let authority = url.authority().ok_or_else(malformed)?;
        if authority.as_str().contains('@') {
            return Err(CheckUrlError::UserInfo(text.to_owned()));
        }
        let HostPort { host, port } = HostPort::of_url(text).ok_or_else(malformed)?;
        let path = url.path_and_query().map_or("/", |path| path.as_str());
        Ok(Self {
            host,
            port,
            authority: HeaderValue::from_str(authority.as_str()).map_err(|_| malformed())?,
            path: path.parse().map_err(|_| malformed())?,
        })
    }
}

pub(super) struct HttpCheck {
    url: String,
    timeout: Duration,
    target: Result<HttpCheckTarget, CheckUrlError>,
    /// True if the configuration sets `health.fall`. If true, a refused connection is an ordinary failure that counts
    /// towards `fall`. If false, a refused connection is taken as proof that HAProxy has died.
    counts_each: bool,
    held: Option<IdleHttpConnection>,
    /// The request in flight on the held connection. The request is not cancelled when its probe finishes, because that
    /// would close the connection. An HAProxy at its connection limit would not accept a replacement.
    asking: Option<Pin<Box<dyn Future<Output = Option<IdleHttpConnection>> + Send>>>,
    held_at: Option<Instant>,
}

/// An idle connection that is held open. It is used for a request only when a new connection gets no response.
enum IdleHttpConnection {
    /// A keep-alive connection, which the server has left open after a response.
    Kept { task: JoinHandle<()>, body: Option<Incoming>, sender: SendRequest<Empty<Bytes>> },
    /// A plain TCP connection, used if the server does not support keep-alive. No request is ever sent on it.
    Bare(TcpStream),
}

/// An HTTP response whose body has not been read yet, and its connection.
struct HttpCheckResponse {
    response: Response<Incoming>,
    task: JoinHandle<()>,
    sender: SendRequest<Empty<Bytes>>,
}

#[derive(Debug, thiserror::Error)]
enum HttpCheckError {
    #[error("connecting failed: {0}")]
    Connect(#[source] std::io::Error),
    #[error("no HTTP answer: {}", causes::describe(.0))]
    Exchange(#[source] hyper::Error),
    #[error("the request could not be made: {0}")]
    Request(#[source] hyper::http::Error),
}

impl HttpCheck {
    pub(super) fn new(url: &str, timeout: Duration, counts_each: bool) -> Self {
        let target = url.parse();
        Self { url: url.to_owned(), timeout, target, counts_each, held: None, asking: None, held_at: None }
    }

    pub(super) fn holds_connection(&self) -> bool {
        self.held.is_some() || self.asking.is_some()
    }

    /// Returns when the held connection closes. Never returns if none is held. Cancel-safe.
    pub(super) async fn closed(&mut self) {
        if let Some(held) = &mut self.held
            && held.closed().await
        {
            self.held = None;
            return;
        }
        self.held = None;
        pending().await
    }

    /// Sends one GET. The timeout covers everything from connecting to receiving the response headers. A status from
    /// 200 to 399 passes, as in HAProxy's own `option httpchk`. If the response is late, a second GET is sent on the
    /// held connection. If that GET succeeds, the server is working and may just have reached its connection limit.
    pub(super) async fn probe(&mut self) -> HealthProbeResult {
        let target = match &self.target {
            Ok(target) => target,
            Err(error) => return HealthProbeResult::Mute(self.says(&error.to_string())),
        };
        let mut is_held_served = false;
        let looked = {
            let look = tokio::time::timeout(self.timeout, get_with_retry(target, self.counts_each));
            let ask_held = async {
                sleep(self.timeout / 2).await;
                if let Some(held) = self.held.take_if(|held| matches!(held, IdleHttpConnection::Kept { .. }))
                {
                    self.asking = Some(Box::pin(held.ask(target.clone())));
                }
                if let Some(asking) = &mut self.asking {
                    self.held = asking.await;
                    self.asking = None;
                    is_held_served = self.held.is_some();
                }
                pending().await
            };
            tokio::select! {
                looked = look => looked,
                never = ask_held => never,
            }
        };
        match looked {
            Ok(Ok(answer)) if is_good(answer.response.status()) => {
                self.asking = None;
                self.hold(answer).await;
                HealthProbeResult::Passed
            }
            Ok(Ok(answer)) => HealthProbeResult::Rejected(
                self.says(&format!("answers {}", answer.response.status().as_u16())),
            ),
            Ok(Err(error)) if error.is_refused() && !self.counts_each => {
                HealthProbeResult::Refused(self.says(&error.to_string()))
            }
            Ok(Err(error)) => HealthProbeResult::Failed(self.says(&error.to_string())),
            Err(_elapsed) if is_held_served => HealthProbeResult::Busy(
                "it answers on open connections and not on new ones, as when it has reached maxconn"
                    .to_owned(),
            ),
            Err(_elapsed) => HealthProbeResult::TimedOut(
                self.says(&format!("no answer within {} ms", self.timeout.as_millis())),
            ),
        }
    }

    /// Keeps the connection of `answer` open, or opens a new one if the server does not support keep-alive. Does
    /// nothing if a connection is already held, or if the last attempt was less than `HOLD_INTERVAL` ago.
    async fn hold(&mut self, answer: HttpCheckResponse) {
        if self.held.is_some() || self.held_at.is_some_and(|at| at.elapsed() < HOLD_INTERVAL) {
            return;
        }
        self.held_at = Some(Instant::now());
        let HttpCheckResponse { response, task, sender } = answer;
        let closes =
            response.version() < Version::HTTP_11
                || response.headers().get_all(CONNECTION).iter().any(|value| {
                    value.to_str().is_ok_and(|value| value.to_ascii_lowercase().contains("close"))
                });
        self.held = if closes {
            let Ok(target) = &self.target else { return };
            let connect = TcpStream::connect((target.host.as_str(), target.port));
            tokio::time::timeout(HOLD_TIMEOUT, connect)
                .await
                .ok()
                .and_then(Result::ok)
                .map(IdleHttpConnection::Bare)
        } else {
            Some(IdleHttpConnection::Kept { task, body: Some(response.into_body()), sender })
        };
    }

    fn says(&self, what: &str) -> String {
        format!("http check {}: {what}", self.url)
    }
}

impl IdleHttpConnection {
    /// Sends a GET, and returns the connection if the response status is 2xx or 3xx.
    async fn ask(self, target: HttpCheckTarget) -> Option<Self> {
        let IdleHttpConnection::Kept { task, body, mut sender } = self else { return None };
        if let Some(body) = body {
            Limited::new(body, MAX_BODY).collect().await.ok()?;
        }
        sender.ready().await.ok()?;
        let response = sender.send_request(request(&target).ok()?).await.ok()?;
        is_good(response.status()).then(|| IdleHttpConnection::Kept {
            task,
            body: Some(response.into_body()),
            sender,
        })
    }

    /// Waits until the server closes the connection, and then returns true. Returns false instead if the response body
    /// exceeds `MAX_BODY`, in which case the caller must drop the connection. Cancel-safe.
    async fn closed(&mut self) -> bool {
        match self {
            IdleHttpConnection::Kept { task, body, .. } => {
                let mut read = 0;
                while let Some(open) = body {
                    match open.frame().await {
                        Some(Ok(frame)) => read += frame.data_ref().map_or(0, Bytes::len),
                        Some(Err(_)) | None => *body = None,
                    }
                    if read > MAX_BODY {
                        return false;
                    }
                }
                // The task ends when the connection closes. Its result can be ignored, because a panic in the task
                // would terminate the process.
                let _ = task.await;
                true
            }
            // Treat incoming data like a close. We sent no request, so the data can only be a timeout response (408),
            // which the server sends just before it closes the connection.
            IdleHttpConnection::Bare(stream) => {
                let _ = stream.read(&mut [0; 64]).await;
                true
            }
        }
    }
}

impl HttpCheckError {
    /// Returns true if the server may be dead or dying: the connection was refused, or failed before a response
    /// arrived.
    fn may_be_gone(&self) -> bool {
        self.is_refused() || matches!(self, HttpCheckError::Exchange(_))
    }

    /// Returns true if the connection was refused.
    fn is_refused(&self) -> bool {
        matches!(self, HttpCheckError::Connect(error) if error.kind() == ErrorKind::ConnectionRefused)
    }
}

fn is_good(status: StatusCode) -> bool {
    (200..400).contains(&status.as_u16())
}

/// Sends a GET. Unless `counts_each` is set, retries at once if the connection is refused or closes without a response.
/// Neither error is conclusive the first time: a reload may close the port briefly, and a dying process may still
/// accept a connection that it never answers.
async fn get_with_retry(
    target: &HttpCheckTarget,
    counts_each: bool,
) -> Result<HttpCheckResponse, HttpCheckError> {
    let mut answer = get(target).await;
    for pause in AGAIN_AFTER {
        if counts_each || !answer.as_ref().is_err_and(HttpCheckError::may_be_gone) {
            break;
        }
        sleep(pause).await;
        answer = get(target).await;
    }
    answer
}

fn request(target: &HttpCheckTarget) -> hyper::http::Result<Request<Empty<Bytes>>> {
    Request::get(target.path.clone())
        .header(HOST, target.authority.clone())
        .header(USER_AGENT, concat!("vipd/", env!("CARGO_PKG_VERSION")))
        .body(Empty::new())
}

/// Sends a GET and reads the response headers.
async fn get(target: &HttpCheckTarget) -> Result<HttpCheckResponse, HttpCheckError> {
    let stream =
        TcpStream::connect((target.host.as_str(), target.port)).await.map_err(HttpCheckError::Connect)?;
    let (mut sender, connection) = http1::Builder::new()
        .max_buf_size(MAX_HEAD)
        .handshake(TokioIo::new(stream))
        .await
        .map_err(HttpCheckError::Exchange)?;
    let request = request(target).map_err(HttpCheckError::Request)?;
    // Ignore the task's result, because a broken connection also makes the request fail. The task does not leak: it
    // exits when `sender` is dropped, if not before.
    let task = tokio::spawn(async move { drop(connection.await) });
    let response = sender.send_request(request).await.map_err(HttpCheckError::Exchange)?;
    Ok(HttpCheckResponse { response, task, sender })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_plain_http_url() {
        for (url, host, port, authority, path) in [
            ("http://127.0.0.1:8404/healthz", "127.0.0.1", 8404, "127.0.0.1:8404", "/healthz"),
            ("http://localhost", "localhost", 80, "localhost", "/"),
            ("http://[::1]:8404/a?b=c", "::1", 8404, "[::1]:8404", "/a?b=c"),
        ] {
            let target: HttpCheckTarget = url.parse().unwrap();
            assert_eq!((target.host.as_str(), target.port), (host, port), "{url}");
            assert_eq!(
                (target.authority.to_str().unwrap(), target.path.to_string().as_str()),
                (authority, path)
            );
        }
        for bad in [
            "",
            "/healthz",
            "127.0.0.1:8404",
            "https://127.0.0.1/",
            "http://",
            "http:///x",
            "http://a b/",
            "http://a:99999/",
            "http://a:/",
            "http://u:p@a/",
        ] {
            assert!(bad.parse::<HttpCheckTarget>().is_err(), "{bad}");
        }
    }
}
