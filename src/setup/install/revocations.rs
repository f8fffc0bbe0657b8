//! Decides which revocation list an installation writes, and when.
//!
//! A list spreads from one member to all others, and ends the connections of the certificates on it. So `install` holds a
//! list back while a running member still uses one of those certificates. The step that ends the last such use then writes it.
//!
//! A bundle from an outdated copy of the directory lacks revocations that the host has. `tls.crl` then gets the lists of
//! both, and vipd refuses the certificates on either.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vipd_api::problem::Names;
use vipd_api::proto::{Member, Status};
use vipd_cli::error::Error;
use vipd_config::Config;
use vipd_config::bundle::Bundle;
use vipd_transport::tls::{describe_lists, kept_lists};

use super::changes::{self, Change, is_blank};
use super::host;
use super::running::{POLL_INTERVAL, Running};

/// How long the members need to learn of a new certificate, and to replace their connections.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// How much longer a held list waits, for example for the removal of a member to reach this host.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);

const END_OF_LIST: &str = "-----END X509 CRL-----";

pub(super) struct ListUpdate {
    /// The new text of `tls.crl`, or `None` if the file stays.
    pub text: Option<String>,
    pub warning: Option<String>,
}

/// Returns what becomes of the existing `tls.crl` at `path`, so that no revocation of the host or of the bundle is lost.
pub(super) fn update(config: &Config, path: &Path, bundled: &str) -> ListUpdate {
    let new = serials(bundled.as_bytes());
    let installed = installed_serials(config, bundled);
    if installed.is_subset(&new) {
        return ListUpdate { text: Some(bundled.to_owned()), warning: None };
    }
    let advice = "get the newest copy of the cluster's directory";
    if new.is_subset(&installed) {
        let warning = format!(
            "{} was kept, because this host has a revocation that the bundle's list lacks: {advice}",
            path.display()
        );
        return ListUpdate { text: None, warning: Some(warning) };
    }
    let old = vipd_config::file::read_to_string(path).unwrap_or_default();
    let stricter = old.split_inclusive(END_OF_LIST).filter(|list| !serials(list.as_bytes()).is_subset(&new));
    let text: String = stricter.chain([bundled]).map(|list| format!("{}\n", list.trim())).collect();
    let warning = format!(
        "this host and the bundle each have a revocation that the other lacks: {advice}, and repeat your revocations there"
    );
    ListUpdate { text: Some(text), warning: Some(warning) }
}

/// Returns the serial numbers that this host or the `bundled` list revokes.
pub(super) fn known_serials(config: &Config, bundled: &str) -> BTreeSet<String> {
    &installed_serials(config, bundled) | &serials(bundled.as_bytes())
}

/// Returns the serial numbers that `tls.crl` revokes, or that a list revokes which vipd has kept.
fn installed_serials(config: &Config, bundled: &str) -> BTreeSet<String> {
    let new = describe_lists(bundled.as_bytes()).unwrap_or_default();
    let mut kept = kept_lists(&config.data_dir);
    // vipd also keeps the lists of a former CA, which the bundle's list does not replace.
    kept.retain(|old| new.iter().any(|list| list.issuer == old.issuer));
    let mut all = config.tls.crl.as_deref().map_or_default(serials_in_file);
    all.extend(kept.into_iter().flat_map(|list| list.serials));
    all
}

/// Returns a warning for each host that leaves the cluster with a certificate that no list revokes. `init` revokes only
/// the certificates that its copy of the directory knows, whereas the cluster knows which one the host has used.
pub(super) fn overlooked(bundle: &Bundle, config: &Config, status: &Status) -> Vec<String> {
    let revoked = known_serials(config, &bundle.crl);
    let is_valid = |member: &&Member| {
        !member.certificate_serial.is_empty() && !revoked.contains(&member.certificate_serial)
    };
    let leaving = status.members.iter().filter(|member| leaves(member, bundle)).filter(is_valid);
    leaving
        .map(|Member { name, peer, certificate_serial, .. }| {
            format!(
                "the key of {name} at {peer} stays valid: the bundle lacks that host, but does not revoke its certificate \
                 {certificate_serial}. If the host leaves, run vipctl certs revoke in a copy of the directory that has \
                 that serial in issued.list, or replace the CA"
            )
        })
        .collect()
}

fn leaves(member: &Member, bundle: &Bundle) -> bool {
    match bundle.blueprint.hosts.iter().find(|host| host.name.as_str() == member.name) {
        Some(host) => member.peer.parse::<SocketAddr>().is_ok_and(|peer| peer.ip() != host.address),
        None => true,
    }
}

/// A bundle's list that is written only after the other files are in force.
pub(super) struct HeldList {
    change: Change,
    serials: BTreeSet<String>,
    may_be_joining: bool,
}

impl HeldList {
    /// Takes the list out of `files`, unless it is known to lock nobody out. A new host gets the list for joining instead.
    pub(super) fn take(
        bundle: &Bundle,
        config: &Config,
        running: Option<&Running>,
        files: &mut Vec<Change>,
    ) -> Option<Self> {
        let path = config.tls.crl.as_deref()?;
        let place = files.iter().position(|change| change.path == path)?;
        let serials = serials(bundle.crl.as_bytes());
        // A new CA needs its own list at once.
        let has_new_ca = files.iter().any(|change| Some(&change.path) == config.tls.ca.as_ref());
        let may_be_joining = bundle.joining_crl.is_some();
        let status = informed_status(running.map(Running::status), may_be_joining);
        let change = if is_blank(path) {
            let joining = Change::public(path, bundle.joining_crl.as_ref()?);
            std::mem::replace(files.get_mut(place)?, joining)
        } else if has_new_ca || !may_lock_out(&serials, path, status) {
            return None;
        } else {
            files.remove(place)
        };
        Some(Self { change, serials, may_be_joining })
    }

    /// Writes the list once that does no harm. Otherwise returns a warning.
    pub(super) async fn release(self, config: &Config) -> Result<Option<String>, Error> {
        sleep(RENEWAL_TIME).await;
        let deadline = Instant::now() + NEWS_TIMEOUT;
        loop {
            let running = Running::find(Some(config)).await;
            let status = informed_status(running.as_ref().map(Running::status), self.may_be_joining);
            if status.is_none() && self.may_be_joining {
                // The host takes the lists from the other members when it has joined.
                return Ok(None);
            }
            let Some(obstacle) = self.obstacle(status) else {
                return changes::apply(&[self.change], || host::activate("reload")).map(|()| None);
            };
            if Instant::now() >= deadline {
                return Ok(Some(format!("the new revocations are not in force yet, because {obstacle}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn obstacle(&self, status: Option<&Status>) -> Option<String> {
        let users = users_of(&self.serials, status?);
        if users.is_empty() {
            return None;
        }
        Some(format!(
            "they would lock out {}. The steps of vipctl init put them in force with the last new certificate. To do that \
             now, copy crl.pem to {}",
            Names::of(&users),
            self.change.path.display()
        ))
    }
}

/// Returns `status`, unless it comes from a host that has yet to join. That host has not heard from the members, so it
/// would conclude that none of them uses a revoked certificate.
fn informed_status(status: Option<&Status>, may_be_joining: bool) -> Option<&Status> {
    let status = status?;
    let votes = status.members.iter().any(|member| member.name == status.seen_by && member.voter);
    (!may_be_joining || (votes && status.has_quorum())).then_some(status)
}

/// A vipd that does not run cannot tell who uses a certificate, so every new entry counts then.
fn may_lock_out(revoked: &BTreeSet<String>, installed: &Path, status: Option<&Status>) -> bool {
    match status {
        Some(status) => !users_of(revoked, status).is_empty(),
        None => !revoked.is_subset(&serials_in_file(installed)),
    }
}

/// Returns the running members whose certificate is among `serials`.
fn users_of(serials: &BTreeSet<String>, status: &Status) -> Vec<String> {
    let running = status.members.iter().filter(|member| member.reachable);
    running.filter(|member| serials.contains(&member.certificate_serial)).map(|m| m.name.clone()).collect()
}

fn serials_in_file(path: &Path) -> BTreeSet<String> {
    serials(&vipd_config::file::read(path).unwrap_or_default())
}

fn serials(pem: &[u8]) -> BTreeSet<String> {
    describe_lists(pem).unwrap_or_default().into_iter().flat_map(|list| list.serials).collect()
}

#[cfg(test)]
mod tests {
    use vipd_transport::tls::{Identity, Role};

    use super::*;
    use crate::certs::ca::Ca;
    use crate::certs::record::Certificate;
    use crate::certs::{files, init, revoke};

    /// Each file is damaged at its start, and longer than a PEM file of the operator may be.
    #[test]
    fn a_revocation_counts_in_either_file_of_the_data_directory() {
        let (pki, cluster) = (tempfile::tempdir().unwrap(), "edge".parse().unwrap());
        init::create(pki.path(), &cluster, 30).unwrap();
        let ca = Ca::read(pki.path()).unwrap();
        let alice = Identity { cluster, role: Role::Operator, name: "alice".parse().unwrap() };
        let alice = Certificate::in_pem(ca.issue(&alice, None).unwrap().cert.as_bytes()).unwrap();
        revoke::extend_list(&ca, pki.path(), std::slice::from_ref(&alice)).unwrap();
        let stricter = std::fs::read_to_string(pki.path().join(files::CRL)).unwrap();
        let bundled = revoke::empty_list(&ca).unwrap();
        let kept = format!("{}{}{stricter}", bundled.replace('A', "?"), "\n".repeat(1 << 20));

        let text = "cluster = 'edge'\nmember = 'a'\ntls.insecure = true\npeer.listen = '10.0.1.10:7400'
            members = [{ name = 'a', peer = '10.0.1.10:7400' }]\nvip.addresses = ['192.168.77.10/32']
            aws.route_tables = ['rtb-0a']";
        let mut config = Config::parse_for_another_host(text.as_bytes(), "vipd.toml").unwrap();
        for name in ["revocation-history.pem", "revocation-lists.pem"] {
            let data_dir = tempfile::tempdir().unwrap();
            config.data_dir = data_dir.path().to_owned();
            std::fs::write(config.data_dir.join(name), &kept).unwrap();
            assert_eq!(known_serials(&config, &bundled), [alice.serial_text()].into(), "{name}");
        }
    }

    #[test]
    fn a_host_that_has_yet_to_join_knows_no_users() {
        let own = Member { name: "az-c".to_owned(), ..Member::default() };
        let status = Status { seen_by: own.name.clone(), members: vec![own], ..Status::default() };
        assert!(informed_status(Some(&status), true).is_none());
        assert!(informed_status(Some(&status), false).is_some());
    }
}
