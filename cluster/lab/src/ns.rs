//! Creates and enters network namespaces, and finds the processes in them.
//!
//! Only the calling thread enters a namespace, not the whole process, and its child processes inherit the namespace. So
//! the lab does not need `ip netns exec` as a wrapper, and the pid of a child is that of the program itself.

use std::fmt::Display;
use std::fs::File;
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, bail};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Where `ip netns` keeps a namespace.
pub fn path(ns: &str) -> PathBuf {
    Path::new("/run/netns").join(ns)
}

/// Returns true if `ip netns add` has created the namespace.
pub fn exists(ns: &str) -> bool {
    path(ns).exists()
}

/// Moves the calling thread into the namespace permanently.
pub fn enter(ns: &str) -> anyhow::Result<()> {
    let file =
        File::open(path(ns)).with_context(|| format!("no network namespace {ns} (vip-lab up makes it)"))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network)).with_context(|| {
        format!("cannot enter the network namespace {ns} (this needs root, or unshare -rnm)")
    })
}

/// Runs `work` inside the namespace on a thread of its own, and waits for it.
pub fn within<T: Send>(ns: &str, work: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
    let run = || enter(ns).and_then(|()| work());
    match std::thread::scope(|scope| scope.spawn(run).join()) {
        Ok(result) => result,
        Err(_) => bail!("the thread in namespace {ns} panicked"),
    }
}

/// Runs `ip -batch` in the namespace `ns`, or in the current one if `ns` is `None`.
pub fn ip(ns: Option<&str>, batch: &str) -> anyhow::Result<()> {
    let mut command = Command::new("ip");
    if let Some(ns) = ns {
        command.args(["-n", ns]);
    }
    let lines = batch.split_inclusive('\n').filter(|line| !line.contains("::") || has_ipv6());
    run_with_input(command.args(["-batch", "-"]), &lines.collect::<String>())
}

/// A kernel with `ipv6.disable=1` gets a lab without IPv6 addresses, routes and rules.
fn has_ipv6() -> bool {
    Path::new("/proc/sys/net/ipv6").exists()
}

/// Runs `ip -6 -batch`. IPv6 needs its own batch, because all rules of a batch belong to one address family.
pub fn ip_v6(ns: &str, batch: &str) -> anyhow::Result<()> {
    if !has_ipv6() {
        return Ok(());
    }
    run_with_input(Command::new("ip").args(["-6", "-n", ns, "-batch", "-"]), batch)
}

/// Applies a ruleset atomically with `nft -f`, in the current thread's namespace.
pub fn nft(ruleset: &str) -> anyhow::Result<()> {
    run_with_input(Command::new("nft").args(["-f", "-"]), ruleset)
}

/// Returns the JSON output of `nft list WHAT` in the current thread's namespace.
pub fn nft_list(what: &str) -> anyhow::Result<serde_json::Value> {
    let output = Command::new("nft").args(["--json", "list"]).args(what.split(' ')).output();
    let output = output.context("cannot run nft (cluster/setup.sh installs it)")?;
    if !output.status.success() {
        bail!("nft list {what}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    serde_json::from_slice(&output.stdout).with_context(|| format!("nft list {what} printed no JSON"))
}

fn run_with_input(command: &mut Command, input: &str) -> anyhow::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {program} (cluster/setup.sh installs it)"))?;
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input.as_bytes()).with_context(|| format!("{program} closed its input"))?;
    }
    let output = child.wait_with_output()?;
    if !output.status.success() {
        bail!("{program}: {}\nin:\n{input}", String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(())
}

/// Writes one `/proc/sys/net` value of the calling thread's namespace. Does nothing if the kernel does not have it.
pub fn sysctl(key: &str, value: &str) -> anyhow::Result<()> {
    let path = Path::new("/proc/sys/net").join(key);
    if !path.exists() {
        return Ok(());
    }
    std::fs::write(&path, value).with_context(|| format!("cannot set {} to {value}", path.display()))
}

/// Writes a file below `/sys`. This uses `ip netns exec`, which mounts a sysfs that shows the namespace's interfaces.
pub fn sysfs(ns: &str, path: &str, value: impl Display) -> anyhow::Result<()> {
    run_with_input(
        Command::new("ip").args(["netns", "exec", ns, "tee", &format!("/sys/{path}")]),
        &value.to_string(),
    )
}

/// Returns true if this process runs in a user namespace. The test is that only the initial namespace maps every user
/// id.
pub fn is_in_user_namespace() -> bool {
    std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| !map.contains(&u32::MAX.to_string()))
}

/// The processes whose main thread is in the namespace.
pub fn processes(ns: &str) -> Vec<i32> {
    let Ok(wanted) = std::fs::metadata(path(ns)).map(|m| (m.dev(), m.ino())) else { return Vec::new() };
    let Ok(entries) = std::fs::read_dir("/proc") else { return Vec::new() };
    entries
        .flatten()
        .filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok())
        .filter(|pid| {
            std::fs::metadata(format!("/proc/{pid}/ns/net")).is_ok_and(|m| (m.dev(), m.ino()) == wanted)
        })
        .collect()
}
