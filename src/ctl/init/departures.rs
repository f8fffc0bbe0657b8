//! Revokes the certificates of the hosts that leave the cluster.
//!
//! A revocation list spreads from one member to all, so no host may get the new list while a leaving host is still a
//! member. The hosts that stay are installed after the change of the members, and `vipctl install` checks that there. A
//! host that joins is installed before that change. So its bundle has the earlier list, and it takes the new one from
//! its peers.
//!
//! The earlier certificates of a member that stays are never revoked, because `init` cannot know which one it uses.

use std::path::Path;

use vipd_config::bundle::{Group, Host};
use vipd_model::Name;
use vipd_transport::tls::describe_lists;

use super::history::Run;
use super::step::Step;
use crate::certs::files::{CRL, make_dir};
use crate::certs::issue::{Ca, read};
use crate::certs::revoke;
use crate::error::Error;
use crate::new_file::replace;

/// The revocation list from before the unfinished changes of the members.
const EARLIER_LIST: &str = "state/earlier-crl.pem";

/// A host that has left `group.toml` in this run.
pub(super) struct Departure {
    pub host: Host,
    /// How many certificates the directory has of that member.
    pub certificates: usize,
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

/// Revokes the certificates of each host that the `last` run had and `group` lacks. Call this before the run issues any
/// certificate, because a successor may have the same name.
pub(super) fn revoke(dir: &Path, ca: &Ca, last: &Run, group: &Group) -> Result<Vec<Departure>, Error> {
    let mut departures = Vec::new();
    for host in &last.setup.group.hosts {
        if group.host(&host.name).is_some_and(|successor| last.has(successor)) {
            continue;
        }
        if earlier_list(dir, ca).is_none() {
            make_dir(&dir.join("state"))?;
            replace(&dir.join(EARLIER_LIST), &read(&dir.join(CRL))?, 0o644, None)?;
        }
        let certificates = revoke::member(ca, dir, &host.name)?;
        departures.push(Departure { host: host.clone(), certificates });
    }
    Ok(departures)
}

/// The revocation lists for the bundles.
pub(super) struct Lists {
    newest: String,
    earlier: Option<String>,
    joining: Vec<Name>,
}

impl Lists {
    /// `next` are the steps of this run, and `unfinished` those of earlier runs that may still be due.
    pub(super) fn read(
        dir: &Path,
        ca: &Ca,
        group: &Group,
        next: &[Step],
        unfinished: &[Step],
    ) -> Result<Self, Error> {
        let mut joining: Vec<Name> = next.iter().chain(unfinished).filter_map(Step::joiner).collect();
        // Some host has to carry the newest list. If all have replaced others, the earlier runs must have been carried out.
        if group.hosts.iter().all(|host| joining.contains(&host.name)) {
            joining = next.iter().filter_map(Step::joiner).collect();
        }
        if joining.is_empty() {
            // Ignore the error, because the file usually does not exist.
            let _ = std::fs::remove_file(dir.join(EARLIER_LIST));
        }
        let newest = String::from_utf8_lossy(&read(&dir.join(CRL))?).into_owned();
        Ok(Self { newest, earlier: earlier_list(dir, ca), joining })
    }

    pub(super) fn of(&self, member: &Name) -> &str {
        match &self.earlier {
            Some(earlier) if self.joining.contains(member) => earlier,
            _ => &self.newest,
        }
    }
}

/// Returns the saved list, unless it is that of a former CA.
fn earlier_list(dir: &Path, ca: &Ca) -> Option<String> {
    let text = std::fs::read_to_string(dir.join(EARLIER_LIST)).ok()?;
    let lists = describe_lists(text.as_bytes()).ok()?;
    lists.iter().any(|list| list.issuer == ca.subject).then_some(text)
}
