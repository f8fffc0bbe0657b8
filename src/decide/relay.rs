//! The relay. After a planned move the former owner goes on serving the connections that it has, and the owner forwards
//! their packets to it, until they have ended or `relay.limit_s` has passed.
//!
//! ```text
//!   client --> route --> owner --- new connections ---------> HAProxy
//!                          '------ a former owner's --------> its HAProxy --> client
//! ```
//!
//! Everything follows from the moves in the ledger and from what the members report. A former owner needs no permit,
//! because it takes nothing: it keeps the address that it has, and only shortens its life.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::address::ANSWERS_FOR;
use super::{Effect, Engine, Now, Peer, Role, Stage};
use crate::ledger::{Kind, Ledger};
use crate::model::{Epoch, Name, RouteKey, Term, Time};
use crate::mutant::{self, Mutant};

/// How long a handover waits for its target to take in the next part of the owner's connections. After that the move is
/// made anyway, and connections that the target does not know are reset.
const REPORT_STALLS: Duration = Duration::from_secs(3);

/// How long it waits at most. 100 000 connections take a second or two, and a vipd that is stopped has ten in all.
const REPORT_WAIT: Duration = Duration::from_secs(6);

/// How long a new owner sends no resets for connections that it does not know. The former owner reports those that were
/// opened after its last report, and clients repeat what was not answered after 200 ms, 600 ms and 1.4 s.
const HOLDS_RESETS: Duration = Duration::from_secs(4);

/// For how long the target of a handover sends no resets once it hears of connections. Its own claim sets a new end.
pub const HOLDS_RESETS_BEFORE: Duration = REPORT_WAIT.saturating_add(HOLDS_RESETS);

/// The same after a failover, for the connections of former owners that live. Those of the lost owner are reset, and
/// their clients shall not wait for it.
const HOLDS_RESETS_AFTER_FAILOVER: Duration = Duration::from_millis(500);

/// How long before the retry of a failed swap this member begins to hold resets back.
const HOLDS_RESETS_AHEAD: Duration = Duration::from_secs(1);

/// How long a former owner goes on serving after its HAProxy has become unhealthy. A stall of half a second is enough
/// for that verdict, and an address that was given up does not come back. Clients of a dead HAProxy do not wait for this
/// time: its kernel resets them.
const STALL_GRACE: Duration = Duration::from_millis(1_500);

/// What the relay's task is to do on this member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayPlan {
    /// The member that is to know the connections that are served here.
    pub report_to: Option<Name>,
    /// That member is about to get the VIP.
    pub before_move: bool,
    /// New connections may still be opened here, so that reports are frequent.
    pub quickly: bool,
    /// The former owners that get the packets of their connections, each until its end. The newest comes first.
    pub forward: Vec<(Name, Time)>,
    /// This member's newest claim. It ends what was held back for an earlier move.
    pub claim: Option<Epoch>,
    /// Until when this member sends no resets for connections that it does not know.
    pub hold_resets: Option<Time>,
}

/// What the relay's task has found.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayView {
    /// Why this member cannot take part; `None` if it can.
    pub problem: Option<String>,
    /// How many connections to the VIP are open here; `None` if that is not known yet.
    pub open: Option<usize>,
    /// This member knows every connection that was open here at that time.
    pub reported: Option<(Name, Time)>,
    /// This member has taken in a part of the list at that time.
    pub progress: Option<(Name, Time)>,
    /// How many connections each former owner has reported to this member.
    pub known: BTreeMap<Name, usize>,
    /// Members that do not answer through the relay's tunnel: their host is gone, or UDP is closed on the way.
    pub unreachable: BTreeSet<Name>,
    /// Members that have not answered for so long that the connections are lost. Some packets get lost at any time, and
    /// an address that was given up does not come back.
    pub cut_off: BTreeSet<Name>,
}

/// What a member reports of its part in the relay.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RelayReport {
    /// Why it cannot take part; `None` if it can.
    pub problem: Option<String>,
    /// How many connections it still serves as a former owner.
    pub open: u64,
}

/// Connections that a former owner still serves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Remaining {
    pub member: Name,
    pub connections: u64,
    /// What is open then is reset.
    pub until: Time,
}

/// The newest planned move away from a member.
#[derive(Debug)]
struct Former {
    epoch: Epoch,
    until: Time,
}

/// What this member knows of the relay.
#[derive(Debug, Default)]
pub(super) struct Relay {
    view: RelayView,
    plan: RelayPlan,
    former: BTreeMap<Name, Former>,
    /// This member's newest claim.
    claimed: Option<Epoch>,
    /// For how long resets are held back under that claim each time routes change.
    holds: Option<Duration>,
    /// Until when they are held back.
    hold_resets: Option<Time>,
    /// The first term in which this process heard a leader or led. Moves of later terms were made while it ran.
    first_term: Option<Term>,
    /// When this member last served as a former owner with a working HAProxy. `None` if it does not serve now.
    last_healthy: Option<Time>,
}

impl Relay {
    pub(super) fn on_view(&mut self, view: RelayView) {
        self.view = view;
    }

    /// Follows the moves in the ledger. A process that has started after a move counts the limit from the time that the
    /// ledger has of it. For later moves it does not depend on the members' wall clocks.
    pub(super) fn note_moves(&mut self, now: Now, ledger: &Ledger, limit: Duration) {
        let mut newest = BTreeSet::new();
        for one in ledger.moves.iter().rev() {
            let Some(from) = one.from.as_ref().filter(|from| newest.insert((*from).clone())) else {
                continue;
            };
            if one.kind != Kind::Switchover {
                self.former.remove(from);
            } else if self.former.get(from).is_none_or(|former| former.epoch != one.epoch) {
                let is_earlier = self.first_term.is_none_or(|first| one.term <= first);
                let passed = if is_earlier { now.wall.0.saturating_sub(one.at.0) } else { 0 };
                let passed = Duration::from_millis(passed);
                let mut until = now.time + limit.saturating_sub(passed);
                if mutant::on(Mutant::RelayLimit) {
                    until = now.time + Duration::from_secs(1_000_000);
                }
                self.former.insert(from.clone(), Former { epoch: one.epoch, until });
            }
        }
        // The ledger forgets moves by their number, and connections last for a time.
        self.former.retain(|name, former| newest.contains(name) || now.time < former.until);
    }
}

/// What others may know.
impl Engine {
    /// Why a planned move of the VIP from this member to `to` would reset the open connections; `None` if it keeps
    /// them.
    pub fn resets_connections(&self, to: &Name) -> Option<String> {
        let me = &self.settings.me;
        if self.settings.relay_limit.is_zero() {
            return Some(format!("relay.limit_s is 0 on {me}"));
        }
        if let Some(why) = &self.relay.view.problem {
            return Some(format!("{me} cannot keep them: {why}"));
        }
        if self.checkup.is_haproxy_lost() {
            return Some(format!("HAProxy on {me} is unhealthy"));
        }
        if let Some(why) = self.ineligible_apart_from_drain() {
            return Some(format!("the answers of {me} would not arrive: {why}"));
        }
        match self.peers.get(to).map(|peer| &peer.relay) {
            Some(Some(RelayReport { problem: None, .. })) if self.relay.view.unreachable.contains(to) => {
                let peer = self.raft.member(to).map(|member| member.peer.as_str()).unwrap_or_default();
                let port = peer.rsplit(':').next().unwrap_or_default();
                Some(format!(
                    "no UDP packet gets through to {to} and back: open UDP {port} between the members"
                ))
            }
            Some(Some(RelayReport { problem: None, .. })) => None,
            Some(Some(RelayReport { problem: Some(why), .. })) => {
                Some(format!("{to} cannot forward them: {why}"))
            }
            Some(None) => Some(format!("{to} runs an older version of vipd, or has relay.limit_s = 0")),
            None => Some(format!("{to} has not reported yet")),
        }
    }

    /// The former owners that still serve connections, as far as this member knows. The owner knows of all of them.
    pub fn remaining(&self, now: Time) -> Vec<Remaining> {
        let mut remaining: Vec<Remaining> = Vec::new();
        if let Some(until) = self.relays_until(now) {
            let connections = self.relay.view.open.unwrap_or_default() as u64;
            remaining.push(Remaining { member: self.settings.me.clone(), connections, until });
        }
        // The newest report of a member that is silent may be old.
        let reported = |member: &Name| {
            let peer = self.peers.get(member).filter(|peer| peer.reachable)?;
            peer.relay.as_ref().map(|relay| relay.open)
        };
        if self.is_owner() {
            for (member, until) in &self.relay.plan.forward {
                let known = self.relay.view.known.get(member).map(|known| *known as u64);
                let connections = known.or_else(|| reported(member)).unwrap_or_default();
                remaining.push(Remaining { member: member.clone(), connections, until: *until });
            }
            // The relay cannot reach these members now. Their idle connections may survive, so they still count.
            for member in &self.relay.view.unreachable {
                let former = self.relay.former.get(member).filter(|former| now < former.until);
                if let Some((former, connections)) = former.zip(reported(member)) {
                    remaining.push(Remaining { member: member.clone(), connections, until: former.until });
                }
            }
        }
        remaining.retain(|one| one.connections > 0);
        remaining
    }

    /// What this member tells the others; `None` if the relay is switched off here.
    pub fn relay_report(&self, now: Time) -> Option<RelayReport> {
        if self.settings.relay_limit.is_zero() {
            return None;
        }
        let open = self.relays_until(now).and(self.relay.view.open).unwrap_or_default() as u64;
        Some(RelayReport { problem: self.relay.view.problem.clone(), open })
    }

    /// Whether the process may end although the address is here: no route leads here, the owner knows every connection,
    /// and the kernel removes the address at the relay's limit.
    pub fn may_end_with_address(&self, now: Time) -> bool {
        let answered = self.unrouted_since().map(|free| free + ANSWERS_FOR);
        let reported = self.relay.view.reported.as_ref().filter(|(who, _)| Some(who) == self.ledger.owner());
        let knows = reported.zip(answered).is_some_and(|((_, at), answered)| *at >= answered);
        let knows = knows || mutant::on(Mutant::ReportBeforeEnd);
        knows && self.relays_until(now).is_some() && self.has_limited_addresses()
    }
}

impl Engine {
    /// Whether a handover waits: its target is to know the open connections before it becomes the owner.
    pub(super) fn waits_for_report(&self, now: Time, to: &Name, since: Time) -> bool {
        let at = |known: &Option<(Name, Time)>| {
            let known = known.as_ref().filter(|(who, at)| who == to && *at >= since);
            known.map(|(_, at)| *at)
        };
        let knows_all = at(&self.relay.view.reported).is_some();
        let newest = at(&self.relay.view.progress).unwrap_or(since);
        let is_in_time = now.since(newest) < REPORT_STALLS && now.since(since) < REPORT_WAIT;
        let waits = !knows_all && is_in_time && !mutant::on(Mutant::ReportFirst);
        waits && self.resets_connections(to).is_none()
    }

    /// Until when this member, a former owner, serves the connections that it has; `None` if it has none to serve.
    pub(super) fn relays_until(&self, now: Time) -> Option<Time> {
        let owner = self.ledger.owner()?;
        self.relays_for(now, owner).filter(|_| self.relay.view.open != Some(0))
    }

    /// The same, whether or not a connection is open at present.
    fn relays_for(&self, now: Time, owner: &Name) -> Option<Time> {
        let me = &self.settings.me;
        let former = self.relay.former.get(me).filter(|former| now < former.until)?;
        // The owner may not have reported yet, if this member has just started.
        let owner_takes_part = self.peers.get(owner).is_none_or(|peer| {
            let is_able = peer.relay.as_ref().is_some_and(|relay| relay.problem.is_none());
            !peer.reachable || (is_able && !self.relay.view.cut_off.contains(owner))
        });
        let may_recover = self.relay.last_healthy.is_some_and(|at| now.since(at) < STALL_GRACE);
        let serves = !self.addresses.is_empty()
            && (!self.checkup.is_haproxy_lost() || may_recover)
            && self.ineligible_apart_from_drain().is_none();
        let takes_part = self.relay.view.problem.is_none() && self.raft.removed.is_none() && owner_takes_part;
        (owner != me && serves && takes_part).then_some(former.until)
    }

    /// Whether this former owner still answers its clients. If not, they are to get a reset at their next packet, so
    /// that they connect again.
    fn is_serving(&self, name: &Name) -> bool {
        if mutant::on(Mutant::ForwardToTheDead) {
            return true;
        }
        if self.relay.view.unreachable.contains(name) {
            return false;
        }
        match self.peers.get(name) {
            // EC2 drops its answers, with or without vipd. A drained member does not report that here.
            Some(peer) if peer.ineligible.is_some() => false,
            Some(peer) if peer.reachable => {
                // It reports its connections for as long as it waits for a stalled HAProxy.
                peer.answers_clients() || (peer.has_addresses && has_connections(peer))
            }
            // Its vipd may have been stopped. HAProxy and the address do without it.
            Some(_) | None => true,
        }
    }

    pub(super) fn follow_relay(&mut self, now: Time, out: &mut Vec<Effect>) {
        if self.settings.relay_limit.is_zero() {
            return;
        }
        if self.raft.heard.is_some() || self.raft.role == Role::Leader {
            self.relay.first_term.get_or_insert(self.raft.term);
        }
        self.note_health(now);
        self.note_claim(now);
        self.note_swaps(now, out);
        let report_to = self.report_target(now);
        let owns = self.ledger.owner() == Some(&self.settings.me);
        let may_come = self.unrouted_since().is_none_or(|free| now < free + ANSWERS_FOR);
        let plan = RelayPlan {
            before_move: report_to.is_some() && owns,
            quickly: report_to.is_some() && may_come,
            report_to,
            forward: self.forward_targets(now),
            claim: self.relay.claimed,
            hold_resets: self.relay.hold_resets.filter(|until| now < *until),
        };
        if plan != self.relay.plan {
            self.relay.plan = plan.clone();
            out.push(Effect::Relay(plan));
        }
    }

    fn report_target(&self, now: Time) -> Option<Name> {
        let owner = self.ledger.owner()?;
        match &self.stage {
            Stage::HandingOver(handover) => {
                let to = handover.to();
                self.resets_connections(to).is_none().then(|| to.clone())
            }
            Stage::Claiming(_) | Stage::Owning(_) => None,
            // It has handed over, and does not know the new claim yet.
            Stage::Idle | Stage::Transferred { .. } if *owner == self.settings.me => {
                self.relay.plan.report_to.clone()
            }
            Stage::Idle | Stage::Transferred { .. } => self.relays_for(now, owner).map(|_| owner.clone()),
        }
    }

    /// The owner forwards. A former owner goes on for as long as packets may still come here.
    fn forward_targets(&self, now: Time) -> Vec<(Name, Time)> {
        let me = &self.settings.me;
        if self.ledger.owner() != Some(me) {
            let is_free = self.unrouted_since().is_some_and(|free| now >= free + ANSWERS_FOR);
            let mut forward = self.relay.plan.forward.clone();
            forward.retain(|(_, until)| now < *until && !is_free);
            return forward;
        }
        let is_left = |(name, former): &(&Name, &Former)| {
            *name != me && now < former.until && self.raft.member(name).is_some() && self.is_serving(name)
        };
        let mut formers: Vec<_> = self.relay.former.iter().filter(is_left).collect();
        formers.sort_by_key(|(_, former)| std::cmp::Reverse(former.epoch));
        formers.into_iter().map(|(name, former)| (name.clone(), former.until)).collect()
    }

    fn note_health(&mut self, now: Time) {
        if self.relays_until(now).is_none() {
            self.relay.last_healthy = None;
        } else if !self.checkup.is_haproxy_lost() {
            self.relay.last_healthy = Some(now);
        }
    }

    /// Under a new claim of this member resets are held back for a while, if a former owner has connections.
    fn note_claim(&mut self, now: Time) {
        let me = &self.settings.me;
        let newest = self.ledger.claim.as_ref().filter(|claim| claim.member == *me);
        let Some(claim) = newest.filter(|claim| Some(claim.epoch) != self.relay.claimed) else { return };
        let has_reported = |name: &Name| self.relay.view.known.contains_key(name);
        let is_planned = claim.kind == Kind::Switchover && claim.previous.as_ref().is_some_and(has_reported);
        let reports = |name: &Name| self.peers.get(name).is_some_and(|p| p.reachable && has_connections(p));
        let others_serve = self.forward_targets(now).iter().any(|(name, _)| reports(name));
        let hold = match (is_planned, others_serve) {
            (true, _) => Some(HOLDS_RESETS),
            (false, true) => Some(HOLDS_RESETS_AFTER_FAILOVER),
            (false, false) => None,
        };
        self.relay.claimed = Some(claim.epoch);
        self.relay.holds = hold;
        self.relay.hold_resets = hold.map(|hold| now + hold);
    }

    /// A table may follow much later than the others. It then brings packets of connections that were opened at a former
    /// owner a moment ago. A failed swap is tried again, and EC2 may be faster than the kernel. So after a planned move
    /// resets are held back a while before that; after a failover clients of the lost owner wait for theirs. Swaps in a
    /// denied table change nothing as a rule.
    fn note_swaps(&mut self, now: Time, out: &[Effect]) {
        let may_change = |route: &RouteKey| !self.permissions.is_denied(&route.table);
        let Some(hold) = self.relay.holds else { return };
        let is_swapped =
            out.iter().any(|effect| matches!(effect, Effect::Swap(swap, ..) if may_change(&swap.route)));
        let is_soon = |route: &RouteKey| match &self.stage {
            Stage::Owning(o) => may_change(route) && o.rewrites_within(route, now, HOLDS_RESETS_AHEAD),
            Stage::Idle | Stage::Claiming(_) | Stage::HandingOver(_) | Stage::Transferred { .. } => false,
        };
        let swaps = is_swapped || (hold > HOLDS_RESETS_AHEAD && self.routes.failed().any(is_soon));
        if !swaps || self.forward_targets(now).is_empty() {
            return;
        }
        if self.relay.hold_resets.is_none_or(|until| until.since(now) < hold / 2) {
            self.relay.hold_resets = Some(now + hold);
        }
    }
}

/// Whether the member reports that it still serves connections as a former owner.
fn has_connections(peer: &Peer) -> bool {
    peer.relay.as_ref().is_some_and(|relay| relay.open > 0)
}
