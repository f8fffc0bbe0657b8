//! `vipctl init` generates all the files that a group needs. It runs on the operator's machine.
//!
//! ```text
//!   group.toml, arguments, EC2 --setup--> Setup --files--> CA, bundles, aws.sh
//!                                           |
//!                earlier runs --history--> steps
//! ```

mod departures;
mod description;
mod discovery;
mod elastic;
mod exposure;
mod fault;
mod files;
mod filter;
mod groups;
mod history;
mod revisions;
mod rules;
mod script;
mod setup;
mod step;
mod steps;
mod untracked;
mod zonal;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipd_config::KeyChange;
use vipd_config::bundle::Host;
use vipd_model::{AllocationId, Name, RouteTableId, Routing, Vip};

use self::description::Description;
use self::discovery::Vpc;
use self::filter::Filter;
use self::groups::Review;
pub(crate) use self::history::has_run_in;
use self::history::{History, Run};
use self::setup::{Cidr, Completed, HostArgument, Setup};
use self::step::Step;
use self::steps::Planner;
use crate::error::{Error, Kind};
use crate::{Output, certs, iam_policy, render};

/// Prepare or change a cluster: a CA, a bundle for each host, and a script for AWS
///
/// Run it on your own machine, not on a member. It changes nothing in AWS. With the AWS CLI and credentials it finds
/// the hosts' zones and the VPC's route tables, proposes a VIP, and checks the security groups. It writes the result to
/// group.toml. To change the cluster, edit that file or name further values, and run it again: it prints the steps that
/// are needed. If nothing has changed, the steps renew the certificates.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --port 443 --required-backend shop
  vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 443 --required-backend shop \\
              --elastic-ip eipalloc-0a1b2c3d --clients 0.0.0.0/0
  vipctl init lb-1=10.0.1.10 lb-2=10.0.2.10 --witness 10.0.3.10 --port 80 --required-backend shop \\
              --vip 192.168.77.10 --route-table rtb-0a")]
pub(crate) struct Arguments {
    /// The hosts with HAProxy, by private IPv4 address or instance id. Without a name, a member is named after its zone
    #[arg(value_name = "[NAME=]ADDRESS")]
    hosts: Vec<HostArgument>,
    /// A host that only votes. Two hosts with HAProxy need one
    #[arg(long = "witness", value_name = "[NAME=]ADDRESS")]
    witnesses: Vec<HostArgument>,
    /// The VIP, outside the VPC's CIDRs [default: an address that no route table has]
    #[arg(long = "vip", value_name = "ADDRESS", value_parser = vip)]
    vips: Vec<Vip>,
    /// A route table of the clients [default: all of the VPC's tables that are in use by subnets]
    #[arg(long = "route-table", value_name = "ID")]
    route_tables: Vec<RouteTableId>,
    /// An Elastic IP for clients on the internet. Without --vip and --route-table the cluster has only Elastic IPs
    #[arg(long = "elastic-ip", value_name = "ALLOCATION_ID")]
    elastic_ips: Vec<AllocationId>,
    /// single: one member serves all clients. zonal: each zone's member serves that zone [default: as before, or single]
    #[arg(long, value_name = "MODE", value_parser = routing)]
    routing: Option<Routing>,
    /// A port of HAProxy that the script opens for the clients
    #[arg(long = "port", value_name = "PORT", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    ports: Vec<u16>,
    /// A backend in haproxy.cfg whose failure on one member moves that member's clients
    #[arg(long = "required-backend", value_name = "NAME", value_delimiter = ',')]
    required_backends: Vec<String>,
    /// Where the clients are; 0.0.0.0/0 is the internet [default for a VIP: the VPC's CIDRs]
    #[arg(long, value_name = "CIDR")]
    clients: Vec<Cidr>,
    /// End the security groups' connection tracking: also open the ports to 0.0.0.0/0, so that HAProxy has to limit the
    /// clients. Refused while an interface in those groups has or would get a public address
    #[arg(long)]
    untracked: bool,
    /// Let aws.sh change a security group or a role that other instances have too. Those instances then get the same
    /// open ports and the same permissions as the members
    #[arg(long)]
    accept_sharing: bool,
    /// A network from which operators run vipctl, for example for a drill. Also issues an operator's certificate
    #[arg(long, value_name = "CIDR")]
    operators: Vec<Cidr>,
    /// The VPC, if several have hosts with these addresses
    #[arg(long, value_name = "ID", value_parser = vpc)]
    vpc: Option<String>,
    /// The hosts' region [default: as before, or that of the AWS CLI]
    #[arg(long, value_parser = iam_policy::region)]
    region: Option<String>,
    /// The profile of the AWS CLI, also for aws.sh
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// Do not ask AWS. It then needs --vip and --route-table, or --elastic-ip
    #[arg(long)]
    offline: bool,
    /// The cluster's name [default: that of the directory's CA, or edge]
    #[arg(long, value_name = "NAME", value_parser = certs::issue::name)]
    cluster: Option<Name>,
    /// The directory for all files. It holds the CA's key, so keep it off the members [default: the cluster's name]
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
    whole.parse().map_err(|error: vipd_model::ParseError| error.to_string())
}

fn routing(text: &str) -> Result<Routing, &'static str> {
    text.parse().map_err(|_| "write single or zonal")
}

fn vpc(text: &str) -> Result<String, &'static str> {
    let is_id = text.strip_prefix("vpc-").is_some_and(|id| id.chars().all(|c| c.is_ascii_alphanumeric()));
    is_id.then(|| text.to_owned()).ok_or("write the id as AWS does, for instance vpc-0a1b2c3d")
}

#[derive(Serialize)]
struct Page<'a> {
    dir: &'a Path,
    #[serde(flatten)]
    setup: &'a Setup,
    #[serde(skip_serializing_if = "Option::is_none")]
    security_groups: Option<&'a Review>,
    /// The lines for `haproxy.cfg` that admit only the clients. Set if the security groups no longer do that.
    #[serde(skip_serializing_if = "Option::is_none")]
    haproxy_filter: Option<String>,
    /// The configuration keys that have changed since the last run.
    changes: Vec<KeyChange>,
    /// The members whose former hosts' certificates this run has revoked.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    revoked: Vec<Name>,
    warnings: Vec<String>,
    /// Steps from earlier runs that must be complete before `next`. The operator may already have done them.
    if_unfinished: Vec<String>,
    next: Vec<String>,
    /// An alternative to `next` that omits the previous run's steps. If `aws.sh` has not run since then, `next` repeats
    /// those steps, although the operator may have done them by other means. `None` if it would equal `next`.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_if_done: Option<Vec<String>>,
    #[serde(skip)]
    is_renewal: bool,
}

pub(crate) fn run(arguments: &Arguments, output: Output) -> Result<ExitCode, Error> {
    let dir = &directory(arguments);
    let dir_word = &shell_word(&dir.to_string_lossy());
    let mut history = History::read(dir)?;
    let Described { completed: Completed { setup, vpc, mut warnings }, text, listed } =
        describe(dir, &history, arguments)?;
    history.adopt_if_it_grows(dir, listed.as_ref(), &setup);
    if let Some(listed) = &listed {
        history.note_lost(&listed.group, &setup.group);
    }
    let (last, done) = (history.last.as_ref(), history.done.as_ref());
    if let Some(done) = done {
        steps::check(&done.setup.group, &setup.group)?;
    }
    let vpc = read_vpc(&setup, vpc, arguments);
    untracked::check(&setup, last.map(|run| &run.setup), vpc.as_ref().map_err(String::as_str), dir_word)?;
    let filter = vpc.as_ref().map(|vpc| Filter::read(&setup, vpc, dir)).unwrap_or_default();
    let Survey { review, owner, gone } = survey(&setup, vpc, last.map(|run| &run.setup), arguments, dir_word);
    warnings.extend(review.iter().flat_map(|review| review.warnings.clone()));
    warnings.extend(filter.warnings);
    warnings.extend(script::warnings(&setup));

    let ca = files::ca(dir, &setup.group.cluster)?;
    let departures = last.map(|last| departures::revoke(dir, &ca, last, &setup.group)).transpose()?;
    let (revoked, unknown): (Vec<_>, Vec<_>) =
        departures.into_iter().flatten().partition(|departure| departure.certificates > 0);
    warnings.extend(unknown.iter().map(|departure| departure.warning(dir_word)));

    let run = Run::new(dir, setup);
    let planner = Planner { history: &history, owner: owner.as_ref(), gone: &gone };
    let (next, next_if_done) = (planner.between(done, &run), planner.between(last, &run));
    let unfinished = history.reminders(&next);
    if let Some(done) = done {
        warnings.extend(planner.warnings(&done.setup.group, &run.setup.group, &next));
    }
    let joining = departures::joining(&next, &unfinished);
    files::write(dir, &ca, &joining, &run.setup, &text, &history, owner.as_ref())?;
    history.write(dir, &run, &next)?;

    let commands = |steps: &[Step]| steps.iter().map(|step| step.command(dir_word)).collect();
    let changes =
        |last: &Run| description::document(&last.setup).changes_to(&description::document(&run.setup));
    let page = Page {
        dir,
        setup: &run.setup,
        security_groups: review.as_ref(),
        haproxy_filter: (!filter.lines.is_empty()).then(|| filter.lines.join("\n")),
        changes: last.map(changes).unwrap_or_default(),
        revoked: revoked.into_iter().map(|departure| departure.host.name).collect(),
        warnings,
        if_unfinished: commands(&unfinished),
        next: commands(&next),
        next_if_done: (next_if_done != next).then(|| commands(&next_if_done)),
        is_renewal: last.zip(done).is_some_and(|(last, done)| run.repeats(last) && run.repeats(done)),
    };
    match output {
        Output::Json => render::print(&render::json(&page)?)?,
        Output::Table => render::print(&(summary(&page) + &instructions(&page)))?,
    }
    Ok(ExitCode::SUCCESS)
}

struct Described {
    completed: Completed,
    /// The new text of `group.toml`.
    text: String,
    /// The group as the files have described it, without the arguments. `None` if there is no `group.toml`.
    listed: Option<Setup>,
}

/// Builds the group's configuration from the files in `dir`, the arguments and EC2.
fn describe(dir: &Path, history: &History, arguments: &Arguments) -> Result<Described, Error> {
    let file = Description::read(dir)?;
    let named =
        arguments.cluster.clone().or_else(|| file.as_ref().filter(|_| !files::has_ca(dir))?.cluster());
    let cluster = files::cluster(dir, named.as_ref())?;
    if history.is_adopted && file.is_none() {
        check_adoption(dir, arguments)?;
    }
    let last = history.last.as_ref().map(|run| &run.setup);
    let known = last.cloned().unwrap_or_else(|| Setup::empty(cluster));
    let read = file.as_ref().map(|file| file.setup(&known)).transpose()?;
    let edited = read.clone().unwrap_or(known);
    let listed = file.is_some().then(|| edited.clone());
    let mut completed = edited.complete(last, arguments, file.as_ref())?;
    if last.is_none() && !history.is_adopted {
        completed.setup.add_defaults_of_new_cluster();
    }
    let text = match file.zip(read) {
        Some((file, read)) => file.updated(&read, &completed.setup),
        None => description::text(&completed.setup),
    };
    Ok(Described { completed, text, listed })
}

/// What the VPC shows of the group.
struct Survey {
    review: Option<Review>,
    /// The member that the routes of a running group point to.
    owner: Option<Name>,
    /// The members whose instance no longer exists.
    gone: Vec<Name>,
}

/// Reads the VPC, unless `vpc` has it already. Otherwise returns the reason: most clusters can be set up without it.
fn read_vpc(setup: &Setup, vpc: Option<Vpc>, arguments: &Arguments) -> Result<Vpc, String> {
    match vpc {
        Some(vpc) => Ok(vpc),
        None if arguments.offline => Err("--offline is set".to_owned()),
        None => setup.find_vpc().map_err(|error| error.to_string()),
    }
}

fn survey(
    setup: &Setup,
    vpc: Result<Vpc, String>,
    last: Option<&Setup>,
    arguments: &Arguments,
    dir: &str,
) -> Survey {
    let init = format!("vipctl init --dir {dir}");
    let review = needs_review(setup, last, arguments)
        .then(|| groups::review(setup, vpc.as_ref().map_err(Clone::clone), &init));
    let vpc = vpc.ok().filter(|_| last.is_some());
    let is_gone = |host: &&Host| {
        !host.is_witness && vpc.as_ref().is_some_and(|vpc| vpc.interface(host.address).is_none())
    };
    let gone = setup.group.hosts.iter().filter(is_gone).map(|host| host.name.clone()).collect();
    Survey { review, owner: vpc.and_then(|vpc| setup.owner(&vpc)), gone }
}

/// Returns the group's directory: `--dir`, or by default a directory named after the group. If the default directory is
/// missing, falls back to the current directory, provided that it contains a group. `--cluster` disables this fallback.
fn directory(arguments: &Arguments) -> PathBuf {
    let usual = PathBuf::from(arguments.cluster.as_ref().map_or(DEFAULT_CLUSTER, Name::as_str));
    let here = Path::new(".");
    let holds_group = files::has_ca(here) && has_run_in(here);
    let is_here = holds_group && arguments.cluster.is_none() && !usual.exists();
    arguments.dir.clone().unwrap_or(if is_here { here.to_owned() } else { usual })
}

/// Checks that the arguments specify the routes or Elastic IPs explicitly. This is required when `init` adopts a
/// running group, because guessed routes would not match that group's configuration.
fn check_adoption(dir: &Path, arguments: &Arguments) -> Result<(), Error> {
    let names_addresses = match (arguments.vips.is_empty(), arguments.route_tables.is_empty()) {
        (false, false) => true,
        (true, true) => !arguments.elastic_ips.is_empty(),
        (true, false) | (false, true) => false,
    };
    if names_addresses {
        return Ok(());
    }
    let cause = format!("{} has the CA of a cluster that vipctl init has not made", dir.display());
    Err(Error::new(
        Kind::Usage,
        cause,
        "name each NAME=ADDRESS, --vip, --route-table and --elastic-ip of its vipd.toml",
    ))
}

/// Returns true if this run should review the security groups. A group without VIPs needs no review, because only VIP
/// traffic is forwarded.
fn needs_review(setup: &Setup, last: Option<&Setup>, arguments: &Arguments) -> bool {
    let is_asked = !arguments.ports.is_empty() || !arguments.clients.is_empty() || arguments.untracked;
    let has_news = last.is_none_or(|last| !script::covers(last, setup));
    (is_asked || has_news) && !setup.group.vips.is_empty()
}

fn summary(page: &Page<'_>) -> String {
    let Page { dir, setup, security_groups, haproxy_filter, changes, revoked, warnings, .. } = page;
    let group = &setup.group;
    let facts = [
        ("group", group.cluster.to_string()),
        ("VIP", words(&group.vips)),
        ("Elastic IPs", words(&group.elastic_ips)),
        ("route tables", words(&group.route_tables)),
        ("routing", if group.is_zonal { Routing::Zonal.into_str() } else { "" }.to_owned()),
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
    if let Some(tracks) = security_groups.and_then(|review| review.tracks_clients) {
        let verb = if tracks { "track" } else { "do not track" };
        lines.push(format!("{:14}the security groups {verb} the clients' connections", "tracking"));
    }
    if let Some(allows) = security_groups.and_then(|review| review.allows_forwarding) {
        let verb = if allows { "allow" } else { "do not allow" };
        lines.push(format!("{:14}the outbound rules {verb} it", "forwarding"));
    }
    let dir = render::clean(&dir.to_string_lossy());
    lines.extend(
        changes.iter().map(|change| format!("{:14}{}", "changed", render::clean(&change.to_string()))),
    );
    for name in revoked {
        lines
            .push(format!("{:14}the earlier certificates of {name}; the steps put that in force", "revoked"));
    }
    lines.push(format!(
        "\n{dir}/group.toml describes the cluster. Keep {dir} safe and off the members: it has the CA's key."
    ));
    lines.extend(warnings.iter().map(|warning| format!("warning: {}", render::clean(warning))));
    if let Some(offer) = security_groups.and_then(|review| review.offer.as_ref()) {
        lines.push(format!("\noptional, to end the tracking; {}:", offer.caution));
        lines.extend(offer.commands.iter().map(|command| format!("  {}", render::clean(command))));
    }
    if let Some(filter) = haproxy_filter {
        lines.push(
            "\naws.sh opens the ports to everybody. First add this filter to each frontend that serves a port in dst_port.\n\
             If init has printed one before, replace that one, and keep your own changes to it:"
                .to_owned(),
        );
        lines.extend(filter.lines().map(|line| format!("  {line}")));
        lines.push(
            "Behind an internet-facing Network Load Balancer, only the filter keeps the internet out.\n\
             If the hosts run containers, adapt the filter: docs/FORWARDING.md, \"Security groups\"."
                .to_owned(),
        );
    }
    lines.join("\n") + "\n"
}

fn instructions(page: &Page<'_>) -> String {
    let section = |title: &str, steps: &[String]| {
        let lines: Vec<String> = steps.iter().map(|step| format!("  {}\n", render::clean(step))).collect();
        if lines.is_empty() { String::new() } else { format!("\n{title}:\n{}", lines.concat()) }
    };
    let renewal = "The cluster is as in the last run. The steps renew the certificates, and apply any change that a host \
                   lacks. To renew only, write --replace instead of --replace-all.\n";
    [
        if page.is_renewal { renewal } else { "" }.to_owned(),
        section("first, if you have not finished these steps of an earlier run", &page.if_unfinished),
        section("next, in this order; read each script before you run it", &page.next),
        section(
            "aws.sh has not run since the last vipctl init, so the steps above include that run's. If you have carried \
             those out in another way, take these instead",
            page.next_if_done.as_deref().unwrap_or_default(),
        ),
    ]
    .concat()
}

fn words(values: &[impl ToString]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Quotes `text` as a single shell word.
fn shell_word(text: &str) -> String {
    crate::import::command::in_shell(&[text])
}
