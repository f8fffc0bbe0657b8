//! The current state of every member, according to its last report and to Raft. The local member is represented in the same
//! way as the others, using its own report.

use std::ops::Deref;

use super::service::ServiceGrade;
use crate::decide::timing::REPORT_DEADLINE;
use crate::decide::{PeerConnectivity, PeerReport};
use vipd_model::{
    DeclaredService, DiskProblem, Health, HostNotice, HostNoticeUrgency, MemberDescription, Name,
    RouteResource, ServicePart, Time, Vip,
};

/// Which route tables a member can change. Variants are ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RouteTableAccess {
    AllTables,
    /// The member lacks permission for some tables.
    SomeTables,
    /// The member has no permission for any table, or cannot reach EC2.
    NoTable,
}

/// Why a member that may be working gives up its clients.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DepartureKind {
    /// The member's HAProxy can go on serving, so the clients need not settle for less.
    Planned,
    /// The host is shutting down, or an operator insists.
    Forced,
}

/// What is known of one member now.
pub struct MemberState<'a> {
    /// The member's entry in the Raft membership.
    pub membership: &'a MemberDescription,
    pub is_me: bool,
    pub is_voter: bool,
    pub is_drained: bool,
    /// Its last report, however old. `None` if it has not reported since this process started.
    pub report: Option<PeerReportRef<'a>>,
    /// True if `report` shows a failure of the member's HAProxy or service port.
    pub reports_failure: bool,
    pub access: RouteTableAccess,
    /// The send time of the latest append that the member has acknowledged.
    pub acknowledged_at: Option<Time>,
    /// True if the member is acknowledging this leader's appends. Also true during the grace period after an election,
    /// and whenever the local member is not the leader.
    pub is_acknowledging: bool,
    /// True if the member has really acknowledged an append recently. Unlike `is_acknowledging`, this requires an actual
    /// response even just after an election.
    pub has_acknowledged_recently: bool,
    /// True if the member's host forwards new connections to another member.
    pub is_forwarding: bool,
    pub can_receive_elastic_ips: bool,
    /// Whether it has reported its secondary addresses.
    pub knows_private_ips: bool,
    /// What the local member has observed of this member.
    pub contact: PeerConnectivity,
    /// True if the member's kernel refuses the local member's probes, which shows that the host runs.
    pub refuses_probes: bool,
    /// True while the cluster waits for the member's vipd to restart.
    pub is_awaited: bool,
}

/// A member's report. The local one is boxed, because a `PeerReport` is much larger than the rest of a `MemberState`.
pub enum PeerReportRef<'a> {
    Received(&'a PeerReport),
    Own(Box<PeerReport>),
}

impl Deref for PeerReportRef<'_> {
    type Target = PeerReport;

    fn deref(&self) -> &PeerReport {
        match self {
            Self::Received(report) => report,
            Self::Own(report) => report,
        }
    }
}

/// Returns true if `report` is current, and shows a member that could serve all clients as the owner.
pub(crate) fn is_healthy(report: &PeerReport, access: RouteTableAccess) -> bool {
    let can_vote = !matches!(report.disk_problem, Some(DiskProblem::Stalled(_)));
    report.is_reachable
        && can_vote
        && access != RouteTableAccess::NoTable
        && ServiceGrade::of(report) == ServiceGrade::Healthy
}

impl<'a> MemberState<'a> {
    pub fn name(&self) -> &'a Name {
        &self.membership.name
    }

    /// Its last report, however old.
    pub(super) fn last_report(&self) -> Option<&PeerReport> {
        self.report.as_deref()
    }

    /// Returns the member's last report, or `None` if it has stopped reporting.
    pub(super) fn current_report(&self) -> Option<&PeerReport> {
        self.last_report().filter(|report| report.is_reachable)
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
        self.current_report().is_some() && self.is_acknowledging
    }

    /// Returns true if the member is a voter, is present, and is neither a witness nor drained.
    pub fn may_get_clients(&self) -> bool {
        self.is_voter && !self.membership.witness && !self.is_drained && (self.is_me || self.is_present())
    }

    /// Returns how well the member serves clients, according to its last report.
    pub fn grade(&self) -> ServiceGrade {
        self.last_report().map_or(ServiceGrade::Unknown, ServiceGrade::of)
    }

    /// Returns how well the member currently serves the clients of `vip`. Pass `None` for an Elastic IP, which needs no
    /// VIP on the interface. A member that does not report may be dead, so we assume that it serves nobody.
    pub fn grade_for(&self, vip: Option<Vip>) -> ServiceGrade {
        let Some(report) = self.current_report() else { return ServiceGrade::Down };
        let has_address = vip.is_none_or(|vip| report.has_addresses && !report.refused_vips.contains(&vip));
        if has_address { ServiceGrade::of(report) } else { ServiceGrade::Down }
    }

    /// The member's health, with the reason in words. [`Self::grade`] grades it.
    pub fn health(&self) -> Option<&Health> {
        self.last_report().map(|report| &report.health)
    }

    /// The declared parts in the member's last report.
    pub fn declared(&self) -> Option<&DeclaredService> {
        self.last_report().map(|report| &report.declared)
    }

    /// The index of the last log entry that the member has applied.
    pub fn applied(&self) -> u64 {
        self.last_report().map_or(0, |report| report.applied)
    }

    /// Returns true if the member served clients when it last reported.
    pub fn served_at_last_report(&self) -> bool {
        self.last_report().is_some_and(|report| report.serves_some || report.answers_clients())
    }

    /// Returns true if the member's kernel refuses `vip`.
    pub fn refuses(&self, vip: Vip) -> bool {
        self.last_report().is_some_and(|report| report.refused_vips.contains(&vip))
    }

    /// The resources that EC2 does not let the member change, each with EC2's reason.
    pub fn denials(&self) -> impl Iterator<Item = (&RouteResource, &str)> {
        let all = self.last_report().into_iter().flat_map(|report| &report.denied_resources);
        all.map(|(resource, why)| (resource, why.as_str()))
    }

    pub fn is_denied(&self, resource: &RouteResource) -> bool {
        self.last_report().is_some_and(|report| report.denied_resources.contains_key(resource))
    }

    /// When EC2 last said that the member may change `resource`.
    pub fn allowed_at(&self, resource: &RouteResource) -> Option<Time> {
        self.last_report()?.allowed_resources.get(resource).copied()
    }

    /// Why the member cannot reach EC2.
    pub fn ec2_problem(&self) -> Option<&str> {
        self.last_report()?.ec2_problem.as_deref()
    }

    pub fn lacks_ec2(&self) -> bool {
        self.ec2_problem().is_some()
    }

    pub fn has_reached_ec2_since(&self, time: Time) -> bool {
        !self.lacks_ec2()
            && self.last_report().is_some_and(|report| report.ec2_reached_at > Some(time + REPORT_DEADLINE))
    }

    /// The healthy members from which this one gets reports.
    pub fn healthy_peers(&self) -> impl Iterator<Item = &Name> {
        self.last_report().into_iter().flat_map(|report| &report.healthy_peers)
    }

    /// Returns true if the other members cannot connect to a service port, so that the member counts as unhealthy.
    pub fn has_closed_port(&self) -> bool {
        self.last_report().is_some_and(PeerReport::has_closed_port)
    }

    /// Why the member must not own the VIP, apart from a drain.
    pub fn ineligibility(&self) -> Option<&str> {
        self.last_report()?.ineligible.as_deref()
    }

    /// The ledger does not record whether a drain was forced. So a drain counts as forced here: it was checked when it was
    /// ordered.
    pub fn departure(&self) -> Option<DepartureKind> {
        if self.is_drained || self.is_host_stopping() {
            Some(DepartureKind::Forced)
        } else {
            self.is_stopping().then_some(DepartureKind::Planned)
        }
    }

    pub fn is_host_stopping(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_host_stopping)
    }

    pub fn disk_problem(&self) -> Option<DiskProblem> {
        self.last_report()?.disk_problem
    }

    pub fn notice(&self) -> Option<HostNotice> {
        self.last_report()?.notice
    }

    pub fn notice_urgency(&self) -> HostNoticeUrgency {
        self.notice().map_or_default(HostNotice::urgency)
    }

    pub fn is_quarantined(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_quarantined)
    }

    pub fn is_stopping(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_stopping)
    }

    pub fn is_restarting(&self) -> bool {
        self.last_report().is_some_and(|report| report.is_restarting)
    }

    /// Returns true if the member's vipd is stopping, or has stopped or crashed, as opposed to having fallen silent.
    pub fn has_exited(&self) -> bool {
        self.last_report().is_some_and(PeerReport::is_gone)
    }

    /// Returns true if a pause of the whole machine could explain the member's silence.
    pub fn may_be_paused(&self) -> bool {
        !self.has_exited() && !self.refuses_probes
    }
}

/// All members of the cluster, including learners and witnesses.
pub struct MemberStates<'a> {
    pub local: MemberState<'a>,
    pub others: Vec<MemberState<'a>>,
}

impl<'a> MemberStates<'a> {
    pub fn iter(&self) -> impl Iterator<Item = &MemberState<'a>> + Clone {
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
    pub fn is_expected(&self, part: &ServicePart) -> bool {
        self.iter().filter_map(MemberState::declared).any(|declared| declared.expects(part))
    }

    /// Returns what `observer` knows about its connectivity to `name`.
    pub fn contact(&self, observer: &Name, name: &Name) -> PeerConnectivity {
        let contact = match self.get(observer) {
            Some(observer) if observer.is_me => self.get(name).map(|member| &member.contact),
            observer => observer.and_then(|observer| observer.current_report()?.contacts.get(name)),
        };
        contact.copied().unwrap_or_default()
    }

    /// Returns what each member knows about its connectivity to `name`. A member without a current report yields the
    /// default `PeerConnectivity`.
    pub fn contacts_with(&self, name: &Name) -> impl Iterator<Item = PeerConnectivity> {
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
