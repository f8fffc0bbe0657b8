//! Brings every revocation list to every member, and keeps it across restarts (docs/internals/decisions/0034).
//!
//! ```text
//!   az-a  report: has list 1f3c, number 12 --> az-c  has number 11, so it is not in service
//!         <-- request for list 1f3c ----------
//!         -- the list -----------------------> az-c  verifies the CA's signature, ends the revoked connections, saves it
//! ```

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use vipd_api::proto::{self, ListVersion};
use vipd_engine::decide::timing::{REPORT_INTERVAL, REPORT_TIMEOUT};
use vipd_model::{Name, Time};
use vipd_raft::{Answer, Consensus, Heard, Verb, Who};
use vipd_runtime::clock;
use vipd_runtime::lasting_fault::LastingFault;
use vipd_runtime::log_limit::Refusals;
use vipd_transport::tls::{Credentials, ListError, kept_lists};

/// The timeout for fetching a list. The largest list (1 MiB) takes a second on a slow network.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The delay before another attempt to save the lists, for example on a full disk.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the members that have a newer list, each with that list's version. Silent members do not count, because they
/// cannot provide the list.
pub(crate) fn missing<'a>(
    credentials: &'a Credentials,
    heard: &'a Heard,
    now: Time,
) -> impl Iterator<Item = (&'a Name, &'a ListVersion)> {
    let reporting = heard.iter().filter(move |(_, (at, _))| now.since(*at) < REPORT_TIMEOUT);
    reporting.filter_map(|(name, (_, report))| {
        Some((name, credentials.missing_list(name, &report.revocation_lists)?))
    })
}

/// Fetches each newer list that another member reports, until the process exits.
pub async fn fetch(consensus: Consensus, credentials: Arc<Credentials>) {
    let mut heard = consensus.reports().heard();
    let refusals = Refusals::default();
    loop {
        let wanted: Vec<(Name, ListVersion)> =
            missing(&credentials, &heard.borrow_and_update(), clock::now())
                .map(|(member, version)| (member.clone(), version.clone()))
                .collect();
        for (member, version) in &wanted {
            match fetch_one(&consensus, &credentials, member, version).await {
                Some(Ok(())) => {
                    tracing::info!(from = %member, "took a newer revocation list from another member")
                }
                Some(Err(ListError::NotNewer)) | None => {}
                Some(Err(why)) => refusals.log(member, format_args!("a revocation list is refused: {why}")),
            }
        }
        if !wanted.is_empty() {
            // Limit the work that a member can cause by announcing ever new versions.
            tokio::time::sleep(REPORT_INTERVAL).await;
        } else if heard.changed().await.is_err() {
            return;
        }
    }
}

/// Returns `None` if `member` has not responded.
async fn fetch_one(
    consensus: &Consensus,
    credentials: &Arc<Credentials>,
    member: &Name,
    version: &ListVersion,
) -> Option<Result<(), ListError>> {
    // Another member may have provided the list meanwhile.
    credentials.missing_list(member, std::slice::from_ref(version))?;
    let request = Verb::RevocationList(proto::RevocationListRequest { id: version.id.clone() });
    let answer = consensus.ask(member, request, &Who::default(), FETCH_TIMEOUT).await.ok()?;
    let Answer::RevocationList(list) = answer else { return None };
    let (credentials, member, version) = (Arc::clone(credentials), member.clone(), version.clone());
    // Verifying the list and every open connection must not delay the heartbeats.
    spawn_blocking(move || credentials.take_list(&member, &version, list.der)).await.ok()
}

/// Saves the lists in the data directory, now and after each change, until the process exits.
pub async fn keep(credentials: Arc<Credentials>, data_dir: PathBuf) {
    let mut changes = credentials.changes();
    let mut fault = LastingFault::default();
    loop {
        let (text, directory) = (credentials.lists_to_keep(), data_dir.clone());
        if let Ok(Err(error)) = spawn_blocking(move || save(&directory, &text)).await {
            if fault.failed(&error.kind().to_string()) {
                let path = kept_lists(&data_dir);
                tracing::warn!(%error, "{} cannot be written, so a restart would use older revocation lists at first", path.display());
            }
            tokio::time::sleep(SAVE_RETRY_DELAY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

fn save(directory: &Path, text: &str) -> io::Result<()> {
    let path = kept_lists(directory);
    if std::fs::read(&path).unwrap_or_default() == text.as_bytes() {
        return Ok(());
    }
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(directory)?.sync_all()
}
