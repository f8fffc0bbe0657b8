//! The record of earlier `init` runs. The current run compares it with the new configuration to plan the operator's
//! steps.
//!
//! `init` can tell whether `aws.sh` has run, because the script deletes `state/pending.json`. `aws.sh --prune` also
//! deletes `state/unpruned.json`. `apply.sh` notes its own progress. `init` cannot query the hosts, so it keeps all
//! other steps as reminders.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vipd_cli::cluster_dir::{LAST, SETUP};
use vipd_cli::error::{Error, Kind};
use vipd_cli::json;
use vipd_cli::new_file::replace;
use vipd_config::bundle::{Blueprint, Bundle, Host};
use vipd_model::{Name, WallMs};

use super::pki::Pki;
use super::progress::Progress;
use super::setup::{Setup, add};
use super::step::{Replace, Step};
use super::{directory, script};
use crate::certs::files::{CRL, make_dir};

const FIRST: &str = "state/first.json";
const PENDING: &str = "state/pending.json";
const UNPRUNED: &str = "state/unpruned.json";

/// The record of one `init` run, including the configuration that it wrote to the bundles.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Run {
    pub setup: Setup,
    /// The checksum of the revocation list.
    pub crl: u32,
    /// When each member's certificate was last revoked.
    #[serde(default)]
    pub revocations: BTreeMap<Name, WallMs>,
    /// The serial number of each member's latest certificate.
    #[serde(default)]
    pub serials: BTreeMap<Name, String>,
    /// The members that have got a new key since `apply.sh` last finished.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    rekeyed: Vec<Name>,
    /// The operator's steps for rolling out this configuration. Some may be unfinished.
    #[serde(default)]
    steps: Vec<Step>,
    /// The members whose hosts were lost after this run, even if their successors have the same addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lost: Vec<Name>,
}

impl Run {
    pub(super) fn new(pki: &Pki<'_>, setup: Setup) -> Self {
        let revocations = pki.revocations(&setup.blueprint);
        let serials = pki.serials(&setup.blueprint);
        Self { revocations, serials, ..Self::unrecorded(pki.dir, setup) }
    }

    /// Stands for a run of which only the configuration is known.
    fn unrecorded(dir: &Path, setup: Setup) -> Self {
        let crl = crc32fast::hash(&vipd_config::file::read(dir.join(CRL)).unwrap_or_default());
        Self {
            setup,
            crl,
            revocations: BTreeMap::new(),
            serials: BTreeMap::new(),
            rekeyed: Vec::new(),
            steps: Vec::new(),
            lost: Vec::new(),
        }
    }

    /// Returns true if `host` is one of this run's hosts, and not a newcomer or a successor.
    pub(super) fn has(&self, host: &Host) -> bool {
        let known = self.setup.blueprint.host(&host.name);
        known.is_some_and(|known| known.address == host.address) && !self.lost.contains(&host.name)
    }

    pub(super) fn repeats(&self, earlier: &Self) -> bool {
        (&self.setup, self.crl) == (&earlier.setup, earlier.crl)
    }
}

pub(super) struct History {
    /// The cluster's oldest known configuration. `vipctl install` uses it as the baseline for detecting local edits if a
    /// host has no `vipd.toml.installed`. Version 0.3 does not write that file.
    pub first: Option<Blueprint>,
    pub last: Option<Run>,
    /// The latest run that the operator appears to have started rolling out.
    pub done: Option<Run>,
    /// Earlier configurations whose resources remain in AWS until `aws.sh --prune` has run.
    pub unpruned: Vec<Setup>,
    /// True if `aws.added` exists, which shows that `aws.sh` has run. Runs of the version 0.3 script are not detected,
    /// because it does not write that file.
    pub has_run_script: bool,
    /// Whether `init` is adopting a running cluster. This is assumed if the first run finds an existing CA from
    /// `vipctl certs`.
    pub is_adopted: bool,
    progress: Progress,
}

impl History {
    pub(super) fn read(dir: &Path) -> Result<Self, Error> {
        let next = "delete the file, and use --dry-run to see what each host lacks";
        let last = match read(&dir.join(LAST), next)? {
            Some(last) => Some(last),
            None => read(&dir.join(SETUP), "correct the file")?.map(|setup| from_bundles(dir, &setup)),
        };
        let mut done: Option<Run> = read(&dir.join(PENDING), next)?.unwrap_or_else(|| last.clone());
        let first = read(&dir.join(FIRST), next)?.or_else(|| Some(done.as_ref()?.setup.blueprint.clone()));
        let unpruned: Vec<Setup> = read(&dir.join(UNPRUNED), next)?.unwrap_or_default();
        let progress = Progress::read(dir, id_of_last_run(dir));
        if let Some(done) = &mut done {
            // Pruning is the last step, so if it has run, all steps are complete.
            let is_pruned = done.steps.contains(&Step::Prune) && unpruned.is_empty();
            if progress == Progress::Finished || (is_pruned && progress == Progress::Unknown) {
                done.steps.clear();
            }
        }
        let (has_run_script, is_adopted) =
            (dir.join("aws.added").exists(), last.is_none() && directory::has_ca(dir));
        Ok(Self { first, last, done, unpruned, has_run_script, is_adopted, progress })
    }

    /// Returns true if this run is the first one with `host`. The hosts of a cluster that `init` adopts are not new.
    pub(super) fn is_new(&self, host: &Host) -> bool {
        self.last.as_ref().map_or(!self.is_adopted, |last| !last.has(host))
    }

    /// Returns true if `host` may lack its latest key. Either the steps that install it for the first time do not appear to
    /// have begun, or `apply.sh` has stopped or skipped a host since the key was issued.
    pub(super) fn awaits_key(&self, host: &Host) -> bool {
        let is_rekeyed = self.last.as_ref().is_some_and(|last| last.rekeyed.contains(&host.name));
        (is_rekeyed && self.progress == Progress::Unfinished)
            || self.done.as_ref().map_or(!self.is_adopted, |done| !done.has(host))
    }

    fn rekeyed(&self, run: &Run) -> Vec<Name> {
        let Some(last) = &self.last else { return run.serials.keys().cloned().collect() };
        let mut names = Vec::new();
        for (name, serial) in &run.serials {
            let is_still_due = self.progress != Progress::Finished && last.rekeyed.contains(name);
            if is_still_due || last.serials.get(name) != Some(serial) {
                names.push(name.clone());
            }
        }
        names
    }

    /// Takes `listed` for the running cluster, if no earlier run is recorded and the arguments add a host to it. Without a
    /// record, `init` would otherwise assume that the new host is a member already.
    pub(super) fn adopt_if_it_grows(&mut self, dir: &Path, listed: Option<&Setup>, now: &Setup) {
        if self.is_adopted
            && let Some(listed) = listed
            && !listed.blueprint.hosts.is_empty()
            && listed.blueprint.hosts != now.blueprint.hosts
        {
            self.last = Some(Run::unrecorded(dir, listed.clone()));
            self.done.clone_from(&self.last);
        }
    }

    /// Notes the members that the operator has deleted from `group.toml` and named again, as after the loss of a
    /// majority. `listed` is the cluster in that file.
    pub(super) fn note_lost(&mut self, listed: &Blueprint, now: &Blueprint) {
        let named_again = now.hosts.iter().filter(|host| listed.host(&host.name).is_none());
        let names: Vec<Name> = named_again.map(|host| host.name.clone()).collect();
        for run in self.last.iter_mut().chain(&mut self.done) {
            add(&mut run.lost, &names);
        }
    }

    /// Returns the earlier configurations that may still be installed on a host.
    pub(super) fn earlier(&self) -> Vec<&Setup> {
        self.last.iter().chain(&self.done).map(|run| &run.setup).chain(&self.unpruned).collect()
    }

    /// Returns the steps from earlier runs that must be complete before `next`. The operator may already have done
    /// them.
    pub(super) fn reminders(&self, next: &[Step]) -> Vec<Step> {
        let steps = self.done.iter().flat_map(|done| &done.steps);
        let is_needed = |step: &Step| match step {
            // The steps of a change wait for each member, and none is in service before the set-up has reached all hosts.
            Step::Install(host, Replace::Nothing) if self.progress == Progress::Unfinished => {
                !next.iter().any(|step| step.removes(host))
            }
            _ => step.is_needed_besides(next),
        };
        steps
            .filter_map(|step| if is_needed(step) { Some(step.clone()) } else { step.remainder(next) })
            .collect()
    }

    /// Records this run and its steps. Earlier steps are kept as reminders if they are known to be unfinished, or if
    /// this run changes nothing.
    pub(super) fn write(&self, dir: &Path, run: &Run, next: &[Step]) -> Result<(), Error> {
        let is_unfinished = self.progress == Progress::Unfinished;
        let keeps = is_unfinished
            || self.done.as_ref().is_some_and(|done| done.steps.contains(&Step::Prune) || run.repeats(done));
        let mut steps = if keeps { self.reminders(next) } else { Vec::new() };
        steps.extend_from_slice(next);
        let mut unpruned = self.unpruned.clone();
        add(&mut unpruned, self.done.as_ref().map(|done| done.setup.clone()).as_slice());
        unpruned.retain(|setup| !script::covers(&run.setup, setup));

        make_dir(&dir.join("state"))?;
        write(&dir.join(FIRST), self.first.as_ref())?;
        write(&dir.join(UNPRUNED), (!unpruned.is_empty()).then_some(unpruned))?;
        write(&dir.join(PENDING), next.iter().any(Step::runs_script).then_some(&self.done))?;
        write(&dir.join(LAST), Some(Run { steps, rekeyed: self.rekeyed(run), ..run.clone() }))?;
        let progress = if is_unfinished { Progress::Unfinished } else { Progress::Unknown };
        progress.write(dir, id_of_last_run(dir))?;
        // `last.json` has replaced this file, and an outdated copy of it would mislead a reader.
        write(&dir.join(SETUP), None::<Setup>)
    }
}

/// Identifies the last run, whatever line ends git has given its record.
pub(super) fn id_of_last_run(dir: &Path) -> u32 {
    let text = vipd_config::file::read_to_string(dir.join(LAST)).unwrap_or_default();
    crc32fast::hash(text.replace('\r', "").as_bytes())
}

/// Reconstructs the record of the last run, for a directory written by version 0.3. The cluster is read from a bundle,
/// because the operator may have edited `setup.json` since that run.
fn from_bundles(dir: &Path, setup: &Setup) -> Run {
    match setup.blueprint.hosts.iter().find_map(|host| directory::read_bundle(dir, &host.name)) {
        Some(Bundle { blueprint, crl, .. }) => Run {
            crl: crc32fast::hash(crl.as_bytes()),
            ..Run::unrecorded(dir, Setup { blueprint, ..setup.clone() })
        },
        None => Run::unrecorded(dir, setup.clone()),
    }
}

fn read<T: DeserializeOwned>(path: &Path, next: &str) -> Result<Option<T>, Error> {
    let unusable = |why: String| Error::new(Kind::Usage, format!("{}: {why}", path.display()), next);
    match vipd_config::file::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(unusable(error.to_string())),
        Ok(text) => serde_json::from_str(&text).map(Some).map_err(|error| unusable(error.to_string())),
    }
}

/// Writes `value` to `path` as JSON. Deletes the file if `value` is `None`.
fn write(path: &Path, value: Option<impl Serialize>) -> Result<(), Error> {
    let Some(value) = value else {
        // Ignore the error, because the file usually does not exist.
        let _ = std::fs::remove_file(path);
        return Ok(());
    };
    replace(path, json::pretty(&value)?.as_bytes(), 0o644, None)
}
