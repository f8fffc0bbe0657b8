//! Finds out whether a command of keepalived needs a shell, and whether the report can show it.

use vipctl_common::render::clean;

use crate::blocks::{CharacterQuoting, roles};

/// Returns true if the command needs a shell. That is the case if it uses an operator such as `|`, `&&` or `>`, or if
/// its first word is not a program. keepalived 1 passed every command to a shell, but keepalived 2 does not.
pub(crate) fn needs_shell(text: &str) -> bool {
    const BUILT_IN: [&str; 12] =
        ["if", "for", "while", "case", "[[", "!", ":", ".", "source", "cd", "exit", "exec"];
    let bare = outside_of_quotes(text);
    let first = bare.split_whitespace().next().unwrap_or_default();
    BUILT_IN.contains(&first) || first.contains(['=', '(']) || bare.split_whitespace().any(is_operator)
}

fn is_operator(word: &str) -> bool {
    ["|", "||", "&&", "&"].contains(&word) || word.trim_start_matches(['1', '2', '&']).starts_with(['<', '>'])
}

/// Returns true if `text` contains unquoted shell metacharacters. Unlike a shell, keepalived treats them as literal
/// text.
pub(crate) fn has_shell_characters(text: &str) -> bool {
    outside_of_quotes(text).contains(['$', '`', ';', '|', '&', '<', '>', '*'])
}

/// Replaces each quoted or escaped character by `_`.
fn outside_of_quotes(text: &str) -> String {
    roles(text, &['"', '\''])
        .map(|(_, c, role)| if role == CharacterQuoting::Bare { c } else { '_' })
        .collect()
}

/// Returns true if the report can show a command unchanged, so that it is safe to paste.
pub(crate) fn is_printable(text: &str) -> bool {
    !text.contains(char::REPLACEMENT_CHARACTER) && clean(text) == text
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
