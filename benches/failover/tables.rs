//! Renders the results as Markdown tables that are also readable as plain text.

use std::fmt::Write as _;
use std::path::Path;

use anyhow::Context as _;
use vip_lab::load::Spread;

use crate::plan::{COMPARED_SYSTEMS, Fault, RESTED_RUNS_FACTOR, Section};
use crate::results::{Case, PHASES, Results, replace};

/// Errors are truncated to this many characters, because they include the daemons' output.
const MAX_ERROR_CHARS: usize = 240;

/// Replaces the text between the section's markers in PERFORMANCE-TABLES.md. If `out` has no such page, writes the
/// section to a file of its own.
pub fn write(out: &Path, section: Section, tables: &str) -> anyhow::Result<()> {
    let name = section.name();
    let (begin, end) = (format!("<!-- {name}: begin -->\n"), format!("<!-- {name}: end -->\n"));
    let page = out.join("PERFORMANCE-TABLES.md");
    if !page.exists() {
        return replace(&out.join(format!("{name}.md")), tables.as_bytes());
    }
    let text = std::fs::read_to_string(&page)?;
    let (before, rest) =
        text.split_once(&begin).with_context(|| format!("no {begin:?} in {}", page.display()))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("no {end:?} in {}", page.display()))?;
    let plot = match section {
        Section::Aws => "![Outages and reset connections, by fault: vipd and keepalived](failover.svg)\n\n",
        _ => "",
    };
    replace(&page, format!("{before}{begin}\n{plot}{tables}\n{end}{after}").as_bytes())
}

pub fn markdown(results: &Results) -> String {
    let parts = [
        machine(results),
        outages(results),
        failures(results),
        held(results),
        crowded(results),
        varied(results),
        phases(results),
        idle(results),
        restarts(results),
        failed(results),
    ];
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("\n")
}

pub fn machine(results: &Results) -> String {
    let m = &results.machine;
    let form = results.form;
    // Without this option cargo uses the profile `bench`, which is `release`.
    let profile = if cfg!(debug_assertions) { "--profile dev " } else { "" };
    let others = match results.section {
        Section::Traffic => format!("wrk {}", m.wrk),
        _ => format!("keepalived {}, AWS CLI {}", m.keepalived, m.aws_cli),
    };
    format!(
        "`cargo bench --workspace {profile}--bench failover -- {form} --runs {runs}{options}`, {at}, {took} min.\n\
         {cores} cores ({processor}), {memory} GiB, load {load} before, {stolen:.1} % of their time stolen, all at nice {nice}.\n\
         {system}, Linux {kernel}; the members' logs on {disk}.\n\
         vipd {vipd}, {build}; HAProxy {haproxy}; {others}.\n",
        runs = results.runs,
        options = results.options,
        stolen = results.stolen_percent,
        disk = m.disk,
        at = results.at,
        took = results.took_s.div_ceil(60),
        cores = m.cores,
        processor = m.processor,
        memory = m.memory_gib,
        load = m.load,
        nice = m.nice,
        system = m.system,
        kernel = m.kernel,
        vipd = m.vipd,
        build = m.build,
        haproxy = m.haproxy,
    )
}

/// Formats the median, p95 and maximum as `316 (335, 340)`, or as `none` if all are 0.
fn spread(of: Option<&Spread>) -> String {
    let whole = |n: f64| if n.is_finite() { format!("{n:.0}") } else { "endless".into() };
    match of {
        None => "-".into(),
        Some(s) if s.max == 0.0 => "none".into(),
        Some(s) => format!("{} ({}, {})", whole(s.median), whole(s.p95), whole(s.max)),
    }
}

fn outage(case: Option<&Case>) -> String {
    let mut text = spread(case.and_then(|c| c.outage_ms.as_ref()));
    if let Some(case) = case.filter(|c| c.runs.len() < c.planned) {
        let _ = write!(text, ", {} of {}", case.runs.len(), case.planned);
    }
    text
}

fn median(case: Option<&Case>) -> Option<f64> {
    Some(case?.outage_ms?.median)
}

/// Formats how many times longer `theirs` is than `ours`.
fn ratio(ours: Option<f64>, theirs: Option<f64>) -> String {
    match (ours, theirs) {
        (Some(ours), Some(theirs)) if !ours.is_finite() || !theirs.is_finite() => "endless".into(),
        // Show few digits, because the resolution of an outage is 5 ms, the time between two requests.
        (Some(ours), Some(theirs)) if ours > 0.0 => match theirs / ours {
            many if many >= 10.0 => format!("{many:.0}"),
            few => format!("{few:.1}"),
        },
        (Some(_), Some(theirs)) if theirs > 0.0 => "none here".into(),
        (Some(_), Some(_)) => "both none".into(),
        _ => "-".into(),
    }
}

/// The faults that were measured for at least one of the three systems.
fn measured(results: &Results) -> impl Iterator<Item = (Fault, [Option<&Case>; 3])> {
    let lanes = move |fault| (fault, COMPARED_SYSTEMS.map(|system| results.base(system, fault)));
    Fault::ALL.into_iter().map(lanes).filter(|(_, cases)| cases.iter().any(Option::is_some))
}

fn outages(results: &Results) -> String {
    let head = [
        "fault",
        "vipd balanced",
        "keepalived tuned",
        "keepalived default",
        "tuned / vipd",
        "default / vipd",
    ];
    let row = |(fault, [vipd, tuned, default]): (Fault, [Option<&Case>; 3])| {
        vec![
            fault.label().into(),
            outage(vipd),
            outage(tuned),
            outage(default),
            ratio(median(vipd), median(tuned)),
            ratio(median(vipd), median(default)),
        ]
    };
    let rows: Vec<Vec<String>> = measured(results).map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    let runs = results.runs;
    format!(
        "**How long new connections failed**, in milliseconds: median (p95, max) of {runs} runs. EC2 adds no delay, and there are\n\
         three route tables.\n\n{}\n\
         The client connects every 5 ms, which is the resolution of an outage. The longest gap between two answered\n\
         requests in the rows without an outage: {}.\n",
        table(&head, &rows),
        longest_gaps(results)
    )
}

/// Lists the longest gaps between responses in the cases without an outage. A long gap would reveal that the client
/// itself had stalled.
fn longest_gaps(results: &Results) -> String {
    let gap = |system| {
        let cases = Fault::ALL.into_iter().filter_map(|fault| results.base(system, fault));
        let none = cases.filter(|c| c.outage_ms.as_ref().is_some_and(|s| s.max == 0.0));
        none.flat_map(|c| &c.runs).map(|run| run.longest_gap_ms).max_by(f64::total_cmp)
    };
    let told = COMPARED_SYSTEMS.map(|system| {
        let gap = gap(system).map_or("-".into(), |ms| format!("{ms:.0} ms"));
        format!("{} {} {gap}", system.name(), system.setting())
    });
    told.join(", ")
}

fn failures(results: &Results) -> String {
    let head = [
        "fault",
        "vipd balanced",
        "open, reset",
        "keepalived tuned",
        "open, reset",
        "keepalived default",
        "open, reset",
    ];
    let row = |(fault, cases): (Fault, [Option<&Case>; 3])| {
        let mut row = vec![fault.label().to_owned()];
        for case in cases {
            row.push(spread(case.and_then(|c| c.failed.as_ref())));
            row.push(case.map_or("-".into(), |c| c.open_broken.to_string()));
        }
        row
    };
    let rows: Vec<Vec<String>> = measured(results).map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**Failed requests** in the same runs. *Open, reset* counts the open connections that the move reset and whose immediate\n\
         retry succeeded, summed over all runs. They do not count as failed.\n\n{}{}",
        table(&head, &rows),
        failures_during_recovery(results)
    )
}

/// Renders the table of lost connections, for the faults that leave HAProxy running.
fn held(results: &Results) -> String {
    let row = |(fault, cases): (Fault, [Option<&Case>; 3])| {
        let lost = |case: Option<&Case>| match case.map(|case| case.held) {
            None | Some((0, _)) => "-".to_owned(),
            Some((open, lost)) => format!("{lost} of {open}"),
        };
        [vec![fault.label().to_owned()], cases.map(lost).to_vec()].concat()
    };
    let rows: Vec<Vec<String>> =
        measured(results).filter(|(fault, _)| fault.holds_connections()).map(row).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**Established connections that were lost** (reset, closed or unanswered), summed over all runs. Each carries one request\n\
         a second, and one after the move.\n\n{}",
        table(&["fault", "vipd balanced", "keepalived tuned", "keepalived default"], &rows)
    )
}

fn crowded(results: &Results) -> String {
    let worst = |values: &mut dyn Iterator<Item = f64>, pick: fn(f64, f64) -> f64| match values.reduce(pick) {
        Some(ms) if ms.is_finite() => format!("{ms:.0}"),
        Some(_) => "failed".into(),
        None => "-".into(),
    };
    let rows: Vec<Vec<String>> = results
        .cases
        .iter()
        .filter(|case| case.is_crowded())
        .map(|case| {
            let held = || case.runs.iter().filter_map(|run| run.held.as_ref());
            vec![
                format!("{} {}", case.system, case.setting),
                format!("{} of {}", case.held.1, case.held.0),
                spread(case.failed.as_ref()),
                worst(&mut held().map(|held| held.new_p99_ms), f64::max),
                worst(&mut held().filter_map(|held| held.leases.move_lease_ms), f64::min),
                worst(&mut held().filter_map(|held| held.leases.close_lease_ms), f64::min),
            ]
        })
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    let head =
        ["system", "established, lost", "new, failed", "new, p99 ms", "lease ms, move", "lease ms, close"];
    format!(
        "**A planned move with 100 000 established connections**, most of them idle. *p99* is the response time of new\n\
         connections during the move, in the worst run. *Lease* is the lowest remainder of the owner's 200 ms lease, which\n\
         shows whether heartbeats were on time. It is read for the *move*, and again for the final *close* of all connections,\n\
         which loads every core of the lab.\n\n{}",
        table(&head, &rows)
    )
}

/// Reports the requests that failed while the former owner recovered. keepalived is left out, because the benchmark
/// itself kills and restarts its daemons during that time.
fn failures_during_recovery(results: &Results) -> String {
    let cases = results.cases.iter().filter(|c| c.system == COMPARED_SYSTEMS[0].name());
    let (mut runs, mut failed, mut lines) = (0, 0, String::new());
    for case in cases {
        let returns: Vec<usize> = case.runs.iter().filter_map(|run| run.failed_on_return).collect();
        let sum: usize = returns.iter().sum();
        (runs, failed) = (runs + returns.len(), failed + sum);
        if sum > 0 {
            let _ = writeln!(lines, "- {}: {sum} in {} runs", case.name(), returns.len());
        }
    }
    if runs == 0 {
        return String::new();
    }
    let lines = if lines.is_empty() { lines } else { format!("\n{lines}") };
    format!(
        "\nWhile the old owner recovered, {failed} requests failed in all {runs} runs of vipd, including those with other\n\
         settings.\n{lines}"
    )
}

fn varied(results: &Results) -> String {
    let head = ["system", "EC2 adds", "tables", "fault", "outage ms", "failed", "last table ms", "route ms"];
    let rows: Vec<Vec<String>> = results
        .varied()
        .map(|c| {
            vec![
                format!("{} {}", c.system, c.setting),
                format!("{} ms", c.ec2_delay_ms),
                c.tables.to_string(),
                c.fault.label().into(),
                outage(Some(c)),
                spread(c.failed.as_ref()),
                spread(c.all_tables_ms.as_ref()),
                spread(c.phases_ms.get("route")),
            ]
        })
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**Other settings.** *Last table* is the time from the fault until EC2 changed the last route table. *Route* is the time\n\
         that vipd measured for all its calls.\n\n\
         In the *rested* rows EC2 has closed the idle connections before the fault. In the *warm* row `aws.warm_connections`\n\
         keeps one open for each table. The rested and warm rows have {} runs each.\n\n{}",
        results.runs * RESTED_RUNS_FACTOR,
        table(&head, &rows)
    )
}

fn phases(results: &Results) -> String {
    let mut head = vec!["fault"];
    head.extend(PHASES);
    let cases = Fault::ALL.into_iter().filter_map(|fault| results.base(COMPARED_SYSTEMS[0], fault));
    let rows: Vec<Vec<String>> = cases
        .map(|case| {
            let mut row = vec![case.fault.label().to_owned()];
            row.extend(
                PHASES.map(|p| case.phases_ms.get(p).map_or("-".into(), |s| format!("{:.1}", s.median))),
            );
            row
        })
        .collect();
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**The phases of a move**, as the new owner measured them: medians in milliseconds, profile *balanced*. They exclude the\n\
         old owner's health check and handover. `detect` begins at the last heartbeat, up to 30 ms before the fault, so it can\n\
         be longer than the outage.\n\n{}",
        table(&head, &rows)
    )
}

fn idle(results: &Results) -> String {
    let head = ["system", "role", "core %", "resident MiB", "wire bytes/s", "route reads/min"];
    let mut rows: Vec<Vec<String>> = Vec::new();
    for i in &results.idle {
        rows.push(vec![
            format!("{} {}", i.system, i.setting),
            format!("{} ({})", i.role, i.member),
            format!("{:.2}", i.core_percent),
            format!("{:.1}", i.rss_mib),
            format!("{:.0}", i.wire_bytes_s),
            format!("{:.1}", i.route_reads_min),
        ]);
    }
    if rows.is_empty() {
        return String::new();
    }
    format!(
        "**A member at rest**, with three route tables and vipd's defaults. *gRPC alone* shows the cost of the heartbeats\n\
         themselves: a minimal program calls both other zones every 30 ms, as vipd's leader does, without TLS.\n\n{}",
        table(&head, &rows)
    )
}

/// Lists the runs after which the benchmark had to restart the daemons. The medians do not show them.
pub fn restarts(results: &Results) -> String {
    let mended = results.cases.iter().filter(|c| c.mended > 0);
    let lines: String =
        mended.map(|c| format!("- {}: {} of {} runs\n", c.name(), c.mended, c.runs.len())).collect();
    if lines.is_empty() {
        return lines;
    }
    format!(
        "After these runs the daemons and the routes disagreed, so the benchmark restarted the daemons:\n\n{lines}"
    )
}

/// Lists the errors of all labs and runs.
pub fn failed(results: &Results) -> String {
    let cases = results.cases.iter();
    let runs = cases.flat_map(|c| c.errors.iter().map(|error| format!("{}: {error}", c.name())));
    let lines: String = results.errors.iter().cloned().chain(runs).map(|line| shorten_error(&line)).collect();
    if lines.is_empty() {
        return lines;
    }
    format!("These labs and runs failed. The JSON file has the full errors:\n\n{lines}")
}

fn shorten_error(error: &str) -> String {
    let mut words: String = error.replace('\n', " ").chars().take(MAX_ERROR_CHARS).collect();
    if words.len() < error.len() {
        words += "...";
    }
    format!("- {words}\n")
}

/// Renders a table whose columns are padded to their widest cell.
pub fn table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain(head.get(column).map(|h| h.len())).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let line = |cells: Vec<&str>| {
        let padded: Vec<String> = cells.iter().zip(&widths).map(|(c, w)| format!("{c:w$}", w = *w)).collect();
        format!("| {} |\n", padded.join(" | "))
    };
    let mut out = line(head.to_vec());
    let dashes: Vec<String> = widths.iter().map(|w| "-".repeat(*w)).collect();
    out += &line(dashes.iter().map(String::as_str).collect());
    for row in rows {
        out += &line(row.iter().map(String::as_str).collect());
    }
    out
}
