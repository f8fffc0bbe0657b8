//! The simulated Elastic IPs, and their private addresses.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use vipd_model::route::{ElasticIp, RouteDestination};
use vipd_model::{AllocationId, ObservedRouteMap, RouteKey};

use crate::simulator::member::{eni, seat_behind};

/// A group uses none of these Elastic IPs, or the first one, two or three.
pub const ELASTIC_IPS: [&str; 3] = ["eipalloc-0a", "eipalloc-0b", "eipalloc-0c"];

const FOREIGN: &str = "eipalloc-0f";

pub fn route(number: usize) -> RouteKey {
    RouteKey::Elastic { allocation: ELASTIC_IPS[number].parse().expect("an allocation's id") }
}

/// The secondary address on which `seat` receives an Elastic IP. The primary address ends in 10.
pub fn private_ip(number: usize, seat: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, seat as u8, 20 + number as u8)
}

pub fn destination(route: &RouteKey, seat: usize) -> RouteDestination {
    let number = ELASTIC_IPS.iter().position(|id| *id == route.id());
    let private_ip = number.map(|number| private_ip(number, seat));
    RouteDestination { eni: eni(seat).parse().expect("an ENI's id"), private_ip }
}

/// What DescribeAddresses shows: the group's Elastic IPs, and a `foreign` one.
pub fn described(
    routes: &ObservedRouteMap,
    foreign: Option<RouteDestination>,
) -> BTreeMap<AllocationId, ElasticIp> {
    let own = routes.iter().filter(|(route, _)| route.is_elastic());
    let own = own.map(|(route, seen)| (route.id(), seat_behind(seen).map(|seat| destination(route, seat))));
    let describe = |((id, association), host): ((&str, _), u8)| {
        let public_ip = Ipv4Addr::new(203, 0, 113, host);
        (id.parse().expect("an allocation's id"), ElasticIp { public_ip, association })
    };
    own.chain([(FOREIGN, foreign)]).zip(1..).map(describe).collect()
}
