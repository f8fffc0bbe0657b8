//! Compares the desired routes with the observed ones, and chooses the EC2 call that corrects each wrong route.

use vipd_model::mutant::{self, Mutant};
use vipd_model::route::{ObservedRoutes, RouteDestination, RouteSwap, RouteSwapAction};
use vipd_model::{AllocationId, ObservedRoute, RouteKey, RouteTableId, Vip};

/// The action for one route.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RouteFix {
    /// The route is right.
    None,
    /// The route is wrong, and this EC2 call corrects it.
    Swap(RouteSwap),
    /// Only an operator can correct the route. For a route table, the entry is missing and vipd may not create it. For
    /// an Elastic IP, the allocation does not exist, or associating it would displace an Elastic IP that vipd does not
    /// manage.
    NeedsOperator,
    /// The route's current target or its desired target is unknown.
    Undecided,
}

/// Returns the action for each VIP in every table of `observed`, and then for each Elastic IP. Configured tables that
/// do not exist are omitted, because vipd can do nothing about them.
pub(crate) fn plan(
    observed: &ObservedRoutes,
    vips: &[Vip],
    elastic_ips: &[AllocationId],
    create: bool,
    destination: impl Fn(&RouteKey) -> Option<RouteDestination>,
) -> Vec<(RouteKey, RouteFix)> {
    routes(&observed.tables, vips, elastic_ips)
        .map(|route| {
            let fix = fix_for(observed, &route, destination(&route), create);
            (route, fix)
        })
        .collect()
}

fn fix_for(
    observed: &ObservedRoutes,
    route: &RouteKey,
    destination: Option<RouteDestination>,
    create: bool,
) -> RouteFix {
    match destination {
        None => RouteFix::Undecided,
        Some(_) if observed.error_of(route).is_some() => RouteFix::Undecided,
        Some(destination) if observed.leads_to(route, &destination) => RouteFix::None,
        Some(_) if !create && is_missing(observed, route) => RouteFix::NeedsOperator,
        Some(destination) => {
            swap(Some(observed), route, destination, create).map_or(RouteFix::NeedsOperator, RouteFix::Swap)
        }
    }
}

/// Every route, in the order in which they are swapped.
pub(crate) fn routes<'a>(
    tables: &'a [RouteTableId],
    vips: &'a [Vip],
    elastic_ips: &'a [AllocationId],
) -> impl Iterator<Item = RouteKey> + 'a {
    let overlay =
        tables.iter().flat_map(|t| vips.iter().map(|vip| RouteKey::Overlay { table: t.clone(), vip: *vip }));
    overlay.chain(elastic_ips.iter().map(|ip| RouteKey::Elastic { allocation: ip.clone() }))
}

/// Returns the EC2 call that points `route` at `destination`, based on the latest read. For an Elastic IP, the read
/// must show that the call would not displace an unmanaged Elastic IP. Otherwise the result is `None`.
pub(crate) fn swap(
    observed: Option<&ObservedRoutes>,
    route: &RouteKey,
    destination: RouteDestination,
    create: bool,
) -> Option<RouteSwap> {
    let verb = match destination.private_ip {
        Some(private_ip) => {
            let is_possible = is_free(observed?, &destination)
                && observed?.elastic_ips.keys().any(|id| id.as_str() == route.id());
            is_possible.then_some(RouteSwapAction::Associate(private_ip))?
        }
        None if create && observed.is_some_and(|observed| is_missing(observed, route)) => {
            RouteSwapAction::Create
        }
        None => RouteSwapAction::Replace,
    };
    Some(RouteSwap { route: route.clone(), eni: destination.eni, action: verb })
}

/// Returns true if `destination` has no unmanaged Elastic IP. If it had one, a new association would displace it.
pub(crate) fn is_free(observed: &ObservedRoutes, destination: &RouteDestination) -> bool {
    observed.foreign_ip_on(destination).is_none() || mutant::on(Mutant::DisplaceForeignIp)
}

/// Returns true if `route` is missing from its route table.
pub(crate) fn is_missing(observed: &ObservedRoutes, route: &RouteKey) -> bool {
    !route.is_elastic() && observed.routes.get(route) == Some(&ObservedRoute::Missing)
}

/// Returns true if every route in `fixes` is correct and every configured table exists. Returns false if `fixes` is
/// empty, which happens if no table was found.
pub(crate) fn in_sync(fixes: &[(RouteKey, RouteFix)], observed: &ObservedRoutes) -> bool {
    observed.absent.is_empty() && !fixes.is_empty() && fixes.iter().all(|(_, fix)| *fix == RouteFix::None)
}
