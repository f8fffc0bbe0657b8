//! Looks at the hosts over SSH, and runs commands there.
//!
//! A look is two commands that change nothing: a dry run of `vipctl install` shows how the host differs from its
//! bundle, and `vipctl status` shows the cluster.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use serde_json::Value;
use vipctl_admin_client::DEFAULT_ENDPOINT;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::{DRAIN_LIMIT, Host, LOGIN_LIMIT, QUERY_LIMIT};
use vipctl_hosts::shell::{CommandOutput, HostCommand, HostConnector, ShellError};
use vipctl_hosts::ssh::SshConnector;
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::converge::LookScope;
use super::state::{
    ClusterObservation, ClusterPhase, ClusterView, HostDifference, HostObservation, WantedCluster,
};
use super::step::{ApplyStep, HostCall, StepAction};
use crate::init::departures::HostDeparture;
use crate::init::directory::{AWS_SCRIPT, InitOutputDirectory};
use crate::install::{CONFIGURATION, RECORD};

/// How long the login at a host that has left may take. Such a host is often terminated, and ssh would try for minutes.
const FORMER_LOGIN_LIMIT: Duration = Duration::from_secs(10);

/// How long a step other than a drain may take. The longest is an installation, which waits for two minutes before its restart,
/// and as long after it.
const STEP_LIMIT: Duration = Duration::from_mins(8);

pub(crate) struct ApplyHosts {
    connector: Rc<SshConnector>,
    /// A host that has refused the first login gets no second one.
    logins: BTreeMap<Ipv4Addr, Result<Rc<Host>, ShellError>>,
    /// The hosts that have left lately, and may still run vipd.
    formers: Vec<HostDeparture>,
}

/// The JSON of `vipctl install --dry-run`.
#[derive(Deserialize)]
struct InstallDryRun {
    changes: Vec<SettingChange>,
    discarded: Vec<SettingChange>,
    written: Vec<PathBuf>,
    action: String,
    warnings: Vec<String>,
    outdated: bool,
}

#[derive(Deserialize)]
struct SettingChange {
    key: String,
    old: Option<Value>,
    new: Option<Value>,
}

/// What `vipctl status` shows of a host's vipd.
enum DaemonAnswer {
    /// It does not answer, or belongs to another cluster.
    Absent,
    /// It waits to form or join a cluster.
    Alone,
    NoMajority,
    Sees(ClusterView),
}

impl ApplyHosts {
    /// Logs in at one host after the other, because ssh may ask the user about a host's key.
    pub(crate) async fn log_in(directory: &InitOutputDirectory, wanted: &WantedCluster) -> Self {
        let mut hosts = Self {
            connector: Rc::new(SshConnector::of_environment()),
            logins: BTreeMap::new(),
            formers: Vec::new(),
        };
        for host in wanted.hosts.iter().filter(|host| !wanted.skipped.contains(&host.name)) {
            hosts.logins.insert(host.address, hosts.open(&host.name, host.address, LOGIN_LIMIT).await);
        }
        for former in
            directory.recent_departures().into_iter().filter(|one| !wanted.skipped.contains(&one.name))
        {
            let login = hosts.open(&former.name, former.address, FORMER_LOGIN_LIMIT).await;
            // A mistyped address may be that of another cluster's member, and that cluster may have the same name.
            if let (Ok(host), Some((line, path))) = (&login, directory.mark_of_ca())
                && let Ok(output) =
                    host.try_run(&HostCommand::query(["grep", "-qF", &line, &path]), QUERY_LIMIT).await
                && !output.is_ok()
            {
                continue;
            }
            hosts.logins.insert(former.address, login);
            hosts.formers.push(former);
        }
        hosts
    }

    async fn open(&self, name: &Name, address: Ipv4Addr, limit: Duration) -> Result<Rc<Host>, ShellError> {
        let host = Host::new(self.connector.clone(), name.clone(), address.to_string());
        host.log_in(limit).await?;
        Ok(Rc::new(host))
    }

    pub(crate) fn reached(&self) -> Vec<Rc<Host>> {
        self.logins.values().flatten().cloned().collect()
    }

    /// Returns the hosts that have left, and could not be asked whether their vipd runs.
    pub(crate) fn unreached_formers(&self) -> impl Iterator<Item = &HostDeparture> {
        self.formers.iter().filter(|former| self.host(former.address).is_err())
    }

    pub(crate) async fn look(
        &self,
        directory: &InitOutputDirectory,
        wanted: &WantedCluster,
        scope: LookScope<'_>,
        done: Vec<ApplyStep>,
    ) -> ClusterObservation {
        let present: Vec<&BlueprintHost> =
            wanted.hosts.iter().filter(|host| !wanted.skipped.contains(&host.name)).collect();
        let sights = join_all(present.iter().map(async |host| match scope.known_observation(&host.name) {
            Some(known) => (host.name.clone(), known.clone()),
            None => (host.name.clone(), self.observe(host, directory).await),
        }));
        let hosts: BTreeMap<Name, HostObservation> = sights.await.into_iter().collect();
        let cluster = match scope.last_view() {
            Some(last) if let DaemonAnswer::Sees(view) = self.daemon(last.via, directory).await => {
                ClusterPhase::Running(view)
            }
            _ => self.find_cluster(&present, &hosts, directory).await,
        };
        let formers =
            self.formers.iter().filter(|former| self.host(former.address).is_ok()).cloned().collect();
        ClusterObservation { aws: directory.aws(), hosts, cluster, formers, done }
    }

    async fn find_cluster(
        &self,
        present: &[&BlueprintHost],
        hosts: &BTreeMap<Name, HostObservation>,
        directory: &InitOutputDirectory,
    ) -> ClusterPhase {
        let addresses =
            present.iter().map(|host| host.address).chain(self.formers.iter().map(|old| old.address));
        let mut phase = ClusterPhase::Unformed;
        let daemons = join_all(addresses.map(|address| self.daemon(address, directory))).await;
        for (place, daemon) in daemons.into_iter().enumerate() {
            let sight = present.get(place).and_then(|host| hosts.get(&host.name));
            let is_running = matches!(sight, Some(HostObservation::Files(files)) if files.is_running);
            match daemon {
                DaemonAnswer::Sees(view) => return ClusterPhase::Running(view),
                DaemonAnswer::NoMajority => phase = ClusterPhase::NoMajority,
                // A vipd that runs and does not answer may well belong to a cluster.
                DaemonAnswer::Absent if is_running => phase = ClusterPhase::NoMajority,
                DaemonAnswer::Absent | DaemonAnswer::Alone => {}
            }
        }
        phase
    }

    async fn observe(&self, host: &BlueprintHost, directory: &InitOutputDirectory) -> HostObservation {
        let (sight, socket) = self.sight(host, directory).await;
        if let Ok(login) = self.host(host.address) {
            let endpoint = socket.map(|path| format!("unix:{}", path.display()));
            login.set_endpoint(endpoint.filter(|endpoint| endpoint != DEFAULT_ENDPOINT));
        }
        sight
    }

    /// Also returns the socket of the host's present `vipd.toml`.
    async fn sight(
        &self,
        host: &BlueprintHost,
        directory: &InitOutputDirectory,
    ) -> (HostObservation, Option<PathBuf>) {
        let config = match directory.blueprint().check(&host.name) {
            Ok(config) => config,
            Err(error) => return (HostObservation::Refusal(CliError::bug(error)), None),
        };
        let (run, keep_configuration) = match self.dry_run(host, directory).await {
            Ok(found) => found,
            Err(sight) => return (sight, config.admin_socket),
        };
        let writes = |path: Option<&Path>| run.written.iter().any(|written| Some(written.as_path()) == path);
        let is_running = run.action != "start";
        let (lack_key, lack_list) = (writes(config.tls.key.as_deref()), writes(config.tls.crl.as_deref()));
        let files = HostDifference {
            is_running,
            is_fresh: !is_running && run.changes.is_empty() && writes(Some(Path::new(CONFIGURATION))),
            differ: if keep_configuration { lack_key } else { run.written.len() > usize::from(lack_list) },
            lack_key,
            lack_list,
            need_restart: run.action == "restart" && !keep_configuration,
            keep_configuration,
            are_newer: run.outdated,
            warnings: run.warnings,
        };
        let socket = match run.changes.iter().find(|change| change.key == "admin.socket") {
            Some(change) => change.old.as_ref().and_then(Value::as_str).map(PathBuf::from),
            None => config.admin_socket,
        };
        (HostObservation::Files(files), socket)
    }

    /// Also returns true if `init` is taking the host over, and the bundle would only delete settings there.
    async fn dry_run(
        &self,
        host: &BlueprintHost,
        directory: &InitOutputDirectory,
    ) -> Result<(InstallDryRun, bool), HostObservation> {
        let attempt = async |options: &str| {
            let call = HostCall::install(host, &format!("--replace-all {options} --dry-run -o json"));
            let output =
                self.run(&call, None, QUERY_LIMIT, directory).await.map_err(HostObservation::NoLogin)?;
            Ok(output.json::<InstallDryRun>())
        };
        let failure = match attempt("").await? {
            Ok(run) => return Ok((run, false)),
            Err(failure) => failure,
        };
        if let Ok(run) = attempt("--discard-edits").await? {
            let is_extra = |change: &SettingChange| {
                change.new.is_none() && run.discarded.iter().any(|edit| edit.key == change.key)
            };
            let was_never_installed = run.written.iter().any(|path| path == Path::new(RECORD));
            if was_never_installed && !run.changes.is_empty() && run.changes.iter().all(is_extra) {
                return Ok((run, true));
            }
        }
        Err(HostObservation::Refusal(failure))
    }

    async fn daemon(&self, address: Ipv4Addr, directory: &InitOutputDirectory) -> DaemonAnswer {
        let Ok(host) = self.host(address) else { return DaemonAnswer::Absent };
        match host.status().await {
            Ok(Ok(status)) if status.cluster != directory.blueprint().cluster => DaemonAnswer::Absent,
            Ok(Ok(status)) if status.has_majority => DaemonAnswer::Sees(ClusterView { via: address, status }),
            Ok(Ok(status)) if status.members.iter().any(|member| member.is_voter()) => {
                DaemonAnswer::NoMajority
            }
            Ok(Ok(_)) => DaemonAnswer::Alone,
            Ok(Err(error)) if error.kind == CliErrorKind::NoQuorum => DaemonAnswer::Alone,
            Ok(Err(_)) | Err(_) => DaemonAnswer::Absent,
        }
    }

    pub(crate) async fn take(
        &self,
        step: &ApplyStep,
        call: &HostCall,
        directory: &InitOutputDirectory,
    ) -> Result<CommandOutput, ShellError> {
        let limit = if matches!(step, ApplyStep::Drain(_)) { DRAIN_LIMIT } else { STEP_LIMIT };
        self.run(call, (!step.only_waits()).then(|| step.to_string()), limit, directory).await
    }

    async fn run(
        &self,
        call: &HostCall,
        change: Option<String>,
        limit: Duration,
        directory: &InitOutputDirectory,
    ) -> Result<CommandOutput, ShellError> {
        let words = self.words(call);
        let mut command = match change {
            Some(step) => HostCommand::change(step, words),
            None => HostCommand::query(words),
        };
        command.input = call.bundle.as_ref().map(|name| directory.bundle(name).into());
        self.host(call.address)?.try_run(&command, limit).await
    }

    /// Returns the line that a user would type for `action`.
    pub(crate) fn line(&self, action: &StepAction, directory: &InitOutputDirectory) -> String {
        match action {
            StepAction::Renew(name) => format!("{} --renew {name}", directory.init_command()),
            StepAction::Aws(None) => format!("sh {}", directory.word(AWS_SCRIPT)),
            StepAction::Aws(Some(option)) => format!("sh {} {option}", directory.word(AWS_SCRIPT)),
            StepAction::Ssh(call) => self.line_of(call, directory),
        }
    }

    pub(crate) fn line_of(&self, call: &HostCall, directory: &InitOutputDirectory) -> String {
        let input =
            call.bundle.as_ref().map(|name| format!(" < {}", directory.word(&format!("{name}.bundle"))));
        self.connector.line(&call.address.to_string(), &self.words(call)) + &input.unwrap_or_default()
    }

    fn words(&self, call: &HostCall) -> Vec<String> {
        match (call.words.split_first(), self.host(call.address)) {
            (Some((program, words)), Ok(host)) if program == "vipctl" && call.bundle.is_none() => {
                host.vipctl(words)
            }
            _ => call.words.clone(),
        }
    }

    fn host(&self, address: Ipv4Addr) -> Result<&Host, ShellError> {
        let login =
            self.logins.get(&address).ok_or_else(|| ShellError::NoLogin(format!("{address} is skipped")))?;
        login.as_deref().map_err(Clone::clone)
    }
}
