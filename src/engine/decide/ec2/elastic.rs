//! The secondary addresses on which members receive the Elastic IPs. Each Elastic IP maps to a fixed address on each
//! member.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use crate::decide::choice::evidence::members::MemberState;
use crate::decide::choice::evidence::standing::{MemberStanding, StandingRecord};
use crate::decide::lead::owning::OwningStage;
use crate::decide::swaps::plan::is_free;
use crate::decide::timing::READ_LAG;
use crate::decide::{Engine, OwnershipStage};
use vipd_model::mutant::{self, Mutant};
use vipd_model::route::RouteDestination;
use vipd_model::{AllocationId, Name, ObservedRoute, RouteKey, RouteResource};

/// This member's secondary address for each Elastic IP, or an error if it does not have enough addresses.
#[derive(Debug)]
pub(crate) struct PrivateIps(Result<BTreeMap<AllocationId, Ipv4Addr>, String>);

impl Default for PrivateIps {
    fn default() -> Self {
        Self(Err("its secondary addresses are not known yet".to_owned()))
    }
}

impl PrivateIps {
    pub(crate) fn known(&self) -> BTreeMap<AllocationId, Ipv4Addr> {
        self.0.clone().unwrap_or_default()
    }

    pub(crate) fn on_found(&mut self, found: Result<Vec<Ipv4Addr>, String>, elastic_ips: &[AllocationId]) {
        self.0 = found.map(|addresses| elastic_ips.iter().cloned().zip(addresses).collect());
    }
}

impl Engine {
    pub(crate) fn elastic_ips(&self) -> &[AllocationId] {
        &self.settings.elastic_ips
    }

    /// The address on which `member` receives this Elastic IP.
    pub fn private_ip(&self, member: &Name, allocation: &AllocationId) -> Option<Ipv4Addr> {
        let addresses = match self.peers.get(member) {
            _ if *member == self.settings.me => self.private_ips.0.as_ref().ok()?,
            peer => &peer?.private_ips,
        };
        addresses.get(allocation).copied()
    }

    /// Returns true if this Elastic IP could be associated with `member`. The member's secondary address must not be
    /// occupied by a foreign Elastic IP, meaning one that the cluster does not manage. We check this against our own read
    /// of EC2, because `member` may be unable to see the foreign IP.
    pub(crate) fn can_receive(&self, route: &RouteKey, member: &Name) -> bool {
        self.destination(route, member)
            .is_some_and(|to| self.observed().is_none_or(|observed| is_free(observed, &to)))
    }

    /// Returns true if an Elastic IP needs to move to `assignee` but cannot. This happens if a foreign Elastic IP
    /// occupies the assignee's secondary address. It also happens if the assignee has not reported that address yet, unless
    /// the Elastic IP is still on a serving member and can wait.
    pub(crate) fn is_undeliverable(&self, route: &RouteKey, assignee: &Name) -> bool {
        if !route.is_elastic() || self.can_receive(route, assignee) {
            return false;
        }
        let shown = self.observed().and_then(|observed| observed.routes.get(route));
        let is_occupied = self.destination(route, assignee).is_some();
        let is_elsewhere = match shown {
            // An interface that we do not recognize may belong to `assignee`, if `assignee` has not reported yet.
            Some(ObservedRoute::Active(Some(eni))) => {
                self.member_behind(eni).map_or(is_occupied, |at| at != assignee)
            }
            shown => shown.is_some(),
        };
        is_elsewhere && (is_occupied || !self.is_served_at(shown))
    }

    /// Returns the member to which somebody else has moved the Elastic IP `route`, if the address may stay there. Moving
    /// it back would reset its connections a second time. Single routing and failback prescribe where an Elastic IP
    /// belongs, so it does not stay with either.
    pub(crate) fn substitute_assignee(&self, route: &RouteKey, owning: &OwningStage) -> Option<&Name> {
        let assignment = &self.ledger.assignment;
        let record = owning.swaps().record(route);
        let may_stay = route.is_elastic() && assignment.is_zonal && !self.settings.reloadable.failback;
        if !may_stay || record.progress().is_some() || record.is_in_flight() {
            return None;
        }
        let observed =
            self.routes.observed_from(owning.since()).filter(|read| read.error_of(route).is_none())?;
        let found = self
            .standings
            .iter()
            .map(|(name, _)| name)
            .find(|name| self.destination(route, name).is_some_and(|to| observed.leads_to(route, &to)))?;
        let resource = route.resource();
        if found == assignment.assignees.get(&resource)? {
            return None;
        }
        if self.may_keep_elastic_ip(found) {
            return Some(found);
        }
        // A new owner may have cancelled a move that had already happened. The member then keeps the address as any assignee
        // would, also while its vipd is away.
        let keeps_inherited = owning.inherited().may_have_reached(self.now, &resource, found)
            && self.may_leave_elastic_ips_on(found);
        (keeps_inherited && !mutant::on(Mutant::KeepInherited)).then_some(found)
    }

    pub(crate) fn may_leave_elastic_ips_on(&self, name: &Name) -> bool {
        self.standings.get(name).is_some_and(|record| self.facts().keeps_elastic_ips(name, record))
    }

    /// Returns true if `name` is fit to keep an Elastic IP that is assigned to another member.
    pub(crate) fn may_keep_elastic_ip(&self, name: &Name) -> bool {
        let stays = |member: &MemberState<'_>| !member.notice_urgency().is_leaving();
        self.standings.get(name).is_some_and(|record| self.serves_steadily(record))
            && self.facts().members.get(name).is_some_and(stays)
    }

    fn serves_steadily(&self, record: &StandingRecord) -> bool {
        record.standing == MemberStanding::SERVING
            && !record.has_stalled(self.now, self.settings.reloadable.min_hold)
    }

    /// Returns the member to which this owner is about to assign the Elastic IP `route`, because it is already there.
    pub fn pending_assignee(&self, route: &RouteKey) -> Option<&Name> {
        let OwnershipStage::Owning(owning) = &self.stage else { return None };
        self.substitute_assignee(route, owning)
    }

    /// Returns the Elastic IPs to assign to their [substitute assignees](Self::substitute_assignee). An address is left out
    /// while the read may lag behind our last call, or behind a call of the previous owner.
    pub(crate) fn adopted_elastic_ips(&self, owning: &OwningStage) -> BTreeMap<RouteResource, Name> {
        let routes =
            self.elastic_ips().iter().map(|allocation| RouteKey::Elastic { allocation: allocation.clone() });
        routes
            .filter(|route| self.is_read_after_last_call(route, owning))
            .filter_map(|route| Some((route.resource(), self.substitute_assignee(&route, owning)?.clone())))
            .collect()
    }

    fn is_read_after_last_call(&self, route: &RouteKey, owning: &OwningStage) -> bool {
        let last_call = owning.swaps().record(route).ended_at().unwrap_or(owning.since());
        self.routes.observed_from(last_call + READ_LAG).is_some()
    }

    /// Infers the secondary addresses of `assignee` when we do not know its network interface. Looks up each Elastic IP
    /// assigned to `assignee`, and returns the associated private IP from the last read of EC2.
    pub(crate) fn presumed_private_ips(&self, assignee: &Name) -> impl Iterator<Item = Ipv4Addr> {
        let all = self.observed().into_iter().flat_map(|observed| &observed.elastic_ips);
        all.filter_map(move |(allocation, ip)| {
            let assigned =
                self.ledger.assignment.assignees.get(&RouteResource::ElasticIp(allocation.clone()));
            let at = ip.association.as_ref()?;
            if assigned == Some(assignee) && self.member_behind(&at.eni).is_none() {
                at.private_ip
            } else {
                None
            }
        })
    }

    pub(crate) fn can_receive_elastic_ips(&self, member: &Name) -> bool {
        let mut routes =
            self.elastic_ips().iter().map(|allocation| RouteKey::Elastic { allocation: allocation.clone() });
        routes.all(|route| self.can_receive(&route, member))
    }

    /// Returns why this member is unable to receive one or more of the Elastic IPs, or `None` if no problem is known.
    pub(crate) fn private_ip_problem(&self) -> Option<String> {
        let addresses = match &self.private_ips.0 {
            _ if self.settings.elastic_ips.is_empty() => return None,
            Ok(addresses) => addresses,
            Err(why) => return Some(why.clone()),
        };
        let observed = self.observed()?;
        let eni = self.settings.eni.as_ref()?;
        if observed.own_elastic_ips.is_empty()
            && let Some(error) = &observed.elastic_ip_error
        {
            return Some(format!("it has never read the Elastic IPs: {error}"));
        }
        addresses.values().find_map(|ip| {
            let foreign = observed.foreign_ip_on(&RouteDestination { eni: eni.clone(), private_ip: Some(*ip) })?;
            Some(format!(
                "its address {ip} has the Elastic IP {foreign}, which is not the cluster's; if nobody needs it there, \
                 aws ec2 disassociate-address frees it; otherwise name another secondary address of {eni} in aws.private_ips"
            ))
        })
    }
}
