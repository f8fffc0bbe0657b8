//! Decides who gets a new key, and issues it.
//!
//! `init` cannot see whether a key has reached its host. So a bundle keeps its key for as long as that is the member's
//! latest. Any other bundle has none, as in a fresh clone of the directory, and `vipctl install` keeps the host's key.
//! If that is not the latest, `apply` issues another.

use std::collections::BTreeMap;
use std::path::Path;

use serde::Serialize;
use vipctl_common::error::{CliError, CliErrorKind};
use vipctl_common::new_file::replace;
use vipctl_common::render::words;
use vipd_config::bundle::{BlueprintHost, ClusterBlueprint};
use vipd_model::Name;
use vipd_runtime::clock::wall;
use vipd_transport::tls::AccessRole;

use super::directory;
use super::history::InitHistory;
use super::pki::ClusterPki;
use crate::certs::ca::CertificateWithKey;
use crate::certs::record::IssuedCertificate;

/// The holder of `operator.pem`.
const OPERATOR: &str = "admin";
pub(super) const OPERATOR_CERT: &str = "operator.pem";
pub(super) const OPERATOR_KEY: &str = "operator.key";

/// Why a holder gets a new key.
#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum NewKeyReason {
    New,
    Revoked,
    Asked,
    Expiring,
    /// This copy of the directory lacks the operator's key.
    Missing,
    /// The directory knows no certificate of the holder.
    Unknown,
}

impl NewKeyReason {
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::New => "it is new",
            Self::Revoked => "its certificate is revoked",
            Self::Asked => "--renew asks for it",
            Self::Expiring => "its certificate is due for renewal",
            Self::Missing => "this copy of the directory lacks its key",
            Self::Unknown => "the directory knows no certificate of it",
        }
    }
}

#[derive(Serialize)]
pub(super) struct KeyIssuanceNotice {
    pub role: &'static str,
    pub name: Name,
    pub reason: NewKeyReason,
}

/// The holders that `--renew` names.
pub(super) struct RequestedKeyRenewals(Vec<Name>);

impl RequestedKeyRenewals {
    /// `asked` is empty for a bare `--renew`, which means everybody.
    pub(super) fn new(
        asked: Option<&[Name]>,
        dir: &Path,
        blueprint: &ClusterBlueprint,
    ) -> Result<Self, CliError> {
        let mut all: Vec<Name> = blueprint.hosts.iter().map(|host| host.name.clone()).collect();
        if has_operator(dir, blueprint) {
            all.push(OPERATOR.parse().map_err(CliError::bug)?);
        }
        let Some(asked) = asked else { return Ok(Self(Vec::new())) };
        if let Some(stranger) = asked.iter().find(|name| !all.contains(name)) {
            return Err(CliError::new(
                CliErrorKind::Usage,
                format!(
                    "--renew names {stranger}, who is neither a member nor the holder of {OPERATOR_CERT}"
                ),
                format!(
                    "name one of {}. For a person's own certificate, run vipctl certs issue",
                    words(&all)
                ),
            ));
        }
        Ok(Self(if asked.is_empty() { all } else { asked.to_vec() }))
    }
}

/// What a run has decided about the keys.
#[derive(Default)]
pub(super) struct ProvisionedKeys {
    /// The certificate and the key for each bundle that gets them.
    pub bundled: BTreeMap<Name, CertificateWithKey>,
    pub issued: Vec<KeyIssuanceNotice>,
    pub warnings: Vec<String>,
}

impl ProvisionedKeys {
    /// Issues the keys that are needed. Call this after the hosts that leave have been revoked.
    pub(super) fn provide(
        pki: &mut ClusterPki,
        blueprint: &ClusterBlueprint,
        history: &InitHistory,
        renewals: &RequestedKeyRenewals,
    ) -> Result<Self, CliError> {
        let mut keys = Self::default();
        for host in &blueprint.hosts {
            keys.provide_member(pki, host, history, renewals)?;
        }
        let operator: Name = OPERATOR.parse().map_err(CliError::bug)?;
        if renewals.0.contains(&operator) && has_operator(&pki.dir, blueprint) {
            keys.issue_operator(pki, &operator, NewKeyReason::Asked)?;
        } else if blueprint.has_admin_port {
            keys.provide_operator(pki, &operator)?;
        }
        if pki.ca.lifetime.warning(wall()).is_some() {
            keys.warnings.push(format!(
                "the CA {}, and no certificate outlasts it: RARE-TASKS.md, \"Replace the CA\"",
                pki.ca.lifetime.ending(wall())
            ));
        }
        Ok(keys)
    }

    /// Returns the members whose bundles have no key.
    pub(super) fn keyless(&self, blueprint: &ClusterBlueprint) -> Vec<Name> {
        let names = blueprint.hosts.iter().map(|host| host.name.clone());
        names.filter(|name| !self.bundled.contains_key(name)).collect()
    }

    fn provide_member(
        &mut self,
        pki: &mut ClusterPki,
        host: &BlueprintHost,
        history: &InitHistory,
        renewals: &RequestedKeyRenewals,
    ) -> Result<(), CliError> {
        let name = &host.name;
        let mut pair = latest_from_bundle(pki, name);
        match reason_for_member(pki, host, history, renewals) {
            // The host may well work with the key that it has, so these do not stop a run without `ca.key`.
            Some(reason @ (NewKeyReason::Expiring | NewKeyReason::Unknown)) if !pki.can_sign() => {
                self.warn(name, reason);
            }
            Some(reason) => pair = Some(self.issue(pki, AccessRole::Member, name, reason)?),
            None => {}
        }
        self.bundled.extend(pair.map(|pair| (name.clone(), pair)));
        Ok(())
    }

    /// No host depends on `operator.pem`, so it never stops a run without `ca.key`.
    fn provide_operator(&mut self, pki: &mut ClusterPki, name: &Name) -> Result<(), CliError> {
        match reason_for_operator(pki, name) {
            Some(reason) if pki.can_sign() => self.issue_operator(pki, name, reason)?,
            // A colleague's clone never has the file, and the colleague may have a certificate of their own.
            Some(NewKeyReason::Missing) | None => {}
            Some(reason) => self.warn(name, reason),
        }
        Ok(())
    }

    fn issue_operator(
        &mut self,
        pki: &mut ClusterPki,
        name: &Name,
        reason: NewKeyReason,
    ) -> Result<(), CliError> {
        let pair = self.issue(pki, AccessRole::Operator, name, reason)?;
        // After an interruption, the old certificate beside the new key would pass for a pair.
        let _ = std::fs::remove_file(pki.dir.join(OPERATOR_CERT));
        replace(&pki.dir.join(OPERATOR_KEY), pair.key.as_bytes(), 0o600, None)?;
        replace(&pki.dir.join(OPERATOR_CERT), pair.cert.as_bytes(), 0o644, None)
    }

    fn issue(
        &mut self,
        pki: &mut ClusterPki,
        role: AccessRole,
        name: &Name,
        reason: NewKeyReason,
    ) -> Result<CertificateWithKey, CliError> {
        let pair = pki.issue(role, name, &format!("{name} needs a key, because {}", reason.text()))?;
        self.issued.push(KeyIssuanceNotice { role: role.into_str(), name: name.clone(), reason });
        Ok(pair)
    }

    fn warn(&mut self, name: &Name, reason: NewKeyReason) {
        self.warnings.push(format!(
            "without a usable ca.key, {name} gets no new key, although {}: put the key of ca.pem beside it, and run vipctl init --renew {name}",
            reason.text()
        ));
    }
}

fn has_operator(dir: &Path, blueprint: &ClusterBlueprint) -> bool {
    blueprint.has_admin_port || dir.join(OPERATOR_CERT).exists()
}

fn reason_for_member(
    pki: &ClusterPki,
    host: &BlueprintHost,
    history: &InitHistory,
    renewals: &RequestedKeyRenewals,
) -> Option<NewKeyReason> {
    if history.is_new(host) {
        return Some(NewKeyReason::New);
    }
    if renewals.0.contains(&host.name) {
        return Some(NewKeyReason::Asked);
    }
    let Some(latest) = pki.latest(AccessRole::Member, &host.name) else { return Some(NewKeyReason::Unknown) };
    if pki.is_revoked(latest) {
        return Some(NewKeyReason::Revoked);
    }
    (latest.lifetime.warning(wall()).is_some() && can_be_extended(pki, latest))
        .then_some(NewKeyReason::Expiring)
}

/// The certificate stays for half of its lifetime. Each new one would be one more key that opens the cluster.
fn reason_for_operator(pki: &ClusterPki, name: &Name) -> Option<NewKeyReason> {
    if pki.latest(AccessRole::Operator, name).is_none() {
        return Some(NewKeyReason::New);
    }
    let pem = vipd_config::file::read(pki.dir.join(OPERATOR_CERT)).unwrap_or_default();
    let own = IssuedCertificate::in_pem(&pem).filter(|own| own.is_issued_by(&pki.ca));
    let Some(own) = own else { return Some(NewKeyReason::Missing) };
    if !pki.dir.join(OPERATOR_KEY).exists() {
        return Some(NewKeyReason::Missing);
    }
    if pki.is_revoked(&own) {
        return Some(NewKeyReason::Revoked);
    }
    let is_old = wall().0 >= own.lifetime.from.0.midpoint(own.lifetime.until.0);
    (is_old && can_be_extended(pki, &own)).then_some(NewKeyReason::Expiring)
}

fn can_be_extended(pki: &ClusterPki, certificate: &IssuedCertificate) -> bool {
    certificate.lifetime.until < pki.ca.lifetime.until
}

/// Returns the certificate and the key in the member's bundle, if they are the member's latest.
pub(super) fn latest_from_bundle(pki: &ClusterPki, name: &Name) -> Option<CertificateWithKey> {
    let bundle = directory::read_bundle(&pki.dir, name)?;
    let (cert, key) = bundle.cert.zip(bundle.key)?;
    let own = IssuedCertificate::in_pem(cert.as_bytes())?;
    (own.serial == pki.latest(AccessRole::Member, name)?.serial).then_some(CertificateWithKey {
        cert,
        key,
        until: own.lifetime.until,
    })
}
