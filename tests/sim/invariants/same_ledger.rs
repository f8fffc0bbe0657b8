//! A member's ledger at an index equals a replay of the entries up to that index. This holds whether the member got
//! there by applying entries, from a snapshot, or after a restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use vipd_engine::ledger::Ledger;
use vipd_raft::store::AppliedLedger;
use vipd_raft::types::RaftLogEntry;

use super::{Invariant, Observation};
use crate::simulator::disk::Disk;

#[derive(Default)]
pub struct SameLedger {
    /// The referee's own ledger. `replayed` is the index of its last entry.
    replay: Ledger,
    replayed: u64,
    /// The term and the ledger at each index, from the replay or from a member that got there first.
    at: BTreeMap<u64, (u64, Arc<Ledger>)>,
    last: BTreeMap<usize, (u64, u64)>,
    pub replayed_in_all: u64,
    /// How often the replay had to resume from a member's ledger.
    pub resumed: u64,
}

impl SameLedger {
    /// Replays the entries up to `index`, as far as `disk` has them.
    fn replay(&mut self, disk: &Disk, index: u64) -> Option<String> {
        if self.replayed == 0 {
            // Entry 0 holds the first membership.
            disk.entries(0, 0).iter().for_each(|founding| self.take(founding));
        }
        for entry in disk.entries(self.replayed + 1, index) {
            let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
            if index != self.replayed + 1 {
                break;
            }
            self.take(&entry);
            self.replayed = index;
            self.replayed_in_all += 1;
            let ledger = Arc::new(self.replay.clone());
            let wrong = self.differs(index, term, &ledger);
            self.at.insert(index, (term, ledger));
            if wrong.is_some() {
                return wrong;
            }
        }
        None
    }

    fn take(&mut self, entry: &RaftLogEntry) {
        let (index, term) = (entry.log_id.index, entry.log_id.leader_id.term);
        match &entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => self.replay.apply(index, term, command),
            EntryPayload::Membership(membership) => {
                let names = membership.nodes().filter_map(|(_, node)| node.name.parse().ok()).collect();
                self.replay.set_members(names);
            }
        }
    }

    fn differs(&self, index: u64, term: u64, ledger: &Arc<Ledger>) -> Option<String> {
        let (first_term, first) = self.at.get(&index)?;
        let same = *first_term == term && (Arc::ptr_eq(first, ledger) || first == ledger);
        let words = || {
            let (a, b) = (&first.claim, &ledger.claim);
            format!("index {index}: term {first_term} {a:?}, and term {term} {b:?}")
        };
        (!same).then(words)
    }
}

impl Invariant for SameLedger {
    const PROPERTY: &'static str = "equal index, equal ledger";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        let Observation::Applied { seat, applied, disk } = seen else { return None };
        let AppliedLedger { ledger, index, term } = applied;
        if *index == 0 || self.last.insert(*seat, (*index, *term)) == Some((*index, *term)) {
            return None;
        }
        let wrong = self.replay(disk, *index);
        let wrong = wrong.or_else(|| self.differs(*index, *term, ledger));
        self.at.entry(*index).or_insert_with(|| (*term, Arc::clone(ledger)));
        if self.replayed < *index && wrong.is_none() {
            // The replay has a gap: this member installed a snapshot from a member that has died since the last check.
            // Accept this one ledger unchecked, and resume the replay from it.
            (self.replay, self.replayed) = (Ledger::clone(ledger), *index);
            self.resumed += 1;
        }
        wrong
    }
}

#[cfg(test)]
mod tests {
    use vipd_engine::ledger::LedgerCommand;
    use vipd_model::{Term, WallMs};
    use vipd_raft::types::LogId;

    use super::*;

    fn claim(index: u64, member: &str) -> RaftLogEntry {
        let member = member.parse().expect("a name");
        let claim = LedgerCommand::Claim { member, term: Term(1), at: WallMs(0), routes: Vec::new() };
        RaftLogEntry {
            log_id: LogId::new_term_index(1, index),
            payload: openraft::EntryPayload::Normal(claim),
        }
    }

    /// The ledger that results when `members` claim the VIP one after another.
    fn applied(members: &[&str]) -> AppliedLedger {
        let mut ledger = Ledger::default();
        for (index, member) in (1..).zip(members) {
            let openraft::EntryPayload::Normal(command) = claim(index, member).payload else { continue };
            ledger.apply(index, 1, &command);
        }
        AppliedLedger { ledger: Arc::new(ledger), index: members.len() as u64, term: 1 }
    }

    fn see(i: &mut SameLedger, seat: usize, disk: &Disk, members: &[&str]) -> bool {
        let applied = applied(members);
        i.see(Duration::ZERO, &Observation::Applied { seat, applied: &applied, disk }).is_some()
    }

    #[test]
    fn a_diverging_ledger_is_a_violation() {
        let (mut i, disk) = (SameLedger::default(), Disk::new(0));
        disk.write([claim(1, "a"), claim(2, "b")]);
        assert!(!see(&mut i, 0, &disk, &["a"]) && !see(&mut i, 0, &disk, &["a", "b"]));
        // These members have installed a snapshot, so their disks hold no entries.
        assert!(!see(&mut i, 1, &Disk::new(1), &["a", "b"]));
        assert!(see(&mut i, 2, &Disk::new(2), &["a", "c"]));
        // The third entry names "c", but the member's ledger names "a".
        disk.write([claim(3, "c")]);
        assert!(see(&mut i, 0, &disk, &["a", "b", "a"]));
        assert_eq!((i.replayed_in_all, i.resumed), (3, 0));
    }

    #[test]
    fn the_replay_resumes_after_a_gap() {
        let (mut i, disk) = (SameLedger::default(), Disk::new(0));
        disk.write([claim(3, "c"), claim(4, "d")]);
        assert!(!see(&mut i, 0, &disk, &["a", "b"]));
        assert_eq!((i.replayed_in_all, i.resumed), (0, 1));
        assert!(see(&mut i, 0, &disk, &["a", "b", "c", "a"]), "later entries are checked again");
        assert_eq!((i.replayed_in_all, i.resumed), (2, 1));
    }
}
