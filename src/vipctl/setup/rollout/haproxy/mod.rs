//! `vipctl rollout haproxy`. `host_haproxy` has the steps on a host.
//!
//! ```text
//!   arguments --> files --> preflight --> for each host: install, reload, losses, request --> records
//!       '--> undo
//! ```

mod arguments;
mod files;
mod losses;
mod preflight;
mod records;
mod request;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::time::{Instant, sleep};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::fence;
use vipctl_hosts::host::{Host, QUERY_LIMIT};
use vipctl_hosts::shell::HostCommand;
use vipd_model::{MAIN_FILE, Name};
use vipd_runtime::clock;

pub(super) use self::arguments::HaproxyArguments;
use self::losses::{BLIND_WAIT, HaproxyLossWatch};
use self::records::{RecordPlan, RecordedRun};
pub(super) use self::undo::HaproxyUndo;
use super::cluster::RolloutCluster;
use super::gate::{self, RELOAD_WAIT};
use super::page::HostOutcome;
use super::{RolloutAction, WitnessTurn};
use crate::host_haproxy::{FileDigest, FilesReport, HaproxyFileSet};

/// How long a step on a host may take. A file with thousands of certificates can take a minute to load.
const STEP_LIMIT: Duration = Duration::from_mins(3);

/// A reload counts as refused if no new process runs after this time, plus a multiple of the time that the check has taken.
/// HAProxy itself tries for two seconds to bind a port.
const LOAD_WAIT: Duration = Duration::from_secs(5);
const CHECK_TIMES_PER_LOAD: u32 = 3;

pub(crate) struct HaproxyRollout {
    /// The encoded files.
    input: Rc<[u8]>,
    digests: BTreeMap<String, FileDigest>,
    request: Option<String>,
    overwrites: bool,
    /// What each host had before its turn.
    found: BTreeMap<Name, FilesReport>,
    records: RecordPlan,
    losses: HaproxyLossWatch,
    load_wait: Duration,
    /// The hosts that get their old files back after a failure, the latest last.
    changed: Vec<Rc<Host>>,
}

impl RolloutAction for HaproxyRollout {
    const COMMAND: &'static str = fence::HAPROXY_ROLLOUT;
    const WITNESS_TURN: WitnessTurn = WitnessTurn::Never;

    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        let names: Vec<&str> = self.digests.keys().map(String::as_str).collect();
        cluster.page.heading(&format!("checking {} with the HAProxy of each host", names.join(", ")));
        self.found = self.read_files(&cluster.hosts).await?;
        self.losses.begin(&cluster.hosts).await?;
        if cluster.page.is_dry_run() {
            let differences = self.ask_with_files(&cluster.hosts, "difference").await?;
            cluster.page.show_differences(
                cluster.hosts.iter().map(|host| host.name.clone()).zip(differences).collect(),
            );
        }
        let began = Instant::now();
        let reports = self.ask_with_files(&cluster.hosts, "check").await?;
        self.load_wait = LOAD_WAIT + began.elapsed() * CHECK_TIMES_PER_LOAD;
        for (host, report) in cluster.hosts.clone().iter().zip(&reports) {
            preflight::judge_check(cluster, host, report)?;
        }
        preflight::judge_unread(cluster, &self.found, &reports)?;
        if self.digests.contains_key(MAIN_FILE) && !self.overwrites {
            preflight::refuse_files_of_each_host(&self.found)?;
        }
        self.refuse_leftovers()?;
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
        self.refuse_leftovers()?;
        self.records = self.plan_records(cluster);
        let is_in_force = self.is_unfinished_rollout_in_force();
        for host in cluster.hosts.clone() {
            if self.found.get(&host.name).is_none_or(|found| found.unfinished.is_empty()) {
                continue;
            }
            if is_in_force {
                let words = step_words(&["finish", &format!("--run={}", self.records.fresh)]);
                let finish = HostCommand::change("keep HAProxy's files", words).repeatable();
                host.run_json::<IgnoredAny>(&finish, STEP_LIMIT).await?;
            } else {
                cluster.page.set(&host, HostOutcome::Unchanged, "it has files from an interrupted rollout");
                self.changed.push(host);
            }
        }
        Ok(())
    }

    /// An owner can be out of service for a reason that no file repairs, such as a full disk. Its clients must not be the ones who
    /// test the files.
    fn sort(cluster: &RolloutCluster, hosts: &mut [Rc<Host>]) {
        cluster.sort(hosts, Self::WITNESS_TURN);
        hosts.sort_by_key(|host| cluster.status.is_serving_owner(&host.name));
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
        let install = HostCommand::change(
            "install HAProxy's files",
            step_words(&["install", &format!("--run={}", self.records.fresh)]),
        );
        host.run_json::<IgnoredAny>(&install.with_input(Rc::clone(&self.input)).repeatable(), STEP_LIMIT)
            .await?;
        let names = self.differing_names(host);
        self.reload(host, (!names.is_empty()).then(|| format!("a new {}", names.join(", ")))).await?;
        self.await_vipds_checks(cluster, host).await?;
        gate::pass(cluster, Some(host), RELOAD_WAIT, &mut self.losses.after_reload(host)).await?;
        self.losses.note_passed(cluster, host)?;
        self.verify(std::slice::from_ref(host)).await?;
        cluster.page.say_standing(cluster.member(host)?);
        if let Some(request) = &self.request {
            request::run(host, request).await?;
            cluster.page.say("the command of --try has succeeded");
        }
        Ok("HAProxy runs the new files".to_owned())
    }

    async fn finish(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        self.losses.check_earlier_hosts(cluster).await?;
        self.verify(&cluster.hosts).await?;
        // Every host has the new files now, so nothing may take them back any more.
        self.changed.clear();
        for (name, planned) in self.records.hosts.iter().filter(|(_, planned)| !planned.missed.is_empty()) {
            let missed = planned.missed.join(", ");
            cluster
                .page
                .warn(format!("{name} still lacks {missed} from an earlier rollout, so clients avoid it"));
        }
        join_all(cluster.hosts.iter().map(|host| self.record(host))).await.into_iter().collect()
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
            overwrites: false,
            records: RecordPlan::default(),
            found: BTreeMap::new(),
            losses: HaproxyLossWatch::new(Vec::new()),
            load_wait: LOAD_WAIT,
            changed: Vec::new(),
        }
    }

    /// Reads the run's files, and those that any host has named in an earlier report.
    async fn read_files(&self, hosts: &[Rc<Host>]) -> Result<BTreeMap<Name, FilesReport>, CliError> {
        let known = self.found.values().flat_map(|found| found.files.keys());
        let names: BTreeSet<&String> = self.digests.keys().chain(known).collect();
        read_reports(hosts, &names.into_iter().cloned().collect::<Vec<_>>()).await
    }

    async fn ask_with_files<T: DeserializeOwned>(
        &self,
        hosts: &[Rc<Host>],
        step: &str,
    ) -> Result<Vec<T>, CliError> {
        let query = HostCommand::query(step_words(&[step])).with_input(Rc::clone(&self.input));
        join_all(hosts.iter().map(|host| host.run_json(&query, STEP_LIMIT))).await.into_iter().collect()
    }

    fn refuse_leftovers(&self) -> Result<(), CliError> {
        if self.is_unfinished_rollout_everywhere() {
            Ok(())
        } else {
            preflight::refuse_leftovers(&self.found, &self.digests)
        }
    }

    fn plan_records(&self, cluster: &RolloutCluster) -> RecordPlan {
        let members = cluster.status.members.iter().filter(|member| !member.witness);
        let left_out =
            members.filter(|member| member.is_reachable() && !self.found.contains_key(&member.name));
        let run = RecordedRun {
            files: &self.digests,
            operator: fence::operator_name(),
            is_apart: left_out.count() >= self.found.len(),
            now: clock::wall().0 / 1000,
        };
        RecordPlan::new(&self.found, &run)
    }

    async fn record(&self, host: &Host) -> Result<(), CliError> {
        let record = self.records.hosts.get(&host.name).map(|planned| &planned.record);
        let input = serde_json::to_vec(&record).map_err(CliError::bug)?;
        let step = HostCommand::change("keep HAProxy's new files", step_words(&["record"]))
            .with_input(input.into())
            .repeatable();
        host.run_json::<IgnoredAny>(&step, STEP_LIMIT).await.map(drop)
    }

    /// Returns true if every host has the files of an interrupted rollout, so that they are the ones to go back to. A recent
    /// rollout of the same files is an exception, because this run continues it.
    fn is_unfinished_rollout_in_force(&self) -> bool {
        let is_continued =
            self.found.values().all(|found| found.is_unfinished_recent && self.has_new_files(found));
        self.is_unfinished_rollout_everywhere() && !is_continued
    }

    fn is_unfinished_rollout_everywhere(&self) -> bool {
        let is_shared = |found: &FilesReport, name: &str| {
            self.found.values().all(|other| other.digest(name) == found.digest(name))
        };
        self.found.len() > 1
            && self.found.values().all(|found| found.unfinished.iter().all(|name| is_shared(found, name)))
    }

    fn has_new_files(&self, found: &FilesReport) -> bool {
        self.digests.iter().all(|(name, new)| found.has(name, new))
    }

    async fn verify(&self, hosts: &[Rc<Host>]) -> Result<(), CliError> {
        let found = self.read_files(hosts).await?;
        let Some((name, _)) = found.iter().find(|(_, found)| !self.has_new_files(found)) else {
            return Ok(());
        };
        let cause = format!("{name}: another program has replaced the new files");
        Err(CliError::new(CliErrorKind::Failed, cause, "make the change in the tool that manages them"))
    }

    /// `files` says for the history what HAProxy runs afterwards.
    async fn reload(&self, host: &Host, files: Option<String>) -> Result<(), CliError> {
        let mut words = step_words(&["reload", &format!("--wait={}ms", self.load_wait.as_millis())]);
        if let Some(files) = files {
            words.extend([format!("--files={files}"), format!("--operator={}", fence::operator_name())]);
        }
        let reload = HostCommand::change("reload HAProxy", words).repeatable();
        host.run_json::<IgnoredAny>(&reload, self.load_wait + STEP_LIMIT).await.map(drop)
    }

    /// Returns the names of the files that are new to `host`.
    fn differing_names(&self, host: &Host) -> Vec<&str> {
        let found = self.found.get(&host.name);
        let differing =
            self.digests.iter().filter(|(name, new)| found.is_some_and(|found| !found.has(name, new)));
        differing.map(|(name, _)| name.as_str()).collect()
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
        self.reload(host, Some("the previous files again, because the rollout has failed".to_owned()))
            .await?;
        cluster.page.set(host, HostOutcome::Restored, "HAProxy runs the old files");
        Ok(())
    }
}

/// Returns the words of a step of `vipctl host-haproxy`.
fn step_words(step: &[&str]) -> Vec<String> {
    ["vipctl", "-o", "json", "host-haproxy"].iter().chain(step).map(|word| (*word).to_owned()).collect()
}

async fn read_reports(hosts: &[Rc<Host>], names: &[String]) -> Result<BTreeMap<Name, FilesReport>, CliError> {
    let query = HostCommand::query([step_words(&["files", "--"]).as_slice(), names].concat());
    let reports = try_join_all(hosts.iter().map(|host| read_report(host, &query))).await?;
    Ok(hosts.iter().map(|host| host.name.clone()).zip(reports).collect())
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

/// Describes a host that may have the new files, with the command that goes back.
fn way_back(host: &Host) -> String {
    let script = "vipctl host-haproxy restore && systemctl reload-or-restart haproxy";
    format!(
        "it may have the new files. Go back with: {}",
        host.line(&["sh", "-c", script].map(str::to_owned))
    )
}
