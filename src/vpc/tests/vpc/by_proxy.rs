//! By an HTTP proxy, as HTTPS_PROXY names one.

#![allow(clippy::unwrap_used, clippy::panic, clippy::indexing_slicing, reason = "tests")]

use vipd_vpc::http::Network;
use vipd_vpc::proxy::Proxy;

use super::fake_http::{Asked, Reply, status, xml};
use super::*;

/// EC2 at `url`, asked as `proxy` says.
fn ec2_by(proxy: &Arc<Proxy>, url: String) -> Ec2 {
    let config = config(url);
    let http = Network::new(Some(Arc::clone(proxy)), config.attempt_timeout).ec2_client();
    ec2_with(&sdk().into_builder().http_client(http).build(), &config)
}

fn proxy(at: &Fake, except: &str) -> Arc<Proxy> {
    Arc::new(Proxy::at(&format!("http://user:secret@{}", at.addr), except).unwrap())
}

fn past(proxy: &Proxy) -> Vec<Option<String>> {
    proxy.reached().into_iter().map(|reached| reached.past).collect()
}

#[tokio::test]
async fn the_proxy_is_asked_for_ec2_with_its_password_and_under_the_fence() {
    let ec2 = Fake::start(|_| xml(REPLACED)).await;
    let between = Fake::start(|_| xml(REPLACED)).await;
    let way = proxy(&between, "");
    let asked = ec2_by(&way, format!("http://{}", ec2.addr));
    assert!(matches!(try_swap(&asked).await, Outcome::Done { .. }));
    let request = &between.asked()[0];
    assert_eq!(request.path, format!("http://{}/", ec2.addr));
    assert!(request.header("proxy-authorization").starts_with("Basic "), "{request:?}");
    assert_eq!((ec2.connections(), past(&way)), (0, vec![None]));

    // A closed gate lets nothing out, and says nothing of the proxy.
    let (permit, gate) = open();
    gate.set(None);
    assert!(matches!(asked.swap(swap(), permit, gate).await, Outcome::Fenced(_)));
    assert_eq!((between.asked().len(), past(&way)), (1, vec![None]));
}

/// Many hosts have the variable set for other programs.
#[tokio::test]
async fn a_host_that_reaches_ec2_directly_does_so_whatever_its_proxy_says() {
    let page = || status(403, "<html><body>Access denied</body></html>");
    let answers: [fn() -> Reply; 3] = [page, || Reply::Close, || status(407, "")];
    for answer in answers {
        let ec2 = Fake::start(|_| xml(REPLACED)).await;
        let between = Fake::start(move |_| answer()).await;
        let way = proxy(&between, "");
        let asked = ec2_by(&way, format!("http://{}", ec2.addr));
        let first = try_swap(&asked).await;
        assert!(!matches!(first, Outcome::Done { .. }), "{first:?}");
        for _ in 0..3 {
            assert!(matches!(try_swap(&asked).await, Outcome::Done { .. }));
        }
        assert_eq!((between.asked().len(), ec2.asked().len()), (1, 3));
        assert!(past(&way)[0].is_some());
    }
}

#[tokio::test]
async fn no_proxy_is_respected() {
    let ec2 = Fake::start(|_| xml(REPLACED)).await;
    let between = Fake::start(|_| Reply::Close).await;
    let way = proxy(&between, "example.com, 127.0.0.0/8");
    assert!(matches!(try_swap(&ec2_by(&way, format!("http://{}", ec2.addr))).await, Outcome::Done { .. }));
    assert_eq!((between.connections(), past(&way)), (0, vec![]));
}

/// TLS goes through a tunnel: the proxy sees the host's name and no request.
#[tokio::test]
async fn for_https_a_tunnel_is_asked_for() {
    let ec2 = Fake::start(|_| Reply::Close).await;
    let between = Fake::start(|_: &Asked| status(403, "")).await;
    let way = proxy(&between, "");
    let Outcome::Refused(error) = try_swap(&ec2_by(&way, format!("https://{}", ec2.addr))).await else {
        panic!("nothing left");
    };
    let tunnel = &between.asked()[0];
    assert_eq!((tunnel.method.as_str(), tunnel.path.as_str()), ("CONNECT", ec2.addr.to_string().as_str()));
    assert!(error.to_string().contains(&format!("through the proxy http://{}", between.addr)), "{error}");
    assert!(!error.to_string().contains("secret"), "{error}");
}

#[tokio::test]
async fn three_failures_of_the_direct_path_lead_back_to_the_proxy() {
    let (ec2, between) = (Fake::start(|_| xml(REPLACED)).await, Fake::start(|_| Reply::Close).await);
    let config = config(format!("http://{}", ec2.addr));
    let network = Network::new(Some(proxy(&between, "")), config.attempt_timeout);
    let asked = ec2_with(&sdk().into_builder().http_client(network.ec2_client()).build(), &config);
    try_swap(&asked).await;
    assert!(matches!(try_swap(&asked).await, Outcome::Done { .. }));
    let through_proxy = between.connections();
    ec2.answer(|_| Reply::Close);
    for _ in 0..3 {
        try_swap(&asked).await;
    }
    assert_eq!(between.connections(), through_proxy);
    try_swap(&asked).await;
    assert!(between.connections() > through_proxy);
}
