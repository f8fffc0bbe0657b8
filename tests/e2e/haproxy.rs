//! HAProxy freezes, cannot be queried, or reloads.

use std::io::Write as _;
use std::os::unix::net::UnixListener;
use std::time::{Duration, Instant};

use crate::harness::haproxy::MasterWorker;
use crate::harness::lab::{BOUND, DEFAULT_CHECK_TIMEOUT, Lab, holds, until};
use crate::harness::machine;
use crate::harness::status::{Status, others};

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_80_a_frozen_haproxy_causes_a_handover() {
    machine::whole("it keeps the default health timeout");
    let lab = Lab::up_with("hapfrozen", &DEFAULT_CHECK_TIMEOUT);
    let first = lab.steady();
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    let second = lab.wait_for_takeover_from(&first);
    let moved = lab.status(&second).unwrap().last_move.unwrap();
    let reason = moved["reason"].as_str().unwrap();
    assert_eq!(moved["kind"], "switchover", "vipd lives: {moved}");
    assert!(reason.starts_with(&format!("HAProxy on {first} is unhealthy: ")), "{moved}");
    assert!(reason.contains("no answer within 175 ms"), "{moved}");
    lab.wait_for_address_removal(&first);
    lab.ok(&["continue", &first, "--only", "haproxy"]);
    assert_eq!(lab.steady(), second, "it does not go back");
    lab.assert_fenced();
}

/// No member knows its health: az-a has no socket, az-b has a regular file in its place, and the socket of az-c returns
/// garbage.
#[test]
#[ignore = "release: no other test in the lab has this case"]
fn fault_81_unknown_health_still_serves_the_vip() {
    let dir = tempfile::tempdir().unwrap();
    let (absent, file, nonsense) =
        (dir.path().join("absent"), dir.path().join("file"), dir.path().join("nonsense"));
    std::fs::write(&file, "").unwrap();
    let listener = UnixListener::bind(&nonsense).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.write_all(&[0xff, 0xfe, 0, b'\n']);
        }
    });
    let sets: Vec<_> = [("a", &absent), ("b", &file), ("c", &nonsense)]
        .iter()
        .map(|(m, path)| format!("{m}:health.haproxy_socket={}", path.display()))
        .chain(["health.http=".to_owned()])
        .collect();
    let options: Vec<_> = sets.iter().flat_map(|set| ["--set", set.as_str()]).collect();
    let lab = Lab::up_with("hapunknown", &options);
    let words = [("az-a", "connecting failed"), ("az-b", "connecting failed"), ("az-c", "not HAProxy")];
    let unknown = |s: &Status| {
        let says = |(m, words): &(&str, &str)| {
            s.members.iter().any(|x| x.name == *m && x.health == "unknown" && x.health_reason.contains(words))
        };
        s.owner.is_some() && s.state != "moving" && words.iter().all(says)
    };
    let status = lab.wait_for_status("az-a", "nobody knows, and somebody owns", unknown);
    let first = status.owner.unwrap();
    lab.client_reaches(&first);
    lab.gauge_is(&first, "vipd_haproxy_known", Some("0"));
    lab.gauge_is(&first, "vipd_haproxy_healthy", Some("1"));
    // The VIP still moves as usual, both by a transfer and by a failover.
    let to = others(&first)[0];
    lab.wait_until_accepts_moves(&first, to);
    let (code, moved) = lab.vipctl_json(&first, &["transfer-leader", "--to", to]);
    assert_eq!((code, &moved["to"]), (0, &to.into()), "{moved}");
    lab.client_reaches(to);
    lab.wait_for_status(to, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    lab.ok(&["kill", to]);
    lab.wait_for_takeover_from(to);
    for member in others(to) {
        assert!(!lab.vipd_log(member).contains("panicked"), "{}", lab.vipd_log(member));
    }
    lab.assert_fenced();
}

#[test]
#[ignore = "release: no other test in the lab has this case"]
fn fault_82_haproxy_reloads_move_nothing() {
    // The long timeout keeps a slow machine from failing the health check.
    let lab = Lab::up_with("hapreload", &["--set", "health.timeout_ms=5000"]);
    let first = lab.steady();
    let owner = others(&first)[0];
    let haproxy = MasterWorker::start(&lab, owner);
    until("it is well again", BOUND, || {
        let (code, json) = lab.vipctl_json(&first, &["transfer-leader", "--to", owner, "--dry-run"]);
        let well = lab.status(&first)?.member(owner).health == "healthy";
        holds(code == 0 && well, || json.to_string())
    });
    let (code, moved) = lab.vipctl_json(&first, &["transfer-leader", "--to", owner]);
    assert_eq!(code, 0, "{moved}");
    assert_eq!(lab.steady(), owner);
    let before = lab.status(owner).unwrap();
    for n in 1..=5 {
        let begun = Instant::now();
        haproxy.reload();
        lab.client_reaches(owner);
        until(&format!("a second after the {n}th"), BOUND, || {
            let status = lab.status(owner)?;
            assert_eq!((status.epoch, status.term), (before.epoch, before.term), "the {n}th: {status:?}");
            assert_eq!(status.member(owner).health, "healthy", "the {n}th: {status:?}");
            holds(begun.elapsed() >= Duration::from_secs(1), || "not yet".into())
        });
    }
    assert_eq!(lab.steady(), owner);
    lab.assert_fenced();
}
