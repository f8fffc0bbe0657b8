//! Decides whether an installation writes the bundle's certificate and key, or keeps those of the host.

use std::os::unix::fs::MetadataExt as _;

use vipctl_common::error::{Error, Kind};
use vipd_config::bundle::Bundle;
use vipd_config::{Config, key_exposure};
use vipd_runtime::clock::wall;
use vipd_transport::tls::{Described, Files, describe};

use super::changes::Change;
use super::{host, revocations};

/// Returns the changes that install the bundle's key. If the host keeps its own, they only let vipd read it.
pub(super) fn changes(
    bundle: &Bundle,
    config: &Config,
    files: &Files,
    warnings: &mut Vec<String>,
) -> Result<Vec<Change>, Error> {
    let has_own = files.cert.exists() && files.key.exists();
    let Some((cert, key)) = bundle.cert.as_ref().zip(bundle.key.as_ref()) else {
        if has_own {
            return keep(files);
        }
        return Err(needs_new(
            bundle,
            format!("neither this host nor the bundle has a key for {}", bundle.member),
        ));
    };
    if has_own && let Some(flaw) = why_outdated(cert, bundle, config, files) {
        warnings.push(format!(
            "{} was kept, because the bundle's certificate is {flaw}: get the newest copy of the cluster's directory",
            files.cert.display()
        ));
        return keep(files);
    }
    Ok(vec![Change::public(&files.cert, cert), Change::key(&files.key, key.as_str(), host::key_group()?)])
}

/// The key can have lost its mode or its group, as in a restore of `/etc/vipd`.
fn keep(files: &Files) -> Result<Vec<Change>, Error> {
    let group = host::key_group()?;
    // The check of the TLS files refuses a key that cannot be read, or that others may have read.
    let is_private = std::fs::metadata(&files.key).is_ok_and(|file| key_exposure(file.mode()).is_none());
    let mut changes = Vec::new();
    if is_private && let Ok(key) = vipd_config::file::read(&files.key) {
        changes.push(Change::key(&files.key, key, group));
    }
    changes.retain(|change| !change.is_done());
    Ok(changes)
}

/// The error for a host that has no usable key after this installation.
pub(super) fn needs_new(bundle: &Bundle, cause: String) -> Error {
    let next = format!(
        "put ca.key into the cluster's directory, run vipctl init --renew {} there, and then apply.sh",
        bundle.member
    );
    Error::new(Kind::Refused, cause, next)
}

/// A bundle keeps its key from one run of `init` to the next, so an outdated copy of the directory has a key that a
/// colleague has replaced.
fn why_outdated(bundled: &str, bundle: &Bundle, config: &Config, files: &Files) -> Option<&'static str> {
    let bundled = leaf(bundled.as_bytes())?;
    let revoked = revocations::known_serials(config, &bundle.crl);
    if revoked.contains(&bundled.serial) {
        return Some("revoked");
    }
    let own = leaf(&vipd_config::file::read(&files.cert).ok()?)?;
    let is_valid = (own.from..own.until).contains(&wall()) && !revoked.contains(&own.serial);
    let is_same_kind = own.issuer == bundled.issuer && own.uris == bundled.uris;
    (is_valid && is_same_kind && own.from > bundled.from).then_some("older")
}

fn leaf(pem: &[u8]) -> Option<Described> {
    describe(pem).ok()?.into_iter().find(|certificate| !certificate.is_ca)
}
