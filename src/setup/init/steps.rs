//! Plans the steps that migrate AWS and the hosts from one configuration to the next.
//!
//! New AWS resources are added first, and old ones are removed only when no host needs them. Members join before others
//! leave, and leave before the other hosts get the list that revokes them. The hosts are installed one after the other:
//! a revoked member first, and the owner last.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use vipd_cli::error::{Error, Kind};
use vipd_config::InForce;
use vipd_config::bundle::{Blueprint, Host};
use vipd_model::Name;

use super::history::{History, Run};
use super::script;
use super::step::{Replace, Step};

pub(super) struct Planner<'a> {
    pub history: &'a History,
    /// The member that the routes currently point to, if known.
    pub owner: Option<&'a Name>,
    /// The members whose instance no longer exists.
    pub gone: &'a [Name],
}

impl Planner<'_> {
    /// Returns the steps that migrate the cluster from `before` to `now`. If nothing has changed, the steps reinstall
    /// every host, because one may have missed a change.
    pub(super) fn between(&self, before: Option<&Run>, now: &Run) -> Vec<Step> {
        let blueprint = &now.setup.blueprint;
        let Some(before) = before else { return self.first_steps(blueprint) };
        let (old, staying) = (&before.setup.blueprint, self.staying(before, now));
        // A host that joins is a new instance, even at an address that `aws.sh` has prepared before.
        let grows = blueprint.hosts.iter().any(|host| !before.has(host));
        let prepares = grows || !script::covers(&before.setup, &now.setup);
        let mut steps = Vec::from_iter(prepares.then_some(Step::Prepare));
        steps.extend(members(before, blueprint, staying.first()));

        let is_repetition = steps.is_empty() && script::covers(&now.setup, &before.setup) && old == blueprint;
        let differs = |host: &Host| old.document(&host.name, None) != blueprint.document(&host.name, None);
        // After a recovery the survivor's file lacks the members that join again, although `old` has them.
        let are_all_outdated = is_repetition || grows || before.crl != now.crl;
        let has_new_key = |host: &Host| before.serials.get(&host.name) != now.serials.get(&host.name);
        let outdated = staying.iter().filter(|host| are_all_outdated || differs(host) || has_new_key(host));
        steps.extend(outdated.map(|host| Step::Install(host.clone(), Replace::All)));

        let mut provided = self.history.unpruned.iter().chain([&before.setup]);
        if provided.any(|setup| !script::covers(&now.setup, setup)) {
            steps.push(Step::Prune);
        }
        // `aws.sh` replaces the IAM policy, so first make sure that the hosts have no route table that is unknown here.
        // One host shows whether this directory is outdated. Before the first `aws.sh`, each may have edits of its own.
        if !staying.is_empty() && steps.iter().any(Step::runs_script) {
            let count = if self.history.has_run_script { 1 } else { staying.len() };
            steps.insert(0, Step::Preview(staying.into_iter().take(count).collect()));
        }
        steps
    }

    fn first_steps(&self, blueprint: &Blueprint) -> Vec<Step> {
        let installs = |replace| blueprint.hosts.iter().map(move |host| Step::Install(host.clone(), replace));
        if self.history.is_adopted {
            return installs(Replace::Certificate).collect();
        }
        let wait = blueprint.hosts.first().map(|host| Step::AwaitGroup { via: host.address });
        [Step::Prepare].into_iter().chain(installs(Replace::Nothing)).chain(wait).collect()
    }

    /// Returns the hosts that are members in both `before` and `now`, in installation order. A member with a revoked
    /// certificate comes first, because the revocation list has to wait for its new certificate.
    pub(super) fn staying(&self, before: &Run, now: &Run) -> Vec<Host> {
        let mut hosts = now.setup.blueprint.hosts.clone();
        hosts.retain(|host| before.has(host) && !self.gone.contains(&host.name));
        hosts.sort_by_key(|host| {
            let revoked = now.revocations.get(&host.name);
            let is_urgent = before.crl != now.crl && revoked != before.revocations.get(&host.name);
            (Some(&host.name) == self.owner && !is_urgent, Reverse(revoked))
        });
        hosts
    }

    /// Returns warnings for the operator about the `steps` from `old` to `new`.
    pub(super) fn warnings(&self, old: &Blueprint, new: &Blueprint, steps: &[Step]) -> Vec<String> {
        let mut warnings = Vec::new();
        let keys = Vec::from_iter(restart_keys(old, new)).join(", ");
        if !keys.is_empty() && !old.elastic_ips.is_empty() {
            warnings.push(format!(
                "vipd restarts for {keys}. That can move the Elastic IPs, which resets their connections"
            ));
        }
        if self.owner.is_none() && steps.iter().any(|step| matches!(step, Step::Install(..))) {
            let restarts =
                if keys.is_empty() { String::new() } else { format!("vipd restarts for {keys}. ") };
            warnings.push(format!(
                "{restarts}Install the owner last: vipctl status names it, and EC2 has not shown it"
            ));
        }
        warnings.extend(self.gone.iter().map(|name| {
        format!("EC2 no longer knows the host of {name}, so the steps leave it out. For its successor: vipctl init {name}=ADDRESS")
    }));
        for Host { name, address, .. } in old.hosts.iter().filter(|host| !stays(host, new)) {
            if new.host(name).is_some() {
                warnings.push(format!(
                    "if {name} still runs at {address}, drain it and stop its vipd before these steps"
                ));
            }
        }
        warnings
    }
}

/// Returns the steps that add, replace and remove members. The requests are sent to `asked`, a member of both `earlier`
/// and `new`.
fn members(earlier: &Run, new: &Blueprint, asked: Option<&Host>) -> Vec<Step> {
    let old = &earlier.setup.blueprint;
    let (Some(before), Some(after)) = (asked.or(old.hosts.first()), asked.or(new.hosts.first())) else {
        return Vec::new();
    };
    let joining: Vec<&Host> = new.hosts.iter().filter(|host| !earlier.has(host)).collect();
    let leaving: Vec<&Host> = old.hosts.iter().filter(|host| new.host(&host.name).is_none()).collect();
    let join = |host: &Host, old: Option<&Host>| Step::Join {
        via: before.address,
        new: host.clone(),
        port: new.peer_port(),
        old: old.cloned(),
    };
    let drain =
        |host: &Host| (!host.is_witness).then(|| Step::Drain { via: after.address, old: host.clone() });
    if let ([joins], [leaves]) = (&joining[..], &leaving[..])
        && old.host(&joins.name).is_none()
    {
        return drain(leaves).into_iter().chain([join(joins, Some(leaves))]).collect();
    }
    let mut steps: Vec<Step> = joining.iter().map(|host| join(host, old.host(&host.name))).collect();
    for host in leaving {
        steps.extend(drain(host));
        steps.push(Step::Remove { via: after.address, old: host.clone() });
    }
    steps
}

/// Returns true if `host` is a member of `old`, with the same name and address.
fn stays(host: &Host, old: &Blueprint) -> bool {
    old.host(&host.name).is_some_and(|known| known.address == host.address)
}

/// Returns an error if a running cluster cannot be migrated from `old` to `new`.
pub(super) fn check(old: &Blueprint, new: &Blueprint) -> Result<(), Error> {
    let refuse = |cause: String, next: String| {
        let otherwise =
            "If the hosts already run as group.toml says, delete state/ and any setup.json beside it";
        Err(Error::new(Kind::Refused, cause, format!("{next}. {otherwise}")))
    };
    let port = old.peer_port();
    if port != new.peer_port() {
        return refuse(
            format!(
                "the peer port cannot change, because the cluster has stored each member with port {port}"
            ),
            format!("write port {port} in [[members]] again, or set up a new cluster"),
        );
    }
    for Host { name, address, .. } in &old.hosts {
        if let Some(heir) = new.hosts.iter().find(|host| host.address == *address && host.name != *name) {
            return refuse(
                format!(
                    "{} cannot join at {address}, because the cluster knows that host as {name}",
                    heir.name
                ),
                format!("keep the name {name} for that address, or give {} another address", heir.name),
            );
        }
    }
    Ok(())
}

/// Returns the changed configuration keys that require restarting an existing member.
fn restart_keys(old: &Blueprint, new: &Blueprint) -> BTreeSet<&'static str> {
    let of = |host: &Host| {
        let in_force = InForce::new(Arc::new(old.check(&host.name).ok()?));
        Some(in_force.reload(new.check(&host.name).ok()?).restart)
    };
    new.hosts.iter().filter(|host| stays(host, old)).filter_map(of).flatten().collect()
}
