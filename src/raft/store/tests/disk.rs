//! Tests the store with disks that are slow, full, read-only or broken, and with directories that belong to others.

use std::assert_matches;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc;

use super::*;

/// A fake disk. Each sync waits for the next result that the test sends, and returns it.
struct ScriptedDisk {
    syncs: Arc<AtomicUsize>,
    script: Mutex<mpsc::Receiver<io::Result<()>>>,
}

impl DiskSync for ScriptedDisk {
    fn sync(&self) -> io::Result<()> {
        self.syncs.fetch_add(1, Ordering::SeqCst);
        self.script.lock().unwrap().recv_timeout(TEST_TIMEOUT).unwrap()
    }
}

/// The error on /dev/null shows which system call was made. fdatasync(2) fails with EINVAL, sled's sync_file_range(2)
/// would fail with ESPIPE, and a sync that does nothing would succeed.
#[test]
fn hole_8_a_file_is_synced_by_fdatasync() {
    let nothing = std::fs::File::options().write(true).open("/dev/null").unwrap();
    let error = DiskSync::sync(&nothing).expect_err("fdatasync was called");
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}");
}

struct Scene {
    _dir: tempfile::TempDir,
    store: RaftStore,
    syncs: Arc<AtomicUsize>,
    script: mpsc::Sender<io::Result<()>>,
    causes: Arc<Mutex<Vec<String>>>,
}

fn scene() -> Scene {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let (script, receiver) = mpsc::channel();
    script.send(Ok(())).unwrap(); // Opening the store syncs once.
    let causes = Arc::new(Mutex::new(Vec::new()));
    let heard = causes.clone();
    let on_fatal: FatalErrorHandler = Arc::new(move |cause| heard.lock().unwrap().push(cause.to_owned()));
    let syncs = Arc::new(AtomicUsize::new(0));
    let fake = ScriptedDisk { syncs: syncs.clone(), script: Mutex::new(receiver) };
    let disk = |_| Box::new(fake) as Box<dyn DiskSync>;
    let store = RaftStore::open_with(&path, &name("edge"), &name("az-a"), on_fatal, disk).unwrap();
    Scene { _dir: dir, store, syncs, script, causes }
}

async fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let wait = async {
        while !holds() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, wait).await.unwrap_or_else(|_| panic!("{what}"));
}

#[test]
fn fault_08_a_locked_directory_names_its_holder() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let error = RaftStore::open(dir.path(), &name("edge"), &name("az-b"), panic_on_fatal()).err().unwrap();
    assert_matches!(error, StoreError::Locked { .. });
    let holder = format!("in use by pid {} of az-a;", std::process::id());
    assert!(error.to_string().contains(&holder), "{error}");
    drop(store);
    open(dir.path()).unwrap();
}

/// A script that restarts vipd with `kill` does not wait for the old process to exit.
#[test]
fn a_daemon_waits_for_its_predecessor() {
    let dir = tempfile::tempdir().unwrap();
    let before = open(dir.path()).unwrap();
    let ends = std::thread::spawn(move || {
        std::thread::sleep(Duration::from_millis(100));
        drop(before);
    });
    RaftStore::open(dir.path(), &name("edge"), &name("az-a"), panic_on_fatal()).unwrap();
    ends.join().unwrap();
}

#[tokio::test]
async fn fault_12_nothing_is_acknowledged_after_a_failed_fsync() {
    let mut scene = scene();
    scene.script.send(Ok(())).unwrap();
    append(&mut scene.store, vec![note(1, 0, "saved")]).await;
    let failed = start_append(&mut scene.store, vec![note(1, 1, "lost")]).await;
    let syncs = scene.syncs.clone();
    wait_until("the sync has begun", || syncs.load(Ordering::SeqCst) == 3).await;
    let behind = start_append(&mut scene.store, vec![note(1, 2, "behind it in the queue")]).await;
    let eio = io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error());
    scene.script.send(Err(eio)).unwrap();
    // Later syncs would succeed, as they do after the kernel has dropped the dirty pages.
    for _ in 0..9 {
        scene.script.send(Ok(())).unwrap();
    }
    assert!(failed.await.unwrap().unwrap_err().to_string().contains("Input/output error"));
    assert!(behind.await.unwrap().unwrap_err().to_string().contains("Input/output error"));
    let (tx, rx) = TypeConfig::oneshot();
    let refused = scene.store.append(vec![note(1, 3, "later")], IOFlushed::signal(tx)).await;
    assert!(refused.unwrap_err().to_string().contains("nothing is saved any more"));
    assert!(rx.await.is_err(), "the callback was not called");
    assert!(scene.store.save_vote(&Vote::new(2, 2)).await.is_err());
    assert!(scene.store.set_group(ClusterId(1)).await.is_err());
    assert!(scene.store.raise_longest_lease_ms(100).await.is_err());
    assert!(scene.store.truncate_after(None).await.is_err());
    let mut machine = LedgerStateMachine::new(Arc::new(scene.store.clone())).unwrap();
    assert!(machine.get_snapshot_builder().await.build_snapshot().await.is_err());
    let causes = scene.causes.lock().unwrap().clone();
    assert_eq!(causes.len(), 1, "{causes:?}");
    assert!(causes[0].contains("Input/output error") && causes[0].contains("data"), "{causes:?}");
    assert_eq!(scene.syncs.load(Ordering::SeqCst), 3, "no further attempt");
}

/// An election costs two syncs: one for the vote, and one for the next entries, which also saves the committed vote.
#[tokio::test]
async fn an_election_costs_two_syncs() {
    let mut scene = scene();
    for _ in 0..3 {
        scene.script.send(Ok(())).unwrap();
    }
    let syncs = |scene: &Scene| scene.syncs.load(Ordering::SeqCst);
    scene.store.save_vote(&Vote::new(2, 7)).await.unwrap();
    assert_eq!(syncs(&scene), 2);
    scene.store.save_vote(&Vote::new_committed(2, 7)).await.unwrap();
    assert_eq!(syncs(&scene), 2);
    append(&mut scene.store, vec![note(2, 0, "claim")]).await;
    assert_eq!(syncs(&scene), 3);
    let path = scene.store.core.dir.clone();
    drop(scene.store);
    assert_eq!(vote(&mut open(&path).unwrap()).await, Some(Vote::new_committed(2, 7)));
}

/// When `save_vote` returns, openraft assumes that all earlier entries are durable. It would then acknowledge them if a
/// new leader sent them again.
#[tokio::test]
async fn hole_8_a_committed_vote_awaits_earlier_entries() {
    let mut scene = scene();
    let mut appended = start_append(&mut scene.store, vec![note(1, 0, "not saved yet")]).await;
    let syncs = scene.syncs.clone();
    wait_until("the sync has begun", || syncs.load(Ordering::SeqCst) == 2).await;
    let committed = Vote::new_committed(2, 7);
    let mut vote = Box::pin(scene.store.save_vote(&committed));
    let early = tokio::time::timeout(Duration::from_millis(100), &mut vote).await;
    assert!(early.is_err(), "save_vote returned before the entry was saved");
    for _ in 0..2 {
        scene.script.send(Ok(())).unwrap();
    }
    tokio::time::timeout(TEST_TIMEOUT, vote).await.unwrap().unwrap();
    appended.try_recv().unwrap().unwrap();
}

/// The writes of a killed process may exist only in the page cache. The store treats them as saved, so it must sync
/// them first.
#[test]
fn hole_8_opening_syncs_existing_data() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("data");
    let open = |outcomes: Vec<io::Result<()>>| {
        let (script, receiver) = mpsc::channel();
        outcomes.into_iter().for_each(|outcome| script.send(outcome).unwrap());
        let syncs = Arc::new(AtomicUsize::new(0));
        let fake = ScriptedDisk { syncs: syncs.clone(), script: Mutex::new(receiver) };
        let disk = |_| Box::new(fake) as Box<dyn DiskSync>;
        let opened = RaftStore::open_with(&path, &name("edge"), &name("az-a"), Arc::new(|_| {}), disk);
        (opened.map(drop), syncs.load(Ordering::SeqCst))
    };
    for _ in 0..2 {
        let (opened, syncs) = open(vec![Ok(())]);
        assert_eq!((opened.is_ok(), syncs), (true, 1));
    }
    let (opened, _) = open(vec![Err(io::Error::other("no medium"))]);
    assert!(opened.unwrap_err().to_string().contains("no medium"));
}

#[tokio::test]
async fn fault_17_a_slow_fsync_blocks_no_task() {
    let mut scene = scene();
    let mut appended = start_append(&mut scene.store, vec![note(1, 0, "slow")]).await;
    let syncs = scene.syncs.clone();
    wait_until("the sync has begun", || syncs.load(Ordering::SeqCst) == 2).await;
    // The sync hangs for two seconds, while the runtime's only thread keeps appending and reading.
    for round in 0..100 {
        tokio::time::sleep(Duration::from_millis(20)).await;
        assert!(appended.try_recv().is_err(), "not yet saved");
        let waiting = start_append(&mut scene.store, vec![note(1, round + 1, "next")]).await;
        assert_eq!(log(&mut scene.store).await.len() as u64, round + 2);
        drop(waiting);
    }
    assert_eq!(scene.syncs.load(Ordering::SeqCst), 2, "the same sync is still pending");
    scene.script.send(Ok(())).unwrap();
    scene.script.send(Ok(())).unwrap();
    tokio::time::timeout(TEST_TIMEOUT, &mut appended).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn waiting_appends_share_one_fsync() {
    let mut scene = scene();
    let first = start_append(&mut scene.store, vec![note(1, 0, "first")]).await;
    let syncs = scene.syncs.clone();
    wait_until("the sync has begun", || syncs.load(Ordering::SeqCst) == 2).await;
    let mut waiting = Vec::new();
    for index in 1..=200 {
        waiting.push(start_append(&mut scene.store, vec![note(1, index, "n")]).await);
    }
    scene.script.send(Ok(())).unwrap();
    first.await.unwrap().unwrap();
    assert!(waiting.iter_mut().all(|rx| rx.try_recv().is_err()));
    scene.script.send(Ok(())).unwrap();
    for rx in waiting {
        tokio::time::timeout(TEST_TIMEOUT, rx).await.unwrap().unwrap().unwrap();
    }
    assert_eq!(scene.syncs.load(Ordering::SeqCst), 3);
}

#[test]
fn fault_18_a_foreign_directory_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    for (cluster, member, what) in [("core", "az-a", "cluster \"edge\""), ("edge", "az-b", "member \"az-a\"")]
    {
        let error =
            RaftStore::open(dir.path(), &name(cluster), &name(member), panic_on_fatal()).err().unwrap();
        assert_matches!(error, StoreError::IdentityMismatch { .. });
        assert!(error.to_string().contains(what), "{error}");
    }
    open(dir.path()).unwrap();
}

#[test]
fn fault_16_an_uncreatable_directory_is_named() {
    let path = Path::new("/proc/vipd");
    let error = refusal(path);
    assert_matches!(error, StoreError::Unwritable { .. });
    assert!(error.to_string().contains("/proc/vipd"), "{error}");
}

#[test]
fn a_new_directory_is_private() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("a/b");
    let store = open(&path).unwrap();
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
    drop(store);
}

/// Runs the ignored test `test` of this module in new user and mount namespaces, after the shell commands `mounts`.
fn in_namespace(test: &str, dir: &Path, mounts: &str) {
    let output = std::process::Command::new("unshare")
        .args(["-rm", "sh", "-ec", &format!("{mounts}\nexec \"$EXE\" \"$TEST\" --exact --ignored")])
        .env("EXE", std::env::current_exe().unwrap())
        .env("TEST", format!("store::tests::disk::{test}"))
        .env("DIR", dir)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && text.contains("1 passed"), "{text}\n{output:?}");
}

fn child_dir() -> PathBuf {
    std::env::var("DIR").unwrap().into()
}

#[test]
#[ignore = "test.sh: it needs root or user namespaces"]
fn fault_16_a_read_only_directory_is_named() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()).unwrap());
    let mounts = "mount --bind \"$DIR\" \"$DIR\"; mount -o remount,ro,bind \"$DIR\"";
    in_namespace("read_only_child", dir.path(), mounts);
}

#[test]
#[ignore = "run by fault_16_a_read_only_directory_is_named"]
fn read_only_child() {
    let dir = child_dir();
    let error = refusal(&dir);
    assert_matches!(error, StoreError::Unwritable { .. });
    let text = error.to_string();
    assert!(text.contains(&dir.display().to_string()) && text.contains("Read-only"), "{text}");
}

#[test]
#[ignore = "test.sh: it needs root or user namespaces"]
fn fault_11_a_full_disk_keeps_acknowledged_entries() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("small")).unwrap();
    let mounts = "mount -t tmpfs -o size=1m none \"$DIR/small\"";
    in_namespace("full_disk_child", dir.path(), mounts);
}

#[tokio::test]
#[ignore = "run by fault_11_a_full_disk_keeps_acknowledged_entries"]
async fn full_disk_child() {
    let (small, aside) = (child_dir().join("small/data"), child_dir().join("aside"));
    let causes = Arc::new(Mutex::new(Vec::new()));
    let heard = causes.clone();
    let on_fatal: FatalErrorHandler = Arc::new(move |cause| heard.lock().unwrap().push(cause.to_owned()));
    let mut store = RaftStore::open(&small, &name("edge"), &name("az-a"), on_fatal).unwrap();
    let mut acknowledged = 0;
    for index in 0..2000 {
        let (tx, rx) = TypeConfig::oneshot();
        let entry = note(1, index, &"z".repeat(2000));
        if store.append(vec![entry], IOFlushed::signal(tx)).await.is_err() || !matches!(rx.await, Ok(Ok(())))
        {
            break;
        }
        acknowledged = index + 1;
    }
    assert!((10..2000).contains(&acknowledged), "{acknowledged}");
    let causes = causes.lock().unwrap().clone();
    assert!(causes.len() == 1 && causes[0].contains("No space left"), "{causes:?}");
    copy(&small, &aside);
    let mut store = open(&aside).unwrap();
    let log = log(&mut store).await;
    assert!(log.len() as u64 >= acknowledged, "{} of {acknowledged}", log.len());
}

#[test]
#[ignore = "test.sh: it needs root or user namespaces"]
fn a_full_disk_allows_saves_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    in_namespace("kept_full_child", dir.path(), "mount -t tmpfs -o size=8m none \"$DIR\"");
}

/// Appends to a filler file until the disk is full.
fn fill_disk() {
    let path = child_dir().join("filler");
    let mut filler = std::fs::File::options().create(true).append(true).open(path).unwrap();
    let error = io::copy(&mut io::repeat(0), &mut filler).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
}

/// A move writes about five entries, so the 1000 entries stand for 200 moves.
#[tokio::test]
#[ignore = "run by a_full_disk_allows_saves_and_restarts"]
async fn kept_full_child() {
    let path = child_dir().join("data");
    let mut store = open(&path).unwrap();
    assert!(store.probe().await.unwrap().free_bytes > Some(0));
    for index in 0..1000 {
        fill_disk();
        if index % 400 == 399 {
            drop(store);
            fill_disk();
            store = open(&path).unwrap();
        }
        append(&mut store, vec![note(1, index, "the owner's HAProxy is unhealthy")]).await;
    }
    fill_disk();
    assert_eq!(store.probe().await.unwrap().free_bytes, Some(0));

    // Without the reserve file, opening the store fails until the disk has space again.
    drop(store);
    std::fs::remove_file(path.join("reserve")).unwrap();
    fill_disk();
    assert!(refusal(&path).is_disk_full());
    std::fs::remove_file(child_dir().join("filler")).unwrap();
    assert_eq!(log(&mut open(&path).unwrap()).await.len(), 1000);
}

#[tokio::test]
async fn a_probe_changes_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).unwrap();
    let data = || (store.saved_changes(), std::fs::read(dir.path().join("db/db")).unwrap());
    let before = data();
    for _ in 0..3 {
        store.probe().await.unwrap();
    }
    assert!(before == data() && !store.is_saving());
}
