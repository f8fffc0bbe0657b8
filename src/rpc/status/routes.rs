//! The part of `status` that shows the actual and the desired target of each route and Elastic IP.

use super::View;
use super::problem::{Kind, Names, per_resource};
use crate::model::route::{Destination, create_command};
use crate::model::{AllocationId, EniId, Name, Observed, Release, RouteKey, Routing, Vip};
use crate::proto::{self, Problem};
use crate::rpc::words::RouteState;

impl View<'_> {
    /// Returns the routes of every VIP. Overlay addresses come first, followed by Elastic IPs.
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
        // Show an out-of-sync route as unknown if our data is stale: reads are failing, and none has succeeded since
        // the latest move.
        let is_outdated =
            !in_sync && self.engine.read_error().is_some() && !self.engine.is_observed_current();
        let (state, target) = if is_outdated { (RouteState::Unknown, None) } else { (state, target) };
        let adoption = self.engine.pending_server(key).map(|member| {
            format!(
                "{member} serves the address, so vipd assigns it to {member} once a later read confirms that"
            )
        });
        let error = match self
            .engine
            .route_error(key)
            .or(self.engine.read_error_of(key))
            .or(adoption.as_deref())
        {
            Some(error) => error,
            None if is_absent && key.is_elastic() => {
                "the Elastic IP does not exist in this region and account; correct vip.elastic_ips or aws.region"
            }
            None if is_absent => {
                "the route table does not exist in this region and account; correct aws.route_tables or aws.region"
            }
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

    /// Returns the destination that would route `key` to `member`. The ENI comes from the member's newest report.
    fn destination(&self, key: &RouteKey, member: &Name) -> Option<Destination> {
        let private_ip = match key {
            RouteKey::Overlay { .. } => None,
            RouteKey::Elastic { allocation } => Some(self.engine.private_ip(member, allocation)?),
        };
        Some(Destination { eni: self.eni_of(member)?.parse().ok()?, private_ip })
    }

    /// Returns the problems that prevent vipd from managing the routes as configured.
    pub(super) fn routing_problems(&self, status: &proto::Status) -> Vec<Problem> {
        let mut all = Vec::new();
        let older: Vec<&str> = self.engine.upgrade_waits_for().into_iter().map(Name::as_str).collect();
        let vip = &self.config.vip;
        let features = match (vip.routing, vip.elastic_ips.is_empty()) {
            (Routing::Zonal, true) => "zonal routing is",
            (Routing::Zonal, false) => "zonal routing and the Elastic IPs are",
            (Routing::Single, _) => "the Elastic IPs are",
        };
        if !older.is_empty() {
            let summary = format!(
                "{features} off until every member has reported version {} or newer",
                Release::PREVIOUS
            );
            let remedy = format!("upgrade or start {}", older.join(", "));
            all.push(Problem::new(Kind::UpgradeNeeded, summary).of_members(older).with_remedy(remedy));
        }
        all.extend(self.engine.zone_error().map(|error| {
            let summary = "the zones of the route tables cannot be read, so a table without a known one leads to the owner";
            Problem::new(Kind::ZonesUnreadable, summary).because_of_ec2(error)
        }));
        all.extend(
            no_routes(status)
                .map(|problem| problem.because_of_ec2(self.engine.read_error().unwrap_or_default())),
        );
        all.extend(per_resource(self.engine.contended().keys(), RouteKey::id, |route, ids| {
            let (subject, action) = match route {
                RouteKey::Overlay { vip, .. } => (format!("{vip} in {ids}"), "ReplaceRoute"),
                RouteKey::Elastic { .. } => (format!("the association of {ids}"), "AssociateAddress"),
            };
            let times = self.engine.contended().get(route)?;
            let summary = format!(
                "{subject} was changed by someone else {times} times within a minute, so vipd corrects it less and less often"
            );
            Some(Problem::new(Kind::RouteContended, summary).with_remedy(format!(
                "CloudTrail names who, a few minutes later: aws cloudtrail lookup-events --start-time $(date -ud '-20 min' \
                 +%FT%TZ) --lookup-attributes AttributeKey=EventName,AttributeValue={action} --query \
                 \"Events[? ! contains(CloudTrailEvent, ' vipd/')].CloudTrailEvent\""
            )))
        }));
        all
    }
}

pub(super) fn wrong_route((route, target): (&RouteKey, &Option<EniId>)) -> proto::WrongRoute {
    proto::WrongRoute {
        resource: route.id().to_owned(),
        address: route.vip().map(|vip| vip.to_string()).unwrap_or_default(),
        target: target.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

pub fn no_routes(status: &proto::Status) -> Option<Problem> {
    status.vips.iter().all(|vip| vip.routes.is_empty()).then(|| {
        Problem::new(Kind::NoRoutes, "no route is managed")
            .with_remedy("check aws.route_tables and aws.route_table_tag")
    })
}

/// Reports routes that are missing, point at the wrong target, or have not been read.
pub fn out_of_sync(status: &proto::Status) -> Vec<Problem> {
    let problem = |vip: &proto::VipRoutes, route: &proto::Route, tables: &Names| {
        let subject = in_words(vip, tables);
        let summary =
            format!("{subject} points at {} ({})", route.target.as_deref().unwrap_or("nothing"), route.state);
        let problem = match route.state() {
            RouteState::Unknown => {
                Problem::new(Kind::RouteUnread, format!("vipd has not read where {subject} leads"))
            }
            // Advise creating the route only for an overlay address. vipd associates an Elastic IP by itself.
            RouteState::Missing if vip.allocation.is_none() => Problem::new(Kind::RouteMissing, summary)
                .because(MISSING)
                .with_remedy(how_to_create(status, vip, route)),
            _ => Problem::new(Kind::RouteWrong, summary),
        };
        if route.error.is_empty() { problem } else { problem.because_of_ec2(&route.error) }
    };
    let of_vip = |vip: &proto::VipRoutes| {
        let wrong = vip.routes.iter().filter(|route| !route.in_sync);
        per_resource(wrong, |route| &route.route_table, |route, tables| Some(problem(vip, route, tables)))
    };
    status.vips.iter().flat_map(of_vip).collect()
}

/// The reason shown for a missing route if the owner has reported no error for it.
const MISSING: &str = "the route is missing";

fn how_to_create(status: &proto::Status, vip: &proto::VipRoutes, route: &proto::Route) -> String {
    let server = route.member.as_ref().or(status.owner.as_ref());
    let eni = status
        .members
        .iter()
        .find(|m| Some(&m.name) == server && !m.eni.is_empty())
        .map_or("ENI", |m| &m.eni);
    format!("{}, or set aws.create_missing = true", create_command(&route.route_table, &vip.address, eni))
}

/// With zonal routing, reports the tables whose client traffic crosses zones. Considers only the routes for which
/// `chosen` returns true. Every overlay address has the same tables, so only the first address is examined.
pub fn crossing(status: &proto::Status, chosen: impl Fn(&proto::Route) -> bool) -> Vec<Problem> {
    let routes = status.vips.iter().take(1).flat_map(|vip| &vip.routes).filter(|route| chosen(route));
    per_resource(
        routes,
        |route| &route.route_table,
        |route, tables| {
            let (member, why) = (route.member.as_ref()?, route.crosses_zones.as_ref()?);
            let state = if route.in_sync {
                tables.pick("is served by", "are served by")
            } else {
                tables.pick("has yet to move to", "have yet to move to")
            };
            let (summary, remedy) = match &route.zone {
                Some(zone) => (
                    format!("{tables} of {zone} {state} {member} in another zone: {why}"),
                    format!("bring a member in {zone} into service"),
                ),
                None => (
                    format!("{tables} {state} {member}, so clients cross zones: {why}"),
                    "give each zone its own route table, or name the table's zone in aws.table_zones"
                        .to_owned(),
                ),
            };
            Some(Problem::new(Kind::CrossesZones, summary).of_members([member]).with_remedy(remedy))
        },
    )
}

/// Builds the `RouteKey` for a route listed in a status.
pub fn key(vip: &proto::VipRoutes, route: &proto::Route) -> Option<RouteKey> {
    Some(match &vip.allocation {
        Some(allocation) => RouteKey::Elastic { allocation: allocation.parse().ok()? },
        None => RouteKey::Overlay { table: route.route_table.parse().ok()?, vip: vip.address.parse().ok()? },
    })
}

/// Describes a VIP's routes for a message, for example `192.168.77.10/32 in rtb-0a and rtb-0b` or
/// `the Elastic IP 203.0.113.10/32 (eipalloc-01)`.
pub(super) fn in_words(vip: &proto::VipRoutes, tables: &Names) -> String {
    match &vip.allocation {
        Some(allocation) if *allocation == vip.address => format!("the Elastic IP {allocation}"),
        Some(allocation) => format!("the Elastic IP {} ({allocation})", vip.address),
        None => format!("{} in {tables}", vip.address),
    }
}

/// Returns the warning to show when a planned move takes Elastic IPs away from `member`, or `None` if it has none.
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
