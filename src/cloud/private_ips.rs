//! Chooses the secondary addresses on which this member receives the Elastic IPs.
//!
//! The primary address is never chosen. Associating an Elastic IP with it would release the host's own public address,
//! and each move would break the host's connections to EC2.

use std::net::Ipv4Addr;

use vipd_model::EniId;

/// The private IPv4 addresses of an interface.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assigned {
    pub primary: Ipv4Addr,
    pub secondary: Vec<Ipv4Addr>,
}

/// Why an interface cannot receive the Elastic IPs.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct Unfit {
    pub problem: String,
    pub remedy: String,
}

impl Assigned {
    /// Chooses `count` secondary addresses, one per Elastic IP. Prefers `configured`, then `in_use`, and then the
    /// numerically lowest addresses. Keeping `in_use` matters because a change of address would move the Elastic IPs
    /// and reset their connections.
    pub fn choose(
        &self,
        eni: &EniId,
        count: usize,
        configured: &[Ipv4Addr],
        in_use: &[Ipv4Addr],
    ) -> Result<Vec<Ipv4Addr>, Unfit> {
        let assign = format!("aws ec2 assign-private-ip-addresses --network-interface-id {eni}");
        if configured.contains(&self.primary) {
            return Err(Unfit {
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
            return Err(Unfit { problem, remedy: format!("{assign} --private-ip-addresses {ip}") });
        }
        let mut lowest = self.secondary.clone();
        lowest.sort_unstable();
        lowest.truncate(count);
        let is_complete = |choice: &&[Ipv4Addr]| {
            choice.len() == count && choice.iter().all(|ip| self.secondary.contains(ip))
        };
        [configured, in_use, &lowest].into_iter().find(is_complete).map(<[_]>::to_vec).ok_or_else(|| Unfit {
            problem: format!(
                "each Elastic IP needs a secondary address, and {eni} has {} of {count}",
                lowest.len()
            ),
            remedy: format!("{assign} --secondary-private-ip-address-count {}", count - lowest.len()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(secondary: &[u8], configured: &[u8], in_use: &[u8]) -> Result<Vec<u8>, Unfit> {
        let ips = |hosts: &[u8]| hosts.iter().map(|host| Ipv4Addr::new(10, 0, 1, *host)).collect::<Vec<_>>();
        let assigned = Assigned { primary: Ipv4Addr::new(10, 0, 1, 10), secondary: ips(secondary) };
        let chosen = assigned.choose(&"eni-0a".parse().expect("an id"), 2, &ips(configured), &ips(in_use))?;
        Ok(chosen.iter().map(|ip| ip.octets()[3]).collect())
    }

    #[test]
    fn configured_then_used_addresses_are_preferred() {
        assert_eq!(choose(&[30, 9, 20], &[], &[]), Ok(vec![9, 20]));
        assert_eq!(choose(&[30, 9, 20], &[], &[20, 30]), Ok(vec![20, 30]));
        assert_eq!(choose(&[30, 9], &[], &[20, 30]), Ok(vec![9, 30]));
        assert_eq!(choose(&[30, 9, 20], &[30, 9], &[9, 20]), Ok(vec![30, 9]));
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
