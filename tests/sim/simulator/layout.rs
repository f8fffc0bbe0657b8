//! The zones of the members and the route tables, and where each route belongs in a healthy group.

use std::collections::BTreeMap;
use std::time::Duration;

use vipd_model::route::SubnetZones;
use vipd_model::{RouteKey, RoutingMode};
use vipd_runtime::simulated::true_now;

use crate::checks::BrokenProperty;
use crate::simulator::conditions::Trouble;
use crate::simulator::elastic_ips;
use crate::simulator::member::{TABLES, seat_behind};
use crate::simulator::world::World;

pub const AT_HOME: &str = "each table returns to its own zone";

/// Covers the backoff of `policy.min_hold_s` after three repeated failures, plus the time for the group to heal.
const RETURNS_WITHIN: Duration = Duration::from_secs(100);

/// Members ask EC2 about one table a minute, so they learn late that a denial has ended.
const LEARNT_WITHIN: Duration = Duration::from_mins(5);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Layout {
    /// Each member has a zone of its own, and the first three zones have one table each.
    OneEach,
    /// Two members share each zone. The first zone has two tables.
    Shared,
    /// No member runs in the zone of the last table.
    EmptyZone,
    /// The last table has subnets in two zones.
    Spanning,
    /// `aws.table_zones` contradicts the subnets.
    Configured,
}

impl Layout {
    pub const ALL: [Self; 5] =
        [Self::OneEach, Self::Shared, Self::EmptyZone, Self::Spanning, Self::Configured];

    pub fn zone_of_seat(self, seat: usize) -> String {
        zone(match self {
            Self::OneEach => seat,
            Self::Shared => seat / 2,
            Self::EmptyZone | Self::Spanning | Self::Configured => seat % TABLES.len(),
        })
    }

    pub fn zone_of_table(self, table: usize) -> Option<String> {
        match (self, &self.subnets_of(table)[..]) {
            (Self::Configured, _) => Some(zone((table + 1) % TABLES.len())),
            (_, [only]) => Some(zone(*only)),
            _ => None,
        }
    }

    /// What EC2 says about the subnets.
    pub fn subnets(self) -> SubnetZones {
        let zones =
            |table| self.subnets_of(table).into_iter().map(|z| zone(z).parse().expect("a name")).collect();
        TABLES
            .iter()
            .enumerate()
            .map(|(table, id)| (id.parse().expect("a table's id"), zones(table)))
            .collect()
    }

    fn subnets_of(self, table: usize) -> Vec<usize> {
        match (self, table) {
            (Self::Shared, _) => vec![table / 2],
            (Self::EmptyZone, 2) => vec![9],
            (Self::Spanning, 2) => vec![1, 2],
            _ => vec![table],
        }
    }
}

fn zone(number: usize) -> String {
    format!("z{number}")
}

impl World {
    /// Waits until the group has healed, and every route is where it belongs. Returns the owner.
    pub async fn until_home(&mut self) -> Result<usize, BrokenProperty> {
        // The leadership returns to the Elastic IPs only when their server has learned that its denials are over.
        let has_denial =
            self.conditions.troubles.iter().any(|trouble| matches!(trouble, Trouble::Denied { .. }));
        let has_to_learn = has_denial && self.routing == RoutingMode::Single;
        let began = true_now();
        let (mut via, mut was_healed) = (0, false);
        loop {
            let healed = self.healed();
            // The return itself is a move, during which the group is not healed.
            was_healed |= healed.is_ok();
            let within = if has_to_learn && was_healed { LEARNT_WITHIN } else { RETURNS_WITHIN };
            match healed.and_then(|owner| self.is_home(owner).map(|()| owner)) {
                Ok(owner) => return Ok(owner),
                Err(why) if true_now() >= began + within => {
                    return Err((AT_HOME, format!("not within {within:?}: {why}")));
                }
                Err(_) => {
                    // A drain that was ordered during the faults may take effect only now, and would keep a table out
                    // of its zone.
                    via = (via + 1) % self.seats.len();
                    self.cancel_orders(via);
                    self.run_until(true_now() + Duration::from_millis(200)).await;
                }
            }
        }
    }

    /// Checks that every route is where it belongs, and that the owner can serve all of them. The members of a zone
    /// share its tables evenly, and a table without a zone leads to the owner. An Elastic IP may be on any member, but
    /// with single routing the owner has at least one.
    fn is_home(&self, owner: usize) -> Result<(), String> {
        if !self.env.setup.may_serve(owner) {
            return Err(format!("the owner {owner} cannot receive every Elastic IP"));
        }
        if self.routing == RoutingMode::Single {
            let routes = self.env.ec2.routes();
            let mut servers = routes
                .iter()
                .filter(|(route, _)| route.is_elastic())
                .map(|(_, seen)| seat_behind(seen))
                .peekable();
            let is_with_owner = servers.peek().is_none() || servers.any(|seat| seat == Some(owner));
            return if is_with_owner {
                Ok(())
            } else {
                Err(format!("the owner {owner} has no Elastic IP: {routes:?}"))
            };
        }
        let setup = self.env.setup;
        let seats = self.members().into_iter().filter_map(|member| self.seat_of(&member.name));
        let servers: Vec<usize> = seats.filter(|seat| setup.may_serve(*seat)).collect();
        // Group the routes by the members that should share them.
        let mut pools: BTreeMap<Vec<usize>, BTreeMap<_, usize>> = BTreeMap::new();
        for (route, seen) in self.env.ec2.routes() {
            let mut locals = servers.clone();
            if let RouteKey::Overlay { table, .. } = &route {
                let table = TABLES.iter().position(|id| *id == table.as_str()).expect("a managed table");
                match setup.layout.zone_of_table(table) {
                    Some(zone) => locals.retain(|seat| setup.layout.zone_of_seat(*seat) == zone),
                    None if seat_behind(&seen) == Some(owner) => continue,
                    None => return Err(format!("{route} has no zone, and is {seen:?}")),
                }
            }
            match seat_behind(&seen) {
                Some(seat) if (locals.is_empty() || route.is_elastic()) && servers.contains(&seat) => {}
                // A foreign Elastic IP blocks only the member's first secondary address, so the other Elastic IPs may
                // be there.
                Some(seat)
                    if route.is_elastic()
                        && route != elastic_ips::route(0)
                        && setup.occupied == Some(seat) => {}
                Some(seat) if locals.contains(&seat) => {
                    pools.entry(locals).or_default().insert(route.resource(), seat);
                }
                _ => return Err(format!("{route} is {seen:?}, and belongs to one of the seats {locals:?}")),
            }
        }
        for (locals, pool) in &pools {
            let loads = || locals.iter().map(|local| pool.values().filter(|seat| *seat == local).count());
            if loads().max() > loads().min().map(|least| least + 1) {
                return Err(format!("the seats {locals:?} do not share evenly: {pool:?}"));
            }
        }
        Ok(())
    }
}
