//! Finds a member that answers.
//!
//! The endpoints are tried in order. An accepted connection does not prove that a member is alive, because the kernel
//! also accepts connections for a frozen process. So vipctl first requests the member's local status
//! (`StatusRequest.local`), and waits for a response. That request is cheap for the member. The local status is also
//! the fallback for `vipctl status` if the leader does not respond. A mutating request is sent only once, and only to
//! the chosen member.

use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::time::{Instant, timeout_at};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_api::proto::admin_client::AdminClient;
use vipd_api::proto::{
    Connection, DiagnoseRequest, Diagnosis, HaproxyFiles, HaproxyFilesRequest, History, HistoryRequest,
    IamPolicies, IamPoliciesRequest, Members, MembersRequest, OrderRequest, StandingOrders, Status,
    StatusRequest, TransferLeaderRequest, TransferLeaderResponse,
};
use vipd_api::words::LOGIN_KEY;
use vipd_runtime::causes;
use vipd_runtime::dns::{self, DnsLookupError};
use vipd_transport::tls::{ExpectedPeer, TlsCredentials, TlsFilePaths};

use crate::failure::error_of;
use crate::options::{DEFAULT_ENDPOINT, GlobalArguments};
use crate::own_certificate;

// The maximum time to wait for one endpoint before trying the next. Even a member on another continent returns its
// local status within a second, including the TLS handshake.
const LONGEST_TRY: Duration = Duration::from_secs(2);

// The maximum number of endpoints, which exceeds the size of any cluster. Without a limit, each endpoint's share of the
// timeout could become too short.
const MOST_ENDPOINTS: usize = 64;

/// A list of validated endpoints. Creating a `VipctlAdminClient` does not open a connection.
pub struct VipctlAdminClient {
    targets: Vec<AdminEndpoint>,
    timeout: Duration,
}

struct AdminEndpoint {
    name: String,
    endpoint: Endpoint,
    /// The client's TLS credentials and the member's `host:port`. `None` if the endpoint does not use TLS.
    secure: Option<(Arc<TlsCredentials>, String)>,
}

impl AdminEndpoint {
    fn dns_failure(&self) -> Option<DnsLookupError> {
        dns::failures().into_iter().find(|failure| self.endpoint.uri().host() == Some(&failure.name))
    }
}

/// A connection to a member that has responded.
pub struct AdminSession {
    admin: AdminClient<Channel>,
    /// The endpoint as the operator wrote it.
    pub endpoint: String,
    /// The local status that the member returned when vipctl connected, if any.
    pub local: Option<Status>,
    is_watching: bool,
}

impl VipctlAdminClient {
    /// Validates the endpoints and loads the certificates. All failures are reported as usage errors.
    pub fn new(global: &GlobalArguments) -> Result<Self, CliError> {
        let names: Vec<&str> = global.endpoints.iter().map(|e| e.trim()).filter(|e| !e.is_empty()).collect();
        if names.is_empty() {
            let next = "name a member: --endpoint https://HOST:7401";
            return Err(CliError::new(CliErrorKind::Usage, "no endpoint is given", next));
        }
        if names.len() > MOST_ENDPOINTS {
            let cause = format!("{} endpoints are given", names.len());
            return Err(CliError::new(CliErrorKind::Usage, cause, format!("give at most {MOST_ENDPOINTS}")));
        }
        let mut credentials = None;
        let targets = names.into_iter().map(|name| target(name, global, &mut credentials));
        Ok(Self { targets: targets.collect::<Result<_, _>>()?, timeout: global.timeout })
    }

    /// How many endpoints were given.
    pub fn endpoints(&self) -> usize {
        self.targets.len()
    }

    /// Returns the current time plus `--timeout`.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// How long the member may work on a request. This is shorter than `--timeout`, so that the member reports the
    /// timeout before vipctl gives up.
    pub fn patience(&self) -> Duration {
        self.timeout / 2
    }

    /// Returns a short deadline for polling a member, so that the caller can soon try the other endpoints if that
    /// member stops responding.
    pub fn short_deadline(&self) -> Instant {
        Instant::now() + (self.timeout / 2).min(LONGEST_TRY)
    }

    /// Connects to the first member that responds and has a quorum. Each endpoint gets a share of the timeout. If no
    /// member has a quorum, falls back to the first member that responded. If no member responds, the error lists the
    /// cause for each endpoint.
    pub async fn connect(&self, deadline: Instant) -> Result<AdminSession, CliError> {
        self.connect_to(deadline, AdminSession::has_majority).await
    }

    /// Connects to the first member that responds, whether or not that member has a quorum.
    pub async fn connect_to_first(&self, deadline: Instant) -> Result<AdminSession, CliError> {
        self.connect_to(deadline, |_| true).await
    }

    async fn connect_to(
        &self,
        deadline: Instant,
        is_wanted: impl Fn(&AdminSession) -> bool,
    ) -> Result<AdminSession, CliError> {
        // Split the timeout into equal shares: one for each endpoint, and one extra. The extra share leaves time for
        // the actual request, even if only the last endpoint responds.
        let shares = u32::try_from(self.targets.len()).unwrap_or(u32::MAX).saturating_add(1);
        let share = (self.timeout / shares).min(LONGEST_TRY);
        let mut tried = Vec::new();
        let mut second_choice = None;
        let mut crowded = None;
        for target in &self.targets {
            let name = &target.name;
            let limit = deadline.min(Instant::now() + share);
            match timeout_at(limit, reach(target)).await {
                Ok(Ok(Ok(session))) if is_wanted(&session) => return Ok(session),
                Ok(Ok(Ok(session))) => second_choice = second_choice.or(Some(session)),
                Ok(Ok(Err(error))) => crowded = Some(CliError { cause: format!("{name}: {error}"), ..error }),
                Ok(Err(cause)) => tried.push(format!("{name}: {cause}")),
                Err(_) => tried.push(match target.dns_failure() {
                    Some(failure) => format!("{name}: {failure}"),
                    None => format!("{name}: no answer within {} ms", share.as_millis()),
                }),
            }
        }
        let cause = format!("no endpoint reached ({})", tried.join("; "));
        second_choice.ok_or_else(|| {
            crowded.unwrap_or_else(|| CliError::new(CliErrorKind::Unreachable, cause, self.next_step()))
        })
    }

    fn next_step(&self) -> &'static str {
        let all = |scheme| self.targets.iter().all(|target| target.name.starts_with(scheme));
        if self.targets.iter().all(|target| target.dns_failure().is_some()) {
            "check the name and this host's DNS with getent hosts NAME, or give the member's IP address"
        } else if all("unix:") {
            "on a member's host run vipctl doctor as root, and see systemctl status vipd; elsewhere name a \
             member: --endpoint https://HOST:7401"
        } else if all("https:") {
            "check that vipd runs there, that its [admin] listen is this address and port, and \
             that --ca, --cert and --key are the ones for operators, and neither revoked nor expired"
        } else {
            "check that vipd runs there and that its [admin] listen is this address and port; one \
             with [tls] is reached by https:// and --ca, --cert, --key"
        }
    }
}

/// Names the person behind a change, for `vipctl history`.
fn with_login<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let login = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
    if let Some(login) = login.ok().and_then(|login| login.parse().ok()) {
        request.metadata_mut().insert(LOGIN_KEY, login);
    }
    request
}

impl AdminSession {
    /// Whether the member reported a quorum when vipctl connected to it.
    pub fn has_majority(&self) -> bool {
        self.local.as_ref().is_some_and(|own| own.has_quorum())
    }

    /// From now on, accepts a status that the member shares with other viewers.
    pub fn watch(&mut self) {
        self.is_watching = true;
    }

    /// The status of the cluster.
    pub async fn status(&mut self, deadline: Instant) -> Result<Status, CliError> {
        let call = self.admin.get_status(StatusRequest { local: false, shared: self.is_watching });
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// Fetches the member's local status. The member responds without contacting other members.
    pub async fn own_status(&mut self, deadline: Instant) -> Result<Status, CliError> {
        let call = self.admin.get_status(StatusRequest { local: true, shared: false });
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// Past moves.
    pub async fn history(&mut self, request: HistoryRequest, deadline: Instant) -> Result<History, CliError> {
        let call = self.admin.get_history(request);
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// The findings of every member.
    pub async fn diagnose(&mut self, deadline: Instant) -> Result<Diagnosis, CliError> {
        let call = self.admin.diagnose(DiagnoseRequest {});
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// Whether the member's HAProxy is newer than its files.
    pub async fn haproxy_files(&mut self, deadline: Instant) -> Result<HaproxyFiles, CliError> {
        let call = self.admin.check_haproxy_files(HaproxyFilesRequest {});
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// The smallest AWS policies for the member's configuration.
    pub async fn iam_policies(&mut self, deadline: Instant) -> Result<IamPolicies, CliError> {
        let call = self.admin.get_iam_policies(IamPoliciesRequest {});
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// The member that has this connection, if the cluster can tell.
    pub async fn find_connection(&mut self, connection: Connection, deadline: Instant) -> Option<String> {
        answer(deadline, self.admin.find_connection(connection)).await.ok()?.member
    }

    /// Requests a switchover. The request is never retried, on this member or any other.
    pub async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest,
        deadline: Instant,
    ) -> Result<TransferLeaderResponse, CliError> {
        let dry_run = request.dry_run;
        let call = self.admin.transfer_leader(with_login(request));
        answer(deadline, call).await.map_err(|none| {
            if dry_run { none.of_a_question(&self.endpoint) } else { none.of_a_change(&self.endpoint) }
        })
    }

    /// Sends an order, such as drain or pause. The request is never retried, on this member or any other.
    pub async fn order(
        &mut self,
        request: OrderRequest,
        deadline: Instant,
    ) -> Result<StandingOrders, CliError> {
        let call = self.admin.order(with_login(request));
        answer(deadline, call).await.map_err(|none| none.of_a_change(&self.endpoint))
    }

    /// The members of the cluster.
    pub async fn members(&mut self, request: MembersRequest, deadline: Instant) -> Result<Members, CliError> {
        let call = self.admin.change_members(request);
        answer(deadline, call).await.map_err(|none| none.of_a_question(&self.endpoint))
    }

    /// Requests a membership change. The request is never retried, on this member or any other.
    pub async fn change_members(
        &mut self,
        request: MembersRequest,
        deadline: Instant,
    ) -> Result<Members, CliError> {
        let call = self.admin.change_members(with_login(request));
        answer(deadline, call).await.map_err(|none| none.of_a_change(&self.endpoint))
    }
}

/// The reason why a request failed.
enum AdminRequestError {
    /// The member answered with an error.
    Answered(tonic::Status),
    TimedOut,
    Broken(String),
}

impl AdminRequestError {
    fn of_a_question(self, endpoint: &str) -> CliError {
        match self {
            AdminRequestError::Answered(status) => error_of(endpoint, &status),
            // The member returned its local status a moment ago, so attribute the timeout to the leader.
            AdminRequestError::TimedOut => CliError::new(
                CliErrorKind::NoQuorum,
                format!("{endpoint}: no answer in time"),
                "see vipctl status, or allow more --timeout",
            ),
            AdminRequestError::Broken(cause) => CliError::new(
                CliErrorKind::NoQuorum,
                format!("{endpoint}: the connection broke: {cause}"),
                "ask again, or another member: --endpoint URL",
            ),
        }
    }

    /// Builds the error for a failed mutating request. Without a response the outcome is unknown, because the member
    /// may have made the change.
    fn of_a_change(self, endpoint: &str) -> CliError {
        let next = "see vipctl history -n 1 and vipctl status before you ask again";
        match self {
            AdminRequestError::Answered(status) => error_of(endpoint, &status),
            AdminRequestError::TimedOut => CliError::new(
                CliErrorKind::NoQuorum,
                format!("{endpoint}: no answer in time, so the outcome is unknown"),
                next,
            ),
            AdminRequestError::Broken(cause) => CliError::new(
                CliErrorKind::Failed,
                format!("{endpoint}: the connection broke, so the outcome is unknown: {cause}"),
                next,
            ),
        }
    }
}

async fn answer<T>(
    deadline: Instant,
    call: impl Future<Output = Result<Response<T>, tonic::Status>>,
) -> Result<T, AdminRequestError> {
    match timeout_at(deadline, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        // If `status.source()` is set, the status is a local transport error from tonic, not a response from the
        // member.
        Ok(Err(status)) if status.source().is_some() => Err(AdminRequestError::Broken(why_broken(&status))),
        Ok(Err(status)) => Err(AdminRequestError::Answered(status)),
        Err(_) => Err(AdminRequestError::TimedOut),
    }
}

/// Connects and requests the member's local status. Even an error response shows that the member is alive.
/// The inner error is that of a member which runs, but has too many connections.
async fn reach(target: &AdminEndpoint) -> Result<Result<AdminSession, CliError>, String> {
    let mut admin = AdminClient::new(channel(target).await?);
    let local = match admin.get_status(StatusRequest { local: true, shared: false }).await {
        Ok(response) => Some(response.into_inner()),
        Err(status) if status.source().is_some() => return Err(why_broken(&status)),
        Err(status) if status.code() == Code::Unavailable && status.details().is_empty() => {
            return Err(status.message().to_owned());
        }
        Err(status) if status.code() == Code::ResourceExhausted => {
            return Ok(Err(error_of(&target.name, &status)));
        }
        Err(_) => None,
    };
    Ok(Ok(AdminSession { admin, endpoint: target.name.clone(), local, is_watching: false }))
}

/// Loads the user's certificate and key, and the CA for verifying members' certificates.
fn tls(global: &GlobalArguments) -> Result<Arc<TlsCredentials>, CliError> {
    let ca = global.ca.clone().ok_or_else(|| https_needs("a CA"))?;
    let (Some(cert), Some(key)) = (global.cert.clone(), global.key.clone()) else {
        return Err(https_needs("your certificate and its key"));
    };
    let files = TlsFilePaths { ca, cert, key, crl: None };
    let credentials = TlsCredentials::of_person(files.clone()).map_err(|error| {
        // The error names the keys of vipd.toml. Rewrite them as vipctl's options: `tls.ca` becomes `--ca`.
        let cause = error.to_string().replacen("tls.", "--", 1);
        CliError::new(
            CliErrorKind::Usage,
            cause,
            "name files in PEM that belong together; vipctl certs show tells what they are",
        )
    })?;
    own_certificate::warn_of_expiry(&credentials, &files.cert);
    Ok(Arc::new(credentials))
}

fn https_needs(what: &str) -> CliError {
    let cause = format!("https needs {what}");
    CliError::new(
        CliErrorKind::Usage,
        cause,
        "add --ca FILE --cert FILE --key FILE; vipctl certs issue operator NAME makes a pair",
    )
}

fn target(
    name: &str,
    global: &GlobalArguments,
    shared: &mut Option<Arc<TlsCredentials>>,
) -> Result<AdminEndpoint, CliError> {
    let mut later_words = name.split(|c: char| c.is_whitespace() || c == ';').skip(1);
    if later_words.any(|word| ["http://", "https://", "unix:"].iter().any(|scheme| word.starts_with(scheme)))
    {
        let next = "separate the endpoints by commas, or repeat --endpoint";
        return Err(CliError::new(
            CliErrorKind::Usage,
            format!("endpoint {name}: several URLs are given as one"),
            next,
        ));
    }
    let encrypted = name.strip_prefix("https://");
    if encrypted.is_none() && !name.starts_with("http://") && !name.starts_with("unix:") {
        return Err(invalid_endpoint(name, "not a URL"));
    }
    // Give tonic an http:// URL, and do the TLS handshake in `channel`. tonic's own TLS expects a DNS name in the
    // certificate, and members' certificates have none.
    let plain = encrypted.map_or_else(|| name.to_owned(), |rest| format!("http://{rest}"));
    let endpoint = Endpoint::from_shared(plain).map_err(|error| invalid_endpoint(name, &in_full(&error)))?;
    let mut secure = None;
    if encrypted.is_some() {
        let authority = endpoint.uri().authority().filter(|a| a.port_u16().is_some());
        let address = authority.ok_or_else(|| invalid_endpoint(name, "it has no port"))?.to_string();
        let credentials = match shared {
            Some(credentials) => Arc::clone(credentials),
            None => Arc::clone(shared.insert(tls(global)?)),
        };
        secure = Some((credentials, address));
    }
    Ok(AdminEndpoint { name: name.to_owned(), endpoint, secure })
}

fn invalid_endpoint(name: &str, why: &str) -> CliError {
    let next = "write http://HOST:PORT, https://HOST:PORT or unix:PATH";
    CliError::new(CliErrorKind::Usage, format!("endpoint {name}: {why}"), next)
}

async fn channel(target: &AdminEndpoint) -> Result<Channel, String> {
    let connected = match &target.secure {
        None if target.name.starts_with("unix:") => target.endpoint.connect().await,
        None => {
            // Resolve the name first, for a better error. tonic would not report which name failed, or that DNS hangs.
            let host = target.endpoint.uri().host().unwrap_or_default().trim_matches(['[', ']']);
            dns::lookup(host).await.map_err(|failure| failure.to_string())?;
            target.endpoint.connect().await
        }
        Some((credentials, address)) => {
            let credentials = Arc::clone(credentials);
            let address = address.clone();
            let connect = tower::service_fn(move |_| {
                let credentials = Arc::clone(&credentials);
                let address = address.clone();
                async move { credentials.connect(ExpectedPeer::AnyMember, &address).await.map(TokioIo::new) }
            });
            target.endpoint.connect_with_connector(connect).await
        }
    };
    connected.map_err(|error| match causes::find(&error).map(io::Error::kind) {
        Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
            let doubt = if target.name == DEFAULT_ENDPOINT { "" } else { ", or listens elsewhere" };
            format!("vipd is not running{doubt}: {}", in_full(&error))
        }
        Some(_) | None => in_full(&error),
    })
}

// Describes a broken connection using the source chain of `status`. Formatting `status` directly would print that chain
// in Rust's debug syntax.
fn why_broken(status: &tonic::Status) -> String {
    status.source().map_or_else(|| status.message().to_owned(), in_full)
}

/// Formats an error with its causes. tonic's outermost message says nothing, so it is left out.
fn in_full(error: &(dyn std::error::Error + 'static)) -> String {
    causes::describe(error).trim_prefix("transport error: ").to_owned()
}
