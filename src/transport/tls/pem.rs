//! Reads certificates, keys and revocation lists from PEM files.

use rustls::pki_types::pem::{PemObject, SectionKind};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Why a file cannot be read as PEM.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "has {} {wanted} in PEM: copy the file again, whole. openssl converts DER, PKCS #7 and PKCS #12, and removes a passphrase",
    if *.is_absent { "no" } else { "a damaged" }
)]
pub struct PemError {
    wanted: PemObjectKind,
    pub(super) is_absent: bool,
}

/// The kind of object that a caller looks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::Display)]
pub(super) enum PemObjectKind {
    #[strum(to_string = "certificate")]
    Certificate,
    #[strum(to_string = "revocation list")]
    List,
    #[strum(to_string = "private key")]
    Key,
}

/// Parses all objects of the `wanted` kind in a file. Fails if there are none.
pub(super) fn read<T: PemObject>(bytes: &[u8], wanted: PemObjectKind) -> Result<Vec<T>, PemError> {
    let damaged = PemError { wanted, is_absent: false };
    // The parser would take everything before a blank line for headers.
    let text = vipd_config::file::decode(bytes);
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim().is_empty()).collect();
    let blocks = pem::parse_many(lines.join("\n")).map_err(|_| damaged.clone())?;
    // The parser skips a block that is cut off or in another encoding, and a CA or a list would then be lost in silence.
    let ascii: String = bytes.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
    if ascii.matches("-BEGIN ").count() != blocks.len() {
        return Err(damaged);
    }
    let mut found = Vec::new();
    for block in blocks {
        let kind = match block.tag() {
            "X509 CERTIFICATE" => Ok(SectionKind::Certificate),
            // These hold certificates too, which would be lost in silence.
            "TRUSTED CERTIFICATE" | "PKCS7" | "CMS" if wanted == PemObjectKind::Certificate => {
                return Err(damaged);
            }
            tag => SectionKind::try_from(tag.as_bytes()),
        };
        found.extend(kind.ok().and_then(|kind| T::from_pem(kind, block.into_contents())));
    }
    if found.is_empty() { Err(PemError { wanted, is_absent: true }) } else { Ok(found) }
}

pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    read(bytes, PemObjectKind::Certificate)
}

/// Returns the first private key in a file.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    Ok(read(bytes, PemObjectKind::Key)?.swap_remove(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_certificate_is_dropped_in_silence() {
        let block = |tag: &str| format!("-----BEGIN {tag}-----\nAAAA\n-----END {tag}-----\n");
        let beside = |tag: &str| certificates((block("CERTIFICATE") + &block(tag)).as_bytes());
        assert_eq!(beside("CERTIFICATE").unwrap().len(), 2);
        assert_eq!(beside("PRIVATE KEY").unwrap().len(), 1);
        for tag in ["PKCS7", "CMS", "TRUSTED CERTIFICATE"] {
            assert!(beside(tag).is_err(), "{tag}");
        }
    }
}
