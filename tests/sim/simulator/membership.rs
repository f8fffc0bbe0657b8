//! Tracks the membership, and changes it through the shipped commands as an operator would.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use vipd_api::proto::{MembersRequest, Newcomer, members_request::Change};
use vipd_engine::decide::{RaftRole, RaftView};
use vipd_model::RoutingMode;
use vipd_runtime::simulated::true_now;

use crate::invariants::healed::{Member, healed};
use crate::simulator::chaos::{Act, MemberChange};
use crate::simulator::disk::Unsaved;
use crate::simulator::member::{address, eni};
use crate::simulator::world::World;

/// Counts the membership changes by kind. Cheap to clone.
#[derive(Clone, Default)]
pub struct Changes(Arc<Mutex<BTreeMap<&'static str, u64>>>);

impl Changes {
    fn add(&self, kind: &'static str) {
        *self.0.lock().entry(kind).or_default() += 1;
    }

    pub fn made(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().clone()
    }
}

/// The operator's next step towards a complete membership, which has as many voters as founders, and no learners.
enum Step {
    Complete,
    /// A change is in progress.
    Wait,
    Do(MemberChange),
}

/// How long it may take to complete the membership. A wiped member rejoins within [`HEALS_WITHIN`](crate::stories), and
/// each step waits for the previous one.
const SETTLES_WITHIN: Duration = Duration::from_secs(40);

/// How long an operator waits for one change.
const WAIT_MS: u64 = 3_000;

impl World {
    fn has_newcomers(&self) -> bool {
        self.seats.len() > self.env.founders
    }

    pub fn seat_of(&self, name: &str) -> Option<usize> {
        self.env.names.iter().position(|n| n == name)
    }

    /// The view of the newest leader. Without a leader, it is the view with the newest term and membership.
    fn membership(&self) -> Option<RaftView> {
        let known = self.env.referee.views().into_iter().map(|(_, view)| view);
        let founded = known.filter(|view| !view.nodes.is_empty());
        founded.max_by_key(|view| (view.role == RaftRole::Leader, view.term, view.membership_version))
    }

    /// Returns true if every founder votes with its current data directory. A wiped member has to rejoin first.
    pub fn all_vote(&self) -> bool {
        // In a joint configuration the old data directory still counts for one of the two majorities.
        let Some(view) = self.membership().filter(|view| !view.is_joint()) else { return false };
        let (directories, voters) = (self.env.referee.directories(), view.voters());
        (0..self.env.founders).all(|seat| directories.get(&seat).is_some_and(|me| voters.contains(me)))
    }

    /// The running members of the group.
    pub fn members(&self) -> Vec<Member> {
        let membership = if self.has_newcomers() { self.membership() } else { None };
        let is_in = |name: &str| {
            membership.as_ref().is_none_or(|view| view.nodes.values().any(|node| node.name.as_str() == name))
        };
        let mut members = Vec::new();
        for seat in &self.seats {
            let name = &self.env.names[seat.index];
            if seat.process.is_none() || !is_in(name) {
                continue;
            }
            let Some((applied, role)) = self.env.referee.member(seat.index) else { continue };
            members.push(Member {
                name: name.clone(),
                eni: eni(seat.index),
                applied,
                leads: role == RaftRole::Leader,
                is_witness: self.env.setup.is_witness(seat.index),
                addresses: seat.interface.present(),
                serves_former_clients: self.may_serve_former_clients(seat.index)
                    && self.env.clients.seem_served_by(seat.index),
            });
        }
        members
    }

    /// Returns true if `seat` lost the VIP within `relay.limit_s`, plus two seconds to remove the address.
    fn may_serve_former_clients(&self, seat: usize) -> bool {
        let limit = self.env.relay_limit + Duration::from_secs(2);
        let lost = self.env.referee.lost_at(seat);
        lost.is_some_and(|at| true_now() < at + limit)
    }

    /// Returns the owner's seat if the group has healed, and otherwise the reason why it has not.
    pub fn healed(&self) -> Result<usize, String> {
        let members = self.members();
        if self.has_newcomers() {
            if !self.is_membership_complete() {
                return Err("the membership is not whole".to_owned());
            }
            if let Some(name) = self.former_member_with_address(&members) {
                return Err(format!("{name} is no member and has the address"));
            }
        }
        let place = healed(&members, &self.env.ec2.routes(), self.env.founders, self.routing)?;
        self.seat_of(&members[place].name).ok_or_else(|| "nobody's name".to_owned())
    }

    /// Finds a host that has left the group, knows it, and still has the address.
    ///
    /// A wiped host knows of no group, so it may keep its address until it rejoins. With zonal routing, so may a host
    /// that is waiting to join, even if it has received part of the log.
    fn former_member_with_address(&self, members: &[Member]) -> Option<&String> {
        let views: BTreeMap<usize, RaftView> = self.env.referee.views().into_iter().collect();
        let (directories, group) = (self.env.referee.directories(), self.membership());
        let was_member = |seat: usize, view: &RaftView| {
            let is_outdated =
                group.as_ref().is_some_and(|group| view.membership_version < group.membership_version);
            view.removal_index.is_some() || (view.nodes.contains_key(&directories[&seat]) && is_outdated)
        };
        let knows = |seat: usize| match views.get(&seat) {
            Some(view) if self.routing == RoutingMode::Zonal => was_member(seat, view),
            view => view.is_some_and(|view| !view.nodes.is_empty()),
        };
        let strangers =
            self.seats.iter().filter(|s| members.iter().all(|m| m.name != self.env.names[s.index]));
        let mut holders = strangers.filter(|s| !s.interface.present().is_empty() && knows(s.index));
        holders.next().map(|s| &self.env.names[s.index])
    }

    pub async fn until_healed(&mut self, bound: Duration) -> Result<usize, String> {
        let mut end = true_now() + bound;
        loop {
            // A removed member serves the packets that still follow the old routes, so its time limit starts when they
            // stop. A restart also resets the limit, because a new process does not trust its first reads.
            if self.has_newcomers()
                && let Some(name) = self.former_member_with_address(&self.members())
            {
                let process = self.seat_of(name).and_then(|seat| self.seats[seat].process.as_ref());
                let started = process.map_or_default(|process| process.started);
                end = end.max(self.env.ec2.settles_at().max(started) + bound);
            }
            match self.healed() {
                Ok(owner) => return Ok(owner),
                Err(why) if true_now() >= end => return Err(format!("not within {bound:?}: {why}")),
                Err(_) => self.run_until(true_now() + Duration::from_millis(50)).await,
            }
        }
    }

    /// Finds a host outside the group. Every member must be running and must agree that the host is not a member.
    fn outsider(&self) -> Option<usize> {
        let (voters, learners) = voters_and_learners(&self.membership()?);
        let members: Vec<usize> = voters.union(&learners).filter_map(|name| self.seat_of(name)).collect();
        let views: BTreeMap<usize, RaftView> = self.env.referee.views().into_iter().collect();
        (0..self.seats.len()).find(|seat| {
            let name = &self.env.names[*seat];
            let is_out = |view: &RaftView| {
                !view.nodes.is_empty() && view.nodes.values().all(|node| node.name.as_str() != *name)
            };
            !members.contains(seat) && members.iter().all(|member| views.get(member).is_some_and(is_out))
        })
    }

    /// Finds a learner that does not share its name with a voter. A wiped member that is rejoining would share it.
    pub fn newcomer(&self) -> Option<usize> {
        let view = self.membership()?;
        let (voters, learners) = voters_and_learners(&view);
        learners.iter().find(|name| !voters.contains(*name)).and_then(|name| self.seat_of(name))
    }

    /// Starts a host outside the group so that it can join. If `emptied`, its data directory is wiped first.
    fn prepare_newcomer(&mut self, emptied: bool) -> Option<Newcomer> {
        let seat = self.outsider()?;
        let env = self.env.clone();
        if emptied {
            self.seats[seat].kill(&env, Unsaved::Lost);
            self.seats[seat].disk.wipe();
        }
        if self.seats[seat].process.is_none() {
            self.seats[seat].start(&env);
        }
        let name = self.env.names[seat].clone();
        Some(Newcomer { name, peer: address(seat), ..Newcomer::default() })
    }

    /// Asks the member at `via` for a membership change. The group shrinks to at most one voter below its founding
    /// size, because a smaller group would not survive another fault.
    pub fn change_members(&mut self, via: usize, member_change: MemberChange) {
        let Some(view) = self.membership() else { return };
        let (voters, learners) = voters_and_learners(&view);
        let name = |seat: usize| self.env.names[seat].clone();
        let spare = voters.len() >= self.env.founders;
        let (kind, change, member, newcomer) = match member_change {
            MemberChange::Add { emptied } => {
                let Some(newcomer) = self.prepare_newcomer(emptied) else { return };
                ("member added", Change::Add, String::new(), Some(newcomer))
            }
            MemberChange::Promote => {
                let Some(seat) = self.newcomer() else { return };
                ("member promoted", Change::Promote, name(seat), None)
            }
            MemberChange::Remove { seat } if spare || learners.contains(&name(seat)) => {
                ("member removed", Change::Remove, name(seat), None)
            }
            MemberChange::Replace { seat, emptied } if voters.contains(&name(seat)) => {
                let old = name(seat);
                let waits = self.newcomer().map(|seat| (name(seat), address(seat)));
                let waits = waits.map(|(name, peer)| Newcomer { name, peer, ..Newcomer::default() });
                let Some(newcomer) = waits.or_else(|| self.prepare_newcomer(emptied)) else { return };
                ("member replaced", Change::Replace, old, Some(newcomer))
            }
            MemberChange::Remove { .. } | MemberChange::Replace { .. } => return,
        };
        let Some(process) = &self.seats[via].process else { return };
        let (handler, changes) = (process.handler.clone(), self.changes.clone());
        let change = change.into();
        let request = MembersRequest { change, member, newcomer, force: false, wait_ms: WAIT_MS };
        process.host.spawn(async move {
            if handler.members(request).await.is_ok() {
                changes.add(kind);
            }
        });
    }

    pub fn is_membership_complete(&self) -> bool {
        !self.has_newcomers() || matches!(self.next_step(), Step::Complete)
    }

    fn next_step(&self) -> Step {
        let Some(view) = self.membership() else { return Step::Wait };
        let (voters, learners) = voters_and_learners(&view);
        let wanted = self.env.founders;
        if view.is_joint() || learners.iter().any(|name| voters.contains(name)) {
            return Step::Wait;
        }
        let of = |name: Option<&String>| name.and_then(|name| self.seat_of(name));
        if let Some(seat) = of(learners.first()) {
            return Step::Do(if voters.len() < wanted {
                MemberChange::Promote
            } else {
                MemberChange::Remove { seat }
            });
        }
        let leader = view.leader_name().map(ToString::to_string);
        let mut leaver = voters.iter().filter(|name| Some(*name) != leader.as_ref());
        match of(leaver.next_back()) {
            _ if voters.len() < wanted => Step::Do(MemberChange::Add { emptied: false }),
            Some(seat) if voters.len() > wanted => Step::Do(MemberChange::Remove { seat }),
            Some(_) | None => Step::Complete,
        }
    }

    /// Completes the membership as an operator would, asking the members in turn until it succeeds.
    pub async fn settle_members(&mut self) -> Result<(), (&'static str, String)> {
        let end = true_now() + SETTLES_WITHIN;
        for via in (0..self.seats.len()).cycle() {
            match self.next_step() {
                Step::Complete => break,
                Step::Wait => {}
                Step::Do(member_change) => self.change_members(via, member_change),
            }
            if true_now() >= end {
                let membership = self.membership().map(|view| (voters_and_learners(&view), view.is_joint()));
                let words = format!("not within {SETTLES_WITHIN:?}: {membership:?}");
                return Err(("the membership can be made whole", words));
            }
            self.run_until(true_now() + Duration::from_millis(500)).await;
        }
        Ok(())
    }

    pub fn partition_if_joining(&mut self) {
        if let Some(after) = self.split
            && self.newcomer().is_some()
        {
            self.split = None;
            self.schedule.add(true_now() + after, Act::SplitNow);
        }
    }

    pub fn partition_with_newcomer(&self) {
        let (Some(owner), Some(newcomer)) = (self.owner(), self.newcomer()) else { return };
        for other in (0..self.seats.len()).filter(|o| ![owner, newcomer].contains(o)) {
            for one in [owner, newcomer] {
                self.env.wires.cut(one, other);
                self.env.wires.cut(other, one);
            }
        }
    }
}

/// Returns the names of the voters and of the learners, as they will be when any change in progress has ended.
fn voters_and_learners(view: &RaftView) -> (BTreeSet<String>, BTreeSet<String>) {
    let voters = view.voters();
    let of = |votes: bool| {
        let side = view.nodes.iter().filter(|(id, _)| voters.contains(id) == votes);
        side.map(|(_, node)| node.name.to_string()).collect()
    };
    (of(true), of(false))
}
