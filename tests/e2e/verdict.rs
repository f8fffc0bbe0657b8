//! vipd judges a real HAProxy by what it does for its clients, whatever state HAProxy reports.

use std::net::TcpStream;

use serde_json::Value;

use crate::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::status::others;

/// The server is HAProxy's own page for health checks. An idle connection would prevent its deletion.
const SHOP: &str = "frontend second\n bind *:8443\n default_backend shop\nbackend shop\n server one 127.0.0.1:8404 pool-max-conn 0\n";

const DECLARED: [&str; 4] =
    ["--set", "health.service_ports=[8080,8443]", "--set", r#"health.required_backends=["shop"]"#];

/// Returns the lab and its owner.
fn start(name: &str, options: &[&str], sections: &str) -> (Lab, String) {
    let lab = Lab::up_with(name, &[&["--no-vipd"], options, &LONG_CHECK_TIMEOUT[..]].concat());
    lab.start_with_frontends(sections, |_| {});
    let owner = lab.steady();
    (lab, owner)
}

fn shop_answers(lab: &Lab) -> Result<(), String> {
    let (code, _) = lab.get("client", &format!("{VIP}:8443"), "/healthz")?;
    holds(code == 200, || format!("the status is {code}"))
}

/// Sends requests to the shop until `status` has the verdict `clients` and contains `words`.
fn await_status(lab: &Lab, member: &str, clients: &str, words: &str) -> Value {
    until(&format!("status says {clients}, and {words}"), BOUND * 3, || {
        let _ = shop_answers(lab);
        let (_, status) = lab.vipctl_json(member, &["status"]);
        let is_said = status["clients"] == clients && status.to_string().contains(words);
        holds(is_said, || status.to_string()).map(|()| status)
    })
}

/// Like [`await_status`], but sends no request.
fn await_idle_status(lab: &Lab, member: &str, clients: &str, words: &str) {
    until(&format!("status says {clients}, and {words}"), BOUND * 3, || {
        let (_, status) = lab.vipctl_json(member, &["status"]);
        holds(status["clients"] == clients && status.to_string().contains(words), || status.to_string())
    });
}

#[test]
fn clients_leave_an_empty_backend_once() {
    let (lab, first) = start("emptied", &DECLARED, SHOP);
    lab.ok(&["vipctl", &first, "--", "in-service", "--all", "--wait", "20s"]);
    until("the shop answers", BOUND, || shop_answers(&lab));
    let empty = |member: &str| {
        until("the server is deleted", BOUND, || {
            let response = lab.haproxy_response(member, "disable server shop/one; del server shop/one");
            holds(response == "Server deleted.", || response)
        });
    };

    empty(&first);
    assert!(shop_answers(&lab).is_err(), "the empty backend has to turn its clients away");
    until("another member serves the shop", BOUND * 3, || shop_answers(&lab));
    let (code, page) = lab.vipctl_json(&first, &["in-service"]);
    assert!(code == 4 && page.to_string().contains("backend shop (without any server)"), "{page}");

    let second = lab.wait_for_takeover_from(&first);
    others(&first).into_iter().filter(|member| **member != second).for_each(empty);
    empty(&second);
    await_status(&lab, &second, "partly-served", "backend shop turns most requests away");
    lab.client_reaches(&second);
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_rule_that_rejects_by_nbsrv_hides_no_outage() {
    let rule = " tcp-request connection reject if { nbsrv(shop) lt 1 }\n default_backend";
    let (lab, owner) = start("nbsrv", &[], &SHOP.replace(" default_backend", rule));
    until("the shop answers", BOUND, || shop_answers(&lab));
    MEMBERS.iter().for_each(|member| lab.haproxy_command(member, "disable server shop/one"));
    assert!(shop_answers(&lab).is_err());
    assert_eq!(await_status(&lab, &owner, "unknown", "runs, but cannot serve")["outage_suspected"], true);
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn backups_and_a_wrong_name_are_warnings() {
    let names = ["--set", r#"health.required_backends=["shop","shpo"]"#];
    let (lab, owner) = start("backups", &names, &format!("{SHOP} server spare 127.0.0.1:8404 backup\n"));
    lab.haproxy_command(&owner, "disable server shop/one");
    await_status(&lab, &owner, "served", &format!("backend shop on {owner} runs on backup servers alone"));
    until("the backup answers", BOUND, || shop_answers(&lab));
    let (_, page) = lab.vipctl_json(&owner, &["doctor"]);
    assert!(page.to_string().contains("it lacks backend shpo (not in haproxy.cfg)"), "{page}");
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn only_a_full_frontend_of_the_service_is_a_harm() {
    let side = "frontend side\n bind *:8405\n maxconn 1\n timeout http-request 1h\n";
    let limited = SHOP.replace(" default_backend", " maxconn 1\n timeout http-request 1h\n default_backend");
    let (lab, owner) = start("side", &DECLARED, &format!("{side}{limited}"));
    let fill = |port: u16| lab.in_namespace(&owner, || TcpStream::connect(("127.0.0.1", port)).unwrap());
    let _dashboard = fill(8405);
    await_status(&lab, &owner, "served", "frontend side has reached its maxconn");
    // A full frontend of the service would have changed the verdict after four seconds.
    lab.ok(&["load", "--seconds", "6"]);
    await_status(&lab, &owner, "served", "frontend side has reached its maxconn");
    let _client = fill(8443);
    lab.ok(&["load", "--seconds", "6"]);
    await_idle_status(&lab, &owner, "served", "maxconn");
    let _waiting = lab.in_namespace("client", || TcpStream::connect((VIP, 8443)).unwrap());
    until("the full service is a harm", BOUND * 2, || {
        let (_, status) = lab.vipctl_json(&owner, &["status"]);
        holds(status["clients"] == "partly-served", || status.to_string())
    });
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn the_probes_move_the_clients_while_no_check_can_look() {
    let blind =
        ["--no-vipd", "--set", "health.haproxy_socket=/nonexistent/admin.sock", "--set", "health.http="];
    let lab = Lab::up_with("blind", &[&blind[..], &DECLARED[..2]].concat());
    lab.start_with_frontends(SHOP, |_| {});
    let owner = until("a member serves", BOUND * 2, || lab.get("client", &format!("{VIP}:8080"), "/")).1;
    await_status(&lab, owner.trim(), "unknown", "open_ports\":[8080");
    lab.ok(&["kill", owner.trim(), "--only", "haproxy"]);
    until("another member serves", BOUND * 3, || shop_answers(&lab));
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_listed_table_that_does_not_exist_is_a_warning() {
    let (lab, owner) =
        start("gone", &["--set", r#"aws.route_tables=["rtb-0a","rtb-0b","rtb-0c","rtb-0dead"]"#], SHOP);
    await_status(&lab, &owner, "served", "table-absent");
    let (_, metrics) = lab.get(&owner, "127.0.0.1:9407", "/metrics").unwrap();
    let is_paged = metrics.lines().any(|line| line.starts_with("vipd_route_in_sync") && line.ends_with(" 0"));
    assert!(!is_paged && metrics.contains("\nvipd_route_tables_absent 1"), "{metrics}");
}

fn journals_say(lab: &Lab, members: &[&str], words: &[&str]) {
    for member in members {
        until(&format!("the journal of {member} says {words:?}"), BOUND, || {
            let journal = lab.vipd_log(member);
            holds(journal.lines().any(|line| words.iter().all(|word| line.contains(word))), || journal)
        });
    }
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_frontend_that_fails_its_clients_is_suspected() {
    let (lab, owner) = start("norule", &DECLARED, &SHOP.replace(" default_backend shop\n", ""));
    assert!(shop_answers(&lab).is_err());
    let status = await_status(&lab, &owner, "unknown", "to frontend second");
    assert!(status["state"] == "steady" && status["outage_suspected"] == false, "{status}");
    lab.gauge_is(&owner, "vipd_haproxy_frontends_failing", Some("1"));
    journals_say(&lab, &[&owner], &["the verdict about the clients", "unknown", "to frontend second"]);
    let page = lab.vipctl_json(&owner, &["doctor"]).1.to_string();
    assert!(
        page.contains("to frontend second") && page.contains("keepalives (option clitcpka) in second"),
        "{page}"
    );
}

#[test]
#[ignore = "release: a unit test proves the same decision, and this one HAProxy's counters"]
fn a_denial_with_a_5xx_is_a_failure() {
    let rule = " http-request deny deny_status 500\n default_backend";
    let (lab, owner) = start("deny5xx", &DECLARED, &SHOP.replace(" default_backend", rule));
    assert!(shop_answers(&lab).is_err());
    assert_eq!(await_status(&lab, &owner, "unknown", "to frontend second")["outage_suspected"], false);
}

#[test]
#[ignore = "release: a unit test proves the same decision, and this one HAProxy's counters"]
fn three_failures_at_a_quiet_backend_are_suspected() {
    // With retries, the client would give up before HAProxy does, which is no failure.
    let (lab, owner) = start("quiet", &DECLARED, &format!("{SHOP} retries 0\n"));
    until("the shop answers", BOUND, || shop_answers(&lab));
    lab.ok(&["load", "--seconds", "2"]);
    let set_port = |port: u16| {
        let response =
            lab.haproxy_response(&owner, &format!("set server shop/one addr 127.0.0.1 port {port}"));
        assert!(response.contains("port changed"), "{response}");
    };
    set_port(9);
    (0..3).for_each(|_| assert_eq!(shop_answers(&lab), Err("the status is 503".to_owned())));
    await_idle_status(&lab, &owner, "unknown", "the last requests to backend shop");
    set_port(8404);
    await_status(&lab, &owner, "served", "steady");
}

#[test]
#[ignore = "release: a unit test proves the same decision, and this one HAProxy's counters"]
fn a_required_backend_with_weight_0_may_serve() {
    let (lab, owner) = start("weight0", &DECLARED, &format!("{SHOP} use-server one if TRUE\n"));
    MEMBERS.iter().for_each(|member| lab.haproxy_command(member, "set weight shop/one 0"));
    await_status(&lab, &owner, "served", "only servers of weight 0");
    assert_eq!(shop_answers(&lab), Ok(()));
}

#[test]
fn clients_that_haproxy_answers_itself_are_served() {
    let rule = " http-request return status 200 if { nbsrv(shop) lt 1 }\n default_backend";
    let (lab, owner) = start("ownpage", &DECLARED[..2], &SHOP.replace(" default_backend", rule));
    MEMBERS.iter().for_each(|member| lab.haproxy_command(member, "disable server shop/one"));
    await_status(&lab, &owner, "served", "backend shop has no server that is up");
    assert_eq!(shop_answers(&lab), Ok(()));
    journals_say(&lab, &[&owner], &["the verdict about the clients", "served"]);
}

#[test]
#[ignore = "release: the simulation or a unit test proves the same decision"]
fn a_move_onto_backups_needs_force_and_is_explained() {
    let (lab, owner) =
        start("ontobackups", &DECLARED, &format!("{SHOP} server spare 127.0.0.1:8404 backup\n"));
    let standbys = others(&owner);
    for member in &standbys {
        lab.haproxy_command(member, "disable server shop/one");
        await_status(&lab, &owner, "served", &format!("{member} run"));
    }
    let warning = format!("on backup servers alone on {}, but not on {owner}", standbys[0]);
    for command in [&["transfer-leader", "--dry-run"][..], &["drain", &owner]] {
        let (code, page) = lab.vipctl_json(&owner, command);
        assert!(code == 4 && page["error"]["cause"].to_string().contains("only backup servers"), "{page}");
        let (code, page) = lab.vipctl_json(&owner, &[command, &["--force"]].concat());
        assert!(code == 0 && page["warnings"].to_string().contains(&warning), "{page}");
    }
    journals_say(&lab, &standbys, &["another member has chosen", standbys[1]]);
}
