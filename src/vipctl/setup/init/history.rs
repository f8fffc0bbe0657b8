//! The record of the last `init` run. It says what was wanted, and never how far a change has come: `apply` sees that on
//! the hosts.

use std::io::ErrorKind;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vipctl_common::cluster_dir::LAST;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::json;
use vipctl_common::new_file::replace;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};
use vipd_model::Name;

use super::added::{self, AwsProvisioningState};
use super::departures::HostDeparture;
use super::setup::{ClusterSetup, add};
use super::{directory, script, takeover};
use crate::certs::files::make_dir;

const FIRST: &str = "state/first.json";

/// The record of one `init` run, including the configuration that it wrote to the bundles.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct InitRunRecord {
    pub setup: ClusterSetup,
    /// Always 0. Earlier releases open no directory without it.
    crl: u32,
    /// `None` in a record of version 0.11 or older.
    pub departures: Option<Vec<HostDeparture>>,
    /// Earlier configurations whose resources remain in AWS until `aws.sh --prune` has run.
    #[serde(default)]
    pub earlier: Vec<ClusterSetup>,
}

impl InitRunRecord {
    pub(super) fn new(setup: ClusterSetup) -> Self {
        Self { setup, crl: 0, departures: None, earlier: Vec::new() }
    }

    pub(super) fn read(dir: &Path) -> Result<Option<Self>, CliError> {
        read(&dir.join(LAST))
    }
}

#[derive(Default)]
pub(super) struct InitHistory {
    /// The cluster's oldest known configuration. `vipctl install` uses it as the baseline for detecting local edits if a
    /// host has no `vipd.toml.installed`. Version 0.3 does not write that file.
    pub first: Option<ClusterBlueprint>,
    pub last: Option<InitRunRecord>,
    /// Whether `init` is adopting a running cluster. This is assumed if the first run finds an existing CA. If the hosts are
    /// new after all, `apply` sees that.
    pub is_adopted: bool,
    /// A configuration that AWS serves, although `aws.added` does not say so.
    pub provided: Option<ClusterSetup>,
    /// The hosts that a change of version 0.11 or older may not have removed yet.
    pub unrecorded_departures: Vec<BlueprintHost>,
    /// The members whose hosts are lost, even if their successors have the same addresses.
    lost: Vec<Name>,
    /// Whether AWS has been prepared for the last run, so that its hosts may have formed a cluster.
    pub has_begun: bool,
}

impl InitHistory {
    pub(super) fn read(dir: &Path) -> Result<Self, CliError> {
        let mut history = Self { last: InitRunRecord::read(dir)?, ..Self::default() };
        if history.last.as_ref().is_none_or(|last| last.departures.is_none()) {
            takeover::read(dir, &mut history)?;
        }
        history.is_adopted = history.last.is_none() && directory::has_ca(dir);
        history.first =
            read(&dir.join(FIRST))?.or_else(|| Some(history.last.as_ref()?.setup.blueprint.clone()));
        if let Some(last) = &mut history.last {
            let aws = added::read(dir, &last.setup);
            history.has_begun = aws != AwsProvisioningState::Unprepared || history.provided.is_some();
            if aws == AwsProvisioningState::Exact {
                last.earlier.clear();
            }
        }
        Ok(history)
    }

    /// Compares `listed`, the cluster in `group.toml`, with `now`, which includes the arguments.
    pub(super) fn compare(&mut self, dir: &Path, listed: Option<&ClusterSetup>, now: &ClusterSetup) {
        let listed = listed.filter(|listed| !self.is_adopted || !listed.blueprint.hosts.is_empty());
        if self.is_adopted && !dir.join(added::FILE).exists() {
            self.provided = Some(listed.unwrap_or(now).clone());
        }
        let Some(listed) = listed else { return };
        // Without a record, `init` would assume that a host in the arguments is a member already.
        if self.is_adopted && listed.blueprint.hosts != now.blueprint.hosts {
            self.last = Some(InitRunRecord::new(listed.clone()));
        }
        // The operator has deleted these from the file and named them again, as after the loss of a majority.
        let named_again =
            now.blueprint.hosts.iter().filter(|host| listed.blueprint.host(&host.name).is_none());
        self.lost = named_again.map(|host| host.name.clone()).collect();
    }

    /// Returns true if this run is the first one with `host`. The hosts of a cluster that `init` adopts are not new.
    pub(super) fn is_new(&self, host: &BlueprintHost) -> bool {
        let Some(last) = &self.last else { return !self.is_adopted };
        let known = last.setup.blueprint.host(&host.name);
        known.is_none_or(|known| known.address != host.address) || self.lost.contains(&host.name)
    }

    /// Returns the record of this run.
    pub(super) fn next(&self, setup: ClusterSetup, departures: Vec<HostDeparture>) -> InitRunRecord {
        let mut earlier = Vec::new();
        if let Some(last) = &self.last {
            earlier.clone_from(&last.earlier);
            add(&mut earlier, std::slice::from_ref(&last.setup));
            earlier.retain(|old| !script::covers(&setup, old));
        }
        InitRunRecord { departures: Some(departures), earlier, ..InitRunRecord::new(setup) }
    }

    /// Records `run`. Call this last, so that the next run repeats an interrupted one.
    pub(super) fn write(&self, dir: &Path, run: &InitRunRecord) -> Result<(), CliError> {
        make_dir(&dir.join("state"))?;
        if let Some(first) = &self.first {
            replace(&dir.join(FIRST), json::pretty(first)?.as_bytes(), 0o644, None)?;
        }
        replace(&dir.join(LAST), json::pretty(run)?.as_bytes(), 0o644, None)?;
        takeover::delete_old_files(dir);
        Ok(())
    }
}

/// Reads a record. Returns `None` if the file is missing.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, CliError> {
    let next = "restore the file from version control, or delete it";
    let unusable =
        |why: String| CliError::new(CliErrorKind::Usage, format!("{}: {why}", path.display()), next);
    match vipd_config::file::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(error.to_string())),
        Ok(text) => serde_json::from_str(&text).map(Some).map_err(|error| unusable(error.to_string())),
    }
}
