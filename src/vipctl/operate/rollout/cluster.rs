//! Finds the members of the running cluster, logs in at their hosts, and keeps the latest status.

use futures_util::future::join_all;
use serde::Deserialize;
use tokio::time::timeout;
use vipctl_admin_client::{GlobalArguments, VipctlAdminClient};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::remote::SET_SSH;
use vipctl_common::render::words;
use vipd_config::bundle::ClusterBlueprint;
use vipd_model::Name;

use super::host::{Facts, Host, REPLY_TIMEOUT, Script};
use super::page::{Page, State};
use super::status::{Member, Status};
use super::{Options, WitnessTurn};

pub(super) struct Cluster {
    /// The hosts that the rollout changes. There is at least one.
    pub hosts: Vec<Host>,
    pub status: Status,
    pub has_skipped: bool,
    pub page: Page,
    /// The index of the host that has returned `status`.
    via: usize,
}

impl Cluster {
    pub(super) async fn reach(
        global: &GlobalArguments,
        directory: Option<&ClusterBlueprint>,
        options: &Options,
        witness_turn: WitnessTurn,
    ) -> Result<Self, CliError> {
        let status = match directory {
            Some(blueprint) => ask_hosts(blueprint, &options.skip).await?,
            None => ask_endpoints(global).await?,
        };
        check_skipped(&status, &options.skip)?;
        let mut page = Page::new(global.output, options.dry_run);
        let mut hosts = Vec::new();
        // Log in at one host after the other, because ssh may ask the user about a host's key.
        for member in &status.members {
            if options.skip.contains(&member.name) {
                page.add(member, State::Skipped, "--skip has left it out, so run the command again for it");
            } else if member.witness && witness_turn == WitnessTurn::Never {
                page.add(member, State::Skipped, "it is a witness");
            } else {
                hosts.push(log_in(member, &status).await?);
                page.add(member, State::Unchanged, "");
            }
        }
        if hosts.is_empty() {
            return Err(CliError::new(
                CliErrorKind::Usage,
                "--skip leaves no host to change",
                "skip fewer members",
            ));
        }
        Ok(Self { hosts, status, has_skipped: !options.skip.is_empty(), page, via: 0 })
    }

    /// Fetches a new status from any host.
    pub(super) async fn look(&mut self) -> Result<(), CliError> {
        let mut failure = CliError::bug("the rollout has no host");
        for (index, host) in self.hosts.iter().enumerate().cycle().skip(self.via).take(self.hosts.len()) {
            match host.status().await {
                Ok(status) => {
                    self.status = status;
                    self.via = index;
                    return Ok(());
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    /// Puts `hosts` into the order in which they are changed.
    pub(super) fn sort(&self, hosts: &mut [Host], witness_turn: WitnessTurn) {
        hosts.sort_by_key(|host| {
            let follows_owner = host.is_witness && witness_turn == WitnessTurn::AfterOwner;
            (follows_owner, self.status.is_owner(&host.name), host.is_witness, host.name.clone())
        });
    }

    /// Runs a script that changes nothing on all hosts at once. Returns their facts in the order of `hosts`.
    pub(super) async fn check(
        &self,
        script: &Script,
        arguments: &[&str],
        input: &[u8],
    ) -> Result<Vec<Facts>, CliError> {
        let results = join_all(self.hosts.iter().map(|host| host.script(script, arguments, input))).await;
        results
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|error| CliError { kind: CliErrorKind::Refused, ..error })
    }
}

async fn ask_endpoints(global: &GlobalArguments) -> Result<Status, CliError> {
    let client = VipctlAdminClient::new(global)?;
    let deadline = client.deadline();
    let status = client.connect(deadline).await?.status(deadline).await?;
    if !status.has_quorum() {
        let cause = format!("{} has no majority", status.cluster);
        return Err(CliError::new(CliErrorKind::NoQuorum, cause, "see vipctl status"));
    }
    serde_json::to_value(&status).and_then(Status::deserialize).map_err(CliError::bug)
}

/// Asks the hosts of the directory over SSH, which needs neither the admin port nor an operator's key.
async fn ask_hosts(blueprint: &ClusterBlueprint, skipped: &[Name]) -> Result<Status, CliError> {
    let mut failures = Vec::new();
    for host in blueprint.hosts.iter().filter(|host| !skipped.contains(&host.name)) {
        let address = host.address.to_string();
        let error = match timeout(REPLY_TIMEOUT, Host::log_in(&host.name, &address, host.is_witness)).await {
            Ok(Ok((_, status))) if status.cluster == blueprint.cluster.as_str() => return Ok(status),
            Ok(Ok((host, _))) => in_another_cluster(&host),
            Ok(Err(error)) => error,
            Err(_) => CliError::new(
                CliErrorKind::Unreachable,
                format!("{} at {address}: ssh gets no answer", host.name),
                SET_SSH,
            ),
        };
        failures.push(error);
    }
    let causes = Vec::from_iter(failures.iter().map(|error| error.cause.as_str())).join("; ");
    let Some(first) = failures.into_iter().next() else {
        return Err(CliError::new(
            CliErrorKind::Usage,
            "--skip leaves no host to change",
            "skip fewer members",
        ));
    };
    let kind =
        if first.kind == CliErrorKind::NoQuorum { CliErrorKind::NoQuorum } else { CliErrorKind::Unreachable };
    Err(CliError::new(
        kind,
        format!("no host shows the cluster {} ({causes})", blueprint.cluster),
        first.next,
    ))
}

/// A login at a host that is down can take minutes, so this check precedes the first one.
fn check_skipped(status: &Status, skipped: &[Name]) -> Result<(), CliError> {
    if let Some(name) = skipped.iter().find(|name| status.member(name).is_none()) {
        let names = Vec::from_iter(status.members.iter().map(|member| &member.name));
        let cause = format!("--skip needs the name of a member, and {name} is none");
        return Err(CliError::new(CliErrorKind::Usage, cause, format!("name one of {}", words(&names))));
    }
    match status.members.iter().find(|member| !member.reachable && !skipped.contains(&member.name)) {
        Some(Member { name, .. }) => Err(CliError::new(
            CliErrorKind::Refused,
            format!("{name} does not answer, so no host was changed"),
            format!("bring {name} back, or add --skip {name}"),
        )),
        None => Ok(()),
    }
}

async fn log_in(member: &Member, status: &Status) -> Result<Host, CliError> {
    let address = member.address();
    // The address comes from another machine, and ssh would read it as an option.
    if address.is_empty() || address.starts_with('-') {
        let cause = format!("{} has the peer address \"{}\", which names no host", member.name, member.peer);
        return Err(CliError::new(CliErrorKind::Refused, cause, format!("add --skip {}", member.name)));
    }
    let (host, seen) = Host::log_in(&member.name, address, member.witness).await?;
    // Two VPCs often have the same addresses and names, and a wrong jump host leads to the other one.
    let is_same = seen.member(&member.name).is_some_and(|same| same.incarnation == member.incarnation);
    if seen.cluster == status.cluster && is_same { Ok(host) } else { Err(in_another_cluster(&host)) }
}

fn in_another_cluster(host: &Host) -> CliError {
    host.error(
        CliErrorKind::Refused,
        format!("the vipd that ssh reaches at {} belongs to another cluster", host.address),
        "check where ssh logs in. For the cluster of a unit vipd@NAME, take the steps in MAINTENANCE.md by hand",
    )
}
