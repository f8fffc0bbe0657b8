//! What a new revocation list, a new set of CAs and an expiry do to connections that are open already.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use vipd_node::rpc::listen::{admin_routes, serve_operators};
use vipd_raft::lifeline::{LifelineEnd, PREFACE, establish};
use vipd_transport::tls::{
    ExpectedPeer, ListenerPortKind, MaybeTlsStream, TlsCredentials, TlsFilePaths, TransportSecurity,
};

use crate::age::{ask, channel, greet};
use crate::handshake::member;
use crate::pki::{Kind, Pki};
use crate::revoked::{issue_with_serial, with_crl};

const BOUND: Duration = Duration::from_secs(20);

/// Both ports of az-a, with the usual maximum age of an hour.
struct Ports {
    pki: Pki,
    credentials: Arc<TlsCredentials>,
    peer: SocketAddr,
    operators: SocketAddr,
    _running: Box<dyn std::any::Any>,
}

impl Ports {
    async fn open(pki: Pki) -> Self {
        pki.revoke(&[], 30);
        let credentials = member(&with_crl(&pki, pki.issue("member/az-a")), "az-a");
        let transport = TransportSecurity::Mutual(Arc::clone(&credentials));
        let (peer_port, peer) = listener().await;
        let (operators_port, operators) = listener().await;
        let node = crate::member::new(None).await;
        node.serve(peer_port, &transport);
        let (handler, queues) = crate::member::handler();
        serve_operators(operators_port, &transport, admin_routes(handler).await.unwrap());
        Self { pki, credentials, peer, operators, _running: Box::new((node, queues)) }
    }

    fn person(&self, files: TlsFilePaths) -> Client {
        Client::new(Arc::new(TlsCredentials::of_person(files).unwrap()), self.operators)
    }

    fn member(&self, files: &TlsFilePaths, name: &str) -> Client {
        Client::new(member(files, name), self.peer)
    }

    fn revoke(&self, serials: &[u64]) {
        self.pki.revoke(serials, 30);
        self.credentials.reload().unwrap();
    }
}

struct Client {
    channel: Channel,
    handshakes: Arc<AtomicUsize>,
}

impl Client {
    fn new(credentials: Arc<TlsCredentials>, address: SocketAddr) -> Self {
        let (channel, handshakes) = channel(credentials, address);
        Self { channel, handshakes }
    }

    fn has_first_connection(&self) -> bool {
        self.handshakes.load(Ordering::SeqCst) == 1
    }
}

async fn listener() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Returns the server's and the client's end of a connection to the peer port.
async fn connection(server: &TlsCredentials, client: &TlsCredentials) -> (MaybeTlsStream, MaybeTlsStream) {
    let (listener, address) = listener().await;
    let accept =
        async { server.accept(ListenerPortKind::Peer, listener.accept().await.unwrap().0).await.unwrap().0 };
    let connect = async { client.connect(ExpectedPeer::AnyMember, &address.to_string()).await.unwrap() };
    tokio::join!(accept, connect)
}

#[tokio::test]
async fn a_revocation_ends_only_the_revoked_connections() {
    let ports = Ports::open(Pki::new()).await;
    let alice = ports.person(issue_with_serial(&ports.pki, "operator/alice", 13));
    let bob = ports.person(issue_with_serial(&ports.pki, "operator/bob", 14));
    let b = ports.member(&issue_with_serial(&ports.pki, "member/az-b", 11), "az-b");
    let c = ports.member(&issue_with_serial(&ports.pki, "member/az-c", 12), "az-c");
    ask(&alice.channel).await.unwrap();
    ask(&bob.channel).await.unwrap();
    greet(&b.channel, "az-b").await.unwrap();
    greet(&c.channel, "az-c").await.unwrap();

    ports.revoke(&[12, 13]);
    assert!(ask(&alice.channel).await.is_err());
    assert!(greet(&c.channel, "az-c").await.is_err());
    ask(&bob.channel).await.unwrap();
    greet(&b.channel, "az-b").await.unwrap();
    assert!(bob.has_first_connection() && b.has_first_connection());
}

#[tokio::test]
async fn a_revocation_ends_an_idle_stream() {
    let ports = Ports::open(Pki::new()).await;
    let eve = ports.person(issue_with_serial(&ports.pki, "viewer/eve", 13));
    let mut health = HealthClient::new(eve.channel.clone());
    let mut stream = health.watch(HealthCheckRequest::default()).await.unwrap().into_inner();
    stream.message().await.unwrap().unwrap();
    ports.revoke(&[13]);
    // The next keepalive ping would wake the connection after ten seconds.
    let next = timeout(Duration::from_secs(5), stream.message()).await.expect("the stream has ended");
    assert!(next.is_err(), "{next:?}");
}

#[tokio::test]
async fn removing_a_ca_ends_the_connections_of_its_certificates() {
    let (pki, retired) = (Pki::new(), Pki::named("the retired CA"));
    let own_ca = fs::read(pki.path("ca.pem")).unwrap();
    let both = [own_ca.clone(), fs::read(retired.path("ca.pem")).unwrap()].concat();
    fs::write(pki.path("ca.pem"), &both).unwrap();
    fs::write(retired.path("ca.pem"), &both).unwrap();
    let ports = Ports::open(pki).await;
    let old = ports.person(retired.issue("operator/alice"));
    let new = ports.person(ports.pki.issue("operator/alice"));
    ask(&old.channel).await.unwrap();
    ask(&new.channel).await.unwrap();

    fs::write(ports.pki.path("ca.pem"), own_ca).unwrap();
    ports.credentials.reload().unwrap();
    assert!(ask(&old.channel).await.is_err());
    ask(&new.channel).await.unwrap();
    assert!(new.has_first_connection());
}

/// A jump of the clock has the same effect on a connection as the expiry of its certificate.
#[tokio::test]
async fn an_expiry_ends_an_operators_connection_but_not_a_members() {
    let ports = Ports::open(Pki::new()).await;
    let short = Kind { ends_in_s: Some(4), ..Kind::default() };
    let b = ports.member(&ports.pki.issue_as("az-b", "member/az-b", &short), "az-b");
    let operator =
        Arc::new(TlsCredentials::of_person(ports.pki.issue_as("alice", "operator/alice", &short)).unwrap());
    let (_, until) = operator.validity();
    let alice = Client::new(operator, ports.operators);
    greet(&b.channel, "az-b").await.unwrap();
    ask(&alice.channel).await.unwrap();

    // A handshake compares whole seconds.
    while vipd_runtime::clock::wall().0 < until.0 + 1000 {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(ask(&alice.channel).await.is_err());
    ports.revoke(&[99]);
    greet(&b.channel, "az-b").await.unwrap();
    assert!(b.has_first_connection());
}

#[tokio::test]
async fn a_revocation_ends_an_outgoing_connection() {
    let pki = Pki::new();
    pki.revoke(&[], 30);
    let a = member(&issue_with_serial(&pki, "member/az-a", 21), "az-a");
    let b = member(&with_crl(&pki, pki.issue("member/az-b")), "az-b");
    let (mut of_a, mut of_b) = connection(&a, &b).await;
    of_a.write_all(b"x").await.unwrap();
    pki.revoke(&[21], 30);
    b.reload().unwrap();
    for error in [of_b.read_u8().await.unwrap_err(), of_b.write_all(b"x").await.unwrap_err()] {
        assert!(error.to_string().ends_with("it is revoked"), "{error}");
    }
}

/// A follower that took the end for the leader's exit would vote before the leader's lease has expired.
#[tokio::test]
async fn a_revoked_leader_does_not_count_as_exited() {
    let pki = Pki::new();
    pki.revoke(&[], 30);
    let leader = member(&issue_with_serial(&pki, "member/az-a", 21), "az-a");
    let follower = member(&with_crl(&pki, pki.issue("member/az-b")), "az-b");
    let (mut of_leader, of_follower) = connection(&leader, &follower).await;
    let confirm = async {
        of_leader.read_exact(&mut [0; PREFACE.len() + 2]).await.unwrap();
        of_leader.write_all(&[6]).await.unwrap();
    };
    let (line, ()) = tokio::join!(establish(of_follower, Vec::new()), confirm);
    pki.revoke(&[21], 30);
    follower.reload().unwrap();
    assert_eq!(timeout(BOUND, line.unwrap()).await.unwrap(), LifelineEnd::Broken);
}
