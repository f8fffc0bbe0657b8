//! `vipctl manual` generates the man pages for the package.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use vipctl_common::error::{CliError, CliErrorKind};

/// Write the manual pages, one per command, into a directory
#[derive(Args)]
pub(crate) struct ManPageArguments {
    dir: PathBuf,
}

pub(crate) fn run(arguments: &ManPageArguments, root: Command) -> Result<ExitCode, CliError> {
    match clap_mangen::generate_to(root, &arguments.dir) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            let cause = format!("{}: {error}", arguments.dir.display());
            Err(CliError::new(CliErrorKind::Failed, cause, "name a directory that exists and can be written"))
        }
    }
}
