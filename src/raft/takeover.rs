//! The target of a transfer takes over as soon as its disk allows.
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

/// The pause before each further attempt. With a fast disk the term has ended by then, and openraft ignores the repeat.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Gives the request to openraft again until the log is synced. That is as safe as a request that arrives late: openraft
/// ignores it once the term has ended, and the leader opens no permit in that term any more.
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
