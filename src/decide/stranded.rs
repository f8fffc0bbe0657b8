//! Finds the stranded routes: those that lead to nobody who serves, as far as the owner can tell.

use super::Engine;
use super::capability::Service;
use super::owning::Owning;
use super::plan::is_missing;
use super::unconfirmed::Progress;
use crate::model::{EniId, Health, Name, Observed, RouteKey, Vip};

/// A route whose clients get no answer.
#[derive(Debug)]
pub(super) struct Stranded {
    pub(super) route: RouteKey,
    pub(super) target: Target,
    /// Whether the target is the member to which the route is assigned, so that no swap would help.
    pub(super) is_at_server: bool,
    /// What the clients find there: `Absent` or `Nothing`.
    pub(super) service: Service,
    /// Whether EC2 has accepted a swap of the route. The route may then be right already, and the reads lag.
    pub(super) may_be_right: bool,
}

/// Where a route leads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Target {
    Here,
    Member(Name),
    /// No member: another interface, a black hole, or nothing at all.
    Outside,
    /// One of the members that served the route before. No read has shown the route under this claim.
    EarlierServer,
}

impl Engine {
    /// The stranded routes, and how many other routes there are. Routes that only an operator can correct are in
    /// neither: those of a table that does not exist, and missing ones without `aws.create_missing`.
    pub(super) fn stranded_routes(&self, owning: &Owning) -> (Vec<Stranded>, usize) {
        let (mut stranded, mut served) = (Vec::new(), 0);
        for route in self.managed_routes().into_iter().filter(|route| self.can_be_swapped(route)) {
            let target = self.target_of(&route, owning);
            let service = self.service_at(&target, &route);
            if service < Service::Absent {
                served += 1;
                continue;
            }
            let may_be_right = owning.unconfirmed().get(&route) == Some(Progress::Contradicted);
            let is_at_server = target == self.target_named(self.server_of(&route));
            stranded.push(Stranded { route, target, is_at_server, service, may_be_right });
        }
        (stranded, served)
    }

    /// Whether no route can be stranded. This is the usual state, and it is cheap to check.
    pub(super) fn serves_every_route(&self, owning: &Owning) -> bool {
        let mut addresses = self.settings.vips.iter().copied().map(Some).chain([None]);
        owning.unconfirmed().is_empty() && addresses.all(|vip| self.own_service(vip) < Service::Absent)
    }

    fn can_be_swapped(&self, route: &RouteKey) -> bool {
        let Some(observed) = self.observed() else { return true };
        !observed.is_absent(route) && (!is_missing(observed, route) || self.settings.create_missing)
    }

    /// Where `route` leads. We assume that it leads to its assigned server, unless it needs a swap that EC2 has not
    /// accepted yet, or a read contradicts the accepted swap. In those two cases the newest read under this claim
    /// decides.
    fn target_of(&self, route: &RouteKey, owning: &Owning) -> Target {
        if matches!(owning.unconfirmed().get(route), None | Some(Progress::Accepted)) {
            return self.target_named(self.server_of(route));
        }
        let observed =
            self.routes.observed_since(owning.since()).filter(|observed| observed.error_of(route).is_none());
        match observed.map(|observed| observed.routes.get(route)) {
            Some(Some(Observed::Active(Some(eni)))) => self.target_behind(eni),
            Some(_) => Target::Outside,
            None => Target::EarlierServer,
        }
    }

    fn target_named(&self, name: &Name) -> Target {
        if *name == self.settings.me { Target::Here } else { Target::Member(name.clone()) }
    }

    fn target_behind(&self, eni: &EniId) -> Target {
        if self.settings.eni.as_ref() == Some(eni) {
            return Target::Here;
        }
        let behind = self.peers.iter().filter(|(_, peer)| peer.eni.as_ref() == Some(eni));
        // A replaced host may have left its interface to a member of another name.
        let member = behind.max_by_key(|(_, peer)| peer.reachable);
        member.map_or(Target::Outside, |(name, _)| Target::Member(name.clone()))
    }

    fn service_at(&self, target: &Target, route: &RouteKey) -> Service {
        match target {
            Target::Here => self.own_service(route.vip()),
            Target::Member(name) => self.service_of(name, route.vip()),
            Target::Outside => Service::Nothing,
            // The route may lead to any of them, so the worst counts.
            Target::EarlierServer => {
                let services = self.earlier_servers(route).map(|name| self.service_of(name, route.vip()));
                services.max().unwrap_or(Service::Nothing)
            }
        }
    }

    /// The members to which `route` may lead as long as no read has shown it.
    pub(super) fn earlier_servers(&self, route: &RouteKey) -> impl Iterator<Item = &Name> {
        let (assignment, resource) = (&self.ledger.assignment, route.resource());
        let follows_owner = !assignment.servers.contains_key(&resource);
        let owners = self.ledger.possibly_routed().filter(move |_| follows_owner);
        owners.chain(assignment.unconfirmed.get(&resource).into_iter().flatten())
    }

    /// What clients of `vip` get from `name` now. `None` stands for an Elastic IP, whose address a member always has. A
    /// member that does not report may be dead, so we assume that it serves nobody.
    fn service_of(&self, name: &Name, vip: Option<Vip>) -> Service {
        if *name == self.settings.me {
            return self.own_service(vip);
        }
        match self.peers.get(name).filter(|peer| peer.reachable) {
            Some(peer) if vip.is_none_or(|vip| peer.has_addresses && !peer.refused.contains(&vip)) => {
                self.peer_capability(peer).service
            }
            Some(_) | None => Service::Nothing,
        }
    }

    /// What clients of `vip` get from the local member now. A VIP that is missing from the interface serves nobody,
    /// whatever the cause.
    fn own_service(&self, vip: Option<Vip>) -> Service {
        let lacks_address = vip.is_some_and(|vip| !self.addresses.present().contains(&vip));
        match self.health() {
            _ if lacks_address || self.ineligible_apart_from_drain().is_some() => Service::Nothing,
            Health::Healthy | Health::NotChecked => Service::AllVips,
            Health::Unknown(_) => Service::Unknown,
            Health::Absent(_) => Service::Absent,
            Health::Unhealthy(_) => Service::Nothing,
        }
    }
}
