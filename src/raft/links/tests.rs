//! Tests the links against servers that never respond, that limit a connection's age, or that never close a connection.

use std::assert_matches;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::net::TcpListener;

use super::*;
use vipd_api::proto::HelloRequest;

/// Starts a server that accepts connections and never responds, which looks like a half-open connection to the client.
/// Returns its address and a counter of accepted connections.
async fn silent_server() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepted = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&accepted);
    tokio::spawn(async move {
        let mut held = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            count.fetch_add(1, Ordering::SeqCst);
            held.push(stream);
        }
    });
    (address, accepted)
}

async fn hello(
    links: &PeerConnectionPool,
    address: &str,
) -> Result<vipd_api::proto::HelloResponse, PeerCallError> {
    hello_within(links, address, Duration::from_millis(100)).await
}

async fn hello_within(
    links: &PeerConnectionPool,
    address: &str,
    deadline: Duration,
) -> Result<vipd_api::proto::HelloResponse, PeerCallError> {
    links.call("az-b", address, deadline, |mut c| async move { c.hello(HelloRequest::default()).await }).await
}

#[tokio::test]
async fn fault_31_a_half_open_connection_is_replaced() {
    let (address, accepted) = silent_server().await;
    let (address, links) = (
        address.to_string(),
        PeerConnectionPool::new(
            Arc::new(GrpcDialer::new(TransportSecurity::Insecure)),
            HelloRequest::default(),
            ConnectionRenewalAges::DEFAULT,
        ),
    );
    let began = clock::now();
    while accepted.load(Ordering::SeqCst) < 2 {
        assert_matches!(hello(&links, &address).await, Err(PeerCallError::Timeout(_)));
        let waited = clock::now().since(began);
        assert!(waited < Duration::from_secs(10), "not replaced after {waited:?}");
    }
    let replaced = clock::now().since(began);
    assert!(replaced >= SILENCE_LIMIT, "a slow answer is no dead connection: {replaced:?}");
}

/// A dialer that takes longer to connect than a call may last. It counts its connections.
#[derive(Clone)]
struct SlowDialer(Arc<AtomicUsize>);

const CONNECT_DELAY: Duration = Duration::from_secs(1);

const CALL_TIMEOUT: Duration = Duration::from_millis(500);

impl PeerDialer for SlowDialer {
    fn dial(&self, _: &str, address: &str) -> Result<GrpcChannel, PeerCallError> {
        let (address, count) = (address.to_owned(), Arc::clone(&self.0));
        let connect = tower::service_fn(move |_| {
            let (address, count) = (address.clone(), Arc::clone(&count));
            async move {
                tokio::time::sleep(CONNECT_DELAY).await;
                count.fetch_add(1, Ordering::SeqCst);
                let stream = tokio::net::TcpStream::connect(address).await?;
                stream.set_nodelay(true)?;
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        });
        let channel = Endpoint::from_static("http://az-b").connect_with_connector_lazy(connect);
        let failed = |e: tonic::transport::Error| tonic::Status::unavailable(causes::describe(&e));
        Ok(BoxCloneSyncService::new(tower::ServiceExt::map_err(channel, failed)))
    }

    fn lifeline(
        &self,
        _: &str,
        _: &str,
        _: Vec<u8>,
    ) -> BoxFuture<'static, Result<OpenLifeline, PeerCallError>> {
        unreachable!("the test opens no lifeline")
    }
}

fn greeting() -> HelloRequest {
    HelloRequest { cluster: "edge".into(), member: "az-b".into(), incarnation: 5 }
}

async fn serve(
    starting: &crate::StartingConsensus<crate::store::RaftStore>,
    mut server: tonic::transport::Server,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accepted = tokio_stream::wrappers::TcpListenerStream::new(listener);
    let known = tonic::service::interceptor::InterceptedService::new(
        starting.service(),
        |mut request: tonic::Request<()>| {
            request.extensions_mut().insert(vipd_transport::tls::CallerPrincipal::Unproven);
            Ok(request)
        },
    );
    tokio::spawn(server.add_service(known).serve_with_incoming(accepted));
    address
}

#[tokio::test]
async fn renewing_a_connection_delays_no_call() {
    let (events, _) = tokio::sync::mpsc::channel(1);
    let (starting, _dir) =
        crate::tests::starting(Arc::new(GrpcDialer::new(TransportSecurity::Insecure)), events);
    let server = tonic::transport::Server::builder().max_connection_age(Duration::from_secs(3));
    let address = serve(&starting, server).await.to_string();

    let connected = Arc::new(AtomicUsize::new(0));
    let renewal =
        ConnectionRenewalAges { grpc: Duration::from_millis(500), ..ConnectionRenewalAges::DEFAULT };
    let links = PeerConnectionPool::new(Arc::new(SlowDialer(Arc::clone(&connected))), greeting(), renewal);
    let until = clock::now() + Duration::from_secs(20);
    while !matches!(hello_within(&links, &address, CALL_TIMEOUT).await, Ok(_) | Err(PeerCallError::Status(_)))
    {
        assert!(clock::now() < until, "the first connection");
    }
    let mut calls = 0;
    while connected.load(Ordering::SeqCst) < 5 {
        assert!(clock::now() < until, "{} connections", connected.load(Ordering::SeqCst));
        let answer = hello_within(&links, &address, CALL_TIMEOUT).await;
        assert_matches!(answer, Ok(_) | Err(PeerCallError::Status(_)), "call {calls}");
        calls += 1;
    }
}

#[tokio::test]
async fn a_new_certificate_renews_the_connection_once() {
    let (events, _) = tokio::sync::mpsc::channel(1);
    let (starting, _dir) =
        crate::tests::starting(Arc::new(GrpcDialer::new(TransportSecurity::Insecure)), events);
    let address = serve(&starting, tonic::transport::Server::builder()).await.to_string();
    let connected = Arc::new(AtomicUsize::new(0));
    let links = PeerConnectionPool::new(
        Arc::new(SlowDialer(Arc::clone(&connected))),
        greeting(),
        ConnectionRenewalAges::DEFAULT,
    );
    let call =
        |deadline| links.call("az-b", &address, deadline, |mut c| async move { c.hello(greeting()).await });
    call(TEST_TIMEOUT).await.unwrap();
    for (issued, connections) in [("Monday", 1), ("Tuesday", 2)] {
        let until = clock::now() + CONNECT_DELAY * 5 / 2;
        while clock::now() < until {
            links.note_certificates(&address, [(String::new(), None), (issued.to_owned(), None)]);
            call(CALL_TIMEOUT).await.expect("no call waits for the handshake");
        }
        assert_eq!(connected.load(Ordering::SeqCst), connections);
    }
}

/// Starts a member behind a proxy that keeps its first connection open indefinitely and drops all later ones. Returns
/// the proxy's address, a receiver that resolves when the first connection closes, and a guard that keeps the member
/// alive.
async fn single_connection_proxy() -> (String, tokio::sync::oneshot::Receiver<()>, impl Sized) {
    let (events, _) = tokio::sync::mpsc::channel(1);
    let member = crate::tests::starting(Arc::new(GrpcDialer::new(TransportSecurity::Insecure)), events);
    let server = serve(&member.0, tonic::transport::Server::builder()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    tokio::spawn(async move {
        let (mut first, _) = listener.accept().await.unwrap();
        let mut behind = tokio::net::TcpStream::connect(server).await.unwrap();
        tokio::spawn(async move {
            let _ = tokio::io::copy_bidirectional(&mut first, &mut behind).await;
            drop(ended);
        });
        while let Ok((stream, _)) = listener.accept().await {
            drop(stream);
        }
    });
    (address.to_string(), end, member)
}

const TEST_TIMEOUT: Duration = Duration::from_secs(20);

/// A duration that no test reaches.
const NEVER: Duration = Duration::from_hours(1);

#[tokio::test]
async fn an_old_connection_closes_without_a_replacement() {
    let (address, end, _member) = single_connection_proxy().await;
    let renewal = ConnectionRenewalAges {
        grpc: Duration::from_millis(200),
        max_age: Duration::from_millis(600),
        ..ConnectionRenewalAges::DEFAULT
    };
    let dial = Arc::new(GrpcDialer::with_closing_age(TransportSecurity::Insecure, NEVER));
    let links = PeerConnectionPool::new(dial, greeting(), renewal);
    let call =
        || links.call("az-b", &address, TEST_TIMEOUT, |mut c| async move { c.hello(greeting()).await });
    let began = clock::now();
    call().await.expect("the first connection");
    while call().await.is_ok() {
        assert!(clock::now().since(began) < TEST_TIMEOUT, "the old connection is still in use");
    }
    let held = clock::now().since(began);
    assert!(held >= renewal.max_age, "the connection was dropped before its maximum age: {held:?}");
    let _ = tokio::time::timeout(TEST_TIMEOUT, end).await.expect("the client closes the connection");
}

#[tokio::test]
async fn an_idle_connection_closes_at_maximum_age() {
    let (address, end, _member) = single_connection_proxy().await;
    let dial = GrpcDialer::with_closing_age(TransportSecurity::Insecure, Duration::from_millis(500));
    let mut client = PeerRpcClient::new(dial.dial("az-b", &address).unwrap());
    client.hello(greeting()).await.expect("the first connection");
    let _ = tokio::time::timeout(TEST_TIMEOUT, end).await.expect("the client closes the connection");
    assert!(client.hello(greeting()).await.is_err(), "the proxy allows no second connection");
}
