//! The hosts that leave the cluster. `init` revokes their certificates and records that they leave, because `apply` removes
//! no other member.
//!
//! The earlier certificates of a member that stays are never revoked, because `init` cannot know which one it uses.

use std::net::Ipv4Addr;
use std::path::Path;

use serde::{Deserialize, Serialize};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};
use vipd_model::Name;
use vipd_transport::tls::AccessRole;

use super::added;
use super::history::InitHistory;
use super::pki::ClusterPki;
use crate::certs::record::IssuedCertificate;

/// How many departures are kept. A cluster has far fewer members, so the oldest ones were removed long ago.
const KEPT: usize = 100;

/// The record that a host has left `group.toml`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct HostDeparture {
    pub name: Name,
    pub address: Ipv4Addr,
    /// The member's certificates that were revoked by then.
    pub serials: Vec<String>,
}

/// What a run has done about the hosts that leave.
#[derive(Default)]
pub(super) struct HostDepartures {
    /// The records of this run and of the earlier ones.
    pub all: Vec<HostDeparture>,
    /// The members that leave in this run, each with the certificates that the run has revoked.
    pub revoked: Vec<(Name, Vec<IssuedCertificate>)>,
    pub warnings: Vec<String>,
}

impl HostDepartures {
    /// Revokes the certificates of each host that the last run had and `blueprint` lacks. Call this before the run issues
    /// any certificate, because a successor may have the same name. `dir` is quoted for a shell.
    pub(super) fn revoke(
        pki: &mut ClusterPki,
        history: &InitHistory,
        blueprint: &ClusterBlueprint,
        dir: &str,
    ) -> Result<Self, CliError> {
        let Some(last) = &history.last else { return Ok(Self::default()) };
        let mut departures = Self { all: last.departures.clone().unwrap_or_default(), ..Self::default() };
        for host in &history.unrecorded_departures {
            departures.record(host, pki);
        }
        for host @ BlueprintHost { name, address, .. } in &last.setup.blueprint.hosts {
            if blueprint.host(name).is_some_and(|successor| !history.is_new(successor)) {
                continue;
            }
            if pki.latest(AccessRole::Member, name).is_some() {
                departures.revoked.push((name.clone(), pki.revoke(name)?));
            } else {
                departures.warnings.push(format!(
                    "{dir} has no certificate of {name}, so the key on {address} stays valid. After apply.sh, run vipctl \
                     certs revoke FILE --dir {dir} with that host's certificate"
                ));
            }
            departures.record(host, pki);
        }
        // A colleague who did not know of a departure may have renewed that member since.
        for HostDeparture { name, .. } in
            departures.all.iter().filter(|former| blueprint.host(&former.name).is_none())
        {
            if pki.has_valid_certificate(name) {
                departures.revoked.push((name.clone(), pki.revoke(name)?));
            }
        }
        Ok(departures)
    }

    fn record(&mut self, host: &BlueprintHost, pki: &ClusterPki) {
        let revoked =
            pki.certificates(AccessRole::Member, &host.name).into_iter().filter(|one| pki.is_revoked(one));
        let serials = revoked.map(IssuedCertificate::serial_text).collect();
        self.all.retain(|old| (&old.name, old.address) != (&host.name, host.address));
        self.all.push(HostDeparture { name: host.name.clone(), address: host.address, serials });
        self.all.drain(..self.all.len().saturating_sub(KEPT));
    }
}

/// Refuses a change that no running cluster can make, before a key is revoked for it. `apply` checks the same against
/// the real members, because `init` does not know whether the last run has reached the hosts.
pub(super) fn check(dir: &Path, history: &InitHistory, new: &ClusterBlueprint) -> Result<(), CliError> {
    let Some(old) = history.last.as_ref().map(|last| &last.setup.blueprint) else { return Ok(()) };
    // Several runs of `init` may come before one `apply.sh`, so a host has to be known to AWS too.
    let prepared = added::hosts(dir);
    if !new.hosts.iter().any(|host| stays_with_haproxy(host, old, &prepared)) {
        return refuse(
            "no host with HAProxy stays, and new hosts can join only through a member that they list"
                .to_owned(),
            "keep one of the present entries in group.toml, run apply.sh, and replace that host afterwards",
        );
    }
    if !history.has_begun {
        return Ok(());
    }
    let port = old.peer_port();
    if port != new.peer_port() {
        return refuse(
            format!(
                "the peer port cannot change, because the cluster has stored each member with port {port}"
            ),
            &format!("write port {port} in [[members]] again, or set up a new cluster"),
        );
    }
    for BlueprintHost { name, address, .. } in &old.hosts {
        if let Some(heir) = new.hosts.iter().find(|host| host.address == *address && host.name != *name) {
            return refuse(
                format!(
                    "{} cannot join at {address}, because the cluster knows that host as {name}",
                    heir.name
                ),
                &format!("keep the name {name} for that address, or give {} another address", heir.name),
            );
        }
    }
    Ok(())
}

fn refuse(cause: String, next: &str) -> Result<(), CliError> {
    let otherwise = "If the hosts already run as group.toml says, or have never formed a cluster, delete state/ and any setup.json";
    Err(CliError::new(CliErrorKind::Refused, cause, format!("{next}. {otherwise}")))
}

fn stays_with_haproxy(host: &BlueprintHost, old: &ClusterBlueprint, prepared: &[Ipv4Addr]) -> bool {
    !host.is_witness
        && old.hosts.iter().any(|old| old.address == host.address)
        && (prepared.is_empty() || prepared.contains(&host.address))
}
