//! Binds vipd's TCP ports, and diagnoses the cause if a bind fails.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::{Instant, sleep};

use super::admin_handler::AdminHandler;
use vipd_net::survey::{self, ListeningSocket};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long vipd waits at startup for an address, or for an outgoing connection to release a port. The timeout is longer than TIME_WAIT
/// (60 s), and shorter than systemd's start timeout (90 s).
const START_TIMEOUT: Duration = Duration::from_secs(65);

/// The error returned if vipd cannot listen on `address`. `key` is the configuration key that sets the address.
#[derive(Debug, thiserror::Error)]
#[error("cannot listen on {address} ({key}): {}", self.explanation())]
pub struct BindError {
    key: &'static str,
    address: SocketAddr,
    cause: BindErrorCause,
}

#[derive(Debug)]
enum BindErrorCause {
    /// Another socket listens on the port.
    OtherListener,
    /// The port is in use but has no listener, so it is presumably the source port of an outgoing connection.
    SourcePort,
    /// The address is wrong, or has not been configured yet, as with slow DHCP or an interface that is attached late.
    NoAddress,
    Other(io::Error),
}

impl BindError {
    /// Returns true if a later attempt may succeed with the same configuration.
    pub fn is_transient(&self) -> bool {
        match &self.cause {
            BindErrorCause::OtherListener | BindErrorCause::SourcePort | BindErrorCause::NoAddress => true,
            BindErrorCause::Other(error) => error.kind() == ErrorKind::AddrInUse,
        }
    }

    /// Returns true if vipd has already waited for this cause to pass.
    pub fn was_awaited(&self) -> bool {
        self.awaited_resource().is_some()
    }

    /// Returns what may come without an operator's help, if anything.
    fn awaited_resource(&self) -> Option<&'static str> {
        match self.cause {
            BindErrorCause::SourcePort => Some("the port"),
            BindErrorCause::NoAddress => Some("the address"),
            BindErrorCause::OtherListener | BindErrorCause::Other(_) => None,
        }
    }

    fn explanation(&self) -> String {
        let key = self.key;
        let port = self.address.port();
        match &self.cause {
            BindErrorCause::OtherListener => format!(
                "another process listens on port {port}; stop it (ss -ltnp 'sport = :{port}' names it), or change {key}"
            ),
            BindErrorCause::SourcePort => format!(
                "an outgoing connection has {port} as its source port (ss -tanp 'sport = :{port}' shows it); to keep \
                 the kernel from choosing that port again, add it to the sysctl net.ipv4.ip_local_reserved_ports"
            ),
            BindErrorCause::NoAddress => format!(
                "this host does not have the address {}; correct {key}, unless the network is still starting",
                self.address.ip()
            ),
            BindErrorCause::Other(error) => match error.kind() {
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
pub(super) async fn try_bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, BindError> {
    let failed = |cause| BindError { key, address, cause };
    let in_use = match TcpListener::bind(address).await {
        Err(error) if error.kind() == ErrorKind::AddrInUse => error,
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable => {
            return Err(failed(BindErrorCause::NoAddress));
        }
        other => return other.map_err(|error| failed(BindErrorCause::Other(error))),
    };
    let cause = match survey::listeners().await {
        Ok(listeners) if listeners.iter().any(|other| collides(other, address)) => {
            BindErrorCause::OtherListener
        }
        Ok(_) => BindErrorCause::SourcePort,
        Err(_) => BindErrorCause::Other(in_use),
    };
    // Try once more, because a listener may have closed between the first attempt and `survey::listeners`. In that case
    // the port is free now, and reporting `BindErrorCause::SourcePort` would be wrong.
    TcpListener::bind(address).await.map_err(|_| failed(cause))
}

fn collides(other: &ListeningSocket, address: SocketAddr) -> bool {
    other.address.port() == address.port() && (address.ip().is_unspecified() || other.covers(address.ip()))
}

/// Binds a port that vipd cannot run without. Waits for a missing address, and for an outgoing connection that uses the port
/// as its source port. `handler` tells operators about the wait.
pub(super) async fn bind_required(
    key: &'static str,
    address: SocketAddr,
    handler: &AdminHandler,
) -> Result<TcpListener, BindError> {
    let deadline = Instant::now() + START_TIMEOUT;
    let mut logged = None;
    loop {
        let error = match try_bind(key, address).await {
            Ok(listener) => {
                handler.set_start_wait(None);
                return Ok(listener);
            }
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(error);
        }
        let Some(awaited) = error.awaited_resource() else { return Err(error) };
        if logged.replace(awaited) != Some(awaited) {
            tracing::warn!("{error}; waiting up to {} s for {awaited}", START_TIMEOUT.as_secs());
            handler.set_start_wait(Some(format!("waits for {awaited}: it {error}")));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Tries until the address is bound, and passes each failure to `report`.
pub(super) async fn retry_until_bound(
    key: &'static str,
    address: SocketAddr,
    report: impl Fn(BindError),
) -> TcpListener {
    loop {
        sleep(RETRY_INTERVAL).await;
        match try_bind(key, address).await {
            Ok(listener) => return listener,
            Err(error) => report(error),
        }
    }
}
