//! What `status` says of each route and Elastic IP: where it leads, and where it is to lead.

use super::{DENIAL_MAX, View};
use crate::model::route::Destination;
use crate::model::{AllocationId, Name, Observed, RouteKey, Routing, Vip, cut};
use crate::proto;
use crate::rpc::words::RouteState;

/// How many tables with clients that cross zones `status` names. `doctor` names all.
const CROSSING_NAMED: usize = 8;

impl View<'_> {
    /// The overlay addresses, and then the Elastic IPs.
    pub(super) fn vips(&self) -> Vec<proto::VipRoutes> {
        let (owner, tables) =
            (self.engine.ledger().owner().map(ToString::to_string), self.engine.managed_tables());
        let overlay = |vip: &Vip| proto::VipRoutes {
            address: vip.to_string(),
            owner: owner.clone(),
            routes: tables
                .iter()
                .map(|table| self.route(&RouteKey::Overlay { table: table.clone(), vip: *vip }))
                .collect(),
            allocation: None,
        };
        let elastic = |allocation: &AllocationId| {
            let found = self.engine.observed().and_then(|observed| observed.elastic_ips.get(allocation));
            let route = self.route(&RouteKey::Elastic { allocation: allocation.clone() });
            let private_ip =
                found.filter(|_| route.target.is_some()).and_then(|ip| ip.association.as_ref()?.private_ip);
            proto::VipRoutes {
                address: found.map_or_else(|| allocation.to_string(), |ip| format!("{}/32", ip.public_ip)),
                owner: owner.clone(),
                routes: vec![proto::Route { private_ip: private_ip.map(|ip| ip.to_string()), ..route }],
                allocation: Some(allocation.to_string()),
            }
        };
        let vip = &self.config.vip;
        vip.addresses.iter().map(overlay).chain(vip.elastic_ips.iter().map(elastic)).collect()
    }

    fn route(&self, key: &RouteKey) -> proto::Route {
        let (observed, ledger) = (self.engine.observed(), self.engine.ledger());
        let is_absent = observed.is_some_and(|observed| observed.is_absent(key));
        let (state, target) = match observed.and_then(|observed| observed.routes.get(key)) {
            Some(Observed::Active(eni)) => (RouteState::Active, eni.as_ref()),
            Some(Observed::Blackhole(eni)) => (RouteState::Blackhole, eni.as_ref()),
            Some(Observed::Missing) => (RouteState::Missing, None),
            None if is_absent => (RouteState::Missing, None),
            None => (RouteState::Unknown, None),
        };
        let server = ledger.server_of(&key.resource());
        let wanted = server.and_then(|server| self.destination(key, server));
        let in_sync = observed.zip(wanted).is_some_and(|(observed, wanted)| observed.leads_to(key, &wanted));
        // A read from before the newest move must not pass for the present while no newer one succeeds.
        let is_outdated =
            !in_sync && self.engine.read_error().is_some() && !self.engine.is_observed_current();
        let (state, target) = if is_outdated { (RouteState::Unknown, None) } else { (state, target) };
        let error = match self.engine.route_error(key).or(self.engine.read_error_of(key)) {
            Some(error) => error,
            None if is_absent && key.is_elastic() => {
                "the Elastic IP does not exist in this region and account"
            }
            None if is_absent => "the route table does not exist in this region and account",
            None => "",
        };
        let table = match key {
            RouteKey::Overlay { table, .. } => Some(table),
            RouteKey::Elastic { .. } => None,
        };
        proto::Route {
            route_table: key.id().to_owned(),
            target: target.map(ToString::to_string),
            state: state.into(),
            in_sync,
            error: error.to_owned(),
            member: server.map(ToString::to_string),
            zone: table.and_then(|table| ledger.assignment.zones.get(table)).map(ToString::to_string),
            crosses_zones: table.and_then(|table| self.engine.why_crossing(table)),
            private_ip: None,
        }
    }

    /// The interface is that of the member's newest report. A member whose process has exited has none.
    fn destination(&self, key: &RouteKey, member: &Name) -> Option<Destination> {
        let private_ip = match key {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.engine.private_ip(member, allocation)?),
        };
        Some(Destination { eni: self.eni_of(member)?.parse().ok()?, private_ip })
    }

    /// What keeps zonal routing or the Elastic IPs from working as configured.
    pub(super) fn routing_problems(&self) -> Vec<String> {
        let older: Vec<&str> = self.engine.upgrade_waits_for().into_iter().map(Name::as_str).collect();
        let vip = &self.config.vip;
        let features = match (vip.routing, vip.elastic_ips.is_empty()) {
            (Routing::Zonal, true) => "zonal routing is",
            (Routing::Zonal, false) => "zonal routing and the Elastic IPs are",
            (Routing::Single, _) => "the Elastic IPs are",
        };
        let upgrade = (!older.is_empty()).then(|| {
            format!(
                "{features} off until every member has reported with version 0.3: upgrade or start {}",
                older.join(", ")
            )
        });
        let zones = self.engine.zone_error().map(|error| {
            format!("the zones of the route tables cannot be read, so a table without a known one leads to the owner: {}", cut(error, DENIAL_MAX))
        });
        upgrade.into_iter().chain(zones).collect()
    }

    /// A warning for each table that has a zone, and is served from another one.
    pub(super) fn crossing(&self, vips: &[proto::VipRoutes]) -> Vec<String> {
        let warning = |route: &proto::Route| {
            let (zone, member, why) =
                (route.zone.as_ref()?, route.member.as_ref()?, route.crosses_zones.as_ref()?);
            let state = if route.in_sync { "is served by" } else { "has yet to move to" };
            Some(format!("{} of {zone} {state} {member} in another zone: {why}", route.route_table))
        };
        vips.iter().take(1).flat_map(|vip| &vip.routes).filter_map(warning).take(CROSSING_NAMED).collect()
    }
}

/// The key of a route in a status.
pub fn key(vip: &proto::VipRoutes, route: &proto::Route) -> Option<RouteKey> {
    Some(match &vip.allocation {
        Some(allocation) => RouteKey::Elastic { allocation: allocation.parse().ok()? },
        None => RouteKey::Overlay { table: route.route_table.parse().ok()?, vip: vip.address.parse().ok()? },
    })
}

/// `192.168.77.10/32 in rtb-0a`, or `the Elastic IP 203.0.113.10/32 (eipalloc-01)`.
pub fn in_words(vip: &proto::VipRoutes, route: &proto::Route) -> String {
    match &vip.allocation {
        Some(allocation) if *allocation == vip.address => format!("the Elastic IP {allocation}"),
        Some(allocation) => format!("the Elastic IP {} ({allocation})", vip.address),
        None => format!("{} in {}", vip.address, route.route_table),
    }
}

/// The warning for a planned move that takes the Elastic IPs from `member`.
pub fn elastic_ips_move(status: &proto::Status, member: &str) -> Option<String> {
    let has_it =
        |vip: &&proto::VipRoutes| vip.routes.iter().any(|route| route.member.as_deref() == Some(member));
    let moving = status.vips.iter().filter(|vip| vip.allocation.is_some()).filter(has_it);
    let moving: Vec<&str> = moving.map(|vip| vip.address.as_str()).collect();
    (!moving.is_empty()).then(|| {
        format!(
            "AWS takes seconds to move an Elastic IP, and its open connections are reset: {}; keep HAProxy running on \
 {member} for ten more seconds",
            moving.join(", ")
        )
    })
}

pub fn is_zonal(status: &proto::Status) -> bool {
    Routing::of_word(&status.routing) == Some(Routing::Zonal)
}
