//! `vipctl init`: everything for a group, made on the operator's machine.
//!
//! ```text
//!   arguments, setup.json of an earlier run, EC2 --setup--> Setup --files--> CA, bundles, aws.sh
//! ```

mod discovery;
mod elastic;
mod files;
mod setup;
mod zonal;

use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipd::bundle::{Group, Host, PEER_PORT};
use vipd::model::{AllocationId, Name, RouteTableId, Routing, Vip};

use self::setup::{Cidr, HostArgument, Setup};
use crate::error::{Error, Kind};
use crate::{Output, certs, render};

/// Prepare a group: a CA, a bundle for each host, and a script for AWS
///
/// Run it on your own machine, not on a member. It changes nothing in AWS. With the AWS CLI and credentials it finds the
/// hosts' zones and the VPC's route tables, and proposes a VIP. Run it again in the same place to renew the certificates,
/// or with a further host to add a member: it remembers the rest.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --port 443
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 443 --elastic-ip eipalloc-0a1b2c3d --clients 0.0.0.0/0
  vipctl init lb-1=10.0.1.10 lb-2=10.0.2.10 --witness 10.0.3.10 --vip 192.168.77.10 --route-table rtb-0a")]
pub struct Arguments {
    /// The private IPv4 addresses of the hosts with HAProxy. Without a name, a member is named after its zone
    #[arg(value_name = "[NAME=]ADDRESS")]
    hosts: Vec<HostArgument>,
    /// A host that only votes. Two hosts with HAProxy need one
    #[arg(long = "witness", value_name = "[NAME=]ADDRESS")]
    witnesses: Vec<HostArgument>,
    /// The VIP, outside the VPC's CIDRs [default: an address that no route table has]
    #[arg(long = "vip", value_name = "ADDRESS", value_parser = vip)]
    vips: Vec<Vip>,
    /// A route table of the clients [default: all of the VPC that subnets use]
    #[arg(long = "route-table", value_name = "ID")]
    route_tables: Vec<RouteTableId>,
    /// An Elastic IP for clients on the internet. Without --vip and --route-table the group has only Elastic IPs
    #[arg(long = "elastic-ip", value_name = "ALLOCATION_ID")]
    elastic_ips: Vec<AllocationId>,
    /// single: one member serves all clients. zonal: each zone's member serves that zone [default: as before, or single]
    #[arg(long, value_name = "MODE", value_parser = routing)]
    routing: Option<Routing>,
    /// A port of HAProxy that the script opens for the clients
    #[arg(long = "port", value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    ports: Vec<u16>,
    /// Where the clients are; 0.0.0.0/0 is the internet [default for a VIP: the VPC's CIDRs]
    #[arg(long, value_name = "CIDR")]
    clients: Vec<Cidr>,
    /// From where operators use vipctl over the network, as drill does. It also issues an operator's certificate
    #[arg(long, value_name = "CIDR")]
    operators: Vec<Cidr>,
    /// The VPC, if several have hosts with these addresses
    #[arg(long, value_name = "ID", value_parser = vpc)]
    vpc: Option<String>,
    /// Do not ask AWS. It then needs --vip and --route-table, or --elastic-ip
    #[arg(long)]
    offline: bool,
    /// The group's name [default: that of the directory's CA, or edge]
    #[arg(long, value_name = "NAME", value_parser = certs::issue::name)]
    cluster: Option<Name>,
    /// The directory for all files. It holds the CA's key, so keep it off the members [default: the group's name]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

const DEFAULT_CLUSTER: &str = "edge";

fn vip(text: &str) -> Result<Vip, String> {
    let whole = match text.parse() {
        Ok(IpAddr::V4(ip)) => format!("{ip}/32"),
        Ok(IpAddr::V6(ip)) => format!("{ip}/128"),
        Err(_) => text.to_owned(),
    };
    whole.parse().map_err(|error: vipd::model::ParseError| error.to_string())
}

fn routing(text: &str) -> Result<Routing, &'static str> {
    Routing::of_word(text).ok_or("write single or zonal")
}

fn vpc(text: &str) -> Result<String, &'static str> {
    let is_id = text.strip_prefix("vpc-").is_some_and(|id| id.chars().all(|c| c.is_ascii_alphanumeric()));
    is_id.then(|| text.to_owned()).ok_or("write the id as AWS does, for instance vpc-0a1b2c3d")
}

#[derive(Serialize)]
struct Page<'a> {
    dir: &'a PathBuf,
    #[serde(flatten)]
    setup: &'a Setup,
    warnings: &'a [String],
    next: &'a [String],
}

pub fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let name = arguments.cluster.as_ref().map_or(DEFAULT_CLUSTER, Name::as_str);
    let dir = arguments.dir.clone().unwrap_or_else(|| name.into());
    let cluster = files::cluster(&dir, arguments.cluster.as_ref())?;
    let before = files::read_setup(&dir)?;
    // A CA from `vipctl certs` belongs to a running group. Do not guess its routes, because they would not match its
    // configuration.
    let is_adopted = before.is_none() && files::has_ca(&dir);
    let names_addresses = match (arguments.vips.is_empty(), arguments.route_tables.is_empty()) {
        (false, false) => true,
        (true, true) => !arguments.elastic_ips.is_empty(),
        (true, false) | (false, true) => false,
    };
    if is_adopted && !names_addresses {
        let cause = format!("{} has the CA of a group that vipctl init has not made", dir.display());
        return Err(Error::new(
            Kind::Usage,
            cause,
            "name each NAME=ADDRESS, --vip, --route-table and --elastic-ip of its vipd.toml",
        ));
    }
    let (setup, warnings) = Setup::complete(cluster, before.as_ref(), arguments)?;
    files::write(&dir, &setup)?;
    let before = if is_adopted { Some(&setup) } else { before.as_ref() };
    let next = next_steps(&shell_word(&dir.to_string_lossy()), &setup, before);
    match output {
        Output::Json => render::print(&render::json(&Page {
            dir: &dir,
            setup: &setup,
            warnings: &warnings,
            next: &next,
        })?)?,
        Output::Table => render::print(&summary(&dir.to_string_lossy(), &setup, &warnings, &next))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// The commands that bring the hosts from `before` to `setup`.
fn next_steps(dir: &str, setup: &Setup, before: Option<&Setup>) -> Vec<String> {
    let group = &setup.group;
    let vipctl = |host: &Host| format!("ssh {} sudo vipctl", host.address);
    let install = |host: &Host, option: &str| {
        format!("{} install{option} - < {dir}/{}.bundle", vipctl(host), host.name)
    };
    let first = group.hosts.first().map(vipctl).unwrap_or_default();
    let wait = format!("{first} in-service --all --wait 2m");
    let mut steps = Vec::from_iter((before != Some(setup)).then(|| format!("sh {dir}/aws.sh")));
    let Some(before) = before.map(|before| &before.group) else {
        steps.extend(group.hosts.iter().map(|host| install(host, "")).chain([wait]));
        return steps;
    };
    let (old, new): (Vec<&Host>, Vec<&Host>) =
        group.hosts.iter().partition(|host| before.host(&host.name).is_some());
    if *before != (Group { hosts: before.hosts.clone(), ..group.clone() }) {
        // Each of these restarts vipd.
        steps.extend(old.iter().flat_map(|host| [install(host, " --replace-all"), wait.clone()]));
    } else if new.is_empty() {
        steps.extend(old.iter().map(|host| install(host, " --replace")));
    }
    for host @ Host { name, address, .. } in new {
        let add = format!("{first} member add {name} --peer {address}:{PEER_PORT}");
        steps.extend([install(host, ""), add, format!("{first} member promote {name}"), wait.clone()]);
    }
    steps
}

fn summary(dir: &str, setup: &Setup, warnings: &[String], next: &[String]) -> String {
    let group = &setup.group;
    let facts = [
        ("group", group.cluster.to_string()),
        ("VIP", words(&group.vips)),
        ("Elastic IPs", words(&group.elastic_ips)),
        ("route tables", words(&group.route_tables)),
        ("routing", if group.is_zonal { Routing::Zonal.word() } else { "" }.to_owned()),
    ];
    let facts = facts.into_iter().filter(|(_, value)| !value.is_empty());
    let mut lines: Vec<String> = facts.map(|(label, value)| format!("{label:14}{value}")).collect();
    for (table, zonal::Home { zone, member }) in &setup.homes {
        lines.push(format!("{:14}{table} is in {}, with {member}", "", render::clean(zone)));
    }
    for host in &group.hosts {
        let role = if host.is_witness { "witness" } else { "member" };
        lines.push(format!("{role:14}{} at {}", host.name, host.address));
    }
    lines.push(format!("\nKeep {} safe and off the members: it has the CA's key.", render::clean(dir)));
    lines.extend(warnings.iter().map(|warning| format!("warning: {}", render::clean(warning))));
    lines.push("\nnext, and read any script before you run it:".to_owned());
    lines.extend(next.iter().map(|step| format!("  {}", render::clean(step))));
    lines.join("\n") + "\n"
}

fn words(values: &[impl ToString]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// `text` as one word of a shell's command.
fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_./".contains(c));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', "'\\''")) }
}
