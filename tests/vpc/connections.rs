//! The connections to EC2: when they are opened, and when they are not used.

#![allow(clippy::unwrap_used, reason = "tests")]

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;
use vip_lab::serve;
use vipd::decide::Fenced;
use vipd::tls::{PublicClient, public_client};
use vipd::vpc::CloudError;
use vipd::vpc::pool::Pool;

use super::fake_http::{Reply, status, xml};
use super::fence::SlowDns;
use super::*;

const LONG: Duration = Duration::from_secs(10);

/// A client that can open `dials` connections. Further ones wait for DNS.
fn client(url: String, tls: PublicClient, dials: usize, connect_timeout: Duration) -> (Ec2, Pool, SlowDns) {
    let dns = SlowDns { asked: Arc::new(Semaphore::new(0)), go: Arc::new(Semaphore::new(dials)) };
    let pool = Pool::new(dns.clone(), tls, connect_timeout);
    (ec2_with(&sdk().into_builder().http_client(pool.clone()).build(), &config(url)), pool, dns)
}

/// Starts an HTTPS server that accepts one swap per connection. Returns its URL, and settings that trust it.
async fn https_server() -> (String, PublicClient) {
    let dir = tempfile::tempdir().unwrap();
    vip_lab::tls::make(dir.path(), "ec2.test").unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://ec2.test:{}", listener.local_addr().unwrap().port());
    let tls = Some(vip_lab::tls::acceptor(dir.path()).unwrap());
    let router = axum::Router::new().fallback(|_: String| async { ([("connection", "close")], REPLACED) });
    tokio::spawn(serve::http(listener, serve::Options { tls, idle_timeout: None }, router));
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(vip_lab::tls::certificate(dir.path())).unwrap()).unwrap();
    (url, Arc::new(ClientConfig::builder().with_root_certificates(roots).with_no_client_auth()))
}

async fn assert_swaps(ec2: &Ec2) {
    let outcome = try_swap(ec2).await;
    assert!(matches!(outcome, Outcome::Done { .. }), "{outcome:?}");
}

#[tokio::test]
async fn swaps_use_the_tls_connections_that_were_opened_for_them() {
    let (url, trusting) = https_server().await;
    let (ec2, pool, dns) = client(url, trusting, 3, LONG);
    assert_swaps(&ec2).await;
    pool.preconnect(2);
    dns.asked.acquire_many(3).await.unwrap().forget();
    assert_swaps(&ec2).await;
    assert_swaps(&ec2).await;
}

#[tokio::test]
async fn f_a_no_byte_leaves_on_a_spare_connection_once_the_gate_has_closed() {
    let fake = Fake::start(|_| Reply::Close).await;
    let (ec2, pool, dns) = client(format!("http://ec2.test:{}", fake.addr.port()), public_client(), 1, LONG);
    try_swap(&ec2).await;
    let sent = fake.bytes();
    pool.preconnect(1);
    dns.asked.acquire_many(2).await.unwrap().forget();

    let (permit, gate) = open();
    let close = async {
        // The swap has taken the spare, found it late, and dials too. DNS answers only the spare.
        dns.asked.acquire().await.unwrap().forget();
        gate.set(None);
        dns.go.add_permits(1);
    };
    let (outcome, ()) = tokio::join!(ec2.swap(swap(), permit, Arc::clone(&gate)), close);
    assert_eq!(outcome, Outcome::Fenced(Fenced::Closed));
    fake.wait(|fake| fake.connections() == 2).await;
    assert_eq!(fake.bytes(), sent);
}

#[tokio::test]
async fn a_dial_that_hangs_ends_at_the_connect_timeout() {
    let (ec2, ..) = client("http://ec2.test".to_owned(), public_client(), 0, Duration::from_millis(20));
    let outcome = tokio::time::timeout(LONG / 2, try_swap(&ec2)).await.unwrap();
    assert!(matches!(outcome, Outcome::Refused(CloudError::Timeout { .. })), "{outcome:?}");
}

#[tokio::test]
async fn a_connection_is_not_used_again_after_a_server_error() {
    let fake = Fake::start(|_| status(500, error("InternalError", "try again"))).await;
    let ec2 = ec2(&fake);
    assert!(matches!(try_swap(&ec2).await, Outcome::Unknown(_)));
    fake.answer(|_| xml(REPLACED));
    assert_swaps(&ec2).await;
    assert_eq!(fake.connections(), 2);
}

#[tokio::test]
async fn an_endpoint_with_an_untrusted_certificate_gets_no_request() {
    let (url, _) = https_server().await;
    let (ec2, ..) = client(url, public_client(), 1, LONG);
    let outcome = try_swap(&ec2).await;
    assert!(
        matches!(&outcome, Outcome::Refused(why) if why.to_string().contains("UnknownIssuer")),
        "{outcome:?}"
    );
}
