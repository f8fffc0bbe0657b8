//! The messages between vipd and a checker (`vipctl check`), one line of JSON each.
//!
//! ```text
//!   checker                    vipd
//!      |------- Hello -------->|
//!      |<------ Run -----------|    or Refuse, and vipd closes the connection
//!      |------- Outcome ------>|
//!      |<------ Run -----------|    one interval after the previous one
//! ```
//!
//! The checker and vipd may be of different versions. Both ignore fields that they do not know.

use std::io::{self, ErrorKind};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// The longest message. The longest real one is a refusal that lists the names of all checks, in 1.2 KiB.
const LINE_MAX_BYTES: usize = 4096;

/// The longest reason of a failure. It is shown in one line of `status`, and stored with a move.
const REASON_MAX_CHARS: usize = 200;

/// The checker's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// `None` stands for the only check that is configured.
    pub name: Option<String>,
}

/// What vipd sends.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Request {
    /// Run the command once, now.
    Run {
        name: String,
        timeout_ms: u64,
    },
    Refuse(Refusal),
}

/// Why vipd does not accept a checker.
#[derive(Debug, Serialize, Deserialize)]
pub struct Refusal {
    /// Whether the name is wrong. Otherwise the check exists, but this checker may not report for it.
    pub is_wrong_name: bool,
    pub cause: String,
    pub next: String,
}

/// The result of one run.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum Outcome {
    Passed,
    Failed { reason: String },
    TimedOut { reason: String },
}

/// The beginning of `text`, on one line and without characters that control a terminal or the direction of text.
pub fn printable(text: &str) -> String {
    let is_hidden = |c: char| {
        c.is_control()
            || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
    };
    text.chars().take(REASON_MAX_CHARS).map(|c| if is_hidden(c) { ' ' } else { c }).collect()
}

/// One end of the connection between vipd and a checker.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<UnixStream>,
    /// The part of the next message that has arrived.
    line: Vec<u8>,
}

impl Connection {
    pub fn new(stream: UnixStream) -> Self {
        Self { stream: BufReader::new(stream), line: Vec::new() }
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.stream.write_all(&line).await
    }

    /// Waits for the next message. The end of the connection is an error. Cancel-safe.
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
