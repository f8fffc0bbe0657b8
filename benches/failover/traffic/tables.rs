//! Renders the tables for `traffic`.

use super::wrk::CONNECTIONS;
use super::{Path, Series, Workload};
use crate::ranks::Ranks;
use crate::results::Results;
use crate::tables::{self, table};

pub fn markdown(results: &Results) -> String {
    let mut parts = vec![tables::machine(results), rules(&results.traffic), forwarded(&results.traffic)];
    parts.push(tables::failed(results));
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn rules(traffic: &[Series]) -> String {
    let mut rows = Vec::new();
    for (routing, path) in [("single", Path::Single), ("zonal", Path::Zonal)] {
        let cells = Workload::ALL.into_iter().filter_map(|workload| row(traffic, workload, path));
        rows.extend(cells.map(|cells| [vec![routing.to_owned()], cells].concat()));
    }
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**What the rules cost at rest.** Requests a second on {CONNECTIONS} connections; *without* is `relay.limit_s = 0`.\n\
         Median (quartiles) of {} rounds.\n\n{}",
        rates(traffic, Workload::OpenConnections, Path::Single).count(),
        table(&["routing", "requests", "without", "with the rules", "share"], &rows)
    )
}

fn forwarded(traffic: &[Series]) -> String {
    let row = |workload| row(traffic, workload, Path::Forwarded);
    let rows: Vec<Vec<String>> = Workload::ALL.into_iter().filter_map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    let head = ["requests", "direct", "forwarded", "share"];
    format!("**What forwarding costs.** The former owner forwards every packet.\n\n{}", table(&head, &rows))
}

/// Renders one row. Its share compares each slice with the baseline's slice of the same round.
fn row(traffic: &[Series], workload: Workload, path: Path) -> Option<Vec<String>> {
    let ranks = |value: fn((f64, f64)) -> f64| Ranks::of(rates(traffic, workload, path).map(value));
    let median = |value| Some(format!("{:.0}", ranks(value)?.median));
    let share = ranks(|(rate, base)| 100.0 * rate / base)?;
    let label = match workload {
        Workload::OpenConnections => "on open connections",
        Workload::NewConnections => "each on a new connection",
    };
    let share = format!("{:.1} % ({:.1} to {:.1})", share.median, share.lower_quartile, share.upper_quartile);
    Some(vec![label.into(), median(|(_, base)| base)?, median(|(rate, _)| rate)?, share])
}

/// Returns the rates of `path` and of its baseline, for each round of all runs.
fn rates(traffic: &[Series], workload: Workload, path: Path) -> impl Iterator<Item = (f64, f64)> {
    let own = traffic.iter().filter(move |series| (series.workload, series.path) == (workload, path));
    own.flat_map(|series| series.rates.iter().copied().zip(series.base_rates.iter().copied()))
}
