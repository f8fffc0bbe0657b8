//! The members that have lost the VIP, and until when each may serve its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::Now;
use crate::ledger::{Kind, Ledger};
use crate::model::{Epoch, Name, Term, Time};
use crate::mutant::{self, Mutant};

/// The newest move away from a member.
#[derive(Debug)]
pub(super) struct FormerOwner {
    pub(super) epoch: Epoch,
    pub(super) was_planned: bool,
    pub(super) since: Time,
    pub(super) until: Time,
}

#[derive(Debug, Default)]
pub(super) struct FormerOwners {
    members: BTreeMap<Name, FormerOwner>,
    /// The first term in which this process heard a leader or led. Moves of later terms were made while it ran.
    first_term: Option<Term>,
}

impl FormerOwners {
    pub(super) fn get(&self, name: &Name) -> Option<&FormerOwner> {
        self.members.get(name)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Name, &FormerOwner)> {
        self.members.iter()
    }

    pub(super) fn on_leader(&mut self, term: Term) {
        self.first_term.get_or_insert(term);
    }

    /// Follows the moves in the ledger. Only for a move from before this process does it trust the ledger's time, which
    /// comes from another host's wall clock.
    pub(super) fn on_applied(&mut self, now: Now, ledger: &Ledger, limit: Duration) {
        let mut in_ledger = BTreeSet::new();
        for moved in ledger.moves.iter().rev() {
            let Some(from) = moved.from.as_ref().filter(|from| in_ledger.insert(*from)) else { continue };
            if self.get(from).is_some_and(|known| known.epoch == moved.epoch) {
                continue;
            }
            let is_earlier = self.first_term.is_none_or(|first| moved.term <= first);
            let age =
                Duration::from_millis(if is_earlier { now.wall.0.saturating_sub(moved.at.0) } else { 0 });
            let was_planned = moved.kind == Kind::Switchover;
            let mut limit = limit;
            if mutant::on(Mutant::RelayLimit) {
                limit = Duration::from_secs(1_000_000);
            } else if mutant::on(Mutant::LostOwnerServes) && !was_planned {
                limit = Duration::ZERO;
            }
            let former = FormerOwner {
                epoch: moved.epoch,
                was_planned,
                since: now.time.before(age),
                until: (now.time + limit).before(age),
            };
            self.members.insert(from.clone(), former);
        }
        // The ledger keeps only the last 256 moves. Keep a former owner until its limit, even if its move is gone.
        self.members.retain(|name, former| in_ledger.contains(name) || now.time < former.until);
    }
}
