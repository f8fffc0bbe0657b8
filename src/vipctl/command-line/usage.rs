//! Adjusts clap's output: groups the commands, hides irrelevant options from each command's help, and corrects the usage
//! line in argument errors.

use clap::builder::StyledStr;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command, CommandFactory as _, FromArgMatches as _};
use vipctl_common::error::{CliError, CliErrorKind};

use crate::arguments::VipctlArguments;

/// The commands that never contact a member. Their help hides the `CONNECTION_OPTIONS`.
const LOCAL_COMMANDS: [&str; 6] = ["init", "apply", "install", "import", "certs", "completion"];
const CONNECTION_OPTIONS: [&str; 5] = ["endpoints", "ca", "cert", "key", "timeout"];

/// The commands as `vipctl --help` lists them.
pub(crate) const GROUPS: [(&str, &[&str]); 5] = [
    ("See what is going on", &["status", "doctor", "routes", "history", "in-service", "report"]),
    (
        "Move the VIP, or keep it in place",
        &["transfer-leader", "drain", "undrain", "pause", "resume", "rebalance", "drill", "rescue"],
    ),
    (
        "Set up or change a cluster",
        &["init", "apply", "rollout", "install", "member", "certs", "iam-policy", "import"],
    ),
    ("Run beside vipd", &["check", "follow", "await-termination"]),
    ("Other commands", &["completion", "help"]),
];

const WHERE_TO_BEGIN: &str = "\
Something is wrong: begin with vipctl status, which says what to do next.
A new cluster: begin with vipctl init --help.
The runbook is /usr/share/doc/vipd/docs/RUNBOOK.md.";

pub(crate) fn parse() -> Result<VipctlArguments, clap::Error> {
    let mut root = command();
    let matches = root.try_get_matches_from_mut(std::env::args_os())?;
    let cli = VipctlArguments::from_arg_matches(&matches).map_err(|error| error.format(&mut root))?;
    let has_default_endpoint = matches.value_source("endpoints") == Some(ValueSource::DefaultValue);
    if has_default_endpoint && may_swallow_timeout(&matches) {
        let message = "--timeout would not reach the hosts' command. Put the whole command after --";
        return Err(root.error(ErrorKind::ArgumentConflict, message));
    }
    Ok(VipctlArguments { has_default_endpoint, ..cli })
}

/// In `rollout run deploy --timeout 30s`, the option is meant for `deploy`, because a rollout over SSH has no use for it.
fn may_swallow_timeout(matches: &ArgMatches) -> bool {
    let run = matches.subcommand_matches("rollout").and_then(|rollout| rollout.subcommand_matches("run"));
    let line = run.and_then(|run| run.get_one::<String>("line"));
    line.is_some_and(|line| !line.contains(' '))
        && matches.value_source("timeout") == Some(ValueSource::CommandLine)
}

/// Builds the argument parser. Every command accepts all global options, but `LOCAL_COMMANDS` ignore the connection
/// options and hide them from their help.
fn command() -> Command {
    let root = VipctlArguments::command();
    let ignored =
        root.get_arguments().filter(|option| CONNECTION_OPTIONS.contains(&option.get_id().as_str()));
    let hidden: Vec<Arg> = ignored.map(|option| option.clone().hide(true)).collect();
    let template = help_template(&root);
    root.help_template(template).mut_subcommands(|command| {
        if LOCAL_COMMANDS.contains(&command.get_name()) { command.args(&hidden) } else { command }
    })
}

/// Returns the layout of `vipctl --help`. clap itself can only list all commands under one heading.
fn help_template(root: &Command) -> String {
    let heading = root.get_styles().get_header();
    let width = GROUPS.iter().flat_map(|(_, names)| *names).map(|name| name.len()).max().unwrap_or_default();
    let groups = GROUPS.map(|(title, names)| {
        let lines: String = names.iter().map(|name| help_line(root, name, width)).collect();
        format!("{heading}{title}:{heading:#}\n{lines}")
    });
    format!(
        "{{about}}\n\n{WHERE_TO_BEGIN}\n\n{{usage-heading}} {{usage}}\n\n{}\n{heading}Options:{heading:#}\n{{options}}{{after-help}}",
        groups.join("\n")
    )
}

fn help_line(root: &Command, name: &str, width: usize) -> String {
    let literal = root.get_styles().get_literal();
    // clap adds the command `help` only later.
    let about = root.find_subcommand(name).and_then(Command::get_about);
    let about = about.map_or_else(|| "Print the help of a command".to_owned(), ToString::to_string);
    format!("  {literal}{name:width$}{literal:#}  {about}\n")
}

/// Returns a hint if the unknown command is the manual's word for a move. clap suggests only similar spellings.
pub(crate) fn move_by_another_name(wrong: &clap::Error) -> Option<CliError> {
    let word = wrong.get(ContextKind::InvalidSubcommand)?.to_string();
    let next = "vipctl transfer-leader --to NAME moves the VIP to a member, and vipctl drain NAME moves all clients off one";
    ["failover", "switchover", "move"]
        .contains(&word.as_str())
        .then(|| CliError::new(CliErrorKind::Usage, format!("there is no command {word}"), next))
}

/// Replaces the usage line in the error with the line from `--help`. clap's default line shows an option as required
/// whenever it has a value, even if the value comes from an environment variable such as `VIPCTL_ENDPOINTS`.
pub(crate) fn as_in_help(mut wrong: clap::Error) -> clap::Error {
    if wrong.get(ContextKind::Usage).is_some()
        && let Some(usage) = of_given_command()
    {
        wrong.insert(ContextKind::Usage, ContextValue::StyledStr(usage));
    }
    wrong
}

fn of_given_command() -> Option<StyledStr> {
    let matches = VipctlArguments::command().ignore_errors(true).try_get_matches().ok()?;
    let mut root = VipctlArguments::command();
    root.build();
    let mut command = &mut root;
    let mut matches = &matches;
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand_mut(name)?;
        matches = inner;
    }
    Some(command.render_usage())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let mut root = command();
        root.build();
        let mut visible: Vec<&str> =
            root.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| *names).copied().collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }
}
