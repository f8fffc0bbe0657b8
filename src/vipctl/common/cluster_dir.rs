//! Recognizes a directory of `vipctl init`, so that a command's advice can name it.

use std::path::Path;

/// The file in which version 0.3 has stored the configuration. It is read only if there is no later record.
pub const SETUP: &str = "setup.json";

/// The record of the last run.
pub const LAST: &str = "state/last.json";

/// Returns true if `init` has run in `dir`.
pub fn has_run_in(dir: &Path) -> bool {
    [LAST, SETUP].iter().any(|file| dir.join(file).exists())
}
