//! The actions on Elastic IPs, and the public addresses in the description of an ENI.

use std::net::Ipv4Addr;

use super::Refusal;
use super::addresses::{Addresses, Allocation, Place};
use super::api::{bad_filter, done};
use super::params::Params;
use super::state::State;
use super::xml::Xml;
use crate::spec::{ACCOUNT, Zone};

pub(super) fn describe(state: &State, params: &Params, read_at_ns: u64) -> Result<Xml, Refusal> {
    let ids = params.list("AllocationId");
    for id in &ids {
        state.addresses.allocation(id)?;
    }
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    let mut chosen: Vec<&Allocation> = state.addresses.all().iter().collect();
    chosen.retain(|ip| ids.is_empty() || ids.contains(&ip.id.as_str()));
    for (name, values) in params.filters() {
        match name {
            "allocation-id" => chosen.retain(|ip| values.contains(&ip.id.as_str())),
            "public-ip" => chosen.retain(|ip| values.contains(&ip.public_ip.to_string().as_str())),
            "network-interface-id" => {
                chosen.retain(|ip| {
                    ip.association(read_at_ns).is_some_and(|a| values.contains(&a.place.eni.as_str()))
                });
            }
            other => return Err(bad_filter(other)),
        }
    }
    let mut xml = Xml::default();
    xml.items("addressesSet", chosen, |xml, ip| {
        xml.text("publicIp", &ip.public_ip.to_string()).text("allocationId", &ip.id).text("domain", "vpc");
        if let Some(association) = ip.association(read_at_ns) {
            let place = &association.place;
            xml.text("instanceId", &place.instance).text("associationId", &association.id());
            xml.text("networkInterfaceId", &place.eni).text("networkInterfaceOwnerId", ACCOUNT);
            xml.text("privateIpAddress", &place.private_ip.to_string());
        }
        xml.text("publicIpv4Pool", "amazon").text("networkBorderGroup", &state.spec.region);
    });
    Ok(xml)
}

pub(super) async fn associate(state: &mut State, params: &Params, now_ns: u64) -> Result<Xml, Refusal> {
    let allocation = params.require("AllocationId")?;
    let place = Place::new(interface(state, params)?, private_ip(params)?)?;
    let may_reassociate = params.get("AllowReassociation").is_none() || params.flag("AllowReassociation");
    state.addresses.check(allocation, &place, may_reassociate)?;
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    let association = state.associate(allocation, place, now_ns).await?;
    let mut xml = Xml::default();
    xml.text("associationId", &association);
    Ok(xml)
}

pub(super) async fn disassociate(state: &mut State, params: &Params, now_ns: u64) -> Result<Xml, Refusal> {
    let id = params.require("AssociationId")?;
    let has_it =
        |ip: &&Allocation| ip.association(u64::MAX).is_some_and(|association| association.id() == id);
    let allocation = state.addresses.all().iter().find(has_it).map(|ip| ip.id.clone());
    let allocation = allocation.ok_or_else(|| Refusal::NoAssociation(id.into()))?;
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    state.disassociate(&allocation, now_ns).await?;
    Ok(done())
}

/// Writes the `association` of one of an ENI's private addresses, if that has a public address.
pub(super) fn association(addresses: &Addresses, xml: &mut Xml, private_ip: Ipv4Addr, read_at_ns: u64) {
    if let Some((ip, association)) = addresses.on(private_ip, read_at_ns) {
        xml.nest("association", |xml| {
            xml.text("publicIp", &ip.public_ip.to_string()).text("ipOwnerId", ACCOUNT);
            xml.text("allocationId", &ip.id).text("associationId", &association.id());
        });
    } else if let Some(public_ip) = addresses.automatic(private_ip) {
        xml.nest("association", |xml| {
            xml.text("publicIp", &public_ip.to_string()).text("ipOwnerId", "amazon");
        });
    }
}

/// Returns the zone of the ENI that the request names, either directly or through its instance id.
fn interface<'a>(state: &'a State, params: &Params) -> Result<&'a Zone, Refusal> {
    match (params.get("NetworkInterfaceId"), params.get("InstanceId")) {
        (Some(eni), None) => state.eni(eni),
        (None, Some(instance)) => {
            let zone = state.spec.zones.iter().find(|zone| zone.instance == instance);
            state.eni(&zone.ok_or_else(|| Refusal::NoInstance(instance.into()))?.eni)
        }
        (Some(_), Some(_)) => {
            Err(Refusal::BadCombination("Specify either an instance id or a network interface id"))
        }
        (None, None) => Err(Refusal::Missing("NetworkInterfaceId")),
    }
}

fn private_ip(params: &Params) -> Result<Option<Ipv4Addr>, Refusal> {
    let Some(text) = params.get("PrivateIpAddress") else { return Ok(None) };
    let invalid = |_| Refusal::BadValue(format!("Value ({text}) for parameter privateIpAddress is invalid."));
    text.parse().map(Some).map_err(invalid)
}
