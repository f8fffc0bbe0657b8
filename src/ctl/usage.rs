//! Adjusts clap's output: hides irrelevant options from each command's help, and corrects the usage line in argument
//! errors.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

use clap::{Arg, Command, CommandFactory as _, FromArgMatches as _};

use crate::Cli;

/// The commands that never contact a member. Their help hides the `CONNECTION_OPTIONS`.
const LOCAL_COMMANDS: [&str; 5] = ["init", "install", "import", "certs", "completion"];
const CONNECTION_OPTIONS: [&str; 5] = ["endpoints", "ca", "cert", "key", "timeout"];

pub fn parse() -> Result<Cli, clap::Error> {
    let mut root = command();
    let matches = root.try_get_matches_from_mut(std::env::args_os())?;
    Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut root))
}

/// Builds the argument parser. Every command accepts all global options, but `LOCAL_COMMANDS` ignore the connection
/// options and hide them from their help.
fn command() -> Command {
    let root = Cli::command();
    let ignored =
        root.get_arguments().filter(|option| CONNECTION_OPTIONS.contains(&option.get_id().as_str()));
    let hidden: Vec<Arg> = ignored.map(|option| option.clone().hide(true)).collect();
    root.mut_subcommands(|command| {
        if LOCAL_COMMANDS.contains(&command.get_name()) { command.args(&hidden) } else { command }
    })
}

/// Replaces the usage line in the error with the line from `--help`. clap's default line shows an option as required
/// whenever it has a value, even if the value comes from an environment variable such as `VIPCTL_ENDPOINTS`.
pub fn as_in_help(mut wrong: clap::Error) -> clap::Error {
    if wrong.get(ContextKind::Usage).is_some()
        && let Some(usage) = of_given_command()
    {
        wrong.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
    }
    wrong
}

fn of_given_command() -> Option<StyledStr> {
    let matches = Cli::command().ignore_errors(true).try_get_matches().ok()?;
    let mut root = Cli::command();
    root.build();
    let (mut command, mut matches) = (&mut root, &matches);
    while let Some((name, inner)) = matches.subcommand() {
        (command, matches) = (command.find_subcommand_mut(name)?, inner);
    }
    Some(command.render_usage())
}
