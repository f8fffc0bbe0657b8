//! Reads `aws.added`, in which `aws.sh` lists what AWS has. One line says for which needs the script has last run to its
//! end. The script deletes that line before its first change, so a missing line never hides work.

use std::net::Ipv4Addr;
use std::path::Path;

use vipctl_common::error::CliError;
use vipctl_common::new_file::replace;

use super::script;
use super::setup::ClusterSetup;

pub(super) const FILE: &str = "aws.added";

/// The scripts of every release pass over a line that begins with `vpc`.
const PREPARED: &str = "vpc-prepared ";
const PRUNED: &str = "vpc-pruned ";

/// How AWS compares with what a configuration needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AwsProvisioningState {
    Unprepared,
    /// AWS has all that is needed, and more.
    Unpruned,
    Exact,
}

pub(super) fn read(dir: &Path, setup: &ClusterSetup) -> AwsProvisioningState {
    let text = vipd_config::file::read_to_string(dir.join(FILE)).unwrap_or_default();
    let id = script::id(setup).to_string();
    // A merge of two copies leaves two lines, and then neither counts.
    let states: Vec<&str> = text.lines().filter(|line| is_state(line)).collect();
    match states[..] {
        [line] if line.strip_prefix(PRUNED) == Some(&id) => AwsProvisioningState::Exact,
        [line] if line.strip_prefix(PREPARED) == Some(&id) => AwsProvisioningState::Unpruned,
        _ => AwsProvisioningState::Unprepared,
    }
}

/// The hosts for which `aws.sh` has prepared AWS.
pub(super) fn hosts(dir: &Path) -> Vec<Ipv4Addr> {
    let text = vipd_config::file::read_to_string(dir.join(FILE)).unwrap_or_default();
    text.lines().filter_map(|line| line.strip_prefix("host ")?.parse().ok()).collect()
}

/// Gives the file the line ends that a shell expects. `provided` is a configuration that AWS is known to serve, although
/// the file does not say so.
///
/// A line about other needs than those of `setup` is deleted. It would count again if the change were taken back, although
/// a colleague may have changed AWS meanwhile.
pub(super) fn update(
    dir: &Path,
    setup: &ClusterSetup,
    provided: Option<&ClusterSetup>,
) -> Result<(), CliError> {
    let old = vipd_config::file::read_to_string(dir.join(FILE)).unwrap_or_default();
    let keeps_state = provided.is_none() && read(dir, setup) != AwsProvisioningState::Unprepared;
    let kept = old.lines().filter(|line| keeps_state || !is_state(line));
    let mut text: String = kept.flat_map(|line| [line, "\n"]).collect();
    let id = script::id(setup);
    if provided.is_some_and(|provided| script::id(provided) == id) {
        text += &format!("{PRUNED}{id}\n");
    }
    // Without the file, the repetition of an interrupted run would take the changed `group.toml` for what AWS serves.
    if text == old && provided.is_none() {
        return Ok(());
    }
    replace(&dir.join(FILE), text.as_bytes(), 0o644, None)
}

fn is_state(line: &str) -> bool {
    line.starts_with(PREPARED) || line.starts_with(PRUNED)
}
