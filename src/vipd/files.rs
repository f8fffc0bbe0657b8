//! Watches `vipd.toml` and the TLS files for changes.
//!
//! Changed TLS files are reloaded automatically, because a PKI does not signal vipd when it renews a certificate. A
//! changed `vipd.toml` takes effect only on an explicit reload. It is still validated here, so that operators learn of
//! a broken file before they restart the member.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use vipd_config::file::FileVersion;
use vipd_config::{ActiveConfig, Config};
use vipd_model::WallMs;
use vipd_runtime::{background, clock};
use vipd_transport::tls::{TlsCredentials, TlsFilePaths, TransportSecurity};

const INTERVAL: Duration = Duration::from_secs(5);

/// The maximum length of a problem's description, in characters. The description is sent in the member's report, which
/// has a size limit.
const PROBLEM_MAX: usize = 400;

/// Polls the configuration and the TLS files until the process exits.
pub async fn watch(
    path: PathBuf,
    credentials: Option<Arc<TlsCredentials>>,
    in_force: watch::Sender<ActiveConfig>,
) {
    let mut valid: Option<ValidatedStartupFiles> = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let path = path.clone();
        let credentials = credentials.clone();
        let known = valid.take();
        // Read on another thread, so that a hung file system does not stop the heartbeats.
        let look = tokio::task::spawn_blocking(move || {
            if let Some(credentials) = &credentials {
                take_changed(credentials);
            }
            match known {
                Some(valid) if valid.still_holds() => Ok(Ok(valid)),
                _ => background::run(|| validate(&path, credentials.as_deref())),
            }
        });
        let Ok(Ok(result)) = look.await else { continue };
        let problem: Option<String> =
            result.as_ref().err().map(|why| why.chars().take(PROBLEM_MAX).collect());
        valid = result.ok();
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
fn take_changed(credentials: &TlsCredentials) {
    if credentials.are_outdated() && matches!(background::run(|| credentials.reload()), Ok(Ok(()))) {
        tracing::info!("the TLS files have changed, and are in use");
    }
}

/// The files with which vipd would start, and the period in which their certificates are valid.
struct ValidatedStartupFiles {
    files: Vec<(PathBuf, Option<FileVersion>)>,
    period: Option<(WallMs, WallMs)>,
}

impl ValidatedStartupFiles {
    fn still_holds(&self) -> bool {
        self.files.iter().all(|(path, version)| version.is_some() && FileVersion::of(path) == *version)
            && self.period.is_none_or(|(from, until)| (from..until).contains(&clock::wall()))
    }
}

/// Returns why vipd would not start with the configuration at `path`.
fn validate(path: &Path, running: Option<&TlsCredentials>) -> Result<ValidatedStartupFiles, String> {
    let mut files = vec![settled_version(path)];
    let config = Config::load(path).map_err(|error| error.to_string())?;
    files.extend(
        TlsFilePaths::of(&config.tls).iter().flat_map(TlsFilePaths::paths).map(|path| settled_version(path)),
    );
    let period = match (TlsFilePaths::of(&config.tls), running) {
        (Some(tls), Some(running)) => running.check_start(tls, &config).map(Some),
        _ => TransportSecurity::of_member(&config).map(|next| next.credentials().map(|next| next.validity())),
    };
    Ok(ValidatedStartupFiles { files, period: period.map_err(|error| format!("{error}; {}", error.next()))? })
}

/// A file that has just changed may change again unnoticed, so it gets no version, and is read once more.
fn settled_version(path: &Path) -> (PathBuf, Option<FileVersion>) {
    (path.to_owned(), FileVersion::of(path).filter(|version| version.is_settled()))
}
