//! The command line of vipctl. It parses the arguments, runs the command, and turns its error into an exit code.
//!
//! ```text
//! command-line --+--> operate (status, drain, doctor, ...) --+--> admin-client --+--> common (errors, output)
//!                +--> setup (init, apply, install, certs) ---'                   |
//!                '--> import (from keepalived) ----------------------------------'
//! ```

#![warn(unreachable_pub)]

mod arguments;
mod completion;
mod manual;
#[cfg(test)]
mod reference;
mod usage;

use std::process::ExitCode;

use clap::CommandFactory as _;
use clap::error::ErrorKind;
use vipctl_admin_client::VipctlAdminClient;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::reader;
use vipctl_operate::{
    await_termination, check, doctor, drain, drill, follow, history, in_service, member, order, report,
    rescue, routes, status, transfer_leader,
};
use vipctl_setup::init::access::ClusterConnectionDefaults;
use vipctl_setup::{apply, certs, host_haproxy, iam_policy, init, install, rollout};

use crate::arguments::{VipctlArguments, VipctlCommand};

/// Runs the command of this process's arguments.
pub fn main() -> ExitCode {
    let cli = match usage::parse() {
        Ok(cli) => cli,
        Err(wrong) => return wrong_usage(&usage::as_in_help(wrong)),
    };
    let output = cli.global.output;
    // A single-threaded runtime is enough, because vipctl talks to one member at a time.
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            eprintln!("error: no event loop: {error}");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(run(cli));
    // Do not wait for a thread that is still in a DNS lookup.
    runtime.shutdown_background();
    match ended {
        Ok(code) => code,
        Err(error) => {
            console::report(&error, output);
            error.kind.exit_code()
        }
    }
}

/// Runs the command. If no endpoint is named, the directory of `vipctl init` may supply the members and the credentials.
async fn run(mut cli: VipctlArguments) -> Result<ExitCode, CliError> {
    let access = if cli.has_default_endpoint && cli.verb.can_ask_any_member() {
        ClusterConnectionDefaults::find()
    } else {
        None
    };
    let advice = access.as_ref().and_then(|access| access.fill(&mut cli.global).err());
    // A rollout reaches the directory's hosts over SSH.
    let needs_port = !matches!(cli.verb, VipctlCommand::Rollout(_));
    dispatch(cli, access.as_ref()).await.map_err(|error| match advice {
        Some(next) if needs_port && error.kind == CliErrorKind::Unreachable => CliError { next, ..error },
        _ => error,
    })
}

async fn dispatch(
    cli: VipctlArguments,
    access: Option<&ClusterConnectionDefaults>,
) -> Result<ExitCode, CliError> {
    let output = cli.global.output;
    let client = || VipctlAdminClient::new(&cli.global);
    match cli.verb {
        VipctlCommand::Status(arguments) => status::run(&client()?, output, &arguments).await,
        VipctlCommand::Routes(_) => routes::run(&client()?, output).await,
        VipctlCommand::TransferLeader(arguments) => transfer_leader::run(&client()?, output, arguments).await,
        VipctlCommand::Drain(arguments) => drain::run(&client()?, output, arguments).await,
        VipctlCommand::Undrain(arguments) => order::undrain(&client()?, output, &arguments).await,
        VipctlCommand::Pause(_) => order::pause(&client()?, output).await,
        VipctlCommand::Rebalance(_) => order::rebalance(&client()?, output).await,
        VipctlCommand::Resume(_) => order::resume(&client()?, output).await,
        VipctlCommand::History(arguments) => history::run(&client()?, output, &arguments).await,
        VipctlCommand::Drill(arguments) => drill::run(&client()?, output, arguments).await,
        VipctlCommand::Init(arguments) => init::run(&arguments, output),
        VipctlCommand::Apply(arguments) => apply::run(&arguments, output).await,
        VipctlCommand::Rollout(arguments) => {
            rollout::run(&cli.global, access.map(|access| &access.blueprint), &arguments).await
        }
        VipctlCommand::Install(arguments) => install::run(&arguments, output).await,
        VipctlCommand::HostHaproxy(arguments) => host_haproxy::run(&cli.global, &arguments).await,
        VipctlCommand::Certs(arguments) => certs::run(&arguments, output),
        VipctlCommand::Doctor(arguments) => doctor::run(&cli.global, &arguments).await,
        VipctlCommand::Report(arguments) => report::run(&cli.global, &arguments).await,
        VipctlCommand::Rescue(_) => rescue::run(&client()?, output).await,
        VipctlCommand::IamPolicy(arguments) => iam_policy::run(&cli.global, arguments).await,
        VipctlCommand::InService(arguments) => in_service::run(&client()?, output, &arguments).await,
        VipctlCommand::AwaitTermination(arguments) => {
            await_termination::run(&client()?, output, &arguments).await
        }
        VipctlCommand::Member(arguments) => member::run(&client()?, output, arguments).await,
        VipctlCommand::Check(arguments) => check::run(&cli.global, arguments).await,
        VipctlCommand::Follow(arguments) => {
            reader::while_read(follow::run(&client()?, output, arguments)).await
        }
        VipctlCommand::Import(arguments) => vipctl_import::run(&arguments, output),
        VipctlCommand::Completion(arguments) => completion::run(&arguments, VipctlArguments::command()),
        VipctlCommand::Manual(arguments) => manual::run(&arguments, VipctlArguments::command()),
    }
}

/// Reports a usage error, with clap's own message or as JSON. Parsing has failed, so the raw arguments are searched for
/// `-o json`.
fn wrong_usage(wrong: &clap::Error) -> ExitCode {
    let asked_for_help = matches!(wrong.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
    let arguments: Vec<String> =
        std::env::args_os().map(|argument| argument.to_string_lossy().into_owned()).collect();
    let wants_json = arguments.iter().any(|a| ["-ojson", "-o=json", "--output=json"].contains(&a.as_str()))
        || arguments
            .array_windows()
            .any(|[flag, value]| (flag == "-o" || flag == "--output") && value == "json");
    let output = if wants_json { OutputFormat::Json } else { OutputFormat::Table };
    if let Some(next) = missing_verb(wrong) {
        if !wants_json && wrong.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            let _ = wrong.print();
        }
        console::report(&CliError::new(CliErrorKind::Usage, "a command is missing", next), output);
    } else if let Some(error) = usage::move_by_another_name(wrong) {
        console::report(&error, output);
    } else if wants_json && !asked_for_help {
        console::report(&CliError::new(CliErrorKind::Usage, cause_of(wrong), "see vipctl --help"), output);
    } else {
        // Ignore a write error, because there is nowhere left to report it.
        let _ = wrong.print();
    }
    // These are clap's own exit codes: 0 for --help and --version, 2 for the rest.
    ExitCode::from(u8::try_from(wrong.exit_code()).unwrap_or(2))
}

/// Returns a hint such as "see vipctl --help" if the error is a missing subcommand. clap's own message is unsuitable:
/// it is either just the title of the help, or a list that includes hidden commands.
fn missing_verb(wrong: &clap::Error) -> Option<String> {
    let kinds = [ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, ErrorKind::MissingSubcommand];
    if !kinds.contains(&wrong.kind()) {
        return None;
    }
    let text = wrong.to_string();
    let usage = text.lines().find_map(|line| line.strip_prefix("Usage: ")).unwrap_or("vipctl");
    let command: Vec<_> = usage.split(' ').take_while(|word| !word.starts_with(['[', '<'])).collect();
    Some(format!("see {} --help", command.join(" ")))
}

/// Joins the first paragraph of clap's error message into one line. That paragraph includes the missing arguments or
/// possible values, which clap prints on separate lines. The usage text after it is dropped.
fn cause_of(wrong: &clap::Error) -> String {
    let text = wrong.to_string();
    let paragraph = text.lines().take_while(|line| !line.trim().is_empty()).map(str::trim);
    let cause = paragraph.collect::<Vec<_>>().join(" ");
    cause.trim_prefix("error: ").to_owned()
}
