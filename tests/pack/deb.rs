//! The Debian package on a booted systemd. The package contains the programs of the dev profile.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use serde_json::Value;

use crate::harness::booted::Booted;
use crate::harness::package::{configure, configured, installed, package};
use crate::harness::stall::stall;
use crate::harness::tools::{BOUND, holds, ok, read, text, until};

const UNIT: &str = "vipd.service";

/// `/etc/vipd/vipd.toml` of every released package since 0.1. If the text changes, an upgrade asks each user whether to
/// replace their configuration by it.
const RELEASED_CONFFILE: &str = "\
# vipd's configuration. Nothing is set yet, and vipd does not start: take the example of this host's zone from
# /usr/share/doc/vipd/examples,
# put the certificates there (README, Certificates; the key as root:vipd-tls, 0640), then
#   vipd --check
#   systemctl enable --now vipd
# Every key: /usr/share/doc/vipd/docs/CONFIGURATION.md
";

/// Adds a drop-in to the unit. Tests use it to shorten systemd's timeouts.
fn drop_in(booted: &Booted, lines: &str) {
    booted.put("/etc/systemd/system/vipd.service.d/test.conf", format!("[Service]\n{lines}\n").as_bytes());
    booted.ok(&["systemctl", "daemon-reload"]);
}

fn status(booted: &Booted) -> Result<Value, String> {
    let output = booted.run(&["vipctl", "-o", "json", "status"]);
    serde_json::from_slice(&output.stdout).map_err(|_| text(&output.stderr))
}

#[test]
#[ignore = "release: it boots one more host"]
fn installing_the_package_starts_nothing() {
    let booted = installed();
    assert_eq!(booted.show(UNIT, "ActiveState"), "inactive");
    assert_eq!(booted.show(UNIT, "UnitFileState"), "disabled");
    // Without a configuration, vipd says what is missing, and systemd does not restart it.
    let refused = booted.run(&["vipd", "--check"]);
    assert_eq!(refused.status.code(), Some(2), "{refused:?}");
    assert!(text(&refused.stderr).contains("cluster is missing"), "{refused:?}");
    assert!(!booted.run(&["systemctl", "start", UNIT]).status.success());
    assert_eq!(
        (booted.show(UNIT, "ActiveState"), booted.show(UNIT, "NRestarts")),
        ("failed".into(), "0".into())
    );
    // The packaged examples work with certificates from the packaged vipctl.
    booted.ok(&["vipctl", "certs", "init", "--cluster", "edge", "--dir", "/root/pki"]);
    booted.ok(&["cp", "/root/pki/ca.pem", "/etc/vipd/"]);
    for zone in ["a", "b", "c"] {
        let name = format!("az-{zone}");
        booted.ok(&["vipctl", "certs", "issue", "member", &name, "--dir", "/root/pki"]);
        for end in ["pem", "key"] {
            booted.ok(&["cp", "-p", &format!("/root/pki/{name}.{end}"), &format!("/etc/vipd/member.{end}")]);
        }
        let example = format!("/usr/share/doc/vipd/examples/az-{zone}.toml");
        assert!(booted.ok(&["vipd", "--check", "--config", &example]).contains(&format!("az-{zone}")));
    }
    booted.ok(&["bash", "-n", "/usr/share/bash-completion/completions/vipctl"]);
    for (page, words) in
        [("man8/vipd.8", "--check"), ("man1/vipctl.1", "status"), ("man1/vipctl-status.1", "watch")]
    {
        let text = booted.ok(&["zcat", &format!("/usr/share/man/{page}.gz")]);
        assert!(text.replace('\\', "").contains(words), "{page}: {text}");
    }
    booted.ok(&["systemd-analyze", "verify", "--man=no", UNIT]);
    booted.ok(&["dpkg", "--remove", "vipd"]);
    booted.ok(&["test", "!", "-e", "/usr/bin/vipd"]);
    booted.ok(&["test", "-f", "/etc/vipd/vipd.toml"]);
}

/// Builds a package that has the present programs and the configuration files of 0.1, which has the fewest. Only those
/// files matter here. 0.1 counts because a cluster that stops all its members may upgrade from any release.
fn released_package() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let (root, deb) = (dir.path().join("root"), dir.path().join("vipd.deb"));
    ok(Command::new("dpkg-deb").arg("--raw-extract").arg(package()).arg(&root));
    let control = std::fs::read_to_string(root.join("DEBIAN/control")).unwrap();
    let version = control.lines().find(|line| line.starts_with("Version: ")).unwrap();
    std::fs::write(root.join("DEBIAN/control"), control.replace(version, "Version: 0.1.0-1")).unwrap();
    std::fs::write(root.join("DEBIAN/conffiles"), "/etc/vipd/vipd.toml\n").unwrap();
    std::fs::write(root.join("etc/vipd/vipd.toml"), RELEASED_CONFFILE).unwrap();
    std::fs::remove_file(root.join("etc/vipd/notify.conf")).unwrap();
    std::fs::remove_dir_all(root.join("etc/needrestart")).unwrap();
    ok(Command::new("dpkg-deb").args(["-Znone", "--root-owner-group", "--build"]).arg(&root).arg(&deb));
    std::fs::read(deb).unwrap()
}

#[test]
#[ignore = "release: it boots one more host"]
fn an_upgrade_keeps_configuration_and_process() {
    assert_eq!(read("cluster/packaging/deb/vipd.toml"), RELEASED_CONFFILE);
    let booted = Booted::up();
    booted.put("/root/released.deb", &released_package());
    booted.ok(&["dpkg", "--install", "/root/released.deb"]);
    configure(&booted, "");
    booted.ok(&["systemctl", "enable", "--now", UNIT]);
    let (file, pid) = (booted.ok(&["cat", "/etc/vipd/vipd.toml"]), booted.main_pid(UNIT));
    // dpkg has no terminal here, so the installation fails if it asks a question.
    booted.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    booted.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    assert_eq!(booted.ok(&["cat", "/etc/vipd/vipd.toml"]), file);
    assert!(pid.is_some() && booted.main_pid(UNIT) == pid, "it was restarted");
    booted.ok(&["systemctl", "restart", UNIT]);
    // A downgrade keeps the configuration too.
    booted.ok(&["dpkg", "--install", "/root/released.deb"]);
    assert_eq!(booted.ok(&["cat", "/etc/vipd/vipd.toml"]), file);
}

/// The package includes the README and the docs, and every file that they link to.
#[test]
#[ignore = "test.sh: it needs dpkg-deb"]
fn packaged_docs_have_no_broken_links() {
    let dir = tempfile::tempdir().unwrap();
    ok(Command::new("dpkg-deb").arg("--extract").arg(package()).arg(dir.path()));
    let doc = dir.path().join("usr/share/doc/vipd");
    let folders =
        [doc.clone(), doc.join("docs"), doc.join("docs/internals"), doc.join("docs/internals/decisions")];
    let pages = folders.iter().flat_map(|folder| std::fs::read_dir(folder).unwrap().flatten());
    let pages: Vec<_> =
        pages.map(|e| e.path()).filter(|p| p.extension().is_some_and(|e| e == "md")).collect();
    assert!(pages.len() >= 20 && pages.contains(&doc.join("README.md")), "{pages:?}");
    let mut followed = 0;
    for page in pages {
        let words = std::fs::read_to_string(&page).unwrap();
        let links = words.split("](").skip(1).filter_map(|after| after.split_once(')')).map(|(link, _)| link);
        for link in links.filter(|link| !link.starts_with("http") && !link.starts_with('#')) {
            let file = link.split('#').next().unwrap();
            assert!(page.with_file_name(file).exists(), "{} leads to {link}", page.display());
            followed += 1;
        }
    }
    assert!(followed > 30, "{followed}");
}

/// Returns the scheduling policies of vipd's threads.
fn policies(booted: &Booted) -> BTreeSet<String> {
    let all = booted.ok(&["chrt", "--all-tasks", "--pid", &booted.show(UNIT, "MainPID")]);
    all.lines()
        .filter_map(|line| line.split_once("scheduling policy: "))
        .map(|(_, it)| it.to_owned())
        .collect()
}

/// Amazon Linux 2023's kernel refuses real-time priority. vipd then runs at the highest ordinary priority.
#[test]
#[ignore = "release: it boots one more host"]
fn refused_real_time_falls_back_to_nice() {
    let booted = configured("");
    let refuses =
        "#!/bin/sh\necho \"chrt: failed to set pid $5's policy: Operation not permitted\" >&2\nexit 1\n";
    booted.ok(&["mv", "/usr/bin/chrt", "/usr/bin/chrt.real"]);
    booted.put("/usr/bin/chrt", refuses.as_bytes());
    booted.ok(&["chmod", "755", "/usr/bin/chrt"]);
    booted.ok(&["groupadd", "--system", "--force", "haproxy"]);
    booted.ok(&["systemctl", "start", UNIT]);
    assert!(booted.journal().contains("Operation not permitted"), "{}", booted.journal());
    booted.ok(&["mv", "/usr/bin/chrt.real", "/usr/bin/chrt"]);
    assert_eq!(policies(&booted), ["SCHED_OTHER".to_owned()].into());
    let pid = booted.show(UNIT, "MainPID");
    assert_eq!(booted.ok(&["ps", "--format", "ni=", "--pid", &pid]).trim(), "-20");
}

#[test]
#[ignore = "test.sh: it needs root and systemd-nspawn"]
fn the_unit_confines_reloads_and_stops_vipd() {
    let booted = configured("[health]\nhaproxy_socket = \"/run/haproxy/admin.sock\"\n");
    // Lower maxconn. Some virtual machines deny root CAP_SYS_RESOURCE, so systemd cannot raise the limit on open files.
    let haproxy = read("cluster/deploy/haproxy/haproxy.cfg").replace("maxconn 20000", "maxconn 200");
    booted.put("/etc/haproxy/haproxy.cfg", haproxy.as_bytes());
    booted.ok(&["systemctl", "start", "haproxy.service"]);
    booted.ok(&["systemctl", "enable", "--now", UNIT]);
    let pid = booted.main_pid(UNIT).unwrap();
    let of_process = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let field = |name: &str| {
        let text = of_process("status");
        text.lines().find_map(|l| l.strip_prefix(name)).unwrap().split_whitespace().next().unwrap().to_owned()
    };
    assert_ne!(field("Uid:"), "0");
    assert_eq!(u64::from_str_radix(&field("CapEff:"), 16).unwrap(), 1 << 12, "CAP_NET_ADMIN alone");
    assert_eq!(u64::from_str_radix(&field("CapBnd:"), 16).unwrap(), 1 << 12, "CAP_NET_ADMIN alone");
    assert_eq!((field("NoNewPrivs:"), field("Seccomp:")), ("1".into(), "2".into()));
    let limits = of_process("limits");
    let limit = |name: &str| {
        let line = limits.lines().find_map(|l| l.strip_prefix(name)).unwrap();
        line.split_whitespace().next().unwrap().to_owned()
    };
    assert_eq!(limit("Max core file size"), "0");
    // vipd locks its memory only if the limit is unlimited. Without CAP_SYS_RESOURCE, systemd cannot raise this limit
    // either.
    assert_eq!(field("VmLck:") != "0", limit("Max locked memory") == "unlimited", "{limits}");
    // vipd starts without real-time priority, because its start could starve HAProxy. Every thread gets it afterwards.
    assert_eq!(booted.show(UNIT, "CPUSchedulingPolicy"), "0");
    until("no thread is parsing", BOUND, || {
        let found = policies(&booted);
        holds(found == ["SCHED_RR".to_owned()].into(), || format!("{found:?}"))
    });
    // vipd's files under /proc belong to root, so no other user can read its memory (proc(5), prctl(2)).
    let owner_of = |file: &str| std::fs::metadata(format!("/proc/{pid}/{file}")).unwrap().uid();
    assert_eq!((owner_of("status"), owner_of("mem")), (0, 0));
    assert_eq!(booted.ok(&["stat", "-Lc", "%a", "/var/lib/vipd"]).trim(), "700");
    let modes = booted.ok(&["stat", "-Lc", "%a", "/var/lib/vipd/data", "/run/vipd", "/run/vipd/admin.sock"]);
    assert_eq!(modes.split_whitespace().collect::<Vec<_>>(), ["700", "751", "660"]);
    // vipd has a private /tmp, and leaves it empty.
    let own = booted.ok(&["sh", "-c", "ls -d /tmp/systemd-private-*-vipd.service-*/tmp"]);
    assert_eq!(booted.ok(&["ls", "-A", own.trim()]), "", "{own}");

    // vipd owns the VIP and reads HAProxy's socket. An ordinary user cannot open the admin socket.
    until("it owns, and sees HAProxy", BOUND, || {
        let s = status(&booted)?;
        holds(s["owner"] == "az-a" && s["members"][0]["health"] == "healthy", || s.to_string())
    });
    assert!(booted.ok(&["ip", "address", "show", "dev", "lo"]).contains("192.168.77.10/32"));
    assert_eq!(booted.show(UNIT, "StatusText"), "owns the VIP");
    let nobody = booted.run(&["setpriv", "--reuid", "65534", "--clear-groups", "vipctl", "status"]);
    assert_eq!(nobody.status.code(), Some(5), "{nobody:?}");

    // Reload with a valid file, and then with an invalid one.
    let good = booted.ok(&["cat", "/etc/vipd/vipd.toml"]);
    booted.put("/etc/vipd/vipd.toml", format!("{good}[log]\nfilter = \"info,vipd=debug\"\n").as_bytes());
    booted.ok(&["systemctl", "reload", UNIT]);
    until("the file is reloaded", BOUND, || {
        holds(booted.journal().contains("the configuration was reloaded"), || booted.journal())
    });
    booted.put("/etc/vipd/vipd.toml", format!("{good}[log]\nfilter = 7\n").as_bytes());
    assert!(!booted.run(&["systemctl", "reload", UNIT]).status.success());
    until("the journal has the reason", BOUND, || {
        holds(booted.journal().contains("expected a string"), || booted.journal())
    });
    booted.put("/etc/vipd/vipd.toml", good.as_bytes());
    assert_eq!(booted.main_pid(UNIT), Some(pid), "the same process goes on");
    assert_eq!(booted.show(UNIT, "ActiveState"), "active");

    booted.ok(&["systemctl", "stop", UNIT]);
    assert_eq!(
        (booted.show(UNIT, "ActiveState"), booted.show(UNIT, "Result")),
        ("inactive".into(), "success".into())
    );
    assert!(booted.journal().contains("stopping"), "{}", booted.journal());
    // The address stays, because no other member could take over.
    assert!(booted.ok(&["ip", "address", "show", "dev", "lo"]).contains("192.168.77.10/32"));

    // Removing the package stops vipd and keeps its data. Purging it leaves nothing.
    booted.ok(&["systemctl", "start", UNIT]);
    booted.ok(&["dpkg", "--remove", "vipd"]);
    assert!(booted.run(&["pgrep", "-x", "vipd"]).stdout.is_empty());
    booted.ok(&["test", "-d", "/var/lib/private/vipd/data"]);
    assert!(!booted.ok(&["ip", "address"]).contains("192.168.77.10"));
    booted.ok(&["dpkg", "--purge", "vipd"]);
    let rule = "/etc/needrestart/conf.d/vipd-service.conf";
    for gone in ["/etc/vipd", "/var/lib/vipd", "/var/lib/private/vipd", "/run/vipd", rule] {
        booted.ok(&["test", "!", "-e", gone]);
    }
}

/// A stand-in for nm-cloud-setup runs on a timer and deletes the VIP, as the real agent deletes unknown addresses.
#[test]
#[ignore = "release: it boots one more host"]
fn fault_78_doctor_names_the_network_agent() {
    let booted = configured("");
    booted.ok(&["systemctl", "start", UNIT]);
    until("it owns", BOUND, || status(&booted).and_then(|s| holds(s["owner"] == "az-a", || s.to_string())));
    let has_vip =
        || text(&booted.run(&["ip", "address", "show", "dev", "lo"]).stdout).contains("192.168.77.10/32");
    until("the address is there", BOUND, || holds(has_vip(), || booted.journal()));
    let service = "[Service]\nType=oneshot\nExecStart=/usr/bin/env ip address del 192.168.77.10/32 dev lo\n";
    let timer =
        "[Timer]\nOnActiveSec=0\nOnUnitInactiveSec=1\nAccuracySec=100ms\n[Install]\nWantedBy=timers.target\n";
    booted.put("/etc/systemd/system/nm-cloud-setup.service", service.as_bytes());
    booted.put("/etc/systemd/system/nm-cloud-setup.timer", timer.as_bytes());
    booted.ok(&["systemctl", "daemon-reload"]);
    booted.ok(&["systemctl", "enable", "--now", "nm-cloud-setup.timer"]);
    let told = || booted.journal().matches("someone else took the address away").count();
    until("it was taken away twice", BOUND, || holds(told() >= 2, || booted.journal()));
    until("it is back", BOUND, || holds(has_vip(), || booted.journal()));
    let said = booted.run(&["vipctl", "-o", "json", "doctor"]);
    let page: Value = serde_json::from_slice(&said.stdout).unwrap();
    let mut all = page["findings"].as_array().unwrap().iter();
    let is_named = |f: &Value| {
        f["check"] == "network-agent" && f["finding"].as_str().unwrap().contains("nm-cloud-setup")
    };
    assert!(all.any(is_named), "{page}");
    // The address stays once the agent is disabled.
    booted.ok(&["systemctl", "disable", "--now", "nm-cloud-setup.timer", "nm-cloud-setup.service"]);
    assert_eq!(booted.show("nm-cloud-setup.timer", "ActiveState"), "inactive");
    until("it is back", BOUND, || holds(has_vip(), || booted.journal()));
}

#[test]
#[ignore = "release: it boots one more host"]
fn fault_06_systemd_restarts_a_stalled_member() {
    let booted = configured("");
    drop_in(&booted, "WatchdogSec=2");
    booted.ok(&["systemctl", "start", UNIT]);
    until("it owns", BOUND, || status(&booted).and_then(|s| holds(s["owner"] == "az-a", || s.to_string())));
    let pid = booted.main_pid(UNIT).unwrap();
    let stalled = stall(pid);
    booted.wait_for_property(UNIT, "NRestarts", "1", BOUND + BOUND);
    drop(stalled);
    until("another one owns", BOUND, || {
        status(&booted).and_then(|s| holds(s["owner"] == "az-a", || s.to_string()))
    });
    assert!(booted.main_pid(UNIT).is_some_and(|now| now != pid));
    assert!(booted.journal().contains("Watchdog timeout"), "{}", booted.journal());
}

#[test]
#[ignore = "release: it boots one more host"]
fn fault_07_systemd_never_gives_up_on_a_crash_loop() {
    let booted = configured("");
    drop_in(&booted, "RestartSec=100ms");
    booted.ok(&["systemctl", "start", UNIT]);
    for crashes in 1..=15 {
        booted.ok(&["systemctl", "kill", "--signal", "KILL", UNIT]);
        booted.wait_for_property(UNIT, "NRestarts", &crashes.to_string(), BOUND);
        until("vipd runs", BOUND, || status(&booted));
    }
    until("it owns", BOUND, || status(&booted).and_then(|s| holds(s["owner"] == "az-a", || s.to_string())));
}

#[test]
#[ignore = "release: it boots one more host"]
fn vipd_comes_back_with_what_the_host_lacks() {
    let booted = configured("");
    let good = booted.ok(&["cat", "/etc/vipd/vipd.toml"]);
    let fails_until = |words: &str, repair: &str| {
        assert!(!booted.run(&["systemctl", "restart", UNIT]).status.success(), "{words}");
        until(words, BOUND, || holds(booted.journal().contains(words), || booted.journal()));
        booted.ok(&["sh", "-c", repair]);
        booted.wait_for_property(UNIT, "ActiveState", "active", BOUND * 2);
    };
    for (right, wrong, words, repair) in [
        (
            "vip.addresses",
            "vip.interface = \"late0\"\nvip.addresses",
            "late0",
            "ip link add late0 type bridge",
        ),
        (
            "admin.socket",
            "admin.group = \"late\"\nadmin.socket",
            "no group late",
            "groupadd -o -g $(getent group vipd-view | cut -d: -f3) late",
        ),
    ] {
        assert!(good.contains(right), "{right}: {good}");
        booted.put("/etc/vipd/vipd.toml", good.replace(right, wrong).as_bytes());
        assert_eq!(booted.run(&["vipd", "--check"]).status.code(), Some(2), "{words}");
        fails_until(words, repair);
        let tries =
            booted.journal().lines().filter(|line| line.contains("ERROR") && line.contains(words)).count();
        assert!(tries <= 3, "{}", booted.journal());
    }
    booted.put("/etc/vipd/vipd.toml", good.as_bytes());
    drop_in(&booted, "SupplementaryGroups=later");
    fails_until("216/GROUP", "groupadd later");
}
