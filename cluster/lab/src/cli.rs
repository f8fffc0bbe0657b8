//! The command line.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use vip_lab::control::Program;
use vip_lab::ec2::faults::{Because, Garbage};
use vip_lab::ec2::lag::LONGEST_LAG_MS;
use vip_lab::notice::Notice;
use vip_lab::security_groups::{Admits, DEFAULT_CAPACITY};
use vip_lab::spec::Routing;

/// The URL of the router's HTTP proxy (see `spec::PROXY_PORT`).
const OWN_PROXY: &str = "http://10.0.0.2:3128";

/// A VPC with three zones on one machine: real HAProxy and vipd in network namespaces, an EC2 endpoint and IMDS.
///
/// Needs root. Without root, run: unshare -rnm sh -c 'mount -t tmpfs tmpfs /run; vip-lab ...'. Verbs print JSON, except
/// for demo, chaos, watch and load.
#[derive(Parser)]
#[command(name = "vip-lab", version)]
pub struct Cli {
    /// Prefix of the network namespaces. Labs with different names can run at the same time (default vip; for demo
    /// and chaos, their name).
    #[arg(long, global = true)]
    pub name: Option<String>,
    /// Where state, logs and sockets are (default /run/vip-lab/NAME).
    #[arg(long, global = true)]
    pub dir: Option<PathBuf>,
    #[command(subcommand)]
    pub verb: Verb,
}

#[derive(Subcommand)]
pub enum Verb {
    /// Bring up a lab; one of the same name is taken down first.
    Up(Box<Up>),
    /// End every process and delete the namespaces; logs stay.
    Down,
    /// Start the programs that do not run.
    Start(TargetArgs),
    /// Upgrade or go back: give a member another vipd. It runs from the member's next start on.
    Install {
        /// az-a, a, or all.
        member: String,
        /// The vipd program.
        vipd: PathBuf,
    },
    /// Kill programs (SIGKILL).
    Kill(TargetArgs),
    /// Stop programs (SIGTERM); waits, and prints exit code and time.
    Stop {
        #[command(flatten)]
        whom: TargetArgs,
        /// Seconds to wait for each process.
        #[arg(long, default_value_t = 15)]
        wait: u64,
        /// Stop vipd as systemctl restart does (SIGINT), so that it keeps its clients.
        #[arg(long)]
        for_restart: bool,
    },
    /// Shut a host down as systemd does: tell vipd (SIGPWR), wait for it, stop HAProxy, and drop the host's packets.
    ShutDown {
        /// az-a, or a.
        member: String,
    },
    /// Freeze programs (SIGSTOP).
    Freeze(TargetArgs),
    /// Freeze vipd and HAProxy again and again, as on a host that swaps: 3 s still, 0.5 s running. `continue` ends it.
    Stall {
        /// az-a, or a.
        member: String,
    },
    /// Pause a whole host, as in a live migration: vipd and HAProxy freeze, and packets wait. `continue` ends it.
    Pause {
        /// az-a, or a.
        member: String,
        /// Wait for this many milliseconds, and then end the pause.
        #[arg(long)]
        ms: Option<u64>,
    },
    /// Let frozen programs continue (SIGCONT), and deliver the packets of a paused host.
    Continue(TargetArgs),
    /// Drop a member's packets.
    Cut {
        /// az-a, or a.
        member: String,
        /// What to cut it off from: all is the whole zone, ec2 is the endpoint with IMDS.
        #[arg(long, value_enum, default_value_t = From::All)]
        from: From,
        /// Which packets to drop, seen from the member.
        #[arg(long, value_enum, default_value_t = Direction::Both)]
        direction: Direction,
        /// How many of a hundred packets to drop.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..=100))]
        loss: u8,
    },
    /// Stop dropping a member's packets.
    Heal {
        /// az-a, a, or all.
        member: String,
    },
    /// Narrow the path to the client: the router answers larger packets with ICMP "too big", over IPv4 and IPv6.
    Narrow {
        /// 1280 or more (the hosts have 1500, or --mtu); 0 ends it.
        #[arg(value_parser = mtu)]
        mtu: u16,
    },
    /// Let the members' security groups track connections.
    #[command(subcommand)]
    SecurityGroups(SecurityGroups),
    /// Make EC2 fail in some way, and change it by hand.
    #[command(subcommand)]
    Ec2(Ec2),
    /// Let the metadata service show a notice for a member's host, in place of the one before.
    Notice {
        /// az-a, or a.
        member: String,
        #[arg(value_enum)]
        notice: Notice,
        /// The time that the notice names. The host does not leave by itself.
        #[arg(long = "in", value_name = "SECONDS", default_value_t = 120)]
        in_s: u32,
    },
    /// Switch the metadata service.
    Imds {
        /// Whether it answers; off: 503.
        #[arg(value_enum)]
        on: Option<Switch>,
        /// Whether the role has credentials; off: 404.
        #[arg(long, value_enum)]
        credentials: Option<Switch>,
        /// How many seconds the next credentials last; 3600 at first.
        #[arg(long, value_name = "SECONDS")]
        lifetime: Option<u64>,
    },
    /// Print every call that reached EC2.
    Calls {
        /// Only calls received at this CLOCK_BOOTTIME (ns) or later.
        #[arg(long, default_value_t = 0)]
        since: u64,
    },
    /// Print every route: what EC2 says (member), and where packets go (effective_member).
    Routes,
    /// Print every Elastic IP: what EC2 says (member), and where packets go (effective_member).
    Addresses,
    /// Print the clients' packets and bytes that have crossed a zone since the lab came up; needs up --zone-clients.
    Crossed,
    /// Print processes, cuts and switches.
    Status,
    /// Write the members' vipd.toml again with further settings; processes are left alone.
    Config {
        /// [MEMBER:]section.key=value; an empty value removes the key.
        #[arg(long, required = true)]
        set: Vec<String>,
    },
    /// Run a command in a namespace.
    Ns {
        /// az-a, a, client, client-a, internet or router.
        who: String,
        /// The command.
        #[arg(last = true, required = true)]
        command: Vec<String>,
    },
    /// Run vipctl against a member's socket.
    Vipctl {
        /// az-a, or a.
        member: String,
        /// vipctl's arguments.
        #[arg(last = true)]
        arguments: Vec<String>,
    },
    /// Open one connection after another to the VIP and report what the client saw; ^C or SIGTERM ends it early.
    Load(Load),
    /// Show processes and routes until ^C.
    Watch,
    /// Bring up a lab, break it in three ways under traffic, show what the client saw, take it down.
    ///
    /// With --routing zonal, each zone has a client of its own.
    Demo(Box<Up>),
    /// Bring up a lab, apply random faults under traffic from every zone, judge what the clients got, take it down.
    Chaos(Box<Chaos>),
    /// The lab's daemon; `up` starts it.
    #[command(hide = true)]
    Serve,
}

#[derive(Args)]
pub struct Up {
    /// Leave vipd out: only HAProxy, EC2 and IMDS.
    #[arg(long)]
    pub no_vipd: bool,
    /// The vipd program (default: the one beside vip-lab).
    #[arg(long)]
    pub vipd: Option<PathBuf>,
    /// The HAProxy program.
    #[arg(long, default_value = "haproxy")]
    pub haproxy: PathBuf,
    /// How many zones.
    #[arg(long, default_value_t = 3)]
    pub zones: usize,
    /// How many members; they go round the zones (default: one in each).
    #[arg(long)]
    pub members: Option<usize>,
    /// The MTU of the VPC's links; EC2 has 9001.
    #[arg(long, default_value_t = vip_lab::spec::MTU, value_parser = clap::value_parser!(u16).range(1280..))]
    pub mtu: u16,
    /// How many route tables; the client's subnet uses the first, and the zones take turns.
    #[arg(long, default_value_t = 3)]
    pub tables: usize,
    /// The ENI or member to which every VIP route points at the start, or none.
    #[arg(long, default_value = "a")]
    pub initial_route: String,
    /// An overlay address, as IPv4 /32 or IPv6 /128; `load` asks the first one (default: 192.168.77.10/32).
    #[arg(long)]
    pub vip: Vec<String>,
    /// Give each zone a client (client-a, client-b, ...) that uses the route table of the zone's member.
    #[arg(long)]
    pub zone_clients: bool,
    /// vipd's vip.routing; zonal implies --zone-clients.
    #[arg(long, value_enum)]
    pub routing: Option<Routing>,
    /// Give vipd N Elastic IPs (1 to 4) and each member N secondary addresses, and add the host "internet".
    #[arg(long, value_name = "N")]
    pub elastic_ips: Option<usize>,
    /// Another number of secondary addresses for one member: az-b=0.
    #[arg(long, value_name = "MEMBER=COUNT", value_parser = member_count, requires = "elastic_ips")]
    pub secondary_ips: Vec<(String, usize)>,
    /// Only Elastic IPs: no VIP, no routes, and every source/dest check on.
    #[arg(long, requires = "elastic_ips", conflicts_with_all = ["vip", "initial_route", "route_table"])]
    pub no_overlay: bool,
    /// vipd's Raft profile.
    #[arg(long)]
    pub profile: Option<String>,
    /// vipd's heartbeat, in milliseconds.
    #[arg(long)]
    pub heartbeat: Option<u64>,
    /// vipd's election timeouts, in milliseconds.
    #[arg(long, value_name = "MIN,MAX", value_parser = pair)]
    pub election: Option<(u64, u64)>,
    /// A vipd setting: [MEMBER:]section.key=value; an empty value removes the key.
    #[arg(long)]
    pub set: Vec<String>,
    /// Let the lab's EC2 speak HTTPS, as AWS's does.
    #[arg(long)]
    pub ec2_tls: bool,
    /// Another EC2 endpoint for vipd; the lab's routes do not follow it.
    #[arg(long)]
    pub endpoint_url: Option<String>,
    /// vipd's ENI by member, in place of IMDS: az-a=eni-0123.
    #[arg(long, value_name = "MEMBER=ENI", value_parser = assignment)]
    pub eni: Vec<(String, String)>,
    /// vipd's route tables, in place of the lab's.
    #[arg(long)]
    pub route_table: Vec<String>,
    /// The region of the zones, also of another partition.
    #[arg(long)]
    pub region: Option<String>,
    /// HTTP_PROXY and HTTPS_PROXY for vipd (without a URL: the lab's own, which leads to EC2).
    #[arg(long, num_args = 0..=1, default_missing_value = OWN_PROXY)]
    pub proxy: Option<String>,
}

#[derive(Args)]
pub struct Chaos {
    /// It determines the faults (default: a random one).
    #[arg(long)]
    pub seed: Option<u64>,
    /// The number of the first episode.
    #[arg(long, default_value_t = 0)]
    pub from: u32,
    /// The owner before the first episode, such as az-b (default: whichever member is elected).
    #[arg(long, value_name = "MEMBER")]
    pub owner: Option<String>,
    /// For how long new episodes begin; 0 plays one.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(..=1440))]
    pub minutes: u64,
    /// For how many seconds the lasting faults of an episode stay at least (default: 2 to 8).
    #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u64).range(..=90))]
    pub hold: Option<u64>,
    #[command(flatten)]
    pub up: Up,
}

#[derive(Args)]
pub struct Load {
    /// How many seconds it runs.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3600))]
    pub seconds: u64,
    /// How many milliseconds pass between two new connections.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub every_ms: u64,
    /// Print the report as JSON.
    #[arg(long)]
    pub json: bool,
    /// Write the JSON report to this file at the end; FILE.on appears with the first answer.
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Where the requests come from: client, client-a, internet, router, or a member.
    #[arg(long, default_value = "client")]
    pub from: String,
    /// The address to ask (default: the first VIP; from internet, the first Elastic IP).
    #[arg(long, value_name = "ADDRESS")]
    pub to: Option<IpAddr>,
}

#[derive(Args)]
pub struct TargetArgs {
    /// az-a, a, or all.
    pub member: String,
    /// Only this program; without it, both.
    #[arg(long, value_enum)]
    pub only: Option<Program>,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum From {
    Members,
    Ec2,
    Imds,
    Client,
    All,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Direction {
    Both,
    In,
    Out,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Switch {
    On,
    Off,
}

#[derive(Subcommand)]
pub enum SecurityGroups {
    /// Track the service's TCP connections at each member's interface. Connections that are open now are unknown.
    Track {
        /// Which packets of an unknown connection reach a member.
        #[arg(long, value_enum, default_value = "syn")]
        inbound: Admits,
        /// Which packets of an unknown connection leave a member.
        #[arg(long, value_enum, default_value = "syn")]
        outbound: Admits,
        /// How many connections an interface tracks. Packets of further ones are dropped.
        #[arg(long, default_value_t = DEFAULT_CAPACITY, value_parser = clap::value_parser!(u32).range(1..))]
        capacity: u32,
        /// Forget a connection that has been idle for so long (default: never).
        #[arg(long, value_name = "SECONDS", value_parser = clap::value_parser!(u32).range(1..))]
        idle_timeout: Option<u32>,
    },
    /// Let all packets pass again, as untracked rules do.
    Untrack,
    /// Print how many packets each member's group has dropped.
    Dropped,
}

/// The calls to which a fault applies.
#[derive(Args)]
pub struct CallFilter {
    /// Only this action, such as ReplaceRoute.
    #[arg(long)]
    pub action: Option<String>,
    /// Only this route table or Elastic IP (eipalloc-01).
    #[arg(long)]
    pub table: Option<String>,
    /// Only this member's calls.
    #[arg(long)]
    pub member: Option<String>,
    /// Only this many times.
    #[arg(long)]
    pub times: Option<u64>,
    /// Whether it applies to DryRuns (default: only delay, throttle and deny do).
    #[arg(long, value_enum)]
    pub dry_run: Option<Switch>,
}

#[derive(Subcommand)]
pub enum Ec2 {
    /// Execute calls after half of MS, and answer after all of it.
    Delay {
        ms: u64,
        #[command(flatten)]
        which: CallFilter,
    },
    /// Let packets follow a route change MS after EC2's reads show it. Changes of one route take effect in order.
    Lag {
        /// 0 ends the lag, and the changes that still wait take effect at once.
        #[arg(value_parser = clap::value_parser!(u64).range(..=LONGEST_LAG_MS))]
        ms: u64,
        /// Only this route table, or an Elastic IP (eipalloc-01). Elastic IPs lag by 2000 ms unless named here.
        #[arg(long)]
        table: Option<String>,
    },
    /// Answer RequestLimitExceeded.
    Throttle {
        #[arg(value_enum)]
        on: Switch,
        #[command(flatten)]
        which: CallFilter,
    },
    /// Limit calls as EC2 does, for each action: 50 changes at once and 5 a second, 100 reads at once and 20 a second.
    Budget {
        #[arg(value_enum)]
        on: Switch,
    },
    /// Answer an error code, such as InternalError.
    Error {
        code: String,
        #[command(flatten)]
        which: CallFilter,
    },
    /// Neither execute nor answer calls.
    Hang {
        #[command(flatten)]
        which: CallFilter,
    },
    /// Execute calls MS later, and never answer.
    Late {
        ms: u64,
        #[command(flatten)]
        which: CallFilter,
    },
    /// Execute calls, and never answer.
    Lost {
        #[command(flatten)]
        which: CallFilter,
    },
    /// Answer UnauthorizedOperation for an action.
    Deny {
        action: String,
        #[arg(long)]
        member: Option<String>,
        /// Only this route table or Elastic IP (eipalloc-01).
        #[arg(long)]
        table: Option<String>,
        /// Which policy is to blame.
        #[arg(long, value_enum, default_value = "identity")]
        because: Because,
    },
    /// Execute calls, and answer with nonsense.
    Garbage {
        #[arg(value_enum)]
        what: Garbage,
        #[command(flatten)]
        which: CallFilter,
    },
    /// Let reads show the state of MS ago.
    ReadLag { ms: u64 },
    /// Drop a member's packets to and from the endpoint (IMDS still answers).
    Unreachable { member: String },
    /// End the faults of one kind (delay, lag, throttle, ...), or all and the budget; prints what was in force.
    Clear { kind: Option<String> },
    /// Print the faults in force, and how often each was applied.
    Faults,
    /// Point a route at an ENI, as somebody else would.
    SetRoute {
        #[arg(long)]
        table: String,
        /// ENI or member.
        #[arg(long)]
        eni: String,
        #[arg(long)]
        destination: Option<String>,
    },
    /// Delete a route, as somebody else would.
    DeleteRoute {
        #[arg(long)]
        table: String,
        #[arg(long)]
        destination: Option<String>,
    },
    /// Associate an Elastic IP, as somebody else would.
    Associate {
        /// eipalloc-01, for example.
        #[arg(long)]
        allocation: String,
        /// az-a, or a.
        #[arg(long)]
        member: String,
        /// One of the member's private addresses (default: the primary one, as in EC2).
        #[arg(long)]
        private_ip: Option<Ipv4Addr>,
    },
    /// End the association of an Elastic IP, as somebody else would.
    Disassociate {
        /// eipalloc-01, for example.
        #[arg(long)]
        allocation: String,
    },
    /// Attach or detach the internet gateway; off: no route to it, no translation, and no new association.
    Gateway {
        #[arg(value_enum)]
        on: Switch,
    },
    /// Have a gateway propagate a route into a table. A route that was created there takes precedence.
    Propagate {
        #[arg(long)]
        table: String,
        /// vgw-..., or the ENI that a VPC Route Server advertises; without it the propagation ends.
        #[arg(long)]
        by: Option<String>,
        #[arg(long)]
        destination: Option<String>,
    },
    /// Tag a route table.
    Tag {
        #[arg(long)]
        table: String,
        /// KEY=VALUE, split at the first =.
        #[arg(value_parser = assignment)]
        tag: (String, String),
    },
    /// Remove a tag that was set by hand.
    Untag {
        #[arg(long)]
        table: String,
        key: String,
    },
    /// Switch an ENI's source/dest check, delete the ENI, or bring it back.
    Eni {
        /// ENI or member.
        eni: String,
        #[arg(long, value_enum)]
        source_dest_check: Option<Switch>,
        /// Whether it is deleted; its routes are black holes then.
        #[arg(long, value_enum)]
        gone: Option<Switch>,
    },
}

fn pair(text: &str) -> Result<(u64, u64), String> {
    let parsed =
        text.split_once(',').and_then(|(a, b)| Some((a.trim().parse().ok()?, b.trim().parse().ok()?)));
    parsed.ok_or_else(|| format!("want MIN,MAX in milliseconds, not {text:?}"))
}

fn mtu(text: &str) -> Result<u16, String> {
    let valid = text.parse().ok().filter(|mtu| *mtu == 0 || *mtu >= 1280);
    valid.ok_or_else(|| "want 1280 (IPv6's minimum) to 65535, or 0 to end it".into())
}

fn member_count(text: &str) -> Result<(String, usize), String> {
    let (member, count) = assignment(text)?;
    Ok((member, count.parse().map_err(|_| format!("want MEMBER=COUNT, not {text:?}"))?))
}

fn assignment(text: &str) -> Result<(String, String), String> {
    let split = text.split_once('=').map(|(a, b)| (a.to_owned(), b.to_owned()));
    split.ok_or_else(|| format!("there is no = in {text:?}"))
}
