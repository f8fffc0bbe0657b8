//! Generates shell commands that emulate keepalived's built-in process and file trackers.

use vipctl_common::shell::in_shell;

use crate::account::ImportCoverageTracker;
use crate::blocks::KeepalivedStatement;

/// Returns the command for a `vrrp_track_process`. `line` is its `process` statement.
pub(crate) fn process(
    block: &KeepalivedStatement,
    line: &KeepalivedStatement,
    is_reversed: bool,
    account: &mut ImportCoverageTracker,
) -> String {
    let count = format!("\"$({})\"", pgrep(block, line, account));
    let least = bound(block, "quorum", account).unwrap_or(1);
    let command = match bound(block, "quorum_max", account) {
        // keepalived reads `quorum_max 0` as "the process must not run".
        Some(0) => format!("[ {count} -eq 0 ]"),
        Some(most) => format!("n={count}; [ $n -ge {least} ] && [ $n -le {most} ]"),
        None => format!("[ {count} -ge {least} ]"),
    };
    if is_reversed { format!("! {{ {command}; }}") } else { command }
}

fn bound(block: &KeepalivedStatement, keyword: &str, account: &mut ImportCoverageTracker) -> Option<u32> {
    let number = |statement: &KeepalivedStatement| statement.word(1).parse::<u32>().ok();
    let (number, statement) = account.setting(block, keyword, "this is not a number", number)?;
    account.take(statement, 2);
    Some(number)
}

/// Builds a `pgrep` command that counts processes by the same matching rules as keepalived.
fn pgrep(
    block: &KeepalivedStatement,
    line: &KeepalivedStatement,
    account: &mut ImportCoverageTracker,
) -> String {
    let full_command = block.all(&["full_command"]);
    full_command.iter().for_each(|statement| account.take(statement, 1));
    let mode = account.setting(block, "param_match", "the modes are initial and partial", pattern_end);
    mode.iter().for_each(|(_, statement)| account.take(statement, 2));

    let mut pattern = String::new();
    for c in line.words_from(1).join(" ").chars() {
        if r"\.^$*+?()[]{}|".contains(c) {
            pattern.push('\\');
        }
        pattern.push(c);
    }
    let has_parameters = line.words.len() > 2;
    let end = match (mode, has_parameters) {
        (Some((end, _)), true) => end,
        (Some(_), false) | (None, true) => "$",
        (None, false) if full_command.is_empty() => return in_shell(&["pgrep", "-cx", "--", &pattern]),
        (None, false) => "( |$)",
    };
    in_shell(&["pgrep", "-cf", &format!("^{pattern}{end}")])
}

fn pattern_end(statement: &KeepalivedStatement) -> Option<&'static str> {
    match statement.word(1) {
        "" => Some("$"),
        "partial" => Some("( |$)"),
        "initial" => Some(""),
        _ => None,
    }
}

/// Returns the check command for a `track_file`, and a description of the values that pass, such as "is 0". If `weight`
/// is nonzero, the check fails whenever keepalived would have lowered the priority.
pub(crate) fn file(path: &str, weight: i64, is_reversed: bool) -> (String, &'static str) {
    let (test, passes) = match (weight.signum(), is_reversed) {
        (0, false) => ("-eq", "is 0"),
        (0, true) => ("-ne", "is not 0"),
        (1, false) | (-1, true) => ("-ge", "is not negative"),
        _ => ("-le", "is not positive"),
    };
    let path = in_shell(&[path]);
    (format!("n=0; [ ! -e {path} ] || n=$(cat {path}) || exit 1; [ \"${{n:-0}}\" {test} 0 ]"), passes)
}
