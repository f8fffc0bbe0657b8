//! Numbers each version of the cluster, so that `vipctl install` can tell whether a bundle comes from an outdated copy of
//! the directory.
//!
//! The file has one revision in each line. It lies outside `state/`, because an operator may have to delete that
//! directory. A merge of two copies is right if it keeps the lines of both.

use std::path::Path;

use vipctl_common::error::CliError;
use vipctl_common::json;
use vipctl_common::new_file::replace;

use super::setup::ClusterSetup;

const FILE: &str = "revisions";

/// How many revisions are kept. A host that has missed more changes than this needs `vipctl install --roll-back` once.
const KEPT: usize = 1000;

/// Returns the known revisions, the current one last.
pub(super) fn read(dir: &Path) -> Vec<u32> {
    let text = vipd_config::file::read_to_string(dir.join(FILE)).unwrap_or_default();
    text.lines().filter_map(|line| line.trim().parse().ok()).collect()
}

/// Adds a revision unless the last one stands for `setup`, and returns all. A change that concerns only AWS counts too, because
/// the hosts are the only place where an outdated copy can learn of it. So does the result of a merge, which neither copy has had.
pub(super) fn update(dir: &Path, setup: &ClusterSetup) -> Result<Vec<u32>, CliError> {
    let mut known = read(dir);
    if let Some((last, earlier)) = known.split_last()
        && *last == revision(earlier, setup)?
    {
        return Ok(known);
    }
    known.drain(..known.len().saturating_sub(KEPT - 1));
    known.push(revision(&known, setup)?);
    let lines: Vec<String> = known.iter().map(u32::to_string).collect();
    replace(&dir.join(FILE), (lines.join("\n") + "\n").as_bytes(), 0o644, None)?;
    Ok(known)
}

/// The earlier revisions are part of the checksum, so that a return to an earlier cluster is a new revision.
fn revision(earlier: &[u32], setup: &ClusterSetup) -> Result<u32, CliError> {
    Ok(crc32fast::hash(json::pretty(&(earlier, setup))?.as_bytes()))
}
