//! Accepts connections and identifies their callers.
//!
//! ```text
//!   TCP --accept--> a task each, at most UNKNOWN_MAX --handshake--> RpcCaller --> tonic, or a lifeline
//!   unix --accept--> SO_PEERCRED --------------------------------> RpcCaller --> tonic
//! ```

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::sync::mpsc;
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;

use super::caller::{CallerAddress, ConnectionAgeLimits, IdentifiedConnection, RpcCaller};
use super::detect::{PeerPortProtocol, detect};
use super::limiter::{ConnectionLimitError, ConnectionLimiter, ConnectionSlot};
use super::limits;
use super::socket::UnixSocketAuthenticator;
use crate::tls::{
    AccessRole, CallerPrincipal, ListenerPortKind, MaybeTlsStream, TransportConnectError, TransportSecurity,
};
use vipd_runtime::log_limit::RequestLogLimiter;

/// The maximum number of unidentified connections per port. At the limit, each new connection evicts the oldest. To
/// evict a member's connection, an attacker would have to open this many connections during the member's handshake,
/// which takes two round trips.
pub const UNKNOWN_MAX: usize = 256;

/// The handshake timeout. It allows for lost packets, which TCP retransmits within one second (RFC 6298).
pub const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(5);

/// The delay before retrying a failed accept(2). Without it, the loop would spin while the process is out of file
/// descriptors.
const PAUSE: Duration = Duration::from_millis(50);

/// The placeholder address under which connections to the unix socket are counted.
const NO_ADDRESS: IpAddr = IpAddr::V6(Ipv6Addr::UNSPECIFIED);

/// The capacity of the queue that passes identified connections to tonic. The queue is normally empty, because tonic
/// picks up each connection immediately.
const CALLS_MAX: usize = 16;

/// The stream that tonic reads its connections from.
pub type IncomingConnections<S> = ReceiverStream<io::Result<IdentifiedConnection<S>>>;

/// Accepts the next connection. If accept(2) fails, it tries again after a pause. `port` names the listener in the log.
pub async fn next<C, F>(port: &str, accept: impl Fn() -> F) -> C
where
    F: Future<Output = io::Result<C>>,
{
    let mut fault = vipd_runtime::lasting_fault::FaultLogLimiter::default();
    loop {
        match accept().await {
            Ok(connection) => {
                if fault.ended() {
                    tracing::info!("the {port} accepts connections again");
                }
                return connection;
            }
            Err(error) => {
                if fault.failed(&error.to_string()) {
                    tracing::warn!(%error, "the {port} accepts no connection");
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

/// Accepts connections until the process exits. For each connection, spawns a task that runs `greet` to identify the
/// caller.
pub async fn accept<F>(
    port: ListenerPortKind,
    listener: TcpListener,
    greet: impl Fn(TcpStream, SocketAddr) -> F + Send,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let mut unknown: VecDeque<AbortHandle> = VecDeque::new();
    let name = format!("{} port", port.into_str());
    loop {
        let (stream, address) = next(&name, || listener.accept()).await;
        unknown.retain(|task| !task.is_finished());
        if unknown.len() >= UNKNOWN_MAX
            && let Some(oldest) = unknown.pop_front()
        {
            oldest.abort();
        }
        // Disable Nagle's algorithm, which would delay small messages such as votes.
        let _ = stream.set_nodelay(true);
        unknown.push_back(tokio::spawn(greet(stream, address)).abort_handle());
        // Yield after each connection, because each TLS handshake computes a signature on the thread that also sends
        // the heartbeats. If a flood of connections were accepted in batches, every step of a heartbeat would wait
        // behind a whole batch, and the lease would expire.
        tokio::task::yield_now().await;
    }
}

/// Returns `slot` if the caller may keep it. Viewers may not use the slots that are reserved for operators.
fn keep_slot(slot: ConnectionSlot, principal: &CallerPrincipal) -> Option<ConnectionSlot> {
    match principal.role() {
        Some(AccessRole::Viewer) => Some(slot).filter(ConnectionSlot::leaves_room),
        Some(AccessRole::Member | AccessRole::Operator) | None => Some(slot),
    }
}

/// Authenticates the incoming connections on one port. Cheap to clone.
#[derive(Clone)]
pub struct ConnectionAcceptor {
    transport: TransportSecurity,
    port: ListenerPortKind,
    limiter: ConnectionLimiter,
    log_limiter: Arc<RequestLogLimiter>,
}

impl ConnectionAcceptor {
    pub fn new(transport: &TransportSecurity, port: ListenerPortKind, limiter: ConnectionLimiter) -> Self {
        Self { transport: transport.clone(), port, limiter, log_limiter: Arc::default() }
    }

    /// Reserves a slot for an identified caller. `None` if no slot is left for it.
    fn reserve(&self, from: SocketAddr, principal: CallerPrincipal) -> Option<RpcCaller> {
        let slot = self.limiter.admit(from.ip()).and_then(|slot| keep_slot(slot, &principal));
        let Some(slot) = slot else {
            self.log_limiter.log(
                &from,
                format_args!(
                    "a connection to the {} port is refused: too many connections",
                    self.port.into_str()
                ),
            );
            return None;
        };
        Some(RpcCaller { from: CallerAddress::Tcp(from), principal, slot: Arc::new(slot), limit_error: None })
    }

    /// Authenticates the caller within `HANDSHAKE_DEADLINE`. Without TLS, the caller's identity is not verified.
    pub async fn handshake(
        &self,
        stream: TcpStream,
        from: SocketAddr,
    ) -> Option<(MaybeTlsStream, CallerPrincipal)> {
        let handshake = self.transport.accept(self.port, stream);
        match tokio::time::timeout(HANDSHAKE_DEADLINE, handshake).await {
            Ok(Ok(known)) => return Some(known),
            Ok(Err(error)) => self.log_refusal(from, &error),
            Err(_) => tracing::debug!(%from, "a handshake did not end"),
        }
        None
    }

    fn log_refusal(&self, from: SocketAddr, why: &TransportConnectError) {
        let port = self.port.into_str();
        self.log_limiter.log(&from, format_args!("a connection to the {port} port is refused: {why}"));
    }
}

/// Accepts connections on the peer port, and returns a stream of the gRPC connections. Lifelines go to `on_lifeline`
/// instead, and count towards `UNKNOWN_MAX` until it returns.
pub fn members<F: Future<Output = ()> + Send>(
    listener: TcpListener,
    transport: &TransportSecurity,
    limiter: ConnectionLimiter,
    on_lifeline: impl FnOnce(MaybeTlsStream, CallerPrincipal) -> F + Clone + Send + Sync + 'static,
    age: ConnectionAgeLimits,
) -> IncomingConnections<MaybeTlsStream> {
    let acceptor = ConnectionAcceptor::new(transport, ListenerPortKind::Peer, limiter);
    let (sender, calls) = mpsc::channel(CALLS_MAX);
    tokio::spawn(accept(ListenerPortKind::Peer, listener, move |stream, from| {
        let acceptor = acceptor.clone();
        let sender = sender.clone();
        let on_lifeline = on_lifeline.clone();
        async move {
            let Some((mut wire, principal)) = acceptor.handshake(stream, from).await else { return };
            match detect(&mut wire).await {
                Some(PeerPortProtocol::Http2) => {
                    let Some(caller) = acceptor.reserve(from, principal) else { return };
                    let _ = sender
                        .send(Ok(IdentifiedConnection::new(wire, caller, age).replaying_preface()))
                        .await;
                }
                Some(PeerPortProtocol::Lifeline) => on_lifeline(wire, principal).await,
                None => tracing::debug!(%from, "closed a connection that is neither HTTP/2 nor a lifeline"),
            }
        }
    }));
    ReceiverStream::new(calls)
}

/// The slots of a listener for operators. A caller that finds none gets a brief one, in which it learns the limit.
#[derive(Clone)]
struct OperatorConnectionSlots {
    usual: ConnectionLimiter,
    brief: ConnectionLimiter,
    log_limiter: Arc<RequestLogLimiter>,
}

enum OperatorConnectionSlot {
    Usual(ConnectionSlot),
    Brief(ConnectionSlot),
}

impl OperatorConnectionSlots {
    fn new(usual: ConnectionLimiter) -> Self {
        Self { usual, brief: ConnectionLimiter::new(limits::TURNED_AWAY), log_limiter: Arc::default() }
    }

    fn take(&self, address: IpAddr) -> Option<OperatorConnectionSlot> {
        self.usual
            .admit(address)
            .map(OperatorConnectionSlot::Usual)
            .or_else(|| self.brief.admit(NO_ADDRESS).map(OperatorConnectionSlot::Brief))
    }

    fn admit<S>(
        &self,
        stream: S,
        from: CallerAddress,
        principal: CallerPrincipal,
        slot: OperatorConnectionSlot,
        age: ConnectionAgeLimits,
    ) -> Option<IdentifiedConnection<S>> {
        let brief = match slot {
            OperatorConnectionSlot::Usual(slot) => match keep_slot(slot, &principal) {
                Some(slot) => {
                    let caller = RpcCaller { from, principal, slot: Arc::new(slot), limit_error: None };
                    return Some(IdentifiedConnection::new(stream, caller, age));
                }
                None => self.brief.admit(NO_ADDRESS),
            },
            OperatorConnectionSlot::Brief(slot) => Some(slot),
        };
        let crowded = ConnectionLimitError(self.usual.limits());
        self.log_limiter.log(&from, format_args!("a connection of {principal} is refused: {crowded}"));
        let caller = RpcCaller { from, principal, slot: Arc::new(brief?), limit_error: Some(crowded) };
        Some(IdentifiedConnection::new(stream, caller, ConnectionAgeLimits::BRIEF))
    }
}

/// Accepts the operators' connections over TCP.
pub fn operators(
    listener: TcpListener,
    transport: &TransportSecurity,
    age: ConnectionAgeLimits,
) -> IncomingConnections<MaybeTlsStream> {
    let acceptor = ConnectionAcceptor::new(
        transport,
        ListenerPortKind::Operators,
        ConnectionLimiter::new(limits::OPERATORS),
    );
    let slots = OperatorConnectionSlots::new(acceptor.limiter.clone());
    let (sender, calls) = mpsc::channel(CALLS_MAX);
    tokio::spawn(accept(ListenerPortKind::Operators, listener, move |stream, from| {
        let acceptor = acceptor.clone();
        let slots = slots.clone();
        let sender = sender.clone();
        async move {
            if let Some((wire, principal)) = acceptor.handshake(stream, from).await
                && let Some(slot) = slots.take(from.ip())
                && let Some(known) = slots.admit(wire, CallerAddress::Tcp(from), principal, slot, age)
            {
                let _ = sender.send(Ok(known)).await;
            }
        }
    }));
    ReceiverStream::new(calls)
}

/// Accepts the connections of the unix socket.
pub fn local(
    listener: UnixListener,
    authenticator: UnixSocketAuthenticator,
) -> IncomingConnections<UnixStream> {
    let (sender, calls) = mpsc::channel(CALLS_MAX);
    let slots = OperatorConnectionSlots::new(ConnectionLimiter::new(limits::LOCAL));
    tokio::spawn(async move {
        loop {
            let (stream, _) = next("unix socket", || listener.accept()).await;
            // Drop the connection if the peer's credentials are unavailable, because the caller cannot be identified.
            let Ok(peer) = stream.peer_cred() else { continue };
            let Some(slot) = slots.take(NO_ADDRESS) else { continue };
            let authenticator = authenticator.clone();
            let slots = slots.clone();
            let sender = sender.clone();
            tokio::spawn(async move {
                let principal = authenticator.principal(&peer).await;
                let from = CallerAddress::Unix { pid: peer.pid() };
                if let Some(known) = slots.admit(stream, from, principal, slot, ConnectionAgeLimits::USUAL) {
                    let _ = sender.send(Ok(known)).await;
                }
            });
        }
    });
    ReceiverStream::new(calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_flood_starves_no_task() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let flood: Vec<_> = (0..50).map(|_| std::net::TcpStream::connect(address).unwrap()).collect();
        let (sender, mut handshakes) = mpsc::channel(flood.len());
        tokio::spawn(accept(ListenerPortKind::Peer, listener, move |_, _| {
            let sender = sender.clone();
            async move { sender.send(()).await.unwrap() }
        }));
        for _ in &flood {
            handshakes.recv().await.unwrap();
            assert!(handshakes.len() <= 1, "{} more handshakes ran first", handshakes.len());
        }
    }
}
