//! Reads this member's surroundings: its interface, its subnet's routes, and the VPC's other tables.

use std::collections::BTreeMap;

use aws_sdk_ec2::types::{
    Filter, NetworkInterface, NetworkInterfacePrivateIpAddress, NetworkInterfaceStatus, Route, RouteState,
};
use vipd_cloud_traits::Cloud as _;
use vipd_cloud_traits::inspect::{
    CloudInspector, EndpointProxyStatus, EniAddresses, EniAttributes, ForeignRouteTables, InstanceEni,
    RouteTableAttributes, UnmanagedRouteTables,
};
use vipd_model::route::{CloudError, Ec2RequestStamp, ElasticIp, RouteSwap};
use vipd_model::{AllocationId, EniId};

use super::addresses::any_of;
use super::{DESCRIBE_INTERFACES, DryRun, Ec2Client, zones};
use crate::routes;
use crate::tables::literal;

#[async_trait::async_trait]
impl CloudInspector for Ec2Client {
    fn region(&self) -> Option<&str> {
        self.region.as_deref()
    }

    fn reached(&self) -> Vec<EndpointProxyStatus> {
        self.network.reached()
    }

    fn clock_ahead(&self) -> Option<i64> {
        self.clock.lock().ahead
    }

    async fn survey(&self, stamp: Ec2RequestStamp) -> Result<Vec<RouteTableAttributes>, CloudError> {
        let chosen = self.tables_now();
        let found = self.in_time(self.read_by_id_and_tag(&chosen, stamp)).await?;
        let mut all: Vec<RouteTableAttributes> = Vec::new();
        for table in found.iter().filter_map(|table| routes::facts(table, &self.vips)) {
            if all.iter().all(|known| known.id != table.id) {
                all.push(table);
            }
        }
        Ok(all)
    }

    fn foreign_tables(&self) -> ForeignRouteTables {
        self.own_vpc.foreign()
    }

    async fn unmanaged_tables(&self, stamp: Ec2RequestStamp) -> Result<UnmanagedRouteTables, CloudError> {
        let vpc = match self.vpc_of_tables(stamp).await? {
            Some(vpc) if !self.vips.is_empty() => vpc,
            Some(_) | None => return Ok(UnmanagedRouteTables::default()),
        };
        let chosen = self.tables_now();
        let found = self.tables_of(vpc, stamp).await?;
        Ok(routes::unmanaged_tables(found.iter().filter(|table| !chosen.has(table)), &self.vips))
    }

    async fn eni_facts(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<EniAttributes, CloudError> {
        let found = self.interface(eni, stamp).await?;
        let Some(source_dest_check) = found.source_dest_check() else {
            let message = format!("no sourceDestCheck for {eni}");
            return Err(CloudError::Garbled { action: DESCRIBE_INTERFACES, message });
        };
        self.own_vpc.set(found.vpc_id().unwrap_or_default());
        Ok(EniAttributes {
            source_dest_check,
            zone: found.availability_zone().unwrap_or_default().to_owned(),
            vpc: found.vpc_id().unwrap_or_default().to_owned(),
            attached: found.status() != Some(&NetworkInterfaceStatus::Available),
            instance: found.attachment().and_then(|a| a.instance_id()).unwrap_or_default().to_owned(),
        })
    }

    async fn enis_of(&self, instance: &str, stamp: Ec2RequestStamp) -> Result<Vec<InstanceEni>, CloudError> {
        let call = self.call(DESCRIBE_INTERFACES, stamp);
        let of_instance = Filter::builder().name("attachment.instance-id").values(literal(instance)).build();
        let request = self.own.describe_network_interfaces().filters(of_instance);
        let send = request.customize().interceptor(call.clone()).send();
        let output = self.run(&call, send).await?;
        Ok(output.network_interfaces().iter().filter_map(instance_eni).collect())
    }

    async fn dry_run_fix(&self, eni: &EniId, stamp: Ec2RequestStamp) -> Result<(), CloudError> {
        match self.switch_check_off(eni, DryRun::Yes, stamp).await {
            Ok(()) => Ok(()),
            Err(failure) if failure.is_dry_run_yes() => Ok(()),
            Err(failure) => Err(failure.error),
        }
    }

    async fn read_elastic_ips(
        &self,
        interfaces: &[EniId],
        stamp: Ec2RequestStamp,
    ) -> Result<BTreeMap<AllocationId, ElasticIp>, CloudError> {
        if self.elastic_ips.is_empty() {
            return Ok(BTreeMap::new());
        }
        if interfaces.is_empty() {
            return self.describe_addresses(None, stamp).await;
        }
        let on_interfaces = any_of("network-interface-id", interfaces.iter().map(EniId::as_str));
        let mut found = self.describe_addresses(Some(on_interfaces), stamp).await?;
        if !self.elastic_ips.iter().all(|id| found.contains_key(id)) {
            // Use a filter, because a request by id fails as a whole if one of the allocations has been released.
            let own = any_of("allocation-id", self.elastic_ips.iter().map(AllocationId::as_str));
            found.extend(self.describe_addresses(Some(own), stamp).await?);
        }
        Ok(found)
    }

    async fn interface_addresses(
        &self,
        eni: &EniId,
        stamp: Ec2RequestStamp,
    ) -> Result<EniAddresses, CloudError> {
        let found = self.interface(eni, stamp).await?;
        let Some(primary) = found.private_ip_address().and_then(|ip| ip.parse().ok()) else {
            return Err(CloudError::Garbled {
                action: DESCRIBE_INTERFACES,
                message: format!("{eni} has no IPv4 address"),
            });
        };
        let parsed = |address: &NetworkInterfacePrivateIpAddress| address.private_ip_address()?.parse().ok();
        Ok(EniAddresses {
            primary,
            secondary: found
                .private_ip_addresses()
                .iter()
                .filter_map(parsed)
                .filter(|ip| *ip != primary)
                .collect(),
            subnet: found.subnet_id().unwrap_or_default().to_owned(),
            vpc: found.vpc_id().unwrap_or_default().to_owned(),
            account: found.owner_id().unwrap_or_default().to_owned(),
        })
    }

    async fn default_route(
        &self,
        interface: &EniAddresses,
        stamp: Ec2RequestStamp,
    ) -> Result<Option<String>, CloudError> {
        let tables = self.tables_of(&interface.vpc, stamp).await?;
        let routes = zones::table_of(&interface.subnet, &tables).into_iter().flat_map(|table| table.routes());
        let mut active = routes.filter(|route| route.state() != Some(&RouteState::Blackhole));
        Ok(active.find(|route| route.destination_cidr_block() == Some("0.0.0.0/0")).map(route_target))
    }

    async fn dry_run_swap(&self, swap: RouteSwap, stamp: Ec2RequestStamp) -> Result<(), CloudError> {
        self.dry_run(swap, stamp).await
    }
}

fn route_target(route: &Route) -> String {
    let targets = [
        route.gateway_id(),
        route.nat_gateway_id(),
        route.transit_gateway_id(),
        route.network_interface_id(),
    ];
    targets.into_iter().flatten().next().unwrap_or("another target").to_owned()
}

fn instance_eni(found: &NetworkInterface) -> Option<InstanceEni> {
    Some(InstanceEni {
        eni: found.network_interface_id()?.parse().ok()?,
        mac: found.mac_address()?.to_ascii_lowercase(),
        source_dest_check: found.source_dest_check()?,
    })
}
