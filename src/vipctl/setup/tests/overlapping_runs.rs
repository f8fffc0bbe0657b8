//! Starts two runs of `apply` or `rollout` at about the same time. They lose connections, their laptops sleep, and some are killed.
//! No exit code 0 may be false, the majority must never be lost, and one more run has to finish each change.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::task::LocalSet;
use tokio::time::{sleep, timeout};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_hosts::host::{Host, QUERY_LIMIT};
use vipctl_hosts::shell::HostCommand;
use vipctl_hosts::status::{ClusterStatus, MemberStatus};
use vipd_model::MAIN_FILE;
use vipd_testkit::random::Random;

use super::host_model::{BAD, HostContent, HostModel, SharedModel};
use super::model::{Copy, Settings, cluster_name};
use super::{STEPS_MAX, Story};
use crate::apply::converge::{self, ApplyEnd, ApplySite, LookScope};
use crate::apply::state::{ClusterObservation, HostObservation, WantedCluster};
use crate::apply::step::ApplyStep;
use crate::host_haproxy::HaproxyFileSet;
use crate::rollout::cluster::{MemberSource, RolloutCluster};
use crate::rollout::command::CommandRollout;
use crate::rollout::haproxy::HaproxyRollout;
use crate::rollout::package::PackageRollout;
use crate::rollout::page::RolloutPage;
use crate::rollout::{self, RolloutAction};

const SEEDS: u64 = 150;

#[derive(Clone)]
enum Job {
    File(String),
    Package(String),
    Reboot { line: String, drains: bool },
    Setting(Box<Copy>),
}

impl Job {
    fn is_in_force(&self, hosts: &[HostContent]) -> bool {
        hosts.iter().all(|host| match self {
            Self::File(file) => host.file == *file && host.loaded_file == *file,
            Self::Package(package) => host.running_package == *package,
            Self::Reboot { line, .. } => host.commands.contains(line),
            Self::Setting(copy) => host.settings == copy.settings,
        })
    }

    fn is_bad(&self) -> bool {
        matches!(self, Self::File(text) | Self::Package(text) if text.contains(BAD))
    }

    /// The job that the operator runs to get the change finished.
    fn corrected(&self) -> Self {
        match self {
            Self::File(file) => Self::File(file.replace(BAD, "good")),
            Self::Package(package) => Self::Package(package.replace(BAD, "good")),
            other => other.clone(),
        }
    }

    async fn run(&self, model: &SharedModel) -> Result<(), CliError> {
        match self {
            Self::File(file) => {
                let files = HaproxyFileSet([(MAIN_FILE.to_owned(), file.clone().into_bytes())].into());
                roll_out(HaproxyRollout::new(&files), model).await
            }
            Self::Package(package) => {
                roll_out(PackageRollout::new(package.as_bytes().into(), "deb"), model).await
            }
            Self::Reboot { line, drains } => {
                roll_out(CommandRollout { line: line.clone(), drains: *drains }, model).await
            }
            Self::Setting(copy) => apply(copy, model).await,
        }
    }
}

fn print(text: &str) {
    print!("{text}");
}

async fn roll_out<A: RolloutAction>(mut action: A, model: &SharedModel) -> Result<(), CliError> {
    let members: Vec<MemberStatus> =
        model.with(|model| model.world.nodes.iter().map(|node| model.world.report(node)).collect());
    let source = MemberSource::Directory(ClusterStatus::silent(cluster_name(), members));
    let page = RolloutPage::printing_with(print, print);
    let mut cluster =
        RolloutCluster::reach(Rc::new(model.clone()), source, &[], A::WITNESS_TURN, page).await?;
    rollout::execute(&mut action, &mut cluster).await
}

struct ModelSite<'a> {
    model: &'a SharedModel,
    copy: &'a Copy,
    hosts: Vec<Rc<Host>>,
}

impl ApplySite for ModelSite<'_> {
    fn wanted(&self) -> Result<WantedCluster, CliError> {
        Ok(self.copy.wanted(&[]))
    }

    fn hosts(&self) -> Vec<Rc<Host>> {
        self.hosts.clone()
    }

    async fn look(
        &mut self,
        _: &WantedCluster,
        scope: LookScope<'_>,
        done: Vec<ApplyStep>,
    ) -> ClusterObservation {
        let query = HostCommand::query(["true"]);
        let asked = self.hosts.iter().filter(|host| scope.known_observation(&host.name).is_none());
        let answers =
            join_all(asked.map(async |host| (&host.name, host.try_run(&query, QUERY_LIMIT).await))).await;
        let mut seen = self.model.with(|model| model.world.look(self.copy, &[], &done));
        for (name, sight) in &mut seen.hosts {
            if let Some(known) = scope.known_observation(name) {
                *sight = known.clone();
            } else if let Some((_, Err(error))) = answers.iter().find(|(asked, _)| *asked == name) {
                *sight = HostObservation::NoLogin(error.clone());
            }
        }
        seen
    }

    async fn take(
        &mut self,
        step: &ApplyStep,
        _: &WantedCluster,
        _: &ClusterObservation,
    ) -> Result<(), String> {
        println!("{step}");
        let (ApplyStep::Install(host) | ApplyStep::Await(host)) = step else {
            panic!("a setting needs no {step}")
        };
        let number = self.model.with(|model| {
            model.steps.push((step.clone(), self.copy.clone()));
            model.steps.len() - 1
        });
        let words = ["apply".to_owned(), number.to_string()];
        let command =
            if step.only_waits() { HostCommand::query(words) } else { HostCommand::change("", words) };
        let host = self.hosts.iter().find(|one| one.name == host.name).unwrap();
        let output = host.try_run(&command, QUERY_LIMIT).await.map_err(|error| error.to_string())?;
        if output.is_ok() { Ok(()) } else { Err(String::new()) }
    }

    fn say(&self, line: &str) {
        println!("{line}");
    }
}

async fn apply(copy: &Copy, model: &SharedModel) -> Result<(), CliError> {
    let hosts = copy
        .hosts
        .iter()
        .map(|host| Host::new(Rc::new(model.clone()), host.name.clone(), host.address.to_string()));
    let mut site = ModelSite { model, copy, hosts: hosts.map(Rc::new).collect() };
    let mut wanted = site.wanted()?;
    let mut seen = site.look(&wanted, LookScope::AllHosts, Vec::new()).await;
    let cause = match converge::run(&mut site, &mut wanted, &mut seen).await? {
        ApplyEnd::InForce => return Ok(()),
        ApplyEnd::Stopped(obstacle) => format!("{obstacle:?}"),
        ApplyEnd::Failed(step, why) => format!("{step}: {why}"),
    };
    Err(CliError::new(CliErrorKind::Failed, cause, ""))
}

/// How a run has ended.
#[derive(Clone, Copy, PartialEq, Debug)]
enum RunEnd {
    Succeeded,
    TakenOver,
    Failed,
    Killed,
}

/// Runs `job` on a laptop that sleeps once, or on which vipctl is killed.
async fn run_with_mishaps(job: &Job, model: &SharedModel) -> RunEnd {
    model.pause(20_000).await;
    let earlier_runs = model.with(|model| model.at_beginnings.len());
    let mut run = pin!(job.run(model));
    let (mishap, after_ms) = model.with(|model| (model.random.below(4), model.random.below(30_000)));
    let result = match timeout(Duration::from_millis(after_ms as u64), &mut run).await {
        Ok(result) => result,
        Err(_) if mishap == 0 => return RunEnd::Killed,
        Err(_) => {
            model.pause(if mishap == 1 { 300_000 } else { 0 }).await;
            run.await
        }
    };
    println!("ended with {result:?}");
    match result {
        Ok(()) => {
            // A later run may have begun after the last look, and before the exit.
            let was_in_force = model.with(|model| {
                let mut moments = model.at_beginnings[earlier_runs..].iter();
                job.is_in_force(&model.contents()) || moments.any(|hosts| job.is_in_force(hosts))
            });
            assert!(was_in_force && !job.is_bad(), "the exit code 0 is false");
            RunEnd::Succeeded
        }
        Err(error) if error.cause.contains("a later run has taken over") => RunEnd::TakenOver,
        Err(_) => RunEnd::Failed,
    }
}

/// At most one job of a story is bad, and it is the first.
fn draw_job(story: &mut Story, number: usize) -> Job {
    let quality = if number == 0 && story.one_in(3) { BAD } else { "good" };
    let text = format!("{quality} {number}");
    match story.random.below(4) {
        0 => Job::File(text),
        1 => Job::Package(text),
        2 => Job::Reboot { line: text, drains: story.one_in(2) },
        _ => {
            let settings = Settings { restarted: story.world.tick(), ..story.copy.settings };
            story.copy.init(story.copy.hosts.clone(), settings, &mut story.world);
            Job::Setting(Box::new(story.copy.clone()))
        }
    }
}

async fn play(seed: u64) -> [RunEnd; 2] {
    let mut story = Story::new(seed);
    story.heal();
    story.apply_newest(&[], STEPS_MAX);
    let jobs = [0, 1].map(|number| draw_job(&mut story, number));
    let model =
        SharedModel(Rc::new(RefCell::new(HostModel::new(story.world.clone(), Random(story.random.0)))));
    model.with(|model| model.loss_odds = [0, 30, 300][model.random.below(3)]);
    let ends = tokio::join!(run_with_mishaps(&jobs[0], &model), run_with_mishaps(&jobs[1], &model));

    sleep(Duration::from_mins(2)).await;
    model.with(|model| model.loss_odds = 0);
    // A colleague's later setting includes the earlier one.
    let is_outdated = matches!(jobs, [Job::Setting(_), Job::Setting(_)]);
    for job in jobs.iter().skip(usize::from(is_outdated)).map(Job::corrected) {
        println!("one more run");
        job.run(&model).await.expect("one more run has to finish the change");
        assert!(job.is_in_force(&model.with(|model| model.contents())));
    }
    model.with(|model| {
        assert_eq!(model.harm, None);
        assert!(
            model.world.nodes.iter().all(|node| model.world.is_in_service(&node.host) && !node.is_drained)
        );
    });
    ends.into()
}

#[test]
fn overlapping_runs_are_safe_and_exit_code_0_is_true() {
    let mut ends = Vec::new();
    for seed in 1..=SEEDS {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        println!("seed {seed}");
        ends.extend(LocalSet::new().block_on(&runtime, play(seed)));
    }
    for end in [RunEnd::Succeeded, RunEnd::TakenOver, RunEnd::Failed, RunEnd::Killed] {
        assert!(ends.iter().filter(|one| **one == end).count() >= 10, "too few runs end as {end:?}");
    }
}
