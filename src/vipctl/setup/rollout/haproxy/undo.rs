//! `vipctl rollout haproxy --undo`. Clients may be failing, so nothing waits for a gate until every host has gone back.
//!
//! The command takes back the last run, whether or not that has finished. If that run has changed nothing, or has been taken back
//! already, it goes no further by itself: a job that is retried must not bring back last month's certificate.

use std::collections::BTreeMap;
use std::rc::Rc;

use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::fence;
use vipctl_hosts::host::Host;
use vipctl_hosts::shell::HostCommand;
use vipd_model::Name;

use super::{STEP_LIMIT, read_reports, step_words};
use crate::host_haproxy::{FilesReport, FinishedRun, UndoReport};
use crate::rollout::cluster::RolloutCluster;
use crate::rollout::gate::{self, RELOAD_WAIT, StatusOnly};
use crate::rollout::page::HostOutcome;
use crate::rollout::{RolloutAction, WitnessTurn};

pub(crate) struct HaproxyUndo {
    /// Passes over the runs that have left no change.
    is_forced: bool,
    found: BTreeMap<Name, FilesReport>,
    /// The run to take back.
    run: u64,
}

impl HaproxyUndo {
    pub(crate) fn new(is_forced: bool) -> Self {
        Self { is_forced, found: BTreeMap::new(), run: 0 }
    }

    fn finished_on(&self, name: &Name) -> Option<&FinishedRun> {
        self.found.get(name)?.finished.as_ref().filter(|finished| finished.number == self.run)
    }

    /// Returns the last run whose change a host still has, unless it is from before an undo.
    fn last_change(&self) -> u64 {
        let on_host = |host: &FilesReport| {
            let finished = host.finished.as_ref().map_or(0, |finished| finished.number);
            finished.max(host.open_run.unwrap_or_default()).max(host.record.undone)
        };
        self.found.values().map(on_host).max().unwrap_or_default()
    }

    /// Returns a file of the run that the host `name` keeps while the others go back, because it has no previous version.
    fn kept_file(&self, name: &Name) -> Option<&String> {
        let goes_back = |name: &Name, host: &FilesReport| {
            self.finished_on(name).is_some() || host.taken_back == Some(self.run)
        };
        let host = self.found.get(name).filter(|host| !goes_back(name, host))?;
        let (file, _) = host.record.files.iter().find(|(_, file)| file.changed_in == self.run)?;
        self.found.iter().any(|(name, host)| goes_back(name, host)).then_some(file)
    }

    fn warn_of_earlier_run(&self, cluster: &mut RolloutCluster) {
        let earlier = self.last_change();
        let mut finished = self.found.values().filter_map(|host| host.finished.as_ref());
        if let Some(run) = finished.find(|run| run.number == earlier && earlier < self.run) {
            cluster.page.warn(format!(
                "the last rollout has left no change. Add --force to take back {} from {}",
                run.names.join(", "),
                run.description
            ));
        }
    }
}

impl RolloutAction for HaproxyUndo {
    const COMMAND: &'static str = "vipctl rollout haproxy --undo";
    const WITNESS_TURN: WitnessTurn = WitnessTurn::Never;

    async fn check(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        self.found = read_reports(&cluster.hosts, &[]).await?;
        let last_run = self.found.values().map(FilesReport::last_run).max().unwrap_or_default();
        if last_run == 0 {
            let next = "roll the previous files out yourself. A rollout of 0.12 has left haproxy.cfg.old on each host";
            return Err(CliError::new(CliErrorKind::Refused, "no host knows of a rollout", next));
        }
        self.run = if self.is_forced { self.last_change() } else { last_run };
        // An unfinished run hides what the one before has left. The host judges that one when it has gone back so far.
        for (name, _) in self.found.iter().filter(|(_, host)| host.unfinished.is_empty()) {
            if let Some(obstacle) = self.finished_on(name).and_then(|finished| finished.obstacle.as_ref()) {
                let next = format!("roll the previous files out yourself, or add --skip {name}");
                return Err(CliError::new(CliErrorKind::Refused, format!("{name}: {obstacle}"), next));
            }
        }
        self.warn_of_earlier_run(cluster);
        Ok(())
    }

    /// A run that this one has taken over may have changed another host since the check.
    async fn prepare(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        self.check(cluster).await
    }

    fn sort(cluster: &RolloutCluster, hosts: &mut [Rc<Host>]) {
        hosts.sort_by_key(|host| {
            (!cluster.status.has_clients(&host.name), !cluster.status.is_owner(&host.name))
        });
    }

    fn plan(&self, _: &RolloutCluster, host: &Host) -> String {
        let mut parts = Vec::new();
        if let Some(found) = self.found.get(&host.name).filter(|found| !found.unfinished.is_empty()) {
            parts.push(format!("{} from an unfinished rollout", found.unfinished.join(", ")));
        }
        if let Some(finished) = self.finished_on(&host.name) {
            parts.push(format!("{} from {}", finished.names.join(", "), finished.description));
        }
        if parts.is_empty() {
            "there is nothing to take back".to_owned()
        } else {
            format!("take back {}, and reload HAProxy", parts.join(" and "))
        }
    }

    async fn change(&mut self, cluster: &mut RolloutCluster, host: &Rc<Host>) -> Result<String, CliError> {
        cluster.page.set(host, HostOutcome::Unfinished, "HAProxy may still run the newer files");
        let words = step_words(&[
            "undo",
            &format!("--run={}", self.run),
            &format!("--operator={}", fence::operator_name()),
        ]);
        let undo = HostCommand::change("take HAProxy's files back", words).repeatable();
        let report: UndoReport = host.run_json(&undo, STEP_LIMIT).await?;
        if let Some(why) = report.unrecorded {
            cluster.page.warn(format!("{} has gone back, but cannot record that: {why}", host.name));
        }
        let was_open = self.found.get(&host.name).is_some_and(|found| found.open_run.is_some());
        let has_gone_back = was_open || self.finished_on(&host.name).is_some();
        Ok(if has_gone_back { "HAProxy runs the previous files" } else { "it had nothing to take back" }
            .to_owned())
    }

    /// Judges all hosts, because all have had their turns.
    async fn finish(&mut self, cluster: &mut RolloutCluster) -> Result<(), CliError> {
        gate::pass(cluster, None, RELOAD_WAIT, &mut StatusOnly).await?;
        let Some((name, file)) = self.found.keys().find_map(|name| Some((name, self.kept_file(name)?)))
        else {
            return Ok(());
        };
        let cause = format!(
            "{name} still has {file} as that rollout has left it, because it has no previous version"
        );
        Err(CliError::new(CliErrorKind::Failed, cause, "roll the previous file out yourself"))
    }
}
