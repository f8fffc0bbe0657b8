//! Colours terminal output, and draws the phases of a move as a waterfall chart.

use std::io::IsTerminal;

/// The width of the widest bar, in columns.
const WIDTH: f64 = 44.0;

/// Colours texts, or leaves them as they are.
#[derive(Clone, Copy, Debug)]
pub(super) struct Paint {
    colour: bool,
}

impl Paint {
    /// Enables colours if stdout is a terminal and NO_COLOR is unset or empty (https://no-color.org).
    pub(super) fn for_stdout() -> Self {
        let forbidden = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self { colour: std::io::stdout().is_terminal() && !forbidden }
    }

    fn wrap(self, code: &str, text: &str) -> String {
        if self.colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.into() }
    }

    pub(super) fn bold(self, text: &str) -> String {
        self.wrap("1", text)
    }

    pub(super) fn dim(self, text: &str) -> String {
        self.wrap("2", text)
    }

    pub(super) fn good(self, text: &str) -> String {
        self.wrap("32", text)
    }

    pub(super) fn bad(self, text: &str) -> String {
        self.wrap("31", text)
    }

    /// Draws one line per phase. Each bar begins where the previous one ends.
    pub(super) fn waterfall(self, phases: &[(&'static str, f64)]) -> Vec<String> {
        let total: f64 = phases.iter().map(|(_, ms)| ms.max(0.0)).sum();
        let mut begun = 0.0;
        let mut lines = Vec::new();
        for (name, ms) in phases {
            let (from, to) = (columns(begun, total), columns(begun + ms.max(0.0), total));
            begun += ms.max(0.0);
            // Even a very short phase has a bar.
            let bar = "█".repeat(to.saturating_sub(from).max(1));
            let room = " ".repeat(from);
            let label = self.dim(&format!("{name:<9}"));
            lines.push(format!("  {label}{room}{} {ms:.1} ms", self.wrap("36", &bar)));
        }
        if lines.len() > 1 {
            lines.push(format!("  {}{total:.1} ms", self.dim(&format!("{:<9}", "total"))));
        }
        lines
    }
}

fn columns(ms: f64, total: f64) -> usize {
    if total <= 0.0 {
        return 0;
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 0 and WIDTH")]
    let columns = (ms / total * WIDTH).round().clamp(0.0, WIDTH) as usize;
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_follow_each_other() {
        let plain = Paint { colour: false };
        let lines = plain.waterfall(&[("detect", 30.0), ("elect", 0.0), ("route", 14.0)]);
        assert_eq!(lines[0], format!("  detect   {} 30.0 ms", "█".repeat(30)));
        assert_eq!(lines[1], format!("  elect    {}█ 0.0 ms", " ".repeat(30)));
        assert_eq!(lines[2], format!("  route    {}{} 14.0 ms", " ".repeat(30), "█".repeat(14)));
        assert_eq!(lines[3], "  total    44.0 ms");
        assert!(plain.waterfall(&[]).is_empty());
        assert_eq!(Paint { colour: true }.good("ok"), "\x1b[32mok\x1b[0m");
    }
}
