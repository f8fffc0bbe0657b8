//! Connections to EC2: certificates, the connect timeout and reuse.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::assert_matches;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use vip_lab::serve;
use vipd_transport::tls::{PublicTlsConfig, public_tls_config};
use vipd_vpc::CloudError;
use vipd_vpc::pool::Ec2ConnectionPool;

use super::fake_http::{status, xml};
use super::fence::SlowDns;
use super::*;

const LONG_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns a client that can open `dials` connections. Any further dial hangs in DNS.
fn client(url: String, tls: PublicTlsConfig, dials: usize, connect_timeout: Duration) -> Ec2Client {
    let dns = SlowDns { asked: Arc::new(Semaphore::new(0)), go: Arc::new(Semaphore::new(dials)) };
    let pool = Ec2ConnectionPool::new(dns, tls, connect_timeout);
    ec2_with(&sdk().into_builder().http_client(pool).build(), &config(url))
}

/// Starts an HTTPS server that accepts one swap per connection. Returns its URL, and settings that trust it.
async fn https_server() -> (String, PublicTlsConfig) {
    let dir = tempfile::tempdir().unwrap();
    vip_lab::tls::make(dir.path(), "ec2.test").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://ec2.test:{}", listener.local_addr().unwrap().port());
    let tls = Some(vip_lab::tls::acceptor(dir.path()).unwrap());
    let router = axum::Router::new().fallback(|_: String| async { ([("connection", "close")], REPLACED) });
    tokio::spawn(serve::http(listener, serve::Options { tls, idle_timeout: None }, router));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(vip_lab::tls::certificate(dir.path())).unwrap()).unwrap();
    let provider = Arc::clone(public_tls_config().crypto_provider());
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    (url, Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

async fn assert_swaps(ec2: &Ec2Client) {
    let outcome = try_swap(ec2).await;
    assert_matches!(outcome, SwapOutcome::Done { .. });
}

#[tokio::test]
async fn a_trusted_certificate_is_accepted() {
    let (url, trusting) = https_server().await;
    assert_swaps(&client(url, trusting, 1, LONG_TIMEOUT)).await;
}

#[tokio::test]
async fn a_hanging_dial_times_out() {
    let ec2 = client("http://ec2.test".to_owned(), public_tls_config(), 0, Duration::from_millis(20));
    let outcome = tokio::time::timeout(LONG_TIMEOUT / 2, try_swap(&ec2)).await.unwrap();
    assert_matches!(outcome, SwapOutcome::Refused(CloudError::Timeout { .. }));
}

#[tokio::test]
async fn a_server_error_discards_the_connection() {
    let fake = Fake::start(|_| status(500, error("InternalError", "try again"))).await;
    let ec2 = ec2(&fake);
    assert_matches!(try_swap(&ec2).await, SwapOutcome::Unknown(_));
    fake.answer(|_| xml(REPLACED));
    assert_swaps(&ec2).await;
    assert_eq!(fake.connections(), 2);
}

#[tokio::test]
async fn an_untrusted_certificate_is_refused() {
    let (url, _) = https_server().await;
    let ec2 = client(url, public_tls_config(), 1, LONG_TIMEOUT);
    let outcome = try_swap(&ec2).await;
    assert_matches!(&outcome, SwapOutcome::Refused(why) if why.to_string().contains("UnknownIssuer"));
}
