//! `vipctl manual` generates the man pages for the package.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, CommandFactory as _};
use vipd_cli::error::{Error, Kind};

use crate::Cli;

/// Write the manual pages, one per command, into a directory
#[derive(Args)]
pub(crate) struct Arguments {
    dir: PathBuf,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    match clap_mangen::generate_to(Cli::command(), &arguments.dir) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(error) => {
            let cause = format!("{}: {error}", arguments.dir.display());
            Err(Error::new(Kind::Failed, cause, "name a directory that exists and can be written"))
        }
    }
}
