//! Decides which revocation list an installation writes, and when.
//!
//! A list spreads from one member to all others, and ends the connections of the certificates on it. So `install` holds a
//! list back while a running member still uses one of those certificates. `apply` installs the host again afterwards.
//!
//! A bundle from an outdated copy of the directory lacks revocations that the host has. `tls.crl` then gets the lists of
//! both, and vipd refuses the certificates on either.

use std::collections::BTreeSet;
use std::path::Path;

use vipd_api::problem::NameList;
use vipd_config::Config;
use vipd_config::bundle::InstallBundle;
use vipd_transport::tls::{describe_lists, kept_lists};

use super::changes::{FileChange, is_blank};
use super::running::RunningDaemon;

const END_OF_LIST: &str = "-----END X509 CRL-----";

pub(super) struct RevocationListUpdate {
    /// The new text of `tls.crl`, or `None` if the file stays.
    pub text: Option<String>,
    pub warning: Option<String>,
}

/// Returns what becomes of the existing `tls.crl` at `path`, so that no revocation of the host or of the bundle is lost.
pub(super) fn update(config: &Config, path: &Path, bundled: &str) -> RevocationListUpdate {
    let new = serials(bundled.as_bytes());
    let installed = installed_serials(config, bundled);
    if installed.is_subset(&new) {
        return RevocationListUpdate { text: Some(bundled.to_owned()), warning: None };
    }
    let advice = "get the newest copy of the cluster's directory";
    if new.is_subset(&installed) {
        let warning = format!(
            "{} was kept, because this host has a revocation that the bundle's list lacks: {advice}",
            path.display()
        );
        return RevocationListUpdate { text: None, warning: Some(warning) };
    }
    let old = vipd_config::file::read_to_string(path).unwrap_or_default();
    let stricter = old.split_inclusive(END_OF_LIST).filter(|list| !serials(list.as_bytes()).is_subset(&new));
    let text: String = stricter.chain([bundled]).map(|list| format!("{}\n", list.trim())).collect();
    let warning = format!(
        "this host and the bundle each have a revocation that the other lacks: {advice}, and repeat your revocations there"
    );
    RevocationListUpdate { text: Some(text), warning: Some(warning) }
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

/// Takes the bundle's list out of `files`, unless it is known to lock nobody out. Returns a warning in that case. A new host
/// gets the bundle's list for joining instead, and fetches the others' lists once it has joined.
pub(super) fn hold_back(
    bundle: &InstallBundle,
    config: &Config,
    running: Option<&RunningDaemon>,
    files: &mut Vec<FileChange>,
) -> Option<String> {
    let path = config.tls.crl.as_deref()?;
    let place = files.iter().position(|change| change.path == path)?;
    if is_blank(path) {
        *files.get_mut(place)? = FileChange::public(path, bundle.joining_crl.as_ref()?);
        return None;
    }
    // A new CA needs its own list at once.
    if files.iter().any(|change| Some(&change.path) == config.tls.ca.as_ref()) {
        return None;
    }
    let revoked = serials(bundle.crl.as_bytes());
    // Without a majority, a silent member may be the one whose vote is needed.
    let why = match running.filter(|running| running.is_voter() && running.status().has_quorum()) {
        Some(running) => {
            let members = running.status().members.iter().filter(|member| member.reachable);
            let users: Vec<_> =
                members.filter(|member| revoked.contains(&member.certificate_serial)).collect();
            if users.is_empty() {
                return None;
            }
            format!("they would lock out {}", NameList::of(users.iter().map(|member| &member.name)))
        }
        None if revoked.is_subset(&serials_in_file(path)) => return None,
        None => "only a member with a majority can tell whom they would lock out".to_owned(),
    };
    files.remove(place);
    Some(format!(
        "the new revocations are not in force yet, because {why}. A later installation puts them in force"
    ))
}

fn serials_in_file(path: &Path) -> BTreeSet<String> {
    serials(&vipd_config::file::read(path).unwrap_or_default())
}

fn serials(pem: &[u8]) -> BTreeSet<String> {
    describe_lists(pem).unwrap_or_default().into_iter().flat_map(|list| list.serials).collect()
}

#[cfg(test)]
mod tests {
    use vipd_transport::tls::{AccessRole, CertificateIdentity};

    use super::*;
    use crate::certs::ca::CertificateAuthority;
    use crate::certs::record::IssuedCertificate;
    use crate::certs::{init, revoke};

    /// Each file is damaged at its start, and longer than a PEM file of the operator may be.
    #[test]
    fn a_revocation_counts_in_either_file_of_the_data_directory() {
        let pki = tempfile::tempdir().unwrap();
        let cluster = "edge".parse().unwrap();
        init::create(pki.path(), &cluster, 30).unwrap();
        let ca = CertificateAuthority::read(pki.path()).unwrap();
        let alice =
            CertificateIdentity { cluster, role: AccessRole::Operator, name: "alice".parse().unwrap() };
        let alice = IssuedCertificate::in_pem(ca.issue(&alice, None).unwrap().cert.as_bytes()).unwrap();
        let entry = vipd_transport::tls::CrlEntry { serial: alice.serial.clone(), at: alice.issued_at() };
        let stricter = revoke::sign(&ca, 2, vec![entry]).unwrap();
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
}
