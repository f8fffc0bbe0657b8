//! `vipctl manual` generates the man pages for the package.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Command};
use vipctl_common::error::{Error, Kind};

/// Write the manual pages, one per command, into a directory
#[derive(Args)]
pub(crate) struct Arguments {
    dir: PathBuf,
}

pub(crate) fn run(arguments: &Arguments, root: Command) -> Result<ExitCode, Error> {
    match clap_mangen::generate_to(root, &arguments.dir) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            let cause = format!("{}: {error}", arguments.dir.display());
            Err(Error::new(Kind::Failed, cause, "name a directory that exists and can be written"))
        }
    }
}
