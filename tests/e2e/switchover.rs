//! Moves that an operator requests.

use std::time::{Duration, Instant};

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, print_measurement, until};
use crate::harness::status::others;

#[test]
#[ignore = "variant: a tier has the main case"]
fn transfer_leader_waits_for_the_routes() {
    let lab = Lab::up("transfer");
    let first = lab.relay_is_ready();
    let to = if first == "az-c" { "az-b" } else { "az-c" };
    let load = lab.load(&first);
    // The command goes to the member that is neither the owner nor the target, which forwards it.
    let ask = others(&first).into_iter().find(|m| *m != to).unwrap();
    let (code, moved) = lab.vipctl_json(ask, &["transfer-leader", "--to", to]);
    lab.routes_point_to(to).unwrap();
    assert_eq!(code, 0, "{moved}");
    assert_eq!(
        (&moved["kind"], &moved["from"], &moved["to"]),
        (&"switchover".into(), &first.as_str().into(), &to.into())
    );
    for phase in ["elect", "claim", "address", "route", "verify"] {
        assert!(moved["phases_ms"][phase].is_number(), "{phase} of {moved}");
    }
    assert!(moved["total_ms"].is_number(), "{moved}");
    lab.client_reaches(to);
    load.end(&lab, to).assert_none_failed("transfer-leader", to);
    lab.wait_for_address_removal(&first);
    assert_eq!(lab.steady(), to);
    // Operators need EC2's request ids to search CloudTrail.
    assert_eq!(moved["request_ids"].as_array().map(Vec::len), Some(3), "{moved}");
    lab.assert_fenced();
}

#[test]
fn fault_09_sigterm_hands_over_first() {
    let lab = Lab::up("term");
    let first = lab.relay_is_ready();
    let load = lab.load(&first);
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.wait_for_takeover_from(&first);
    load.end(&lab, &second).assert_none_failed("SIGTERM", &second);
    assert!(!lab.has_address(&first));
    let moved = lab.status(&second).unwrap().last_move.unwrap();
    assert_eq!((&moved["kind"], &moved["from"]), (&"switchover".into(), &first.as_str().into()));
    lab.assert_fenced();
}

/// Every swap hangs, so the routes never move. vipd must exit by its own deadline, without the timeout of its systemd
/// unit.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_09_a_stop_has_a_deadline() {
    let lab = Lab::up("termhangs");
    let first = lab.steady();
    // Drain the third member. Otherwise the two followers would take turns while EC2 hangs.
    assert_eq!(lab.vipctl_json(&first, &["drain", others(&first)[1]]).0, 0);
    lab.ok(&["ec2", "hang", "--action", "ReplaceRoute"]);
    let since = lab.swaps().len();
    let begun = Instant::now();
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    let took = begun.elapsed();
    print_measurement(&format!("a stop whose route does not move: {:.1} s", took.as_secs_f64()));
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let bound = vipd_engine::decide::timing::STOP_DEADLINE;
    assert!((bound..bound + Duration::from_secs(3)).contains(&took), "{took:?}: {}", lab.vipd_log(&first));
    // The stop waited because the successor's calls hung, one after the other.
    let hung: Vec<_> = lab
        .swaps()
        .split_off(since)
        .into_iter()
        .filter(|c| c.faults.iter().any(|f| f.starts_with("hang")))
        .collect();
    assert!(hung.len() >= 3 && hung.iter().all(|c| !c.is_of(&first)), "{hung:?}");
    // The routes still point to the stopped member, and its kernel keeps forwarding.
    lab.wait_for_log(
        &first,
        "vipd stops, and not every route has moved in time: routes may still point here",
    );
    assert!(lab.has_address(&first));
    let second = lab
        .wait_for_status(others(&first)[0], "another owns", |s| s.owner.as_deref() != Some(&first))
        .owner
        .unwrap();
    lab.client_reaches(&second);
    lab.ok(&["ec2", "clear", "hang"]);
    lab.wait_for_routes_to(&second);
    lab.assert_fenced();
}

/// The former owner forwards the packets of a table that EC2 does not change yet.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_39_a_stuck_table_fails_no_request() {
    let lab = Lab::up("stuck");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let load = lab.load(&first);
    // rtb-0a is the client's table.
    lab.ok(&["ec2", "error", "InternalError", "--action", "ReplaceRoute", "--table", "rtb-0a"]);
    let (code, answer) = lab.vipctl_json(&first, &["transfer-leader", "--to", to]);
    assert_eq!(code, 1, "{answer}");
    assert!(answer["error"]["next"].as_str().is_some_and(|n| n.contains("vipctl routes")), "{answer}");
    let status =
        lab.wait_for_status(to, "two of three", |s| s.state == "degraded" && !s.route("rtb-0a").in_sync);
    assert_eq!(status.owner.as_deref(), Some(to), "{status:?}");
    assert!(lab.has_address(&first), "a route still leads there");
    lab.client_reaches(to);
    lab.ok(&["ec2", "clear", "error"]);
    lab.wait_for_routes_to(to);
    lab.client_reaches(to);
    lab.wait_for_address_removal(&first);
    load.end(&lab, to).assert_none_failed("a switchover that stops", to);
    assert_eq!(lab.steady(), to);
    lab.assert_fenced();
}

/// An operator who gets no response in time repeats the command, and other operators may do the same.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_67_a_repeated_request_is_one_move() {
    let lab = Lab::up("again");
    let first = lab.steady();
    let to = others(&first)[0];
    let epoch = lab.status(&first).unwrap().epoch;
    let answers = std::thread::scope(|scope| {
        let ask = |n: usize| {
            let (lab, member) = (&lab, MEMBERS[n % 3]);
            scope.spawn(move || lab.vipctl_json(member, &["transfer-leader", "--to", to]))
        };
        let all: Vec<_> = (0..9).map(ask).collect();
        all.into_iter().map(|answer| answer.join().unwrap()).collect::<Vec<_>>()
    });
    assert_eq!(answers.iter().filter(|(code, _)| *code == 0).count(), 1, "{answers:?}");
    for (code, json) in answers.iter().filter(|(code, _)| *code != 0) {
        // The other requests find the move under way or finished, or arrive between two leaders.
        assert!([3, 4].contains(code), "{code}: {json}");
        assert!(json["error"]["next"].as_str().is_some_and(|n| !n.is_empty()), "{json}");
    }
    assert_eq!(lab.steady(), to);
    let history = lab.vipctl_json(to, &["history"]).1;
    let since = history.as_array().unwrap().iter().filter(|m| m["epoch"].as_u64() > Some(epoch)).count();
    assert_eq!(since, 1, "{history}");
    lab.assert_fenced();
}

/// The two transfers have different targets. EC2 is slow, so that the second one arrives during the first move.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_55_one_of_two_concurrent_transfers_wins() {
    let lab = Lab::up("twoatonce");
    let mut owner = lab.steady();
    lab.ok(&["ec2", "delay", "800", "--action", "ReplaceRoute"]);
    for round in 0..3 {
        let epoch = lab.status(&owner).unwrap().epoch;
        let targets = others(&owner);
        let together = std::sync::Barrier::new(2);
        let answers = std::thread::scope(|scope| {
            let ask = |to: &'static str| {
                let (lab, owner, together) = (&lab, &owner, &together);
                scope.spawn(move || {
                    together.wait();
                    (to, lab.vipctl_json(owner, &["transfer-leader", "--to", to]))
                })
            };
            let both: Vec<_> = targets.into_iter().map(ask).collect();
            both.into_iter().map(|answer| answer.join().unwrap()).collect::<Vec<_>>()
        });
        let (won, lost): (Vec<_>, Vec<_>) = answers.iter().partition(|(_, (code, _))| *code == 0);
        let [(to, (_, moved))] = won[..] else { panic!("round {round}: one wins: {answers:?}") };
        let [(_, (code, refusal))] = lost[..] else { panic!("round {round}: {answers:?}") };
        assert_eq!(moved["to"], *to, "round {round}: {moved}");
        let error = &refusal["error"];
        assert_eq!((*code, &error["kind"]), (4, &"refused".into()), "round {round}: {refusal}");
        assert_eq!(error["cause"], format!("a move to {to} is under way"), "round {round}: {refusal}");
        assert!(error["next"].as_str().is_some_and(|n| n.contains("vipctl status --watch")), "{refusal}");
        let history = lab.vipctl_json(to, &["history"]).1;
        let since = history.as_array().unwrap().iter().filter(|m| m["epoch"].as_u64() > Some(epoch)).count();
        assert_eq!(since, 1, "round {round}: {history}");
        lab.client_reaches(to);
        (*to).clone_into(&mut owner);
        assert_eq!(lab.steady(), owner);
        // The cluster allows one transfer a second (FAULTS 67).
        let over_ns = lab.now_ns() + 1_000_000_000;
        until("a second has passed", BOUND, || holds(lab.now_ns() >= over_ns, || "not yet".into()));
    }
    lab.ok(&["ec2", "clear", "delay"]);
    lab.assert_fenced();
}

#[test]
fn a_witness_votes_and_never_owns() {
    let lab = Lab::up_with("witness", &["--set", "members.az-c.witness=true"]);
    let first = lab.steady();
    assert_ne!(first, "az-c");
    let other = others(&first).into_iter().find(|m| *m != "az-c").unwrap();
    let (code, json) = lab.vipctl_json(&first, &["transfer-leader", "--to", "az-c"]);
    assert_eq!(code, 4, "{json}");
    assert!(json["error"]["cause"].as_str().unwrap().contains("az-c is a witness"), "{json}");

    // A witness needs no HAProxy.
    lab.ok(&["kill", "az-c", "--only", "haproxy"]);
    let status =
        lab.wait_for_status(&first, "the witness's is gone", |s| s.member("az-c").health == "unhealthy");
    assert_eq!(status.state, "steady", "{status:?}");

    // The witness's vote makes the majority. The other member becomes the owner, whichever of the two is elected.
    lab.ok(&["kill", &first]);
    assert_eq!(lab.wait_for_takeover_from(&first), other);
    let status = lab.status(other).unwrap();
    assert!(status.member("az-c").voter);
    assert!(lab.swaps().iter().all(|c| !c.is_of("az-c")), "{:?}", lab.swaps());
    lab.ok(&["start", &first]);
    assert_eq!(lab.steady(), other);
    lab.wait_for_status(other, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    // Only two members can own, so a transfer without a target goes to the other one.
    let (code, json) = lab.vipctl_json("az-c", &["transfer-leader"]);
    assert_eq!((code, &json["to"]), (0, &first.as_str().into()), "{json}");
    assert!(!lab.has_address("az-c"));
    lab.assert_fenced();
}
