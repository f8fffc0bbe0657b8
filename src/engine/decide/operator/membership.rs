//! Membership changes, both those that operators request and those that the leader makes automatically (FENCING.md,
//! hole 9).
//!
//! ```text
//!   RequestedAction::Members --allowed?--> Effect::ChangeMembership --Event::MembersChanged--> Effect::Respond
//!                '--- the owner is to leave: it hands over first, and the next leader gets the request again
//!   a change was left half done for a second    --> MembershipChange::LeaveJointConsensus
//!   a member's own file has another description --> MembershipChange::UpdateDescription
//! ```
//!
//! Only one change runs at a time. If an old and a new majority could be disjoint, the change takes two log entries
//! (joint consensus). Between the two entries, both voter sets are in force. If the leader crashes in between, the next
//! leader writes the second entry. So a change is never undone once its first entry is committed.
//!
//! A learner that was added but never promoted is not treated as a half-done change. It stays in the membership until
//! it is promoted or removed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::decide::choice::eligible::objections::excessive_lag;
use crate::decide::timing::{JOINT_MEMBERSHIP_LIMIT, LEARNER_GRACE, MEMBERSHIP_CHECK_INTERVAL};
use crate::decide::{
    ControlRequest, ControlResponse, Effect, Engine, LogNotice, PeerReport, RaftRole, RequestId,
    RequestRefusal, StepTime,
};
use crate::ledger::{LedgerCommand, SwitchoverCause};
use vipd_model::{DiskProblem, Incarnation, MEMBERS_MAX, MemberDescription, Name, Time};

/// A membership change that an operator has requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipRequest {
    /// Add a learner. It receives the log and does not vote.
    Add(MemberDescription),
    Promote(Name),
    Remove(Name),
    /// Replace `old` with `new` in a single change.
    Replace {
        old: Name,
        new: MemberDescription,
    },
}

/// One change of the membership.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MembershipChange {
    /// Add `member` as a learner, once it responds at its address with the expected name. Give up at `until`.
    AddLearner {
        member: MemberDescription,
        until: Time,
    },
    Promote(Incarnation),
    /// Remove these incarnations, whether they are voters or learners.
    Remove(BTreeSet<Incarnation>),
    /// Add `member` as a learner, as `AddLearner` does. Then promote it to a voter and remove `old`.
    Replace {
        old: Incarnation,
        member: MemberDescription,
        until: Time,
    },
    /// Change the address of a member that keeps its data directory. Waits until the member responds at the new
    /// address.
    Relocate {
        id: Incarnation,
        member: MemberDescription,
        until: Time,
    },
    /// Update a member's entry in the membership. Its name and address stay the same.
    UpdateDescription(Incarnation, MemberDescription),
    /// Write the second log entry of a voter change that a previous leader left half done.
    LeaveJointConsensus,
}

/// Tracks the membership change in progress, and when the leader may next start one automatically.
#[derive(Debug)]
pub(crate) struct MembershipTracker {
    /// The change in progress, and the request to answer when it finishes.
    current: Option<(MembershipChange, Option<RequestId>)>,
    /// When the membership last changed.
    changed_at: Time,
    /// When the leader checks the membership again.
    next_check_at: Time,
}

impl MembershipTracker {
    pub(crate) fn new(now: Time) -> Self {
        Self { current: None, changed_at: now, next_check_at: now }
    }

    pub(crate) fn on_membership_changed(&mut self, now: StepTime) {
        self.changed_at = now.time;
    }

    pub(crate) fn begin(&mut self, change: MembershipChange, request: Option<RequestId>) -> Effect {
        self.current = Some((change.clone(), request));
        Effect::ChangeMembership(change)
    }

    pub(crate) fn on_ended(
        &mut self,
        now: StepTime,
        outcome: Result<(), RequestRefusal>,
        out: &mut Vec<Effect>,
    ) {
        let Some((change, ask)) = self.current.take() else { return };
        self.next_check_at = now.time + MEMBERSHIP_CHECK_INTERVAL;
        if let Some(id) = ask {
            let answer = outcome.clone().map(|()| ControlResponse::Applied);
            out.push(Effect::Respond(id, answer));
        }
        out.push(Effect::Notify(LogNotice::MembersChanged { change, outcome }));
    }

    /// Returns true if the leader should check the membership now, and if so schedules the next check.
    pub(crate) fn take_check(&mut self, now: Time) -> bool {
        let is_due = self.current.is_none() && now >= self.next_check_at;
        if is_due {
            self.next_check_at = now + MEMBERSHIP_CHECK_INTERVAL;
        }
        is_due
    }
}

impl Engine {
    pub(crate) fn check_membership_request(
        &self,
        now: StepTime,
        request: &ControlRequest,
        change: &MembershipRequest,
    ) -> Result<MembershipStep, RequestRefusal> {
        if self.raft.role != RaftRole::Leader {
            return Err(RequestRefusal::NotLeader);
        }
        if !self.has_lease(now.time) {
            return Err(RequestRefusal::NoQuorum);
        }
        if self.membership_tracker.current.is_some() || self.raft.is_changing() {
            return Err(RequestRefusal::ChangeInProgress);
        }
        match change {
            MembershipRequest::Add(member) => {
                self.check_newcomer(member, None)?;
                Ok(MembershipStep::Change(MembershipChange::AddLearner {
                    member: member.clone(),
                    until: request.deadline,
                }))
            }
            MembershipRequest::Promote(name) => self.plan_promotion(name).map(MembershipStep::Change),
            MembershipRequest::Remove(name) => {
                let change = self.plan_removal(name)?;
                self.hand_over_before_change(now, name, request, change)
            }
            MembershipRequest::Replace { old, new } => {
                match self.plan_replacement(old, new, request.deadline)? {
                    // No handover is needed, because a change of address removes no member.
                    change @ MembershipChange::Relocate { .. } => Ok(MembershipStep::Change(change)),
                    change => self.hand_over_before_change(now, old, request, change),
                }
            }
        }
    }

    /// Checks that no other member has this name or address. Adding an existing learner a second time is allowed.
    fn check_newcomer(
        &self,
        member: &MemberDescription,
        instead_of: Option<&Name>,
    ) -> Result<(), RequestRefusal> {
        let others = || self.raft.nodes.values().filter(|m| Some(&m.name) != instead_of);
        let is_same_learner = |m: &MemberDescription| m.peer == member.peer && !self.raft.is_voter(&m.name);
        if let Some(same) = others().find(|m| m.name == member.name && !is_same_learner(m)) {
            return Err(RequestRefusal::AlreadyMember(same.name.clone()));
        }
        if let Some(there) =
            others().find(|m| m.name != member.name && m.peer.eq_ignore_ascii_case(&member.peer))
        {
            return Err(RequestRefusal::AddressInUse(member.peer.clone(), there.name.clone()));
        }
        let many = self.raft.nodes.len();
        if many >= MEMBERS_MAX { Err(RequestRefusal::TooManyMembers(many)) } else { Ok(()) }
    }

    fn plan_promotion(&self, name: &Name) -> Result<MembershipChange, RequestRefusal> {
        self.raft.member(name).ok_or_else(|| RequestRefusal::UnknownMember(name.clone()))?;
        if self.raft.is_voter(name) {
            return Err(RequestRefusal::AlreadyVoter(name.clone()));
        }
        let silent = || RequestRefusal::Unreachable(name.clone());
        let peer = self.peers.get(name).filter(|p| p.is_reachable).ok_or_else(silent)?;
        if let Some(problem @ DiskProblem::Stalled(_)) = peer.disk_problem {
            return Err(RequestRefusal::Disk(name.clone(), problem));
        }
        // Pick the incarnation that responds. A learner whose data directory was wiped has two incarnations, and the
        // old one never returns.
        let of_name = self.raft.nodes.iter().filter(|(_, m)| m.name == *name).map(|(id, _)| *id);
        let id = of_name.into_iter().find(|id| self.is_responsive(*id)).ok_or_else(silent)?;
        if let Some(lag) = excessive_lag(&self.raft, peer.applied) {
            return Err(RequestRefusal::Lagging(name.clone(), lag));
        }
        let mut voters = self.raft.voters();
        voters.insert(id);
        self.check_majority_responds(&voters, 0, &format!("with {name} as a voter"))?;
        Ok(MembershipChange::Promote(id))
    }

    fn plan_removal(&self, name: &Name) -> Result<MembershipChange, RequestRefusal> {
        let known = self.raft.nodes.iter().filter(|(_, m)| m.name == *name);
        let all: BTreeSet<Incarnation> = known.map(|(id, _)| *id).collect();
        if all.is_empty() {
            return Err(RequestRefusal::UnknownMember(name.clone()));
        }
        let before = self.raft.voters();
        let left: BTreeSet<Incarnation> = before.difference(&all).copied().collect();
        if left.is_empty() {
            return Err(RequestRefusal::LastVoter(name.clone()));
        }
        if left != before {
            self.check_majority_responds(&left, 0, &format!("without {name}"))?;
        }
        Ok(MembershipChange::Remove(all))
    }

    fn plan_replacement(
        &self,
        old: &Name,
        new: &MemberDescription,
        until: Time,
    ) -> Result<MembershipChange, RequestRefusal> {
        let (id, member) =
            self.raft.member_with_id(old).ok_or_else(|| RequestRefusal::UnknownMember(old.clone()))?;
        let is_same = new.name == *old && self.has_moved_to(id, member, new);
        if new.name == *old && self.is_reachable(old) && !is_same {
            return Err(RequestRefusal::StillRunning(old.clone()));
        }
        self.check_newcomer(new, Some(old))?;
        if is_same {
            return Ok(MembershipChange::Relocate { id, member: new.clone(), until });
        }
        if new.name != *old && new.peer.eq_ignore_ascii_case(&member.peer) && self.is_reachable(old) {
            return Err(RequestRefusal::AddressInUse(new.peer.clone(), old.clone()));
        }
        let mut left = self.raft.voters();
        if left.remove(&id) {
            // Count the new member as responsive, because the voters are not changed until it has responded.
            self.check_majority_responds(&left, 1, &format!("with {} in the place of {old}", new.name))?;
        }
        Ok(MembershipChange::Replace { old: id, member: new.clone(), until })
    }

    /// Returns true if incarnation `id` has changed its address: it now reports the address in `new` instead of the one
    /// in `agreed`. This distinguishes a relocated member from a second member that uses the same name.
    fn has_moved_to(&self, id: Incarnation, agreed: &MemberDescription, new: &MemberDescription) -> bool {
        let says = if agreed.name == self.settings.me {
            Some((self.settings.my_incarnation, &self.settings.reloadable.own_description))
        } else {
            let peer = self.peers.get(&agreed.name).filter(|peer| peer.is_reachable);
            peer.and_then(|peer| peer.self_description.as_ref()).map(|(speaker, own)| (*speaker, own))
        };
        says.is_some_and(|(speaker, own)| {
            speaker == id
                && own.peer.eq_ignore_ascii_case(&new.peer)
                && !own.peer.eq_ignore_ascii_case(&agreed.peer)
        })
    }

    /// If `leaver` is this member, returns a handover instead of `change`. The next leader then makes the change.
    fn hand_over_before_change(
        &self,
        now: StepTime,
        leaver: &Name,
        request: &ControlRequest,
        change: MembershipChange,
    ) -> Result<MembershipStep, RequestRefusal> {
        if *leaver == self.settings.me {
            self.transfer_target(now.time, None, request)?;
            return Ok(MembershipStep::HandOver(
                request.as_transfer(SwitchoverCause::Membership.reason(leaver, "")),
            ));
        }
        // Refuse to remove the previous owner while this leader has not claimed the VIP. The routes still lead to that
        // owner, and no member can take them over.
        match self.ledger.owner() {
            Some(owner) if owner == leaver => Err(RequestRefusal::OwnerHasNoSuccessor(leaver.clone())),
            Some(_) | None => Ok(MembershipStep::Change(change)),
        }
    }

    /// Checks that a majority of the future voters is responsive. These are `voters` plus the members about to join.
    /// `more` is the number of joining members, which are assumed to be responsive.
    fn check_majority_responds(
        &self,
        voters: &BTreeSet<Incarnation>,
        more: usize,
        case: &str,
    ) -> Result<(), RequestRefusal> {
        let named = |id: &Incarnation| self.raft.nodes.get(id).map(|m| m.name.as_str());
        let silent: Vec<&str> =
            voters.iter().filter(|id| !self.is_responsive(**id)).filter_map(named).collect();
        let all = voters.len() + more;
        let answer = all - silent.len();
        let quorum = all / 2 + 1;
        if answer >= quorum {
            return Ok(());
        }
        Err(RequestRefusal::LosesQuorum(format!(
            "{case} the cluster would lose its majority: {answer} of {all} voters answer, {quorum} are needed ({} \
             silent)",
            silent.join(", ")
        )))
    }

    /// Returns true if incarnation `id` is responsive. Ignores reports from another incarnation with the same name,
    /// because that incarnation is about to replace `id` and has no vote.
    fn is_responsive(&self, id: Incarnation) -> bool {
        let member = self.raft.nodes.get(&id).filter(|m| !self.has_hung_disk(&m.name));
        let peer = member.and_then(|m| self.peers.get(&m.name));
        id == self.settings.my_incarnation
            || (peer.is_some_and(|peer| reports_as(peer, id)) && self.has_acknowledged_without_grace(id))
    }

    /// Returns the membership change that the leader should now make automatically, if any.
    pub(crate) fn due_membership_change(&self, now: Time) -> Option<MembershipChange> {
        if !self.raft.is_joint() {
            return self
                .outdated_description()
                .map(|(id, member)| MembershipChange::UpdateDescription(id, member));
        }
        // Do not finish a change that removes this leader from the voters, because it would then lead a cluster that it
        // does not belong to. The leader hands over instead.
        (!self.is_leaving_cluster()
            && now.since(self.membership_tracker.changed_at) >= JOINT_MEMBERSHIP_LIMIT)
            .then_some(MembershipChange::LeaveJointConsensus)
    }

    /// Returns a command to undrain a member that has left the cluster. Otherwise a new member with the same name would
    /// inherit the drain.
    pub(crate) fn due_undrain(&self) -> Option<LedgerCommand> {
        let gone = self.ledger.drained.iter().find(|name| self.raft.member(name).is_none())?;
        (!self.raft.is_joint()).then(|| LedgerCommand::Undrain { member: gone.clone() })
    }

    /// Compares each member's reported configuration with its entry in the Raft membership. Returns an updated entry
    /// for the first member that differs. Ignores reports from incarnations that are not in the membership.
    fn outdated_description(&self) -> Option<(Incarnation, MemberDescription)> {
        let own = (self.settings.my_incarnation, &self.settings.reloadable.own_description);
        let others =
            self.peers.values().filter(|p| p.is_reachable).filter_map(|p| p.self_description.as_ref());
        let all = others.map(|(id, m)| (*id, m)).chain([own]);
        all.filter_map(|(id, says)| {
            let agreed = self.raft.nodes.get(&id).filter(|m| m.name == says.name)?;
            let described = agreed.described_as(says);
            (described != *agreed).then_some((id, described))
        })
        .next()
    }

    /// Returns true if this member is the leader, and the current membership change removes it from the voters.
    pub(crate) fn is_leaving_cluster(&self) -> bool {
        let me = self.settings.my_incarnation;
        self.raft.role == RaftRole::Leader
            && self.raft.voter_sets.last().is_some_and(|voters| !voters.contains(&me))
    }

    /// If this leader is leaving the cluster, picks any responsive voter as the next leader. This is the fallback when no
    /// other member may own the VIP.
    pub(crate) fn fallback_successor(&self) -> Option<Name> {
        if !self.is_leaving_cluster() {
            return None;
        }
        let voters = self.raft.voters();
        self.raft
            .members()
            .find(|(id, m)| {
                let there = voters.contains(id) && m.name != self.settings.me;
                there
                    && self.is_present(&m.name)
                    && !self.is_quarantined(&m.name)
                    && !self.has_hung_disk(&m.name)
            })
            .map(|(_, m)| m.name.clone())
    }

    /// Returns the learners that are stuck waiting for promotion, and a lower bound on how long they have waited. An
    /// interrupted `vipctl` command can leave a learner behind, and only an operator can finish the change
    /// (docs/internals/decisions/0024). Returns `None` if this member is not the leader.
    pub fn lingering_learners(&self, now: Time) -> Option<(Duration, Vec<&Name>)> {
        let busy = self.membership_tracker.current.is_some() || self.raft.is_joint();
        let age = now.since(self.membership_tracker.changed_at);
        if self.raft.role != RaftRole::Leader || busy || age < LEARNER_GRACE {
            return None;
        }
        // Omit a voter whose data directory was wiped, because it rejoins automatically.
        let all = self.raft.members().map(|(_, m)| &m.name);
        let learners: Vec<_> = all.filter(|name| !self.raft.is_voter(name)).collect();
        (!learners.is_empty()).then_some((age, learners))
    }

    /// A warning for a cluster that works, but is too small (FAULTS 57).
    pub fn size_warning(&self) -> Option<&'static str> {
        match self.raft.voters().len() {
            1 => Some("one voter only: nobody is there to fail over to; three survive the loss of one"),
            2 => Some("two voters only: the cluster survives no loss; add a third, a witness will do"),
            _ => None,
        }
    }
}

fn reports_as(peer: &PeerReport, id: Incarnation) -> bool {
    peer.is_reachable && peer.self_description.as_ref().is_none_or(|(speaker, _)| *speaker == id)
}

/// The next step of a request to change the members.
pub(crate) enum MembershipStep {
    Change(MembershipChange),
    HandOver(ControlRequest),
}
