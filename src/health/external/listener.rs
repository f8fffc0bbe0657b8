//! Accepts connections from checkers and authorizes them. Only root and the check's configured user may report results.
//!
//! The socket is open to all users. Restricting it to a Unix group would force each check's user into that group, which
//! also grants access to the operators' socket. Instead, vipd gets the peer's uid from the kernel (SO_PEERCRED,
//! unix(7)).

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::timeout;

use super::protocol::{CheckerConnection, CheckerHello, CheckerRefusal, MessageToChecker, printable};
use vipd_config::{ActiveConfig, ExternalCheckConfig};
use vipd_runtime::log_limit::RequestLogLimiter;
use vipd_transport::conn::accept;
use vipd_transport::conn::socket::UnixUserDatabase;

/// The maximum number of connections that are waiting to be authorized. At the limit, a new connection evicts the
/// oldest. Authorized checkers are not counted, so other users cannot evict them.
const UNADMITTED_MAX: usize = 64;

/// How long a checker has to send the name of its check after connecting. Normally it sends the name immediately.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// A checker that is authorized to report results for the check `name`.
pub(super) struct AuthorizedChecker {
    pub name: String,
    /// The check's `user` setting at the time when the checker was authorized.
    pub admitted_for: String,
    /// A description of the checker's process, for use in log and error messages.
    pub process: String,
    pub connection: CheckerConnection,
}

/// Accepts connections, and sends each authorized checker to `admitted`. Never returns.
pub(super) async fn run(
    listener: UnixListener,
    config: watch::Receiver<ActiveConfig>,
    admitted: mpsc::Sender<AuthorizedChecker>,
) {
    let admission = Arc::new(CheckerAuthorizer {
        config,
        admitted,
        users: UnixUserDatabase::default(),
        refusals: RequestLogLimiter::default(),
    });
    let mut waiting: VecDeque<AbortHandle> = VecDeque::new();
    loop {
        let (stream, _) = accept::next("checkers' socket", || listener.accept()).await;
        waiting.retain(|task| !task.is_finished());
        if waiting.len() >= UNADMITTED_MAX
            && let Some(oldest) = waiting.pop_front()
        {
            oldest.abort();
        }
        waiting.push_back(tokio::spawn(Arc::clone(&admission).greet(stream)).abort_handle());
    }
}

struct CheckerAuthorizer {
    config: watch::Receiver<ActiveConfig>,
    admitted: mpsc::Sender<AuthorizedChecker>,
    users: UnixUserDatabase,
    refusals: RequestLogLimiter,
}

impl CheckerAuthorizer {
    async fn greet(self: Arc<Self>, stream: UnixStream) {
        let Ok(peer) = stream.peer_cred() else { return };
        // The id is 0 if the process is in another PID namespace.
        let pid = peer.pid().filter(|pid| *pid > 0);
        let process = pid.map_or_else(|| "a process".to_owned(), |pid| format!("process {pid}"));
        let mut connection = CheckerConnection::new(stream);
        let Ok(Ok(hello)) = timeout(HELLO_TIMEOUT, connection.receive::<CheckerHello>()).await else {
            return;
        };
        match self.authorize(hello.name.as_deref(), peer.uid()).await {
            Ok(ExternalCheckConfig { name, user, .. }) => {
                let _ = self
                    .admitted
                    .send(AuthorizedChecker { name, admitted_for: user, process, connection })
                    .await;
            }
            Err(refusal) => {
                self.refusals.log(&process, format_args!("a checker is refused: {}", refusal.cause));
                let _ = connection.send(&MessageToChecker::Refuse(refusal)).await;
            }
        }
    }

    async fn authorize(&self, name: Option<&str>, uid: u32) -> Result<ExternalCheckConfig, CheckerRefusal> {
        let check = find(&self.config.borrow().config.health.checks, name)?;
        if uid == 0 || self.users.has_uid(&check.user, uid).await {
            return Ok(check);
        }
        let ExternalCheckConfig { name, user, .. } = check;
        Err(CheckerRefusal {
            is_wrong_name: false,
            cause: format!(
                "uid {uid} may not report for the check {name}: that is for root and the user {user}"
            ),
            next: format!(
                "run vipctl check as {user}, or set user in [health.checks.{name}] and reload vipd"
            ),
        })
    }
}

fn find(checks: &[ExternalCheckConfig], name: Option<&str>) -> Result<ExternalCheckConfig, CheckerRefusal> {
    let found = match (name, checks) {
        (Some(name), _) => checks.iter().find(|check| check.name == name),
        (None, [only]) => Some(only),
        (None, _) => None,
    };
    found.cloned().ok_or_else(|| {
        let names = checks.iter().map(|check| check.name.as_str()).collect::<Vec<_>>().join(", ");
        let name = name.map(printable);
        let add =
            format!("add [health.checks.{}] to vipd.toml and reload vipd; in a cluster of vipctl init, add it to group.toml", name.as_deref().unwrap_or("NAME"));
        let (cause, next) = match name {
            _ if checks.is_empty() => ("vipd has no external check".to_owned(), add),
            Some(name) => {
                (format!("vipd has no check {name}, only {names}"), format!("correct --name, or {add}"))
            }
            None => (format!("vipd has several checks: {names}"), "choose one with --name".to_owned()),
        };
        CheckerRefusal { is_wrong_name: true, cause, next }
    })
}
