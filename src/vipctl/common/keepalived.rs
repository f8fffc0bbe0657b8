//! Splits a command into words as keepalived does, honouring quotes and backslashes. No shell expansion is performed.

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeepalivedCommandError {
    #[error("it names no program")]
    Empty,
    #[error("a quote is not closed")]
    OpenQuote,
    #[error("\\{0} is a control character to keepalived: write the character itself")]
    Escape(char),
}

/// Splits `text` into the program and its arguments. A backslash escapes the next character. Escaping an ASCII letter
/// or digit is an error.
pub fn split_command(text: &str) -> Result<Vec<String>, KeepalivedCommandError> {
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
                Some(letter) if letter.is_ascii_alphanumeric() => {
                    return Err(KeepalivedCommandError::Escape(letter));
                }
                next => word.get_or_insert_default().extend(next),
            },
            (None, _) if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(KeepalivedCommandError::OpenQuote);
    }
    words.extend(word);
    if words.first().is_none_or(String::is_empty) { Err(KeepalivedCommandError::Empty) } else { Ok(words) }
}
