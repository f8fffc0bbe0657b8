//! Checks HAProxy through its runtime socket. The connection is held open between probes. If HAProxy dies, the
//! connection closes, so vipd notices within a millisecond.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use super::AGAIN_AFTER;
use super::judge::HealthProbeResult;
use super::stat::ShowInfoResponse;

/// The commands that are sent first on each connection. `prompt` keeps the connection open after a response.
/// `set timeout cli` raises the idle timeout from 10 seconds to one day, which exceeds any probe interval (HAProxy's
/// management guide, section 9.3).
const GREETING: &[u8] = b"prompt; set timeout cli 1d\n";

/// The command that each probe sends. It needs only the lowest privilege level (`user`), and goes through HAProxy's own
/// event loop. The response also shows whether the process is stopping, as the old process does after a reload.
const QUESTION: &[u8] = b"show info\n";

/// The maximum size of a response. HAProxy 2.6 sends about 3 KiB, a twentieth of this limit.
const MAX_ANSWER: usize = 64 * 1024;

/// The maximum number of unsolicited bytes between two probes. HAProxy's prompt takes only a few bytes.
const MAX_UNASKED: usize = 4 * 1024;

pub(super) struct RuntimeSocketCheck {
    path: PathBuf,
    timeout: Duration,
    held: Option<RuntimeSocketConnection>,
    /// Whether a connection to `path` has ever succeeded, which proves that the path is right.
    has_connected: bool,
}

struct RuntimeSocketConnection {
    stream: UnixStream,
    /// The bytes of the pending response that have been received so far.
    received: Vec<u8>,
    /// Whether HAProxy has ever answered on this connection, which proves that it has accepted the connection.
    is_served: bool,
    /// Whether a command is unanswered. The next probe then waits for that answer instead of sending another command,
    /// so that commands do not pile up while HAProxy is frozen.
    asked: bool,
    /// The id of the process that has answered.
    process: Option<u32>,
}

/// How an exchange over one connection ended.
enum SocketExchangeOutcome {
    /// The process serves clients.
    Serves,
    /// The process has been replaced by a reload, and will exit once its connections have closed.
    Stopping,
    Closed,
    Master,
    NotHaproxy,
}

/// The classification of a response, which may still be incomplete.
#[derive(PartialEq, Eq, Debug)]
enum SocketResponseKind {
    Partial,
    Serves,
    Stopping,
    Master,
    NotHaproxy,
}

impl RuntimeSocketCheck {
    pub(super) fn new(path: PathBuf, timeout: Duration) -> Self {
        Self { path, timeout, held: None, has_connected: false }
    }

    /// Returns the PID of the connected HAProxy. Returns `None` if it has not answered the latest probe or is stopping.
    pub(super) fn process(&self) -> Option<u32> {
        self.held.as_ref().filter(|held| !held.asked)?.process
    }

    /// Returns when the held connection closes. Never returns if none is held. Cancel-safe.
    pub(super) async fn closed(&mut self) {
        let Some(held) = &mut self.held else {
            return pending().await;
        };
        let mut unasked = 0;
        let mut bytes = [0; 512];
        loop {
            match held.stream.read(&mut bytes).await {
                Ok(0) | Err(_) => return,
                Ok(n) if held.asked => held.keep(bytes.get(..n).unwrap_or_default()),
                Ok(n) => unasked += n,
            }
            if unasked > MAX_UNASKED || held.received.len() > MAX_ANSWER {
                // HAProxy would never send this much, so drop the connection. The next probe opens a new one.
                self.held = None;
                return pending().await;
            }
        }
    }

    /// Runs one probe, limited by the timeout.
    pub(super) async fn probe(&mut self) -> HealthProbeResult {
        match timeout(self.timeout, self.look()).await {
            Ok(probe) => probe,
            Err(_elapsed) => self.no_answer(),
        }
    }

    async fn look(&mut self) -> HealthProbeResult {
        let was_held = self.held.is_some();
        if let Some(held) = &mut self.held {
            match held.exchange().await {
                SocketExchangeOutcome::Serves => return HealthProbeResult::Passed,
                SocketExchangeOutcome::Master => return self.master(),
                SocketExchangeOutcome::NotHaproxy => return self.not_haproxy(),
                // Close the connection, because it would prevent an old HAProxy process from exiting.
                SocketExchangeOutcome::Stopping | SocketExchangeOutcome::Closed => self.held = None,
            }
        }
        // Connect again to find out whether HAProxy has reloaded or died. After a reload, the new process responds.
        let mut probe = self.open(was_held).await;
        for pause in AGAIN_AFTER {
            if matches!(
                probe,
                HealthProbeResult::Passed | HealthProbeResult::Mute(_) | HealthProbeResult::Silent(_)
            ) {
                break;
            }
            sleep(pause).await;
            probe = self.open(was_held).await;
        }
        probe
    }

    /// Opens a new connection and waits for its first answer.
    async fn open(&mut self, was_held: bool) -> HealthProbeResult {
        let mut stream = match UnixStream::connect(&self.path).await {
            Ok(stream) => stream,
            Err(error) => return self.unreachable(&error, was_held),
        };
        self.has_connected = true;
        if stream.write_all(GREETING).await.is_err() {
            return HealthProbeResult::Failed(self.says("closes each connection at once"));
        }
        let held = RuntimeSocketConnection {
            stream,
            received: Vec::new(),
            is_served: false,
            asked: false,
            process: None,
        };
        let held = self.held.insert(held);
        match held.exchange().await {
            SocketExchangeOutcome::Serves => HealthProbeResult::Passed,
            // The process accepted this connection just before it stopped listening. The probe passes because HAProxy
            // did answer. The next probe connects again, and shows whether a new process has taken over.
            SocketExchangeOutcome::Stopping => {
                self.held = None;
                HealthProbeResult::Passed
            }
            SocketExchangeOutcome::Closed => {
                self.held = None;
                HealthProbeResult::Failed(self.says("closes each connection without an answer"))
            }
            SocketExchangeOutcome::Master => self.master(),
            SocketExchangeOutcome::NotHaproxy => self.not_haproxy(),
        }
    }

    fn unreachable(&self, error: &io::Error, was_held: bool) -> HealthProbeResult {
        let what = if was_held { "closed, and connecting again failed" } else { "connecting failed" };
        let why = self.says(&format!("{what}: {error}"));
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
                let doubt = if self.has_connected { "" } else { ", or has another socket" };
                HealthProbeResult::Absent(format!("HAProxy is not running{doubt}: {why}"))
            }
            // connect(2) on a Unix socket returns EAGAIN while the backlog is full.
            ErrorKind::WouldBlock => self.full("takes no connection"),
            _ => HealthProbeResult::Mute(why),
        }
    }

    fn no_answer(&self) -> HealthProbeResult {
        let what = format!("no answer within {} ms", self.timeout.as_millis());
        match &self.held {
            Some(held) if !held.is_served => self.full(&what),
            Some(_) => HealthProbeResult::Stalled(self.says(&what)),
            None => HealthProbeResult::Failed(self.says(&what)),
        }
    }

    /// Returns the probe result for a new connection that gets no response. The result is inconclusive: HAProxy may be
    /// frozen, or its runtime socket may just have reached its connection limit.
    fn full(&self, what: &str) -> HealthProbeResult {
        HealthProbeResult::Silent(self.says(&format!(
            "{what}: others may hold all its connections (`stats maxconn` in the section global of haproxy.cfg, 10 if not \
             set), or HAProxy is frozen"
        )))
    }

    fn master(&mut self) -> HealthProbeResult {
        self.held = None;
        HealthProbeResult::Mute(self.says(
            "this is the socket of HAProxy's master process; name the one of a `stats socket` line in haproxy.cfg",
        ))
    }

    fn not_haproxy(&mut self) -> HealthProbeResult {
        self.held = None;
        HealthProbeResult::Mute(self.says("what answers is not HAProxy's runtime socket"))
    }

    fn says(&self, what: &str) -> String {
        format!("runtime socket {}: {what}", self.path.display())
    }
}

impl RuntimeSocketConnection {
    /// Sends `show info` and reads the whole response. If an earlier command is still unanswered, reads its response
    /// instead of sending again. Cancel-safe: received bytes are kept, and the command is marked as sent before the
    /// write starts.
    async fn exchange(&mut self) -> SocketExchangeOutcome {
        if !self.asked {
            self.asked = true;
            self.received.clear();
            if self.stream.write_all(QUESTION).await.is_err() {
                return SocketExchangeOutcome::Closed;
            }
        }
        let mut bytes = [0; 4096];
        loop {
            match understand(&self.received) {
                SocketResponseKind::Partial if self.received.len() <= MAX_ANSWER => {}
                SocketResponseKind::Partial | SocketResponseKind::NotHaproxy => {
                    return SocketExchangeOutcome::NotHaproxy;
                }
                SocketResponseKind::Master => return SocketExchangeOutcome::Master,
                SocketResponseKind::Serves => return self.answered(SocketExchangeOutcome::Serves),
                SocketResponseKind::Stopping => return self.answered(SocketExchangeOutcome::Stopping),
            }
            match self.stream.read(&mut bytes).await {
                Ok(0) | Err(_) => return SocketExchangeOutcome::Closed,
                Ok(n) => self.keep(bytes.get(..n).unwrap_or_default()),
            }
        }
    }

    fn answered(&mut self, exchange: SocketExchangeOutcome) -> SocketExchangeOutcome {
        self.asked = false;
        self.is_served = true;
        self.process =
            self.process.or_else(|| ShowInfoResponse(&String::from_utf8_lossy(&self.received)).process());
        self.received.clear();
        exchange
    }

    fn keep(&mut self, bytes: &[u8]) {
        self.received.extend_from_slice(bytes);
    }
}

/// The prefix of a response to `show info`, and the prompt characters that may precede it.
const NAME: &str = "Name: ";
const PROMPT: [char; 4] = ['\r', '\n', '>', ' '];

/// The prompt of the master process of `haproxy -W -S` (management guide, section 9.5).
const MASTER: &str = "master>";

/// Classifies the bytes received so far. A response to `show info` begins with `Name: ` and ends with an empty line
/// (management guide, section 9.3). Prompts may precede and follow it.
fn understand(heard: &[u8]) -> SocketResponseKind {
    let text = String::from_utf8_lossy(heard);
    let text = text.trim_start_matches(PROMPT);
    if text.starts_with(MASTER) {
        return SocketResponseKind::Master;
    }
    if !text.starts_with(NAME) {
        let is_begun = NAME.starts_with(text) || MASTER.starts_with(text);
        return if is_begun { SocketResponseKind::Partial } else { SocketResponseKind::NotHaproxy };
    }
    match text.split_once("\n\n") {
        None => SocketResponseKind::Partial,
        Some((info, _)) if info.lines().any(|line| line == "Stopping: 1") => SocketResponseKind::Stopping,
        Some(_) => SocketResponseKind::Serves,
    }
}

#[cfg(debug_assertions)]
pub mod fuzz;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_parses_at_every_length() {
        let serves = "\n> \n> Name: HAProxy\nPid: 7\nStopping: 0\nnode: a\n\n> ";
        let whole = serves.find("\n\n> ").unwrap() + 2;
        for cut in 0..=serves.len() {
            let expected = if cut < whole { SocketResponseKind::Partial } else { SocketResponseKind::Serves };
            assert_eq!(understand(&serves.as_bytes()[..cut]), expected, "{cut}");
        }
        for (heard, expected) in [
            ("Name: HAProxy\nStopping: 1\n\n> ", SocketResponseKind::Stopping),
            ("Name: HAProxy\nStopping: 10\n\n", SocketResponseKind::Serves),
            ("Unknown command.\n\n> ", SocketResponseKind::NotHaproxy),
            ("\nmaster> Unknown command", SocketResponseKind::Master),
            ("mast", SocketResponseKind::Partial),
            ("HTTP/1.1 400 Bad Request\r\n\r\n", SocketResponseKind::NotHaproxy),
            ("Na\n", SocketResponseKind::NotHaproxy),
            ("\u{0}", SocketResponseKind::NotHaproxy),
        ] {
            assert_eq!(understand(heard.as_bytes()), expected, "{heard}");
        }
        assert_eq!(understand(&[0xff, 0xfe]), SocketResponseKind::NotHaproxy);
    }
}
