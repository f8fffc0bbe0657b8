//! The table of members. The local member has a row like any other, with the report that it sends.

use std::borrow::Cow;

use super::capability::{Access, Capability, Coverage};
use crate::decide::{Contact, Peer};
use crate::model::{DiskProblem, HostNotice, Member, Name, Outlook, Time, Vip};

/// What is known of one member now.
pub struct MemberState<'a> {
    /// The member as the group's membership describes it.
    pub agreed: &'a Member,
    pub is_me: bool,
    pub is_voter: bool,
    pub is_drained: bool,
    /// Its last report, however old. `None` if it has not reported since this process started.
    pub report: Option<Cow<'a, Peer>>,
    /// Whether that report shows a failure of its HAProxy or its service port.
    pub reports_failure: bool,
    pub access: Access,
    /// When this leader sent the newest append that the member has acknowledged.
    pub acknowledged: Option<Time>,
    /// Whether the member acknowledges this leader's appends, or has not had time to yet. Assumed to be true if the
    /// local member does not lead.
    pub acknowledges: bool,
    /// Whether the member has actually acknowledged an append lately. Unlike `acknowledges`, this is never assumed.
    pub has_answered: bool,
    /// Whether forwarding would bring the clients' packets to the member if it became the owner, with no call to EC2.
    pub would_get_packets: bool,
    /// Whether its host passes new connections to another member.
    pub forwards: bool,
    pub can_receive_elastic_ips: bool,
    /// Whether it has reported its secondary addresses.
    pub knows_private_ips: bool,
    /// The local member's view of it.
    pub contact: Contact,
}

impl<'a> MemberState<'a> {
    pub fn name(&self) -> &'a Name {
        &self.agreed.name
    }

    /// Its last report, however old.
    pub fn last_report(&self) -> Option<&Peer> {
        self.report.as_deref()
    }

    /// Its report, as long as it keeps reporting.
    pub fn current_report(&self) -> Option<&Peer> {
        self.last_report().filter(|report| report.reachable)
    }

    /// Whether it takes part in the group now: it reports, and acknowledges what this leader sends.
    pub fn is_present(&self) -> bool {
        self.current_report().is_some() && self.acknowledges
    }

    /// Whether it is present, and neither its role nor a drain keeps clients away from it.
    pub fn may_get_clients(&self) -> bool {
        self.is_voter && !self.agreed.witness && !self.is_drained && (self.is_me || self.is_present())
    }

    /// How it answers clients, by its last report.
    pub fn coverage(&self) -> Coverage {
        self.last_report().map_or(Coverage::Unknown, Coverage::of)
    }

    /// What the clients of `vip` get from the member now. `vip` is `None` for an Elastic IP, which needs no VIP on the
    /// interface. A member that does not report may be dead, so we assume that it serves nobody.
    pub fn serves(&self, vip: Option<Vip>) -> Coverage {
        let has_address =
            |report: &&Peer| vip.is_none_or(|vip| report.has_addresses && !report.refused.contains(&vip));
        self.current_report().filter(has_address).map_or(Coverage::Nothing, Coverage::of)
    }

    /// What the member could do for clients as the owner. A report does not say where the routes lead, so `has_routes`
    /// is false.
    pub fn capability(&self) -> Capability {
        Capability { coverage: self.coverage(), access: self.access, has_routes: false }
    }

    pub fn disk(&self) -> Option<DiskProblem> {
        self.last_report()?.disk
    }

    pub fn has_closed_port(&self) -> bool {
        self.last_report().is_some_and(|report| report.has_closed_port)
    }

    pub fn notice(&self) -> Option<HostNotice> {
        self.last_report()?.notice
    }

    pub fn outlook(&self) -> Outlook {
        self.notice().map(HostNotice::outlook).unwrap_or_default()
    }

    pub fn is_quarantined(&self) -> bool {
        self.last_report().is_some_and(|report| report.quarantined)
    }

    pub fn is_stopping(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_stopping)
    }
}

/// The members of the group by name, learners and witnesses too.
pub struct Members<'a> {
    pub local: MemberState<'a>,
    pub others: Vec<MemberState<'a>>,
}

impl<'a> Members<'a> {
    pub fn iter(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.others.iter().chain([&self.local])
    }

    pub fn get(&self, name: &Name) -> Option<&MemberState<'a>> {
        self.iter().find(|member| member.name() == name)
    }

    /// The last report of another member, however old.
    pub fn report_of(&self, name: &Name) -> Option<&Peer> {
        self.get(name).filter(|member| !member.is_me)?.last_report()
    }

    /// How `observer` sees `name`.
    pub fn contact(&self, observer: &Name, name: &Name) -> Contact {
        let contact = match self.get(observer) {
            Some(observer) if observer.is_me => self.get(name).map(|member| &member.contact),
            observer => observer.and_then(|observer| observer.current_report()?.contacts.get(name)),
        };
        contact.copied().unwrap_or_default()
    }

    /// How each member sees `name`. A member without a current report yields the default `Contact`.
    pub fn contacts_with(&self, name: &Name) -> impl Iterator<Item = Contact> {
        self.iter().map(move |observer| self.contact(observer.name(), name))
    }

    /// Whether any member reaches a service port of `name`.
    pub fn answers_probes(&self, name: &Name) -> bool {
        self.contacts_with(name).any(|contact| contact.ports.is_any_open())
    }

    /// The other members that report, are healthy, and may own the VIP.
    pub fn healthy(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.others.iter().filter(|member| {
            let is_able = member.capability().outcome() == Coverage::Full;
            let can_vote = !matches!(member.disk(), Some(DiskProblem::Stalled(_)));
            is_able && can_vote && member.current_report().is_some() && !member.is_drained
        })
    }
}
