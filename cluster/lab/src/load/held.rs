//! Clients that keep their connections open, as browsers and connection pools do, and record which ones are lost.
//!
//! Every fourth client is silent: it only listens after its first request, like a database's subscriber. Only a reset
//! tells such a client that its connection is gone.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::bail;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A connection counts as hung if its last request gets no response within this time. This covers the kernel's
/// retransmissions after 0.2, 0.6, 1.4 and 3 s.
const HANG_TIMEOUT: Duration = Duration::from_millis(3_500);
/// At most this many connections are opened at once, or send their last request at once. HAProxy's accept queue is
/// longer.
const MAX_CONCURRENT: usize = 256;
/// The range of source ports for held connections. The ephemeral range of the clients' hosts begins above it, so short
/// requests never use these ports.
const FIRST_PORT: usize = 1_024;
pub(crate) const LAST_PORT: u16 = 23_023;
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n";

/// Connections to one address.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub target: SocketAddr,
    pub count: usize,
    /// How long each connection is idle between two requests.
    pub every: Duration,
}

/// Open connections, on a thread of their own.
pub struct Clients {
    stop: watch::Sender<bool>,
    thread: JoinHandle<anyhow::Result<Seen>>,
}

/// What the clients saw.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Seen {
    pub opened: usize,
    /// The number of broken connections, by kind of error.
    pub broken: BTreeMap<String, usize>,
    /// The number of connections whose last request got no response.
    pub hung: usize,
    /// The number of silent clients that noticed the loss of their connection only at the last request. They are also
    /// counted in `broken` or `hung`.
    #[serde(default)]
    pub untold: usize,
    pub slowest: Duration,
    /// For each member, the number of clients whose last response came from that member.
    pub served_by: BTreeMap<String, usize>,
}

impl Clients {
    /// Opens the connections on a thread that first calls `enter`. Returns when each has carried a request.
    pub fn open(
        enter: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
        plan: Plan,
    ) -> anyhow::Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let (ready, is_ready) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            enter()?;
            super::runtime()?.block_on(hold(plan, stopped, ready))
        });
        let clients = Self { stop, thread };
        if is_ready.recv().is_err() {
            let seen = clients.end()?;
            bail!("not every connection could be opened: {seen:?}");
        }
        Ok(clients)
    }

    /// Sends a last request on each connection to detect the lost ones, and then closes all connections.
    pub fn end(self) -> anyhow::Result<Seen> {
        self.stop.send_replace(true);
        match self.thread.join() {
            Ok(seen) => seen,
            Err(_) => bail!("the clients' thread panicked"),
        }
    }
}

async fn hold(
    plan: Plan,
    stop: watch::Receiver<bool>,
    ready: std::sync::mpsc::Sender<()>,
) -> anyhow::Result<Seen> {
    let slots = Arc::new(Semaphore::new(MAX_CONCURRENT));
    let (answered, mut answers) = mpsc::unbounded_channel();
    let mut connections = JoinSet::new();
    for n in 1..=plan.count {
        // Spread the requests over the interval, so that some are in flight at any time.
        let first_rest = plan.every.mul_f64(n as f64 / plan.count as f64);
        let (slots, answered, stop) = (slots.clone(), answered.clone(), stop.clone());
        connections.spawn(async move {
            let mut client = Client { is_silent: n.is_multiple_of(4), ..Client::default() };
            let ended = client.run(plan, first_rest, &slots, answered, stop).await;
            (client, ended)
        });
    }
    drop(answered);
    let mut first = 0;
    while answers.recv().await.is_some() {
        first += 1;
    }
    if first == plan.count {
        let _ = ready.send(());
    }
    drop(ready);
    let mut seen = Seen { opened: first, ..Seen::default() };
    while let Some(ended) = connections.join_next().await {
        let (client, ended) = ended?;
        seen.untold += usize::from(client.is_silent && client.has_lasted && ended.is_err());
        match ended {
            Ok(()) => *seen.served_by.entry(client.served_by).or_default() += 1,
            Err(error) if error.kind() == io::ErrorKind::TimedOut => seen.hung += 1,
            Err(error) => *seen.broken.entry(format!("{:?}", error.kind())).or_default() += 1,
        }
        seen.slowest = seen.slowest.max(client.slowest);
    }
    Ok(seen)
}

#[derive(Default)]
struct Client {
    is_silent: bool,
    /// Whether the connection still seemed open at the end.
    has_lasted: bool,
    served_by: String,
    slowest: Duration,
}

impl Client {
    /// Opens one connection and uses it until `stop`. An error says why the connection ended early.
    async fn run(
        &mut self,
        plan: Plan,
        mut rest: Duration,
        slots: &Semaphore,
        answered: mpsc::UnboundedSender<()>,
        mut stop: watch::Receiver<bool>,
    ) -> io::Result<()> {
        let slot = slots.acquire().await;
        let mut stream = timeout(HANG_TIMEOUT, connect(plan.target)).await??;
        timeout(HANG_TIMEOUT, self.ask(&mut stream)).await??;
        let _ = answered.send(());
        drop((answered, slot));
        loop {
            tokio::select! {
                _ = stop.changed() => break,
                ended = wait_for_close(&stream) => return Err(ended),
                () = tokio::time::sleep(rest), if !self.is_silent => rest = plan.every,
            }
            let asked = Instant::now();
            let answer = self.ask(&mut stream);
            tokio::pin!(answer);
            tokio::select! {
                answer = &mut answer => answer?,
                _ = stop.changed() => return timeout(HANG_TIMEOUT.saturating_sub(asked.elapsed()), answer).await?,
            }
        }
        self.has_lasted = true;
        let _slot = slots.acquire().await;
        timeout(HANG_TIMEOUT, self.ask(&mut stream)).await?
    }

    async fn ask(&mut self, stream: &mut TcpStream) -> io::Result<()> {
        let asked = Instant::now();
        let mut answer = [0; 1024];
        stream.write_all(REQUEST).await?;
        let length = stream.read(&mut answer).await?;
        if length == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.slowest = self.slowest.max(asked.elapsed());
        // The lab's HAProxy answers with its member's name.
        let text = String::from_utf8_lossy(answer.get(..length).unwrap_or_default());
        text.trim().rsplit('\n').next().unwrap_or_default().clone_into(&mut self.served_by);
        Ok(())
    }
}

/// Connects from a port that no earlier connection has used. A former owner may still remember an old connection with
/// the same ports. If the route returned to that host, the host would keep the new connection's packets, and the client
/// would hang.
async fn connect(target: SocketAddr) -> io::Result<TcpStream> {
    static NEXT: AtomicUsize = AtomicUsize::new(FIRST_PORT);
    let any: IpAddr =
        if target.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    loop {
        let port = u16::try_from(NEXT.fetch_add(1, Ordering::Relaxed)).ok().filter(|port| *port <= LAST_PORT);
        let Some(port) = port else { return TcpStream::connect(target).await };
        let socket = if target.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // Share the source port with other processes, which connect to other ports of the VIP.
        socket.set_reuseaddr(true)?;
        match socket.bind((any, port).into()) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            bound => {
                bound?;
                return socket.connect(target).await;
            }
        }
    }
}

/// Waits until an idle connection is closed or reset.
async fn wait_for_close(stream: &TcpStream) -> io::Error {
    loop {
        if let Err(error) = stream.readable().await {
            return error;
        }
        match stream.try_read(&mut [0; 64]) {
            Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
            Ok(_) => return io::Error::new(io::ErrorKind::InvalidData, "an answer without a request"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return error,
        }
    }
}
