//! Formats configuration errors. Each error shows `file:line:column: cause`, the highlighted source line, and a
//! suggested fix.

use std::mem::discriminant;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use miette::{Diagnostic, LabeledSpan, NamedSource};

use super::MAX_FILE_BYTES;
use super::reason::ConfigMistakeReason;

/// Source lines longer than this are omitted from error messages. An error should fit on a screen, but a single line
/// could be as long as 1 MiB.
const MAX_SHOWN_LINE_BYTES: usize = 400;

/// The report marks only the first line of a value that has more lines than this, such as a long list.
const MAX_SHOWN_LINES: usize = 12;

/// If more mistakes than this are of one kind, as in a long list, only the first of them is shown.
const MAX_SHOWN_ALIKE: usize = 8;

/// An error in loading a [`Config`](super::Config). miette renders it with the offending source lines. `Display` shows
/// only the first mistake, on one line, for use in logs.
#[derive(Debug, thiserror::Error, Diagnostic)]
pub enum ConfigError {
    #[error("{}: cannot be read: {source}", path.display())]
    #[diagnostic(help("name the file with --config FILE, and let the user that runs vipd read it"))]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{origin}: is longer than {MAX_FILE_BYTES} bytes, which no vipd.toml is")]
    #[diagnostic(help("look whether --config names the right file"))]
    TooLong { origin: String },
    /// The file has exactly one mistake.
    #[error(transparent)]
    #[diagnostic(transparent)]
    Mistake(ConfigMistake),
    /// The file has several mistakes, sorted by position.
    #[error("{}", summary(&all.0))]
    Mistakes {
        #[related]
        all: ConfigMistakes,
    },
}

/// Several mistakes, of which miette shows a selection.
#[derive(Debug)]
pub struct ConfigMistakes(Vec<ConfigMistake>);

impl ConfigMistakes {
    /// Returns the mistakes to show. `#[related]` calls this method.
    fn iter(&self) -> impl Iterator<Item = &ConfigMistake> {
        self.0.iter().filter(|mistake| {
            let mut alike = self.0.iter().filter(|other| other.is_like(mistake));
            let is_first = alike.next().is_some_and(|first| std::ptr::eq(first, *mistake));
            is_first || alike.nth(MAX_SHOWN_ALIKE - 1).is_none()
        })
    }
}

impl ConfigError {
    /// The mistakes in the text, in the order of the file. Empty if the text could not be read.
    pub fn mistakes(&self) -> &[ConfigMistake] {
        match self {
            ConfigError::Unreadable { .. } | ConfigError::TooLong { .. } => &[],
            ConfigError::Mistake(one) => std::slice::from_ref(one),
            ConfigError::Mistakes { all } => &all.0,
        }
    }

    pub(super) fn new(mut all: Vec<ConfigMistake>) -> Self {
        all.sort_by_key(ConfigMistake::position);
        match <[ConfigMistake; 1]>::try_from(all) {
            Ok([one]) => ConfigError::Mistake(one),
            Err(all) => ConfigError::Mistakes { all: ConfigMistakes(all) },
        }
    }
}

fn summary(all: &[ConfigMistake]) -> String {
    let first = all.first().map_or_default(ToString::to_string);
    format!("{first} (1 of {} mistakes)", all.len())
}

/// A single error in the configuration file, with its location.
#[derive(Debug, thiserror::Error, Diagnostic)]
#[error("{}:{line}:{column}: {reason}", text.name())]
pub struct ConfigMistake {
    // Boxed to keep the error small, because many functions return it in a `Result`.
    reason: Box<ConfigMistakeReason>,
    line: usize,
    column: usize,
    /// The place of the mistake in the text, in bytes.
    offset: Option<u32>,
    #[source_code]
    text: ConfigText,
    #[label(collection)]
    labels: Vec<LabeledSpan>,
    #[help]
    help: String,
}

impl ConfigMistake {
    pub fn reason(&self) -> &ConfigMistakeReason {
        &self.reason
    }

    /// Returns the 1-based line and column. Columns are counted in characters.
    pub fn position(&self) -> (usize, usize) {
        (self.line, self.column)
    }

    /// Returns the key at which the mistake is, such as `members.1.peer`.
    pub fn key(&self) -> Option<String> {
        super::keys::key_at(self.text.as_str(), usize::try_from(self.offset?).ok()?)
    }

    /// Returns advice on how to correct the mistake.
    pub fn next_step(&self) -> &str {
        &self.help
    }

    fn is_like(&self, other: &Self) -> bool {
        discriminant(self.reason()) == discriminant(other.reason())
    }

    /// `places` are the byte ranges to mark, each with a label. The first range must be that of the invalid value. If
    /// `places` is empty, the mistake is reported at the start of the file.
    pub(super) fn new(text: &ConfigText, reason: ConfigMistakeReason, places: Vec<ErrorSpan>) -> Self {
        let help = reason.help().map_or_default(|h| h.to_string());
        let (line, column) = places.first().map_or((1, 1), |(span, _)| text.position(span.start));
        let offset = places.first().and_then(|(span, _)| span.start.try_into().ok());
        let mut places: Vec<ErrorSpan> =
            places.into_iter().map(|(span, word)| (text.shorten(span), word)).collect();
        if !places.iter().all(|(span, _)| text.fits_a_screen(span)) {
            places.clear();
        }
        let labels = places.into_iter().enumerate().map(|(i, (span, word))| {
            let span = text.clamp(span);
            if i == 0 {
                LabeledSpan::new_primary_with_span(Some(word.to_owned()), span)
            } else {
                LabeledSpan::new_with_span(Some(word.to_owned()), span)
            }
        });
        Self {
            line,
            column,
            offset,
            text: text.clone(),
            labels: labels.collect(),
            help,
            reason: Box::new(reason),
        }
    }
}

/// A byte range of the file, and the label to show next to it.
pub(super) type ErrorSpan = (Range<usize>, &'static str);

/// The contents and the name of a file. All mistakes in the file share one copy.
#[derive(Clone, Debug)]
pub(super) struct ConfigText(Arc<NamedSource<String>>);

impl ConfigText {
    pub(crate) fn as_str(&self) -> &str {
        self.0.inner()
    }

    fn name(&self) -> &str {
        self.0.name()
    }

    /// Converts a byte `offset` to a 1-based line and column. Columns are counted in characters.
    pub(super) fn position(&self, offset: usize) -> (usize, usize) {
        let before = self.before(offset);
        let line_start = before.rfind('\n').map_or(0, |i| i + 1);
        let column = before.get(line_start..).unwrap_or("").chars().count() + 1;
        (before.matches('\n').count() + 1, column)
    }

    /// Returns the text before `offset`, which is rounded down to a character boundary.
    fn before(&self, offset: usize) -> &str {
        self.as_str().get(..self.as_str().floor_char_boundary(offset)).unwrap_or("")
    }

    /// Limits `span` to the text, because miette refuses to show a span outside it.
    fn clamp(&self, span: Range<usize>) -> Range<usize> {
        let start = self.before(span.start).len();
        start..self.before(span.end).len().max(start)
    }

    /// Reduces `span` to its first line if it has more than `MAX_SHOWN_LINES`.
    fn shorten(&self, span: Range<usize>) -> Range<usize> {
        let span = self.clamp(span);
        let mut lines = self.as_str().get(span.clone()).unwrap_or("").lines();
        let first = lines.next().unwrap_or("");
        if lines.count() < MAX_SHOWN_LINES { span } else { span.start..span.start + first.len() }
    }

    fn fits_a_screen(&self, span: &Range<usize>) -> bool {
        let Range { start, end } = self.clamp(span.clone());
        let text = self.as_str();
        // Check the neighbouring lines too, because miette shows one line of context on each side.
        let head = text.get(..start).unwrap_or("").rsplit('\n').take(2);
        let middle = text.get(start..end).unwrap_or("").split('\n');
        let tail = text.get(end..).unwrap_or("").split('\n').take(2);
        head.chain(middle).chain(tail).all(|line| line.len() <= MAX_SHOWN_LINE_BYTES)
    }
}

impl miette::SourceCode for ConfigText {
    fn read_span<'a>(
        &'a self,
        span: &miette::SourceSpan,
        lines_before: usize,
        lines_after: usize,
    ) -> Result<Box<dyn miette::SpanContents<'a> + 'a>, miette::MietteError> {
        self.0.read_span(span, lines_before, lines_after)
    }
}

/// Decodes a file of at most `MAX_FILE_BYTES`. TOML requires UTF-8, but UTF-16 is accepted too if the file begins with
/// a byte order mark. Windows tools write such files.
pub(super) fn decode(bytes: &[u8], origin: &str) -> Result<ConfigText, ConfigError> {
    if u64::try_from(bytes.len()).unwrap_or(u64::MAX) > MAX_FILE_BYTES {
        return Err(ConfigError::TooLong { origin: origin.to_owned() });
    }
    let (decoded, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    let text = ConfigText(Arc::new(NamedSource::new(origin, decoded.into_owned())));
    if !has_errors {
        return Ok(text);
    }
    let offset = text.as_str().find(char::REPLACEMENT_CHARACTER).unwrap_or_default();
    let place = (offset..offset + char::REPLACEMENT_CHARACTER.len_utf8(), "not UTF-8");
    Err(ConfigError::new(vec![ConfigMistake::new(&text, ConfigMistakeReason::NotUtf8, vec![place])]))
}
