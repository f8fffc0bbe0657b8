//! Draws `failover.svg`, which shows the outage of each run and the median, by fault and system, on a logarithmic
//! scale. The picture paints its own background, so that it works on light and dark pages.

use std::fmt::Write as _;
use std::path::Path;

use crate::plan::{Fault, Profile, SHORT_LAG_MS, SLOW_EC2_MS, System, Tuning};
use crate::results::{Case, Results, replace};

/// The plotted systems, each with its CSS class in [`STYLE`].
const COMPARED_SYSTEMS: [(System, &str); 2] =
    [(System::Vipd(Profile::Balanced), "a"), (System::Keepalived(Tuning::Tuned), "b")];

const WIDTH: f64 = 960.0;
/// `LEFT` and `RIGHT` are the x positions of 1 ms and 10 s. Runs without an outage are drawn left of the scale, at
/// `NONE`.
const LEFT: f64 = 340.0;
const RIGHT: f64 = 850.0;
const NONE: f64 = 284.0;
const TOP: f64 = 96.0;
const LANE: f64 = 17.0;
const ROW: f64 = 2.0 * LANE + 12.0;
const LONGEST_MS: f64 = 10_000.0;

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

fn draw(results: &Results) -> String {
    let case = |system, fault| {
        results.cases.iter().find(|c| (c.kept_by, c.fault, c.route_lag_ms) == (system, fault, SHORT_LAG_MS))
    };
    let faults = Fault::WITH_LAG.into_iter().filter(|f| COMPARED_SYSTEMS.iter().any(|(s, _)| case(*s, *f).is_some()));
    let faults: Vec<Fault> = faults.collect();
    let bottom = (0..faults.len()).fold(TOP, |y, _| y + ROW);
    let height = bottom + 62.0;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" \
         aria-label=\"How long clients were without an answer, by fault\"><style>{STYLE}</style>\n\
         <rect class=\"page\" width=\"{WIDTH}\" height=\"{height}\" rx=\"8\"/>\n\
         <text class=\"text title\" x=\"24\" y=\"34\">How long new connections failed</text>\n"
    );
    draw_legend(&mut svg);
    draw_scale(&mut svg, bottom);
    let mut y = TOP;
    for fault in faults {
        let middle = y + LANE + 4.0;
        let _ = writeln!(
            svg,
            "<text class=\"text end\" x=\"254\" y=\"{middle}\">{}</text>",
            escape(fault.label())
        );
        let mut lane = y;
        for (system, class) in COMPARED_SYSTEMS {
            if let Some(case) = case(system, fault) {
                draw_runs(&mut svg, case, class, lane + LANE / 2.0);
            }
            lane += LANE;
        }
        y += ROW;
    }
    let m = &results.machine;
    let (runs, lag_s) = (results.runs, SHORT_LAG_MS / 1_000);
    let _ = writeln!(
        svg,
        "<text class=\"dim small\" x=\"24\" y=\"{}\">A dot is a run ({runs} of each), the bar ends at the median. A new \
         connection every 5 ms; EC2 takes {SLOW_EC2_MS} ms, and routes {lag_s} s more.</text>\n\
         <text class=\"dim small\" x=\"24\" y=\"{}\">{}</text>\n</svg>",
        bottom + 34.0,
        bottom + 51.0,
        escape(&format!(
            "{} cores ({}), Linux {}; vipd {}, keepalived {}, AWS CLI {}; {}",
            m.cores, m.processor, m.kernel, m.vipd, m.keepalived, m.aws_cli, results.at
        )),
    );
    svg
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
            "<circle class=\"{class}\" cx=\"{}\" cy=\"58\" r=\"5\"/><text class=\"text\" x=\"{}\" y=\"62.5\">{text}</text>",
            x + 5.0,
            x + 16.0
        );
        x += if matches!(system, System::Vipd(_)) { 140.0 } else { 235.0 };
    }
}

fn draw_scale(svg: &mut String, bottom: f64) {
    let _ = writeln!(svg, "<text class=\"dim small mid\" x=\"{NONE}\" y=\"{}\">none</text>", TOP - 10.0);
    for (ms, label) in
        [(1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1_000.0, "1 s"), (10_000.0, "10 s")]
    {
        let x = x_position(ms);
        let _ = writeln!(
            svg,
            "<line class=\"grid\" x1=\"{x:.1}\" x2=\"{x:.1}\" y1=\"{}\" y2=\"{bottom}\"/>\
             <text class=\"dim small mid\" x=\"{x:.1}\" y=\"{}\">{label}</text>",
            TOP - 4.0,
            TOP - 10.0
        );
    }
}

/// Returns the x position of an outage, clamped to the scale.
fn x_position(ms: f64) -> f64 {
    if ms <= 0.0 {
        return NONE;
    }
    let decades = ms.clamp(1.0, LONGEST_MS).log10() / LONGEST_MS.log10();
    LEFT + (RIGHT - LEFT) * decades
}

fn draw_runs(svg: &mut String, case: &Case, class: &str, y: f64) {
    let Some(spread) = case.outage_ms else { return };
    let end = x_position(spread.median);
    if spread.median > 0.0 {
        let _ = writeln!(
            svg,
            "<rect class=\"{class} bar\" x=\"{LEFT}\" y=\"{:.1}\" width=\"{:.1}\" height=\"12\" rx=\"2\"/>",
            y - 6.0,
            end - LEFT
        );
    }
    for run in &case.runs {
        let _ = writeln!(
            svg,
            "<circle class=\"{class} dot\" cx=\"{:.1}\" cy=\"{y:.1}\" r=\"3.4\"/>",
            x_position(run.outage_ms)
        );
    }
    let label = match spread.median {
        _ if case.runs.iter().all(|run| run.waited_for_ec2) => "until EC2 is back".into(),
        0.0 => "none".into(),
        median if median.is_finite() => format!("{median:.0} ms"),
        _ => "endless".into(),
    };
    // Put the label to the right of the bar and of all dots, so that it covers none of them.
    let right = case.runs.iter().map(|run| x_position(run.outage_ms)).fold(end, f64::max);
    let _ = writeln!(
        svg,
        "<text class=\"text small\" x=\"{:.1}\" y=\"{:.1}\">{label}</text>",
        right + 9.0,
        y + 4.0
    );
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
