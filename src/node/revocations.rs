//! Brings every revocation list to every member, and keeps it across restarts (docs/internals/decisions/0034).
//!
//! ```text
//!   az-a  report: my lists are 1f3c --> az-c  has other lists, so it is not in service
//!         <-- request for the lists ---
//!         -- the lists ---------------> az-c  verifies the CA's signatures, ends the revoked connections, saves them
//! ```

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use vipd_engine::decide::timing::{REPORT_INTERVAL, REPORT_TIMEOUT};
use vipd_model::{Name, Time};
use vipd_raft::{Consensus, DelegatedCommand, DelegatedResponse, OperatorIdentity, ReceivedReports};
use vipd_runtime::lasting_fault::FaultLogLimiter;
use vipd_runtime::log_limit::RequestLogLimiter;
use vipd_runtime::{background, clock};
use vipd_transport::tls::{CrlFetchOutcome, PeerCrlOffer, TlsCredentials};

/// The timeout for fetching lists. The largest response (1 MiB) takes a second on a slow network.
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause after a response without news. It limits the work that a member can cause by announcing ever other lists.
const FETCH_PAUSE: Duration = Duration::from_millis(100);

/// The delay before another attempt to save the lists, for example on a full disk.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Returns the members whose lists have yet to be fetched. Silent members do not count, because they cannot provide them.
pub(crate) fn unfetched_offers<'a>(
    credentials: &'a TlsCredentials,
    heard: &'a ReceivedReports,
    now: Time,
) -> impl Iterator<Item = (&'a Name, PeerCrlOffer)> {
    let reporting = heard.iter().filter(move |(_, (at, _))| now.since(*at) < REPORT_TIMEOUT);
    reporting.filter_map(|(name, (_, report))| Some((name, credentials.open_offer(name, report)?)))
}

/// Fetches the lists that the other members announce, until the process exits.
pub async fn fetch(consensus: Consensus, credentials: Arc<TlsCredentials>) {
    let mut heard = consensus.reports().watch_received();
    let refusals = RequestLogLimiter::default();
    loop {
        let wanted: Vec<(Name, PeerCrlOffer)> =
            unfetched_offers(&credentials, &heard.borrow_and_update(), clock::now())
                .map(|(member, offer)| (member.clone(), offer))
                .collect();
        let mut pause = REPORT_INTERVAL;
        for (member, offer) in &wanted {
            if fetch_new_lists(&consensus, &credentials, member, offer, &refusals).await {
                pause = FETCH_PAUSE;
            }
        }
        if !wanted.is_empty() {
            tokio::time::sleep(pause).await;
        } else if heard.changed().await.is_err() {
            return;
        }
    }
}

/// Fetches from `member` for as long as each response has news. Only a CA can sign news, so `member` cannot keep the others
/// waiting for ever. Returns false if it has sent nothing.
async fn fetch_new_lists(
    consensus: &Consensus,
    credentials: &Arc<TlsCredentials>,
    member: &Name,
    offer: &PeerCrlOffer,
    refusals: &RequestLogLimiter,
) -> bool {
    let Some(mut taken) = fetch_page(consensus, credentials, member, offer).await else { return false };
    if taken.has_news {
        tracing::info!(from = %member, "took a new revocation list from another member");
    }
    loop {
        if let Some(why) = taken.refused {
            refusals.log(member, format_args!("a revocation list is refused: {why}"));
        }
        if !taken.has_news {
            return true;
        }
        let Some(next) = fetch_page(consensus, credentials, member, offer).await else { break };
        taken = next;
    }
    let credentials = Arc::clone(credentials);
    // If no thread can be started, the next response or reload does this work.
    let _ = background::spawn(move || credentials.abandon_fetch()).await;
    true
}

/// Returns `None` if `member` has not responded, or if nothing of `offer` is left to fetch.
async fn fetch_page(
    consensus: &Consensus,
    credentials: &Arc<TlsCredentials>,
    member: &Name,
    offer: &PeerCrlOffer,
) -> Option<CrlFetchOutcome> {
    let request = DelegatedCommand::RevocationList(credentials.next_request(member, offer)?);
    let answer =
        consensus.send_to_member(member, request, &OperatorIdentity::default(), FETCH_TIMEOUT).await.ok()?;
    let DelegatedResponse::RevocationList(lists) = answer else { return None };
    let credentials = Arc::clone(credentials);
    let member = member.clone();
    let offer = offer.clone();
    // Verifying the lists and every open connection must not delay the heartbeats.
    background::spawn(move || credentials.take_lists(&member, &offer, lists)).await.ok()
}

/// Saves the lists in the data directory, now and after each change, until the process exits.
pub async fn keep_saved(credentials: Arc<TlsCredentials>, data_dir: PathBuf) {
    let mut changes = credentials.changes();
    let mut fault = FaultLogLimiter::default();
    loop {
        let credentials = Arc::clone(&credentials);
        let directory = data_dir.clone();
        if let Err(error) = background::spawn(move || credentials.save_lists(&directory)).await.flatten() {
            if fault.failed(&error.kind().to_string()) {
                let directory = data_dir.display();
                tracing::warn!(%error, "the revocation lists cannot be saved in {directory}, so a restart would use older ones at first");
            }
            tokio::time::sleep(SAVE_RETRY_DELAY).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}
