//! Creates the unix socket and authenticates its clients. Only the user and the group that own the socket file may
//! connect. The kernel identifies the process at the other end (SO_PEERCRED, unix(7)).

use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, connect, socket_with};
use rustix::process::umask;
use tokio::net::{UnixListener, unix::UCred};
use tokio::sync::Semaphore;

use crate::tls::{AccessRole, CallerPrincipal};

/// Why vipd cannot listen on the socket.
#[derive(Debug, thiserror::Error)]
pub enum UnixSocketError {
    #[error("cannot listen on {} (admin.socket): {source}; the directory must exist and be writable", .path.display())]
    Listen { path: PathBuf, source: io::Error },
    #[error("{} (admin.socket) exists but is not a socket; move it away, or name another path", .0.display())]
    NoSocket(PathBuf),
    #[error(
        "another program answers on {} (admin.socket): give each vipd on this host a socket of its own",
        .0.display()
    )]
    InUse(PathBuf),
    #[error("admin.group: this host has no group {0}; make it (groupadd --system {0}), or leave the key out")]
    NoGroup(String),
    #[error(
        "admin.group: {} cannot be given to the group {group}: {source}; let vipd run with it, by Group={group} in a drop-in of its unit",
        .path.display()
    )]
    NotGiven { path: PathBuf, group: String, source: io::Error },
}

/// The timeout for a lookup in the user database. If a group lookup times out, the user is treated as not belonging to
/// the group.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(2);

/// The maximum number of concurrent user lookups, including those that have timed out but are still running. Each
/// lookup occupies a thread.
const LOOKUPS_MAX: usize = 4;

/// The Unix group that the packaged systemd units run as. Its users may connect to the socket, but only as viewers.
const VIEWERS: &str = "vipd-view";

/// Decides which processes are operators.
#[derive(Clone, Debug)]
pub struct UnixSocketAuthenticator {
    own: (Uid, Option<Gid>),
    group: Option<Gid>,
    lookups: Arc<Semaphore>,
}

impl UnixSocketAuthenticator {
    /// Creates an authenticator that grants the operator role to root, to the daemon's own user, and to the users in
    /// `group`. The daemon's own group also gets that role, unless it is the `VIEWERS` group.
    pub fn new(group: Option<&str>) -> Result<Self, UnixSocketError> {
        let group = group.map(|name| group_id(name).ok_or_else(|| UnixSocketError::NoGroup(name.to_owned())));
        let own_group = Some(Gid::effective()).filter(|own| group_id(VIEWERS) != Some(*own));
        let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
        Ok(Self { own: (Uid::effective(), own_group), group: group.transpose()?, lookups })
    }

    /// Identifies the connecting process. A process that is not an operator gets the viewer role, because the socket's
    /// permissions let only operators and viewers connect.
    pub async fn principal(&self, peer: &UCred) -> CallerPrincipal {
        let uid = Uid::from_raw(peer.uid());
        let gid = Gid::from_raw(peer.gid());
        let operator = self.is_operator(uid, gid)
            || match self.group {
                Some(group) => {
                    is_confirmed(&self.lookups, LOOKUP_DEADLINE, move || is_listed(uid, group)).await
                }
                None => false,
            };
        CallerPrincipal::Local {
            role: if operator { AccessRole::Operator } else { AccessRole::Viewer },
            uid: peer.uid(),
        }
    }

    fn is_operator(&self, uid: Uid, gid: Gid) -> bool {
        uid.is_root() || uid == self.own.0 || [self.own.1, self.group].contains(&Some(gid))
    }

    /// Creates the socket at `path` with mode 0660, and assigns it to `group`. Replaces a stale socket from an earlier
    /// process.
    pub fn listen(&self, path: &Path, group: Option<&str>) -> Result<UnixListener, UnixSocketError> {
        let failed = |source| UnixSocketError::Listen { path: path.to_owned(), source };
        let listener = bind(path)?;
        if let (Some(gid), Some(group)) = (self.group, group) {
            set_group(path, gid, group)?;
        }
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o660)).map_err(failed)?;
        Ok(listener)
    }
}

fn group_id(name: &str) -> Option<Gid> {
    Group::from_name(name).ok().flatten().map(|group| group.gid)
}

/// Creates a socket that every user may open. The caller has to authorize each connection.
pub fn listen_for_everybody(path: &Path) -> Result<UnixListener, UnixSocketError> {
    let listener = bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
        .map_err(|source| UnixSocketError::Listen { path: path.to_owned(), source })?;
    Ok(listener)
}

/// Creates a socket that only vipd's own user may open. Replaces a stale socket from an earlier process.
fn bind(path: &Path) -> Result<UnixListener, UnixSocketError> {
    let failed = |source| UnixSocketError::Listen { path: path.to_owned(), source };
    if let Some(dir) = path.parent() {
        std::fs::create_dir_all(dir).map_err(failed)?;
    }
    match std::fs::symlink_metadata(path) {
        Ok(found) if found.file_type().is_socket() => {
            if is_in_use(path) {
                return Err(UnixSocketError::InUse(path.to_owned()));
            }
            std::fs::remove_file(path).map_err(failed)?;
        }
        Ok(_) => return Err(UnixSocketError::NoSocket(path.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(failed(error)),
    }
    // With this umask, only vipd's own user may open the socket until its group and mode are set. The umask is
    // process-wide, so it also affects files that other threads create meanwhile, but it can only reduce their
    // permissions. The owner's execute bit is not masked, because a directory created by another thread would be
    // unusable without it. The execute bit has no effect on a socket.
    let before = umask(Mode::RWXG | Mode::RWXO);
    let bound = UnixListener::bind(path);
    umask(before);
    bound.map_err(failed)
}

/// Looks up users, with a timeout and a limit on concurrent lookups.
#[derive(Debug)]
pub struct UnixUserDatabase(Arc<Semaphore>);

impl Default for UnixUserDatabase {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(LOOKUPS_MAX)))
    }
}

impl UnixUserDatabase {
    /// Returns true if `user` (a name or a numeric ID) resolves to `uid`. Returns false if the lookup times out.
    pub async fn has_uid(&self, user: &str, uid: u32) -> bool {
        if let Ok(number) = user.parse::<u32>() {
            return number == uid;
        }
        let name = user.to_owned();
        let lookup = move || matches!(User::from_name(&name), Ok(Some(user)) if user.uid.as_raw() == uid);
        is_confirmed(&self.0, LOOKUP_DEADLINE, lookup).await
    }
}

/// Returns true if a process is listening on the socket at `path`. Connecting to a stale socket fails immediately
/// (unix(7)).
fn is_in_use(path: &Path) -> bool {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let connected = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)
        .and_then(|socket| connect(&socket, &SocketAddrUnix::new(path)?));
    // `AGAIN` means that a process is listening, but its backlog is full.
    matches!(connected, Ok(()) | Err(Errno::AGAIN))
}

/// Returns the result of `lookup`, or false if it takes longer than `deadline`. The lookup runs on a separate thread,
/// because querying a remote user database would block the single-threaded runtime.
async fn is_confirmed(
    lookups: &Arc<Semaphore>,
    deadline: Duration,
    lookup: impl FnOnce() -> bool + Send + 'static,
) -> bool {
    let asked = async {
        let Ok(slot) = Arc::clone(lookups).acquire_owned().await else { return false };
        let answer = tokio::task::spawn_blocking(move || {
            // Hold the slot until the lookup returns, even if the caller has already timed out.
            let _slot = slot;
            lookup()
        });
        answer.await.unwrap_or(false)
    };
    tokio::time::timeout(deadline, asked).await.unwrap_or(false)
}

fn set_group(path: &Path, gid: Gid, group: &str) -> Result<(), UnixSocketError> {
    let now = std::fs::metadata(path).map_err(|source| not_given(path, group, source))?.gid();
    if now == gid.as_raw() {
        return Ok(());
    }
    std::os::unix::fs::chown(path, None, Some(gid.as_raw())).map_err(|source| not_given(path, group, source))
}

fn not_given(path: &Path, group: &str, source: io::Error) -> UnixSocketError {
    UnixSocketError::NotGiven { path: path.to_owned(), group: group.to_owned(), source }
}

/// Returns true if the user database lists `uid` as a member of `group`. The lookup is needed because `SO_PEERCRED`
/// reports only the primary group of a process.
fn is_listed(uid: Uid, group: Gid) -> bool {
    let Ok(Some(user)) = User::from_uid(uid) else { return false };
    let Ok(name) = std::ffi::CString::new(user.name) else { return false };
    getgrouplist(&name, user.gid).is_ok_and(|all| all.contains(&group))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::mpsc;

    use super::*;

    /// The timeout for operations that are immediate on an idle machine.
    const TEST_TIMEOUT: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn a_live_socket_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("admin.sock");
        let authenticator = UnixSocketAuthenticator::new(None).unwrap();
        let first = authenticator.listen(&path, None).unwrap();
        let refused = authenticator.listen(&path, None).unwrap_err();
        assert_matches!(refused, UnixSocketError::InUse(_));
        // The socket of a dead process is replaced.
        drop(first);
        assert!(path.exists());
        authenticator.listen(&path, None).unwrap();
    }

    #[tokio::test]
    async fn fault_66_hung_user_lookups_are_bounded() {
        let lookups = Arc::new(Semaphore::new(LOOKUPS_MAX));
        let soon = Duration::from_millis(20);
        let (begun, all) = mpsc::channel();
        let mut hung = Vec::new();
        for _ in 0..3 * LOOKUPS_MAX {
            let (answer, never) = mpsc::channel::<()>();
            let begun = begun.clone();
            hung.push(answer);
            let hangs = move || begun.send(()).is_ok() && never.recv().is_err();
            assert!(!is_confirmed(&lookups, soon, hangs).await, "a timeout counts as a refusal");
        }
        // The first `LOOKUPS_MAX` lookups get a permit at once, but their threads may start late on a busy machine.
        for begun in 0..LOOKUPS_MAX {
            assert!(all.recv_timeout(TEST_TIMEOUT).is_ok(), "only {begun} have begun");
        }
        // The user database answers again.
        hung.clear();
        assert!(is_confirmed(&lookups, TEST_TIMEOUT, || true).await);
        assert!(!is_confirmed(&lookups, TEST_TIMEOUT, || false).await);
        // Each lookup holds a clone of `begun`, so the channel closes and the count finishes when the last lookup ends.
        drop(begun);
        assert_eq!(
            std::iter::from_fn(|| all.recv_timeout(TEST_TIMEOUT).ok()).count(),
            0,
            "one more has begun"
        );
    }
}
