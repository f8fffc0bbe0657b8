//! `vipctl host-haproxy`: the steps of `vipctl rollout haproxy` on a host. Only a rollout calls it, as root. Each step prints JSON,
//! and can be repeated.
//!
//! ```text
//!   layout (where HAProxy's files are) --+--> check (HAProxy reads the new files in a private namespace)
//!                                        '--> transaction (install, then restore or finish)
//!   service (the processes, the reload and the statistics)
//! ```

mod check;
mod file_set;
mod layout;
mod service;
mod staging;
mod transaction;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::{console, duration};

pub(crate) use self::check::CheckReport;
pub(crate) use self::file_set::{FileDigest, HaproxyFileSet, MAIN_FILE};
use self::layout::HaproxyLayout;
pub(crate) use self::service::{FrontendCounts, ProxyReading, ServiceReport};
use self::transaction::FileTransaction;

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
    /// Show these files, and those of an unfinished rollout
    Files { names: Vec<String> },
    /// Show HAProxy's processes, frontends and backends
    Service,
    /// Put the files on the standard input in place
    Install,
    /// Reload HAProxy, and wait for its new process
    Reload {
        #[arg(long, value_name = "TIME", value_parser = duration::parse)]
        wait: Duration,
    },
    /// Put the files from before the unfinished rollout back
    Restore,
    /// Keep the files of the unfinished rollout
    Finish,
}

/// The result of the step `files`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct FilesReport {
    pub files: BTreeMap<String, FileReport>,
    /// The files that a rollout has installed, and neither finished nor taken back.
    pub unfinished: Vec<String>,
    /// That rollout has installed them within the last hour.
    pub is_unfinished_recent: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct FileReport {
    pub path: PathBuf,
    /// `None` if the file does not exist.
    pub digest: Option<FileDigest>,
}

pub async fn run(arguments: &HostHaproxyArguments) -> Result<ExitCode, CliError> {
    match &arguments.step {
        HostHaproxyStep::Check => console::print_json(&check::run(&HaproxyLayout::find().await?, &input()?)?),
        HostHaproxyStep::Files { names } => {
            console::print_json(&report(&HaproxyLayout::find().await?, names)?)
        }
        HostHaproxyStep::Service => console::print_json(&service::report().await),
        HostHaproxyStep::Install => {
            console::print_json(&FileTransaction::open()?.install(&HaproxyLayout::find().await?, &input()?)?)
        }
        HostHaproxyStep::Reload { wait } => console::print_json(&service::reload(*wait).await?),
        HostHaproxyStep::Restore => console::print_json(&FileTransaction::open()?.restore()?),
        HostHaproxyStep::Finish => console::print_json(&FileTransaction::open()?.finish()?),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn input() -> Result<HaproxyFileSet, CliError> {
    HaproxyFileSet::decode(std::io::stdin().lock()).map_err(CliError::bug)
}

fn report(layout: &HaproxyLayout, names: &[String]) -> Result<FilesReport, CliError> {
    let transaction = FileTransaction::open()?;
    let unfinished = transaction.changed_names()?;
    let mut files = BTreeMap::new();
    for name in names.iter().chain(&unfinished) {
        let path = layout.place(name)?.on_host;
        files.insert(name.clone(), FileReport { digest: FileDigest::of_file(&path)?, path });
    }
    Ok(FilesReport { files, unfinished, is_unfinished_recent: transaction.is_recent() })
}

/// Returns a function that turns a failed operation on `path` into an error.
fn file_error<'a>(verb: &'a str, path: &'a Path) -> impl FnOnce(std::io::Error) -> CliError + 'a {
    move |error| {
        let cause = format!("{} cannot be {verb}: {error}", path.display());
        CliError::new(CliErrorKind::Failed, cause, "repair that, and run the command again")
    }
}
