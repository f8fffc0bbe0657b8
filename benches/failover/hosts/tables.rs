//! Renders the table for `hosts`.

use super::{CONNECTIONS_END, Event, Lane, Outcome, PORT_WATCH};
use crate::aws::range;
use crate::plan::{LONG_LAG_MS, SLOW_EC2_MS};
use crate::results::Results;
use crate::tables::{self, table};

pub fn markdown(results: &Results) -> String {
    let legend = format!(
        "**EC2 answers after {SLOW_EC2_MS} ms, and a route takes effect {} s later.** Median (least to most) of {} runs;\n\
         requests and connections are summed over the runs. Clients end their open connections {} s after the event.\n\
         An outage is *endless* if it has not ended after {} s.",
        LONG_LAG_MS / 1_000,
        results.runs,
        CONNECTIONS_END.as_secs(),
        PORT_WATCH.as_secs(),
    );
    let cases = Event::ALL.into_iter().flat_map(|event| Lane::ALL.map(|lane| (event, lane)));
    let rows: Vec<Vec<String>> = cases.filter_map(|(event, lane)| row(results, event, lane)).collect();
    let head = ["the serving host", "system", "no answer ms", "failed", "connections lost", "routes changed"];
    let mut parts = vec![
        tables::machine(results),
        format!("{legend}\n\n{}", table(&head, &rows)),
        tables::failed(results),
    ];
    parts.retain(|part| !part.is_empty());
    parts.join("\n")
}

fn row(results: &Results, event: Event, lane: Lane) -> Option<Vec<String>> {
    let runs: Vec<&Outcome> =
        results.hosts.iter().filter(|run| (run.event, run.lane) == (event, lane)).collect();
    let sum = |of: fn(&Outcome) -> usize| runs.iter().map(|run| of(run)).sum::<usize>();
    let share = |part, all| if all == 0 { "-".to_owned() } else { format!("{part} of {all}") };
    (!runs.is_empty()).then(|| {
        vec![
            event.label().to_owned(),
            lane.label().to_owned(),
            range(runs.iter().map(|run| run.outage_ms.unwrap_or(f64::INFINITY))),
            share(sum(|run| run.failed), sum(|run| run.requests)),
            share(sum(|run| run.held_lost), sum(|run| run.held)),
            range(runs.iter().map(|run| run.route_changes as f64)),
        ]
    })
}
