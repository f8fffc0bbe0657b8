//! Accounts for every line of the input: a line is either *taken* (converted into vipd's configuration), or *listed* in
//! the report with a reason. Until then the line is *open*.
//!
//! Listing is the default. The code that puts a value into `vipd.toml` calls [`Account::take`], and
//! [`Account::close`] lists every line, statement and word that nobody took. So a keyword that is overlooked ends up in
//! the report instead of being lost.

use std::collections::{BTreeMap, BTreeSet};

use super::blocks::Statement;
use super::reasons;
use super::source::{Line, Place};

/// A part of the input that is not taken over with the same meaning, and the reason.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LeftOut {
    pub at: Place,
    /// The last line of a block. Otherwise the line of `at`.
    pub last_line: usize,
    pub what: String,
    pub why: String,
}

#[derive(Default)]
pub struct Account {
    /// The lines that are neither taken nor listed yet, each with its name for the report.
    open: BTreeMap<Place, String>,
    /// For each statement that was taken, the number of its words that were used.
    taken: BTreeMap<usize, usize>,
    /// The statements that are listed as a whole.
    listed: BTreeSet<usize>,
    left_out: Vec<LeftOut>,
}

impl Account {
    /// Registers a line of a file. A line of braces belongs to its block, and needs no entry of its own.
    pub fn open(&mut self, line: &Line) {
        if line.text.contains(|c: char| !c.is_whitespace() && c != '{' && c != '}') {
            self.open.insert(line.at.clone(), line.name());
        }
    }

    /// Marks a line as taken. Call it directly for a line that is not a statement, such as an `include`.
    pub fn take_line(&mut self, at: &Place) {
        self.open.remove(at);
    }

    /// Records that the first `words` of a statement are taken over. The statements in its block remain open.
    pub fn take(&mut self, statement: &Statement, words: usize) {
        self.taken.insert(statement.id, words);
    }

    /// Lists a statement together with its block.
    pub fn leave_out(&mut self, statement: &Statement, why: &str) {
        self.listed.insert(statement.id);
        self.list(&statement.at, statement.last_line, statement.shown(), why);
        self.leave_out_included(statement, why);
    }

    /// Lists the statements that `block` includes from other files, because its range of lines does not cover them.
    fn leave_out_included(&mut self, block: &Statement, why: &str) {
        for inner in block.inside() {
            if inner.at.file == block.at.file && inner.last_line <= block.last_line {
                self.leave_out_included(inner, why);
            } else {
                self.leave_out(inner, why);
            }
        }
    }

    /// Lists a part of a statement, or a way in which its meaning changes. The statement itself remains open.
    pub fn remark(&mut self, statement: &Statement, what: impl Into<String>, why: &str) {
        self.list(&statement.at, statement.at.line, what.into(), why);
    }

    /// Lists the lines from `at` to `last_line`.
    pub fn list(&mut self, at: &Place, last_line: usize, what: String, why: &str) {
        for line in at.line..=last_line {
            self.open.remove(&Place { line, ..at.clone() });
        }
        self.left_out.push(LeftOut { at: at.clone(), last_line, what, why: why.to_owned() });
    }

    /// Returns the value of `keyword` in `block`, and the statement that sets it. The caller must mark that statement
    /// as handled. As in keepalived, the last valid statement counts. The other statements are listed. `invalid` is the
    /// reason for those that `parse` rejects.
    pub fn setting<'a, T>(
        &mut self,
        block: &'a Statement,
        keyword: &str,
        invalid: &str,
        parse: impl Fn(&'a Statement) -> Option<T>,
    ) -> Option<(T, &'a Statement)> {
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

    /// Lists everything that is still open, and returns the whole list in the order of the lines.
    pub fn close(mut self, statements: &[Statement]) -> Vec<LeftOut> {
        self.close_block(None, statements);
        for (at, name) in std::mem::take(&mut self.open) {
            self.list(&at, at.line, name, reasons::NO_EFFECT);
        }
        let mut all = self.left_out;
        all.sort_by(|a, b| a.at.cmp(&b.at));
        // Remove duplicates. If several groups track one script, each lists its lines with the same reason.
        let mut seen = BTreeSet::new();
        all.retain(|entry| seen.insert((entry.at.clone(), entry.what.clone(), entry.why.clone())));
        all
    }

    fn close_block(&mut self, parent: Option<&str>, statements: &[Statement]) {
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
