//! Looks at the hosts over SSH, and runs commands there.
//!
//! A look is two commands that change nothing: a dry run of `vipctl install` shows how the host differs from its
//! bundle, and `vipctl status` shows the cluster.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use vipctl_admin_client::DEFAULT_ENDPOINT;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::remote::{SshCommandResult, SshError, SshHost};
use vipd_config::bundle::BlueprintHost;
use vipd_model::{Name, ReleaseVersion};

use super::state::{Cluster, Files, Member, Seen, Sight, View, Wanted};
use super::step::{Action, Call, Step};
use crate::init::departures::HostDeparture;
use crate::init::directory::{AWS_SCRIPT, InitOutputDirectory};
use crate::install::{CONFIGURATION, RECORD};

/// How long a login may take, including ssh's questions to the user. ssh itself waits forever for a host that hangs.
const LOGIN_TIMEOUT: Duration = Duration::from_mins(1);

/// How long the login at a host that has left may take. Such a host is often terminated, and ssh would try for minutes.
const FORMER_LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit codes of `vipctl status` with a majority: 6 reports an outage.
const WITH_MAJORITY: [Option<i32>; 2] = [Some(0), Some(6)];

pub(super) struct Hosts {
    logins: BTreeMap<Ipv4Addr, Result<SshHost, SshError>>,
    /// The hosts that have left lately, and may still run vipd.
    formers: Vec<HostDeparture>,
    /// The endpoint of each vipd whose `admin.socket` is not the default.
    endpoints: BTreeMap<Ipv4Addr, String>,
}

/// The JSON of `vipctl install --dry-run`.
#[derive(Deserialize)]
struct DryRun {
    changes: Vec<Change>,
    discarded: Vec<Change>,
    written: Vec<PathBuf>,
    action: String,
    warnings: Vec<String>,
    outdated: bool,
}

#[derive(Deserialize)]
struct Change {
    key: String,
    old: Option<Value>,
    new: Option<Value>,
}

#[derive(Deserialize)]
struct Status {
    cluster: Name,
    owner: Option<Name>,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Failure {
    kind: String,
    cause: String,
    next: String,
}

/// What `vipctl status` shows of a host's vipd.
enum Daemon {
    /// It does not answer, or belongs to another cluster.
    Absent,
    /// It waits to form or join a cluster.
    Alone,
    NoMajority,
    Sees(View),
}

async fn log_in(address: Ipv4Addr, limit: Duration) -> Result<SshHost, SshError> {
    let login = tokio::time::timeout(limit, SshHost::log_in(address)).await;
    login.unwrap_or_else(|_| Err(SshError::Down("it has timed out".to_owned())))
}

impl Hosts {
    /// Logs in at one host after the other, because ssh may ask the user about a host's key.
    pub(super) async fn log_in(directory: &InitOutputDirectory, wanted: &Wanted) -> Self {
        let mut logins = BTreeMap::new();
        for host in wanted.hosts.iter().filter(|host| !wanted.skipped.contains(&host.name)) {
            logins.insert(host.address, log_in(host.address, LOGIN_TIMEOUT).await);
        }
        let mut formers = Vec::new();
        for former in
            directory.recent_departures().into_iter().filter(|one| !wanted.skipped.contains(&one.name))
        {
            let login = log_in(former.address, FORMER_LOGIN_TIMEOUT).await;
            // A mistyped address may be that of another cluster's member, and that cluster may have the same name.
            if let (Ok(remote), Some((line, path))) = (&login, directory.mark_of_ca())
                && remote.run(&["grep", "-qF", &line, &path], &[]).await.is_ok_and(|reply| !reply.is_ok())
            {
                continue;
            }
            logins.insert(former.address, login);
            formers.push(former);
        }
        Self { logins, formers, endpoints: BTreeMap::new() }
    }

    /// Returns the hosts that have left, and could not be asked whether their vipd runs.
    pub(super) fn unreached_formers(&self) -> impl Iterator<Item = &HostDeparture> {
        self.formers.iter().filter(|former| self.remote(former.address).is_err())
    }

    pub(super) async fn look(
        &mut self,
        directory: &InitOutputDirectory,
        wanted: &Wanted,
        done: Vec<Step>,
    ) -> Seen {
        let present = Vec::from_iter(wanted.hosts.iter().filter(|host| !wanted.skipped.contains(&host.name)));
        let sights = join_all(present.iter().map(|host| self.sight(host, directory))).await;
        let mut hosts = BTreeMap::new();
        self.endpoints.clear();
        for (host, (sight, socket)) in present.iter().zip(sights) {
            let endpoint = socket.map(|path| format!("unix:{}", path.display()));
            self.endpoints
                .extend(endpoint.filter(|one| one != DEFAULT_ENDPOINT).map(|one| (host.address, one)));
            hosts.insert(host.name.clone(), sight);
        }
        let addresses =
            present.iter().map(|host| host.address).chain(self.formers.iter().map(|old| old.address));
        let daemons = join_all(addresses.map(|address| self.daemon(address, directory))).await;
        let formers =
            self.formers.iter().filter(|former| self.remote(former.address).is_ok()).cloned().collect();

        // A vipd that runs and does not answer may well belong to a cluster.
        let is_mute = present.iter().zip(&daemons).any(|(host, daemon)| {
            matches!((hosts.get(&host.name), daemon), (Some(Sight::Files(files)), Daemon::Absent) if files.is_running)
        });
        let view =
            daemons.iter().find_map(|daemon| if let Daemon::Sees(view) = daemon { Some(view) } else { None });
        let cluster = match view {
            Some(view) => Cluster::Running(view.clone()),
            None if is_mute || daemons.iter().any(|one| matches!(one, Daemon::NoMajority)) => {
                Cluster::NoMajority
            }
            None => Cluster::Unformed,
        };
        Seen { aws: directory.aws(), hosts, cluster, formers, done }
    }

    /// Also returns the socket of the host's present `vipd.toml`.
    async fn sight(&self, host: &BlueprintHost, directory: &InitOutputDirectory) -> (Sight, Option<PathBuf>) {
        let config = match directory.blueprint().check(&host.name) {
            Ok(config) => config,
            Err(error) => return (refusal(CliError::bug(error)), None),
        };
        let (run, keep_configuration) = match self.dry_run(host, directory).await {
            Ok(found) => found,
            Err(sight) => return (sight, config.admin_socket),
        };
        let writes = |path: Option<&Path>| run.written.iter().any(|written| Some(written.as_path()) == path);
        let is_running = run.action != "start";
        let (lack_key, lack_list) = (writes(config.tls.key.as_deref()), writes(config.tls.crl.as_deref()));
        let files = Files {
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
        (Sight::Files(files), socket)
    }

    /// Also returns true if `init` is taking the host over, and the bundle would only delete settings there.
    async fn dry_run(
        &self,
        host: &BlueprintHost,
        directory: &InitOutputDirectory,
    ) -> Result<(DryRun, bool), Sight> {
        let attempt = async |options: &str| {
            let call = Call::install(host, &format!("--replace-all {options} --dry-run -o json"));
            self.ask(&call, directory).await.map(|reply| parse::<DryRun>(&reply)).map_err(Sight::NoLogin)
        };
        let failure = match attempt("").await? {
            Ok(run) => return Ok((run, false)),
            Err(failure) => failure,
        };
        if let Ok(run) = attempt("--discard-edits").await? {
            let is_extra = |change: &Change| {
                change.new.is_none() && run.discarded.iter().any(|edit| edit.key == change.key)
            };
            let was_never_installed = run.written.iter().any(|path| path == Path::new(RECORD));
            if was_never_installed && !run.changes.is_empty() && run.changes.iter().all(is_extra) {
                return Ok((run, true));
            }
        }
        Err(refusal(CliError::new(CliErrorKind::Refused, failure.cause, failure.next)))
    }

    async fn daemon(&self, address: Ipv4Addr, directory: &InitOutputDirectory) -> Daemon {
        let Ok(reply) = self.ask(&Call::new(address, "vipctl status -o json"), directory).await else {
            return Daemon::Absent;
        };
        match parse::<Status>(&reply) {
            Ok(status) if status.cluster != directory.blueprint().cluster => Daemon::Absent,
            Ok(Status { owner, members, .. }) if WITH_MAJORITY.contains(&reply.code) => {
                Daemon::Sees(View { via: address, owner, members })
            }
            Ok(status) if status.members.iter().any(|member| member.voter) => Daemon::NoMajority,
            Err(failure) if failure.kind != "no-quorum" => Daemon::Absent,
            Ok(_) | Err(_) => Daemon::Alone,
        }
    }

    /// Runs a command that changes nothing. So it is safe to repeat after a lost connection.
    async fn ask(&self, call: &Call, directory: &InitOutputDirectory) -> Result<SshCommandResult, SshError> {
        let (remote, words) = (self.remote(call.address)?, self.words(call));
        let input = call.bundle.as_ref().map_or_default(|name| directory.bundle(name));
        match remote.run(&words, &input).await {
            Err(_) => remote.run(&words, &input).await,
            reply => reply,
        }
    }

    pub(super) async fn run(
        &self,
        call: &Call,
        directory: &InitOutputDirectory,
    ) -> Result<SshCommandResult, SshError> {
        let input = call.bundle.as_ref().map_or_default(|name| directory.bundle(name));
        self.remote(call.address)?.run_aloud(&self.words(call), &input).await
    }

    /// Returns the line that a user would type for `action`.
    pub(super) fn line(&self, action: &Action, directory: &InitOutputDirectory) -> String {
        match action {
            Action::Renew(name) => format!("{} --renew {name}", directory.init_command()),
            Action::Aws(None) => format!("sh {}", directory.word(AWS_SCRIPT)),
            Action::Aws(Some(option)) => format!("sh {} {option}", directory.word(AWS_SCRIPT)),
            Action::Ssh(call) => self.line_of(call, directory),
        }
    }

    pub(super) fn line_of(&self, call: &Call, directory: &InitOutputDirectory) -> String {
        let input =
            call.bundle.as_ref().map(|name| format!(" < {}", directory.word(&format!("{name}.bundle"))));
        let remote = self.remote(call.address).cloned().unwrap_or_else(|_| SshHost::untried(call.address));
        remote.line(&self.words(call)) + &input.unwrap_or_default()
    }

    fn words(&self, call: &Call) -> Vec<String> {
        let mut words = call.words.clone();
        if let Some(endpoint) = self.endpoints.get(&call.address)
            && call.bundle.is_none()
            && words.first().is_some_and(|program| program == "vipctl")
        {
            words.extend(["--endpoint".to_owned(), endpoint.clone()]);
        }
        words
    }

    fn remote(&self, address: Ipv4Addr) -> Result<&SshHost, SshError> {
        let login =
            self.logins.get(&address).ok_or_else(|| SshError::Down(format!("{address} is skipped")))?;
        login.as_ref().map_err(Clone::clone)
    }
}

/// Parses the output of `vipctl -o json`. Without any JSON, sudo has failed or vipctl is missing.
fn parse<T: DeserializeOwned>(reply: &SshCommandResult) -> Result<T, Failure> {
    reply.json().ok_or_else(|| {
        let reported = reply.json::<BTreeMap<String, Failure>>().and_then(|mut page| page.remove("error"));
        reported.unwrap_or_else(|| Failure {
            kind: String::new(),
            cause: format!("sudo vipctl has printed no result: {}", reply.complaint()),
            next: format!(
                "install vipd {} or newer there, and allow sudo without a password",
                ReleaseVersion::PREVIOUS
            ),
        })
    })
}

/// The advice is the only sign by which `vipctl install` says that the host needs a key.
fn refusal(error: CliError) -> Sight {
    Sight::Refusal { needs_key: error.next.contains("--renew"), error }
}
