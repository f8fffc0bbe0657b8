//! Accounts for every line of the input: a line is either *taken* (converted into vipd's configuration), or *listed* in
//! the report with a reason. Until then the line is *open*.
//!
//! Input is listed in the report by default, so an overlooked keyword is never lost silently. Code that writes a value
//! to `vipd.toml` calls [`ImportCoverageTracker::take`]. At the end, [`ImportCoverageTracker::close`] lists every line,
//! statement and word that was not taken.

use std::collections::{BTreeMap, BTreeSet};

use crate::blocks::KeepalivedStatement;
use crate::line::{KeepalivedLine, SourceLocation};
use crate::reasons;

/// An entry in the report: a part of the input that could not be converted exactly, and the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UnconvertedInput {
    pub at: SourceLocation,
    /// The last line that this entry covers. Equals `at.line` unless the entry is a block.
    pub last_line: usize,
    pub what: String,
    pub why: String,
}

#[derive(Default)]
pub(crate) struct ImportCoverageTracker {
    /// The lines that have not yet been converted or reported. Each value is the line's label for the report.
    open: BTreeMap<SourceLocation, String>,
    /// Maps the id of each converted statement to the number of words that the conversion used.
    taken: BTreeMap<usize, usize>,
    /// The ids of the statements that the report lists as entirely unconverted.
    listed: BTreeSet<usize>,
    left_out: Vec<UnconvertedInput>,
}

impl ImportCoverageTracker {
    /// Starts tracking an input line. A line with only braces is skipped, because it is accounted for with its block.
    pub(crate) fn open(&mut self, line: &KeepalivedLine) {
        if line.text.contains(|c: char| !c.is_whitespace() && c != '{' && c != '}') {
            self.open.insert(line.at.clone(), line.name());
        }
    }

    /// Marks a line as converted. Call this directly for a line that is not a statement, such as an `include`.
    pub(crate) fn take_line(&mut self, at: &SourceLocation) {
        self.open.remove(at);
    }

    /// Marks the start of `statement` as converted. `words` is the number of words that were used. Nested statements
    /// must be marked separately.
    pub(crate) fn take(&mut self, statement: &KeepalivedStatement, words: usize) {
        self.taken.insert(statement.id, words);
    }

    /// Reports `statement` as unconverted, including its block.
    pub(crate) fn leave_out(&mut self, statement: &KeepalivedStatement, why: &str) {
        self.listed.insert(statement.id);
        self.list(&statement.at, statement.last_line, statement.shown(), why);
        self.leave_out_included(statement, why);
    }

    /// Reports the statements that `block` includes from other files. They need their own entries, because the block's
    /// line range does not cover them.
    fn leave_out_included(&mut self, block: &KeepalivedStatement, why: &str) {
        for inner in block.inside() {
            if inner.at.file == block.at.file && inner.last_line <= block.last_line {
                self.leave_out_included(inner, why);
            } else {
                self.leave_out(inner, why);
            }
        }
    }

    /// Adds a note about `statement` to the report. Use this if the conversion drops part of the statement or changes
    /// its meaning. This does not mark the statement as handled.
    pub(crate) fn remark(&mut self, statement: &KeepalivedStatement, what: impl Into<String>, why: &str) {
        self.list(&statement.at, statement.at.line, what.into(), why);
    }

    /// Adds a report entry for the lines from `at` to `last_line`.
    pub(crate) fn list(&mut self, at: &SourceLocation, last_line: usize, what: String, why: &str) {
        for line in at.line..=last_line {
            self.open.remove(&SourceLocation { line, ..at.clone() });
        }
        self.left_out.push(UnconvertedInput { at: at.clone(), last_line, what, why: why.to_owned() });
    }

    /// Returns the value of `keyword` in `block`, and the statement that sets it. The caller must mark that statement
    /// as handled. If the keyword is repeated, the last valid statement wins, as in keepalived. The other statements
    /// are reported as unconverted. If `parse` rejects a statement, the report gives `invalid` as the reason.
    pub(crate) fn setting<'a, T>(
        &mut self,
        block: &'a KeepalivedStatement,
        keyword: &str,
        invalid: &str,
        parse: impl Fn(&'a KeepalivedStatement) -> Option<T>,
    ) -> Option<(T, &'a KeepalivedStatement)> {
        let mut found = None;
        for statement in block.all(&[keyword]) {
            let Some(value) = parse(statement) else {
                self.leave_out(statement, invalid);
                continue;
            };
            if let Some((_, earlier)) = found.replace((value, statement)) {
                self.leave_out(earlier, reasons::OVERRIDDEN);
            }
        }
        found
    }

    /// Reports all input that has not been handled yet. Returns all report entries, sorted by source location.
    pub(crate) fn close(mut self, statements: &[KeepalivedStatement]) -> Vec<UnconvertedInput> {
        self.close_block(None, statements);
        for (at, name) in std::mem::take(&mut self.open) {
            self.list(&at, at.line, name, reasons::NO_EFFECT);
        }
        let mut all = self.left_out;
        all.sort_by(|a, b| a.at.cmp(&b.at));
        // Remove duplicates, which occur when several groups track the same script.
        let mut seen = BTreeSet::new();
        all.retain(|entry| seen.insert((entry.at.clone(), entry.what.clone(), entry.why.clone())));
        all
    }

    fn close_block(&mut self, parent: Option<&str>, statements: &[KeepalivedStatement]) {
        for statement in statements {
            if self.listed.contains(&statement.id) {
                continue;
            }
            let Some(&used) = self.taken.get(&statement.id) else {
                self.leave_out(statement, reasons::of(parent, statement.keyword()));
                continue;
            };
            self.take_line(&statement.at);
            let surplus = statement.words_from(used);
            if !surplus.is_empty() {
                self.remark(statement, surplus.join(" "), reasons::SURPLUS);
            }
            self.close_block(Some(statement.keyword()), statement.inside());
        }
    }
}
