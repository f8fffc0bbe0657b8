//! Implements the actions of EC2's API. Each takes query parameters and returns XML.

use std::collections::BTreeSet;

use super::params::Params;
use super::state::{Entry, Mode, State};
use super::xml::Xml;
use super::{Refusal, address_api, subnets};
use crate::gateway;
use crate::spec::{ACCOUNT, VPC_CIDR, VPC_CIDR_V6, VPC_ID, Zone};

/// The supported actions and their parameters. `tests/model.rs` checks them against the published model of EC2's API.
pub const ACTIONS: [(&str, &[&str]); 11] = [
    ("DescribeRouteTables", &["DryRun", "Filter", "MaxResults", "NextToken", "RouteTableId"]),
    ("DescribeNetworkInterfaces", &["DryRun", "Filter", "MaxResults", "NetworkInterfaceId", "NextToken"]),
    ("DescribeVpcs", &["DryRun", "Filter", "VpcId"]),
    ("DescribeSubnets", &["DryRun", "Filter", "MaxResults", "NextToken", "SubnetId"]),
    ("ReplaceRoute", ROUTE),
    ("CreateRoute", ROUTE),
    ("DeleteRoute", &["DestinationCidrBlock", "DestinationIpv6CidrBlock", "DryRun", "RouteTableId"]),
    ("ModifyNetworkInterfaceAttribute", &["DryRun", "NetworkInterfaceId", "SourceDestCheck"]),
    ("DescribeAddresses", &["AllocationId", "DryRun", "Filter"]),
    (
        "AssociateAddress",
        &[
            "AllocationId",
            "AllowReassociation",
            "DryRun",
            "InstanceId",
            "NetworkInterfaceId",
            "PrivateIpAddress",
        ],
    ),
    ("DisassociateAddress", &["AssociationId", "DryRun"]),
];

const ROUTE: &[&str] =
    &["DestinationCidrBlock", "DestinationIpv6CidrBlock", "DryRun", "NetworkInterfaceId", "RouteTableId"];

/// Executes an action now. Reads show the state as it was at `read_at_ns`.
pub async fn execute(
    state: &mut State,
    params: &Params,
    now_ns: u64,
    read_at_ns: u64,
) -> Result<Xml, Refusal> {
    let action = params.get("Action").ok_or(Refusal::NoAction)?;
    let known = ACTIONS.iter().find(|(name, _)| *name == action);
    let (_, known) = known.ok_or_else(|| Refusal::BadAction(action.into()))?;
    if let Some(unknown) = params.names().find(|name| !known.contains(name)) {
        return Err(Refusal::Unknown(unknown.into()));
    }
    match action {
        "DescribeRouteTables" => route_tables(state, params, read_at_ns),
        "DescribeNetworkInterfaces" => interfaces(state, params, read_at_ns),
        "DescribeVpcs" => Ok(vpcs()),
        "DescribeSubnets" => subnets::describe(&state.spec, params),
        "ReplaceRoute" => change(state, params, Mode::Replace, now_ns).await,
        "CreateRoute" => change(state, params, Mode::Create, now_ns).await,
        "DeleteRoute" => delete(state, params, now_ns).await,
        "ModifyNetworkInterfaceAttribute" => modify(state, params),
        "DescribeAddresses" => address_api::describe(state, params, read_at_ns),
        "AssociateAddress" => address_api::associate(state, params, now_ns).await,
        "DisassociateAddress" => address_api::disassociate(state, params, now_ns).await,
        other => Err(Refusal::BadAction(other.into())),
    }
}

/// Returns one page of the results, and the token for the next page. `MaxResults` must be between 5 and `most`.
pub(super) fn page<T>(
    found: Vec<T>,
    params: &Params,
    ids: &[&str],
    most: usize,
) -> Result<(Vec<T>, Option<String>), Refusal> {
    let size = match params.get("MaxResults") {
        None => most,
        Some(_) if !ids.is_empty() => {
            return Err(Refusal::BadCombination(
                "The parameter MaxResults cannot be used with a list of ids in the request",
            ));
        }
        Some(text) => text.parse().ok().filter(|n| (5..=most).contains(n)).ok_or_else(|| {
            Refusal::BadValue(format!(
                "Value ( {text} ) for parameter maxResults is invalid. Expecting a value between 5 and {most}."
            ))
        })?,
    };
    let from = match params.get("NextToken") {
        None => 0,
        Some(token) => token.strip_prefix(TOKEN_PREFIX).and_then(|n| n.parse().ok()).ok_or_else(|| {
            Refusal::BadValue(format!("Value ( {token} ) for parameter nextToken is invalid."))
        })?,
    };
    let more = found.len() > from + size;
    let token = more.then(|| format!("{TOKEN_PREFIX}{}", from + size));
    Ok((found.into_iter().skip(from).take(size).collect(), token))
}

/// The prefix of a pagination token. It looks opaque, because callers must not interpret tokens.
const TOKEN_PREFIX: &str = "eyJ2IjoiMiIsImMiOiJsYWIifQ-";

async fn delete(state: &mut State, params: &Params, now_ns: u64) -> Result<Xml, Refusal> {
    let table = params.require("RouteTableId")?;
    let destination = destination(params)?;
    state.check_route_exists(table, destination)?;
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    state.delete(table, destination, now_ns).await?;
    Ok(done())
}

fn destination(params: &Params) -> Result<&str, Refusal> {
    match params.get("DestinationIpv6CidrBlock") {
        Some(v6) => Ok(v6),
        None => params.require("DestinationCidrBlock"),
    }
}

pub(super) fn done() -> Xml {
    let mut xml = Xml::default();
    xml.text("return", "true");
    xml
}

async fn change(state: &mut State, params: &Params, mode: Mode, now_ns: u64) -> Result<Xml, Refusal> {
    let table = params.require("RouteTableId")?;
    let destination = destination(params)?;
    let eni = params.require("NetworkInterfaceId")?;
    if params.flag("DryRun") {
        // EC2 checks ids and permissions before it says that the request would have succeeded.
        state.check(table, destination, eni, mode)?;
        return Err(Refusal::DryRun);
    }
    state.set(table, destination, eni, mode, now_ns).await?;
    Ok(done())
}

fn modify(state: &mut State, params: &Params) -> Result<Xml, Refusal> {
    let eni = params.require("NetworkInterfaceId")?;
    let value = params.require("SourceDestCheck.Value")?;
    state.eni(eni)?;
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    state.set_checked(eni, value.eq_ignore_ascii_case("true"))?;
    Ok(done())
}

pub(super) fn bad_filter(name: &str) -> Refusal {
    Refusal::BadValue(format!("The filter '{name}' is invalid"))
}

fn route_tables(state: &State, params: &Params, read_at_ns: u64) -> Result<Xml, Refusal> {
    let ids = params.list("RouteTableId");
    if let Some(unknown) = ids.iter().find(|id| !state.spec.tables.iter().any(|t| t.id == **id)) {
        return Err(Refusal::NoTable((*unknown).into()));
    }
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    let filters = params.filters();
    let mut chosen = Vec::new();
    for table in &state.spec.tables {
        let mut fits = ids.is_empty() || ids.contains(&table.id.as_str());
        for (name, values) in &filters {
            fits &= match *name {
                "route-table-id" => values.contains(&table.id.as_str()),
                "vpc-id" => values.contains(&VPC_ID),
                tag => {
                    let key = tag.strip_prefix("tag:").ok_or_else(|| bad_filter(tag))?;
                    state.tags(&table.id).iter().any(|(k, v)| k == key && values.contains(&v.as_str()))
                }
            };
        }
        if fits {
            chosen.push(table);
        }
    }
    let (chosen, token) = page(chosen, params, &ids, 100)?;
    let entries = state.entries(read_at_ns);
    let mut xml = Xml::default();
    xml.items("routeTableSet", chosen, |xml, table| {
        xml.text("routeTableId", &table.id).text("vpcId", VPC_ID).text("ownerId", ACCOUNT);
        xml.nest("routeSet", |xml| {
            xml.nest("item", |xml| {
                xml.text("destinationCidrBlock", VPC_CIDR).text("gatewayId", "local");
                xml.text("state", "active").text("origin", "CreateRouteTable");
            });
            xml.nest("item", |xml| {
                xml.text("destinationIpv6CidrBlock", VPC_CIDR_V6).text("gatewayId", "local");
                xml.text("state", "active").text("origin", "CreateRouteTable");
            });
            if state.addresses.has_gateway() {
                xml.nest("item", |xml| {
                    xml.text("destinationCidrBlock", "0.0.0.0/0").text("gatewayId", gateway::ID);
                    xml.text("state", "active").text("origin", "CreateRoute");
                });
            }
            for entry in entries.iter().filter(|e| e.table == table.id) {
                xml.nest("item", |xml| route(state, xml, entry));
            }
            for (destination, by) in state.propagated(&table.id) {
                xml.nest("item", |xml| propagated(xml, destination, by));
            }
        });
        xml.items("associationSet", &table.subnets, |xml, subnet| {
            xml.text("routeTableAssociationId", &subnet.replace("subnet", "rtbassoc"));
            xml.text("routeTableId", &table.id).text("subnetId", subnet).text("main", "false");
        });
        let gateways: BTreeSet<&str> = state.propagated(&table.id).map(|(_, by)| by).collect();
        let gateways = gateways.into_iter().filter(|by| by.starts_with("vgw-"));
        xml.items("propagatingVgwSet", gateways, |xml, id| {
            xml.text("gatewayId", id);
        });
        xml.items("tagSet", state.tags(&table.id), |xml, (key, value)| {
            xml.text("key", &key).text("value", &value);
        });
    });
    if let Some(token) = token {
        xml.text("nextToken", &token);
    }
    Ok(xml)
}

/// Writes a route that a virtual private gateway propagates, or that a VPC Route Server advertises for an ENI.
fn propagated(xml: &mut Xml, destination: &str, by: &str) {
    let v6 = destination.contains(':');
    xml.text(if v6 { "destinationIpv6CidrBlock" } else { "destinationCidrBlock" }, destination);
    let (target, origin) = match by.starts_with("eni-") {
        true => ("networkInterfaceId", "Advertisement"),
        false => ("gatewayId", "EnableVgwRoutePropagation"),
    };
    xml.text(target, by).text("state", "active").text("origin", origin);
}

fn route(state: &State, xml: &mut Xml, entry: &Entry) {
    let v6 = entry.destination.contains(':');
    xml.text(if v6 { "destinationIpv6CidrBlock" } else { "destinationCidrBlock" }, &entry.destination);
    if let Ok(zone) = state.eni(&entry.target) {
        xml.text("instanceId", &zone.instance).text("instanceOwnerId", ACCOUNT);
    }
    xml.text("networkInterfaceId", &entry.target);
    xml.text("state", entry.state).text("origin", "CreateRoute");
}

fn interfaces(state: &State, params: &Params, read_at_ns: u64) -> Result<Xml, Refusal> {
    let ids = params.list("NetworkInterfaceId");
    for id in &ids {
        state.eni(id)?;
    }
    if params.flag("DryRun") {
        return Err(Refusal::DryRun);
    }
    let filters = params.filters();
    let mut chosen = Vec::new();
    for zone in state.spec.zones.iter().filter(|z| state.eni(&z.eni).is_ok()) {
        let mut fits = ids.is_empty() || ids.contains(&zone.eni.as_str());
        for (name, values) in &filters {
            let have = match *name {
                "network-interface-id" => zone.eni.clone(),
                "attachment.instance-id" => zone.instance.clone(),
                "private-ip-address" | "addresses.private-ip-address" => {
                    let mut ips = zone.private_ips().map(|ip| ip.to_string());
                    ips.find(|ip| values.contains(&ip.as_str())).unwrap_or_default()
                }
                "mac-address" => zone.mac.clone(),
                "subnet-id" => zone.subnet.clone(),
                "availability-zone" => zone.zone.clone(),
                "vpc-id" => VPC_ID.into(),
                "status" => "in-use".into(),
                other => return Err(bad_filter(other)),
            };
            fits &= values.contains(&have.as_str());
        }
        if fits {
            chosen.push(zone);
        }
    }
    let (chosen, token) = page(chosen, params, &ids, 1000)?;
    let mut xml = Xml::default();
    xml.items("networkInterfaceSet", chosen, |xml, zone| interface(state, xml, zone, read_at_ns));
    if let Some(token) = token {
        xml.text("nextToken", &token);
    }
    Ok(xml)
}

fn interface(state: &State, xml: &mut Xml, zone: &Zone, read_at_ns: u64) {
    let ip = zone.ip.to_string();
    let checked = if state.checked.contains(&zone.eni) { "true" } else { "false" };
    xml.text("networkInterfaceId", &zone.eni).text("subnetId", &zone.subnet).text("vpcId", VPC_ID);
    xml.text("availabilityZone", &zone.zone).text("description", "").text("ownerId", ACCOUNT);
    xml.text("requesterManaged", "false").text("status", "in-use").text("macAddress", &zone.mac);
    xml.text("privateIpAddress", &ip).text("sourceDestCheck", checked);
    xml.nest("groupSet", |_| {});
    xml.nest("attachment", |xml| {
        xml.text("attachmentId", &zone.eni.replace("eni-", "eni-attach-")).text("instanceId", &zone.instance);
        xml.text("instanceOwnerId", ACCOUNT).text("deviceIndex", "0").text("status", "attached");
        xml.text("deleteOnTermination", "true");
    });
    xml.nest("tagSet", |_| {});
    address_api::association(&state.addresses, xml, zone.ip, read_at_ns);
    xml.items("privateIpAddressesSet", zone.private_ips(), |xml, ip| {
        xml.text("privateIpAddress", &ip.to_string()).text("primary", &(ip == zone.ip).to_string());
        address_api::association(&state.addresses, xml, ip, read_at_ns);
    });
    xml.nest("ipv6AddressesSet", |_| {});
    xml.text("interfaceType", "interface");
}

fn vpcs() -> Xml {
    let mut xml = Xml::default();
    xml.items("vpcSet", [VPC_ID], |xml, id| {
        xml.text("vpcId", id).text("ownerId", ACCOUNT).text("state", "available").text("cidrBlock", VPC_CIDR);
        xml.items("cidrBlockAssociationSet", [VPC_CIDR], |xml, cidr| {
            xml.text("cidrBlock", cidr).text("associationId", "vpc-cidr-assoc-0lab");
            xml.nest("cidrBlockState", |xml| {
                xml.text("state", "associated");
            });
        });
        xml.text("instanceTenancy", "default").text("isDefault", "false");
    });
    xml
}
