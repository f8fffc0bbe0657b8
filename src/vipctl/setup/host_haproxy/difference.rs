//! Shows how new files differ from those on this host, without ever showing a key.

use std::collections::BTreeMap;
use std::time::Duration;

use similar::TextDiff;
use vipctl_common::error::CliError;

use super::file_set::{HaproxyFileSet, has_private_key, read_if_present};
use super::layout::HaproxyLayout;

/// After this time, the comparison of one file settles for a longer difference than the shortest.
const COMPARISON_LIMIT: Duration = Duration::from_secs(2);

/// Returns the difference of each file that has one, by the file's path.
pub(super) fn run(
    layout: &HaproxyLayout,
    files: &HaproxyFileSet,
) -> Result<BTreeMap<String, String>, CliError> {
    let mut differences = BTreeMap::new();
    for (name, new) in &files.0 {
        let path = layout.place(name)?.on_host;
        let old = read_if_present(&path)?;
        if old.as_ref() != Some(new) {
            differences.insert(path.display().to_string(), describe(&old.unwrap_or_default(), new));
        }
    }
    Ok(differences)
}

fn describe(old: &[u8], new: &[u8]) -> String {
    // A key in DER is binary.
    if [old, new].into_iter().any(|content| has_private_key(content) || content.contains(&0)) {
        return "(not shown, because the file has a key or is binary)\n".to_owned();
    }
    let [old, new] = [old, new].map(String::from_utf8_lossy);
    TextDiff::configure().timeout(COMPARISON_LIMIT).diff_lines(&old, &new).unified_diff().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_shown_and_keys_are_not() {
        assert_eq!(describe(b"a\nb\n", b"a\nc\n"), "@@ -1,2 +1,2 @@\n a\n-b\n+c\n");
        let key = b"-----BEGIN ENCRYPTED PRIVATE KEY-----\nsecret\n";
        let tickets = b"c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0\n".repeat(3);
        for secret in [&key[..], &tickets, b"\x30\x82\0secret"] {
            for shown in [describe(secret, b"a\n"), describe(b"a\n", secret)] {
                assert!(shown.starts_with("(not shown"), "{shown}");
            }
        }
    }
}
