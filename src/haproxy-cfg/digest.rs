//! Computes the checksum by which the members compare their configurations.
//!
//! Neighbouring releases work in one cluster, so the same files have to keep the same checksum.

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};
use ring::hmac;

use crate::words::CfgLine;
use vipd_model::ClusterId;

/// How many bytes of the HMAC a checksum shows. Two different files have the same checksum once in four billion times.
const CHECKSUM_BYTES: usize = 4;

/// How much text is hashed at a time. A call for each line would cost more than the hashing itself.
const BATCH_BYTES: usize = 16 << 10;

/// A hash of the configuration's words. It never leaves the process: whoever knows the rest of a file could use it to test
/// guesses of a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct HaproxyCfgDigest([u8; SHA256_OUTPUT_LEN]);

impl HaproxyCfgDigest {
    /// Returns the checksum that others may see. Its key is the cluster's random id, which only the members know.
    pub fn checksum(&self, cluster: ClusterId) -> String {
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &cluster.to_bytes()), &self.0);
        tag.as_ref().iter().take(CHECKSUM_BYTES).map(|byte| format!("{byte:02x}")).collect()
    }
}

/// Hashes lines without their comments and layout. Variables stay as they are written, because they are meant to differ between
/// hosts.
pub(crate) struct HaproxyCfgHasher {
    context: Context,
    /// The lines that are not hashed yet, with one space after each word.
    batch: String,
}

impl HaproxyCfgHasher {
    pub(crate) fn new() -> Self {
        Self { context: Context::new(&SHA256), batch: String::new() }
    }

    pub(crate) fn line(&mut self, line: &CfgLine<'_>) {
        let words = match line.written.as_slice() {
            [] => return,
            // The address of a runtime socket concerns only its own host, as `health.haproxy_socket` does.
            ["stats", "socket", _, options @ ..] => {
                self.batch.push_str("stats socket - ");
                options
            }
            words => words,
        };
        for word in words {
            self.batch.push_str(word);
            self.batch.push(' ');
        }
        self.batch.push('\n');
        if self.batch.len() >= BATCH_BYTES {
            self.context.update(self.batch.as_bytes());
            self.batch.clear();
        }
    }

    pub(crate) fn finish(mut self) -> HaproxyCfgDigest {
        self.context.update(self.batch.as_bytes());
        let mut bytes = [0; SHA256_OUTPUT_LEN];
        bytes.copy_from_slice(self.context.finish().as_ref());
        HaproxyCfgDigest(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str =
        "global\n stats socket /run/a.sock mode 660\nlisten web\n bind :80\n stats auth me:secret\n";

    fn checksum(text: &str, cluster: u128) -> String {
        let mut hasher = HaproxyCfgHasher::new();
        text.split('\n').for_each(|line| hasher.line(&CfgLine::split(line)));
        hasher.finish().checksum(ClusterId(cluster))
    }

    #[test]
    fn comments_and_layout_do_not_count() {
        for (old, new) in [
            ("\n", "\r\n"),
            ("\n", " # it's \"new\"\n\n# more\n"),
            (":80", ":80#web"),
            (" ", " \t"),
            ("secret\n", "secret"),
            ("a.sock", "b.sock"),
        ] {
            assert_eq!(checksum(&FILE.replace(old, new), 1), checksum(FILE, 1), "{new:?}");
        }
    }

    #[test]
    fn every_word_counts() {
        let passwords = [
            "secret", "other", "sec ret", "sec\nret", "'a#1'", "'a#2'", "a\\#1", "a\\#2", "\"a b\"",
            "\"a  b\"",
        ];
        let more = ["\"\\\"#1\"", "\"\\\"#2\"", "\"$A\"", "'$A'", "\"${B-1}\"", "\"${C-1}\""];
        let mut files = Vec::from_iter(passwords.iter().chain(&more).map(|new| FILE.replace("secret", new)));
        files.extend([FILE.replace("660", "600"), String::new()]);
        let checksums = std::collections::BTreeSet::from_iter(files.iter().map(|file| checksum(file, 1)));
        assert_eq!(checksums.len(), files.len());
    }

    #[test]
    fn every_batch_counts() {
        let long = |first: &str| [first, &FILE.repeat(BATCH_BYTES / 10)].concat();
        assert_ne!(checksum(&long("a\n"), 1), checksum(&long("b\n"), 1));
    }

    /// The expected value is from `openssl dgst`. A release that changes it would warn of every member during an upgrade.
    #[test]
    fn the_checksum_depends_only_on_the_words_and_the_key() {
        assert_eq!(checksum(FILE, 1), "bae3635b");
        assert_ne!(checksum(FILE, 2), checksum(FILE, 1));
    }
}
