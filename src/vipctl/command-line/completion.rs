//! `vipctl completion`

use std::process::ExitCode;

use clap::{Args, Command};
use vipctl_common::console;
use vipctl_common::error::CliError;

/// Print a script that completes vipctl's words in your shell
///
/// The output is a script, whatever -o says.
#[derive(Args)]
#[command(after_help = "Example:\n  vipctl completion bash > /etc/bash_completion.d/vipctl")]
pub(crate) struct CompletionArguments {
    /// The shell that the script is for
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

pub(crate) fn run(arguments: &CompletionArguments, mut root: Command) -> Result<ExitCode, CliError> {
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut root, "vipctl", &mut script);
    console::print_bytes(&script)?;
    Ok(ExitCode::SUCCESS)
}
