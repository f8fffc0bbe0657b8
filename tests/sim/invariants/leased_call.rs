//! A call is sent only within the lease, and before a later term has a leader. The referee computes the lease itself,
//! from the send time of each append and the time that each voter granted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipd_model::{Incarnation, Term, Time};

use super::{Call, Invariant, Observation};

#[derive(Default)]
pub struct LeasedCall {
    /// For each leader's seat and term: when each voter's promise ends, as far as that leader knows.
    promises: BTreeMap<(usize, Term), BTreeMap<Incarnation, Time>>,
    newest_term: Term,
}

impl LeasedCall {
    pub(super) fn forget_terms(&mut self) {
        self.newest_term = Term::default();
    }

    /// The last moment at which a majority of `voters` is still bound. The caller's promise to itself never ends.
    fn end(&self, call: &Call<'_>, voters: &BTreeSet<Incarnation>) -> Option<Time> {
        let known = self.promises.get(&(call.seat, call.permit.term()));
        let mut ends: Vec<Option<Time>> = Vec::new();
        for voter in voters {
            let own = (*voter == call.me).then_some(Time::MAX);
            ends.push(own.or_else(|| known.and_then(|k| k.get(voter).copied())));
        }
        // `None` means that the voter has promised nothing, and sorts first.
        ends.sort_unstable();
        let majority = voters.len() / 2 + 1;
        ends.get(voters.len() - majority).copied().flatten()
    }
}

impl Invariant for LeasedCall {
    const PROPERTY: &'static str = "a call leaves inside the lease";

    fn see(&mut self, _: Duration, seen: &Observation<'_>) -> Option<String> {
        match seen {
            Observation::Starts { seat, .. } => self.promises.retain(|(of, _), _| of != seat),
            Observation::Acknowledged { seat, voter, term, sent, granted } => {
                let counted = granted.saturating_sub(*granted / 100);
                let best = self.promises.entry((*seat, *term)).or_default().entry(*voter).or_default();
                *best = (*sent + counted).max(*best);
            }
            Observation::Leads { term, .. } => self.newest_term = self.newest_term.max(*term),
            Observation::Called(call) => {
                if let Err(why) = &call.gate {
                    return Some(format!("{}: {why}", call.words()));
                }
                if self.newest_term > call.permit.term() {
                    return Some(format!("{}: term {} has a leader", call.words(), self.newest_term));
                }
                let ends = call.view.voter_sets.iter().map(|voters| self.end(call, voters));
                let Some(end) = ends.min().flatten() else {
                    return Some(format!("{}: no quorum has promised anything", call.words()));
                };
                if call.now + call.margin >= end {
                    let over = (call.now + call.margin).since(end);
                    return Some(format!("{}: the lease less its margin ended {over:?} ago", call.words()));
                }
            }
            _ => {}
        }
        None
    }
}
