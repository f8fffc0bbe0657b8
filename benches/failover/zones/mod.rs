//! Measures zonal routing. One lab runs the steps of a script, while a client in each zone records its requests.

mod steps;
pub mod tables;
mod watch;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use serde_json::Value;
use vip_lab::clock::boot_ns;
use vip_lab::control::Request;
use vip_lab::crossed::Crossed;
use vip_lab::ec2::faults::{Effect, Rule};
use vip_lab::lifecycle;
use vip_lab::spec::{Client, Routing};

use crate::bed::{self, Site, Testbed, wait_until};
use crate::plan::{Group, LONG_LAG_MS, SLOW_EC2_MS};
use crate::run::ms;
use crate::vipd::{self, vipctl};
use steps::{Ec2, Step};
pub use steps::{SCRIPTS, Script};
use watch::{View, Watch};

/// The value of `policy.min_hold_s`. vipd's default of 10 s would only prolong each step in which tables return.
pub const MIN_HOLD: Duration = Duration::from_secs(2);
/// How long a step continues after its last change. This is long enough for each held connection to carry a request.
const LINGER: Duration = Duration::from_secs(1);
/// A step that takes longer than this is stuck.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// How often a client opens a new connection.
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);
/// The connection interval in the zone whose HAProxy is killed. It is shorter, because that outage lasts only a few
/// milliseconds.
const FINE_CONNECT_INTERVAL: Duration = Duration::from_millis(2);

/// The result of one step in one run.
#[derive(Debug, Serialize)]
pub struct Outcome {
    /// The routing with which the lab started.
    routing: Routing,
    ec2: Ec2,
    step: Step,
    member: Option<String>,
    clients: Vec<View>,
    crossed_bytes: u64,
    /// The time from the start of the step until EC2's last route change. `None` if no route changed.
    tables_changed_ms: Option<f64>,
    /// The route table of each change during the step.
    changed_tables: Vec<String>,
}

impl Outcome {
    /// Returns the text for the progress line.
    pub fn summary(&self) -> String {
        let failed: Vec<usize> = self.clients.iter().map(|view| view.failed).collect();
        let lost: usize = self.clients.iter().map(|view| view.held_lost).sum();
        format!("{}: {failed:?} requests failed by zone, {lost} connections lost", self.step.label())
    }
}

/// Runs the script's steps in a new lab, and passes each outcome to `record`. Stops at the first error.
pub fn measure(site: &Site, script: &Script, mut record: impl FnMut(Outcome)) -> anyhow::Result<()> {
    let mut lab = Lab::up(site, *script)?;
    for step in script.steps {
        record(lab.run_step(*step).context(step.label())?);
    }
    Ok(())
}

struct Lab {
    bed: Testbed,
    script: Script,
    /// The members that have had a fault.
    failed: Vec<String>,
    /// The member that the last step affected.
    member: Option<String>,
}

/// A zone's route, as the lab sees it.
struct Route {
    /// The member in the zone.
    home: String,
    /// The route's target according to EC2.
    member: String,
    /// The member that actually receives the packets.
    entry: String,
}

impl Lab {
    fn up(site: &Site, script: Script) -> anyhow::Result<Self> {
        let bed = Testbed::up(site, &Group::with_zone_clients(script.routing))?;
        let lab = Self { bed, script, failed: Vec::new(), member: None };
        lab.wait_for_routes(Step::Rest, None)?;
        vipd::wait_until_steady(&lab.bed)?;
        // Wait until each client is served by its route's target, because a new group still forwards packets for a
        // while.
        for (client, route) in lab.bed.spec.zone_clients.iter().zip(lab.routes()?) {
            bed::Client::start_on(&lab.bed, &client.name, &route.member)?.end()?;
        }
        match script.ec2 {
            Ec2::Slow => lab.bed.slow_down(SLOW_EC2_MS, LONG_LAG_MS)?,
            // Let EC2 hang instead of dropping its packets, because healing a member's cut would restore its path to
            // EC2 too.
            Ec2::Down => lab.bed.ask(&Request::Fault(Rule::always(Effect::Hang))).map(drop)?,
        }
        Ok(lab)
    }

    fn run_step(&mut self, step: Step) -> anyhow::Result<Outcome> {
        self.member = self.choose_member(step)?;
        let member = self.member.as_deref();
        let crossed_before = self.crossed_bytes()?;
        let watches = self.start_watches(step, member)?;
        let since_ns = boot_ns();
        self.act(step, member.unwrap_or_default())?;
        match self.script.ec2 {
            Ec2::Slow => self.wait_for_routes(step, member)?,
            Ec2::Down => self.wait_for_assignment(step, member)?,
        }
        std::thread::sleep(LINGER);
        let clients = watch::end_all(watches)?;
        let mut changes = self.bed.calls(since_ns)?;
        changes.retain(|call| call.action == "ReplaceRoute" && !call.dry_run);
        changes.retain(|call| call.executed_boot_ns.is_some());
        let last_change_ns = changes.iter().filter_map(|call| call.executed_boot_ns).max();
        let outcome = Outcome {
            routing: self.script.routing,
            ec2: self.script.ec2,
            step,
            member: self.member.clone(),
            clients,
            crossed_bytes: self.crossed_bytes()?.saturating_sub(crossed_before),
            tables_changed_ms: last_change_ns.map(|ns| ms(ns.saturating_sub(since_ns))),
            changed_tables: changes.into_iter().filter_map(|call| call.table).collect(),
        };
        if step.is_fault() {
            self.failed.extend(self.member.clone());
        }
        Ok(outcome)
    }

    fn choose_member(&self, step: Step) -> anyhow::Result<Option<String>> {
        Ok(match step {
            Step::Rest | Step::ToSingle | Step::ToZonal => None,
            Step::Undrain | Step::StartHaproxy | Step::ReconnectFollower | Step::ReconnectLeader => {
                self.member.clone()
            }
            Step::DrainLeader | Step::CutLeader => Some(self.leader()?),
            Step::DrainFollower | Step::KillHaproxy | Step::CutFollower => {
                let leader = self.leader()?;
                let is_fit = |member: &String| *member != leader && !self.failed.contains(member);
                Some(self.bed.members().into_iter().find(is_fit).context("every follower has had a fault")?)
            }
        })
    }

    fn leader(&self) -> anyhow::Result<String> {
        if self.script.ec2 == Ec2::Slow {
            return vipd::wait_until_steady(&self.bed);
        }
        let status = vipctl(&self.bed, &["status"])?;
        let owner = status.get("owner").and_then(Value::as_str);
        Ok(owner.with_context(|| format!("nobody owns the VIP: {status}"))?.to_owned())
    }

    fn start_watches(&self, step: Step, member: Option<&str>) -> anyhow::Result<Vec<Watch>> {
        let mut watches = Vec::new();
        for (client, route) in self.bed.spec.zone_clients.iter().zip(self.routes()?) {
            let enters_at_member = Some(route.entry.as_str()) == member;
            // Skip this client: with EC2 down, its outage from the previous step has not ended.
            if step.is_reconnection() && enters_at_member {
                continue;
            }
            let is_hit = step.is_fault() && enters_at_member;
            let plan = watch::Plan {
                host: client.name.clone(),
                is_concerned: enters_at_member || Some(route.home.as_str()) == member,
                interval: if is_hit && step == Step::KillHaproxy {
                    FINE_CONNECT_INTERVAL
                } else {
                    CONNECT_INTERVAL
                },
                holds_connections: !is_hit,
            };
            watches.push(Watch::start(&self.bed, plan)?);
        }
        watches.iter().try_for_each(Watch::wait_until_served)?;
        Ok(watches)
    }

    fn act(&self, step: Step, member: &str) -> anyhow::Result<()> {
        let bed = &self.bed;
        match step {
            Step::Rest => Ok(()),
            Step::DrainLeader | Step::DrainFollower if self.script.ec2 == Ec2::Down => {
                // Ignore the result, because the command fails when no route moves. `wait_for_assignment` checks that
                // the drain is in force.
                let _ = vipctl(bed, &["drain", member, "--wait", "500ms"]);
                Ok(())
            }
            Step::DrainLeader | Step::DrainFollower => vipctl(bed, &["drain", member]).map(drop),
            Step::Undrain => vipctl(bed, &["undrain", member]).map(drop),
            Step::KillHaproxy => bed.haproxy(member, Request::Kill),
            Step::StartHaproxy => bed.haproxy(member, Request::Start),
            Step::CutFollower | Step::CutLeader => bed.cut(member),
            Step::ReconnectFollower | Step::ReconnectLeader => {
                bed.ask(&Request::Heal { member: member.into() }).map(drop)
            }
            Step::ToSingle => self.change_routing(Routing::Single),
            Step::ToZonal => self.change_routing(Routing::Zonal),
        }
    }

    /// Edits every member's file, and reloads the members one after the other.
    fn change_routing(&self, routing: Routing) -> anyhow::Result<()> {
        let mut spec = self.bed.spec.clone();
        spec.set_routing(routing);
        lifecycle::reconfigure(&spec)?;
        for member in self.bed.members() {
            let pid = bed::pids(&self.bed, &member, "vipd")?.pop().and_then(Pid::from_raw);
            kill_process(pid.with_context(|| format!("no vipd runs on {member}"))?, Signal::HUP)?;
        }
        Ok(())
    }

    /// Waits until the routes are as they should be after `step`, and have taken effect.
    fn wait_for_routes(&self, step: Step, member: Option<&str>) -> anyhow::Result<()> {
        let is_single = step == Step::ToSingle || self.script.routing == Routing::Single;
        let waited = wait_until("the routes", STEP_TIMEOUT, || {
            let routes = self.routes()?;
            let is_right = |route: &Route| {
                if step.takes_tables_away() {
                    Some(route.member.as_str()) != member
                } else if is_single {
                    routes.iter().all(|other| other.member == route.member)
                } else {
                    route.member == route.home
                }
            };
            Ok(routes.iter().all(|route| is_right(route) && route.entry == route.member))
        });
        waited.with_context(|| self.status())
    }

    /// Waits for `MIN_HOLD`, and then until vipd has changed its assignment. The routes cannot show the change, because
    /// EC2 is down.
    fn wait_for_assignment(&self, step: Step, member: Option<&str>) -> anyhow::Result<()> {
        if step == Step::Rest {
            return Ok(());
        }
        std::thread::sleep(MIN_HOLD);
        // Do not check `status` after a fault, because the member that responds may be the one that is cut off.
        if step.is_fault() {
            return Ok(());
        }
        let is_done = |status: &Value| match step {
            Step::ToSingle => status.get("routing").and_then(Value::as_str) == Some("single"),
            Step::ToZonal => status.get("routing").and_then(Value::as_str) == Some("zonal"),
            Step::DrainLeader | Step::DrainFollower => {
                every_route(status, |route| route.get("member").and_then(Value::as_str) != member)
            }
            _ => every_route(status, is_served_locally),
        };
        wait_until("the assignment", STEP_TIMEOUT, || Ok(is_done(&vipctl(&self.bed, &["status"])?)))
            .with_context(|| self.status())
    }

    fn status(&self) -> String {
        vipctl(&self.bed, &["status"]).map_or_else(|error| format!("{error:#}"), |status| status.to_string())
    }

    /// The route of each zone's client.
    fn routes(&self) -> anyhow::Result<Vec<Route>> {
        let (spec, routes) = (&self.bed.spec, self.bed.ask(&Request::Routes)?);
        let route_of = |client: &Client| {
            let table = spec.tables.iter().find(|table| table.subnets.contains(&client.subnet))?;
            let is_its =
                |route: &&Value| route.get("table").and_then(Value::as_str) == Some(table.id.as_str());
            let route = routes.as_array()?.iter().find(is_its)?;
            let field = |name: &str| Some(route.get(name)?.as_str()?.to_owned());
            Some(Route {
                home: client.member.clone(),
                member: field("member")?,
                entry: field("effective_member")?,
            })
        };
        let found: Vec<Route> = spec.zone_clients.iter().filter_map(route_of).collect();
        ensure!(found.len() == spec.zone_clients.len(), "a zone has no route: {routes}");
        Ok(found)
    }

    fn crossed_bytes(&self) -> anyhow::Result<u64> {
        Ok(serde_json::from_value::<Crossed>(self.bed.ask(&Request::Crossed)?)?.bytes)
    }
}

fn every_route(status: &Value, is_right: impl Fn(&Value) -> bool) -> bool {
    let routes = status.pointer("/vips/0/routes").and_then(Value::as_array);
    routes.is_some_and(|routes| routes.iter().all(is_right))
}

fn is_served_locally(route: &Value) -> bool {
    let is_absent = |key: &str| route.get(key).is_none_or(Value::is_null);
    !is_absent("zone") && is_absent("crosses_zones")
}
