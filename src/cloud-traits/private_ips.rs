//! Chooses the secondary addresses on which this member receives the Elastic IPs.
//!
//! The primary address is never chosen. Associating an Elastic IP with it would release the host's own public address,
//! and each move would break the host's connections to EC2.

use std::fmt;
use std::net::Ipv4Addr;

use vipd_model::{AllocationId, EniId};

/// The file in the data directory that lists the [`ElasticIpMapping`]s, one in each line.
pub const PAIRS_FILE: &str = "elastic-ips";

/// An Elastic IP, and the secondary address that vipd has added to an interface of this host for it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ElasticIpMapping {
    pub allocation: AllocationId,
    pub address: Ipv4Addr,
    pub interface: String,
}

impl ElasticIpMapping {
    pub fn parse_all(text: &str) -> Vec<Self> {
        text.lines().filter_map(Self::parse).collect()
    }

    fn parse(line: &str) -> Option<Self> {
        let mut words = line.split(' ');
        Some(Self {
            allocation: words.next()?.parse().ok()?,
            address: words.next()?.parse().ok()?,
            interface: words.next()?.to_owned(),
        })
    }
}

impl fmt::Display for ElasticIpMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.allocation, self.address, self.interface)
    }
}

/// The private IPv4 addresses of an interface.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AssignedPrivateIps {
    pub primary: Ipv4Addr,
    pub secondary: Vec<Ipv4Addr>,
}

/// Why an interface cannot receive the Elastic IPs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct PrivateIpError {
    pub problem: String,
    pub remedy: String,
}

impl AssignedPrivateIps {
    /// Returns a secondary address for each of `allocations`: the `configured` one, or else that of its first entry in
    /// `earlier`, or else the lowest free one. A change of address would move the Elastic IP and reset its connections.
    pub fn choose(
        &self,
        eni: &EniId,
        allocations: &[AllocationId],
        configured: &[Ipv4Addr],
        earlier: &[ElasticIpMapping],
    ) -> Result<Vec<Ipv4Addr>, PrivateIpError> {
        let assign = format!("aws ec2 assign-private-ip-addresses --network-interface-id {eni}");
        if configured.contains(&self.primary) {
            return Err(PrivateIpError {
                problem: format!(
                    "aws.private_ips has {}, the primary address of {eni}, and an Elastic IP there would cut this \
                     host's connections to EC2",
                    self.primary
                ),
                remedy: format!(
                    "name a secondary address, which this assigns: {assign} --secondary-private-ip-address-count 1"
                ),
            });
        }
        if let Some(ip) = configured.iter().find(|ip| !self.secondary.contains(ip)) {
            let problem = format!("aws.private_ips has {ip}, which is not an address of {eni}");
            return Err(PrivateIpError { problem, remedy: format!("{assign} --private-ip-addresses {ip}") });
        }
        let present = self.secondary.len();
        let needed = allocations.len();
        if present < needed {
            return Err(PrivateIpError {
                problem: format!(
                    "each Elastic IP needs a secondary address, and {eni} has {present} of {needed}"
                ),
                remedy: format!("{assign} --secondary-private-ip-address-count {}", needed - present),
            });
        }
        if configured.len() == needed {
            return Ok(configured.to_vec());
        }
        Ok(self.keep_pairs(allocations, earlier))
    }

    fn keep_pairs(&self, allocations: &[AllocationId], earlier: &[ElasticIpMapping]) -> Vec<Ipv4Addr> {
        let mut free = self.secondary.clone();
        // An Elastic IP that has left the list may still be associated with its address, so that one comes last.
        free.sort_by_key(|address| (earlier.iter().any(|pair| pair.address == *address), *address));
        let mut kept = Vec::new();
        for allocation in allocations {
            let pair = earlier.iter().find(|pair| pair.allocation == *allocation);
            let place = pair.and_then(|pair| free.iter().position(|address| *address == pair.address));
            kept.push(place.map(|place| free.remove(place)));
        }
        let mut free = free.into_iter();
        kept.into_iter().filter_map(|address| address.or_else(|| free.next())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chooses the addresses for `eipalloc-2` and `eipalloc-3`. Each number is the last byte of an address, or the end of an id.
    fn choose(secondary: &[u8], configured: &[u8], earlier: &[(u8, u8)]) -> Result<Vec<u8>, PrivateIpError> {
        let ips = |hosts: &[u8]| hosts.iter().map(|host| Ipv4Addr::new(10, 0, 1, *host)).collect::<Vec<_>>();
        let assigned = AssignedPrivateIps { primary: Ipv4Addr::new(10, 0, 1, 10), secondary: ips(secondary) };
        let lines = earlier.iter().map(|(id, host)| format!("eipalloc-{id} 10.0.1.{host} lo\n"));
        let earlier = ElasticIpMapping::parse_all(&Vec::from_iter(lines).concat());
        let allocations = ["eipalloc-2", "eipalloc-3"].map(|id| id.parse().expect("an id"));
        let chosen =
            assigned.choose(&"eni-0a".parse().expect("an id"), &allocations, &ips(configured), &earlier)?;
        Ok(chosen.iter().map(|ip| ip.octets()[3]).collect())
    }

    #[test]
    fn configured_then_used_addresses_are_preferred() {
        assert_eq!(choose(&[30, 9, 20], &[], &[]), Ok(vec![9, 20]));
        assert_eq!(choose(&[30, 9, 20], &[30, 9], &[(2, 9), (3, 20)]), Ok(vec![30, 9]));
        assert_eq!(choose(&[30, 9], &[], &[(2, 20), (3, 9)]), Ok(vec![30, 9]), "AWS has taken 20 away");
    }

    #[test]
    fn a_change_of_the_list_leaves_the_other_pairs_alone() {
        assert_eq!(choose(&[30, 9, 20], &[], &[(1, 9), (2, 20), (3, 30)]), Ok(vec![20, 30]));
        assert_eq!(choose(&[20, 9], &[], &[(3, 9)]), Ok(vec![20, 9]));
        assert_eq!(choose(&[30, 9, 20], &[], &[(1, 9), (3, 20)]), Ok(vec![30, 20]));
    }

    #[test]
    fn refusals_name_the_assign_command() {
        for (result, words) in [
            (choose(&[11, 12], &[10, 11], &[]), "the primary address of eni-0a"),
            (choose(&[11, 12], &[11, 13], &[]), "--private-ip-addresses 10.0.1.13"),
            (choose(&[11], &[], &[]), "has 1 of 2"),
        ] {
            let why = result.expect_err(words).to_string();
            assert!(why.contains(words) && why.contains("aws ec2 assign-private-ip-addresses"), "{why}");
        }
    }
}
