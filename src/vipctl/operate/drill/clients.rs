//! The clients of a drill. One client continuously opens new connections. Each of the others keeps a single connection
//! open, called a *held* connection.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Empty};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt;
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, timeout, timeout_at};

const NEW_INTERVAL: Duration = Duration::from_millis(20);

pub(super) const HELD: usize = 10;
pub(super) const HELD_INTERVAL: Duration = Duration::from_millis(500);

/// The timeout for a client's connects and requests. A lost SYN is retransmitted after one second, so it shows up as a
/// slow connection rather than a failure.
const PATIENCE: Duration = Duration::from_secs(2);

/// The TCP keepalive interval, set to the minimum. Without HTTP, the drill uses keepalives to detect that a held
/// connection has broken.
const KEEPALIVE: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct DrillFrontend {
    pub address: SocketAddr,
    /// The path for HTTP GET requests. If `None`, the clients only open TCP connections.
    pub path: Option<PathAndQuery>,
}

#[derive(Default, Serialize)]
pub(super) struct DrillConnectionStats {
    pub new_answered: u64,
    pub new_failed: u64,
    /// The number of new connections that failed because their SYN got no response.
    pub new_unanswered: u64,
    /// The slowest response time of a new connection, measured from its SYN.
    pub slowest_ms: f64,
    pub held_kept: u64,
    /// The number of held connections that the service closed cleanly, for instance after its own timeout.
    pub held_closed: u64,
    pub held_broken: u64,
    /// The number of held connections that were reset.
    pub held_reset: u64,
    /// The number of held connections that hung, receiving neither a response nor a reset.
    pub held_hung: u64,
    /// The number of held connections that were never established because their SYN got no response. These SYNs are
    /// sent before the move.
    #[serde(skip)]
    pub held_unanswered: u64,
    pub first_failure: Option<String>,
}

/// Why a connection has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum DrillConnectionError {
    #[error("no answer to a new connection within {} s", PATIENCE.as_secs())]
    Unanswered,
    #[error("an open connection hung: no answer within {} s", PATIENCE.as_secs())]
    Hung,
    #[error("an open connection was reset")]
    Reset,
    #[error("{0}")]
    Other(String),
}

impl From<io::Error> for DrillConnectionError {
    fn from(error: io::Error) -> Self {
        Self::of_open_connection(&error)
    }
}

impl From<hyper::Error> for DrillConnectionError {
    fn from(error: hyper::Error) -> Self {
        Self::of_open_connection(&error)
    }
}

impl DrillConnectionError {
    fn of_open_connection(error: &(dyn std::error::Error + 'static)) -> Self {
        let mut chain = std::iter::successors(Some(error), |error| error.source());
        match chain.find_map(|error| error.downcast_ref::<io::Error>()).map(io::Error::kind) {
            Some(ErrorKind::ConnectionReset | ErrorKind::BrokenPipe) => Self::Reset,
            Some(ErrorKind::TimedOut) => Self::Hung,
            _ => Self::other(error),
        }
    }

    fn other(error: impl ToString) -> Self {
        Self::Other(error.to_string())
    }
}

/// One new connection.
pub(super) struct DrillConnectionAttempt {
    pub began: Instant,
    pub result: Result<Duration, DrillConnectionError>,
}

pub(super) enum DrillConnectionOutcome {
    New(Result<Duration, DrillConnectionError>),
    Held(Result<HeldConnectionEnd, DrillConnectionError>),
}

pub(super) enum HeldConnectionEnd {
    Kept,
    Closed,
}

/// Tracks how many held connections have terminated, and whether any of them broke.
#[derive(Default)]
struct HeldConnectionTally {
    ended: usize,
    has_broken: bool,
}

pub(super) struct DrillClients {
    stop: watch::Sender<()>,
    held: watch::Sender<HeldConnectionTally>,
    tasks: JoinSet<Vec<DrillConnectionOutcome>>,
}

impl DrillClients {
    pub(super) fn start(frontend: &DrillFrontend) -> Self {
        let (stop, stopped) = watch::channel(());
        let mut tasks = JoinSet::new();
        let attempts = frontend.clone().open_connections(stopped.clone());
        tasks.spawn(async {
            attempts.await.into_iter().map(|attempt| DrillConnectionOutcome::New(attempt.result)).collect()
        });
        let held = watch::Sender::new(HeldConnectionTally::default());
        for _ in 0..HELD {
            let frontend = frontend.clone();
            let stopped = stopped.clone();
            let held = held.clone();
            tasks.spawn(async move {
                let fate = frontend.hold(stopped).await;
                held.send_modify(|held| {
                    held.ended += 1;
                    held.has_broken |= fate.is_err();
                });
                vec![DrillConnectionOutcome::Held(fate)]
            });
        }
        Self { stop, held, tasks }
    }

    /// Waits until a held connection breaks. Returns false if the service has closed all of them cleanly instead.
    pub(super) async fn until_broken(&self) -> bool {
        let mut held = self.held.subscribe();
        let held = held.wait_for(|held| held.has_broken || held.ended == HELD).await;
        held.is_ok_and(|held| held.has_broken)
    }

    /// Stops the clients, waits for their in-flight connections, and returns the totals.
    pub(super) async fn finish(self) -> DrillConnectionStats {
        drop(self.stop);
        let mut seen = DrillConnectionStats::default();
        self.tasks.join_all().await.into_iter().flatten().for_each(|outcome| seen.count(outcome));
        seen
    }
}

impl DrillConnectionStats {
    pub(super) fn count(&mut self, outcome: DrillConnectionOutcome) {
        if let DrillConnectionOutcome::New(Err(why)) | DrillConnectionOutcome::Held(Err(why)) = &outcome {
            self.first_failure.get_or_insert_with(|| why.to_string());
        }
        match outcome {
            DrillConnectionOutcome::New(Ok(took)) => {
                self.new_answered += 1;
                self.slowest_ms = self.slowest_ms.max(took.as_secs_f64() * 1e3);
            }
            DrillConnectionOutcome::New(Err(why)) => {
                self.new_failed += 1;
                self.new_unanswered += u64::from(matches!(why, DrillConnectionError::Unanswered));
            }
            DrillConnectionOutcome::Held(Ok(HeldConnectionEnd::Kept)) => self.held_kept += 1,
            DrillConnectionOutcome::Held(Ok(HeldConnectionEnd::Closed)) => self.held_closed += 1,
            DrillConnectionOutcome::Held(Err(why)) => {
                self.held_broken += 1;
                self.held_reset += u64::from(matches!(why, DrillConnectionError::Reset));
                self.held_hung += u64::from(matches!(why, DrillConnectionError::Hung));
                self.held_unanswered += u64::from(matches!(why, DrillConnectionError::Unanswered));
            }
        }
    }
}

impl DrillFrontend {
    /// Opens one connection, and sends a request if `path` is set. Returns the elapsed time.
    pub(super) async fn try_once(&self) -> Result<Duration, DrillConnectionError> {
        let began = Instant::now();
        let stream = self.connect().await?;
        if let Some(path) = &self.path {
            let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            timeout_at(began + PATIENCE, self.get(&mut sender, path))
                .await
                .map_err(|_| DrillConnectionError::Hung)??;
        }
        Ok(began.elapsed())
    }

    pub(super) async fn connect(&self) -> Result<TcpStream, DrillConnectionError> {
        let connected = timeout(PATIENCE, TcpStream::connect(self.address)).await;
        connected.map_err(|_| DrillConnectionError::Unanswered)?.map_err(DrillConnectionError::other)
    }

    /// Opens new connections until `stopped` changes. Returns them in the order of their start.
    pub(super) async fn open_connections(
        self,
        mut stopped: watch::Receiver<()>,
    ) -> Vec<DrillConnectionAttempt> {
        let mut running = JoinSet::new();
        let mut pace = tokio::time::interval(NEW_INTERVAL);
        pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut attempts = Vec::new();
        loop {
            tokio::select! {
                _ = stopped.changed() => break,
                Some(Ok(attempt)) = running.join_next() => attempts.push(attempt),
                _ = pace.tick() => {
                    let frontend = self.clone();
                    let began = Instant::now();
                    running.spawn(async move { DrillConnectionAttempt { began, result: frontend.try_once().await } });
                }
            }
        }
        attempts.extend(running.join_all().await);
        attempts.sort_by_key(|attempt| attempt.began);
        attempts
    }

    async fn hold(&self, stopped: watch::Receiver<()>) -> Result<HeldConnectionEnd, DrillConnectionError> {
        self.hold_open(self.connect().await?, stopped).await
    }

    /// Uses `stream` until it terminates, or `stopped` changes.
    pub(super) async fn hold_open(
        &self,
        stream: TcpStream,
        stopped: watch::Receiver<()>,
    ) -> Result<HeldConnectionEnd, DrillConnectionError> {
        match &self.path {
            Some(path) => self.hold_by_requests(stream, path, stopped).await,
            None => hold_by_keepalives(stream, stopped).await,
        }
    }

    async fn hold_by_requests(
        &self,
        stream: TcpStream,
        path: &PathAndQuery,
        mut stopped: watch::Receiver<()>,
    ) -> Result<HeldConnectionEnd, DrillConnectionError> {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let connection = tokio::spawn(connection);
        let mut is_last = false;
        // `ready` fails if the connection was closed between two requests.
        while sender.ready().await.is_ok() {
            timeout(PATIENCE, self.get(&mut sender, path))
                .await
                .map_err(|_| DrillConnectionError::Hung)??;
            if is_last {
                return Ok(HeldConnectionEnd::Kept);
            }
            is_last = timeout(HELD_INTERVAL, stopped.changed()).await.is_ok();
        }
        connection.await.map_err(DrillConnectionError::other)??;
        Ok(HeldConnectionEnd::Closed)
    }

    async fn get(
        &self,
        sender: &mut SendRequest<Empty<Bytes>>,
        path: &PathAndQuery,
    ) -> Result<(), DrillConnectionError> {
        let request = Request::get(path.as_str()).header(header::HOST, self.address.to_string());
        let request = request.header(header::USER_AGENT, "vipctl-drill").body(Empty::new());
        let response = sender.send_request(request.map_err(DrillConnectionError::other)?).await?;
        if response.status().is_server_error() {
            return Err(DrillConnectionError::Other(format!("the answer is {}", response.status())));
        }
        let mut body = response.into_body();
        while body.frame().await.transpose()?.is_some() {}
        Ok(())
    }
}

async fn hold_by_keepalives(
    mut stream: TcpStream,
    mut stopped: watch::Receiver<()>,
) -> Result<HeldConnectionEnd, DrillConnectionError> {
    send_keepalives(&stream).map_err(DrillConnectionError::other)?;
    let last_keepalives = async {
        let _ = stopped.changed().await;
        tokio::time::sleep(KEEPALIVE + PATIENCE).await;
    };
    let mut greeting = tokio::io::sink();
    tokio::select! {
        ended = tokio::io::copy(&mut stream, &mut greeting) => Ok(ended.map(|_| HeldConnectionEnd::Closed)?),
        () = last_keepalives => Ok(HeldConnectionEnd::Kept),
    }
}

fn send_keepalives(stream: &TcpStream) -> rustix::io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepintvl(stream, KEEPALIVE)?;
    sockopt::set_tcp_keepcnt(stream, 2)
}
