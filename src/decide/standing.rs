//! How fit each member is to serve clients with zonal routing, and for how long it has been so.
//!
//! Every member judges this from the reports. The leader also counts acknowledgements, so it notices the loss of a
//! follower as fast as the followers notice the loss of a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use super::capability::Service;
use super::failback::return_wait;
use super::presence::sync_allowance;
use super::timing::{OWNER_WAIT, PROBATION};
use super::{Engine, Role};
use crate::ledger::{Cause, Kind};
use crate::model::{Health, Incarnation, Name, Time};
use crate::mutant::{self, Mutant};

/// The best comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Standing {
    Serving,
    /// The checks have no verdict. HAProxy probably runs.
    Unverified,
    /// The member serves only some of the VIPs or proxies.
    Partial,
    /// HAProxy has probably never started.
    Absent,
    /// It is not yet known whether the member serves. Meanwhile it keeps its resources, but gets no new ones.
    InDoubt,
    /// The member serves, but is drained or stopping.
    Leaving,
    Out,
}

impl Standing {
    /// Whether the member may get resources.
    pub(super) fn takes(self) -> bool {
        self <= Self::Absent
    }

    /// Whether a member with this standing should give its clients to a member whose standing is `other`.
    pub(super) fn gives_way_to(self, other: Self) -> bool {
        match self {
            Self::Serving | Self::Unverified | Self::InDoubt => false,
            Self::Partial | Self::Absent => other == Self::Serving,
            Self::Leaving => other < Self::Absent,
            Self::Out => other.takes(),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Presence {
    Present,
    InDoubt,
    Lost,
}

/// What is known of one voter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Record {
    pub(super) standing: Standing,
    /// Since when its vipd has been silent.
    pub(super) lost_since: Option<Time>,
    /// Whether the member is drained or stopping, whatever its health.
    is_told_to_leave: bool,
    /// Since when it has served without a failure. A drain is no failure.
    serving_since: Option<Time>,
    /// How often in a row it has failed again soon after its return. `None` before its first failure.
    relapses: Option<u32>,
}

impl Record {
    const NEW: Self = Self {
        standing: Standing::InDoubt,
        lost_since: None,
        is_told_to_leave: false,
        serving_since: None,
        relapses: None,
    };

    /// Whether a pause keeps the member's routes and new connections with it. As with single routing, it does not if the
    /// member is silent, drained or stopping.
    pub(super) fn stays_in_pause(&self) -> bool {
        self.lost_since.is_none() && !self.is_told_to_leave
    }

    /// How long the member still has to serve before resources return to it. `None` while it does not serve.
    pub(super) fn wait_left(&self, now: Time, min_hold: Duration) -> Option<Duration> {
        Some(self.wait(min_hold).saturating_sub(now.since(self.serving_since?)))
    }

    fn wait(&self, min_hold: Duration) -> Duration {
        return_wait(min_hold, self.relapses.unwrap_or_default())
    }

    fn on_failure(&mut self, now: Time, min_hold: Duration) {
        let Some(served) = self.serving_since.take().map(|since| now.since(since)) else { return };
        // A failure before the wait has passed leaves `relapses` unchanged, because the resources had not returned yet.
        let had_returned = served >= self.wait(min_hold);
        let was_stable = served >= self.wait(min_hold) + PROBATION;
        self.relapses = Some(match self.relapses {
            Some(relapses) if !was_stable => relapses.saturating_add(u32::from(had_returned)),
            Some(_) | None => 0,
        });
    }
}

/// The records of the voters that are no witnesses. There are none while nobody wants zonal routing.
#[derive(Debug, Default)]
pub(super) struct Standings {
    records: BTreeMap<Name, Record>,
    /// Since when this leader has had its lease without a gap, and until when it lasts.
    lease: Option<(Time, Time)>,
}

impl Standings {
    pub(super) fn get(&self, name: &Name) -> Option<&Record> {
        self.records.get(name)
    }

    pub(super) fn of(&self, name: &Name) -> Standing {
        self.get(name).map_or(Standing::Out, |record| record.standing)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Name, &Record)> {
        self.records.iter()
    }

    /// Whether another member would get the resources of `name` if it left.
    pub(super) fn has_substitute_for(&self, name: &Name) -> bool {
        self.iter().any(|(other, record)| other != name && Standing::Leaving.gives_way_to(record.standing))
    }

    pub(super) fn set(&mut self, records: BTreeMap<Name, Record>) {
        self.records = records;
    }

    pub(super) fn on_lease(&mut self, now: Time, deadline: Option<Time>) {
        let since = self.lease.filter(|(_, until)| now < *until).map_or(now, |(since, _)| since);
        self.lease = deadline.filter(|deadline| now < *deadline).map(|deadline| (since, deadline));
    }
}

impl Engine {
    pub(super) fn next_records(&self, now: Time) -> BTreeMap<Name, Record> {
        let voters =
            self.raft.members().filter(|(_, member)| !member.witness && self.raft.is_voter(&member.name));
        voters.map(|(id, member)| (member.name.clone(), self.next_record(now, id, &member.name))).collect()
    }

    fn next_record(&self, now: Time, id: Incarnation, name: &Name) -> Record {
        let mut record = self.standings.get(name).copied().unwrap_or(Record::NEW);
        let presence = self.presence(now, id, name);
        let standing = match presence {
            Presence::Present => self.reported_standing(now, name),
            Presence::InDoubt => Standing::InDoubt,
            Presence::Lost => Standing::Out,
        };
        match standing {
            _ if self.is_member_stopping(name) => record.serving_since = None,
            Standing::Serving => record.serving_since = record.serving_since.or(Some(now)),
            Standing::InDoubt | Standing::Leaving => {}
            Standing::Unverified => record.serving_since = None,
            Standing::Partial | Standing::Absent | Standing::Out => {
                record.on_failure(now, self.settings.min_hold)
            }
        }
        record.lost_since = (presence == Presence::Lost).then(|| record.lost_since.unwrap_or(now));
        record.is_told_to_leave = self.is_told_to_leave(name);
        record.standing = match standing {
            _ if !record.is_told_to_leave => standing,
            Standing::Absent | Standing::Out => Standing::Out,
            _ => Standing::Leaving,
        };
        record
    }

    fn reported_standing(&self, now: Time, name: &Name) -> Standing {
        let (has_addresses, may_be_shared, is_eligible) = match self.peers.get(name) {
            Some(peer) => (peer.has_addresses, peer.may_share_failure, peer.ineligible.is_none()),
            None => (
                self.has_other_vips(),
                self.may_share_failure(now),
                self.ineligible_apart_from_drain().is_none(),
            ),
        };
        match self.capability(name).service {
            _ if may_be_shared && is_eligible => Standing::InDoubt,
            Service::Nothing => Standing::Out,
            // The member adds a missing address at once, or else reports that it is unhealthy.
            _ if !has_addresses => Standing::InDoubt,
            Service::AllVips => Standing::Serving,
            Service::Unknown => Standing::Unverified,
            Service::SomeVips => Standing::Partial,
            Service::Absent => Standing::Absent,
        }
    }

    fn presence(&self, now: Time, id: Incarnation, name: &Name) -> Presence {
        match self.peers.get(name) {
            _ if *name == self.settings.me => Presence::Present,
            _ if self.raft.role == Role::Leader => self.presence_of_follower(now, id, name),
            Some(peer) if peer.reachable => Presence::Present,
            Some(_) => Presence::Lost,
            None => Presence::InDoubt,
        }
    }

    /// Silence counts only while this leader has its lease. Otherwise it may be the leader that was frozen or cut off.
    fn presence_of_follower(&self, now: Time, id: Incarnation, name: &Name) -> Presence {
        let peer = self.peers.get(name);
        // The timeout is longer than a lease, so that the leader never blames a follower for its own stall. A stall
        // that long lets the lease expire, which resets `watched`.
        let timeout = self.settings.election_max * 5 / 4 + sync_allowance(peer.and_then(|peer| peer.disk));
        let watched = match self.standings.lease {
            _ if mutant::on(Mutant::SilenceWithoutLease) => now.since(self.lease.since()),
            lease => lease.map_or(Duration::ZERO, |(since, _)| now.since(since)),
        };
        let acknowledged = self.lease.acknowledged(id);
        let is_heard = acknowledged.is_some_and(|sent| now.since(sent) < timeout);
        let reports = peer.is_some_and(|peer| peer.reachable);
        let was_lost = self.standings.get(name).is_some_and(|record| record.lost_since.is_some());
        let is_replaced_owner = acknowledged.is_none() && self.has_failed_as_owner(name);
        // The whole group has just started, and the first report is still to come.
        let is_starting = peer.is_none() && (is_heard || watched < OWNER_WAIT);
        let is_overdue = watched >= timeout && !is_starting;
        // This leader is so new that only the reports can tell.
        let is_unasked = acknowledged.is_none();
        if is_heard && reports {
            Presence::Present
        } else if was_lost || is_replaced_owner || is_overdue {
            Presence::Lost
        } else if is_unasked && reports {
            Presence::Present
        } else {
            Presence::InDoubt
        }
    }

    fn has_failed_as_owner(&self, name: &Name) -> bool {
        let claim = self.ledger.claim.as_ref().filter(|claim| claim.term == self.term());
        claim.is_some_and(|claim| claim.kind == Kind::Failover && claim.previous.as_ref() == Some(name))
    }

    fn is_member_stopping(&self, name: &Name) -> bool {
        self.peers.get(name).map_or(*name == self.settings.me && self.is_stopping(), |peer| peer.is_stopping)
    }

    pub(super) fn is_told_to_leave(&self, name: &Name) -> bool {
        self.ledger.drained.contains(name) || self.is_member_stopping(name)
    }

    /// Why `name` does not serve as it should, for people; `None` if nothing is known against it.
    pub(super) fn why_not_standing(&self, name: &Name) -> Option<String> {
        let Some(record) = self.standings.get(name) else { return Some(Cause::Membership.words(name, "")) };
        let (health, ineligible) = match self.peers.get(name) {
            Some(peer) => (peer.health.clone(), peer.ineligible.clone()),
            None => (self.fitness(), self.ineligible_apart_from_drain().map(|why| why.to_string())),
        };
        match (ineligible, health) {
            _ if self.ledger.drained.contains(name) => Some(Cause::Drain.words(name, "")),
            _ if self.is_member_stopping(name) => Some(Cause::Stop.words(name, "")),
            _ if record.lost_since.is_some() => Some(format!("{name} does not answer")),
            _ if matches!(record.standing, Standing::Serving | Standing::InDoubt) => None,
            (Some(why), _) => Some(Cause::Ineligible.words(name, &why)),
            (None, Health::Unhealthy(why) | Health::Absent(why) | Health::Unknown(why)) => {
                Some(Cause::Health.words(name, &why))
            }
            (None, Health::Healthy | Health::NotChecked) => None,
        }
    }
}
