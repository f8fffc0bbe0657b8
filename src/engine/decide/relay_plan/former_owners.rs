//! Tracks the members that have lost the VIP, and how long each may keep serving its open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::StepTime;
use crate::ledger::{Ledger, MoveKind};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Name, Term, Time, WallMs};

/// The most recent move in which a member lost the VIP.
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
    /// The first term in which this process was the leader or heard from one. Any move in a later term happened while
    /// this process was running.
    first_term: Option<Term>,
    was_zonal: bool,
}

/// Records that a member lost its routes, either in a move or because zonal routing was turned off.
struct OwnershipLoss<'a> {
    member: &'a Name,
    epoch: Epoch,
    was_planned: bool,
    /// The wall-clock time of the loss. Set only if the loss happened before this process started.
    time_if_before_start: Option<WallMs>,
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

    /// Updates the former owners from the moves in the ledger. A former owner's time limit starts when we apply the
    /// move locally, because the ledger's timestamp comes from another host's wall clock. That timestamp is used only
    /// for moves made before this process started.
    pub(super) fn on_applied(&mut self, now: StepTime, ledger: &Ledger, limit: Duration) {
        let mut in_ledger = BTreeSet::new();
        for OwnershipLoss { member, epoch, was_planned, time_if_before_start } in self.losses(ledger) {
            if !in_ledger.insert(member) || self.get(member).is_some_and(|known| known.epoch == epoch) {
                continue;
            }
            let age =
                Duration::from_millis(time_if_before_start.map_or(0, |at| now.wall.0.saturating_sub(at.0)));
            let former = FormerOwner {
                epoch,
                was_planned,
                since: now.time.before(age),
                until: (now.time + limit).before(age),
            };
            self.members.insert(member.clone(), former);
        }
        // The ledger keeps only the last 256 moves. Keep a former owner until its time limit expires, even if its move
        // has been dropped.
        self.members.retain(|name, former| in_ledger.contains(name) || now.time < former.until);
        self.was_zonal = ledger.assignment.is_zonal;
    }

    /// Returns each case in the ledger where a member lost its routes, newest first.
    fn losses<'a>(&self, ledger: &'a Ledger) -> Vec<OwnershipLoss<'a>> {
        let is_earlier = |term: Term| self.first_term.is_none_or(|first| term <= first);
        let mut losses = Vec::new();
        for moved in ledger.moves.iter().rev() {
            let was_planned = moved.kind == MoveKind::Switchover;
            let time_if_before_start = is_earlier(moved.term).then_some(moved.at);
            losses.extend(moved.from.iter().map(|member| OwnershipLoss {
                member,
                epoch: moved.epoch,
                was_planned,
                time_if_before_start,
            }));
        }
        if let Some((term, at)) = ledger.assignment.ended
            && !mutant::on(Mutant::ServeAfterZonal)
        {
            let epoch = Epoch(ledger.assignment.version);
            let time_if_before_start = (is_earlier(term) && !self.was_zonal).then_some(at);
            losses.extend(ledger.members.iter().map(|member| OwnershipLoss {
                member,
                epoch,
                was_planned: true,
                time_if_before_start,
            }));
            losses.sort_by_key(|loss| std::cmp::Reverse(loss.epoch));
        }
        losses
    }
}
