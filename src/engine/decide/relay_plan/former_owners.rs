//! Tracks the members that have lost the VIP, and how long each may keep serving its open connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::decide::Now;
use crate::ledger::{Kind, Ledger, MOVES_KEPT};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Epoch, Name, Term, Time, WallMs};

/// The most recent move in which a member lost the VIP.
#[derive(Debug)]
pub(super) struct FormerOwner {
    pub(super) epoch: Epoch,
    pub(super) was_planned: bool,
    pub(super) since: Time,
    /// When `relay.limit_s` ends. `None` while the member is healthy and not drained.
    pub(super) limit_end: Option<Time>,
}

impl FormerOwner {
    pub(super) fn is_within_limit(&self, now: Time) -> bool {
        self.limit_end.is_none_or(|end| now < end)
    }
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
struct Loss<'a> {
    member: &'a Name,
    epoch: Epoch,
    was_planned: bool,
    /// The wall-clock time of the loss. Set only if the loss happened before this process started.
    earlier: Option<WallMs>,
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

    /// Starts or cancels each member's limit. `is_limited` says whether the limit runs for a member now.
    pub(super) fn follow(&mut self, now: Time, limit: Duration, is_limited: impl Fn(&Name) -> bool) {
        for (name, former) in &mut self.members {
            former.limit_end = is_limited(name).then(|| former.limit_end.unwrap_or(now + limit));
        }
    }

    /// Updates the former owners from the moves in the ledger. A move counts from when we apply it locally, because the
    /// ledger's timestamp comes from another host's wall clock. That timestamp is used only for moves made before this
    /// process started.
    pub(super) fn on_applied(&mut self, now: Now, ledger: &Ledger) {
        let local_time = |at: WallMs| now.time.before(Duration::from_millis(now.wall.0.saturating_sub(at.0)));
        let mut in_ledger = BTreeSet::new();
        for Loss { member, epoch, was_planned, earlier } in self.losses(ledger) {
            if !in_ledger.insert(member) || self.get(member).is_some_and(|known| known.epoch == epoch) {
                continue;
            }
            let since = earlier.map_or(now.time, local_time);
            self.members.insert(member.clone(), FormerOwner { epoch, was_planned, since, limit_end: None });
        }
        // The ledger keeps only the last 256 moves, and a connection can outlive more. Any member may have one from before.
        if let Some(oldest) = ledger.moves.front().filter(|_| ledger.moves.len() == MOVES_KEPT) {
            for member in &ledger.members {
                self.members.entry(member.clone()).or_insert_with(|| FormerOwner {
                    epoch: Epoch(0),
                    was_planned: true,
                    since: local_time(oldest.at),
                    limit_end: None,
                });
            }
        }
        self.members.retain(|name, _| in_ledger.contains(name) || ledger.members.contains(name));
        self.was_zonal = ledger.assignment.is_zonal;
    }

    /// Returns each case in the ledger where a member lost its routes, newest first.
    fn losses<'a>(&self, ledger: &'a Ledger) -> Vec<Loss<'a>> {
        let is_earlier = |term: Term| self.first_term.is_none_or(|first| term <= first);
        let mut losses = Vec::new();
        for moved in ledger.moves.iter().rev() {
            let (was_planned, earlier) =
                (moved.kind == Kind::Switchover, is_earlier(moved.term).then_some(moved.at));
            losses.extend(moved.from.iter().map(|member| Loss {
                member,
                epoch: moved.epoch,
                was_planned,
                earlier,
            }));
        }
        if let Some((term, at)) = ledger.assignment.ended.filter(|_| !mutant::on(Mutant::ServeAfterZonal)) {
            let (epoch, earlier) =
                (Epoch(ledger.assignment.version), (is_earlier(term) && !self.was_zonal).then_some(at));
            losses.extend(ledger.members.iter().map(|member| Loss {
                member,
                epoch,
                was_planned: true,
                earlier,
            }));
            losses.sort_by_key(|loss| std::cmp::Reverse(loss.epoch));
        }
        losses
    }
}
