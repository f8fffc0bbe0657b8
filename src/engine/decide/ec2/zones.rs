//! Determines the zone of each route table. The owner derives the zone from the table's subnets, unless
//! `aws.table_zones` overrides it. The result is stored in the ledger for the next owner.

use std::collections::{BTreeMap, BTreeSet};

use crate::decide::timing::{ZONE_READ_INTERVAL, ZONE_RETRY_PAUSE};
use crate::decide::{Effect, Engine, OwnershipStage};
use vipd_model::route::{CloudError, CloudErrorExplanation, SubnetZones};
use vipd_model::{Name, RouteKey, RouteResource, RouteTableId, RoutingMode, Time};

/// The zone information that this member has read as the owner. It is discarded when the member loses ownership,
/// because the next owner may read newer information.
#[derive(Debug, Default)]
pub(crate) struct TableZoneTracker {
    subnets: Option<SubnetZones>,
    error: Option<CloudErrorExplanation>,
    next_read: Time,
    /// The tables covered by the read in progress.
    tables_being_read: Option<BTreeSet<RouteTableId>>,
    /// The managed tables for which a read has finished.
    tables_read: BTreeSet<RouteTableId>,
}

impl TableZoneTracker {
    pub(crate) fn on_read(&mut self, now: Time, result: Result<SubnetZones, CloudError>) {
        self.tables_read.extend(self.tables_being_read.take().into_iter().flatten());
        match result {
            Ok(subnets) => (self.subnets, self.error) = (Some(subnets), None),
            Err(error) => (self.error, self.next_read) = (Some(error.explain()), now + ZONE_RETRY_PAUSE),
        }
    }

    pub(crate) fn read_again(&mut self) {
        self.next_read = Time::default();
    }

    /// Returns the effect that reads the zones now, or `None` if `tables` is empty. Also schedules the next read.
    pub(crate) fn read(&mut self, now: Time, tables: BTreeSet<RouteTableId>) -> Option<Effect> {
        self.next_read = now + ZONE_READ_INTERVAL;
        self.tables_read.retain(|table| tables.contains(table));
        self.tables_being_read = Some(tables).filter(|tables| !tables.is_empty());
        self.tables_being_read.as_ref().map(|_| Effect::ReadZones)
    }

    /// Returns true if `table` became a managed table only after the last read of the subnets.
    fn is_newer_than_last_read(&self, table: &RouteTableId) -> bool {
        self.subnets.as_ref().is_some_and(|subnets| !subnets.contains_key(table))
            && !self.tables_read.contains(table)
    }
}

impl Engine {
    pub(crate) fn is_zone_read_due(&self, now: Time) -> bool {
        // Do not read the zones during a move, because the read would compete with the swaps for connections to EC2.
        // The zones are already in the ledger.
        let is_moving = self.routing() == RoutingMode::Zonal && !self.is_claim_done();
        now >= self.zones.next_read && matches!(self.stage, OwnershipStage::Owning(_)) && !is_moving
    }

    /// Returns the managed tables that are not in `aws.table_zones`. Their zones have to be derived from their subnets.
    pub(crate) fn tables_needing_subnets(&self) -> impl Iterator<Item = RouteTableId> {
        self.managed_tables()
            .into_iter()
            .filter(|table| !self.settings.reloadable.table_zones.contains_key(table))
    }

    /// Returns true if the subnets of a new table still have to be read, and no read is in progress.
    pub(crate) fn has_table_with_unread_subnets(&self) -> bool {
        self.zones.tables_being_read.is_none()
            && self.tables_needing_subnets().any(|table| !self.zones.tables_read.contains(&table))
    }

    /// Returns true if the table of `route` is about to be assigned an assignee. The owner leaves the route alone until
    /// then, because it may already point at that assignee.
    pub(crate) fn is_new_table(&self, route: &RouteKey) -> bool {
        let RouteKey::Overlay { table, .. } = route else { return false };
        if self.routing() == RoutingMode::Single
            || self.ledger.assignment.assignees.contains_key(&route.resource())
        {
            return false;
        }
        let is_unread = self.zones.is_newer_than_last_read(table)
            && !self.settings.reloadable.table_zones.contains_key(table);
        is_unread
            || (self.zone_of(table).is_some()
                && self.standings.iter().any(|(_, record)| record.standing.is_assignable()))
    }

    /// Returns true if a read of the subnets has finished, successfully or not, or if no read is needed.
    pub(crate) fn has_finished_zone_read(&self) -> bool {
        self.zones.subnets.is_some()
            || self.zones.error.is_some()
            || self.tables_needing_subnets().next().is_none()
    }

    /// Returns the zone of each managed table that belongs to exactly one zone.
    pub(crate) fn table_zones(&self) -> BTreeMap<RouteTableId, Name> {
        let tables = self.managed_resources().into_iter().filter_map(|resource| match resource {
            RouteResource::Table(table) => Some(table),
            RouteResource::ElasticIp(_) => None,
        });
        tables.filter_map(|table| self.zone_of(&table).cloned().map(|zone| (table, zone))).collect()
    }

    fn zone_of(&self, table: &RouteTableId) -> Option<&Name> {
        if let Some(configured) = self.settings.reloadable.table_zones.get(table) {
            return configured.as_ref();
        }
        match self.zones.subnets.as_ref().and_then(|subnets| subnets.get(table)) {
            Some(zones) if zones.len() == 1 => zones.first(),
            Some(_) => None,
            None => self.ledger.assignment.zones.get(table),
        }
    }

    /// Whether `member` runs in `zone`, which is a zone's name or its id.
    pub(crate) fn is_in_zone(&self, member: &Name, zone: &Name) -> bool {
        let (described, id) = match self.peers.get(member) {
            _ if *member == self.settings.me => {
                (Some(&self.settings.reloadable.own_description), &self.settings.zone_id)
            }
            Some(peer) => (peer.self_description.as_ref().map(|(_, says)| says), &peer.zone_id),
            None => (None, &None),
        };
        let name =
            described.and_then(|m| m.zone.as_ref()).or_else(|| self.raft.member(member)?.zone.as_ref());
        name.into_iter().chain(id).any(|own| own == zone.as_str())
    }
}

/// Read access for `status`.
impl Engine {
    /// Returns the error from the last read of the subnets, but only if the zone of some table is still unknown.
    pub fn zone_error(&self) -> Option<&CloudErrorExplanation> {
        let error = self.zones.error.as_ref()?;
        self.tables_needing_subnets().any(|table| self.is_zone_of_table_unknown(&table)).then_some(error)
    }

    fn is_zone_of_table_unknown(&self, table: &RouteTableId) -> bool {
        let was_read = self.zones.subnets.as_ref().is_some_and(|subnets| subnets.contains_key(table));
        !was_read && !self.ledger.assignment.zones.contains_key(table)
    }

    /// Explains why traffic from the clients of `table` crosses zones despite zonal routing. Returns `None` if it does
    /// not.
    pub fn why_traffic_crosses_zones(&self, table: &RouteTableId) -> Option<String> {
        let assignee = self.ledger.assignee_of(&RouteResource::Table(table.clone()))?;
        match self.ledger.assignment.zones.get(table) {
            _ if self.routing() == RoutingMode::Single => None,
            Some(zone) if self.is_in_zone(assignee, zone) => None,
            Some(zone) => Some(self.why_not_served_in(zone, assignee)),
            None => self.why_without_zone(table),
        }
    }

    /// Explains why `table` has no zone. Returns `None` for a table without subnets, which has no clients and so causes
    /// no cross-zone traffic.
    fn why_without_zone(&self, table: &RouteTableId) -> Option<String> {
        match self.zones.subnets.as_ref().and_then(|subnets| subnets.get(table)) {
            _ if self.settings.reloadable.table_zones.contains_key(table) => {
                Some("aws.table_zones gives it no zone".to_owned())
            }
            Some(zones) if zones.is_empty() => None,
            Some(zones) => {
                let zones: Vec<&str> = zones.iter().map(Name::as_str).collect();
                Some(format!("its subnets are in {}", zones.join(" and ")))
            }
            None => Some("its zone is not known".to_owned()),
        }
    }

    fn why_not_served_in(&self, zone: &Name, assignee: &Name) -> String {
        match self.standings.iter().find(|(name, _)| self.is_in_zone(name, zone)) {
            Some((home, _)) => self.facts().why_no_return(&self.standings, assignee, home),
            None => format!("no member runs in {zone}"),
        }
    }
}
