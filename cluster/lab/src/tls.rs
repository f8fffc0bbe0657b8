//! TLS for the lab's EC2 (`--ec2-tls`). Only the lab's members trust its certificate.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The path of the certificate. Members find it through `SSL_CERT_FILE`.
pub fn certificate(lab: &Path) -> PathBuf {
    lab.join("ec2.pem")
}

fn key(lab: &Path) -> PathBuf {
    lab.join("ec2.key")
}

/// Writes a new certificate for `host`.
pub fn make(lab: &Path, host: &str) -> anyhow::Result<()> {
    let made = rcgen::generate_simple_self_signed([host.to_owned()])?;
    std::fs::write(certificate(lab), made.cert.pem())?;
    std::fs::write(key(lab), made.signing_key.serialize_pem())?;
    Ok(())
}

pub fn acceptor(lab: &Path) -> anyhow::Result<TlsAcceptor> {
    let certificate = CertificateDer::from_pem_file(certificate(lab)).context("EC2's certificate")?;
    let key = PrivateKeyDer::from_pem_file(key(lab)).context("EC2's key")?;
    #[allow(deprecated, reason = "vipd uses ring too")]
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate], key)?;
    Ok(TlsAcceptor::from(Arc::new(config)))
}
