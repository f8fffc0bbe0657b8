//! Generates `apply.sh`: the cluster's variables, the fixed script from this source directory, and the steps.
//!
//! The script has the commands that `init` prints. It can run again, because it asks the cluster before each command that
//! would fail the second time. For the same reason it can include the steps of an earlier run, which may be done already.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use vipd_cli::cluster_dir;
use vipd_cli::error::Error;
use vipd_cli::new_file::replace;
use vipd_cli::render::words;
use vipd_cli::shell::shell_word;
use vipd_config::bundle::{Blueprint, Host};
use vipd_model::{Name, WallMs};

use super::step::{self, Replace, Step};
use super::{description, history};
use crate::certs::ca;
use crate::certs::files::CRL;

pub(super) const FILE: &str = "apply.sh";

const PURPOSE: &str = "\
# Usage: sh apply.sh [--skip NAME]...
# Takes the steps of the last vipctl init in order, and stops at the first failure. You can run it again.
# --skip leaves out a host that is down. SSH names another command than ssh, as in SSH='ssh -J bastion'.";

/// The script's words for the cluster's directory, and for the member that takes the commands for the whole cluster.
const DIR: &str = "\"$dir\"";
const VIA: &str = "\"$via\"";
const VIA_NAME: &str = "\"$via_name\"";

pub(super) struct Rollout<'a> {
    pub blueprint: &'a Blueprint,
    /// The members from before this run that stay, in the order of their installation.
    pub staying: &'a [Host],
    /// When each member's certificate was last revoked.
    pub revocations: &'a BTreeMap<Name, WallMs>,
    /// The members whose instance no longer exists.
    pub gone: &'a [Name],
    /// The steps of earlier runs that may still be due.
    pub unfinished: &'a [Step],
    pub next: &'a [Step],
}

/// One numbered step of the script.
struct Task {
    title: String,
    /// A shell word for the host without which the task is skipped, or nothing.
    host: String,
    /// The task runs only if this command succeeds.
    condition: Option<String>,
    commands: Vec<String>,
}

impl Task {
    fn new(title: impl Into<String>, host: &str, command: String) -> Self {
        Self { title: title.into(), host: host.to_owned(), condition: None, commands: vec![command] }
    }

    fn text(&self) -> String {
        let step = format!("step {} {}", shell_word(&self.title), self.host);
        let condition = self.condition.as_ref().map_or_default(|condition| format!(" && {condition}"));
        let commands: String =
            self.commands.iter().map(|command| format!("    {command} || stop\n")).collect();
        format!("if {}{condition}; then\n{commands}fi\n", step.trim_end())
    }
}

impl Rollout<'_> {
    /// Writes the script. Call this last, because the script refuses to run once the other files have changed.
    pub(super) fn write(&self, dir: &Path) -> Result<(), Error> {
        let plan = self.plan();
        let total: usize = plan.iter().map(|(_, tasks)| tasks.len()).sum();
        let variables = [
            ("names", words(&Vec::from_iter(self.names()))),
            ("joining", words(&self.joining())),
            ("staying", words(&self.askable())),
            ("total", total.to_string()),
            ("run", history::id_of_last_run(dir).to_string()),
            ("checksum", checksum(dir)?.to_string()),
        ];
        let variables: String =
            variables.iter().map(|(name, value)| format!("{name}={}\n", shell_word(value))).collect();
        let tasks: String = plan.iter().map(|(step, tasks)| self.text_of(step, tasks)).collect();
        let fixed = include_str!("apply.sh");
        let text = format!("#!/bin/sh\n{PURPOSE}\nset -euf\n\n{variables}\n{fixed}\n{tasks}finish\n");
        replace(&dir.join(FILE), text.as_bytes(), 0o755, None)
    }

    /// AWS is prepared before the steps of an earlier run, because those install the bundles of this run.
    fn plan(&self) -> Vec<(&Step, Vec<Task>)> {
        let prepares = |step: &&Step| matches!(step, Step::Preview(_) | Step::Prepare);
        let (first, rest): (Vec<&Step>, Vec<&Step>) = self.next.iter().partition(prepares);
        let mut plan = Vec::from_iter(first.into_iter().map(|step| (step, tasks_of(step))));
        // An outdated copy of the directory must be refused before it repeats an old change of the members.
        if plan.is_empty() && !self.staying.is_empty() {
            let changes_members =
                |step: &&Step| matches!(step, Step::Join { .. } | Step::Drain { .. } | Step::Remove { .. });
            plan.extend(
                self.unfinished.iter().find(changes_members).map(|step| (step, vec![preview_anywhere()])),
            );
        }
        plan.extend(self.unfinished.iter().map(|step| (step, Vec::from_iter(self.task_of_earlier(step)))));
        plan.extend(rest.into_iter().map(|step| (step, tasks_of(step))));
        plan
    }

    /// The script chooses the member to ask among those that stay. If none stays, only the step knows a member.
    fn text_of(&self, step: &Step, tasks: &[Task]) -> String {
        let own_choice = if self.staying.is_empty() { step.via() } else { None };
        own_choice.map(|via| format!("via={via}\n")).into_iter().chain(tasks.iter().map(Task::text)).collect()
    }

    /// Returns the task for a step that may have been done long ago. It must not touch a host that has left since then,
    /// because another host may have that address by now.
    fn task_of_earlier(&self, step: &Step) -> Option<Task> {
        match step {
            Step::Install(host, _) | Step::Join { new: host, .. } if self.gone.contains(&host.name) => None,
            Step::Drain { old, .. } if self.is_back(old) => Some(undrain(old)),
            Step::Remove { old, .. } if self.is_back(old) => None,
            Step::Install(host, Replace::Nothing) => Some(install(host, Replace::Certificate)),
            Step::Install(host, replace) => Some(install(host, *replace)),
            Step::Drain { old, .. } => Some(drain(old)),
            Step::Join { new, port, old, .. } => {
                let mut commands = vec![step::install(new, " --replace-all", DIR)];
                commands.push(step::admit(VIA, new, *port, old.as_ref()));
                commands.extend(step.leaver().map(step::stop));
                let title = format!("let {} join, as an earlier run has planned", new.name);
                Some(Task {
                    title,
                    host: word(new),
                    condition: Some(format!("! {}", ask("votes", new))),
                    commands,
                })
            }
            Step::Remove { old, .. } => Some(Task {
                title: format!("remove {}, as an earlier run has planned", old.name),
                host: VIA_NAME.to_owned(),
                condition: Some(ask("is_member", old)),
                commands: vec![step::remove(VIA, old), step::stop(old)],
            }),
            Step::Preview(_) | Step::Prepare | Step::AwaitGroup { .. } | Step::Prune => None,
        }
    }

    fn is_back(&self, old: &Host) -> bool {
        self.blueprint.host(&old.name).is_some_and(|host| host.address == old.address)
    }

    /// Returns the names that `--skip` accepts.
    fn names(&self) -> BTreeSet<&Name> {
        let leaving = self.unfinished.iter().chain(self.next).filter_map(Step::leaver);
        self.blueprint.hosts.iter().chain(leaving).map(|host| &host.name).collect()
    }

    /// Returns the hosts that cannot be skipped, because the later steps rely on their votes.
    fn joining(&self) -> Vec<Name> {
        let joiner = |step: &Step| match step {
            Step::Install(host, Replace::Nothing) => Some(host.name.clone()),
            _ => step.joiner(),
        };
        self.next.iter().filter_map(joiner).collect()
    }

    /// Returns the members that can take the commands for the whole cluster, as `NAME=ADDRESS`. A host that may not have
    /// joined yet comes last. So does the one that was revoked last, because it may have been rebuilt at its old address.
    fn askable(&self) -> Vec<String> {
        let may_be_joining: Vec<Name> = self.unfinished.iter().filter_map(Step::joiner).collect();
        let mut hosts = self.staying.to_vec();
        hosts.sort_by_key(|host| (may_be_joining.contains(&host.name), self.revocations.get(&host.name)));
        hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect()
    }
}

fn tasks_of(step: &Step) -> Vec<Task> {
    let mut tasks = match step {
        Step::Preview(hosts) if hosts.len() == 1 => vec![preview_anywhere()],
        Step::Preview(hosts) => hosts.iter().map(preview).collect(),
        Step::Prepare => vec![Task::new("prepare AWS", "", step.command(DIR))],
        Step::Install(host, replace) => vec![install(host, *replace)],
        Step::AwaitGroup { .. } => {
            vec![Task::new("wait until all members are in service", "", step::await_all(VIA))]
        }
        Step::Join { new, port, old, .. } => vec![
            Task::new(format!("install {}", new.name), "", step::install(new, " --replace-all", DIR)),
            Task {
                condition: Some(format!("! {}", ask("votes", new))),
                ..Task::new(format!("let {} join", new.name), "", step::admit(VIA, new, *port, old.as_ref()))
            },
        ],
        Step::Drain { old, .. } => vec![drain(old)],
        Step::Remove { old, .. } => {
            vec![Task::new(format!("remove {}", old.name), VIA_NAME, step::remove(VIA, old))]
        }
        Step::Prune => vec![Task::new("remove from AWS what is no longer needed", "", step.command(DIR))],
    };
    if let Some(old) = step.leaver() {
        tasks.push(Task::new(format!("stop vipd on {}", old.name), &word(old), step::stop(old)));
    }
    tasks
}

/// Any member shows whether the directory is outdated.
fn preview_anywhere() -> Task {
    Task::new("try the change on one host", VIA_NAME, step::install_at(VIA, VIA_NAME, step::DRY_RUN, DIR))
}

fn preview(host: &Host) -> Task {
    Task::new(
        format!("try the change on {}", host.name),
        &word(host),
        step::install(host, step::DRY_RUN, DIR),
    )
}

fn install(host: &Host, replace: Replace) -> Task {
    Task::new(format!("install {}", host.name), &word(host), step::install(host, replace.options(), DIR))
}

fn drain(old: &Host) -> Task {
    let task = Task::new(format!("drain {}", old.name), &word(old), step::drain(VIA, old));
    Task { condition: Some(ask("answers", old)), ..task }
}

fn undrain(host: &Host) -> Task {
    let task =
        Task::new(format!("undrain {}, which stays after all", host.name), "", step::undrain(VIA, host));
    Task { condition: Some(ask("is_member", host)), ..task }
}

/// Returns a call of the script's `function`, which asks the cluster about `host`.
fn ask(function: &str, host: &Host) -> String {
    format!("{function} {} {}", word(host), host.address)
}

fn word(host: &Host) -> String {
    shell_word(host.name.as_str())
}

/// Returns what POSIX's `cksum` prints for the files from which the steps follow. That is a CRC-32 with its bits in the
/// other order, over the bytes and their count.
fn checksum(dir: &Path) -> Result<u32, Error> {
    let mut bytes = Vec::new();
    for file in [description::FILE, CRL, cluster_dir::LAST] {
        bytes.extend(ca::read(&dir.join(file))?);
    }
    let mut count = bytes.len();
    while count > 0 {
        bytes.extend(count.to_le_bytes().first());
        count >>= 8;
    }
    let mut hasher = crc32fast::Hasher::new_with_initial(u32::MAX);
    hasher.update(&Vec::from_iter(bytes.into_iter().map(u8::reverse_bits)));
    Ok(hasher.finalize().reverse_bits())
}
