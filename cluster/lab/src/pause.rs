//! Pauses a member's whole host, as a live migration does. The daemon freezes the programs, and this module makes the
//! host's packets wait.
//!
//! Packets wait in a token bucket filter (tc-tbf(8)) at each end of the host's link, because small kernels lack `plug`
//! and `netem`. A link gets the filters with its first pause, and keeps them at a rate that holds nothing back.
//! Deleting a filter would drop the packets in its queue.

use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::control::{Request, Target, ask};
use crate::ns;
use crate::spec::{LINK, Spec, Zone};

/// The bucket starts full, so one packet still passes. The overhead makes that packet take nearly all tokens, and the
/// next one would wait for hours. The burst exceeds EC2's MTU, because the filter drops larger packets.
const CLOSED: &str = "rate 8bit burst 16k overhead 65000";
const OPEN: &str = "rate 100gbit burst 16m overhead 0";
/// The size of each queue. The lab's clients send far less in a pause.
const QUEUE_BYTES: u32 = 64 << 20;
const DISCARD_PORT: u16 = 9;

/// Pauses the host of `member` for `duration`. Returns the daemon's reply to the end of the pause.
pub fn run(dir: &Path, member: &str, duration: Duration) -> anyhow::Result<Value> {
    let began = Instant::now();
    ask(dir, &Request::Pause { member: member.into() })?;
    std::thread::sleep(duration.saturating_sub(began.elapsed()));
    ask(dir, &Request::Continue(Target { member: member.into(), only: None }))
}

/// Both ends of a member's link.
#[derive(Clone)]
pub(crate) struct Link([End; 2]);

#[derive(Clone)]
struct End {
    ns: String,
    device: String,
    /// The address of the other end.
    peer: Ipv4Addr,
}

impl Link {
    pub(crate) fn new(spec: &Spec, zone: &Zone) -> anyhow::Result<Self> {
        Ok(Self([
            End { ns: spec.namespace("router")?, device: zone.port.clone(), peer: zone.ip },
            End { ns: zone.ns.clone(), device: LINK.into(), peer: zone.gateway },
        ]))
    }

    /// Makes the packets of both directions wait.
    pub(crate) fn hold(&self) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|end| ns::within(&end.ns, || end.set_filter(CLOSED)))
    }

    /// Delivers the waiting packets, and returns their number.
    pub(crate) fn release(&self) -> anyhow::Result<u64> {
        self.0.iter().map(|end| ns::within(&end.ns, || end.release())).sum()
    }
}

impl End {
    fn set_filter(&self, rate: &str) -> anyhow::Result<()> {
        tc(&format!("qdisc replace dev {} root handle 1: tbf {rate} limit {QUEUE_BYTES}", self.device))
            .map(drop)
    }

    fn release(&self) -> anyhow::Result<u64> {
        let shown: Value =
            serde_json::from_slice(&tc(&format!("-s -j qdisc show dev {} root", self.device))?)?;
        self.set_filter(OPEN)?;
        // Send one more packet, because the filter notices its new rate only then.
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?.send_to(&[], (self.peer, DISCARD_PORT))?;
        shown[0]["qlen"].as_u64().context("tc shows no queue length")
    }
}

/// Runs `tc` in the calling thread's namespace, and returns its output.
fn tc(arguments: &str) -> anyhow::Result<Vec<u8>> {
    let output = Command::new("tc").args(arguments.split(' ')).output();
    let output = output.context("cannot run tc (cluster/setup.sh installs it)")?;
    ensure!(output.status.success(), "tc {arguments}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(output.stdout)
}
