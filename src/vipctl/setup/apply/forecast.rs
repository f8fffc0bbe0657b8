//! What the hosts would report after a step that succeeds. `--dry-run` uses this in place of a new look.

use vipd_config::bundle::BlueprintHost;
use vipd_model::Name;

use super::state::{Cluster, Files, Member, Seen, Sight, View, Wanted};
use super::step::Step;
use crate::init::added::AwsProvisioningState;

pub(super) fn take(step: Step, wanted: &mut Wanted, seen: &mut Seen) {
    match &step {
        Step::Renew(name) => {
            wanted.keyless.retain(|other| other != name);
            let files = match seen.hosts.remove(name) {
                Some(Sight::Files(files)) => files,
                _ if seen.members().iter().any(|member| member.name == *name && member.reachable) => {
                    Files { is_running: true, lack_list: true, ..Files::default() }
                }
                _ => Files { is_fresh: true, lack_list: true, ..Files::default() },
            };
            seen.hosts.insert(name.clone(), Sight::Files(Files { differ: true, lack_key: true, ..files }));
        }
        Step::Prepare => {
            seen.aws = if wanted.has_former_needs {
                AwsProvisioningState::Unpruned
            } else {
                AwsProvisioningState::Exact
            }
        }
        Step::Prune => seen.aws = AwsProvisioningState::Exact,
        Step::Install(host) | Step::InstallList(host) => install(host, wanted, seen),
        Step::AwaitVote(host) => {
            let members = wanted.hosts.iter().map(|host| in_service(host, wanted)).collect();
            seen.cluster = Cluster::Running(View { via: host.address, owner: None, members });
        }
        _ if let Cluster::Running(view) = &mut seen.cluster => order(&step, wanted, view),
        _ => {}
    }
    seen.done.push(step);
}

fn install(host: &BlueprintHost, wanted: &Wanted, seen: &mut Seen) {
    let files = seen.files(host).cloned().unwrap_or_default();
    let is_held = seen.members().iter().any(|member| member.reachable && wanted.revokes(member));
    let keep_configuration = files.keep_configuration;
    let installed = Files {
        is_running: true,
        lack_list: files.lack_list && is_held,
        keep_configuration,
        ..Files::default()
    };
    seen.hosts.insert(host.name.clone(), Sight::Files(installed));
    if let Cluster::Running(view) = &mut seen.cluster
        && let Some(member) = view.members.iter_mut().find(|member| member.is(&host.name, host.address))
    {
        let old = member.clone();
        *member = Member { voter: old.voter, drained: old.drained, ..in_service(host, wanted) };
        if !files.lack_key && old.reachable {
            (member.certificate_serial, member.certificate_from) =
                (old.certificate_serial, old.certificate_from);
        }
    }
}

fn order(step: &Step, wanted: &Wanted, view: &mut View) {
    let mut change = |name: &Name, change: fn(&mut Member)| {
        view.members.iter_mut().filter(|member| member.name == *name).for_each(change);
    };
    match step {
        Step::Await(host) => change(&host.name, |member| {
            (member.reachable, member.not_in_service) = (true, Some(String::new()));
        }),
        Step::Promote(name) => change(name, |member| member.voter = true),
        Step::Undrain(name) => change(name, |member| member.drained = false),
        Step::HandOver(name) => view.owner = Some(name.clone()),
        Step::Remove(name) => view.members.retain(|member| member.name != *name),
        Step::Add(host) | Step::Replace(host) => {
            view.members.retain(|member| member.name != host.name);
            view.members.push(Member { voter: matches!(step, Step::Replace(_)), ..in_service(host, wanted) });
        }
        _ => {}
    }
}

/// The member has no certificate, so that it is neither outdated nor revoked.
fn in_service(host: &BlueprintHost, wanted: &Wanted) -> Member {
    Member {
        name: host.name.clone(),
        peer: format!("{}:{}", host.address, wanted.peer_port),
        voter: true,
        witness: host.is_witness,
        drained: false,
        reachable: true,
        not_in_service: Some(String::new()),
        certificate_serial: String::new(),
        certificate_from: None,
        config_refused: String::new(),
        restart_for: Vec::new(),
    }
}
