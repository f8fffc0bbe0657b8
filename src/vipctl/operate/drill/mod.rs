//! `vipctl drill`: moves the VIP away and back, and shows what a client saw.

mod causes;
mod clients;
mod single;
mod steps;
mod watch;
mod zonal;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use hyper::http::uri::PathAndQuery;
use serde::Serialize;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::duration;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TableColumn};
use vipd_api::proto::Status;
use vipd_api::relay::targets;
use vipd_api::routes::is_zonal;
use vipd_api::words::ClusterState;

use self::clients::DrillFrontend;
use self::steps::{DrillLeg, FailoverDrill, address_of};

/// Move the VIP away and back, and show what a client sees
///
/// Run it on a client's host, with an operator's certificate. It opens 50 new connections a second to the real service,
/// and keeps 10 more open. It exits with 1 if any connection fails, hangs or is reset, and names the likely cause.
///
/// With zonal routing it drains the member that serves this host, and undrains it again, also after an error or ^C. A
/// move of an Elastic IP resets all connections, so it needs --force. Such a move passes if traffic reaches the new
/// member.
///
/// With --watch it moves nothing. Cause a fault yourself meanwhile: it then lists the gaps, resets and hanging
/// connections that its clients saw, beside the cluster's moves. Name every member with --endpoint, because the fault may
/// hit the one that it asks.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl drill --port 80 --endpoint https://10.0.1.10:7401 --ca ca.pem --cert operator.pem --key operator.key
  vipctl drill --port 443 --tcp --from az-a
  vipctl drill --watch 2m")]
pub struct DrillArguments {
    /// HAProxy's port
    #[arg(long, default_value_t = 80, value_parser = clap::value_parser!(u16).range(1..))]
    port: u16,
    /// What to GET. Any status below 500 counts as an answer
    #[arg(long, default_value = "/", conflicts_with = "tcp")]
    path: PathAndQuery,
    /// Only connect, for a service with TLS or without HTTP
    #[arg(long)]
    tcp: bool,
    /// The VIP or Elastic IP to ask [default: the cluster's first]
    #[arg(long, value_name = "ADDRESS")]
    vip: Option<IpAddr>,
    /// The member to move to [default: the best one]
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// With zonal routing: the member that serves this host, if NAT hides this host from the members
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// How long to wait for EC2, and then for packets to follow the routes
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration::parse)]
    wait: Duration,
    /// Move even if that is known to reset the open connections of real clients
    #[arg(long)]
    force: bool,
    /// Move nothing, and report what the clients see for this long, or until ^C
    #[arg(long, value_name = "TIME", value_parser = duration::parse, conflicts_with_all = ["to", "from", "wait", "force"])]
    watch: Option<Duration>,
}

#[derive(Serialize)]
struct DrillOutput<'a> {
    service: SocketAddr,
    is_elastic_ip: bool,
    moves: &'a [DrillLeg],
}

pub async fn run(
    client: &VipctlAdminClient,
    output: OutputFormat,
    arguments: DrillArguments,
) -> Result<ExitCode, CliError> {
    let status = client.connect(client.deadline()).await?.status(client.deadline()).await?;
    let (ip, is_elastic_ip) = vip(&status, &arguments)?;
    check_options(&status, &arguments)?;
    let address = SocketAddr::new(ip, arguments.port);
    let frontend = DrillFrontend { address, path: (!arguments.tcp).then_some(arguments.path) };
    let without_forwarding = targets(&status.members).filter(|(_, why)| !why.is_empty());
    let without_forwarding = without_forwarding.map(|(member, _)| member.name.clone()).collect();
    let drill = FailoverDrill {
        client,
        output,
        frontend,
        is_elastic_ip,
        without_forwarding,
        wait: arguments.wait,
        force: arguments.force,
    };
    check_host(&status).await?;
    if let Some(time) = arguments.watch {
        drill.check_service().await?;
        return watch::run(&drill, time).await;
    }
    let owner = steady_owner(&status)?;
    drill.check_service().await?;

    let mut legs = Vec::new();
    let outcome = if is_zonal(&status) {
        zonal::run(&drill, &status, arguments.from, &mut legs).await
    } else {
        single::run(&drill, &status, arguments.to, owner, &mut legs).await
    };
    for leg in &mut legs {
        let target = status.members.iter().find(|member| member.name == leg.moved.to);
        leg.instance_type = target.map(|member| member.instance_type.clone()).filter(|name| !name.is_empty());
    }
    match output {
        // JSON output must be a single value, so after a failure only the error is printed.
        OutputFormat::Json if outcome.is_ok() => {
            console::print_json(&DrillOutput { service: address, is_elastic_ip, moves: &legs })?
        }
        OutputFormat::Table if !legs.is_empty() => console::print(&table(&legs, is_elastic_ip))?,
        OutputFormat::Json | OutputFormat::Table => {}
    }
    outcome?;
    let are_all_clean = legs.iter().all(|leg| is_clean(leg, is_elastic_ip));
    Ok(if are_all_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Moving an Elastic IP always resets connections, so in that case only require that packets reach the new member.
fn is_clean(leg: &DrillLeg, is_elastic_ip: bool) -> bool {
    leg.has_followed && (is_elastic_ip || leg.seen.new_failed + leg.seen.held_broken == 0)
}

/// Returns the address that the drill connects to, and whether it is an Elastic IP.
fn vip(status: &Status, arguments: &DrillArguments) -> Result<(IpAddr, bool), CliError> {
    let mut vips = status.vips.iter().filter_map(|vip| Some((address_of(vip)?, vip.allocation.is_some())));
    vips.find(|(ip, _)| arguments.vip.is_none_or(|asked| asked == *ip)).ok_or_else(|| {
        CliError::new(
            CliErrorKind::Usage,
            "the cluster does not have this VIP",
            "vipctl routes shows its VIPs",
        )
    })
}

fn check_options(status: &Status, arguments: &DrillArguments) -> Result<(), CliError> {
    let (cause, next) = match (is_zonal(status), &arguments.to, &arguments.from) {
        (true, Some(_), _) => (
            "with zonal routing the drill drains a member, and the cluster chooses where its clients go",
            "leave --to out; --from NAME names the member to drain",
        ),
        (false, _, Some(_)) => (
            "--from is for zonal routing, and this cluster has one owner for all clients",
            "leave --from out; --to NAME names the member to move to",
        ),
        _ => return Ok(()),
    };
    Err(CliError::new(CliErrorKind::Usage, cause, next))
}

/// Refuses to run on a member's host.
async fn check_host(status: &Status) -> Result<(), CliError> {
    let own = vipd_net::survey::network().await.map_or_default(|network| network.addresses);
    let is_here = |peer: &str| peer.parse::<SocketAddr>().is_ok_and(|peer| own.contains(&peer.ip()));
    let Some(member) = status.members.iter().find(|member| !member.witness && is_here(&member.peer)) else {
        return Ok(());
    };
    let cause = format!(
        "this host is the member {}, whose own connections say nothing about the routes",
        member.name
    );
    Err(CliError::new(
        CliErrorKind::Refused,
        cause,
        "run it on a client's host, with --endpoint https://MEMBER:7401",
    ))
}

fn steady_owner(status: &Status) -> Result<String, CliError> {
    if status.state() == ClusterState::Steady
        && let Some(owner) = &status.owner
    {
        return Ok(owner.clone());
    }
    let cause = format!("the cluster is {}, not steady", status.state);
    Err(CliError::new(CliErrorKind::Refused, cause, "vipctl status says why"))
}

fn table(legs: &[DrillLeg], is_elastic_ip: bool) -> String {
    let heads = ["NEW", "FAILED", "SLOWEST MS", "HELD", "BROKEN", "RESET", "HUNG", "EC2 MS", "ROUTE LAG MS"];
    let columns: Vec<TableColumn> =
        [TableColumn::left("MOVE")].into_iter().chain(heads.map(TableColumn::right)).collect();
    let mut text = render::table(&columns, legs.iter().map(leg_row));
    let types: BTreeSet<&str> = legs.iter().filter_map(|leg| leg.instance_type.as_deref()).collect();
    if !types.is_empty() {
        let types = render::clean(&types.into_iter().collect::<Vec<_>>().join(" and "));
        text.push_str(&format!("These moves went onto {types}. Another generation of hosts may treat open connections differently.\n"));
    }
    let closed: u64 = legs.iter().map(|leg| leg.seen.held_closed).sum();
    if closed > 0 {
        text += &format!(
            "The service closed {} by itself, so they are not counted as held.\n",
            render::connections(closed)
        );
    }
    if is_elastic_ip {
        text += "Every move of an Elastic IP resets the open connections, so broken ones are expected.\n";
    } else if let Some(why) = legs.iter().find_map(|leg| leg.seen.first_failure.as_ref()) {
        text += &format!("The first failure: {}.\n", render::clean(why));
    }
    for cause in legs.iter().flat_map(|leg| &leg.likely_causes).collect::<BTreeSet<_>>() {
        text += &format!("{}\n", cause.explanation);
    }
    text
}

fn leg_row(leg: &DrillLeg) -> Vec<String> {
    let DrillLeg { moved, seen, ec2_ms, route_lag_ms, has_followed, .. } = leg;
    vec![
        render::clean(&format!("{} -> {}", moved.from.as_deref().unwrap_or_default(), moved.to)),
        (seen.new_answered + seen.new_failed).to_string(),
        seen.new_failed.to_string(),
        format!("{:.0}", seen.slowest_ms),
        (seen.held_kept + seen.held_broken).to_string(),
        seen.held_broken.to_string(),
        seen.held_reset.to_string(),
        seen.held_hung.to_string(),
        ec2_ms.map_or("-".to_owned(), |ms| format!("{ms:.0}")),
        route_lag_ms
            .map_or(if *has_followed { "-" } else { "not within --wait" }.to_owned(), |ms| ms.to_string()),
    ]
}

fn interrupted() -> CliError {
    CliError::new(
        CliErrorKind::Failed,
        "the drill was interrupted",
        "vipctl routes shows where the clients are served",
    )
}
