//! Renders the tables for `aws` and `elastic-ip`, in which EC2's changes take effect late.

use std::fmt::Write as _;

use crate::plan::{COMPARED_SYSTEMS, EC2_DOWN, Fault, LAGS_MS, SHORT_LAG_MS, SLOW_EC2_MS, System};
use crate::ranks::Ranks;
use crate::results::{Case, Results};
use crate::run::Run;
use crate::tables::{self, table};

pub fn markdown(results: &Results) -> String {
    let mut parts = vec![tables::machine(results)];
    parts.extend(LAGS_MS.map(|lag_ms| failovers(results, lag_ms)));
    parts.extend([tables::restarts(results), tables::failed(results)]);
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

pub fn elastic_ip_markdown(results: &Results) -> String {
    let legend = format!(
        "**EC2 answers after {SLOW_EC2_MS} ms, and an association takes effect {} s later.** Median (least to most) of {} runs;\n\
         lost connections are summed over the runs.",
        SHORT_LAG_MS / 1_000,
        results.runs,
    );
    let comparison = comparison(results, SHORT_LAG_MS, &legend);
    let mut parts =
        vec![tables::machine(results), comparison, tables::restarts(results), tables::failed(results)];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn failovers(results: &Results, lag_ms: u64) -> String {
    let legend = format!(
        "**EC2 answers after {SLOW_EC2_MS} ms, and a route takes effect {} s later.** Median (least to most) of {} runs; lost\n\
         connections are summed over the runs. Where EC2 is down, it is back {} s after the fault.",
        lag_ms / 1_000,
        results.runs,
        EC2_DOWN.as_secs(),
    );
    comparison(results, lag_ms, &legend)
}

/// Renders a table with one row for each fault, and three columns for each system.
fn comparison(results: &Results, lag_ms: u64, legend: &str) -> String {
    let cases: Vec<&Case> = results.cases.iter().filter(|case| case.route_lag_ms == lag_ms).collect();
    let systems: Vec<System> =
        COMPARED_SYSTEMS.into_iter().filter(|s| cases.iter().any(|case| case.kept_by == *s)).collect();
    if systems.is_empty() {
        return String::new();
    }
    let mut head = vec!["fault".to_owned()];
    for system in &systems {
        head.extend([format!("{}: no answer ms", system.name()), "failed".into(), "connections lost".into()]);
    }
    let mut rows = Vec::new();
    for fault in Fault::WITH_LAG.into_iter().filter(|fault| cases.iter().any(|case| case.fault == *fault)) {
        let mut row = vec![fault.label().to_owned()];
        for system in &systems {
            let case = cases.iter().find(|case| (case.kept_by, case.fault) == (*system, fault));
            row.extend(case.map_or_else(|| ["-"; 3].map(String::from), |case| cells(case)));
        }
        rows.push(row);
    }
    format!(
        "{legend}\n\n{}{}",
        table(&head.iter().map(String::as_str).collect::<Vec<_>>(), &rows),
        aftermath(&cases)
    )
}

fn cells(case: &Case) -> [String; 3] {
    let runs = case.runs.len();
    let times = range(case.runs.iter().map(|run| run.outage_ms));
    let mut outage = match case.runs.iter().filter(|run| run.waited_for_ec2).count() {
        0 => times,
        all if all == runs => "until EC2 is back".into(),
        some => format!("{times}; until EC2 is back in {some} of {runs}"),
    };
    if runs < case.planned {
        let _ = write!(outage, ", {runs} of {} runs", case.planned);
    }
    let lost = match case.held {
        (0, _) => "-".into(),
        (open, lost) => format!("{lost} of {open}"),
    };
    [outage, range(case.runs.iter().map(|run| run.failed as f64)), lost]
}

/// Summarizes the facts that the medians of vipd's runs hide: late failures and the slowest response.
fn aftermath(cases: &[&Case]) -> String {
    let of_vipd = cases.iter().filter(|case| matches!(case.kept_by, System::Vipd(_)));
    let runs: Vec<&Run> = of_vipd.flat_map(|case| &case.runs).collect();
    let slowest = |run: &&Run| run.slowest_ok_ms.max(run.held.as_ref().map_or(0.0, |held| held.slowest_ms));
    let Some(slowest_ms) = runs.iter().map(slowest).reduce(f64::max) else { return String::new() };
    format!(
        "\nIn all {} runs of vipd, {} of the failed requests began after the new owner's first answer, and {} more failed\n\
         while the old owner recovered. The slowest answer took {slowest_ms:.0} ms.\n",
        runs.len(),
        runs.iter().map(|run| run.failed_after_takeover).sum::<usize>(),
        runs.iter().filter_map(|run| run.failed_on_return).sum::<usize>(),
    )
}

/// Formats the median and the range as `316 (305 to 340)`, or as `none` if all values are 0.
pub fn range(values: impl Iterator<Item = f64>) -> String {
    let whole = |n: f64| if n.is_finite() { format!("{n:.0}") } else { "endless".into() };
    match Ranks::of(values) {
        None => "-".into(),
        Some(ranks) if ranks.max == 0.0 => "none".into(),
        Some(ranks) if whole(ranks.min) == whole(ranks.max) => whole(ranks.median),
        Some(ranks) => format!("{} ({} to {})", whole(ranks.median), whole(ranks.min), whole(ranks.max)),
    }
}
