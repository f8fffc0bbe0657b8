//! Runs keepalived with a notify script that calls the AWS CLI, configured as a careful operator would.
//! benches/README.md explains the setup.
//!
//! ```text
//!   az-a  keepalived <--- VRRP, unicast ---> keepalived  az-b, az-c
//!          |   ^  ^-- drain        (track_file: a planned move)
//!          |   '----- haproxy.down (track_file, written by `watcher` when HAProxy's process ends)
//!          |   '----- check.sh     (track_script: does HAProxy answer?)
//!          '--> notify.sh master --> aws ec2 replace-route, as many at a time as cores
//!                                or, for an Elastic IP, disassociate-address and associate-address
//! ```

mod files;
mod watcher;

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use vip_lab::control::Request;
use vip_lab::ns;
use vipd_testkit::tool::try_tool;

use crate::bed::{self, Testbed, wait_until};
use crate::daemons::Daemons;
use crate::plan::{Fault, Tuning};
use watcher::Watcher;

/// How long keepalived may take to become steady. A start takes three adverts plus the check's `rise`. keepalived never
/// corrects a state that is still wrong after this time.
const STEADY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long keepalived may take to become steady after a start, which includes a run of the notify script. Fifty tables
/// take half a minute on two cores.
const START_TIMEOUT: Duration = Duration::from_mins(3);
/// How long keepalived may take to exit. It only sends a last advert and removes the address, so this is generous.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The AWS CLI that `cluster/setup.sh awscli` installs.
pub fn aws() -> anyhow::Result<PathBuf> {
    try_tool("aws").map_err(anyhow::Error::msg)
}

/// The daemons of the three members.
pub struct Keepalived {
    children: BTreeMap<String, Child>,
    _watchers: Vec<Watcher>,
    restarts: usize,
}

impl Keepalived {
    pub fn start(bed: &Testbed, tuning: Tuning) -> anyhow::Result<Self> {
        let aws = aws()?;
        let mut watchers = Vec::new();
        for zone in &bed.spec.zones {
            files::write(&bed.spec, zone, tuning, &aws)?;
            let dir = bed.spec.member_dir(zone);
            watchers.push(Watcher::start(dir.join("haproxy.sock"), dir.join(files::HAPROXY_DOWN)));
            // Every member has the VIP permanently, so that the target of the routes always responds. With an Elastic
            // IP, packets arrive at the member's secondary address instead.
            let secondary = zone.secondary_ips.first().map(|ip| format!("{ip}/32"));
            let vip = bed.spec.vips.first().cloned().or(secondary).context("the lab has no VIP")?;
            ns::ip(Some(&zone.ns), &format!("address add {vip} dev lo\n"))?;
        }
        let mut this = Self { children: BTreeMap::new(), _watchers: watchers, restarts: 0 };
        for member in bed.members() {
            this.spawn(bed, &member)?;
        }
        this.wait_until_steady(bed, START_TIMEOUT)?;
        Ok(this)
    }

    fn spawn(&mut self, bed: &Testbed, member: &str) -> anyhow::Result<()> {
        let zone = bed.spec.zone(member)?;
        let dir = bed.spec.member_dir(zone);
        for file in [files::STATE, "keepalived.pid", "vrrp.pid"] {
            let _ = fs::remove_file(dir.join(file));
        }
        let log = fs::File::options().create(true).append(true).open(dir.join("keepalived.log"))?;
        let mut command = Command::new(try_tool("keepalived").map_err(anyhow::Error::msg)?);
        command.args(["--dont-fork", "--log-console", "--vrrp", "--use-file"]).arg(dir.join(files::CONFIG));
        command.arg("--pid").arg(dir.join("keepalived.pid")).arg("--vrrp_pid").arg(dir.join("vrrp.pid"));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // The host's AWS settings and proxies must not reach the CLI.
        command.env_clear().env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin");
        let child = ns::within(&zone.ns, || command.spawn().context("cannot start keepalived"))?;
        self.children.insert(member.to_owned(), child);
        Ok(())
    }

    /// Signals both keepalived processes, the child first. A surviving parent would start another child, and a
    /// surviving child would send a last advert.
    fn signal(&self, bed: &Testbed, member: &str, signal: Signal) -> anyhow::Result<()> {
        let pids = self.pids(bed, member)?;
        ensure!(!pids.is_empty(), "no keepalived runs on {member}");
        for pid in pids.into_iter().filter_map(Pid::from_raw) {
            kill_process(pid, signal)?;
        }
        Ok(())
    }

    fn kill(&mut self, bed: &Testbed, member: &str) -> anyhow::Result<()> {
        self.signal(bed, member, Signal::KILL)?;
        self.reap(member)
    }

    /// Stops keepalived with SIGTERM. The parent process terminates its child.
    fn stop(&mut self, bed: &Testbed, member: &str) -> anyhow::Result<()> {
        let child = self.children.get(member).context("keepalived was never started")?;
        kill_process(Pid::from_child(child), Signal::TERM)?;
        self.reap(member)?;
        wait_until("keepalived to end", EXIT_TIMEOUT, || Ok(self.pids(bed, member)?.is_empty()))
    }

    fn reap(&mut self, member: &str) -> anyhow::Result<()> {
        if let Some(mut child) = self.children.remove(member) {
            child.wait()?;
        }
        Ok(())
    }

    fn drain(&self, bed: &Testbed, member: &str, value: &str) -> anyhow::Result<()> {
        let file = bed.spec.member_dir(bed.spec.zone(member)?).join(files::DRAIN);
        Ok(fs::write(file, value)?)
    }

    /// Returns the master if there is exactly one, all others are backups, the routes point to it, and no notify script
    /// is running.
    fn master(&self, bed: &Testbed) -> anyhow::Result<Option<String>> {
        let mut masters = Vec::new();
        for zone in &bed.spec.zones {
            // Wait for the notify script, because it would keep changing routes after its keepalived was killed.
            if !bed::pids(bed, &zone.member, files::NOTIFY)?.is_empty() {
                return Ok(None);
            }
            let state = fs::read_to_string(bed.spec.member_dir(zone).join(files::STATE)).unwrap_or_default();
            match state.trim() {
                "master" => masters.push(zone.member.clone()),
                "backup" => {}
                _ => return Ok(None),
            }
        }
        let [master] = masters.as_slice() else { return Ok(None) };
        Ok(Some(master.clone()).filter(|m| bed.settled_on().is_ok_and(|r| r.as_ref() == Some(m))))
    }

    fn wait_until_steady(&self, bed: &Testbed, timeout: Duration) -> anyhow::Result<String> {
        let mut master = None;
        wait_until("one keepalived to be master, with the routes", timeout, || {
            master = self.master(bed)?;
            Ok(master.is_some())
        })?;
        master.context("nobody is master")
    }
}

impl Daemons for Keepalived {
    /// Restarts all daemons if they do not become steady, because keepalived never corrects routes that disagree with
    /// the master.
    fn ready(&mut self, bed: &Testbed) -> anyhow::Result<String> {
        if let Ok(master) = self.wait_until_steady(bed, STEADY_TIMEOUT) {
            return Ok(master);
        }
        self.restarts += 1;
        for member in bed.members() {
            self.stop(bed, &member)?;
        }
        for member in bed.members() {
            self.spawn(bed, &member)?;
        }
        self.wait_until_steady(bed, START_TIMEOUT)
    }

    fn inject(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()> {
        match fault {
            Fault::OwnerKilled => {
                self.signal(bed, owner, Signal::KILL)?;
                bed.haproxy(owner, Request::Kill)?;
                self.reap(owner)
            }
            Fault::HaproxyKilled | Fault::Ec2Down => bed.haproxy(owner, Request::Kill),
            Fault::DaemonKilled => self.kill(bed, owner),
            Fault::HaproxyFrozen => bed.haproxy(owner, Request::Freeze),
            Fault::ZoneCut => bed.cut(owner),
            Fault::OwnerFrozen => self.signal(bed, owner, Signal::STOP),
            Fault::HostFrozen => {
                self.signal(bed, owner, Signal::STOP)?;
                bed.haproxy(owner, Request::Freeze)
            }
            Fault::Transfer | Fault::BareTransfer => self.drain(bed, owner, "1"),
            Fault::Sigterm => self.stop(bed, owner),
            Fault::Restart => {
                self.stop(bed, owner)?;
                self.spawn(bed, owner)
            }
        }
    }

    /// Kills and restarts a keepalived that was frozen or cut off, before it can send an advert. It still considers
    /// itself master, and often has the higher priority.
    fn restore_daemon(&mut self, bed: &Testbed, fault: Fault, owner: &str) -> anyhow::Result<()> {
        match fault {
            Fault::OwnerKilled | Fault::DaemonKilled | Fault::Sigterm => self.spawn(bed, owner),
            Fault::OwnerFrozen | Fault::HostFrozen | Fault::ZoneCut => {
                self.kill(bed, owner)?;
                self.spawn(bed, owner)
            }
            Fault::Transfer | Fault::BareTransfer => self.drain(bed, owner, "0"),
            Fault::HaproxyKilled | Fault::Ec2Down | Fault::HaproxyFrozen | Fault::Restart => Ok(()),
        }
    }

    fn pids(&self, bed: &Testbed, member: &str) -> anyhow::Result<Vec<i32>> {
        bed::pids(bed, member, "keepalived")
    }

    fn phases_ms(&self, _bed: &Testbed, _from: &str, _to: &str) -> anyhow::Result<BTreeMap<String, f64>> {
        Ok(BTreeMap::new())
    }

    fn restarts(&self) -> usize {
        self.restarts
    }
}

impl Drop for Keepalived {
    /// Kills and reaps the parent processes. Taking the lab down terminates the rest.
    fn drop(&mut self) {
        for child in self.children.values_mut() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
