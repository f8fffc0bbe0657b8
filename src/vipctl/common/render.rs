//! Formats the output: paragraphs, tables and colours.
//!
//! `tone` colours text by enclosing it in zero-width marker characters, which do not affect column widths. When the
//! text is printed, the markers are converted to escape sequences, or removed if colour is disabled.

use std::borrow::Cow;
use std::os::fd::AsFd;

use anstream::ColorChoice;
use anstyle::{AnsiColor, Effects, Style};
use comfy_table::{CellAlignment, Table, presets};
use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

/// The meaning of a colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TextStyle {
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
const TONES: [(TextStyle, char, Style); 6] = [
    (TextStyle::Good, '\u{2061}', AnsiColor::Green.on_default()),
    (TextStyle::Warn, '\u{2062}', AnsiColor::Yellow.on_default()),
    (TextStyle::Bad, '\u{2063}', AnsiColor::Red.on_default().effects(Effects::BOLD)),
    (TextStyle::Dim, '\u{2064}', Style::new().effects(Effects::DIMMED)),
    (TextStyle::Bold, '\u{fe00}', Style::new().effects(Effects::BOLD)),
    (TextStyle::Bar, '\u{fe01}', AnsiColor::Cyan.on_default()),
];

/// Sanitizes `text` with [`clean`], and marks it to be printed in the style of `tone`.
pub fn tone(tone: TextStyle, text: &str) -> String {
    let text = clean(text);
    let mark = TONES.iter().find(|(t, _, _)| *t == tone).map(|(_, mark, _)| *mark);
    match mark {
        Some(mark) if !text.is_empty() => format!("{mark}{text}{END}"),
        Some(_) | None => text,
    }
}

/// Sanitizes text from the network for display. Replaces newlines and other control characters with spaces, and removes
/// colour markers.
pub fn clean(text: &str) -> String {
    let ours = |c: char| c == END || TONES.iter().any(|(_, mark, _)| *mark == c);
    text.chars().filter(|c| !ours(*c)).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Returns `text` sanitized by [`clean`], or a dash if it is empty.
pub fn dash(text: &str) -> String {
    if text.is_empty() { "-".into() } else { clean(text) }
}

/// The terminal's width in columns, used to wrap text. Piped output is not wrapped, because scripts read it line by
/// line.
#[derive(Clone, Copy, Debug)]
pub struct TerminalWidth(Option<usize>);

/// The shell's line continuation. It is appended where a command is wrapped, so that the command can still be pasted.
const CONTINUED: &str = " \\";

impl TerminalWidth {
    pub fn of(stream: impl AsFd) -> Self {
        let size = rustix::termios::tcgetwinsize(stream).ok();
        Self(size.map(|size| usize::from(size.ws_col)).filter(|columns| *columns > 0))
    }

    pub const fn of_columns(columns: usize) -> Self {
        Self(Some(columns))
    }

    pub fn of_stdout() -> Self {
        Self::of(std::io::stdout())
    }

    pub fn fits(self, line: &str) -> bool {
        self.0.is_none_or(|columns| display_width(line) <= columns)
    }

    /// Returns `lead` followed by `text`, wrapped at spaces and ending in a newline. Continuation lines are indented to
    /// align with the start of `text`.
    pub fn paragraph(self, lead: &str, text: &str) -> String {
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
    pub fn table(self, columns: &[TableColumn], mut rows: Vec<Vec<String>>) -> String {
        let Some((TableColumn(head, _), others)) = columns.split_last() else { return String::new() };
        let texts: Vec<String> = rows.iter_mut().map(|row| row.pop().unwrap_or_default()).collect();
        let start = table(others, rows);
        let start_width = start.lines().map(display_width).max().unwrap_or_default() + 2;
        let lines = start.lines().zip(std::iter::once(tone(TextStyle::Dim, head)).chain(texts));
        let padded = |line: &str| format!("{line}{}", " ".repeat(start_width - display_width(line)));
        lines.map(|(line, text)| self.paragraph(&padded(line), &text)).collect()
    }
}

/// The maximum length of a line of `status` or `doctor`, even in a pipe.
pub const LINE_MAX: usize = 500;

/// Wraps the lines of `page` that are longer than [`LINE_MAX`]. The first word of such a line counts as its lead.
pub fn wrap_long_lines(page: &str) -> String {
    page.lines().map(wrap_long_line).collect()
}

fn wrap_long_line(line: &str) -> String {
    let width = TerminalWidth(Some(LINE_MAX));
    if width.fits(line) {
        return format!("{line}\n");
    }
    let text = line.trim_start().split_once(' ').map_or(line, |(_, text)| text.trim_start());
    width.paragraph(line.strip_suffix(text).unwrap_or_default(), text)
}

/// A column's heading and its alignment.
pub struct TableColumn(Cow<'static, str>, CellAlignment);

impl TableColumn {
    pub const fn left(head: &'static str) -> Self {
        Self(Cow::Borrowed(head), CellAlignment::Left)
    }

    pub const fn right(head: &'static str) -> Self {
        Self(Cow::Borrowed(head), CellAlignment::Right)
    }

    /// A column of figures that is named after a member.
    pub fn of_member(name: &str) -> Self {
        Self(Cow::Owned(name.to_owned()), CellAlignment::Right)
    }
}

/// Formats a borderless table with two spaces between columns. The result ends in a newline.
pub fn table(columns: &[TableColumn], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(columns.iter().map(|TableColumn(head, _)| tone(TextStyle::Dim, head)));
    table.add_rows(rows);
    for (drawn, TableColumn(_, side)) in table.column_iter_mut().zip(columns) {
        drawn.set_padding((0, 2));
        drawn.set_cell_alignment(*side);
    }
    format!("{}\n", table.trim_fmt())
}

/// Formats `text` as a warning, with a final newline.
pub fn warning(text: &str) -> String {
    format!("{} {}\n", tone(TextStyle::Warn, "warning:"), clean(text))
}

/// Joins `values` with spaces.
pub fn words(values: &[impl ToString]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ")
}

/// Formats a connection count, such as `1 connection` or `87 connections`.
pub fn connections(count: u64) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}

/// Converts the colour markers to escape sequences, or removes them.
pub(crate) fn paint(text: &str, choice: ColorChoice) -> String {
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

    #[test]
    fn colour_does_not_shift_columns() {
        let columns = [TableColumn::left("A"), TableColumn::right("N")];
        let rows = |word: String| vec![vec![word, "7".into()], vec!["longest".into(), "12".into()]];
        let plain = paint(&table(&columns, rows("x".into())), ColorChoice::Never);
        let toned = paint(&table(&columns, rows(tone(TextStyle::Bad, "x"))), ColorChoice::Never);
        assert_eq!(plain, toned);
        assert_eq!(plain, "A         N\nx         7\nlongest  12\n");
    }

    #[test]
    fn a_wrapped_command_can_be_pasted() {
        let text = "run aws ec2 create-route --route-table-id rtb-0a --network-interface-id eni-0a on any of the hosts";
        let wrapped =
            TerminalWidth(Some(40)).paragraph(&format!("{} ", tone(TextStyle::Bold, "next:")), text);
        let expected = [
            "next: run aws ec2 create-route \\",
            "      --route-table-id rtb-0a \\",
            "      --network-interface-id eni-0a on",
            "      any of the hosts",
        ];
        assert_eq!(paint(&wrapped, ColorChoice::Never).lines().collect::<Vec<_>>(), expected);
        assert_eq!(TerminalWidth(None).paragraph("next: ", text), format!("next: {text}\n"));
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
        let text = tone(TextStyle::Good, "steady");
        assert_eq!(paint(&text, ColorChoice::Never), "steady");
        assert_eq!(paint(&text, ColorChoice::Always), "\x1b[32msteady\x1b[0m");
    }

    #[test]
    fn control_characters_are_removed() {
        assert_eq!(clean("a\x1b[2Jb\nc\u{2063}d\u{9b}"), "a [2Jb cd ");
    }
}
