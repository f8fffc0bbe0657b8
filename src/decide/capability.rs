//! One description of a member, the local one included, and the one rule that compares two members.
//!
//! The rule: the VIP goes to another member only if that member has a strictly better [`Grade`]. If we have a problem
//! with EC2, we assume that the other member has it too, because EC2 and its policies usually fail for everybody at
//! once. Only a successful call that the other member made after our problem began proves otherwise.

use std::collections::BTreeSet;

use super::timing::REPORT_DEADLINE;
use super::{Engine, Peer};
use crate::model::{Health, Name, Resource};
use crate::mutant::{self, Mutant};

/// How a member answers the clients whose packets reach it. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Service {
    /// HAProxy is healthy, or no check is configured.
    AllVips,
    /// The checks have no verdict. HAProxy probably runs.
    Unknown,
    /// HAProxy works, but the kernel refuses some of the VIPs, or more proxies are down than on another member.
    SomeVips,
    /// HAProxy has probably never started.
    Absent,
    /// HAProxy is unhealthy, the kernel refuses every VIP, or the member is not eligible.
    Nothing,
}

impl Service {
    fn of(health: &Health, serves_some: bool, is_eligible: bool) -> Self {
        match health {
            _ if !is_eligible => Service::Nothing,
            Health::Healthy | Health::NotChecked => Service::AllVips,
            Health::Unknown(_) => Service::Unknown,
            Health::Absent(_) => Service::Absent,
            Health::Unhealthy(_) if serves_some => Service::SomeVips,
            Health::Unhealthy(_) => Service::Nothing,
        }
    }
}

/// The route tables that a member can change. The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Access {
    AllTables,
    /// EC2 denies the member some tables.
    SomeTables,
    /// EC2 denies the member every table, or does not answer it.
    NoTable,
}

/// What a member can do for clients as the owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Capability {
    pub(super) service: Service,
    pub(super) access: Access,
    /// Whether clients' packets reach the member without any call to EC2: routes lead to it, or the packets are forwarded.
    pub(super) has_routes: bool,
}

/// The order of capabilities, compared field by field. The smallest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Grade {
    outcome: Service,
    access: Access,
    /// Breaks the tie between members that can change no route. Their `outcome` may be `Nothing` for now, but the
    /// healthiest one should own the VIP when EC2 is back.
    service: Service,
}

impl Grade {
    pub(super) const BEST: Self =
        Self { outcome: Service::AllVips, access: Access::AllTables, service: Service::AllVips };
}

impl Capability {
    /// What clients get if this member owns the VIP.
    pub(super) fn outcome(self) -> Service {
        if self.access == Access::NoTable && !self.has_routes { Service::Nothing } else { self.service }
    }

    pub(super) fn grade(self) -> Grade {
        Grade { outcome: self.outcome(), access: self.access, service: self.service }
    }
}

/// Problems of the local member that are too uncertain to move the VIP.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Doubts {
    /// Do not move the VIP just because our health is `Unknown` or `Absent`. We may still be serving clients.
    pub(super) health: bool,
    /// Do not move the VIP just because EC2 has denied us a table. The policy may have been corrected since.
    pub(super) denial: bool,
}

/// The respect in which another member is better than the local one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Advantage {
    Service,
    ReachesEc2,
    Permission,
}

impl Engine {
    /// The rule. Returns how `name` is better than the local member, or `None` if it is not proven to be better.
    pub(super) fn advantage_of(&self, name: &Name, doubts: Doubts) -> Option<Advantage> {
        let peer = self.peers.get(name)?;
        let (ours, reported) = (self.own_capability(), self.peer_capability(peer));
        let proven = Capability {
            service: proven_service(reported.service, ours.service, doubts),
            access: self.proven_access(peer, doubts).max(reported.access),
            has_routes: self.can_replace_without_ec2(name),
        };
        let has_better_access = mutant::on(Mutant::YieldToUnknown) && proven.access < ours.access;
        if proven.grade() >= ours.grade() && !has_better_access {
            None
        } else if proven.service < ours.service {
            Some(Advantage::Service)
        } else if self.cut_off().is_some() {
            Some(Advantage::ReachesEc2)
        } else {
            Some(Advantage::Permission)
        }
    }

    /// Whether `name` may take over without changing a route, by receiving forwarded packets. We allow that only if the
    /// local member serves nobody, because forwarding makes clients depend on two hosts.
    pub(super) fn can_replace_without_ec2(&self, name: &Name) -> bool {
        self.serves_nobody() && self.would_get_packets(name)
    }

    /// The access that we credit `peer` with. We assume that `peer` shares our problem with EC2, unless a call of
    /// `peer` has succeeded since the problem began.
    fn proven_access(&self, peer: &Peer, doubts: Doubts) -> Access {
        if self.reach.lost_at().is_some_and(|lost| peer.reached <= Some(lost + REPORT_DEADLINE)) {
            return Access::NoTable;
        }
        if !doubts.denial && self.permissions.are_granted_to(peer) {
            return Access::AllTables;
        }
        self.access(false, self.permissions.denied_tables().count())
    }

    /// The capability of any member. A member that has never reported is of unknown health.
    pub(super) fn capability(&self, name: &Name) -> Capability {
        match self.peers.get(name) {
            _ if *name == self.settings.me => self.own_capability(),
            Some(peer) => self.peer_capability(peer),
            None => Capability { service: Service::Unknown, access: Access::AllTables, has_routes: false },
        }
    }

    pub(super) fn own_capability(&self) -> Capability {
        let is_owner = self.ledger.owner() == Some(&self.settings.me);
        Capability {
            service: self.local_service(),
            access: self.access(self.cut_off().is_some(), self.permissions.denied_tables().count()),
            has_routes: (is_owner && (self.reach.is_led_to() || !self.ledger.is_out_of_sync()))
                || self.would_get_packets(&self.settings.me),
        }
    }

    fn local_service(&self) -> Service {
        Service::of(&self.fitness(), self.serves_some(), self.ineligible_apart_from_drain().is_none())
    }

    /// A report does not say where the routes lead, so `has_routes` is false.
    pub(super) fn peer_capability(&self, peer: &Peer) -> Capability {
        Capability {
            service: Service::of(&peer.health, peer.serves_some, peer.ineligible.is_none()),
            access: self.access(peer.cut_off.is_some(), peer.denied.len()),
            has_routes: false,
        }
    }

    fn access(&self, is_cut_off: bool, denied_tables: usize) -> Access {
        if is_cut_off {
            Access::NoTable
        } else if denied_tables == 0 {
            Access::AllTables
        } else if denied_tables < self.managed_resources().len() {
            Access::SomeTables
        } else {
            Access::NoTable
        }
    }

    /// Whether the local member would answer no client, even if every route led here.
    pub(super) fn serves_nobody(&self) -> bool {
        self.local_service() == Service::Nothing
    }

    /// Whether EC2 denies `name` a table that the local member may change.
    pub(super) fn is_denied_more(&self, name: &Name) -> bool {
        let own: BTreeSet<&Resource> = self.permissions.denied_tables().collect();
        self.peers.get(name).is_some_and(|peer| peer.denied.keys().any(|table| !own.contains(table)))
    }
}

/// The service that we credit the other member with. A member of unknown health counts as better only if we serve
/// nobody. While our own health is in doubt, nobody's service counts as better.
fn proven_service(theirs: Service, ours: Service, doubts: Doubts) -> Service {
    let ours_is_in_doubt = doubts.health && matches!(ours, Service::Unknown | Service::Absent);
    let theirs_is_in_doubt = theirs == Service::Unknown && ours != Service::Nothing;
    if ours_is_in_doubt || theirs_is_in_doubt { theirs.max(ours) } else { theirs }
}
