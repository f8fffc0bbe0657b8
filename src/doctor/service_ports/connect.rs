//! Connects to the service ports that another member has listed.
//!
//! A member connects only to that member's own address, and to a VIP of its own configuration that the member owns.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;

use super::PORTS_MAX;
use crate::model::Vip;
use crate::proto;
use crate::proto::connect_attempt::Outcome;
use crate::rpc::words::GroupState;

/// The kernel repeats a lost SYN after one second. Listing the ports and connecting must fit into one examination
/// (`rpc/admin_handler.rs`).
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1500);

/// The first 32 bits of the IPv6 addresses of EC2's own services, such as the instance metadata.
const EC2_SERVICES: [u16; 2] = [0xfd00, 0xec2];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Target {
    pub address: SocketAddr,
    pub is_vip: bool,
}

/// Where to connect, to try the ports of `other`. `status` and `vips` are those of the member that connects.
pub fn targets(
    status: &proto::Status,
    vips: &[Vip],
    other: &proto::Member,
    listed: &proto::ServicePorts,
) -> BTreeSet<Target> {
    // A former owner may still have the VIP, and would connect to itself.
    let have_vip =
        status.members.iter().any(|m| m.name == status.seen_by && (m.vip_local || m.has_other_vips));
    let vip_leads_there =
        status.owner.as_ref() == Some(&other.name) && status.state() != GroupState::Moving && !have_vip;
    let mut targets = BTreeSet::new();
    for listed_port in listed.ports.iter().take(PORTS_MAX) {
        let vip = vips.iter().map(|vip| vip.ip()).find(|vip| listed_port.vip.parse() == Ok(*vip));
        let (Some(vip), Ok(port)) = (vip, u16::try_from(listed_port.first)) else { continue };
        let target = |ip, is_vip| Target { address: SocketAddr::new(ip, port), is_vip };
        targets.extend(own_address(other, listed, vip).map(|ip| target(ip, false)));
        targets.extend(vip_leads_there.then(|| target(vip, true)));
    }
    targets
}

/// The member's address of the VIP's IP version: its peer address, or else the one that it has listed.
fn own_address(member: &proto::Member, listed: &proto::ServicePorts, vip: IpAddr) -> Option<IpAddr> {
    let peer = member.peer.parse().ok().map(|peer: SocketAddr| peer.ip());
    let listed = listed.addresses.iter().filter_map(|text| text.parse().ok()).filter(is_of_a_host);
    peer.into_iter().chain(listed).find(|ip| ip.is_ipv4() == vip.is_ipv4())
}

/// Whether another host in a VPC can have the address.
fn is_of_a_host(ip: &IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || ip.is_broadcast(),
        IpAddr::V6(ip) => {
            ip.is_unicast_link_local()
                || ip.to_ipv4_mapped().is_some()
                || ip.segments().starts_with(&EC2_SERVICES)
        }
    };
    !(is_special || ip.is_loopback() || ip.is_unspecified() || ip.is_multicast())
}

/// Connects to all targets at once, and closes each connection without sending anything.
pub async fn attempts(member: String, targets: BTreeSet<Target>) -> Vec<proto::ConnectAttempt> {
    join_all(targets.into_iter().map(|target| attempt(member.clone(), target))).await
}

async fn attempt(member: String, target: Target) -> proto::ConnectAttempt {
    let (outcome, error) =
        match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(target.address)).await {
            Ok(Ok(_)) => (Outcome::Connected, String::new()),
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
                (Outcome::Refused, "refused".to_owned())
            }
            Ok(Err(error)) => (Outcome::Failed, error.kind().to_string()),
            Err(_) => (Outcome::Failed, format!("no response within {} ms", CONNECT_TIMEOUT.as_millis())),
        };
    let address = target.address.to_string();
    proto::ConnectAttempt { member, address, to_vip: target.is_vip, outcome: outcome.into(), error }
}
