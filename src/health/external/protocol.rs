//! The messages between vipd and a checker (`vipctl check`), one line of JSON each.
//!
//! ```text
//!   checker                          vipd
//!      |------- CheckerHello ------->|
//!      |<------ Run -----------------|    or Refuse, and vipd closes the connection
//!      |--- ExternalCheckOutcome --->|
//!      |<------ Run -----------------|    one interval after the previous one
//! ```
//!
//! The checker and vipd may be of different versions. Both ignore fields that they do not know.

use std::io::{self, ErrorKind};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// The maximum size of a message. The largest legitimate message, a refusal that lists all check names, takes 1.2 KiB.
const LINE_MAX_BYTES: usize = 4096;

/// The maximum length of a failure reason. The reason is shown on one line of `status` and stored in the move history.
const REASON_MAX_CHARS: usize = 200;

/// The checker's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckerHello {
    /// The name of the check. May be `None` if only one check is configured.
    pub name: Option<String>,
}

/// A message from vipd to a checker.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum MessageToChecker {
    /// Tells the checker to run its command once, immediately.
    Run {
        name: String,
        timeout_ms: u64,
    },
    Refuse(CheckerRefusal),
}

/// The reason why vipd refuses a checker.
#[derive(Debug, Serialize, Deserialize)]
pub struct CheckerRefusal {
    /// True if the checker did not name a configured check. False if the check exists, but this checker is not allowed
    /// to report results for it.
    pub is_wrong_name: bool,
    pub cause: String,
    pub next: String,
}

/// The result of one run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum ExternalCheckOutcome {
    Passed,
    Failed { reason: String },
    TimedOut { reason: String },
}

/// Truncates `text` and makes it safe to print on one line. Control characters and invisible formatting characters,
/// such as bidirectional overrides, are replaced with spaces.
pub fn printable(text: &str) -> String {
    text.chars().take(REASON_MAX_CHARS).map(|c| if is_hidden(c) { ' ' } else { c }).collect()
}

fn is_hidden(c: char) -> bool {
    c.is_control() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
}

/// One end of the connection between vipd and a checker.
#[derive(Debug)]
pub struct CheckerConnection {
    stream: BufReader<UnixStream>,
    /// The bytes of the next message that have been received so far.
    line: Vec<u8>,
}

impl CheckerConnection {
    pub fn new(stream: UnixStream) -> Self {
        Self { stream: BufReader::new(stream), line: Vec::new() }
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.stream.write_all(&line).await
    }

    /// Waits for the next message. Returns an error if the connection closes. Cancel-safe.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let room = LINE_MAX_BYTES.saturating_sub(self.line.len());
        (&mut self.stream).take(room as u64).read_until(b'\n', &mut self.line).await?;
        let line = std::mem::take(&mut self.line);
        if line.ends_with(b"\n") {
            Ok(serde_json::from_slice(&line)?)
        } else if line.len() < LINE_MAX_BYTES {
            Err(io::Error::new(ErrorKind::UnexpectedEof, "the connection was closed"))
        } else {
            Err(io::Error::new(ErrorKind::InvalidData, "a message is too long"))
        }
    }
}
