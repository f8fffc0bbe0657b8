//! `vipctl rescue`

use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::OutputFormat;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipctl_common::shell::{in_shell, shell_word};
use vipd_api::proto::{Member, Route, Status, VipRoutes};
use vipd_api::rescue;
use vipd_api::words::{HealthState, RouteState};
use vipd_config::region_of_zone;
use vipd_runtime::HostPort;

/// Print the commands that change the routes while the cluster cannot
///
/// It changes nothing: you run the script, on a machine that has the AWS CLI and may change the routes.
///
/// Without a majority, run it on the last healthy host. The script points every route and Elastic IP at this member, and
/// adds the VIPs there through ssh. vipd keeps them while a route points there, and the cluster takes over when the majority
/// is back.
///
/// If the cluster has a majority, but no path to EC2 or no permission, run it on any member. The script makes the changes
/// that the owner cannot make. vipctl rescue refuses to run (exit 4) while the cluster can change the routes itself.
#[derive(Args)]
#[command(after_help = "\
Example:
  ssh 10.0.3.10 sudo vipctl rescue >rescue.sh && sh rescue.sh")]
pub struct RescueArguments {}

#[derive(Serialize)]
struct RescueOutput<'a> {
    member: &'a str,
    /// The commands to run first, on a machine with the AWS CLI.
    aws: Vec<String>,
    /// The commands to run afterwards, as root on the member's host.
    host: Vec<String>,
    /// Where the other members reach the member, as `HOST:PORT`.
    #[serde(skip)]
    peer: &'a str,
}

impl<'a> RescueOutput<'a> {
    fn new(member: &'a Member) -> Self {
        Self { member: &member.name, aws: Vec::new(), host: Vec::new(), peer: &member.peer }
    }
}

pub async fn run(client: &VipctlAdminClient, output: OutputFormat) -> Result<ExitCode, CliError> {
    let deadline = client.deadline();
    // `connect` prefers a member that has a quorum, because the cluster's plan counts for more than one member's.
    let mut session = client.connect(deadline).await?;
    let mut status = session.own_status(deadline).await?;
    if status.has_quorum() {
        status = session.status(deadline).await?;
    }
    let page = if status.has_quorum() { for_the_owner(&status)? } else { for_the_survivor(&status)? };
    output.print(&page, || script(&page))?;
    Ok(ExitCode::SUCCESS)
}

/// Plans the calls that the owner would make. The members add the addresses themselves, because they have a majority.
fn for_the_owner(status: &Status) -> Result<RescueOutput<'_>, CliError> {
    let Some(owner) = status.members.iter().find(|m| Some(&m.name) == status.owner.as_ref()) else {
        let cause = "the cluster has a majority, but has not chosen an owner yet";
        return Err(CliError::new(CliErrorKind::Refused, cause, "vipctl status says why"));
    };
    if !rescue::is_owner_blocked(status) {
        let cause =
            "the cluster has a majority and no trouble with EC2, so it would undo a change of the routes";
        return Err(CliError::new(
            CliErrorKind::Refused,
            cause,
            "see vipctl status. To move the VIP: vipctl transfer-leader",
        ));
    }
    let mut page = RescueOutput::new(owner);
    for vip in &status.vips {
        for route in vip.routes.iter().filter(|route| !route.is_absent) {
            let assignee = || assignee_of(status, vip, route, &owner.name);
            match &vip.allocation {
                // AWS may charge for an association, and it may reset connections.
                Some(_) if route.in_sync => {}
                Some(allocation) => page.aws.push(associate(assignee()?, allocation)?),
                None => page.aws.push(point(assignee()?, vip, route)),
            }
        }
    }
    Ok(page)
}

/// Returns the member that the cluster has chosen for `route`. If that one cannot serve, any other one will do, except for
/// a route that follows the owner: only the owner has its address.
fn assignee_of<'a>(
    status: &'a Status,
    vip: &VipRoutes,
    route: &Route,
    owner: &str,
) -> Result<&'a Member, CliError> {
    let chosen = route.member.as_deref().unwrap_or(owner);
    let follows_owner = route.zone.is_none() && vip.allocation.is_none();
    let fit = status.members.iter().filter(|m| m.reachable && rescue::can_serve(m) && !follows_owner);
    fit.min_by_key(|m| m.name != chosen).map_or_else(|| fit_member(status, chosen), Ok)
}

/// Plans the commands that give all clients to the member that has reported `status`.
fn for_the_survivor(status: &Status) -> Result<RescueOutput<'_>, CliError> {
    let me = fit_member(status, &status.seen_by)?;
    if me.on_quorum_loss == "release" && status.owner.as_ref() == Some(&me.name) {
        let cause = format!(
            "{} would remove the address again, because policy.on_quorum_loss is \"release\"",
            me.name
        );
        return Err(CliError::new(
            CliErrorKind::Refused,
            cause,
            rescue::keep_the_address(status.set_up_by_init),
        ));
    }
    let mut page = RescueOutput::new(me);
    for vip in &status.vips {
        match &vip.allocation {
            Some(allocation) => page.aws.push(associate(me, allocation)?),
            None => {
                page.aws.extend(vip.routes.iter().map(|route| point(me, vip, route)));
                page.host.push(add_address(me, vip));
            }
        }
    }
    Ok(page)
}

/// Returns the member `name`. Fails if it could not serve the clients.
fn fit_member<'a>(status: &'a Status, name: &str) -> Result<&'a Member, CliError> {
    let (cause, next) = match status.members.iter().find(|m| m.name == name) {
        Some(member) if rescue::can_serve(member) => return Ok(member),
        Some(member) if member.health() == HealthState::Unhealthy => (
            format!("{name} is unhealthy: {}", member.health_reason),
            "repair that, or run this on another host",
        ),
        Some(_) | None => (
            format!("{name} is a witness, or does not know its network interface"),
            "run this on a host with HAProxy",
        ),
    };
    Err(CliError::new(CliErrorKind::Refused, cause, next))
}

fn ec2(assignee: &Member, arguments: &[&str]) -> String {
    let region = region_of_zone(&assignee.zone).map_or_default(|region| vec!["--region", region]);
    in_shell(&[&["aws", "ec2"], arguments, &["--network-interface-id", &assignee.eni], &region].concat())
}

fn point(assignee: &Member, vip: &VipRoutes, route: &Route) -> String {
    let call = if route.state() == RouteState::Missing { "create-route" } else { "replace-route" };
    let option =
        if vip.address.contains(':') { "--destination-ipv6-cidr-block" } else { "--destination-cidr-block" };
    ec2(assignee, &[call, "--route-table-id", &route.route_table, option, &vip.address])
}

fn associate(assignee: &Member, allocation: &str) -> Result<String, CliError> {
    let pair =
        assignee.configured_elastic_ips.iter().zip(&assignee.private_ips).find(|(id, _)| *id == allocation);
    let (_, address) = pair.ok_or_else(|| {
        let cause = format!("{} has no secondary address for {allocation}", assignee.name);
        CliError::new(CliErrorKind::Refused, cause, "vipctl doctor says how to give it one")
    })?;
    Ok(ec2(
        assignee,
        &[
            "associate-address",
            "--allow-reassociation",
            "--allocation-id",
            allocation,
            "--private-ip-address",
            address,
        ],
    ))
}

/// Returns the command that adds the VIP to the host. It uses `ip address replace`, which also clears the expiry that
/// the address may have on a former owner.
fn add_address(me: &Member, vip: &VipRoutes) -> String {
    let interface = if me.vip_interface.is_empty() { "lo" } else { &me.vip_interface };
    // As with vipd's own IPv6 address: it is usable at once, and is no source for the host's connections.
    let options = if vip.address.contains(':') { &["nodad", "preferred_lft", "0"][..] } else { &[] };
    in_shell(&[&["ip", "address", "replace", &vip.address, "dev", interface], options].concat())
}

/// The last lines of the script.
const NEXT_STEP: [&str; 3] = [
    "[ $failed = 0 ] || echo 'error: a command has failed; remove the cause, and run this script again' >&2",
    "echo 'next: try the VIP from a client. Then repair the cluster, which cannot fail over yet: vipctl status says how' >&2",
    "exit $failed",
];

/// Builds the rescue script. The script continues after an error, so that one failing route table does not block the
/// others. It exits with a non-zero status if any command failed.
fn script(page: &RescueOutput<'_>) -> String {
    let host = HostPort::parse(page.peer).map_or_else(|| page.peer.to_owned(), |peer| peer.host);
    let over_ssh = page.host.iter().map(|command| format!("ssh {} sudo {command}", shell_word(&host)));
    let commands = page.aws.iter().cloned().chain(over_ssh).map(|command| format!("{command} || failed=1"));
    let head = [
        "#!/bin/sh".to_owned(),
        format!("# Changes the routes for {}, because the cluster cannot change them.", page.member),
        "export AWS_PAGER=''".to_owned(),
        "failed=0".to_owned(),
    ];
    head.into_iter()
        .chain(commands)
        .chain(NEXT_STEP.map(str::to_owned))
        .map(|line| render::clean(&line) + "\n")
        .collect()
}
