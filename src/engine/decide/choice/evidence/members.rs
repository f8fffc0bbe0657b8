//! The current state of every member, according to its last report and to Raft. The local member is represented in the same
//! way as the others, using its own report.

use std::ops::Deref;

use super::service::Service;
use crate::decide::timing::REPORT_DEADLINE;
use crate::decide::{Contact, Peer};
use vipd_model::{
    Declared, DiskProblem, Health, HostNotice, Member, Name, NoticeUrgency, Part, Resource, Time, Vip,
};

/// Which route tables a member can change. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Access {
    AllTables,
    /// The member lacks permission for some tables.
    SomeTables,
    /// The member has no permission for any table, or cannot reach EC2.
    NoTable,
}

/// Why a member that may be working gives up its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Departure {
    /// The member's HAProxy can go on serving, so the clients need not settle for less.
    Planned,
    /// The host is shutting down, or an operator insists.
    Forced,
}

/// What is known of one member now.
pub struct MemberState<'a> {
    /// The member's entry in the Raft membership.
    pub agreed: &'a Member,
    pub is_me: bool,
    pub is_voter: bool,
    pub is_drained: bool,
    /// Its last report, however old. `None` if it has not reported since this process started.
    pub report: Option<PeerRef<'a>>,
    /// True if `report` shows a failure of the member's HAProxy or service port.
    pub reports_failure: bool,
    pub access: Access,
    /// The send time of the latest append that the member has acknowledged.
    pub acknowledged: Option<Time>,
    /// True if the member is acknowledging this leader's appends. Also true during the grace period after an election,
    /// and whenever the local member is not the leader.
    pub acknowledges: bool,
    /// True if the member has really acknowledged an append recently. Unlike `acknowledges`, this requires an actual
    /// response even just after an election.
    pub has_answered: bool,
    /// True if the member's host forwards new connections to another member.
    pub forwards: bool,
    pub can_receive_elastic_ips: bool,
    /// Whether it has reported its secondary addresses.
    pub knows_private_ips: bool,
    /// What the local member has observed of this member.
    pub contact: Contact,
    /// True if the member's kernel refuses the local member's probes, which shows that the host runs.
    pub refuses_probes: bool,
    /// True while the cluster waits for the member's vipd to restart.
    pub is_awaited: bool,
}

/// A member's report. The local one is boxed, because a `Peer` is much larger than the rest of a `MemberState`.
pub enum PeerRef<'a> {
    Received(&'a Peer),
    Own(Box<Peer>),
}

impl Deref for PeerRef<'_> {
    type Target = Peer;

    fn deref(&self) -> &Peer {
        match self {
            Self::Received(report) => report,
            Self::Own(report) => report,
        }
    }
}

/// Returns true if `report` is current, and shows a member that could serve all clients as the owner.
pub(crate) fn is_healthy(report: &Peer, access: Access) -> bool {
    let can_vote = !matches!(report.disk, Some(DiskProblem::Stalled(_)));
    report.reachable && can_vote && access != Access::NoTable && Service::of(report) == Service::Healthy
}

impl<'a> MemberState<'a> {
    pub fn name(&self) -> &'a Name {
        &self.agreed.name
    }

    /// Its last report, however old.
    pub(super) fn last_report(&self) -> Option<&Peer> {
        self.report.as_deref()
    }

    /// Returns the member's last report, or `None` if it has stopped reporting.
    pub(super) fn current_report(&self) -> Option<&Peer> {
        self.last_report().filter(|report| report.reachable)
    }

    /// Returns true if the member has reported since this process started.
    pub fn has_reported(&self) -> bool {
        self.report.is_some()
    }

    pub fn is_reporting(&self) -> bool {
        self.current_report().is_some()
    }

    /// Returns true if the member is both sending reports and acknowledging this leader's appends.
    pub fn is_present(&self) -> bool {
        self.current_report().is_some() && self.acknowledges
    }

    /// Returns true if the member is a voter, is present, and is neither a witness nor drained.
    pub fn may_get_clients(&self) -> bool {
        self.is_voter && !self.agreed.witness && !self.is_drained && (self.is_me || self.is_present())
    }

    /// Returns how well the member serves clients, according to its last report.
    pub fn service(&self) -> Service {
        self.last_report().map_or(Service::Unknown, Service::of)
    }

    /// Returns how well the member currently serves the clients of `vip`. Pass `None` for an Elastic IP, which needs no
    /// VIP on the interface. A member that does not report may be dead, so we assume that it serves nobody.
    pub fn serves(&self, vip: Option<Vip>) -> Service {
        let has_address =
            |report: &&Peer| vip.is_none_or(|vip| report.has_addresses && !report.refused.contains(&vip));
        self.current_report().filter(has_address).map_or(Service::Down, Service::of)
    }

    /// The member's health, with the reason in words. [`Self::service`] grades it.
    pub fn health(&self) -> Option<&Health> {
        self.last_report().map(|report| &report.health)
    }

    /// The declared parts in the member's last report.
    pub fn declared(&self) -> Option<&Declared> {
        self.last_report().map(|report| &report.declared)
    }

    /// The index of the last log entry that the member has applied.
    pub fn applied(&self) -> u64 {
        self.last_report().map_or(0, |report| report.applied)
    }

    /// Returns true if the member served clients when it last reported.
    pub fn served_last(&self) -> bool {
        self.last_report().is_some_and(|report| report.serves_some || report.answers_clients())
    }

    /// Returns true if the member's kernel refuses `vip`.
    pub fn refuses(&self, vip: Vip) -> bool {
        self.last_report().is_some_and(|report| report.refused.contains(&vip))
    }

    /// The resources that EC2 does not let the member change, each with EC2's reason.
    pub fn denials(&self) -> impl Iterator<Item = (&Resource, &str)> {
        let all = self.last_report().into_iter().flat_map(|report| &report.denied);
        all.map(|(resource, why)| (resource, why.as_str()))
    }

    pub fn is_denied(&self, resource: &Resource) -> bool {
        self.last_report().is_some_and(|report| report.denied.contains_key(resource))
    }

    /// When EC2 last said that the member may change `resource`.
    pub fn allowed_at(&self, resource: &Resource) -> Option<Time> {
        self.last_report()?.allowed.get(resource).copied()
    }

    /// Why the member cannot reach EC2.
    pub fn ec2_problem(&self) -> Option<&str> {
        self.last_report()?.cut_off.as_deref()
    }

    pub fn lacks_ec2(&self) -> bool {
        self.ec2_problem().is_some()
    }

    pub fn has_reached_ec2_since(&self, time: Time) -> bool {
        !self.lacks_ec2()
            && self.last_report().is_some_and(|report| report.reached > Some(time + REPORT_DEADLINE))
    }

    /// The healthy members from which this one gets reports.
    pub fn hears(&self) -> impl Iterator<Item = &Name> {
        self.last_report().into_iter().flat_map(|report| &report.healthy_peers)
    }

    /// Returns true if the other members cannot connect to a service port, so that the member counts as unhealthy.
    pub fn has_closed_port(&self) -> bool {
        self.last_report().is_some_and(Peer::is_unreachable)
    }

    /// Why the member must not own the VIP, apart from a drain.
    pub fn ineligibility(&self) -> Option<&str> {
        self.last_report()?.ineligible.as_deref()
    }

    /// The ledger does not record whether a drain was forced. So a drain counts as forced here: it was checked when it was
    /// ordered.
    pub fn departure(&self) -> Option<Departure> {
        if self.is_drained || self.is_host_stopping() {
            Some(Departure::Forced)
        } else {
            self.is_stopping().then_some(Departure::Planned)
        }
    }

    pub fn is_host_stopping(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_host_stopping)
    }

    pub fn disk(&self) -> Option<DiskProblem> {
        self.last_report()?.disk
    }

    pub fn notice(&self) -> Option<HostNotice> {
        self.last_report()?.notice
    }

    pub fn notice_urgency(&self) -> NoticeUrgency {
        self.notice().map_or_default(HostNotice::urgency)
    }

    pub fn is_quarantined(&self) -> bool {
        self.last_report().is_some_and(|report| report.quarantined)
    }

    pub fn is_stopping(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_stopping)
    }

    pub fn is_restarting(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_restarting)
    }

    /// Returns true if the member's vipd is stopping, or has stopped or crashed, as opposed to having fallen silent.
    pub fn has_exited(&self) -> bool {
        self.last_report().is_some_and(Peer::is_gone)
    }

    /// Returns true if a pause of the whole machine could explain the member's silence.
    pub fn may_be_paused(&self) -> bool {
        !self.has_exited() && !self.refuses_probes
    }
}

/// All members of the cluster, including learners and witnesses.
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

    /// Like `get`, for a name from a report or a status.
    pub fn named(&self, name: &str) -> Option<&MemberState<'a>> {
        self.iter().find(|member| member.name().as_str() == name)
    }

    /// Like `get`, but never returns the local member.
    pub fn other(&self, name: &Name) -> Option<&MemberState<'a>> {
        self.others.iter().find(|member| member.name() == name)
    }

    /// Returns true if the cluster used to serve `part` (`decide/host/declared.rs`).
    pub fn is_expected(&self, part: &Part) -> bool {
        self.iter().filter_map(MemberState::declared).any(|declared| declared.expects(part))
    }

    /// Returns what `observer` knows about its connectivity to `name`.
    pub fn contact(&self, observer: &Name, name: &Name) -> Contact {
        let contact = match self.get(observer) {
            Some(observer) if observer.is_me => self.get(name).map(|member| &member.contact),
            observer => observer.and_then(|observer| observer.current_report()?.contacts.get(name)),
        };
        contact.copied().unwrap_or_default()
    }

    /// Returns what each member knows about its connectivity to `name`. A member without a current report yields the
    /// default `Contact`.
    pub fn contacts_with(&self, name: &Name) -> impl Iterator<Item = Contact> {
        self.iter().map(move |observer| self.contact(observer.name(), name))
    }

    /// Whether some member still gets reports from `name`, although another one has lost contact with it.
    pub fn is_still_heard(&self, name: &Name) -> bool {
        self.contacts_with(name).any(|contact| contact.serves.is_some())
    }

    /// Whether any member reaches a service port of `name`.
    pub fn answers_probes(&self, name: &Name) -> bool {
        self.contacts_with(name).any(|contact| contact.ports.is_any_open())
    }

    /// Whether any member reaches `port` on a host other than this one.
    pub fn is_open_elsewhere(&self, port: u16) -> bool {
        let mut contacts = self.others.iter().flat_map(|other| self.contacts_with(other.name()));
        contacts.any(|contact| contact.ports.open.contains(port))
    }

    /// Returns true if the host of `name` seems to stall: some member has asked its HAProxy in vain, and none gets
    /// answers from it. A host whose vipd has exited does not stall, and a working HAProxy fails that test at its `maxconn`.
    pub fn has_silent_haproxy(&self, name: &Name) -> bool {
        self.contacts_with(name).filter_map(|contact| contact.haproxy_answers).max() == Some(false)
            && !self.get(name).is_some_and(MemberState::has_exited)
    }

    /// Returns true if the probes reach `name`, and its HAProxy does not seem to stall.
    pub fn seems_to_answer(&self, name: &Name) -> bool {
        self.answers_probes(name) && !self.has_silent_haproxy(name)
    }

    /// Returns the other members that are sending reports, are healthy, and are eligible to own the VIP.
    pub fn healthy(&self) -> impl Iterator<Item = &MemberState<'a>> {
        self.others.iter().filter(|member| {
            !member.is_drained && member.last_report().is_some_and(|report| is_healthy(report, member.access))
        })
    }
}
