//! `vipctl rollout haproxy`. `haproxy.sh` has the steps on a host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::in_shell;
use vipd_model::Name;

use super::cluster::Cluster;
use super::gate::{self, RELOAD_WAIT, RETRY_PAUSE, Scope};
use super::host::{Facts, Host, Script};
use super::page::State;
use super::status::Backends;
use super::{Action, Options, WitnessTurn};

/// A file with thousands of certificates can take a minute to load.
const SCRIPT: Script =
    Script { name: "haproxy.sh", text: include_str!("haproxy.sh"), timeout: Duration::from_mins(3) };

/// vipd reads no larger file.
const BYTES_MAX: u64 = 64 << 20;

/// A reload counts as refused if no new process runs after this time, plus a multiple of the time that the check has taken.
/// HAProxy itself tries for two seconds to bind a port.
const LOAD_WAIT: Duration = Duration::from_secs(5);
const CHECK_TIMES_PER_LOAD: u32 = 3;

/// How long HAProxy gets to show a failure where vipd cannot tell. That is enough for its default checks.
const BLIND_WAIT: Duration = Duration::from_secs(10);

/// A request that hangs must not keep a bad file in service.
const TRY_TIMEOUT: Duration = Duration::from_mins(1);

/// How many lines of a failed `--try` are shown.
const TRY_LINES: usize = 3;

/// The marks of UTF-8 and UTF-16, which HAProxy would take for a part of the first keyword.
const BYTE_ORDER_MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];

/// Check, install and reload haproxy.cfg, and go back on every host if one fails
///
/// Every host's HAProxy checks FILE first. FILE then replaces the file that HAProxy reads, and gets its owner and mode. The old
/// file stays beside it, with .old appended. A host that has FILE already is reloaded too, so the command also rolls out a
/// certificate or a map that you have copied there. A witness is left out.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout haproxy haproxy.cfg
  vipctl rollout haproxy haproxy.cfg --try 'curl -fsS --connect-to ::$ADDRESS: https://shop.example.com/'")]
pub(super) struct Arguments {
    /// The new haproxy.cfg, on this machine
    file: PathBuf,
    /// A request that has to succeed after each host's reload. A shell runs it on this machine, with the host's ADDRESS and the
    /// name MEMBER as variables
    #[arg(long = "try", value_name = "COMMAND")]
    request: Option<String>,
    #[command(flatten)]
    pub(super) options: Options,
}

pub(super) struct Haproxy<'a> {
    arguments: &'a Arguments,
    content: Vec<u8>,
    /// What the check has found on each host.
    targets: BTreeMap<Name, Facts>,
    load_wait: Duration,
    /// The hosts that get their old files back after a failure, the latest last.
    changed: Vec<Host>,
}

impl<'a> Haproxy<'a> {
    pub(super) fn new(arguments: &'a Arguments) -> Result<Self, CliError> {
        if arguments.request.as_ref().is_some_and(|request| request.trim().is_empty()) {
            return Err(CliError::new(
                CliErrorKind::Usage,
                "--try has no command",
                "give it one, or leave it out",
            ));
        }
        let mut content = super::read(&arguments.file, BYTES_MAX)?;
        if BYTE_ORDER_MARKS.iter().any(|mark| content.starts_with(mark)) {
            content = vipd_config::file::decode(&content).into_owned().into_bytes();
        }
        Ok(Self { arguments, content, targets: BTreeMap::new(), load_wait: LOAD_WAIT, changed: Vec::new() })
    }

    fn fact(&self, host: &Host, key: &str) -> String {
        self.targets.get(&host.name).map_or_default(|facts| facts.get(key))
    }

    fn had_new_file(&self, host: &Host) -> bool {
        self.targets.get(&host.name).is_some_and(|facts| facts.is_true("is_new"))
    }

    /// Returns true if several hosts have had the same file. That is the one to go back to, even if its rollout was interrupted.
    fn were_hosts_alike(&self) -> bool {
        let checksums = BTreeSet::from_iter(self.targets.values().map(|facts| facts.get("checksum")));
        self.targets.len() > 1 && checksums.len() == 1
    }

    async fn step(&self, host: &Host, step: &str, more: &[&str]) -> Result<Facts, CliError> {
        let [path, seen, is_mounted] = ["path", "seen", "is_mounted"].map(|key| self.fact(host, key));
        host.script(&SCRIPT, &[&[step, &path, &seen, &is_mounted], more].concat(), &self.content).await
    }

    /// Returns once HAProxy runs the file that the host has. Returns true if that is the new file.
    async fn reload(&self, cluster: &mut Cluster, host: &Host) -> Result<bool, CliError> {
        let before = self.step(host, "reload", &[]).await?.get("processes");
        // This wait is short, so that a refused reload does not cost the whole wait of the gate.
        match host.vipctl(&["in-service", "--reloaded", "--votes"], self.load_wait).await {
            Err(error) if error.kind == CliErrorKind::Usage => {
                let wait = self.load_wait.max(BLIND_WAIT);
                cluster.page.warn(format!("{error}. The rollout waits {} seconds instead", wait.as_secs()));
                sleep(wait).await;
            }
            Err(error) if error.kind == CliErrorKind::Refused => {
                return Err(CliError { cause: format!("{error}. See journalctl -u haproxy there"), ..error });
            }
            result => result?,
        }
        // vipd only compares times. It cannot know that a container has read an older file.
        Ok(self.step(host, "verify", &[&before]).await?.is_true("is_new"))
    }

    async fn restore(&self, cluster: &mut Cluster, host: &Host) -> Result<(), CliError> {
        self.step(host, "restore", &[]).await?;
        let reload = host.remote.line(&["systemctl", "reload", "haproxy"]);
        let detail = format!("it has its old file back, but HAProxy may still run the new one: {reload}");
        cluster.page.set(host, State::Unfinished, detail);
        self.reload(cluster, host).await?;
        cluster.page.set(host, State::Restored, "HAProxy runs the old file");
        Ok(())
    }

    /// Describes a host that may have the new file, with the command that goes back.
    fn way_back(&self, host: &Host) -> String {
        let path = self.fact(host, "path");
        let copy = in_shell(&["cp", &format!("{path}.old"), &path]);
        let mut script = format!("{copy} && systemctl reload haproxy");
        if !self.had_new_file(host) {
            // If the installation has failed early, `.old` is an older file than the one that the host still has.
            let checksum = in_shell(&[&self.fact(host, "checksum")]);
            script = format!("cksum <{} | grep -qx {checksum} || {script}", in_shell(&[&path]));
        }
        format!("it may have the new file. Go back with: {}", host.remote.line(&["sh", "-c", &script]))
    }
}

impl Action for Haproxy<'_> {
    const WITNESS_TURN: WitnessTurn = WitnessTurn::Never;

    async fn check(&mut self, cluster: &mut Cluster) -> Result<(), CliError> {
        let file = self.arguments.file.display();
        cluster.page.heading(&format!("checking {file} with the HAProxy of each host"));
        let began = Instant::now();
        let found = cluster.check(&SCRIPT, &["check"], &self.content).await;
        let found = found
            .map_err(|error| CliError { cause: error.cause.replace("FILE", &file.to_string()), ..error })?;
        self.load_wait = LOAD_WAIT + began.elapsed() * CHECK_TIMES_PER_LOAD;
        // If all hosts have the file, the operator may have finished an interrupted rollout by hand, long ago.
        let is_under_way = !found.iter().all(|facts| facts.is_true("is_new"));
        for (host, facts) in cluster.hosts.iter().zip(found) {
            let is_unfinished = is_under_way || facts.is_true("is_recent");
            let was_changed = is_unfinished && facts.is_true("is_new") && facts.is_true("is_marked");
            self.targets.insert(host.name.clone(), facts);
            if was_changed {
                self.changed.push(host.clone());
                cluster.page.set(host, State::Unchanged, "it has the new file from an interrupted rollout");
            }
        }
        if self
            .arguments
            .request
            .as_ref()
            .is_some_and(|line| !line.contains("ADDRESS") && !line.contains("MEMBER"))
        {
            cluster.page.warn(
                "the command of --try names neither $ADDRESS nor $MEMBER, so it may not reach the changed host. Put it in \
                 single quotes"
                    .to_owned(),
            );
        }
        Ok(())
    }

    fn plan(&self, host: &Host) -> String {
        let path = self.fact(host, "path");
        if self.had_new_file(host) {
            format!("reload HAProxy, whose {path} is the new file already")
        } else {
            format!("replace {path}, and reload HAProxy")
        }
    }

    async fn change(&mut self, cluster: &mut Cluster, host: &Host) -> Result<String, CliError> {
        let before = cluster.status.backends(&host.name);
        if !self.had_new_file(host) || self.changed.iter().any(|one| one.name == host.name) {
            self.changed.retain(|one| one.name != host.name);
            self.changed.push(host.clone());
            cluster.page.set(host, State::Unfinished, self.way_back(host));
        } else {
            cluster.page.set(
                host,
                State::Unfinished,
                "it had this file before, and HAProxy may have been reloaded",
            );
        }
        self.step(host, "install", &[if self.were_hosts_alike() { "alike" } else { "different" }]).await?;
        if !self.reload(cluster, host).await? {
            let cause = format!("another program has replaced {}", self.fact(host, "path"));
            return Err(host.error(
                CliErrorKind::Failed,
                cause,
                "make the change in the tool that manages that file",
            ));
        }
        gate::wait(cluster, host, Scope::All, RELOAD_WAIT).await?;
        check_backends(cluster, host, &before).await?;
        cluster.page.say("in service");
        if let Some(request) = &self.arguments.request {
            try_request(host, request).await?;
            cluster.page.say("the command of --try has succeeded");
        }
        Ok("HAProxy runs the new file".to_owned())
    }

    async fn finish(&mut self, cluster: &mut Cluster) {
        // A mark that stays is harmless, because every host has the new file now.
        join_all(cluster.hosts.iter().map(|host| self.step(host, "finish", &[]))).await;
    }

    async fn undo(&mut self, cluster: &mut Cluster, error: CliError) -> CliError {
        if self.changed.is_empty() {
            return error;
        }
        cluster.page.heading(&format!("going back: {error}"));
        let mut next = format!(
            "every changed host has its old file back; correct {}, and run the command again",
            self.arguments.file.display()
        );
        for host in self.changed.iter().rev() {
            cluster.page.say(&format!("restoring the old file on {}", host.name));
            cluster.page.set(host, State::Unfinished, self.way_back(host));
            if let Err(failure) = self.restore(cluster, host).await {
                cluster.page.warn(format!("going back has failed on {failure}"));
                next = "go back on each host that is unfinished, with the command in its row".to_owned();
            }
        }
        // A host that is slow to recover must not keep the new file on the others, so the gates come last.
        for host in self.changed.iter().rev() {
            if let Err(failure) = gate::wait(cluster, host, Scope::Member, RELOAD_WAIT).await {
                cluster.page.warn(format!("after going back, {failure}"));
            }
        }
        CliError::new(CliErrorKind::Failed, error.cause, next)
    }
}

/// The gate knows only the declared backends, and a standby has no clients that would show the loss of another one.
async fn check_backends(cluster: &mut Cluster, host: &Host, before: &Backends) -> Result<(), CliError> {
    let began = Instant::now();
    let now = loop {
        cluster.look().await?;
        let now = cluster.status.backends(&host.name);
        let has_lost_all = before.has_server == Some(true) && now.has_server == Some(false);
        if has_lost_all && began.elapsed() >= RELOAD_WAIT {
            let cause = "with the new file, no backend has a working server";
            return Err(host.error(
                CliErrorKind::Failed,
                cause,
                "check the addresses and ports of the servers",
            ));
        }
        if !has_lost_all && (!now.some_unknown || began.elapsed() >= BLIND_WAIT) {
            break now;
        }
        sleep(RETRY_PAUSE).await;
    };
    for backend in now.others_down.iter().filter(|backend| !before.others_down.contains(backend)) {
        cluster.page.warn(format!(
            "with the new file, the backend {backend} is down on {}. The rollout goes on, because health.required_backends \
             does not name it",
            host.name
        ));
    }
    Ok(())
}

async fn try_request(host: &Host, request: &str) -> Result<(), CliError> {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", "--", request]).env("ADDRESS", &host.address).env("MEMBER", host.name.as_str());
    let why = match timeout(TRY_TIMEOUT, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let said = String::from_utf8_lossy_owned(output.stderr);
            let mut lines = Vec::from_iter(said.lines().rev().take(TRY_LINES));
            lines.reverse();
            format!("has failed with {}. {}", output.status, lines.join(" "))
        }
        Ok(Err(error)) => format!("cannot be run: {error}"),
        Err(_) => format!("has not returned within {} s", TRY_TIMEOUT.as_secs()),
    };
    Err(host.error(
        CliErrorKind::Failed,
        format!("the command of --try {}", why.trim_end()),
        "check that command",
    ))
}
