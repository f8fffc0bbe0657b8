//! The local certificate and key, the trusted CAs and the revocation lists. A reload replaces them atomically.

mod exchange;
mod kept;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use rustls::client::Resumption;
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

pub use self::exchange::{CrlFetchOutcome, PeerCrlOffer};
use self::exchange::{CrlFetchTracker, OwnCrlOffer};
use self::kept::CrlHistoryFingerprint;
pub use self::kept::kept_lists;
use super::error::{TlsLoadError, TransportConnectError};
use super::expiry::CertificateLifetime;
use super::identity::{AccessRole, CallerPrincipal, CertificateIdentity, ListenerPortKind};
use super::lists::ParsedCrl;
use super::material::{TlsFilePaths, TlsFileVersions, TlsMaterial};
use super::sessions::{OpenTlsSessions, TlsSession};
use super::verify::{ClientCertificateVerifier, ExpectedPeer, ServerCertificateVerifier, provider};
use super::wire::MaybeTlsStream;
use vipd_config::Config;
use vipd_model::{Name, WallMs};
use vipd_runtime::{background, clock, dns};

/// The delay between the connection attempts if a name has several addresses. A member in another zone answers within a
/// few milliseconds, so one attempt is usually enough. All attempts fit within the 500 ms connect timeout between
/// members.
const STAGGER: Duration = Duration::from_millis(50);

/// The maximum number of addresses to try per host name. A few are enough, because a member's host name refers to a
/// single host, which has one address per IP family.
const ADDRESSES_MAX: usize = 4;

/// How long to keep a rejected client's connection open, so that the client can read the TLS alert.
const LINGER: Duration = Duration::from_millis(500);

/// The maximum number of bytes to drain from a rejected client. This covers everything that a client sends before it
/// reads the alert: its part of the handshake, and one request.
const LINGER_BYTES: u64 = 64 * 1024;

/// The certificate, key, CAs and revocation lists that are currently in use.
#[derive(Debug)]
pub struct TlsCredentials {
    files: TlsFilePaths,
    expected_holder: ExpectedCertificateHolder,
    active: RwLock<Arc<ActiveTlsState>>,
    /// Held while the next `ready` is built from the current one, so that a concurrent change loses no list.
    changing: Mutex<()>,
    changed: watch::Sender<()>,
    sessions: OpenTlsSessions,
    offered: Mutex<OwnCrlOffer>,
    fetched: Mutex<CrlFetchTracker>,
    saved: Mutex<Option<CrlHistoryFingerprint>>,
    /// What was wrong with the lists in the data directory at the start.
    damage: Option<String>,
}

/// Whose certificate the file must contain.
#[derive(Clone, PartialEq, Eq, Debug)]
enum ExpectedCertificateHolder {
    /// The certificate of this member.
    Member { cluster: Name, name: Name },
    /// The certificate of any operator or viewer.
    Person,
}

#[derive(Debug)]
struct ActiveTlsState {
    /// The version of the files, taken just before they were read.
    version: TlsFileVersions,
    material: TlsMaterial,
    peer: Arc<ServerConfig>,
    operators: Arc<ServerConfig>,
}

impl TlsCredentials {
    /// Loads the files of a member.
    pub fn of_member(files: TlsFilePaths, cluster: &Name, name: &Name) -> Result<Self, TlsLoadError> {
        Self::load(files, ExpectedCertificateHolder::Member { cluster: cluster.clone(), name: name.clone() })
    }

    /// Loads the TLS files of an operator or a viewer. The cluster name is taken from the certificate.
    pub fn of_person(files: TlsFilePaths) -> Result<Self, TlsLoadError> {
        Self::load(files, ExpectedCertificateHolder::Person)
    }

    fn load(files: TlsFilePaths, expected_holder: ExpectedCertificateHolder) -> Result<Self, TlsLoadError> {
        let (version, material) = read(&files, &expected_holder)?;
        Ok(Self {
            files,
            expected_holder,
            offered: Mutex::new(OwnCrlOffer::new(material.revocations())),
            active: RwLock::new(Arc::new(ActiveTlsState::new(version, material)?)),
            changing: Mutex::default(),
            changed: watch::Sender::default(),
            sessions: OpenTlsSessions::default(),
            fetched: Mutex::default(),
            saved: Mutex::default(),
            damage: None,
        })
    }

    /// Reloads the files, and ends the connections that they no longer allow. If anything is wrong with the files, the old
    /// credentials stay in use. The revocations of earlier lists stay in force.
    pub fn reload(&self) -> Result<(), TlsLoadError> {
        let (version, mut material) = read(&self.files, &self.expected_holder)?;
        let _changing = self.changing.lock();
        material.add_lists(self.active().material.revocations().all().cloned());
        material.refuse_own_revocation(&self.files)?;
        material.prune_lists();
        self.replace(ActiveTlsState::new(version, material)?);
        self.announce_lists();
        self.fetched.lock().on_reload();
        for doubt in self.list_doubts() {
            tracing::warn!("{doubt}");
        }
        Ok(())
    }

    /// Checks that a member would start with `files`, and returns their [`validity`](Self::validity). The revocation lists
    /// in memory stand in for those in the data directory.
    pub fn check_start(
        &self,
        files: TlsFilePaths,
        config: &Config,
    ) -> Result<(WallMs, WallMs), TlsLoadError> {
        let wanted = ExpectedCertificateHolder::Member {
            cluster: config.cluster.clone(),
            name: config.member.clone(),
        };
        let (_, mut material) = read(&files, &wanted)?;
        material.add_lists(self.active().material.revocations().all().cloned());
        material.refuse_own_revocation(&files)?;
        Ok((material.from, material.until))
    }

    /// Puts `lists` in force. Returns true if one of them was news. [`Self::settle_lists`] has to follow.
    fn add_lists(&self, lists: Vec<Arc<ParsedCrl>>) -> Result<bool, rustls::Error> {
        let before = self.active();
        let mut material = before.material.clone();
        let has_news = material.add_lists(lists);
        if has_news {
            self.replace(ActiveTlsState::new(before.version.clone(), material)?);
        }
        Ok(has_news)
    }

    /// Drops the lists that the added ones have made needless, and announces the result.
    fn settle_lists(&self) -> Result<(), rustls::Error> {
        let before = self.active();
        if before.material.revocations().needs_pruning() {
            let mut material = before.material.clone();
            material.prune_lists();
            self.replace(ActiveTlsState::new(before.version.clone(), material)?);
            self.announce_lists();
        }
        Ok(())
    }

    /// Offers the lists in force to the other members, and has them saved.
    fn announce_lists(&self) {
        let next = OwnCrlOffer::new(self.active().material.revocations());
        let _former_lists = self.offered.lock().advance(next);
        self.changed.send_replace(());
    }

    fn replace(&self, ready: ActiveTlsState) {
        let ready = Arc::new(ready);
        // Free the old lists only after the lock is released, because every handshake takes that lock.
        let _old = std::mem::replace(&mut *self.active.write(), Arc::clone(&ready));
        self.sessions.verify_again(&ready.material.chain_verifier);
    }

    /// Returns a warning for each list in `tls.crl` that should be verifiable and is not.
    pub(super) fn list_doubts(&self) -> Vec<String> {
        self.active().material.revocations().doubts.clone()
    }

    /// Returns what was wrong with the revocation lists at the start. vipd loads them before it has a log.
    pub fn start_warnings(&self) -> Vec<String> {
        self.damage.iter().cloned().chain(self.list_doubts()).collect()
    }

    /// Whether a file has changed since it was read.
    pub fn are_outdated(&self) -> bool {
        self.files.version() != self.active().version
    }

    fn active(&self) -> Arc<ActiveTlsState> {
        Arc::clone(&self.active.read())
    }

    /// The identity in the certificate.
    pub fn identity(&self) -> CertificateIdentity {
        self.active().material.identity.clone()
    }

    /// The serial number of the certificate.
    pub fn serial(&self) -> String {
        self.active().material.serial.clone()
    }

    /// Returns the start and end of the period in which every certificate in the chain is valid.
    pub fn validity(&self) -> (WallMs, WallMs) {
        let ready = self.active();
        (ready.material.from, ready.material.until)
    }

    pub fn ca_lifetime(&self) -> Option<CertificateLifetime> {
        self.active().material.ca
    }

    /// Returns when the first CA should have issued its next revocation list, or `None` if no list says so.
    pub fn next_list(&self) -> Option<WallMs> {
        self.active().material.revocations().next_update()
    }

    /// Performs the handshake with a client on one of the ports, without a deadline. A refused client gets a TLS alert,
    /// and a moment to read it.
    pub async fn accept(
        &self,
        port: ListenerPortKind,
        stream: TcpStream,
    ) -> Result<(MaybeTlsStream, CallerPrincipal), TransportConnectError> {
        let ready = self.active();
        let config = match port {
            ListenerPortKind::Peer => &ready.peer,
            ListenerPortKind::Operators => &ready.operators,
        };
        let accept = TlsAcceptor::from(Arc::clone(config)).accept(stream).into_fallible();
        let stream = match accept.await {
            Ok(stream) => stream,
            Err((error, stream)) => {
                linger(stream).await;
                return Err(TransportConnectError::Handshake(error));
            }
        };
        let (wire, identity) = self.register(stream.into(), &ready)?;
        Ok((wire, CallerPrincipal::Proven(identity)))
    }

    /// Connects to the member at `address` (`host:port`), without a deadline.
    pub async fn connect(
        &self,
        whom: ExpectedPeer,
        address: &str,
    ) -> Result<MaybeTlsStream, TransportConnectError> {
        let ready = self.active();
        let config = client(&ready.material, whom)
            .map_err(|e| TransportConnectError::Handshake(io::Error::other(e)))?;
        let tcp = tcp(address).await?;
        // This server name is a placeholder that is neither sent nor verified. The server is identified by the URI in
        // its certificate instead.
        let name = ServerName::IpAddress(std::net::Ipv4Addr::UNSPECIFIED.into());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp).await;
        let (wire, _) = self.register(stream.map_err(TransportConnectError::Handshake)?.into(), &ready)?;
        Ok(wire)
    }

    /// Records a connection whose handshake has used `ready`, so that a later revocation ends it.
    fn register(
        &self,
        stream: TlsStream<TcpStream>,
        ready: &Arc<ActiveTlsState>,
    ) -> Result<(MaybeTlsStream, CertificateIdentity), TransportConnectError> {
        // This should not fail, because the verifier has just parsed the same certificate.
        let session = stream.get_ref().1.peer_certificates().and_then(TlsSession::new).ok_or_else(|| {
            TransportConnectError::Handshake(io::Error::other(rustls::Error::NoCertificatesPresented))
        })?;
        let session = Arc::new(session);
        self.sessions.add(&session);
        // A list may have arrived during the handshake.
        let current = self.active();
        if !Arc::ptr_eq(ready, &current) {
            session.verify_again(&current.material.chain_verifier);
        }
        let identity = session.identity.clone();
        Ok((MaybeTlsStream::Tls(Box::new(stream), session), identity))
    }
}

impl ActiveTlsState {
    fn new(version: TlsFileVersions, material: TlsMaterial) -> Result<Self, rustls::Error> {
        let peer = server(&material, ListenerPortKind::Peer)?;
        let operators = server(&material, ListenerPortKind::Operators)?;
        Ok(Self { version, peer, operators, material })
    }
}

fn read(
    files: &TlsFilePaths,
    wanted: &ExpectedCertificateHolder,
) -> Result<(TlsFileVersions, TlsMaterial), TlsLoadError> {
    let version = files.version();
    let material = TlsMaterial::read(files, clock::wall())?;
    let found = &material.identity;
    match wanted {
        ExpectedCertificateHolder::Member { cluster, name } => {
            let mine = CertificateIdentity {
                cluster: cluster.clone(),
                role: AccessRole::Member,
                name: name.clone(),
            };
            if *found != mine {
                return Err(wrong_holder(files, found, mine.to_string()));
            }
        }
        ExpectedCertificateHolder::Person if found.role == AccessRole::Member => {
            return Err(wrong_holder(files, found, "for operators and viewers".to_owned()));
        }
        ExpectedCertificateHolder::Person => {}
    }
    Ok((version, material))
}

fn wrong_holder(files: &TlsFilePaths, found: &CertificateIdentity, wanted: String) -> TlsLoadError {
    TlsLoadError::Other { path: files.cert.clone(), found: found.to_string(), wanted }
}

fn client(material: &TlsMaterial, whom: ExpectedPeer) -> Result<ClientConfig, rustls::Error> {
    let server = ServerCertificateVerifier {
        chain_verifier: material.chain_verifier.clone(),
        cluster: material.identity.cluster.clone(),
        whom,
        algorithms: provider().signature_verification_algorithms,
    };
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(server))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&material.key))));
    config.enable_sni = false;
    // Disable resumption, because no certificate is presented or verified in a resumed session.
    config.resumption = Resumption::disabled();
    Ok(config)
}

fn server(material: &TlsMaterial, port: ListenerPortKind) -> Result<Arc<ServerConfig>, rustls::Error> {
    let clients = ClientCertificateVerifier {
        chain_verifier: material.chain_verifier.clone(),
        cluster: material.identity.cluster.clone(),
        port,
    };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(clients))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&material.key))));
    config.alpn_protocols = vec![b"h2".to_vec()];
    // Disable session resumption. Otherwise a client could resume a session after its certificate was revoked.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(Arc::new(config))
}

async fn tcp(address: &str) -> Result<TcpStream, TransportConnectError> {
    let addresses = dns::lookup_with_port(address).await?.into_iter();
    let stream = first_to_connect(addresses.take(ADDRESSES_MAX)).await.map_err(TransportConnectError::Tcp)?;
    // Disable Nagle's algorithm, which would delay small messages such as votes.
    stream.set_nodelay(true).map_err(TransportConnectError::Tcp)?;
    Ok(stream)
}

/// Tries `addresses` concurrently, and returns the first connection that succeeds. With sequential attempts, one
/// unresponsive address would use up the deadline. An example is an IPv6 address behind a firewall that allows only
/// IPv4.
async fn first_to_connect(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let attempts = addresses.zip(0..).map(|(address, before)| async move {
        tokio::time::sleep(STAGGER * before).await;
        TcpStream::connect(address).await
    });
    let mut attempts: FuturesUnordered<_> = attempts.collect();
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    while let Some(attempt) = attempts.next().await {
        match attempt {
            Ok(stream) => return Ok(stream),
            Err(error) => failed = error,
        }
    }
    Err(failed)
}

/// Gives a refused client time to read the alert. If the connection were closed with unread data, TCP would reset it,
/// and the alert would be lost.
async fn linger(mut stream: TcpStream) {
    let drain = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(LINGER_BYTES), &mut tokio::io::sink()).await
    };
    let _ = tokio::time::timeout(LINGER, drain).await;
}

/// Whether connections to a member use mutual TLS or plain TCP.
#[derive(Clone, Debug)]
pub enum TransportSecurity {
    /// Without TLS (`tls.insecure`).
    Insecure,
    Mutual(Arc<TlsCredentials>),
}

impl TransportSecurity {
    /// Loads and validates a member's TLS files, together with the revocation lists in its data directory.
    pub fn of_member(config: &Config) -> Result<Self, TlsLoadError> {
        let Some(files) = TlsFilePaths::of(&config.tls) else { return Ok(TransportSecurity::Insecure) };
        let mut credentials = TlsCredentials::of_member(files, &config.cluster, &config.member)?;
        let mut restore = || credentials.restore_lists(&config.data_dir);
        // A host that cannot start a thread still needs the lists.
        background::run(&mut restore).unwrap_or_else(|_| restore())?;
        Ok(TransportSecurity::Mutual(Arc::new(credentials)))
    }

    pub async fn accept(
        &self,
        port: ListenerPortKind,
        stream: TcpStream,
    ) -> Result<(MaybeTlsStream, CallerPrincipal), TransportConnectError> {
        match self {
            TransportSecurity::Insecure => Ok((MaybeTlsStream::Plain(stream), CallerPrincipal::Unproven)),
            TransportSecurity::Mutual(credentials) => credentials.accept(port, stream).await,
        }
    }

    /// Connects within `deadline`. With TLS the other end has to prove that it is the expected member.
    pub async fn connect(
        &self,
        whom: ExpectedPeer,
        address: &str,
        deadline: Duration,
    ) -> Result<MaybeTlsStream, TransportConnectError> {
        let connect = async {
            match self {
                TransportSecurity::Insecure => tcp(address).await.map(MaybeTlsStream::Plain),
                TransportSecurity::Mutual(credentials) => credentials.connect(whom, address).await,
            }
        };
        tokio::time::timeout(deadline, connect).await.unwrap_or(Err(TransportConnectError::Timeout(deadline)))
    }

    pub fn credentials(&self) -> Option<&Arc<TlsCredentials>> {
        match self {
            TransportSecurity::Insecure => None,
            TransportSecurity::Mutual(credentials) => Some(credentials),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a listener that drops new connections, and the connections that fill its accept queue.
    async fn silent_listener() -> (tokio::net::TcpListener, Vec<TcpStream>) {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        while let Ok(stream) = tokio::time::timeout(STAGGER, TcpStream::connect(address)).await {
            waiting.push(stream.unwrap());
        }
        (listener, waiting)
    }

    #[tokio::test]
    async fn a_silent_address_is_skipped() {
        let (silent, _waiting) = silent_listener().await;
        let open = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), open.local_addr().unwrap()];
        let within =
            tokio::time::timeout(Duration::from_millis(500), first_to_connect(addresses.into_iter()));
        assert_eq!(within.await.unwrap().unwrap().peer_addr().unwrap(), addresses[1]);
    }

    #[tokio::test]
    async fn a_failed_connect_returns_the_attempts_error() {
        let free = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let refused = first_to_connect([free].into_iter()).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
        assert!(first_to_connect(std::iter::empty()).await.is_err());
    }
}
