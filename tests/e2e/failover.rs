//! The owner loses vipd, HAProxy or both, or is cut off.

use serde_json::Value;

use crate::harness::lab::{BOUND, Lab, holds, until};
use crate::harness::status::{Status, eni, others};

#[test]
fn fault_01_a_killed_owner_is_replaced() {
    let lab = Lab::up("kill");
    let first = lab.steady();
    let load = lab.load(&first);
    let killed_ns = lab.json(&["kill", &first])[0]["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    load.end(&lab, &second).print_outage("vipd and HAProxy killed", &second);
    let moved = lab.status(&second).unwrap().last_move.unwrap();
    assert_eq!((&moved["kind"], &moved["from"]), (&"failover".into(), &first.as_str().into()));
    let swaps = lab.swaps_since(killed_ns);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    assert_phases_agree(&lab, &second, &moved);

    // The VIP does not move back when the former owner returns.
    lab.ok(&["start", &first]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    assert_eq!(lab.status(&second).unwrap().member(&first).role, "follower");
    assert_eq!(lab.members_with_address(), [second.as_str()]);
    assert_eq!(lab.swaps_since(killed_ns).len(), swaps.len());
    lab.assert_fenced();
}

/// Asserts that the ledger, the waterfall of `history` and the metrics agree on each phase of a move.
fn assert_phases_agree(lab: &Lab, owner: &str, moved: &Value) {
    let waterfall = lab.ok(&["vipctl", owner, "--", "history", "-n", "1", "--details"]);
    let (_, metrics) = lab.get(owner, "127.0.0.1:9407", "/metrics").unwrap();
    let mut sum = 0.0;
    for phase in ["detect", "elect", "claim", "address", "route", "verify"] {
        let ms = moved["phases_ms"][phase].as_f64().unwrap_or_else(|| panic!("no {phase} in {moved}"));
        sum += ms;
        assert!(waterfall.lines().any(|l| l.trim_start().starts_with(phase)), "no {phase} in {waterfall}");
        let name = format!("vipd_move_phase_seconds_sum{{phase=\"{phase}\"}} ");
        let told = metrics.lines().find_map(|l| l.strip_prefix(&name)?.parse::<f64>().ok());
        assert!(told.is_some_and(|s| (s * 1000.0 - ms).abs() < 0.01), "{phase}: {ms} and {told:?} s");
    }
    let total = moved["total_ms"].as_f64().unwrap();
    assert!((sum - total).abs() < 0.01, "{sum} and {total}");
}

/// The phase `elect` begins with the pre-vote, so it includes the time in which the candidate saves its own vote.
#[test]
#[ignore = "variant: a tier has the main case"]
fn slow_vote_saves_count_as_election_time() {
    const SAVES: u32 = 150;
    let lab = Lab::up_with_fault_points("elect");
    let first = lab.steady();
    for member in others(&first) {
        lab.arm(member, "store.vote.saved", &format!("delay:{SAVES}"));
    }
    lab.ok(&["kill", &first]);
    let second = lab.wait_for_takeover_from(&first);
    assert!(!lab.hits(&second, "store.vote.saved").is_empty());
    let moved = lab.status(&second).unwrap().last_move.unwrap();
    // The election needs three saves in a row: the candidate's, the voter's, and the candidate's again when it has won.
    let elect = moved["phases_ms"]["elect"].as_f64().unwrap();
    assert!(elect >= f64::from(3 * SAVES), "{moved}");
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_25_a_cut_off_zone_fails_over() {
    let lab = Lab::up("cut");
    let first = lab.steady();
    let load = lab.load(&first);
    let cut_ns = lab.json(&["cut", &first])["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    load.end(&lab, &second).print_outage("zone cut off (lease 2 s, election 1 to 2 s)", &second);

    lab.ok(&["heal", "all"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    assert_eq!(lab.members_with_address(), [second.as_str()]);
    let swaps = lab.swaps_since(cut_ns);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    lab.assert_fenced();
}

/// The former owner can reach EC2 all the time, and must still change no route.
#[test]
fn fault_25_an_isolated_owner_changes_no_route() {
    let lab = Lab::up("alone");
    let first = lab.steady();
    let cut_ns = lab.json(&["cut", &first, "--from", "members"])["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    // Point one route to the third member. Both owners now have a reason to correct it, but only the new one may.
    let third = others(&second).into_iter().find(|m| *m != first).unwrap();
    lab.ok(&["ec2", "set-route", "--table", "rtb-0b", "--eni", third]);
    lab.wait_for_routes_to(&second);
    // A read proves that the former owner reaches EC2, so it could have changed a route.
    until("the old owner reads the route tables", BOUND + BOUND, || {
        let reads = |c: &crate::calls::Call| {
            c.is_of(&first) && c.received_boot_ns > cut_ns && c.action == "DescribeRouteTables"
        };
        holds(lab.calls().iter().any(reads), || "no read".into())
    });
    let swaps = lab.swaps_since(cut_ns);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    lab.ok(&["heal", "all"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    lab.assert_fenced();
}

/// No member can take over, so a wrong route stays wrong until the majority is back.
#[test]
#[ignore = "release: it tests the fence"]
fn fault_25_no_route_changes_without_a_majority() {
    let lab = Lab::up("split");
    let owner = lab.steady();
    for member in others(&owner) {
        lab.ok(&["cut", member, "--from", "members"]);
    }
    lab.wait_for_status(&owner, "no majority", |s| s.state == "no-quorum");
    assert!(lab.has_address(&owner), "on_quorum_loss = hold");
    let wrong = others(&owner)[0];
    let changed_ns =
        lab.json(&["ec2", "set-route", "--table", "rtb-0c", "--eni", wrong])["at_boot_ns"].as_u64().unwrap();
    until("the owner reads the wrong route", BOUND + BOUND, || {
        let reads = |c: &crate::calls::Call| {
            c.is_of(&owner) && c.received_boot_ns > changed_ns && c.action == "DescribeRouteTables"
        };
        holds(lab.calls().iter().any(reads), || "no read".into())
    });
    assert!(lab.swaps_since(changed_ns).is_empty(), "{:?}", lab.swaps_since(changed_ns));
    lab.ok(&["heal", "all"]);
    let owner = until("the route is repaired", BOUND + BOUND, || {
        let owner = lab.status("az-a")?.owner.ok_or("no owner")?;
        lab.routes_point_to(&owner).map(|()| owner)
    });
    lab.client_reaches(&owner);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_79_the_vip_leaves_a_dead_haproxy() {
    let lab = Lab::up("haproxy");
    let first = lab.steady();
    let load = lab.load(&first);
    lab.ok(&["kill", &first, "--only", "haproxy"]);
    let second = lab.wait_for_takeover_from(&first);
    load.end(&lab, &second).print_outage("HAProxy alone killed", &second);
    lab.wait_for_address_removal(&first);
    let status = lab.wait_for_status(&second, "the dead HAProxy", |s| s.state == "degraded");
    assert!(status.problems.iter().any(|p| p.contains(&first)), "{status:?}");
    let moved = status.last_move.unwrap();
    assert_eq!((&moved["kind"], &moved["to"]), (&"switchover".into(), &second.as_str().into()));
    lab.assert_fenced();
}

/// The restart of vipd also covers FAULTS 70.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_04_haproxy_keeps_serving_without_vipd() {
    let lab = Lab::up("vipd");
    let first = lab.steady();
    let load = lab.load(&first);
    lab.ok(&["kill", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    load.end(&lab, &second).assert_resets_only_at_swaps(&lab, "vipd alone killed", &second);
    assert!(lab.has_address(&first), "the address outlives vipd: {}", eni(&first));
    lab.ok(&["start", &first, "--only", "vipd"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), second);
    lab.assert_fenced();
}

/// One follower is unhealthy. The other one is healthy but lags: it stops applying entries, while it still votes and
/// acknowledges.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_85_a_handover_waits_for_a_lagging_target() {
    let lab = Lab::up_with_fault_points("lagging");
    let owner = lab.steady();
    let [ill, late] = others(&owner)[..] else { unreachable!() };
    let is_ill = |s: &Status, m: &str| s.has_problem("unhealthy", m);
    lab.ok(&["kill", ill, "--only", "haproxy"]);
    lab.wait_for_status(&owner, "a follower is unhealthy", |s| is_ill(s, ill));
    lab.arm(late, "machine.apply", "pause");
    // Each pause and each resume adds one entry to the Raft log.
    for _ in 0..50 {
        for verb in ["pause", "resume"] {
            let said = lab.vipctl(&owner, &[verb]);
            assert!(said.status.success(), "{said:?}");
        }
    }
    lab.wait_for_hit(late, "machine.apply", 1);
    let lag = || {
        let (_, status) = lab.vipctl_json(&owner, &["status"]);
        let members = status["members"].as_array().unwrap();
        members.iter().find(|m| m["name"] == late).unwrap()["lag"].as_u64().unwrap()
    };
    until("it is behind by more than a target may be", BOUND, || holds(lag() > 64, || lag().to_string()));
    let epoch = lab.status(&owner).unwrap().epoch;
    lab.ok(&["kill", &owner, "--only", "haproxy"]);
    let status = lab.wait_for_status(&owner, "it is unhealthy", |s| is_ill(s, &owner));
    assert_eq!((status.owner.as_ref(), status.epoch), (Some(&owner), epoch), "{status:?}");
    // A transfer is refused because of the lag, and the VIP has still not moved.
    let (code, refusal) = lab.vipctl_json(&owner, &["transfer-leader", "--to", late]);
    assert!(code == 4 && refusal["error"]["cause"].as_str().unwrap().contains("lags by"), "{refusal}");
    let status = lab.status(&owner).unwrap();
    assert_eq!((status.owner.as_ref(), status.epoch), (Some(&owner), epoch), "{status:?}");
    assert!(lag() > 64);
    lab.disarm(late, "machine.apply");
    assert_eq!(lab.wait_for_takeover_from(&owner), late);
    lab.assert_fenced();
}
