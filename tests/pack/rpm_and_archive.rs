//! The packages that are built from the .deb: the .rpm, and the archive with its own installer.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use vipd_testkit::tool::tool;

use crate::harness::booted::Booted;
use crate::harness::package::{configure, package};
use crate::harness::tools::{BOUND, holds, ok, repo, text, until};

/// Runs the script on the Debian package, and returns the path of the result.
fn build(script: &str) -> PathBuf {
    ok(Command::new(repo(script)).arg(package())).lines().last().unwrap().into()
}

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(str::to_owned).collect()
}

/// Lists the files of the Debian package.
fn files() -> BTreeSet<String> {
    let dir = tempfile::tempdir().unwrap();
    ok(Command::new("dpkg-deb").arg("--extract").arg(package()).arg(dir.path()));
    lines(&ok(Command::new("find").arg(dir.path()).args(["-type", "f", "-printf", "/%P\n"])))
}

/// The .rpm has the files of the .deb, at the paths that Red Hat's systems use.
#[test]
#[ignore = "release: it boots one more host"]
fn the_rpm_installs_upgrades_and_uninstalls() {
    let rpm = build("cluster/packaging/rpm/build.sh");
    let query =
        |what: &[&str]| ok(Command::new(tool("rpm")).arg("--query").args(what).arg("--package").arg(&rpm));
    let moved = |path: String| {
        let path = path.replace("/lib/systemd/", "/usr/lib/systemd/");
        path.replace("/vendor-completions/", "/site-functions/")
    };
    let files = files().into_iter().filter(|path| !path.starts_with("/etc/needrestart/"));
    assert_eq!(lines(&query(&["--list"])), files.map(moved).collect());
    assert_eq!(lines(&query(&["--configfiles"])), lines("/etc/vipd/notify.conf\n/etc/vipd/vipd.toml"));
    let needs = query(&["--requires"]);
    assert!(needs.contains("libc.so.6(GLIBC_2.34)(64bit)") && !needs.contains("GLIBC_2.35"), "{needs}");

    let booted = Booted::up();
    booted.put("/root/vipd.rpm", &std::fs::read(&rpm).unwrap());
    // Skip the dependency check, because rpm does not know the Debian packages that provide the dependencies.
    booted.ok(&["rpm", "--force-debian", "--nodeps", "--install", "/root/vipd.rpm"]);
    booted.ok(&["getent", "group", "vipd-tls", "vipd-view"]);
    assert_eq!(booted.show("vipd.service", "ActiveState"), "inactive");
    let socket = "/var/lib/haproxy/admin.sock";
    for file in ["haproxy.cfg", "az-a.toml"] {
        assert!(
            booted.ok(&["cat", &format!("/usr/share/doc/vipd/examples/{file}")]).contains(socket),
            "{file}"
        );
    }
    start_and_wait_for_vip(&booted);
    leave_a_relay(&booted);
    // Install the same package again, as an upgrade.
    booted.ok(&["rpm", "--force-debian", "--nodeps", "--upgrade", "--replacepkgs", "/root/vipd.rpm"]);
    assert_eq!(booted.show("vipd.service", "ActiveState"), "active", "an upgrade restarts nothing");
    booted.ok(&["ip", "link", "show", "vipd7410"]);
    booted.ok(&["rpm", "--force-debian", "--erase", "vipd"]);
    assert_uninstalled(&booted);
}

#[test]
#[ignore = "release: it boots one more host"]
fn the_archive_installs_and_removes_itself() {
    let archive = build("cluster/packaging/tar/build.sh");
    let name = archive.file_name().unwrap().to_str().unwrap().strip_suffix(".tar.gz").unwrap().to_owned();
    let booted = Booted::up();
    let install = format!("/home/vera/{name}/install.sh");
    // Neither the user who unpacks the archive nor their umask may affect the installed files.
    booted.ok(&["useradd", "--create-home", "vera"]);
    booted.put("/home/vera/vipd.tar.gz", &std::fs::read(&archive).unwrap());
    let unpack = "umask 077 && cd && tar --extract --file vipd.tar.gz";
    booted.ok(&["runuser", "--login", "vera", "--command", unpack]);
    // The installer refuses to run while the package is installed.
    booted.put("/root/vipd.deb", &std::fs::read(package()).unwrap());
    booted.ok(&["dpkg", "--install", "/root/vipd.deb"]);
    let refused = booted.run(&[&install]);
    assert!(text(&refused.stderr).contains("installed as a package here"), "{refused:?}");
    booted.ok(&["dpkg", "--remove", "vipd"]);
    booted.ok(&["rm", "-r", "/etc/vipd", "/etc/needrestart/conf.d/vipd-service.conf"]);
    booted.ok(&["sh", "-c", &format!("umask 077 && {install}")]);
    let all: Vec<String> = files().into_iter().chain(["/etc/vipd".to_owned()]).collect();
    let mut stat = vec!["stat", "--format", "%u:%g %a %n"];
    stat.extend(all.iter().map(String::as_str));
    for line in booted.ok(&stat).lines() {
        let is_program =
            ["/usr/bin/", "/etc/vipd"].iter().any(|part| line.contains(part)) && !line.contains("/etc/vipd/");
        assert!(line.starts_with(if is_program { "0:0 755 " } else { "0:0 644 " }), "{line}");
    }
    start_and_wait_for_vip(&booted);
    // Install the same archive again, as an upgrade while vipd runs. The configuration stays.
    let before = booted.ok(&["cat", "/etc/vipd/vipd.toml"]);
    booted.ok(&[&install]);
    assert_eq!(booted.ok(&["cat", "/etc/vipd/vipd.toml"]), before);
    let wrong = booted.run(&[&install, "--purge"]);
    assert!(
        !wrong.status.success() && text(&wrong.stderr).contains("there is no option --purge"),
        "{wrong:?}"
    );
    leave_a_relay(&booted);
    booted.ok(&[&install, "--remove"]);
    assert_uninstalled(&booted);
}

#[test]
#[ignore = "release: the default tier runs the same demo from the checkout"]
fn the_archived_demo_needs_no_rust() {
    let dir = tempfile::tempdir().unwrap();
    let lab = std::path::Path::new(env!("CARGO_BIN_EXE_vipd")).with_file_name("vip-lab");
    let archive =
        ok(Command::new(repo("cluster/packaging/tar/build.sh")).args([package(), dir.path(), &lab]));
    ok(Command::new("tar")
        .args(["--extract", "--strip-components=1", "--file", archive.trim()])
        .current_dir(&dir));
    let mut demo = vipd_testkit::lab_process::with_priority(&dir.path().join("lab/demo.sh"));
    ok(demo.args(["--name", "archive"]).env_clear().env("PATH", "/usr/bin:/bin"));
}

fn start_and_wait_for_vip(booted: &Booted) {
    configure(booted, "");
    booted.ok(&["groupadd", "--system", "--force", "haproxy"]);
    booted.ok(&["systemctl", "enable", "--now", "vipd.service"]);
    until("it has the VIP", BOUND, || {
        let addresses = booted.ok(&["ip", "address", "show", "dev", "lo"]);
        holds(addresses.contains("192.168.77.10/32"), || booted.journal())
    });
}

/// Creates the relay that another cluster's stopped vipd leaves for its open connections. Also creates a table that
/// does not belong to vipd.
fn leave_a_relay(booted: &Booted) {
    booted.ok(&["ip", "link", "add", "vipd7410", "type", "vxlan", "id", "77", "dstport", "7410"]);
    booted.ok(&["ip", "link", "set", "vipd7410", "alias", "vipd of cluster other"]);
    for table in ["ip vipd_7410", "ip6 vipd_7410", "ip vipd_own"] {
        booted.ok(&["sh", "-c", &format!("nft add table {table}")]);
    }
}

/// Asserts that the programs, the units and the relay are gone, and that the data is still there.
fn assert_uninstalled(booted: &Booted) {
    assert!(booted.run(&["pgrep", "-x", "vipd"]).stdout.is_empty());
    for gone in ["/usr/bin/vipd", "/usr/bin/vipctl", "/usr/lib/systemd/system/vipd.service"] {
        booted.ok(&["test", "!", "-e", gone]);
    }
    booted.ok(&["test", "-d", "/var/lib/private/vipd/data"]);
    assert_eq!(booted.ok(&["ip", "-brief", "link", "show", "type", "vxlan"]), "");
    assert_eq!(booted.ok(&["nft", "list", "tables"]), "table ip vipd_own\n");
}
