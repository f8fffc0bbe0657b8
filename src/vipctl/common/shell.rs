//! Quotes text for the commands and scripts that vipctl prints or writes.

/// Quotes words so that a shell passes each of them on unchanged.
pub fn in_shell<S: AsRef<str>>(words: &[S]) -> String {
    // Only a NUL could make this fail.
    shlex::Quoter::new().allow_nul(true).join(words.iter().map(AsRef::as_ref)).unwrap_or_default()
}

/// Quotes `text` as a single shell word.
pub fn shell_word(text: &str) -> String {
    in_shell(&[text])
}
