//! One login with `ssh` and `sudo`, which carries all commands for that host. `session.sh` is the other end.
//!
//! The variable `SSH` names another command than `ssh`. A shell reads it, so it can have options and quotes. The command is
//! called as `$SSH ADDRESS sudo sh`, and gets an option from vipctl only if the host would otherwise open a terminal.

mod responses;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, ChildStdin, Command};
use tokio::time::timeout;
use vipctl_common::shell::{in_shell, shell_word};

use self::responses::ResponseReader;
use crate::fence::RunIdentity;
use crate::shell::{CommandOutput, HostCommand, HostConnector, HostShell, ShellError};

const VARIABLE: &str = "SSH";

/// The connection counts as dead after this silence, which is five of the host's pulses.
const SILENCE_LIMIT: Duration = Duration::from_secs(25);

/// How long ssh may take to exit, and to say why, after it has closed its output.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// The exit code of `session.sh` on a terminal.
const ON_A_TERMINAL: i32 = 3;

/// OpenSSH has no exit code for this failure.
const CHANGED_KEY_WARNING: &str = "REMOTE HOST IDENTIFICATION HAS CHANGED";

pub struct SshConnector {
    /// Text for a shell.
    ssh: String,
    /// The addresses at which ssh opens a terminal, as under `RequestTTY force`. Only they get `-T`, because `ssh` may be a
    /// wrapper that takes no options.
    with_terminal: RefCell<BTreeSet<String>>,
}

impl SshConnector {
    pub fn of_environment() -> Self {
        Self::new(variable().unwrap_or_else(|| "ssh".to_owned()))
    }

    fn new(ssh: String) -> Self {
        Self { ssh, with_terminal: RefCell::default() }
    }

    fn command_for(&self, address: &str) -> String {
        let option = if self.with_terminal.borrow().contains(address) { " -T" } else { "" };
        format!("{}{option}", self.ssh)
    }
}

#[async_trait(?Send)]
impl HostConnector for SshConnector {
    async fn log_in(&self, address: &str) -> Result<Box<dyn HostShell>, ShellError> {
        loop {
            let mut session = SshSession::spawn(&self.command_for(address), address)
                .map_err(|error| ShellError::NoLogin(format!("sh cannot be run: {error}")))?;
            if session.start().await.is_ok() {
                return Ok(Box::new(session));
            }
            let code = session.wait_for_exit().await;
            if session.responses.stderr.contains(CHANGED_KEY_WARNING) {
                return Err(ShellError::HostKeyChanged);
            }
            if code != Some(ON_A_TERMINAL) {
                return Err(ShellError::NoLogin(session.complaint(code)));
            }
            if !self.with_terminal.borrow_mut().insert(address.to_owned()) {
                return Err(ShellError::NoLogin("the host opens a terminal in spite of -T".to_owned()));
            }
        }
    }

    fn line(&self, address: &str, words: &[String]) -> String {
        // ssh joins its arguments, and the host's shell splits them again. So each word is quoted twice.
        let quoted: Vec<String> = words.iter().map(|word| shell_word(word)).collect();
        format!("{} {} sudo {}", self.command_for(address), shell_word(address), in_shell(&quoted))
    }
}

/// Returns `command` as a user would type it again: behind the assignment of `SSH`, if that is set.
pub fn with_variable(command: &str) -> String {
    variable().map_or_default(|ssh| format!("{VARIABLE}={} ", shell_word(&ssh))) + command
}

fn variable() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|ssh| !ssh.trim().is_empty())
}

struct SshSession {
    child: Child,
    requests: ChildStdin,
    responses: ResponseReader,
    /// The input that the host has.
    input: Option<Rc<[u8]>>,
}

impl SshSession {
    fn spawn(ssh: &str, address: &str) -> io::Result<Self> {
        let mut child = Command::new("sh")
            .args(["-c", &format!("{ssh} \"$@\""), "ssh", address, "sudo", "sh"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let (Some(requests), Some(stdout), Some(errors)) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take())
        else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let mark = format!("vipctl-{:016x}", getrandom::u64().map_err(io::Error::other)?);
        let responses = ResponseReader::new(mark, stdout, errors);
        Ok(Self { child, requests, responses, input: None })
    }

    /// The caller limits this time, because ssh may be waiting for the user.
    async fn start(&mut self) -> io::Result<()> {
        let script = format!("mark={}\n{}", self.responses.mark, include_str!("session.sh"));
        let send = async {
            // If ssh has exited already, the reader notices that too, and collects the reason.
            let _ = self.requests.write_all(script.as_bytes()).await;
        };
        tokio::join!(send, self.responses.until("ready")).1?;
        self.responses.silence_limit = SILENCE_LIMIT;
        Ok(())
    }

    async fn exchange(
        &mut self,
        command: &HostCommand,
        run: Option<&RunIdentity>,
    ) -> io::Result<SessionResponse> {
        if let Some(input) = &command.input
            && self.input.as_ref() != Some(input)
        {
            self.upload(input).await?;
        }
        let input = if command.input.is_some() { "\"$session/input\"" } else { "/dev/null" };
        let errors = if command.is_aloud { "aloud" } else { "quiet" };
        let fence = match (run, &command.change) {
            (None, _) => String::new(),
            (Some(run), None) => format!("as_run {} {}", run.id, shell_word(&run.name)),
            (Some(run), Some(step)) => format!("change {} {}", run.id, in_shell(&[&run.name, step])),
        };
        // The braces make a request that arrives in part a syntax error.
        let request = format!("{{ respond {input} {errors} {fence} {}; }}\n", in_shell(&command.words));
        self.responses.stderr.begin_command(command.is_aloud);
        let send = self.requests.write_all(request.as_bytes());
        tokio::try_join!(send, self.responses.until("output"))?;
        let (stdout, _) = self.responses.until("errors").await?;
        let (stderr, _) = self.responses.until("refusal").await?;
        let (refusal, code) = self.responses.until("exit").await?;
        let code = code.parse().map_err(io::Error::other)?;
        Ok(SessionResponse { output: CommandOutput { code, stdout, stderr }, refusal })
    }

    async fn upload(&mut self, input: &Rc<[u8]>) -> io::Result<()> {
        self.requests.write_all(format!("{{ receive {}; }}\n", input.len()).as_bytes()).await?;
        // A shell reads ahead. So the bytes must not leave before it has begun the request.
        self.responses.until("send").await?;
        tokio::try_join!(self.requests.write_all(input), self.responses.until("received"))?;
        self.input = Some(Rc::clone(input));
        Ok(())
    }

    /// Collects ssh's last words, and returns its exit code.
    async fn wait_for_exit(&mut self) -> Option<i32> {
        let _ = timeout(EXIT_WAIT, self.responses.stderr.read_to_end()).await;
        timeout(EXIT_WAIT, self.child.wait()).await.ok()?.ok()?.code()
    }

    fn complaint(&self, code: Option<i32>) -> String {
        match (self.responses.stderr.last_lines(), code) {
            (lines, _) if !lines.is_empty() => lines,
            (_, Some(code)) => format!("it has exited with {code}"),
            (_, None) => "it has closed its output".to_owned(),
        }
    }
}

struct SessionResponse {
    output: CommandOutput,
    /// Why `session.sh` has not run the command, and the name of the other run. Empty if it has.
    refusal: String,
}

#[async_trait(?Send)]
impl HostShell for SshSession {
    async fn run(
        &mut self,
        command: &HostCommand,
        run: Option<&RunIdentity>,
    ) -> Result<CommandOutput, ShellError> {
        match self.exchange(command, run).await {
            Ok(SessionResponse { output, refusal }) => match refusal.split_once(' ') {
                None => Ok(output),
                Some(("busy", name)) => Err(ShellError::Busy(name.to_owned())),
                Some((_, name)) => Err(ShellError::TakenOver(name.to_owned())),
            },
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Err(ShellError::Lost(format!("the host has been silent for {} s", SILENCE_LIMIT.as_secs())))
            }
            Err(_) => {
                let code = self.wait_for_exit().await;
                Err(ShellError::Lost(self.complaint(code)))
            }
        }
    }
}

/// `kill_on_drop` ends only the shell that has read `$SSH`. Its ssh would stay for as long as a dead connection lasts.
impl Drop for SshSession {
    fn drop(&mut self) {
        let Some(shell) = self.child.id() else { return };
        let children = std::fs::read_to_string(format!("/proc/{shell}/task/{shell}/children"));
        for child in children.unwrap_or_default().split_whitespace() {
            if let Some(pid) = child.parse().ok().and_then(Pid::from_raw) {
                let _ = kill_process(pid, Signal::TERM);
            }
        }
    }
}
