//! The internet gateway: the router translates between Elastic IPs and private addresses, and lets nothing else pass.
//!
//! ```text
//!   internet 192.0.2.10 --- to-internet [ router: 203.0.113.10 <-> 10.0.1.11 ] to-a --- az-a
//! ```
//!
//! The rules rewrite each packet and track no connections. So an open connection breaks when its Elastic IP moves.

use std::fmt::Write as _;
use std::net::Ipv4Addr;

use crate::ns;

/// The gateway's id in EC2's answers.
pub const ID: &str = "igw-0lab";
/// The router's end of the veth to the host `internet`.
pub const PORT: &str = "to-internet";
/// The address of the host `internet`.
pub const INTERNET_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 10);
/// The router's address on that link.
pub const ROUTER_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);

/// An Elastic IP, and the private address that gets its packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Translation {
    pub public_ip: Ipv4Addr,
    pub private_ip: Ipv4Addr,
}

/// The gateway's nftables table, in the namespace of the runtime's threads.
#[derive(Debug, Default)]
pub struct Gateway {
    applied: Option<Vec<Translation>>,
}

impl Gateway {
    /// Makes the router translate exactly these addresses. It runs nft only if they have changed.
    pub async fn translate(&mut self, wanted: Vec<Translation>) -> anyhow::Result<()> {
        if self.applied.as_ref() != Some(&wanted) {
            let rules = ruleset(&wanted);
            tokio::task::spawn_blocking(move || ns::nft(&rules)).await??;
            self.applied = Some(wanted);
        }
        Ok(())
    }
}

/// Builds the ruleset. Inbound packets are translated before the `forward` hook and outbound ones after it, so cuts and
/// the source/dest check see private addresses.
fn ruleset(translations: &[Translation]) -> String {
    let (mut inbound, mut outbound) = (String::new(), String::new());
    for Translation { public_ip, private_ip } in translations {
        let _ = writeln!(inbound, "ip daddr {public_ip} ip daddr set {private_ip} accept");
        let _ = writeln!(outbound, "ip saddr {private_ip} ip saddr set {public_ip} accept");
    }
    let chain = |hook: &str, interface: &str, rules: &str| {
        format!(
            "chain {hook} {{\ntype filter hook {hook} priority 0; policy drop;\n{interface} != \"{PORT}\" accept\n{rules}}}\n"
        )
    };
    format!(
        "table inet gateway {{}}\nflush table inet gateway\ntable inet gateway {{\n{}{}}}\n",
        chain("prerouting", "iifname", &inbound),
        chain("postrouting", "oifname", &outbound)
    )
}
