//! Splits a line into words, and reads their values (HAProxy's manual, sections 2.2 to 2.5).
//!
//! A variable whose value is unknown stays in its word as it is written, so a `$` marks a word as unknown.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::MaybeKnown;

pub(crate) type EnvironmentVariables = BTreeMap<String, String>;

/// How much variables may add to one line. A limit is needed because each `setenv` can multiply the length of a value.
const EXPANSION_MAX_BYTES: usize = 4096;

/// The words of a line without its comment, as they are written: with their quotes, escapes and variables.
pub(crate) struct CfgLine<'a> {
    pub written: Vec<&'a str>,
    /// No word has a quote or an escape, so each one means what is written. Nearly all lines are plain.
    pub is_plain: bool,
}

impl<'a> CfgLine<'a> {
    pub(crate) fn split(text: &'a str) -> Self {
        let mut line = Self { written: Vec::new(), is_plain: true };
        let mut rest = text.trim_ascii();
        while !rest.is_empty() && !rest.starts_with('#') {
            let (word, after) = rest.split_at(line.first_word_length(rest.as_bytes()));
            line.written.push(word);
            rest = after.trim_ascii_start();
        }
        line
    }

    fn first_word_length(&mut self, text: &[u8]) -> usize {
        let mut quote = None;
        let mut index = 0;
        while let Some(&byte) = text.get(index) {
            match (byte, quote) {
                (b'#' | b' ' | b'\t' | b'\r', None) => return index,
                (b'"' | b'\'', None) => {
                    self.is_plain = false;
                    quote = Some(byte);
                }
                (_, Some(open)) if byte == open => quote = None,
                (b'\\', None | Some(b'"')) => {
                    self.is_plain = false;
                    index += 1;
                }
                _ => {}
            }
            index += 1;
        }
        text.len()
    }

    /// Returns the words without quotes and escapes, and with the values of their variables.
    pub(crate) fn expand(&self, variables: &EnvironmentVariables) -> Vec<String> {
        let mut room = EXPANSION_MAX_BYTES;
        self.written.iter().flat_map(|word| expand_word(word, variables, &mut room)).collect()
    }
}

/// A word expands to several if it refers to a list. `room` is how much variables may still add.
fn expand_word(written: &str, variables: &EnvironmentVariables, room: &mut usize) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = Some(String::new());
    let mut quote = None;
    let mut chars = written.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            ('\\', None | Some('"')) => word.get_or_insert_default().extend(chars.next()),
            ('$', Some('"')) => {
                let (reference, rest) = split_reference(chars.as_str());
                chars = rest.chars();
                let Some(value) = value_of(reference, variables).filter(|value| value.len() <= *room) else {
                    word.get_or_insert_default().extend(["$", reference]);
                    continue;
                };
                *room -= value.len();
                let is_list = is_list(reference);
                for c in value.chars() {
                    if is_list && c.is_whitespace() {
                        words.extend(word.take());
                    } else {
                        word.get_or_insert_default().push(c);
                    }
                }
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Splits the text after a `$` into the reference, with its braces, and the rest.
fn split_reference(text: &str) -> (&str, &str) {
    let end = if text.starts_with('{') {
        text.find('}').map(|brace| brace + 1)
    } else {
        text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_')
    };
    text.split_at(end.unwrap_or(text.len()))
}

/// Looks up `NAME`, `{NAME}`, `{NAME-default}` or `{NAME[*]}`.
fn value_of<'a>(reference: &'a str, variables: &'a EnvironmentVariables) -> MaybeKnown<&'a str> {
    let inner = reference.trim_start_matches('{').trim_end_matches('}').trim_end_matches("[*]");
    let (name, default) =
        inner.split_once('-').map_or((inner, None), |(name, default)| (name, Some(default)));
    let value = variables.get(name).map(String::as_str).or(default)?;
    known(value)
}

pub(crate) fn known(word: &str) -> MaybeKnown<&str> {
    (!word.contains('$')).then_some(word)
}

/// Returns true for a reference that may stand for any number of words.
pub(crate) fn is_list(word: &str) -> bool {
    word.contains("[*]}")
}

/// Parses a time. A number without a unit is a multiple of `default_unit`.
pub(crate) fn time(word: &str, default_unit: Duration) -> MaybeKnown<Duration> {
    let number = word.trim_end_matches(char::is_alphabetic);
    let unit = match word.strip_prefix(number)? {
        "" => default_unit,
        "us" => Duration::from_micros(1),
        "ms" => Duration::from_millis(1),
        "s" => Duration::from_secs(1),
        "m" => Duration::from_mins(1),
        "h" => Duration::from_hours(1),
        "d" => Duration::from_hours(24),
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
}

pub(crate) fn millis(word: &str) -> MaybeKnown<Duration> {
    time(word, Duration::from_millis(1))
}
