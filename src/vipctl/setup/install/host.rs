//! Runs the pre-installation checks on this host, and starts vipd.

use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use nix::unistd::Group;
use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use vipctl_common::error::{CliError, CliErrorCode, CliErrorKind};
use vipd_api::advice::CANNOT_START;
use vipd_config::HealthConfig;
use vipd_config::bundle::{BlueprintHost, InstallBundle};
use vipd_doctor_checks::finding::FindingLevel;
use vipd_doctor_checks::host::{self, FilesystemRoot};
use vipd_doctor_checks::{haproxy, health};
use vipd_model::Vip;
use vipd_net::survey::{self, HostNetworkSnapshot};

/// How long HAProxy's socket may take to answer.
const SOCKET_WAIT: Duration = Duration::from_secs(2);

/// How often systemd is asked about a vipd that is starting.
const STATUS_INTERVAL: Duration = Duration::from_millis(250);

/// The Unix groups in vipd.service.
const UNIT_GROUPS: [&str; 3] = ["haproxy", "vipd-tls", "vipd-view"];

/// The id of a user and a group that own no file, like the unit's dynamic user.
const NOBODY: u32 = 65_534;

/// Checks that the bundle is for this host, and that this process may install it.
pub(super) async fn check(bundle: &InstallBundle) -> Result<HostNetworkSnapshot, CliError> {
    let network = survey::network().await.map_err(|error| {
        CliError::new(
            CliErrorKind::Failed,
            format!("this host's addresses and ports cannot be listed: {error}"),
            "modprobe tcp_diag",
        )
    })?;
    let is_here = |host: &&BlueprintHost| network.addresses.contains(&host.address.into());
    if let Some(host) = bundle.blueprint.host(&bundle.member).filter(|host| !is_here(host)) {
        let cause = format!(
            "the bundle is for {} at {}, and this host does not have that address",
            host.name, host.address
        );
        let next = match bundle.blueprint.hosts.iter().find(is_here) {
            Some(here) => format!("take {}.bundle", here.name),
            None => format!("run this on {}", host.address),
        };
        return Err(CliError::new(CliErrorKind::Refused, cause, next));
    }
    if !rustix::process::geteuid().is_root() {
        return Err(CliError::new(
            CliErrorKind::Refused,
            "only root may install a member",
            "run it with sudo",
        ));
    }
    Ok(network)
}

/// Returns the id of the Unix group that may read the member's private key.
pub(super) fn key_group() -> Result<u32, CliError> {
    group_id("vipd-tls").ok_or_else(|| {
        CliError::new(
            CliErrorKind::Refused,
            "this host has no group vipd-tls",
            "install the package of vipd first",
        )
    })
}

pub(super) fn group_id(name: &str) -> Option<u32> {
    Some(Group::from_name(name).ok()??.gid.as_raw())
}

/// Fails if HAProxy would not accept connections to the VIPs. Less serious findings are returned as warnings.
pub(super) fn check_haproxy(network: &HostNetworkSnapshot, vips: &[Vip]) -> Result<Vec<String>, CliError> {
    let root = FilesystemRoot::new("/");
    let mut warnings = Vec::new();
    let files = as_vipd(|| haproxy::unknown_under_unit(&root)).flatten();
    for found in
        haproxy::bind(&root, network, vips).into_iter().chain(files).chain(host::rp_filter(&root, vips))
    {
        match found.level {
            FindingLevel::Fail => {
                return Err(CliError::new(CliErrorKind::Refused, found.finding, found.mend));
            }
            FindingLevel::Warn => warnings.push(format!("{}: {}", found.finding, found.mend)),
            FindingLevel::Ok => {}
        }
    }
    Ok(warnings)
}

/// Runs `work` on a thread that has the permissions of vipd's unit, because root may read any file. Returns `None` if the kernel
/// refuses that.
fn as_vipd<T: Send>(work: impl FnOnce() -> T + Send) -> Option<T> {
    let groups: Vec<Gid> = UNIT_GROUPS.into_iter().filter_map(group_id).map(Gid::from_raw).collect();
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            set_thread_groups(&groups).ok()?;
            set_thread_gid(Gid::from_raw(NOBODY)).ok()?;
            set_thread_uid(Uid::from_raw(NOBODY)).ok()?;
            Some(work())
        });
        thread.join().ok()?
    })
}

/// Returns a warning if HAProxy does not bind a wildcard address. This is not an error, because HAProxy may explicitly
/// bind the secondary addresses that the Elastic IPs map to. Only a running vipd knows those addresses.
pub(super) fn missing_wildcard(network: &HostNetworkSnapshot) -> Option<String> {
    let arbitrary: Vip = "192.0.2.1/32".parse().ok()?;
    let findings = haproxy::bind(&FilesystemRoot::new("/"), network, &[arbitrary]);
    findings.iter().any(|found| found.level == FindingLevel::Fail).then(|| {
        "HAProxy binds no wildcard address, and the Elastic IPs arrive on this host's secondary addresses: write \
         bind *:PORT in haproxy.cfg"
            .to_owned()
    })
}

/// Returns a warning if the operator still has to set `health.required_backends`. Only the first member with HAProxy warns,
/// so that a rollout shows the warning once.
pub(super) async fn undeclared_backends(bundle: &InstallBundle, config: &HealthConfig) -> Option<String> {
    if bundle.blueprint.hosts.iter().find(|host| !host.is_witness)?.name != bundle.member {
        return None;
    }
    let found = health::undeclared_backends(&vipd_health::propose_backends(config).await?);
    Some(format!("{}, so {}. In group.toml, {}. Then run vipctl init", found.finding, found.why, found.mend))
}

/// Returns the first HAProxy runtime socket that responds and is accessible to vipd's systemd unit.
pub(super) async fn haproxy_socket(named: Option<&str>) -> Result<String, CliError> {
    let candidates =
        named.map_or_else(|| haproxy::sockets(&FilesystemRoot::new("/")), |path| vec![path.to_owned()]);
    let mut problems = Vec::new();
    for path in candidates {
        match try_socket(&path).await {
            Ok(()) => return Ok(path),
            Err(why) => problems.push(format!("{path} {why}")),
        }
    }
    let why = if problems.is_empty() {
        "its configuration has none with a path".to_owned()
    } else {
        problems.join("; ")
    };
    // Suggest a directory that exists. Debian has `/run/haproxy`, but RHEL has only `/var/lib/haproxy`.
    let dir = if Path::new("/run/haproxy").is_dir() { "/run/haproxy" } else { "/var/lib/haproxy" };
    let path = unused_socket(Path::new(dir));
    let path = path.display();
    let naming =
        if named.is_some() { format!(", and install with --haproxy-socket {path}") } else { String::new() };
    let next = format!(
        "add this line to the section global of haproxy.cfg, reload or start HAProxy{naming}: stats socket {path} group \
         haproxy mode 660 level user"
    );
    let error =
        CliError::new(CliErrorKind::Refused, format!("vipd needs a runtime socket of HAProxy: {why}"), next);
    Err(CliError { code: named.map(|_| CliErrorCode::NeedsSocket(path.to_string())), ..error })
}

/// Returns a path in `dir` for a new socket. An existing socket will not do, because it keeps its mode and its group
/// through a reload of HAProxy.
fn unused_socket(dir: &Path) -> PathBuf {
    let mut path = dir.join("admin.sock");
    let mut name = "vipd".to_owned();
    while path.symlink_metadata().is_ok() {
        path = dir.join(format!("{name}.sock"));
        name += ".new";
    }
    path
}

async fn try_socket(path: &str) -> Result<(), String> {
    let ask = async {
        let mut stream = UnixStream::connect(path).await?;
        stream.write_all(b"show info\n").await?;
        let mut start = [0; 5];
        stream.read_exact(&mut start).await.map(|_| start)
    };
    match tokio::time::timeout(SOCKET_WAIT, ask).await {
        Ok(Ok(start)) if start == *b"Name:" => {}
        Ok(Err(error)) => return Err(format!("does not answer: {error}")),
        Ok(Ok(_)) | Err(_) => return Err("does not answer as HAProxy does".to_owned()),
    }
    let file = std::fs::metadata(path).map_err(|error| error.to_string())?;
    let may_write = if Some(file.gid()) == group_id("haproxy") { 0o020 } else { 0o002 };
    if file.mode() & may_write == 0 { Err("is closed to the group haproxy".to_owned()) } else { Ok(()) }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SystemdUnitState {
    Running,
    /// systemd keeps trying to start vipd.
    Starting,
    Stopped,
}

pub(super) fn unit() -> SystemdUnitState {
    match systemctl(&["show", "--property=ActiveState", "--value", "vipd"]).unwrap_or_default().trim() {
        "active" | "reloading" => SystemdUnitState::Running,
        "activating" => SystemdUnitState::Starting,
        _ => SystemdUnitState::Stopped,
    }
}

/// Checks the installed files, applies them with `systemctl reload` or `restart`, and enables vipd at boot.
pub(super) fn activate(verb: &'static str) -> Result<(), CliError> {
    try_activate(verb).map_err(|why| {
        CliError::new(
            CliErrorKind::Failed,
            format!("{why}; the files are put back"),
            "journalctl -u vipd -n 30 shows more",
        )
    })
}

fn try_activate(verb: &'static str) -> Result<(), String> {
    // As in the unit's own check, this variable says that vipd runs and needs nothing new from the host.
    let main_pid = (verb == "reload").then_some(("MAINPID", "0"));
    output_of(Command::new("vipd").arg("--check").envs(main_pid))?;
    systemctl(&["daemon-reload"])?;
    start(verb)?;
    systemctl(&["enable", "vipd"]).map(drop)
}

/// Runs `systemctl VERB vipd`. Fails as soon as a new vipd says that it cannot start, which is seconds before its second try.
fn start(verb: &'static str) -> Result<(), String> {
    let show = || systemctl(&["show", "--property=InvocationID,StatusText", "vipd"]).unwrap_or_default();
    let before = show();
    let (done, result) = mpsc::channel();
    std::thread::spawn(move || done.send(systemctl(&[verb, "vipd"])));
    loop {
        match result.recv_timeout(STATUS_INTERVAL) {
            Err(RecvTimeoutError::Timeout) => {}
            ended => return ended.map_err(|error| error.to_string())?.map(drop),
        }
        let now = show();
        let mut texts = now.lines().filter_map(|line| line.strip_prefix("StatusText="));
        if now != before
            && let Some(text) = texts.find(|text| text.starts_with(CANNOT_START))
        {
            return Err(format!("vipd {text}"));
        }
    }
}

/// Returns vipd to its earlier state after a failed installation. Errors are ignored, because the
/// installation's error is the one to report.
pub(super) fn restore(before: SystemdUnitState) {
    // A vipd that could not start may not have exited yet.
    if before == SystemdUnitState::Stopped || unit() != SystemdUnitState::Running {
        let _ = systemctl(&["stop", "vipd"]);
    }
    let _ = systemctl(&["reset-failed", "vipd"]);
    let _ = match before {
        SystemdUnitState::Running => systemctl(&["start", "vipd"]),
        SystemdUnitState::Starting => systemctl(&["start", "--no-block", "vipd"]),
        SystemdUnitState::Stopped => return,
    };
}

fn systemctl(arguments: &[&str]) -> Result<String, String> {
    output_of(Command::new("systemctl").args(arguments))
}

/// Runs `command`, and returns its standard output or an error message.
pub(crate) fn output_of(command: &mut Command) -> Result<String, String> {
    let words: Vec<&OsStr> = [command.get_program()].into_iter().chain(command.get_args()).collect();
    let line = words.join(OsStr::new(" "));
    let failed = |why: &str| format!("{} failed: {}", line.display(), why.trim());
    let output = command.output().map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(&String::from_utf8_lossy(&output.stderr)));
    }
    Ok(String::from_utf8_lossy_owned(output.stdout))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_socket_does_not_exist_yet() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["admin.sock", "vipd.sock", "vipd.new.sock"] {
            assert_eq!(unused_socket(dir.path()), dir.path().join(name));
            std::fs::write(dir.path().join(name), "").unwrap();
        }
    }
}
