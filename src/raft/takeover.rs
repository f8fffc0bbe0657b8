//! Lets the target of a leadership transfer take over as soon as it has synced its log to disk.
//!
//! openraft does not let the target start an election until it has synced the leader's whole log, and gives up if the
//! sync takes longer than one election timeout. The leader sends its transfer request only once. Without the retries in
//! this module, a member with a slow disk would never take over.

use std::sync::Arc;
use std::time::Duration;

use openraft::raft::{TransferLeaderError, TransferLeaderRequest};

use super::SharedRaftState;
use super::types::TypeConfig;
use vipd_engine::decide::timing::LONGEST_TRANSFER;
use vipd_runtime as runtime;
use vipd_runtime::clock;

/// The delay before each retry. With a fast disk, the retry is a no-op: a new term has already begun, so openraft
/// ignores the request.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Resubmits the transfer request to openraft until the log is synced. Retrying is safe, because a retry is equivalent
/// to a request that was delayed in the network. openraft ignores requests from past terms, and the old leader never
/// opens another permit in the term of the transfer.
pub(super) async fn retry_until_synced(
    shared: Arc<SharedRaftState>,
    request: TransferLeaderRequest<TypeConfig>,
) {
    let Some(raft) = shared.raft.get() else { return };
    let deadline = clock::now() + LONGEST_TRANSFER;
    loop {
        runtime::sleep(RETRY_PAUSE).await;
        if clock::now() >= deadline
            || shared.quarantine.is_active()
            || shared.own_membership.removed_at().is_some()
        {
            return;
        }
        let answer = raft.handle_transfer_leader(request.clone()).await;
        if !matches!(answer, Ok(Err(TransferLeaderError::LogNotFlushed { .. }))) {
            return;
        }
    }
}
