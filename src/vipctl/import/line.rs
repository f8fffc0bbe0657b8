//! A line of keepalived's configuration, and where it comes from.

use std::rc::Rc;

/// A file and a line in it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SourceLocation {
    pub file: Rc<str>,
    pub line: usize,
}

impl std::fmt::Display for SourceLocation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A line that is not empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeepalivedLine {
    pub at: SourceLocation,
    pub text: String,
}

impl KeepalivedLine {
    /// Returns the start of the line as a label for the report. The rest is omitted because it may contain a password.
    pub(crate) fn name(&self) -> String {
        let count = if self.text.trim_start().starts_with('@') { 2 } else { 1 };
        let start = self.text.split('=').next().unwrap_or_default();
        start.split_whitespace().take(count).collect::<Vec<_>>().join(" ")
    }
}
