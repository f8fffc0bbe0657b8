//! Chooses the next owner: the objections to each member, and the ranking of those that may own the VIP.
//!
//! An owner that hands over, a leader that does not claim, and the followers that campaign after their leader's death
//! all use this one ranking. With two of them, two members would campaign at the same time and split the votes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{Engine, Peer, RaftView, Refusal, Role, Settings};
use crate::model::{EniId, Health, Incarnation, Member, Name, Observed, RouteKey, RouteTableId, Time, Vip};
use crate::mutant::{self, Mutant};

/// How many log entries a target may lag. Reports are up to a second old, and a move writes a handful of entries.
pub(super) const LAG_ALLOWED: u64 = 64;

/// How long a voter may acknowledge nothing until the leader counts it as absent: at least a second, because a busy host
/// sometimes stalls for some hundred milliseconds.
pub fn absent_after(election_max: Duration) -> Duration {
    (election_max * 2).max(Duration::from_secs(1))
}

/// For how long a member counts as reachable after its last report (`raft/reports.rs`).
const REPORT_COUNTS: Duration = Duration::from_millis(2_500);

/// The members to which a handover may go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum TargetFilter {
    /// The member that an operator named.
    Named(Name),
    /// Members whose HAProxy is healthy or not checked.
    Healthy,
    /// Members that are not known to be unhealthy.
    Fit,
    /// Every member that may own the VIP, unhealthy ones too.
    Any,
    /// Fit members that EC2 has answered since this member lost EC2 at `since`.
    ReachesEc2 { since: Time },
    /// Fit members that are no less healthy than this one, and may change every route, also those that EC2 denies to
    /// this member.
    Permitted,
    /// Members that serve as much as this one, and also the clients of a stranded table. EC2 denies such a table to this
    /// member, and its route leads to no member that serves.
    CanRepair,
    /// The previous owner, as soon as it can own the VIP again.
    Owner(Name),
}

/// A member's health as a rank: the smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum HealthRank {
    Healthy,
    Unknown,
    /// It can serve only some of the VIPs.
    ServesSome,
    Unhealthy,
}

impl HealthRank {
    pub(super) fn of(health: &Health) -> Self {
        match health {
            Health::Healthy | Health::NotChecked => HealthRank::Healthy,
            Health::Unknown(_) | Health::Absent(_) => HealthRank::Unknown,
            Health::Unhealthy(_) => HealthRank::Unhealthy,
        }
    }
}

/// The ranking of members that may own the VIP, compared field by field. The smallest is the best.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// It cannot change any route: EC2 does not answer it, or denies it every table.
    is_powerless: bool,
    health: HealthRank,
    /// EC2 denies it some tables.
    is_denied: bool,
    is_quarantined: bool,
    priority: Reverse<u32>,
    applied: Reverse<u64>,
    name: Name,
}

/// The leaders that this member has followed.
#[derive(Debug, Default)]
pub(super) struct PastLeaders {
    /// The last leader other than this member, and when it was last seen to lead.
    last: Option<(Incarnation, Time)>,
    /// A leader that fell silent and has acknowledged nothing since, and when that was noticed.
    silent: Option<(Incarnation, Time)>,
    /// Whether another member has led while this process ran, or counts as having led.
    followed: bool,
}

impl PastLeaders {
    /// Notes the leader that is replaced, and whether it fell silent.
    pub(super) fn on_raft_changed(&mut self, before: &RaftView, view: &RaftView, now: Time, own: &Settings) {
        // Only an append proves that another member leads. After a restart, Raft reports the leader that it
        // last voted for, which may be dead.
        self.followed |= view.heard.is_some();
        let other = before.leader.filter(|id| *id != own.my_incarnation);
        self.last = other.map(|id| (id, now)).or(self.last);
        if before.term != view.term || before.role != view.role {
            self.note_silent(view.heard, now, own.election_max);
        }
    }

    /// Called when an election begins or ends. If no leader was heard for half an election timeout, records the last
    /// one as silent. Otherwise keeps the earlier record, for the case that two leaders die in a row.
    fn note_silent(&mut self, heard: Option<Time>, now: Time, timeout: Duration) {
        if heard.is_some_and(|heard| now.since(heard) >= timeout / 2) {
            // An election takes a few timeouts at most.
            let last = self.last.filter(|(_, until)| now.since(*until) < timeout * 4);
            self.silent = last.map(|(id, _)| (id, now)).or(self.silent);
        }
    }

    /// `id` has acknowledged an append, so it is not silent.
    pub(super) fn on_acknowledged(&mut self, id: Incarnation) {
        self.silent.take_if(|(silent, _)| *silent == id);
    }

    /// Whether `id` led, and fell silent so short a time ago that its last report may still count.
    fn fell_silent(&self, id: Incarnation, now: Time) -> bool {
        let is_known = self.silent.is_some_and(|(silent, at)| silent == id && now.since(at) < REPORT_COUNTS);
        is_known && !mutant::on(Mutant::SilentLeader)
    }

    /// Whether this process, as a new leader, gives the VIP back to the owner from before its start. That is so until it
    /// has heard another leader, or has given the VIP back once.
    pub(super) fn restores_owner(&self) -> bool {
        !self.followed
    }

    pub(super) fn stop_restoring(&mut self) {
        self.followed = true;
    }
}

impl Engine {
    /// The objections to `name` as the next owner, the most serious first.
    pub(super) fn objections(&self, name: &Name) -> Vec<Refusal> {
        let peer = match self.candidate(name) {
            Ok(peer) => peer,
            Err(refusal) => return vec![refusal],
        };
        let name = || name.clone();
        let unhealthy = match &peer.health {
            Health::Unhealthy(why) => Some(Refusal::Unhealthy(name(), why.clone())),
            Health::Healthy | Health::NotChecked | Health::Unknown(_) | Health::Absent(_) => None,
        };
        let cut_off = peer.cut_off.as_ref().map(|why| Refusal::CutOff(name(), why.clone()));
        let denied = peer.denied.values().next().map(|why| Refusal::Denied(name(), why.clone()));
        let lagging = self.too_far_behind(peer).map(|lag| Refusal::Lagging(name(), lag));
        // A member in quarantine accepts no leadership (FENCING.md, hole 2), and the term would be used up for nothing.
        let quarantined = peer.quarantined.then(|| Refusal::Quarantined(name()));
        [unhealthy, cut_off, denied, lagging, quarantined].into_iter().flatten().collect()
    }

    /// The report of `name` if it may own the VIP at all; otherwise why it must not.
    fn candidate(&self, name: &Name) -> Result<&Peer, Refusal> {
        let who = || name.clone();
        let member = self.raft.member(name).ok_or_else(|| Refusal::Unknown(who()))?;
        if *name == self.settings.me {
            return Err(Refusal::Itself(who()));
        }
        if member.witness {
            return Err(Refusal::Witness(who()));
        }
        if self.ledger.drained.contains(name) {
            return Err(Refusal::Drained(who()));
        }
        if !self.raft.is_voter(name) {
            return Err(Refusal::NotVoter(who()));
        }
        let peer = self.peers.get(name).filter(|p| p.reachable).ok_or_else(|| Refusal::Unreachable(who()))?;
        if !self.acknowledges(name) {
            return Err(Refusal::Deaf(who()));
        }
        match &peer.ineligible {
            Some(why) => Err(Refusal::Ineligible(who(), why.clone())),
            None => Ok(peer),
        }
    }

    /// Why `filter` excludes `name`; `None` if it does not.
    pub(super) fn refusal(&self, name: &Name, filter: &TargetFilter) -> Option<Refusal> {
        self.objections(name).into_iter().find(|objection| !self.tolerates(filter, objection))
    }

    /// Whether `filter` accepts a member in spite of this objection. A member that EC2 denies some tables still serves
    /// the others.
    fn tolerates(&self, filter: &TargetFilter, objection: &Refusal) -> bool {
        match (filter, objection) {
            // This member cannot serve every VIP either, or can point no route at itself.
            (filter, Refusal::Unhealthy(name, _)) if self.peer_serves_some(name) => {
                !self.serves_all() || self.would_claim_in_vain() || *filter == TargetFilter::Any
            }
            // The routes already lead to the previous owner, so it loses nothing if it cannot change them.
            (TargetFilter::Owner(_), Refusal::CutOff(..) | Refusal::Denied(..) | Refusal::Quarantined(_)) => {
                true
            }
            // An operator may name a member that EC2 denies tables, if it denies this member the same ones.
            (TargetFilter::Named(name), Refusal::Denied(..)) => !self.is_denied_more(name),
            (TargetFilter::Permitted, Refusal::Denied(..)) => false,
            (filter, Refusal::Denied(..)) if mutant::on(Mutant::DeniedIsRank) => *filter == TargetFilter::Any,
            (_, Refusal::Denied(name, _)) => !self.is_powerless(name) || *filter == TargetFilter::Any,
            (TargetFilter::Any, Refusal::Unhealthy(..) | Refusal::CutOff(..) | Refusal::Quarantined(_)) => {
                true
            }
            _ => false,
        }
    }

    /// Whether `name` is a target for `filter`.
    fn fits(&self, name: &Name, filter: &TargetFilter) -> bool {
        let is_healthy = || self.rank_of_health(name) == HealthRank::Healthy;
        let serves_as_much = || is_healthy() || (self.peer_serves_some(name) && !self.serves_all());
        let wanted = match filter {
            TargetFilter::Fit | TargetFilter::Any => true,
            TargetFilter::Named(named) | TargetFilter::Owner(named) => name == named,
            TargetFilter::Healthy => is_healthy(),
            TargetFilter::ReachesEc2 { since } => self.reaches(name, *since),
            TargetFilter::Permitted => self.is_permitted(name) && self.is_no_less_healthy(name),
            TargetFilter::CanRepair => serves_as_much() && self.can_repair(name),
        };
        wanted && self.refusal(name, filter).is_none()
    }

    /// The best member for `filter`.
    pub(super) fn best(&self, filter: TargetFilter) -> Option<Name> {
        self.best_except(filter, &BTreeSet::new())
    }

    /// The best member for `filter` that is not one of `left_out`.
    pub(super) fn best_except(&self, filter: TargetFilter, left_out: &BTreeSet<&Name>) -> Option<Name> {
        let members = self.raft.members().map(|(_, member)| member);
        let targets = members.filter(|m| !left_out.contains(&m.name) && self.fits(&m.name, &filter));
        targets.min_by_key(|m| self.rank(m)).map(|m| m.name.clone())
    }

    /// Why the VIP would not move to `name` if its owner could no longer serve; `None` if it would.
    pub fn unfit(&self, name: &Name) -> Option<String> {
        let is_partial =
            |objection: &Refusal| matches!(objection, Refusal::Unhealthy(..)) && self.peer_serves_some(name);
        let mut objections = self.objections(name).into_iter().filter(|objection| !is_partial(objection));
        objections.find(|objection| !self.tolerates(&TargetFilter::Fit, objection)).map(|why| why.to_string())
    }

    /// The other members that report to this one, are healthy, and may own the VIP.
    pub fn healthy_peers(&self) -> impl Iterator<Item = &Name> {
        self.peers.keys().filter(|name| self.fits(name, &TargetFilter::Healthy))
    }

    /// Whether `name` can own now or in a moment.
    pub(super) fn can_own_soon(&self, name: &Name) -> bool {
        self.refusal(name, &TargetFilter::Owner(name.clone())).is_none()
    }

    /// Whether a member will be a target in a moment: it has just started, or still reads the log.
    pub fn expects_candidate(&self) -> bool {
        self.raft.members().any(|(_, member)| {
            let objections = self.objections(&member.name);
            let is_brief = |one: &Refusal| matches!(one, Refusal::Quarantined(_) | Refusal::Lagging(..));
            !objections.is_empty() && objections.iter().all(is_brief)
        })
    }

    /// Why no other member is a target, one reason for each.
    pub(super) fn why_nobody(&self) -> String {
        let others = self.raft.members().filter(|(_, m)| m.name != self.settings.me);
        let reasons: Vec<String> =
            others.filter_map(|(_, m)| self.objections(&m.name).first().map(ToString::to_string)).collect();
        if reasons.is_empty() { "the group has one member".to_owned() } else { reasons.join("; ") }
    }
}

/// The ranking.
impl Engine {
    fn rank(&self, member: &Member) -> Rank {
        let applied = self.peers.get(&member.name).map_or(0, |p| p.applied);
        let is_quarantined = self.is_quarantined(&member.name);
        Rank { applied: Reverse(applied), is_quarantined, ..self.election_rank(member) }
    }

    /// The ranking by which followers campaign. It leaves out how much of the log each one has applied. A member knows
    /// its own position as of now and the others' as of a second ago, so each would consider itself the first.
    pub(super) fn election_rank(&self, member: &Member) -> Rank {
        let is_vain = member.name == self.settings.me && mutant::on(Mutant::OneRanking);
        Rank {
            is_powerless: self.is_powerless(&member.name),
            health: self.rank_of_health(&member.name),
            is_denied: self.denied_tables(&member.name) > 0 && !is_vain,
            is_quarantined: false,
            priority: Reverse(member.priority),
            applied: Reverse(0),
            name: member.name.clone(),
        }
    }

    fn rank_of_health(&self, name: &Name) -> HealthRank {
        if *name == self.settings.me {
            return if self.serves_some() { HealthRank::ServesSome } else { HealthRank::of(&self.fitness()) };
        }
        match self.peers.get(name) {
            None => HealthRank::Unknown,
            Some(peer) if peer.serves_some => HealthRank::ServesSome,
            Some(peer) => HealthRank::of(&peer.health),
        }
    }

    pub(super) fn peer_serves_some(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|peer| peer.serves_some)
    }

    /// Whether `name` can change no route at all. A move to it would help nobody.
    fn is_powerless(&self, name: &Name) -> bool {
        let is_me = *name == self.settings.me;
        let cut_off =
            if is_me { self.cut_off() } else { self.peers.get(name).and_then(|p| p.cut_off.as_deref()) };
        let tables = self.managed_tables().len();
        cut_off.is_some() || (tables > 0 && self.denied_tables(name) >= tables)
    }

    /// Whether a claim would bring no client here: this member can change no route, and none leads here already.
    fn would_claim_in_vain(&self) -> bool {
        let me = &self.settings.me;
        let has_routes =
            self.ledger.owner() == Some(me) && (self.reach.is_led_to() || !self.ledger.is_out_of_sync());
        self.is_powerless(me) && !has_routes && !mutant::on(Mutant::ClaimInVain)
    }

    /// Whether `name` is at least as healthy as this member. A less healthy one would hand the VIP back, unless this
    /// member can change no route.
    fn is_no_less_healthy(&self, name: &Name) -> bool {
        let me = &self.settings.me;
        self.is_powerless(me)
            || self.rank_of_health(name) <= self.rank_of_health(me)
            || mutant::on(Mutant::YieldToUnknown)
    }

    fn denied_tables(&self, name: &Name) -> usize {
        if *name == self.settings.me {
            return self.permissions.denied_tables().count();
        }
        self.peers.get(name).map_or(0, |peer| peer.denied.len())
    }

    /// Whether EC2 denies `name` a table that this member may change.
    pub(super) fn is_denied_more(&self, name: &Name) -> bool {
        let own: BTreeSet<&RouteTableId> = self.permissions.denied_tables().collect();
        self.peers.get(name).is_some_and(|peer| peer.denied.keys().any(|table| !own.contains(table)))
    }
}

/// The state of single members.
impl Engine {
    /// Whether `name` takes part in the group now: it reports, and acknowledges what this leader sends.
    pub fn is_present(&self, name: &Name) -> bool {
        *name == self.settings.me || (self.is_reachable(name) && self.acknowledges(name))
    }

    /// Whether `name` has reported lately. It may do so and still not hear the leader: see
    /// [`is_present`](Self::is_present).
    pub(super) fn is_reachable(&self, name: &Name) -> bool {
        *name == self.settings.me || self.peers.get(name).is_some_and(|p| p.reachable)
    }

    /// Whether `name` has acknowledged an append of this leader lately. Members that do not lead cannot know, and
    /// assume it.
    pub fn acknowledges(&self, name: &Name) -> bool {
        self.raft.member_with_id(name).is_none_or(|(id, _)| self.has_acknowledged(id))
    }

    pub(super) fn has_acknowledged(&self, id: Incarnation) -> bool {
        let is_own = id == self.settings.my_incarnation;
        if self.raft.role != Role::Leader || is_own || mutant::on(Mutant::PresentByAppends) {
            return true;
        }
        let patience = absent_after(self.settings.election_max);
        // A leader that transfers its leadership sends no appends, so nobody acknowledges any.
        let is_recent =
            |at: Time| self.now.since(at) < patience || self.transfers.were_triggered_in(self.raft.term);
        match self.lease.acknowledged(id) {
            Some(sent) => is_recent(sent),
            // A new leader has no answers yet. Every member gets time to answer, except a previous leader that fell
            // silent, and a member that ignored a transfer: its reports may arrive although it hears nobody.
            None => {
                let is_doubted = self.past_leaders.fell_silent(id, self.now)
                    || self.transfers.were_ignored_by(id, self.raft.term);
                is_recent(self.lease.since()) && !is_doubted
            }
        }
    }

    /// Like `has_acknowledged`, but without a new leader's grace period. A change of members needs real answers from a
    /// majority of the remaining voters.
    pub(super) fn has_answered(&self, id: Incarnation) -> bool {
        let is_known = id == self.settings.my_incarnation || self.lease.acknowledged(id).is_some();
        (is_known || mutant::on(Mutant::PresentByAppends)) && self.has_acknowledged(id)
    }

    pub(super) fn is_quarantined(&self, name: &Name) -> bool {
        self.peers.get(name).is_some_and(|p| p.quarantined)
    }

    /// By how many log entries this member lags, if that is too much.
    pub(super) fn too_far_behind(&self, peer: &Peer) -> Option<u64> {
        let lag = self.raft.last_index.saturating_sub(peer.applied);
        (lag > LAG_ALLOWED).then_some(lag)
    }

    /// Routes in tables that EC2 denies to this member, whose clients nobody serves. A route counts only if a swap of it
    /// has failed since it was last right. Before such a swap, the policy may have been corrected.
    fn stranded_routes(&self) -> impl Iterator<Item = (&RouteKey, &Observed)> {
        let denied: BTreeSet<&RouteTableId> = self.permissions.denied_tables().collect();
        let routes = self.observed().into_iter().flat_map(|observed| &observed.routes);
        routes.filter(move |(route, to)| {
            denied.contains(&route.table)
                && self.route_error(route).is_some()
                && !matches!(to, Observed::Active(Some(eni)) if self.serves(eni, &route.vip))
        })
    }

    /// Whether the member behind `eni` answers the clients of `vip`, as far as is known.
    fn serves(&self, eni: &EniId, vip: &Vip) -> bool {
        if self.settings.eni.as_ref() == Some(eni) {
            return true;
        }
        let serves = |peer: &Peer| {
            peer.eni.as_ref() == Some(eni)
                && peer.reachable
                && peer.answers_clients()
                && !peer.refused.contains(vip)
        };
        self.peers.values().any(serves)
    }

    pub(super) fn has_stranded_tables(&self) -> bool {
        self.stranded_routes().next().is_some()
    }

    /// Whether `name`, as the owner, would serve the clients of a stranded route. Its kernel accepts the VIP, and it may
    /// change the route, or the route leads to it already: its host has restarted, and only an owner adds the address.
    fn can_repair(&self, name: &Name) -> bool {
        let Some(peer) = self.peers.get(name) else { return false };
        self.stranded_routes().any(|(route, to)| would_serve(peer, route, to))
    }
}

/// Whether `peer`, as the owner, would serve the clients of this route, which leads `to` somebody who does not.
fn would_serve(peer: &Peer, route: &RouteKey, to: &Observed) -> bool {
    if peer.refused.contains(&route.vip) && !mutant::on(Mutant::RepairForRefused) {
        return false;
    }
    let leads_there = matches!(to, Observed::Active(Some(eni)) if peer.eni.as_ref() == Some(eni));
    peer.allowed.contains_key(&route.table) || (leads_there && !mutant::on(Mutant::RepairByChange))
}
