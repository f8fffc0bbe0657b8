//! With zonal routing: which members have served the clients whose packets now enter at a host. They are the likely holders
//! of the connections that this host does not know.

use std::collections::BTreeMap;

use crate::decide::timing::ROUTE_LAG_MAX;
use crate::ledger::Ledger;
use crate::model::{Name, Time};

#[derive(Debug, Default)]
pub(super) struct Predecessors {
    /// For each host, its predecessors, and when each of them last received that host's clients.
    of_host: BTreeMap<Name, BTreeMap<Name, Time>>,
    /// Reassignments are recorded up to this version of the assignment.
    version: Option<u64>,
}

impl Predecessors {
    /// Notes that `member` serves clients of `host`, or did until `at`.
    pub(super) fn note(&mut self, host: &Name, member: &Name, at: Time) {
        if host != member {
            let last = self.of_host.entry(host.clone()).or_default().entry(member.clone()).or_default();
            *last = at.max(*last);
        }
    }

    pub(super) fn follow(&mut self, now: Time, ledger: &Ledger) {
        let assignment = &ledger.assignment;
        let noted = self.version.replace(assignment.version).unwrap_or(assignment.version);
        for moved in assignment.history.iter().rev().take_while(|moved| moved.version > noted) {
            self.note(&moved.to, &moved.from, now);
        }
        for (resource, former_servers) in &assignment.unconfirmed {
            let Some(server) = ledger.server_of(resource) else { continue };
            former_servers.iter().for_each(|former| self.note(server, former, now));
        }
    }

    /// The predecessors to which packets may still be routed, or have only just stopped being routed.
    pub(super) fn recent(&self, now: Time, host: &Name) -> impl Iterator<Item = &Name> {
        let all = self.of_host.get(host).into_iter().flatten();
        all.filter(move |(_, at)| now.since(**at) < ROUTE_LAG_MAX).map(|(member, _)| member)
    }

    pub(super) fn newest(&self, host: &Name) -> Option<&Name> {
        self.of_host.get(host)?.iter().max_by_key(|(_, at)| **at).map(|(member, _)| member)
    }

    /// Whether `member` is a recent predecessor of any host.
    pub(super) fn is_recent(&self, now: Time, member: &Name) -> bool {
        self.of_host.keys().any(|host| self.recent(now, host).any(|recent| recent == member))
    }
}
