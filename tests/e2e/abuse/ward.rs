//! Watches a member's memory and file descriptors, and the owner's lease, during an attack.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::nice;
use vipd_testkit::anybody::{config, shown};

use super::attack::{APPEND, STATUS};
use super::wire::{Target, Way};
use super::{DESCRIPTORS_MAX, GROWTH_MAX_KIB};
use crate::harness::lab::{BOUND, Lab, MEMBERS, print_measurement, until};
use crate::harness::status::Status;

/// How often the lease is read. The metric covers at least the last 15 s, so no minimum is missed
/// (`src/node/driver/lease_low.rs`).
const LEASE_READ_INTERVAL: Duration = Duration::from_secs(1);

/// How often the file descriptors are counted. A member holds a silent connection for at least a second.
const FD_COUNT_INTERVAL: Duration = Duration::from_millis(50);

pub struct Observer<'a> {
    lab: &'a Lab,
    pub owner: String,
    before: Status,
    swaps: usize,
    /// The owner's lease must always have this much time left.
    least: Duration,
}

/// Sets its flag when the attack is over, even after a panic.
struct StopGuard<'a>(&'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Reads a value in KiB from /proc/PID/status.
fn kib(pid: &str, key: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(key)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

/// Returns how many file descriptors the process has open.
fn descriptors(pid: &str) -> usize {
    std::fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count()
}

fn address(member: &str, port: u16) -> std::net::SocketAddr {
    let zone = MEMBERS.iter().position(|m| *m == member).unwrap() + 1;
    format!("10.0.{zone}.10:{port}").parse().unwrap()
}

impl<'a> Observer<'a> {
    pub fn start(lab: &'a Lab, least: Duration) -> Self {
        let owner = lab.steady();
        let before = lab.status(&owner).unwrap();
        let observer = Self { lab, owner, before, swaps: lab.swaps().len(), least };
        // Wait until the metric no longer shows the low value from the time of the claim.
        until("the lease has been held for a while", 4 * BOUND, || {
            let lowest = observer.lowest_lease()?;
            if lowest > observer.least { Ok(()) } else { Err(format!("{lowest:?}")) }
        });
        observer
    }

    /// Returns the members' port and the operators' port, without TLS.
    pub fn plaintext_ports(&self, member: &str) -> Vec<Target> {
        [(7400, APPEND, 64), (7401, STATUS, 16)]
            .map(|(port, path, at_once)| Target { way: Way::Tcp(address(member, port)), path, at_once })
            .to_vec()
    }

    /// Returns the members' port with the certificate of `thief`, and the operators' port with a viewer's certificate.
    pub fn tls_ports(&self, member: &str, thief: &str) -> Vec<Target> {
        let way = |port: u16, who: String| {
            let file = |end: &str| self.lab.dir.join(format!("{who}.{end}"));
            let shown = shown(&file("pem"), &file("key"));
            Way::Tls(address(member, port), config(Some(shown), &rustls::version::TLS13))
        };
        vec![
            Target { way: way(7400, format!("{thief}/{thief}")), path: APPEND, at_once: 64 },
            Target { way: way(7401, "pki/viewer-lab".to_owned()), path: STATUS, at_once: 16 },
        ]
    }

    /// Returns the owner's metrics port.
    pub fn metrics_port(&self) -> Target {
        Target { way: Way::Tcp("127.0.0.1:9407".parse().unwrap()), path: "/metrics", at_once: 0 }
    }

    /// Returns the owner's unix socket. The test runs as root, so it counts as an operator there.
    pub fn socket(&self) -> Target {
        let path = self.lab.dir.join(&self.owner).join("admin.sock");
        Target { way: Way::Unix(path), path: STATUS, at_once: 16 }
    }

    /// Returns the least time that the owner's lease has recently had left.
    fn lowest_lease(&self) -> Result<Duration, String> {
        let (_, metrics) = self.lab.get(&self.owner, "127.0.0.1:9407", "/metrics")?;
        let value = metrics.lines().find_map(|l| l.strip_prefix("vipd_lease_lowest_seconds "));
        let seconds = value.ok_or("no lease")?.parse().map_err(|e| format!("{e}"))?;
        Ok(Duration::from_secs_f64(seconds))
    }

    /// Runs `attack` against all of these targets at once. Asserts that the member's memory and descriptors stay
    /// bounded, that the owner's lease keeps enough time, and that nothing moves.
    pub fn run_attack(
        &self,
        name: &str,
        member: &str,
        ways: &[Target],
        attack: impl Fn(&Target) -> String + Sync,
    ) {
        let pid = self.lab.pid(member).as_raw_nonzero().to_string();
        // Reset the peak resident size (proc(5), clear_refs).
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
        let (before, open_before) = (kib(&pid, "VmRSS"), descriptors(&pid));
        let from = if ways.iter().any(|t| matches!(t.way, Way::Tcp(a) if a.ip().is_loopback())) {
            member
        } else {
            "client"
        };
        let over = AtomicBool::new(false);
        let (did, least, most_open) = std::thread::scope(|scope| {
            // The scope waits for the watcher, so the watcher has to stop even if the attack panics.
            let ended = StopGuard(&over);
            // A read of the lease may fail while the metrics port is attacked. The read after the attack covers that
            // time.
            let watcher = scope.spawn(|| {
                let (mut least, mut most_open, mut looked) = (Duration::MAX, 0, None::<Instant>);
                while !over.load(Ordering::Relaxed) {
                    most_open = most_open.max(descriptors(&pid));
                    if looked.is_none_or(|at| at.elapsed() >= LEASE_READ_INTERVAL) {
                        least = least.min(self.lowest_lease().unwrap_or(Duration::MAX));
                        looked = Some(Instant::now());
                    }
                    std::thread::sleep(FD_COUNT_INTERVAL);
                }
                (least, most_open)
            });
            let did = self.lab.in_namespace(from, || {
                std::thread::scope(|scope| {
                    // A new thread inherits the network namespace of the thread that starts it.
                    let threads = ways.iter().map(|way| {
                        scope.spawn(|| {
                            // Lower this thread's priority, because a real attacker would not use the member's
                            // processor.
                            nice(10).unwrap();
                            attack(way)
                        })
                    });
                    let threads: Vec<_> = threads.collect();
                    threads.into_iter().map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
                })
            });
            drop(ended);
            let (least, most_open) = watcher.join().unwrap();
            (did, least, most_open)
        });
        let more_open = most_open.saturating_sub(open_before);
        let growth = kib(&pid, "VmHWM").saturating_sub(before);
        let least = least.min(until("the monitors' port answers", BOUND, || self.lowest_lease()));
        let did = did.join(", ");
        print_measurement(&format!(
            "{name} on {member}: {did}; {before} KiB grew by {growth} KiB, {open_before} descriptors by {more_open}; lease {least:?}"
        ));
        assert!(growth <= GROWTH_MAX_KIB, "{name}: {growth} KiB");
        assert!(more_open <= DESCRIPTORS_MAX, "{name}: {more_open} descriptors");
        assert!(least >= self.least, "{name}: of the lease {least:?} was left");
        self.assert_same_claim(name);
    }

    fn assert_same_claim(&self, what: &str) {
        let now = self.lab.status(&self.owner).unwrap();
        let of = |s: &Status| (s.term, s.epoch, s.owner.clone());
        assert_eq!(of(&now), of(&self.before), "{what}: {now:?}");
    }

    pub fn assert_nothing_moved(&self) {
        assert_eq!(self.lab.swaps().len(), self.swaps, "nothing moved");
        assert_eq!(self.lab.steady(), self.owner);
        self.lab.assert_fenced();
    }
}
