//! Tracks each host's *predecessors* under zonal routing: the members that used to serve the clients whose packets now
//! arrive at the host. If the host does not recognize a connection, a predecessor probably has it.

use std::collections::BTreeMap;

use crate::decide::timing::ROUTE_LAG_MAX;
use crate::ledger::Ledger;
use vipd_model::{Name, Time};

#[derive(Debug, Default)]
pub(super) struct RelayPredecessors {
    /// Maps each host to its predecessors, and each predecessor to the last time that it served the host's clients.
    of_host: BTreeMap<Name, BTreeMap<Name, Time>>,
    /// The version of the assignment that `follow` last processed.
    version: Option<u64>,
}

impl RelayPredecessors {
    /// Records that `member` was serving clients of `host` at time `at`.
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
        for (resource, former_assignees) in &assignment.unconfirmed {
            let Some(assignee) = ledger.assignee_of(resource) else { continue };
            former_assignees.iter().for_each(|former| self.note(assignee, former, now));
        }
    }

    /// Returns the predecessors that served clients of `host` within the last `ROUTE_LAG_MAX`. Packets may still be
    /// routed to these members.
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
