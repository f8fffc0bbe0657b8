//! The drill with zonal routing. A transfer of the leadership moves no client in that mode, so the drill drains the
//! member that serves this host, and undrains it.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::signals::InterruptSignals;
use vipd_api::proto::{Connection, Member, Move, Route, Status};
use vipd_api::relay::targets;
use vipd_api::routes::elastic_ips_move;

use super::clients::DrillClients;
use super::steps::{DrillLeg, FailoverDrill, LEAD_IN, LEAD_OUT, STATUS_INTERVAL, address_of, with_damage};
use crate::order::{self, Order};
use crate::view::{self, PartialClusterStatus};

/// How long the drain request may stay pending at the leader. On ^C the drill undrains the member. This timeout is
/// short so that a pending drain cannot take effect after that undrain.
const DRAIN_WAIT: Duration = Duration::from_secs(3);

/// How long to keep repeating an order. This is long enough for a leader election to complete.
const ORDER_WAIT: Duration = Duration::from_secs(30);

/// How long to wait for the routes to move back, in addition to `policy.min_hold_s`.
const RETURN_MARGIN: Duration = Duration::from_secs(3);

/// How often the status is read while routes move.
const MOVE_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(
    drill: &FailoverDrill<'_>,
    before: &Status,
    from: Option<String>,
    legs: &mut Vec<DrillLeg>,
) -> Result<(), CliError> {
    let member = serving_member(drill, before, from).await?;
    let resets = targets(&before.members).filter(|(_, why)| !why.is_empty());
    let resets = resets
        .map(|(target, why)| format!("a planned move to {} resets the open connections: {why}", target.name));
    let resets: Vec<String> = resets.chain(elastic_ips_move(before, &member)).collect();
    drill.check_resets(before, &member, &resets)?;

    let mut signals = InterruptSignals::catch(super::interrupted())?;
    let drain = ZonalDrill { drill, before, member: &member };
    let Err(error) = drain.there_and_back(&mut signals, legs).await else { return Ok(()) };
    Err(match drain.insist(Order::Undrain).await {
        Ok(()) => CliError { cause: format!("{error}; {member} is undrained"), ..error },
        Err(stuck) => CliError {
            kind: stuck.kind,
            cause: format!("{error}; {member} may still be drained: {stuck}"),
            next: format!("vipctl undrain {member}"),
            code: None,
        },
    })
}

/// Returns the member that has a new connection from this host. Returns `None` if no member finds it, as behind NAT.
async fn holder_of_own_connection(drill: &FailoverDrill<'_>) -> Option<String> {
    let service = drill.frontend.address;
    let deadline = drill.client.deadline();
    let stream = timeout_at(deadline, TcpStream::connect(service)).await.ok()?.ok()?;
    let connection =
        Connection { client: stream.local_addr().ok()?.to_string(), service: service.to_string() };
    drill.client.connect(deadline).await.ok()?.find_connection(connection, deadline).await
}

/// Returns the member to drain: the one that serves this host. If no member finds this host's connection, and `from` is not
/// given, the drill sends traffic to see which member receives it.
async fn serving_member(
    drill: &FailoverDrill<'_>,
    status: &Status,
    from: Option<String>,
) -> Result<String, CliError> {
    let routes = routes(drill, status);
    let mut assignees = members(routes.iter());
    // Do not use a member that an operator has drained, because the drill's undrain would cancel that drain.
    assignees.retain(|name| !member_of(status, name).is_some_and(|member| member.drained));
    let holder = holder_of_own_connection(drill).await;
    if let Some((from, holder)) = from.as_ref().zip(holder.as_ref())
        && from != holder
        && assignees.contains(from.as_str())
    {
        let cause =
            format!("{holder} serves this host, so a drain of {from} would not move the drill's connections");
        return Err(CliError::new(CliErrorKind::Usage, cause, "leave --from out"));
    }
    if holder.is_none() && assignees.len() > 1 {
        drill.tell(
            "no member finds this host's connection, so the drill cannot verify that its connections move",
        );
    }
    let cause = match from.or(holder) {
        Some(name) if assignees.contains(name.as_str()) => return Ok(name),
        Some(name) => format!("{name} serves no client of {}", drill.frontend.address.ip()),
        None => {
            if assignees.len() > 1 {
                let clients = DrillClients::start(&drill.frontend);
                sleep(LEAD_OUT).await;
                let busy = view::look(drill.client, &mut None).await?.status;
                clients.finish().await;
                assignees.retain(|name| has_traffic(&busy, name));
            }
            let assignees: Vec<&str> = assignees.into_iter().collect();
            if let [name] = assignees[..] {
                return Ok(name.to_owned());
            }
            "vipctl cannot tell which member serves this host".to_owned()
        }
    };
    let choices: Vec<String> = routes.iter().map(describe_assignment).collect();
    Err(CliError::new(
        CliErrorKind::Usage,
        cause,
        format!("name this host's member with --from: {}", choices.join(", ")),
    ))
}

fn describe_assignment(route: &Route) -> String {
    let zone = route.zone.as_ref().map_or_default(|zone| format!(" in {zone}"));
    format!("{} for {}{zone}", route.member.as_deref().unwrap_or("nobody"), route.route_table)
}

struct ZonalDrill<'a> {
    drill: &'a FailoverDrill<'a>,
    before: &'a Status,
    member: &'a str,
}

impl ZonalDrill<'_> {
    async fn there_and_back(
        &self,
        signals: &mut InterruptSignals,
        legs: &mut Vec<DrillLeg>,
    ) -> Result<(), CliError> {
        let drill = self.drill;
        let member = self.member;
        drill.tell(&format!("draining {member}"));
        let clients = DrillClients::start(&drill.frontend);
        signals.unless_received(sleep(LEAD_IN)).await?;
        let began = Instant::now();
        self.drain().await?;
        let (leg, drained) = signals.unless_received(self.away(clients, began)).await??;
        legs.push(leg);
        drill.tell(&format!("undraining {member}"));
        legs.extend(signals.unless_received(self.back(&drained)).await??);
        Ok(())
    }

    /// Drains the member. Returns once the cluster has accepted the drain, although the routes may still be moving.
    async fn drain(&self) -> Result<(), CliError> {
        let client = self.drill.client;
        let request = order::request(Order::Drain, self.member);
        let Err(error) = order::ask(client, request, Some(DRAIN_WAIT)).await else {
            return Ok(());
        };
        let view = view::look(client, &mut None).await;
        let is_drained =
            view.is_ok_and(|view| member_of(&view.status, self.member).is_some_and(|member| member.drained));
        if is_drained { Ok(()) } else { Err(error) }
    }

    /// Repeats `order` for a while, because the cluster refuses it during a handover.
    async fn insist(&self, order: Order) -> Result<(), CliError> {
        let deadline = Instant::now() + ORDER_WAIT;
        loop {
            match order::ask(self.drill.client, order::request(order, self.member), None).await {
                Err(_) if Instant::now() < deadline => sleep(STATUS_INTERVAL).await,
                outcome => return outcome.map(drop),
            }
        }
    }

    /// Waits for the routes to leave the drained member. Returns the move's results and the cluster's status afterwards.
    async fn away(&self, clients: DrillClients, began: Instant) -> Result<(DrillLeg, Status), CliError> {
        let drill = self.drill;
        let has_left = |status: &Status| self.own_routes(status).is_empty() && self.is_in_sync(status);
        let Ok(after) = timeout(drill.wait, self.until(MOVE_INTERVAL, has_left)).await else {
            return Err(with_damage(self.late("left"), clients).await);
        };
        let ec2_ms = Some(began.elapsed().as_secs_f64() * 1e3);
        let resources = self.own_routes(self.before);
        let to = self.assignees_of(&resources, &after);
        let moved = reassignment(self.member.to_owned(), to, resources);
        // Discard the route lag that the member reports, because it may be from an earlier move. Only a former owner
        // measures the route lag, and the drained member may not have been the owner.
        let until_routed = async {
            drill.until_packets_leave(self.member).await;
            None
        };
        Ok((drill.finish(clients, moved, ec2_ms, until_routed).await, after))
    }

    /// Undrains the member, and waits for its routes to move back. Returns `None` if no route moves back in time, as
    /// happens when the cluster has no reason to move them again.
    async fn back(&self, drained: &Status) -> Result<Option<DrillLeg>, CliError> {
        let drill = self.drill;
        let member = self.member;
        let clients = DrillClients::start(&drill.frontend);
        sleep(LEAD_IN).await;
        self.insist(Order::Undrain).await?;
        // An Elastic IP moves back only after a rebalance.
        if drill.is_elastic_ip {
            self.insist(Order::Rebalance).await?;
        }
        // Move the leadership back too, because the leader serves the route tables that belong to no single zone.
        if self.before.owner.as_deref() == Some(member) && drained.owner != self.before.owner {
            drill.transfer(Some(member.to_owned()), false).await?;
        }
        let hold_s = self.before.members.iter().filter_map(|member| member.min_hold_s).max().unwrap_or(0);
        let patience = Duration::from_secs(hold_s).min(drill.wait) + RETURN_MARGIN;
        let count = self.own_routes(self.before).len();
        let has_all = |status: &Status| self.own_routes(status).len() >= count;
        // A timeout is not an error here. The code below checks which routes have returned.
        let _ = timeout(patience, self.until(MOVE_INTERVAL, has_all)).await;
        let Ok(after) =
            timeout(drill.wait, self.until(MOVE_INTERVAL, |status| self.is_in_sync(status))).await
        else {
            return Err(with_damage(self.late("returned to"), clients).await);
        };
        let resources = self.own_routes(&after);
        if resources.is_empty() {
            drill.tell(&format!(
                "nothing has returned to {member} within {} s; see vipctl routes",
                patience.as_secs()
            ));
            return Ok(None);
        }
        let moved = reassignment(self.assignees_of(&resources, drained), member.to_owned(), resources);
        // Detect the move by waiting for packets to arrive at `member`. We cannot wait for the substitute to go idle,
        // because it has clients of its own.
        let until_routed = async {
            self.until(STATUS_INTERVAL, |status| has_traffic(status, member)).await;
            sleep(LEAD_OUT).await;
            None
        };
        Ok(Some(drill.finish(clients, moved, None, until_routed).await))
    }

    /// Polls the leader's status until `is_wanted` returns true.
    async fn until(&self, interval: Duration, is_wanted: impl Fn(&Status) -> bool) -> Status {
        let mut session = None;
        loop {
            match view::look(self.drill.client, &mut session).await {
                Ok(PartialClusterStatus { status, cluster_error: None }) if is_wanted(&status) => {
                    return status;
                }
                Ok(_) | Err(_) => sleep(interval).await,
            }
        }
    }

    /// Returns the route tables assigned to the member. If the drill tests an Elastic IP, the result lists the Elastic
    /// IP instead of tables.
    fn own_routes(&self, status: &Status) -> Vec<String> {
        let own =
            routes(self.drill, status).iter().filter(|route| route.member.as_deref() == Some(self.member));
        own.map(|route| route.route_table.clone()).collect()
    }

    fn assignees_of(&self, resources: &[String], status: &Status) -> String {
        let meant = routes(self.drill, status).iter().filter(|route| resources.contains(&route.route_table));
        let names: Vec<&str> = members(meant).into_iter().collect();
        names.join(",")
    }

    fn is_in_sync(&self, status: &Status) -> bool {
        let routes = routes(self.drill, status);
        !routes.is_empty() && routes.iter().all(|route| route.in_sync)
    }

    fn late(&self, verb: &str) -> CliError {
        let cause = format!("the routes have not {verb} {} within --wait", self.member);
        CliError::new(CliErrorKind::Failed, cause, "vipctl status says why")
    }
}

/// Returns the routes for the address under test.
fn routes<'a>(drill: &FailoverDrill<'_>, status: &'a Status) -> &'a [Route] {
    let vip = status.vips.iter().find(|vip| address_of(vip) == Some(drill.frontend.address.ip()));
    vip.map_or_default(|vip| vip.routes.as_slice())
}

fn members<'a>(routes: impl Iterator<Item = &'a Route>) -> BTreeSet<&'a str> {
    routes.filter_map(|route| route.member.as_deref()).collect()
}

fn member_of<'a>(status: &'a Status, name: &str) -> Option<&'a Member> {
    status.members.iter().find(|member| member.name == name)
}

/// Returns true if client packets arrive at the member. Also returns true if the member has no relay, because it cannot
/// count packets without one.
fn has_traffic(status: &Status, name: &str) -> bool {
    member_of(status, name).is_some_and(|member| member.relay.as_ref().is_none_or(|relay| relay.has_traffic))
}

fn reassignment(from: String, to: String, resources: Vec<String>) -> Move {
    Move { kind: "reassignment".to_owned(), from: Some(from), to, resources, ..Move::default() }
}
