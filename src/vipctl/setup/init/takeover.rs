//! Reads a directory of version 0.11 or older, which may be in the middle of a change.

use std::path::Path;

use serde::Deserialize;
use serde_json::Value;
use vipctl_common::cluster_dir::{LAST, SETUP};
use vipctl_common::error::CliError;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};

use super::directory;
use super::history::{self, InitHistory, InitRunRecord};
use super::setup::{ClusterSetup, add};

/// The run before the last one, if `aws.sh` has not run since.
const PENDING: &str = "state/pending.json";
const UNPRUNED: &str = "state/unpruned.json";
const PROGRESS: &str = "state/progress";

/// The steps that the last run has planned. They are in git even if `git commit -a` has left the other files out.
#[derive(Deserialize, Default)]
struct LegacyInitPlan {
    #[serde(default)]
    steps: Vec<Value>,
}

pub(super) fn read(dir: &Path, history: &mut InitHistory) -> Result<(), CliError> {
    if history.last.is_none() {
        history.last = history::read(&dir.join(SETUP))?.map(|setup| from_bundles(dir, setup));
    }
    let Some(last) = &mut history.last else { return Ok(()) };
    let pending: Option<Option<InitRunRecord>> = history::read(&dir.join(PENDING))?;
    last.earlier = history::read(&dir.join(UNPRUNED))?.unwrap_or_default();
    let is_finished =
        vipd_config::file::read_to_string(dir.join(PROGRESS)).is_ok_and(|text| text.starts_with("finished "));
    let planned = if is_finished { None } else { history::read::<LegacyInitPlan>(&dir.join(LAST))? };
    let steps = planned.unwrap_or_default().steps;
    if pending.is_none()
        && last.earlier.is_empty()
        && !steps.iter().any(|step| step == "Prepare" || step == "Prune")
    {
        history.provided = Some(last.setup.clone());
    }
    last.earlier.extend(pending.flatten().map(|run| run.setup));

    // A step names the host that it drains, removes or replaces as `old`. A drain may concern a host that is back.
    let details = steps.iter().filter_map(|step| step.as_object()?.values().next());
    let mut left: Vec<BlueprintHost> =
        details.filter_map(|step| BlueprintHost::deserialize(step.get("old")?).ok()).collect();
    let unlisted = last
        .earlier
        .iter()
        .flat_map(|setup| &setup.blueprint.hosts)
        .filter(|old| !is_listed(old, &last.setup));
    add(&mut left, &unlisted.cloned().collect::<Vec<_>>());
    if !left.is_empty() {
        let blueprint = ClusterBlueprint { hosts: left.clone(), ..last.setup.blueprint.clone() };
        last.earlier.push(ClusterSetup { blueprint, ..last.setup.clone() });
    }
    history.unrecorded_departures = left;
    Ok(())
}

fn is_listed(old: &BlueprintHost, setup: &ClusterSetup) -> bool {
    setup.blueprint.host(&old.name).is_some_and(|host| host.address == old.address)
}

/// Version 0.3 has no record of its last run. The cluster is read from a bundle, because the operator may have edited
/// `setup.json` since that run.
fn from_bundles(dir: &Path, setup: ClusterSetup) -> InitRunRecord {
    let bundle = setup.blueprint.hosts.iter().find_map(|host| directory::read_bundle(dir, &host.name));
    InitRunRecord::new(ClusterSetup {
        blueprint: bundle.map_or_else(|| setup.blueprint.clone(), |bundle| bundle.blueprint),
        ..setup
    })
}

pub(super) fn delete_old_files(dir: &Path) {
    for file in [SETUP, PENDING, UNPRUNED, PROGRESS] {
        // Ignore the error, because the file usually does not exist.
        let _ = std::fs::remove_file(dir.join(file));
    }
}
