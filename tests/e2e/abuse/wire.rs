//! Connections to a member over TCP, TLS or its unix socket.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

/// The timeout for connecting, and for each read or write.
const IO_TIMEOUT: Duration = Duration::from_secs(2);

/// The endpoint that an attack uses.
#[derive(Clone, Debug)]
pub struct Target {
    pub way: Way,
    /// The path of the requests.
    pub path: &'static str,
    /// How many concurrent streams the port allows on one connection.
    pub at_once: usize,
}

#[derive(Clone, Debug)]
pub enum Way {
    Tcp(SocketAddr),
    /// TLS with a certificate that the member accepts.
    Tls(SocketAddr, Arc<ClientConfig>),
    Unix(PathBuf),
}

/// One connection.
#[derive(Debug)]
pub enum Wire {
    Tcp(TcpStream),
    Tls(Box<StreamOwned<ClientConnection, TcpStream>>),
    Unix(UnixStream),
}

impl Way {
    /// Returns `None` if the connection is refused. With TLS, the handshake happens at the first read or write.
    pub fn open(&self) -> Option<Wire> {
        self.open_within(IO_TIMEOUT)
    }

    /// Connects with a short timeout, for a flood of connections. If the server's queue is full, waiting for the SYN's
    /// retransmission would pause the flood for a second.
    pub fn open_at_once(&self) -> Option<Wire> {
        self.open_within(Duration::from_millis(10))
    }

    fn open_within(&self, limit: Duration) -> Option<Wire> {
        let tcp = |address| -> Option<TcpStream> {
            let stream = TcpStream::connect_timeout(address, limit).ok()?;
            stream.set_nodelay(true).ok()?;
            stream.set_write_timeout(Some(IO_TIMEOUT)).ok()?;
            stream.set_read_timeout(Some(IO_TIMEOUT)).ok()?;
            Some(stream)
        };
        Some(match self {
            Way::Tcp(address) => Wire::Tcp(tcp(address)?),
            Way::Tls(address, config) => {
                let server = ServerName::try_from("vipd").unwrap();
                let client = ClientConnection::new(Arc::clone(config), server).unwrap();
                Wire::Tls(Box::new(StreamOwned::new(client, tcp(address)?)))
            }
            Way::Unix(path) => {
                let stream = UnixStream::connect(path).ok()?;
                stream.set_write_timeout(Some(IO_TIMEOUT)).ok()?;
                stream.set_read_timeout(Some(IO_TIMEOUT)).ok()?;
                Wire::Unix(stream)
            }
        })
    }
}

impl Wire {
    /// Sets the read timeout. Zero means the shortest possible one.
    pub fn set_patience(&self, patience: Duration) {
        let patience = Some(patience.max(Duration::from_millis(1)));
        let _ = match self {
            Wire::Tcp(stream) => stream.set_read_timeout(patience),
            Wire::Tls(stream) => stream.sock.set_read_timeout(patience),
            Wire::Unix(stream) => stream.set_read_timeout(patience),
        };
    }

    /// Makes reads and writes non-blocking.
    pub fn do_not_wait(&self) {
        let _ = match self {
            Wire::Tcp(stream) => stream.set_nonblocking(true),
            Wire::Tls(stream) => stream.sock.set_nonblocking(true),
            Wire::Unix(stream) => stream.set_nonblocking(true),
        };
    }

    /// Returns true if the server has not closed the connection. The connection must be non-blocking.
    pub fn is_open(&mut self) -> bool {
        match self.read(&mut [0; 16 * 1024]) {
            Ok(n) => n > 0,
            Err(error) => short_on_time(&error),
        }
    }
}

pub fn short_on_time(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut)
}

impl Read for Wire {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Wire::Tcp(stream) => stream.read(into),
            Wire::Tls(stream) => stream.read(into),
            Wire::Unix(stream) => stream.read(into),
        }
    }
}

impl Write for Wire {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Wire::Tcp(stream) => stream.write(bytes),
            Wire::Tls(stream) => stream.write(bytes),
            Wire::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Wire::Tcp(stream) => stream.flush(),
            Wire::Tls(stream) => stream.flush(),
            Wire::Unix(stream) => stream.flush(),
        }
    }
}

/// Returns a complete ClientHello of a client without a certificate. The attacks send the same bytes on every
/// connection.
pub fn client_hello() -> Vec<u8> {
    let config = vipd_testkit::anybody::config(None, &rustls::version::TLS13);
    let mut client = ClientConnection::new(config, ServerName::try_from("vipd").unwrap()).unwrap();
    let mut hello = Vec::new();
    client.write_tls(&mut hello).unwrap();
    hello
}
