//! The script that sets up a host of `cluster/trial`. A booted host has no package server, so `apt-get` is a stand-in.

use std::path::Path;

use crate::harness::booted::Booted;
use crate::harness::package::package;
use crate::harness::tools::{BOUND, holds, read, text, until};

const APT_GET: &str = "#!/bin/sh\ncase $* in *install*) exec dpkg --install /tmp/vipd.deb ;; esac\n";

/// Runs the script with the header that `cluster/trial/main.tf` adds.
fn set_up(host: &Booted, deadline: &str, package_url: &str) {
    let first = format!("#!/bin/sh -e\nDEADLINE='{deadline}' PACKAGE_URL='{package_url}'\n");
    host.put("/root/setup", (first + &read("cluster/trial/host.sh")).as_bytes());
    host.ok(&["sh", "-c", "chmod +x /root/setup && /root/setup"]);
}

#[test]
#[ignore = "release: it boots one more host"]
fn a_trial_host_serves_until_its_deadline() {
    let host = Booted::up();
    host.put("/usr/local/bin/apt-get", APT_GET.as_bytes());
    host.ok(&["chmod", "+x", "/usr/local/bin/apt-get"]);
    host.put("/srv/vipd.deb", &std::fs::read(package()).unwrap());
    set_up(&host, "2099-01-01T00:00:00Z", "file:///srv/vipd.deb");
    assert_eq!(host.ok(&["curl", "--silent", "127.0.0.1"]), "vipd trial\n");
    assert_eq!(host.ok(&["stat", "-c", "%a %G", "/run/haproxy/admin.sock"]), "660 haproxy\n");
    host.ok(&["vipctl", "--version"]);
    host.ok(&["systemctl", "kill", "--signal", "KILL", "haproxy"]);
    host.wait_for_property("haproxy", "ActiveState", "failed", BOUND);
    assert_eq!(
        (host.show("haproxy", "NRestarts"), host.show("haproxy", "Restart")),
        ("0".into(), "no".into())
    );
    assert_eq!(host.ok(&["systemctl", "is-enabled", "trial-deadline"]), "enabled\n");
    assert_eq!(host.show("trial-deadline", "ActiveState"), "active");

    let client = Booted::up();
    set_up(&client, text(&client.run(&["date", "-u", "-d", "3 seconds", "+%FT%TZ"]).stdout).trim(), "");
    until("the host has stopped", BOUND * 3, || {
        holds(!Path::new(&format!("/proc/{}/ns/pid", client.init())).exists(), String::new)
    });
}
