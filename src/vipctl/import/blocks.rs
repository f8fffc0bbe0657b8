//! Parses lines into a tree of statements. Each statement is a list of words, optionally followed by a block in braces.

use crate::line::{KeepalivedLine, SourceLocation};

/// The maximum nesting depth of blocks. keepalived's own syntax needs at most four levels.
const DEPTH_MAX: usize = 16;

/// The keywords whose arguments the report must not show.
const SECRETS: [&str; 2] = ["auth_pass", "key"];

/// A keyword with its arguments, or an entry of a list.
#[derive(Debug)]
pub(crate) struct KeepalivedStatement {
    /// A unique id. The line number would not be unique, because one line may hold several statements.
    pub id: usize,
    pub at: SourceLocation,
    /// The line of the closing brace, or `at.line` if the statement has no block.
    pub last_line: usize,
    pub words: Vec<String>,
    block: Option<Vec<KeepalivedStatement>>,
}

impl KeepalivedStatement {
    pub(crate) fn keyword(&self) -> &str {
        self.word(0)
    }

    /// Returns the word at `index`, or an empty string if there is none.
    pub(crate) fn word(&self, index: usize) -> &str {
        self.words.get(index).map_or("", String::as_str)
    }

    pub(crate) fn words_from(&self, index: usize) -> &[String] {
        self.words.get(index..).unwrap_or_default()
    }

    /// Returns the statements in this statement's block.
    pub(crate) fn inside(&self) -> &[KeepalivedStatement] {
        self.block.as_deref().unwrap_or_default()
    }

    /// Returns the statements in this statement's block that start with one of `keywords`.
    pub(crate) fn all(&self, keywords: &[&str]) -> Vec<&KeepalivedStatement> {
        self.inside().iter().filter(|inner| keywords.contains(&inner.keyword())).collect()
    }

    /// Returns the statement's text for the report, omitting its block and any password.
    pub(crate) fn shown(&self) -> String {
        let secret = self.words.iter().position(|word| SECRETS.contains(&word.as_str()));
        let words = secret.and_then(|at| self.words.get(..=at)).unwrap_or(&self.words);
        words.join(" ")
    }
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeepalivedSyntaxError {
    #[error("{0}: the block that begins here is not closed")]
    Open(SourceLocation),
    #[error("{0}: this }} closes nothing")]
    Stray(SourceLocation),
    #[error("{0}: no keyword comes before this {{")]
    NoKeyword(SourceLocation),
    #[error("{0}: blocks are nested more deeply than in any configuration of keepalived")]
    TooDeep(SourceLocation),
}

enum KeepalivedToken {
    Word(String),
    Open,
    Close,
}

/// Parses a whole configuration.
pub(crate) fn parse(lines: &[KeepalivedLine]) -> Result<Vec<KeepalivedStatement>, KeepalivedSyntaxError> {
    let mut parser = KeepalivedParser::default();
    for line in lines {
        for token in tokens(&line.text) {
            match token {
                KeepalivedToken::Word(word) => parser.words.push(word),
                KeepalivedToken::Open => parser.open(&line.at)?,
                KeepalivedToken::Close => parser.close(&line.at)?,
            }
        }
        parser.end_statement(&line.at);
    }
    match parser.outer.first() {
        Some((_, owner)) => Err(KeepalivedSyntaxError::Open(owner.at.clone())),
        None => Ok(parser.statements),
    }
}

#[derive(Default)]
struct KeepalivedParser {
    /// The stack of open blocks, outermost first. Each entry holds the statements that precede the block, and the
    /// statement that opens it.
    outer: Vec<(Vec<KeepalivedStatement>, KeepalivedStatement)>,
    /// The statements of the innermost open block.
    statements: Vec<KeepalivedStatement>,
    words: Vec<String>,
    next_id: usize,
}

impl KeepalivedParser {
    fn open(&mut self, at: &SourceLocation) -> Result<(), KeepalivedSyntaxError> {
        self.end_statement(at);
        if self.outer.len() >= DEPTH_MAX {
            return Err(KeepalivedSyntaxError::TooDeep(at.clone()));
        }
        // Attach the block to the most recent statement, which may be on an earlier line than the opening brace.
        let owner = self.statements.pop_if(|statement| statement.block.is_none());
        let owner = owner.ok_or_else(|| KeepalivedSyntaxError::NoKeyword(at.clone()))?;
        self.outer.push((std::mem::take(&mut self.statements), owner));
        Ok(())
    }

    fn close(&mut self, at: &SourceLocation) -> Result<(), KeepalivedSyntaxError> {
        self.end_statement(at);
        let (before, mut owner) = self.outer.pop().ok_or_else(|| KeepalivedSyntaxError::Stray(at.clone()))?;
        owner.block = Some(std::mem::replace(&mut self.statements, before));
        if at.file == owner.at.file {
            owner.last_line = owner.last_line.max(at.line);
        }
        self.statements.push(owner);
        Ok(())
    }

    fn end_statement(&mut self, at: &SourceLocation) {
        if self.words.is_empty() {
            return;
        }
        let id = self.next_id;
        let words = std::mem::take(&mut self.words);
        self.next_id += 1;
        self.statements.push(KeepalivedStatement {
            id,
            at: at.clone(),
            last_line: at.line,
            words,
            block: None,
        });
    }
}

/// Splits `text` into tokens at unquoted white space. A brace at the start or end of a word is a separate token.
fn tokens(text: &str) -> Vec<KeepalivedToken> {
    let mut found = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        // keepalived accepts single quotes around a command, and nowhere else.
        let is_command = matches!(found.last(), Some(KeepalivedToken::Word(word)) if takes_command(word));
        let quotes: &[char] = if is_command { &['"', '\''] } else { &['"'] };
        let (written, after) = first_word(rest, quotes);
        rest = after.trim_start();
        if written.contains("${") {
            // These braces are part of an undefined `${NAME}` parameter, so they do not delimit a block.
            found.push(KeepalivedToken::Word(unquoted(written, quotes)));
            continue;
        }
        let inner = written.trim_start_matches(['{', '}']);
        let word = inner.trim_end_matches(['{', '}']);
        found.extend(written.strip_suffix(inner).unwrap_or_default().chars().map(brace));
        if !word.is_empty() {
            found.push(KeepalivedToken::Word(unquoted(word, quotes)));
        }
        found.extend(inner.strip_prefix(word).unwrap_or_default().chars().map(brace));
    }
    found
}

fn takes_command(keyword: &str) -> bool {
    keyword == "script" || keyword.starts_with("notify")
}

/// Splits `text` after its first word. An unterminated quote extends the word to the end of the line.
fn first_word<'a>(text: &'a str, quotes: &[char]) -> (&'a str, &'a str) {
    let end = roles(text, quotes).find(|(_, c, role)| *role == CharacterQuoting::Bare && c.is_whitespace());
    text.split_at(end.map_or(text.len(), |(at, _, _)| at))
}

/// Removes the quotes from `word`. Backslashes are kept, because keepalived interprets them later, when it splits a
/// command into arguments.
fn unquoted(word: &str, quotes: &[char]) -> String {
    roles(word, quotes).filter(|(_, _, role)| *role != CharacterQuoting::Quote).map(|(_, c, _)| c).collect()
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CharacterQuoting {
    Bare,
    /// An opening or closing quote.
    Quote,
    /// A character that is quoted, or escaped by a backslash.
    Text,
}

/// Returns each character with its position and its role.
pub(crate) fn roles(text: &str, quotes: &[char]) -> impl Iterator<Item = (usize, char, CharacterQuoting)> {
    let mut open = None;
    let mut is_escaped = false;
    text.char_indices().map(move |(at, c)| {
        let role = if is_escaped {
            CharacterQuoting::Text
        } else if open == Some(c) || (open.is_none() && quotes.contains(&c)) {
            open = open.xor(Some(c));
            CharacterQuoting::Quote
        } else if open.is_some() {
            CharacterQuoting::Text
        } else {
            CharacterQuoting::Bare
        };
        is_escaped = c == '\\' && !is_escaped;
        (at, c, role)
    })
}

fn brace(c: char) -> KeepalivedToken {
    if c == '{' { KeepalivedToken::Open } else { KeepalivedToken::Close }
}
