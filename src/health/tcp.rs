//! The TCP check. Each probe is half a handshake, so HAProxy sees no connection, and opens none to a server that might
//! count it as an error.
//!
//! This check proves only that a port is open, because the kernel accepts connections even for a frozen process.

use std::io::{self, ErrorKind};
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::{sleep, timeout};

use super::AGAIN_AFTER;
use super::judge::HealthProbeResult;
use vipd_net::ports::half_handshake;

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

    pub(super) async fn probe(&self) -> HealthProbeResult {
        let reason = |what: String| format!("tcp check {}: {what}", self.address);
        match timeout(self.timeout, self.connect()).await {
            Ok(Ok(())) => HealthProbeResult::Passed,
            Ok(Err(error)) if self.proves_death(&error) => {
                HealthProbeResult::Refused(reason(format!("connecting failed: {error}")))
            }
            Ok(Err(error)) => HealthProbeResult::Failed(reason(format!("connecting failed: {error}"))),
            Err(_elapsed) => HealthProbeResult::TimedOut(reason(format!(
                "no connection within {} ms",
                self.timeout.as_millis()
            ))),
        }
    }

    /// Retries at once if the connection is refused, because a reload of HAProxy may close the port for a moment.
    async fn connect(&self) -> io::Result<()> {
        for pause in AGAIN_AFTER {
            match self.knock().await {
                Err(error) if self.proves_death(&error) => sleep(pause).await,
                connected => return connected,
            }
        }
        self.knock().await
    }

    /// Tries each address of the host in turn, and returns the last error if none accepts.
    async fn knock(&self) -> io::Result<()> {
        let mut outcome = Err(io::Error::new(ErrorKind::NotFound, "the name has no address"));
        for address in lookup_host(&self.address).await? {
            outcome = half_handshake(address).await;
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    fn proves_death(&self, error: &io::Error) -> bool {
        error.kind() == ErrorKind::ConnectionRefused && !self.counts_each
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn the_listening_program_sees_no_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let check = TcpCheck::new(&format!("localhost:{}", address.port()), Duration::from_secs(5), false);
        assert_matches!(check.probe().await, HealthProbeResult::Passed);
        // If the check had left a connection in the accept queue, it would come before this one.
        let client = std::net::TcpStream::connect(address).unwrap();
        assert_eq!(listener.accept().unwrap().1, client.local_addr().unwrap());
        drop(listener);
        assert_matches!(check.probe().await, HealthProbeResult::Refused(_));
    }
}
