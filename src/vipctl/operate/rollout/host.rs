//! Runs `vipctl` and the rollout's scripts on one member's host, and turns their failures into errors.

use std::fmt::Display;
use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::remote::{SET_SSH, SshCommandResult, SshError, SshHost};
use vipd_config::ConfigDocument;
use vipd_model::Name;

use super::status::Status;

const CONFIGURATION: &str = "/etc/vipd/vipd.toml";

/// How long a command may take that waits for nothing. That includes a login through a slow jump host.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The start of each line by which a script reports a fact. A login's greeting may surround these lines.
const FACT: &str = "vipctl: ";

pub(super) const RUN_AGAIN: &str = "repair that, and run the command again";

#[derive(Clone)]
pub(super) struct Host {
    pub name: Name,
    pub address: String,
    pub is_witness: bool,
    pub remote: SshHost,
    /// Set if `admin.socket` is not the default.
    endpoint: Option<String>,
}

/// A shell script of this directory. `common.sh` describes how it is called.
pub(super) struct Script {
    pub name: &'static str,
    pub text: &'static str,
    pub timeout: Duration,
}

/// What a script has reported.
pub(super) struct Facts(String);

#[derive(Deserialize)]
struct ErrorPage {
    error: Failure,
}

#[derive(Deserialize)]
struct Failure {
    cause: String,
    next: String,
}

impl Host {
    /// Logs in, and returns the status that the host's vipd shows.
    pub(super) async fn log_in(
        name: &Name,
        address: &str,
        is_witness: bool,
    ) -> Result<(Self, Status), CliError> {
        let remote = SshHost::log_in(address).await.map_err(|why| {
            let next = match why {
                SshError::Down(_) => format!("if {name} is down, add --skip {name}; {SET_SSH}"),
                SshError::Denied(_) | SshError::Lost(_) => SET_SSH.to_owned(),
            };
            CliError::new(CliErrorKind::Refused, format!("{name} at {address}: {why}"), next)
        })?;
        let mut host =
            Self { name: name.clone(), address: address.to_owned(), is_witness, remote, endpoint: None };
        let mut status = host.status().await;
        if status.as_ref().is_err_and(|error| error.kind == CliErrorKind::Unreachable)
            && let Some(socket) = host.configured_socket().await
        {
            host.endpoint = Some(format!("unix:{socket}"));
            status = host.status().await;
        }
        Ok((host, status?))
    }

    async fn configured_socket(&self) -> Option<String> {
        let reply = self.run(&["cat", CONFIGURATION], &[], REPLY_TIMEOUT).await.ok()?;
        let greeting = self.run(&["true"], &[], REPLY_TIMEOUT).await.ok()?.stdout;
        let document =
            ConfigDocument::parse(reply.stdout.trim_prefix(&greeting).as_bytes(), CONFIGURATION).ok()?;
        Some(document.get("admin.socket")?.as_str()?.to_owned())
    }

    /// Fails without a majority.
    pub(super) async fn status(&self) -> Result<Status, CliError> {
        let reply = self.run(&self.vipctl_words(&["status", "-o", "json"]), &[], REPLY_TIMEOUT).await?;
        match reply.json() {
            Some(_) if kind_of(&reply) == CliErrorKind::NoQuorum => {
                Err(self.error(CliErrorKind::NoQuorum, "its vipd reaches no majority", "see vipctl status"))
            }
            Some(status) => Ok(status),
            None => Err(self.vipctl_error(&reply)),
        }
    }

    /// Runs `vipctl WORDS --wait WAIT`.
    pub(super) async fn vipctl(&self, words: &[&str], wait: Duration) -> Result<(), CliError> {
        let time = format!("{}s", wait.as_secs());
        let words = self.vipctl_words(&[words, &["--wait", &time, "-o", "json"]].concat());
        // After its wait, `in-service --reloaded` watches HAProxy for another 20 seconds at most.
        self.check_vipctl(&self.run(&words, &[], wait + REPLY_TIMEOUT * 2).await?)
    }

    /// Runs `vipctl WORDS` for as long as that takes, and shows its progress.
    pub(super) async fn vipctl_aloud(&self, words: &[&str]) -> Result<(), CliError> {
        let words = self.vipctl_words(&[words, &["-o", "json"]].concat());
        self.check_vipctl(&self.remote.run_aloud(&words, &[]).await.map_err(|why| self.ssh_error(why))?)
    }

    pub(super) async fn script(
        &self,
        script: &Script,
        arguments: &[&str],
        input: &[u8],
    ) -> Result<Facts, CliError> {
        // sudo logs the whole command, so leave the comments out.
        let lines = include_str!("common.sh").lines().chain(script.text.lines()).map(str::trim_start);
        let text = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#'))).join("\n");
        let size = input.len().to_string();
        let words = [&["sh", "-c", &text, script.name, &size], arguments].concat();
        let reply = self.run(&words, input, script.timeout).await?;
        let facts = Facts(reply.stdout.clone());
        if reply.is_ok() {
            return Ok(facts);
        }
        let cause = facts.get("cause");
        if cause.is_empty() {
            let cause = format!("the script {} has failed: {}", script.name, reply.complaint());
            return Err(self.error(CliErrorKind::Failed, cause, RUN_AGAIN));
        }
        Err(self.error(CliErrorKind::Failed, cause, facts.get("next")))
    }

    /// Returns an error that names this member.
    pub(super) fn error(&self, kind: CliErrorKind, cause: impl Display, next: impl Into<String>) -> CliError {
        CliError::new(kind, format!("{}: {cause}", self.name), next)
    }

    /// Returns the line that a user would type to run `vipctl WORDS` there.
    pub(super) fn vipctl_line(&self, words: &[&str]) -> String {
        self.remote.line(&self.vipctl_words(words))
    }

    async fn run(
        &self,
        words: &[impl AsRef<str>],
        input: &[u8],
        limit: Duration,
    ) -> Result<SshCommandResult, CliError> {
        match timeout(limit, self.remote.run(words, input)).await {
            Ok(reply) => reply.map_err(|why| self.ssh_error(why)),
            Err(_) => Err(self.ssh_error(format!("ssh has not returned within {} s", limit.as_secs()))),
        }
    }

    fn vipctl_words(&self, words: &[&str]) -> Vec<String> {
        let endpoint = self.endpoint.iter().flat_map(|endpoint| ["--endpoint", endpoint]);
        ["vipctl"].into_iter().chain(words.iter().copied()).chain(endpoint).map(str::to_owned).collect()
    }

    fn check_vipctl(&self, reply: &SshCommandResult) -> Result<(), CliError> {
        if reply.is_ok() { Ok(()) } else { Err(self.vipctl_error(reply)) }
    }

    fn vipctl_error(&self, reply: &SshCommandResult) -> CliError {
        match reply.json() {
            Some(ErrorPage { error }) => self.error(kind_of(reply), error.cause, error.next),
            None => self.error(
                CliErrorKind::Failed,
                format!("sudo vipctl has printed no result: {}", reply.complaint()),
                "check that the host has the package of vipd, and allows sudo without a password",
            ),
        }
    }

    fn ssh_error(&self, why: impl Display) -> CliError {
        self.error(CliErrorKind::Failed, why, "check that host, and run the command again")
    }
}

impl Facts {
    /// Joins the values if the script has reported several.
    pub(super) fn get(&self, key: &str) -> String {
        let start = format!("{FACT}{key}=");
        Vec::from_iter(self.0.lines().filter_map(|line| line.strip_prefix(&start))).join(" ")
    }

    pub(super) fn is_true(&self, key: &str) -> bool {
        self.get(key) == "yes"
    }
}

fn kind_of(reply: &SshCommandResult) -> CliErrorKind {
    let code = reply.code.and_then(|code| u8::try_from(code).ok()).map(std::process::ExitCode::from);
    let kinds =
        [CliErrorKind::Usage, CliErrorKind::NoQuorum, CliErrorKind::Refused, CliErrorKind::Unreachable];
    kinds.into_iter().find(|kind| Some(kind.exit_code()) == code).unwrap_or(CliErrorKind::Failed)
}
