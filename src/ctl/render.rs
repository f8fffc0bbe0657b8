//! Formats the output: paragraphs, tables, waterfalls and colours.
//!
//! `tone` colours text by enclosing it in zero-width marker characters, which do not affect column widths. When the
//! text is printed, the markers are converted to escape sequences, or removed if colour is disabled.

use std::io::{ErrorKind, IsTerminal as _, Write};
use std::os::fd::AsFd;

use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Effects, Style};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;
use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};
use vipd_api::proto::Move;
use vipd_model::{MoveKind, WallMs};

use crate::error::{Error, Kind};
use crate::reader;

/// The meaning of a colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Tone {
    Good,
    Warn,
    Bad,
    Dim,
    Bold,
    Bar,
}

// The colour markers are Unicode's invisible operators and variation selectors. They always have zero width, and do not
// occur in normal text.
const END: char = '\u{2060}';
const TONES: [(Tone, char, Style); 6] = [
    (Tone::Good, '\u{2061}', AnsiColor::Green.on_default()),
    (Tone::Warn, '\u{2062}', AnsiColor::Yellow.on_default()),
    (Tone::Bad, '\u{2063}', AnsiColor::Red.on_default().effects(Effects::BOLD)),
    (Tone::Dim, '\u{2064}', Style::new().effects(Effects::DIMMED)),
    (Tone::Bold, '\u{fe00}', Style::new().effects(Effects::BOLD)),
    (Tone::Bar, '\u{fe01}', AnsiColor::Cyan.on_default()),
];

/// Sanitizes `text` with [`clean`], and marks it to be printed in the style of `tone`.
pub(crate) fn tone(tone: Tone, text: &str) -> String {
    let text = clean(text);
    let mark = TONES.iter().find(|(t, _, _)| *t == tone).map(|(_, mark, _)| *mark);
    match mark {
        Some(mark) if !text.is_empty() => format!("{mark}{text}{END}"),
        Some(_) | None => text,
    }
}

/// Sanitizes text from the network for display. Replaces newlines and other control characters with spaces, and removes
/// colour markers.
pub(crate) fn clean(text: &str) -> String {
    let ours = |c: char| c == END || TONES.iter().any(|(_, mark, _)| *mark == c);
    text.chars().filter(|c| !ours(*c)).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns `text` sanitized by [`clean`], or a dash if it is empty.
pub(crate) fn dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { clean(text) }
}

/// The terminal's width in columns, used to wrap text. Piped output is not wrapped, because scripts read it line by
/// line.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Width(Option<usize>);

/// The shell's line continuation. It is appended where a command is wrapped, so that the command can still be pasted.
const CONTINUED: &str = " \\";

impl Width {
    pub(crate) fn of(stream: impl AsFd) -> Self {
        let size = rustix::termios::tcgetwinsize(stream).ok();
        Self(size.map(|size| usize::from(size.ws_col)).filter(|columns| *columns > 0))
    }

    pub(crate) fn of_stdout() -> Self {
        Self::of(std::io::stdout())
    }

    pub(crate) fn fits(self, line: &str) -> bool {
        self.0.is_none_or(|columns| display_width(line) <= columns)
    }

    /// Returns `lead` followed by `text`, wrapped at spaces and ending in a newline. Continuation lines are indented to
    /// align with the start of `text`.
    pub(crate) fn paragraph(self, lead: &str, text: &str) -> String {
        let Some(columns) = self.0 else { return format!("{lead}{text}\n") };
        let indent = " ".repeat(display_width(lead));
        let is_option = |word: &str| word.len() > 1 && word.starts_with('-') && word != "->";
        let reserved = if text.split(' ').any(is_option) { CONTINUED.len() } else { 0 };
        let options = Options::new(columns.saturating_sub(reserved))
            .initial_indent(lead)
            .subsequent_indent(&indent)
            .word_separator(textwrap::WordSeparator::AsciiSpace)
            .word_splitter(WordSplitter::NoHyphenation)
            .break_words(false);
        let lines = textwrap::wrap(text, options);
        let mut wrapped = String::new();
        for (at, line) in lines.iter().enumerate() {
            let next_word = lines.get(at + 1).and_then(|next| next.split_whitespace().next());
            let ends_with_option = line.rsplit(' ').next().is_some_and(is_option);
            let is_in_command = next_word.is_some_and(|next| ends_with_option || is_option(next));
            wrapped.push_str(&format!("{line}{}\n", if is_in_command { CONTINUED } else { "" }));
        }
        wrapped
    }

    /// Like [`table`], but wraps the text in the last column to fit the terminal.
    pub(crate) fn table(self, columns: &[Column], mut rows: Vec<Vec<String>>) -> String {
        let Some((Column(head, _), others)) = columns.split_last() else { return String::new() };
        let texts: Vec<String> = rows.iter_mut().map(|row| row.pop().unwrap_or_default()).collect();
        let start = table(others, rows);
        let start_width = start.lines().map(display_width).max().unwrap_or_default() + 2;
        let lines = start.lines().zip(std::iter::once(tone(Tone::Dim, head)).chain(texts));
        let padded = |line: &str| format!("{line}{}", " ".repeat(start_width - display_width(line)));
        lines.map(|(line, text)| self.paragraph(&padded(line), &text)).collect()
    }
}

/// The maximum length of a line of `status` or `doctor`, even in a pipe.
pub(crate) const LINE_MAX: usize = 500;

/// Wraps the lines of `page` that are longer than [`LINE_MAX`]. The first word of such a line counts as its lead.
pub(crate) fn wrap_long_lines(page: &str) -> String {
    let width = Width(Some(LINE_MAX));
    let wrap = |line: &str| {
        if width.fits(line) {
            return format!("{line}\n");
        }
        let text = line.trim_start().split_once(' ').map_or(line, |(_, text)| text.trim_start());
        width.paragraph(line.strip_suffix(text).unwrap_or_default(), text)
    };
    page.lines().map(wrap).collect()
}

/// A column's heading and its alignment.
pub(crate) struct Column(&'static str, CellAlignment);

impl Column {
    pub(crate) const fn left(head: &'static str) -> Self {
        Self(head, CellAlignment::Left)
    }

    pub(crate) const fn right(head: &'static str) -> Self {
        Self(head, CellAlignment::Right)
    }
}

/// Formats a borderless table with two spaces between columns. The result ends in a newline.
pub(crate) fn table(columns: &[Column], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(columns.iter().map(|Column(head, _)| tone(Tone::Dim, head)));
    table.add_rows(rows);
    for (drawn, Column(_, side)) in table.column_iter_mut().zip(columns) {
        drawn.set_padding((0, 2));
        drawn.set_cell_alignment(*side);
    }
    format!("{}\n", table.trim_fmt())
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

/// Formats the move's kind: `failover`, `switchover`, `first` or `reassignment`. A failover gets the warning colour.
pub(crate) fn move_kind(m: &Move) -> String {
    tone(if m.kind == MoveKind::Failover.into_str() { Tone::Warn } else { Tone::Good }, &m.kind)
}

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
    let mut words = format!("{} {from} {}", move_kind(m), tone(Tone::Bold, &m.to));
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

// The width of a full bar. Together with the phase's name and duration, a line of the waterfall is 68 columns wide.
const BAR_WIDTH: usize = 46;

/// Draws a waterfall chart with one bar for each phase of the move. A bar's offset shows when the phase began, and its
/// length shows the duration.
pub(crate) fn waterfall(m: &Move) -> String {
    let Some(p) = &m.phases_ms else {
        return String::new();
    };
    let phases = [
        ("detect", p.detect),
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
    let column = |time: f64| match time / total {
        share if share.is_finite() => (share * BAR_WIDTH as f64).round() as usize,
        _ => 0,
    };
    let mut begun = 0.0;
    let mut lines = String::new();
    for (name, took) in phases {
        let start = column(begun).min(BAR_WIDTH - 1);
        begun += took;
        let length = column(begun).saturating_sub(start);
        // If the phase is too short to fill one column, mark its position with a thin line.
        let bar = if length == 0 { "▏".into() } else { "█".repeat(length) };
        let rest = BAR_WIDTH.saturating_sub(start + length.max(1));
        let (before, after) = (" ".repeat(start), " ".repeat(rest));
        let bar = tone(Tone::Bar, &bar);
        lines.push_str(&format!("  {name:<8}{before}{bar}{after} {:>9}\n", ms(took)));
    }
    lines
}

/// The value as indented JSON, with a final newline.
pub(crate) fn json(value: &impl Serialize) -> Result<String, Error> {
    as_json(value, serde_json::to_string_pretty)
}

/// The value as JSON in one line.
pub(crate) fn json_line(value: &impl Serialize) -> Result<String, Error> {
    as_json(value, serde_json::to_string)
}

fn as_json<T: Serialize>(
    value: &T,
    write: fn(&T) -> Result<String, serde_json::Error>,
) -> Result<String, Error> {
    let text = write(value).map_err(|error| {
        let next = "report this, it is a bug of vipctl";
        Error::new(Kind::Failed, format!("cannot write the answer as JSON: {error}"), next)
    })?;
    Ok(format!("{text}\n"))
}

/// Prints to standard output, using colour if it is a terminal.
pub(crate) fn print(text: &str) -> Result<(), Error> {
    let out = std::io::stdout();
    print_bytes(paint(text, AutoStream::choice(&out)).as_bytes())
}

/// Writes `bytes` to standard output unchanged. A broken pipe, as after `| head`, is not an error.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), Error> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            reader::note_gone();
            Ok(())
        }
        Err(error) => {
            let cause = format!("cannot write to standard output: {error}");
            Err(Error::new(Kind::Failed, cause, "make room for it, or send it elsewhere"))
        }
    }
}

/// Prints to standard error, using colour if it is a terminal.
pub(crate) fn complain(text: &str) {
    let err = std::io::stderr();
    let text = paint(text, AutoStream::choice(&err));
    // Ignore a write error, because there is nowhere left to report it.
    let _ = err.lock().write_all(text.as_bytes());
}

/// Prints each warning to standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        complain(&format!("{} {}\n", tone(Tone::Warn, "warning:"), clean(warning)));
    }
}

/// Writes `text` to standard output, ignoring write failures. If a JSON error report is lost this way, the exit code
/// still signals the error.
pub(crate) fn say_last(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// Formats a connection count, such as `1 connection` or `87 connections`.
pub(crate) fn connections(count: u64) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}

/// Returns true if standard output is a terminal.
pub(crate) fn on_a_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// Returns true if standard error is a terminal.
pub(crate) fn errors_on_a_terminal() -> bool {
    std::io::stderr().is_terminal()
}

/// Draws `page` over the previous page. Lines are overwritten one by one, because clearing the screen first would cause
/// flicker.
pub(crate) fn redraw(page: &str) -> Result<(), Error> {
    const HOME: &str = "\x1b[H";
    const CLEAR_LINE: &str = "\x1b[K";
    const CLEAR_BELOW: &str = "\x1b[J";
    // Turn off line wrapping, because wrapped lines would scroll the top of the page out of the window.
    const CUT: &str = "\x1b[?7l";
    const WRAP: &str = "\x1b[?7h";
    let page = match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_row > 0 => within(page, size.ws_row.into()),
        // Do not truncate the page if the window's height is unknown.
        Ok(_) | Err(_) => page.to_owned(),
    };
    let page = paint(&page, AutoStream::choice(&std::io::stdout()));
    let page = page.replace('\n', &format!("{CLEAR_LINE}\n"));
    print_bytes(format!("{CUT}{HOME}{page}{CLEAR_BELOW}{WRAP}").as_bytes())
}

/// Truncates `page` to fit a window that is `rows` lines high. The last row is reserved for the cursor.
fn within(page: &str, rows: usize) -> String {
    let lines: Vec<&str> = page.lines().collect();
    let room = rows.saturating_sub(1);
    if lines.len() <= room {
        return page.to_owned();
    }
    let shown = room.saturating_sub(1);
    let mut cut: String = lines.iter().take(shown).flat_map(|line| [line, "\n"]).collect();
    let more = format!("{} more lines: a taller window shows them", lines.len() - shown);
    cut.push_str(&format!("{}\n", tone(Tone::Dim, &more)));
    cut
}

fn paint(text: &str, choice: ColorChoice) -> String {
    let coloured = choice != ColorChoice::Never;
    let mut painted = String::with_capacity(text.len());
    for c in text.chars() {
        if c == END {
            if coloured {
                painted.push_str(&anstyle::Reset.render().to_string());
            }
        } else if let Some((_, _, style)) = TONES.iter().find(|(_, mark, _)| *mark == c) {
            if coloured {
                painted.push_str(&style.render().to_string());
            }
        } else {
            painted.push(c);
        }
    }
    painted
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipd_api::proto::Phases;

    #[test]
    fn colour_does_not_shift_columns() {
        let columns = [Column::left("A"), Column::right("N")];
        let rows = |word: String| vec![vec![word, "7".into()], vec!["longest".into(), "12".into()]];
        let plain = paint(&table(&columns, rows("x".into())), ColorChoice::Never);
        let toned = paint(&table(&columns, rows(tone(Tone::Bad, "x"))), ColorChoice::Never);
        assert_eq!(plain, toned);
        assert_eq!(plain, "A         N\nx         7\nlongest  12\n");
    }

    #[test]
    fn a_wrapped_command_can_be_pasted() {
        let text = "run aws ec2 create-route --route-table-id rtb-0a --network-interface-id eni-0a on any of the hosts";
        let wrapped = Width(Some(40)).paragraph(&format!("{} ", tone(Tone::Bold, "next:")), text);
        let expected = [
            "next: run aws ec2 create-route \\",
            "      --route-table-id rtb-0a \\",
            "      --network-interface-id eni-0a on",
            "      any of the hosts",
        ];
        assert_eq!(paint(&wrapped, ColorChoice::Never).lines().collect::<Vec<_>>(), expected);
        assert_eq!(Width(None).paragraph("next: ", text), format!("next: {text}\n"));
    }

    #[test]
    fn a_very_long_line_is_wrapped_in_a_pipe() {
        let command = format!("  fix  aws{}", " --id rtb-0a".repeat(60));
        let wrapped = wrap_long_lines(&format!("short \n\n{command}\n"));
        assert!(wrapped.lines().all(|line| line.len() <= LINE_MAX), "{wrapped}");
        assert_eq!(wrapped.replace("\\\n       ", ""), format!("short \n\n{command}\n"));
    }

    #[test]
    fn colours_follow_the_colour_choice() {
        let text = tone(Tone::Good, "steady");
        assert_eq!(paint(&text, ColorChoice::Never), "steady");
        assert_eq!(paint(&text, ColorChoice::Always), "\x1b[32msteady\x1b[0m");
    }

    #[test]
    fn a_truncated_page_counts_the_hidden_lines() {
        assert_eq!(within("a\nb\nc\n", 4), "a\nb\nc\n");
        let cut = paint(&within("a\nb\nc\nd\n", 4), ColorChoice::Never);
        assert_eq!(cut, "a\nb\n2 more lines: a taller window shows them\n");
        assert_eq!(within("a\nb\n", 1).lines().count(), 1);
    }

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(clean("a\x1b[2Jb\nc\u{2063}d\u{9b}"), "a [2Jb cd ");
    }

    #[test]
    fn waterfall_bars_are_contiguous() {
        let phases = Phases { detect: Some(150.0), route: Some(50.0), ..Phases::default() };
        let m = Move { phases_ms: Some(phases), ..Move::default() };
        let drawn = paint(&waterfall(&m), ColorChoice::Never);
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
