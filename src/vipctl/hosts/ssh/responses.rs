//! Reads both outputs of ssh, so that neither pipe can fill up.

use std::collections::VecDeque;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{ChildStderr, ChildStdout};
use tokio::time::timeout;
use vipctl_common::{console, render};

/// Only the end of a longer output is kept, because an operator's command may print without end.
const OUTPUT_MAX: usize = 32 << 20;

/// How many lines of the standard error are kept. That is more than ssh's warning about a changed key has.
const ERROR_LINES_MAX: usize = 100;

/// How many of them an error shows. Behind a jump host, the cause precedes a line that only says that the connection is closed.
const COMPLAINT_LINES: usize = 2;

pub(super) struct ResponseReader {
    pub mark: String,
    pub stderr: StderrReader,
    pub silence_limit: Duration,
    stdout: BufReader<ChildStdout>,
}

impl ResponseReader {
    pub(super) fn new(mark: String, stdout: ChildStdout, stderr: ChildStderr) -> Self {
        let stderr = StderrReader {
            pipe: BufReader::new(stderr),
            has_ended: false,
            partial_line: Vec::new(),
            lines: VecDeque::new(),
            is_aloud: false,
        };
        Self { mark, stderr, silence_limit: Duration::MAX, stdout: BufReader::new(stdout) }
    }

    /// Reads up to the line `MARK WORD REST`. Returns the text before that line, and `REST`.
    pub(super) async fn until(&mut self, word: &str) -> io::Result<(String, String)> {
        let start = format!("{} {word}", self.mark);
        let mut text = Vec::new();
        loop {
            let line = timeout(self.silence_limit, self.next_line()).await??;
            if let Some(rest) = line.strip_prefix(start.as_bytes()) {
                // `session.sh` has added this newline.
                text.pop();
                let rest = String::from_utf8_lossy(rest).trim().to_owned();
                return Ok((String::from_utf8_lossy_owned(text), rest));
            }
            text.extend(line);
            if text.len() > 2 * OUTPUT_MAX {
                text.drain(..OUTPUT_MAX);
            }
        }
    }

    async fn next_line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        let mut stdout = (&mut self.stdout).take(OUTPUT_MAX as u64);
        loop {
            tokio::select! {
                () = self.stderr.read_line(), if !self.stderr.has_ended => {}
                read = stdout.read_until(b'\n', &mut line) => {
                    read?;
                    return if line.is_empty() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(line) };
                }
            }
        }
    }
}

/// What ssh, the login and a command that runs aloud write to the standard error.
pub(super) struct StderrReader {
    pipe: BufReader<ChildStderr>,
    has_ended: bool,
    partial_line: Vec<u8>,
    lines: VecDeque<String>,
    is_aloud: bool,
}

impl StderrReader {
    pub(super) fn begin_command(&mut self, is_aloud: bool) {
        self.lines.clear();
        self.is_aloud = is_aloud;
    }

    pub(super) async fn read_to_end(&mut self) {
        while !self.has_ended {
            self.read_line().await;
        }
    }

    /// Cancel-safe, because `partial_line` keeps what has arrived.
    async fn read_line(&mut self) {
        let read = (&mut self.pipe).take(OUTPUT_MAX as u64).read_until(b'\n', &mut self.partial_line).await;
        self.has_ended = !read.is_ok_and(|count| count > 0);
        let bytes = std::mem::take(&mut self.partial_line);
        let line = render::clean(String::from_utf8_lossy(&bytes).trim_end());
        if line.is_empty() {
            return;
        }
        if self.is_aloud {
            console::complain(&format!("{line}\n"));
        }
        if self.lines.len() == ERROR_LINES_MAX {
            self.lines.pop_front();
        }
        self.lines.push_back(line);
    }

    pub(super) fn contains(&self, words: &str) -> bool {
        self.lines.iter().any(|line| line.contains(words))
    }

    pub(super) fn last_lines(&self) -> String {
        let last = self.lines.iter().skip(self.lines.len().saturating_sub(COMPLAINT_LINES));
        last.map(String::as_str).collect::<Vec<_>>().join("; ")
    }
}
