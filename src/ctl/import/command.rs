//! Splits a command into words as keepalived does, honouring quotes and backslashes. No shell expansion is performed.
//! This module also quotes commands for shell scripts and systemd environment files.

use super::blocks::{Role, roles};

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("it names no program")]
    Empty,
    #[error("a quote is not closed")]
    OpenQuote,
    #[error("\\{0} is a control character to keepalived: write the character itself")]
    Escape(char),
}

/// Splits `text` into the program and its arguments. A backslash escapes the next character. Escaping an ASCII letter
/// or digit is an error.
pub(crate) fn split(text: &str) -> Result<Vec<String>, CommandError> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(c) = characters.next() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '"' | '\'') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (_, '\\') => match characters.next() {
                Some(letter) if letter.is_ascii_alphanumeric() => return Err(CommandError::Escape(letter)),
                next => word.get_or_insert_default().extend(next),
            },
            (None, _) if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(CommandError::OpenQuote);
    }
    words.extend(word);
    if words.first().is_none_or(String::is_empty) { Err(CommandError::Empty) } else { Ok(words) }
}

/// Returns true if the command needs a shell. That is the case if it uses an operator such as `|`, `&&` or `>`, or if
/// its first word is not a program. keepalived 1 passed every command to a shell, but keepalived 2 does not.
pub(crate) fn needs_shell(text: &str) -> bool {
    const BUILT_IN: [&str; 12] =
        ["if", "for", "while", "case", "[[", "!", ":", ".", "source", "cd", "exit", "exec"];
    let bare = outside_of_quotes(text);
    let is_operator = |word: &str| {
        ["|", "||", "&&", "&"].contains(&word)
            || word.trim_start_matches(['1', '2', '&']).starts_with(['<', '>'])
    };
    let first = bare.split_whitespace().next().unwrap_or_default();
    BUILT_IN.contains(&first) || first.contains(['=', '(']) || bare.split_whitespace().any(is_operator)
}

/// Returns true if `text` contains unquoted shell metacharacters. Unlike a shell, [`split`] treats them as literal
/// text.
pub(crate) fn has_shell_characters(text: &str) -> bool {
    outside_of_quotes(text).contains(['$', '`', ';', '|', '&', '<', '>', '*'])
}

/// Replaces each quoted or escaped character by `_`.
fn outside_of_quotes(text: &str) -> String {
    roles(text, &['"', '\'']).map(|(_, c, role)| if role == Role::Bare { c } else { '_' }).collect()
}

/// Quotes words so that a shell passes each of them on unchanged.
pub(crate) fn in_shell<S: AsRef<str>>(words: &[S]) -> String {
    // Only a NUL could make this fail.
    shlex::Quoter::new().allow_nul(true).join(words.iter().map(AsRef::as_ref)).unwrap_or_default()
}

/// Returns true if the report can show a command unchanged, so that it is safe to paste.
pub(crate) fn is_printable(text: &str) -> bool {
    !text.contains(char::REPLACEMENT_CHARACTER) && crate::render::clean(text) == text
}

/// Quotes a value for a systemd environment file.
pub(crate) fn in_environment_file(text: &str) -> String {
    let mut quoted = String::from("\"");
    for c in text.chars() {
        if matches!(c, '"' | '\\' | '`' | '$') {
            quoted.push('\\');
        }
        quoted.push(c);
    }
    quoted + "\""
}
