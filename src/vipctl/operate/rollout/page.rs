//! Shows the progress of a rollout, and in the end the state of each host.

use std::process::ExitCode;

use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render::{self, TableColumn, TextStyle, clean, tone};
use vipd_model::Name;

use super::host::Host;
use super::status::Member;

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    Unchanged,
    Skipped,
    /// The change has begun, and the gate has not passed.
    Unfinished,
    Done,
    /// The host has its old `haproxy.cfg` back.
    Restored,
}

#[derive(Serialize)]
pub(super) struct Page {
    #[serde(skip)]
    output: OutputFormat,
    dry_run: bool,
    /// The members in the order of their turns.
    order: Vec<Name>,
    hosts: Vec<Row>,
    warnings: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<CliError>,
}

#[derive(Serialize)]
struct Row {
    name: Name,
    address: String,
    state: State,
    detail: String,
}

impl Page {
    pub(super) fn new(output: OutputFormat, dry_run: bool) -> Self {
        Self { output, dry_run, order: Vec::new(), hosts: Vec::new(), warnings: Vec::new(), error: None }
    }

    pub(super) fn add(&mut self, member: &Member, state: State, detail: &str) {
        let address = member.address().to_owned();
        self.hosts.push(Row { name: member.name.clone(), address, state, detail: detail.to_owned() });
    }

    pub(super) fn set(&mut self, host: &Host, state: State, detail: impl Into<String>) {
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

    /// Prints progress. A reader that has gone must not stop a change in its middle.
    pub(super) fn heading(&self, line: &str) {
        let line = clean(line) + "\n";
        match self.output {
            OutputFormat::Table => console::say_last(&line),
            OutputFormat::Json => console::complain(&line),
        }
    }

    /// Prints progress below the last heading.
    pub(super) fn say(&self, line: &str) {
        self.heading(&format!("  {line}"));
    }

    pub(super) fn warn(&mut self, warning: String) {
        if !self.warnings.contains(&warning) {
            console::complain(&render::warning(&warning));
            self.warnings.push(warning);
        }
    }

    /// Prints the result, and returns the exit code.
    pub(super) fn conclude(mut self, error: Option<CliError>) -> Result<ExitCode, CliError> {
        // The other kinds promise that nothing has changed.
        let has_changed =
            self.hosts.iter().any(|row| !matches!(row.state, State::Unchanged | State::Skipped));
        self.error = error
            .map(|error| if has_changed { CliError { kind: CliErrorKind::Failed, ..error } } else { error });
        self.output.print(&self, || self.text())?;
        let Some(error) = &self.error else { return Ok(ExitCode::SUCCESS) };
        if self.output == OutputFormat::Table {
            console::report(error, self.output);
        }
        Ok(error.kind.exit_code())
    }

    fn text(&self) -> String {
        let rows = self.hosts.iter().map(|row| {
            let state = match row.state {
                State::Unchanged => "unchanged".to_owned(),
                State::Skipped => tone(TextStyle::Warn, "skipped"),
                State::Unfinished => tone(TextStyle::Bad, "unfinished"),
                State::Done => tone(TextStyle::Good, "done"),
                State::Restored => tone(TextStyle::Warn, "restored"),
            };
            vec![row.name.to_string(), clean(&row.address), state, clean(&row.detail)]
        });
        // The details are not wrapped, because some end in a command.
        format!("\n{}", render::table(&["MEMBER", "ADDRESS", "STATE", "DETAIL"].map(TableColumn::left), rows))
    }
}
