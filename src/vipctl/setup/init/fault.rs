//! A mistake in the description of a cluster, before it is known where the operator has made it.

use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::ConfigError;
use vipd_model::Name;

pub(super) struct ClusterDescriptionError {
    /// The key in `group.toml`, such as `members.1.peer`. Empty if no single key is to blame.
    pub key: String,
    /// The member whose configuration has the mistake. Its `only` table may have the key.
    pub member: Option<Name>,
    pub why: String,
    pub next: String,
}

impl ClusterDescriptionError {
    pub(super) fn new(key: &str, why: impl Into<String>, next: impl Into<String>) -> Self {
        Self { key: key.to_owned(), member: None, why: why.into(), next: next.into() }
    }

    /// Converts the first mistake in the generated `vipd.toml` of `member`. Its line number would be of no use, because
    /// the operator has never seen that file.
    pub(super) fn of_configuration(member: &Name, error: &ConfigError) -> Self {
        let fault = match error.mistakes().first() {
            Some(mistake) => Self::new(
                &mistake.key().unwrap_or_default(),
                mistake.reason().to_string(),
                mistake.next_step(),
            ),
            None => Self::new("", error.to_string(), "correct the arguments or group.toml"),
        };
        Self { member: Some(member.clone()), ..fault }
    }

    /// The error for a mistake that is not in `group.toml`, because it comes from the arguments.
    pub(super) fn into_error(self) -> CliError {
        let whose = self.member.map(|name| format!("vipd would refuse the configuration of {name}: "));
        CliError::new(CliErrorKind::Usage, whose.unwrap_or_default() + &self.why, self.next)
    }
}
