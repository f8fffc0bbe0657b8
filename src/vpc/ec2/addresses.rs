//! Reads the Elastic IPs, and the addresses of this member's interface.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use aws_sdk_ec2::types::{Address, Filter, NetworkInterfacePrivateIpAddress, Route, RouteState};

use super::{DESCRIBE_INTERFACES, Ec2, zones};
use vipd_model::route::{CloudError, Destination, ElasticIp, Stamp};
use vipd_model::{AllocationId, EniId};

/// The private IPv4 addresses of an interface, along with its subnet, VPC and account.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InterfaceAddresses {
    pub primary: Ipv4Addr,
    pub secondary: Vec<Ipv4Addr>,
    pub subnet: String,
    pub vpc: String,
    pub account: String,
}

impl Ec2 {
    /// Reads the group's Elastic IPs, plus any unrelated Elastic IPs on `interfaces`. The unrelated ones show which
    /// private addresses are already in use. If `interfaces` is empty, reads the Elastic IPs of the whole region, which
    /// is slow in a large account.
    pub async fn read_elastic_ips(
        &self,
        interfaces: &[EniId],
        stamp: Stamp,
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

    async fn describe_addresses(
        &self,
        filter: Option<Filter>,
        stamp: Stamp,
    ) -> Result<BTreeMap<AllocationId, ElasticIp>, CloudError> {
        let call = self.call("DescribeAddresses", stamp);
        let request = self.own.describe_addresses().set_filters(filter.map(|filter| vec![filter]));
        let send = request.customize().interceptor(call.clone()).send();
        let output = self.run(&call, self.offload.run(send)).await.map_err(|failure| failure.error)?;
        Ok(output.addresses().iter().filter_map(elastic_ip).collect())
    }

    pub async fn interface_addresses(
        &self,
        eni: &EniId,
        stamp: Stamp,
    ) -> Result<InterfaceAddresses, CloudError> {
        let found = self.interface(eni, stamp).await?;
        let Some(primary) = found.private_ip_address().and_then(|ip| ip.parse().ok()) else {
            return Err(CloudError::Garbled {
                action: DESCRIBE_INTERFACES,
                message: format!("{eni} has no IPv4 address"),
            });
        };
        let parsed = |address: &NetworkInterfacePrivateIpAddress| address.private_ip_address()?.parse().ok();
        Ok(InterfaceAddresses {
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

    /// Returns the target of the default route in the interface's subnet, or `None` if there is no active default
    /// route.
    pub async fn default_route(
        &self,
        interface: &InterfaceAddresses,
        stamp: Stamp,
    ) -> Result<Option<String>, CloudError> {
        let tables = self.tables_of(&interface.vpc, stamp).await?;
        let routes = zones::table_of(&interface.subnet, &tables).into_iter().flat_map(|table| table.routes());
        let mut active = routes.filter(|route| route.state() != Some(&RouteState::Blackhole));
        let target = |route: &Route| {
            let targets = [
                route.gateway_id(),
                route.nat_gateway_id(),
                route.transit_gateway_id(),
                route.network_interface_id(),
            ];
            targets.into_iter().flatten().next().unwrap_or("another target").to_owned()
        };
        Ok(active.find(|route| route.destination_cidr_block() == Some("0.0.0.0/0")).map(target))
    }
}

fn any_of<'a>(name: &str, ids: impl Iterator<Item = &'a str>) -> Filter {
    Filter::builder().name(name).set_values(Some(ids.map(str::to_owned).collect())).build()
}

fn elastic_ip(address: &Address) -> Option<(AllocationId, ElasticIp)> {
    let eni = address.network_interface_id().and_then(|eni| eni.parse().ok());
    let private_ip = address.private_ip_address().and_then(|ip| ip.parse().ok());
    let association = eni.map(|eni| Destination { eni, private_ip });
    Some((
        address.allocation_id()?.parse().ok()?,
        ElasticIp { public_ip: address.public_ip()?.parse().ok()?, association },
    ))
}
