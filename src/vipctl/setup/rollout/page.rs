//! Shows the progress of a rollout, and in the end the state of each host.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TableColumn, TextStyle, clean, tone};
use vipctl_hosts::host::Host;
use vipctl_hosts::status::MemberStatus;
use vipd_model::Name;

/// A wait gets its first line after the first of these times, and further ones at the second.
const WAIT_UNTOLD: Duration = Duration::from_secs(3);
const WAIT_LINE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum HostOutcome {
    Unchanged,
    Skipped,
    /// The change has begun, and the gate has not passed.
    Unfinished,
    Done,
    /// The host has its old files back.
    Restored,
}

#[derive(Serialize)]
pub(crate) struct RolloutPage {
    #[serde(skip)]
    print_progress: fn(&str),
    #[serde(skip)]
    print_warning: fn(&str),
    #[serde(skip)]
    wait_told_at: Option<Instant>,
    dry_run: bool,
    /// The members in the order of their turns.
    order: Vec<Name>,
    hosts: Vec<HostRow>,
    warnings: Vec<String>,
    /// What the run has changed besides its task, without any harm.
    notes: Vec<String>,
    /// What a dry run would change in the files.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    differences: Vec<FileDifference>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<CliError>,
}

#[derive(Serialize)]
struct HostRow {
    name: Name,
    address: String,
    state: HostOutcome,
    detail: String,
}

#[derive(Serialize)]
struct FileDifference {
    path: String,
    members: Vec<Name>,
    /// In the unified format of `diff`.
    text: String,
}

impl RolloutPage {
    /// A reader that has gone must not stop a change in its middle, so the progress ignores errors.
    pub(super) fn new(output: OutputFormat, dry_run: bool) -> Self {
        let print_progress =
            if output == OutputFormat::Table { console::say_last } else { console::complain };
        Self { dry_run, ..Self::printing_with(print_progress, console::complain) }
    }

    pub(crate) fn printing_with(print_progress: fn(&str), print_warning: fn(&str)) -> Self {
        Self {
            print_progress,
            print_warning,
            wait_told_at: None,
            dry_run: false,
            order: Vec::new(),
            hosts: Vec::new(),
            warnings: Vec::new(),
            notes: Vec::new(),
            differences: Vec::new(),
            error: None,
        }
    }

    pub(super) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    pub(super) fn add(&mut self, member: &MemberStatus, state: HostOutcome, detail: &str) {
        let address = member.address().to_owned();
        self.hosts.push(HostRow { name: member.name.clone(), address, state, detail: detail.to_owned() });
    }

    pub(super) fn set(&mut self, host: &Host, state: HostOutcome, detail: impl Into<String>) {
        if let Some(row) = self.hosts.iter_mut().find(|row| row.name == host.name) {
            row.state = state;
            row.detail = detail.into();
        }
    }

    /// Begins the turn of `host`. `left` hosts follow it.
    pub(super) fn announce(&mut self, host: &Host, left: usize, plan: &str) {
        self.order.push(host.name.clone());
        let turn = self.order.len();
        self.heading(&format!("[{turn}/{}] {} at {}: {plan}", turn + left, host.name, host.address));
    }

    pub(super) fn has_had_turn(&self, host: &Host) -> bool {
        self.order.contains(&host.name)
    }

    /// Withdraws what the rows say, and above all their commands, which would disturb the later run.
    pub(super) fn note_takeover(&mut self) {
        for row in self.hosts.iter_mut().filter(|row| self.order.contains(&row.name)) {
            "the later run may have changed it since".clone_into(&mut row.detail);
        }
    }

    pub(super) fn heading(&self, line: &str) {
        (self.print_progress)(&(clean(line) + "\n"));
    }

    /// Prints progress below the last heading.
    pub(super) fn say(&self, line: &str) {
        self.heading(&format!("  {line}"));
    }

    pub(super) fn say_standing(&self, member: &MemberStatus) {
        match member.why_not_in_service() {
            None => self.say("in service"),
            Some(why) => self.say(&format!("not in service: {why}")),
        }
    }

    /// Says what the rollout has been waiting for since `waited`, unless it has just done so.
    pub(super) fn tell_wait(&mut self, waited: Duration, line: &str) {
        if waited >= WAIT_UNTOLD && self.wait_told_at.is_none_or(|at| at.elapsed() >= WAIT_LINE_INTERVAL) {
            self.wait_told_at = Some(Instant::now());
            self.say(line);
        }
    }

    /// Shows each host's differences, by the files' paths. A difference that several hosts share is shown once.
    pub(super) fn show_differences(&mut self, hosts: Vec<(Name, BTreeMap<String, String>)>) {
        for (member, files) in hosts {
            for (path, text) in files {
                match self.differences.iter_mut().find(|known| known.path == path && known.text == text) {
                    Some(known) => known.members.push(member.clone()),
                    None => {
                        self.differences.push(FileDifference { path, members: vec![member.clone()], text })
                    }
                }
            }
        }
        for FileDifference { path, members, text } in &self.differences {
            self.heading(&format!("--- {path} on {}", render::words(members)));
            self.heading(&format!("+++ {path} after the rollout"));
            text.lines().for_each(|line| self.heading(line));
        }
    }

    pub(super) fn note(&mut self, note: String) {
        self.heading(&format!("note: {note}"));
        self.notes.push(note);
    }

    pub(super) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            (self.print_warning)(&render::warning(&warning));
            self.warnings.push(warning);
        }
    }

    /// Prints the result, and returns the exit code.
    pub(super) fn conclude(
        mut self,
        output: OutputFormat,
        error: Option<CliError>,
    ) -> Result<ExitCode, CliError> {
        // The other kinds promise that nothing has changed.
        let has_changed =
            self.hosts.iter().any(|row| !matches!(row.state, HostOutcome::Unchanged | HostOutcome::Skipped));
        self.error = error
            .map(|error| if has_changed { CliError { kind: CliErrorKind::Failed, ..error } } else { error });
        output.print(&self, || self.text())?;
        let Some(error) = &self.error else { return Ok(ExitCode::SUCCESS) };
        if output == OutputFormat::Table {
            console::report(error, output);
        }
        Ok(error.kind.exit_code())
    }

    fn text(&self) -> String {
        let rows = self.hosts.iter().map(|row| {
            let state = match row.state {
                HostOutcome::Unchanged => "unchanged".to_owned(),
                HostOutcome::Skipped => tone(TextStyle::Warn, "skipped"),
                HostOutcome::Unfinished => tone(TextStyle::Bad, "unfinished"),
                HostOutcome::Done => tone(TextStyle::Good, "done"),
                HostOutcome::Restored => tone(TextStyle::Warn, "restored"),
            };
            vec![row.name.to_string(), clean(&row.address), state, clean(&row.detail)]
        });
        // The details are not wrapped, because some end in a command.
        format!("\n{}", render::table(&["MEMBER", "ADDRESS", "STATE", "DETAIL"].map(TableColumn::left), rows))
    }
}
