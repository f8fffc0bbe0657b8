//! Implements openraft's state machine for the ledger. The ledger is kept in memory. After a restart it is rebuilt from
//! the snapshot and the log entries that follow the snapshot.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::watch;

use crate::types::{LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig};
use vipd_engine::ledger::Ledger;
use vipd_runtime::fault;

use super::DurableMemberState;
use super::error::StoreError;

/// The ledger, with the `index` and `term` of the last applied entry. Both are zero until an entry is applied.
#[derive(Clone, Debug, Default)]
pub struct AppliedLedger {
    pub ledger: Arc<Ledger>,
    pub index: u64,
    pub term: u64,
}

/// Applies committed entries, and publishes the ledger.
pub struct LedgerStateMachine {
    store: Arc<dyn DurableMemberState>,
    ledger: Arc<Ledger>,
    last_applied: Option<LogId>,
    membership: StoredMembership,
    applied: watch::Sender<AppliedLedger>,
}

impl LedgerStateMachine {
    /// Creates the state machine, and restores the ledger from the stored snapshot if there is one.
    pub fn new(store: Arc<dyn DurableMemberState>) -> Result<Self, StoreError> {
        let (applied, _) = watch::channel(AppliedLedger::default());
        let mut machine = Self {
            store: Arc::clone(&store),
            ledger: Arc::default(),
            last_applied: None,
            membership: StoredMembership::default(),
            applied,
        };
        if let Some(snapshot) = store.snapshot()? {
            let ledger = serde_json::from_slice(&snapshot.snapshot).map_err(|_| store.no_ledger())?;
            machine.replace(ledger, &snapshot.meta);
        }
        Ok(machine)
    }

    /// Returns a receiver for the ledger, which is updated after each batch of entries. A proposal completes only after
    /// its batch has been published here.
    pub fn applied(&self) -> watch::Receiver<AppliedLedger> {
        self.applied.subscribe()
    }

    fn replace(&mut self, ledger: Ledger, meta: &SnapshotMeta) {
        self.ledger = Arc::new(ledger);
        self.last_applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.publish();
    }

    fn publish(&self) {
        let (term, index) = self.last_applied.map_or((0, 0), |id| (id.leader_id.term, id.index));
        self.applied.send_replace(AppliedLedger { ledger: self.ledger.clone(), index, term });
    }
}

impl RaftStateMachine<TypeConfig> for LedgerStateMachine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = LedgerSnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.last_applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        fault!(wait "machine.apply", error(e) => return Err(e));
        let mut responders = Vec::new();
        let mut outcome = Ok(());
        while let Some(item) = entries.next().await {
            let (entry, responder) = match item {
                Ok(item) => item,
                Err(error) => {
                    outcome = Err(error);
                    break;
                }
            };
            let id = entry.log_id;
            let mut gone = false;
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(command) => {
                    // `make_mut` clones the ledger once per batch, because readers share the last published version.
                    Arc::make_mut(&mut self.ledger).apply(id.index, id.leader_id.term, &command);
                }
                EntryPayload::Membership(membership) => {
                    if membership.get_joint_config().len() > 1 {
                        fault!(wait "machine.joint");
                    }
                    // All members: voters and learners.
                    let names = membership.nodes().filter_map(|(_, node)| node.name.parse().ok()).collect();
                    gone = Arc::make_mut(&mut self.ledger).set_members(names);
                    self.membership = StoredMembership::new(Some(id), membership);
                }
            }
            self.last_applied = Some(id);
            if gone {
                // A member was removed. Take a snapshot, so that the removal is known immediately after a restart.
                // Otherwise anyone with the removed member's key could request votes until this member learns how much
                // of the log is committed.
                self.get_snapshot_builder().await.build_snapshot().await?;
            }
            responders.extend(responder);
        }
        self.publish();
        for responder in responders {
            responder.send(());
        }
        outcome
    }

    async fn get_snapshot_builder(&mut self) -> LedgerSnapshotBuilder {
        let meta = SnapshotMeta { last_log_id: self.last_applied, last_membership: self.membership.clone() };
        LedgerSnapshotBuilder { store: Arc::clone(&self.store), ledger: self.ledger.clone(), meta }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: Vec<u8>) -> Result<(), io::Error> {
        let ledger = serde_json::from_slice(&snapshot).map_err(StoreError::Ledger)?;
        self.store.put_snapshot(meta, &snapshot).await?;
        self.replace(ledger, meta);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.store.snapshot()?)
    }
}

/// Makes a snapshot of the ledger as it was when the builder was created.
pub struct LedgerSnapshotBuilder {
    store: Arc<dyn DurableMemberState>,
    ledger: Arc<Ledger>,
    meta: SnapshotMeta,
}

impl RaftSnapshotBuilder<TypeConfig> for LedgerSnapshotBuilder {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let snapshot = serde_json::to_vec(&*self.ledger).map_err(StoreError::Ledger)?;
        self.store.put_snapshot(&self.meta, &snapshot).await?;
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}
