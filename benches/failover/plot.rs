//! Draws `failover.svg`. Its upper panel shows the outages by fault and system, on a linear axis. Its lower panel shows
//! the reset connections, for the faults in which no system had an outage. The picture paints its own background, so
//! that it works on light and dark pages.

use std::fmt::Write as _;
use std::path::Path;

use crate::plan::{Fault, Profile, SHORT_LAG_MS, SLOW_EC2_MS, System, Tuning};
use crate::ranks::Ranks;
use crate::results::{Case, Results, replace};
use crate::run::Run;

/// The plotted systems, each with its CSS class in [`STYLE`].
const COMPARED_SYSTEMS: [(System, &str); 2] =
    [(System::Vipd(Profile::Balanced), "a"), (System::Keepalived(Tuning::Tuned), "b")];

const WIDTH: f64 = 960.0;
/// `LEFT` and `RIGHT` are the x positions of an axis's ends. An open-ended outage is drawn beyond the axis, at
/// `OPEN_END`.
const LEFT: f64 = 270.0;
const RIGHT: f64 = 800.0;
const OPEN_END: f64 = 820.0;
const LEGEND_HEIGHT: f64 = 36.0;
/// The height of a panel's title and of its axis's labels.
const HEAD_HEIGHT: f64 = 66.0;
const LANE: f64 = 17.0;
const ROW: f64 = 2.0 * LANE + 12.0;
/// The number of intervals on an axis.
const INTERVALS: u8 = 5;

const STYLE: &str = "\
.page{fill:#ffffff}.text{fill:#1f2328}.dim{fill:#59636e}.grid{stroke:#d1d9e0}\
.a{fill:#0969da}.b{fill:#bc4c00}\
@media(prefers-color-scheme:dark){.page{fill:#0d1117}.text{fill:#f0f6fc}.dim{fill:#9198a1}.grid{stroke:#3d444d}\
.a{fill:#4493f8}.b{fill:#f0883e}}\
text{font:13px system-ui,-apple-system,'Segoe UI',Roboto,sans-serif}\
.title{font-size:17px;font-weight:600}.small{font-size:11.5px}.end{text-anchor:end}.mid{text-anchor:middle}\
.bar{opacity:.22}.dot{opacity:.65}";

/// Writes `failover.svg`, unless no fault was measured.
pub fn write(out: &Path, results: &Results) -> anyhow::Result<()> {
    if results.cases.is_empty() {
        return Ok(());
    }
    replace(&out.join("failover.svg"), draw(results).as_bytes())
}

/// The results of one fault, in the order of [`COMPARED_SYSTEMS`].
struct Row<'a> {
    fault: Fault,
    cases: [Option<&'a Case>; 2],
}

impl<'a> Row<'a> {
    fn new(results: &'a Results, fault: Fault) -> Self {
        let case = |system: System| {
            results
                .cases
                .iter()
                .find(|c| (c.kept_by, c.fault, c.route_lag_ms) == (system, fault, SHORT_LAG_MS))
        };
        Self { fault, cases: COMPARED_SYSTEMS.map(|(system, _)| case(system)) }
    }

    fn runs(&self) -> Vec<&'a Run> {
        self.cases.into_iter().flatten().flat_map(|case| &case.runs).collect()
    }

    /// Judges by the median, because the bars do: one stray failure must not hide the reset connections.
    fn has_outage(&self) -> bool {
        let cases = self.cases.into_iter().flatten();
        cases.filter_map(|case| Ranks::of(case.runs.iter().map(outage_ms))).any(|ranks| ranks.median > 0.0)
    }

    fn has_held_connections(&self) -> bool {
        self.runs().iter().any(|run| run.held.is_some())
    }
}

fn draw(results: &Results) -> String {
    let rows = Fault::WITH_LAG.into_iter().map(|fault| Row::new(results, fault));
    let (outages, mut resets): (Vec<Row<'_>>, Vec<Row<'_>>) = rows.partition(Row::has_outage);
    resets.retain(Row::has_held_connections);

    let mut body = String::new();
    draw_legend(&mut body);
    let axis_ms = axis_length_ms(&outages);
    let bottom = draw_panel(
        &mut body,
        LEGEND_HEIGHT,
        "How long new connections failed",
        &outages,
        |share| format!("{:.0} s", share * axis_ms / 1_000.0),
        |svg, case, class, y| draw_outages(svg, case, class, y, axis_ms),
    );
    let bottom = draw_panel(
        &mut body,
        bottom,
        "Where the median outage is none: how many open connections were reset",
        &resets,
        |share| format!("{:.0} %", share * 100.0),
        draw_resets,
    );
    draw_notes(&mut body, results, bottom);
    let height = bottom + 76.0;
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         aria-label=\"How long new connections failed, and how many open ones were reset, by fault\">\
         <style>{STYLE}</style>\n\
         <rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\" rx=\"8\"/>\n{body}</svg>\n"
    )
}

/// Returns the outage of a run, or infinity if it is open-ended. The length of an outage that lasts until EC2 is back
/// only shows how long the benchmark kept EC2 down.
fn outage_ms(run: &Run) -> f64 {
    if run.waited_for_ec2 { f64::INFINITY } else { run.outage_ms }
}

/// Returns the longest outage that is not open-ended, rounded up so that each interval has whole seconds.
fn axis_length_ms(rows: &[Row<'_>]) -> f64 {
    let outages = rows.iter().flat_map(Row::runs).map(outage_ms);
    let longest_ms = outages.filter(|ms| ms.is_finite()).fold(1_000.0, f64::max);
    let step_ms = 1_000.0 * f64::from(INTERVALS);
    (longest_ms / step_ms).ceil() * step_ms
}

/// Returns the x position of a share of the axis. The share is between 0 and 1, or infinite.
fn x_position(share: f64) -> f64 {
    if share.is_finite() { LEFT + (RIGHT - LEFT) * share } else { OPEN_END }
}

fn draw_legend(svg: &mut String) {
    let mut x = 24.0;
    for (system, class) in COMPARED_SYSTEMS {
        let text = match system {
            System::Vipd(_) => format!("vipd, {}", system.setting()),
            System::Keepalived(_) => format!("keepalived + AWS CLI, {}", system.setting()),
            System::Yardstick => system.name().to_owned(),
        };
        let _ = writeln!(
            svg,
            "<circle class=\"{class}\" cx=\"{}\" cy=\"26\" r=\"5\"/><text class=\"text\" x=\"{}\" y=\"30.5\">{text}</text>",
            x + 5.0,
            x + 16.0
        );
        x += if matches!(system, System::Vipd(_)) { 140.0 } else { 235.0 };
    }
}

/// Draws a title, an axis and the rows below `top`, and returns the y position of the panel's bottom. A panel without
/// rows is left out.
fn draw_panel(
    svg: &mut String,
    top: f64,
    title: &str,
    rows: &[Row<'_>],
    axis_label: impl Fn(f64) -> String,
    draw_case: impl Fn(&mut String, &Case, &str, f64),
) -> f64 {
    if rows.is_empty() {
        return top;
    }
    let _ = writeln!(svg, "<text class=\"text title\" x=\"24\" y=\"{}\">{title}</text>", top + 30.0);
    let mut y = top + HEAD_HEIGHT;
    let bottom = rows.iter().fold(y, |y, _| y + ROW);
    for tick in 0..=INTERVALS {
        let share = f64::from(tick) / f64::from(INTERVALS);
        let x = x_position(share);
        let _ = writeln!(
            svg,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{}\" y2=\"{}\"/>\
             <text class=\"dim small mid\" x=\"{x:.1}\" y=\"{}\">{}</text>",
            y - 4.0,
            bottom - 8.0,
            y - 10.0,
            axis_label(share)
        );
    }
    for row in rows {
        let (baseline, label) = (y + LANE + 4.0, escape(row.fault.label()));
        let _ = writeln!(svg, "<text class=\"text end\" x=\"254\" y=\"{baseline}\">{label}</text>");
        let mut lane = y + LANE / 2.0;
        for (case, (_, class)) in row.cases.into_iter().zip(COMPARED_SYSTEMS) {
            if let Some(case) = case {
                draw_case(svg, case, class, lane);
            }
            lane += LANE;
        }
        y += ROW;
    }
    bottom
}

fn draw_outages(svg: &mut String, case: &Case, class: &str, y: f64, axis_ms: f64) {
    let Some(ranks) = Ranks::of(case.runs.iter().map(outage_ms)) else { return };
    draw_bar(svg, class, ranks.median / axis_ms, y);
    for run in &case.runs {
        draw_mark(svg, class, outage_ms(run) / axis_ms, y);
    }
    let label = match ranks.median {
        0.0 => "none".into(),
        median if median.is_finite() => format!("{median:.0} ms"),
        _ if case.runs.iter().any(|run| run.outage_ms.is_infinite()) => "endless".into(),
        _ => "until EC2 is back".into(),
    };
    draw_label(svg, &label, ranks.max / axis_ms, y);
}

fn draw_resets(svg: &mut String, case: &Case, class: &str, y: f64) {
    let (open, lost) = case.held;
    if open == 0 {
        return;
    }
    let share = lost as f64 / open as f64;
    draw_bar(svg, class, share, y);
    // The dot gives a system without resets its colour.
    draw_mark(svg, class, share, y);
    draw_label(svg, &format!("{lost} of {open}"), share, y);
}

fn draw_bar(svg: &mut String, class: &str, share: f64, y: f64) {
    let _ = writeln!(
        svg,
        "<rect class=\"{class} bar\" x=\"{LEFT}\" y=\"{:.1}\" width=\"{:.1}\" height=\"12\" rx=\"2\"/>",
        y - 6.0,
        x_position(share) - LEFT
    );
}

/// Draws a dot, or an arrowhead if the value is open-ended.
fn draw_mark(svg: &mut String, class: &str, share: f64, y: f64) {
    let x = x_position(share);
    let _ = if share.is_finite() {
        writeln!(svg, "<circle class=\"{class} dot\" cx=\"{x:.1}\" cy=\"{y:.1}\" r=\"3.4\"/>")
    } else {
        writeln!(svg, "<path class=\"{class} dot\" d=\"M{:.1} {:.1}l11 8l-11 8z\"/>", x - 5.0, y - 8.0)
    };
}

/// Draws a label to the right of `share`, which is the lane's highest value, so that the label covers nothing.
fn draw_label(svg: &mut String, label: &str, share: f64, y: f64) {
    let (x, baseline) = (x_position(share) + 10.0, y + 4.0);
    let _ = writeln!(svg, "<text class=\"text small\" x=\"{x:.1}\" y=\"{baseline:.1}\">{label}</text>");
}

fn draw_notes(svg: &mut String, results: &Results, top: f64) {
    let m = &results.machine;
    let (runs, lag_s) = (results.runs, SHORT_LAG_MS / 1_000);
    let notes = [
        format!(
            "Outages: a dot is a run ({runs} of each), a bar ends at the median, and an arrow is open-ended. \
             Resets: the sum of all runs, including any that hung."
        ),
        format!("A new connection every 5 ms; EC2 takes {SLOW_EC2_MS} ms, and routes {lag_s} s more."),
        format!(
            "{} cores ({}), Linux {}; vipd {}, keepalived {}, AWS CLI {}; {}",
            m.cores, m.processor, m.kernel, m.vipd, m.keepalived, m.aws_cli, results.at
        ),
    ];
    let mut y = top + 24.0;
    for note in notes {
        let _ = writeln!(svg, "<text class=\"dim small\" x=\"24\" y=\"{y}\">{}</text>", escape(&note));
        y += 17.0;
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
