//! Determines which member will serve each route table under zonal routing.

use vipd_config::bundle::BlueprintHost;

use super::discovery::DiscoveredVpc;
use super::setup::{ClusterSetup, RouteTableHomeZone};

/// Fills `setup.homes`. Returns a warning for each table whose clients will cross zones.
pub(super) fn find_homes(setup: &mut ClusterSetup, vpc: &DiscoveredVpc) -> Vec<String> {
    let blueprint = &setup.blueprint;
    if !blueprint.is_zonal || blueprint.route_tables.is_empty() {
        return Vec::new();
    }
    let zones = match vpc.table_zones() {
        Ok(zones) => zones,
        Err(error) => {
            return vec![format!(
                "the route tables' zones are not known, so run vipctl doctor later to see which tables cross zones: {error}"
            )];
        }
    };
    setup.homes.clear();
    let mut warnings = Vec::new();
    for table in &blueprint.route_tables {
        let zones: Vec<&str> = zones.get(table).into_iter().flatten().map(String::as_str).collect();
        match zones[..] {
            // A table without subnets has no clients.
            [] => {}
            [zone] => {
                let is_local = |host: &&BlueprintHost| !host.is_witness && vpc.zones.get(&host.address).is_some_and(|own| own == zone);
                match blueprint.hosts.iter().find(is_local) {
                    Some(host) => {
                        setup.homes.insert(table.clone(), RouteTableHomeZone { zone: zone.to_owned(), member: host.name.clone() });
                    }
                    None => warnings.push(format!(
                        "the clients of {table} will cross zones, because no member in {zone} has HAProxy: add one there"
                    )),
                }
            }
            _ => warnings.push(format!(
                "clients of {table} will cross zones, because its subnets are in {}: give each zone a table of its own",
                zones.join(" and ")
            )),
        }
    }
    warnings
}
