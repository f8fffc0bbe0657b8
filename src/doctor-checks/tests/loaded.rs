//! Tests which files vipd vouches for, and their checksum.

use std::fs::{File, Permissions};
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rustix::thread::{Uid, set_thread_uid};

use super::host::{Host, haproxy_host};
use super::settings::{EXAMPLE, health};
use crate::haproxy::{self, CfgLoadState};
use vipd_haproxy_cfg::HaproxyCfgUncertainty;
use vipd_model::ClusterId;

const FILE: &str = "etc/haproxy/haproxy.cfg";
const VARIABLES: &str = "etc/default/haproxy";
const DROP_INS: &str = "etc/systemd/system/haproxy.service.d";
const DROP_IN: &str = "etc/systemd/system/haproxy.service.d/more.conf";
const UNIT: &str = "usr/lib/systemd/system/haproxy.service";
const DEBIANS_UNIT: &str = "[Service]
EnvironmentFile=-/etc/default/haproxy
EnvironmentFile=-/etc/sysconfig/haproxy
BindReadOnlyPaths=/dev/log:/var/lib/haproxy/dev/log
Environment=\"CONFIG=/etc/haproxy/haproxy.cfg\" \"EXTRAOPTS=-S /run/haproxy-master.sock\"
ExecStart=/usr/sbin/haproxy -Ws -f $CONFIG $EXTRAOPTS
";

fn debian(cfg: &str) -> Host {
    haproxy_host(cfg, &[]).with(UNIT, DEBIANS_UNIT)
}

/// Adds a directory of files, which a file of variables names.
fn with_directory(host: Host) -> Host {
    host.with(VARIABLES, "EXTRAOPTS=\"-f /etc/haproxy/conf.d\"\n")
        .with("etc/haproxy/conf.d/a.cfg", "backend a\n")
}

fn far_future() -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1 << 33)
}

fn before_reload(host: &Host) -> CfgLoadState {
    haproxy::inspect(&host.root(), &health(), Some(UNIX_EPOCH)).loaded
}

fn after_reload(host: &Host) -> CfgLoadState {
    haproxy::inspect(&host.root(), &health(), Some(far_future())).loaded
}

fn checksum(host: &Host) -> Option<String> {
    let digest = haproxy::inspect(&host.root(), &health(), Some(far_future())).digest?;
    Some(digest.checksum(ClusterId(1)))
}

#[test]
fn haproxy_has_to_be_newer_than_its_files() {
    let host = debian(EXAMPLE);
    assert_eq!(before_reload(&host), CfgLoadState::No(format!("/{FILE}")));
    assert_eq!(after_reload(&host), CfgLoadState::Yes);
    assert_eq!(haproxy::inspect(&host.root(), &health(), None).loaded, CfgLoadState::NoProcess);
}

#[test]
fn a_broken_file_is_still_haproxys() {
    for cfg in
        [String::new(), EXAMPLE.replace("global", "globl"), EXAMPLE.replace("admin.sock", "other.sock")]
    {
        let host = debian(&cfg);
        assert_eq!(before_reload(&host), CfgLoadState::No(format!("/{FILE}")));
        assert_eq!(
            after_reload(&host),
            CfgLoadState::Unknown(HaproxyCfgUncertainty::OtherSocket),
            "HAProxy has loaded another file"
        );
        assert_eq!(checksum(&host), None);
    }
    let deleted = debian(EXAMPLE);
    std::fs::remove_file(deleted.path(FILE)).unwrap();
    assert_eq!(before_reload(&deleted), CfgLoadState::No(format!("/{FILE}")));
    assert_eq!(
        after_reload(&deleted),
        CfgLoadState::Unknown(HaproxyCfgUncertainty::Unread(vec![format!("/{FILE}")]))
    );
}

#[test]
fn a_guessed_path_is_never_vouched_for() {
    assert_eq!(
        after_reload(&haproxy_host(EXAMPLE, &[])),
        CfgLoadState::Unknown(HaproxyCfgUncertainty::Guessed)
    );
    for lines in [
        "ExecStart=/usr/bin/docker run -v /etc/haproxy/haproxy.cfg:/usr/local/etc/haproxy/haproxy.cfg haproxy",
        "ExecStart=/usr/bin/podman run image /usr/sbin/haproxy -f /etc/haproxy/haproxy.cfg",
        "ExecStart=/usr/local/bin/haproxy-start.sh -f /etc/haproxy/haproxy.cfg",
        "ExecStart=/usr/sbin/haproxy -f etc/haproxy/haproxy.cfg",
        "ExecStart=/usr/sbin/haproxy",
        "RootDirectory=/srv/jail",
        "BindReadOnlyPaths=/srv/haproxy:/etc/haproxy",
    ] {
        let host = debian(EXAMPLE).with(DROP_IN, &format!("[Service]\n{lines}\n"));
        assert_eq!(after_reload(&host), CfgLoadState::Unknown(HaproxyCfgUncertainty::Guessed), "{lines}");
        assert_eq!(before_reload(&host), CfgLoadState::Unknown(HaproxyCfgUncertainty::Guessed), "{lines}");
        assert_eq!(checksum(&host), None, "{lines}");
    }
}

#[test]
fn every_spelling_of_the_unit_finds_all_files() {
    let expected = checksum(&with_directory(debian(EXAMPLE)));
    assert!(expected.is_some() && expected != checksum(&debian(EXAMPLE)));
    for lines in [
        "ExecStart=-/opt/haproxy-3.0 -f '/etc/haproxy/haproxy.cfg' \\\r\n# why\r\n  -f \"/etc/haproxy/conf.d/\"",
        "Environment=DIR=/etc/haproxy\nExecStart = /usr/sbin/haproxy -f ${CONFIG} -f ${DIR}/conf.d",
        "ExecStart=/usr/sbin/haproxy -- $CONFIG /etc/haproxy/conf.d/a.cfg",
        "EnvironmentFile=\nEnvironment=\"EXTRAOPTS=-f /etc/haproxy/conf.d\"",
    ] {
        let host = with_directory(debian(EXAMPLE)).with(VARIABLES, "EXTRAOPTS=\n").with(
            DROP_IN,
            &format!("[Service]\nExecStart=\n{}\n{lines}\n", DEBIANS_UNIT.lines().last().unwrap()),
        );
        assert_eq!(checksum(&host), expected, "{lines}");
    }
}

#[test]
fn a_visible_process_has_to_see_the_same_files() {
    let host = debian(EXAMPLE).with("proc/7/cmdline", "haproxy\0-f\0/etc/haproxy/haproxy.cfg\0");
    // The link leads to this machine's root directory, which does not have the fake host's file.
    symlink("/", host.path("proc/7/root")).unwrap();
    assert_eq!(after_reload(&host), CfgLoadState::Unknown(HaproxyCfgUncertainty::Guessed));
    std::fs::remove_file(host.path("proc/7/root")).unwrap();
    symlink("/var/lib/haproxy", host.path("proc/7/root")).unwrap();
    assert_eq!(after_reload(&host), CfgLoadState::Yes, "a worker in its chroot");
}

#[test]
fn a_check_of_a_new_file_is_no_haproxy() {
    let host = debian(EXAMPLE)
        .with("proc/7/cmdline", "haproxy\0-c\0-f\0/srv/new.cfg\0")
        .with("srv/new.cfg", &format!("{EXAMPLE}backend new\n"));
    assert_eq!(checksum(&host), checksum(&debian(EXAMPLE)));
}

#[test]
fn the_unit_has_to_run_with_its_present_settings() {
    let host = with_directory(debian(EXAMPLE)).with(DROP_IN, "[Service]\nLimitNOFILE=9999\n");
    std::fs::create_dir_all(host.path("run/systemd/units")).unwrap();
    assert_eq!(after_reload(&host), CfgLoadState::Unknown(HaproxyCfgUncertainty::UnitStopped));
    assert_eq!(haproxy::inspect(&host.root(), &health(), None).loaded, CfgLoadState::NoProcess);

    symlink("0123abcd", host.path("run/systemd/units/invocation:haproxy.service")).unwrap();
    let write = |path: &str| File::open(host.path(path)).unwrap().set_modified(far_future()).unwrap();
    write(DROP_IN);
    assert_eq!(after_reload(&host), CfgLoadState::Yes, "the drop-in sets no argument");
    for path in [VARIABLES, UNIT] {
        write(path);
        assert_eq!(
            after_reload(&host),
            CfgLoadState::Unknown(HaproxyCfgUncertainty::UnitChanged(format!("/{path}")))
        );
    }
}

#[test]
fn a_unit_may_write_its_own_variables_as_it_starts() {
    for (lines, file, delay_s, is_known) in [
        ("ExecStartPre=/opt/zone", VARIABLES, 2, true),
        ("ExecStartPre=/opt/zone", VARIABLES, 600, false),
        ("ExecStartPre=/opt/zone\nEnvironment=ZONE=a", DROP_IN, 2, false),
        ("", VARIABLES, 2, false),
    ] {
        let host = with_directory(debian(EXAMPLE)).with(DROP_IN, &format!("[Service]\n{lines}\n"));
        std::fs::create_dir_all(host.path("run/systemd/units")).unwrap();
        let link = host.path("run/systemd/units/invocation:haproxy.service");
        symlink("0123abcd", &link).unwrap();
        let written = link.symlink_metadata().unwrap().modified().unwrap() + Duration::from_secs(delay_s);
        File::open(host.path(file)).unwrap().set_modified(written).unwrap();
        assert_eq!(after_reload(&host) == CfgLoadState::Yes, is_known, "{lines} {delay_s}");
    }
}

#[test]
fn a_subdirectory_is_no_file_of_haproxy() {
    let host = with_directory(debian(EXAMPLE)).with("etc/haproxy/conf.d/old.cfg/a.cfg", "backend old\n");
    assert_eq!(after_reload(&host), CfgLoadState::Yes);
}

#[test]
fn a_wrapper_passes_its_files_on() {
    for command in [
        "/usr/bin/nice -n 1 -- /usr/sbin/haproxy -Ws -f /etc/haproxy/site.cfg",
        "/bin/sh -c \"exec /usr/sbin/haproxy -Ws ${OPTIONS} \"",
    ] {
        let host = haproxy_host("bind :80", &[])
            .with(UNIT, &format!("[Service]\nExecStart={command}\n"))
            .with(VARIABLES, "OPTIONS=\"-f /etc/haproxy/site.cfg\"\n")
            .with("usr/sbin/haproxy", "frontend program\n bind :82\n")
            .with("etc/haproxy/site.cfg", "frontend site\n bind :81\n");
        let ports = haproxy::ports(&host.root()).unwrap();
        assert_eq!(Vec::from_iter(ports.into_iter().flatten()), [81], "{command}");
    }
}

/// Runs `work` without root's right to read any file.
fn unprivileged<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let run = || {
        if rustix::process::geteuid().is_root() {
            set_thread_uid(Uid::from_raw(65_534)).unwrap();
        }
        work()
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}

#[test]
fn whatever_vipd_may_not_read_is_named_with_its_remedy() {
    for path in [
        FILE,
        "etc/haproxy",
        "etc/haproxy/conf.d",
        "etc/haproxy/conf.d/a.cfg",
        VARIABLES,
        UNIT,
        DROP_INS,
        DROP_IN,
    ] {
        let host = with_directory(debian(EXAMPLE)).with(DROP_IN, "[Service]\n");
        let set_mode = |path: &str, mode| {
            std::fs::set_permissions(host.path(path), Permissions::from_mode(mode)).unwrap()
        };
        let opened = std::process::Command::new("chmod").args(["-R", "a+rX"]).arg(host.path("")).status();
        assert!(opened.unwrap().success());
        set_mode(path, 0);
        let (loaded, at_install) =
            unprivileged(|| (after_reload(&host), haproxy::unknown_under_unit(&host.root())));
        assert_eq!(loaded, CfgLoadState::Unknown(HaproxyCfgUncertainty::Closed(vec![format!("/{path}")])));
        assert_eq!(at_install, loaded.finding());
        assert!(at_install.unwrap().mend.contains(&format!("chgrp haproxy /{path} &&")), "{path}");
        set_mode(path, 0o755);
        assert_eq!(unprivileged(|| after_reload(&host)), CfgLoadState::Yes, "{path}");
    }
}

#[test]
fn the_checksum_covers_what_haproxy_reads() {
    let usual = checksum(&with_directory(debian(EXAMPLE))).unwrap();
    let with = |path: &str, text: &str| checksum(&with_directory(debian(EXAMPLE)).with(path, text)).unwrap();
    let from_windows = format!("\u{feff}{}", EXAMPLE.split_at(EXAMPLE.find("\nglobal").unwrap() + 1).1);
    assert_eq!(with(FILE, &from_windows.replace('\n', "\r\n")), usual);
    assert_eq!(with("etc/haproxy/conf.d/.old.cfg", "backend old\n"), usual);
    assert_eq!(with("etc/haproxy/conf.d/a.cfg.old", "backend old\n"), usual);
    assert_eq!(with("etc/sysconfig/haproxy", "ZONE=b\n"), usual);
    assert_ne!(with("etc/haproxy/conf.d/a.cfg", "backend b\n"), usual);
}
