//! A planned move resets no connection.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use crate::harness::clients::{Expect as _, SETTLE_TIME, end_later};
use crate::harness::lab::{BOUND, DEFAULT_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::machine;
use crate::harness::status::others;

/// How many clients each test has.
const CLIENTS: usize = 200;

/// Every client gets its reset within this time. The owner notices lost packets after three probes, one a second, and a
/// client retransmits 3 s and 6.2 s after its first packet.
const RESET_WITHIN: Duration = Duration::from_secs(8);

#[test]
fn a_transfer_resets_no_connection() {
    let lab = Lab::up("keeps");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let (code, would) = lab.vipctl_json(&first, &["transfer-leader", "--to", to, "--dry-run"]);
    assert_eq!((code, &would["warnings"]), (0, &serde_json::json!([])), "{would}");
    let clients = lab.clients(CLIENTS);
    let load = lab.load(&first);
    lab.move_to(to);
    lab.wait_for_relayed_connections(to, &first, CLIENTS);
    let status = lab.status(to).unwrap();
    let left = status.member(&first).relay.as_ref().unwrap().ends_in_s.unwrap();
    assert!((580..=600).contains(&left), "{left}");
    assert!(status.state == "steady" && status.warnings.is_empty(), "{status:?}");
    let way_back = Some(format!("vipctl transfer-leader --to {first}"));
    lab.wait_for_status(to, "the way back", |s| {
        s.member(&first).relay.as_ref().unwrap().keep_with == way_back
    });
    lab.gauge_is(to, &format!("vipd_relayed_connections{{member=\"{first}\"}}"), Some("200"));
    assert!(lab.has_address(&first));

    let seen = end_later(clients);
    seen.assert_none_broke("a transfer");
    assert_eq!(seen.served_by, [(first.clone(), CLIENTS)].into());
    let report = load.end(&lab, to);
    assert_eq!(report.failed, 0, "new connections go to the new owner: {report:?}");
    // The former owner removes its address when its last connection has ended.
    lab.wait_for_address_removal(&first);
    lab.wait_for_relayed_connections(to, &first, 0);
    lab.assert_fenced();
}

/// A member that has just started has no relay yet, so a planned move to it has to wait.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_move_waits_for_the_targets_relay() {
    machine::whole("it races the start of a member's relay");
    let lab = Lab::up_with_fault_points("relaylate");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.ok(&["stop", to, "--only", "vipd"]);
    lab.arm(to, "relay.list", "delay:2500@1");
    lab.ok(&["start", to, "--only", "vipd"]);
    lab.wait_for_status(&first, "it is back", |s| s.member(to).reachable);
    lab.move_to(to);
    lab.wait_for_hit(to, "relay.list", 1);
    end_later(clients).assert_none_broke("a move to a member that has just started");
}

#[test]
fn a_drain_waits_until_the_member_is_idle() {
    let lab = Lab::up("untilidle");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    let drain = ["vipctl", &first, "--", "drain", &first, "--until-idle"];
    let mut drain = lab.command(&drain);
    let drain =
        drain.stdout(std::process::Stdio::piped()).stderr(std::process::Stdio::piped()).spawn().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    end_later(clients).assert_none_broke("a drain");
    let output = drain.wait_with_output().unwrap();
    assert!(output.status.success());
    let (said, progress) = (text(&output.stdout), text(&output.stderr));
    assert!(progress.contains(&format!("{first} still serves 200 connections; after ")), "{progress}");
    assert!(said.ends_with(&format!("{first} serves no connection any more\n")), "{said}");
    assert!(!lab.has_address(&first));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn vipd_restarts_reset_no_connection() {
    let lab = Lab::up("restarts");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    // Stopping the owner's vipd causes a planned move.
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.wait_for_takeover_from(&first);
    assert!(lab.has_address(&first), "the kernel keeps it");
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    // Wait until the owner has noticed that the stopped member no longer reports.
    std::thread::sleep(Duration::from_secs(6));
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    lab.ok(&["start", &first]);
    lab.wait_for_status(&second, "all are there", |s| s.state == "steady");
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    // The new owner is restarted as well.
    let more = lab.clients(CLIENTS);
    let ended = lab.json(&["stop", &second, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let third = lab.wait_for_takeover_from(&second);
    lab.ok(&["start", &second]);
    lab.wait_for_status(&third, "all are there", |s| s.state == "steady");
    end_later(clients).assert_none_broke("restarts: connections of the first owner");
    end_later(more).assert_none_broke("restarts: connections of the second owner");
    for member in others(&third) {
        lab.wait_for_address_removal(member);
    }
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: it makes dozens of moves"]
fn consecutive_moves_reset_no_connection() {
    machine::half("no request may be lost");
    let lab = Lab::up("inarow");
    let first = lab.relay_is_ready();
    let [second, third] = others(&first)[..] else { panic!("three members") };
    lab.set_route_lags(&[1_500, 0, 30_000]);
    let mut all = vec![(first.clone(), lab.clients(CLIENTS))];
    for to in [second, third, &first, second, &first] {
        lab.move_to(to);
        all.push((to.to_owned(), lab.clients(CLIENTS / 4)));
    }
    std::thread::sleep(SETTLE_TIME);
    for (n, (by, clients)) in all.into_iter().enumerate() {
        let seen = clients.end().unwrap();
        seen.assert_none_broke(&format!("six owners: opened under the {n}th, {by}"));
        assert_eq!(seen.served_by.keys().collect::<Vec<_>>(), [&by]);
    }
    for member in others(&first) {
        lab.wait_for_address_removal(member);
    }
    assert!(lab.has_address(&first));
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_failback_resets_no_connection() {
    let sets = [
        "--set",
        "policy.failback=true",
        "--set",
        "policy.min_hold_s=2",
        "--set",
        "members.az-a.priority=200",
    ];
    let lab = Lab::up_with("keptback", &sets);
    lab.wait_for_status("az-a", "az-a owns the VIP", |s| s.owner.as_deref() == Some("az-a"));
    lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.move_to("az-b");
    let more = lab.clients(CLIENTS);
    lab.wait_for_routes_to("az-a");
    end_later(clients).assert_none_broke("a failback: connections from before");
    end_later(more).assert_none_broke("a failback: connections that were opened meanwhile");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_dead_former_owner_leaves_nobody_waiting() {
    machine::whole("a stalled HAProxy's clients send nothing that could be reset");
    let lab = Lab::up("formerdies");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.move_to(to);
    lab.wait_for_relayed_connections(to, &first, CLIENTS);
    // The former owner's kernel resets the connections of its dead HAProxy.
    lab.ok(&["kill", &first]);
    end_later(clients).assert_all_were_closed("vipd and HAProxy killed");

    // If the former owner's whole zone is lost, the owner has to notice that itself.
    lab.ok(&["start", &first]);
    lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.move_to(&first);
    lab.wait_for_relayed_connections(&first, to, CLIENTS);
    lab.ok(&["cut", to, "--from", "all"]);
    std::thread::sleep(Duration::from_secs(12));
    clients.end().unwrap().assert_senders_were_reset("the zone is cut off");
    lab.ok(&["heal", "all"]);
}

/// The connections survive a short stall of HAProxy, and are reset after a long freeze.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_former_owner_tolerates_a_short_stall() {
    machine::whole("it keeps the default health timeout");
    let lab = Lab::up_with("formerstall", &DEFAULT_CHECK_TIMEOUT);
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    let mut idle = lab.in_namespace("client", || TcpStream::connect((VIP, 8080))).unwrap();
    idle.set_read_timeout(Some(RESET_WITHIN)).unwrap();
    // This client sends nothing during the freeze. It sends a request between the steps, because HAProxy closes a
    // connection after five idle seconds.
    let mut is_answered = || {
        idle.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n").map_err(|error| error.kind())?;
        idle.read(&mut [0; 1024]).map(|length| length > 0).map_err(|error| error.kind())
    };
    assert_eq!(is_answered(), Ok(true));
    lab.move_to(to);
    lab.wait_for_relayed_connections(to, &first, CLIENTS + 1);
    assert_eq!(is_answered(), Ok(true));
    // After this wait, the former owner keeps its address only for these connections.
    std::thread::sleep(SETTLE_TIME);
    let verdicts = || lab.vipd_log(&first).matches("HAProxy is unhealthy").count();
    let before = verdicts();
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    until("the stall is noticed", BOUND, || holds(verdicts() > before, || lab.vipd_log(&first)));
    lab.ok(&["continue", &first, "--only", "haproxy"]);
    assert_eq!(is_answered(), Ok(true));
    end_later(clients).assert_none_broke("a stall of the former owner's HAProxy");

    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    lab.wait_for_address_removal(&first);
    assert_eq!(is_answered(), Err(ErrorKind::ConnectionReset));
    lab.ok(&["continue", &first, "--only", "haproxy"]);
}

/// The former owner drops the packets that the new owner forwards, while its TCP port still answers.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_closed_udp_port_resets_connections() {
    let lab = Lab::up("closedudp");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.move_to(to);
    lab.wait_for_relayed_connections(to, &first, CLIENTS);
    for rule in [
        "add table inet closed",
        "add chain inet closed input { type filter hook input priority 0; }",
        "add rule inet closed input udp dport 7400 drop",
    ] {
        lab.exec_in(&first, &["nft", rule]);
    }
    std::thread::sleep(RESET_WITHIN);
    clients.end().unwrap().assert_senders_were_reset("UDP is closed after the move");
    lab.wait_for_address_removal(&first);

    let why = format!(
        "no packet gets through the tunnel to {first} and back: open UDP 7400 between the members, and allow outbound \
         packets on the interface vipd7400"
    );
    lab.wait_for_status(to, "it is known before the next move", |s| {
        s.member(&first).resets_connections == Some(why.clone())
    });
    let (code, would) = lab.vipctl_json(to, &["transfer-leader", "--to", &first, "--dry-run"]);
    let warning = format!("the open connections are reset: {why}");
    assert_eq!((code, would["warnings"][0].as_str()), (0, Some(&*warning)));
    let findings = text(&lab.vipctl(to, &["doctor"]).stdout);
    assert!(findings.contains("open UDP 7400"), "{findings}");
    lab.assert_transfer_resets(to, &first);
}

/// Nobody renews the address of a former owner whose vipd is stopped.
#[test]
#[ignore = "variant: a tier has the main case"]
fn an_expired_address_resets_connections() {
    machine::whole("a stalled HAProxy's clients send nothing that could be reset");
    let lab = Lab::up_with("expires", &["--set", "vip.lifetime_s=3"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.wait_for_takeover_from(&first);
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    lab.wait_for_address_removal(&first);
    std::thread::sleep(RESET_WITHIN);
    clients.end().unwrap().assert_senders_were_reset("the address has expired");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn the_relay_limit_resets_connections() {
    let lab = Lab::up_with("limit", &["--set", "relay.limit_s=4"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    let begun = Instant::now();
    let output = lab.vipctl(&first, &["drain", &first, "--until-idle"]);
    let took = begun.elapsed();
    assert!(output.status.success(), "{output:?}");
    assert!((Duration::from_secs(4)..Duration::from_secs(10)).contains(&took), "{took:?}");
    let said = text(&output.stderr);
    assert!(said.contains("reset: 200 connections, because relay.limit_s had passed"), "{said}");
    end_later(clients).assert_all_were_closed("the limit has passed");
    assert!(!lab.has_address(&first));
}

/// The former owner is healthy and not drained.
#[test]
#[ignore = "release: it waits for the limit"]
fn the_relay_limit_runs_from_the_move() {
    let lab = Lab::up_with("limitmove", &["--set", "relay.limit_s=6"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    let second = others(&first)[0];
    lab.move_to(second);
    lab.wait_for_relayed_connections(second, &first, CLIENTS);
    lab.wait_for_address_removal(&first);
    end_later(clients).assert_all_were_closed("the limit has passed");
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn local_clients_are_reset_too() {
    let lab = Lab::up_with("localreset", &["--set", "relay.limit_s=2"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients_from(first.trim_start_matches("az-"), &format!("{}:8080", VIP), 8);
    assert!(lab.vipctl(&first, &["drain", &first, "--until-idle"]).status.success());
    lab.wait_for_address_removal(&first);
    end_later(clients).assert_all_were_closed("their source address has gone");
}

/// The package runs `vipd --remove-relay` when it is uninstalled.
#[test]
#[ignore = "variant: a tier has the main case"]
fn removing_the_relay_resets_connections() {
    let lab = Lab::up("relayremoved");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.ok(&["stop", &first, "--only", "vipd"]);
    let second = lab.wait_for_takeover_from(&first);
    lab.wait_for_relayed_connections(&second, &first, CLIENTS);
    lab.exec_in(&first, &[env!("CARGO_BIN_EXE_vipd"), "--remove-relay"]);
    assert_eq!(lab.exec_in(&first, &["ip", "-br", "link", "show", "type", "vxlan"]), "");
    assert!(!lab.exec_in(&first, &["nft", "list", "tables"]).contains("vipd"));
    std::thread::sleep(RESET_WITHIN);
    clients.end().unwrap().assert_senders_were_reset("the relay is removed");
}

/// The VIP still moves if the relay is disabled or broken, and vipd warns of the resets beforehand.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_move_without_a_relay_resets_connections() {
    let lab = Lab::up_with("norelay", &["--set", "relay.limit_s=0"]);
    let first = lab.steady();
    assert_warns_and_resets(&lab, &first, &format!("relay.limit_s is 0 on {first}"));
    let second = others(&first)[0];
    lab.wait_for_status(second, "somebody may lead", |s| {
        s.members.iter().any(|m| m.name != second && !m.quarantined)
    });
    let (code, drained) = lab.vipctl_json(second, &["drain", second]);
    let warning = format!("the open connections are reset: relay.limit_s is 0 on {second}");
    assert_eq!((code, drained["warnings"][0].as_str()), (0, Some(&*warning)), "{drained}");

    let lab = Lab::up("relayfails");
    let first = lab.steady();
    let broken = others(&first)[0];
    lab.ok(&["stop", broken, "--only", "vipd"]);
    // Another program has the port of the relay.
    let taken = lab.in_namespace(broken, || UdpSocket::bind("0.0.0.0:7400").unwrap());
    lab.ok(&["start", broken]);
    let status = lab.wait_for_status(&first, "it cannot take part", |s| {
        s.state == "steady" && s.member(broken).relay.as_ref().is_some_and(|relay| !relay.problem.is_empty())
    });
    assert!(status.warnings[0].contains(&format!("a planned move to {broken} resets the open connections")));
    lab.assert_transfer_resets(&first, broken);
    drop(taken);
}

/// The fault imitates a kernel without `tcp_diag`.
#[test]
#[ignore = "variant: a tier has the main case"]
fn missing_tcp_diag_causes_a_warning() {
    let lab = Lab::up_with_fault_points("relaylist");
    let first = lab.relay_is_ready();
    let broken = others(&first)[0];
    lab.ok(&["stop", broken, "--only", "vipd"]);
    lab.arm(broken, "relay.list", "error:2");
    lab.ok(&["start", broken, "--only", "vipd"]);
    let why =
        format!("a planned move to {broken} resets the open connections: {broken} cannot forward them: ");
    let names_it = |warning: &String| warning.starts_with(&why) && warning.contains("tcp_diag");
    lab.wait_for_status(&first, &why, |s| s.warnings.iter().any(names_it));
}

/// Asserts that a dry run warns with `why`, and that a planned move from `first` then resets every connection.
fn assert_warns_and_resets(lab: &Lab, first: &str, why: &str) {
    let (code, would) = lab.vipctl_json(first, &["transfer-leader", "--dry-run"]);
    assert_eq!(
        (code, would["warnings"][0].as_str()),
        (0, Some(&*format!("the open connections are reset: {why}")))
    );
    lab.assert_transfer_resets(first, others(first)[0]);
}

impl Lab {
    fn assert_transfer_resets(&self, first: &str, to: &str) {
        self.wait_for_status(first, "the target may lead", |s| !s.member(to).quarantined);
        let clients = self.clients(CLIENTS);
        let (code, moved) = self.vipctl_json(first, &["transfer-leader", "--to", to]);
        assert_eq!(code, 0, "{moved}");
        self.wait_for_address_removal(first);
        end_later(clients).assert_all_were_closed("no relay");
        assert_eq!(self.members_with_address(), [to]);
    }
}

/// `cargo test --workspace --test e2e a_thousand_switchovers -- --ignored`
#[test]
#[ignore = "by hand: it takes 20 minutes, at one move a second"]
fn a_thousand_switchovers_reset_no_connection() {
    machine::half("no request may be lost");
    run_switchovers("thousand", 1_000);
}

#[test]
#[ignore = "variant: it makes dozens of moves"]
fn a_hundred_switchovers_reset_no_connection() {
    machine::half("no request may be lost");
    run_switchovers("hundredkept", 100);
}

fn run_switchovers(name: &str, many: usize) {
    // The limit is long enough for the connections to outlive all moves.
    let lab = Lab::up_with(name, &["--set", "relay.limit_s=3600"]);
    let mut owner = lab.relay_is_ready();
    lab.set_route_lags(&[2_500, 0, 30_000]);
    let clients = lab.clients(CLIENTS);
    let load = lab.load(&owner);
    let started = Instant::now();
    for n in 0..many {
        let to = others(&owner)[n % 2];
        lab.move_to(to);
        to.clone_into(&mut owner);
    }
    let took = started.elapsed();
    assert!(took > Duration::from_secs(many as u64 - 1), "one a second (FAULTS 67): {took:?}");
    end_later(clients).assert_none_broke(&format!("{many} switchovers"));
    load.end(&lab, &owner).assert_none_failed(&format!("{many} switchovers"), &owner);
    let history = lab.vipctl_json(&owner, &["history", "-n", "0"]).1;
    let planned = history.as_array().unwrap().iter().filter(|m| m["kind"] == "switchover").count();
    assert!(planned == many || many > vipd_engine::ledger::MOVES_KEPT, "{planned}");
    for member in MEMBERS.into_iter().filter(|member| *member != owner) {
        lab.wait_for_address_removal(member);
    }
    lab.assert_fenced();
}

/// The cause of a planned move, other than a transfer. HAProxy keeps running in each case.
#[derive(Clone, Copy, Debug)]
enum Reason {
    /// The owner's vipd is stopped, and starts again.
    Restart,
    /// The owner is drained, and later undrained.
    Drain,
    /// The VIP goes back to the member with the highest priority.
    Failback,
}

/// `cargo test --workspace --test e2e a_hundred_moves_for_each_reason -- --ignored`
#[test]
#[ignore = "by hand: it takes about 20 minutes"]
fn a_hundred_moves_for_each_reason_reset_no_connection() {
    machine::half("no request may be lost");
    for reason in [Reason::Restart, Reason::Drain, Reason::Failback] {
        run_moves(reason, 100);
    }
}

#[test]
#[ignore = "variant: it makes dozens of moves"]
fn restarts_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    run_moves(Reason::Restart, 8);
}

#[test]
#[ignore = "variant: it makes dozens of moves"]
fn drains_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    run_moves(Reason::Drain, 20);
}

#[test]
#[ignore = "variant: it makes dozens of moves"]
fn failbacks_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    run_moves(Reason::Failback, 10);
}

/// Makes `many` moves for this reason, and holds the same connections through all of them.
fn run_moves(reason: Reason, many: usize) {
    let name = format!("{reason:?}{many}").to_lowercase();
    let failback = [
        "--set",
        "policy.failback=true",
        "--set",
        "policy.min_hold_s=1",
        "--set",
        "members.az-a.priority=200",
    ];
    let more: &[&str] = if matches!(reason, Reason::Failback) { &failback } else { &[] };
    let lab = Lab::up_with(&name, &[&["--set", "relay.limit_s=3600"], more].concat());
    if matches!(reason, Reason::Failback) {
        lab.wait_for_status("az-a", "az-a owns the VIP", |s| s.owner.as_deref() == Some("az-a"));
    }
    let mut owner = lab.relay_is_ready();
    lab.set_route_lags(&[2_500, 0, 30_000]);
    let clients = lab.clients(CLIENTS);
    let load = lab.load(&owner);
    for _ in 0..many {
        match reason {
            Reason::Restart => {
                let ended = lab.json(&["stop", &owner, "--only", "vipd"]);
                assert_eq!(ended[0]["exit_code"], 0, "{ended}");
                let next = lab.wait_for_takeover_from(&owner);
                lab.ok(&["start", &owner]);
                owner = next;
            }
            Reason::Drain => {
                assert_eq!(lab.vipctl_json(&owner, &["drain", &owner]).0, 0);
                let next = lab.wait_for_takeover_from(&owner);
                assert_eq!(lab.vipctl_json(&next, &["undrain", &owner]).0, 0);
                owner = next;
            }
            Reason::Failback => {
                lab.transfer_to("az-b");
                lab.wait_for_routes_to("az-a");
            }
        }
        lab.relay_is_ready();
    }
    let what = format!("{many} moves by {reason:?}");
    end_later(clients).assert_none_broke(&what);
    load.end(&lab, &owner).assert_none_failed(&what, &owner);
    lab.assert_fenced();
}
