//! `vipctl drill`: moves the VIP away and back, and shows what a client saw.

mod causes;
mod clients;
mod signals;
mod watch;
mod zonal;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use hyper::http::uri::PathAndQuery;
use serde::Serialize;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use vipd_api::problem;
use vipd_api::proto::{Move, Problem, Status, TransferLeaderRequest, TransferLeaderResponse, VipRoutes};
use vipd_api::relay::targets;
use vipd_api::routes::{elastic_ips_move, is_zonal};
use vipd_api::words::ClusterState;
use vipd_cli::console::{self, Output};
use vipd_cli::duration;
use vipd_cli::error::{Error, Kind};
use vipd_cli::render::{self, Column};
use vipd_client::Client;
use vipd_model::Vip;

use self::causes::{Cause, Circumstances};
use self::clients::{Clients, Failure, Frontend, Seen};

/// How long the clients run before a move, and the minimum time that they run after the move.
const LEAD_IN: Duration = Duration::from_secs(1);
const LEAD_OUT: Duration = Duration::from_secs(3);

/// How long to wait for the move of an Elastic IP to take effect, which takes several seconds in AWS. This is a
/// fallback: normally the drill detects the move when a held connection breaks.
const ASSOCIATION_WAIT: Duration = Duration::from_secs(10);

const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// The pause between two attempts whose success ends a measured time.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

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
pub struct Arguments {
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

/// One move of the drill, and its effect on the clients' connections.
#[derive(Serialize)]
struct Leg {
    #[serde(rename = "move")]
    moved: Move,
    #[serde(flatten)]
    seen: Seen,
    /// The time from the first EC2 call until EC2 reported all routes as changed.
    ec2_ms: Option<f64>,
    /// How long packets took to follow the new route after EC2 showed it. `None` if it was not measured.
    route_lag_ms: Option<u64>,
    /// Whether packets followed the new route within `--wait`.
    has_followed: bool,
    likely_causes: Vec<Cause>,
}

#[derive(Serialize)]
struct Page<'a> {
    service: SocketAddr,
    is_elastic_ip: bool,
    moves: &'a [Leg],
}

struct Drill<'a> {
    client: &'a Client,
    output: Output,
    frontend: Frontend,
    is_elastic_ip: bool,
    /// The members whose forwarding does not work, according to the cluster's status.
    without_forwarding: Vec<String>,
    wait: Duration,
    force: bool,
}

pub async fn run(client: &Client, output: Output, arguments: Arguments) -> Result<ExitCode, Error> {
    let status = client.connect(client.deadline()).await?.status(client.deadline()).await?;
    let (ip, is_elastic_ip) = vip(&status, &arguments)?;
    check_options(&status, &arguments)?;
    let address = SocketAddr::new(ip, arguments.port);
    let frontend = Frontend { address, path: (!arguments.tcp).then_some(arguments.path) };
    let without_forwarding = targets(&status.members).filter(|(_, why)| !why.is_empty());
    let without_forwarding = without_forwarding.map(|(member, _)| member.name.clone()).collect();
    let drill = Drill {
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
        drill.there_and_back(&status, arguments.to, owner, &mut legs).await
    };
    match output {
        // JSON output must be a single value, so after a failure only the error is printed.
        Output::Json if outcome.is_ok() => {
            console::print_json(&Page { service: address, is_elastic_ip, moves: &legs })?
        }
        Output::Table if !legs.is_empty() => console::print(&table(&legs, is_elastic_ip))?,
        Output::Json | Output::Table => {}
    }
    // Moving an Elastic IP always resets connections, so in that case only require that packets reach the new member.
    let is_clean =
        |leg: &Leg| leg.has_followed && (is_elastic_ip || leg.seen.new_failed + leg.seen.held_broken == 0);
    outcome.map(|()| if legs.iter().all(is_clean) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns the address that the drill connects to, and whether it is an Elastic IP.
fn vip(status: &Status, arguments: &Arguments) -> Result<(IpAddr, bool), Error> {
    let mut vips = status.vips.iter().filter_map(|vip| Some((address_of(vip)?, vip.allocation.is_some())));
    vips.find(|(ip, _)| arguments.vip.is_none_or(|asked| asked == *ip)).ok_or_else(|| {
        Error::new(Kind::Usage, "the cluster does not have this VIP", "vipctl routes shows its VIPs")
    })
}

/// Returns the IP address of `vip`. Returns `None` for an Elastic IP that the cluster has not yet looked up in EC2.
fn address_of(vip: &VipRoutes) -> Option<IpAddr> {
    vip.address.parse::<Vip>().ok().map(|vip| vip.ip())
}

fn check_options(status: &Status, arguments: &Arguments) -> Result<(), Error> {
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
    Err(Error::new(Kind::Usage, cause, next))
}

/// Refuses to run on a member's host.
async fn check_host(status: &Status) -> Result<(), Error> {
    let own = vipd_net::survey::network().await.map(|network| network.addresses).unwrap_or_default();
    let is_here = |peer: &str| peer.parse::<SocketAddr>().is_ok_and(|peer| own.contains(&peer.ip()));
    let Some(member) = status.members.iter().find(|member| !member.witness && is_here(&member.peer)) else {
        return Ok(());
    };
    let cause = format!(
        "this host is the member {}, whose own connections say nothing about the routes",
        member.name
    );
    Err(Error::new(Kind::Refused, cause, "run it on a client's host, with --endpoint https://MEMBER:7401"))
}

fn steady_owner(status: &Status) -> Result<String, Error> {
    status.owner.clone().filter(|_| status.state() == ClusterState::Steady).ok_or_else(|| {
        let cause = format!("the cluster is {}, not steady", status.state);
        Error::new(Kind::Refused, cause, "vipctl status says why")
    })
}

impl Drill<'_> {
    /// Refuses to start unless the service answers, because a wrong option would otherwise look like an outage.
    async fn check_service(&self) -> Result<(), Error> {
        self.frontend.try_once().await.map(drop).map_err(|why| {
            let cause = format!("{} does not answer before any move: {why}", self.frontend.address);
            let next = "check --port, --path and --tcp, and this host's route table and security group";
            Error::new(Kind::Refused, cause, next)
        })
    }

    /// Returns an error if moving away from `member` would reset real clients' connections. `--force` skips this check.
    fn check_resets(&self, status: &Status, member: &str, resets: &[String]) -> Result<(), Error> {
        if resets.is_empty() || self.force {
            return Ok(());
        }
        let next = match elastic_ips_move(status, member) {
            Some(_) => "add --force at a time when your clients tolerate two resets",
            None => "vipctl doctor says what to change; or add --force",
        };
        Err(Error::new(Kind::Refused, resets.join("; "), next))
    }

    fn tell(&self, progress: &str) {
        if self.output == Output::Table {
            console::complain(&format!("{}\n", render::clean(progress)));
        }
    }

    /// Runs the drill for single routing: transfers the leadership to another member, and then back.
    async fn there_and_back(
        &self,
        status: &Status,
        to: Option<String>,
        owner: String,
        legs: &mut Vec<Leg>,
    ) -> Result<(), Error> {
        let would = self.transfer(to, true).await?;
        self.check_resets(status, &owner, &would.warnings)?;
        for to in [would.last_move.unwrap_or_default().to, owner.clone()] {
            self.tell(&format!("moving the VIP to {to}"));
            let leg = self.leg(to).await;
            legs.push(leg.map_err(|error| Error {
                next: format!("{}; {owner} owned the VIP before the drill", error.next),
                ..error
            })?);
        }
        Ok(())
    }

    async fn leg(&self, to: String) -> Result<Leg, Error> {
        let clients = Clients::start(&self.frontend);
        sleep(LEAD_IN).await;
        let moved = match self.move_to(&to).await {
            Ok(moved) => moved,
            Err(error) => return Err(with_damage(error, clients).await),
        };
        let ec2_ms =
            moved.phases_ms.as_ref().and_then(|phases| Some(phases.route? + phases.verify.unwrap_or(0.0)));
        let former = moved.from.clone().unwrap_or_default();
        Ok(self.finish(clients, moved, ec2_ms, self.until_packets_leave(&former)).await)
    }

    /// Keeps the clients running after EC2 has confirmed a move, until packets take the new path. For a VIP,
    /// `until_routed` does the waiting and returns the route lag.
    async fn finish(
        &self,
        clients: Clients,
        moved: Move,
        ec2_ms: Option<f64>,
        until_routed: impl Future<Output = Option<u64>>,
    ) -> Leg {
        let following = if self.is_elastic_ip {
            timeout(self.wait + ASSOCIATION_WAIT, self.until_associated(&clients)).await
        } else {
            timeout(self.wait + LEAD_OUT, until_routed).await
        };
        let (has_followed, route_lag_ms) = (following.is_ok(), following.ok().flatten());
        let seen = clients.finish().await;
        let likely_causes = self.likely_causes(&moved, &seen, has_followed).await;
        Leg { moved, seen, ec2_ms, route_lag_ms, has_followed, likely_causes }
    }

    async fn likely_causes(&self, moved: &Move, seen: &Seen, has_followed: bool) -> Vec<Cause> {
        // Report no cause, because moving an Elastic IP is expected to break connections.
        if self.is_elastic_ip {
            return Vec::new();
        }
        let is_unreachable = has_followed
            && seen.new_unanswered > 0
            && matches!(self.frontend.try_once().await, Err(Failure::Unanswered));
        // With zonal routing, `from` and `to` may each be a comma-separated list of members.
        let mut members = moved.from.iter().chain([&moved.to]).flat_map(|names| names.split(','));
        let lacks_forwarding = members.any(|name| self.without_forwarding.iter().any(|other| other == name));
        causes::of(seen, Circumstances { is_unreachable, lacks_forwarding })
    }

    /// Waits until the new member responds on the Elastic IP, and returns that time in milliseconds. A broken
    /// connection only shows that the old path has ended, so a new connection has to succeed after it.
    async fn until_associated(&self, clients: &Clients) -> Option<u64> {
        let shown = Instant::now();
        let has_broken = clients.until_broken().await;
        if !has_broken {
            sleep_until(shown + ASSOCIATION_WAIT).await;
        }
        while self.frontend.try_once().await.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
        let lag_ms = u64::try_from(shown.elapsed().as_millis()).ok();
        sleep(LEAD_OUT).await;
        lag_ms.filter(|_| has_broken)
    }

    /// Moves the VIP to `to`. A transfer reports the first failed call to EC2, but the new owner repeats that call.
    async fn move_to(&self, to: &str) -> Result<Move, Error> {
        let deadline = Instant::now() + self.wait;
        match self.transfer(Some(to.to_owned()), false).await {
            Ok(answer) => Ok(answer.last_move.unwrap_or_default()),
            Err(error) => timeout_at(deadline, self.until_steady_at(to)).await.ok().flatten().ok_or(error),
        }
    }

    /// Waits until the cluster is steady, and returns its last move. Returns `None` as soon as `to` is not the owner, or
    /// lacks a permission.
    async fn until_steady_at(&self, to: &str) -> Option<Move> {
        let mut session = None;
        loop {
            let status = crate::status::look(self.client, &mut session).await.ok()?.status;
            let is_denied = |problem: &Problem| {
                problem.kind() == problem::Kind::PermissionDenied
                    && problem.members.iter().any(|name| name == to)
            };
            if status.owner.as_deref() != Some(to) || status.problem_details.iter().any(is_denied) {
                return None;
            }
            if status.state() == ClusterState::Steady {
                return status.last_move;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn transfer(&self, to: Option<String>, dry_run: bool) -> Result<TransferLeaderResponse, Error> {
        let wait_ms = u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX);
        let request = TransferLeaderRequest { to, wait_ms, dry_run, force: false };
        let mut session = self.client.connect(self.client.deadline()).await?;
        session.transfer_leader(request, self.client.deadline() + self.wait).await
    }

    /// Waits until packets stop arriving at the former owner. Returns the route lag that the former owner has measured.
    async fn until_packets_leave(&self, former: &str) -> Option<u64> {
        let mut session = None;
        sleep(LEAD_OUT).await;
        loop {
            if let Ok(view) = crate::status::look(self.client, &mut session).await {
                let relay = view.status.members.into_iter().find(|member| member.name == former)?.relay?;
                if !relay.has_traffic {
                    return relay.route_lag_ms;
                }
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}

/// Stops the clients after a failed move, and appends the number of failed connections to `error`.
async fn with_damage(error: Error, clients: Clients) -> Error {
    let Seen { new_failed, held_broken, .. } = clients.finish().await;
    let cause =
        format!("{error}; meanwhile {new_failed} new connections failed, and {held_broken} held ones broke");
    Error { cause, ..error }
}

fn table(legs: &[Leg], is_elastic_ip: bool) -> String {
    let heads = ["NEW", "FAILED", "SLOWEST MS", "HELD", "BROKEN", "RESET", "HUNG", "EC2 MS", "ROUTE LAG MS"];
    let columns: Vec<Column> = [Column::left("MOVE")].into_iter().chain(heads.map(Column::right)).collect();
    let row = |Leg { moved, seen, ec2_ms, route_lag_ms, has_followed, .. }: &Leg| {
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
            route_lag_ms.map_or(if *has_followed { "-" } else { "not within --wait" }.to_owned(), |ms| {
                ms.to_string()
            }),
        ]
    };
    let mut text = render::table(&columns, legs.iter().map(row));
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
