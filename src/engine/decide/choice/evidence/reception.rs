//! Says how a member receives the clients whose packets reach it. The verdict of `status` builds on that.
//!
//! A reception refines [`MemberState::grade_for`], by which the owner decides. The owner has to act on a doubt, so it assumes
//! that a silent or ineligible member serves nobody. A reception claims only what is known, and names the doubt otherwise.

use super::members::{MemberState, MemberStates, RouteTableAccess};
use super::reachability::UnreachablePortFinding;
use super::service::ServiceGrade;
use vipd_model::{Name, Vip};

/// Whether a member serves the clients whose packets reach it and, if not, why.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientServingStatus {
    Served,
    Unhealthy,
    NoAddress,
    /// The other members cannot connect to a service port, and no client connects either.
    PortClosed,
    /// Like `PortClosed`, but the evidence is weak.
    PortInDoubt,
    /// The member is not sending reports. Clients may still be served, because HAProxy can run without vipd.
    Silent,
    /// The member is not eligible to own the VIP. Clients may still be served, because ineligibility does not always
    /// mean that EC2 drops the member's packets.
    Ineligible,
    /// Either HAProxy does not work, or vipd cannot use its socket.
    NoSocket,
    /// The health checks are inconclusive.
    Unknown,
}

impl ClientServingStatus {
    /// Returns true if the clients are definitely not being served.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Unhealthy | Self::NoAddress | Self::PortClosed)
    }
}

impl MemberStates<'_> {
    /// Judges what the clients of `vip` get from `member`. Pass `None` for an Elastic IP.
    pub fn reception(&self, member: &MemberState<'_>, vip: Option<Vip>) -> ClientServingStatus {
        let is_reached = vip.is_none() && self.answers_for_elastic_ips(member);
        let current = if self.has_vanished(member) { None } else { member.current_report() };
        let Some(report) = current else {
            // The kernel of a stalled host answers probes too, so they count only if vipd is known to have exited.
            let is_stopped = member.has_exited() && !self.is_still_heard(member.name());
            let had_everything = member.last_report().is_some_and(|last| {
                let has_trouble = last.are_all_proxies_down || last.is_full || last.fails_clients;
                !has_trouble && last.declared.lost().next().is_none()
            });
            return if (member.is_awaited || (is_reached && is_stopped)) && had_everything {
                ClientServingStatus::Served
            } else {
                ClientServingStatus::Silent
            };
        };
        if report.port_finding.is_some_and(|finding| finding < UnreachablePortFinding::Unconfirmed) {
            return ClientServingStatus::PortClosed;
        }
        if report.has_socket_moved && (vip.is_none() || report.has_addresses) {
            return ClientServingStatus::NoSocket;
        }
        let is_refused = vip.is_some_and(|vip| report.refused_vips.contains(&vip));
        if report.health.is_unhealthy() && (is_refused || !report.serves_some) {
            return ClientServingStatus::Unhealthy;
        }
        match member.grade_for(vip) {
            ServiceGrade::Down if vip.is_some() && !report.has_addresses => ClientServingStatus::NoAddress,
            ServiceGrade::Down if !is_reached => ClientServingStatus::Ineligible,
            _ if report.port_finding == Some(UnreachablePortFinding::Unconfirmed) => {
                ClientServingStatus::PortInDoubt
            }
            ServiceGrade::Healthy | ServiceGrade::Partial | ServiceGrade::Down => ClientServingStatus::Served,
            ServiceGrade::Absent => ClientServingStatus::NoSocket,
            ServiceGrade::Unknown => ClientServingStatus::Unknown,
        }
    }

    /// Returns true if the probes reach an HAProxy that was healthy at the last report. An Elastic IP arrives at one of the
    /// host's own addresses, as the probes do. So it needs neither a running vipd, nor the source/dest check turned off.
    fn answers_for_elastic_ips(&self, member: &MemberState<'_>) -> bool {
        let was_healthy = member.health().map(ServiceGrade::of_health) == Some(ServiceGrade::Healthy);
        was_healthy && member.knows_private_ips && self.answers_probes(member.name())
    }

    /// Returns true if `member` responds neither to the leader nor to probes. In that case even a recent report from
    /// `member` is out of date.
    pub fn has_vanished(&self, member: &MemberState<'_>) -> bool {
        let name = member.name();
        // A lost member counts as present for another second, but the leader misses it sooner.
        let is_missed_by_all = self.contacts_with(name).any(|contact| contact.is_missed)
            && !self.is_still_heard(name)
            && !self.answers_probes(name);
        (!member.is_present() || is_missed_by_all)
            && self.contacts_with(name).any(|contact| contact.ports.are_all_closed())
    }

    /// Returns true if `member` would serve every client once it had the VIP. Ignores a drain.
    pub fn could_serve(&self, member: &MemberState<'_>) -> bool {
        let is_voting = member.is_voter && member.is_present();
        let is_healthy = member.grade() == ServiceGrade::Healthy
            && self.reception(member, None) == ClientServingStatus::Served;
        let has_proxies = member.last_report().is_some_and(|report| !report.are_all_proxies_down);
        is_voting && !member.membership.witness && is_healthy && has_proxies
    }

    /// Returns a drained member that can change the routes, if neither the local member nor any undrained one can. A
    /// drained member never gets a claim, so an operator has to undrain it first.
    pub fn drained_ec2_caller(&self) -> Option<&Name> {
        let callers = || self.iter().filter(|member| can_change_routes(member));
        if callers().any(|member| member.is_me || !member.is_drained) {
            return None;
        }
        callers().next().map(MemberState::name)
    }
}

fn can_change_routes(member: &MemberState<'_>) -> bool {
    let is_eligible = member.last_report().is_some_and(|report| report.ineligible.is_none());
    member.is_voter && member.is_present() && is_eligible && member.access == RouteTableAccess::AllTables
}
