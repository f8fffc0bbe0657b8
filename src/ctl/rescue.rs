//! `vipctl rescue`

use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipd_api::proto::{Member, Route, Status, VipRoutes};
use vipd_api::words::{HealthState, RouteState};
use vipd_config::region_of_zone;

use crate::client::Client;
use crate::error::{Error, Kind};
use crate::import::command::in_shell;
use crate::{Output, render};

/// Print the commands that let this member serve while the group has no majority
///
/// Run it on the last healthy host. It changes nothing: you run the script, on a machine with the AWS CLI and ssh. The
/// script points every route and Elastic IP at this member, and adds the VIPs there. vipd keeps them while a route leads
/// there, and the group takes over when the majority is back. vipctl rescue refuses to run (exit 4) while the
/// group has a majority.
#[derive(Args)]
#[command(after_help = "\
Example:
  ssh 10.0.3.10 sudo vipctl rescue >rescue.sh && sh rescue.sh")]
pub struct Arguments {}

#[derive(Serialize)]
struct Page<'a> {
    member: &'a str,
    /// The commands to run first, on a machine with the AWS CLI.
    aws: Vec<String>,
    /// The commands to run afterwards, as root on the member's host.
    host: Vec<String>,
}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let deadline = client.deadline();
    // `connect` prefers a member that has a quorum. If it finds such a member, no rescue is needed.
    let status = client.connect(deadline).await?.own_status(deadline).await?;
    let me = survivor(&status)?;
    let mut page = Page { member: &me.name, aws: Vec::new(), host: Vec::new() };
    for vip in &status.vips {
        match &vip.allocation {
            Some(allocation) => page.aws.push(associate(me, allocation)?),
            None => {
                page.aws.extend(vip.routes.iter().map(|route| point(me, vip, route)));
                page.host.push(add_address(me, vip));
            }
        }
    }
    render::print(&if output == Output::Json { render::json(&page)? } else { script(me, &page) })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the member that reported `status`. Fails if no rescue is needed, or if that member cannot serve the VIP.
fn survivor(status: &Status) -> Result<&Member, Error> {
    let name = &status.seen_by;
    let refused = |cause: String, next: &str| Err(Error::new(Kind::Refused, cause, next));
    if status.has_quorum() {
        let next = format!("see vipctl status. To move the VIP here: vipctl transfer-leader --to {name}");
        return refused("the group has a majority, and would undo a change of the routes".to_owned(), &next);
    }
    let Some(me) = status.members.iter().find(|m| m.name == *name && !m.witness && !m.eni.is_empty()) else {
        return refused(
            format!("{name} is a witness, or does not know its network interface"),
            "run this on a host with HAProxy",
        );
    };
    if me.health() == HealthState::Unhealthy {
        return refused(
            format!("{name} is unhealthy: {}", me.health_reason),
            "repair that, or run this on another host",
        );
    }
    if me.on_quorum_loss == "release" && status.owner.as_ref() == Some(name) {
        let cause =
            format!("{name} would remove the address again, because policy.on_quorum_loss is \"release\"");
        return refused(cause, "set it to \"hold\" in /etc/vipd/vipd.toml, and run systemctl reload vipd");
    }
    Ok(me)
}

fn ec2(me: &Member, arguments: &[&str]) -> String {
    let region = region_of_zone(&me.zone).map(|region| vec!["--region", region]).unwrap_or_default();
    in_shell(&[&["aws", "ec2"], arguments, &["--network-interface-id", &me.eni], &region].concat())
}

fn point(me: &Member, vip: &VipRoutes, route: &Route) -> String {
    let call = if route.state() == RouteState::Missing { "create-route" } else { "replace-route" };
    let option =
        if vip.address.contains(':') { "--destination-ipv6-cidr-block" } else { "--destination-cidr-block" };
    ec2(me, &[call, "--route-table-id", &route.route_table, option, &vip.address])
}

fn associate(me: &Member, allocation: &str) -> Result<String, Error> {
    let pair = me.configured_elastic_ips.iter().zip(&me.private_ips).find(|(id, _)| *id == allocation);
    let (_, address) = pair.ok_or_else(|| {
        let cause = format!("{} has no secondary address for {allocation}", me.name);
        Error::new(Kind::Refused, cause, "vipctl doctor says how to give it one")
    })?;
    Ok(ec2(
        me,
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
    let without_dad = if vip.address.contains(':') { &["nodad"][..] } else { &[] };
    in_shell(&[&["ip", "address", "replace", &vip.address, "dev", interface], without_dad].concat())
}

/// Builds the rescue script. The script continues after an error, so that one failing route table does not block the
/// others. It exits with a non-zero status if any command failed.
fn script(me: &Member, page: &Page<'_>) -> String {
    let host = me.peer.rsplit_once(':').map_or(me.peer.as_str(), |(host, _)| host.trim_matches(['[', ']']));
    let over_ssh = page.host.iter().map(|command| format!("ssh {} sudo {command}", in_shell(&[host])));
    let commands = page.aws.iter().cloned().chain(over_ssh).map(|command| format!("{command} || failed=1"));
    let head = [
        "#!/bin/sh".to_owned(),
        format!("# Lets {} serve all clients while the group has no majority.", me.name),
        "export AWS_PAGER=''".to_owned(),
        "failed=0".to_owned(),
    ];
    head.into_iter()
        .chain(commands)
        .chain(["exit $failed".to_owned()])
        .map(|line| render::clean(&line) + "\n")
        .collect()
}
