//! What the hosts would report after a step that succeeds. `--dry-run` uses this in place of a new look.

use vipctl_hosts::status::{ClusterStatus, MemberStanding, MemberStatus};
use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::state::{
    ClusterObservation, ClusterPhase, ClusterView, HostDifference, HostObservation, WantedCluster,
};
use super::step::ApplyStep;
use crate::init::added::AwsProvisioningState;

pub(crate) fn take(step: ApplyStep, wanted: &mut WantedCluster, seen: &mut ClusterObservation) {
    match &step {
        ApplyStep::Renew(name) => {
            wanted.keyless.retain(|other| other != name);
            let files = match seen.hosts.remove(name) {
                Some(HostObservation::Files(files)) => files,
                _ if seen.members().iter().any(|member| member.name == *name && member.is_reachable()) => {
                    HostDifference { is_running: true, lack_list: true, ..HostDifference::default() }
                }
                _ => HostDifference { is_fresh: true, lack_list: true, ..HostDifference::default() },
            };
            seen.hosts.insert(
                name.clone(),
                HostObservation::Files(HostDifference { differ: true, lack_key: true, ..files }),
            );
        }
        ApplyStep::Prepare => {
            seen.aws = if wanted.has_former_needs {
                AwsProvisioningState::Unpruned
            } else {
                AwsProvisioningState::Exact
            }
        }
        ApplyStep::Prune => seen.aws = AwsProvisioningState::Exact,
        ApplyStep::Install(host) | ApplyStep::InstallList(host) => install(host, wanted, seen),
        ApplyStep::AwaitVote(host) => {
            let members = wanted.hosts.iter().map(|host| in_service(host, wanted)).collect();
            let status = ClusterStatus {
                has_majority: true,
                members,
                ..ClusterStatus::silent(wanted.cluster.clone(), [])
            };
            seen.cluster = ClusterPhase::Running(ClusterView { via: host.address, status });
        }
        _ if let ClusterPhase::Running(view) = &mut seen.cluster => order(&step, wanted, view),
        _ => {}
    }
    seen.done.push(step);
}

fn install(host: &BlueprintHost, wanted: &WantedCluster, seen: &mut ClusterObservation) {
    let files = seen.files(host).cloned().unwrap_or_default();
    let is_held = seen.members().iter().any(|member| member.is_reachable() && wanted.revokes(member));
    let keep_configuration = files.keep_configuration;
    let installed = HostDifference {
        is_running: true,
        lack_list: files.lack_list && is_held,
        keep_configuration,
        ..HostDifference::default()
    };
    seen.hosts.insert(host.name.clone(), HostObservation::Files(installed));
    if let ClusterPhase::Running(view) = &mut seen.cluster
        && let Some(member) =
            view.status.members.iter_mut().find(|member| member.is(&host.name, host.address))
    {
        let old = member.clone();
        *member = MemberStatus { drained: old.drained, ..in_service(host, wanted) };
        member.standing.voter = old.is_voter();
        if !files.lack_key && old.is_reachable() {
            (member.certificate_serial, member.certificate_from) =
                (old.certificate_serial, old.certificate_from);
        }
    }
}

fn order(step: &ApplyStep, wanted: &WantedCluster, view: &mut ClusterView) {
    let mut change = |name: &Name, change: fn(&mut MemberStatus)| {
        view.status.members.iter_mut().filter(|member| member.name == *name).for_each(change);
    };
    match step {
        ApplyStep::Await(host) => change(&host.name, |member| {
            member.standing = MemberStanding { voter: member.is_voter(), ..standing_in_service() };
        }),
        ApplyStep::Promote(name) => change(name, |member| member.standing.voter = true),
        ApplyStep::Undrain(name) => change(name, |member| member.drained = false),
        ApplyStep::HandOver(name) => view.status.owner = Some(name.clone()),
        ApplyStep::Remove(name) => view.status.members.retain(|member| member.name != *name),
        ApplyStep::Add(host) | ApplyStep::Replace(host) => {
            view.status.members.retain(|member| member.name != host.name);
            let standing =
                MemberStanding { voter: matches!(step, ApplyStep::Replace(_)), ..standing_in_service() };
            view.status.members.push(MemberStatus { standing, ..in_service(host, wanted) });
        }
        _ => {}
    }
}

/// The member has no certificate, so that it is neither outdated nor revoked.
fn in_service(host: &BlueprintHost, wanted: &WantedCluster) -> MemberStatus {
    let peer = format!("{}:{}", host.address, wanted.peer_port);
    MemberStatus {
        standing: standing_in_service(),
        ..MemberStatus::silent(host.name.clone(), peer, host.is_witness)
    }
}

fn standing_in_service() -> MemberStanding {
    MemberStanding { reachable: true, voter: true, quarantined: false, not_in_service: Some(String::new()) }
}
