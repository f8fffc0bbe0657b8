//! The text of a name or an id. Each step of the engine clones and compares hundreds of them.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

/// A string that is cheap to clone and to compare. It sorts like a `str`.
#[derive(Clone)]
pub(super) struct SharedText {
    /// The first eight bytes as a big-endian number, padded with zeros. Most comparisons need nothing else.
    prefix: u64,
    text: Arc<str>,
}

impl SharedText {
    pub(super) fn new(text: &str) -> Self {
        let mut prefix = [0; 8];
        prefix.iter_mut().zip(text.bytes()).for_each(|(slot, byte)| *slot = byte);
        Self { prefix: u64::from_be_bytes(prefix), text: text.into() }
    }

    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    fn rest(&self) -> &[u8] {
        self.text.as_bytes().get(size_of::<u64>()..).unwrap_or_default()
    }
}

impl Ord for SharedText {
    fn cmp(&self, other: &Self) -> Ordering {
        self.prefix.cmp(&other.prefix).then_with(|| match (self.rest(), other.rest()) {
            ([], _) | (_, []) => self.text.len().cmp(&other.text.len()),
            (ours, theirs) => ours.cmp(theirs),
        })
    }
}

impl PartialOrd for SharedText {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for SharedText {
    fn eq(&self, other: &Self) -> bool {
        self.prefix == other.prefix && (Arc::ptr_eq(&self.text, &other.text) || self.cmp(other).is_eq())
    }
}

impl Eq for SharedText {}

impl fmt::Debug for SharedText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_text_compares_like_a_string() {
        let texts = [
            "",
            "\0",
            "a",
            "a\0",
            "az-a",
            "az-b",
            "b",
            "haproxy",
            "haproxy-",
            "haproxy-a",
            "haproxy-ab",
            "haproxy-b",
        ];
        for left in texts {
            for right in texts {
                let ours = SharedText::new(left);
                let theirs = SharedText::new(right);
                assert_eq!(
                    (ours.cmp(&theirs), ours == theirs),
                    (left.cmp(right), left == right),
                    "{left:?} {right:?}"
                );
            }
        }
    }
}
