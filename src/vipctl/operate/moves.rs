//! Formats a move: its summary, its times, and the waterfall chart of its phases.

use vipctl_common::render::{TextStyle, clean, tone};
use vipd_api::proto::Move;
use vipd_model::{MoveKind, WallMs};

/// Formats a move as a summary line, followed by a waterfall chart of its phases.
pub(crate) fn whole_move(m: &Move) -> String {
    format!("{}\n{}", move_in_words(m), waterfall(m))
}

/// Summarizes a move in one line, such as `switchover az-a -> az-b in 63 ms, term 8: asked for`.
pub(crate) fn move_in_words(m: &Move) -> String {
    let from = match &m.from {
        Some(from) => format!("{} ->", clean(from)),
        None if m.kind == MoveKind::First.into_str() => "owner".to_owned(),
        None => "to".to_owned(),
    };
    let mut words = format!("{} {from} {}", move_kind(m), tone(TextStyle::Bold, &m.to));
    if !m.resources.is_empty() {
        let more = if m.resources_left_out > 0 {
            format!(" and {} more", m.resources_left_out)
        } else {
            String::new()
        };
        words.push_str(&format!(" of {}{more}", clean(&m.resources.join(", "))));
    }
    if let Some(total) = m.total_ms {
        words.push_str(&format!(" in {}", ms(total)));
    }
    if m.term > 0 {
        words.push_str(&format!(", term {}", m.term));
    }
    if !m.reason.is_empty() {
        words.push_str(&format!(": {}", clean(&m.reason)));
    }
    words
}

/// Formats the move's kind: `failover`, `switchover`, `first` or `reassignment`. A failover gets the warning colour.
pub(crate) fn move_kind(m: &Move) -> String {
    tone(if m.kind == MoveKind::Failover.into_str() { TextStyle::Warn } else { TextStyle::Good }, &m.kind)
}

// The width of a full bar. Together with the phase's name and duration, a line of the waterfall is 68 columns wide.
const BAR_WIDTH: usize = 46;

/// Draws a waterfall chart with one bar for each phase of the move. A bar's offset shows when the phase began, and its
/// length shows the duration.
pub(crate) fn waterfall(m: &Move) -> String {
    let Some(p) = &m.phases_ms else {
        return String::new();
    };
    let phases = [
        (if m.waited_for_majority { "waiting" } else { "detect" }, p.detect),
        ("elect", p.elect),
        ("claim", p.claim),
        ("address", p.address),
        ("route", p.route),
        ("verify", p.verify),
    ];
    let phases: Vec<(&str, f64)> = phases
        .into_iter()
        .filter_map(|(name, took)| Some((name, took.filter(|took| is_a_time(*took))?)))
        .collect();
    let total: f64 = phases.iter().map(|(_, took)| took).sum();
    let mut begun = 0.0;
    let mut lines = String::new();
    for (name, took) in phases {
        let start = bar_column(begun, total).min(BAR_WIDTH - 1);
        begun += took;
        let length = bar_column(begun, total).saturating_sub(start);
        // If the phase is too short to fill one column, mark its position with a thin line.
        let bar = if length == 0 { "▏".into() } else { "█".repeat(length) };
        let rest = BAR_WIDTH.saturating_sub(start + length.max(1));
        let before = " ".repeat(start);
        let after = " ".repeat(rest);
        let bar = tone(TextStyle::Bar, &bar);
        lines.push_str(&format!("  {name:<8}{before}{bar}{after} {:>9}\n", ms(took)));
    }
    lines
}

fn bar_column(time: f64, total: f64) -> usize {
    match time / total {
        share if share.is_finite() => (share * BAR_WIDTH as f64).round() as usize,
        _ => 0,
    }
}

/// Writes a member's time with three decimals. Members leave out trailing zeros.
pub(crate) fn time_ms(rfc3339: &str) -> String {
    WallMs::of_rfc3339(rfc3339).map_or_else(|| clean(rfc3339), WallMs::rfc3339_ms)
}

// Returns true if `ms` is a plausible duration, between zero and about eleven days. Any other value comes from a broken
// member, and is not drawn as a bar.
fn is_a_time(ms: f64) -> bool {
    (0.0..=1e9).contains(&ms)
}

/// Formats a duration in milliseconds. Values below 10 get one decimal place, and larger values get none.
pub(crate) fn ms(value: f64) -> String {
    if !is_a_time(value) {
        "?".into()
    } else if value < 9.95 {
        format!("{value:.1} ms")
    } else {
        format!("{value:.0} ms")
    }
}

#[cfg(test)]
mod tests {
    use vipd_api::proto::Phases;

    use super::*;

    #[test]
    fn waterfall_bars_are_contiguous() {
        let phases = Phases { detect: Some(150.0), route: Some(50.0), ..Phases::default() };
        let m = Move { phases_ms: Some(phases), ..Move::default() };
        let drawn = waterfall(&m).lines().map(|line| clean(line) + "\n").collect::<String>();
        let expected = format!(
            "  detect  {}{}    150 ms\n  route   {}{}     50 ms\n",
            "█".repeat(35),
            " ".repeat(11),
            " ".repeat(35),
            "█".repeat(11),
        );
        assert_eq!(drawn, expected);
    }

    #[test]
    fn a_waterfall_survives_any_number() {
        for wild in [f64::NAN, f64::INFINITY, -1.0, 0.0, f64::MAX, f64::MIN_POSITIVE] {
            let phases = Phases { elect: Some(wild), verify: Some(wild), ..Phases::default() };
            let m = Move { phases_ms: Some(phases), ..Move::default() };
            for line in waterfall(&m).lines() {
                assert!(line.chars().count() < 80, "{wild}: {line}");
            }
        }
    }
}
