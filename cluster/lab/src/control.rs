//! Requests to the lab's daemon: one JSON line each way over `<dir>/control.sock`.

use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::ec2::faults::Rule;
use crate::notice::Notice;
use crate::topology::{Part, Way};

/// The longest verb is `stop`, which waits for a process. No such wait takes 10 minutes.
const PATIENCE: Duration = Duration::from_secs(600);
/// The longest reply is the whole call log: some 100 000 lines of half a KiB.
const LONGEST_REPLY: u64 = 128 << 20;

/// One of the processes that a zone runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Program {
    /// The daemon under test.
    Vipd,
    /// The load balancer that answers on the VIP.
    Haproxy,
}

/// The members and programs that a verb is for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    /// `az-a`, `a` or `all`.
    pub member: String,
    /// Without it, both programs.
    pub only: Option<Program>,
}

/// A verb with its arguments.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub enum Request {
    /// Asks whether the daemon answers.
    Ping,
    /// Lists every process, cut and switch.
    Status,
    /// Starts the programs that do not run.
    Start(Target),
    /// Gives members another vipd, from their next start on.
    Install {
        /// `az-a`, `a` or `all`.
        member: String,
        /// The program.
        vipd: PathBuf,
    },
    /// Sends SIGKILL, and waits until the process is gone.
    Kill(Target),
    /// Sends SIGTERM, and waits. After `wait_ms` the verb fails, and the process lives on.
    Stop {
        /// The processes to stop.
        target: Target,
        /// How long to wait for each process.
        wait_ms: u64,
    },
    /// Stops the programs of the member with this name as a shutdown of its host does, and then drops its packets.
    ShutDown {
        /// The member.
        member: String,
    },
    /// Sends SIGSTOP, and waits until the kernel has stopped the process.
    Freeze(Target),
    /// Freezes both programs of a member again and again, until [`Continue`](Self::Continue).
    Stall {
        /// `az-a` or `a`.
        member: String,
    },
    /// Ends a stall, and sends SIGCONT.
    Continue(Target),
    /// Drops packets of a member.
    Cut {
        /// `az-a` or `a`.
        member: String,
        /// The other ends, such as EC2 or the client.
        parts: Vec<Part>,
        /// Packets to the member, from it, or both.
        ways: Vec<Way>,
        /// How many of a hundred packets are dropped.
        percent: u8,
    },
    /// Stops dropping a member's packets.
    Heal {
        /// `az-a`, `a` or `all`.
        member: String,
    },
    /// Limits the size of packets to the client. The router answers larger ones with an ICMP error.
    Narrow {
        /// 0 removes the limit.
        mtu: u16,
    },
    /// Lists every route.
    Routes,
    /// Lists every Elastic IP. The reply is a list of [`AddressView`](crate::ec2::addresses::AddressView).
    Addresses,
    /// Counts the clients' traffic that has crossed a zone. The reply is a [`Crossed`](crate::crossed::Crossed).
    Crossed,
    /// Lists the calls to EC2.
    Calls {
        /// Only calls since this CLOCK_BOOTTIME. 0 means all that are kept.
        since_ns: u64,
    },
    /// Adds a fault.
    Fault(Rule),
    /// Sets how long after a change of a route or an Elastic IP packets follow it.
    Lag {
        /// 0 ends the lag, also for the changes that wait.
        ms: u64,
        /// A table or an allocation. Without it, all tables and no allocation.
        table: Option<String>,
    },
    /// Ends the faults of one kind, or all.
    ClearFaults {
        /// The name of an `Effect` in kebab case, or `lag`.
        kind: Option<String>,
    },
    /// Lists the faults, and how often each was applied.
    Faults,
    /// Switches EC2's token buckets.
    Budget {
        /// Whether calls are limited.
        on: bool,
    },
    /// Changes a route, as somebody else would.
    SetRoute {
        /// `rtb-0a`, for example.
        table: String,
        /// Without it, the lab's first VIP.
        destination: Option<String>,
        /// The ENI or member. Without it, the route is deleted.
        eni: Option<String>,
    },
    /// Associates an Elastic IP, as somebody else would.
    Associate {
        /// `eipalloc-01`, for example.
        allocation: String,
        /// `az-a`, `a` or `eni-0a`.
        member: String,
        /// Without it, the member's primary address.
        private_ip: Option<Ipv4Addr>,
    },
    /// Ends the association of an Elastic IP, as somebody else would.
    Disassociate {
        /// `eipalloc-01`, for example.
        allocation: String,
    },
    /// Attaches or detaches the internet gateway.
    Gateway {
        /// Whether the tables have a route to it, and it translates.
        on: bool,
    },
    /// A route that a gateway propagates.
    Propagate {
        /// Route table.
        table: String,
        /// Absent: the lab's first VIP.
        destination: Option<String>,
        /// The gateway or ENI; absent: the propagation ends.
        by: Option<String>,
    },
    /// Sets a tag of a route table, as somebody else would.
    Tag {
        /// `rtb-0a`, for example.
        table: String,
        /// `vipd:cluster`, for example.
        key: String,
        /// Without it, the tag is removed.
        value: Option<String>,
    },
    /// Deletes an ENI or brings it back, and switches its source/dest check.
    Eni {
        /// The ENI or its member.
        eni: String,
        /// Without it, nothing changes.
        gone: Option<bool>,
        /// Without it, nothing changes.
        source_dest_check: Option<bool>,
    },
    /// Lets the metadata service show a notice.
    Notice {
        /// The member.
        member: String,
        /// It replaces the member's notice.
        notice: Notice,
        /// In how many seconds the host is said to leave.
        in_s: u32,
    },
    /// Switches the metadata service.
    Imds {
        /// Without it, nothing changes.
        on: Option<bool>,
        /// Without it, nothing changes.
        credentials: Option<bool>,
        /// How long the next credentials last. Without it, nothing changes.
        lifetime_s: Option<u64>,
    },
    /// Ends every process, then the daemon.
    Shutdown,
}

/// The daemon's answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// The result, which the verb prints.
    Ok(Value),
    /// Why the verb failed.
    Error(String),
}

/// Sends one verb and waits for its answer.
pub fn ask(dir: &Path, request: &Request) -> anyhow::Result<Value> {
    let path = dir.join("control.sock");
    let mut stream = UnixStream::connect(&path)
        .with_context(|| format!("no lab answers at {} (vip-lab up starts one)", path.display()))?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    let mut answer = String::new();
    let mut reader = BufReader::new(std::io::Read::take(stream, LONGEST_REPLY));
    reader.read_line(&mut answer).context("the lab's daemon closed the connection")?;
    match serde_json::from_str(&answer).context("the lab's daemon died (see lab.log)")? {
        Reply::Ok(value) => Ok(value),
        Reply::Error(error) => bail!(error),
    }
}
