//! Starts the zones' programs in their namespaces, and watches, signals and reaps them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use std::os::unix::process::ExitStatusExt;
use tokio::process::{Child, Command};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::clock::boot_ns;
use crate::control::Program;
use crate::ns;
use crate::spec::{Spec, Zone};
use crate::tls;

/// How long a process may take to exit after SIGKILL, or to stop after SIGSTOP. A slower process is stuck in a system
/// call.
const SIGNAL_TIMEOUT: Duration = Duration::from_secs(5);

/// One cycle of a stall: how long the program is frozen, and how long it then runs.
const STALL_CYCLE: (Duration, Duration) = (Duration::from_secs(3), Duration::from_millis(500));

/// How a process ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Exit {
    /// The exit code. Null if a signal terminated the process.
    pub code: Option<i32>,
    /// The signal that terminated the process.
    pub signal: Option<i32>,
    /// The time of the exit, in CLOCK_BOOTTIME.
    pub at_boot_ns: u64,
}

struct Process {
    pid: Pid,
    started_boot_ns: u64,
    exit: watch::Receiver<Option<Exit>>,
}

/// Tracks the latest process of each member's programs.
#[derive(Default)]
pub struct Supervisor {
    processes: BTreeMap<(String, Program), Process>,
    /// The vipd binary of each member that does not run the lab's default one.
    installed: BTreeMap<String, PathBuf>,
    /// The tasks that make programs stall.
    stalls: BTreeMap<(String, Program), JoinHandle<anyhow::Result<()>>>,
}

/// The state of one program, as `status` shows it.
#[derive(Debug, Serialize)]
pub struct View {
    member: String,
    process: Program,
    pid: Option<i32>,
    running: bool,
    frozen: bool,
    started_boot_ns: Option<u64>,
    exit: Option<Exit>,
}

/// A handle to a running process. It can signal and await the process without locking the supervisor.
pub struct Running {
    pub member: String,
    pub program: Program,
    /// The pid of vipd or HAProxy itself.
    pub pid: Pid,
    exit: watch::Receiver<Option<Exit>>,
}

impl Supervisor {
    /// Starts a program unless it is already running. Returns its pid.
    pub fn start(&mut self, spec: &Spec, zone: &Zone, program: Program) -> anyhow::Result<i32> {
        if let Some(running) = self.running(&zone.member, program) {
            return Ok(running.pid.as_raw_nonzero().get());
        }
        let path = match program {
            Program::Vipd => self.installed.get(&zone.member).unwrap_or(&spec.vipd.path),
            Program::Haproxy => &spec.haproxy,
        };
        let mut child = spawn(spec, zone, program, path)?;
        let id = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let pid = id.with_context(|| format!("{program:?} of {} ended at once", zone.member))?;
        let raw = pid.as_raw_nonzero().get();
        std::fs::write(pid_file(spec, zone, program), format!("{raw}\n"))?;
        let (sender, exit) = watch::channel(None);
        let file = pid_file(spec, zone, program);
        tokio::spawn(async move {
            let status = child.wait().await;
            let _ = std::fs::remove_file(file);
            sender.send_replace(Some(to_exit(status)));
        });
        let process = Process { pid, started_boot_ns: boot_ns(), exit };
        self.processes.insert((zone.member.clone(), program), process);
        Ok(raw)
    }

    /// Sets the vipd binary that the member runs from its next start.
    pub fn install(&mut self, member: &str, vipd: PathBuf) {
        self.installed.insert(member.to_owned(), vipd);
    }

    /// Freezes the process now, and then repeatedly until it exits or [`end_stall`](Self::end_stall) is called.
    pub async fn stall(&mut self, mut running: Running) -> anyhow::Result<()> {
        self.end_stall(&running).await;
        running.freeze().await?;
        let key = (running.member.clone(), running.program);
        let repeat = async move {
            for (pause, signal) in
                [(STALL_CYCLE.0, Signal::CONT), (STALL_CYCLE.1, Signal::STOP)].into_iter().cycle()
            {
                if running.wait_for_exit(pause).await.is_ok() {
                    break;
                }
                running.signal(signal)?;
            }
            Ok(())
        };
        self.stalls.insert(key, tokio::spawn(repeat));
        Ok(())
    }

    /// Stops freezing the process repeatedly. The process may still be frozen afterwards.
    pub async fn end_stall(&mut self, running: &Running) {
        if let Some(task) = self.stalls.remove(&(running.member.clone(), running.program)) {
            task.abort();
            let _ = task.await;
        }
    }

    /// Returns the process, unless it has exited.
    pub fn running(&self, member: &str, program: Program) -> Option<Running> {
        let process = self.processes.get(&(member.to_owned(), program))?;
        if process.exit.borrow().is_some() {
            return None;
        }
        Some(Running { member: member.into(), program, pid: process.pid, exit: process.exit.clone() })
    }

    /// Every member's programs, whether started or not.
    pub fn view(&self, spec: &Spec) -> Vec<View> {
        let programs = [Program::Vipd, Program::Haproxy];
        let all = spec.zones.iter().flat_map(|zone| programs.map(|program| (zone.member.clone(), program)));
        all.map(|(member, program)| {
            let process = self.processes.get(&(member.clone(), program));
            let exit = process.and_then(|p| *p.exit.borrow());
            let running = process.is_some() && exit.is_none();
            let pid = if running { process.map(|p| p.pid.as_raw_nonzero().get()) } else { None };
            let frozen = pid.is_some_and(is_stopped);
            let started_boot_ns = process.map(|p| p.started_boot_ns);
            View { member, process: program, pid, running, frozen, started_boot_ns, exit }
        })
        .collect()
    }
}

impl Running {
    /// Sends a signal. It is not an error if the process has just ended.
    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        match kill_process(self.pid, signal) {
            Err(rustix::io::Errno::SRCH) => Ok(()),
            other => other.with_context(|| format!("cannot signal {:?} of {}", self.program, self.member)),
        }
    }

    /// Waits until the process has exited.
    pub async fn wait_for_exit(&mut self, timeout: Duration) -> anyhow::Result<Exit> {
        let waited = tokio::time::timeout(timeout, self.exit.wait_for(Option::is_some)).await;
        match waited.map(|result| result.map(|exit| *exit)) {
            Ok(Ok(Some(exit))) => Ok(exit),
            Ok(_) => bail!("nobody waits for {:?} of {} any more", self.program, self.member),
            Err(_) => {
                bail!("{:?} of {} still runs after {} ms", self.program, self.member, timeout.as_millis())
            }
        }
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub async fn kill(&mut self) -> anyhow::Result<Exit> {
        self.signal(Signal::KILL)?;
        self.wait_for_exit(SIGNAL_TIMEOUT).await
    }

    /// Sends SIGSTOP, and waits until the process has stopped.
    pub async fn freeze(&self) -> anyhow::Result<()> {
        self.signal(Signal::STOP)?;
        let start = Instant::now();
        while !is_stopped(self.pid.as_raw_nonzero().get()) {
            if start.elapsed() > SIGNAL_TIMEOUT {
                bail!("{:?} of {} does not stop", self.program, self.member);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }
}

fn pid_file(spec: &Spec, zone: &Zone, program: Program) -> PathBuf {
    let name = match program {
        Program::Vipd => "vipd.pid",
        Program::Haproxy => "haproxy.pid",
    };
    spec.member_dir(zone).join(name)
}

fn to_exit(status: std::io::Result<ExitStatus>) -> Exit {
    let at_boot_ns = boot_ns();
    match status {
        Ok(status) => Exit { code: status.code(), signal: status.signal(), at_boot_ns },
        Err(_) => Exit { code: None, signal: None, at_boot_ns },
    }
}

/// Returns true if the process is stopped. Its state follows the last `)` of `/proc/PID/stat` (proc_pid_stat(5)).
fn is_stopped(pid: i32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
}

fn spawn(spec: &Spec, zone: &Zone, program: Program, path: &Path) -> anyhow::Result<Child> {
    let dir = spec.member_dir(zone);
    let (arguments, log): (Vec<PathBuf>, _) = match program {
        Program::Vipd => (vec!["--config".into(), dir.join("vipd.toml")], dir.join("vipd.log")),
        Program::Haproxy => {
            (vec!["-db".into(), "-f".into(), dir.join("haproxy.cfg")], dir.join("haproxy.log"))
        }
    };
    let log = std::fs::File::options().create(true).append(true).open(&log)?;
    let mut command = Command::new(path);
    command.args(arguments).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).current_dir(&dir);
    isolate(&mut command, &dir);
    if program == Program::Vipd {
        command.env("VIPD_FAULTS", dir.join("faults"));
        if spec.vipd.touches_allocations {
            // The value selects the byte that glibc writes (mallopt(3)).
            command.env("MALLOC_PERTURB_", "85");
        }
        if spec.vipd.ec2_tls {
            command.env("SSL_CERT_FILE", tls::certificate(&spec.dir));
        }
        if let Some(proxy) = &spec.vipd.proxy {
            command.env("HTTP_PROXY", proxy).env("HTTPS_PROXY", proxy);
        }
    }
    let runtime = tokio::runtime::Handle::current();
    ns::within(&zone.ns, || {
        let _guard = runtime.enter();
        command
            .spawn()
            .with_context(|| format!("cannot start {} (is it installed, is it built?)", path.display()))
    })
}

/// Hides the host's AWS settings and proxies from a member, so that it sees only what a real instance would. A test may
/// put an `aws.config` into the member's directory.
fn isolate(command: &mut Command, dir: &Path) {
    for (key, _) in std::env::vars_os() {
        let name = key.to_string_lossy().to_ascii_lowercase();
        if name.starts_with("aws_") || name.ends_with("_proxy") {
            command.env_remove(key);
        }
    }
    let own = dir.join("aws.config");
    let config = if own.exists() { own } else { "/dev/null".into() };
    command.env("AWS_CONFIG_FILE", config).env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null");
}
