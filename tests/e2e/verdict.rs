//! vipd judges a real HAProxy by what it does for its clients, whatever state HAProxy reports.

use serde_json::Value;

use crate::harness::lab::{BOUND, LONG_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, until};
use crate::harness::status::others;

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

fn journals_say(lab: &Lab, members: &[&str], words: &[&str]) {
    for member in members {
        until(&format!("the journal of {member} says {words:?}"), BOUND, || {
            let journal = lab.vipd_log(member);
            holds(journal.lines().any(|line| words.iter().all(|word| line.contains(word))), || journal)
        });
    }
}

#[test]
#[ignore = "variant: a unit test proves the same decision, and this one HAProxy's counters"]
fn a_denial_with_a_5xx_is_a_failure() {
    let rule = " http-request deny deny_status 500\n default_backend";
    let (lab, owner) = start("deny5xx", &DECLARED, &SHOP.replace(" default_backend", rule));
    assert!(shop_answers(&lab).is_err());
    assert_eq!(await_status(&lab, &owner, "unknown", "to frontend second")["outage_suspected"], false);
}

#[test]
#[ignore = "variant: a unit test proves the same decision, and this one HAProxy's counters"]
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
#[ignore = "variant: a unit test proves the same decision, and this one HAProxy's counters"]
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
