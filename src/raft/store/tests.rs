//! Tests the store. The prefix `fault_NN_` refers to a fault in FAULTS.md.

mod damage;
mod disk;
mod formats;
mod kill;
mod suite;

use std::assert_matches;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use openraft::type_config::TypeConfigExt as _;
use openraft::{EntryPayload, RaftLogReader as _, RaftSnapshotBuilder as _};
use tokio::sync::oneshot;

use super::blob::StoreBlobKind;
use super::*;
use crate::types::{LogId, Membership, MembershipNode, RaftLogEntry, SnapshotMeta, TypeConfig, Vote};
use vipd_engine::ledger::LedgerCommand;
use vipd_model::{ClusterId, Incarnation, Term, WallMs};

/// The timeout for operations that should take milliseconds.
const TEST_TIMEOUT: Duration = Duration::from_secs(10);

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// Returns a handler for tests in which every save must succeed.
fn panic_on_fatal() -> FatalErrorHandler {
    Arc::new(|cause| panic!("fatal: {cause}"))
}

fn open(dir: &Path) -> Result<RaftStore, StoreError> {
    let until = Instant::now() + TEST_TIMEOUT;
    loop {
        match RaftStore::open(dir, &name("edge"), &name("az-a"), panic_on_fatal()) {
            // Retry, because a child process of another test holds this process's files, including the lock, between
            // fork and exec.
            Err(StoreError::Locked { .. }) if Instant::now() < until => std::thread::yield_now(),
            opened => return opened,
        }
    }
}

fn refusal(dir: &Path) -> StoreError {
    open(dir).err().expect("the data is refused")
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}

/// Returns a log entry that carries `text`. It is a handover whose timestamp is the entry's index.
fn note(term: u64, index: u64, text: &str) -> RaftLogEntry {
    let name = |text: &str| text.parse().expect("a name");
    let payload = EntryPayload::Normal(LedgerCommand::Handover {
        from: name("az-a"),
        to: name("az-b"),
        term: Term(term),
        reason: text.to_owned(),
        cause: None,
        at: WallMs(index),
    });
    RaftLogEntry { log_id: id(term, index), payload }
}

/// Returns the index of the newest `note` that the ledger has applied.
fn newest_note(applied: &AppliedLedger) -> Option<u64> {
    applied.ledger.handover.as_ref().map(|h| h.at.0)
}

fn membership(term: u64, index: u64) -> RaftLogEntry {
    let node = |name: &str| MembershipNode {
        name: name.to_owned(),
        peer: format!("{name}:7400"),
        ..MembershipNode::default()
    };
    let nodes = std::collections::BTreeMap::from([(1, node("az-a")), (2, node("az-b"))]);
    let membership = Membership::new(vec![[1].into(), [1, 2].into()], nodes).unwrap();
    RaftLogEntry { log_id: id(term, index), payload: EntryPayload::Membership(membership) }
}

/// Starts an append without waiting for the disk. The receiver gets the result of the save.
async fn start_append(
    store: &mut RaftStore,
    entries: Vec<RaftLogEntry>,
) -> oneshot::Receiver<Result<(), std::io::Error>> {
    let (tx, rx) = TypeConfig::oneshot();
    store.append(entries, IOFlushed::signal(tx)).await.unwrap();
    rx
}

async fn append(store: &mut RaftStore, entries: Vec<RaftLogEntry>) {
    start_append(store, entries).await.await.unwrap().unwrap();
}

async fn log(store: &mut RaftStore) -> Vec<RaftLogEntry> {
    store.get_log_reader().await.try_get_log_entries(..).await.unwrap()
}

async fn vote(store: &mut RaftStore) -> Option<Vote> {
    store.get_log_reader().await.read_vote().await.unwrap()
}

async fn apply(machine: &mut LedgerStateMachine, entries: Vec<RaftLogEntry>) {
    let items = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures_util::stream::iter(items)).await.unwrap();
}

async fn snapshot(machine: &mut LedgerStateMachine) {
    machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), target).unwrap();
        }
    }
}

#[tokio::test]
async fn saved_data_survives_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let mut store = open(&path).unwrap();
    assert!(store.is_fresh());
    let incarnation = store.incarnation();
    assert_ne!(incarnation, Incarnation(0));
    assert_eq!((store.group(), store.forming(), store.longest_lease_ms()), (None, None, 0));
    store.set_group(ClusterId(7)).await.unwrap();
    store.set_forming(&[9; 5000]).await.unwrap();
    store.raise_longest_lease_ms(300).await.unwrap();
    store.raise_longest_lease_ms(200).await.unwrap();
    store.save_vote(&Vote::new_committed(3, 11)).await.unwrap();
    let mut entries = vec![membership(1, 0)];
    entries.extend((1..20).map(|i| note(1, i, &"x".repeat(i as usize * 100))));
    append(&mut store, entries.clone()).await;
    let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
    apply(&mut machine, entries[..8].to_vec()).await;
    snapshot(&mut machine).await;
    store.purge(id(1, 4)).await.unwrap();
    store.truncate_after(Some(id(1, 15))).await.unwrap();
    append(&mut store, vec![note(3, 16, "after"), note(3, 17, "more")]).await;
    store.save_committed(Some(id(1, 9))).await.unwrap();
    let kept = log(&mut store).await;
    let ledger = machine.applied().borrow().ledger.clone();
    drop((store, machine));

    let mut store = open(&path).unwrap();
    assert!(!store.is_fresh());
    assert_eq!(store.incarnation(), incarnation);
    assert_eq!(store.group(), Some(ClusterId(7)));
    assert_eq!(store.forming(), Some(vec![9; 5000]));
    assert_eq!(store.longest_lease_ms(), 300);
    assert_eq!(vote(&mut store).await, Some(Vote::new_committed(3, 11)));
    assert_eq!(store.read_committed().await.unwrap(), Some(id(1, 9)));
    let state = store.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(id(1, 4)), Some(id(3, 17))));
    let log = log(&mut store).await;
    assert_eq!(log, kept);
    assert_eq!(log[..11], entries[5..16]);
    assert_eq!((log.len(), &log[11]), (13, &note(3, 16, "after")));
    let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
    let applied = machine.applied().borrow().clone();
    assert_eq!((applied.index, applied.term, applied.ledger), (7, 1, ledger));
    let (last, membership) = machine.applied_state().await.unwrap();
    assert_eq!((last, *membership.log_id()), (Some(id(1, 7)), Some(id(1, 0))));
    store.set_forming(&[]).await.unwrap();
    assert_eq!(store.forming(), None);
    assert_matches!(store.set_group(ClusterId(8)).await, Err(StoreError::OtherCluster { .. }));
}

/// Applying a removal takes a snapshot, so the removal is known immediately after a restart.
#[tokio::test]
async fn removed_members_are_remembered_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    let nodes = std::collections::BTreeMap::from([(
        1,
        MembershipNode { name: "az-a".into(), ..MembershipNode::default() },
    )]);
    let without = Membership::new(vec![[1].into()], nodes).unwrap();
    let without = RaftLogEntry { log_id: id(1, 1), payload: EntryPayload::Membership(without) };
    let entries = vec![membership(1, 0), without, note(1, 2, "later")];
    append(&mut store, entries.clone()).await;
    let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
    apply(&mut machine, entries).await;
    assert_eq!(machine.applied().borrow().ledger.removed, ["az-b".parse().unwrap()]);
    drop((store, machine));
    let machine = LedgerStateMachine::new(Arc::new(open(dir.path()).unwrap())).unwrap();
    let applied = machine.applied().borrow().clone();
    assert_eq!((applied.index, applied.ledger.removed.len()), (1, 1));
}

#[tokio::test]
async fn each_batch_is_published_once_and_whole() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
    let mut applied = machine.applied();
    let before = applied.borrow_and_update().clone();
    assert_eq!((before.index, before.term), (0, 0));
    apply(&mut machine, (0..5).map(|i| note(2, i, "n")).collect()).await;
    assert!(applied.has_changed().unwrap());
    let now = applied.borrow_and_update().clone();
    assert_eq!((now.index, now.term, newest_note(&now)), (4, 2, Some(4)));
    assert_eq!(newest_note(&before), None);
}

#[tokio::test]
async fn the_log_has_no_holes() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    append(&mut store, vec![note(1, 0, "a")]).await;
    let (tx, _rx) = TypeConfig::oneshot();
    let hole = store.append(vec![note(1, 2, "c")], IOFlushed::signal(tx)).await;
    assert!(hole.unwrap_err().to_string().contains("entry 2 does not follow Some(0)"));
    append(&mut store, vec![note(1, 1, "b")]).await;
    assert_eq!(log(&mut store).await.len(), 2);
}

#[tokio::test]
async fn a_long_range_is_read_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    let text = "x".repeat(30_000);
    append(&mut store, (0..40).map(|i| note(1, i, &text)).collect()).await;
    let mut reader = store.get_log_reader().await;
    let part = reader.limited_get_log_entries(5, 40).await.unwrap();
    assert_eq!(part[0].log_id, id(1, 5));
    assert!((1..20).contains(&part.len()), "{}", part.len());
    assert_eq!(reader.try_get_log_entries(5..40).await.unwrap().len(), 35);
}

/// sled would not sync a blob file; see `cells.rs`.
#[tokio::test]
async fn sled_stays_small_without_blob_files() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open(dir.path()).unwrap();
    let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
    let mut next = 0;
    for round in 0..12 {
        let entries: Vec<RaftLogEntry> =
            (next..next + 30).map(|i| note(1, i, &"y".repeat((i as usize * 397) % 6000))).collect();
        next += 30;
        append(&mut store, entries.clone()).await;
        apply(&mut machine, entries).await;
        snapshot(&mut machine).await;
        if round % 3 == 2 {
            store.truncate_after(Some(id(1, next - 11))).await.unwrap();
            next -= 10;
        }
        store.purge(id(1, next - 20)).await.unwrap();
        let blobs = std::fs::read_dir(dir.path().join("db/blobs")).unwrap().count();
        assert_eq!(blobs, 0, "round {round}");
    }
    let bytes = std::fs::metadata(dir::db_file(dir.path())).unwrap().len();
    // The database stays small, although each round has rewritten the snapshot.
    assert!(bytes < 32 << 20, "{bytes}");
    drop((store, machine));
    assert_eq!(log(&mut open(dir.path()).unwrap()).await.len(), 19);
}

#[tokio::test]
async fn abandoning_data_starts_a_new_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..2 {
        let store = open(dir.path()).unwrap();
        store.set_group(ClusterId(7)).await.unwrap();
        assert!(store.saved_changes() > 0);
        let old = store.incarnation();
        store.abandon().unwrap();
        drop(store);

        let store = open(dir.path()).unwrap();
        assert!(store.is_fresh() && store.group().is_none(), "round {round}");
        assert_ne!(store.incarnation(), old);
        assert!(dir.path().join("set-aside/db").is_dir() && dir.path().join("set-aside/mark").is_file());
        let new = store.incarnation();
        drop(store);
        assert_eq!(open(dir.path()).unwrap().incarnation(), new, "the data is abandoned only once");
    }
}

#[test]
fn opening_removes_the_temporary_files_of_a_killed_process() {
    let dir = tempfile::tempdir().unwrap();
    let files =
        [".tmpAb12Cd", ".tmp-dropped-ledger.json~Ab12Cd", "addresses"].map(|name| dir.path().join(name));
    files.iter().for_each(|path| std::fs::write(path, "").unwrap());
    let _store = open(dir.path()).unwrap();
    assert_eq!(files.map(|path| path.exists()), [false, false, true]);
}

#[tokio::test]
async fn dropping_the_log_keeps_the_identity_and_the_vote() {
    use openraft::RaftLogReader as _;
    use openraft::storage::{RaftLogStorage as _, RaftLogStorageExt as _};
    let (dir, vote) = (tempfile::tempdir().unwrap(), crate::types::Vote::new(3, 1));
    let id = crate::types::LogId::new_term_index(3, 0);
    let mut store = open(dir.path()).unwrap();
    let incarnation = store.incarnation();
    store.set_group(ClusterId(7)).await.unwrap();
    store.set_forming(b"founded").await.unwrap();
    store.save_vote(&crate::types::Vote { committed: true, ..vote }).await.unwrap();
    let ledger =
        vipd_engine::ledger::Ledger { drained: ["az-c".parse().unwrap()].into(), ..Default::default() };
    store.set_ledger_aside(&ledger).unwrap();
    store.drop_log().unwrap();
    for is_dropped in [true, false] {
        store
            .blocking_append([crate::types::RaftLogEntry {
                log_id: id,
                payload: openraft::EntryPayload::Blank,
            }])
            .await
            .unwrap();
        store.save_committed(Some(id)).await.unwrap();
        drop(store);
        store = open(dir.path()).unwrap();
        assert_eq!((store.log_is_empty(), store.has_dropped_log()), (is_dropped, is_dropped));
        assert_eq!(store.dropped_ledger().as_ref(), Some(&ledger));
        assert!(!is_dropped || store.read_committed().await.unwrap().is_none());
        assert_eq!(
            (store.incarnation(), store.group(), store.forming()),
            (incarnation, Some(ClusterId(7)), None)
        );
        assert_eq!(store.get_log_reader().await.read_vote().await.unwrap(), Some(vote));
    }
}

#[test]
fn a_killed_first_start_prevents_no_second() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("db")).unwrap();
    std::fs::write(
        dir.path().join("db/conf"),
        "segment_size: 65536\nuse_compression: false\nversion: 0.34\n",
    )
    .unwrap();
    assert!(open(dir.path()).unwrap().is_fresh());
}

/// Other members remember this number to detect an older copy of the directory. It counts only saved changes, so that a
/// power loss cannot lower it.
#[tokio::test]
async fn saved_changes_reveal_an_older_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (now, backup) = (dir.path().join("now"), dir.path().join("backup"));
    let store = open(&now).unwrap();
    store.set_group(ClusterId(7)).await.unwrap();
    drop(store);
    let copied = std::process::Command::new("cp").arg("-a").args([&now, &backup]).status().unwrap();
    assert!(copied.success());
    let store = open(&now).unwrap();
    store.raise_longest_lease_ms(200).await.unwrap();
    let saved = store.saved_changes();
    drop(store);
    assert_eq!(open(&now).unwrap().saved_changes(), saved);
    assert!(open(&backup).unwrap().saved_changes() < saved);
}
