//! Runs the README's commands exactly as written. They lead from three hosts with HAProxy and the package to a VIP that
//! responds and survives a move.
//!
//! The hosts are the same as in `manual_setup.rs`. A stand-in for `ssh` enters them as root. The real AWS CLI calls the lab's EC2,
//! which has no security groups and no IAM. tests/e2e/init.rs tests those calls against moto.

use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::AtomicBool;

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::cluster::{install_haproxy, remove_cluster, with_package};
use crate::harness::operator::{Operator, edit_and_apply};
use crate::harness::tools::{BOUND, holds, read, text, until};
use crate::harness::traffic::{
    APPLICATION, StopOnDrop, run_application, run_client, wait_for_responses, wait_until_served_by,
};
use crate::harness::vpc::{MEMBERS, Vpc, ip};

fn readme_lines() -> Vec<String> {
    let readme = read("README.md");
    let section = readme.split_once("\n## Set up a cluster\n").unwrap().1;
    let block = section.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    block.lines().map(|line| line.strip_prefix("$ ").unwrap().to_owned()).collect()
}

fn boot_members(vpc: &Vpc) -> Vec<Booted> {
    std::thread::scope(|scope| {
        let boot = |member| {
            vpc.ok(&["ec2", "eni", member, "--source-dest-check", "on"]);
            scope.spawn(move || with_package(vpc.host(member)))
        };
        MEMBERS.map(boot).into_iter().map(|host| host.join().unwrap()).collect()
    })
}

const INSTALL: &str = "ssh 10.0.1.10 sudo vipctl install";

fn unfit_hosts_and_bundles_change_nothing(operator: &Operator<'_>, host: &Booted) {
    let install = format!("{INSTALL} - < edge/az-a.bundle");
    operator.assert_refused(host, &format!("{INSTALL} - < edge/az-b.bundle"), "take az-a.bundle");
    operator.assert_refused(host, &format!("head -c 900 edge/az-a.bundle | {INSTALL} -"), "damaged");
    operator.assert_refused(host, &format!("{INSTALL} /dev/zero"), "larger than");
    host.ok(&["chmod", "g-w", "/run/haproxy/admin.sock"]);
    operator.assert_refused(host, &install, "closed to the group haproxy");
    // A reload would keep the mode of the existing socket.
    operator.assert_refused(host, &install, "stats socket /run/haproxy/vipd.sock group haproxy mode 660");
    host.ok(&["chmod", "g+w", "/run/haproxy/admin.sock"]);
    let failing = "/etc/systemd/system/vipd.service.d/failing.conf";
    host.put(failing, b"[Service]\nExecStartPre=/bin/false\n");
    operator.assert_refused(host, &install, "the files are put back");
    assert_eq!(host.show("vipd", "UnitFileState"), "disabled");
    host.ok(&["rm", failing]);
    host.put("/run/systemd/system/busy.socket", b"[Socket]\nListenStream=0.0.0.0:7400\n");
    host.put("/run/systemd/system/busy.service", b"[Service]\nExecStart=/bin/sleep infinity\n");
    host.ok(&["systemctl", "start", "busy.socket"]);
    operator.assert_refused(host, &install, "vipd cannot start: cannot listen on 10.0.1.10:7400");
    assert_eq!(host.show("vipd", "ActiveState"), "inactive");
    host.ok(&["systemctl", "stop", "busy.socket", "busy.service"]);
}

fn an_outdated_bundle_needs_roll_back(operator: &Operator<'_>, host: &Booted) {
    let install =
        |options: &str, dir: &str| format!("{INSTALL} --replace-all {options} - < {dir}/az-a.bundle");
    let refusal = "does not know this host's last change";
    operator.assert_refused(host, &install("", "outdated"), refusal);
    operator.ok(
        "sed -i '/^required_backends/a fall = 7' outdated/group.toml; vipctl init --dir outdated --offline",
    );
    operator.assert_refused(host, &install("--discard-edits", "outdated"), refusal);
    assert!(operator.ok(&install("--roll-back", "outdated")).contains("policy.min_hold_s: removed 7"));
    operator.assert_refused(host, &install("", "edge"), refusal);
    operator.ok(&install("--roll-back", "edge"));
    assert!(host.ok(&["vipctl", "-o", "json", "status"]).contains("\"set_up_by_init\": true"));
}

fn renewing_keeps_the_configuration(operator: &Operator<'_>, host: &Booted) {
    let (pid, old) = (host.show("vipd", "MainPID"), host.ok(&["cat", "/etc/vipd/member.pem"]));
    host.ok(&["sh", "-c", "echo '# ours' >>/etc/vipd/vipd.toml"]);
    operator.ok("cp edge/az-a.bundle older.bundle; vipctl init --renew");
    operator.ok("vipctl certs issue viewer eve --dir edge && vipctl certs revoke edge/viewer-eve.pem --dir edge && vipctl init");
    operator.assert_refused(host, &format!("{INSTALL} - < edge/az-a.bundle"), "--replace");
    operator.ok(&format!("{INSTALL} --replace - < edge/az-a.bundle"));
    assert_ne!(host.ok(&["cat", "/etc/vipd/member.pem"]), old);
    assert!(host.ok(&["cat", "/etc/vipd/vipd.toml"]).ends_with("# ours\n"));
    assert_eq!(host.ok(&["stat", "-c", "%a %G", "/etc/vipd/member.key"]), "640 vipd-tls\n");

    operator.ok(&format!("{INSTALL} --replace - < older.bundle"));
    assert_eq!(host.ok(&["cat", "/etc/vipd/crl.pem"]), operator.ok("cat edge/crl.pem"), "eve stays revoked");
    assert_ne!(host.ok(&["cat", "/etc/vipd/member.pem"]), old, "the renewal is not undone");
    operator.ok("vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --dir other");
    operator.assert_refused(
        host,
        &format!("{INSTALL} --replace - < other/az-a.bundle"),
        "cannot be used here",
    );
    operator.ok("ssh 10.0.1.10 sudo vipctl in-service --all --wait 1m");
    assert_eq!(host.show("vipd", "MainPID"), pid);

    operator.ok("vipctl init x=10.0.1.10 10.0.2.10 10.0.3.10 --dir third");
    operator.assert_refused(
        host,
        &format!("{INSTALL} --replace-all - < third/x.bundle"),
        "this host is az-a",
    );
    operator.ok(&format!("vipctl init && {INSTALL} --replace-all - < edge/az-a.bundle"));
    assert!(!host.ok(&["cat", "/etc/vipd/vipd.toml"]).contains("# ours"));
    assert!(host.ok(&["sh", "-c", "cat /etc/vipd/vipd.toml.edited-*"]).ends_with("# ours\n"));
    assert_eq!(host.show("vipd", "MainPID"), pid, "a reload is enough");
    let keys = "--ca edge/ca.pem --cert edge/operator.pem --key edge/operator.key";
    operator.ok(&format!("vipctl --endpoint https://10.0.1.10:7401 {keys} in-service --all --wait 1m"));
}

/// A host that version 0.3 installed has no record of its installed configuration. Also, a bundle may name any path.
#[test]
#[ignore = "release: it boots a host for rare cases of `install`"]
fn install_overwrites_nothing_unasked() {
    let host = with_package(Booted::up());
    let script = "ip link add eth0 type veth peer name other; ip address add 10.0.3.10/24 dev eth0
        ip link set eth0 up; ip link set other up; ip route add default via 10.0.3.1; groupadd --force haproxy
        cd /root; vipctl init 10.0.1.10 10.0.2.10 --witness 10.0.3.10 --offline --vip 192.168.77.10 --route-table rtb-0a
        vipctl install edge/host-3.bundle; rm /etc/vipd/vipd.toml.installed";
    host.ok(&["sh", "-ec", script]);
    let install = |before: &str| {
        let script = format!(
            "cd /root; {before}; vipctl init --offline >/dev/null; vipctl install --replace-all edge/host-3.bundle"
        );
        let output = host.run(&["sh", "-ec", &script]);
        (output.status.code(), text(&output.stdout) + &text(&output.stderr))
    };
    let (code, said) = install("sed -i s/rtb-0a/rtb-0b/ edge/group.toml");
    assert!(code == Some(0) && said.contains("added \"rtb-0b\", removed \"rtb-0a\""), "{said}");
    for (before, words) in [
        ("echo '[vip' >>/etc/vipd/vipd.toml", "edits on this host cannot be read"),
        ("printf '[tls]\\ncrl = \"/etc/motd\"\\n' >>edge/group.toml", "vipctl writes no such file"),
    ] {
        let (code, said) = install(before);
        assert!(code == Some(4) && said.contains(words), "{said}");
    }
}

#[test]
#[ignore = "release: it boots a host for a variant of `install`"]
fn a_takeover_drops_no_setting() {
    let host = with_package(Booted::up());
    let script = "ip link add eth0 type veth peer name other; ip address add 10.0.3.10/24 dev eth0
        ip link set eth0 up; ip link set other up; ip route add default via 10.0.3.1; groupadd --force haproxy
        cd /root; hosts='10.0.1.10 10.0.2.10 --witness 10.0.3.10 --offline --vip 192.168.77.10 --route-table rtb-0a'
        vipctl init $hosts --dir old; vipctl install old/host-3.bundle
        rm /etc/vipd/vipd.toml.*; sed -i '/^#/d; /^create_missing/d; /^.metrics/,+1d' /etc/vipd/vipd.toml
        printf '[policy]\\nmin_hold_s = 7\\n' >>/etc/vipd/vipd.toml
        mkdir edge; cp old/ca.* edge; vipctl init $hosts; vipctl install --replace edge/host-3.bundle";
    host.ok(&["sh", "-ec", script]);
    let install = |before: &str| {
        let script = format!(
            "cd /root; {before}; vipctl init --offline; vipctl install --replace-all edge/host-3.bundle"
        );
        let output = host.run(&["sh", "-ec", &script]);
        assert!(host.ok(&["cat", "/etc/vipd/vipd.toml"]).contains("min_hold_s = 7"), "{before}");
        (output.status.code(), text(&output.stderr))
    };
    for before in [":", "sed -i 's/\"rtb-0a\"/&, \"rtb-0b\"/' edge/group.toml"] {
        let (code, said) = install(before);
        assert!(code == Some(4) && said.contains("would undo: policy.min_hold_s: set to 7\n"), "{said}");
    }
    assert_eq!(install("printf '[policy]\\nmin_hold_s = 7\\n' >>edge/group.toml"), (Some(0), String::new()));
}

#[test]
#[ignore = "release: it boots one more host"]
fn the_readmes_commands_set_up_a_vip() {
    let vpc = Vpc::up("setup");
    let hosts = boot_members(&vpc);
    let (operator, over) = (Operator::new(&vpc, &hosts), AtomicBool::new(false));
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&over, &over]);
        scope.spawn(|| run_application(&listener, &over));
        hosts.iter().for_each(install_haproxy);
        let lines = readme_lines();
        assert!(lines.len() <= 12, "{lines:?}");
        operator.ok(&lines[0]);
        unfit_hosts_and_bundles_change_nothing(&operator, &hosts[0]);
        let said: Vec<String> = lines[1..].iter().map(|line| operator.ok(line)).collect();
        let [.., answer, drill] = &said[..] else { panic!("{lines:?}") };
        assert!(MEMBERS.map(ip).contains(answer), "the application names the member that asked it: {answer}");
        assert_eq!(drill.matches(" -> ").count(), 2, "the drill moves the VIP away and back: {drill}");
        until("doctor finds nothing that fails", BOUND * 3, || {
            let doctor = hosts[1].run(&["vipctl", "doctor"]);
            holds(doctor.status.success(), || text(&doctor.stdout))
        });
        operator.ok("cp -r edge outdated");
        edit_and_apply(&operator, "$a [policy]\\nmin_hold_s = 7");
        assert!(hosts.iter().all(|host| host.ok(&["cat", "/etc/vipd/vipd.toml"]).contains("min_hold_s = 7")));
        an_outdated_bundle_needs_roll_back(&operator, &hosts[0]);
        renewing_keeps_the_configuration(&operator, &hosts[0]);
    });
    remove_cluster(&vpc, &operator, &hosts);
}

#[test]
#[ignore = "release: it boots a host for a variant of `install`"]
fn a_witness_is_installed_without_haproxy() {
    let host = with_package(Booted::up());
    let script = "userdel haproxy; ! getent group haproxy || groupdel haproxy
        ip link add eth0 type veth peer name other; ip address add 10.0.3.10/24 dev eth0
        ip link set eth0 up; ip link set other up; ip route add default via 10.0.3.1
        cd /root; vipctl init 10.0.1.10 10.0.2.10 --witness 10.0.3.10 --offline --vip 192.168.77.10 --route-table rtb-0a
        vipctl install edge/host-3.bundle";
    host.ok(&["sh", "-ec", script]);
    assert_eq!(
        (host.show("vipd", "ActiveState"), host.show("vipd", "UnitFileState")),
        ("active".into(), "enabled".into())
    );
}

fn edit_haproxy_cfg(host: &Booted, script: &str) {
    host.ok(&["sed", "-i", script, "/etc/haproxy/haproxy.cfg"]);
    host.ok(&["systemctl", "restart", "haproxy.service"]);
}

fn status(host: &Booted) -> Value {
    serde_json::from_slice(&host.run(&["vipctl", "-o", "json", "status"]).stdout).unwrap()
}

/// Sets up a cluster with a second backend and no required one, and checks that `install` warns once.
fn set_up_with_canary(operator: &Operator<'_>, hosts: &[Booted]) {
    for host in hosts {
        install_haproxy(host);
        edit_haproxy_cfg(host, &format!("$a backend canary\\n server canary {APPLICATION}"));
    }
    let lines = readme_lines().into_iter().take_while(|line| !line.starts_with("curl"));
    let script = lines.collect::<Vec<_>>().join("\n").replace("--required-backend application", "");
    let said = operator.ok(&format!("exec 2>&1; {script}"));
    assert_eq!(said.matches(r#"required_backends = ["application", "canary"]"#).count(), 1, "{said}");
}

/// A mere stop of vipd would leave the clients on this host, whose VIP the removal then deletes.
#[test]
#[ignore = "release: it boots three more hosts"]
fn removing_the_package_hands_over_despite_drawbacks() {
    let vpc = Vpc::up("remove");
    let hosts = boot_members(&vpc);
    let (operator, over) = (Operator::new(&vpc, &hosts), AtomicBool::new(false));
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    let seen = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&over, &over]);
        scope.spawn(|| run_application(&listener, &over));
        set_up_with_canary(&operator, &hosts);
        let page = status(&hosts[0]);
        let first = MEMBERS.into_iter().position(|member| page["owner"] == member).unwrap();
        let (owner, standbys) = (&hosts[first], [&hosts[(first + 1) % 3], &hosts[(first + 2) % 3]]);
        for standby in standbys {
            edit_haproxy_cfg(standby, "s/server canary .*/& disabled/");
        }
        until("both standbys have a backend down", BOUND * 2, || {
            let page = status(owner);
            let count =
                page["members"].as_array().into_iter().flatten().filter(|m| m["proxies_down"] == 1).count();
            holds(count == 2, || page.to_string())
        });
        owner.ok(&["vipctl", "in-service", "--all", "--wait", "30s"]);
        let drain = owner.run(&["vipctl", "drain", MEMBERS[first]]);
        assert_eq!(drain.status.code(), Some(4), "{drain:?}");

        vpc.on_client(|| wait_until_served_by(MEMBERS[first]));
        scope.spawn(|| vpc.on_client(|| run_client(&over, &seen)));
        wait_for_responses(&seen, MEMBERS[first]);
        owner.ok(&["dpkg", "--remove", "vipd"]);
        let page = status(standbys[0]);
        assert_ne!(page["owner"], MEMBERS[first], "{page}");
        wait_for_responses(&seen, page["owner"].as_str().unwrap());
        let responses = seen.lock().unwrap().clone();
        assert!(responses.iter().all(Result::is_ok), "{responses:?}");
    });
}
