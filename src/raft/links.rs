//! Keeps one lazily connected gRPC channel to each member. A channel is replaced when it stops responding, and before
//! it reaches its maximum age.

mod cork;
#[cfg(vipd_sim)]
pub mod direct;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tonic::codegen::http;
use tonic::transport::Endpoint;
use tower::util::BoxCloneSyncService;

use self::cork::CorkedStream;
use super::lifeline::{self, OpenLifeline};
use vipd_api::proto;
use vipd_model::Time;
use vipd_runtime::{self as runtime, causes, clock};
use vipd_transport::conn::max_age::AgeLimitedStream;
use vipd_transport::tls::{ExpectedPeer, TransportConnectError, TransportSecurity};

/// A channel is discarded after this time without a response. After a partition, waiting for TCP's retransmission would
/// delay recovery by several seconds.
const SILENCE_LIMIT: Duration = Duration::from_millis(1000);

/// The connect timeout. It is ample, because the latency between the zones of a region is about a millisecond.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// The ages at which this member replaces the connections that it has opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionRenewalAges {
    /// The age at which a gRPC connection is replaced. The other end closes the connection after an hour
    /// (`conn/caller.rs`), so that a member cannot stay connected with an expired certificate.
    pub grpc: Duration,
    /// The age at which a lifeline is replaced. A stateful firewall, such as a security group, forgets an idle
    /// connection and would then drop its FIN. The firewall's idle timeout can be as short as 60 s (EC2's
    /// ConnectionTrackingSpecification).
    pub lifeline: Duration,
    /// The age at which a gRPC connection or a lifeline is closed, even if no new connection could be opened. Otherwise
    /// a peer that can no longer authenticate could keep using its existing connection.
    pub max_age: Duration,
}

impl ConnectionRenewalAges {
    /// The renewal ages used in production.
    pub const DEFAULT: Self = Self {
        grpc: Duration::from_mins(50),
        lifeline: Duration::from_secs(45),
        max_age: Duration::from_hours(1),
    };
}

/// At this age a connection is closed, even with calls in progress. New calls stop using it six minutes earlier. The
/// other end allows the same grace period (`conn/caller.rs`).
const CLOSING_AGE: Duration = Duration::from_mins(66);

/// The delay before retrying a failed attempt to replace a connection.
const RENEWAL_PAUSE: Duration = Duration::from_secs(30);

/// The timeout for a renewal, which includes opening the new connection and receiving the first response.
const RENEW_DEADLINE: Duration = Duration::from_secs(2);

/// The largest message that a peer may send. A snapshot of the whole ledger is under 1 MiB.
pub(super) const MESSAGE_MAX: usize = 4 * 1024 * 1024;

/// The ways in which a call to another member can fail.
#[derive(Debug, thiserror::Error)]
pub enum PeerCallError {
    #[error("\"{0}\" is not a host:port")]
    InvalidAddress(String),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    #[error("{}", .0.message())]
    Status(Box<tonic::Status>),
    #[error(transparent)]
    Connect(#[from] TransportConnectError),
    #[error(transparent)]
    Broken(#[from] io::Error),
}

/// Marks a gRPC status as a failure to connect, which means that the request was not sent.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("there was no connection")]
struct NotConnectedError {
    is_refused: bool,
}

impl PeerCallError {
    /// Returns true if the request definitely did not reach the other member.
    pub fn is_unsent(&self) -> bool {
        matches!(self, PeerCallError::InvalidAddress(_) | PeerCallError::Connect(_))
            || self.connect_failure().is_some()
    }

    /// Returns true if the other member's kernel has answered that nothing listens on the peer port.
    pub fn is_refused(&self) -> bool {
        self.connect_failure().is_some_and(|failure| failure.is_refused)
    }

    fn connect_failure(&self) -> Option<&NotConnectedError> {
        let PeerCallError::Status(status) = self else { return None };
        std::error::Error::source(status.as_ref())?.downcast_ref()
    }
}

/// The HTTP transport that a gRPC client uses to reach one address.
pub type GrpcChannel =
    BoxCloneSyncService<http::Request<tonic::body::Body>, http::Response<tonic::body::Body>, tonic::Status>;

/// The gRPC client for one member's peer port.
pub(super) type PeerRpcClient = cfg_select! {
    vipd_sim => { direct::SimulatedPeerClient }
    _ => { proto::peer_client::PeerClient<GrpcChannel> }
};

/// Opens connections to other members, over either the real or the simulated network.
pub trait PeerDialer: Send + Sync + 'static {
    /// Returns a [`GrpcChannel`] that connects to `member` at `address` (`host:port`). Nothing is sent before the first
    /// request.
    fn dial(&self, member: &str, address: &str) -> Result<GrpcChannel, PeerCallError>;

    /// Returns a client that calls `member` at `address`.
    #[cfg(not(vipd_sim))]
    fn client(&self, member: &str, address: &str) -> Result<PeerRpcClient, PeerCallError> {
        let client = PeerRpcClient::new(self.dial(member, address)?);
        Ok(client.max_decoding_message_size(MESSAGE_MAX).max_encoding_message_size(MESSAGE_MAX))
    }

    /// Returns a client that calls the virtual member at `address`. The default implementation fails, because virtual
    /// members exist only in the simulated network.
    #[cfg(vipd_sim)]
    fn client(&self, _member: &str, address: &str) -> Result<PeerRpcClient, PeerCallError> {
        Err(PeerCallError::InvalidAddress(address.to_owned()))
    }

    /// Opens a lifeline to the leader `member` at `address`. The future resolves once the leader has accepted
    /// `greeting`.
    fn lifeline(
        &self,
        member: &str,
        address: &str,
        greeting: Vec<u8>,
    ) -> BoxFuture<'static, Result<OpenLifeline, PeerCallError>>;
}

/// Opens gRPC channels over TCP or TLS. With TLS, it verifies that the peer is the expected member. A channel connects
/// on its first request, and reconnects if the connection is lost.
#[derive(Debug)]
pub struct GrpcDialer {
    transport: TransportSecurity,
    /// The age at which this end closes a gRPC connection.
    closing_age: Duration,
}

impl GrpcDialer {
    pub fn new(transport: TransportSecurity) -> Self {
        Self::with_closing_age(transport, CLOSING_AGE)
    }

    /// Like [`new`](Self::new), but closes connections when they reach the age `closing_age`.
    pub fn with_closing_age(transport: TransportSecurity, closing_age: Duration) -> Self {
        Self { transport, closing_age }
    }
}

impl PeerDialer for GrpcDialer {
    fn dial(&self, member: &str, address: &str) -> Result<GrpcChannel, PeerCallError> {
        let wrong = || PeerCallError::InvalidAddress(address.to_owned());
        // The scheme is always `http`, because TLS is handled by our connector and not by tonic.
        let endpoint = Endpoint::from_shared(format!("http://{address}")).map_err(|_| wrong())?;
        let whom = ExpectedPeer::Member(member.parse().map_err(|_| wrong())?);
        let transport = self.transport.clone();
        let address = address.to_owned();
        let closing_age = self.closing_age;
        let channel = endpoint.connect_with_connector_lazy(tower::service_fn(move |_| {
            let transport = transport.clone();
            let whom = whom.clone();
            let address = address.clone();
            async move {
                let wire = transport.connect(whom, &address, CONNECT_TIMEOUT).await?;
                Ok::<_, TransportConnectError>(TokioIo::new(CorkedStream::new(AgeLimitedStream::new(
                    wire,
                    closing_age,
                ))))
            }
        }));
        Ok(BoxCloneSyncService::new(tower::ServiceExt::map_err(channel, unavailable_status)))
    }

    fn lifeline(
        &self,
        member: &str,
        address: &str,
        greeting: Vec<u8>,
    ) -> BoxFuture<'static, Result<OpenLifeline, PeerCallError>> {
        let whom = member
            .parse()
            .map(ExpectedPeer::Member)
            .map_err(|_| PeerCallError::InvalidAddress(address.to_owned()));
        let transport = self.transport.clone();
        let address = address.to_owned();
        Box::pin(async move {
            let wire = transport.connect(whom?, &address, CONNECT_TIMEOUT).await?;
            Ok(lifeline::establish(wire, greeting).await?)
        })
    }
}

fn unavailable_status(e: tonic::transport::Error) -> tonic::Status {
    let mut status = tonic::Status::unavailable(causes::describe(&e));
    if causes::find::<tonic::ConnectError>(&e).is_some() {
        let is_refused = causes::chain(&e)
            .filter_map(|cause| cause.downcast_ref::<io::Error>())
            .any(|error| error.kind() == io::ErrorKind::ConnectionRefused);
        status.set_source(Arc::new(NotConnectedError { is_refused }));
    }
    status
}

/// The connections, by address.
#[derive(Clone)]
pub(super) struct PeerConnectionPool {
    dialer: Arc<dyn PeerDialer>,
    /// The request that tests a new connection before it replaces the old one.
    greeting: proto::HelloRequest,
    pub(super) renewal: ConnectionRenewalAges,
    by_address: Arc<Mutex<BTreeMap<String, PooledPeerConnection>>>,
}

struct PooledPeerConnection {
    /// The member at this address.
    member: String,
    client: PeerRpcClient,
    /// When calls began to go unanswered; `None` while the member responds.
    silent_since: Option<Time>,
    /// When to open a replacement for this connection.
    renew_at: Time,
    /// When to close this connection, even if no replacement could be opened.
    close_at: Time,
    /// The certificates that both ends had at their last exchange of reports.
    certificates: Option<ConnectionCertificateValidities>,
}

/// The start and the end of the validity of two members' certificates. They change when a certificate is replaced.
pub(super) type ConnectionCertificateValidities = [(String, Option<String>); 2];

impl PeerConnectionPool {
    pub(super) fn new(
        dialer: Arc<dyn PeerDialer>,
        greeting: proto::HelloRequest,
        renewal: ConnectionRenewalAges,
    ) -> Self {
        Self { dialer, greeting, renewal, by_address: Arc::default() }
    }

    fn connect(&self, member: &str, address: &str) -> Result<PooledPeerConnection, PeerCallError> {
        let client = self.dialer.client(member, address)?;
        let now = clock::now();
        let renew_at = now + self.renewal.grpc;
        let close_at = now + self.renewal.max_age;
        Ok(PooledPeerConnection {
            member: member.to_owned(),
            client,
            silent_since: None,
            renew_at,
            close_at,
            certificates: None,
        })
    }

    /// Opens a lifeline to `member` at `address`.
    pub(super) fn open_lifeline(
        &self,
        member: &str,
        address: &str,
        greeting: Vec<u8>,
    ) -> BoxFuture<'static, Result<OpenLifeline, PeerCallError>> {
        self.dialer.lifeline(member, address, greeting)
    }

    /// Makes one call to `member` at `address`, with a deadline.
    pub(super) async fn call<T, F, Fut>(
        &self,
        member: &str,
        address: &str,
        deadline: Duration,
        call: F,
    ) -> Result<T, PeerCallError>
    where
        F: FnOnce(PeerRpcClient) -> Fut,
        Fut: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send,
    {
        let client = self.client(member, address)?;
        let result = runtime::timeout(deadline, call(client)).await;
        let result = match result {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(PeerCallError::Status(Box::new(status))),
            Err(_) => Err(PeerCallError::Timeout(deadline)),
        };
        self.note_call_result(address, &result);
        result
    }

    fn client(&self, member: &str, address: &str) -> Result<PeerRpcClient, PeerCallError> {
        let now = clock::now();
        let mut slots = self.by_address.lock();
        if let Some(slot) = slots.get_mut(address).filter(|slot| slot.member == member) {
            let dead = slot.silent_since.is_some_and(|at| now.since(at) >= SILENCE_LIMIT);
            if dead {
                *slot = PooledPeerConnection { silent_since: Some(now), ..self.connect(member, address)? };
            } else if now >= slot.close_at {
                tracing::warn!(%member, "an old connection is closed, although no new one could be opened");
                *slot = self.connect(member, address)?;
            } else if now >= slot.renew_at {
                // Schedule the next attempt now, in case this renewal fails.
                slot.renew_at = now + RENEWAL_PAUSE;
                runtime::spawn(self.clone().renew(member.to_owned(), address.to_owned()));
            }
            return Ok(slot.client.clone());
        }
        let slot = self.connect(member, address)?;
        let client = slot.client.clone();
        slots.insert(address.to_owned(), slot);
        Ok(client)
    }

    /// Replaces an old connection, but only after a response has arrived on the new one, so that no call waits for a
    /// handshake. Calls in progress finish on the old connection.
    async fn renew(self, member: String, address: String) {
        let Ok(slot) = self.connect(&member, &address) else { return };
        let mut client = slot.client.clone();
        let greeting = self.greeting.clone();
        if !matches!(runtime::timeout(RENEW_DEADLINE, client.hello(greeting)).await, Ok(Ok(_))) {
            return tracing::debug!(%member, "an old connection could not be renewed");
        }
        let mut slots = self.by_address.lock();
        let certificates = slots.remove(&address).and_then(|old| old.certificates);
        slots.insert(address, PooledPeerConnection { certificates, ..slot });
    }

    /// Replaces the connection to `address` soon if either end has a new certificate. The old certificate may be revoked
    /// next, or its CA removed. That would end the connection, and the next heartbeat would wait for a handshake.
    pub(super) fn note_certificates(&self, address: &str, certificates: ConnectionCertificateValidities) {
        let mut slots = self.by_address.lock();
        let Some(slot) = slots.get_mut(address) else { return };
        if slot.certificates.as_ref().is_some_and(|before| *before != certificates) {
            slot.renew_at = clock::now();
        }
        slot.certificates = Some(certificates);
    }

    /// Records the result of a call. Any response, even a refusal, shows that the channel works.
    fn note_call_result<T>(&self, address: &str, result: &Result<T, PeerCallError>) {
        let answered = match result {
            Ok(_) => true,
            Err(PeerCallError::Status(status)) => status.code() != tonic::Code::Unavailable,
            Err(
                PeerCallError::Timeout(_)
                | PeerCallError::InvalidAddress(_)
                | PeerCallError::Connect(_)
                | PeerCallError::Broken(_),
            ) => false,
        };
        let mut slots = self.by_address.lock();
        if let Some(slot) = slots.get_mut(address) {
            slot.silent_since =
                if answered { None } else { slot.silent_since.or_else(|| Some(clock::now())) };
        }
    }
}

#[cfg(test)]
mod tests;
