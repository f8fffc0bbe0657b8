//! Finds the VIPs' routes in EC2's route tables.

use std::collections::BTreeMap;
use std::net::IpAddr;

use aws_sdk_ec2::types::{Route, RouteOrigin, RouteState, RouteTable};

use super::{CloudError, ObservedRoutes, UnmanagedRoute};
use ipnet::IpNet;
use vipd_cloud_traits::inspect::{RouteTableAttributes, UnmanagedRouteTables};
use vipd_model::{EniId, ObservedRoute, RouteKey, RouteTableId, Vip};

const ACTION: &str = "DescribeRouteTables";

/// Extracts the VIPs' routes from the tables in `found`. `listed` holds the table ids from the configuration.
pub(super) fn observed_routes(
    listed: &[RouteTableId],
    vips: &[Vip],
    found: Vec<RouteTable>,
) -> Result<ObservedRoutes, CloudError> {
    let mut tables = BTreeMap::new();
    for table in found {
        let id = table.route_table_id().unwrap_or_default();
        let id: RouteTableId = id
            .parse()
            .map_err(|error| CloudError::Garbled { action: ACTION, message: format!("{error}") })?;
        tables.insert(id, table);
    }
    let mut observed = ObservedRoutes::default();
    for id in listed {
        match tables.get(id) {
            Some(_) if observed.tables.contains(id) => {}
            Some(_) => observed.tables.push(id.clone()),
            None => {
                observed.absent.insert(id.clone());
            }
        }
    }
    observed.tables.extend(tables.keys().filter(|id| !listed.contains(id)).cloned());
    for (table, found) in &tables {
        for &vip in vips {
            let key = RouteKey::Overlay { table: table.clone(), vip };
            let (route, advertiser) = vip_route(found, vip);
            observed.advertised.extend(advertiser.map(|by| (key.clone(), by)));
            observed.routes.insert(key, route);
        }
    }
    Ok(observed)
}

/// Extracts the attributes of a route table that `vipctl doctor` needs.
pub(super) fn facts(found: &RouteTable, vips: &[Vip]) -> Option<RouteTableAttributes> {
    let local = found.routes().iter().filter(|route| route.gateway_id() == Some("local"));
    let cidrs = local.flat_map(|r| [r.destination_cidr_block(), r.destination_ipv6_cidr_block()]);
    Some(RouteTableAttributes {
        id: found.route_table_id()?.parse().ok()?,
        vpc: found.vpc_id().unwrap_or_default().to_owned(),
        owner: found.owner_id().unwrap_or_default().to_owned(),
        local: cidrs.flatten().filter_map(|text| text.parse().ok()).collect(),
        advertised: vips.iter().filter_map(|&vip| Some((vip, vip_route(found, vip).1?))).collect(),
    })
}

pub(super) fn unmanaged_tables<'a>(
    tables: impl Iterator<Item = &'a RouteTable>,
    vips: &[Vip],
) -> UnmanagedRouteTables {
    let mut all = UnmanagedRouteTables::default();
    for table in tables {
        all.routes.extend(unmanaged(table, vips));
        if table.routes().iter().any(|route| vips.iter().any(|vip| leads_to(route, *vip))) {
            continue;
        }
        let id = table.route_table_id().and_then(|id| id.parse().ok());
        if table.associations().iter().any(|association| association.subnet_id().is_some()) {
            all.unrouted.extend(id);
        } else if table.associations().iter().any(|association| association.main() == Some(true)) {
            all.unrouted_main = id;
        }
    }
    all
}

/// Returns the routes for the VIPs in an unmanaged table, whatever their origin. Skips routes to a VPC endpoint or a
/// transit gateway: their traffic passes through a firewall, and another table then routes it to the owner. A route for
/// a wider range is included only if it leads to a network interface, because that interface may belong to a member.
fn unmanaged(found: &RouteTable, vips: &[Vip]) -> Vec<UnmanagedRoute> {
    let Some(table) = found.route_table_id().and_then(|id| id.parse::<RouteTableId>().ok()) else {
        return Vec::new();
    };
    vips.iter().filter_map(|vip| unmanaged_route(found, &table, *vip)).collect()
}

fn unmanaged_route(found: &RouteTable, table: &RouteTableId, vip: Vip) -> Option<UnmanagedRoute> {
    // A route made by CreateRoute takes precedence over an advertised one.
    let created = found.routes().iter().filter(|route| is_created(route));
    let mut all = created.chain(found.routes()).filter(move |route| leads_to(route, vip));
    let table = table.clone();
    let Some(route) = all.next() else {
        let (range, route) = by_range(found, vip)?;
        let target = route.network_interface_id()?.to_owned();
        return Some(UnmanagedRoute { table, vip, destination: range.to_string(), target });
    };
    let route = Some(route).filter(|route| !leads_to_endpoint_or_transit_gateway(route))?;
    let gateway = route.gateway_id().or(route.nat_gateway_id()).or(route.vpc_peering_connection_id());
    let target = route.network_interface_id().or(gateway).unwrap_or("an unknown target").to_owned();
    Some(UnmanagedRoute { table, vip, destination: vip.to_string(), target })
}

fn leads_to_endpoint_or_transit_gateway(route: &Route) -> bool {
    let endpoint = route.gateway_id().is_some_and(|id| id.starts_with("vpce-"));
    endpoint || route.transit_gateway_id().is_some()
}

/// The longest prefix match for the VIP, which EC2 uses if the VIP has no host route.
fn by_range(found: &RouteTable, vip: Vip) -> Option<(IpNet, &Route)> {
    let ranges = found.routes().iter().filter_map(|route| {
        let destination = route.destination_cidr_block().or(route.destination_ipv6_cidr_block())?;
        let range: IpNet = destination.parse().ok()?;
        range.contains(&vip.ip()).then_some((range, route))
    });
    ranges.max_by_key(|(range, _)| range.prefix_len())
}

/// Returns true if the route was made by `CreateRoute`. Also returns true if `origin` is missing, because an API
/// endpoint that omits the field supports only routes made by `CreateRoute`.
fn is_created(route: &Route) -> bool {
    matches!(route.origin(), None | Some(RouteOrigin::CreateRoute))
}

/// Returns the VIP's route in this table. An advertised route counts as missing, because EC2 can replace only routes
/// made by `CreateRoute`. In that case, the second return value is the source of the advertisement. If a table has both
/// kinds of route, the created route takes precedence.
fn vip_route(found: &RouteTable, vip: Vip) -> (ObservedRoute, Option<String>) {
    let all = || found.routes().iter().filter(|route| leads_to(route, vip));
    match all().find(|route| is_created(route)) {
        Some(route) => (observed_route(route), None),
        None => (ObservedRoute::Missing, all().next().map(advertiser)),
    }
}

/// Returns a human-readable description of the source of an advertised route.
fn advertiser(route: &Route) -> String {
    let target = route.gateway_id().or(route.network_interface_id()).or(route.transit_gateway_id());
    let target = target.unwrap_or("an unnamed target");
    match route.origin() {
        Some(RouteOrigin::EnableVgwRoutePropagation) => format!("{target}, a virtual private gateway"),
        Some(RouteOrigin::Advertisement) => format!("a VPC Route Server, for {target}"),
        origin => format!("{target}, by {}", origin.map_or("nobody", RouteOrigin::as_str)),
    }
}

/// Returns true if the route's destination is the VIP. Compares parsed addresses instead of strings, because an IPv6
/// address can be written in many ways.
fn leads_to(route: &Route, vip: Vip) -> bool {
    let destination = match vip.ip() {
        IpAddr::V4(_) => route.destination_cidr_block(),
        IpAddr::V6(_) => route.destination_ipv6_cidr_block(),
    };
    let Some((ip, len)) = destination.and_then(|text| text.split_once('/')) else {
        return false;
    };
    ip.parse() == Ok(vip.ip()) && len.parse() == Ok(vip.prefix_len())
}

fn observed_route(route: &Route) -> ObservedRoute {
    let eni: Option<EniId> = route.network_interface_id().and_then(|eni| eni.parse().ok());
    match route.state() {
        None | Some(RouteState::Active) => ObservedRoute::Active(eni),
        // EC2 forwards no traffic in any other state, such as "blackhole" or "filtered".
        Some(_) => ObservedRoute::Blackhole(eni),
    }
}
