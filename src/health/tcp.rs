//! The TCP check. Each probe opens a connection and closes it without sending data.
//!
//! This check proves only that a port is open, because the kernel accepts connections even for a frozen process.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::AGAIN_AFTER;
use super::judge::Probe;

pub(super) struct TcpCheck {
    /// `HOST:PORT`
    address: String,
    timeout: Duration,
    /// True if the configuration sets `health.fall`. If true, a refused connection is an ordinary failure that counts
    /// towards `fall`. If false, a refused connection is taken as proof that HAProxy has died.
    counts_each: bool,
}

impl TcpCheck {
    pub(super) fn new(address: &str, timeout: Duration, counts_each: bool) -> Self {
        Self { address: address.to_owned(), timeout, counts_each }
    }

    pub(super) async fn probe(&self) -> Probe {
        let reason = |what: String| format!("tcp check {}: {what}", self.address);
        match timeout(self.timeout, self.connect()).await {
            Ok(Ok(_closed_at_once)) => Probe::Passed,
            Ok(Err(error)) if self.proves_death(&error) => {
                Probe::Refused(reason(format!("connecting failed: {error}")))
            }
            Ok(Err(error)) => Probe::Failed(reason(format!("connecting failed: {error}"))),
            Err(_elapsed) => {
                Probe::TimedOut(reason(format!("no connection within {} ms", self.timeout.as_millis())))
            }
        }
    }

    /// Retries at once if the connection is refused, because a reload of HAProxy may close the port for a moment.
    async fn connect(&self) -> io::Result<TcpStream> {
        for pause in AGAIN_AFTER {
            match TcpStream::connect(&self.address).await {
                Err(error) if self.proves_death(&error) => sleep(pause).await,
                connected => return connected,
            }
        }
        TcpStream::connect(&self.address).await
    }

    fn proves_death(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::ConnectionRefused && !self.counts_each
    }
}
