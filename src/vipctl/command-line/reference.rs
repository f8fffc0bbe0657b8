//! Generates COMMANDS.md from the commands' help.

use clap::{Arg, Command, CommandFactory as _};
use vipd_testkit::reference::{assert_current, table};

use crate::arguments::VipctlArguments;
use crate::usage::GROUPS;

/// Keeps Markdown from taking the help's plain text for markup.
fn escaped(text: impl ToString) -> String {
    text.to_string().replace('<', "\\<").replace('*', "\\*").replace('$', "\\$")
}

fn row(argument: &Arg) -> [String; 2] {
    let name = match argument.get_short() {
        Some(short) => format!("`-{short}`, `{argument}`"),
        None => format!("`{argument}`"),
    };
    let help = argument.get_long_help().or(argument.get_help()).map(escaped).unwrap_or_default();
    let mut sentences = vec![help.trim_end_matches('.').replace("\n\n", ". ").replace(".. ", ". ")];
    if argument.get_action().takes_values() {
        let values: Vec<_> =
            argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !values.is_empty() && !argument.is_hide_possible_values_set() {
            sentences.push(format!("One of `{}`", values.join("`, `")));
        }
        if let [default] = argument.get_default_values() {
            sentences.push(format!("Default: `{}`", default.display()));
        }
    }
    if let Some(variable) = argument.get_env() {
        sentences.push(format!("Variable: `{}`", variable.display()));
    }
    [name, sentences.join(". ")]
}

/// Describes `command` without its subcommands. The options that all commands share stand only at the root.
fn description(command: &Command, root: &Command) -> String {
    let is_root = command.get_name() == root.get_name();
    let is_shared = |argument: &Arg| root.get_arguments().any(|shared| shared.get_id() == argument.get_id());
    let arguments = command.get_arguments().filter(|argument| !argument.is_hide_set());
    let rows: Vec<_> = arguments.filter(|argument| is_root || !is_shared(argument)).map(row).collect();

    let about = command.get_long_about().or(command.get_about()).map(escaped).unwrap_or_default();
    let mut parts = vec![format!("{about}\n")];
    if !rows.is_empty() {
        parts.push(table(["argument", "meaning"], rows));
    }
    if let Some(end) = command.get_after_long_help().or(command.get_after_help()) {
        parts.push(format!("```text\n{end}\n```\n"));
    }
    parts.join("\n")
}

fn add_sections(page: &mut Vec<String>, path: &str, command: &Command, root: &Command) {
    if command.is_hide_set() || command.get_name() == "help" {
        return;
    }
    let path = format!("{path} {}", command.get_name());
    page.push(format!("### {path}\n\n{}", description(command, root)));
    for subcommand in command.get_subcommands() {
        add_sections(page, &path, subcommand, root);
    }
}

#[test]
fn the_reference_lists_every_command() {
    let mut root = VipctlArguments::command();
    root.build();
    let mut page = vec![format!("## vipctl\n\n{}", description(&root, &root))];
    for (title, names) in GROUPS {
        page.push(format!("## {title}\n"));
        for command in names.iter().filter_map(|name| root.find_subcommand(name)) {
            add_sections(&mut page, "vipctl", command, &root);
        }
    }
    assert_current("COMMANDS.md", &[("vipctl's help", page.join("\n"))]);
}
