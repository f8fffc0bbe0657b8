//! A container with systemd, booted for one test. Its root is an in-memory overlay on this machine's file system, so
//! whatever a test installs or breaks disappears with it.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use vipd_testkit::tool::tool;

use crate::harness::tools::{BOUND, holds, run, text, until};

/// Boots the container. `$0` is an empty directory, and `$@` are nspawn's network options. The mounts are in this
/// shell's own namespace, so they disappear when it exits. The boot target starts none of this machine's units.
const BOOT: &str = r#"
set -e
for cgroup in $CGROUPS; do
    mkdir "$cgroup"
    echo $$ >"$cgroup/cgroup.procs"
done
mount -t tmpfs tmpfs "$0"
mkdir "$0/up" "$0/work" "$0/root"
# A whiteout hides this machine's /run. Deleting its files would race with other hosts that boot.
mknod "$0/up/run" c 0 0
mount -t overlay overlay -o "lowerdir=/,upperdir=$0/up,workdir=$0/work" "$0/root"
mkdir -m 755 "$0/root/run"
rm -rf "$0"/root/etc/systemd/system/*.wants
# Otherwise each installation of the package would index all manual pages of this machine.
rm -f "$0/root/var/lib/man-db/auto-update"
printf '[Unit]\nDescription=Nothing by itself\n' >"$0/root/etc/systemd/system/nothing.target"
# nspawn exits with 133 when the host reboots.
until systemd-nspawn --quiet --directory="$0/root" "$@" --register=no --keep-unit --boot systemd.unit=nothing.target; do
    [ $? = 133 ] && [ -e "$0.reboots" ] || exit
done
"#;

pub struct Booted {
    dir: TempDir,
    cgroups: Vec<PathBuf>,
    nspawn: Child,
    init: u32,
}

impl Booted {
    /// Boots a host with its own, empty network.
    pub fn up() -> Self {
        Self::boot(&["--private-network"])
    }

    /// Boots a host with the name `host` in an existing network namespace.
    pub fn up_in(namespace: &str, host: &str) -> Self {
        let path = format!("--network-namespace-path=/run/netns/{namespace}");
        // nspawn grants CAP_NET_ADMIN by itself only if it has created the network namespace.
        Self::boot(&[&path, &format!("--hostname={host}"), "--capability=CAP_NET_ADMIN"])
    }

    fn boot(network: &[&str]) -> Self {
        tool("systemd-nspawn");
        let dir = tempfile::tempdir().unwrap();
        let log = std::fs::File::create(dir.path().with_extension("log")).unwrap();
        let cgroups = cgroups_named(&format!("vipd-test{}", dir.path().file_name().unwrap().display()));
        let paths: Vec<_> = cgroups.iter().map(|cgroup| cgroup.display().to_string()).collect();
        let nspawn = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", BOOT])
            .arg(dir.path())
            .args(network)
            .env("CGROUPS", paths.join(" "))
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .spawn()
            .unwrap();
        let mut booted = Self { dir, cgroups, nspawn, init: 0 };
        booted.init = until("systemd boots", BOUND + BOUND, || {
            assert!(booted.nspawn.try_wait().unwrap().is_none(), "nspawn ended: {}", booted.console());
            find_init(booted.nspawn.id()).ok_or_else(|| booted.console())
        });
        until("systemd answers", BOUND + BOUND, || {
            let said = booted.run(&["systemctl", "is-active", "nothing.target"]);
            holds(text(&said.stdout).trim() == "active", || text(&said.stderr) + &booted.console())
        });
        booted
    }

    /// Returns the PID of the host's systemd, as seen from outside the container.
    pub fn init(&self) -> u32 {
        if self.reboots_mark().exists() { find_init(self.nspawn.id()).unwrap_or_default() } else { self.init }
    }

    /// From now on, the host comes up again after a reboot.
    pub fn allow_reboots(&self) {
        std::fs::write(self.reboots_mark(), "").unwrap();
    }

    fn reboots_mark(&self) -> PathBuf {
        self.dir.path().with_added_extension("reboots")
    }

    /// Runs `systemctl reboot`, and returns when the host is down. It does not come up again.
    pub fn shut_down(&mut self, bound: Duration) {
        self.run(&["systemctl", "reboot"]);
        until("the host is down", bound, || {
            holds(!Path::new(&format!("/proc/{}/ns/pid", self.init)).exists(), || self.console())
        });
        self.init = 0;
    }

    fn console(&self) -> String {
        std::fs::read_to_string(self.dir.path().with_extension("log")).unwrap_or_default()
    }

    fn enter(&self, command: &[&str]) -> Command {
        let mut enter = Command::new("nsenter");
        enter.args([
            "--target",
            &self.init().to_string(),
            "--mount",
            "--uts",
            "--ipc",
            "--net",
            "--pid",
            "--root",
            "--wd",
        ]);
        enter.args(["env", "-i", "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]);
        enter.arg("DEBIAN_FRONTEND=noninteractive").args(command);
        enter
    }

    pub fn run(&self, command: &[&str]) -> Output {
        run(&mut self.enter(command))
    }

    /// Runs a command that must succeed, and returns its standard output.
    pub fn ok(&self, command: &[&str]) -> String {
        let output = self.run(command);
        let said = || format!("{command:?}: {}{}", text(&output.stdout), text(&output.stderr));
        assert!(output.status.success(), "{}\n{}", said(), self.journal());
        text(&output.stdout)
    }

    /// Writes a file on the host, and creates its directory if needed.
    pub fn put(&self, path: &str, bytes: &[u8]) {
        let mut command = self.enter(&["sh", "-c", "mkdir -p \"$(dirname \"$0\")\" && cat >\"$0\"", path]);
        let mut child = command.stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(bytes).unwrap();
        assert!(child.wait().unwrap().success(), "{path}");
    }

    /// Returns a property of a unit, as `systemctl show` prints it.
    pub fn show(&self, unit: &str, property: &str) -> String {
        self.ok(&["systemctl", "show", "--value", "--property", property, unit]).trim().to_owned()
    }

    pub fn wait_for_property(&self, unit: &str, property: &str, value: &str, bound: Duration) {
        until(&format!("{property} of {unit} is {value}"), bound, || {
            let is = self.show(unit, property);
            holds(is == value, || format!("it is {is}; {}", self.journal()))
        });
    }

    /// Returns the PID of the unit's main process, as seen from outside the container.
    pub fn main_pid(&self, unit: &str) -> Option<u32> {
        let inside = self.show(unit, "MainPID");
        let init = self.init();
        processes()
            .into_iter()
            .find(|p| p.ns_pid.len() == 2 && p.ns_pid[1] == inside && is_descendant(p.pid, init))
            .map(|p| p.pid)
    }

    pub fn journal(&self) -> String {
        // Wait until the journal has the latest messages.
        self.run(&["journalctl", "--sync"]);
        let said =
            self.run(&["journalctl", "--no-pager", "--lines", "60", "--unit", "vipd*", "--unit", "haproxy"]);
        text(&said.stdout)
    }
}

impl Drop for Booted {
    fn drop(&mut self) {
        let init = self.init();
        let _ = std::fs::remove_file(self.reboots_mark());
        if let Some(init) = Pid::from_raw(init.cast_signed()) {
            let _ = kill_process(init, Signal::KILL);
        }
        let _ = self.nspawn.kill();
        let _ = self.nspawn.wait();
        let _ = std::fs::remove_file(self.dir.path().with_extension("log"));
        // A cgroup can be removed only after its last process has exited.
        let deadline = Instant::now() + BOUND;
        while self.cgroups.iter().any(|cgroup| cgroup.exists()) && Instant::now() < deadline {
            let mut find = Command::new("find");
            let _ = find.args(&self.cgroups).args(["-depth", "-type", "d", "-delete"]).output();
        }
    }
}

/// Returns the path of a new cgroup in each hierarchy that systemd uses.
///
/// nspawn boots a host in the cgroup of its caller. Hosts in one cgroup would remove and kill each other's units.
fn cgroups_named(name: &str) -> Vec<PathBuf> {
    let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified", "/sys/fs/cgroup/systemd"].map(Path::new);
    roots.iter().filter(|root| root.join("cgroup.procs").exists()).map(|root| root.join(name)).collect()
}

struct Process {
    pid: u32,
    parent: u32,
    /// The PID in each namespace, starting with the outermost.
    ns_pid: Vec<String>,
}

fn processes() -> Vec<Process> {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter_map(|entry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let status = std::fs::read_to_string(entry.path().join("status")).ok()?;
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
        Some(Process {
            pid,
            parent: field("PPid:")?.trim().parse().ok()?,
            ns_pid: field("NSpid:")?.split_whitespace().map(str::to_owned).collect(),
        })
    })
    .collect()
}

fn is_descendant(pid: u32, ancestor: u32) -> bool {
    let all = processes();
    let mut at = pid;
    while at != ancestor {
        match all.iter().find(|p| p.pid == at) {
            Some(process) if process.parent != 0 => at = process.parent,
            Some(_) | None => return false,
        }
    }
    true
}

fn find_init(nspawn: u32) -> Option<u32> {
    let inits = processes().into_iter().filter(|p| p.ns_pid.len() == 2 && p.ns_pid[1] == "1");
    inits.map(|p| p.pid).find(|pid| is_descendant(*pid, nspawn))
}
