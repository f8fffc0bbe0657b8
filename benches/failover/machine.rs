//! Describes the machine and the program versions with which the figures were measured.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use serde::Serialize;

use crate::bed::Site;
use crate::keepalived;

#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    pub cores: usize,
    pub processor: String,
    pub memory_gib: u64,
    pub kernel: String,
    pub system: String,
    /// The one-minute load average before the benchmark.
    pub load: String,
    /// The nice value (nice(1)) of this process, which all measured processes inherit.
    pub nice: i32,
    /// The file system that holds the members' Raft logs. Its sync time affects the results.
    pub disk: String,
    pub vipd: String,
    pub build: String,
    pub haproxy: String,
    pub keepalived: String,
    pub aws_cli: String,
    pub wrk: String,
}

impl Machine {
    pub fn inspect(site: &Site) -> anyhow::Result<Self> {
        let text = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let value = |text: &str, key: &str, by: char| {
            let line = text.lines().find(|line| line.starts_with(key)).unwrap_or_default();
            line.split_once(by).map_or("not known", |(_, v)| v).trim().trim_matches('"').to_owned()
        };
        let memory = value(&text("/proc/meminfo"), "MemTotal", ':');
        let memory_kib: u64 = memory.split(' ').next().and_then(|n| n.parse().ok()).unwrap_or(0);
        let build = match &site.programs {
            Some(programs) => format!("as built in {}", programs.display()),
            None if cfg!(debug_assertions) => "dev profile (vipd is not optimized)".into(),
            None => "release profile".into(),
        };
        let version = first_output_line(&site.vipd().display().to_string(), &["--version"]);
        ensure!(
            !version.is_empty(),
            "{} does not run: --programs needs vipd and vipctl",
            site.vipd().display()
        );
        let commit = commit()?;
        let aws = keepalived::aws().unwrap_or_default();
        Ok(Self {
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            processor: value(&text("/proc/cpuinfo"), "model name", ':'),
            memory_gib: memory_kib.div_ceil(1 << 20),
            kernel: text("/proc/sys/kernel/osrelease").trim().to_owned(),
            system: value(&text("/etc/os-release"), "PRETTY_NAME", '='),
            load: text("/proc/loadavg").split(' ').next().unwrap_or_default().to_owned(),
            nice: rustix::process::getpriority_process(None)?,
            disk: filesystem(&site.dir)?,
            vipd: format!("{} ({commit})", word(&version, 1)),
            build,
            haproxy: word(&first_output_line("haproxy", &["-v"]), 2),
            keepalived: word(&first_output_line("keepalived", &["--version"]), 1),
            aws_cli: word(&first_output_line(&aws.display().to_string(), &["--version"]), 0)
                .replace("aws-cli/", ""),
            wrk: word(&first_output_line("wrk", &["--version"]), 1).replace("debian/", ""),
        })
    }
}

/// Returns the type of the file system that holds `dir`, which need not exist yet. That is the mount with the longest
/// path above `dir` (proc_pid_mounts(5)).
fn filesystem(dir: &Path) -> anyhow::Result<String> {
    let mounts = fs::read_to_string("/proc/mounts")?;
    let fields = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(1);
        Some((fields.next()?, fields.next()?))
    });
    // If two file systems are mounted on one directory, the last one is visible.
    let holds = fields.filter(|(at, _)| dir.starts_with(at)).max_by_key(|(at, _)| at.len());
    Ok(holds.map_or("not known", |(_, kind)| kind).to_owned())
}

/// Returns the total CPU time since boot, and the part that the hypervisor stole, both in ticks (proc_stat(5)).
pub fn ticks() -> (u64, u64) {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let line = stat.lines().next().unwrap_or_default();
    let ticks: Vec<u64> = line.split_whitespace().skip(1).take(8).filter_map(|n| n.parse().ok()).collect();
    (ticks.iter().sum(), ticks.get(7).copied().unwrap_or(0))
}

/// Returns the commit of the working directory, which cargo sets to the package's root. A commit recorded at build time
/// could belong to another checkout.
fn commit() -> anyhow::Result<String> {
    let output = Command::new("git").args(["describe", "--always", "--dirty", "--abbrev=12"]).output()?;
    let commit = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let why = String::from_utf8_lossy(&output.stderr);
    ensure!(!commit.is_empty(), "git knows no commit here, and figures need one: {}", why.trim());
    Ok(commit)
}

/// The first line that the program prints to standard output or standard error.
fn first_output_line(program: &str, args: &[&str]) -> String {
    let Ok(output) = Command::new(program).args(args).output() else { return String::new() };
    let all = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&all).lines().next().unwrap_or_default().to_owned()
}

fn word(line: &str, n: usize) -> String {
    line.split(' ').nth(n).unwrap_or("not known").trim_matches([',', 'v']).to_owned()
}
