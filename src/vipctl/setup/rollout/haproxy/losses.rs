//! Judges whether an HAProxy is worse than before its reload. That is so if it has died, if a backend that is still in its files has
//! lost its last server, or if a frontend that served most requests now fails or denies most of them.
//!
//! vipd's status cannot tell that alone, because it knows only the declared backends, and a standby has no clients.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::shell::shell_word;
use vipctl_hosts::host::{Host, QUERY_LIMIT};
use vipctl_hosts::shell::HostCommand;
use vipctl_hosts::status::MemberStatus;
use vipd_model::Name;

use super::step_words;
use crate::host_haproxy::{FrontendCounts, ProxyReading, ServiceReport};
use crate::rollout::cluster::RolloutCluster;
use crate::rollout::gate::{GateCheck, GateObjection, POLL_INTERVAL, RELOAD_WAIT};

/// How long HAProxy gets to show a failure where vipd cannot tell. That is enough for its default checks.
pub(super) const BLIND_WAIT: Duration = Duration::from_secs(10);

/// How long a backend may lack servers after a reload. Names have to be resolved, and in a deploy the other hosts notice the
/// loss later, because they need `fall` checks where a new process needs one.
const SERVER_WAIT: Duration = Duration::from_secs(15);

/// How long the requests of a frontend with clients are counted, before the reload and after it.
const COUNTING_TIME: Duration = Duration::from_secs(3);

/// Fewer requests than this prove nothing.
const REQUESTS_MIN: u64 = 5;

/// A report, and when it has arrived.
#[derive(Clone)]
struct ServiceSample {
    at: Instant,
    report: ServiceReport,
}

pub(super) struct HaproxyLossWatch {
    /// The frontends and backends that the operator means to lose.
    accepted: Vec<String>,
    /// Each host at the beginning of the run.
    first: BTreeMap<Name, ServiceSample>,
    /// Each host just before its reload. A host that has not had its turn is missing.
    before: BTreeMap<Name, ServiceSample>,
    /// The hosts whose HAProxy had checked all its servers when their gate passed.
    proven: BTreeSet<Name>,
}

/// The gate's check of the host that has just been reloaded.
pub(super) struct ReloadedHostCheck<'a> {
    watch: &'a HaproxyLossWatch,
    host: &'a Host,
    /// The first sample of the new process.
    first: Option<ServiceSample>,
    /// It has lost a backend that the operator means to lose.
    has_intended_loss: bool,
}

impl HaproxyLossWatch {
    pub(super) fn new(accepted: Vec<String>) -> Self {
        Self { accepted, first: BTreeMap::new(), before: BTreeMap::new(), proven: BTreeSet::new() }
    }

    pub(super) async fn begin(&mut self, hosts: &[Rc<Host>]) -> Result<(), CliError> {
        let samples = try_join_all(hosts.iter().map(|host| sample(host))).await?;
        self.first = hosts.iter().map(|host| host.name.clone()).zip(samples).collect();
        Ok(())
    }

    pub(super) async fn before_reload(
        &mut self,
        cluster: &RolloutCluster,
        host: &Host,
    ) -> Result<(), CliError> {
        // A crash or a slow check may have shown only after a host's turn, and the last host has the most clients.
        if self.before.len() + 1 == cluster.hosts.len() {
            self.check_earlier_hosts(cluster).await?;
        }
        if let Some(first) = self.first.get(&host.name).filter(|_| cluster.status.has_clients(&host.name)) {
            sleep_until(first.at + COUNTING_TIME).await;
        }
        self.before.insert(host.name.clone(), sample(host).await?);
        Ok(())
    }

    pub(super) fn after_reload<'a>(&'a self, host: &'a Host) -> ReloadedHostCheck<'a> {
        ReloadedHostCheck { watch: self, host, first: None, has_intended_loss: false }
    }

    /// Says what the gate could not see on `host`.
    pub(super) fn note_passed(&mut self, cluster: &mut RolloutCluster, host: &Host) -> Result<(), CliError> {
        if self.before.get(&host.name).is_none_or(|before| before.report.proxies.is_none()) {
            let why = "HAProxy did not answer on health.haproxy_socket";
            cluster.page.note(format!(
                "the backends and frontends of {} were not compared, because {why}",
                host.name
            ));
        } else if cluster.member(host)?.backends.as_ref().is_some_and(|backends| backends.some_unknown) {
            cluster.page.warn(format!("HAProxy on {} has not checked all its servers yet", host.name));
        } else {
            self.proven.insert(host.name.clone());
        }
        Ok(())
    }

    /// Fails if a host that has passed its gate has become worse since.
    pub(super) async fn check_earlier_hosts(&self, cluster: &RolloutCluster) -> Result<(), CliError> {
        let began = Instant::now();
        for host in cluster.hosts.iter().filter(|host| self.before.contains_key(&host.name)) {
            while let Some((error, patience)) =
                self.lasting_loss(cluster, host, &sample(host).await?.report).await?
            {
                if began.elapsed() >= patience {
                    return Err(error);
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns a death of HAProxy or a lost backend, and how long that may last.
    async fn lasting_loss(
        &self,
        cluster: &RolloutCluster,
        host: &Host,
        now: &ServiceReport,
    ) -> Result<Option<(CliError, Duration)>, CliError> {
        let Some(before) = self.before.get(&host.name).map(|sample| &sample.report) else { return Ok(None) };
        if let Some(cause) = describe_death(before, now) {
            let error = host.error(CliErrorKind::Failed, cause, "read journalctl -u haproxy there");
            return Ok(Some((error, Duration::ZERO)));
        }
        for backend in lost_backends(before, now).filter(|backend| !self.accepted.contains(backend)) {
            if !self.is_lost_elsewhere(cluster, host, backend).await? {
                let cause = format!("the backend {backend} has lost its last server");
                return Ok(Some((
                    loss_error(host, &cause, "check its servers' addresses, ports and checks", backend),
                    SERVER_WAIT,
                )));
            }
        }
        Ok(None)
    }

    /// Returns true if another host has lost `backend` too, so that its servers are at fault. A host with the old files is the
    /// better witness. Once there is none, those count that have had the backend with the new files.
    async fn is_lost_elsewhere(
        &self,
        cluster: &RolloutCluster,
        host: &Host,
        backend: &str,
    ) -> Result<bool, CliError> {
        let has_unchanged = cluster.hosts.iter().any(|other| !self.before.contains_key(&other.name));
        for other in cluster.hosts.iter().filter(|other| other.name != host.name) {
            let is_witness = if has_unchanged {
                !self.before.contains_key(&other.name)
            } else {
                self.proven.contains(&other.name)
            };
            let Some(first) = self.first.get(&other.name).filter(|_| is_witness) else { continue };
            if lost_backends(&first.report, &sample(other).await?.report).any(|lost| lost == backend) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl GateCheck for ReloadedHostCheck<'_> {
    async fn objections(&mut self, cluster: &RolloutCluster) -> Result<Vec<GateObjection>, CliError> {
        let now = sample(self.host).await?;
        let member = cluster.member(self.host)?;
        let mut objections = self.frontend_objections(member, &now);
        let before = self.watch.before.get(&self.host.name);
        self.has_intended_loss = before.is_some_and(|before| {
            lost_backends(&before.report, &now.report).any(|lost| self.watch.accepted.contains(lost))
        });
        let is_unchecked = member.backends.as_ref().is_some_and(|backends| backends.some_unknown);
        if is_unchecked {
            objections.push(GateObjection::Undecided(BLIND_WAIT));
        }
        if let Some((error, patience)) = self.watch.lasting_loss(cluster, self.host, &now.report).await? {
            let patience = if is_unchecked && !patience.is_zero() { RELOAD_WAIT } else { patience };
            objections.push(GateObjection::Loss { error, patience });
        }
        Ok(objections)
    }

    fn accepts_losses_of(&self, member: &MemberStatus) -> bool {
        let lacking =
            member.declared_parts().iter().filter(|part| !part.is_served()).map(|part| part.name.as_str());
        let mut lost = lacking.chain(member.frontend_broken_by_reload());
        // Without a declared backend, vipd only says that the member serves less than another.
        let serves_less = self.has_intended_loss && member.name == self.host.name && !member.haproxy_blamed;
        member.votes()
            && (serves_less || lost.any(|name| self.watch.accepted.iter().any(|accepted| accepted == name)))
    }
}

impl ReloadedHostCheck<'_> {
    fn frontend_objections(&mut self, member: &MemberStatus, now: &ServiceSample) -> Vec<GateObjection> {
        let name = &self.host.name;
        let earlier = self.watch.first.get(name).zip(self.watch.before.get(name));
        let before = earlier.map_or_default(|(first, before)| traffic_between(first, before));
        let first = match &self.first {
            Some(first) if first.pid() == now.pid() => first,
            _ => self.first.insert(now.clone()),
        };
        let after = traffic_between(first, now);
        let mut objections = Vec::new();
        if now.at < first.at + COUNTING_TIME && before.values().any(FrontendTraffic::is_worth_watching) {
            objections.push(GateObjection::Undecided(BLIND_WAIT));
        }
        let failing = after
            .iter()
            .filter(|(name, after)| before.get(*name).is_some_and(|before| after.is_worse_than(before)));
        for frontend in failing.map(|(name, _)| name.as_str()).chain(member.frontend_broken_by_reload()) {
            if !self.watch.accepted.iter().any(|accepted| accepted == frontend) {
                let cause = format!(
                    "the frontend {frontend} served most requests, and now fails or denies most of them"
                );
                let error = loss_error(self.host, &cause, "correct the files", frontend);
                // Clients get errors, and waiting does not end that.
                objections.push(GateObjection::Loss { error, patience: Duration::ZERO });
            }
        }
        objections
    }
}

fn loss_error(host: &Host, cause: &str, remedy: &str, name: &str) -> CliError {
    let next = format!("{remedy}. If you intend that loss, add --accept-loss {}", shell_word(name));
    host.error(CliErrorKind::Failed, cause, next)
}

async fn sample(host: &Host) -> Result<ServiceSample, CliError> {
    let report = host.run_json(&HostCommand::query(step_words(&["service"])), QUERY_LIMIT).await?;
    Ok(ServiceSample { at: Instant::now(), report })
}

impl ServiceSample {
    fn pid(&self) -> Option<u64> {
        self.report.proxies.as_ref().map(|proxies| proxies.pid)
    }
}

/// systemd starts a dead HAProxy again within moments, so a running process alone proves nothing.
fn describe_death(before: &ServiceReport, now: &ServiceReport) -> Option<&'static str> {
    let has_lost_master = before.master.is_some_and(|master| !now.processes.contains(&master));
    if now.processes.is_empty() {
        Some("HAProxy has died since its reload")
    } else if !before.processes.is_empty() && (before.invocation != now.invocation || has_lost_master) {
        Some("HAProxy has died since its reload, and was started again")
    } else if now.processes.is_subset(&before.processes) {
        Some("HAProxy's new process has exited, so the old one still runs")
    } else {
        None
    }
}

/// A backend that is new, or that the files no longer have, is no loss.
fn lost_backends<'a>(before: &'a ServiceReport, now: &'a ServiceReport) -> impl Iterator<Item = &'a String> {
    let had_server = |name: &String| {
        before.proxies.as_ref().is_some_and(|proxies| proxies.backends.get(name) == Some(&true))
    };
    let backends = now.proxies.iter().flat_map(|proxies| &proxies.backends);
    backends.filter(move |(name, has_server)| !**has_server && had_server(name)).map(|(name, _)| name)
}

/// What a frontend has done within some time.
#[derive(Clone, Copy)]
struct FrontendTraffic {
    served: u64,
    failed: u64,
    time: Duration,
}

/// The result is empty unless both samples are of one process.
fn traffic_between(first: &ServiceSample, last: &ServiceSample) -> BTreeMap<String, FrontendTraffic> {
    let readings = first.report.proxies.as_ref().zip(last.report.proxies.as_ref());
    let Some((earlier, later)) = readings.filter(|_| first.pid() == last.pid()) else {
        return BTreeMap::new();
    };
    let time = last.at - first.at;
    later
        .frontends
        .iter()
        .map(|(name, counts)| (name.clone(), FrontendTraffic::since(earlier, name, *counts, time)))
        .collect()
}

impl FrontendTraffic {
    fn since(earlier: &ProxyReading, name: &str, counts: FrontendCounts, time: Duration) -> Self {
        let before = earlier.frontends.get(name).copied().unwrap_or_default();
        Self {
            served: counts.served.saturating_sub(before.served),
            failed: counts.failed.saturating_sub(before.failed),
            time,
        }
    }

    /// How many requests the frontend would serve within `time`, at this rate.
    fn served_within(&self, time: Duration) -> u64 {
        let expected = (u128::from(self.served) * time.as_millis()).checked_div(self.time.as_millis());
        expected.and_then(|count| count.try_into().ok()).unwrap_or_default()
    }

    fn is_worth_watching(&self) -> bool {
        self.served > self.failed
            && self.served >= REQUESTS_MIN
            && self.served_within(COUNTING_TIME) >= REQUESTS_MIN
    }

    /// A scanner only adds failures. Bad files also take the successes away.
    fn is_worse_than(&self, before: &Self) -> bool {
        let expected = before.served_within(self.time);
        let fails_most = self.failed >= REQUESTS_MIN && self.failed > self.served;
        before.is_worth_watching() && fails_most && expected >= REQUESTS_MIN && self.served < expected / 2
    }
}
