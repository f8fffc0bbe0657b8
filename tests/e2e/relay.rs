//! A planned move resets no connection.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use vip_lab::load::held::{Clients, Seen};

use crate::clients::Expect as _;
use crate::lab::{BOUND, DEFAULT_CHECK, Lab, MEMBERS, VIP, holds, text, until};
use crate::machine;
use crate::status::others;

/// As many clients as each test has.
const CLIENTS: usize = 200;

/// Long enough for each client to have asked several times after the last move.
const LATER: Duration = Duration::from_millis(1_500);

/// The owner notices after three probes, one a second, that packets get lost. Clients repeat theirs 3 s and 6.2 s after
/// the first.
const TOLD_WITHIN: Duration = Duration::from_secs(8);

impl Lab {
    /// Moves the VIP, which stays there.
    pub fn move_to(&self, to: &str) {
        self.make_move(to);
        self.routes_are_on(to).unwrap();
    }

    /// It may be refused at first: one move a second is made (FAULTS 67), and a member that has just started takes no
    /// leadership.
    pub fn make_move(&self, to: &str) {
        until(&format!("the VIP moves to {to}"), BOUND, || {
            let (code, answer) = self.vipctl_json(to, &["transfer-leader", "--to", to]);
            let passes = ["one transfer a second", "has just started"];
            let too_soon =
                answer["error"]["cause"].as_str().is_some_and(|c| passes.iter().any(|p| c.contains(p)));
            assert!(code == 0 || (code == 4 && too_soon), "{answer}");
            holds(code == 0, || answer.to_string())
        });
    }

    /// Waits until `member` has set up its relay. A new group is steady before that, and refuses a move to the member.
    pub fn accepts_moves(&self, owner: &str, member: &str) {
        self.says(owner, &format!("{member} accepts a move"), |s| !s.member(member).quarantined);
    }

    /// Each member knows that the others can take part.
    pub fn relay_is_ready(&self) -> String {
        let owner = self.steady();
        self.targets_keep_connections(&owner);
        self.says(&owner, "every member accepts a move", |s| {
            s.members.iter().all(|m| !m.reachable || !m.quarantined)
        });
        self.says(&owner, "every host forwards to the owner", |s| {
            let relays = s.members.iter().filter(|m| m.name != owner).filter_map(|m| m.relay.as_ref());
            relays.filter(|relay| relay.can_forward).all(|relay| relay.forwards_to.as_ref() == Some(&owner))
        });
        owner
    }

    pub fn targets_keep_connections(&self, owner: &str) {
        self.says(owner, "every target keeps connections", |s| {
            let targets = s.members.iter().filter(|m| m.name != owner);
            targets.map(|m| m.resets_connections.as_deref()).all(|why| why == Some(""))
        });
    }

    /// So many connections are served by `member`, as the owner says.
    pub fn still_serves(&self, ask: &str, member: &str, connections: usize) {
        self.says(ask, &format!("{member} still serves {connections}"), |s| {
            s.member(member).relay.as_ref().is_some_and(|relay| relay.connections == connections)
        });
    }
}

pub fn end_later(clients: Clients) -> Seen {
    std::thread::sleep(LATER);
    clients.end().unwrap()
}

#[test]
fn a_transfer_resets_no_connection_and_status_shows_what_is_left() {
    let lab = Lab::up("keeps");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let (code, would) = lab.vipctl_json(&first, &["transfer-leader", "--to", to, "--dry-run"]);
    assert_eq!((code, &would["warnings"]), (0, &serde_json::json!([])), "{would}");
    let clients = lab.clients(CLIENTS);
    let load = lab.load(&first);
    lab.move_to(to);
    lab.still_serves(to, &first, CLIENTS);
    let status = lab.status(to).unwrap();
    let left = status.member(&first).relay.as_ref().unwrap().ends_in_s.unwrap();
    assert!((580..=600).contains(&left), "{left}");
    assert!(status.state == "steady" && status.warnings.is_empty(), "{status:?}");
    lab.gauge_is(to, &format!("vipd_relayed_connections{{member=\"{first}\"}}"), Some("200"));
    assert!(lab.has_address(&first));

    let seen = end_later(clients);
    seen.assert_none_broke("a transfer");
    assert_eq!(seen.served_by, [(first.clone(), CLIENTS)].into());
    let report = load.end(&lab, to);
    assert_eq!(report.failed, 0, "new connections go to the new owner: {report:?}");
    // When the last one has ended, nothing is left.
    lab.address_goes(&first);
    lab.still_serves(to, &first, 0);
    lab.assert_fenced();
}

/// The relay of a member that has just started is not set up yet.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_member_takes_no_planned_move_before_it_can_forward() {
    machine::whole("it races the start of a member's relay");
    let lab = Lab::up_faulty("relaylate");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.ok(&["stop", to, "--only", "vipd"]);
    lab.arm(to, "relay.list", "delay:2500@1");
    lab.ok(&["start", to, "--only", "vipd"]);
    lab.says(&first, "it is back", |s| s.member(to).reachable);
    lab.move_to(to);
    lab.hit(to, "relay.list", 1);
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
    let second = lab.taken_over_from(&first);
    lab.still_serves(&second, &first, CLIENTS);
    end_later(clients).assert_none_broke("a drain");
    let output = drain.wait_with_output().unwrap();
    assert!(output.status.success());
    let (said, progress) = (text(&output.stdout), text(&output.stderr));
    assert!(progress.contains(&format!("{first} still serves 200 connections; after ")), "{progress}");
    assert!(said.ends_with(&format!("{first} serves no connection any more\n")), "{said}");
    assert!(!lab.has_address(&first));
}

#[test]
fn restarts_of_vipd_on_either_side_reset_no_connection() {
    let lab = Lab::up("restarts");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    // The owner stops, which is a planned move.
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.taken_over_from(&first);
    assert!(lab.has_address(&first), "the kernel keeps it");
    lab.still_serves(&second, &first, CLIENTS);
    // Long enough for the owner to notice that nobody reports.
    std::thread::sleep(Duration::from_secs(6));
    lab.still_serves(&second, &first, CLIENTS);
    lab.ok(&["start", &first]);
    lab.says(&second, "all are there", |s| s.state == "steady");
    lab.still_serves(&second, &first, CLIENTS);
    // The new owner is restarted as well.
    let more = lab.clients(CLIENTS);
    let ended = lab.json(&["stop", &second, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let third = lab.taken_over_from(&second);
    lab.ok(&["start", &second]);
    lab.says(&third, "all are there", |s| s.state == "steady");
    end_later(clients).assert_none_broke("restarts: connections of the first owner");
    end_later(more).assert_none_broke("restarts: connections of the second owner");
    for member in others(&third) {
        lab.address_goes(member);
    }
    lab.assert_fenced();
}

#[test]
#[ignore = "release: it makes dozens of moves"]
fn moves_in_a_row_and_back_reset_no_connection() {
    machine::half("no request may be lost");
    let lab = Lab::up("inarow");
    let first = lab.relay_is_ready();
    let [second, third] = others(&first)[..] else { panic!("three members") };
    lab.routes_lag(&[1_500, 0, 30_000]);
    let mut all = vec![(first.clone(), lab.clients(CLIENTS))];
    for to in [second, third, &first, second, &first] {
        lab.move_to(to);
        all.push((to.to_owned(), lab.clients(CLIENTS / 4)));
    }
    std::thread::sleep(LATER);
    for (n, (by, clients)) in all.into_iter().enumerate() {
        let seen = clients.end().unwrap();
        seen.assert_none_broke(&format!("six owners: opened under the {n}th, {by}"));
        assert_eq!(seen.served_by.keys().collect::<Vec<_>>(), [&by]);
    }
    for member in others(&first) {
        lab.address_goes(member);
    }
    assert!(lab.has_address(&first));
    lab.assert_fenced();
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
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
    lab.says("az-a", "az-a owns the VIP", |s| s.owner.as_deref() == Some("az-a"));
    lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.move_to("az-b");
    let more = lab.clients(CLIENTS);
    lab.routes_come_to("az-a");
    end_later(clients).assert_none_broke("a failback: connections from before");
    end_later(more).assert_none_broke("a failback: connections that were opened meanwhile");
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_former_owner_that_dies_leaves_nobody_waiting() {
    machine::whole("a stalled HAProxy's clients send nothing that could be reset");
    let lab = Lab::up("formerdies");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.move_to(to);
    lab.still_serves(to, &first, CLIENTS);
    // Its kernel answers that nobody has these connections.
    lab.ok(&["kill", &first]);
    end_later(clients).assert_all_were_told("vipd and HAProxy killed");

    // Its whole zone is gone: the owner has to find out.
    lab.ok(&["start", &first]);
    lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.move_to(&first);
    lab.still_serves(&first, to, CLIENTS);
    lab.ok(&["cut", to, "--from", "all"]);
    std::thread::sleep(Duration::from_secs(12));
    clients.end().unwrap().assert_those_that_send_were_told("the zone is cut off");
    lab.ok(&["heal", "all"]);
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_former_owners_connections_outlast_a_stall_of_haproxy_but_not_a_freeze() {
    machine::whole("it keeps the default health timeout");
    let lab = Lab::up_with("formerstall", &DEFAULT_CHECK);
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    let mut idle = lab.within("client", || TcpStream::connect((VIP, 8080))).unwrap();
    idle.set_read_timeout(Some(TOLD_WITHIN)).unwrap();
    // This client sends nothing into the freeze. It asks between the steps, because HAProxy closes it after five idle
    // seconds.
    let mut is_answered = || {
        idle.write_all(b"GET / HTTP/1.1\r\nHost: vip\r\n\r\n").map_err(|error| error.kind())?;
        idle.read(&mut [0; 1024]).map(|length| length > 0).map_err(|error| error.kind())
    };
    assert_eq!(is_answered(), Ok(true));
    lab.move_to(to);
    lab.still_serves(to, &first, CLIENTS + 1);
    assert_eq!(is_answered(), Ok(true));
    // By now it keeps its address only for these connections.
    std::thread::sleep(LATER);
    let verdicts = || lab.vipd_log(&first).matches("HAProxy is unhealthy").count();
    let before = verdicts();
    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    until("the stall is noticed", BOUND, || holds(verdicts() > before, || lab.vipd_log(&first)));
    lab.ok(&["continue", &first, "--only", "haproxy"]);
    assert_eq!(is_answered(), Ok(true));
    end_later(clients).assert_none_broke("a stall of the former owner's HAProxy");

    lab.ok(&["freeze", &first, "--only", "haproxy"]);
    lab.address_goes(&first);
    assert_eq!(is_answered(), Err(ErrorKind::ConnectionReset));
    lab.ok(&["continue", &first, "--only", "haproxy"]);
}

/// Packets are lost that the new owner forwards. Its TCP port answers all the time.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_closed_udp_port_is_named_and_leaves_nobody_waiting() {
    let lab = Lab::up("closedudp");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let clients = lab.clients(CLIENTS);
    lab.move_to(to);
    lab.still_serves(to, &first, CLIENTS);
    for rule in [
        "add table inet closed",
        "add chain inet closed input { type filter hook input priority 0; }",
        "add rule inet closed input udp dport 7400 drop",
    ] {
        lab.inside(&first, &["nft", rule]);
    }
    std::thread::sleep(TOLD_WITHIN);
    clients.end().unwrap().assert_those_that_send_were_told("UDP is closed after the move");
    lab.address_goes(&first);

    let why = format!(
        "no packet gets through the tunnel to {first} and back: open UDP 7400 between the members, and allow outbound \
         packets on the interface vipd7400"
    );
    lab.says(to, "it is known before the next move", |s| {
        s.member(&first).resets_connections == Some(why.clone())
    });
    let (code, would) = lab.vipctl_json(to, &["transfer-leader", "--to", &first, "--dry-run"]);
    let warning = format!("the open connections are reset: {why}");
    assert_eq!((code, would["warnings"][0].as_str()), (0, Some(&*warning)));
    let findings = text(&lab.vipctl(to, &["doctor"]).stdout);
    assert!(findings.contains("open UDP 7400"), "{findings}");
    lab.vipctl_move_resets(to, &first);
}

/// Nobody renews the address of a former owner whose vipd is stopped.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn connections_are_reset_when_the_address_of_a_stopped_former_owner_expires() {
    machine::whole("a stalled HAProxy's clients send nothing that could be reset");
    let lab = Lab::up_with("expires", &["--set", "vip.lifetime_s=3"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    let ended = lab.json(&["stop", &first, "--only", "vipd"]);
    assert_eq!(ended[0]["exit_code"], 0, "{ended}");
    let second = lab.taken_over_from(&first);
    lab.still_serves(&second, &first, CLIENTS);
    lab.address_goes(&first);
    std::thread::sleep(TOLD_WITHIN);
    clients.end().unwrap().assert_those_that_send_were_told("the address has expired");
}

#[test]
fn connections_that_outlive_the_limit_are_reset_and_drain_says_so() {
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
    end_later(clients).assert_all_were_told("the limit has passed");
    assert!(!lab.has_address(&first));
}

#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn programs_on_the_former_owners_own_host_are_reset_too() {
    let lab = Lab::up_with("localreset", &["--set", "relay.limit_s=2"]);
    let first = lab.relay_is_ready();
    let clients = lab.clients_from(first.trim_start_matches("az-"), &format!("{}:8080", crate::lab::VIP), 8);
    assert!(lab.vipctl(&first, &["drain", &first, "--until-idle"]).status.success());
    lab.address_goes(&first);
    end_later(clients).assert_all_were_told("their source address has gone");
}

/// As the package does when it is removed.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn connections_are_reset_when_the_relay_of_a_former_owner_is_removed() {
    let lab = Lab::up("relayremoved");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.ok(&["stop", &first, "--only", "vipd"]);
    let second = lab.taken_over_from(&first);
    lab.still_serves(&second, &first, CLIENTS);
    lab.inside(&first, &[env!("CARGO_BIN_EXE_vipd"), "--remove-relay"]);
    assert_eq!(lab.inside(&first, &["ip", "-br", "link", "show", "type", "vxlan"]), "");
    assert!(!lab.inside(&first, &["nft", "list", "tables"]).contains("vipd"));
    std::thread::sleep(TOLD_WITHIN);
    clients.end().unwrap().assert_those_that_send_were_told("the relay is removed");
}

#[test]
fn after_a_failover_lost_connections_are_reset_at_once() {
    let lab = Lab::up("lostones");
    let first = lab.relay_is_ready();
    let clients = lab.clients(CLIENTS);
    lab.ok(&["kill", &first]);
    lab.taken_over_from(&first);
    let seen = end_later(clients);
    seen.assert_all_were_told("a failover");
}

/// The move is as it would be without the relay, and operators know it beforehand.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn without_a_relay_a_move_resets_connections_and_says_so() {
    let lab = Lab::up_with("norelay", &["--set", "relay.limit_s=0"]);
    let first = lab.steady();
    resets(&lab, &first, &format!("relay.limit_s is 0 on {first}"));
    let second = others(&first)[0];
    lab.says(second, "somebody may lead", |s| s.members.iter().any(|m| m.name != second && !m.quarantined));
    let (code, drained) = lab.vipctl_json(second, &["drain", second]);
    let warning = format!("the open connections are reset: relay.limit_s is 0 on {second}");
    assert_eq!((code, drained["warnings"][0].as_str()), (0, Some(&*warning)), "{drained}");

    let lab = Lab::up("relayfails");
    let first = lab.steady();
    let broken = others(&first)[0];
    lab.ok(&["stop", broken, "--only", "vipd"]);
    // Another program has the port of the relay.
    let taken = lab.within(broken, || UdpSocket::bind("0.0.0.0:7400").unwrap());
    lab.ok(&["start", broken]);
    let status = lab.says(&first, "it cannot take part", |s| {
        s.state == "steady" && s.member(broken).relay.as_ref().is_some_and(|relay| !relay.problem.is_empty())
    });
    assert!(status.warnings[0].contains(&format!("a planned move to {broken} resets the open connections")));
    lab.vipctl_move_resets(&first, broken);
    drop(taken);
}

/// As where the kernel lacks `tcp_diag`.
#[test]
#[ignore = "release: a variant of a case in the default tier"]
fn a_member_that_cannot_list_its_connections_says_so_before_a_move() {
    let lab = Lab::up_faulty("relaylist");
    let first = lab.relay_is_ready();
    let broken = others(&first)[0];
    lab.ok(&["stop", broken, "--only", "vipd"]);
    lab.arm(broken, "relay.list", "error:2");
    lab.ok(&["start", broken, "--only", "vipd"]);
    let why =
        format!("a planned move to {broken} resets the open connections: {broken} cannot forward them: ");
    let names_it = |warning: &String| warning.starts_with(&why) && warning.contains("tcp_diag");
    lab.says(&first, &why, |s| s.warnings.iter().any(names_it));
}

/// A planned move from `first` resets every connection, as `why` says beforehand.
fn resets(lab: &Lab, first: &str, why: &str) {
    let (code, would) = lab.vipctl_json(first, &["transfer-leader", "--dry-run"]);
    assert_eq!(
        (code, would["warnings"][0].as_str()),
        (0, Some(&*format!("the open connections are reset: {why}")))
    );
    lab.vipctl_move_resets(first, others(first)[0]);
}

impl Lab {
    fn vipctl_move_resets(&self, first: &str, to: &str) {
        self.says(first, "the target may lead", |s| !s.member(to).quarantined);
        let clients = self.clients(CLIENTS);
        let (code, moved) = self.vipctl_json(first, &["transfer-leader", "--to", to]);
        assert_eq!(code, 0, "{moved}");
        self.address_goes(first);
        end_later(clients).assert_all_were_told("no relay");
        assert_eq!(self.with_address(), [to]);
    }
}

/// `cargo test --workspace --test e2e a_thousand_switchovers -- --ignored`
#[test]
#[ignore = "by hand: one move a second is made, so it takes 20 minutes"]
fn a_thousand_switchovers_reset_no_connection() {
    machine::half("no request may be lost");
    switchovers("thousand", 1_000);
}

#[test]
#[ignore = "release: it makes dozens of moves"]
fn a_hundred_switchovers_reset_no_connection() {
    machine::half("no request may be lost");
    switchovers("hundredkept", 100);
}

fn switchovers(name: &str, many: usize) {
    // The connections outlive all of them.
    let lab = Lab::up_with(name, &["--set", "relay.limit_s=3600"]);
    let mut owner = lab.relay_is_ready();
    lab.routes_lag(&[2_500, 0, 30_000]);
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
        lab.address_goes(member);
    }
    lab.assert_fenced();
}

/// Another reason for which the VIP moves while HAProxy goes on.
#[derive(Clone, Copy, Debug)]
enum Reason {
    /// The owner's vipd is stopped, and starts again.
    Restart,
    /// The owner is drained, and later taken back.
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
        moves_by(reason, 100);
    }
}

#[test]
#[ignore = "release: it makes dozens of moves"]
fn restarts_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    moves_by(Reason::Restart, 8);
}

#[test]
#[ignore = "release: it makes dozens of moves"]
fn drains_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    moves_by(Reason::Drain, 20);
}

#[test]
#[ignore = "release: it makes dozens of moves"]
fn failbacks_in_a_row_reset_no_connection() {
    machine::half("no request may be lost");
    moves_by(Reason::Failback, 10);
}

/// The same connections are held through all of these moves.
fn moves_by(reason: Reason, many: usize) {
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
        lab.says("az-a", "az-a owns the VIP", |s| s.owner.as_deref() == Some("az-a"));
    }
    let mut owner = lab.relay_is_ready();
    lab.routes_lag(&[2_500, 0, 30_000]);
    let clients = lab.clients(CLIENTS);
    let load = lab.load(&owner);
    for _ in 0..many {
        match reason {
            Reason::Restart => {
                let ended = lab.json(&["stop", &owner, "--only", "vipd"]);
                assert_eq!(ended[0]["exit_code"], 0, "{ended}");
                let next = lab.taken_over_from(&owner);
                lab.ok(&["start", &owner]);
                owner = next;
            }
            Reason::Drain => {
                assert_eq!(lab.vipctl_json(&owner, &["drain", &owner]).0, 0);
                let next = lab.taken_over_from(&owner);
                assert_eq!(lab.vipctl_json(&next, &["undrain", &owner]).0, 0);
                owner = next;
            }
            Reason::Failback => {
                lab.make_move("az-b");
                lab.routes_come_to("az-a");
            }
        }
        lab.relay_is_ready();
    }
    let what = format!("{many} moves by {reason:?}");
    end_later(clients).assert_none_broke(&what);
    load.end(&lab, &owner).assert_none_failed(&what, &owner);
    lab.assert_fenced();
}
