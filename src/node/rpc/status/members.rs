//! Each member as the local one sees it: the last report, and what the cluster knows besides.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use super::StatusInputs;
use crate::report::{ReceivedReport, with_relay_status};
use vipd_api::problem::NamedMember;
use vipd_api::proto;
use vipd_api::report::health;
use vipd_api::words::MemberRole;
use vipd_engine::decide::{RaftRole, RelayStatus};
use vipd_model::{Health, Incarnation, MemberDescription, WallMs, cut, millis};
use vipd_transport::tls::CertificateLifetime;

/// The maximum length of a member's `unfit` reason. It is sized for an IAM denial, which includes EC2's message
/// (`WORDS_MAX`), the ARN, and the line to add to the policy.
pub(super) const DENIAL_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct ObservedMember<'a> {
    pub name: String,
    incarnation: Option<Incarnation>,
    /// Its entry in the membership.
    pub description: MemberDescription,
    pub is_voter: bool,
    pub is_drained: bool,
    /// It reports, and acknowledges the leader.
    pub is_reachable: bool,
    is_silent: bool,
    /// `None` while it reports, and if it has never reported.
    pub silent_for: Option<Duration>,
    /// Unknown while it is silent.
    pub health: Health,
    /// The local member's own knowledge where it has any, because a silent member's kernel still answers the probes.
    pub forwarding: RelayStatus,
    report: Cow<'a, ReceivedReport>,
}

impl Deref for ObservedMember<'_> {
    type Target = ReceivedReport;

    fn deref(&self) -> &ReceivedReport {
        &self.report
    }
}

impl NamedMember for ObservedMember<'_> {
    fn name(&self) -> &str {
        &self.name
    }
}

impl ObservedMember<'_> {
    /// Returns false if the member is silent or serves no client. That problem then explains more than any detail of its
    /// HAProxy.
    pub(super) fn may_serve(&self) -> bool {
        match self.health {
            Health::Healthy | Health::NotChecked => true,
            Health::Unhealthy(_) => self.peer.serves_some,
            Health::Unknown(_) | Health::Absent(_) => self.is_reachable,
        }
    }

    pub(super) fn certificate(&self) -> Option<CertificateLifetime> {
        // A certificate whose start is unknown counts as long-lived.
        let from = WallMs::of_rfc3339(self.wire.certificate_from()).unwrap_or(WallMs(0));
        Some(CertificateLifetime { from, until: WallMs::of_rfc3339(self.wire.certificate_expires())? })
    }

    /// Returns `None` if the name is missing, or unsafe in a shell command.
    pub(super) fn vip_interface(&self) -> Option<&str> {
        let name = &self.wire.vip_interface;
        let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        (is_plain && !name.is_empty()).then_some(name)
    }
}

impl<'a> StatusInputs<'a> {
    /// Returns the members of the cluster, or those in the configuration file if no cluster has formed yet.
    pub(super) fn members(&self) -> Vec<ObservedMember<'a>> {
        let raft = self.engine.raft();
        let mut all: Vec<_> = raft.members().map(|(id, m)| self.observe_member(Some(id), m)).collect();
        if all.is_empty() {
            return self.config.members.iter().map(|m| self.observe_member(None, m)).collect();
        }
        if raft.member(&self.config.member).is_none() {
            all.push(self.observe_member(None, &self.config.own()));
        }
        all
    }

    fn observe_member(
        &self,
        incarnation: Option<Incarnation>,
        description: &MemberDescription,
    ) -> ObservedMember<'a> {
        let name = &description.name;
        let is_me = *name == self.config.member;
        let last = self.reports.get(name);
        let report = match last {
            _ if is_me => Cow::Owned(ReceivedReport::new(Arc::new(self.own_report()), self.now, true)),
            Some(report) => Cow::Borrowed(report),
            None => Cow::Owned(ReceivedReport::new(Arc::default(), self.now, false)),
        };
        let is_silent = !is_me && (last.is_none() || !self.is_reporting(name.as_str()));
        let last_heard =
            last.map(|report| report.peer.received_at).or(self.exits.get(name).map(|exit| exit.at));
        let raft = self.engine.raft();
        ObservedMember {
            name: name.to_string(),
            incarnation,
            description: description.clone(),
            is_voter: raft.is_voter(name) && !(is_me && raft.removal_index.is_some()),
            is_drained: self.is_drained(name),
            is_reachable: is_me || (self.is_reporting(name.as_str()) && self.engine.acknowledges(name)),
            is_silent,
            silent_for: if is_silent { last_heard.map(|at| self.now.since(at)) } else { None },
            health: if is_silent {
                Health::Unknown("it does not report".to_owned())
            } else {
                report.peer.health.clone()
            },
            forwarding: if self.engine.watches_relay_of(name) {
                self.engine.relay_status(self.now, name)
            } else {
                report.forwarding.status.clone()
            },
            report,
        }
    }

    /// Prints the members for a status.
    pub(super) fn member_entries(&self, members: &[ObservedMember<'_>]) -> Vec<proto::Member> {
        let mut all: Vec<_> = members.iter().map(|m| self.member_entry(m)).collect();
        if let Some((age, learners)) = self.engine.lingering_learners(self.now) {
            for entry in all.iter_mut().filter(|m| learners.iter().any(|name| name.as_str() == m.name)) {
                entry.learner_for_s = Some(age.as_secs());
            }
        }
        all
    }

    pub(super) fn member_entry(&self, m: &ObservedMember<'_>) -> proto::Member {
        let MemberDescription { name, peer, admin, zone, priority, witness } = &m.description;
        let mut entry = proto::Member {
            name: m.name.clone(),
            choices: Vec::new(),
            timeline_digest: None,
            failing_for_ms: None,
            peer: peer.clone(),
            admin: admin.clone().unwrap_or_default(),
            witness: *witness,
            priority: *priority,
            voter: m.is_voter,
            drained: m.is_drained,
            reachable: m.is_reachable,
            silent_ms: m.silent_for.map(millis),
            ..proto::Member::clone(&m.wire)
        };
        if entry.zone.is_empty() {
            entry.zone = zone.clone().unwrap_or_default();
        }
        if let Some(id) = m.incarnation {
            entry.incarnation = id.to_string();
        }
        if *name == self.config.member {
            return entry;
        }
        if let Some(exit) = self.exits.get(name)
            && !self.reports.contains_key(name)
        {
            entry.certificate_serial.clone_from(&exit.certificate_serial);
        }
        if !m.is_reachable {
            entry.role = MemberRole::Unknown.into();
        }
        if m.is_silent {
            let (state, reason) = health(&m.health);
            entry.health = state.into();
            entry.health_reason = reason.to_owned();
        }
        if self.engine.watches_relay_of(name) {
            entry.relay = Some(with_relay_status(entry.relay.unwrap_or_default(), &m.forwarding, self.now));
        }
        if let Some(relay) = entry.relay.as_mut().filter(|relay| relay.ends_in_s.is_some()) {
            // The move back would put the owner's own connections under the same limit.
            let saves_more =
                self.counts.borrow().as_ref().is_some_and(|own| relay.connections > own.connections);
            relay.keep_with = saves_more.then(|| self.move_back_command(name)).flatten();
        }
        if self.engine.is_owner() {
            entry.resets_connections =
                Some(self.engine.why_move_resets_connections(name).unwrap_or_default());
        }
        let raft = self.engine.raft();
        entry.unfit = (raft.role == RaftRole::Leader)
            .then(|| cut(&self.engine.why_unfit(name).unwrap_or_default(), DENIAL_MAX));
        entry.lag = raft.last_index.saturating_sub(entry.applied);
        entry
    }
}
