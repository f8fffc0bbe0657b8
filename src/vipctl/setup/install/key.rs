//! Decides whether an installation writes the bundle's certificate and key, or keeps those of the host.

use std::os::unix::fs::MetadataExt as _;

use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipd_config::bundle::InstallBundle;
use vipd_config::{Config, key_exposure};
use vipd_runtime::clock::wall;
use vipd_transport::tls::{CertificateDetails, TlsFilePaths, describe};

use super::changes::FileChange;
use super::{host, revocations};

/// Returns the changes that install the bundle's key. If the host keeps its own, they only let vipd read it.
pub(super) fn changes(
    bundle: &InstallBundle,
    config: &Config,
    files: &TlsFilePaths,
    warnings: &mut Vec<String>,
) -> Result<Vec<FileChange>, CliError> {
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
    Ok(vec![
        FileChange::public(&files.cert, cert),
        FileChange::key(&files.key, key.as_str(), host::key_group()?),
    ])
}

/// The key can have lost its mode or its group, as in a restore of `/etc/vipd`.
fn keep(files: &TlsFilePaths) -> Result<Vec<FileChange>, CliError> {
    let group = host::key_group()?;
    // The check of the TLS files refuses a key that cannot be read, or that others may have read.
    let is_private = std::fs::metadata(&files.key).is_ok_and(|file| key_exposure(file.mode()).is_none());
    let mut changes = Vec::new();
    if is_private && let Ok(key) = vipd_config::file::read(&files.key) {
        changes.push(FileChange::key(&files.key, key, group));
    }
    changes.retain(|change| !change.is_done());
    Ok(changes)
}

/// The error for a host that has no usable key after this installation.
pub(super) fn needs_new(bundle: &InstallBundle, cause: String) -> CliError {
    let next = format!(
        "put ca.key into the cluster's directory, run vipctl init --renew {} there, and then apply.sh",
        bundle.member
    );
    CliError::new(CliErrorKind::Refused, cause, next).with_code(CliErrorCode::NeedsKey)
}

/// A bundle keeps its key from one run of `init` to the next, so an outdated copy of the directory has a key that a
/// colleague has replaced.
fn why_outdated(
    bundled: &str,
    bundle: &InstallBundle,
    config: &Config,
    files: &TlsFilePaths,
) -> Option<&'static str> {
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

fn leaf(pem: &[u8]) -> Option<CertificateDetails> {
    describe(pem).ok()?.into_iter().find(|certificate| !certificate.is_ca)
}
