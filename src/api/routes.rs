//! What a status says about the routes and the Elastic IPs.

use super::problem::{NameList, ProblemKind, per_resource};
use super::words::RouteState;
use crate::proto::{self, Problem};
use vipd_model::route::create_command;
use vipd_model::{RouteKey, RoutingMode};

pub fn no_routes(status: &proto::Status) -> Option<Problem> {
    status.vips.iter().all(|vip| vip.routes.is_empty()).then(|| {
        Problem::new(ProblemKind::NoRoutes, "no route is managed")
            .with_remedy("check aws.route_tables and aws.route_table_tag")
    })
}

/// Reports routes that are missing, point at the wrong target, or have not been read.
pub fn out_of_sync(status: &proto::Status) -> Vec<Problem> {
    let problems = status.vips.iter().flat_map(|vip| {
        let wrong = vip.routes.iter().filter(|route| !route.in_sync && !is_leftover(vip, route));
        per_resource(
            wrong,
            |route| &route.route_table,
            |route, tables| Some(route_problem(status, vip, route, tables)),
        )
    });
    problems.chain(leftover_tables(status)).collect()
}

fn route_problem(
    status: &proto::Status,
    vip: &proto::VipRoutes,
    route: &proto::Route,
    tables: &NameList,
) -> Problem {
    let subject = in_words(vip, tables);
    let target = format!("{} ({})", route.target.as_deref().unwrap_or("nothing"), route.state);
    let summary = match route.outdated_read_ms {
        Some(ms) => format!("{subject} pointed to {target} {} s ago, before the last move", ms / 1000),
        None => format!("{subject} points to {target}"),
    };
    let problem = match route.state() {
        RouteState::Unknown => {
            Problem::new(ProblemKind::RouteUnread, format!("vipd has not read where {subject} points"))
        }
        // Advise creating the route only for an overlay address. vipd associates an Elastic IP by itself.
        RouteState::Missing if vip.allocation.is_none() => Problem::new(ProblemKind::RouteMissing, summary)
            .because(MISSING)
            .with_remedy(how_to_create(status, vip, route)),
        _ => Problem::new(ProblemKind::RouteWrong, summary),
    };
    let problem = if route.error.is_empty() { problem } else { problem.because_of(&route.explain_error()) };
    if problem.kind() == ProblemKind::RouteMissing && status.set_up_by_init {
        return problem.first(CREATE_BY_SCRIPT);
    }
    problem
}

/// Returns true for a listed route table that does not exist, and so has no clients. If no table exists, the region or the
/// account is probably wrong, which is no mere leftover.
pub fn is_leftover(vip: &proto::VipRoutes, route: &proto::Route) -> bool {
    route.is_absent && vip.routes.iter().any(|other| !other.is_absent)
}

/// Every overlay address has the same tables, so only the first address is examined.
fn leftover_tables(status: &proto::Status) -> Option<Problem> {
    let vip = status.vips.first()?;
    let ids: Vec<&String> =
        vip.routes.iter().filter(|route| is_leftover(vip, route)).map(|route| &route.route_table).collect();
    let tables = NameList::of(&ids);
    let summary = format!("{tables} {} not exist in this region and account", tables.pick("does", "do"));
    (!ids.is_empty()).then(|| {
        Problem::new(ProblemKind::TableAbsent, summary)
            .of_resources(ids)
            .with_remedy("correct aws.route_tables")
            .with_remark("if an id is mistyped, the clients of the intended table do not follow a move")
    })
}

/// The advice for a missing route in a cluster that `vipctl init` has set up.
pub const CREATE_BY_SCRIPT: &str =
    "run aws.sh in the directory of vipctl init, which creates the routes of all listed tables";

/// The reason shown for a missing route if the owner has reported no error for it.
const MISSING: &str = "the route is missing";

fn how_to_create(status: &proto::Status, vip: &proto::VipRoutes, route: &proto::Route) -> String {
    let assignee = route.member.as_ref().or(status.owner.as_ref());
    let eni = status
        .members
        .iter()
        .find(|m| Some(&m.name) == assignee && !m.eni.is_empty())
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
            let member = route.member.as_ref()?;
            let why = route.crosses_zones.as_ref()?;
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
            Some(Problem::new(ProblemKind::CrossesZones, summary).of_members([member]).with_remedy(remedy))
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
pub fn in_words(vip: &proto::VipRoutes, tables: &NameList) -> String {
    match &vip.allocation {
        Some(allocation) if *allocation == vip.address => format!("the Elastic IP {allocation}"),
        Some(allocation) => format!("the Elastic IP {} ({allocation})", vip.address),
        None => format!("{} in {tables}", vip.address),
    }
}

/// Returns the warning to show when a planned move takes Elastic IPs away from `member`, or `None` if it has none.
pub fn elastic_ips_move(status: &proto::Status, member: &str) -> Option<String> {
    let moving =
        status.vips.iter().filter(|vip| vip.allocation.is_some()).filter(|vip| leads_to(vip, member));
    let moving: Vec<&str> = moving.map(|vip| vip.address.as_str()).collect();
    (!moving.is_empty()).then(|| {
        format!(
            "AWS takes seconds to move an Elastic IP, and its open connections are reset: {}; keep HAProxy running on \
 {member} for ten more seconds",
            moving.join(", ")
        )
    })
}

fn leads_to(vip: &proto::VipRoutes, member: &str) -> bool {
    vip.routes.iter().any(|route| route.member.as_deref() == Some(member))
}

pub fn is_zonal(status: &proto::Status) -> bool {
    status.routing.parse() == Ok(RoutingMode::Zonal)
}
