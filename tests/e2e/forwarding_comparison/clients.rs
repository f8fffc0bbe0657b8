//! The kinds of clients. A client remembers its first failure, and does nothing after it.

use std::fmt;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

use super::fragments;
use super::scene::{HOSTS, VIPS};

/// How many clients a row has. A queue of `backlog 1` holds half of them.
pub const CLIENTS: usize = 4;
/// How long a client waits. It covers the late routes and the full queues, with the retransmissions after them.
const TIMEOUT: Duration = Duration::from_secs(40);
/// How long a short client waits until a kernel acknowledges its packet. A busy machine delays HAProxy but hardly the
/// kernels, so this tolerates several lost packets and still detects a stall of five seconds.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for an open connection whose route returns to an earlier member. Without forwarding such a connection
/// hangs, because the old socket sends no reset.
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);
/// How often a client that waits for its response checks that the connection still exists.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// The pause between two consecutive clients.
const CLIENT_INTERVAL: Duration = Duration::from_millis(250);
/// The time between two keepalives, and how many may be unanswered.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(32);
const KEEPALIVES: u32 = 2;
const FIRST_KEEPALIVE: Duration = Duration::from_secs(1);
/// After this time both keepalives have been sent and answered. The kernel's timers may be an eighth late.
pub const KEEPALIVE_WAIT: Duration = Duration::from_secs(38);
/// The first of the ports that the clients' hosts reserve.
const FIRST_OWN_PORT: u16 = 10_000;
/// The size of a large body: more than one segment with any MTU, and less than HAProxy's buffer.
const LARGE: usize = 12_000;
/// The body of every response.
pub const RESPONSE: &str = "served";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// One request on a new connection.
    Short,
    /// Like `Short`, but always from the same port. The server closes first, so its kernel remembers the last
    /// connection.
    Reused,
    /// One large request on a new connection, in fragments.
    Fragmented,
    /// A handshake that waits for more than five seconds, because the accept queue is full.
    Queued,
    /// A connection from before the move that carries requests all the time.
    Long,
    /// Like `Long`, but opened before the routes of the move took effect.
    LongFromMove,
    /// An open connection from a port that has just had a connection to another member.
    LongReused,
    /// A connection from before the move that is silent until its phase.
    Idle,
    /// An idle connection that sends rare keepalives after the move.
    Keepalive,
}

impl Kind {
    /// Whether docs/OVERVIEW.md promises that a planned move fails no client of this kind. Many of them fail without
    /// forwarding, so the comparison alone would prove little.
    ///
    /// Keepalives are exempt with `bind VIP`: each host that is tried and lacks the connection loses one packet, so two
    /// such hosts use up both keepalives.
    pub fn must_all_be_served(self, frontend: Frontend) -> bool {
        !matches!((self, frontend), (Self::Fragmented | Self::Queued, _) | (Self::Keepalive, Frontend::Bound))
    }
}

/// How HAProxy listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Frontend {
    Wildcard,
    /// HAProxy binds the VIP itself.
    Bound,
    /// HAProxy binds the host's own address, and NAT redirects the VIP's port to it.
    Nat,
}

/// The host of a row's clients, and the VIP and frontend to which they connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target {
    pub frontend: Frontend,
    pub vip: IpAddr,
    pub host: &'static str,
}

impl Frontend {
    /// The first of the frontend's hundred ports.
    pub fn port(self) -> u16 {
        9_000 + 100 * self as u16
    }

    pub fn port_for_fragments(self) -> u16 {
        self.port() + 1
    }
}

impl Target {
    /// Every target has a queue of its own, so that all of its waiting clients fit in once HAProxy accepts again.
    pub fn port(self, kind: Kind) -> u16 {
        match kind {
            Kind::Queued => self.frontend.port() + 10 + self.number(),
            Kind::Fragmented => self.frontend.port_for_fragments(),
            _ => self.frontend.port(),
        }
    }

    /// Returns a client port that no other target uses. Each target has one such port in each `set`.
    pub fn own_port(self, set: u16) -> u16 {
        FIRST_OWN_PORT + 1_000 * set + 100 * self.frontend as u16 + self.number()
    }

    fn number(self) -> u16 {
        let host = HOSTS.iter().position(|host| *host == self.host).unwrap();
        (host * VIPS.len() + VIPS.iter().position(|vip| *vip == self.vip).unwrap()) as u16
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {} from {}", self.frontend, self.vip, self.host)
    }
}

pub struct Client {
    pub target: Target,
    /// This is `Ok(None)` once the client has closed its connection.
    connection: Result<Option<TcpStream>, String>,
}

/// Runs the short-lived clients of one row. Call it in the namespace of the target's host.
pub fn visit(target: Target, kind: Kind) -> Vec<Client> {
    let in_turn = |client: &dyn Fn() -> Client| {
        let paced = |_| {
            let client = client();
            std::thread::sleep(CLIENT_INTERVAL);
            client
        };
        (0..CLIENTS).map(paced).collect()
    };
    match kind {
        Kind::Reused => in_turn(&|| Client::once(target, kind, target.own_port(0))),
        Kind::Fragmented => fragments::during(target, || run_concurrently(target, kind)),
        Kind::Queued => run_burst(target),
        _ => in_turn(&|| Client::once(target, kind, 0)),
    }
}

/// Runs the clients concurrently, so that the timeouts of those that hang overlap.
fn run_concurrently(target: Target, kind: Kind) -> Vec<Client> {
    std::thread::scope(|scope| {
        let threads = [kind; CLIENTS].map(|kind| scope.spawn(move || Client::once(target, kind, 0)));
        threads.map(|thread| thread.join().unwrap()).into()
    })
}

/// Connects all clients before the first one sends. A request is one packet, because a SYN cookie is valid only for a
/// connection's first packet.
fn run_burst(target: Target) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..CLIENTS).map(|_| Client::connect(target, Kind::Queued, 0)).collect();
    for client in &mut clients {
        client.step("request", |stream| stream.write_all(head(0, "close").as_bytes()));
        client.probe(true);
    }
    for client in &mut clients {
        client.step("response", read_response);
        client.close();
    }
    clients
}

/// Sends a request on each connection, and then reads the responses. Head and body are packets of their own, and follow
/// each other so closely that they arrive in one batch.
pub fn ask(clients: &mut [Client]) {
    for (client, length) in clients.iter_mut().zip([4, 4, 4, LARGE].into_iter().cycle()) {
        let (head, body) = (head(length, "keep-alive"), vec![b'x'; length]);
        client.step("request", |stream| {
            stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&body))
        });
    }
    // Start the keepalives on all connections first, so that the clients that hang reach their timeouts together.
    clients.iter_mut().for_each(|client| client.probe(true));
    for client in clients {
        client.step("response", read_response);
        client.probe(false);
    }
}

/// Terminates the connections whose keepalives were all lost. The kernel would wait for another interval, but setting
/// the idle time makes it check at once.
pub fn judge_keepalives(clients: &mut [Client]) {
    for client in clients {
        client.step("keepalive", |stream| Ok(sockopt::set_tcp_keepidle(stream, FIRST_KEEPALIVE)?));
    }
    std::thread::sleep(CLIENT_INTERVAL);
}

impl Client {
    /// Connects from `port`, or from any port if that is 0.
    pub fn connect(target: Target, kind: Kind, port: u16) -> Self {
        let timeout = match kind {
            Kind::Short | Kind::Reused => STALL_TIMEOUT,
            Kind::LongReused => RETURN_TIMEOUT,
            _ => TIMEOUT,
        };
        let stream = connect(SocketAddr::new(target.vip, target.port(kind)), port, timeout);
        Self { target, connection: stream.map(Some).map_err(|error| format!("connect: {}", error.kind())) }
    }

    /// Sends one request, after which the server closes the connection.
    pub fn once(target: Target, kind: Kind, port: u16) -> Self {
        let length = if kind == Kind::Fragmented { LARGE } else { 4 };
        let request = head(length, "close") + &"x".repeat(length);
        let mut client = Self::connect(target, kind, port);
        if kind == Kind::Fragmented && target.vip.is_ipv4() {
            let allowed = sockopt::Ipv4PathMtuDiscovery::DONT;
            client.step("request", |stream| Ok(sockopt::set_ip_mtu_discover(stream, allowed)?));
        }
        client.probe(true);
        client.step("request", |stream| stream.write_all(request.as_bytes()));
        client.step("response", read_response);
        client.step("end", |stream| stream.read_to_end(&mut Vec::new()).map(drop));
        client.close();
        client
    }

    pub fn start_keepalives(&mut self) {
        self.step("keepalive", |stream| {
            // A user timeout would override the limit on unanswered keepalives.
            sockopt::set_tcp_user_timeout(&stream, 0)?;
            sockopt::set_tcp_keepidle(&stream, FIRST_KEEPALIVE)?;
            sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
            sockopt::set_tcp_keepcnt(&stream, KEEPALIVES)?;
            Ok(sockopt::set_socket_keepalive(stream, true)?)
        });
    }

    pub fn failure(&self) -> Option<&str> {
        self.connection.as_ref().err().map(String::as_str)
    }

    /// Switches keepalives on while a response is due. A server that acknowledges the request and then loses the
    /// address sends no reset, so each such client would otherwise wait for [`TIMEOUT`] in turn.
    fn probe(&mut self, is_on: bool) {
        self.step("keepalive", |stream| {
            sockopt::set_tcp_keepidle(&stream, PROBE_INTERVAL)?;
            sockopt::set_tcp_keepintvl(&stream, PROBE_INTERVAL)?;
            Ok(sockopt::set_socket_keepalive(stream, is_on)?)
        });
    }

    fn step(&mut self, what: &str, work: impl FnOnce(&mut TcpStream) -> io::Result<()>) {
        if let Ok(Some(stream)) = &mut self.connection
            && let Err(error) = work(stream)
        {
            self.connection = Err(format!("{what}: {}", error.kind()));
        }
    }

    fn close(&mut self) {
        if let Ok(stream) = &mut self.connection {
            *stream = None;
        }
    }
}

/// `timeout` limits how long a packet may be unacknowledged.
fn connect(to: SocketAddr, port: u16, timeout: Duration) -> io::Result<TcpStream> {
    let (family, any): (_, IpAddr) = match to {
        SocketAddr::V4(_) => (AddressFamily::INET, Ipv4Addr::UNSPECIFIED.into()),
        SocketAddr::V6(_) => (AddressFamily::INET6, Ipv6Addr::UNSPECIFIED.into()),
    };
    let begun = Instant::now();
    loop {
        // Another test's child process would otherwise keep the connection open.
        let socket = rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        sockopt::set_tcp_nodelay(&socket, true)?;
        sockopt::set_tcp_user_timeout(&socket, timeout.as_millis() as u32)?;
        sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(TIMEOUT))?;
        if port != 0 {
            sockopt::set_socket_reuseaddr(&socket, true)?;
            rustix::net::bind(&socket, &SocketAddr::new(any, port))?;
        }
        match rustix::net::connect(&socket, &to) {
            // The port is free once the server has acknowledged the end of its last connection.
            Err(Errno::ADDRNOTAVAIL) if begun.elapsed() < TIMEOUT => std::thread::sleep(CLIENT_INTERVAL / 10),
            connected => return Ok(connected.map(|()| socket.into())?),
        }
    }
}

fn head(length: usize, connection: &str) -> String {
    format!("POST / HTTP/1.1\r\nHost: vip\r\nConnection: {connection}\r\nContent-Length: {length}\r\n\r\n")
}

pub fn read_response(stream: &mut TcpStream) -> io::Result<()> {
    let (mut response, mut buffer) = (Vec::new(), [0; 512]);
    while !response.ends_with(RESPONSE.as_bytes()) {
        match stream.read(&mut buffer)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            length => response.extend(&buffer[..length]),
        }
    }
    Ok(())
}
