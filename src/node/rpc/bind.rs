//! Binds vipd's TCP ports, and diagnoses the cause if a bind fails.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use vipd_net::survey::{self, Listener};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long vipd waits at startup for an outgoing connection to release a port. The timeout is longer than TIME_WAIT
/// (60 s), and shorter than systemd's start timeout (90 s). The wait also spaces out repeated failed starts, so they do
/// not hit the unit's start rate limit.
const SOURCE_PORT_TIMEOUT: Duration = Duration::from_secs(65);

/// The error returned if vipd cannot listen on `address`. `key` is the configuration key that sets the address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({key}): {}", self.explanation())]
pub struct BindError {
    key: &'static str,
    address: SocketAddr,
    cause: Cause,
}

#[derive(Debug)]
enum Cause {
    /// Another socket listens on the port.
    Listener,
    /// The port is in use but has no listener, so it is presumably the source port of an outgoing connection.
    SourcePort,
    Other(io::Error),
}

impl BindError {
    /// Returns true if another socket is using the port. A later attempt may then succeed with the same configuration.
    pub(super) fn is_busy(&self) -> bool {
        match &self.cause {
            Cause::Listener | Cause::SourcePort => true,
            Cause::Other(error) => error.kind() == ErrorKind::AddrInUse,
        }
    }

    fn explanation(&self) -> String {
        let (key, port) = (self.key, self.address.port());
        match &self.cause {
            Cause::Listener => format!(
                "another process listens on port {port}; stop it (ss -ltnp 'sport = :{port}' names it), or change {key}"
            ),
            Cause::SourcePort => format!(
                "an outgoing connection has {port} as its source port (ss -tanp 'sport = :{port}' shows it); to keep \
                 the kernel from choosing that port again, add it to the sysctl net.ipv4.ip_local_reserved_ports"
            ),
            Cause::Other(error) => match error.kind() {
                ErrorKind::AddrNotAvailable => {
                    format!("this host does not have the address {}; correct {key}", self.address.ip())
                }
                ErrorKind::PermissionDenied => {
                    format!(
                        "{error}; a port below 1024 needs CAP_NET_BIND_SERVICE, so choose a higher one for {key}"
                    )
                }
                _ => format!("{error}; check {key}, and ss -tanp 'sport = :{port}'"),
            },
        }
    }
}

/// Binds the address, without waiting.
pub(super) async fn now(key: &'static str, address: SocketAddr) -> Result<TcpListener, BindError> {
    let failed = |cause| BindError { key, address, cause };
    let in_use = match TcpListener::bind(address).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => error,
        other => return other.map_err(|error| failed(Cause::Other(error))),
    };
    let cause = match survey::listeners().await {
        Ok(listeners) if listeners.iter().any(|other| collides(other, address)) => Cause::Listener,
        Ok(_) => Cause::SourcePort,
        Err(_) => Cause::Other(in_use),
    };
    // Try once more, because a listener may have closed between the first attempt and `survey::listeners`. In that case
    // the port is free now, and reporting `Cause::SourcePort` would be wrong.
    TcpListener::bind(address).await.map_err(|_| failed(cause))
}

fn collides(other: &Listener, address: SocketAddr) -> bool {
    other.address.port() == address.port() && (address.ip().is_unspecified() || other.covers(address.ip()))
}

/// Binds a port that vipd cannot run without. If an outgoing connection uses the port as its source port, waits for
/// that connection to release it.
pub(super) async fn required(key: &'static str, address: SocketAddr) -> Result<TcpListener, BindError> {
    match now(key, address).await {
        Err(error @ BindError { cause: Cause::SourcePort, .. }) => {
            tracing::warn!("{error}; waiting up to {} s for the port", SOURCE_PORT_TIMEOUT.as_secs());
        }
        other => return other,
    }
    let deadline = Instant::now() + SOURCE_PORT_TIMEOUT;
    loop {
        sleep(RETRY_INTERVAL).await;
        match now(key, address).await {
            Err(BindError { cause: Cause::SourcePort, .. }) if Instant::now() < deadline => {}
            other => return other,
        }
    }
}

/// Tries until the address is bound, and passes each failure to `report`.
pub(super) async fn eventually(
    key: &'static str,
    address: SocketAddr,
    report: impl Fn(BindError),
) -> TcpListener {
    loop {
        sleep(RETRY_INTERVAL).await;
        match now(key, address).await {
            Ok(listener) => return listener,
            Err(error) => report(error),
        }
    }
}
