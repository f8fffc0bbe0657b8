//! Keeps a bundle from an outdated copy of the cluster's directory from undoing a later rollout.

use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipd_config::ConfigKeyChange;
use vipd_config::bundle::InstallBundle;

use super::changes::FileChange;

/// The revision of the last installed bundle. Versions before 0.5 write none.
const PATH: &str = "/etc/vipd/vipd.toml.revision";

/// Fails if `bundle` would make `changes`, although it does not know this host's last change.
pub(super) fn refuse_outdated(bundle: &InstallBundle, changes: &[ConfigKeyChange]) -> Result<(), CliError> {
    if changes.is_empty() || knows_last_change(bundle) {
        return Ok(());
    }
    let changes: Vec<String> = changes.iter().map(ToString::to_string).collect();
    Err(CliError::new(
        CliErrorKind::Refused,
        format!(
            "the bundle does not know this host's last change, and may undo it. It would change {}",
            changes.join("; ")
        ),
        "get the newest copy of the cluster's directory, make your change there, and run vipctl init again. To go back on \
         purpose, add --roll-back. Nothing was changed",
    ).with_code(CliErrorCode::OutdatedBundle))
}

/// Returns the change that records the bundle's revision. A later revision stays, unless `is_forced` is set.
pub(super) fn follow(bundle: &InstallBundle, is_forced: bool) -> Option<FileChange> {
    let text = bundle.revisions.last().map_or_default(|revision| format!("{revision}\n"));
    let is_new = bundle.revisions.last().copied() != installed();
    (is_new && (is_forced || knows_last_change(bundle))).then(|| FileChange::public(PATH, &text))
}

pub(super) fn knows_last_change(bundle: &InstallBundle) -> bool {
    installed().is_none_or(|revision| bundle.revisions.contains(&revision))
}

fn installed() -> Option<u32> {
    vipd_config::file::read_to_string(PATH).ok()?.trim().parse().ok()
}
