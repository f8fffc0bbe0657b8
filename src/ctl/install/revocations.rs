//! Decides which revocation list an installation writes, and when.
//!
//! A list spreads from one member to all others, and ends the connections of the certificates on it. So `install` holds a
//! list back while a running member still uses one of those certificates. The step that ends the last such use then writes it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use vipd_api::problem::Names;
use vipd_api::proto::Status;
use vipd_config::Config;
use vipd_config::bundle::Bundle;
use vipd_transport::tls::{describe_lists, kept_lists};

use super::changes::{self, Change, is_blank};
use super::host;
use super::running::{POLL_INTERVAL, Running};
use crate::error::Error;

/// How long the members need to learn of a new certificate, and to replace their connections.
const RENEWAL_TIME: Duration = Duration::from_secs(2);

/// How much longer a held list waits, for example for the removal of a member to reach this host.
const NEWS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the file of this host that revokes a certificate which `bundled` does not. An outdated bundle must not undo
/// that revocation.
pub(super) fn stricter_file(config: &Config, bundled: &str) -> Option<PathBuf> {
    let lists = describe_lists(bundled.as_bytes()).unwrap_or_default();
    let serials = serials(bundled.as_bytes());
    let revokes_more = |path: &PathBuf| {
        let known = describe_lists(&vipd_config::file::read(path).unwrap_or_default()).unwrap_or_default();
        // vipd also keeps the lists of a former CA, which the bundle's list does not replace.
        let is_replaced = |issuer: &str| {
            Some(path) == config.tls.crl.as_ref() || lists.iter().any(|list| list.issuer == issuer)
        };
        let replaced = known.iter().filter(|list| is_replaced(&list.issuer));
        replaced.flat_map(|list| &list.serials).any(|serial| !serials.contains(serial))
    };
    [config.tls.crl.clone()?, kept_lists(&config.data_dir)].into_iter().find(revokes_more)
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
        let change = if is_blank(path) {
            let joining = Change::public(path, bundle.joining_crl.as_ref()?);
            std::mem::replace(files.get_mut(place)?, joining)
        } else if has_new_ca || !may_lock_out(&serials, path, running) {
            return None;
        } else {
            files.remove(place)
        };
        Some(Self { change, serials, may_be_joining: bundle.joining_crl.is_some() })
    }

    /// Writes the list once no running member uses a certificate on it. Returns a warning if one still does.
    pub(super) async fn release(self, config: &Config) -> Result<Option<String>, Error> {
        sleep(RENEWAL_TIME).await;
        let deadline = Instant::now() + NEWS_TIMEOUT;
        loop {
            let users = match Running::find(Some(config)).await {
                Some(running) => users_of(&self.serials, running.status()),
                // The host takes the newest list from the other members when it has joined.
                None if self.may_be_joining => return Ok(None),
                None => Vec::new(),
            };
            if users.is_empty() {
                return changes::apply(&[self.change], || host::activate("reload")).map(|()| None);
            }
            if Instant::now() >= deadline {
                return Ok(Some(format!(
                    "the new revocations are not in force yet, because they would lock out {}. The steps of vipctl init put \
                     them in force with the last new certificate. To do that now, copy crl.pem to {}",
                    Names::of(&users),
                    self.change.path.display()
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// A vipd that does not run cannot tell who uses a certificate, so every new entry counts then.
fn may_lock_out(revoked: &BTreeSet<String>, installed: &Path, running: Option<&Running>) -> bool {
    match running {
        Some(running) => !users_of(revoked, running.status()).is_empty(),
        None => !revoked.is_subset(&serials(&vipd_config::file::read(installed).unwrap_or_default())),
    }
}

/// Returns the running members whose certificate is among `serials`.
fn users_of(serials: &BTreeSet<String>, status: &Status) -> Vec<String> {
    let running = status.members.iter().filter(|member| member.reachable);
    running.filter(|member| serials.contains(&member.certificate_serial)).map(|m| m.name.clone()).collect()
}

fn serials(pem: &[u8]) -> BTreeSet<String> {
    describe_lists(pem).unwrap_or_default().into_iter().flat_map(|list| list.serials).collect()
}
