//! Watches `vipd.toml` and the TLS files for changes.
//!
//! Changed TLS files are reloaded automatically, because a PKI does not signal vipd when it renews a certificate. A
//! changed `vipd.toml` takes effect only on an explicit reload. It is still validated here, so that operators learn of
//! a broken file before they restart the member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use vipd_config::{Config, InForce};
use vipd_transport::tls::{Credentials, Transport};

const INTERVAL: Duration = Duration::from_secs(5);

/// The maximum length of a problem's description, in characters. The description is sent in the member's report, which
/// has a size limit.
const PROBLEM_MAX: usize = 400;

/// Polls the configuration and the TLS files until the process exits.
pub async fn watch(path: PathBuf, credentials: Option<Arc<Credentials>>, in_force: watch::Sender<InForce>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let (path, credentials) = (path.clone(), credentials.clone());
        // Read on another thread, so that a hung file system does not stop the heartbeats.
        let look = tokio::task::spawn_blocking(move || {
            if let Some(credentials) = &credentials {
                take_changed(credentials);
            }
            start_problem(&path)
        });
        let Ok(problem) = look.await else { continue };
        in_force.send_if_modified(|in_force| {
            let has_changed = in_force.start_problem != problem;
            if let (Some(why), None) = (&problem, &in_force.start_problem) {
                tracing::warn!("vipd keeps running, but would not start again: {why}");
            }
            in_force.start_problem = problem;
            has_changed
        });
    }
}

/// Reloads the TLS files if they have changed. If the certificate and the key do not match, the old pair stays in use,
/// because a renewal may have replaced only one file so far.
fn take_changed(credentials: &Credentials) {
    if credentials.are_outdated() && credentials.reload().is_ok() {
        tracing::info!("the TLS files have changed, and are in use");
    }
}

fn start_problem(path: &Path) -> Option<String> {
    let problem = match Config::load(path) {
        Ok(config) => Transport::of_member(&config).err().map(|error| format!("{error}; {}", error.next())),
        Err(error) => Some(error.to_string()),
    };
    problem.map(|why| why.chars().take(PROBLEM_MAX).collect())
}
