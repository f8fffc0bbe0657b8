//! `vipctl doctor`

use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use vipd::doctor::finding::Level;
use vipd::proto::{Diagnosis, Finding};

use crate::Output;
use crate::client::Client;
use crate::error::Error;
use crate::render::{self, Column, Tone, tone};

/// Find everything that would make the next failover fail
///
/// Each member examines itself: its EC2 permissions (by DryRun), the source/dest check, the route tables, the VIP's
/// address, the clock, sysctls, HAProxy's bind lines, network agents, and its scheduling priority. Each member also
/// connects to the others' service ports, which shows a host firewall. The group as a whole is checked too.
///
/// Each finding has a level. ok: all is well. warn: something is wrong or could not be verified. fail: the next
/// failover would fail, at least one to that member. The exit code is 1 if there is a fail.
///
/// Only a few DryRuns are made, because failovers need EC2's budget: four tables per member, every 15 seconds, and
/// never near a move. Older results are shown with their age.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl doctor
  vipctl doctor -o json | jq '.findings[] | select(.level != \"ok\")'")]
pub struct Arguments {}

#[derive(Serialize)]
struct Page<'a> {
    cluster: &'a str,
    /// The worst level.
    verdict: &'a str,
    findings: &'a [Finding],
}

pub async fn run(client: &Client, output: Output) -> Result<ExitCode, Error> {
    let deadline = client.deadline();
    let diagnosis = client.connect(deadline).await?.diagnose(deadline).await?;
    match output {
        Output::Table => render::print(&in_words(&diagnosis))?,
        Output::Json => {
            let verdict = verdict(&diagnosis);
            let Diagnosis { cluster, findings } = &diagnosis;
            render::print(&render::json(&Page { cluster, verdict, findings })?)?;
        }
    }
    Ok(if count(&diagnosis, Level::Fail) > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

fn count(diagnosis: &Diagnosis, level: Level) -> usize {
    of_level(diagnosis, level).count()
}

fn of_level(diagnosis: &Diagnosis, level: Level) -> impl Iterator<Item = &Finding> {
    diagnosis.findings.iter().filter(move |f| f.level == level.word())
}

fn verdict(diagnosis: &Diagnosis) -> &'static str {
    [Level::Fail, Level::Warn]
        .into_iter()
        .find(|level| count(diagnosis, *level) > 0)
        .unwrap_or(Level::Ok)
        .word()
}

/// Merges findings that several members report in the same words.
fn together<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<(&'a Finding, String)> {
    let mut all: Vec<(&Finding, String)> = Vec::new();
    for f in findings {
        let who = if f.member.is_empty() { "the group" } else { &f.member };
        let same = |g: &Finding| (&g.check, &g.finding, &g.mend) == (&f.check, &f.finding, &f.mend);
        match all.iter_mut().find(|(g, _)| same(g)) {
            Some((_, names)) => names.push_str(&format!(", {who}")),
            None => all.push((f, who.to_owned())),
        }
    }
    all
}

/// Problems come first, each with its reason and what to do. Checks that are ok follow, one per line.
fn in_words(diagnosis: &Diagnosis) -> String {
    let [fail, warn, ok] = [Level::Fail, Level::Warn, Level::Ok].map(|level| count(diagnosis, level));
    let mut text = format!("{}  {fail} fail, {warn} warn, {ok} ok\n", tone(Tone::Bold, &diagnosis.cluster));
    for (level, colour) in [(Level::Fail, Tone::Bad), (Level::Warn, Tone::Warn)] {
        for (f, who) in together(of_level(diagnosis, level)) {
            text.push_str(&format!(
                "\n{}  {}  {}: {}\n",
                tone(colour, level.word()),
                render::clean(&who),
                render::clean(&f.check),
                render::clean(&f.finding)
            ));
            text.push_str(&format!("      {} {}\n", tone(Tone::Dim, "why "), render::clean(&f.why)));
            text.push_str(&format!("      {} {}\n", tone(Tone::Dim, "fix "), render::clean(&f.mend)));
        }
    }
    let well = of_level(diagnosis, Level::Ok);
    let rows = well.map(|f| {
        vec![
            tone(Tone::Good, "ok"),
            render::dash(&f.member),
            render::clean(&f.check),
            render::clean(&f.finding),
        ]
    });
    let columns = [Column::left(""), Column::left("MEMBER"), Column::left("CHECK"), Column::left("FINDING")];
    if ok > 0 {
        text.push('\n');
        text.push_str(&render::table(&columns, rows));
    }
    text
}
