//! `vipctl drill`: moves the VIP away and back, and shows what a client saw.

mod clients;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use hyper::http::uri::PathAndQuery;
use serde::Serialize;
use tokio::time::{sleep, timeout};
use vipd::model::Vip;
use vipd::proto::{Move, Status, TransferLeaderRequest, TransferLeaderResponse};

use self::clients::{Clients, Seen, Service};
use crate::client::Client;
use crate::error::{Error, Kind};
use crate::render::{self, Column};
use crate::{Output, duration};

/// How long the clients run before a move, and at least after it.
const LEAD_IN: Duration = Duration::from_secs(1);
const LEAD_OUT: Duration = Duration::from_secs(3);

const STATUS_INTERVAL: Duration = Duration::from_millis(500);

/// Move the VIP away and back, and show what a client sees
///
/// Run it on a client's host, with an operator's certificate. It opens 50 connections a second and holds 10, as further
/// clients of the real service. It exits with 1 if one of them fails or breaks.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl drill --port 80 --endpoint https://10.0.1.10:7401 --ca ca.pem --cert operator.pem --key operator.key
  vipctl drill --port 443 --tcp")]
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
    /// The VIP to ask [default: the group's first]
    #[arg(long, value_name = "ADDRESS")]
    vip: Option<std::net::IpAddr>,
    /// The member to move to [default: the best one]
    #[arg(long, value_name = "NAME")]
    to: Option<String>,
    /// How long to wait for EC2, and then for packets to follow the routes
    #[arg(long, value_name = "TIME", default_value = "2m", value_parser = duration::parse)]
    wait: Duration,
    /// Move even if that is known to reset the open connections of real clients
    #[arg(long)]
    force: bool,
}

/// One move, and what became of the clients.
#[derive(Serialize)]
struct Leg {
    #[serde(rename = "move")]
    moved: Move,
    #[serde(flatten)]
    seen: Seen,
    /// From the first call to EC2 until it showed every route.
    ec2_ms: Option<f64>,
    /// How long packets followed the old route after that. `None` if it was not measured.
    route_lag_ms: Option<u64>,
    /// Whether packets followed the new route within `--wait`.
    has_followed: bool,
}

#[derive(Serialize)]
struct Page<'a> {
    service: SocketAddr,
    moves: &'a [Leg],
}

struct Drill<'a> {
    client: &'a Client,
    service: Service,
    wait: Duration,
}

pub async fn run(client: &Client, output: Output, arguments: Arguments) -> Result<ExitCode, Error> {
    let status = client.connect(client.deadline()).await?.status(client.deadline()).await?;
    let address = SocketAddr::new(vip(&status, &arguments)?, arguments.port);
    let service = Service { address, path: (!arguments.tcp).then_some(arguments.path) };
    let drill = Drill { client, service, wait: arguments.wait };
    let (there, back) = drill.plan(&status, arguments.to, arguments.force).await?;

    let mut legs = Vec::new();
    let mut outcome = Ok(());
    for to in [there, back.clone()] {
        if output == Output::Table {
            render::complain(&format!("moving the VIP to {}\n", render::clean(&to)));
        }
        match drill.leg(to).await {
            Ok(leg) => legs.push(leg),
            Err(error) => {
                outcome = Err(Error {
                    next: format!("{}; {back} owned the VIP before the drill", error.next),
                    ..error
                });
                break;
            }
        }
    }
    match output {
        // A program reads one value.
        Output::Json if outcome.is_ok() => {
            render::print(&render::json(&Page { service: address, moves: &legs })?)?
        }
        Output::Table if !legs.is_empty() => render::print(&table(&legs))?,
        Output::Json | Output::Table => {}
    }
    let is_clean = legs.iter().all(|leg| leg.seen.new_failed + leg.seen.held_broken == 0 && leg.has_followed);
    outcome.map(|()| if is_clean { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn vip(status: &Status, arguments: &Arguments) -> Result<std::net::IpAddr, Error> {
    let mut vips = status.vips.iter().filter_map(|vip| vip.address.parse::<Vip>().ok()).map(|vip| vip.ip());
    vips.find(|vip| arguments.vip.is_none_or(|asked| asked == *vip)).ok_or_else(|| {
        Error::new(Kind::Usage, "the group does not have this VIP", "vipctl routes shows its VIPs")
    })
}

impl Drill<'_> {
    /// Checks that the drill is safe and would measure something. Returns the member to move to, and the owner.
    async fn plan(
        &self,
        status: &Status,
        to: Option<String>,
        force: bool,
    ) -> Result<(String, String), Error> {
        let refused = |cause: String, next| Err(Error::new(Kind::Refused, cause, next));
        let own = vipd::net::survey::network().await.map(|network| network.addresses).unwrap_or_default();
        let is_here = |peer: &str| peer.parse::<SocketAddr>().is_ok_and(|peer| own.contains(&peer.ip()));
        if let Some(member) = status.members.iter().find(|member| !member.witness && is_here(&member.peer)) {
            let cause = format!(
                "this host is the member {}, whose own connections say nothing about the routes",
                member.name
            );
            return refused(cause, "run it on a client's host, with --endpoint https://MEMBER:7401");
        }
        let Some(owner) = status.owner.clone().filter(|_| status.state == "steady") else {
            return refused(format!("the group is {}, not steady", status.state), "vipctl status says why");
        };
        if let Err(why) = self.service.try_once().await {
            let cause = format!("{} does not answer before any move: {why}", self.service.address);
            return refused(
                cause,
                "check --port, --path and --tcp, and this host's route table and security group",
            );
        }
        let would = self.transfer(to, true).await?;
        if !would.warnings.is_empty() && !force {
            return refused(would.warnings.join("; "), "vipctl doctor says what to change; or add --force");
        }
        Ok((would.last_move.unwrap_or_default().to, owner))
    }

    async fn leg(&self, to: String) -> Result<Leg, Error> {
        let clients = Clients::start(&self.service);
        sleep(LEAD_IN).await;
        let moved = match self.transfer(Some(to), false).await {
            Ok(answer) => answer.last_move.unwrap_or_default(),
            Err(error) => {
                let Seen { new_failed, held_broken, .. } = clients.finish().await;
                let cause = format!(
                    "{error}; meanwhile {new_failed} new connections failed, and {held_broken} held ones broke"
                );
                return Err(Error { cause, ..error });
            }
        };
        let following = timeout(
            self.wait + LEAD_OUT,
            self.until_packets_follow(moved.from.as_deref().unwrap_or_default()),
        )
        .await;
        let (has_followed, route_lag_ms) = (following.is_ok(), following.ok().flatten());
        let ec2_ms =
            moved.phases_ms.as_ref().and_then(|phases| Some(phases.route? + phases.verify.unwrap_or(0.0)));
        Ok(Leg { moved, seen: clients.finish().await, ec2_ms, route_lag_ms, has_followed })
    }

    async fn transfer(&self, to: Option<String>, dry_run: bool) -> Result<TransferLeaderResponse, Error> {
        let wait_ms = u64::try_from(self.wait.as_millis()).unwrap_or(u64::MAX);
        let request = TransferLeaderRequest { to, wait_ms, dry_run, force: false };
        let mut session = self.client.connect(self.client.deadline()).await?;
        session.transfer_leader(request, self.client.deadline() + self.wait).await
    }

    /// Waits until no packet enters at the former owner any more. Returns the lag that it has measured.
    async fn until_packets_follow(&self, former: &str) -> Option<u64> {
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

fn table(legs: &[Leg]) -> String {
    let heads = ["NEW", "FAILED", "SLOWEST MS", "HELD", "BROKEN", "EC2 MS", "ROUTE LAG MS"];
    let columns: Vec<Column> = [Column::left("MOVE")].into_iter().chain(heads.map(Column::right)).collect();
    let row = |Leg { moved, seen, ec2_ms, route_lag_ms, has_followed }: &Leg| {
        vec![
            render::clean(&format!("{} -> {}", moved.from.as_deref().unwrap_or_default(), moved.to)),
            (seen.new_answered + seen.new_failed).to_string(),
            seen.new_failed.to_string(),
            format!("{:.0}", seen.slowest_ms),
            (seen.held_kept + seen.held_broken).to_string(),
            seen.held_broken.to_string(),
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
    if let Some(why) = legs.iter().find_map(|leg| leg.seen.first_failure.as_ref()) {
        text += &format!(
            "The first failure: {}. See docs/FORWARDING.md, \"What it needs\".\n",
            render::clean(why)
        );
    }
    text
}
