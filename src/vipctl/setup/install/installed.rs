//! Reads this host's `vipd.toml`, and detects local edits made since the last installation.

use std::path::Path;
use std::sync::Arc;

use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipd_config::bundle::{InstallBundle, SIGNATURE};
use vipd_config::{ActiveConfig, Config, ConfigDocument, ConfigKeyChange};

use super::changes;

pub(crate) const CONFIGURATION: &str = "/etc/vipd/vipd.toml";

/// The path where `vipctl install` saves a pristine copy of the `vipd.toml` that it writes.
pub(crate) const RECORD: &str = "/etc/vipd/vipd.toml.installed";

pub(super) const SOCKET_KEY: &str = "health.haproxy_socket";

pub(super) struct InstalledConfig {
    /// The validated configuration, or `None` if vipd would reject the file.
    pub config: Option<Config>,
    /// The parsed TOML document, or the parse error.
    document: Result<ConfigDocument, String>,
    /// The configuration before any local edits, if it is known.
    original: Option<ConfigDocument>,
    /// Whether `vipd.toml` is byte-for-byte identical to the copy at `RECORD`.
    is_untouched: bool,
    /// Whether `vipctl install` has never written the file, as in a cluster that `vipctl init` takes over.
    is_foreign: bool,
}

impl InstalledConfig {
    /// Reads the installed `vipd.toml`. `None` if the file is missing, or has only the package's comments. Fails if the
    /// file belongs to another member. An invalid file is an error too, unless `is_replaced` is set.
    pub(super) fn read(bundle: &InstallBundle, is_replaced: bool) -> Result<Option<Self>, CliError> {
        let path = Path::new(CONFIGURATION);
        if changes::is_blank(path) {
            return Ok(None);
        }
        // Load without checking the TLS files, because the certificates may have expired.
        let config = match Config::load_for_another_host(path) {
            Ok(config) => Some(same_member(config, bundle)?),
            Err(_) if is_replaced => None,
            Err(error) => {
                return Err(CliError::new(
                    CliErrorKind::Refused,
                    error.to_string(),
                    "correct it, or add --replace-all",
                ));
            }
        };
        let bytes = vipd_config::file::read(path).map_err(|error| {
            CliError::new(
                CliErrorKind::Failed,
                format!("{CONFIGURATION} cannot be read: {error}"),
                "move it away",
            )
        })?;
        let record = vipd_config::file::read(RECORD).ok();
        let mut installed = Self {
            config,
            document: ConfigDocument::parse(&bytes, CONFIGURATION).map_err(|error| error.to_string()),
            original: record.as_ref().and_then(|record| ConfigDocument::parse(record, RECORD).ok()),
            is_foreign: record.is_none() && !bytes.starts_with(SIGNATURE.as_bytes()),
            is_untouched: record == Some(bytes),
        };
        if installed.original.is_none() {
            let earlier = bundle.earlier.as_ref();
            installed.original =
                earlier.map(|blueprint| blueprint.document(&bundle.member, installed.haproxy_socket()));
        }
        Ok(Some(installed))
    }

    pub(super) fn haproxy_socket(&self) -> Option<&str> {
        self.document.as_ref().ok()?.get(SOCKET_KEY)?.as_str()
    }

    pub(super) fn changes_to(&self, wanted: &ConfigDocument) -> Vec<ConfigKeyChange> {
        self.document.as_ref().map_or_default(|document| document.changes_to(wanted))
    }

    /// Returns true if the bundle would change no key.
    pub(super) fn has_settings_of(&self, bundle: &InstallBundle) -> bool {
        self.changes_to(&bundle.blueprint.document(&bundle.member, self.haproxy_socket())).is_empty()
    }

    /// Returns how `wanted` differs from the last installed bundle, apart from any local edits.
    pub(super) fn rollout_changes(&self, wanted: &ConfigDocument) -> Vec<ConfigKeyChange> {
        self.original.as_ref().map_or_else(|| self.changes_to(wanted), |original| original.changes_to(wanted))
    }

    /// Returns the local edits that installing `wanted` would undo. Unless `may_discard` is set, fails if there are any
    /// such edits or if the file cannot be parsed. If the original configuration is unknown, every value counts as an
    /// edit.
    pub(super) fn edits_lost(
        &self,
        wanted: &ConfigDocument,
        may_discard: bool,
    ) -> Result<Vec<ConfigKeyChange>, CliError> {
        let original = self.original.clone().unwrap_or_default();
        let mut lost = self.document.as_ref().map(|document| original.edits_lost(document, wanted));
        // Nobody has deleted the keys that a foreign file lacks. Counting them would force `--discard-edits` on the
        // operator, and that would drop the real settings too.
        if let Ok(lost) = &mut lost
            && self.is_foreign
        {
            lost.retain(|edit| edit.new.is_some());
        }
        let (cause, next) = match lost {
            Ok(lost) if lost.is_empty() || may_discard => return Ok(lost),
            Err(_) if may_discard => return Ok(Vec::new()),
            Err(why) => (format!("the edits on this host cannot be read: {why}"), "correct the file"),
            Ok(lost) => {
                let lost: Vec<String> = lost.iter().map(ToString::to_string).collect();
                (
                    format!("{CONFIGURATION} has settings that the bundle would undo: {}", lost.join("; ")),
                    "make the same edits in group.toml and run vipctl init again",
                )
            }
        };
        Err(CliError::new(
            CliErrorKind::Refused,
            cause,
            format!("{next}, or add --discard-edits. Nothing was changed"),
        )
        .with_code(CliErrorCode::HasEdits))
    }

    /// Whether applying `wanted` needs a restart instead of a reload. `wanted` is also compared with the unedited
    /// configuration, because vipd may never have loaded a local edit.
    pub(super) fn needs_restart_for(&self, wanted: &Config) -> bool {
        let original = self.original.as_ref().map(ToString::to_string);
        let original = original.and_then(|text| Config::parse_for_another_host(text.as_bytes(), RECORD).ok());
        self.config.clone().is_none_or(|old| needs_restart(old, wanted))
            || original.is_some_and(|old| needs_restart(old, wanted))
    }

    /// Returns the file name suffix for the backup of `vipd.toml`. If the file has local edits, the suffix includes a
    /// timestamp, so that the next installation does not overwrite the backup.
    pub(super) fn suffix_of_copy(&self) -> String {
        if self.is_untouched {
            return ".old".to_owned();
        }
        format!(".edited-{}", vipd_runtime::clock::wall().rfc3339().replace(['-', ':'], ""))
    }
}

fn needs_restart(old: Config, wanted: &Config) -> bool {
    !ActiveConfig::new(Arc::new(old)).reload(wanted.clone()).restart.is_empty()
}

fn same_member(config: Config, bundle: &InstallBundle) -> Result<Config, CliError> {
    let cluster = &bundle.blueprint.cluster;
    let member = &bundle.member;
    if (&config.cluster, &config.member) == (cluster, member) {
        return Ok(config);
    }
    let cause = format!(
        "this host is {} of {}, and the bundle is for {member} of {cluster}",
        config.member, config.cluster
    );
    let next = format!(
        "to give that member up, remove it from its cluster, stop vipd, and delete {CONFIGURATION} and the contents of {}",
        config.data_dir.display()
    );
    Err(CliError::new(CliErrorKind::Refused, cause, next))
}
