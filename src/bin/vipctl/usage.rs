//! The usage line under an error in the arguments.

use clap::CommandFactory as _;
use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue};

use crate::Cli;

/// Gives the error the usage line that `--help` shows. clap's own line lists every option that has a value as if it
/// were required, even if the value comes from a variable such as VIPCTL_ENDPOINTS.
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
