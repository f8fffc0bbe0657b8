//! A restart of vipd moves nobody. HAProxy and the kernel serve the clients meanwhile, so the other members only have to wait.
//!
//! ```text
//!   the member:  reports "restarting" --> all confirm --> closes its permit, exits --> starts, is elected, claims
//!   the others:          `--> wait: they start no election, and take no route from it --------------'
//! ```
//!
//! The wait only delays an election or a reassignment, so the fence does not depend on it. Whenever a condition is missing,
//! the member hands over as in a permanent stop (`stop.rs`), and the others act as after a crash.

use std::collections::BTreeMap;

use crate::decide::choice::evidence::members::{MemberState, MemberStates};
use crate::decide::choice::evidence::service::ServiceGrade;
use crate::decide::timing::{RESTART_CONFIRMATION, RESTART_WAIT};
use crate::decide::{Effect, Engine, LogNotice, OwnershipStage, PeerReport, RaftRole};
use vipd_model::mutant::{self, Mutant};
use vipd_model::{Name, QuorumLossPolicy, RoutingMode, Term, Time, UnreachablePortPolicy};

/// The restart of the local member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RestartPhase {
    /// The member reports its restart since this time, and goes on as usual.
    Announced(Time),
    /// The others wait. The permit stays closed, and the process exits.
    Confirmed,
}

/// Why a member hands its clients over, although it is only restarted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RestartHandoverReason {
    #[error("this member has no route")]
    NoClients,
    #[error("this member is unhealthy or drained")]
    UnhealthyOrDrained,
    #[error("vip.lifetime_s or policy.on_quorum_loss would remove the VIP meanwhile")]
    AddressExpires,
    #[error("no other member reaches a service port of this one")]
    PortsUnreachable,
    #[error("the routes need an owner meanwhile, or the cluster has no majority")]
    OwnerNeeded,
    #[error("another member has not confirmed that it waits")]
    Unconfirmed,
}

/// Why the wait for another member has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RestartWaitOutcome {
    Returned,
    /// The member reports that it is unhealthy, or that it stops after all.
    Withdrawn,
    PortsClosed,
    TimedOut,
}

/// The restarts of other members for which this one waits.
#[derive(Debug, Default)]
pub(crate) struct PeerRestarts {
    waits: BTreeMap<Name, PeerRestartWait>,
    holds_elections: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerRestartWait {
    since: Time,
    /// The term in which the wait began.
    term: Term,
}

impl PeerRestarts {
    pub(crate) fn begin_waits(&mut self, begun: Vec<(Name, PeerRestartWait)>, out: &mut Vec<Effect>) {
        for (name, wait) in begun {
            self.waits.insert(name.clone(), wait);
            out.push(Effect::Notify(LogNotice::RestartAwaited(name)));
        }
    }

    /// Drops the wait for an earlier restart of `name`, so that the next restart gets its own time and term.
    pub(crate) fn forget(&mut self, name: &Name) {
        self.waits.remove(name);
    }

    pub(crate) fn end_waits(&mut self, ended: Vec<(Name, RestartWaitOutcome)>, out: &mut Vec<Effect>) {
        for (name, why) in ended {
            self.waits.remove(&name);
            out.push(Effect::Notify(LogNotice::RestartWaitEnded(name, why)));
        }
    }

    pub(crate) fn is_waiting_for(&self, name: &Name) -> bool {
        self.waits.contains_key(name)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub(crate) fn holds_elections(&self) -> bool {
        self.holds_elections
    }

    /// Returns true if this call ends a hold.
    pub(crate) fn hold_elections(&mut self, holds: bool, out: &mut Vec<Effect>) -> bool {
        let held = std::mem::replace(&mut self.holds_elections, holds);
        if held != holds {
            out.push(Effect::HoldElections(holds));
        }
        held && !holds
    }
}

impl PeerReport {
    /// Returns true if this report begins a restart. `before` is the member's previous report.
    pub(crate) fn announces_restart(&self, before: Option<&Self>) -> bool {
        let is_known = before.is_some_and(|before| before.is_restarting && !before.has_exited);
        self.is_about_to_restart() && !is_known
    }

    fn is_about_to_restart(&self) -> bool {
        self.is_restarting && self.is_reachable && !self.has_exited
    }
}

/// The member that restarts.
impl Engine {
    /// Returns the next state of a restart that was announced at `since`.
    pub(crate) fn next_restart_phase(&self, since: Time) -> Result<RestartPhase, RestartHandoverReason> {
        let members = self.members();
        self.check_restart(&members)?;
        // These are worth a short wait: some vipd may have just started, or a move may be about to end.
        let missing = if !members.answers_probes(&self.settings.me) {
            RestartHandoverReason::PortsUnreachable
        } else if !self.can_clients_do_without_vipd(&members) {
            RestartHandoverReason::OwnerNeeded
        } else if !self.is_restart_confirmed(&members) {
            RestartHandoverReason::Unconfirmed
        } else {
            return Ok(RestartPhase::Confirmed);
        };
        if self.now.since(since) < RESTART_CONFIRMATION {
            Ok(RestartPhase::Announced(since))
        } else {
            Err(missing)
        }
    }

    fn check_restart(&self, members: &MemberStates<'_>) -> Result<(), RestartHandoverReason> {
        let me = &self.settings.me;
        let has_zone = self.routing() == RoutingMode::Zonal && self.ledger.assignment.has_member(me);
        if self.ledger.owner() != Some(me) && !has_zone {
            Err(RestartHandoverReason::NoClients)
        } else if members.local.grade() != ServiceGrade::Healthy
            || members.local.is_drained
            || self.proxy_shortfall.has_begun()
        {
            Err(RestartHandoverReason::UnhealthyOrDrained)
        } else if self.settings.address_lifetime.is_some()
            || self.settings.reloadable.on_quorum_loss != QuorumLossPolicy::Hold
        {
            Err(RestartHandoverReason::AddressExpires)
        } else if self.settings.reloadable.on_unreachable == UnreachablePortPolicy::Off {
            Err(RestartHandoverReason::PortsUnreachable)
        } else {
            Ok(())
        }
    }

    /// Returns true if the clients need nothing from this member's vipd for now.
    fn can_clients_do_without_vipd(&self, members: &MemberStates<'_>) -> bool {
        if !self.has_all_unrefused_vips() {
            return false;
        }
        if self.ledger.owner() != Some(&self.settings.me) {
            return true;
        }
        let is_idle = matches!(&self.stage, OwnershipStage::Owning(owning) if !owning.swaps().is_busy());
        is_idle
            && self.has_lease(self.now)
            && !self.ledger.is_out_of_sync()
            && self.ledger.assignment.unconfirmed.is_empty()
            && self.do_assignees_serve(members)
    }

    fn is_restart_confirmed(&self, members: &MemberStates<'_>) -> bool {
        let mut running = members.others.iter().filter(|other| other.is_reporting() && !other.has_exited());
        running.all(|other| members.contact(other.name(), &self.settings.me).is_restart_awaited)
            && members.contacts_with(&self.settings.me).any(|contact| contact.is_restart_awaited)
    }
}

/// The members that wait.
impl Engine {
    /// Returns true if some member waits for `name`. So a member also waits if it has missed the announcement, for example
    /// because it has restarted itself.
    pub fn is_restart_awaited(&self, name: &Name) -> bool {
        let running = self.peers.values().filter(|peer| peer.is_reachable && !peer.has_exited);
        let mut contacts = running.filter_map(|peer| peer.contacts.get(name));
        *name != self.settings.me
            && (self.peer_restarts.is_waiting_for(name) || contacts.any(|contact| contact.is_restart_awaited))
    }

    /// Returns the waits that begin now. That can be later than the announcement, because a member that has just started
    /// itself does not know yet whether the ports answer.
    pub(crate) fn new_restart_waits(&self) -> Vec<(Name, PeerRestartWait)> {
        let mut begun = Vec::new();
        for (name, report) in &self.peers {
            if !report.is_about_to_restart() || self.peer_restarts.is_waiting_for(name) {
                continue;
            }
            let wait = PeerRestartWait { since: report.received_at, term: self.raft.term };
            if self.restart_wait_outcome(wait, name, &self.members()).is_none() {
                begun.push((name.clone(), wait));
            }
        }
        begun
    }

    /// Returns the waits that end now.
    pub(crate) fn ended_restart_waits(&self) -> Vec<(Name, RestartWaitOutcome)> {
        if self.peer_restarts.is_empty() {
            return Vec::new();
        }
        let members = self.members();
        let waits = self.peer_restarts.waits.iter();
        waits
            .filter_map(|(name, wait)| {
                Some((name.clone(), self.restart_wait_outcome(*wait, name, &members)?))
            })
            .collect()
    }

    fn restart_wait_outcome(
        &self,
        wait: PeerRestartWait,
        name: &Name,
        members: &MemberStates<'_>,
    ) -> Option<RestartWaitOutcome> {
        let Some((member, report)) = members.other(name).zip(self.peers.get(name)) else {
            return Some(RestartWaitOutcome::Withdrawn);
        };
        let answers = members.answers_probes(name) && !member.refuses_probes;
        if report.is_stopping || report.health.is_unhealthy() {
            Some(RestartWaitOutcome::Withdrawn)
        } else if self.has_returned(member, report, wait) {
            Some(RestartWaitOutcome::Returned)
        } else if !answers && !mutant::on(Mutant::AwaitClosedPorts) {
            Some(RestartWaitOutcome::PortsClosed)
        } else {
            (self.now.since(wait.since) >= RESTART_WAIT).then_some(RestartWaitOutcome::TimedOut)
        }
    }

    /// A report from the new process is not enough, because the usual rules would still find the member missing in Raft.
    fn has_returned(&self, member: &MemberState<'_>, report: &PeerReport, wait: PeerRestartWait) -> bool {
        if report.is_restarting || report.is_quarantined {
            false
        } else if self.raft.role == RaftRole::Leader {
            member.acknowledged_at.is_some_and(|at| self.now.since(at) < self.settings.election_max)
        } else if self.ledger.owner() == Some(member.name()) {
            self.raft.term > wait.term && self.raft.leader.is_some()
        } else {
            true
        }
    }

    /// Returns true while the owner restarts, and no client needs an owner.
    pub(crate) fn should_hold_elections(&self) -> bool {
        let is_owner_awaited = self.ledger.owner().is_some_and(|owner| self.is_restart_awaited(owner));
        is_owner_awaited && self.do_assignees_serve(&self.members()) && !mutant::on(Mutant::AwaitOwner)
    }

    /// Returns true if every member with a route table or an Elastic IP can keep its clients.
    fn do_assignees_serve(&self, members: &MemberStates<'_>) -> bool {
        let others = members.iter().filter(|member| self.ledger.owner() != Some(member.name()));
        others
            .filter(|member| self.ledger.assignment.has_member(member.name()))
            .all(|member| self.does_assignee_serve(member))
    }

    fn does_assignee_serve(&self, member: &MemberState<'_>) -> bool {
        let is_staying = !member.is_stopping() && !member.notice_urgency().is_leaving();
        let is_sound = member.is_reporting() && member.grade() <= ServiceGrade::Unknown;
        // Closed ports show a lost host only if the member has not reported them itself.
        let reports_closed_ports =
            self.peers.get(member.name()).is_some_and(|report| report.port_finding.is_some());
        let is_lost = member.contact.ports.are_all_closed() && !reports_closed_ports;
        member.is_awaited || (is_staying && is_sound && !is_lost)
    }
}
