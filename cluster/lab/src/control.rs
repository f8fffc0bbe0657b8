//! The protocol of the lab's daemon. Each request and each reply is one line of JSON on `<dir>/control.sock`.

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

/// How long to wait for a reply. The slowest command is `stop`, which waits for a process, but never for 10 minutes.
const REPLY_TIMEOUT: Duration = Duration::from_mins(10);
/// The size limit of a reply. The largest is the whole call log: about 100 000 calls of half a KiB each.
const MAX_REPLY_BYTES: u64 = 128 << 20;

/// One of the processes that a zone runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Program {
    /// The daemon under test.
    Vipd,
    /// The load balancer that answers on the VIP.
    Haproxy,
}

/// The members and programs to which a command applies.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Target {
    /// The member (`az-a` or `a`), or `all`.
    pub member: String,
    /// `None` selects both programs.
    pub only: Option<Program>,
}

/// A command with its arguments.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "kebab-case")]
pub enum Request {
    /// Checks that the daemon responds.
    Ping,
    /// Lists every process, cut and switch.
    Status,
    /// Starts the programs that are not running.
    Start(Target),
    /// Installs another vipd binary, which the members run from their next start.
    Install {
        /// The member (`az-a` or `a`), or `all`.
        member: String,
        /// The path of the binary.
        vipd: PathBuf,
    },
    /// Sends SIGKILL, and waits until the process is gone.
    Kill(Target),
    /// Sends SIGTERM, and waits for the exit. After `wait_ms` the command fails, and the process keeps running.
    Stop {
        /// The processes to stop.
        target: Target,
        /// How long to wait for each process.
        wait_ms: u64,
        /// Sends vipd the signal for a restart instead.
        for_restart: bool,
    },
    /// Simulates a shutdown of the member's host: stops its programs, and then drops its packets.
    ShutDown {
        /// The member.
        member: String,
    },
    /// Sends SIGSTOP, and waits until the kernel has stopped the process.
    Freeze(Target),
    /// Freezes both programs of a member repeatedly, until [`Continue`](Self::Continue).
    Stall {
        /// The member: `az-a` or `a`.
        member: String,
    },
    /// Freezes both programs of a member, and makes its packets wait, until [`Continue`](Self::Continue).
    Pause {
        /// The member: `az-a` or `a`.
        member: String,
    },
    /// Ends a stall or a pause, and sends SIGCONT.
    Continue(Target),
    /// Drops packets of a member.
    Cut {
        /// The member: `az-a` or `a`.
        member: String,
        /// The parts of the lab from which the member is cut off, such as EC2 or the clients.
        parts: Vec<Part>,
        /// Packets to the member, from it, or both.
        ways: Vec<Way>,
        /// The percentage of packets to drop.
        percent: u8,
    },
    /// Stops dropping a member's packets.
    Heal {
        /// The member (`az-a` or `a`), or `all`.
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
        /// Selects the calls since this CLOCK_BOOTTIME. 0 selects all calls in memory.
        since_ns: u64,
    },
    /// Adds a fault.
    Fault(Rule),
    /// Sets the delay until a change of a route or an Elastic IP takes effect.
    Lag {
        /// 0 removes the lag, and applies the pending changes at once.
        ms: u64,
        /// A route table or an allocation. `None` selects all route tables, but no allocation.
        table: Option<String>,
    },
    /// Ends the faults of one kind, or all.
    ClearFaults {
        /// The name of an `Effect` in kebab case, or `lag`.
        kind: Option<String>,
    },
    /// Lists the faults, and how often each was applied.
    Faults,
    /// Turns EC2's rate limits on or off.
    Budget {
        /// Whether calls are limited.
        on: bool,
    },
    /// Changes a route behind vipd's back.
    SetRoute {
        /// The route table's id, such as `rtb-0a`.
        table: String,
        /// The route's destination. The default is the lab's first VIP.
        destination: Option<String>,
        /// The target, as an ENI or a member. `None` deletes the route.
        eni: Option<String>,
    },
    /// Associates an Elastic IP behind vipd's back.
    Associate {
        /// The allocation id, such as `eipalloc-01`.
        allocation: String,
        /// The member: `az-a`, `a` or `eni-0a`.
        member: String,
        /// The default is the member's primary address.
        private_ip: Option<Ipv4Addr>,
    },
    /// Disassociates an Elastic IP behind vipd's back.
    Disassociate {
        /// The allocation id, such as `eipalloc-01`.
        allocation: String,
    },
    /// Attaches or detaches the internet gateway.
    Gateway {
        /// If true, the tables have a route to the gateway, and the gateway translates addresses.
        on: bool,
    },
    /// Starts or ends the propagation of a route into a table.
    Propagate {
        /// The route table's id.
        table: String,
        /// The route's destination. The default is the lab's first VIP.
        destination: Option<String>,
        /// The gateway or ENI that propagates the route. `None` ends the propagation.
        by: Option<String>,
    },
    /// Sets or removes a tag of a route table.
    Tag {
        /// The route table's id, such as `rtb-0a`.
        table: String,
        /// The tag's key, such as `vipd:cluster`.
        key: String,
        /// `None` removes the tag.
        value: Option<String>,
    },
    /// Deletes or restores an ENI, and turns its source/dest check on or off.
    Eni {
        /// The ENI or its member.
        eni: String,
        /// `None` keeps the current setting.
        gone: Option<bool>,
        /// `None` keeps the current setting.
        source_dest_check: Option<bool>,
    },
    /// Publishes an interruption notice in the member's instance metadata.
    Notice {
        /// The member.
        member: String,
        /// The notice, which replaces any previous one.
        notice: Notice,
        /// The number of seconds until the announced interruption.
        in_s: u32,
    },
    /// Configures the metadata service.
    Imds {
        /// `None` keeps the current setting.
        on: Option<bool>,
        /// `None` keeps the current setting.
        credentials: Option<bool>,
        /// The lifetime of new credentials. `None` keeps the current setting.
        lifetime_s: Option<u64>,
    },
    /// Kills every process, and then terminates the daemon.
    Shutdown,
}

/// The daemon's reply.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Reply {
    /// The result, which the command prints.
    Ok(Value),
    /// The reason why the command failed.
    Error(String),
}

/// Sends one command to the daemon, and waits for its reply.
pub fn ask(dir: &Path, request: &Request) -> anyhow::Result<Value> {
    let path = dir.join("control.sock");
    let mut stream = UnixStream::connect(&path)
        .with_context(|| format!("no lab answers at {} (vip-lab up starts one)", path.display()))?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line)?;
    let mut answer = String::new();
    let mut reader = BufReader::new(std::io::Read::take(stream, MAX_REPLY_BYTES));
    reader.read_line(&mut answer).context("the lab's daemon closed the connection")?;
    match serde_json::from_str(&answer).context("the lab's daemon died (see lab.log)")? {
        Reply::Ok(value) => Ok(value),
        Reply::Error(error) => bail!(error),
    }
}
