//! Implements DescribeSubnets.

use super::Refusal;
use super::api::{bad_filter, page};
use super::params::Params;
use super::xml::Xml;
use crate::spec::{ACCOUNT, Spec, VPC_ID, Zone};

struct Subnet<'a> {
    id: String,
    cidr: String,
    zone: &'a Zone,
}

pub(super) fn describe(spec: &Spec, params: &Params) -> Result<Xml, Refusal> {
    let mut subnets = all(spec);
    let ids = params.list("SubnetId");
    if let Some(unknown) = ids.iter().find(|id| !subnets.iter().any(|subnet| subnet.id == **id)) {
        return Err(Refusal::NoSubnet((*unknown).into()));
    }
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    subnets.retain(|subnet| ids.is_empty() || ids.contains(&subnet.id.as_str()));
    for (name, values) in params.filters() {
        match name {
            "subnet-id" => subnets.retain(|subnet| values.contains(&subnet.id.as_str())),
            "vpc-id" => subnets.retain(|_| values.contains(&VPC_ID)),
            other => return Err(bad_filter(other)),
        }
    }
    let (subnets, token) = page(subnets, params, &ids, 1000)?;
    let mut xml = Xml::default();
    xml.items("subnetSet", subnets, |xml, subnet| {
        xml.text("subnetId", &subnet.id).text("state", "available").text("vpcId", VPC_ID);
        xml.text("ownerId", ACCOUNT).text("cidrBlock", &subnet.cidr);
        xml.text("availabilityZone", &subnet.zone.zone)
            .text("availabilityZoneId", &spec.zone_id(subnet.zone));
    });
    if let Some(token) = token {
        xml.text("nextToken", &token);
    }
    Ok(xml)
}

/// Lists the subnets zone by zone, each member's subnet before those of its clients.
fn all(spec: &Spec) -> Vec<Subnet<'_>> {
    let mut subnets = Vec::new();
    for zone in &spec.zones {
        subnets.push(Subnet { id: zone.subnet.clone(), cidr: zone.cidr.clone(), zone });
        for client in spec.clients().into_iter().filter(|client| client.member == zone.member) {
            subnets.push(Subnet { id: client.subnet, cidr: client.cidr, zone });
        }
    }
    subnets
}
