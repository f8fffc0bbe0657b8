//! Brings a lab up, and takes it down.

use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::control::{Program, Request, Target, ask};
use crate::spec::{EC2_ADDRESS, Spec, VIP_PORT};
use crate::{conf, ns, tls, topology};

/// This file marks a lab's directory, so that the lab never empties any other directory.
const MARKER_FILE: &str = ".vip-lab";
/// How long the daemon and HAProxy may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes down any earlier lab of this name, and starts a new one. `program` is the current executable, which also runs
/// as the daemon.
pub fn up(spec: &Spec, program: &Path) -> anyhow::Result<Value> {
    if spec.vipd.enabled && !spec.vipd.path.exists() {
        bail!(
            "{} is not there; build it (cargo build), name another by --vipd, or use --no-vipd",
            spec.vipd.path.display()
        );
    }
    let left: Vec<_> = down(&spec.name, &spec.dir).into_iter().map(|e| format!("{e:#}")).collect();
    if !left.is_empty() {
        bail!("an earlier lab {} cannot be taken down: {}", spec.name, left.join("; "));
    }
    let result = build(spec, program);
    if result.is_err() {
        // Report the original error, and ignore those of the cleanup. The next `down` reports anything that is left.
        let log = std::fs::read_to_string(spec.dir.join("lab.log")).unwrap_or_default();
        down(&spec.name, &spec.dir);
        return result.context(if log.is_empty() {
            "the lab did not come up".into()
        } else {
            format!("lab.log says: {}", log.trim())
        });
    }
    result
}

fn build(spec: &Spec, program: &Path) -> anyhow::Result<Value> {
    prepare_dir(&spec.dir)?;
    for zone in &spec.zones {
        let dir = spec.member_dir(zone);
        std::fs::create_dir_all(&dir)?;
        // Only `vipd-faults` (see --vipd) reads this directory, which configures its fault points.
        std::fs::create_dir_all(dir.join("faults"))?;
        std::fs::write(dir.join("haproxy.cfg"), conf::haproxy(spec, zone))?;
        std::fs::write(dir.join("vipd.toml"), conf::vipd(spec, zone)?)?;
    }
    // Issue certificates even without vipd, because `start` may add it later. That needs vipctl, which is missing if
    // only the lab was built.
    let may_run_vipd = spec.vipd.enabled || spec.vipd.path.with_file_name("vipctl").exists();
    if may_run_vipd && !spec.is_insecure() {
        issue_certificates(spec)?;
    }
    if spec.vipd.ec2_tls {
        tls::make(&spec.dir, &EC2_ADDRESS.to_string())?;
    }
    spec.save()?;
    topology::create(spec)?;
    start_daemon(spec, program)?;
    ask(&spec.dir, &Request::Start(Target { member: "all".into(), only: Some(Program::Haproxy) }))?;
    wait_for_haproxy(spec)?;
    if spec.vipd.enabled {
        ask(&spec.dir, &Request::Start(Target { member: "all".into(), only: Some(Program::Vipd) }))?;
    }
    ask(&spec.dir, &Request::Status)
}

/// Issues certificates for the members, an operator and a viewer with `vipctl certs`, as an operator would.
fn issue_certificates(spec: &Spec) -> anyhow::Result<()> {
    let vipctl = spec.vipd.path.with_file_name("vipctl");
    let certs = |arguments: &[&str], out: Option<&Path>| {
        let mut command = Command::new(&vipctl);
        command.arg("certs").args(arguments).arg("--dir").arg(spec.pki_dir());
        if let Some(out) = out {
            command.arg("--out").arg(out);
        }
        let output = command.output().with_context(|| format!("cannot run {}", vipctl.display()))?;
        if !output.status.success() {
            bail!("vipctl certs {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
        }
        Ok(())
    };
    certs(&["init", "--cluster", &spec.cluster], None)?;
    for zone in &spec.zones {
        certs(&["issue", "member", &zone.member], Some(&spec.member_dir(zone)))?;
    }
    certs(&["issue", "operator", "lab"], None)?;
    // Create an empty revocation list, so that the configurations can name it from the start.
    certs(&["revoke"], None)?;
    certs(&["issue", "viewer", "lab"], None)
}

/// Rewrites the members' configurations from `spec`. It neither reloads nor restarts the processes.
pub fn reconfigure(spec: &Spec) -> anyhow::Result<()> {
    for zone in &spec.zones {
        std::fs::write(spec.member_dir(zone).join("vipd.toml"), conf::vipd(spec, zone)?)?;
    }
    spec.save()
}

fn prepare_dir(dir: &Path) -> anyhow::Result<()> {
    if dir.exists() {
        let ours = dir.join(MARKER_FILE).exists();
        if !ours && std::fs::read_dir(dir)?.next().is_some() {
            bail!("{} is not empty and no lab's directory; name another by --dir", dir.display());
        }
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() { std::fs::remove_dir_all(&path)? } else { std::fs::remove_file(&path)? }
        }
    }
    std::fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
    Ok(std::fs::write(dir.join(MARKER_FILE), "")?)
}

fn start_daemon(spec: &Spec, program: &Path) -> anyhow::Result<()> {
    let log = std::fs::File::create(spec.dir.join("lab.log"))?;
    let mut command = Command::new(program);
    command.args(["--name", &spec.name, "--dir"]).arg(&spec.dir).arg("serve");
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    // Give the daemon its own process group, so that ^C at the terminal stops only the command and not the lab.
    let mut child = command.process_group(0).spawn().context("cannot start the lab's daemon")?;
    std::fs::write(spec.dir.join("lab.pid"), format!("{}\n", child.id()))?;
    wait_until("the lab's daemon", || {
        if let Some(status) = child.try_wait()? {
            bail!("the lab's daemon ended: {status}");
        }
        Ok(ask(&spec.dir, &Request::Ping).is_ok())
    })
}

fn wait_for_haproxy(spec: &Spec) -> anyhow::Result<()> {
    for zone in &spec.zones {
        let socket = spec.member_dir(zone).join("haproxy.sock");
        let address = std::net::SocketAddr::from((zone.ip, VIP_PORT));
        ns::within(&zone.ns, || {
            wait_until(&format!("HAProxy of {} (see haproxy.log)", zone.member), || {
                Ok(TcpStream::connect(address).is_ok() && UnixStream::connect(&socket).is_ok())
            })
        })?;
    }
    Ok(())
}

/// Polls `ready` every few milliseconds, for at most `START_TIMEOUT`.
fn wait_until(what: &str, mut ready: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    let start = Instant::now();
    while !ready()? {
        if start.elapsed() > START_TIMEOUT {
            bail!("{what} is not ready after {} s", START_TIMEOUT.as_secs());
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    Ok(())
}

/// Terminates the lab's processes and deletes its namespaces, but keeps the logs. Continues after errors, and returns
/// them all.
pub fn down(name: &str, dir: &Path) -> Vec<anyhow::Error> {
    let mut errors = Vec::new();
    // Let the daemon kill its children. If it is gone, the remaining processes are found through their namespaces
    // below.
    let asked = dir.join("control.sock").exists() && ask(dir, &Request::Shutdown).is_ok();
    let namespaces = match namespaces(name) {
        Ok(list) => list,
        Err(error) => return vec![error],
    };
    let start = Instant::now();
    // Give the daemon a second to exit by itself, which is ample.
    while asked
        && start.elapsed() < Duration::from_secs(1)
        && namespaces.iter().any(|ns| !other_processes(ns).is_empty())
    {
        std::thread::sleep(Duration::from_millis(5));
    }
    for ns in &namespaces {
        if let Err(error) = kill_processes(ns) {
            errors.push(error);
        }
    }
    for ns in &namespaces {
        if let Err(error) = ns::ip(None, &format!("netns del {ns}\n")) {
            errors.push(error);
        }
    }
    if dir.join(MARKER_FILE).exists() {
        for file in ["lab.json", "lab.pid", "control.sock"] {
            let _ = std::fs::remove_file(dir.join(file));
        }
    }
    errors
}

/// Finds the namespaces by name, so that a lab whose state is lost can be taken down too.
fn namespaces(name: &str) -> anyhow::Result<Vec<String>> {
    let Ok(entries) = std::fs::read_dir("/run/netns") else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    for entry in entries {
        let ns = entry?.file_name().to_string_lossy().into_owned();
        let suffix = ns.strip_prefix(name).and_then(|rest| rest.strip_prefix('-'));
        if suffix.is_some_and(is_host) {
            found.push(ns);
        }
    }
    found.sort();
    Ok(found)
}

/// Returns true if a lab can have a host of this name.
fn is_host(name: &str) -> bool {
    let letter = name.trim_prefix("client-");
    matches!(name, "router" | "client" | "internet") || matches!(letter.as_bytes(), [b'a'..=b'h'])
}

fn other_processes(ns: &str) -> Vec<i32> {
    let own = i32::try_from(std::process::id()).unwrap_or(0);
    ns::processes(ns).into_iter().filter(|pid| *pid != own).collect()
}

/// Sends SIGKILL until no process is left, because a dying one may have just started another.
fn kill_processes(ns: &str) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        let left = other_processes(ns);
        if left.is_empty() {
            return Ok(());
        }
        if start.elapsed() > Duration::from_secs(5) {
            bail!("processes {left:?} in {ns} do not die");
        }
        for pid in left.into_iter().filter_map(Pid::from_raw) {
            let _ = kill_process(pid, Signal::KILL);
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}
