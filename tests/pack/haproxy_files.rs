//! `vipctl in-service --reloaded` on a booted host, where vipd's unit hides HAProxy's process.

use crate::harness::booted::Booted;
use crate::harness::cluster::under_load;
use crate::harness::tools::text;

/// Runs `change`, reloads HAProxy, and checks the gate's exit code and words.
fn assert_gate(host: &Booted, change: &str, code: i32, words: &str) {
    host.ok(&["sh", "-ec", &format!("{change}; systemctl reload haproxy")]);
    let output = host.run(&["vipctl", "in-service", "--reloaded", "--wait", "1m"]);
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(
        output.status.code() == Some(code) && said.contains(words),
        "{change}: {}: {said}",
        output.status
    );
}

#[test]
#[ignore = "release: it boots four hosts"]
fn the_gate_vouches_only_for_known_files() {
    under_load("files", "10.0.3.10", |operator, hosts| {
        let standby = &hosts[2];
        assert_gate(standby, "touch /etc/haproxy/haproxy.cfg", 0, "in service");

        let remedy = "chgrp haproxy /etc/haproxy/haproxy.cfg && chmod g+rX /etc/haproxy/haproxy.cfg";
        assert_gate(standby, "chmod 640 /etc/haproxy/haproxy.cfg", 2, remedy);
        let doctor = text(&standby.run(&["vipctl", "doctor", "-o", "json"]).stdout);
        assert!(doctor.matches(remedy).count() == 1 && !doctor.contains("bind *:PORT"), "{doctor}");
        let install =
            operator.ok("ssh 10.0.3.10 sudo vipctl install --replace-all --dry-run - < edge/az-c.bundle");
        assert_eq!(install.matches(remedy).count(), 1, "{install}");
        assert_gate(standby, remedy, 0, "in service");

        let add_directory =
            "mkdir /etc/haproxy/conf.d; echo 'EXTRAOPTS=\"-f /etc/haproxy/conf.d\"' >>/etc/default/haproxy";
        assert_gate(standby, add_directory, 2, "systemctl restart haproxy");
        assert_gate(standby, "systemctl daemon-reload", 2, "systemctl restart haproxy");
        assert_gate(standby, "systemctl restart haproxy", 0, "in service");

        let without_unit = "systemctl stop haproxy; systemd-run --property Type=notify \
                            haproxy -Ws -f /etc/haproxy/haproxy.cfg";
        standby.ok(&["sh", "-ec", without_unit]);
        let output = standby.run(&["vipctl", "in-service", "--reloaded", "--wait", "1m"]);
        assert!(text(&output.stderr).contains("haproxy.service is not running"), "{output:?}");
    });
}
