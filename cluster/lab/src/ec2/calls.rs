//! The log of all calls to the EC2 endpoint. It is kept in memory, and as JSON lines in `calls.jsonl`.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use serde::{Deserialize, Serialize};

/// How many calls are kept in memory: an hour at thirty calls a second. Older ones are still in the file.
const MAX_CALLS_IN_MEMORY: usize = 100_000;

/// One call. Times are CLOCK_BOOTTIME nanoseconds unless they say otherwise.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Call {
    /// The call's number, counted from 1 in the order of arrival.
    pub id: u64,
    /// The request id in the response.
    pub request_id: String,
    /// When the request's head was read.
    pub received_boot_ns: u64,
    /// When the request's head was read, on the wall clock.
    pub received_unix_ms: u64,
    /// When EC2 executed the call, or null if it has not. A change takes effect only after the lag.
    pub executed_boot_ns: Option<u64>,
    /// When the response was passed to the socket, or null if it was not.
    pub answered_boot_ns: Option<u64>,
    /// The caller's address, or `hand` for a manual change through vip-lab.
    pub source: String,
    /// The caller's port. Calls with the same port share a connection.
    pub port: u16,
    /// True if the call came through the lab's HTTP proxy.
    #[serde(default)]
    pub proxied: bool,
    /// The member with the caller's address.
    pub member: Option<String>,
    /// The action, such as `ReplaceRoute`. Empty if the body never arrived.
    pub action: String,
    /// RouteTableId, or the allocation id of an Elastic IP.
    pub table: Option<String>,
    /// DestinationCidrBlock, DestinationIpv6CidrBlock or PrivateIpAddress.
    pub destination: Option<String>,
    /// The parameter NetworkInterfaceId.
    pub eni: Option<String>,
    pub dry_run: bool,
    /// The whole User-Agent.
    pub user_agent: String,
    /// The values at the end of the User-Agent.
    #[serde(flatten)]
    pub stamp: Stamp,
    /// The faults that were applied.
    pub faults: Vec<String>,
    /// One of `ok`, `pending`, `hung`, `incomplete` (the body was truncated), or EC2's error code.
    pub outcome: String,
}

/// The suffix that vipd adds to its User-Agent: ` vipd/VERSION (cluster=edge; member=az-a; term=7; epoch=93)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// vipd's version.
    pub version: Option<String>,
    pub cluster: Option<String>,
    /// The member's name according to the caller.
    pub claims_member: Option<String>,
    pub term: Option<u64>,
    /// The claim's epoch.
    pub epoch: Option<u64>,
}

impl Stamp {
    /// Parses a User-Agent. All fields are `None` unless it ends with vipd's suffix.
    pub fn parse(user_agent: &str) -> Self {
        Self::tail(user_agent).unwrap_or_default()
    }

    fn tail(user_agent: &str) -> Option<Self> {
        let (_, tail) = user_agent.rsplit_once("vipd/")?;
        let (version, rest) = tail.split_once(" (")?;
        let inside = rest.strip_suffix(')')?;
        let mut stamp = Self { version: Some(version.into()), ..Self::default() };
        for pair in inside.split("; ") {
            let (key, value) = pair.split_once('=')?;
            match key {
                "cluster" => stamp.cluster = Some(value.into()),
                "member" => stamp.claims_member = Some(value.into()),
                "term" => stamp.term = Some(value.parse().ok()?),
                "epoch" => stamp.epoch = Some(value.parse().ok()?),
                _ => {}
            }
        }
        Some(stamp)
    }
}

/// The calls so far.
pub struct Calls {
    kept: VecDeque<Call>,
    next: u64,
    file: Option<File>,
}

impl Calls {
    /// Creates an empty log. With a `path`, finished calls are also appended to that file.
    pub fn new(path: Option<&Path>) -> anyhow::Result<Self> {
        let open = |path| File::options().create(true).append(true).open(path);
        Ok(Self { kept: VecDeque::new(), next: 1, file: path.map(open).transpose()? })
    }

    /// Records a call's arrival, and returns its new id.
    pub fn begin(&mut self, mut call: Call) -> u64 {
        call.id = self.next;
        self.next += 1;
        if self.kept.len() >= MAX_CALLS_IN_MEMORY {
            self.kept.pop_front();
        }
        let id = call.id;
        self.kept.push_back(call);
        id
    }

    /// Updates a call, unless it has been evicted from memory.
    pub fn update(&mut self, id: u64, change: impl FnOnce(&mut Call)) {
        if let Some(call) = self.find(id) {
            change(call);
        }
    }

    /// Appends the call to the file. Call this once its outcome is final.
    pub fn settle(&mut self, id: u64) {
        let Some(call) = self.find(id) else { return };
        let Ok(mut line) = serde_json::to_vec(call) else { return };
        line.push(b'\n');
        if let Some(file) = &mut self.file
            && let Err(error) = file.write_all(&line)
        {
            eprintln!("calls.jsonl: {error}");
        }
    }

    /// The calls received at `since_ns` or later, in the order of arrival.
    pub fn since(&self, since_ns: u64) -> Vec<Call> {
        self.kept.iter().filter(|call| call.received_boot_ns >= since_ns).cloned().collect()
    }

    fn find(&mut self, id: u64) -> Option<&mut Call> {
        let first = self.kept.front()?.id;
        let index = usize::try_from(id.checked_sub(first)?).ok()?;
        self.kept.get_mut(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_agent_stamp_is_parsed() {
        let stamp = Stamp::parse(
            "aws-sdk-rust/1.3 os/linux vipd/0.1.0 (cluster=edge; member=az-a; term=7; epoch=93)",
        );
        assert_eq!(
            stamp,
            Stamp {
                version: Some("0.1.0".into()),
                cluster: Some("edge".into()),
                claims_member: Some("az-a".into()),
                term: Some(7),
                epoch: Some(93)
            }
        );
        assert_eq!(Stamp::parse("aws-cli/2 vipd/0.1.0 (term=x)"), Stamp::default());
        assert_eq!(Stamp::parse("curl/8"), Stamp::default());
    }

    #[test]
    fn calls_are_numbered_by_arrival() {
        let mut calls = Calls::new(None).unwrap();
        let a = calls.begin(Call { received_boot_ns: 5, ..Call::default() });
        let b = calls.begin(Call { received_boot_ns: 9, ..Call::default() });
        calls.update(b, |call| call.outcome = "ok".into());
        assert_eq!((a, b), (1, 2));
        let late = calls.since(6);
        assert_eq!(late.len(), 1);
        assert_eq!(late[0].outcome, "ok");
    }
}
