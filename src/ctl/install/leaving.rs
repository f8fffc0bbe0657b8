//! Keeps a bundle's revocation list from locking out a host that is still a member.
//!
//! `vipctl init` revokes the certificates of each member that it drops from the bundles, and the list spreads from this
//! host to all others. So the list has to wait until the cluster has removed those members.

use std::net::SocketAddr;

use vipd_config::Config;
use vipd_config::bundle::Bundle;
use vipd_model::Name;

use super::changes::Change;
use super::has_other_serial;
use super::running::Running;
use crate::error::{Error, Kind};

/// A member in the installed `vipd.toml`.
pub(super) struct Leaver {
    name: Name,
    peer: String,
}

/// Returns the members that `installed` has and `bundle` lacks, if the bundle brings a new revocation.
pub(super) fn find(bundle: &Bundle, installed: &Config) -> Vec<Leaver> {
    let list = installed.tls.crl.as_ref().and_then(|path| std::fs::read(path).ok());
    if !has_other_serial(bundle.crl.as_bytes(), &list.unwrap_or_default()) {
        return Vec::new();
    }
    let mut leavers = Vec::new();
    for member in installed.members.iter().filter(|member| member.name != bundle.member) {
        let peer = member.peer.to_string();
        // A host name says nothing about whether the address has changed.
        let stays = match (bundle.group.host(&member.name), peer.parse::<SocketAddr>()) {
            (Some(host), Ok(address)) => address.ip() == host.address,
            (Some(_), Err(_)) => true,
            (None, _) => false,
        };
        if !stays {
            leavers.push(Leaver { name: member.name.clone(), peer });
        }
    }
    leavers
}

/// Fails if one of `leavers` is still a member.
pub(super) async fn refuse_lockout(leavers: &[Leaver], running: &Running) -> Result<(), Error> {
    for Leaver { name, peer } in leavers {
        if running.keeps_member(name, peer).await {
            return Err(Error::new(
                Kind::Refused,
                format!(
                    "{name} at {peer} is still a member, and the bundle's revocation list would lock it out, so nothing \
                     was changed"
                ),
                "first run the step of vipctl init that removes or replaces that member. To lock it out right now, copy \
                 crl.pem to /etc/vipd yourself",
            ));
        }
    }
    Ok(())
}

/// Takes the revocation list out of `files`, for a host whose vipd cannot say whether `leavers` have left. Returns a
/// warning if it did.
pub(super) fn keep_list(leavers: &[Leaver], installed: &Config, files: &mut Vec<Change>) -> Option<String> {
    let Leaver { name, .. } = leavers.first()?;
    let path = installed.tls.crl.as_ref()?;
    // A new CA needs its own list.
    if files.iter().any(|change| Some(&change.path) == installed.tls.ca.as_ref()) {
        return None;
    }
    files.remove(files.iter().position(|change| change.path == *path && change.overwrites())?);
    Some(format!(
        "{} was kept, because vipd does not run, and cannot tell whether {name} has left the cluster. vipd takes the new \
         list from the other members",
        path.display()
    ))
}
