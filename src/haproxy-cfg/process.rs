//! Finds the HAProxy that `systemctl reload haproxy` reaches, and the command that checks its files. This needs root, so it is for
//! `vipctl` alone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::doubt::HaproxyCfgUncertainty;
use crate::launch::{HaproxyCommandLine, PROCESSES_MAX, files_behind, start_time};
use crate::unit::HaproxySystemdUnit;
use vipd_config::root::FilesystemRoot;

/// The variables that hold the state of a running master. A check must not inherit them.
const MASTER_STATE: [&str; 4] =
    ["NOTIFY_SOCKET", "HAPROXY_MWORKER", "HAPROXY_PROCESSES", "HAPROXY_STARTUPLOGS_FD"];

/// A process with HAProxy's kind of command line, in this host's network.
#[derive(Clone, Debug)]
pub struct HaproxyProcess {
    pub pid: u32,
    /// In clock ticks since the boot. It tells two processes with one id apart.
    pub started: u64,
    parent: u32,
    is_in_unit: bool,
    is_named_haproxy: bool,
}

/// How HAProxy is started. The paths are those that HAProxy sees, which differ from the host's in a container.
pub struct HaproxyLaunch {
    /// The master process. `None` if HAProxy is not running.
    pub master: Option<u32>,
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub variables: BTreeMap<String, String>,
    pub directory: PathBuf,
    pub uid: u32,
    pub gid: u32,
}

/// Returns HAProxy's processes. `unit_cgroup` is the control group of `haproxy.service`, and empty if that is not running.
///
/// The unit's processes count whatever their name. But a container's engine may be the unit's only process, and have HAProxy's
/// arguments too. So a program with HAProxy's name comes first, even outside the unit.
pub fn processes(root: &FilesystemRoot, unit_cgroup: &str) -> Vec<HaproxyProcess> {
    let pids = root.names("proc").into_iter().filter_map(|name| name.parse().ok()).take(PROCESSES_MAX);
    let mut all: Vec<HaproxyProcess> =
        pids.filter_map(|pid| HaproxyProcess::read(root, pid, unit_cgroup)).collect();
    let best = all.iter().map(HaproxyProcess::rank).max();
    all.retain(|process| Some(process.rank()) == best && (process.is_named_haproxy || process.is_in_unit));
    all
}

/// Returns those of `processes` whose parent is not among them.
pub fn masters(processes: &[HaproxyProcess]) -> Vec<&HaproxyProcess> {
    processes.iter().filter(|process| processes.iter().all(|other| other.pid != process.parent)).collect()
}

impl HaproxyProcess {
    fn read(root: &FilesystemRoot, pid: u32, unit_cgroup: &str) -> Option<Self> {
        let words = command_line(root, pid)?;
        let has_files = !HaproxyCommandLine::parse(words.iter().map(String::as_str)).paths.is_empty();
        let only_checks = words.iter().any(|word| word == "-c");
        if !has_files
            || only_checks
            || root.link(&format!("proc/{pid}/ns/net")) != root.link("proc/self/ns/net")
        {
            return None;
        }
        let cgroups = root.read(&format!("proc/{pid}/cgroup"))?;
        let mut cgroups = cgroups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
        Some(Self {
            pid,
            started: start_time(root, &pid.to_string())?,
            parent: status_number(root, pid, "PPid")?,
            is_in_unit: !unit_cgroup.is_empty()
                && cgroups.any(|cgroup| Path::new(cgroup).starts_with(unit_cgroup)),
            is_named_haproxy: words.first()?.rsplit('/').next()?.starts_with("haproxy"),
        })
    }

    fn rank(&self) -> (bool, bool) {
        (self.is_named_haproxy, self.is_in_unit)
    }
}

impl HaproxyLaunch {
    /// Returns `None` if the process has exited.
    pub fn of_master(root: &FilesystemRoot, pid: u32) -> Option<Self> {
        let environment = root.read(&format!("proc/{pid}/environ"))?;
        let variables = environment.split('\0').filter_map(|entry| entry.split_once('='));
        let variables =
            variables.filter(|(name, _)| !MASTER_STATE.iter().any(|state| name.starts_with(state)));
        let program = root.link(&format!("proc/{pid}/exe"))?;
        Some(Self {
            master: Some(pid),
            // After an upgrade of HAProxy, a reload runs the new program at that path.
            program: program.to_str()?.trim_suffix(" (deleted)").into(),
            arguments: command_line(root, pid)?.into_iter().skip(1).collect(),
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            directory: root.link(&format!("proc/{pid}/cwd"))?,
            uid: status_number(root, pid, "Uid")?,
            gid: status_number(root, pid, "Gid")?,
        })
    }

    /// Returns `None` unless `haproxy.service` starts HAProxy directly, with files of this host.
    pub fn of_unit(root: &FilesystemRoot) -> Option<Self> {
        let HaproxySystemdUnit { command, variables, doubt } = HaproxySystemdUnit::read(root);
        if doubt == Some(HaproxyCfgUncertainty::Guessed) {
            return None;
        }
        let (program, arguments) = command.split_first()?;
        Some(Self {
            master: None,
            program: program.trim_start_matches(['-', ':', '+', '!']).into(),
            arguments: arguments.to_vec(),
            variables: variables.into_iter().collect(),
            directory: "/".into(),
            uid: 0,
            gid: 0,
        })
    }

    /// Returns the directory in which this process sees HAProxy's `/`.
    pub fn root(&self) -> PathBuf {
        self.master.map_or_else(|| "/".into(), |pid| format!("/proc/{pid}/root").into())
    }

    /// Returns the configuration files, in the order in which HAProxy reads them.
    pub fn files(&self) -> Vec<PathBuf> {
        let root = FilesystemRoot::new(self.root());
        let mut files = Vec::new();
        for path in HaproxyCommandLine::parse(self.arguments.iter().map(String::as_str)).paths {
            let path = self.directory.join(path);
            let behind = files_behind(&root, path.to_string_lossy().trim_start_matches('/'));
            files.extend(behind.iter().map(|file| Path::new("/").join(file)));
        }
        files
    }

    /// Returns the arguments that make HAProxy check its files as a reload would read them.
    pub fn check_arguments(&self) -> Vec<&str> {
        let mut kept = vec!["-c"];
        let mut words = self.arguments.iter().map(String::as_str).peekable();
        while let Some(word) = words.next() {
            match word {
                // A reload adds these, to reach the old processes.
                "-sf" | "-st" => while words.next_if(|pid| pid.parse::<u32>().is_ok()).is_some() {},
                "-x" => drop(words.next()),
                // It would hide the cause of a refusal.
                "-q" => {}
                "--" => kept.extend([word].into_iter().chain(words.by_ref())),
                _ => kept.push(word),
            }
        }
        kept
    }
}

fn command_line(root: &FilesystemRoot, pid: u32) -> Option<Vec<String>> {
    Some(root.read(&format!("proc/{pid}/cmdline"))?.split_terminator('\0').map(str::to_owned).collect())
}

/// Returns the first number of a line in proc_pid_status(5).
fn status_number(root: &FilesystemRoot, pid: u32, field: &str) -> Option<u32> {
    let status = root.read(&format!("proc/{pid}/status"))?;
    let values = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    values.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_has_the_masters_options_without_those_of_a_reload() {
        let line = "-sf 7 8 -x sockpair@4 -Ws -q -L lb-a -f a.cfg -st 9 -- -q b.cfg";
        let launch = HaproxyLaunch {
            master: None,
            program: PathBuf::new(),
            arguments: line.split(' ').map(str::to_owned).collect(),
            variables: BTreeMap::new(),
            directory: PathBuf::new(),
            uid: 0,
            gid: 0,
        };
        assert_eq!(launch.check_arguments().join(" "), "-c -Ws -L lb-a -f a.cfg -- -q b.cfg");
    }
}
