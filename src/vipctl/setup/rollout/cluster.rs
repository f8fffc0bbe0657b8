//! Finds the members of the cluster, logs in at their hosts, and keeps the latest status.

use std::collections::BTreeMap;
use std::rc::Rc;

use vipctl_admin_client::{GlobalArguments, VipctlAdminClient};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::words;
use vipctl_hosts::fence;
use vipctl_hosts::host::{
    Host, HostDescription, LOGIN_LIMIT, PendingShutdown, QUERY_LIMIT, SHORT_LOGIN_LIMIT,
};
use vipctl_hosts::shell::{HostCommand, HostConnector, ShellError};
use vipctl_hosts::status::{ClusterStatus, MemberStatus};
use vipd_config::ConfigDocument;
use vipd_config::bundle::ClusterBlueprint;
use vipd_model::Name;

use super::WitnessTurn;
use super::page::{HostOutcome, RolloutPage};
use crate::install::CONFIGURATION;

/// Where a rollout learns who the members are.
pub(crate) enum MemberSource {
    /// The hosts of the directory, all silent so far. The first vipd that answers has the real list. This needs neither the
    /// admin port nor an operator's key.
    Directory(ClusterStatus),
    Endpoint(ClusterStatus),
}

impl MemberSource {
    pub(super) fn of_directory(blueprint: &ClusterBlueprint) -> Self {
        let members = blueprint.hosts.iter().map(|host| {
            MemberStatus::silent(
                host.name.clone(),
                format!("{}:{}", host.address, blueprint.peer_port()),
                host.is_witness,
            )
        });
        Self::Directory(ClusterStatus::silent(blueprint.cluster.clone(), members))
    }

    pub(super) async fn of_endpoints(global: &GlobalArguments) -> Result<Self, CliError> {
        let client = VipctlAdminClient::new(global)?;
        let deadline = client.deadline();
        let status = client.connect(deadline).await?.status(deadline).await?;
        Ok(Self::Endpoint(ClusterStatus::of_message(&status, status.has_quorum())?))
    }
}

pub(crate) struct RolloutCluster {
    /// The hosts that the rollout changes. There is at least one.
    pub hosts: Vec<Rc<Host>>,
    pub status: ClusterStatus,
    /// The status before the present step.
    pub baseline: ClusterStatus,
    /// What the hosts have said of themselves at the run's beginning.
    pub descriptions: BTreeMap<Name, HostDescription>,
    pub page: RolloutPage,
    /// The status before the first step.
    pub first_status: ClusterStatus,
    /// The member whose host has returned `status`.
    asked: Option<Name>,
    /// The member whose host may be going down.
    pub(super) changing: Option<Name>,
}

impl RolloutCluster {
    pub(crate) async fn reach(
        connector: Rc<dyn HostConnector>,
        source: MemberSource,
        skipped: &[Name],
        witness_turn: WitnessTurn,
        mut page: RolloutPage,
    ) -> Result<Self, CliError> {
        let mut logins = HostLogins { connector, tried: BTreeMap::new() };
        let status = match source {
            MemberSource::Directory(listed) => logins.ask_for_members(listed, skipped).await?,
            MemberSource::Endpoint(status) => status,
        };
        check_skipped(&status, skipped)?;
        let mut hosts = Vec::new();
        for member in &status.members {
            if skipped.contains(&member.name) {
                page.add(
                    member,
                    HostOutcome::Skipped,
                    "--skip has left it out, so run the command again for it",
                );
            } else if member.witness && witness_turn == WitnessTurn::Never {
                page.add(member, HostOutcome::Skipped, "it is a witness");
            } else {
                hosts.push(logins.member_host(member, &status).await?);
                page.add(member, HostOutcome::Unchanged, "");
            }
        }
        if hosts.is_empty() {
            return Err(CliError::new(
                CliErrorKind::Usage,
                "--skip leaves no host to change",
                "skip fewer members",
            ));
        }
        Ok(Self {
            hosts,
            first_status: status.clone(),
            baseline: status.clone(),
            status,
            descriptions: BTreeMap::new(),
            page,
            asked: None,
            changing: None,
        })
    }

    pub(super) async fn wait_until_idle(&mut self) -> Result<(), CliError> {
        let found = fence::wait_until_idle(&self.hosts, |line| self.page.heading(line)).await?;
        self.take_descriptions(found).await
    }

    pub(super) async fn begin_run(&mut self, command: &str) -> Result<(), CliError> {
        let found: Vec<HostDescription> = self.descriptions.values().cloned().collect();
        let found = fence::begin(&self.hosts, &found, command).await?;
        self.take_descriptions(found).await?;
        self.baseline = self.status.clone();
        self.first_status = self.status.clone();
        Ok(())
    }

    async fn take_descriptions(&mut self, found: Vec<HostDescription>) -> Result<(), CliError> {
        self.descriptions = self.hosts.iter().map(|host| host.name.clone()).zip(found).collect();
        self.look().await
    }

    /// Fails if a later run has taken over.
    pub(super) fn check_fence(&self) -> Result<(), CliError> {
        self.hosts.iter().try_for_each(|host| host.check_fence())
    }

    /// Fetches a new status, from a host with a majority if there is one. Fails if no host can be reached.
    pub(super) async fn look(&mut self) -> Result<(), CliError> {
        let mut hosts = self.hosts.clone();
        hosts.sort_by_key(|host| {
            let name = Some(&host.name);
            (!host.is_connected(), name == self.changing.as_ref(), name != self.asked.as_ref())
        });
        let mut best = Err(CliError::bug("the rollout has no host"));
        for host in hosts {
            // A login at a host that is down would hold up each look.
            if best.is_ok() && !host.is_connected() {
                break;
            }
            match host.status().await {
                Ok(Ok(status)) if status.has_majority => {
                    self.asked = Some(host.name.clone());
                    best = Ok(Some(status));
                    break;
                }
                Ok(status) => best = Ok(best.ok().flatten().or(status.ok())),
                Err(error) => best = best.or(Err(error)),
            }
            host.check_fence()?;
        }
        let silent = || ClusterStatus::silent(self.status.cluster.clone(), self.status.members.clone());
        self.status = best?.unwrap_or_else(silent);
        let shutdown_of = |name: &Name| self.descriptions.get(name).and_then(|host| host.shutdown);
        self.status.mark_stopping(|name| shutdown_of(name) == Some(PendingShutdown::Begun));
        Ok(())
    }

    /// Returns the host that has last shown a majority. It takes the commands for the whole cluster.
    pub(super) fn asked_host(&self) -> Option<Rc<Host>> {
        self.hosts.iter().find(|host| Some(&host.name) == self.asked.as_ref()).cloned()
    }

    pub(super) fn member(&self, host: &Host) -> Result<&MemberStatus, CliError> {
        let gone = || host.error(CliErrorKind::Failed, "it is no longer a member", "run the command again");
        self.status.member(&host.name).ok_or_else(gone)
    }

    /// Puts `hosts` into the order in which they are changed.
    pub(super) fn sort(&self, hosts: &mut [Rc<Host>], witness_turn: WitnessTurn) {
        hosts.sort_by_key(|host| {
            let member = self.status.member(&host.name)?;
            let follows_owner =
                member.witness && witness_turn == WitnessTurn::AfterOwner && member.is_in_service();
            Some((follows_owner, member.turn(self.status.owner.as_ref()), member.name.clone()))
        });
    }

    pub(super) fn warn_of_members_out_of_service(&mut self) {
        for member in self.hosts.iter().filter_map(|host| self.status.member(&host.name)) {
            if let Some(why) = member.why_not_in_service() {
                self.page.warn(format!("{} is not in service: {why}", member.name));
            }
        }
    }

    /// Says how the cluster differs from what the run has found, apart from the change itself.
    pub(super) fn tell_differences(&mut self) {
        self.warn_of_members_out_of_service();
        for host in &self.hosts {
            let is_marked = self.descriptions.get(&host.name).is_some_and(|found| found.drained_at.is_some());
            if is_marked && self.status.member(&host.name).is_some_and(|member| member.drained) {
                let undrain = host.line(&host.vipctl(&["undrain", host.name.as_str()]));
                self.page.warn(format!("{} is drained, and takes no clients until: {undrain}", host.name));
            }
        }
        if let Some(advice) = self.status.advice_to_rebalance() {
            self.page.warn(advice);
        }
        if let (Some(first), Some(now)) = (&self.first_status.owner, &self.status.owner)
            && first != now
        {
            self.page.note(format!("the owner was {first}, and is now {now}"));
        }
    }
}

fn check_skipped(status: &ClusterStatus, skipped: &[Name]) -> Result<(), CliError> {
    let Some(name) = skipped.iter().find(|name| status.member(name).is_none()) else { return Ok(()) };
    let names: Vec<&Name> = status.members.iter().map(|member| &member.name).collect();
    let cause = format!("--skip needs the name of a member, and {name} is none");
    Err(CliError::new(CliErrorKind::Usage, cause, format!("name one of {}", words(&names))))
}

/// Logs in at one host after the other, because ssh may ask the user about a host's key. It tries each host only once.
struct HostLogins {
    connector: Rc<dyn HostConnector>,
    tried: BTreeMap<(Name, String), Result<HostLogin, CliError>>,
}

#[derive(Clone)]
struct HostLogin {
    host: Rc<Host>,
    /// What the host's vipd shows, if it answers.
    status: Option<ClusterStatus>,
    /// The cluster in the host's `vipd.toml`. It is read only if vipd does not answer.
    configured_cluster: Option<String>,
}

impl HostLogins {
    async fn ask_for_members(
        &mut self,
        listed: ClusterStatus,
        skipped: &[Name],
    ) -> Result<ClusterStatus, CliError> {
        let mut failures = Vec::new();
        let mut best = None;
        for member in listed.members.iter().filter(|member| !skipped.contains(&member.name)) {
            match self.log_in(member, false).await {
                Ok(HostLogin { host, status: Some(status), .. }) if status.cluster != listed.cluster => {
                    failures.push(in_another_cluster(&host));
                }
                Ok(HostLogin { status: Some(status), .. }) if status.has_majority => return Ok(status),
                Ok(HostLogin { status: Some(status), .. }) if !status.members.is_empty() => {
                    best = Some(status)
                }
                Ok(_) => drop(best.get_or_insert_with(|| listed.clone())),
                Err(error) => failures.push(error),
            }
        }
        let Some(first) = failures.first().filter(|_| best.is_none()) else {
            return Ok(best.unwrap_or(listed));
        };
        let causes: Vec<&str> = failures.iter().map(|error| error.cause.as_str()).collect();
        let cause = format!("no host shows the cluster {} ({})", listed.cluster, causes.join("; "));
        Err(CliError::new(CliErrorKind::Unreachable, cause, first.next.clone()))
    }

    /// Two VPCs often have the same addresses and names, and a wrong jump host leads to the other one.
    async fn member_host(
        &mut self,
        member: &MemberStatus,
        status: &ClusterStatus,
    ) -> Result<Rc<Host>, CliError> {
        let is_silent = !member.is_reachable();
        let login = self.log_in(member, is_silent).await.map_err(|error| {
            let skip = format!("if {0} is down, add --skip {0}. Otherwise {1}", member.name, error.next);
            if is_silent { CliError { next: skip, ..error } } else { error }
        })?;
        let is_ours = match &login.status {
            // A member that has lost its data has a new incarnation, under which the cluster does not hear it yet.
            Some(seen) => {
                let is_same =
                    seen.member(&member.name).is_some_and(|same| same.incarnation == member.incarnation);
                seen.cluster == status.cluster && (is_same || (is_silent && !seen.has_majority))
            }
            None => login.configured_cluster.as_deref() == Some(status.cluster.as_str()),
        };
        if is_ours { Ok(login.host) } else { Err(in_another_cluster(&login.host)) }
    }

    async fn log_in(&mut self, member: &MemberStatus, may_be_down: bool) -> Result<HostLogin, CliError> {
        let key = (member.name.clone(), member.address().to_owned());
        if let Some(login) = self.tried.get(&key) {
            return login.clone();
        }
        let login = HostLogin::open(Rc::clone(&self.connector), member, may_be_down).await;
        self.tried.insert(key, login.clone());
        login
    }
}

impl HostLogin {
    async fn open(
        connector: Rc<dyn HostConnector>,
        member: &MemberStatus,
        may_be_down: bool,
    ) -> Result<Self, CliError> {
        let MemberStatus { name, peer, .. } = member;
        let address = member.address();
        // The address comes from another machine, and ssh would read it as an option.
        if address.is_empty() || address.starts_with('-') {
            let cause = format!("{name} has the peer address \"{peer}\", which names no host");
            return Err(CliError::new(CliErrorKind::Refused, cause, format!("add --skip {name}")));
        }
        let host = Rc::new(Host::new(connector, name.clone(), address.to_owned()));
        let refusal = |why: ShellError| {
            CliError::new(CliErrorKind::Refused, format!("{name} at {address}: {why}"), why.advice(address))
        };
        host.log_in(if may_be_down { SHORT_LOGIN_LIMIT } else { LOGIN_LIMIT }).await.map_err(refusal)?;
        if let Ok(status) = host.status().await? {
            return Ok(Self { host, status: Some(status), configured_cluster: None });
        }
        let text = host.run(&HostCommand::query(["cat", CONFIGURATION]), QUERY_LIMIT).await?.stdout;
        let document = ConfigDocument::parse(text.as_bytes(), CONFIGURATION).ok();
        let setting = |key| Some(document.as_ref()?.get(key)?.as_str()?.to_owned());
        host.set_endpoint(setting("admin.socket").map(|socket| format!("unix:{socket}")));
        Ok(Self { status: host.status().await?.ok(), configured_cluster: setting("cluster"), host })
    }
}

fn in_another_cluster(host: &Host) -> CliError {
    host.error(
        CliErrorKind::Refused,
        format!("the host that ssh reaches at {} belongs to another cluster, or to none", host.address),
        "check where ssh logs in. For the cluster of a unit vipd@NAME, take the steps in INSTALL.md, \"Routine work by hand\"",
    )
}
