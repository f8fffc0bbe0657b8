//! Calls to EC2 through an HTTP proxy, such as the one in `HTTPS_PROXY`.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use std::assert_matches;

use vipd_vpc::http::AwsHttpTransport;
use vipd_vpc::proxy::HttpProxySelector;

use super::fake_http::{Asked, Reply, status, xml};
use super::*;

/// Returns a client for the EC2 endpoint `url` that uses these proxy settings.
fn ec2_through(proxy: &Arc<HttpProxySelector>, url: String) -> Ec2Client {
    let config = config(url);
    let http = AwsHttpTransport::new(Some(Arc::clone(proxy)), config.attempt_timeout).ec2_client();
    ec2_with(&sdk().into_builder().http_client(http).build(), &config)
}

fn proxy(at: &Fake, except: &str) -> Arc<HttpProxySelector> {
    Arc::new(HttpProxySelector::at(&format!("http://user:secret@{}", at.addr), except).unwrap())
}

/// Returns, for each host that was called, why the client bypasses the proxy. `None` means that it uses the proxy.
fn bypass_reasons(proxy: &HttpProxySelector) -> Vec<Option<String>> {
    proxy.reached().into_iter().map(|reached| reached.bypass_reason).collect()
}

#[tokio::test]
async fn proxied_calls_are_authenticated_and_fenced() {
    let ec2 = Fake::start(|_| xml(REPLACED)).await;
    let proxy_server = Fake::start(|_| xml(REPLACED)).await;
    let settings = proxy(&proxy_server, "");
    let client = ec2_through(&settings, format!("http://{}", ec2.addr));
    assert_matches!(try_swap(&client).await, SwapOutcome::Done { .. });
    let request = &proxy_server.asked()[0];
    assert_eq!(request.path, format!("http://{}/", ec2.addr));
    assert!(request.header("proxy-authorization").starts_with("Basic "), "{request:?}");
    assert_eq!((ec2.connections(), bypass_reasons(&settings)), (0, vec![None]));

    // A closed gate stops the request, and that does not count as a failure of the proxy.
    let (permit, gate) = open();
    gate.set(None);
    assert_matches!(client.swap(swap(), permit, gate).await, SwapOutcome::Fenced(_));
    assert_eq!((proxy_server.asked().len(), bypass_reasons(&settings)), (1, vec![None]));
}

/// Many hosts set `HTTPS_PROXY` for other programs, although they reach EC2 directly.
#[tokio::test]
async fn a_failing_proxy_is_bypassed() {
    let page = || status(403, "<html><body>Access denied</body></html>");
    let answers: [fn() -> Reply; 3] = [page, || Reply::Close, || status(407, "")];
    for answer in answers {
        let ec2 = Fake::start(|_| xml(REPLACED)).await;
        let proxy_server = Fake::start(move |_| answer()).await;
        let settings = proxy(&proxy_server, "");
        let client = ec2_through(&settings, format!("http://{}", ec2.addr));
        let first = try_swap(&client).await;
        assert!(!matches!(first, SwapOutcome::Done { .. }), "{first:?}");
        for _ in 0..3 {
            assert_matches!(try_swap(&client).await, SwapOutcome::Done { .. });
        }
        assert_eq!((proxy_server.asked().len(), ec2.asked().len()), (1, 3));
        assert!(bypass_reasons(&settings)[0].is_some());
    }
}

#[tokio::test]
async fn no_proxy_is_respected() {
    let ec2 = Fake::start(|_| xml(REPLACED)).await;
    let proxy_server = Fake::start(|_| Reply::Close).await;
    let settings = proxy(&proxy_server, "example.com, 127.0.0.0/8");
    assert_matches!(
        try_swap(&ec2_through(&settings, format!("http://{}", ec2.addr))).await,
        SwapOutcome::Done { .. }
    );
    assert_eq!((proxy_server.connections(), bypass_reasons(&settings)), (0, vec![]));
}

/// The proxy sees only the host's name, and not the request.
#[tokio::test]
async fn https_uses_a_connect_tunnel() {
    let ec2 = Fake::start(|_| Reply::Close).await;
    let proxy_server = Fake::start(|_: &Asked| status(403, "")).await;
    let settings = proxy(&proxy_server, "");
    let SwapOutcome::Refused(error) =
        try_swap(&ec2_through(&settings, format!("https://{}", ec2.addr))).await
    else {
        panic!("the request must not have been sent");
    };
    let tunnel = &proxy_server.asked()[0];
    assert_eq!((tunnel.method.as_str(), tunnel.path.as_str()), ("CONNECT", ec2.addr.to_string().as_str()));
    assert!(
        error.to_string().contains(&format!("through the proxy http://{}", proxy_server.addr)),
        "{error}"
    );
    assert!(!error.to_string().contains("secret"), "{error}");
}

#[tokio::test]
async fn three_direct_failures_restore_the_proxy() {
    let (ec2, proxy_server) = (Fake::start(|_| xml(REPLACED)).await, Fake::start(|_| Reply::Close).await);
    let config = config(format!("http://{}", ec2.addr));
    let network = AwsHttpTransport::new(Some(proxy(&proxy_server, "")), config.attempt_timeout);
    let client = ec2_with(&sdk().into_builder().http_client(network.ec2_client()).build(), &config);
    try_swap(&client).await;
    assert_matches!(try_swap(&client).await, SwapOutcome::Done { .. });
    let through_proxy = proxy_server.connections();
    ec2.answer(|_| Reply::Close);
    for _ in 0..3 {
        try_swap(&client).await;
    }
    assert_eq!(proxy_server.connections(), through_proxy);
    try_swap(&client).await;
    assert!(proxy_server.connections() > through_proxy);
}
