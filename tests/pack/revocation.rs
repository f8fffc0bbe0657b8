//! Ends access by the manual's steps, on booted hosts and under load.

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::cluster::{certificate, revokes, terminate, under_load, wait_until_steady};
use crate::harness::operator::{Operator, init_and_apply};
use crate::harness::tools::{BOUND, holds, read, until};
use crate::harness::vpc::{MEMBERS, ip};

/// Returns the numbered steps below a heading of the manual.
fn documented_steps(page: &str, heading: &str) -> Vec<String> {
    let page = read(page);
    let section = page.split_once(&format!("# {heading}\n")).unwrap().1.split("\n#").next().unwrap();
    let mut steps: Vec<String> = Vec::new();
    for line in section.lines() {
        if line.starts_with(&format!("{}. ", steps.len() + 1)) {
            steps.push(line.to_owned());
        } else if let Some(step) = steps.last_mut() {
            step.push('\n');
            step.push_str(line);
        }
    }
    steps
}

fn a_stolen_key_is_replaced(operator: &Operator<'_>, hosts: &[Booted], role: &str) {
    let stolen = certificate(&hosts[2]);
    for (index, step) in
        documented_steps("docs/SECURITY.md", "If a member's key is stolen").iter().enumerate()
    {
        for line in step.lines().filter_map(|line| line.trim_start().strip_prefix("$ ")) {
            operator.ok(&line.replace("vipctl init ", &format!("vipctl init {role}")));
        }
        if index == 0 {
            until("az-b has locked the running az-c out", BOUND * 2, || {
                let list = hosts[1].ok(&["vipctl", "member", "list"]);
                holds(list.lines().any(|line| line.starts_with("az-c") && line.contains("silent")), || list)
            });
        }
        if step.contains("Terminate") {
            terminate(&hosts[2]);
        }
    }
    wait_until_steady(&hosts[0], &MEMBERS);
    assert_eq!(certificate(&hosts[2]), stolen, "the intruder's host has got no new key");
}

fn two_copies_revoke_one_person_each(operator: &Operator<'_>, hosts: &[Booted]) {
    operator
        .ok("for name in alice bob; do vipctl certs issue operator $name --dir edge; done; cp -a edge other");
    operator.ok("vipctl certs revoke operator alice --dir edge");
    init_and_apply(operator, "");
    let said = operator
        .ok("vipctl certs revoke operator bob --dir other; vipctl init --dir other; sh other/apply.sh 2>&1");
    assert!(said.contains("each have a revocation that the other lacks"), "{said}");
    let lists = hosts[1].ok(&["cat", "/etc/vipd/crl.pem"]);
    for name in ["alice", "bob"] {
        assert!(revokes(&lists, &operator.ok(&format!("cat edge/operator-{name}.pem"))), "{name}");
    }
}

/// Takes each step on all members without a pause, as a tool for configuration management does. The owner comes first,
/// so that it is the first to refuse the old certificates.
fn a_script_replaces_the_ca(operator: &Operator<'_>, hosts: &[Booted]) {
    let status = || serde_json::from_str::<Value>(&hosts[0].ok(&["vipctl", "status", "-o", "json"])).unwrap();
    let term = status()["term"].clone();
    let steps = documented_steps("docs/RARE-TASKS.md", "Replace the CA");
    operator.ok(steps[0].split('`').nth(1).unwrap());
    operator.ok("for name in az-a az-b az-c; do vipctl certs issue member $name --dir pki2; done; vipctl certs revoke --dir pki2");
    let copies: [&[&str]; 4] = [
        &["-a /etc/vipd/ca.pem < pki2/ca.pem"],
        &["/etc/vipd/member.pem < pki2/NAME.pem", "/etc/vipd/member.key < pki2/NAME.key"],
        &["/etc/vipd/ca.pem < pki2/ca.pem"],
        &["/etc/vipd/crl.pem < pki2/crl.pem"],
    ];
    for (step, copies) in steps[1..].iter().zip(copies) {
        let last_command = step.rsplit('`').nth(1).unwrap();
        assert_eq!(last_command, "systemctl reload vipd");
        for member in MEMBERS {
            let ssh = format!("ssh {} sudo", ip(member));
            for copy in copies {
                operator.ok(&format!("{ssh} tee {} >/dev/null", copy.replace("NAME", member)));
            }
            operator.ok(&format!("{ssh} {last_command}"));
        }
    }
    let refusal = "would take it away from a running member";
    operator.assert_refused(&hosts[0], "vipctl init --renew && sh edge/apply.sh", refusal);
    let forced =
        "ssh 10.0.1.10 sudo vipctl install --replace-all --discard-edits --roll-back - < edge/az-a.bundle";
    operator.assert_refused(&hosts[0], forced, refusal);
    operator.ok("cp -r pki2/. edge");
    init_and_apply(operator, "");
    assert_eq!(certificate(&hosts[0]), operator.ok("cat pki2/az-a.pem"));
    wait_until_steady(&hosts[0], &MEMBERS);
    assert_eq!(status()["term"], term);
}

#[test]
#[ignore = "release: it boots four more hosts"]
fn access_ends_without_a_failed_request() {
    under_load("access", "10.0.3.10", |operator, hosts| {
        two_copies_revoke_one_person_each(operator, hosts);
        a_script_replaces_the_ca(operator, hosts);
        a_stolen_key_is_replaced(operator, hosts, "");
    });
}

#[test]
#[ignore = "release: it boots four more hosts"]
fn a_witness_with_a_stolen_key_is_replaced() {
    under_load("witness", "--witness az-c=10.0.3.10", |operator, hosts| {
        a_stolen_key_is_replaced(operator, hosts, "--witness ");
    });
}
