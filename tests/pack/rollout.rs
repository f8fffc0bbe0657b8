//! `vipctl rollout` on booted hosts over OpenSSH, while a client sends requests. az-a is the owner.

use std::process::Command;
use std::time::Instant;

use serde_json::{Value, json};
use vipd_model::ReleaseVersion;
use vipd_testkit::tool::tool;

use crate::harness::booted::Booted;
use crate::harness::cluster::{terminate, under_load_after, wait_until_steady};
use crate::harness::operator::{Operator, documented_command};
use crate::harness::package::package;
use crate::harness::tools::{BOUND, holds, ok, text, until};
use crate::harness::vpc::MEMBERS;

const FILE: &str = "/etc/haproxy/haproxy.cfg";

/// Makes a package of the programs in `$1` and the other files of the package `$0`. `$2` is its version.
const REPACKAGE: &str = r#"
dpkg-deb --raw-extract "$0" root
install --strip -t root/usr/bin "$1/vipd" "$1/vipctl"
sed -i "s/^Version: .*/Version: $2.0-1/" root/DEBIAN/control
dpkg-deb -Znone --build root old.deb
"#;

/// Makes a reboot start sshd, HAProxy and vipd.
const ENABLE: &str = r#"
cp -p /run/host-key /etc/ssh/key
printf '[Service]\nRuntimeDirectory=sshd\nExecStart=/usr/sbin/sshd -D -f /dev/null -h /etc/ssh/key -o AuthorizedKeysFile=/etc/ssh/operator.pub\n' \
    >/etc/systemd/system/login.service
systemctl add-wants nothing.target login.service haproxy.service vipd.service
"#;

/// Gives HAProxy a mount of the single file, as `docker run -v FILE:FILE` does.
const CONTAINER: &str = r#"
mkdir -p /etc/systemd/system/haproxy.service.d
printf '[Service]\nBindReadOnlyPaths=/etc/haproxy/haproxy.cfg:/run/inside.cfg\nEnvironment=CONFIG=/run/inside.cfg\n' \
    >/etc/systemd/system/haproxy.service.d/container.conf
printf 'ExecReload=\nExecReload=/bin/kill -USR2 $MAINPID\n' >>/etc/systemd/system/haproxy.service.d/container.conf
systemctl daemon-reload; systemctl restart haproxy; vipctl in-service --wait 1m
"#;

fn install_previous_release(operator: &Operator<'_>, hosts: &[Booted]) {
    let version = ReleaseVersion::PREVIOUS.to_string();
    let dir = tempfile::tempdir().unwrap();
    let programs = tool("released").join(&version);
    ok(Command::new("sh")
        .args(["-ec", REPACKAGE])
        .arg(package())
        .arg(programs)
        .arg(version)
        .current_dir(dir.path()));
    let old = std::fs::read(dir.path().join("old.deb")).unwrap();
    for host in &hosts[..3] {
        host.put("/root/vipd.deb", &old);
        host.ok(&["sh", "-ec", "dpkg --install /root/vipd.deb; rm /root/vipd.deb"]);
    }
    operator.use_openssh(&hosts[..3]);
}

/// Runs `line` with `-o json`, asserts its exit code, and returns its page.
#[track_caller]
fn roll(operator: &Operator<'_>, line: &str, code: i32) -> Value {
    let output = operator.run(&format!("{line} -o json"));
    println!("$ {line}\n{}{}", text(&output.stderr), text(&output.stdout));
    assert_eq!(output.status.code(), Some(code), "{line}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn status(operator: &Operator<'_>) -> Value {
    serde_json::from_str(&operator.ok("vipctl status -o json")).unwrap()
}

/// Asserts that each host has the operator's `haproxy.cfg`, and that its HAProxy sends that file's header.
fn assert_running(operator: &Operator<'_>, hosts: &[Booted], header: &str) {
    let file = operator.ok("cat haproxy.cfg");
    for host in hosts {
        assert_eq!(host.ok(&["cat", FILE]), file);
        let head = host.ok(&["curl", "-fsSi", "http://127.0.0.1/"]);
        assert!(head.contains(&format!("x-file: {header}")), "{head}");
    }
}

fn an_upgrade_moves_nobody(operator: &Operator<'_>, hosts: &[Booted]) {
    let upgrade = format!("vipctl rollout package {}", package().display());
    assert!(hosts[0].ok(&["vipd", "--version"]).contains(&ReleaseVersion::PREVIOUS.to_string()));
    let last_move = status(operator)["last_move"]["at"].clone();
    roll(operator, &upgrade, 0);
    let status = status(operator);
    assert_eq!((&status["owner"], &status["last_move"]["at"]), (&json!("az-a"), &last_move));
    assert!(
        status["members"]
            .as_array()
            .unwrap()
            .iter()
            .all(|member| member["version"] == env!("CARGO_PKG_VERSION"))
    );

    let before = hosts[2].show("vipd", "MainPID");
    roll(operator, &format!("{upgrade} --skip az-a --skip az-b"), 0);
    assert_eq!(hosts[2].show("vipd", "MainPID"), before);
}

fn a_good_file_keeps_its_owner_and_mode(operator: &Operator<'_>, hosts: &[Booted]) {
    hosts[1].ok(&["sh", "-ec", &format!("chown root:haproxy {FILE}; chmod 640 {FILE}")]);
    let old = hosts[1].ok(&["cat", FILE]);
    let new =
        old.replace("frontend service\n", "frontend service\n http-after-response set-header x-file one\n");
    operator.ok(&format!("cat >haproxy.cfg <<'END'\n{new}END"));
    let request = "--try 'curl -fsSi $ADDRESS | grep x-file'";
    let page = roll(operator, &format!("vipctl rollout haproxy haproxy.cfg {request}"), 0);
    assert_eq!(page["order"], json!(["az-b", "az-c", "az-a"]));
    assert_running(operator, hosts, "one");
    assert_eq!(hosts[1].ok(&["stat", "-c", "%U:%G %a", FILE]), "root:haproxy 640\n");
    assert_eq!(hosts[1].ok(&["cat", &format!("{FILE}.old")]), old);
    let warnings = page["warnings"].to_string();
    assert!(warnings.contains("az-c: vipd cannot tell") && !warnings.contains("az-b"), "{warnings}");
}

fn an_owner_that_serves_comes_last(operator: &Operator<'_>, owner: &Booted) {
    owner.ok(&["sh", "-c", "echo nonsense >>/etc/vipd/vipd.toml; systemctl reload vipd; true"]);
    until("the owner is out of service", BOUND * 2, || {
        holds(status(operator)["members"][0]["not_in_service"] != "", String::new)
    });
    let page = roll(operator, "vipctl rollout haproxy haproxy.cfg --dry-run", 0);
    assert_eq!(page["order"], json!(["az-b", "az-c", "az-a"]));
    owner.ok(&[
        "sh",
        "-ec",
        "sed -i '$d' /etc/vipd/vipd.toml; systemctl reload vipd; vipctl in-service --wait 1m",
    ]);
}

fn bad_files_leave_the_old_one(operator: &Operator<'_>, hosts: &[Booted]) {
    for (edit, options, code, cause, bound) in [
        ("s/^frontend service/&\\n nonsense/", "", 4, "unknown keyword 'nonsense'", BOUND * 2),
        // Only the reload finds that sshd has this port.
        ("s/^frontend service/&\\n bind :22/", "", 1, "az-b: ", BOUND * 5),
        ("s/^frontend service/&\\n bind :22/", "--skip az-b", 1, "it has started no new process", BOUND * 9),
        ("s/:8080/:8081/", "", 1, "az-b", BOUND * 15),
    ] {
        operator.ok(&format!("sed 's/x-file one/x-file bad/; {edit}' haproxy.cfg >bad.cfg"));
        let began = Instant::now();
        let page = roll(operator, &format!("vipctl rollout haproxy bad.cfg {options}"), code);
        assert!(
            page["error"]["cause"].as_str().unwrap().contains(cause) && began.elapsed() < bound,
            "{edit}"
        );
        assert_running(operator, hosts, "one");
    }
}

fn a_full_disk_keeps_both_files(operator: &Operator<'_>, hosts: &[Booted]) {
    let fill = format!(
        "cp -a /etc/haproxy /run/saved; mount -t tmpfs -o size=1m,mode=755 full /etc/haproxy; cp -a /run/saved/. /etc/haproxy
        echo older >{FILE}.old; ! cat /dev/zero >/etc/haproxy/filler"
    );
    hosts[1].ok(&["sh", "-ec", &fill]);
    let page = roll(operator, "vipctl rollout haproxy bad.cfg", 1);
    assert!(page["error"]["cause"].as_str().unwrap().contains("No space left"), "{page}");
    assert_eq!(hosts[1].ok(&["cat", &format!("{FILE}.old")]), "older\n");
    assert_running(operator, hosts, "one");
    hosts[1].ok(&["sh", "-ec", "umount /etc/haproxy; systemctl reload haproxy"]);
}

/// The next rollout goes back to the file of a killed one only if that has reached every host.
fn a_killed_rollout_leaves_one_file(operator: &Operator<'_>, hosts: &[Booted]) {
    operator.ok("sed 's/x-file one/x-file unproven/' haproxy.cfg >unproven.cfg");
    operator.run("vipctl rollout haproxy unproven.cfg --try 'kill -KILL $PPID'");
    assert!(hosts[1].ok(&["cat", FILE]).contains("x-file unproven"));
    operator.ok("sed 's/x-file one/x-file bad/' haproxy.cfg >bad.cfg");
    roll(operator, "vipctl rollout haproxy bad.cfg --try false", 1);
    assert_running(operator, hosts, "one");

    operator.ok("echo '# on every host' >>haproxy.cfg");
    operator.run("vipctl rollout haproxy haproxy.cfg --try 'test $MEMBER != az-a || kill -KILL $PPID'");
    roll(operator, "vipctl rollout haproxy bad.cfg --try false", 1);
    assert_running(operator, hosts, "one");
}

fn a_container_that_has_lost_its_file_is_refused(operator: &Operator<'_>, host: &Booted) {
    host.ok(&["sh", "-ec", &format!("cp -p {FILE} {FILE}.new; mv {FILE}.new {FILE}")]);
    let page = roll(operator, "vipctl rollout haproxy haproxy.cfg", 4);
    assert!(page["error"]["cause"].as_str().unwrap().starts_with("az-c: HAProxy would not see a new file"));
    host.ok(&["rm", "/etc/systemd/system/haproxy.service.d/container.conf"]);
}

fn all_hosts_reboot(operator: &Operator<'_>, hosts: &[Booted]) {
    for host in hosts {
        host.ok(&["sh", "-ec", ENABLE]);
        host.allow_reboots();
    }
    let before = Vec::from_iter(hosts.iter().map(Booted::init));
    roll(operator, &documented_command("docs/YEARLY.md", "vipctl rollout run 'systemctl reboot'"), 0);
    assert!(hosts.iter().zip(before).all(|(host, before)| host.init() != before));
    wait_until_steady(&hosts[0], &MEMBERS);
}

fn a_restart_of_haproxy_is_drained(operator: &Operator<'_>) {
    let others = MEMBERS.into_iter().filter(|name| status(operator)["owner"] != *name);
    let skips = String::from_iter(others.map(|name| format!(" --skip {name}")));
    roll(operator, &(documented_command("docs/YEARLY.md", "vipctl rollout run --drain") + &skips), 0);
    assert!(status(operator)["members"].as_array().unwrap().iter().all(|member| member["drained"] == false));
}

fn a_host_that_is_down_is_skipped(operator: &Operator<'_>, hosts: &[Booted]) {
    let owner = status(operator)["owner"].clone();
    let down = if owner == "az-a" { 2 } else { 0 };
    hosts[down].ok(&["systemctl", "stop", "login"]);
    terminate(&hosts[down]);
    until("the member is missed", BOUND * 2, || {
        holds(status(operator)["members"][down]["reachable"] == false, String::new)
    });
    operator.ok("sed -i 's/x-file one/x-file two/' haproxy.cfg");
    let skip = format!("--skip {}", MEMBERS[down]);
    assert!(
        roll(operator, "vipctl rollout haproxy haproxy.cfg", 4)["error"]["next"].to_string().contains(&skip)
    );
    roll(operator, &format!("vipctl rollout haproxy haproxy.cfg {skip}"), 0);
    assert_running(operator, if down == 0 { &hosts[1..] } else { &hosts[..2] }, "two");

    // A member whose vipd is stopped must not take another member's answer for its own.
    hosts[down].put("/root/edge/state/last.json", operator.ok("cat edge/state/last.json").as_bytes());
    let said = text(&hosts[down].run(&["sh", "-c", "cd /root; vipctl in-service"]).stderr);
    assert!(said.contains("see systemctl status vipd"), "{said}");
}

#[test]
#[ignore = "release: it boots four hosts, and reboots three"]
fn rollouts_fail_no_request() {
    under_load_after("rollout", "10.0.3.10", install_previous_release, |operator, hosts| {
        let hosts = &hosts[..3];
        an_upgrade_moves_nobody(operator, hosts);
        hosts[2].ok(&["sh", "-ec", CONTAINER]);
        a_good_file_keeps_its_owner_and_mode(operator, hosts);
        an_owner_that_serves_comes_last(operator, &hosts[0]);
        bad_files_leave_the_old_one(operator, hosts);
        a_full_disk_keeps_both_files(operator, hosts);
        a_killed_rollout_leaves_one_file(operator, hosts);
        a_container_that_has_lost_its_file_is_refused(operator, &hosts[2]);
        all_hosts_reboot(operator, hosts);
        a_restart_of_haproxy_is_drained(operator);
        a_host_that_is_down_is_skipped(operator, hosts);
    });
}
