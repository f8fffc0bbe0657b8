//! Revokes the certificates of the hosts that leave the cluster.
//!
//! A revocation list spreads from one member to all, so no host may load the new list while a member still uses a
//! certificate on it. `vipctl install` asks the running vipd about that (`install/revocations.rs`). A host that joins
//! cannot ask yet, so its bundle has a second list to start with.
//!
//! The earlier certificates of a member that stays are never revoked, because `init` cannot know which one it uses.

use vipd_cli::error::Error;
use vipd_config::bundle::{Blueprint, Host};
use vipd_model::Name;
use vipd_transport::tls::Role;

use super::history::Run;
use super::pki::Pki;
use super::step::Step;
use crate::certs::record::Certificate;

/// A host that has left `group.toml` in this run.
pub(super) struct Departure {
    pub host: Host,
    /// Whether the directory knows a certificate of that member.
    pub is_known: bool,
    /// The certificates that this run has revoked.
    pub revoked: Vec<Certificate>,
}

impl Departure {
    /// The warning for a host of which the directory has no certificate. `dir` is quoted for a shell.
    pub(super) fn warning(&self, dir: &str) -> String {
        let Host { name, address, .. } = &self.host;
        format!(
            "{dir} has no certificate of {name}, so the key on {address} stays valid. After these steps, run vipctl certs \
             revoke FILE --dir {dir} with that host's certificate"
        )
    }
}

/// Revokes the certificates of each host that the `last` run had and `blueprint` lacks. Call this before the run issues any
/// certificate, because a successor may have the same name.
pub(super) fn revoke(pki: &mut Pki<'_>, last: &Run, blueprint: &Blueprint) -> Result<Vec<Departure>, Error> {
    let mut departures = Vec::new();
    for host in &last.setup.blueprint.hosts {
        if blueprint.host(&host.name).is_some_and(|successor| last.has(successor)) {
            continue;
        }
        let is_known = pki.latest(Role::Member, &host.name).is_some();
        departures.push(Departure { host: host.clone(), is_known, revoked: pki.revoke(&host.name)? });
    }
    Ok(departures)
}

/// Returns the hosts that may not have joined yet. `next` are the steps of this run, and `unfinished` those of earlier
/// runs that may still be due.
pub(super) fn joining(next: &[Step], unfinished: &[Step]) -> Vec<Name> {
    next.iter().chain(unfinished).filter_map(Step::joiner).collect()
}
