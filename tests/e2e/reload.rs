//! Reloads by SIGHUP: which settings a running member applies, and how it treats an invalid file.

use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::harness::config::RELOAD_MESSAGES;
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, until};
use crate::harness::status::{Status, others};

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_61_an_invalid_reload_is_refused() {
    let lab = Lab::up("badfile");
    let owner = lab.steady();
    let other = others(&owner)[0];
    let epoch = lab.status(&owner).unwrap().epoch;
    let file = lab.dir.join(&owner).join("vipd.toml");
    let good = std::fs::read_to_string(&file).unwrap();
    let lines = good.lines().count();
    for (bad, place) in [
        (format!("{good}\nnonsense = 1\n"), format!("vipd.toml:{}:1: ", lines + 2)),
        (format!("{good}\n[log]\nfilter = \"vipd=loud\"\n"), format!("vipd.toml:{}:10: ", lines + 3)),
    ] {
        std::fs::write(&file, bad).unwrap();
        lab.reload(&owner);
        let status = lab.wait_for_status(other, "the file is bad", |s| {
            let words = format!("{owner} keeps its old configuration: ");
            s.problems.iter().any(|p| p.starts_with(&words) && p.contains(&place))
        });
        assert_eq!((status.state.as_str(), status.epoch), ("steady", epoch), "{status:?}");
    }
    lab.client_reaches(&owner);
    lab.gauge_is(&owner, "vipd_config_refused", Some("1"));

    // The old configuration still works, so the owner repairs a route.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", other]);
    lab.wait_for_routes_to(&owner);
    std::fs::write(&file, good).unwrap();
    lab.reload(&owner);
    lab.wait_for_status(other, "nothing is wrong", |s| s.problems.is_empty() && s.state == "steady");
    lab.gauge_is(&owner, "vipd_config_refused", Some("0"));
    assert_eq!(lab.steady(), owner);
    lab.assert_fenced();
}

#[test]
fn a_reload_applies_tables_health_and_log() {
    let lab = Lab::up_with("tables", &["--route-table", "rtb-0a", "--route-table", "rtb-0b"]);
    let all = |s: &Status| s.state == "steady" && s.vips[0].routes.len() == 3;
    let owner = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    let other = others(&owner)[0];
    lab.ok(&["ec2", "set-route", "--table", "rtb-0c", "--eni", other]);

    // A new table is swapped at once. The same reload changes the log filter, a health check, and two settings that
    // need a restart.
    lab.configure(&[
        "aws.route_tables=[\"rtb-0a\", \"rtb-0b\", \"rtb-0c\"]",
        "log.filter=\"info,vipd=debug\"",
        "health.http=\"http://127.0.0.1:8404/nothing\"",
        "raft.heartbeat_ms=190",
        "metrics.listen=127.0.0.1:9408",
    ]);
    assert!(!lab.vipd_log(&owner).contains("DEBUG"));
    let ill = |s: &Status, m: &str| s.has_problem("unhealthy", m);
    // Reload the owner last. Otherwise the VIP would move to a member that is still healthy.
    others(&owner).into_iter().for_each(|m| lab.reload(m));
    lab.wait_for_status(other, "a check that fails on the others", |s| {
        others(&owner).into_iter().all(|m| ill(s, m))
    });
    lab.reload(&owner);
    lab.wait_for_routes_to(&owner);
    lab.wait_for_log(&owner, "DEBUG");
    let unhealthy = lab.wait_for_status(other, "a check that fails everywhere", |s| ill(s, &owner));
    assert_eq!(unhealthy.owner.as_ref(), Some(&owner), "and it stays");
    let names_the_keys =
        unhealthy.problems.iter().any(|p| p.contains("a restart to apply raft, metrics.listen"));
    assert!(unhealthy.has_problem("restart-needed", &owner) && names_the_keys, "{unhealthy:?}");
    assert!(lab.get(&owner, "127.0.0.1:9407", "/metrics").is_ok(), "as it was");

    lab.configure(&["health.http=", "raft.heartbeat_ms=200", "metrics.listen=127.0.0.1:9407"]);
    // Reload the owner first. Otherwise the VIP would move to a member that recovers earlier.
    lab.reload(&owner);
    lab.wait_for_status(other, "the owner is healthy again", |s| !ill(s, &owner));
    others(&owner).into_iter().for_each(|m| lab.reload(m));
    let status = lab.wait_for_status(other, "steady with three tables", all);
    assert_eq!((status.owner.as_ref(), &status.problems[..]), (Some(&owner), &[][..]));

    // A table that is removed from the configuration is no longer repaired.
    lab.configure(&["aws.route_tables=[\"rtb-0a\", \"rtb-0b\"]"]);
    MEMBERS.into_iter().for_each(|m| lab.reload(m));
    lab.wait_for_status(other, "steady with two tables", |s| {
        s.state == "steady" && s.vips[0].routes.len() == 2
    });
    let at =
        lab.json(&["ec2", "set-route", "--table", "rtb-0c", "--eni", other])["at_boot_ns"].as_u64().unwrap();
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", other]);
    until("the managed route is repaired", BOUND + BOUND, || {
        let repaired = lab.swaps_since(at);
        holds(!repaired.is_empty(), || "nothing".into())
    });
    assert!(
        lab.swaps_since(at).iter().all(|c| c.table.as_deref() == Some("rtb-0b")),
        "{:?}",
        lab.swaps_since(at)
    );
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_reload_does_not_disturb_a_move() {
    let lab = Lab::up_with("midmove", &["--set", "aws.attempt_timeout_ms=5000"]);
    let owner = lab.steady();
    let to = others(&owner)[0];
    let epoch = lab.status(&owner).unwrap().epoch;
    // The delay lets all members reload before the route has moved.
    lab.ok(&["ec2", "delay", "3000", "--action", "ReplaceRoute"]);
    lab.configure(&["aws.reconcile_s=5", "policy.min_hold_s=3"]);
    let pids: Vec<_> = MEMBERS.iter().map(|m| lab.pid(m)).collect();
    let before: Vec<_> = MEMBERS.iter().map(|m| lab.reload_count(m)).collect();
    let moved = std::thread::scope(|scope| {
        let transfer = scope.spawn(|| lab.vipctl_json(&owner, &["transfer-leader", "--to", to]));
        until("the new owner's calls are under way", BOUND, || {
            let status = lab.status(to)?;
            holds(status.state == "moving", || status.state.clone())
        });
        pids.iter().for_each(|pid| kill_process(*pid, Signal::HUP).unwrap());
        until("all have reloaded", BOUND, || {
            let now: Vec<_> = MEMBERS.iter().map(|m| lab.reload_count(m)).collect();
            holds(now.iter().zip(&before).all(|(n, b)| *n == b + 1), || format!("{before:?} {now:?}"))
        });
        assert!(!transfer.is_finished(), "the move was over before the reload");
        assert!(lab.has_address(&owner), "until the route is read back on the new one");
        transfer.join().unwrap()
    });
    assert_eq!((moved.0, &moved.1["to"]), (0, &Value::from(to)), "{moved:?}");
    lab.ok(&["ec2", "clear", "delay"]);
    lab.wait_for_address_removal(&owner);
    assert_eq!(lab.steady(), to);
    let history = lab.vipctl_json(to, &["history"]).1;
    let since: Vec<_> =
        history.as_array().unwrap().iter().filter(|m| m["epoch"].as_u64() > Some(epoch)).collect();
    assert_eq!(since.len(), 1, "{history}");
    lab.assert_fenced();
}

/// `policy.min_hold_s` keeps the VIP from returning to a member that has just lost it. The status, the doctor and the
/// log report the wait, and a reload with a shorter hold ends it.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_28_a_reload_ends_a_min_hold_wait() {
    let sets = ["policy.min_hold_s=600", "policy.failback=true", "members.az-a.priority=200"];
    let lab = Lab::up_with("minhold", &sets.map(|set| ["--set", set]).concat());
    let first = "az-a".to_owned();
    if lab.wait_for_status(&first, "an owner", |s| s.state == "steady").owner.as_ref() != Some(&first) {
        lab.transfer_to(&first);
    }
    let [second, third] = others(&first)[..] else { panic!() };
    // Make the third member unhealthy, so that the first one is the only target.
    lab.ok(&["kill", third, "--only", "haproxy"]);
    lab.wait_for_status(&first, "the third is ill", |s| s.has_problem("unhealthy", third));
    lab.wait_until_accepts_moves(&first, second);
    lab.transfer_to(second);
    lab.wait_for_address_removal(&first);
    let because = format!("failback: {first} has priority 200");
    let words = format!(" s on {second} (policy.min_hold_s) before it goes back to {first}: {because}");
    let says = |s: &Status, words: &str| s.problems.iter().any(|p| p.contains(words));
    let held = lab.wait_for_status(third, "what the VIP waits for", |s| says(s, &words));
    assert_eq!((held.state.as_str(), held.owner.as_deref()), ("degraded", Some(second)), "{held:?}");
    let waiting = &lab.vipctl_json(third, &["status"]).1["waiting"];
    assert_eq!(waiting["to"], first.as_str(), "{waiting}");
    assert!(waiting["left_ms"].as_u64().is_some_and(|ms| (500_000..600_000).contains(&ms)), "{waiting}");
    let (_, found) = lab.vipctl_json(third, &["doctor"]);
    assert!(found.to_string().contains(&words), "{found}");
    lab.wait_for_log(second, "a move waits for policy.min_hold_s");

    // Only the owner's configuration counts. Until the owner has reloaded too, the policies differ and the VIP waits.
    lab.configure(&["policy.min_hold_s=0"]);
    others(second).into_iter().for_each(|m| lab.reload(m));
    let differs = format!("the members' [policy] differs: min_hold_s = 600 on {second}");
    lab.wait_for_status(third, "the files differ, and it waits still", |s| {
        says(s, &differs) && says(s, &words)
    });
    lab.reload(second);
    assert_eq!(lab.wait_for_takeover_from(second), first);
    let back = lab.status(&first).unwrap();
    let moved = back.last_move.as_ref().unwrap();
    assert!(moved["reason"].as_str().is_some_and(|r| r.starts_with(&because)), "{moved}");
    assert!(!says(&back, "policy"), "{back:?}");
    lab.assert_fenced();
}

/// A member that becomes the leader must use its reloaded configuration, not the one from its start.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_new_leader_keeps_reloaded_settings() {
    let lab = Lab::up("described");
    let owner = lab.steady();
    let other = others(&owner)[0];
    let admin = "10.0.9.9:7401";
    lab.configure(&[&format!("members.{owner}.admin=\"{admin}\"")]);
    lab.reload(&owner);
    let is_new = |s: &Status| s.member(&owner).admin == admin;
    lab.wait_for_status(other, "the new address, while that member leads", is_new);
    for to in [other, &owner] {
        lab.move_to(to);
        lab.wait_for_status(other, "steady", |s| s.state == "steady" && s.leader.as_deref() == Some(to));
    }
    assert!(is_new(&lab.status(other).unwrap()));
    assert_eq!(
        lab.vipd_log(other).matches("the members have changed").count(),
        0,
        "there was nothing to change"
    );
    lab.assert_fenced();
}

/// The member logs the early SIGHUP, and reloads once the cluster has formed.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_61_an_early_reload_is_deferred() {
    let lab = Lab::up_with("early", &["--no-vipd"]);
    lab.ok(&["start", "az-a", "--only", "vipd"]);
    lab.wait_for_log("az-a", "az-b (10.0.2.10:7400) does not answer");
    lab.send_sighup("az-a");
    lab.wait_for_log("az-a", "SIGHUP: this member belongs to no running cluster yet");
    assert_eq!(lab.reload_count("az-a"), 0);
    lab.ok(&["start", "all", "--only", "vipd"]);
    lab.steady();
    lab.wait_for_log("az-a", RELOAD_MESSAGES[0]);
}
