//! Keeps a leader with lossy links from declaring healthy members lost.
//!
//! Before the leader declares a member lost, it asks the other voters whether they still hear that member
//! (`standing.rs`). No response normally means that they do not. If the leader has no sound link to any of them, the
//! question or the response may have been lost instead, so the leader waits up to `REPORT_TIMEOUT`.

use std::collections::BTreeMap;
use std::time::Duration;

use super::members::MemberState;
use crate::decide::RaftRole;
use crate::decide::choice::PlacementFacts;
use crate::decide::timing::{LINK_PROBATION, REPORT_TIMEOUT};
use vipd_model::{Incarnation, Name, Time};

/// The voters that have lately been slow to acknowledge an append, and when each last was. The key is the incarnation, so
/// that a new host is not blamed for the silence of the host that it replaces.
#[derive(Debug, Default)]
pub(super) struct SlowAckVoters(BTreeMap<Incarnation, Time>);

impl SlowAckVoters {
    /// `watched` is how long this leader has had its lease without a gap.
    pub(super) fn next(&self, facts: &PlacementFacts<'_>, watched: Duration) -> Self {
        let mut links = self.0.clone();
        links.retain(|_, late| facts.now.since(*late) < LINK_PROBATION);
        for member in &facts.members.others {
            let Some(voter) = facts.raft.incarnation_of(member.name()) else { continue };
            if member.is_quarantined() {
                // Its vipd has just started, so it was late because it was down.
                links.remove(&voter);
            } else if member.current_report().is_some() && facts.is_late(member, watched) {
                links.insert(voter, facts.now);
            }
        }
        Self(links)
    }

    /// Returns true if it is too early to declare `silent` lost.
    pub(super) fn delays_judgement(
        &self,
        facts: &PlacementFacts<'_>,
        silent: &MemberState<'_>,
        watched: Duration,
    ) -> bool {
        if facts.raft.role != RaftRole::Leader || !facts.was_heard_lately(silent, watched) {
            return false;
        }
        let mut observers = facts.members.others.iter().filter(|other| {
            other.is_voter && other.name() != silent.name() && other.current_report().is_some()
        });
        !observers.any(|observer| self.confirms_loss(facts, observer.name(), silent.name()))
    }

    /// Returns true if we would have received a response from `observer`, or if its probes of `silent` fail.
    fn confirms_loss(&self, facts: &PlacementFacts<'_>, observer: &Name, silent: &Name) -> bool {
        let is_poor = facts.raft.incarnation_of(observer).is_some_and(|voter| self.0.contains_key(&voter));
        !is_poor || facts.members.contact(observer, silent).ports.are_all_closed()
    }
}

impl PlacementFacts<'_> {
    /// Returns true if a lossy link could explain the silence of `member`, because the silence is still short.
    fn was_heard_lately(&self, member: &MemberState<'_>, watched: Duration) -> bool {
        let silence = match member.acknowledged_at {
            Some(sent) => self.now.since(sent),
            // The election has shown that no majority hears the former owner.
            None if self.has_failed_as_owner(member.name()) => return false,
            None => watched,
        };
        // A member may keep acknowledging while it sends no reports, so the age of its report limits the wait too.
        let report_age = member.last_report().map(|report| self.now.since(report.received_at));
        silence < REPORT_TIMEOUT && report_age.is_some_and(|age| age < REPORT_TIMEOUT * 2)
    }
}
