//! Runs the manual's maintenance tasks under load, on a cluster that is installed as in `init_and_install.rs`. Each task has three
//! parts: an edit of `group.toml` or a command from the docs, `vipctl init`, and `apply.sh`.

use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::cluster::{
    RELAXED_TIMEOUTS, boot, certificate, remove_cluster, revokes, wait_until_steady,
};
use crate::harness::operator::{Operator, documented_command, edit_and_apply, init_and_apply};
use crate::harness::tools::{BOUND, holds, text, until};
use crate::harness::traffic::{
    APPLICATION, StopOnDrop, request, run_application, run_client, wait_for_response,
};
use crate::harness::vpc::Vpc;

const ZONES: [&str; 4] = ["az-a", "az-b", "az-c", "az-d"];
const SECOND_VIP: &str = "192.168.77.11";
const PUBLIC: &str = "203.0.113.10";

/// The pause between requests to the Elastic IP. It is long because each request starts two processes.
const PUBLIC_REQUEST_INTERVAL: Duration = Duration::from_millis(100);

/// Runs `init`, and then each command that a dry run of `apply.sh` prints. Returns their output.
fn init_and_take_steps(operator: &Operator<'_>) -> String {
    operator.ok("vipctl init && sh edge/apply.sh --dry-run >steps && sh -e steps")
}

fn tables_and_checks_need_no_restart(vpc: &Vpc, operator: &Operator<'_>, hosts: &[Booted]) {
    let pids = || hosts.iter().map(|host| host.show("vipd", "MainPID")).collect::<Vec<_>>();
    let before = pids();
    edit_and_apply(
        operator,
        "s/\"rtb-0a\"/&, \"rtb-0b\", \"rtb-0c\"/; s/^timeout_ms.*/&\\ntcp = \"127.0.0.1:80\"/",
    );
    assert!(hosts[..3].iter().all(|host| host.ok(&["cat", "/etc/vipd/vipd.toml"]).contains("127.0.0.1:80")));
    assert_eq!(vpc.json(&["routes"])[2]["target"], "eni-0a");
    edit_and_apply(operator, "s/, \"rtb-0c\"//");
    let routes = vpc.json(&["routes"]);
    let routed = routes.as_array().unwrap().iter().filter(|route| route["target"].is_string());
    assert_eq!(routed.count(), 2, "{routes}");
    operator.ok("aws ec2 delete-route --route-table-id rtb-0b --destination-cidr-block 192.168.77.10/32");
    until("vipd creates the deleted route again", BOUND * 3, || {
        let routes = vpc.json(&["routes"]);
        let routed = routes.as_array().unwrap().iter().filter(|route| route["target"].is_string());
        holds(routed.count() == 2, || routes.to_string())
    });
    assert_eq!(pids(), before);
}

fn an_edit_on_a_host_is_not_lost(operator: &Operator<'_>, host: &Booted) {
    host.ok(&[
        "sh",
        "-ec",
        "sed -i 's/^timeout_ms.*/&\\nfall = 7/' /etc/vipd/vipd.toml; systemctl reload vipd",
    ]);
    until("doctor names the difference", BOUND * 3, || {
        let said = text(&host.run(&["vipctl", "-o", "json", "doctor"]).stdout);
        holds(said.contains("[health] differs") && said.contains("fall = 7"), || said)
    });
    let install = |options: &str| {
        format!("ssh 10.0.1.10 sudo vipctl install --replace-all {options} - < edge/az-a.bundle")
    };
    operator.assert_refused(host, &install(""), "health.fall: set to 7");
    assert!(
        operator.ok(&install("--discard-edits --dry-run")).contains("would discard the edit health.fall")
    );
    assert!(host.ok(&["cat", "/etc/vipd/vipd.toml"]).contains("fall = 7"));
    operator.ok(&install("--discard-edits"));
    let having = host.ok(&["grep", "-rl", "fall = 7", "/etc/vipd"]);
    assert!(having.starts_with("/etc/vipd/vipd.toml.edited-") && having.lines().count() == 1, "{having}");
}

/// Asserts that no request to the Elastic IP fails during `tasks`. The tasks must not move the Elastic IP, because a
/// move resets its connections.
fn with_public_load(vpc: &Vpc, tasks: impl FnOnce()) {
    wait_for_response(vpc, "internet", PUBLIC);
    let over = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        let ends = StopOnDrop([&over, &over]);
        let load = scope.spawn(|| {
            let mut seen = Vec::new();
            while !over.load(Ordering::Relaxed) {
                seen.push(request(vpc, "internet", PUBLIC));
                std::thread::sleep(PUBLIC_REQUEST_INTERVAL);
            }
            seen
        });
        tasks();
        drop(ends);
        load.join().unwrap()
    });
    assert!(!seen.is_empty() && seen.iter().all(Result::is_ok), "{PUBLIC}: {seen:?}");
}

fn addresses_come_and_go(vpc: &Vpc, operator: &Operator<'_>, hosts: &[Booted]) {
    init_and_apply(operator, &format!("--vip {SECOND_VIP} --elastic-ip eipalloc-01 --routing zonal"));
    wait_until_steady(&hosts[0], &ZONES[..3]);
    wait_for_response(vpc, "client", SECOND_VIP);
    wait_for_response(vpc, "internet", PUBLIC);
    edit_and_apply(operator, &format!("s|, \"{SECOND_VIP}/32\"||"));
    assert!(!operator.ok("aws ec2 describe-route-tables --route-table-ids rtb-0a").contains(SECOND_VIP));
    assert!(hosts.iter().all(|host| !host.ok(&["ip", "address"]).contains(SECOND_VIP)));
}

fn an_operator_is_revoked(operator: &Operator<'_>) {
    let ask = |files: &str| {
        let keys = format!("--ca edge/ca.pem --cert {files}.pem --key {files}.key");
        operator.run(&format!("vipctl --endpoint https://10.0.2.10:7401 {keys} member list")).status.success()
    };
    operator.ok("cp edge/operator.pem old.pem; cp edge/operator.key old.key; vipctl init");
    assert!(ask("old"));
    operator
        .ok(&documented_command("docs/YEARLY.md", "vipctl certs revoke operator").replace("alice", "admin"));
    init_and_apply(operator, "");
    until("the old certificate is refused", BOUND, || holds(!ask("old"), String::new));
    assert!(ask("edge/operator"));
}

fn a_member_is_revoked(operator: &Operator<'_>, hosts: &[Booted]) {
    let revoked = certificate(&hosts[2]);
    operator.ok("cp edge/az-c.bundle outdated.bundle; vipctl certs revoke member az-c --dir edge");
    let said = init_and_take_steps(operator);
    let first = said.lines().find(|line| line.contains("ed vipd as "));
    assert!(first.is_some_and(|line| line.starts_with("reloaded vipd as az-c")), "{said}");
    let said = operator.ok("ssh 10.0.3.10 sudo vipctl install --replace - < outdated.bundle");
    assert!(said.contains("was kept, because the bundle's certificate is revoked"), "{said}");
    assert_ne!(certificate(&hosts[2]), revoked);
    let list = operator.ok("cat edge/crl.pem");
    assert!(hosts.iter().all(|host| host.ok(&["cat", "/etc/vipd/crl.pem"]) == list));
    wait_until_steady(&hosts[0], &ZONES[..3]);
}

/// Each step waits until its member is in service, so a member that is locked out fails the steps.
fn all_members_are_revoked(operator: &Operator<'_>, hosts: &[Booted]) {
    let old: Vec<String> = hosts[..3].iter().map(certificate).collect();
    let term = || {
        serde_json::from_str::<Value>(&hosts[0].ok(&["vipctl", "status", "-o", "json"])).unwrap()["term"]
            .clone()
    };
    let before = term();
    for member in &ZONES[..3] {
        operator.ok(&format!("vipctl certs revoke member {member} --dir edge"));
    }
    let said = init_and_apply(operator, "");
    assert_eq!(said.matches("are not in force yet").count(), 3, "{said}");
    assert!(said.rfind("are not in force yet") < said.rfind("install the revocation list"), "{said}");
    for host in &hosts[..3] {
        until("the list has spread", BOUND, || {
            let list = host.ok(&["cat", "/var/lib/vipd/revocation-history.pem"]);
            holds(old.iter().all(|certificate| revokes(&list, certificate)), || list)
        });
    }
    wait_until_steady(&hosts[0], &ZONES[..3]);
    assert_eq!(term(), before);
}

fn assert_revoked(hosts: &[Booted], certificate: &str) {
    assert!(hosts.iter().all(|host| revokes(&host.ok(&["cat", "/etc/vipd/crl.pem"]), certificate)));
}

fn members_come_and_go(vpc: &Vpc, operator: &Operator<'_>, hosts: &mut Vec<Booted>) {
    init_and_apply(
        operator,
        documented_command("docs/RARE-TASKS.md", "vipctl init 10").trim_start_matches("vipctl init"),
    );
    operator.ok("sh edge/apply.sh");
    wait_until_steady(&hosts[0], &ZONES);
    let removed = certificate(&hosts[2]);
    let delete = "1h; 1!H; $!d; x; s/\\[\\[members\\]\\]\\nname = \"az-c\"\\n[^\\n]*\\n//";
    operator.ok(&format!("sed -i '{delete}' edge/group.toml; vipctl init"));
    let too_early = operator.ok("ssh 10.0.1.10 sudo vipctl install --replace - < edge/az-a.bundle");
    assert!(too_early.contains("they would lock out az-c"), "{too_early}");
    wait_until_steady(&hosts[0], &ZONES);
    init_and_apply(operator, "");
    assert_revoked(&hosts[..2], &removed);
    wait_until_steady(&hosts[0], &["az-a", "az-b", "az-d"]);
    assert_eq!(hosts[2].show("vipd", "ActiveState"), "inactive");

    // Move the VIP to az-a first. Losing the host that serves the client would fail its requests.
    until("az-a leads", BOUND * 3, || {
        hosts[0].run(&["vipctl", "transfer-leader", "--to", "az-a"]);
        let said = hosts[0].show("vipd", "StatusText");
        holds(said == "owns the VIP", || said)
    });
    // az-d dies. Its successor is a new host at az-c's former address.
    let lost = certificate(&hosts[3]);
    hosts.truncate(2);
    vpc.ok(&["ns", "az-c", "--", "ip", "address", "flush", "dev", "lo", "scope", "global"]);
    hosts.push(boot(vpc, "az-c"));
    operator.set_ssh_hosts(hosts);
    let restart = "sed 's/^\\[vip\\]/&\\nlifetime_s = 60/' edge/group.toml >other/group.toml; vipctl init --dir other --offline";
    operator.ok(&format!("cp -r edge other; {restart}"));
    let install = "ssh 10.0.1.10 sudo vipctl install --replace-all --wait 1s - < other/az-a.bundle";
    operator.assert_refused(&hosts[0], install, "could cost the cluster its majority");
    init_and_apply(operator, "az-d=10.0.3.10");
    wait_until_steady(&hosts[0], &["az-a", "az-b", "az-d"]);
    assert_revoked(&hosts[..2], &lost);

    // That host dies too, and its successor has the same address.
    let lost = certificate(&hosts[2]);
    hosts.truncate(2);
    hosts.push(boot(vpc, "az-c"));
    operator.set_ssh_hosts(hosts);
    operator.ok(&documented_command("docs/YEARLY.md", "vipctl certs revoke member").replace("az-c", "az-d"));
    init_and_apply(operator, "");
    assert_revoked(hosts, &lost);
    wait_until_steady(&hosts[0], &["az-a", "az-b", "az-d"]);
    wait_for_response(vpc, "internet", PUBLIC);
}

/// At this point az-d runs in zone c, and the address in zone d is free.
fn a_member_with_another_name_takes_over(vpc: &Vpc, operator: &Operator<'_>, hosts: &mut Vec<Booted>) {
    vpc.ok(&["ns", "az-d", "--", "ip", "address", "flush", "dev", "lo", "scope", "global"]);
    hosts.push(boot(vpc, "az-d"));
    operator.set_ssh_hosts(hosts);
    edit_and_apply(operator, "s/^name = \"az-d\"/name = \"az-e\"/; s/10.0.3.10:/10.0.4.10:/");
    operator.ok("sh edge/apply.sh");
    wait_until_steady(&hosts[0], &["az-a", "az-b", "az-e"]);
    assert_eq!(hosts[2].show("vipd", "ActiveState"), "inactive");
    wait_for_response(vpc, "internet", PUBLIC);
}

#[test]
#[ignore = "release: it runs every task of the manual, for minutes"]
fn maintenance_tasks_fail_no_request() {
    let vpc = Vpc::up_with("year", &["--zones", "4", "--elastic-ips", "1"]);
    let mut hosts: Vec<_> = std::thread::scope(|scope| {
        let vpc = &vpc;
        ZONES
            .map(|zone| scope.spawn(move || boot(vpc, zone)))
            .into_iter()
            .map(|host| host.join().unwrap())
            .collect()
    });
    let operator = Operator::new(&vpc, &hosts);
    operator.ok("mkdir answers");
    let (application_over, client_over, seen) =
        (AtomicBool::new(false), AtomicBool::new(false), Mutex::default());
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&application_over, &client_over]);
        scope.spawn(|| run_application(&listener, &application_over));
        operator.ok("vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --route-table rtb-0a --operators 10.0.9.0/24");
        operator.ok(&format!("echo '{RELAXED_TIMEOUTS}' >>edge/group.toml"));
        init_and_apply(&operator, "");
        wait_for_response(&vpc, "client", "192.168.77.10");
        std::thread::scope(|scope| {
            let _ends = StopOnDrop([&client_over, &client_over]);
            scope.spawn(|| vpc.on_client(|| run_client(&client_over, &seen)));
            let none_failed = |task: &str| {
                let seen = std::mem::take(&mut *seen.lock().unwrap());
                let failed: Vec<_> = seen.iter().filter(|answer| answer.is_err()).collect();
                assert!(!seen.is_empty() && failed.is_empty(), "{task}, of {}: {failed:?}", seen.len());
            };
            tables_and_checks_need_no_restart(&vpc, &operator, &hosts);
            an_edit_on_a_host_is_not_lost(&operator, &hosts[0]);
            none_failed("tables and checks");
            addresses_come_and_go(&vpc, &operator, &hosts);
            none_failed("addresses");
            wait_until_steady(&hosts[0], &ZONES[..3]);
            with_public_load(&vpc, || {
                an_operator_is_revoked(&operator);
                a_member_is_revoked(&operator, &hosts[..3]);
                all_members_are_revoked(&operator, &hosts[..3]);
            });
            none_failed("revocation");
            members_come_and_go(&vpc, &operator, &mut hosts);
            none_failed("members");
            a_member_with_another_name_takes_over(&vpc, &operator, &mut hosts);
            none_failed("another name");
        });
    });
    remove_cluster(&vpc, &operator, &hosts);
}
