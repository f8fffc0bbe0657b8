//! Checks `vip.elastic_ips` and `aws.private_ips`.

use std::net::Ipv4Addr;

use super::values::ConfigChecker;
use super::{DuplicateValueCheck, inner};
use crate::VipConfig;
use crate::raw::{RawConfig, TomlStringList};
use crate::reason::ConfigMistakeReason;
use vipd_model::AllocationId;
use vipd_model::route::ELASTIC_IPS_MAX;

pub(super) fn allocations(c: &mut ConfigChecker, list: &TomlStringList) -> Vec<AllocationId> {
    let Some(list) = list else { return Vec::new() };
    if list.get_ref().len() > ELASTIC_IPS_MAX {
        c.refuse(
            ConfigMistakeReason::TooManyElasticIps { max: ELASTIC_IPS_MAX },
            vec![(list.span(), "too many")],
        );
    }
    let mut seen = DuplicateValueCheck::new("the Elastic IP");
    let mut allocations = Vec::new();
    for value in list.get_ref() {
        if let Some(id) = c.parsed::<AllocationId>("vip.elastic_ips", value) {
            seen.add(c, id.to_string(), value.span());
            allocations.push(id);
        }
    }
    allocations
}

pub(super) fn private_ips(c: &mut ConfigChecker, list: &TomlStringList) -> Vec<Ipv4Addr> {
    let mut seen = DuplicateValueCheck::new("the private address");
    let mut addresses = Vec::new();
    for value in list.iter().flat_map(|list| list.get_ref()) {
        match value.get_ref().parse::<Ipv4Addr>() {
            Ok(ip) => {
                seen.add(c, ip.to_string(), value.span());
                addresses.push(ip);
            }
            Err(_) => {
                c.refuse(
                    ConfigMistakeReason::PrivateIp { value: value.get_ref().clone() },
                    vec![(value.span(), "this address")],
                );
            }
        }
    }
    addresses
}

/// Checks that `aws.private_ips`, if set, has one address per Elastic IP. They must also be secondary addresses of the
/// host's interface, but that can be checked only at run time.
pub(super) fn enough_private_ips(c: &mut ConfigChecker, raw: &RawConfig, vip: &VipConfig) {
    let Some(list) = inner(&raw.aws).and_then(|aws| aws.private_ips.as_ref()) else { return };
    let private_ips = list.get_ref().len();
    let elastic_ips = vip.elastic_ips.len();
    if private_ips > 0 && private_ips != elastic_ips {
        c.refuse(
            ConfigMistakeReason::PrivateIpCount { private_ips, elastic_ips },
            vec![(list.span(), "these addresses")],
        );
    }
}
