//! The loop of `apply`: it takes the planner's steps until none is left.

use std::rc::Rc;

use vipctl_common::error::CliError;
use vipctl_hosts::fence;
use vipctl_hosts::host::{Host, PendingShutdown};
use vipd_model::Name;

use super::obstacle::ApplyObstacle;
use super::plan;
use super::state::{ClusterObservation, ClusterPhase, ClusterView, HostObservation, WantedCluster};
use super::step::ApplyStep;

/// What the loop works on. The property test has a model of it.
pub(crate) trait ApplySite {
    fn wanted(&self) -> Result<WantedCluster, CliError>;

    /// The hosts that have accepted a login.
    fn hosts(&self) -> Vec<Rc<Host>>;

    async fn look(
        &mut self,
        wanted: &WantedCluster,
        scope: LookScope<'_>,
        done: Vec<ApplyStep>,
    ) -> ClusterObservation;

    /// Returns why the step has failed.
    async fn take(
        &mut self,
        step: &ApplyStep,
        wanted: &WantedCluster,
        seen: &ClusterObservation,
    ) -> Result<(), String>;

    fn say(&self, line: &str);
}

#[derive(Clone, Copy)]
pub(crate) enum LookScope<'a> {
    AllHosts,
    /// Only the cluster, and the host that the step has changed. A look at all hosts after each step would make the cost grow
    /// with the square of their number.
    AfterStep(&'a ApplyStep, &'a ClusterObservation),
}

impl<'a> LookScope<'a> {
    /// Returns the earlier observation of a host that needs no new one.
    pub(crate) fn known_observation(self, name: &Name) -> Option<&'a HostObservation> {
        let Self::AfterStep(step, before) = self else { return None };
        before.hosts.get(name).filter(|_| step.changed_host() != Some(name))
    }

    pub(crate) fn last_view(self) -> Option<&'a ClusterView> {
        let Self::AfterStep(_, before) = self else { return None };
        before.view()
    }
}

pub(crate) enum ApplyEnd {
    InForce,
    Stopped(ApplyObstacle),
    Failed(ApplyStep, String),
}

/// `seen` comes from a look at all hosts, and so does its final value. Fails if another run is in the way.
pub(crate) async fn run(
    site: &mut impl ApplySite,
    wanted: &mut WantedCluster,
    seen: &mut ClusterObservation,
) -> Result<ApplyEnd, CliError> {
    // A run without a step must not take another run's place.
    match plan::next(wanted, seen) {
        Ok(Some(_)) => {}
        Ok(None) => return Ok(ApplyEnd::InForce),
        Err(obstacle) => return Ok(ApplyEnd::Stopped(obstacle)),
    }
    let hosts = site.hosts();
    fence::yield_to_haproxy_rollout(&hosts, |line| site.say(line)).await?;
    let found = fence::wait_until_idle(&hosts, |line| site.say(line)).await?;
    let found = fence::begin(&hosts, &found, "vipctl apply").await?;
    let shutdowns =
        hosts.iter().zip(found).filter(|(_, found)| found.shutdown == Some(PendingShutdown::Begun));
    let stopping: Vec<Name> = shutdowns.map(|(host, _)| host.name.clone()).collect();

    let mut last_step: Option<ApplyStep> = None;
    let mut failure = None;
    loop {
        let scope = last_step.as_ref().map_or(LookScope::AllHosts, |step| LookScope::AfterStep(step, seen));
        *seen = site.look(wanted, scope, seen.done.clone()).await;
        hosts.iter().try_for_each(|host| host.check_fence())?;
        if let Some((step, why)) = failure.take()
            && !is_moot(&step, seen)
        {
            return Ok(ApplyEnd::Failed(step, why));
        }
        if let ClusterPhase::Running(view) = &mut seen.cluster {
            view.status.mark_stopping(|name| stopping.contains(name));
        }
        match plan::next(wanted, seen) {
            Ok(Some(step)) => {
                let result = site.take(&step, wanted, seen).await;
                *wanted = site.wanted()?;
                seen.done.push(step.clone());
                last_step = result.is_ok().then(|| step.clone());
                failure = result.err().map(|why| (step, why));
            }
            // Only a look at all hosts may end the run.
            _ if last_step.is_some() => last_step = None,
            Ok(None) => return Ok(ApplyEnd::InForce),
            Err(obstacle) => return Ok(ApplyEnd::Stopped(obstacle)),
        }
    }
}

/// The cluster refuses to promote a voter. Just after the founding, a look can show one without its vote.
fn is_moot(step: &ApplyStep, seen: &ClusterObservation) -> bool {
    let ApplyStep::Promote(name) = step else { return false };
    seen.members().iter().any(|member| member.name == *name && member.is_voter())
}
