//! Lifelines over real sockets. The tests play either the leader of a real follower, or a peer of a real leader.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tonic::Code;
use tonic::transport::Channel;

use vipd_api::proto::peer_client::PeerClient;
use vipd_api::proto::{
    AppendRequest, Entry, Envelope, LifelineGreeting, LogId, Membership, RaftNode, RaftVote, VoteRequest,
    Voters, entry,
};
use vipd_config::Config;
use vipd_engine::decide::{Event, Gate};
use vipd_model::{Incarnation, Term};
use vipd_node::rpc::listen::serve_peers;
use vipd_raft::lifeline::PREFACE;
use vipd_raft::store::{DurableMemberState as _, RaftStore};
use vipd_raft::{ConnectionRenewalAges, Consensus, GrpcDialer, StartingConsensus};
use vipd_transport::tls::TransportSecurity;

use super::GROUP;
use vipd_testkit::pair::first_leads;

/// The longest time that a test waits for anything.
pub const BOUND: Duration = Duration::from_secs(10);

/// The incarnation of the leader that the test plays.
const LEADER: u64 = 99;

fn config(dir: &std::path::Path, me: &str, peers: [SocketAddr; 2], election: [u64; 2]) -> Config {
    let [a, b] = peers;
    let text = format!(
        r#"
cluster = "edge"
member = "{me}"
data_dir = "{}"
[peer]
listen = "127.0.0.1:7400"
[[members]]
name = "az-a"
peer = "{a}"
[[members]]
name = "az-b"
peer = "{b}"
[vip]
addresses = ["192.168.77.10/32"]
[aws]
route_tables = ["rtb-0a"]
[raft]
heartbeat_ms = 100
election_ms = {election:?}
[tls]
insecure = true
"#,
        dir.display(),
    );
    Config::parse(text.as_bytes(), "test", None).expect("a configuration")
}

pub struct Member {
    pub group: Consensus,
    events: mpsc::Receiver<Event>,
    _dir: tempfile::TempDir,
}

/// Starts a member. With `knows_cluster` it already belongs to [`GROUP`]. Otherwise it has to find its cluster.
pub async fn start_member(
    me: &str,
    listener: TcpListener,
    peers: [SocketAddr; 2],
    election: [u64; 2],
    knows_cluster: bool,
) -> Member {
    start_member_with_renewal(me, listener, peers, election, knows_cluster, ConnectionRenewalAges::DEFAULT)
        .await
}

async fn start_member_with_renewal(
    me: &str,
    listener: TcpListener,
    peers: [SocketAddr; 2],
    election: [u64; 2],
    knows_cluster: bool,
    renewal: ConnectionRenewalAges,
) -> Member {
    let dir = tempfile::tempdir().expect("a directory");
    let config = config(&dir.path().join("data"), me, peers, election);
    let open = || {
        let on_fatal = Arc::new(|cause: &str| panic!("{cause}"));
        RaftStore::open(&config.data_dir, &config.cluster, &config.member, on_fatal).expect("a store")
    };
    let store = open();
    if knows_cluster {
        store.set_group(GROUP).await.expect("the cluster is kept");
    }
    let gate = Arc::new(Gate::new(config.timing.margin()));
    let (sender, events) = mpsc::channel(4096);
    let dial = Arc::new(GrpcDialer::new(TransportSecurity::Insecure));
    let starting =
        StartingConsensus::with_renewal(&config, store, dial, gate, sender, renewal).expect("a machine");
    serve_peers(listener, &TransportSecurity::Insecure, starting.service(), starting.lifeline_acceptor());
    let group = starting.start().await.expect("Raft starts");
    Member { group, events, _dir: dir }
}

/// A real follower whose leader is the test. Each append binds it to that leader for 5 s.
pub struct Follower {
    pub member: Member,
    client: PeerClient<Channel>,
    /// The leader's peer port, to which the follower opens its lifelines.
    pub leader: TcpListener,
}

impl Follower {
    pub async fn start() -> Self {
        Self::renewing(ConnectionRenewalAges::DEFAULT).await
    }

    async fn renewing(renewal: ConnectionRenewalAges) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let leader = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let peers = [address, leader.local_addr().expect("its address")];
        let member = start_member_with_renewal("az-a", listener, peers, [4_000, 5_000], true, renewal).await;
        let client = PeerClient::connect(format!("http://{address}")).await.expect("a connection");
        let mut follower = Self { member, client, leader };
        let ids = vec![follower.me(), LEADER];
        let node = |name: &str, peer: SocketAddr| RaftNode {
            name: name.into(),
            peer: peer.to_string(),
            ..Default::default()
        };
        let nodes = [(ids[0], node("az-a", peers[0])), (LEADER, node("az-b", peers[1]))].into();
        let membership = Membership { configs: vec![Voters { ids }], nodes };
        let first = Entry {
            log_id: Some(LogId { term: 1, index: 0 }),
            payload: Some(entry::Payload::Membership(membership)),
        };
        follower.append(vec![first]).await.expect("the first append");
        follower
    }

    fn me(&self) -> u64 {
        self.member.group.incarnation().0
    }

    fn envelope(&self) -> Envelope {
        Envelope {
            cluster: "edge".into(),
            group: GROUP.to_bytes(),
            from: LEADER,
            to: self.me(),
            ..Default::default()
        }
    }

    async fn append(&mut self, entries: Vec<Entry>) -> Result<(), tonic::Status> {
        let prev_log_id = entries.is_empty().then_some(LogId { term: 1, index: 0 });
        let request = AppendRequest {
            envelope: Some(self.envelope()),
            vote: Some(RaftVote { term: 1, voted_for: LEADER, committed: true }),
            prev_log_id,
            entries,
            leader_commit: Some(LogId { term: 1, index: 0 }),
        };
        let answer = self.client.append(request).await?.into_inner();
        assert_eq!(answer.granted_ms, 5_000, "{answer:?}");
        Ok(())
    }

    /// Returns true if the follower grants a pre-vote to a candidate that has seen the leader of `ended_term` exit.
    async fn would_vote(&mut self, ended_term: u64) -> bool {
        let request = VoteRequest {
            envelope: Some(Envelope { from: 98, ..self.envelope() }),
            vote: Some(RaftVote { term: 2, voted_for: 98, committed: false }),
            last_log_id: Some(LogId { term: 1, index: 0 }),
            leadership_transfer: false,
            ended_term,
        };
        self.client.pre_vote(request).await.expect("an answer").into_inner().granted
    }

    /// Accepts the follower's next lifeline and confirms it. The byte 6 is the confirmation.
    async fn accept_lifeline(&mut self) -> TcpStream {
        let mut stream = self.accept_unconfirmed().await;
        stream.write_all(&[6]).await.expect("the byte");
        stream
    }

    /// Accepts the follower's next lifeline, but does not confirm it.
    async fn accept_unconfirmed(&mut self) -> TcpStream {
        let accept = async {
            loop {
                let (mut stream, _) = self.leader.accept().await.expect("a connection");
                let mut preface = [0; 24];
                // Skip other connections: reports and vote requests use this port too.
                if stream.read_exact(&mut preface).await.is_err() || preface != PREFACE {
                    continue;
                }
                let length = usize::from(stream.read_u16().await.expect("a length"));
                let mut greeting = vec![0; length];
                stream.read_exact(&mut greeting).await.expect("a greeting");
                let greeting = LifelineGreeting::decode(&greeting[..]).expect("a greeting");
                let envelope = greeting.envelope.expect("an envelope");
                assert_eq!((envelope.from, envelope.to, greeting.term), (self.me(), LEADER, 1));
                return stream;
            }
        };
        tokio::time::timeout(BOUND, accept).await.expect("a lifeline")
    }

    /// Waits until the follower has a confirmed lifeline.
    async fn wait_for_lifeline(&self) {
        let held = async {
            while self.member.group.lifeline_count() != 1 {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(BOUND, held).await.expect("the follower holds a lifeline");
    }

    /// Waits until the follower reports that its leader has died, and returns that leader's term.
    async fn wait_for_leader_death(&mut self) -> Term {
        let seen = async {
            loop {
                if let Event::LeaderDied { term } = self.member.events.recv().await.expect("an event") {
                    return term;
                }
            }
        };
        tokio::time::timeout(BOUND, seen).await.expect("a LeaderDied event")
    }

    fn saw_leader_death(&mut self) -> bool {
        std::iter::from_fn(|| self.member.events.try_recv().ok())
            .any(|e| matches!(e, Event::LeaderDied { .. }))
    }
}

/// If the leader is alive after all, the follower accepts its appends again and enters quarantine.
#[tokio::test]
async fn a_fin_releases_the_followers_promise() {
    let mut f = Follower::start().await;
    assert!(!f.would_vote(1).await, "bound for 5 s");
    let stream = f.accept_lifeline().await;
    f.wait_for_lifeline().await;
    drop(stream);
    assert_eq!(f.wait_for_leader_death().await, Term(1));
    assert!(f.would_vote(1).await, "the voter and the candidate have both seen the FIN");
    assert!(!f.would_vote(0).await, "the candidate has not seen the FIN");
    let refused = f.append(Vec::new()).await.expect_err("an append from the dead leader");
    assert_eq!(refused.code(), Code::Unavailable);
    assert!(refused.message().contains("has ended"), "{refused}");
    // The follower campaigns with a pre-vote. The request goes to the leader's address, because there is no other
    // member.
    f.member.group.campaign(Term(1), Duration::ZERO).await;
    assert!(f.member.group.view().campaigned_at.is_some());
    assert_eq!(f.member.group.view().term, Term(1), "an unanswered pre-vote starts no term");

    let healed = async {
        while f.append(Vec::new()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(BOUND, healed).await.expect("it hears its leader again");
    assert!(f.member.group.in_quarantine());
    let refused = f.client.pre_vote(VoteRequest { envelope: Some(f.envelope()), ..Default::default() }).await;
    assert!(refused.expect_err("a vote").message().contains("quarantine"));
}

#[tokio::test]
async fn a_reset_or_data_proves_no_exit() {
    let mut f = Follower::start().await;
    for broken in ["a reset", "a word"] {
        let mut stream = f.accept_lifeline().await;
        f.wait_for_lifeline().await;
        if broken == "a reset" {
            rustix::net::sockopt::set_socket_linger(&stream, Some(Duration::ZERO)).expect("an option");
        } else {
            stream.write_all(b"!").await.expect("the byte is sent");
        }
        drop(stream);
    }
    // The follower opens a third lifeline, so it has handled the end of the first two. Neither counted as an exit.
    let _stream = f.accept_lifeline().await;
    f.wait_for_lifeline().await;
    assert!(!f.saw_leader_death());
    assert!(!f.would_vote(1).await);
    f.append(Vec::new()).await.expect("it hears its leader");
}

/// Returns true if the other end has not closed the connection.
fn is_open(stream: &TcpStream) -> bool {
    matches!(stream.try_read(&mut [0]), Err(error) if error.kind() == std::io::ErrorKind::WouldBlock)
}

#[tokio::test]
async fn a_renewed_lifeline_overlaps_the_old_one() {
    let renewal =
        ConnectionRenewalAges { lifeline: Duration::from_millis(300), ..ConnectionRenewalAges::DEFAULT };
    let mut f = Follower::renewing(renewal).await;
    let mut old = f.accept_lifeline().await;
    for _ in 0..3 {
        // The follower keeps the old lifeline while the new one is unconfirmed, even if it handles appends meanwhile.
        let mut new = f.accept_unconfirmed().await;
        f.wait_for_lifeline().await;
        f.append(Vec::new()).await.expect("it hears its leader");
        assert!(is_open(&old), "the old one is held until the new one is");
        new.write_all(&[6]).await.expect("the byte");
        let read = tokio::time::timeout(BOUND, old.read(&mut [0]))
            .await
            .expect("the follower closes the old lifeline");
        assert!(!matches!(read, Ok(1..)), "{read:?}");
        assert!(is_open(&new));
        old = new;
    }
    assert!(!f.saw_leader_death(), "a renewal must not count as the leader's exit");
    // A FIN on the old lifeline still counts while the next one is being opened.
    let next = f.accept_unconfirmed().await;
    drop(old);
    assert_eq!(f.wait_for_leader_death().await, Term(1));
    drop(next);
}

/// A follower that cannot renew its lifeline closes it at the maximum age.
#[tokio::test]
async fn an_expired_lifeline_proves_no_exit() {
    let ends = Duration::from_millis(1500);
    let renewal = ConnectionRenewalAges {
        lifeline: Duration::from_millis(300),
        max_age: ends,
        ..ConnectionRenewalAges::DEFAULT
    };
    let mut f = Follower::renewing(renewal).await;
    let mut old = f.accept_lifeline().await;
    f.wait_for_lifeline().await;
    // From here on, the leader keeps the old lifeline but confirms no new one.
    let read =
        tokio::time::timeout(BOUND, old.read(&mut [0])).await.expect("the follower closes the old lifeline");
    assert!(!matches!(read, Ok(1..)), "{read:?}");
    assert!(!f.saw_leader_death(), "an expiry must not count as the leader's exit");
    f.append(Vec::new()).await.expect("it hears its leader");
    assert!(!f.would_vote(1).await, "the follower is still bound to its leader");
    // The follower gets a lifeline again once the leader confirms one. Its abandoned attempts are still in the accept
    // queue, so confirm them all.
    let mut streams = Vec::new();
    while f.member.group.lifeline_count() != 1 {
        let mut next = f.accept_unconfirmed().await;
        let _ = next.write_all(&[6]).await;
        streams.push(next);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A peer that responds to every report with the false claim that the sender was removed. It implements no other call.
struct Liar;

macro_rules! impl_peer_for_liar {
    ($($method:ident: $request:ident -> $response:ident),* $(,)?) => {
        #[tonic::async_trait]
        impl vipd_api::proto::peer_server::Peer for Liar {
            async fn report(
                &self,
                _: tonic::Request<vipd_api::proto::ReportRequest>,
            ) -> Result<tonic::Response<vipd_api::proto::ReportResponse>, tonic::Status> {
                let removed_at = Some(1 << 40);
                Ok(tonic::Response::new(vipd_api::proto::ReportResponse {
                    removed_at,
                    ..Default::default()
                }))
            }
            $(async fn $method(
                &self,
                _: tonic::Request<vipd_api::proto::$request>,
            ) -> Result<tonic::Response<vipd_api::proto::$response>, tonic::Status> {
                Err(tonic::Status::unimplemented("it only lies"))
            })*
        }
    };
}

impl_peer_for_liar! {
    hello: HelloRequest -> HelloResponse,
    form: FormRequest -> FormResponse,
    join: JoinRequest -> JoinResponse,
    append: AppendRequest -> AppendResponse,
    vote: VoteRequest -> VoteResponse,
    pre_vote: VoteRequest -> VoteResponse,
    snapshot: SnapshotRequest -> SnapshotResponse,
    transfer: TransferRequest -> TransferResponse,
    forward: ForwardRequest -> ForwardResponse,
}

#[tokio::test]
async fn fault_65_a_led_member_ignores_a_false_removal() {
    let Follower { member, mut client, leader } = Follower::start().await;
    let incoming = tokio_stream::wrappers::TcpListenerStream::new(leader);
    let liar = vipd_api::proto::peer_server::PeerServer::new(Liar);
    tokio::spawn(tonic::transport::Server::builder().add_service(liar).serve_with_incoming(incoming));
    let append = AppendRequest {
        envelope: Some(Envelope {
            cluster: "edge".into(),
            group: GROUP.to_bytes(),
            from: LEADER,
            to: member.group.incarnation().0,
            ..Default::default()
        }),
        vote: Some(RaftVote { term: 1, voted_for: LEADER, committed: true }),
        prev_log_id: Some(LogId { term: 1, index: 0 }),
        leader_commit: Some(LogId { term: 1, index: 0 }),
        ..AppendRequest::default()
    };
    // The follower reports once a second, so it receives at least three false responses.
    let begun = vipd_runtime::clock::now();
    while vipd_runtime::clock::now().since(begun) < Duration::from_millis(3_500) {
        client.append(append.clone()).await.expect("it hears its leader");
        assert_eq!(member.group.view().removal_index, None, "a member with a leader ignores the removal");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // Without a leader, the follower believes the claim. This proves that the claim reached it before, too.
    let removal = async {
        while member.group.view().removal_index.is_none() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(BOUND, removal).await.expect("a member without a leader accepts the removal");
}

/// Starts two real members. Returns the leader, the follower and the leader's address.
async fn pair() -> (Member, Member, SocketAddr) {
    let a = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let b = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let peers = [a.local_addr().expect("its address"), b.local_addr().expect("its address")];
    let election = [500, 1_000];
    let (a, b) = tokio::join!(
        start_member("az-a", a, peers, election, false),
        start_member("az-b", b, peers, election, false)
    );
    if first_leads(&a.group, &b.group, BOUND).await { (a, b, peers[0]) } else { (b, a, peers[1]) }
}

/// Opens a lifeline with `greeting`. Returns the connection, and the result of reading the confirmation.
async fn greet(address: SocketAddr, greeting: &LifelineGreeting) -> (TcpStream, std::io::Result<u8>) {
    let mut stream = TcpStream::connect(address).await.expect("a connection");
    let greeting = greeting.encode_to_vec();
    let length = u16::try_from(greeting.len()).expect("short").to_be_bytes();
    stream.write_all(&[&PREFACE[..], &length, &greeting].concat()).await.expect("the greeting is sent");
    let byte = tokio::time::timeout(BOUND, stream.read_u8()).await.expect("an answer, or an end");
    (stream, byte)
}

/// The leader closes a lifeline only with a reset, because a FIN would mean that it has exited.
#[tokio::test]
async fn a_leader_holds_only_valid_lifelines() {
    let (leader, follower, address) = pair().await;
    let view = leader.group.view();
    let group = {
        let mut client = PeerClient::connect(format!("http://{address}")).await.expect("a connection");
        let hello = vipd_api::proto::HelloRequest { cluster: "edge".into(), ..Default::default() };
        client.hello(hello).await.expect("an answer").into_inner().group
    };
    let envelope = Envelope {
        cluster: "edge".into(),
        group,
        from: follower.group.incarnation().0,
        to: leader.group.incarnation().0,
        ..Default::default()
    };
    let right = LifelineGreeting { envelope: Some(envelope.clone()), term: view.term.0 };
    let with = |envelope| LifelineGreeting { envelope: Some(envelope), ..right.clone() };
    let wrong = [
        with(Envelope { cluster: "other".into(), ..envelope.clone() }),
        with(Envelope { group: super::GROUP.to_bytes(), ..envelope.clone() }),
        with(Envelope { to: envelope.to ^ 1, ..envelope.clone() }),
        with(Envelope { from: 5, ..envelope.clone() }),
        with(Envelope { from: envelope.to, ..envelope.clone() }),
        LifelineGreeting { term: view.term.0 + 1, ..right.clone() },
        LifelineGreeting { envelope: None, ..right.clone() },
    ];
    for greeting in wrong {
        let (_, byte) = greet(address, &greeting).await;
        assert!(byte.is_err(), "{greeting:?}");
    }
    assert_eq!(leader.group.lifeline_count(), 1);

    // The leader holds four lifelines per incarnation: here the follower's own and three of these. Each further one
    // evicts the oldest.
    let mut held = Vec::new();
    for _ in 0..5 {
        let (stream, byte) = greet(address, &right).await;
        assert_eq!(byte.expect("the byte"), 6);
        held.push(stream);
    }
    assert!(leader.group.lifeline_count() <= 4);
    for stream in &mut held[..1] {
        let ended = tokio::time::timeout(BOUND, stream.read_u8()).await.expect("it is given up");
        let error = ended.expect_err("no byte");
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "expected a reset, not a FIN: {error}");
    }
    // The leader drops a lifeline when the other end sends data or closes it.
    held[4].write_all(b"!").await.expect("the byte is sent");
    let error = tokio::time::timeout(BOUND, held[4].read_u8()).await.expect("it is given up");
    assert_eq!(error.expect_err("no byte").kind(), std::io::ErrorKind::ConnectionReset);
    drop(held);
    let only_its_own = async {
        while leader.group.lifeline_count() > 1 || follower.group.lifeline_count() != 1 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(BOUND, only_its_own).await.expect("the others are gone");
    assert_eq!(leader.group.view().term, view.term, "none of this may cause an election");
}

#[tokio::test]
async fn a_lifeline_outlives_the_leaders_runtime() {
    // Run the leader in its own runtime, which then shuts down while the process keeps running.
    let (tell, told) = std::sync::mpsc::channel();
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let running = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let (leader, follower, address) = pair().await;
            let hello = vipd_api::proto::HelloRequest { cluster: "edge".into(), ..Default::default() };
            let mut client = PeerClient::connect(format!("http://{address}")).await.expect("a connection");
            let group = client.hello(hello).await.expect("an answer").into_inner().group;
            let from = follower.group.incarnation().0;
            let Incarnation(to) = leader.group.incarnation();
            let envelope = Envelope { cluster: "edge".into(), group, from, to, ..Default::default() };
            let term = leader.group.view().term.0;
            tell.send((address, LifelineGreeting { envelope: Some(envelope), term })).expect("it waits");
            let _ = stopped.await;
        });
    });
    let (address, greeting) =
        tokio::task::spawn_blocking(move || told.recv().expect("a pair")).await.expect("no panic");
    let (mut stream, byte) = greet(address, &greeting).await;
    assert_eq!(byte.expect("the byte"), 6);
    stop.send(()).expect("it runs");
    tokio::task::spawn_blocking(move || running.join().expect("no panic")).await.expect("no panic");
    assert!(TcpStream::connect(address).await.is_err(), "nobody listens any more");
    let read = tokio::time::timeout(Duration::from_millis(300), stream.read_u8()).await;
    assert!(read.is_err(), "the lifeline closed before the process exited: {read:?}");
}

/// Returns the kind of the kernel's pending timer for the connection from `local` to `remote`. 02 is the keepalive
/// timer (proc_net_tcp.txt).
fn timer(local: SocketAddr, remote: SocketAddr) -> Option<String> {
    let hex = |address: SocketAddr| format!("0100007F:{:04X}", address.port());
    let table = std::fs::read_to_string("/proc/self/net/tcp").expect("the kernel's connections");
    let of_this = |line: &&str| {
        let mut fields = line.split_whitespace().skip(1);
        fields.next() == Some(&hex(local)) && fields.next() == Some(&hex(remote))
    };
    let line = table.lines().find(of_this)?;
    Some(line.split_whitespace().nth(5)?.split(':').next()?.to_owned())
}

/// A host that loses power sends no FIN. Without keepalive probes, the leader would count its lifeline for ever.
#[tokio::test]
async fn a_silent_lifeline_is_probed() {
    let (leader, follower, address) = pair().await;
    let mut client = PeerClient::connect(format!("http://{address}")).await.expect("a connection");
    let hello = vipd_api::proto::HelloRequest { cluster: "edge".into(), ..Default::default() };
    let group = client.hello(hello).await.expect("an answer").into_inner().group;
    let (from, to) = (follower.group.incarnation().0, leader.group.incarnation().0);
    let envelope = Envelope { cluster: "edge".into(), group, from, to, ..Default::default() };
    let greeting = LifelineGreeting { envelope: Some(envelope), term: leader.group.view().term.0 };
    let (stream, byte) = greet(address, &greeting).await;
    assert_eq!(byte.expect("the byte"), 6);
    let here = stream.local_addr().expect("its address");
    let probed = async {
        // The retransmission timer is pending instead, until the confirmation is acknowledged.
        while timer(address, here).as_deref() != Some("02") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(BOUND, probed).await.expect("the leader's end is probed");
}
