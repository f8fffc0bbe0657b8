//! `demo --routing zonal` shows that each client is served in its own zone, and that a fault affects only one zone's
//! client.
//!
//! The demo checks the router and the clients, and does not rely on vipd's own status.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};

use super::paint::Paint;
use super::stage::{Expect, STEP_TIMEOUT, Stage, Traffic};
use super::{LONGEST_OUTAGE_MS, OBSERVATION_TIME};
use crate::clock::boot_ns;
use crate::control::{Program, Request, Target};
use crate::crossed::Crossed;
use crate::interrupt::SignalHandler;
use crate::load::Report;
use crate::spec::{Client, Spec};
use crate::vipctl::{self, Status};

/// Tables return to a member after this time. vipd's default of 10 s would only make the demo longer.
const MIN_HOLD: &str = "policy.min_hold_s=2";

/// Brings the lab up and plays the demo. Returns whether every step did what it should.
pub(super) fn run(
    spec: &Spec,
    program: &Path,
    paint: Paint,
    signals: &SignalHandler,
) -> anyhow::Result<bool> {
    if spec.zones.len() < 3 || spec.tables.len() < spec.zones.len() || spec.vips.is_empty() {
        bail!("this demo needs a VIP, at least 3 zones, and a route table for each zone (--zones, --tables)");
    }
    let mut spec = spec.clone();
    spec.vipd.sets.insert(0, MIN_HOLD.into());
    let headline = "Every zone serves itself: each zone's client connects every 5 ms, and then things break.";
    let stage = Stage::up(&spec, program, paint, signals, headline)?;
    stage.wait("a steady group", |status| status.state == "steady")?;
    wait_for_routes(&stage, None)?;
    let mut traffic = Vec::new();
    for (zone, client) in spec.zones.iter().zip(&spec.zone_clients) {
        stage.line(
            "zone",
            &format!("{}  {}  {}  {}  {}", zone.zone, zone.member, zone.ip, client.name, client.ip),
        );
        traffic.push(Traffic::start(&spec, &client.name)?);
    }
    stage.line("up", &format!("in {:.1} s", stage.seconds()));
    Demo { stage, traffic, rows: Vec::new() }.play()
}

struct Demo<'a> {
    stage: Stage<'a>,
    /// The traffic of each zone's client, in the order of `Spec::zone_clients`.
    traffic: Vec<Traffic>,
    rows: Vec<Row>,
}

/// A line of the summary.
struct Row {
    what: String,
    /// What each client saw.
    cells: Vec<String>,
    crossed_bytes: u64,
    good: bool,
}

/// The effect of a step on a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change<'a> {
    Nothing,
    /// The member fails. Its zone's client moves to another member, after a short outage at most.
    Fails(&'a str),
    /// The member is drained. Its zone's client moves to another member, and no request fails.
    Leaves(&'a str),
    /// The member serves its zone's client again, and no request fails.
    Returns(&'a str),
}

impl<'a> Change<'a> {
    /// Returns the member that has no clients after the step.
    fn absent(self) -> Option<&'a str> {
        match self {
            Self::Fails(member) | Self::Leaves(member) => Some(member),
            Self::Nothing | Self::Returns(_) => None,
        }
    }
}

impl Demo<'_> {
    fn play(mut self) -> anyhow::Result<bool> {
        self.stage.title(1, "each client asks the VIP");
        self.step("steady", Change::Nothing, |_| Ok(()))?;

        let member = "az-b";
        let haproxy = || Target { member: member.into(), only: Some(Program::Haproxy) };
        self.stage.title(2, &format!("kill -9 of {member}'s HAProxy"));
        let kill = |stage: &Stage| stage.ask(&Request::Kill(haproxy())).map(drop);
        self.step(&format!("HAProxy of {member} killed"), Change::Fails(member), kill)?;
        let start = |stage: &Stage| stage.ask(&Request::Start(haproxy())).map(drop);
        self.step("HAProxy starts again", Change::Returns(member), start)?;

        let status = self.stage.vipctl.json(&["status"])?;
        let member = status["leader"].as_str().context("the group has no leader")?;
        self.stage.title(3, &format!("the leader {member} is cut off from the members, EC2 and the clients"));
        self.step(&format!("{member} cut off"), Change::Fails(member), |stage| stage.cut_off(member))?;
        let heal = |stage: &Stage| stage.ask(&Request::Heal { member: member.into() }).map(drop);
        self.step(&format!("{member} is connected again"), Change::Returns(member), heal)?;

        let member = "az-c";
        self.stage.title(4, &format!("vipctl drain {member}"));
        let drain = |stage: &Stage| stage.vipctl.json(&["drain", member]).map(drop);
        self.step(&format!("{member} drained"), Change::Leaves(member), drain)?;
        let undrain = |stage: &Stage| stage.vipctl.json(&["undrain", member]).map(drop);
        self.step(&format!("{member} undrained"), Change::Returns(member), undrain)?;
        Ok(self.summary())
    }

    /// Runs `act`, waits until the routes have followed, and reports what each client saw.
    fn step(
        &mut self,
        what: &str,
        change: Change,
        act: impl FnOnce(&Stage) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let stage = &self.stage;
        let (since, crossed_before) = (boot_ns(), self.crossed_bytes()?);
        act(stage)?;
        wait_for_routes(stage, change.absent())?;
        std::thread::sleep(OBSERVATION_TIME);
        let crossed_bytes = self.crossed_bytes()? - crossed_before;
        if let Change::Returns(_) = change {
            stage.line("back", what);
        }
        let (mut cells, mut wrong) = (Vec::new(), Vec::new());
        for (client, traffic) in stage.spec.zone_clients.iter().zip(&self.traffic) {
            let report = traffic.report(since);
            stage.line(
                &client.name,
                &format!("{}: {}", servers(&report), stage.client(&report, Expect::ShortOutage)),
            );
            cells.push(match report.failed {
                0 => "none".into(),
                failed => format!("{:.0} ms ({failed})", report.outage_ms),
            });
            wrong.extend(
                find_violation(client, &report, change).map(|text| format!("{}: {text}", client.name)),
            );
        }
        stage.line("crossed", &format!("{crossed_bytes} bytes of the clients crossed a zone"));
        if change == Change::Nothing && crossed_bytes > 0 {
            wrong.push("traffic crossed a zone at rest".into());
        }
        stage.judge(&wrong);
        self.rows.push(Row { what: what.into(), cells, crossed_bytes, good: wrong.is_empty() });
        Ok(())
    }

    fn crossed_bytes(&self) -> anyhow::Result<u64> {
        Ok(serde_json::from_value::<Crossed>(self.stage.ask(&Request::Crossed)?)?.bytes)
    }

    /// Prints the table. Returns true if nothing went wrong.
    fn summary(&self) -> bool {
        let paint = self.stage.paint;
        let line = |what: &str, cells: &[String], crossed: &str| {
            let cells: Vec<_> = cells.iter().map(|cell| format!("{cell:>14}")).collect();
            format!("  {what:<26}{}{crossed:>16}", cells.concat())
        };
        let names: Vec<_> = self.stage.spec.zone_clients.iter().map(|client| client.name.clone()).collect();
        println!();
        println!("{}", paint.bold("What the clients saw: outage (failed requests)"));
        println!("{}", line("", &names, "crossed a zone"));
        for row in &self.rows {
            let line = line(&row.what, &row.cells, &format!("{} bytes", row.crossed_bytes));
            println!("{}", if row.good { line } else { paint.bad(&line) });
        }
        println!();
        let good = self.rows.iter().all(|row| row.good);
        self.stage.conclude(good);
        good
    }
}

/// Describes how a client's requests violated the step's expectation, if they did.
fn find_violation(client: &Client, report: &Report, change: Change) -> Option<String> {
    let own = client.member.as_str();
    let Some(last) = report.owners.last() else { return Some("no request was answered".into()) };
    if report.failed > 0 && change != Change::Fails(own) {
        return Some(format!("{} requests failed ({})", report.failed, report.kinds()));
    }
    if report.outage_ms > LONGEST_OUTAGE_MS {
        return Some(format!("the outage took {:.0} ms", report.outage_ms));
    }
    if change.absent() == Some(own) {
        return (last.member == own).then(|| format!("{own} still answers"));
    }
    if change == Change::Returns(own) {
        return (last.member != own).then(|| format!("{} still answers", last.member));
    }
    let other = report.owners.iter().find(|owner| owner.member != own)?;
    Some(format!("{} answered in place of {own}", other.member))
}

/// The members that answered first and last: `az-a`, or `az-a -> az-b`.
fn servers(report: &Report) -> String {
    match (report.owners.first(), report.owners.last()) {
        (Some(first), Some(last)) if first.member != last.member => {
            format!("{} -> {}", first.member, last.member)
        }
        (Some(only), _) => only.member.clone(),
        (None, _) => "nobody".into(),
    }
}

/// Waits until the router sends each zone's packets to that zone's member. The packets of `absent`'s zone must go to
/// any other member.
fn wait_for_routes(stage: &Stage, absent: Option<&str>) -> anyhow::Result<()> {
    let begun = Instant::now();
    while let Some(wrong_route) = find_wrong_route(stage, absent)? {
        if begun.elapsed() > STEP_TIMEOUT {
            let status = stage.vipctl.json(&["status"]);
            let status =
                status.map_or_else(|error| format!("{error:#}"), |value| Status::read(&value).to_string());
            bail!("after {} s {wrong_route}; the group says: {status}", STEP_TIMEOUT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    Ok(())
}

/// Describes the first client whose route does not lead where it should.
fn find_wrong_route(stage: &Stage, absent: Option<&str>) -> anyhow::Result<Option<String>> {
    let (spec, routes) = (stage.spec, stage.ask(&Request::Routes)?);
    for client in &spec.zone_clients {
        let table = spec.tables.iter().find(|table| table.subnets.contains(&client.subnet));
        let table = table.with_context(|| format!("{} has no route table", client.name))?.id.as_str();
        let route = routes.as_array().into_iter().flatten().find(|route| {
            vipctl::text(route, "table") == table
                && spec.vips.first().is_some_and(|vip| route["destination"] == *vip)
        });
        let member = route.and_then(|route| route["effective_member"].as_str());
        let is_right = match absent {
            Some(absent) if absent == client.member => member.is_some_and(|member| member != absent),
            Some(_) | None => member == Some(client.member.as_str()),
        };
        if !is_right {
            return Ok(Some(format!("{table} of {} leads to {}", client.name, member.unwrap_or("nobody"))));
        }
    }
    Ok(None)
}
