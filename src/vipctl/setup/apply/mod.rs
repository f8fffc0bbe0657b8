//! `vipctl apply` brings AWS and the hosts to the state that the directory of `vipctl init` describes. It keeps no record
//! of its progress, so a run can be interrupted anywhere, and any copy of the directory can finish it.
//!
//! ```text
//!   the directory --> Wanted --.
//!                              +--> plan::next --> Step --> ssh, aws.sh
//!   hosts::look ----> Seen ----'                               |
//!        '-------------------- after each step <---------------'
//! ```

mod forecast;
mod hosts;
mod obstacle;
mod plan;
mod state;
mod step;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::{Command, ExitCode, Stdio};

use clap::Args;
use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipd_model::Name;

use self::hosts::Hosts;
use self::obstacle::Advice;
use self::state::{Seen, Wanted};
use self::step::{Action, Step};
use crate::init::directory::{self, InitOutputDirectory};

/// Put the files of vipctl init in force, in AWS and on every host
///
/// It looks at the hosts, takes one step, and looks again. You can interrupt it, and run it again. The exit code is 0 only if
/// the members are those of group.toml, and each is in service with its settings, its newest certificate and every
/// revocation. It logs in with ssh ADDRESS, and needs sudo without a password. SSH names another command than ssh. The script
/// apply.sh in the directory runs this command.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl apply --dry-run
  sh edge/apply.sh --skip az-c
  SSH='ssh -J bastion -l admin' sh edge/apply.sh")]
pub struct Arguments {
    /// Leave out a host that is down. The others still have to get the whole change
    #[arg(long, value_name = "NAME")]
    skip: Vec<Name>,
    /// Print the steps as commands, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The directory of vipctl init [default: edge]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Serialize)]
struct Page<'a> {
    dry_run: bool,
    /// The command of each step.
    steps: Vec<String>,
    skipped: &'a [Name],
    warnings: Vec<String>,
}

struct Run {
    directory: InitOutputDirectory,
    hosts: Hosts,
    output: OutputFormat,
}

pub async fn run(arguments: &Arguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let mut directory = InitOutputDirectory::open(&directory::find(arguments.dir.as_deref(), None))?;
    let mut wanted = Wanted::of(&directory, &arguments.skip)?;
    if !arguments.dry_run {
        // An interrupted `init` may have left a certificate in a bundle alone. No host may get one that cannot be revoked.
        directory.record_certificates()?;
    }
    let hosts = Hosts::log_in(&directory, &wanted).await;
    let mut run = Run { directory, hosts, output };
    let mut seen = run.hosts.look(&run.directory, &wanted, Vec::new()).await;
    let mut page = Page {
        dry_run: arguments.dry_run,
        steps: Vec::new(),
        skipped: &arguments.skip,
        warnings: Vec::new(),
    };
    page.warnings.extend(obstacle::keys_that_stay_valid(&wanted, &seen));

    let ended = loop {
        let step = match plan::next(&wanted, &seen) {
            Ok(Some(step)) => step,
            Ok(None) => break Ok(()),
            Err(obstacle) => break Err(run.advice(&wanted, &seen).explain(&obstacle)),
        };
        let action = step.action(&wanted, &seen);
        let line = run.hosts.line(&action, &run.directory);
        page.steps.push(line.clone());
        if arguments.dry_run {
            run.say(&format!("{line}    # {step}\n"));
            forecast::take(step, &mut wanted, &mut seen);
            continue;
        }
        run.say(&format!("[{}] {step}\n{line}\n", page.steps.len()));
        let result = run.take(&action).await;
        wanted = Wanted::of(&run.directory, &arguments.skip)?;
        seen = run.hosts.look(&run.directory, &wanted, [seen.done, vec![step.clone()]].concat()).await;
        match (result, &step) {
            (Ok(()), _) => {}
            // A removed member does no harm, and its package may be gone. The revocation of its key must not wait for that.
            (Err(_), Step::Stop(_)) => page
                .warnings
                .push(format!("the step \"{step}\" has failed. Terminate that host, or repeat {line}")),
            (Err(why), _) => break Err(run.advice(&wanted, &seen).failure(&step, &line, &why)),
        }
    };
    let advice = run.advice(&wanted, &seen);
    page.warnings.extend(advice.warnings());
    if output == OutputFormat::Table || ended.is_err() {
        console::warn(&page.warnings);
    }
    ended?;
    output.print(&page, || advice.conclusion(arguments.dry_run))?;
    Ok(ExitCode::SUCCESS)
}

impl Run {
    /// Returns why the action has failed. A command has printed its own error by then.
    async fn take(&mut self, action: &Action) -> Result<(), String> {
        match action {
            Action::Renew(name) => self.directory.renew(name).map_err(|error| error.cause),
            Action::Aws(option) => {
                let stdout = if self.output == OutputFormat::Table {
                    Stdio::inherit()
                } else {
                    std::io::stderr().into()
                };
                let mut script = Command::new("sh");
                script.arg("--").arg(self.directory.path.join(directory::AWS_SCRIPT)).args(option);
                let status = script.stdout(stdout).status().map_err(|error| error.to_string())?;
                if status.success() { Ok(()) } else { Err(format!("aws.sh has ended with {status}")) }
            }
            Action::Ssh(call) => {
                let reply = self.hosts.run(call, &self.directory).await.map_err(|error| error.to_string())?;
                self.say(&String::from_iter(reply.stdout.lines().map(|line| render::clean(line) + "\n")));
                if reply.is_ok() { Ok(()) } else { Err("the host's message is above".to_owned()) }
            }
        }
    }

    /// Prints progress. A reader that has gone must not stop a change in its middle.
    fn say(&self, text: &str) {
        match self.output {
            OutputFormat::Table => console::say_last(text),
            OutputFormat::Json => console::complain(text),
        }
    }

    fn advice<'a>(&'a self, wanted: &'a Wanted, seen: &'a Seen) -> Advice<'a> {
        Advice { wanted, seen, hosts: &self.hosts, directory: &self.directory }
    }
}

impl Wanted {
    fn of(directory: &InitOutputDirectory, skipped: &[Name]) -> Result<Self, CliError> {
        let blueprint = directory.blueprint();
        let wanted = Self {
            hosts: blueprint.hosts.clone(),
            peer_port: blueprint.peer_port(),
            departures: directory.departures().to_vec(),
            revoked: directory.revoked_serials(),
            newest: directory.newest_certificates(),
            keyless: directory.keyless(),
            can_sign: directory.can_sign(),
            has_former_needs: directory.has_former_needs(),
            skipped: skipped.to_vec(),
        };
        let has_left = |name: &Name| wanted.departures.iter().any(|departure| departure.name == *name);
        if let Some(name) = skipped.iter().find(|name| blueprint.host(name).is_none() && !has_left(name)) {
            let names = Vec::from_iter(blueprint.hosts.iter().map(|host| &host.name));
            let cause = format!("--skip needs the name of a host, and {name} is none");
            return Err(CliError::new(
                CliErrorKind::Usage,
                cause,
                format!("name one of {}", render::words(&names)),
            ));
        }
        Ok(wanted)
    }
}
