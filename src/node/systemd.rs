//! Talks to the service manager (sd_notify(3), systemd.service(5)).
//!
//! ```text
//!   driver's loop --increment()--> EventLoopCounter <--reads-- feed_watchdog() --WATCHDOG=1--> systemd
//! ```
//!
//! `feed_watchdog` runs on the same runtime as everything else. So a ping proves two things: the runtime works, and
//! the driver's loop has run since the last ping. If the pings stop, systemd kills the process (FAULTS 6). Sending a
//! message never blocks the runtime, because a hung service manager must not stall a member.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts the iterations of the driver's loop. The count is 0 until the driver starts.
#[derive(Clone, Debug, Default)]
pub struct EventLoopCounter(Arc<AtomicU64>);

impl EventLoopCounter {
    pub fn increment(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    fn iterations(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Decides whether the watchdog gets a ping.
#[derive(Debug, Default)]
struct WatchdogProgressCheck {
    last_iterations: u64,
}

impl WatchdogProgressCheck {
    /// Returns true if the driver's loop has run since the last ping. Always returns true before the driver starts,
    /// because startup may wait indefinitely for IMDS or for the other members.
    fn may_ping(&mut self, turns: u64) -> bool {
        let moved = turns == 0 || turns != self.last_iterations;
        self.last_iterations = turns;
        moved
    }
}

/// The client for the service manager. If there is no service manager, messages are dropped. Cheap to clone.
#[derive(Clone, Debug)]
pub struct SystemdNotifier {
    socket: Option<OsString>,
    watchdog_timeout: Option<Duration>,
}

impl SystemdNotifier {
    /// Reads `NOTIFY_SOCKET` and `WATCHDOG_USEC`. Ignores `WATCHDOG_USEC` if `WATCHDOG_PID` refers to another process.
    pub fn of_environment() -> Self {
        let read = |name: &str| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        let other = read("WATCHDOG_PID").is_some_and(|pid| pid != u64::from(std::process::id()));
        Self {
            socket: std::env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty()),
            watchdog_timeout: read("WATCHDOG_USEC").filter(|us| *us > 0 && !other).map(Duration::from_micros),
        }
    }

    /// Notifies systemd that a start or a reload has ended. `systemctl start` waits for this message.
    pub async fn notify_ready(&self) {
        self.notify("READY=1").await;
    }

    /// Notifies systemd that a reload has begun. Call [`notify_ready`](Self::notify_ready) when the reload is complete.
    pub async fn notify_reloading(&self) {
        // The timestamp lets systemd distinguish this reload from earlier ones (sd_notify(3)).
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let us = now.tv_sec * 1_000_000 + now.tv_nsec / 1000;
        self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={us}")).await;
    }

    pub async fn notify_stopping(&self) {
        self.notify("STOPPING=1\nSTATUS=stopping").await;
    }

    /// Sets the status line shown by `systemctl status`.
    pub async fn set_status(&self, line: &str) {
        self.notify(&format!("STATUS={line}")).await;
    }

    /// Feeds the watchdog as long as there is progress. Returns at once if there is no watchdog.
    pub async fn feed_watchdog(self, pulse: EventLoopCounter) {
        let Some(patience) = self.watchdog_timeout else { return };
        let mut watch = WatchdogProgressCheck::default();
        loop {
            if watch.may_ping(pulse.iterations()) {
                self.notify("WATCHDOG=1").await;
            } else {
                tracing::error!("the driver's loop stands still: the watchdog is not fed");
            }
            // Ping three times per watchdog timeout. Twice would be enough (sd_watchdog_enabled(3)), but the extra ping
            // leaves room for one to be late.
            tokio::time::sleep(patience / 3).await;
        }
    }

    async fn notify(&self, words: &str) {
        let Some(socket) = &self.socket else { return };
        let patience = self.watchdog_timeout.unwrap_or(Duration::from_secs(10)) / 3;
        match tokio::time::timeout(patience, send(socket, words)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, ?socket, words, "the service manager could not be notified")
            }
            Err(_) => tracing::warn!(?socket, words, "the service manager does not read"),
        }
    }
}

/// Sends `words` to `socket`, which is either a path or, if it starts with `@`, a name in the abstract namespace.
async fn send(socket: &OsString, words: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    let stream = UnixDatagram::unbound()?;
    stream.set_nonblocking(true)?;
    stream.connect_addr(&address)?;
    tokio::net::UnixDatagram::from_std(stream)?.send(words.as_bytes()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ping_needs_progress_of_the_driver() {
        let pulse = EventLoopCounter::default();
        let mut watch = WatchdogProgressCheck::default();
        assert!(watch.may_ping(pulse.iterations()), "no driver yet");
        assert!(watch.may_ping(pulse.iterations()), "no driver yet");
        pulse.increment();
        assert!(watch.may_ping(pulse.iterations()));
        assert!(!watch.may_ping(pulse.iterations()), "the driver is stalled");
        assert!(!watch.may_ping(pulse.iterations()), "the driver is stalled");
        pulse.increment();
        pulse.increment();
        assert!(watch.may_ping(pulse.iterations()));
    }

    #[tokio::test]
    async fn notifications_reach_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let at_path = UnixDatagram::bind(&path).unwrap();
        let name = format!("vipd-test-{}", std::process::id());
        let abstract_name = SocketAddr::from_abstract_name(&name).unwrap();
        let at_name = UnixDatagram::bind_addr(&abstract_name).unwrap();
        for (socket, reader) in [(path.into_os_string(), at_path), (format!("@{name}").into(), at_name)] {
            SystemdNotifier { socket: Some(socket), watchdog_timeout: None }.notify_ready().await;
            let mut bytes = [0; 64];
            let n = reader.recv(&mut bytes).unwrap();
            assert_eq!(&bytes[..n], b"READY=1");
        }
    }

    #[tokio::test]
    async fn a_full_socket_does_not_block() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let _reader = UnixDatagram::bind(&path).unwrap();
        let systemd =
            SystemdNotifier { socket: Some(path.into()), watchdog_timeout: Some(Duration::from_millis(30)) };
        // Send more messages than fit into the socket's queue. Its length, net.unix.max_dgram_qlen, is usually 10 or
        // 512.
        let all = async {
            for _ in 0..600 {
                systemd.notify_ready().await;
                if systemd.clone().finds_queue_full().await {
                    return;
                }
            }
            panic!("the queue never filled");
        };
        tokio::time::timeout(Duration::from_secs(10), all).await.unwrap();
    }

    impl SystemdNotifier {
        async fn finds_queue_full(self) -> bool {
            let socket = self.socket.unwrap();
            tokio::time::timeout(Duration::from_millis(10), send(&socket, "x")).await.is_err()
        }
    }
}
