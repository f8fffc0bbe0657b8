//! Controls the members' HAProxy, or one without a lab.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, text, until};

impl Lab {
    pub fn haproxy_command(&self, member: &str, command: &str) {
        assert_eq!(self.haproxy_response(member, command), "", "{command}");
    }

    pub fn haproxy_response(&self, member: &str, command: &str) -> String {
        let mut socket = UnixStream::connect(self.dir.join(member).join("haproxy.sock")).unwrap();
        socket.write_all(format!("{command}\n").as_bytes()).unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        answer.trim().to_owned()
    }

    /// Appends `lines` to each `haproxy.cfg`, restarts HAProxy, and calls `before` for each member. Then starts vipd,
    /// which must not be running yet.
    pub fn start_with_frontends(&self, lines: &str, before: impl Fn(&str)) {
        for member in MEMBERS {
            let path = self.dir.join(member).join("haproxy.cfg");
            std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + lines).unwrap();
            self.ok(&["kill", member, "--only", "haproxy"]);
            self.ok(&["start", member, "--only", "haproxy"]);
            before(member);
        }
        MEMBERS.iter().for_each(|member| drop(self.ok(&["start", member, "--only", "vipd"])));
    }
}

/// An HAProxy in master-worker mode, as its systemd unit runs it.
pub struct MasterWorker<'a> {
    lab: &'a Lab,
    member: &'a str,
    master: String,
}

impl<'a> MasterWorker<'a> {
    /// Replaces the HAProxy that the lab has started.
    pub fn start(lab: &'a Lab, member: &'a str) -> Self {
        Self::start_through(lab, member, &[])
    }

    /// `wrapper` is a command that runs its further arguments, such as `env`.
    pub fn start_through(lab: &'a Lab, member: &'a str, wrapper: &[&str]) -> Self {
        lab.ok(&["kill", member, "--only", "haproxy"]);
        Self::run(lab, member, wrapper)
    }

    /// Stops HAProxy, and starts it again once it has exited.
    pub fn restart(self) -> Self {
        let (lab, member, workers) = (self.lab, self.member, self.workers());
        drop(self);
        until("the workers have exited", BOUND, || {
            let runs = |worker: &String| std::fs::exists(format!("/proc/{worker}")).unwrap();
            holds(!workers.iter().any(runs), || format!("{workers:?}"))
        });
        Self::run(lab, member, &[])
    }

    fn run(lab: &'a Lab, member: &'a str, wrapper: &[&str]) -> Self {
        let dir = lab.dir.join(member);
        let (cfg, pid) = (dir.join("haproxy.cfg"), dir.join("master.pid"));
        let (cfg, pid_file) = (cfg.to_str().unwrap(), pid.to_str().unwrap());
        let mut command = vec!["ns", member, "--"];
        command.extend_from_slice(wrapper);
        command.extend(["haproxy", "-W", "-D", "-f", cfg, "-p", pid_file]);
        let started = lab.run(&command);
        assert!(started.status.success(), "{}", text(&started.stderr));
        let master =
            until("its pid file", BOUND, || std::fs::read_to_string(&pid).map_err(|e| e.to_string()));
        Self { lab, member, master: master.trim().to_owned() }
    }

    fn workers(&self) -> Vec<String> {
        let children = format!("/proc/{0}/task/{0}/children", self.master);
        std::fs::read_to_string(children).unwrap_or_default().split_whitespace().map(str::to_owned).collect()
    }

    pub fn signal_reload(&self) {
        self.lab.exec_in(self.member, &["kill", "-USR2", &self.master]);
    }

    /// Reloads HAProxy, and waits until a new worker answers. The old one keeps its connections.
    pub fn reload_beside_old_worker(&self) {
        let before = self.workers();
        self.signal_reload();
        until("a new worker answers", BOUND, || {
            let info = self.lab.haproxy_response(self.member, "show info");
            let pid = info.lines().find_map(|line| line.strip_prefix("Pid: "));
            holds(pid.is_some_and(|pid| !before.iter().any(|old| old == pid)), || info.clone())
        });
    }

    /// Reloads HAProxy, and waits until a new worker has replaced the old one.
    pub fn reload(&self) {
        let before = self.workers();
        self.signal_reload();
        until("a new worker alone", BOUND, || {
            let now = self.workers();
            holds(now.len() == 1 && !before.contains(&now[0]), || format!("{before:?}, {now:?}"))
        });
    }
}

impl Drop for MasterWorker<'_> {
    fn drop(&mut self) {
        let _ = self.lab.run(&["ns", self.member, "--", "kill", &self.master]);
    }
}

/// An HAProxy in a network namespace of its own.
pub struct Standalone {
    process: Child,
    dir: TempDir,
}

impl Standalone {
    /// Starts HAProxy with the configuration `text`, and waits until it answers.
    pub fn start(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (file, socket) = (dir.path().join("haproxy.cfg"), dir.path().join("admin.sock"));
        std::fs::write(&file, format!("{text}\nglobal\n    stats socket {}\n", socket.display())).unwrap();
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", r#"ip link set lo up && exec haproxy -db -f "$0""#]).arg(file);
        let haproxy =
            Self { process: command.env_remove("PORT").stdout(Stdio::null()).spawn().unwrap(), dir };
        let mut stream = haproxy.connect();
        stream.write_all(b"show info\n").unwrap();
        stream.read_to_end(&mut Vec::new()).unwrap();
        haproxy
    }

    /// Connects to the runtime socket.
    pub fn connect(&self) -> UnixStream {
        let socket = self.dir.path().join("admin.sock");
        until("HAProxy answers", BOUND, || UnixStream::connect(&socket).map_err(|e| e.to_string()))
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
