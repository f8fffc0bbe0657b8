//! If something that vipd needs is missing at its start, vipd waits for it and needs no restart.

use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use crate::harness::config::VALID_CONFIG;
use crate::harness::lab::{BOUND, Lab, holds, text, until};
use crate::harness::status::others;

#[test]
#[ignore = "release: it tests stored data"]
fn a_start_waits_for_disk_space() {
    let lab = Lab::up_with_fault_points("room");
    let owner = lab.steady();
    let member = others(&owner)[0];
    lab.ok(&["stop", member, "--only", "vipd"]);
    lab.arm(member, "store.save", "error:28");
    lab.ok(&["start", member, "--only", "vipd"]);
    lab.wait_for_log(member, "free some space on that disk");
    lab.disarm(member, "store.save");
    lab.wait_for_status(&owner, "it is back", |s| s.state == "steady" && s.member(member).reachable);
}

/// The witness does not know its region either.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_witness_joins_without_imds() {
    let lab = Lab::up_with("region", &["--set", "members.az-c.witness=true"]);
    let first = lab.wait_for_status("az-a", "an owner", |s| s.owner.is_some()).owner.unwrap();
    lab.ok(&["stop", "az-c", "--only", "vipd"]);
    lab.ok(&["cut", "az-c", "--from", "imds"]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    lab.wait_for_status("az-c", "it follows the leader", |s| s.leader.as_ref() == Some(&first));
}

/// After exit code 2, systemd would not start vipd again. Without the pause, it would do so every two seconds.
#[test]
fn a_host_that_lacks_a_directory_is_tried_again() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, config) = (dir.path().join("notify"), dir.path().join("vipd.toml"));
    let notices = UnixDatagram::bind(&manager).unwrap();
    std::fs::write(&config, VALID_CONFIG.replace("DIR", config.join("data").to_str().unwrap())).unwrap();
    let vipd = || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
        command.arg("--config").arg(&config).stderr(Stdio::null()).env_remove("NOTIFY_SOCKET");
        command
    };
    assert_eq!(vipd().status().unwrap().code(), Some(2));

    let mut running = vipd().env("NOTIFY_SOCKET", &manager).spawn().unwrap();
    let mut notice = [0; 1024];
    notices.set_read_timeout(Some(BOUND)).unwrap();
    let length = notices.recv(&mut notice).unwrap();
    let (said, failed_at) = (text(&notice[..length]), Instant::now());
    assert!(said.starts_with("STATUS=cannot start: the data directory"), "{said}");
    assert_eq!(running.wait().unwrap().code(), Some(1));
    assert!(failed_at.elapsed().as_secs() >= 5);
    notices.set_nonblocking(true).unwrap();
    assert!(notices.recv(&mut notice).is_err(), "vipd has looked in silence");
}

/// An operator's `systemctl start` joins the start that is under way, so that start has to read the corrected file.
#[test]
fn a_waiting_start_reads_a_changed_file() {
    let dir = tempfile::tempdir().unwrap();
    let (manager, config) = (dir.path().join("notify"), dir.path().join("vipd.toml"));
    let notices = UnixDatagram::bind(&manager).unwrap();
    std::fs::write(&config, VALID_CONFIG.replace("DIR", config.join("data").to_str().unwrap())).unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
    command.arg("--config").arg(&config).env("NOTIFY_SOCKET", &manager).stderr(Stdio::piped());
    let vipd = command.spawn().unwrap();
    notices.set_read_timeout(Some(BOUND)).unwrap();
    notices.recv(&mut [0; 1024]).unwrap();
    vipd_config::file::replace(&config, b"nonsense = 1\n").unwrap();
    let output = vipd.wait_with_output().unwrap();
    assert!(output.status.code() == Some(2) && text(&output.stderr).contains("nonsense"), "{output:?}");
}

/// vipd goes on in the same process, so neither an exit nor a pause lies between the repair and the start.
#[test]
fn a_start_goes_on_once_the_host_has_the_port() {
    let lab = Lab::up("lateport");
    let owner = lab.steady();
    let member = others(&owner)[0];
    let port = "0.0.0.0:7401";
    lab.ok(&["stop", member, "--only", "vipd"]);
    let squatter = lab.in_namespace(member, || std::net::TcpListener::bind(port).unwrap());
    let (mut vipd, _notices) = start_as_systemd_does(&lab, member);
    let says = |words: &str| {
        let answer = lab.vipctl(member, &["history"]);
        let said = text(&answer.stdout) + &text(&answer.stderr);
        holds(said.contains(words), || said)
    };
    until("vipctl names the port", BOUND, || says("another process listens"));
    drop(squatter);
    until("vipd has the port", BOUND, || holds(says("another process listens").is_err(), String::new));
    assert!(
        vipd.try_wait().unwrap().is_none()
            && lab.in_namespace(member, || std::net::TcpListener::bind(port)).is_err()
    );
    vipd.kill().unwrap();
    vipd.wait().unwrap();
}

/// The revocation is only in the data directory, whose volume is mounted after vipd has started.
#[test]
fn a_late_data_directory_keeps_its_revocations() {
    let lab = Lab::up("latevolume");
    lab.steady();
    let list = lab.give_own_file("az-a", "crl.pem");
    lab.certs(&["revoke", "operator", "lab"]);
    std::fs::copy(lab.ca_copy().join("crl.pem"), &list).unwrap();
    let data = lab.dir.join("az-c/data");
    let history = || std::fs::read(data.join("revocation-history.pem")).ok();
    let before = history();
    lab.reload("az-a");
    until("az-c has saved the list", BOUND, || holds(history() != before, String::new));
    lab.ok(&["stop", "all", "--only", "vipd"]);

    let (unmounted, volume) = (lab.dir.join("unmounted"), lab.dir.join("volume"));
    std::fs::rename(&data, &unmounted).unwrap();
    std::os::unix::fs::symlink(&volume, &data).unwrap();
    let (mut vipd, notices) = start_as_systemd_does(&lab, "az-c");
    notices.recv(&mut [0; 1024]).unwrap();
    std::fs::rename(&unmounted, &volume).unwrap();
    until("az-c refuses the operator", BOUND, || lab.refuses_operator("az-c"));
    vipd.kill().unwrap();
    vipd.wait().unwrap();
}

/// Returns the member's vipd, and the socket that receives its notices.
fn start_as_systemd_does(lab: &Lab, member: &str) -> (Child, UnixDatagram) {
    let manager = lab.dir.join("notify");
    let notices = UnixDatagram::bind(&manager).unwrap();
    notices.set_read_timeout(Some(BOUND)).unwrap();
    let config = lab.dir.join(member).join("vipd.toml");
    let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
    command.arg("--config").arg(config).env("NOTIFY_SOCKET", &manager).stderr(Stdio::null());
    (lab.in_namespace(member, || command.spawn().unwrap()), notices)
}

/// cloud-init writes the file after the package has started vipd.
#[test]
fn a_late_configuration_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let manager = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    let config = dir.path().join("vipd.toml");
    let start = |is_under_systemd: bool| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
        command.arg("--config").arg(&config).stderr(Stdio::piped()).env_remove("NOTIFY_SOCKET");
        if is_under_systemd {
            command.env("NOTIFY_SOCKET", dir.path().join("notify"));
        }
        command.spawn().unwrap()
    };
    // Without systemd, a missing file is an error at once.
    let output = start(false).wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2));

    let mut vipd = start(true);
    let mut said = std::io::BufReader::new(vipd.stderr.take().unwrap());
    let mut line = String::new();
    std::io::BufRead::read_line(&mut said, &mut line).unwrap();
    assert!(line.contains("vipd.toml") && line.contains("waiting"), "{line}");
    // vipd reports the file's errors once the file exists.
    std::fs::write(&config, "nonsense = 1\n").unwrap();
    let ended =
        until("it has read the file", BOUND, || vipd.try_wait().unwrap().ok_or("it waits".to_owned()));
    std::io::Read::read_to_string(&mut said, &mut line).unwrap();
    assert!(ended.code() == Some(2) && line.contains("nonsense"), "{ended}: {line}");
    drop(manager);
}

/// A secrets agent writes the key after the package has started vipd.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_late_key_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let manager = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    let (config, place) = (dir.path().join("vipd.toml"), dir.path().display());
    for file in ["ca.pem", "az-a.pem"] {
        std::fs::write(dir.path().join(file), "none yet").unwrap();
    }
    let files = format!("ca = \"{place}/ca.pem\"\ncert = \"{place}/az-a.pem\"\nkey = \"{place}/az-a.key\"");
    let text = VALID_CONFIG.replace("DIR", &format!("{place}/data")).replace("insecure = true", &files);
    std::fs::write(&config, text).unwrap();
    let mut vipd = Command::new(env!("CARGO_BIN_EXE_vipd"))
        .arg("--config")
        .arg(&config)
        .env("NOTIFY_SOCKET", dir.path().join("notify"))
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = std::io::BufReader::new(vipd.stderr.take().unwrap());
    let mut line = String::new();
    std::io::BufRead::read_line(&mut said, &mut line).unwrap();
    assert!(line.contains("az-a.key") && line.contains("waiting"), "{line}");
    // The agent first creates an empty file with the right mode.
    let key = dir.path().join("az-a.key");
    std::fs::write(&key, "").unwrap();
    std::fs::set_permissions(&key, std::fs::Permissions::from_mode(0o600)).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(vipd.try_wait().unwrap(), None, "it waits for the text");
    // ca.pem contains no certificate. vipd reports that once all three files have content.
    std::fs::write(&key, "nonsense").unwrap();
    let ended =
        until("it has read the file", BOUND, || vipd.try_wait().unwrap().ok_or("it waits".to_owned()));
    std::io::Read::read_to_string(&mut said, &mut line).unwrap();
    assert!(ended.code() == Some(2) && line.contains("tls.ca"), "{ended}: {line}");
    drop(manager);
}

/// vipd gives up waiting after a minute. It exits with 1, because systemd would not restart it after exit code 2.
#[test]
#[ignore = "release: it waits for a minute"]
fn a_configuration_that_stays_missing_exits_1() {
    let dir = tempfile::tempdir().unwrap();
    let manager = UnixDatagram::bind(dir.path().join("notify")).unwrap();
    let mut vipd = Command::new(env!("CARGO_BIN_EXE_vipd"))
        .arg("--config")
        .arg(dir.path().join("vipd.toml"))
        .env("NOTIFY_SOCKET", dir.path().join("notify"))
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    assert_eq!(vipd.wait().unwrap().code(), Some(1));
    drop(manager);
}
