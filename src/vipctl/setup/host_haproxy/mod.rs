//! `vipctl host-haproxy`: the steps of `vipctl rollout haproxy` on a host. Only a rollout calls it, as root. Each step prints JSON,
//! and can be repeated.
//!
//! ```text
//!   layout (where HAProxy's files are) --+--> check (HAProxy reads the new files in a private namespace)
//!                                        |--> difference (for --dry-run)
//!                                        |--> transaction (install, then restore or finish)
//!                                        '--> record (which rollouts this host has got)
//!   service (the processes, the reload and the statistics)
//! ```

mod check;
mod difference;
mod file_set;
mod layout;
mod record;
mod service;
mod staging;
mod transaction;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vipctl_admin_client::{GlobalArguments, VipctlAdminClient};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{console, duration};
use vipd_haproxy_cfg::reload_note::{NOTE_FILE, ReloadNote};

pub(crate) use self::check::CheckReport;
use self::file_set::read_if_present;
pub(crate) use self::file_set::{FileDigest, HaproxyFileSet, has_private_key};
use self::layout::HaproxyLayout;
use self::record::HostRecords;
pub(crate) use self::record::{RecordedFile, RolloutRecord};
pub(crate) use self::service::{FrontendCounts, ProxyReading, ServiceReport};
use self::transaction::{FileTransaction, TransactionState};

/// How long HAProxy may take to load the previous files. No check has measured that.
const UNDO_LOAD_WAIT: Duration = Duration::from_mins(1);

/// Take one step of vipctl rollout haproxy on this host
#[derive(Args)]
pub struct HostHaproxyArguments {
    #[command(subcommand)]
    step: HostHaproxyStep,
}

#[derive(Subcommand)]
enum HostHaproxyStep {
    /// Let HAProxy check the files on the standard input
    Check,
    /// Show how the files on the standard input differ from those of this host
    Difference,
    /// Show these files, and those that rollouts have brought
    Files { names: Vec<String> },
    /// Show HAProxy's processes, frontends and backends
    Service,
    /// Put the files on the standard input in place
    Install {
        #[arg(long)]
        run: u64,
    },
    /// Reload HAProxy, and wait for its new process
    Reload {
        #[arg(long, value_name = "TIME", value_parser = duration::parse)]
        wait: Duration,
        /// What HAProxy is going to run, for vipctl history
        #[arg(long, requires = "operator")]
        files: Option<String>,
        #[arg(long)]
        operator: Option<String>,
    },
    /// Put the files from before the unfinished rollout back
    Restore,
    /// Keep the files of the unfinished rollout, as this run
    Finish {
        #[arg(long)]
        run: u64,
    },
    /// Finish, and keep the record on the standard input
    Record,
    /// Take back the unfinished rollout and this finished run, and reload HAProxy
    Undo {
        #[arg(long)]
        run: u64,
        #[arg(long)]
        operator: String,
    },
}

/// The result of the step `files`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FilesReport {
    pub files: BTreeMap<String, FileReport>,
    /// The files that a rollout has installed, and neither finished nor taken back.
    pub unfinished: Vec<String>,
    /// That rollout has installed them within the last hour.
    pub is_unfinished_recent: bool,
    #[serde(default)]
    pub record: RolloutRecord,
    /// The run that has installed files, and was neither finished nor taken back.
    pub open_run: Option<u64>,
    pub finished: Option<FinishedRun>,
    /// The last run that was taken back.
    pub taken_back: Option<u64>,
}

/// The last finished run that has changed files on a host.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FinishedRun {
    pub number: u64,
    pub description: String,
    pub names: Vec<String>,
    /// Why it cannot be taken back.
    pub obstacle: Option<String>,
}

/// The result of the step `undo`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct UndoReport {
    /// Why the host could not update its record, as on a full disk.
    pub unrecorded: Option<String>,
}

impl FilesReport {
    pub(crate) fn digest(&self, name: &str) -> Option<&FileDigest> {
        self.files.get(name)?.digest.as_ref()
    }

    pub(crate) fn has(&self, name: &str, digest: &FileDigest) -> bool {
        self.digest(name) == Some(digest)
    }

    pub(crate) fn last_run(&self) -> u64 {
        let finished = self.finished.as_ref().map(|finished| finished.number);
        [self.open_run, finished, self.taken_back]
            .into_iter()
            .flatten()
            .fold(self.record.run.max(self.record.undone), u64::max)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileReport {
    pub path: PathBuf,
    /// `None` if the file does not exist.
    pub digest: Option<FileDigest>,
}

pub async fn run(global: &GlobalArguments, arguments: &HostHaproxyArguments) -> Result<ExitCode, CliError> {
    let layout = HaproxyLayout::find;
    match &arguments.step {
        HostHaproxyStep::Check => console::print_json(&check::run(&layout().await?, &input()?)?),
        HostHaproxyStep::Difference => console::print_json(&difference::run(&layout().await?, &input()?)?),
        HostHaproxyStep::Files { names } => console::print_json(&report(names).await?),
        HostHaproxyStep::Service => console::print_json(&service::report().await),
        HostHaproxyStep::Install { run } => {
            console::print_json(&FileTransaction::open()?.install(&layout().await?, &input()?, *run)?)
        }
        HostHaproxyStep::Reload { wait, files, operator } => {
            let note =
                files.clone().zip(operator.clone()).map(|(files, operator)| ReloadNote { files, operator });
            console::print_json(&reload(*wait, note).await?)
        }
        HostHaproxyStep::Restore => console::print_json(&restore()?),
        HostHaproxyStep::Finish { run } => {
            let record = RolloutRecord {
                run: *run,
                operator: "an interrupted run".to_owned(),
                ..RolloutRecord::default()
            };
            console::print_json(&FileTransaction::open()?.finish(&record, layout().await?.main_on_host())?)
        }
        HostHaproxyStep::Record => console::print_json(&record(global).await?),
        HostHaproxyStep::Undo { run, operator } => console::print_json(&undo(global, *run, operator).await?),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn input() -> Result<HaproxyFileSet, CliError> {
    HaproxyFileSet::decode(std::io::stdin().lock()).map_err(CliError::bug)
}

async fn report(names: &[String]) -> Result<FilesReport, CliError> {
    let open = TransactionState::Unfinished.load()?;
    let mut report = FilesReport {
        files: BTreeMap::new(),
        unfinished: open.as_ref().map(FileTransaction::changed_names).transpose()?.unwrap_or_default(),
        is_unfinished_recent: open.as_ref().is_some_and(FileTransaction::is_recent),
        record: HostRecords::read()?.current,
        open_run: open.map(|open| open.run),
        finished: TransactionState::Finished.load()?.map(FileTransaction::report).transpose()?,
        taken_back: TransactionState::TakenBack.load()?.map(|taken_back| taken_back.run),
    };
    // An undo names no file. It needs no layout, which an HAProxy that has died may not show.
    if names.is_empty() {
        return Ok(report);
    }
    let layout = HaproxyLayout::find().await?;
    for name in names.iter().chain(&report.unfinished).chain(report.record.files.keys()) {
        // A file of an earlier rollout may have no place any more. The check refuses a new one without a place.
        if let Ok(place) = layout.place(name) {
            let digest = FileDigest::of_file(&place.on_host)?;
            report.files.insert(name.clone(), FileReport { digest, path: place.on_host });
        }
    }
    Ok(report)
}

/// The note only adds a row to the history, so no reload fails for it.
async fn reload(wait: Duration, note: Option<ReloadNote>) -> Result<ServiceReport, CliError> {
    let path = Path::new("/").join(NOTE_FILE);
    if let Some(note) = &note {
        let _ = write_json(&path, note, 0o644);
    }
    service::reload(wait).await.inspect_err(|_| drop(std::fs::remove_file(&path)))
}

fn restore() -> Result<(), CliError> {
    let transaction = FileTransaction::open()?;
    transaction.restore()?;
    transaction.note_taken_back()
}

async fn record(global: &GlobalArguments) -> Result<(), CliError> {
    let record: RolloutRecord = serde_json::from_reader(std::io::stdin().lock()).map_err(CliError::bug)?;
    let layout = HaproxyLayout::find().await?;
    FileTransaction::open()?.finish(&record, layout.main_on_host())?;
    HostRecords::read()?.advance(record, &layout)?;
    tell_vipd(global).await;
    Ok(())
}

async fn undo(global: &GlobalArguments, run: u64, operator: &str) -> Result<UndoReport, CliError> {
    let finished = TransactionState::Finished.load()?.filter(|finished| finished.run == run);
    for transaction in [TransactionState::Unfinished.load()?, finished].into_iter().flatten() {
        if let Some(obstacle) = transaction.obstacle_to_restoring()? {
            return Err(CliError::new(
                CliErrorKind::Failed,
                obstacle,
                "roll the previous files out yourself",
            ));
        }
        transaction.restore()?;
        // If this fails, the transaction stays open, and the next attempt reloads again.
        let files = format!("the previous {} again, after --undo", transaction.names().join(", "));
        reload(UNDO_LOAD_WAIT, Some(ReloadNote { files, operator: operator.to_owned() })).await?;
        transaction.note_taken_back()?;
    }
    let recorded = HaproxyLayout::find().await.and_then(|layout| HostRecords::read()?.go_back(run, &layout));
    tell_vipd(global).await;
    Ok(UndoReport { unrecorded: recorded.err().map(|error| error.cause) })
}

/// Makes vipd read the new record at once. A vipd that does not answer now finds it within half a minute.
async fn tell_vipd(global: &GlobalArguments) {
    let Ok(client) = VipctlAdminClient::new(global) else { return };
    let deadline = tokio::time::Instant::now() + Duration::from_secs(1);
    if let Ok(mut vipd) = client.connect_to_first(deadline).await {
        let _ = vipd.haproxy_files(deadline).await;
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, CliError> {
    let parsed = read_if_present(path)?.map(|text| serde_json::from_slice(&text)).transpose();
    parsed.map_err(std::io::Error::from).map_err(file_error("read", path))
}

fn write_json(path: &Path, value: &impl Serialize, mode: u32) -> Result<(), CliError> {
    let text = serde_json::to_vec(value).map_err(CliError::bug)?;
    vipd_config::file::replace_for(path, &text, mode, None).map_err(file_error("written", path))
}

/// Returns a function that turns a failed operation on `path` into an error.
fn file_error<'a>(verb: &'a str, path: &'a Path) -> impl FnOnce(std::io::Error) -> CliError + 'a {
    move |error| {
        let cause = format!("{} cannot be {verb}: {error}", path.display());
        CliError::new(CliErrorKind::Failed, cause, "repair that, and run the command again")
    }
}
