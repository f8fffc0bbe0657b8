//! `vipctl rollout haproxy`. `host_haproxy` has the steps on a host, and `haproxy_losses.rs` judges their result.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Stdio;
use std::rc::Rc;
use std::time::Duration;

use clap::Args;
use futures_util::future::{join_all, try_join_all};
use serde::de::IgnoredAny;
use tokio::time::{Instant, sleep, timeout};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::{Host, QUERY_LIMIT};
use vipctl_hosts::shell::HostCommand;
use vipd_model::Name;

use super::cluster::RolloutCluster;
use super::gate::{self, RELOAD_WAIT};
use super::haproxy_losses::{BLIND_WAIT, HaproxyLossWatch};
use super::page::HostOutcome;
use super::{RolloutAction, RolloutOptions, WitnessTurn};
use crate::host_haproxy::{CheckReport, FileDigest, FilesReport, HaproxyFileSet, MAIN_FILE};

/// How long a step on a host may take. A file with thousands of certificates can take a minute to load.
const STEP_LIMIT: Duration = Duration::from_mins(3);

/// vipd reads no larger file.
const BYTES_MAX: u64 = 64 << 20;

/// A reload counts as refused if no new process runs after this time, plus a multiple of the time that the check has taken.
/// HAProxy itself tries for two seconds to bind a port.
const LOAD_WAIT: Duration = Duration::from_secs(5);
const CHECK_TIMES_PER_LOAD: u32 = 3;

/// A request that hangs must not keep a bad file in service.
const TRY_TIMEOUT: Duration = Duration::from_mins(1);

/// How many lines of a failed `--try` are shown.
const TRY_LINES: usize = 3;

/// How many of HAProxy's lines are shown. A file of the wrong kind draws one for each of its own.
const MESSAGES_MAX: usize = 20;

/// Check, install and reload haproxy.cfg, and go back on every host if one is worse than before
///
/// Every host's HAProxy checks FILE first. FILE then replaces the file that HAProxy reads, and gets its owner and mode. The old
/// file stays beside it, with .old appended. A host that has FILE already is reloaded too. A witness is left out.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl rollout haproxy haproxy.cfg
  vipctl rollout haproxy haproxy.cfg --try 'curl -fsS --connect-to ::$ADDRESS: https://shop.example.com/'")]
pub(super) struct HaproxyArguments {
    /// The new haproxy.cfg, on this machine
    file: PathBuf,
    /// A request that has to succeed after each host's reload. A shell runs it on this machine, with the host's ADDRESS and the
    /// name MEMBER as variables
    #[arg(long = "try", value_name = "COMMAND")]
    request: Option<String>,
    /// Go on although this backend loses its servers, or this frontend fails its requests, as with a maintenance page
    #[arg(long, value_name = "NAME")]
    accept_loss: Vec<String>,
    #[command(flatten)]
    pub(super) options: RolloutOptions,
}

impl HaproxyArguments {
    pub(super) fn action(&self) -> Result<HaproxyRollout, CliError> {
        if self.request.as_ref().is_some_and(|request| request.trim().is_empty()) {
            return Err(CliError::new(
                CliErrorKind::Usage,
                "--try has no command",
                "give it one, or leave it out",
            ));
        }
        // HAProxy would take a byte order mark for a part of the first keyword.
        let content = vipd_config::file::without_byte_order_mark(super::read(&self.file, BYTES_MAX)?);
        let files = HaproxyFileSet([(MAIN_FILE.to_owned(), content)].into());
        Ok(HaproxyRollout {
            request: self.request.clone(),
            losses: HaproxyLossWatch::new(self.accept_loss.clone()),
            ..HaproxyRollout::new(&files)
        })
    }
}

pub(crate) struct HaproxyRollout {
    /// The encoded files.
    input: Rc<[u8]>,
    digests: BTreeMap<String, FileDigest>,
    request: Option<String>,
    /// What each host had before its turn.
    found: BTreeMap<Name, FilesReport>,
    losses: HaproxyLossWatch,
    load_wait: Duration,
    /// The hosts that get their old files back after a failure, the latest last.
    changed: Vec<Rc<Host>>,
}

impl RolloutAction for HaproxyRollout {
    const COMMAND: &'static str = "vipctl rollout haproxy";
    const WITNESS_TURN: WitnessTurn = WitnessTurn::Never;

    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        let names: Vec<&str> = self.digests.keys().map(String::as_str).collect();
        cluster.page.heading(&format!("checking {} with the HAProxy of each host", names.join(", ")));
        self.found = self.read_files(&cluster.hosts).await?;
        self.losses.begin(&cluster.hosts).await?;
        let began = Instant::now();
        let check = HostCommand::query(step_words(&["check"])).with_input(Rc::clone(&self.input));
        let reports =
            join_all(cluster.hosts.iter().map(|host| host.run_json::<CheckReport>(&check, STEP_LIMIT))).await;
        self.load_wait = LOAD_WAIT + began.elapsed() * CHECK_TIMES_PER_LOAD;
        for (host, report) in cluster.hosts.clone().iter().zip(reports) {
            judge_check(cluster, host, &report?)?;
        }
        if self.request.as_ref().is_some_and(|line| !line.contains("ADDRESS") && !line.contains("MEMBER")) {
            cluster.page.warn(
                "the command of --try names neither $ADDRESS nor $MEMBER, so it may not reach the changed host. Put it in \
                 single quotes"
                    .to_owned(),
            );
        }
        Ok(())
    }

    /// Takes over what an interrupted rollout has left.
    async fn prepare(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        self.found = self.read_files(&cluster.hosts).await?;
        let is_in_force = self.is_unfinished_rollout_in_force();
        for host in cluster.hosts.clone() {
            if self.found.get(&host.name).is_none_or(|found| found.unfinished.is_empty()) {
                continue;
            }
            if is_in_force {
                finish_on(&host).await?;
            } else {
                cluster.page.set(&host, HostOutcome::Unchanged, "it has files from an interrupted rollout");
                self.changed.push(host);
            }
        }
        Ok(())
    }

    fn plan(&self, _: &RolloutCluster, host: &Host) -> String {
        let found = self.found.get(&host.name).into_iter().flat_map(|found| &found.files);
        let differing = found.filter(|(name, file)| {
            self.digests.get(*name).is_some_and(|new| file.digest.as_ref() != Some(new))
        });
        let paths: Vec<String> = differing.map(|(_, file)| file.path.display().to_string()).collect();
        if paths.is_empty() {
            "reload HAProxy, which has these files already".to_owned()
        } else {
            format!("replace {}, and reload HAProxy", paths.join(", "))
        }
    }

    async fn change(&mut self, cluster: &mut RolloutCluster, host: &Rc<Host>) -> Result<String, CliError> {
        self.losses.before_reload(cluster, host).await?;
        self.changed.retain(|one| one.name != host.name);
        self.changed.push(Rc::clone(host));
        cluster.page.set(host, HostOutcome::Unfinished, way_back(host));
        let install = HostCommand::change("install HAProxy's files", step_words(&["install"]));
        host.run_json::<IgnoredAny>(&install.with_input(Rc::clone(&self.input)).repeatable(), STEP_LIMIT)
            .await?;
        self.reload(host).await?;
        self.await_vipds_checks(cluster, host).await?;
        gate::pass(cluster, host, RELOAD_WAIT, &mut self.losses.after_reload(host)).await?;
        self.verify(std::slice::from_ref(host)).await?;
        cluster.page.say_standing(cluster.member(host)?);
        if let Some(request) = &self.request {
            try_request(host, request).await?;
            cluster.page.say("the command of --try has succeeded");
        }
        Ok("HAProxy runs the new files".to_owned())
    }

    async fn finish(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        self.losses.check_earlier_hosts(cluster).await?;
        self.verify(&cluster.hosts).await?;
        // Every host has the new files now, so nothing may take them back any more.
        self.changed.clear();
        join_all(cluster.hosts.iter().map(|host| finish_on(host))).await.into_iter().collect()
    }

    async fn go_back(&mut self, cluster: &mut RolloutCluster, error: CliError) -> CliError {
        if self.changed.is_empty() {
            return error;
        }
        cluster.page.heading(&format!("going back: {error}"));
        let mut next = format!("every changed host has its old files back; {}", error.next);
        for host in self.changed.iter().rev() {
            cluster.page.say(&format!("restoring the old files on {}", host.name));
            if let Err(failure) = self.restore(cluster, host).await {
                if host.check_fence().is_err() {
                    return failure;
                }
                cluster.page.warn(format!("going back has failed on {failure}"));
                next = "go back on each host that is unfinished, with the command in its row".to_owned();
            }
        }
        // A host that is slow to recover must not keep the new files on the others, so the gate comes last.
        cluster.baseline = cluster.first_status.clone();
        if let Err(failure) = gate::last_look(cluster).await {
            cluster.page.warn(format!("after going back, {failure}"));
        }
        CliError::new(CliErrorKind::Failed, error.cause, next)
    }
}

impl HaproxyRollout {
    pub(crate) fn new(files: &HaproxyFileSet) -> Self {
        Self {
            input: files.encode().into(),
            digests: files.digests(),
            request: None,
            found: BTreeMap::new(),
            losses: HaproxyLossWatch::new(Vec::new()),
            load_wait: LOAD_WAIT,
            changed: Vec::new(),
        }
    }

    async fn read_files(&self, hosts: &[Rc<Host>]) -> Result<BTreeMap<Name, FilesReport>, CliError> {
        let mut words = step_words(&["files"]);
        words.push("--".to_owned());
        words.extend(self.digests.keys().cloned());
        let query = HostCommand::query(words);
        let reports = try_join_all(hosts.iter().map(|host| read_report(host, &query))).await?;
        Ok(hosts.iter().map(|host| host.name.clone()).zip(reports).collect())
    }

    /// Returns true if every host has the files of an interrupted rollout, so that they are the ones to go back to. A recent
    /// rollout of the same files is an exception, because this run continues it.
    fn is_unfinished_rollout_in_force(&self) -> bool {
        let mut is_continued = true;
        for found in self.found.values() {
            is_continued &= found.is_unfinished_recent && self.has_new_files(found);
            for name in &found.unfinished {
                let digest_on = |host: &FilesReport| host.files.get(name).map(|file| file.digest.clone());
                if self.found.len() == 1
                    || self.found.values().any(|other| digest_on(other) != digest_on(found))
                {
                    return false;
                }
            }
        }
        !is_continued
    }

    fn has_new_files(&self, found: &FilesReport) -> bool {
        self.digests
            .iter()
            .all(|(name, new)| found.files.get(name).is_some_and(|file| file.digest.as_ref() == Some(new)))
    }

    async fn verify(&self, hosts: &[Rc<Host>]) -> Result<(), CliError> {
        let found = self.read_files(hosts).await?;
        let Some((name, _)) = found.iter().find(|(_, found)| !self.has_new_files(found)) else {
            return Ok(());
        };
        let cause = format!("{name}: another program has replaced the new files");
        Err(CliError::new(CliErrorKind::Failed, cause, "make the change in the tool that manages them"))
    }

    async fn reload(&self, host: &Host) -> Result<(), CliError> {
        let wait = format!("{}ms", self.load_wait.as_millis());
        let reload =
            HostCommand::change("reload HAProxy", step_words(&["reload", "--wait", &wait])).repeatable();
        host.run_json::<IgnoredAny>(&reload, self.load_wait + STEP_LIMIT).await.map(drop)
    }

    /// Waits until vipd's checks have had the time to find a failure of the new process.
    async fn await_vipds_checks(&self, cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
        if cluster.status.has_majority && cluster.member(host)?.votes() {
            let wait = format!("{}s", self.load_wait.as_secs());
            let words = host.vipctl(&["in-service", "--reloaded", "--votes", "--wait", &wait, "-o", "json"]);
            // After its wait, the command watches HAProxy for another 20 seconds at most.
            match host.run_json::<IgnoredAny>(&HostCommand::query(words), self.load_wait + QUERY_LIMIT).await
            {
                Err(error) if error.kind == CliErrorKind::Usage => {
                    cluster
                        .page
                        .warn(format!("{error}. The rollout waits {} seconds instead", BLIND_WAIT.as_secs()));
                }
                Err(error) => {
                    return Err(CliError { next: "read journalctl -u haproxy there".to_owned(), ..error });
                }
                Ok(_) => return Ok(()),
            }
        }
        sleep(BLIND_WAIT).await;
        Ok(())
    }

    async fn restore(&self, cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
        cluster.page.set(host, HostOutcome::Unfinished, way_back(host));
        let restore = HostCommand::change("restore HAProxy's files", step_words(&["restore"])).repeatable();
        host.run_json::<IgnoredAny>(&restore, STEP_LIMIT).await?;
        let reload = host.line(&["systemctl", "reload", "haproxy"].map(str::to_owned));
        let detail = format!("it has its old files back, but HAProxy may still run the new ones: {reload}");
        cluster.page.set(host, HostOutcome::Unfinished, detail);
        self.reload(host).await?;
        cluster.page.set(host, HostOutcome::Restored, "HAProxy runs the old files");
        Ok(())
    }
}

/// Returns the words of a step of `vipctl host-haproxy`.
pub(super) fn step_words(step: &[&str]) -> Vec<String> {
    ["vipctl", "-o", "json", "host-haproxy"].iter().chain(step).map(|word| (*word).to_owned()).collect()
}

/// This is the first step on each host, so it finds a `vipctl` that lacks the command.
async fn read_report(host: &Host, query: &HostCommand) -> Result<FilesReport, CliError> {
    host.run_json(query, STEP_LIMIT).await.map_err(|error| match error.kind {
        CliErrorKind::Usage => host.error(
            CliErrorKind::Refused,
            "its vipctl is too old for this rollout",
            "upgrade the hosts first, with vipctl rollout package",
        ),
        _ => error,
    })
}

async fn finish_on(host: &Host) -> Result<(), CliError> {
    let finish = HostCommand::change("keep HAProxy's new files", step_words(&["finish"])).repeatable();
    host.run_json::<IgnoredAny>(&finish, STEP_LIMIT).await.map(drop)
}

/// Passes HAProxy's words on unchanged. The hosts usually say the same, apart from their process ids.
fn judge_check(cluster: &mut RolloutCluster, host: &Host, report: &CheckReport) -> Result<(), CliError> {
    let complaints = report.messages.iter().filter(|line| !line.starts_with("[NOTICE]")).take(MESSAGES_MAX);
    if !report.is_accepted {
        let lines: Vec<&str> = complaints.map(String::as_str).collect();
        let cause = format!("HAProxy refuses the files: {}", lines.join(" "));
        return Err(host.error(CliErrorKind::Refused, cause, "correct them, and run the command again"));
    }
    for line in complaints.filter(|line| line.starts_with("[WARNING]")) {
        let words = line.split_once(" : ").map_or(line.as_str(), |(_, words)| words);
        cluster.page.warn(format!("HAProxy: {words}"));
    }
    Ok(())
}

/// Describes a host that may have the new files, with the command that goes back.
fn way_back(host: &Host) -> String {
    let script = "vipctl host-haproxy restore && systemctl reload-or-restart haproxy";
    format!(
        "it may have the new files. Go back with: {}",
        host.line(&["sh", "-c", script].map(str::to_owned))
    )
}

async fn try_request(host: &Host, request: &str) -> Result<(), CliError> {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", "--", request]).env("ADDRESS", &host.address).env("MEMBER", host.name.as_str());
    let why = match timeout(TRY_TIMEOUT, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => {
            let said = String::from_utf8_lossy_owned(output.stderr);
            let mut lines: Vec<&str> = said.lines().rev().take(TRY_LINES).collect();
            lines.reverse();
            format!("has failed with {}. {}", output.status, lines.join(" "))
        }
        Ok(Err(error)) => format!("cannot be run: {error}"),
        Err(_) => format!("has not returned within {} s", TRY_TIMEOUT.as_secs()),
    };
    let cause = format!("the command of --try {}", why.trim_end());
    Err(host.error(
        CliErrorKind::Failed,
        cause,
        "correct the files or that command, and run the rollout again",
    ))
}
