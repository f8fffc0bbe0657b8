//! Renders the tables for `zones`.

use super::steps::{Ec2, Step};
use super::watch::View;
use super::{Outcome, SCRIPTS, Script};
use crate::aws::range;
use crate::plan::{LONG_LAG_MS, SLOW_EC2_MS};
use crate::results::Results;
use crate::tables::{self, table};

pub fn markdown(results: &Results) -> String {
    let mut parts = vec![tables::machine(results), at_rest(results)];
    parts.extend(SCRIPTS.iter().map(|script| steps(results, script)));
    parts.push(tables::failed(results));
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

/// The outcomes of one step, one for each run.
fn runs<'a>(results: &'a Results, script: &Script, step: Step) -> Vec<&'a Outcome> {
    let is_its = |run: &&Outcome| (run.routing, run.ec2, run.step) == (script.routing, script.ec2, step);
    results.steps.iter().filter(is_its).collect()
}

fn at_rest(results: &Results) -> String {
    let row = |script: &Script| {
        let runs = runs(results, script, Step::Rest);
        let views: Vec<&View> = runs.iter().flat_map(|run| &run.clients).collect();
        let crossed: u64 = runs.iter().map(|run| run.crossed_bytes).sum();
        (!runs.is_empty()).then(|| vec![script.to_string(), crossed.to_string(), failed(&views), gap(&runs)])
    };
    let rows: Vec<Vec<String>> = SCRIPTS.iter().filter_map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    let head = ["at rest", "client bytes that crossed a zone", "failed requests", "longest gap ms"];
    table(&head, &rows)
}

fn steps(results: &Results, script: &Script) -> String {
    let events = script.steps.iter().filter(|step| **step != Step::Rest);
    let rows: Vec<Vec<String>> =
        events.filter_map(|step| row(*step, &runs(results, script, *step), results.runs)).collect();
    if rows.is_empty() {
        return String::new();
    }
    let ec2 = match script.ec2 {
        Ec2::Slow => format!(
            "EC2 answers after {SLOW_EC2_MS} ms, and a route takes effect {} s later",
            LONG_LAG_MS / 1_000
        ),
        Ec2::Down => "EC2 is down, so no route changes".to_owned(),
    };
    let head = [
        "step",
        "longest gap ms",
        "failed, its clients",
        "failed, other clients",
        "connections lost",
        "tables changed after ms",
    ];
    format!("**With {} routing. {ec2}.**\n\n{}", super::steps::word(script.routing), table(&head, &rows))
}

fn row(step: Step, runs: &[&Outcome], planned: usize) -> Option<Vec<String>> {
    let label = match runs.len() {
        0 => return None,
        made if made < planned => format!("{} ({made} of {planned} runs)", step.label()),
        _ => step.label().to_owned(),
    };
    let views = || runs.iter().flat_map(|run| &run.clients);
    let (concerned, others): (Vec<&View>, Vec<&View>) = views().partition(|view| view.is_concerned);
    Some(vec![
        label,
        gap(runs),
        failed(&concerned),
        failed(&others),
        share(views().map(|view| view.held_lost).sum(), views().map(|view| view.held).sum()),
        range(runs.iter().filter_map(|run| run.tables_changed_ms)),
    ])
}

/// Formats the longest gap among the affected clients, or among all clients if the step affected none.
fn gap(runs: &[&Outcome]) -> String {
    let longest = |run: &&Outcome| {
        let has_concerned = run.clients.iter().any(|view| view.is_concerned);
        let views = run.clients.iter().filter(|view| view.is_concerned || !has_concerned);
        views.map(|view| view.longest_gap_ms.unwrap_or(f64::INFINITY)).fold(0.0, f64::max)
    };
    if runs.iter().map(longest).all(f64::is_infinite) {
        return "not served".into();
    }
    range(runs.iter().map(longest))
}

fn failed(views: &[&View]) -> String {
    share(views.iter().map(|view| view.failed).sum(), views.iter().map(|view| view.requests).sum())
}

fn share(part: usize, all: usize) -> String {
    if all == 0 { "-".into() } else { format!("{part} of {all}") }
}
