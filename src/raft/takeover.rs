//! Lets the target of a leadership transfer take over as soon as it has synced its log to disk.
//!
//! openraft lets the target campaign only when the target has synced the leader's whole log, and waits one election
//! timeout for the sync. The leader sends its request only once. Without the retries here, a member whose disk needs
//! longer would never take over.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{TransferLeaderError, TransferLeaderRequest};

use super::Shared;
use super::types::TypeConfig;
use crate::clock;
use crate::decide::timing::LONGEST_TRANSFER;
use crate::runtime;

/// The pause before each retry. With a fast disk, a new term has begun before the first retry, so openraft ignores it.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Resubmits the transfer request to openraft until the log is synced. A retry is as safe as a request that was delayed
/// in the network: openraft ignores a request from a past term, and the leader that sent it opens no further permit in
/// that term.
pub(super) async fn retry_until_synced(shared: Arc<Shared>, request: TransferLeaderRequest<TypeConfig>) {
    let Some(raft) = shared.raft.get() else { return };
    let deadline = clock::now() + LONGEST_TRANSFER;
    loop {
        runtime::sleep(RETRY_PAUSE).await;
        if clock::now() >= deadline || shared.quarantine.is_on() || shared.inclusion.removed_at().is_some() {
            return;
        }
        let answer = raft.handle_transfer_leader(request.clone()).await;
        if !matches!(answer, Ok(Err(TransferLeaderError::LogNotFlushed { .. }))) {
            return;
        }
    }
}
