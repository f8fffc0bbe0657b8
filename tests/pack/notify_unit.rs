//! The unit `vipd-notify`, and the Unix group that may read vipd's status.

use crate::harness::package::configured;
use crate::harness::tools::{BOUND, holds, read, text, until};

/// Logs its arguments, its user, and the exit code of a command that needs the operator role.
const SCRIPT: &str = "#!/bin/sh\n\
vipctl -o json pause >/dev/null\n\
echo \"$* by $(id -un), pause $?\" >>\"$STATE_DIRECTORY/log\"\n";

#[test]
#[ignore = "release: it boots one more host"]
fn a_notify_script_runs_as_a_viewer() {
    let booted = configured("");
    booted.put("/usr/local/bin/notify.sh", SCRIPT.as_bytes());
    booted.ok(&["chmod", "755", "/usr/local/bin/notify.sh"]);
    booted.put("/etc/vipd/notify.conf", b"VIPCTL_NOTIFY=\"/usr/local/bin/notify.sh 'a  b'\"\n");
    booted.ok(&["systemctl", "start", "vipd.service", "vipd-notify.service"]);
    let log = || text(&booted.run(&["cat", "/var/lib/private/vipnotify/log"]).stdout);
    until("the script has run", BOUND, || holds(log().contains("MASTER"), || log() + &booted.journal()));
    let line = "a  b INSTANCE edge MASTER 100 by vipnotify, pause 4";
    assert!(log().lines().any(|l| l == line), "{}", log());

    // A restart runs no script, because vipd keeps its VIP.
    let before = log();
    booted.ok(&["systemctl", "restart", "vipd.service"]);
    until("it owns again", BOUND, || {
        let status = text(&booted.run(&["vipctl", "-o", "json", "status"]).stdout);
        holds(status.contains("\"owner\": \"az-a\""), || status)
    });
    assert_eq!(log(), before);
    // A vipd that stays stopped is reported as FAULT.
    booted.ok(&["systemctl", "stop", "vipd.service"]);
    until("the script is told", BOUND, || holds(log().contains(" FAULT "), log));

    // Users in `vipd-view` may read the status but change nothing, even if it is their process's primary group.
    booted.ok(&["systemctl", "start", "vipd.service"]);
    booted.ok(&["useradd", "--groups", "vipd-view", "vera"]);
    let vera = |verb: &str| {
        let plain = booted.run(&["runuser", "-u", "vera", "--", "vipctl", verb]).status.code();
        let changed =
            booted.run(&["runuser", "-u", "vera", "--", "sg", "vipd-view", &format!("vipctl {verb}")]);
        (plain, changed.status.code())
    };
    assert_eq!((vera("history"), vera("pause")), ((Some(0), Some(0)), (Some(4), Some(4))));

    // The drop-in from docs/MIGRATION.md runs the script as root.
    let lines = ["DynamicUser=no", "User=root", "CapabilityBoundingSet=~"];
    assert!(lines.iter().all(|line| read("docs/MIGRATION.md").contains(&format!("`{line}`"))));
    let drop_in = format!("[Service]\n{}\n", lines.join("\n"));
    booted.put("/etc/systemd/system/vipd-notify.service.d/root.conf", drop_in.as_bytes());
    booted.ok(&["systemctl", "daemon-reload"]);
    booted.ok(&["systemctl", "restart", "vipd-notify.service"]);
    let log = || text(&booted.run(&["cat", "/var/lib/vipnotify/log"]).stdout);
    until("the script runs as root", BOUND, || {
        holds(log().contains(" by root, "), || log() + &booted.journal())
    });
}
