//! Opens data directories that released versions have written. Each one comes from az-a in a lab of that version, after
//! enough orders to cause a snapshot and a purge of the log.
//!
//! `format-N.tar.gz` was written by the vipd that introduced format N, driven by the current vipctl:
//!
//! ```console
//! $ vip-lab up --vipd OLD/vipd
//! $ vip-lab vipctl az-a -- transfer-leader --to az-b       # and a second later to az-c
//! $ for i in $(seq 800); do vip-lab vipctl az-a -- drain az-b; vip-lab vipctl az-a -- undrain az-b; done
//! $ vip-lab vipctl az-a -- drain az-b; vip-lab vipctl az-a -- pause
//! $ vip-lab stop az-a --only vipd
//! $ rm /run/vip-lab/vip/az-a/data/lock; tar -czf format-N.tar.gz -C /run/vip-lab/vip/az-a/data .
//! ```
//!
//! `zonal-VERSION.tar.gz` comes from a group with zonal routing and Elastic IPs, driven by that version's vipctl. az-a
//! was the owner:
//!
//! ```console
//! $ vip-lab up --vipd OLD/vipd --routing zonal --elastic-ips 3     # wait until each zone serves itself
//! $ for i in $(seq 300); do vip-lab vipctl az-a -- pause; vip-lab vipctl az-a -- resume; done
//! $ vip-lab vipctl az-a -- drain az-b; sleep 8; vip-lab vipctl az-a -- pause
//! $ vip-lab stop az-a --only vipd
//! $ tar --exclude=./lock --exclude=./tunnel-secrets -czf zonal-VERSION.tar.gz -C /run/vip-lab/vip/az-a/data .
//! ```

use std::process::{Command, Stdio};

use super::super::head::FORMAT_VERSION;
use super::*;
use vipd_engine::ledger::Assignment;
use vipd_model::ReleaseVersion;

/// Commit 61e0bb9 wrote this directory.
const FORMAT_1: &[u8] = include_bytes!("format-1.tar.gz");

const FORMAT_ARCHIVES: [&[u8]; 1] = [FORMAT_1];

/// The commits f5e3e67, d339dee, 1a588b1, a67cbcf, 6aadd00, bfbef2f, 8427275, 8c35137, c4e0ada and 2707b30 wrote these
/// directories.
const ZONAL: [(&str, &[u8]); 10] = [
    ("0.3", include_bytes!("zonal-0.3.tar.gz")),
    ("0.4", include_bytes!("zonal-0.4.tar.gz")),
    ("0.5", include_bytes!("zonal-0.5.tar.gz")),
    ("0.6", include_bytes!("zonal-0.6.tar.gz")),
    ("0.7", include_bytes!("zonal-0.7.tar.gz")),
    ("0.8", include_bytes!("zonal-0.8.tar.gz")),
    ("0.9", include_bytes!("zonal-0.9.tar.gz")),
    ("0.10", include_bytes!("zonal-0.10.tar.gz")),
    ("0.11", include_bytes!("zonal-0.11.tar.gz")),
    ("0.12", include_bytes!("zonal-0.12.tar.gz")),
];

fn unpack(archive: &[u8], to: &Path) {
    let mut tar = Command::new("tar").arg("-xzC").arg(to).stdin(Stdio::piped()).spawn().unwrap();
    std::io::Write::write_all(&mut tar.stdin.take().unwrap(), archive).unwrap();
    assert!(tar.wait().unwrap().success());
}

#[tokio::test]
async fn every_format_opens_and_accepts_appends() {
    assert_eq!(FORMAT_ARCHIVES.len(), FORMAT_VERSION as usize, "each format needs an archived directory");
    for archive in FORMAT_ARCHIVES {
        let dir = tempfile::tempdir().unwrap();
        unpack(archive, dir.path());
        let mut store = open(dir.path()).unwrap();
        assert!(!store.is_fresh() && store.group().is_some() && store.longest_lease_ms() == 200);
        let term = vote(&mut store).await.unwrap().leader_id.term;
        let state = store.get_log_state().await.unwrap();
        let (purged, last) = (state.last_purged_log_id.unwrap(), state.last_log_id.unwrap());
        assert!(purged.index > 0 && last.index > 1600, "{purged} to {last}");
        // Load the snapshot, and apply the log entries that follow it.
        let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
        let from = machine.applied().borrow().index;
        assert!(from >= purged.index, "{from}");
        let entries = log(&mut store).await;
        apply(&mut machine, entries.into_iter().filter(|e| e.log_id.index > from).collect()).await;
        let ledger = machine.applied().borrow().ledger.clone();
        assert_eq!((ledger.owner(), ledger.paused.is_some()), (Some(&name("az-c")), true));
        assert_eq!(ledger.drained.iter().collect::<Vec<_>>(), [&name("az-b")]);
        let moves: Vec<_> = ledger.moves.iter().map(|m| m.to.as_str()).collect();
        assert!(moves.ends_with(&["az-b", "az-c"]), "{moves:?}");
        assert_eq!(term, last.leader_id.term);
        append(&mut store, vec![note(term + 1, last.index + 1, "after")]).await;
        drop((store, machine));
        assert_eq!(
            log(&mut open(dir.path()).unwrap()).await.last().unwrap().log_id,
            id(term + 1, last.index + 1)
        );
    }
}

/// Describes `assignment` as `resource=server` pairs.
fn servers(assignment: &Assignment) -> String {
    let pairs = assignment.assignees.iter().map(|(resource, server)| format!("{resource}={server}"));
    pairs.collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn zonal_directories_of_each_release_open() {
    for (version, archive) in ZONAL {
        let dir = tempfile::tempdir().unwrap();
        unpack(archive, dir.path());
        let mut store = open(dir.path()).unwrap();
        let mut machine = LedgerStateMachine::new(Arc::new(store.clone())).unwrap();
        let snapshot = machine.applied().borrow().clone();
        let assignment = &snapshot.ledger.assignment;
        assert!(assignment.is_zonal, "{version}");
        let has_old_entry = ReleaseVersion::of(version) < ReleaseVersion::of("0.12");
        assert_eq!(snapshot.ledger.all_upgraded, has_old_entry, "{version}");
        assert_eq!(
            servers(assignment),
            "rtb-0a=az-a rtb-0b=az-b rtb-0c=az-c eipalloc-01=az-a eipalloc-02=az-b eipalloc-03=az-c",
            "{version}"
        );
        let zones: Vec<_> = assignment.zones.values().map(|zone| zone.as_str()).collect();
        assert_eq!(zones, ["eu-west-1a", "eu-west-1b", "eu-west-1c"], "{version}");

        // The drain and its reassignment are in the log entries that follow the snapshot.
        let behind = log(&mut store).await.into_iter().filter(|entry| entry.log_id.index > snapshot.index);
        apply(&mut machine, behind.collect()).await;
        let ledger = machine.applied().borrow().ledger.clone();
        assert_eq!(ledger.drained.iter().collect::<Vec<_>>(), [&name("az-b")], "{version}");
        assert!(ledger.paused.is_some() && !ledger.assignment.has_member(&name("az-b")), "{version}");
        assert_eq!(ledger.assignment.assignees.len(), 6, "{version}");
        let drain = ledger.assignment.history.iter().find(|moved| moved.reason == "az-b is drained");
        assert_eq!(drain.map(|moved| moved.from.as_str()), Some("az-b"), "{version}");
    }
}
