//! Several clusters on one host, each in an instance of `vipd@.service`.

use std::path::Path;

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::package::{config, installed};
use crate::harness::tools::{BOUND, holds, read, text, until};

const GROUPS: [(&str, &str, u16); 2] =
    [("edge", "192.168.77.10/32", 7400), ("blue", "192.168.77.11/32", 7410)];

fn status(booted: &Booted, group: &str) -> Result<Value, String> {
    let endpoint = format!("unix:/run/vipd-{group}/admin.sock");
    let output = booted.run(&["vipctl", "--endpoint", &endpoint, "-o", "json", "status"]);
    serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))
}

#[test]
#[ignore = "release: it boots one more host"]
fn two_clusters_on_one_host_are_isolated() {
    let booted = installed();
    for (group, vip, port) in GROUPS {
        // Omit the data directory and the socket from the file, because the unit sets them.
        let usual = config(Path::new("/"), &["az-a"]);
        let kept = usual.lines().filter(|line| !line.starts_with("data_dir") && !line.starts_with("admin."));
        let text = kept.collect::<Vec<_>>().join("\n").replace("\"edge\"", &format!("\"{group}\""));
        let text = text.replace("192.168.77.10/32", vip).replace(":7400", &format!(":{port}"));
        let text = text.replace(":9407", &format!(":{}", port + 2007));
        booted.put(&format!("/etc/vipd/{group}/vipd.toml"), text.as_bytes());
        booted.ok(&["systemctl", "start", &format!("vipd@{group}")]);
    }
    let mut users = Vec::new();
    for (group, vip, _) in GROUPS {
        until("it owns its VIP", BOUND, || {
            let s = status(&booted, group)?;
            holds(s["cluster"] == group && s["owner"] == "az-a", || s.to_string())
        });
        until("the address is there", BOUND, || {
            holds(booted.ok(&["ip", "address", "show", "dev", "lo"]).contains(vip), || booted.journal())
        });
        let pid = booted.main_pid(&format!("vipd@{group}.service")).unwrap();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        users.push(status.lines().find_map(|line| line.strip_prefix("Uid:")).unwrap().to_owned());
        // Each vipd sees only its own directory in /etc/vipd.
        let seen = std::fs::read_dir(format!("/proc/{pid}/root/etc/vipd")).unwrap();
        let seen: Vec<_> = seen.map(|entry| entry.unwrap().file_name()).collect();
        assert_eq!(seen, [group]);
        assert_ne!(booted.ok(&["ls", "-A", &format!("/var/lib/private/vipd-{group}")]), "");
        booted.ok(&["systemctl", "reload", &format!("vipd@{group}")]);
    }
    assert_ne!(users[0], users[1]);
    // Stopping one cluster's vipd does not affect the other.
    booted.ok(&["systemctl", "stop", "vipd@blue"]);
    assert_eq!(status(&booted, "edge").unwrap()["owner"], "az-a");
    // Purging the package stops the remaining vipd and deletes the data.
    booted.ok(&["systemctl", "enable", "vipd@edge"]);
    booted.ok(&["dpkg", "--purge", "vipd"]);
    assert!(booted.run(&["pgrep", "-x", "vipd"]).stdout.is_empty());
    assert_eq!(
        booted
            .ok(&["sh", "-c", "ls -d /var/lib/vipd* /var/lib/private/vipd* /run/vipd* 2>&1 || true"])
            .matches("No such")
            .count(),
        3
    );
}

/// A setting that only one of the units has would be missing on some hosts.
#[test]
fn template_units_match_the_plain_units() {
    for (one, many, own) in
        [("vipd.service", "vipd@.service", 2), ("vipd-notify.service", "vipd-notify@.service", 1)]
    {
        let settings = |file: &str| {
            let text = read(&format!("cluster/packaging/systemd/{file}"));
            let plain = text.replace("/%i", "").replace("-%i", "").replace("_%i", "").replace("@%i", "");
            let lines = plain.lines().filter(|l| !l.starts_with('#') && !l.starts_with("Description="));
            lines.map(str::to_owned).collect::<Vec<_>>()
        };
        let (one, many) = (settings(one), settings(many));
        let more: Vec<_> = many.iter().filter(|line| !one.contains(line)).collect();
        assert_eq!(more.len(), own, "{more:?}");
        assert_eq!(many.len(), one.len() + own);
    }
}
