//! Which member serves each route table and Elastic IP. The owner serves every resource that is not explicitly
//! assigned. With single routing, that includes all route tables.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Claim, REASON_CHARS};
use vipd_model::{Epoch, Name, RouteResource, RouteTableId, Term, WallMs};

/// The maximum number of reassignments in the history, and of resources listed per reassignment. With these limits the
/// history adds at most 100 KiB to a snapshot.
const REASSIGNMENTS_KEPT: usize = 128;
const RESOURCES_NAMED: usize = 8;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Assignment {
    /// The log index of the newest change; 0 before the first one.
    pub version: u64,
    pub is_zonal: bool,
    /// Maps route tables to their zones. A table is listed only if it belongs to exactly one zone. The ledger stores
    /// the zones so that a failover does not have to read them from EC2.
    pub zones: BTreeMap<RouteTableId, Name>,
    #[serde(rename = "servers")]
    pub assignees: BTreeMap<RouteResource, Name>,
    /// The resources whose reassignment has not been confirmed by a read-back yet. Each value lists the resource's
    /// previous assignees, because the resource may still point to one of them.
    pub unconfirmed: BTreeMap<RouteResource, BTreeSet<Name>>,
    /// The term and time at which zonal routing was turned off. Set only if the latest change turned it off.
    pub ended: Option<(Term, WallMs)>,
    /// Past reassignments, oldest first.
    pub history: VecDeque<Reassignment>,
}

/// The compact form of an assignment's `zones` and `assignees`, for use in a log entry. Grouping the resources by zone
/// and by member saves enough space to fit the maximum number of routes into one entry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ZonalLayout {
    zones: BTreeMap<Name, Vec<RouteTableId>>,
    #[serde(rename = "servers")]
    assignees: BTreeMap<Name, Vec<RouteResource>>,
}

/// Resources that went from one member to another.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Reassignment {
    pub from: Name,
    pub to: Name,
    /// The first few resources that moved. `count` is the total.
    pub resources: Vec<RouteResource>,
    pub count: usize,
    pub reason: String,
    pub term: Term,
    pub epoch: Epoch,
    pub version: u64,
    pub at: WallMs,
}

impl ZonalLayout {
    pub fn new(zones: &BTreeMap<RouteTableId, Name>, assignees: &BTreeMap<RouteResource, Name>) -> Self {
        Self { zones: group(zones), assignees: group(assignees) }
    }
}

impl Assignment {
    pub(crate) fn is_unused(&self) -> bool {
        self.version == 0
    }

    pub fn has_member(&self, name: &Name) -> bool {
        self.assignees.values().any(|assignee| assignee == name)
    }

    pub fn has_table(&self, name: &Name) -> bool {
        self.assignees
            .iter()
            .any(|(resource, assignee)| assignee == name && matches!(resource, RouteResource::Table(_)))
    }

    /// Returns true if any resource may point to the member `name`. That includes resources that were taken from
    /// `name`, until their reassignment is confirmed.
    pub fn may_lead_to(&self, name: &Name) -> bool {
        self.possible_resources(name).next().is_some()
    }

    /// Like `may_lead_to`, but considers only route tables.
    pub fn may_have_table(&self, name: &Name) -> bool {
        self.possible_resources(name).any(|resource| matches!(resource, RouteResource::Table(_)))
    }

    /// Like `may_lead_to`, but considers only Elastic IPs.
    pub fn may_have_elastic_ip(&self, name: &Name) -> bool {
        self.possible_resources(name).any(|resource| matches!(resource, RouteResource::ElasticIp(_)))
    }

    fn possible_resources(&self, name: &Name) -> impl Iterator<Item = &RouteResource> {
        let assigned = self
            .assignees
            .iter()
            .filter(move |(_, assignee)| *assignee == name)
            .map(|(resource, _)| resource);
        assigned.chain(
            self.unconfirmed.iter().filter(|(_, former)| former.contains(name)).map(|(resource, _)| resource),
        )
    }

    pub fn has_elastic_ips(&self) -> bool {
        self.assignees.keys().any(|resource| matches!(resource, RouteResource::ElasticIp(_)))
    }

    pub(super) fn replace(
        &mut self,
        version: u64,
        claim: &Claim,
        at: WallMs,
        layout: Option<&ZonalLayout>,
        elastic_ips: &BTreeMap<RouteResource, Name>,
        reasons: &BTreeMap<Name, String>,
    ) {
        let assignees = layout.map_or_else(|| elastic_ips.clone(), |layout| ungroup(&layout.assignees));
        let before = std::mem::replace(&mut self.assignees, assignees);
        self.version = version;
        let was_zonal = std::mem::replace(&mut self.is_zonal, layout.is_some());
        self.zones = layout.map_or_default(|layout| ungroup(&layout.zones));
        self.ended = (was_zonal && !self.is_zonal).then_some((claim.term, at));
        let mut moved: BTreeMap<(&Name, &Name), Vec<RouteResource>> = BTreeMap::new();
        for resource in before.keys().chain(self.assignees.keys()).collect::<BTreeSet<_>>() {
            let from = before.get(resource).unwrap_or(&claim.member);
            let to = self.assignees.get(resource).unwrap_or(&claim.member);
            if from != to {
                self.unconfirmed.entry(resource.clone()).or_default().insert(from.clone());
                moved.entry((from, to)).or_default().push(resource.clone());
            }
        }
        // With single routing, do not record a reassignment that happens during a move. It is part of the move, which
        // has its own history entry.
        if !was_zonal && !self.is_zonal && !claim.done {
            return;
        }
        self.history.extend(moved.into_iter().map(|((from, to), resources)| Reassignment {
            from: from.clone(),
            to: to.clone(),
            count: resources.len(),
            resources: resources.into_iter().take(RESOURCES_NAMED).collect(),
            reason: reasons.get(from).map_or_default(|why| why.chars().take(REASON_CHARS).collect()),
            term: claim.term,
            epoch: claim.epoch,
            version,
            at,
        }));
        self.history.drain(..self.history.len().saturating_sub(REASSIGNMENTS_KEPT));
    }
}

fn group<K: Clone>(names: &BTreeMap<K, Name>) -> BTreeMap<Name, Vec<K>> {
    let mut groups: BTreeMap<Name, Vec<K>> = BTreeMap::new();
    for (key, name) in names {
        groups.entry(name.clone()).or_default().push(key.clone());
    }
    groups
}

fn ungroup<K: Clone + Ord>(groups: &BTreeMap<Name, Vec<K>>) -> BTreeMap<K, Name> {
    groups.iter().flat_map(|(name, keys)| keys.iter().map(|key| (key.clone(), name.clone()))).collect()
}
