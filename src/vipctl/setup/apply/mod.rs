//! `vipctl apply` brings AWS and the hosts to the state that the directory of `vipctl init` describes. It keeps no record
//! of its progress, so a run can be interrupted anywhere, and any copy of the directory can finish it.
//!
//! ```text
//!   the directory --> wanted --.
//!                              +--> plan::next --> step --> ssh, aws.sh
//!   hosts::look ----> seen ----'                               |
//!        '------------- converge: after each step <------------'
//! ```

pub(crate) mod converge;
pub(crate) mod forecast;
mod hosts;
pub(crate) mod obstacle;
pub(crate) mod plan;
pub(crate) mod state;
pub(crate) mod step;

use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::rc::Rc;

use clap::Args;
use serde::Serialize;
use vipctl_common::console::{self, OutputFormat};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::render;
use vipctl_hosts::host::Host;
use vipctl_hosts::shell::CommandOutput;
use vipd_model::Name;

use self::converge::{ApplyEnd, ApplySite, LookScope};
use self::hosts::ApplyHosts;
use self::obstacle::ApplyAdvice;
use self::state::{ClusterObservation, WantedCluster};
use self::step::{ApplyStep, StepAction};
use crate::init::directory::{self, InitOutputDirectory};

/// Put the files of vipctl init in force, in AWS and on every host
///
/// It looks at the hosts, takes one step, and looks again. You can interrupt it, and run it again. Of two runs of apply or
/// rollout, the later one takes over. The exit code is 0 only if
/// the members are those of group.toml, and each is in service with its settings, its newest certificate and every
/// revocation. It logs in with ssh ADDRESS, and needs sudo without a password. SSH names another command than ssh. The script
/// apply.sh in the directory runs this command.
#[derive(Args)]
#[command(after_help = "\
Examples:
  vipctl apply --dry-run
  sh edge/apply.sh --skip az-c
  SSH='ssh -J bastion -l admin' sh edge/apply.sh")]
pub struct ApplyArguments {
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
struct ApplyOutput<'a> {
    dry_run: bool,
    /// The command of each step.
    steps: Vec<String>,
    skipped: &'a [Name],
    warnings: Vec<String>,
}

/// The directory, the real hosts and the operator's terminal.
struct DirectorySite<'a> {
    directory: InitOutputDirectory,
    hosts: ApplyHosts,
    output: OutputFormat,
    page: ApplyOutput<'a>,
}

pub async fn run(arguments: &ApplyArguments, output: OutputFormat) -> Result<ExitCode, CliError> {
    let mut directory = InitOutputDirectory::open(&directory::find(arguments.dir.as_deref(), None))?;
    let mut wanted = WantedCluster::of(&directory, &arguments.skip)?;
    if !arguments.dry_run {
        // An interrupted `init` may have left a certificate in a bundle alone. No host may get one that cannot be revoked.
        directory.record_certificates()?;
    }
    let hosts = ApplyHosts::log_in(&directory, &wanted).await;
    let page = ApplyOutput {
        dry_run: arguments.dry_run,
        steps: Vec::new(),
        skipped: &arguments.skip,
        warnings: Vec::new(),
    };
    let mut site = DirectorySite { directory, hosts, output, page };
    let mut seen = site.look(&wanted, LookScope::AllHosts, Vec::new()).await;
    site.page.warnings.extend(obstacle::keys_that_stay_valid(&wanted, &seen));

    let end = if arguments.dry_run {
        site.forecast(&mut wanted, &mut seen)
    } else {
        converge::run(&mut site, &mut wanted, &mut seen).await?
    };
    let advice = ApplyAdvice { wanted: &wanted, seen: &seen, hosts: &site.hosts, directory: &site.directory };
    let mut page = site.page;
    page.warnings.extend(advice.warnings());
    let error = match end {
        ApplyEnd::InForce => None,
        ApplyEnd::Stopped(obstacle) => Some(advice.explain(&obstacle)),
        ApplyEnd::Failed(step, why) => {
            Some(advice.failure(&step, page.steps.last().map_or("", String::as_str), &why))
        }
    };
    if output == OutputFormat::Table || error.is_some() {
        console::warn(&page.warnings);
    }
    error.map_or(Ok(()), Err)?;
    output.print(&page, || advice.conclusion(arguments.dry_run))?;
    Ok(ExitCode::SUCCESS)
}

impl ApplySite for DirectorySite<'_> {
    fn wanted(&self) -> Result<WantedCluster, CliError> {
        WantedCluster::of(&self.directory, self.page.skipped)
    }

    fn hosts(&self) -> Vec<Rc<Host>> {
        self.hosts.reached()
    }

    async fn look(
        &mut self,
        wanted: &WantedCluster,
        scope: LookScope<'_>,
        done: Vec<ApplyStep>,
    ) -> ClusterObservation {
        self.hosts.look(&self.directory, wanted, scope, done).await
    }

    async fn take(
        &mut self,
        step: &ApplyStep,
        wanted: &WantedCluster,
        seen: &ClusterObservation,
    ) -> Result<(), String> {
        let action = step.action(wanted, seen);
        let line = self.hosts.line(&action, &self.directory);
        self.page.steps.push(line.clone());
        self.say(&format!("[{}] {step}", self.page.steps.len()));
        let result = match self.execute(step, &action).await {
            Ok(output) if output.is_ok() => {
                self.say_warnings(step, &output);
                Ok(())
            }
            Ok(output) => {
                let lines =
                    [line.as_str()].into_iter().chain(output.stdout.lines()).chain(output.stderr.lines());
                lines.for_each(|line| self.say(line));
                Err("its message is above".to_owned())
            }
            Err(why) => Err(why),
        };
        // A removed member does no harm, and its package may be gone. The revocation of its key must not wait for that.
        if result.is_err() && matches!(step, ApplyStep::Stop(_)) {
            self.page
                .warnings
                .push(format!("the step \"{step}\" has failed. Terminate that host, or repeat {line}"));
            return Ok(());
        }
        result
    }

    /// A reader that has gone must not stop a change in its middle, so this ignores errors.
    fn say(&self, line: &str) {
        let line = render::clean(line) + "\n";
        match self.output {
            OutputFormat::Table => console::say_last(&line),
            OutputFormat::Json => console::complain(&line),
        }
    }
}

impl DirectorySite<'_> {
    fn forecast(&mut self, wanted: &mut WantedCluster, seen: &mut ClusterObservation) -> ApplyEnd {
        loop {
            let step = match plan::next(wanted, seen) {
                Ok(Some(step)) => step,
                Ok(None) => return ApplyEnd::InForce,
                Err(obstacle) => return ApplyEnd::Stopped(obstacle),
            };
            let line = self.hosts.line(&step.action(wanted, seen), &self.directory);
            self.say(&format!("{line}    # {step}"));
            self.page.steps.push(line);
            forecast::take(step, wanted, seen);
        }
    }

    /// Fails if the action has no result.
    async fn execute(&mut self, step: &ApplyStep, action: &StepAction) -> Result<CommandOutput, String> {
        match action {
            StepAction::Renew(name) => {
                self.directory.renew(name).map(|()| CommandOutput::default()).map_err(|error| error.cause)
            }
            StepAction::Aws(option) => {
                let mut script = Command::new("sh");
                script.arg("--").arg(self.directory.path.join(directory::AWS_SCRIPT)).args(option);
                let output = script.output().map_err(|error| error.to_string())?;
                Ok(CommandOutput {
                    code: output.status.code().unwrap_or(-1),
                    stdout: String::from_utf8_lossy_owned(output.stdout),
                    stderr: String::from_utf8_lossy_owned(output.stderr),
                })
            }
            StepAction::Ssh(call) => {
                self.hosts.take(step, call, &self.directory).await.map_err(|error| error.to_string())
            }
        }
    }

    /// A step that has succeeded shows only its warnings. They stand below it, because a later step can outdate them.
    fn say_warnings(&self, step: &ApplyStep, output: &CommandOutput) {
        let host = step.changed_host().map_or_default(|name| format!("{name}: "));
        let lines = output.stdout.lines().chain(output.stderr.lines());
        for warning in lines.filter_map(|line| line.strip_prefix("warning: ")) {
            self.say(&format!("warning: {host}{warning}"));
        }
    }
}

impl WantedCluster {
    fn of(directory: &InitOutputDirectory, skipped: &[Name]) -> Result<Self, CliError> {
        let blueprint = directory.blueprint();
        let wanted = Self {
            cluster: blueprint.cluster.clone(),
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
            let names: Vec<&Name> = blueprint.hosts.iter().map(|host| &host.name).collect();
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
