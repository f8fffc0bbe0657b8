//! Explains how to run each notify script under `vipctl follow`. Also reports actions in the script that have no
//! equivalent in vipd.

use vipctl_common::keepalived::split_command;

use crate::account::ImportCoverageTracker;
use crate::blocks::KeepalivedStatement;
use crate::command;
use crate::context::ImportContext;
use crate::effects::{ScannedScripts, ScriptSideEffect};
use crate::elastic::ScriptElasticIpUsage;

const KEYWORDS: [&str; 4] = ["notify", "notify_master", "notify_backup", "notify_fault"];

const REPLACED: &str =
    "vip.elastic_ips replaces its calls for the Elastic IP, so take them out. If the script does more,";

/// The route tables mentioned in a cluster's notify scripts.
#[derive(Default)]
pub(crate) struct ImportedRouteTables {
    pub ids: Vec<String>,
    /// The script in which the last entry of `ids` was found.
    pub origin: String,
}

/// Adds advice on each of the cluster's notify scripts to the report. Returns the route tables that the scripts mention.
/// `folder` is the directory of the cluster's `notify.conf`.
pub(crate) fn advise(
    context: &ImportContext<'_>,
    elastic: &ScriptElasticIpUsage,
    folder: &str,
    account: &mut ImportCoverageTracker,
) -> ImportedRouteTables {
    let mut tables = ImportedRouteTables::default();
    let mut followed: Vec<&str> = Vec::new();
    for block in context.blocks {
        let mut in_block = Vec::new();
        for line in block.all(&KEYWORDS) {
            let keyword = line.keyword();
            if in_block.contains(&keyword) {
                account.leave_out(line, "keepalived ignores it: the block has such a script already");
                continue;
            }
            in_block.push(keyword);
            let words = split_command(line.word(1));
            let scripts = ScannedScripts::read(line, words.as_deref().unwrap_or_default());
            let is_replaced = elastic.comes_from(line);
            let mut effects = scripts.effects(context.vips);
            effects.retain(|effect| !(is_replaced && matches!(effect, ScriptSideEffect::ElasticIp)));
            for (id, origin) in scripts.route_tables() {
                if !tables.ids.contains(&id) {
                    tables.ids.push(id);
                    origin.clone_into(&mut tables.origin);
                }
            }
            let why = match words {
                Err(error) => format!("vipctl follow can run it, but not as it is written: {error}"),
                Ok(words) if is_one_call(line, &words, "replace-route") && effects.is_empty() => {
                    "vipd changes the routes of vip.addresses itself: aws.route_tables lists their tables"
                        .to_owned()
                }
                Ok(words) if is_one_call(line, &words, "associate-address") && is_replaced => {
                    "vipd moves the addresses of vip.elastic_ips itself".to_owned()
                }
                Ok(_) if followed.contains(&keyword) => {
                    format!("vipctl follow runs one {keyword} for the cluster: call both from one script")
                }
                Ok(words) => {
                    followed.push(keyword);
                    let advice = follow(context, block, line, &words, folder);
                    if is_replaced { format!("{REPLACED} {advice}") } else { advice }
                }
            };
            account.take(line, line.words.len());
            account.remark(line, keyword, &why);
            remark_on_user(line, account);
            for effect in effects.into_iter().chain(scripts.unread.into_iter().map(ScriptSideEffect::Unknown))
            {
                account.remark(line, format!("{keyword} {}", effect.summary()), &effect.advice());
            }
        }
    }
    tables
}

/// Returns true if the command is a single AWS CLI call of `action`, such as `replace-route`.
fn is_one_call(line: &KeepalivedStatement, words: &[String], action: &str) -> bool {
    let is_cli = words.first().is_some_and(|program| program.rsplit('/').next() == Some("aws"));
    let text = line.word(1);
    is_cli && words.iter().any(|word| word == action) && !command::needs_shell(text) && !text.contains(';')
}

/// Returns advice on running a notify script under `vipctl follow`. `line` is the notify statement, and `block` is the
/// enclosing instance or sync group.
fn follow(
    context: &ImportContext<'_>,
    block: &KeepalivedStatement,
    line: &KeepalivedStatement,
    words: &[String],
    folder: &str,
) -> String {
    let text = line.word(1);
    let name = block.word(1);
    let variable = format!("VIPCTL_{}", line.keyword().to_ascii_uppercase());
    let program = words.first().map_or("", String::as_str);
    let obstacle = if command::needs_shell(text) {
        Some("passes no command to a shell")
    } else if program.contains('/') && !program.starts_with('/') {
        Some("needs the program's full path")
    } else if !command::is_printable(text) || !command::is_printable(name) {
        Some("cannot be given these characters")
    } else {
        None
    };
    if let Some(obstacle) = obstacle {
        return format!(
            "vipctl follow {obstacle}: put the command into a script, and write its full path as {variable} into \
             {folder}/notify.conf"
        );
    }
    // Run a bare program name through `env`, because keepalived searches `PATH` but `vipctl follow` does not.
    let command = if program.starts_with('/') { text.to_owned() } else { format!("/usr/bin/env {text}") };
    let mut settings = format!("{variable}={}", command::in_environment_file(&command));
    if line.keyword() == "notify" {
        // Preserve the instance or sync group name, because the script receives it as an argument and may depend on it.
        let kind = if block.keyword() == "vrrp_instance" { "INSTANCE" } else { "GROUP" };
        settings.push_str(&format!(" and VIPCTL_NOTIFY_{kind}={}", command::in_environment_file(name)));
    }
    let user = line.words.get(2).map_or(context.script_user(), String::as_str);
    let shell = if command::has_shell_characters(text) { ", and no shell reads the command" } else { "" };
    format!(
        "vipctl follow runs it: remove what changes the VIP's route, and write {settings} into {folder}/notify.conf. \
         It runs as the unprivileged user vipnotify, no longer as {user}{shell}"
    )
}

/// Warns about words that follow the command. Users often intend them as arguments, but keepalived reads them as a user
/// and a group.
fn remark_on_user(line: &KeepalivedStatement, account: &mut ImportCoverageTracker) {
    let words = line.words_from(2);
    if !words.is_empty() {
        let why = "keepalived reads the words behind a command as its user and group. To run the script as that user, \
                   add a drop-in to vipd-notify. To pass them as arguments, add them inside the quotes";
        account.remark(line, words.join(" "), why);
    }
}
