//! `vipctl completion`

use std::process::ExitCode;

use clap::{Args, CommandFactory as _};
use vipd_cli::console;
use vipd_cli::error::Error;

use crate::Cli;

/// Print a script that completes vipctl's words in your shell
///
/// The output is a script, whatever -o says.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl completion bash > /etc/bash_completion.d/vipctl")]
pub(crate) struct Arguments {
    /// The shell that the script is for
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, Error> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut Cli::command(), "vipctl", &mut script);
    console::print_bytes(&script)?;
    Ok(ExitCode::SUCCESS)
}
