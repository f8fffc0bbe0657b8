//! TLS for connections to servers outside the cluster. Their certificates are verified against their DNS name and the
//! host's trusted CAs.

use std::sync::{Arc, LazyLock};

use rustls::{ClientConfig, RootCertStore};

use super::verify::provider;

pub type PublicTlsConfig = Arc<ClientConfig>;

/// Returns the settings for connections to EC2: TLS 1.2 or 1.3, and the host's CA certificates. `SSL_CERT_FILE` and
/// `SSL_CERT_DIR` override the location of those certificates. They are loaded once, on the first call.
pub fn public_tls_config() -> PublicTlsConfig {
    static CONFIG: LazyLock<PublicTlsConfig> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        // Ignore load errors. The SDK loads the same certificate files for STS, and already logs any that it cannot
        // read.
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        #[allow(clippy::expect_used, reason = "it depends on no input")]
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("ring has cipher suites for TLS 1.2 and 1.3");
        Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
    });
    Arc::clone(&CONFIG)
}
