//! Tests a member whose Raft has not started yet, and its settings for openraft.

use openraft::EntryPayload;
use openraft::storage::IOFlushed;
use openraft::type_config::TypeConfigExt as _;

use super::store::RaftStore;
use super::*;
use vipd_transport::tls::TransportSecurity;

/// Returns az-a, a member of a group of two, and its temporary directory.
pub(super) fn starting(
    dial: Arc<dyn PeerDialer>,
    events: mpsc::Sender<Event>,
) -> (StartingConsensus<RaftStore>, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let text = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\ndata_dir = \"{}\"\n[peer]\nlisten = \"10.0.1.10:7400\"\n\
         [[members]]\nname = \"az-a\"\npeer = \"10.0.1.10:7400\"\n\
         [[members]]\nname = \"az-b\"\npeer = \"10.0.2.10:7400\"\n\
         [vip]\naddresses = [\"192.168.77.10/32\"]\n[aws]\nroute_tables = [\"rtb-0a\"]\n\
         [tls]\ninsecure = true\n",
        dir.path().join("data").display()
    );
    let config = Config::parse(text.as_bytes(), "test", None).unwrap();
    let on_fatal = Arc::new(|cause: &str| panic!("{cause}"));
    let store = RaftStore::open(&config.data_dir, &config.cluster, &config.member, on_fatal).unwrap();
    let gate = Arc::new(Gate::new(config.timing.margin()));
    (StartingConsensus::new(&config, store, dial, gate, events).unwrap(), dir)
}

/// FENCING.md relies on these settings. The test catches a new version of openraft that changes their defaults.
#[tokio::test]
async fn openraft_has_the_fences_settings() {
    let (events, _) = mpsc::channel(1);
    let (starting, _dir) = starting(Arc::new(GrpcDialer::new(TransportSecurity::Insecure)), events);
    let set = build_raft_config(&starting.shared, &starting.timing, ENTRIES_PER_SNAPSHOT).unwrap();
    assert_eq!(set.enable_leader_restore, Some(false), "hole 2");
    assert!(!set.enable_elect, "hole 2: the quarantine turns it on");
    assert_eq!(
        set.election_timeout_max, starting.shared.lease_ms,
        "hole 3: openraft honours the granted lease"
    );
    assert_eq!(set.enable_pre_vote, Some(true), "hole 6");
    assert_eq!(set.removed_leader_step_down, StepDownPolicy::Never, "hole 7");
}

/// The peer port already responds while a member waits for IMDS, before its Raft starts. Other members must not
/// conclude that this member is about to found a group.
#[tokio::test]
async fn hello_reports_founded_before_raft_starts() {
    let (events, _) = mpsc::channel(1);
    let (starting, _dir) = starting(Arc::new(GrpcDialer::new(TransportSecurity::Insecure)), events);
    assert!(!starting.shared.hello_response().founded);
    let (saved, is_saved) = types::TypeConfig::oneshot();
    let first =
        types::RaftLogEntry { log_id: types::LogId::new_term_index(1, 0), payload: EntryPayload::Blank };
    starting.log.clone().append([first], IOFlushed::signal(saved)).await.unwrap();
    is_saved.await.unwrap().unwrap();
    assert!(starting.shared.hello_response().founded);
}
