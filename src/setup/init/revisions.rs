//! Numbers each version of the cluster, so that `vipctl install` can tell whether a bundle comes from an outdated copy of
//! the directory.
//!
//! The file has one revision in each line. It lies outside `state/`, because an operator may have to delete that
//! directory. A merge of two copies is right if it keeps the lines of both.

use std::path::Path;

use vipd_cli::error::Error;
use vipd_cli::json;
use vipd_cli::new_file::replace;
use vipd_config::bundle::Blueprint;

const FILE: &str = "revisions";

/// How many revisions are kept. A host that has missed more changes than this needs `vipctl install --roll-back` once.
const KEPT: usize = 1000;

/// Returns the known revisions, the current one last. Adds a revision unless `group` is the same as in the `last` run.
pub(super) fn update(dir: &Path, last: Option<&Blueprint>, blueprint: &Blueprint) -> Result<Vec<u32>, Error> {
    let path = dir.join(FILE);
    let text = vipd_config::file::read_to_string(&path).unwrap_or_default();
    let mut known: Vec<u32> = text.lines().filter_map(|line| line.trim().parse().ok()).collect();
    if known.is_empty() || last != Some(blueprint) {
        // The earlier revisions are part of the checksum, so that a return to an earlier cluster is a new revision.
        known.push(crc32fast::hash(json::pretty(&(&known, blueprint))?.as_bytes()));
        known.drain(..known.len().saturating_sub(KEPT));
        let lines: Vec<String> = known.iter().map(u32::to_string).collect();
        replace(&path, (lines.join("\n") + "\n").as_bytes(), 0o644, None)?;
    }
    Ok(known)
}
