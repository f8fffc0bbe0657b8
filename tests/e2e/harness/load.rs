//! A client that opens a connection every 5 ms, and its report.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use crate::harness::lab::{BOUND, Lab, VIP, holds, print_measurement, until};

pub struct Load {
    child: Child,
    out: PathBuf,
    client: String,
    vip: String,
}

/// The fields of `vip-lab load --out` that the tests use.
#[derive(Debug, Deserialize)]
pub struct Report {
    /// The address to which the client connected.
    pub vip: SocketAddr,
    pub ok: usize,
    pub failed: usize,
    pub failed_by_kind: BTreeMap<String, usize>,
    pub outage_ms: f64,
    pub longest_gap_ms: f64,
    pub owners: Vec<Owner>,
    pub failures: Vec<Failed>,
}

#[derive(Debug, Deserialize)]
pub struct Owner {
    pub member: String,
}

#[derive(Debug, Deserialize)]
pub struct Failed {
    pub start_boot_ns: u64,
    pub end_boot_ns: u64,
    pub kind: String,
    pub retry_ok: Option<bool>,
}

impl Lab {
    /// Starts the load, and returns once `owner` has answered at the VIP.
    pub fn load(&self, owner: &str) -> Load {
        self.load_at(VIP, owner)
    }

    /// Like [`Lab::load`], for a lab whose first VIP is `vip`.
    pub fn load_at(&self, vip: &str, owner: &str) -> Load {
        self.load_from("client", vip, owner)
    }

    pub fn load_from(&self, client: &str, vip: &str, owner: &str) -> Load {
        let out = self.dir.join(format!("load-{client}.json"));
        let on = out.with_extension("json.on");
        let _ = std::fs::remove_file(&on);
        // The test stops the load itself. An hour is longer than even a thousand transfers take.
        let mut command = self.command(&["load", "--from", client, "--seconds", "3600", "--out"]);
        let child = command.arg(&out).stdout(Stdio::null()).spawn().unwrap();
        let load = Load { child, out, client: client.to_owned(), vip: vip.to_owned() };
        until("the client's first answer", BOUND, || holds(on.exists(), || "none".into()));
        self.wait_for_responses(client, vip, owner);
        load
    }

    /// Gets 50 responses from `owner`, which gives the load time for some dozen requests.
    fn wait_for_responses(&self, client: &str, vip: &str, owner: &str) {
        (0..50).for_each(|_| self.reaches(client, vip, owner));
    }
}

impl Load {
    /// Waits until the load has had some responses from `owner`. Then stops the load, and returns its report.
    pub fn end(mut self, lab: &Lab, owner: &str) -> Report {
        lab.wait_for_responses(&self.client, &self.vip, owner);
        let pid = Pid::from_child(&self.child);
        kill_process(pid, Signal::TERM).unwrap();
        let status = self.child.wait().unwrap();
        assert!(status.success(), "vip-lab load: {status}");
        serde_json::from_slice(&std::fs::read(&self.out).unwrap()).unwrap()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Report {
    /// Prints the length of the outage, and asserts that `owner` was the last member to answer.
    pub fn print_outage(&self, fault: &str, owner: &str) {
        let (outage, gap) = (self.outage_ms, self.longest_gap_ms);
        print_measurement(&format!(
            "{fault}: outage {outage:.0} ms, longest gap {gap:.0} ms ({})",
            self.failure_summary()
        ));
        assert_eq!(self.owners.last().map(|o| o.member.as_str()), Some(owner), "{:?}", self.owners);
    }

    /// Asserts that no request failed, as expected of a planned move whose relay is ready.
    pub fn assert_none_failed(&self, what: &str, owner: &str) {
        self.print_outage(what, owner);
        assert!(self.ok > 0 && self.failed == 0, "{what}: {}, {:?}", self.failure_summary(), self.failures);
    }

    /// Asserts that only connections that were open during a swap failed. Each of them must have been reset rather than
    /// timed out, and its immediate retry must have succeeded.
    pub fn assert_resets_only_at_swaps(&self, lab: &Lab, what: &str, owner: &str) {
        self.print_outage(what, owner);
        assert!(self.ok > 0);
        let swaps = self.swaps_ns(lab);
        assert!(!swaps.is_empty(), "nothing was swapped");
        for failure in &self.failures {
            let open = |swap: &RangeInclusive<u64>| {
                failure.start_boot_ns <= *swap.end() && *swap.start() <= failure.end_boot_ns
            };
            let across = failure.kind == "reset" && swaps.iter().any(open);
            assert!(
                across && failure.retry_ok == Some(true),
                "{failure:?} of {}: swaps {swaps:?}",
                self.failure_summary()
            );
        }
    }

    /// Returns the time span of each swap of the client's VIP in the client's route table. A span begins when EC2
    /// receives the call, and ends when EC2 records it as executed, which is after the route has taken effect.
    fn swaps_ns(&self, lab: &Lab) -> Vec<RangeInclusive<u64>> {
        let vip = format!("{}/", self.vip.ip());
        let is_of = |c: &crate::calls::Call| {
            c.table.as_deref() == Some("rtb-0a")
                && c.destination.as_ref().is_some_and(|d| d.starts_with(&vip))
        };
        let swaps = lab.swaps().into_iter().filter(is_of);
        swaps.filter_map(|c| Some(c.received_boot_ns..=c.executed_boot_ns?)).collect()
    }

    fn failure_summary(&self) -> String {
        let all: Vec<_> = self.failed_by_kind.iter().map(|(kind, n)| format!("{n} {kind}")).collect();
        format!("{} failed of {}: {}", self.failed, self.ok + self.failed, all.join(", "))
    }
}
