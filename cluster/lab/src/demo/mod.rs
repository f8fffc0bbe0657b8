//! `demo` starts a lab with traffic, injects three faults, and shows after each one what the client saw.

mod paint;
mod stage;
mod zonal;

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};

use crate::clock::boot_ns;
use crate::control::{Request, Target};
use crate::interrupt::SignalHandler;
use crate::lifecycle;
use crate::load::Report;
use crate::spec::{Routing, Spec};
use crate::vipctl::{self, Move, Status};
use paint::Paint;
use stage::{Expect, Stage, Traffic};

/// How long traffic runs before and after each fault. This covers the half second after which a connect times out.
const OBSERVATION_TIME: Duration = Duration::from_millis(1500);
/// The longest outage that the timings can cause, even on a slow machine.
const LONGEST_OUTAGE_MS: f64 = 3_000.0;

/// Runs the whole demo. Returns `Ok(false)` if a step did not do what it should. The lab is taken down in any case.
pub fn run(spec: &Spec, program: &Path) -> anyhow::Result<bool> {
    let signals = SignalHandler::default();
    signals.watch(spec);
    let paint = Paint::for_stdout();
    let result = match spec.routing {
        Some(Routing::Zonal) => zonal::run(spec, program, paint, &signals),
        Some(Routing::Single) | None => {
            Demo::start(spec, program, paint, &signals).and_then(|demo| demo.play())
        }
    };
    signals.park_if_interrupted();
    let errors = lifecycle::down(&spec.name, &spec.dir);
    for error in &errors {
        eprintln!("vip-lab: {error:#}");
    }
    let good = result?;
    println!("{}", paint.dim("The lab is taken down; its logs are in"));
    println!("{}", paint.dim(&spec.dir.display().to_string()));
    Ok(good && errors.is_empty())
}

/// A running lab with traffic.
struct Demo<'a> {
    stage: Stage<'a>,
    traffic: Traffic,
    rows: Vec<Row>,
}

/// A line of the summary.
struct Row {
    what: String,
    move_: String,
    outage_ms: Option<f64>,
    failed: usize,
    requests: usize,
    wrong: Vec<String>,
}

impl<'a> Demo<'a> {
    fn start(spec: &'a Spec, program: &Path, paint: Paint, signals: &SignalHandler) -> anyhow::Result<Self> {
        let headline = "Three zones, one VIP: a new connection every 5 ms, and then things break.";
        let stage = Stage::up(spec, program, paint, signals, headline)?;
        let first = stage.wait("a first owner", |status| status.owner.is_some() && status.settled())?;
        for zone in &spec.zones {
            stage.line("zone", &format!("{}  {}  {}  {}", zone.zone, zone.member, zone.ip, zone.eni));
        }
        let demo = Self { traffic: Traffic::start(spec, "client")?, stage, rows: Vec::new() };
        demo.stage.line("owner", &demo.ownership(&first));
        demo.stage.line("up", &format!("in {:.1} s", demo.stage.seconds()));
        Ok(demo)
    }

    fn play(mut self) -> anyhow::Result<bool> {
        let since = boot_ns();
        std::thread::sleep(OBSERVATION_TIME);
        let owner = self.owner()?;
        self.stage.title(1, "the client asks the VIP");
        self.check_undisturbed(since, "steady", &owner)?;

        self.stage.title(2, &format!("kill -9 of {owner}'s vipd and HAProxy"));
        let since = boot_ns();
        self.stage.ask(&Request::Kill(self.target(&owner)))?;
        let new = self.failover(since, "owner killed", &owner)?;
        self.restore_member(&owner, &new, "starts again", &Request::Start(self.target(&owner)))?;

        let owner = new;
        self.stage.title(3, &format!("{owner}'s zone is cut off from the members, EC2 and the client"));
        let since = boot_ns();
        self.stage.cut_off(&owner)?;
        let new = self.failover(since, "zone cut off", &owner)?;
        self.restore_member(&owner, &new, "is connected again", &Request::Heal { member: owner.clone() })?;

        let owner = new;
        self.stage.title(4, &format!("vipctl transfer-leader, while {owner} owns the VIP"));
        self.transfer(&owner)?;
        Ok(self.summary())
    }

    fn transfer(&mut self, owner: &str) -> anyhow::Result<()> {
        let since = boot_ns();
        let printed = self.stage.vipctl.json(&["transfer-leader", "--wait", "10s"])?;
        let made = Move::read(&printed).context("vipctl transfer-leader printed no move")?;
        let to = made.to.clone();
        let status = self.stage.wait("the new owner", |status| {
            status.owner.as_deref() == Some(to.as_str()) && status.settled()
        })?;
        std::thread::sleep(OBSERVATION_TIME);
        self.check_move(since, "leader transferred", owner, &status, Some(&made), Expect::NoFailedConnection)
    }

    /// Waits for a new owner, reports the outage, and returns that owner.
    fn failover(&mut self, since: u64, what: &str, old: &str) -> anyhow::Result<String> {
        let status = self.stage.wait("a new owner", |status| {
            status.owner.as_deref().is_some_and(|owner| owner != old)
                && status.has_finished_move()
                && status.routes_agree()
        })?;
        std::thread::sleep(OBSERVATION_TIME);
        let last = status.last_move.clone();
        self.check_move(since, what, old, &status, last.as_ref(), Expect::ShortOutage)?;
        status.owner.context("the new owner is gone again")
    }

    /// Restores a member, and checks that its return affects neither the client nor the owner.
    fn restore_member(
        &mut self,
        member: &str,
        owner: &str,
        how: &str,
        request: &Request,
    ) -> anyhow::Result<()> {
        let since = boot_ns();
        self.stage.ask(request)?;
        self.stage.wait(&format!("{member} to be back"), |status| status.state == "steady")?;
        std::thread::sleep(OBSERVATION_TIME);
        self.stage.line("back", &format!("{member} {how}"));
        self.check_undisturbed(since, &format!("{member} {how}"), owner)
    }

    /// Checks that nothing happened: no request failed, and the owner is the same.
    fn check_undisturbed(&mut self, since: u64, what: &str, owner: &str) -> anyhow::Result<()> {
        let report = self.traffic.report(since);
        let mut wrong = Vec::new();
        if report.failed > 0 {
            wrong.push(format!(
                "{} of {} requests failed ({})",
                report.failed,
                report.requests,
                report.kinds()
            ));
        }
        if report.ok == 0 {
            wrong.push("no request was answered".into());
        }
        if report.owners.iter().any(|o| o.member != owner) {
            wrong.push(format!("others than {owner} answered"));
        }
        self.stage.line("client", &self.stage.client(&report, Expect::NoFailedConnection));
        self.finish(what, format!("stays at {owner}"), &report, wrong);
        Ok(())
    }

    fn check_move(
        &mut self,
        since: u64,
        what: &str,
        old: &str,
        status: &Status,
        made: Option<&Move>,
        expect: Expect,
    ) -> anyhow::Result<()> {
        let report = self.traffic.report(since);
        let owner = status.owner.clone().unwrap_or_default();
        let mut wrong = Vec::new();
        if owner == old {
            wrong.push(format!("{old} owns the VIP still"));
        }
        if report.owners.last().map(|o| o.member.as_str()) != Some(owner.as_str()) {
            wrong.push(format!("the client is not served by {owner}"));
        }
        let misrouted = self.tables_not_on(&owner)?;
        if !misrouted.is_empty() {
            wrong.push(format!("not on {owner}: {}", misrouted.join(", ")));
        }
        match expect {
            Expect::ShortOutage if report.outage_ms > LONGEST_OUTAGE_MS => {
                wrong.push(format!("the outage took {:.0} ms", report.outage_ms))
            }
            Expect::ShortOutage => {}
            Expect::NoFailedConnection => {
                let new_failed = report.failed.saturating_sub(report.retried_ok);
                if new_failed > 0 {
                    wrong.push(format!("{new_failed} connections failed ({})", report.kinds()));
                }
            }
        }
        self.stage.line("client", &self.stage.client(&report, expect));
        self.stage.line("owner", &self.ownership(status));
        match self.check_terms(since)? {
            Ok(text) => self.stage.line("EC2", &text),
            Err(text) => wrong.push(text),
        }
        match made {
            Some(made) => {
                let reason =
                    if made.reason.is_empty() { String::new() } else { format!(", {}", made.reason) };
                self.stage.line("move", &format!("{}{reason}", made.kind));
                for line in self.stage.paint.waterfall(&made.phases) {
                    println!("{line}");
                }
            }
            None => wrong.push("no move is recorded".into()),
        }
        self.finish(what, format!("{old} -> {owner}"), &report, wrong);
        Ok(())
    }

    /// Checks that the terms of the route changes since `since` never decrease, in the order in which EC2 executed
    /// them.
    fn check_terms(&self, since: u64) -> anyhow::Result<Result<String, String>> {
        let calls = self.stage.ask(&Request::Calls { since_ns: since })?;
        let mut swaps: Vec<_> = calls.as_array().into_iter().flatten().filter_map(vipctl::swap).collect();
        swaps.sort_by_key(|(executed, _)| *executed);
        let terms: Vec<u64> = swaps.iter().map(|(_, term)| *term).collect();
        if !terms.is_sorted() {
            return Ok(Err(format!("a swap of an older term came after one of a newer: {terms:?}")));
        }
        let different: BTreeSet<_> = terms.iter().map(u64::to_string).collect();
        let under = different.into_iter().collect::<Vec<_>>().join(", ");
        Ok(Ok(format!("{} routes swapped, under term {under}", terms.len())))
    }

    /// Returns the tables whose VIP routes do not point to `owner`.
    fn tables_not_on(&self, owner: &str) -> anyhow::Result<Vec<String>> {
        let routes = self.stage.ask(&Request::Routes)?;
        let list = routes.as_array().cloned().unwrap_or_default();
        if list.len() < self.stage.spec.tables.len() {
            bail!("only {} routes are there", list.len());
        }
        let elsewhere = list.iter().filter(|route| vipctl::text(route, "member") != owner);
        Ok(elsewhere.map(|route| vipctl::text(route, "table").to_owned()).collect())
    }

    fn ownership(&self, status: &Status) -> String {
        let owner = status.owner.as_deref().unwrap_or("nobody");
        let eni = self.stage.spec.zone(owner).map_or("-", |zone| &zone.eni);
        let tables: Vec<_> = self.stage.spec.tables.iter().map(|t| t.id.as_str()).collect();
        format!("{} since term {}: {} -> {eni}", self.stage.paint.bold(owner), status.term, tables.join(" "))
    }

    fn finish(&mut self, what: &str, move_: String, report: &Report, wrong: Vec<String>) {
        self.stage.judge(&wrong);
        let outage_ms = (report.failed > 0).then_some(report.outage_ms);
        self.rows.push(Row {
            what: what.into(),
            move_,
            outage_ms,
            failed: report.failed,
            requests: report.requests,
            wrong,
        });
    }

    /// Prints the table. Returns true if nothing went wrong.
    fn summary(&self) -> bool {
        println!();
        println!("{}", self.stage.paint.bold("What the client saw"));
        println!("  {:<26}{:<20}{:>10}{:>20}", "", "owner", "outage", "failed requests");
        for row in &self.rows {
            let outage = row.outage_ms.map_or_else(|| "none".into(), |ms| format!("{ms:.0} ms"));
            let failed = format!("{} of {}", row.failed, row.requests);
            let line = format!("  {:<26}{:<20}{outage:>10}{failed:>20}", row.what, row.move_);
            println!("{}", if row.wrong.is_empty() { line } else { self.stage.paint.bad(&line) });
        }
        println!();
        let good = self.rows.iter().all(|row| row.wrong.is_empty());
        self.stage.conclude(good);
        good
    }

    fn owner(&self) -> anyhow::Result<String> {
        Status::read(&self.stage.vipctl.json(&["status"])?).owner.context("nobody owns the VIP")
    }

    fn target(&self, member: &str) -> Target {
        Target { member: member.into(), only: None }
    }
}
