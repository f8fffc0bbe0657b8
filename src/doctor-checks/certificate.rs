//! Checks TLS: whether it is on, when this member's certificate expires, and whether the revocation list is up to date.

use std::path::{Path, PathBuf};

use super::finding::{DoctorFinding, FindingLevel};
use super::host::FilesystemRoot;
use vipd_config::Config;
use vipd_model::WallMs;
use vipd_transport::tls::{CertificateLifetime, describe, next_update};

const CHECK: &str = "tls";

pub fn tls(root: &FilesystemRoot, config: &Config, now: WallMs) -> Vec<DoctorFinding> {
    if config.tls.insecure {
        return vec![DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            "tls.insecure is on",
            "whoever reaches the peer port can vote, and whoever reaches the operators' port can move the VIP",
            "set tls.ca, tls.cert and tls.key on every member",
        )];
    }
    let read = |path: &Path| root.read(path.display().to_string().trim_start_matches('/'));
    let shown = |path: Option<&PathBuf>| path.map_or_default(|path| path.display().to_string());
    let pem = config.tls.cert.as_deref().and_then(read);
    // The first certificate in the file is the member's own. The rest are the chain to the CA.
    let own = pem.and_then(|pem| describe(pem.as_bytes()).ok()?.into_iter().next());
    let lifetime = own.map(|own| CertificateLifetime { from: own.from, until: own.until });
    let mut all = vec![validity(&shown(config.tls.cert.as_ref()), now, lifetime)];
    if let Some(path) = &config.tls.crl {
        let next = read(path).ok_or(()).and_then(|pem| next_update(pem.as_bytes()).map_err(|_| ()));
        all.push(list(&path.display().to_string(), now, next.ok()));
    }
    all
}

/// Checks how long this member's certificate is valid. `lifetime` is `None` if the file could not be read.
pub fn validity(path: &str, now: WallMs, lifetime: Option<CertificateLifetime>) -> DoctorFinding {
    let mend = "issue a new certificate with vipctl certs or your CA, then systemctl reload vipd";
    let Some(lifetime) = lifetime else {
        return DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("{path} cannot be read"),
            "when this member's certificate expires is not known",
            "see that tls.cert names a PEM file which vipd may read",
        );
    };
    if now < lifetime.from {
        return DoctorFinding::new(
            FindingLevel::Fail,
            CHECK,
            format!("the certificate in {path} is valid from {} on", lifetime.from.rfc3339()),
            "the other members refuse this one until then: it neither votes nor becomes the owner",
            "timedatectl: is this host's clock behind? Else wait, or have one issued that is valid now",
        );
    }
    let ending = lifetime.ending(now);
    if lifetime.until <= now {
        DoctorFinding::new(
            FindingLevel::Fail,
            CHECK,
            format!("the certificate in {path} has expired"),
            "the other members refuse this one: it neither votes nor becomes the owner",
            mend,
        )
    } else if lifetime.warning(now).is_some() {
        DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("the certificate in {path} {ending}"),
            "once it has expired the other members refuse this one",
            mend,
        )
    } else {
        DoctorFinding::ok(CHECK, format!("the certificate in {path} {ending}"))
    }
}

/// Checks whether a revocation list is up to date. `next` is when the list's next update is due: `Some(None)` if the
/// list names no time, and `None` if the file could not be read.
pub fn list(path: &str, now: WallMs, next: Option<Option<WallMs>>) -> DoctorFinding {
    match next {
        None => DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("{path} cannot be read"),
            "which certificates are taken back is known as of the last start or reload alone",
            "see that tls.crl names a PEM file of lists which vipd may read",
        ),
        Some(Some(next)) if next <= now => DoctorFinding::new(
            FindingLevel::Warn,
            CHECK,
            format!("the revocation list in {path} should have been renewed by {}", next.rfc3339()),
            "what it names is refused as before; what was taken back since is let in",
            "vipctl certs revoke --dir PKI, or your CA's new list, in its place; then systemctl reload vipd",
        ),
        Some(Some(next)) => DoctorFinding::ok(
            CHECK,
            format!("the revocation list in {path} is good until {}", next.rfc3339()),
        ),
        Some(None) => DoctorFinding::ok(CHECK, format!("the revocation list in {path} names no end")),
    }
}
