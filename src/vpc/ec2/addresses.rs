//! Reads the Elastic IPs.

use std::collections::BTreeMap;

use aws_sdk_ec2::types::{Address, Filter};

use super::Ec2Client;
use vipd_model::AllocationId;
use vipd_model::route::{CloudError, Ec2RequestStamp, ElasticIp, RouteDestination};

impl Ec2Client {
    pub(super) async fn describe_addresses(
        &self,
        filter: Option<Filter>,
        stamp: Ec2RequestStamp,
    ) -> Result<BTreeMap<AllocationId, ElasticIp>, CloudError> {
        let call = self.call("DescribeAddresses", stamp);
        let request = self.own.describe_addresses().set_filters(filter.map(|filter| vec![filter]));
        let send = request.customize().interceptor(call.clone()).send();
        let output = self.run(&call, self.offload.run(send)).await?;
        Ok(output.addresses().iter().filter_map(elastic_ip).collect())
    }
}

pub(super) fn any_of<'a>(name: &str, ids: impl Iterator<Item = &'a str>) -> Filter {
    Filter::builder().name(name).set_values(Some(ids.map(str::to_owned).collect())).build()
}

fn elastic_ip(address: &Address) -> Option<(AllocationId, ElasticIp)> {
    let eni = address.network_interface_id().and_then(|eni| eni.parse().ok());
    let private_ip = address.private_ip_address().and_then(|ip| ip.parse().ok());
    let association = eni.map(|eni| RouteDestination { eni, private_ip });
    Some((
        address.allocation_id()?.parse().ok()?,
        ElasticIp { public_ip: address.public_ip()?.parse().ok()?, association },
    ))
}
