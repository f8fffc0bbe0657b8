//! The unit `vipd-check@NAME`.

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::package::configured;
use crate::harness::tools::{BOUND, holds, read, text, until};

const UNIT: &str = "vipd-check@host-1.service";

/// Passes only if the sandbox shows the host's processes and files, and gives the script no privilege.
const SCRIPT: &str = r#"#!/bin/sh
fail() { echo "$1"; exit 1; }
pidof vipd >/dev/null && pgrep -x vipd >/dev/null || fail "no process is visible"
rm "$(mktemp)" || fail "no temporary file"
[ "$(id -Gn)" = vipd-check ] || fail "in other groups"
grep -q '^CapBnd:.0*$' /proc/self/status || fail "has capabilities"
[ -e /etc/vipd/member.key ] && [ ! -r /etc/vipd/member.key ] || fail "reads the key"
vipctl status >/dev/null 2>&1
[ $? = 5 ] || fail "opens the operators' socket"
[ ! -e /tmp/maintenance ] || fail "in maintenance as $(id -un)"
"#;

/// Waits until the member has this health, for a reason that contains `words`. `directory` is the member's directory in
/// /run.
fn wait_for_health(booted: &Booted, directory: &str, health: &str, words: &str) {
    let endpoint = format!("--endpoint=unix:/run/{directory}/admin.sock");
    until(&format!("the member is {health}"), BOUND + BOUND, || {
        let output = booted.run(&["vipctl", &endpoint, "-o", "json", "status"]);
        let status: Value = serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))?;
        let member = &status["members"][0];
        let is_so = member["health"] == health && member["health_reason"].to_string().contains(words);
        holds(is_so, || format!("{member}\n{}", booted.journal()))
    });
}

#[test]
#[ignore = "release: it boots one more host"]
fn a_check_sees_the_host_without_privileges() {
    let booted = configured("[health.checks.host-1]\ninterval_ms = 200\ntimeout_ms = 10000\n");
    booted.put("/etc/vipd/member.key", b"a key");
    booted.put("/etc/vipd/checks/host-1", SCRIPT.as_bytes());
    booted.ok(&[
        "sh",
        "-ec",
        "cd /etc/vipd; chgrp vipd-tls member.key; chmod 640 member.key; chmod 755 checks/*",
    ]);
    booted.ok(&["systemd-analyze", "verify", "--man=no", UNIT]);
    booted.ok(&["systemctl", "enable", "--now", UNIT]);
    booted.ok(&["systemctl", "start", "vipd.service"]);
    wait_for_health(&booted, "vipd", "healthy", "");
    booted.ok(&["touch", "/tmp/maintenance"]);
    wait_for_health(&booted, "vipd", "unhealthy", "in maintenance as vipd-check");

    // The running checker reconnects to vipd, although systemd has replaced the socket's directory.
    booted.ok(&["rm", "/tmp/maintenance"]);
    booted.ok(&["systemctl", "restart", "vipd.service"]);
    wait_for_health(&booted, "vipd", "healthy", "");
    assert_eq!(booted.show(UNIT, "NRestarts"), "0");

    booted.ok(&["dpkg", "--remove", "vipd"]);
    assert_eq!(booted.show(UNIT, "ActiveState"), "inactive");
    booted.ok(&["test", "!", "-L", &format!("/etc/systemd/system/multi-user.target.wants/{UNIT}")]);
}

/// The script stands for `ping`: it needs a raw socket, and has a file that grants one to every user.
#[test]
#[ignore = "release: it boots one more host"]
fn the_manuals_test_of_a_check_agrees_with_the_unit() {
    let booted = configured("[health.checks.chk_db]\ninterval_ms = 200\ntimeout_ms = 10000\n");
    booted.ok(&["install", "-m", "4755", "/usr/bin/perl", "/usr/local/bin/setuid-perl"]);
    let script = "#!/bin/sh\nexec setuid-perl -e 'socket(S, 2, 3, 1) or die qq(no raw socket\\n)'\n";
    booted.put("/etc/vipd/checks/chk_db", script.as_bytes());
    booted.ok(&["chmod", "755", "/etc/vipd/checks/chk_db"]);
    booted.ok(&["runuser", "-u", "vipd-check", "/etc/vipd/checks/chk_db"]);

    let page = read("docs/MIGRATION.md");
    let options = page.lines().find_map(|line| line.strip_prefix("$ systemd-run ")).unwrap();
    // `systemd-run --wait` needs the system bus, which an ordinary host has.
    booted.ok(&["systemctl", "start", "dbus.socket", "dbus.service"]);
    let run_by_hand = |more: &str| {
        let options = options.replace(" /etc/vipd/", &format!(" {more} /etc/vipd/"));
        booted.ok(&["sh", "-c", &format!("exec 2>&1; systemd-run {options}")])
    };
    booted.ok(&["systemctl", "start", "vipd-check@chk_db", "vipd"]);
    wait_for_health(&booted, "vipd", "unhealthy", "no raw socket");
    let said = run_by_hand("");
    assert!(said.starts_with("no raw socket") && !said.ends_with("\n0\n"), "{said}");

    let lines = ["CapabilityBoundingSet=CAP_NET_RAW", "AmbientCapabilities=CAP_NET_RAW"];
    assert!(lines.iter().all(|line| read("docs/HAPROXY.md").contains(&format!("`{line}`"))));
    let drop_in = format!("[Service]\n{}\n", lines.join("\n"));
    booted.put("/etc/systemd/system/vipd-check@chk_db.service.d/test.conf", drop_in.as_bytes());
    booted.ok(&["sh", "-ec", "systemctl daemon-reload; systemctl restart vipd-check@chk_db"]);
    wait_for_health(&booted, "vipd", "healthy", "");
    assert_eq!(run_by_hand(&format!("-p {}", lines.join(" -p "))), "0\n");
}

/// The drop-ins run the check as root, and connect it to the vipd of another cluster.
#[test]
#[ignore = "release: it boots one more host"]
fn the_documented_drop_ins_work() {
    let booted = configured("[health.checks.blue-app]\ntimeout_ms = 10000\n");
    // Remove the data directory and the socket from the file, because the unit `vipd@blue` sets them.
    let move_file = "mkdir blue; grep -v -e ^data_dir -e ^admin vipd.toml >blue/vipd.toml";
    booted.ok(&["sh", "-ec", &format!("cd /etc/vipd; {move_file}")]);
    booted.put("/etc/vipd/checks/blue-app", b"#!/bin/sh\npkill -0 -x vipd\n");
    booted.ok(&["chmod", "755", "/etc/vipd/checks/blue-app"]);
    let lines = [
        "User=root",
        "CapabilityBoundingSet=~",
        "Environment=VIPCTL_ENDPOINTS=unix:/run/vipd-blue/admin.sock",
    ];
    assert!(lines.iter().all(|line| read("docs/HAPROXY.md").contains(&format!("`{line}`"))));
    let drop_in = format!("[Service]\n{}\n", lines.join("\n"));
    booted.put("/etc/systemd/system/vipd-check@blue-app.service.d/test.conf", drop_in.as_bytes());
    booted.ok(&["systemctl", "start", "vipd-check@blue-app", "vipd@blue"]);
    wait_for_health(&booted, "vipd-blue", "healthy", "");
}
