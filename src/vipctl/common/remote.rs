//! Runs commands as root on a host, through `ssh` and `sudo`.
//!
//! The variable `SSH` names another command than `ssh`. A shell reads it, so it can have options and quotes. The command is
//! called as `$SSH ADDRESS WORDS...`, and gets an option from vipctl only if the host would otherwise open a terminal.

use std::fmt::Display;
use std::process::Stdio;

use serde::de::DeserializeOwned;
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use crate::shell::{in_shell, shell_word};

const VARIABLE: &str = "SSH";

/// The exit code with which ssh reports a failure of its own.
const SSH_FAILED: i32 = 255;

/// What ssh prints if nothing answers at the address. These are the C library's words for the errors of `connect`.
const SIGNS_OF_DOWN: [&str; 5] =
    ["timed out", "No route to host", "Connection refused", "Network is unreachable", "Host is down"];

/// The advice for [`SshError::Denied`], and for [`SshError::Down`] if no host answers at all.
pub const SET_SSH: &str =
    "for another user, a key or a jump host, set SSH, as in SSH='ssh -l ec2-user -J bastion'";

/// A host that has accepted a login without a terminal.
#[derive(Clone, Debug)]
pub struct SshHost {
    /// Text for a shell.
    ssh: String,
    address: String,
}

/// ssh itself has failed. Each variant has ssh's message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SshError {
    #[error("ssh gets no answer: {0}")]
    Down(String),
    /// The host may well be up: the user, the key, the host's key or the jump host is wrong.
    #[error("ssh cannot log in: {0}")]
    Denied(String),
    /// The login has worked before, so the command may have run.
    #[error("ssh has lost the connection: {0}")]
    Lost(String),
}

/// The result of a command that has run.
#[derive(Debug)]
pub struct SshCommandResult {
    /// `None` if a signal has ended ssh.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl SshHost {
    /// Logs in with the command in `SSH`, or with `ssh`.
    pub async fn log_in(address: impl Display) -> Result<Self, SshError> {
        let Self { ssh, address } = Self::untried(address);
        Self::log_in_with(&ssh, address).await
    }

    /// Stands for a host in advice. Only a login shows that a command is safe from a terminal.
    pub fn untried(address: impl Display) -> Self {
        Self { ssh: variable().unwrap_or_else(|| "ssh".to_owned()), address: address.to_string() }
    }

    /// A terminal would echo the standard input, which may be a key, and would never pass its end on. ssh opens one under
    /// `RequestTTY force`. `-T` is added only then, because `ssh` may be a wrapper that takes no options.
    async fn log_in_with(ssh: &str, address: impl Display) -> Result<Self, SshError> {
        let mut why = String::new();
        for ssh in [ssh.to_owned(), format!("{ssh} -T")] {
            let remote = Self { ssh, address: address.to_string() };
            let reply = remote.call(&["test", "!", "-t", "0"], &[], Stdio::piped()).await?;
            // Behind a jump host, the cause precedes a line that only says that the connection is closed.
            if let Some(line) =
                reply.stderr.lines().rfind(|line| SIGNS_OF_DOWN.iter().any(|sign| line.contains(sign)))
                && !reply.is_ok()
            {
                return Err(SshError::Down(line.trim().to_owned()));
            }
            why = reply.complaint().to_owned();
            match reply.code {
                Some(0) => return Ok(remote),
                Some(1) if why.is_empty() => why = "the host opens a terminal in spite of -T".to_owned(),
                Some(1) => {}
                _ => break,
            }
        }
        Err(SshError::Denied(why))
    }

    /// Runs `words` under `sudo`, with `input` as the standard input. No shell interprets a word.
    pub async fn run(&self, words: &[impl AsRef<str>], input: &[u8]) -> Result<SshCommandResult, SshError> {
        self.call(&with_sudo(words), input, Stdio::piped()).await?.unless_lost()
    }

    /// Like [`Self::run`], but the user sees the standard error as it arrives. This is for a command that shows its progress.
    pub async fn run_aloud(
        &self,
        words: &[impl AsRef<str>],
        input: &[u8],
    ) -> Result<SshCommandResult, SshError> {
        self.call(&with_sudo(words), input, Stdio::inherit()).await?.unless_lost()
    }

    /// Returns the line that a user would type to run `words` there.
    pub fn line(&self, words: &[impl AsRef<str>]) -> String {
        format!("{} {} {}", self.ssh, shell_word(&self.address), in_shell(&with_sudo(words)))
    }

    /// ssh joins its arguments, and the host's shell splits them again. So the caller quotes each word for that shell.
    async fn call(
        &self,
        quoted: &[impl AsRef<str>],
        input: &[u8],
        stderr: Stdio,
    ) -> Result<SshCommandResult, SshError> {
        let no_shell = |error: std::io::Error| SshError::Denied(format!("sh cannot be run: {error}"));
        let mut child = Command::new("sh")
            .args(["-c", &format!("{} \"$@\"", self.ssh), "ssh", &self.address])
            .args(quoted.iter().map(AsRef::as_ref))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .kill_on_drop(true)
            .spawn()
            .map_err(no_shell)?;
        let stdin = child.stdin.take();
        let feed = async {
            if let Some(mut stdin) = stdin {
                // A command may exit before it has read its input. Its exit code then tells why.
                let _ = stdin.write_all(input).await;
            }
        };
        let output = tokio::join!(feed, child.wait_with_output()).1.map_err(no_shell)?;
        Ok(SshCommandResult {
            code: output.status.code(),
            stdout: String::from_utf8_lossy_owned(output.stdout),
            stderr: String::from_utf8_lossy_owned(output.stderr),
        })
    }
}

impl SshCommandResult {
    pub fn is_ok(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns the last line of the standard error. A login's greeting may precede it.
    pub fn complaint(&self) -> &str {
        self.stderr.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or_default()
    }

    /// Parses the JSON object in the standard output. A login's greeting may precede it.
    pub fn json<T: DeserializeOwned>(&self) -> Option<T> {
        let starts = self.stdout.match_indices('{').map(|(at, _)| self.stdout.split_at(at));
        let mut at_line_start = starts.filter(|(before, _)| before.is_empty() || before.ends_with('\n'));
        at_line_start.find_map(|(_, text)| serde_json::Deserializer::from_str(text).into_iter().next()?.ok())
    }

    fn unless_lost(self) -> Result<Self, SshError> {
        match self.code {
            Some(SSH_FAILED) if self.complaint().is_empty() => {
                Err(SshError::Lost(format!("it has exited with {SSH_FAILED}")))
            }
            Some(SSH_FAILED) => Err(SshError::Lost(self.complaint().to_owned())),
            _ => Ok(self),
        }
    }
}

/// Returns `command` as a user would type it again: behind the assignment of `SSH`, if that is set.
pub fn with_variable(command: &str) -> String {
    variable().map_or_default(|ssh| format!("{VARIABLE}={} ", shell_word(&ssh))) + command
}

fn variable() -> Option<String> {
    std::env::var(VARIABLE).ok().filter(|ssh| !ssh.trim().is_empty())
}

fn with_sudo(words: &[impl AsRef<str>]) -> Vec<String> {
    ["sudo"].into_iter().chain(words.iter().map(AsRef::as_ref)).map(shell_word).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stands for ssh and sudo: it drops the address, and lets a shell read the other arguments.
    const SSH: &str = r#"f() { shift; sh -c "sudo() { \"\$@\"; }; $*"; }; f"#;

    async fn output_of(line: &str) -> String {
        String::from_utf8(Command::new("sh").args(["-c", line]).output().await.unwrap().stdout).unwrap()
    }

    #[tokio::test]
    async fn words_stay_text_also_in_the_printed_line() {
        let remote = SshHost::log_in_with(SSH, "10.0.1.10").await.unwrap();
        let words = ["printf", "[%s]", "a b", "$(echo c); '\"", "", "*"];
        assert_eq!(remote.run(&words, &[]).await.unwrap().stdout, "[a b][$(echo c); '\"][][*]");
        assert_eq!(output_of(&remote.line(&words)).await, "[a b][$(echo c); '\"][][*]");
    }

    #[tokio::test]
    async fn input_larger_than_a_pipe_arrives_whole() {
        let remote = SshHost::log_in_with(SSH, "10.0.1.10").await.unwrap();
        assert_eq!(remote.run(&["cat"], &vec![b'x'; 1 << 20]).await.unwrap().stdout.len(), 1 << 20);
        assert!(remote.run(&["true"], &vec![b'x'; 1 << 20]).await.unwrap().is_ok());
    }

    #[tokio::test]
    async fn a_failed_command_is_no_failure_of_ssh() {
        let remote = SshHost::log_in_with(SSH, "10.0.1.10").await.unwrap();
        let reply = remote.run(&["sh", "-c", "echo Welcome >&2; echo no >&2; exit 4"], &[]).await.unwrap();
        assert_eq!((reply.code, reply.complaint()), (Some(4), "no"));
        assert!(matches!(remote.run(&["sh", "-c", "exit 255"], &[]).await, Err(SshError::Lost(_))));
    }

    #[tokio::test]
    async fn a_denied_login_differs_from_a_host_that_is_down() {
        let fails = async |message: &str| {
            SshHost::log_in_with(&format!("echo '{message}' >&2; exit 255; :"), "10.0.1.10")
                .await
                .unwrap_err()
        };
        assert!(matches!(fails("port 22: Connection timed out").await, SshError::Down(_)));
        assert!(matches!(
            fails("connect failed: No route to host\nConnection closed").await,
            SshError::Down(_)
        ));
        assert!(matches!(fails("Permission denied (publickey).").await, SshError::Denied(_)));
    }

    #[tokio::test]
    async fn a_terminal_is_switched_off_or_refused() {
        let forced = r#"f() { [ "$1" = -T ]; }; f"#;
        assert!(SshHost::log_in_with(forced, "10.0.1.10").await.unwrap().ssh.ends_with(" -T"));
        let refusal = SshHost::log_in_with("false", "10.0.1.10").await.unwrap_err();
        assert!(refusal.to_string().contains("opens a terminal"), "{refusal}");
    }

    #[test]
    fn json_is_found_behind_a_greeting() {
        let stdout = "Welcome {user}\n{ motd }\n{\n  \"a\": {\"b\": 1}\n}\nBye\n".to_owned();
        let reply = SshCommandResult { code: Some(0), stdout, stderr: String::new() };
        assert_eq!(reply.json(), Some(serde_json::json!({"a": {"b": 1}})));
    }
}
