//! The owner keeps the ledger's assignment up to date (`assignment.rs`), and changes the routing when all members ask
//! for that. Routes change only after the ledger has committed an assignment, never while it is only proposed.

use std::collections::{BTreeMap, BTreeSet};

use super::assignment::{Candidate, Pool, Servers, assign};
use super::proposal::Proposal;
use super::standing::{Record, Standing};
use super::timing::{ASSIGNMENT_REVIEW_INTERVAL, FIRST_ASSIGNMENT_WAIT, OWNER_WAIT};
use super::{Effect, Engine, Notice, Now};
use crate::ledger::{Assignment, Command, Kind, Layout};
use crate::model::{Epoch, Name, Resource, RouteTableId, Routing, Time, cut};

/// The maximum length of a reason. A single log entry has to hold all tables and up to one reason per member.
const REASON_MAX: usize = 200;

/// The state of an owner's assignments under one claim.
#[derive(Debug)]
pub(super) struct Assigner {
    epoch: Epoch,
    since: Time,
    is_first: bool,
    /// The version and the servers of the last adopted assignment. The owner points the routes at these servers.
    followed: (u64, Servers),
    /// The members as they were at the last review, and when that was.
    reviewed: Option<(Time, Vec<Candidate>)>,
    /// Whether the last review found the ledger's assignment outdated.
    is_outdated: bool,
    upgrade: Proposal,
    assign: Proposal,
    confirm: Proposal,
}

impl Assigner {
    pub(super) fn begin(now: Time, epoch: Epoch, kind: Kind, assignment: &Assignment) -> Self {
        Self {
            epoch,
            since: now,
            is_first: kind == Kind::First,
            followed: (assignment.version, assignment.servers.clone()),
            reviewed: None,
            is_outdated: false,
            upgrade: Proposal::new(now),
            assign: Proposal::new(now),
            confirm: Proposal::new(now),
        }
    }

    pub(super) fn is_outdated(&self) -> bool {
        self.is_outdated
    }

    pub(super) fn proposal_failed(&mut self, now: Time, command: &Command) {
        for proposal in [&mut self.upgrade, &mut self.assign, &mut self.confirm] {
            proposal.failed(now, command);
        }
    }

    /// Adopts the ledger's assignment. Returns the resources whose server has changed, or `None` if the assignment's
    /// version is unchanged.
    pub(super) fn follow(
        &mut self,
        now: Time,
        newer: &Assignment,
        me: &Name,
        out: &mut Vec<Effect>,
    ) -> Option<BTreeSet<Resource>> {
        if newer.version == self.followed.0 {
            return None;
        }
        let (version, before) = std::mem::replace(&mut self.followed, (newer.version, newer.servers.clone()));
        (self.reviewed, self.assign, self.confirm) = (None, Proposal::new(now), Proposal::new(now));
        let news = newer.history.iter().filter(|entry| entry.version > version);
        out.extend(news.map(|entry| Effect::Report(Notice::Reassigned(entry.clone()))));
        Some(changes(&before, &newer.servers, me).map(|(resource, _)| resource.clone()).collect())
    }

    /// Proposes a `Confirm` entry for `resources`. EC2 has shown that each of them points at its server.
    pub(super) fn confirm(&mut self, now: Time, resources: Vec<Resource>, out: &mut Vec<Effect>) {
        if resources.is_empty() {
            self.confirm = Proposal::new(now);
        } else if self.confirm.is_due(now) {
            out.push(self.confirm.propose(now, Command::Confirm { version: self.followed.0, resources }));
        }
    }
}

/// The resources that change their server, each with the member that loses it.
fn changes<'a>(
    before: &'a Servers,
    after: &'a Servers,
    owner: &'a Name,
) -> impl Iterator<Item = (&'a Resource, &'a Name)> {
    let losers = before
        .keys()
        .chain(after.keys())
        .map(move |resource| (resource, before.get(resource).unwrap_or(owner)));
    losers.filter(move |(resource, from)| after.get(*resource).unwrap_or(owner) != *from)
}

impl Engine {
    /// Proposes a new assignment if the ledger's is outdated.
    pub(super) fn review_assignment(&self, now: Now, assigner: &mut Assigner, out: &mut Vec<Effect>) {
        if !self.has_lease(now.time) {
            return;
        }
        if !self.ledger.all_upgraded {
            if self.needs_upgraded_members()
                && self.older_members().next().is_none()
                && assigner.upgrade.is_due(now.time)
            {
                out.push(assigner.upgrade.propose(now.time, Command::AllUpgraded));
            }
            return;
        }
        let members = self.candidates(now.time);
        let is_reviewed = |(at, seen): &(Time, Vec<Candidate>)| {
            *seen == members && now.time.since(*at) < ASSIGNMENT_REVIEW_INTERVAL
        };
        let must_propose_again = assigner.is_outdated && assigner.assign.is_due(now.time);
        if assigner.reviewed.as_ref().is_some_and(is_reviewed) && !must_propose_again {
            return;
        }
        let command = self.next_assignment(now, assigner, &members);
        assigner.reviewed = Some((now.time, members));
        assigner.is_outdated = command.is_some();
        if let Some(command) = command.filter(|_| assigner.assign.is_due(now.time)) {
            out.push(assigner.assign.propose(now.time, command));
        }
    }

    fn next_assignment(&self, now: Now, assigner: &Assigner, members: &[Candidate]) -> Option<Command> {
        let (current, routing) = (&self.ledger.assignment, self.next_routing(now.time, assigner));
        let (zones, servers) = match routing {
            Routing::Single => Default::default(),
            Routing::Zonal => {
                let zones = self.table_zones();
                let mut servers = self.assign_tables(&zones, members);
                servers.extend(self.assign_elastic_ips(members));
                (zones, servers)
            }
        };
        if (routing, &zones, &servers) == (self.routing(), &current.zones, &current.servers) {
            return None;
        }
        let reason = |from: &Name| match self.why_not_standing(from) {
            _ if routing != self.routing() => format!("vip.routing has changed to {}", routing.word()),
            Some(why) => why,
            None if zones != current.zones => "the route tables or their zones have changed".to_owned(),
            None => format!("{from} has stood in for another member"),
        };
        let losers: BTreeSet<&Name> =
            changes(&current.servers, &servers, &self.settings.me).map(|(_, from)| from).collect();
        Some(Command::Assign {
            epoch: assigner.epoch,
            version: current.version,
            at: now.wall,
            reasons: losers.into_iter().map(|from| (from.clone(), cut(&reason(from), REASON_MAX))).collect(),
            layout: (routing == Routing::Zonal).then(|| Layout::new(&zones, &servers)),
        })
    }

    /// The routing changes only when every member that reports asks for it. Otherwise each new leader could switch the
    /// routing while an operator is still editing the members' configuration files.
    fn next_routing(&self, now: Time, assigner: &Assigner) -> Routing {
        let wanted = self.settings.routing;
        let is_undecided = |(_, record): (&Name, &Record)| {
            matches!(record.standing, Standing::InDoubt | Standing::Unverified)
        };
        // Wait up to `OWNER_WAIT` for every member's standing and for a read of the routes. Otherwise the first
        // assignment could miss a member, or rewrite a route that is already right.
        let is_informed =
            !self.standings.iter().any(is_undecided) && self.routes.observed_from(assigner.since).is_some();
        let may_begin =
            (is_informed || now.since(assigner.since) >= OWNER_WAIT) && self.has_asked_for_zones();
        let is_ready = wanted == Routing::Single || may_begin;
        if is_ready && !self.is_paused() && self.dissenters().next().is_none() {
            wanted
        } else {
            self.routing()
        }
    }

    fn candidates(&self, now: Time) -> Vec<Candidate> {
        let candidate = |(name, record): (&Name, &Record)| Candidate {
            name: name.clone(),
            standing: record.standing,
            is_settled: !self.is_paused()
                && record.wait_left(now, self.settings.min_hold).is_some_and(|left| left.is_zero()),
            is_held: self.is_paused() && record.stays_in_pause(),
        };
        self.standings.iter().map(candidate).collect()
    }

    fn assign_tables(&self, zones: &BTreeMap<RouteTableId, Name>, members: &[Candidate]) -> Servers {
        let pool = |zone: &Name| Pool {
            resources: zones
                .iter()
                .filter(|(_, of)| *of == zone)
                .map(|(table, _)| Resource::Table(table.clone()))
                .collect(),
            locals: members
                .iter()
                .map(|member| member.name.clone())
                .filter(|name| self.is_in_zone(name, zone))
                .collect(),
        };
        let pools: Vec<Pool> = zones.values().collect::<BTreeSet<_>>().into_iter().map(pool).collect();
        assign(&pools, members, &self.settings.me, &self.ledger.assignment.servers)
    }

    /// Elastic IPs are assigned separately from tables, because a member that cannot receive them may still serve
    /// tables.
    fn assign_elastic_ips(&self, members: &[Candidate]) -> Servers {
        let can_receive =
            |member: &&Candidate| !member.standing.takes() || self.can_receive_elastic_ips(&member.name);
        let members: Vec<Candidate> = members.iter().filter(can_receive).cloned().collect();
        let pool = Pool {
            resources: self.elastic_ips().iter().cloned().map(Resource::ElasticIp).collect(),
            locals: members.iter().map(|member| member.name.clone()).collect(),
        };
        assign(&[pool], &members, &self.settings.me, &self.ledger.assignment.servers)
    }

    /// Whether the routes have to wait for the first assignment of a new group.
    pub(super) fn needs_first_assignment(&self, assigner: &Assigner) -> bool {
        let is_expected = assigner.is_first && self.settings.routing != self.routing();
        is_expected && self.now.since(assigner.since) < FIRST_ASSIGNMENT_WAIT
    }

    fn needs_upgraded_members(&self) -> bool {
        self.settings.routing == Routing::Zonal || !self.settings.elastic_ips.is_empty()
    }

    /// The other members that have not reported support for zonal routing and Elastic IPs (version 0.3).
    fn older_members(&self) -> impl Iterator<Item = &Name> {
        let others =
            self.raft.members().map(|(_, member)| &member.name).filter(|name| **name != self.settings.me);
        let is_older = |name: &&Name| self.peers.get(*name).is_none_or(|peer| peer.routing.is_none());
        others.filter(is_older)
    }

    /// The reachable members whose `vip.routing` differs from the local one. Witnesses do not count.
    fn dissenters(&self) -> impl Iterator<Item = &Name> {
        let differs = |routing: Option<Routing>| routing != Some(self.settings.routing);
        let peers = self.peers.iter().filter(move |(_, peer)| peer.reachable && differs(peer.routing));
        peers.map(|(name, _)| name).filter(|name| !self.is_witness(name))
    }
}

/// Read access for `status` and the driver.
impl Engine {
    /// The members that keep zonal routing and Elastic IPs off, because they are not known to have version 0.3.
    pub fn upgrade_waits_for(&self) -> Vec<&Name> {
        let waits = self.needs_upgraded_members() && !self.ledger.all_upgraded;
        self.older_members().filter(|_| waits).collect()
    }

    /// Whether routes are assigned to this member.
    pub fn is_server(&self) -> bool {
        self.managed_resources()
            .iter()
            .any(|resource| self.ledger.server_of(resource) == Some(&self.settings.me))
    }

    /// Whether a member that stops should wait, because its routes are about to go to another member.
    pub fn awaits_substitute(&self) -> bool {
        let me = &self.settings.me;
        self.ledger.assignment.may_lead_to(me) && self.standings.has_substitute_for(me)
    }
}
