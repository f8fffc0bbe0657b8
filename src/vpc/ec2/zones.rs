//! Finds the zones of each route table's subnets.

use aws_sdk_ec2::types::{RouteTable, Subnet};

use super::{Ec2Client, PAGES_MAX};
use crate::tables::of_vpc;
use vipd_model::route::{CloudError, Ec2RequestStamp, SubnetZones};

const ACTION: &str = "DescribeSubnets";

/// A VPC has at most 200 subnets by default.
const PAGE_SIZE: i32 = 200;

impl Ec2Client {
    /// Returns the zones of each table's subnets. This reads all tables of the VPC, because a subnet uses the main
    /// table only if no other table is associated with it.
    pub(super) async fn subnet_zones(&self, stamp: Ec2RequestStamp) -> Result<SubnetZones, CloudError> {
        let Some(vpc) = self.vpc_of_tables(stamp).await? else { return Ok(SubnetZones::new()) };
        let (tables, subnets) = tokio::try_join!(self.tables_of(vpc, stamp), self.subnets(vpc, stamp))?;
        Ok(zones(&tables, &subnets, self.assumes_role))
    }

    async fn subnets(&self, vpc: &str, stamp: Ec2RequestStamp) -> Result<Vec<Subnet>, CloudError> {
        let mut subnets = Vec::new();
        let mut token = None;
        for _ in 0..PAGES_MAX {
            let call = self.call(ACTION, stamp);
            let request = self.client.describe_subnets().filters(of_vpc(vpc)).max_results(PAGE_SIZE);
            let send = request.set_next_token(token).customize().interceptor(call.clone()).send();
            let page = self.run(&call, self.offload.run(send)).await?;
            token = page.next_token.filter(|token| !token.is_empty());
            subnets.extend(page.subnets.unwrap_or_default());
            if token.is_none() {
                return Ok(subnets);
            }
        }
        Err(CloudError::Garbled {
            action: ACTION,
            message: format!("more than {PAGES_MAX} pages of subnets"),
        })
    }
}

/// Maps each table to the zones of its subnets. `by_id` selects zone ids instead of zone names. That is needed if the
/// tables belong to another account, because two accounts may have different names for the same zone.
fn zones(tables: &[RouteTable], subnets: &[Subnet], by_id: bool) -> SubnetZones {
    let id = |table: &RouteTable| table.route_table_id()?.parse().ok();
    let mut zones: SubnetZones = tables.iter().filter_map(id).map(|id| (id, Default::default())).collect();
    for subnet in subnets {
        let table = subnet.subnet_id().and_then(|subnet| table_of(subnet, tables)).and_then(id);
        let zone = match subnet.availability_zone_id() {
            Some(zone_id) if by_id => Some(zone_id),
            Some(_) | None => subnet.availability_zone(),
        };
        if let (Some(table), Some(zone)) = (table, zone.and_then(|zone| zone.parse().ok())) {
            zones.entry(table).or_default().insert(zone);
        }
    }
    zones
}

/// The table that is explicitly associated with the subnet, or else the main table.
pub(super) fn table_of<'a>(subnet: &str, tables: &'a [RouteTable]) -> Option<&'a RouteTable> {
    tables
        .iter()
        .find(|table| is_associated_with(table, subnet))
        .or_else(|| tables.iter().find(|table| is_main(table)))
}

fn is_associated_with(table: &RouteTable, subnet: &str) -> bool {
    table.associations().iter().any(|one| one.subnet_id() == Some(subnet))
}

fn is_main(table: &RouteTable) -> bool {
    table.associations().iter().any(|one| one.main() == Some(true))
}

#[cfg(test)]
mod tests {
    use aws_sdk_ec2::types::RouteTableAssociation;

    use super::*;

    fn table(id: &str, is_main: bool, subnets: &[&str]) -> RouteTable {
        let named = subnets.iter().map(|subnet| RouteTableAssociation::builder().subnet_id(*subnet).build());
        let main = RouteTableAssociation::builder().main(is_main).build();
        RouteTable::builder().route_table_id(id).set_associations(Some(named.chain([main]).collect())).build()
    }

    /// The main table also gets the zones of the subnets that are not associated with any table.
    #[test]
    fn tables_get_the_zones_of_their_subnets() {
        let subnets = [("s1", "a"), ("s2", "b"), ("s3", "b"), ("s4", "c")].map(|(id, zone)| {
            let subnet = Subnet::builder().subnet_id(id).availability_zone(format!("name-{zone}"));
            subnet.availability_zone_id(format!("id-{zone}")).build()
        });
        let tables =
            [table("rtb-1", true, &["s1"]), table("rtb-2", false, &["s2", "s3"]), table("rtb-3", false, &[])];
        let found = |by_id| {
            let zones = zones(&tables, &subnets, by_id).into_values();
            zones
                .map(|of| of.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>()
        };
        assert_eq!(found(false), ["name-a name-c", "name-b", ""]);
        assert_eq!(found(true), ["id-a id-c", "id-b", ""]);
    }
}
