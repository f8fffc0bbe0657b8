//! Reads keepalived's configuration as lines of text. It decodes the files, removes comments, inserts included files,
//! evaluates conditions and replaces parameters.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::account::ImportCoverageTracker;
use crate::line::{KeepalivedLine, SourceLocation};

/// The maximum number of files to read. Exceeding it indicates a recursive `include`.
const FILES_MAX: usize = 256;

/// The maximum number of lines during parameter expansion. Exceeding it indicates a recursive parameter.
const LINES_MAX: usize = 200_000;

/// The maximum size of all the values that replace parameters. A long value in many lines would use up the memory.
const EXPANDED_MAX_BYTES: usize = 8 << 20;

/// Limits on nested parameter expansion: the number of substitutions per line, and the length of the expanded line.
const ROUNDS_MAX: usize = 32;
const LINE_MAX: usize = 64 * 1024;

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeepalivedReadError {
    #[error("{path} cannot be read: {source}")]
    Unreadable { path: String, source: std::io::Error },
    #[error("{0} is longer than 1 MiB: this is not a configuration of keepalived")]
    TooLong(String),
    #[error("{0} is not text")]
    NotText(String),
    #[error("{0} includes more than 256 files: does one include itself?")]
    TooManyFiles(String),
    #[error("{0}: the parameters make more than 200000 lines: does one contain itself?")]
    TooManyLines(SourceLocation),
    #[error(
        "{0}: the parameters expand to more than 8 MiB: does one contain itself, or is a long one used very often?"
    )]
    TooManyBytes(SourceLocation),
}

/// Returns the lines of `path` and of the files that it includes. Like keepalived's `-i` option, `config_id` determines
/// which conditional `@` lines apply.
pub(crate) fn read(
    path: &Path,
    config_id: &str,
    account: &mut ImportCoverageTracker,
) -> Result<Vec<KeepalivedLine>, KeepalivedReadError> {
    let parameters = BTreeMap::new();
    let lines = Vec::new();
    let mut reader = KeepalivedReader {
        config_id,
        account,
        files: 0,
        expansions: 0,
        expanded_bytes: 0,
        parameters,
        lines,
    };
    reader.file(path)?;
    Ok(reader.lines)
}

struct KeepalivedReader<'a> {
    config_id: &'a str,
    account: &'a mut ImportCoverageTracker,
    files: usize,
    /// The number of multi-line parameter expansions so far.
    expansions: usize,
    expanded_bytes: usize,
    parameters: BTreeMap<String, KeepalivedParameter>,
    lines: Vec<KeepalivedLine>,
}

struct KeepalivedParameter {
    /// The parameter's value, split into lines. Most values are a single line.
    value: Vec<String>,
    /// The lines that define the parameter. They are marked as converted when the parameter is first used.
    unused: Vec<SourceLocation>,
}

impl KeepalivedReader<'_> {
    fn file(&mut self, path: &Path) -> Result<(), KeepalivedReadError> {
        self.files += 1;
        if self.files > FILES_MAX {
            return Err(KeepalivedReadError::TooManyFiles(path.display().to_string()));
        }
        let name: Rc<str> = path.display().to_string().into();
        let text = text_of(path)?;
        let folder = path.parent().unwrap_or(Path::new(""));
        self.enter(folder);
        let mut lines: VecDeque<KeepalivedLine> = text
            .lines()
            .enumerate()
            .map(|(number, text)| KeepalivedLine {
                at: SourceLocation { file: Rc::clone(&name), line: number + 1 },
                text: without_comment(text),
            })
            .collect();
        for line in &lines {
            self.account.open(line);
        }
        while let Some(line) = lines.pop_front() {
            let Some(line) = self.evaluated(line, &mut lines)? else { continue };
            if let Some(pattern) = included(&line.text) {
                self.include(folder, pattern, &line.at)?;
                self.enter(folder);
            } else if line.text.starts_with("~SEQ") || line.text.starts_with("~LST") {
                let why =
                    "vipctl does not repeat lines: write out what keepalived makes of it, and import again";
                self.leave_out(&line.at, line.name(), why);
            } else {
                self.lines.push(line);
            }
        }
        Ok(())
    }

    /// Sets `_PWD`, the directory of the file that is being read.
    fn enter(&mut self, folder: &Path) {
        let value = vec![folder.display().to_string()];
        self.parameters.insert("_PWD".to_owned(), KeepalivedParameter { value, unused: Vec::new() });
    }

    fn include(
        &mut self,
        folder: &Path,
        pattern: &str,
        at: &SourceLocation,
    ) -> Result<(), KeepalivedReadError> {
        let full = folder.join(pattern);
        let paths =
            glob::glob(&full.to_string_lossy()).map(|found| found.flatten().collect::<Vec<PathBuf>>());
        let files: Vec<_> = paths.unwrap_or_default().into_iter().filter(|path| path.is_file()).collect();
        if files.is_empty() {
            self.leave_out(at, format!("include {pattern}"), "no such file was found");
        }
        for file in files {
            match self.file(&file) {
                Ok(()) => self.account.take_line(at),
                // Stop here, because the includes or parameters would recurse for ever.
                Err(
                    error @ (KeepalivedReadError::TooManyFiles(_)
                    | KeepalivedReadError::TooManyLines(_)
                    | KeepalivedReadError::TooManyBytes(_)),
                ) => {
                    return Err(error);
                }
                // Report the error and continue with the remaining files.
                Err(error) => {
                    self.leave_out(at, format!("include {}", file.display()), &error.to_string());
                }
            }
        }
        Ok(())
    }

    /// Evaluates a line's conditions and parameters, and returns what is left of the line. If a parameter expands to
    /// several lines, they are pushed onto the front of `lines` instead.
    fn evaluated(
        &mut self,
        mut line: KeepalivedLine,
        lines: &mut VecDeque<KeepalivedLine>,
    ) -> Result<Option<KeepalivedLine>, KeepalivedReadError> {
        for _ in 0..ROUNDS_MAX {
            let text = line.text.trim();
            if let Some(condition) = text.strip_prefix('@') {
                let (id, rest) = condition.split_once(char::is_whitespace).unwrap_or((condition, ""));
                let holds = match id.strip_prefix('^') {
                    Some(other) => other != self.config_id,
                    None => id == self.config_id,
                };
                if !holds {
                    let why = format!(
                        "the condition does not hold for the host {}: to import for another host, give --config-id",
                        self.config_id
                    );
                    self.leave_out(&line.at, line.name(), &why);
                    return Ok(None);
                }
                line.text = rest.to_owned();
                continue;
            }
            if let Some((name, value)) = definition(text) {
                self.parameters.insert(name.to_owned(), parameter(&line.at, value, lines));
                return Ok(None);
            }
            let replaced = self.replaced(text);
            if self.expanded_bytes > EXPANDED_MAX_BYTES {
                return Err(KeepalivedReadError::TooManyBytes(line.at));
            }
            match replaced {
                ParameterExpansion::Nothing => break,
                ParameterExpansion::Text(text) => line.text = text,
                ParameterExpansion::Lines(of_value) => {
                    for text in of_value.into_iter().rev() {
                        lines.push_front(KeepalivedLine { at: line.at.clone(), text });
                    }
                    self.expansions += 1;
                    if lines.len() > LINES_MAX || self.expansions > LINES_MAX {
                        return Err(KeepalivedReadError::TooManyLines(line.at));
                    }
                    return Ok(None);
                }
            }
        }
        let text = line.text.trim().to_owned();
        Ok((!text.is_empty()).then_some(KeepalivedLine { text, ..line }))
    }

    /// Substitutes the first parameter in `text`. An undefined parameter is left unchanged, because it may be a shell
    /// variable.
    fn replaced(&mut self, text: &str) -> ParameterExpansion {
        for (start, _) in text.match_indices('$') {
            let (before, after) = text.split_at(start);
            let after = after.get(1..).unwrap_or_default();
            let (name, rest) = match after.strip_prefix('{') {
                Some(braced) => match braced.split_once('}') {
                    Some(parts) => parts,
                    None => continue,
                },
                None => after.split_at(after.find(char::is_whitespace).unwrap_or(after.len())),
            };
            let value = match name {
                "_HASH" => "#",
                "_BANG" => "!",
                _ => {
                    let is_alone = before.is_empty() && rest.trim().is_empty();
                    let usable = self.parameters.get_mut(name).filter(|p| is_alone || p.value.len() == 1);
                    let Some(parameter) = usable else { continue };
                    for at in parameter.unused.drain(..) {
                        self.account.take_line(&at);
                    }
                    self.expanded_bytes += parameter.value.iter().map(String::len).sum::<usize>();
                    match parameter.value.as_slice() {
                        [one] => one,
                        several => return ParameterExpansion::Lines(several.to_vec()),
                    }
                }
            };
            let text = format!("{before}{value}{rest}");
            return if text.len() > LINE_MAX {
                ParameterExpansion::Nothing
            } else {
                ParameterExpansion::Text(text)
            };
        }
        ParameterExpansion::Nothing
    }

    fn leave_out(&mut self, at: &SourceLocation, what: String, why: &str) {
        self.account.list(at, at.line, what, why);
    }
}

enum ParameterExpansion {
    Nothing,
    Text(String),
    Lines(Vec<String>),
}

/// Splits a definition, `$NAME=VALUE`.
fn definition(text: &str) -> Option<(&str, &str)> {
    let (name, value) = text.strip_prefix('$')?.split_once('=')?;
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    (!name.is_empty() && name.chars().all(is_name)).then_some((name, value.trim()))
}

/// Reads a parameter's value. `first` is its first line, and a trailing backslash continues the value on the next line.
fn parameter(at: &SourceLocation, first: &str, lines: &mut VecDeque<KeepalivedLine>) -> KeepalivedParameter {
    let mut unused = vec![at.clone()];
    let Some(first) = first.strip_suffix('\\') else {
        return KeepalivedParameter { value: vec![first.to_owned()], unused };
    };
    let mut value = vec![first.trim().to_owned()];
    while let Some(line) = lines.pop_front() {
        let text = line.text.trim();
        let continued = text.strip_suffix('\\');
        value.push(continued.unwrap_or(text).trim().to_owned());
        unused.push(line.at);
        if continued.is_none() {
            break;
        }
    }
    value.retain(|text| !text.is_empty());
    KeepalivedParameter { value, unused }
}

/// Returns the glob pattern if `text` is an `include` line. Variants such as `includer` are treated alike, because they
/// differ only in which errors keepalived reports.
fn included(text: &str) -> Option<&str> {
    let (keyword, pattern) = text.trim().split_once(char::is_whitespace)?;
    let variants = ["include", "includer", "includem", "includew", "includeb", "includea"];
    variants.contains(&keyword).then(|| pattern.trim().trim_matches('"'))
}

/// Strips a comment, which starts at `#` or `!`. These characters are literal if double-quoted or escaped by a
/// backslash.
fn without_comment(line: &str) -> String {
    let mut kept = String::with_capacity(line.len());
    let mut quoted = false;
    let mut characters = line.chars().peekable();
    while let Some(c) = characters.next() {
        match c {
            '"' => quoted = !quoted,
            '\\' => {
                let next = characters.next_if(|next| quoted || matches!(next, '#' | '!' | '"' | '\\'));
                match next {
                    Some(comment @ ('#' | '!')) if !quoted => kept.push(comment),
                    Some(next) => kept.extend(['\\', next]),
                    None => kept.push('\\'),
                }
                continue;
            }
            '#' | '!' if !quoted => break,
            _ => {}
        }
        kept.push(c);
    }
    kept
}

/// Reads a UTF-8 or UTF-16 file, strips any byte order mark, and normalizes line endings. Other encodings are decoded
/// lossily, which affects only comments.
fn text_of(path: &Path) -> Result<String, KeepalivedReadError> {
    let shown = || path.display().to_string();
    let text = vipd_config::file::read_to_string(path).map_err(|source| match source.kind() {
        std::io::ErrorKind::FileTooLarge => KeepalivedReadError::TooLong(shown()),
        _ => KeepalivedReadError::Unreadable { path: shown(), source },
    })?;
    if text.contains('\0') {
        return Err(KeepalivedReadError::NotText(shown()));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}
