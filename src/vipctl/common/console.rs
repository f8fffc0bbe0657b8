//! Writes to standard output and standard error.

use std::io::{ErrorKind, IsTerminal as _, Write};

use anstream::AutoStream;
use clap::ValueEnum;
use serde::Serialize;

use crate::error::{CliError, CliErrorKind};
use crate::render::{self, TerminalWidth, TextStyle, paint, tone};
use crate::{json, reader};

/// The output format: human-readable text or JSON.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    Table,
    Json,
}

impl OutputFormat {
    /// Prints a command's result to standard output: either `value` as JSON, or the page that `text` returns.
    pub fn print(self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), CliError> {
        match self {
            OutputFormat::Table => print(&text()),
            OutputFormat::Json => print_json(value),
        }
    }
}

/// Prints to standard output, using colour if it is a terminal.
pub fn print(text: &str) -> Result<(), CliError> {
    let out = std::io::stdout();
    print_bytes(paint(text, AutoStream::choice(&out)).as_bytes())
}

/// Prints `value` to standard output as indented JSON.
pub fn print_json(value: &impl Serialize) -> Result<(), CliError> {
    print(&json::pretty(value)?)
}

/// Writes `bytes` to standard output unchanged. A broken pipe, as after `| head`, is not an error.
pub fn print_bytes(bytes: &[u8]) -> Result<(), CliError> {
    let mut out = std::io::stdout().lock();
    match out.write_all(bytes).and_then(|()| out.flush()) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            reader::note_gone();
            Ok(())
        }
        Err(error) => {
            let cause = format!("cannot write to standard output: {error}");
            Err(CliError::new(CliErrorKind::Failed, cause, "make room for it, or send it elsewhere"))
        }
    }
}

/// Prints `error`, either as text on standard error or as JSON on standard output.
pub fn report(error: &CliError, output: OutputFormat) {
    match output {
        OutputFormat::Table => complain(&error.in_words(TerminalWidth::of(std::io::stderr()))),
        OutputFormat::Json => say_last(&error.as_json()),
    }
}

/// Prints to standard error, using colour if it is a terminal.
pub fn complain(text: &str) {
    let err = std::io::stderr();
    let text = paint(text, AutoStream::choice(&err));
    // Ignore a write error, because there is nowhere left to report it.
    let _ = err.lock().write_all(text.as_bytes());
}

/// Prints each warning to standard error.
pub fn warn(warnings: &[String]) {
    for warning in warnings {
        complain(&render::warning(warning));
    }
}

/// Writes `text` to standard output, ignoring write failures. If a JSON error report is lost this way, the exit code
/// still signals the error.
pub fn say_last(text: &str) {
    let _ = std::io::stdout().lock().write_all(text.as_bytes());
}

/// Returns true if standard output is a terminal.
pub fn on_a_terminal() -> bool {
    std::io::stdout().is_terminal()
}

/// Returns true if standard error is a terminal.
pub fn errors_on_a_terminal() -> bool {
    std::io::stderr().is_terminal()
}

/// Draws `page` over the previous page. Lines are overwritten one by one, because clearing the screen first would cause
/// flicker.
pub fn redraw(page: &str) -> Result<(), CliError> {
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
    cut.push_str(&format!("{}\n", tone(TextStyle::Dim, &more)));
    cut
}

#[cfg(test)]
mod tests {
    use anstream::ColorChoice;

    use super::*;

    #[test]
    fn a_truncated_page_counts_the_hidden_lines() {
        assert_eq!(within("a\nb\nc\n", 4), "a\nb\nc\n");
        let cut = paint(&within("a\nb\nc\nd\n", 4), ColorChoice::Never);
        assert_eq!(cut, "a\nb\n2 more lines: a taller window shows them\n");
        assert_eq!(within("a\nb\n", 1).lines().count(), 1);
    }
}
