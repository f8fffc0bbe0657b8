//! A CA in its directory, and the certificates that it signs.

use std::path::Path;

use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair, KeyUsagePurpose, SanType};
use vipctl_common::error::{CliError, CliErrorKind};
use vipd_model::{Name, WallMs};
use vipd_transport::tls::{
    AccessRole, CertificateIdentity, CertificateLifetime, certificates, describe, private_key,
};

use super::files::{CA_CERT, CA_KEY, days_left, failed, valid_for};

/// A handshake with P-384 takes twice as long, and a new owner has several during a failover.
pub(super) const KEY_ALGORITHM: &rcgen::SignatureAlgorithm = &rcgen::PKCS_ECDSA_P256_SHA256;

/// The default lifetime of an operator's or viewer's certificate. The lifetime is short because people leave the team,
/// and because failovers do not depend on these certificates.
const PERSON_DAYS: u32 = 90;

/// A CA's certificate, which is all that a directory without `ca.key` has.
pub(crate) struct CaCertificate {
    /// The cluster name in the CA's certificate. `certs init` includes this name, but other CAs may lack it.
    pub cluster: Option<Name>,
    pub subject: String,
    pub lifetime: CertificateLifetime,
    pem: Vec<u8>,
}

/// A CA with its key, loaded from its directory.
pub(crate) struct CertificateAuthority {
    pub certificate: CaCertificate,
    pub issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, in PEM.
pub(crate) struct CertificateWithKey {
    pub cert: String,
    pub key: String,
    pub until: WallMs,
}

impl CaCertificate {
    pub(crate) fn read(dir: &Path) -> Result<Self, CliError> {
        let cert_file = dir.join(CA_CERT);
        let pem = read(&cert_file)?;
        let described = describe(&pem).map_err(|e| unfit(dir, &e))?;
        let described = described.first().filter(|d| d.is_ca).ok_or_else(|| unfit(dir, &"it is not a CA"))?;
        if days_left(described.until) < 0 {
            return Err(CliError::new(
                CliErrorKind::Refused,
                format!("{}: the CA expired on {}", cert_file.display(), described.until.rfc3339()),
                "make a new one (vipctl certs init) and put both into every tls.ca while certificates are exchanged",
            ));
        }
        let cluster =
            described.uris.iter().find_map(|uri| uri.strip_prefix("spiffe://")?.parse::<Name>().ok());
        let lifetime = CertificateLifetime { from: described.from, until: described.until };
        Ok(Self { cluster, subject: described.subject.clone(), lifetime, pem })
    }

    /// Returns the cluster name for new certificates, taken from the CA or from `asked`. Fails if the two conflict, or
    /// if neither provides a name.
    pub(crate) fn cluster_of(&self, dir: &Path, asked: Option<&Name>) -> Result<Name, CliError> {
        let file = dir.join(CA_CERT);
        match (&self.cluster, asked) {
            (Some(named), Some(asked)) if named != asked => {
                let cause = format!("{} is the CA of {named}, not of {asked}", file.display());
                Err(CliError::new(CliErrorKind::Refused, cause, "name the CA of that cluster: --dir DIR"))
            }
            (Some(cluster), _) | (None, Some(cluster)) => Ok(cluster.clone()),
            (None, None) => {
                let cause = format!("{} names no cluster", file.display());
                Err(CliError::new(CliErrorKind::Usage, cause, "add --cluster NAME, as in vipd.toml"))
            }
        }
    }
}

fn unfit(dir: &Path, why: &dyn std::fmt::Display) -> CliError {
    let cause = format!("{}: {why}", dir.join(CA_CERT).display());
    CliError::new(CliErrorKind::Usage, cause, "name the CA's directory: --dir DIR")
}

impl CertificateAuthority {
    pub(crate) fn read(dir: &Path) -> Result<Self, CliError> {
        let certificate = CaCertificate::read(dir)?;
        let key_file = dir.join(CA_KEY);
        if key_file.try_exists().is_ok_and(|exists| !exists) {
            let cause = format!("{} is missing, so nothing can be signed", key_file.display());
            let next = "get ca.key from whoever made the CA, and put it there: it is kept out of git";
            return Err(CliError::new(CliErrorKind::Usage, cause, next));
        }
        let key = private_key(&read(&key_file)?).map_err(|e| unusable_key(&key_file, &format!("it {e}")))?;
        let key = KeyPair::try_from(&key).map_err(|e| unusable_key(&key_file, &e.to_string()))?;
        let described = describe(&certificate.pem).map_err(|e| unfit(dir, &e))?;
        if !described
            .iter()
            .any(|ca| ca.subject == certificate.subject && ca.public_key == key.public_key_raw())
        {
            return Err(unusable_key(&key_file, "it belongs to another CA"));
        }
        // Use the file's first certificate, which is the one that was checked above.
        let cert = certificates(&certificate.pem).map_err(|e| unfit(dir, &e))?.swap_remove(0);
        let issuer = Issuer::from_ca_cert_der(&cert, key).map_err(|e| unfit(dir, &e))?;
        Ok(Self { certificate, issuer })
    }

    pub(crate) fn issue(
        &self,
        identity: &CertificateIdentity,
        days: Option<u32>,
    ) -> Result<CertificateWithKey, CliError> {
        let role = identity.role;
        let days = days.unwrap_or(if role == AccessRole::Member { u32::MAX } else { PERSON_DAYS });
        let mut params = CertificateParams::default();
        params.distinguished_name.remove(DnType::CommonName);
        params.distinguished_name.push(DnType::CommonName, format!("{}/{}", role.into_str(), identity.name));
        params.subject_alt_names =
            vec![SanType::URI(identity.to_string().as_str().try_into().map_err(|e| failed(&e))?)];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Only members get ServerAuth. Otherwise an operator could impersonate a member to other operators.
        params.extended_key_usages = match role {
            AccessRole::Member => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            AccessRole::Operator | AccessRole::Viewer => vec![ExtendedKeyUsagePurpose::ClientAuth],
        };
        params.use_authority_key_identifier_extension = true;
        let until = valid_for(&mut params, days, self.certificate.lifetime.until);
        let key = KeyPair::generate_for(KEY_ALGORITHM).map_err(|e| failed(&e))?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(|e| failed(&e))?;
        Ok(CertificateWithKey { cert: certificate.pem(), key: key.serialize_pem(), until })
    }
}

fn unusable_key(key_file: &Path, why: &str) -> CliError {
    let cause = format!("{} is not a usable key: {why}", key_file.display());
    CliError::new(CliErrorKind::Usage, cause, "put the key of ca.pem there")
}

/// Reads a PEM file in the CA's directory.
pub(crate) fn read(path: &Path) -> Result<Vec<u8>, CliError> {
    vipd_config::file::read(path).map_err(|error| {
        let cause = format!("cannot read {}: {error}", path.display());
        CliError::new(
            CliErrorKind::Usage,
            cause,
            "name the directory of the CA: --dir DIR; a new CA (vipctl certs init) is for a new cluster",
        )
    })
}
