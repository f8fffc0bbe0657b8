//! Reloads the configuration on SIGHUP. The reloadable settings are in effect once vipd has logged the reload.
//!
//! `systemctl reload` returns as soon as it has sent the signal. Waiting for completion would need
//! `Type=notify-reload`, which systemd 252 does not support (docs/internals/decisions/0028). An invalid file changes nothing, and
//! `status` reports the error until a valid file is loaded (FAULTS 61).

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::signal::unix::Signal;
use tokio::sync::watch;

use vipd_config::{ActiveConfig, Config};
use vipd_engine::decide::StopScope;
use vipd_node::systemd::SystemdNotifier;
use vipd_transport::tls::TlsCredentials;
use vipd_vpc::ec2::Ec2Client;

use super::log::LogFilterHandle;

/// A hung file system must not delay a restart.
const RESTART_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Holds the components that a reload has to update.
pub struct ConfigReloader {
    pub path: PathBuf,
    /// Publishes the current configuration to the engine and the health checks.
    pub active_config: watch::Sender<ActiveConfig>,
    pub cloud: Arc<Ec2Client>,
    /// The TLS credentials, or `None` if TLS is disabled.
    pub credentials: Option<Arc<TlsCredentials>>,
    pub log: LogFilterHandle,
}

impl ConfigReloader {
    /// Reloads on every SIGHUP until the process exits. If `now` is true, also reloads immediately, to handle a SIGHUP
    /// that arrived during startup.
    pub async fn run(self, mut hangup: Signal, now: bool, systemd: SystemdNotifier) {
        if now {
            self.reload().await;
        }
        while hangup.recv().await.is_some() {
            systemd.notify_reloading().await;
            self.reload().await;
            systemd.notify_ready().await;
        }
    }

    async fn reload(&self) {
        let before = self.active_config.borrow().clone();
        let after = match self.take_over(&before).await {
            Ok(after) => after,
            Err(error) => before.refuse(format!("{error:#}")),
        };
        match &after.refused {
            Some(why) => tracing::error!("the old configuration stays in force: {why}"),
            None => tracing::info!("the configuration was reloaded"),
        }
        if !after.restart.is_empty() {
            let keys = after.restart.join(", ");
            tracing::warn!("takes a restart, and is as it was until then: {keys}");
        }
        self.active_config.send_replace(after);
    }

    /// Reads and applies the configuration. If it is invalid, or the TLS files fail to load, nothing changes.
    async fn take_over(&self, before: &ActiveConfig) -> anyhow::Result<ActiveConfig> {
        let newer = read(&self.path).await?;
        let after = before.reload(newer);
        if let Some(credentials) = self.credentials.clone() {
            // A reload verifies every open connection again, which must not delay the heartbeats.
            let reloaded = vipd_runtime::background::spawn(move || credentials.reload());
            reloaded
                .await
                .context("the TLS files were not read")?
                .map_err(|error| anyhow::anyhow!("{error}; {}", error.next()))?;
        }
        self.log.set(after.config.log.as_deref())?;
        self.cloud.set_tables(&after.config.aws);
        Ok(after)
    }
}

/// Handles a SIGHUP that arrives before this member has joined a cluster, by logging that the reload is deferred. Always
/// returns `true`, meaning that a reload is pending.
pub async fn too_early(systemd: &SystemdNotifier) -> bool {
    systemd.notify_reloading().await;
    tracing::warn!(
        "SIGHUP: this member belongs to no running cluster yet, so the reload waits until it does. A change of [[members]] \
         needs a restart (systemctl restart vipd)"
    );
    systemd.notify_ready().await;
    true
}

/// Turns a restart into a stop if the next process would abandon clients. A file that cannot be read changes nothing: it may
/// be meant for a newer vipd, and the clients are served even if no process comes back.
pub async fn restart_or_stop(running: &Config, path: &Path) -> StopScope {
    match tokio::time::timeout(RESTART_READ_TIMEOUT, read(path)).await {
        Ok(Ok(newer)) if !running.is_continued_by(&newer) => {
            tracing::warn!(
                "the restart hands the clients over, because vipd.toml drops an address, changes aws.eni or witness, or \
                 releases the VIP without a majority"
            );
            StopScope::Daemon
        }
        _ => StopScope::Restart,
    }
}

/// Reads the file on another thread, so that a hung file system does not block the heartbeats.
async fn read(path: &Path) -> anyhow::Result<Config> {
    let path = path.to_path_buf();
    let read = tokio::task::spawn_blocking(move || Config::load(&path));
    Ok(read.await.context("the file was not read")??)
}
