//! Waits for resources that may be briefly unavailable at startup: files on a new host, free disk space, an interface or a
//! port, and IMDS during boot.
//!
//! vipd waits instead of exiting, so that it logs the cause once, and starts as soon as the resource is there.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::JoinHandle;

use vipd_api::advice::CANNOT_START;
use vipd_config::file::FileVersion;
use vipd_config::{ConfigError, ConfigMistake, ConfigMistakeReason};
use vipd_net::NetlinkError;
use vipd_node::rpc::listen::ListenError;
use vipd_node::systemd::{EventLoopCounter, SystemdNotifier};
use vipd_raft::store::{RaftStore, StoreError};
use vipd_transport::conn::socket::UnixSocketError;
use vipd_transport::tls::TlsLoadError;
use vipd_vpc::imds::ImdsError;

use super::phases::SelfRestartRequest;

/// The interval between retries.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// How long vipd waits for a missing file. cloud-init or a secrets agent may write it some seconds after the package
/// has started vipd. The wait must stay below systemd's startup timeout of 90 s.
const FILE_WAIT: Duration = Duration::from_mins(1);

/// How long vipd looks for what the host lacks, before it exits. If it exited at once, systemd's restarts would flood the journal.
/// The time is shorter than the unit's watchdog, which is running if vipd has started over.
const HOST_WAIT: Duration = Duration::from_secs(8);

/// The interval between two looks for a file, or for what the host lacks.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// An error type that can indicate a missing file, which may not have been written yet.
pub trait MaybeMissingFile: std::fmt::Display {
    fn is_missing_file(&self) -> bool;
}

impl MaybeMissingFile for ConfigError {
    /// True if `vipd.toml` is missing, or if its only mistakes are missing TLS files. Waiting would not fix any other
    /// mistake.
    fn is_missing_file(&self) -> bool {
        match self {
            Self::Unreadable { source, .. } => source.kind() == ErrorKind::NotFound,
            _ => !self.mistakes().is_empty() && self.mistakes().iter().all(is_missing_tls_file),
        }
    }
}

fn is_missing_tls_file(mistake: &ConfigMistake) -> bool {
    match mistake.reason() {
        ConfigMistakeReason::TlsFile { source, .. } => source.kind() == ErrorKind::NotFound,
        _ => false,
    }
}

impl MaybeMissingFile for TlsLoadError {
    fn is_missing_file(&self) -> bool {
        matches!(self, Self::Unreadable { source, .. } if source.kind() == ErrorKind::NotFound)
    }
}

pub fn is_under_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Returns true if restarting vipd may help, because the missing file may still appear. The caller uses this to choose
/// the exit code: systemd restarts vipd after a general failure, but not after a configuration error.
pub fn may_succeed_later(error: &impl MaybeMissingFile) -> bool {
    is_under_systemd() && error.is_missing_file()
}

/// Calls `load`, and retries while its files are missing. If vipd was not started by a service manager, returns the
/// error immediately instead. `has_waited` is true if an earlier call had to wait, in which case a file may still be
/// partly written.
pub fn for_files<T, E: MaybeMissingFile>(
    load: impl FnMut() -> Result<T, E>,
    has_waited: &mut bool,
) -> Result<T, E> {
    let patience = if is_under_systemd() { FILE_WAIT } else { Duration::ZERO };
    appear(load, patience, LOOK_INTERVAL, has_waited)
}

fn appear<T, E: MaybeMissingFile>(
    mut load: impl FnMut() -> Result<T, E>,
    patience: Duration,
    pause: Duration,
    was_missing: &mut bool,
) -> Result<T, E> {
    let deadline = Instant::now() + patience;
    loop {
        match load() {
            Err(error) if error.is_missing_file() && Instant::now() < deadline => {
                if !std::mem::replace(was_missing, true) {
                    eprintln!("{error}; waiting up to {} s for the file", patience.as_secs());
                }
            }
            // Try once more, because the file has just appeared and may have been partly written.
            Err(error) if !error.is_missing_file() && *was_missing => *was_missing = false,
            outcome => return outcome,
        }
        std::thread::sleep(pause);
    }
}

/// The wait for what the host lacks. All steps of a start share its time.
pub struct HostResourceWait {
    systemd: SystemdNotifier,
    deadline: Instant,
    config: PathBuf,
    config_version: Option<FileVersion>,
}

impl HostResourceWait {
    pub fn begin(systemd: SystemdNotifier, config: PathBuf) -> Self {
        Self {
            systemd,
            deadline: Instant::now() + HOST_WAIT,
            config_version: FileVersion::of(&config),
            config,
        }
    }

    /// Repeats `attempt` while the host lacks something, if systemd has started vipd. `on_lack` learns what that is.
    pub async fn repeat<T>(
        &self,
        on_lack: impl Fn(Option<String>),
        attempt: impl AsyncFn() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut known_lack = None;
        loop {
            let error = match attempt().await {
                Err(error) if is_lack_of_the_host(&error) && is_under_systemd() => error,
                outcome => {
                    on_lack(None);
                    return outcome;
                }
            };
            // The operator may have corrected the file instead. Their `systemctl start` then joins this start, which must not fail.
            if FileVersion::of(&self.config) != self.config_version {
                return Err(SelfRestartRequest.into());
            }
            let lack = format!("{error:#}");
            if known_lack.as_ref() != Some(&lack) {
                tracing::error!("{lack}; vipd tries again twice a second");
                self.systemd.set_status(&format!("{CANNOT_START}{lack}")).await;
                on_lack(Some(format!("waits for its host: {lack}")));
                known_lack = Some(lack);
            }
            if Instant::now() >= self.deadline {
                return Err(error);
            }
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Returns true if vipd cannot use a directory, an interface, a socket, a group or a port. Each of them can come back.
pub fn is_lack_of_the_host(error: &anyhow::Error) -> bool {
    match error.downcast_ref() {
        Some(ListenError::Tcp(error)) => !error.was_awaited(),
        Some(ListenError::Unix(_)) => true,
        Some(ListenError::Reflection(_)) => false,
        None => {
            error.is::<UnixSocketError>()
                || matches!(
                    error.downcast_ref(),
                    Some(StoreError::Unwritable { .. } | StoreError::Locked { .. })
                )
                || matches!(
                    error.downcast_ref(),
                    Some(NetlinkError::NoInterface(_) | NetlinkError::NotPermitted)
                )
        }
    }
}

/// Opens the store, retrying while the disk is full. Space may become free, for instance when a log is rotated.
pub async fn for_room(
    systemd: &SystemdNotifier,
    open: impl Fn() -> Result<RaftStore, StoreError>,
) -> Result<RaftStore, StoreError> {
    // The task that feeds systemd's watchdog. It is needed as soon as vipd has reported readiness.
    let mut feeds = None;
    loop {
        match open() {
            Err(error) if error.is_disk_full() => {
                if feeds.is_none() {
                    let cause = std::error::Error::source(&error).map_or_default(ToString::to_string);
                    tracing::error!(
                        "the disk of data_dir is full ({cause}): free some space on that disk; vipd tries again every {} s, and \
                         this member takes no part until then",
                        RETRY_INTERVAL.as_secs()
                    );
                    systemd.set_status("waits for free space on the disk of data_dir").await;
                    // Report readiness now, because systemd aborts a start that takes too long.
                    systemd.notify_ready().await;
                    feeds = Some(tokio::spawn(systemd.clone().feed_watchdog(EventLoopCounter::default())));
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            outcome => {
                feeds.iter().for_each(JoinHandle::abort);
                return outcome;
            }
        }
    }
}

/// Retries `ask` until IMDS responds, because IMDS may be unavailable during boot. Any other error is returned, and
/// makes vipd exit.
pub async fn for_imds<T, F>(waits: &watch::Sender<String>, ask: impl Fn() -> F) -> anyhow::Result<T>
where
    F: Future<Output = anyhow::Result<T>>,
{
    let mut told = false;
    loop {
        match ask().await {
            Err(error) if error.chain().any(|e| e.is::<ImdsError>()) => {
                waits.send_replace(format!("{error:#}"));
                if !std::mem::replace(&mut told, true) {
                    tracing::error!(
                        "{error:#}; asking again every {} s, this member takes no part until then",
                        RETRY_INTERVAL.as_secs()
                    );
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            answer => return answer,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Clone, PartialEq, Debug)]
    enum LoadError {
        Missing,
        Text,
    }

    impl std::fmt::Display for LoadError {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            write!(f, "{self:?}")
        }
    }

    impl MaybeMissingFile for LoadError {
        fn is_missing_file(&self) -> bool {
            *self == Self::Missing
        }
    }

    #[test]
    fn a_partly_written_file_gets_one_retry() {
        let read = |found: &[Result<(), LoadError>]| {
            let mut found = found.iter().cloned();
            appear(|| found.next().expect("one more"), Duration::from_mins(1), Duration::ZERO, &mut false)
        };
        assert_eq!(
            read(&[Err(LoadError::Missing), Err(LoadError::Missing), Err(LoadError::Text), Ok(())]),
            Ok(())
        );
        assert_eq!(
            read(&[Err(LoadError::Missing), Err(LoadError::Text), Err(LoadError::Text)]),
            Err(LoadError::Text)
        );
        assert_eq!(
            read(&[Err(LoadError::Text)]),
            Err(LoadError::Text),
            "a file that was never missing gets no retry"
        );
        let mut found = [Err(LoadError::Text), Ok(())].into_iter();
        let after_a_wait =
            appear(|| found.next().expect("one more"), Duration::ZERO, Duration::ZERO, &mut true);
        assert_eq!(after_a_wait, Ok(()));
    }
}
