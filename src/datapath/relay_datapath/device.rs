//! The VXLAN device, which carries packets between the members over UDP.
//!
//! To send a packet to a member, the rules route it to that member's *gateway*. The gateway is a dummy address that
//! exists only as a route and a neighbour entry on this device. The neighbour entry holds the member's MAC address,
//! which is derived from the member's name. The device sends frames for that MAC address to the member's host.
//!
//! The device accepts only frames addressed to its own random MAC address. The [`rules`](super::rules) write that
//! address into the frames that come from members. If the rules are missing, the device therefore accepts nothing.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use rtnetlink::packet_route::link::{
    AfSpecInet, AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InetDevConfRequest, InfoData, InfoVxlan,
    LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use rtnetlink::packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use rtnetlink::packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteMetric, RouteMetricLock, RouteScope,
};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rtnetlink::{LinkUnspec, LinkVxlan, NeighbourMessageBuilder, RouteMessageBuilder};

use super::{IpFamily, RelayError, RelayPeer};
use vipd_model::Name;
use vipd_net::request::{NetlinkHandle, ask, find_interface, links, list_routes};

/// The VXLAN network identifier (VNI). All groups use the same VNI, and are distinguished by their UDP ports.
pub(super) const NETWORK: u32 = 77;

/// The prefix of the device's alias, as shown by `ip link`. The cluster name is appended to it.
const ALIAS: &str = "vipd of cluster ";

/// Large enough for any packet. If an encapsulated packet exceeds the path MTU, the kernel fragments the outer packet.
const DEVICE_MTU: u32 = 65_000;

/// The combined size of the VXLAN header, the UDP header and the inner Ethernet header.
const TUNNEL: u32 = 8 + 8 + 14;
const IPV4: u32 = 20;
const IPV6: u32 = 40;
const TCP: u32 = 20;

/// The minimum MTU of IPv6 (RFC 8200, section 5). In practice, IPv4 hosts also accept packets of this size.
const SMALLEST_MTU: u32 = 1280;

/// The largest TCP segments that fit through the tunnel in one packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MaxSegmentSizes {
    pub(super) v4: u32,
    pub(super) v6: u32,
}

/// A MAC address. The addresses that this module generates are unicast and locally administered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MacAddress(pub(super) [u8; 6]);

impl MacAddress {
    /// Derives a member's MAC address from a hash of its name. All members and all vipd versions compute the same
    /// address.
    pub(super) fn of(member: &Name) -> Self {
        let [a, b, c, d, e, f, ..] = hash(member.as_str()).to_be_bytes();
        Self([(a & 0xfc) | 0x02, b, c, d, e, f])
    }

    /// Builds a MAC address from four random bytes. The result has the same checksum as `self`, so it can replace
    /// `self` in a packet without invalidating the packet's checksum.
    fn replacement(self, [a, b, c, d]: [u8; 4]) -> Self {
        let random = [(a & 0xfc) | 0x02, b, c, d];
        let [e, f] = sum(&[&self.0[..], &random.map(|byte| !byte)].concat()).to_be_bytes();
        Self([(a & 0xfc) | 0x02, b, c, d, e, f])
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

impl fmt::LowerHex for MacAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)).fmt(f)
    }
}

/// The ones' complement sum of 16-bit words (RFC 1071).
pub(super) fn sum(bytes: &[u8]) -> u16 {
    bytes.as_chunks().0.iter().fold(0, |sum: u16, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

pub(super) fn name(port: u16) -> String {
    format!("vipd{port}")
}

/// Returns the gateway address for `member`. The address is derived from the name, so it does not change when other
/// members join or leave. It is in a range that no network uses: 240.0.0.0/5 (RFC 1112) or 100::/64 (RFC 6666).
pub(super) fn gateway(port: u16, family: IpFamily, member: &Name) -> IpAddr {
    let [a, b, c, d, ..] = hash(&format!("{member}:{port}")).to_le_bytes();
    match family {
        IpFamily::V4 => Ipv4Addr::new(240 | (d & 7), c, b, a).into(),
        IpFamily::V6 => {
            Ipv6Addr::new(0x100, 0, 0, 0, 0, port, u16::from_be_bytes([d, c]), u16::from_be_bytes([b, a]))
                .into()
        }
    }
}

/// Returns the gateway to which `route` leads, or `None` if its destination is outside the ranges of [`gateway`].
fn gateway_of(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) if matches!(ip.octets(), [240..=247, ..]) => {
            Some((*ip).into())
        }
        RouteAttribute::Destination(RouteAddress::Inet6(ip))
            if matches!(ip.segments(), [0x100, 0, 0, 0, ..]) =>
        {
            Some((*ip).into())
        }
        _ => None,
    })
}

/// FNV-1a
fn hash(text: &str) -> u64 {
    let mix = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
}

/// The state of the VXLAN device, as read from the kernel.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct VxlanDevice {
    pub(super) index: u32,
    pub(super) port: u16,
    pub(super) cluster: String,
    pub(super) mac: MacAddress,
    source: Option<IpAddr>,
    is_up: bool,
    /// The number of routes through this device.
    routes: usize,
}

/// All devices that vipd has made on this host.
pub(super) async fn all() -> Result<Vec<VxlanDevice>, RelayError> {
    let routes = ask(|handle| async move { list_routes(&handle).await }).await?;
    let links = request("listing the interfaces", async |handle| links(&handle).await);
    let with_routes =
        |device: VxlanDevice| VxlanDevice { routes: routes_through(&routes, device.index).count(), ..device };
    Ok(links.await?.iter().filter_map(read_device).map(with_routes).collect())
}

pub(super) async fn find(port: u16) -> Result<Option<VxlanDevice>, RelayError> {
    Ok(all().await?.into_iter().find(|device| device.port == port))
}

fn read_device(link: &LinkMessage) -> Option<VxlanDevice> {
    let mut port = None;
    let mut cluster = None;
    let mut mac = None;
    let mut source = None;
    for attribute in &link.attributes {
        match attribute {
            LinkAttribute::IfName(name) => port = name.strip_prefix("vipd")?.parse().ok(),
            LinkAttribute::IfAlias(alias) => cluster = alias.strip_prefix(ALIAS),
            LinkAttribute::Address(bytes) => mac = bytes.as_slice().try_into().ok().map(MacAddress),
            LinkAttribute::LinkInfo(infos) => source = infos.iter().find_map(read_source),
            _ => {}
        }
    }
    let index = link.header.index;
    let is_up = link.header.flags.contains(LinkFlags::Up);
    Some(VxlanDevice {
        index,
        port: port?,
        cluster: cluster?.to_owned(),
        mac: mac?,
        source,
        is_up,
        routes: 0,
    })
}

fn read_source(info: &LinkInfo) -> Option<IpAddr> {
    let LinkInfo::Data(InfoData::Vxlan(settings)) = info else { return None };
    settings.iter().find_map(|setting| match setting {
        InfoVxlan::Local(ip) => Some((*ip).into()),
        InfoVxlan::Local6(ip) => Some((*ip).into()),
        _ => None,
    })
}

/// Reuses the device left by an earlier vipd process, because it may still be forwarding packets. Creates a new device
/// if no suitable one exists.
pub(super) async fn adopt_or_create(cluster: &Name, own: &RelayPeer) -> Result<VxlanDevice, RelayError> {
    let port = own.address.port();
    let source = source(own);
    let member = MacAddress::of(&own.name);
    if let Some(device) = find(port).await?.filter(|device| device.fits(cluster, source, member)) {
        return Ok(device);
    }
    remove(port).await?;
    let mut random = [0; 4];
    let what = "creating the forwarding VXLAN device";
    getrandom::fill(&mut random)
        .map_err(|error| RelayError::Io { what, source: std::io::Error::other(error) })?;
    let link = LinkVxlan::new(name(port), NETWORK).port(port).learning(false).mtu(DEVICE_MTU);
    let link = link.address(member.replacement(random).0.to_vec());
    let link = match source {
        IpAddr::V4(ip) => link.local(ip),
        IpAddr::V6(ip) => link.local6(ip),
    };
    let settings = LinkUnspec::new_with_name(name(port)).alias(format!("{ALIAS}{cluster}"));
    request(what, async |handle| {
        handle.create(Message::NewLink(link.build())).await?;
        handle.change(Message::SetLink(settings.append_attribute(quiet()).build())).await
    })
    .await?;
    find(port).await?.ok_or_else(|| vipd_net::NetlinkError::NoInterface(name(port)).into())
}

/// Returns link settings that disable address generation, and drop IPv4 packets that arrive in broadcast frames.
/// Broadcast frames would otherwise bypass the admission rules.
fn quiet() -> LinkAttribute {
    let inet = vec![InetDevConfRequest::DropUnicastInL2Multicast(1)];
    let mut settings = vec![AfSpecUnspec::Inet(vec![AfSpecInet::DevConfRequest(inet)])];
    // With `ipv6.disable=1`, the kernel refuses the whole request if it has a setting for IPv6.
    if std::fs::exists("/proc/sys/net/ipv6").unwrap_or(true) {
        settings.push(AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]));
    }
    LinkAttribute::AfSpecUnspec(settings)
}

impl VxlanDevice {
    /// Brings the device up, and adds a gateway for each member in `others` and each IP version in `families`.
    pub(super) async fn connect(
        &self,
        others: &BTreeSet<RelayPeer>,
        families: &BTreeSet<IpFamily>,
    ) -> Result<(), RelayError> {
        let index = self.index;
        request("setting up the forwarding VXLAN device", async |handle| {
            handle.change(Message::SetLink(LinkUnspec::new_with_ifindex(index).up().build())).await?;
            for other in others {
                let entry = neighbour(index, other.address.ip(), MacAddress::of(&other.name))
                    .family(AddressFamily::Bridge)
                    .flags(NeighbourFlags::Own)
                    .append_attribute(NeighbourAttribute::Port(other.address.port()));
                handle.replace(Message::NewNeighbour(entry.build())).await?;
            }
            for family in families {
                for RelayPeer { name, .. } in others {
                    add_gateway(&handle, index, gateway(self.port, *family, name), MacAddress::of(name))
                        .await?;
                }
            }
            Ok(())
        })
        .await
    }

    /// Deletes the gateways and tunnel entries of all members but `others`. It reads them from the kernel, because an
    /// earlier vipd process may have added them.
    pub(super) async fn disconnect_all_but(&self, others: &BTreeSet<RelayPeer>) -> Result<(), RelayError> {
        let routes = ask(|handle| async move { list_routes(&handle).await }).await?;
        let unused: Vec<IpAddr> = routes_through(&routes, self.index)
            .filter_map(gateway_of)
            .filter(|ip| !self.is_gateway_to(others, *ip))
            .collect();
        request("cleaning up the forwarding VXLAN device", async |handle| {
            for gateway in unused {
                handle.change(Message::DelRoute(route_to(self.index, gateway))).await?;
            }
            for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
                let wanted =
                    NeighbourMessageBuilder::new().family(family).state(NeighbourState::empty()).build();
                for entry in handle.dump(Message::GetNeighbour(wanted)).await? {
                    let Message::NewNeighbour(entry) = entry else { continue };
                    if entry.header.ifindex == self.index && is_of_former_member(&entry, others) {
                        handle.change(Message::DelNeighbour(key_of(entry))).await?;
                    }
                }
            }
            Ok(())
        })
        .await
    }

    fn is_gateway_to(&self, members: &BTreeSet<RelayPeer>, ip: IpAddr) -> bool {
        members.iter().any(|member| gateway(self.port, IpFamily::of(ip), &member.name) == ip)
    }

    fn fits(&self, cluster: &Name, source: IpAddr, member: MacAddress) -> bool {
        let has_source = self.source.map_or(source.is_unspecified(), |its| its == source);
        has_source && self.cluster == cluster.as_str() && sum(&self.mac.0) == sum(&member.0)
    }
}

fn routes_through(routes: &[RouteMessage], index: u32) -> impl Iterator<Item = &RouteMessage> {
    routes.iter().filter(move |route| route.attributes.contains(&RouteAttribute::Oif(index)))
}

/// Returns true if `entry` has the MAC address of a member that is not in `others`. The kernel's own entries have
/// multicast addresses.
fn is_of_former_member(entry: &NeighbourMessage, others: &BTreeSet<RelayPeer>) -> bool {
    entry.attributes.iter().any(|attribute| {
        let NeighbourAttribute::LinkLayerAddress(mac) = attribute else { return false };
        mac.first().is_some_and(|first| first & 3 == 2)
            && others.iter().all(|other| *mac != MacAddress::of(&other.name).0)
    })
}

/// Strips `entry` down to what identifies it: the MAC address of a tunnel entry, or the IP address of a neighbour.
fn key_of(mut entry: NeighbourMessage) -> NeighbourMessage {
    let is_tunnel_entry = entry.header.family == AddressFamily::Bridge;
    entry.attributes.retain(|attribute| match attribute {
        NeighbourAttribute::LinkLayerAddress(_) => is_tunnel_entry,
        NeighbourAttribute::Destination(_) => !is_tunnel_entry,
        _ => false,
    });
    entry
}

async fn add_gateway(
    handle: &NetlinkHandle,
    index: u32,
    gateway: IpAddr,
    mac: MacAddress,
) -> Result<(), rtnetlink::Error> {
    handle.replace(Message::NewNeighbour(neighbour(index, gateway, mac).build())).await?;
    handle.replace(Message::NewRoute(route_to(index, gateway))).await
}

fn neighbour(index: u32, ip: IpAddr, mac: MacAddress) -> NeighbourMessageBuilder {
    NeighbourMessageBuilder::new().ifindex(index).destination(ip).link_layer_address(&mac.0)
}

fn route_to(index: u32, gateway: IpAddr) -> RouteMessage {
    let mut route = match gateway {
        IpAddr::V4(ip) => RouteMessageBuilder::<Ipv4Addr>::new_static()
            .destination_prefix(ip, 32)
            .scope(RouteScope::Link)
            .build(),
        IpAddr::V6(ip) => RouteMessageBuilder::<Ipv6Addr>::new_static().destination_prefix(ip, 128).build(),
    };
    // The lock prevents the tunnel from lowering the route's MTU.
    let metrics = vec![RouteMetric::Lock(RouteMetricLock::Mtu)];
    route.attributes.extend([RouteAttribute::Oif(index), RouteAttribute::Metrics(metrics)]);
    route
}

/// Removes the device. Succeeds if it does not exist.
pub(super) async fn remove(port: u16) -> Result<(), RelayError> {
    let name = name(port);
    match ask(|handle| async move { find_interface(&handle, &name).await }).await {
        Ok(index) => {
            request("removing the forwarding VXLAN device", async |handle| {
                handle.change(Message::DelLink(LinkUnspec::new_with_ifindex(index).build())).await
            })
            .await
        }
        Err(vipd_net::NetlinkError::NoInterface(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Runs the netlink requests in `work`, and converts any failure into a `RelayError`.
pub(super) async fn request<T, F>(
    what: &'static str,
    work: impl FnOnce(NetlinkHandle) -> F,
) -> Result<T, RelayError>
where
    F: Future<Output = Result<T, rtnetlink::Error>>,
{
    let outcome = ask(|handle| async move { Ok(work(handle).await) }).await?;
    outcome.map_err(|error| RelayError::of_device(what, error))
}

/// Returns the source address for packets to other members. This is normally the member's own peer address. If the host
/// cannot bind to it, returns the unspecified address, so that the kernel chooses the source.
pub(super) fn source(own: &RelayPeer) -> IpAddr {
    let any = match own.address.ip() {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    UdpSocket::bind((own.address.ip(), 0)).map_or(any, |_| own.address.ip())
}

/// Returns the largest TCP segment sizes that fit through the tunnel. They are based on the smallest known path MTU to
/// any member in `others`.
pub(super) fn segments(own: &RelayPeer, others: &BTreeSet<RelayPeer>) -> MaxSegmentSizes {
    let mtu = others.iter().filter_map(|other| path_mtu(own, other)).min().unwrap_or(1500).max(SMALLEST_MTU);
    let inner = mtu - TUNNEL - if own.address.is_ipv4() { IPV4 } else { IPV6 };
    MaxSegmentSizes { v4: inner - IPV4 - TCP, v6: inner - IPV6 - TCP }
}

fn path_mtu(own: &RelayPeer, other: &RelayPeer) -> Option<u32> {
    let socket = UdpSocket::bind((source(own), 0)).ok()?;
    socket.connect(other.address).ok()?;
    let mtu = if other.address.is_ipv4() {
        rustix::net::sockopt::ip_mtu(&socket)
    } else {
        rustix::net::sockopt::ipv6_mtu(&socket)
    };
    mtu.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_addresses_are_stable_and_distinct() {
        let mac = |name: &str| MacAddress::of(&name.parse().unwrap());
        assert_eq!(mac("a").to_string(), "ae:63:dc:4c:86:01");
        assert_ne!(mac("az-a"), mac("az-b"));
        for name in ["az-a", "az-b", "x"] {
            // The two lowest bits of the first byte mark the address as unicast and locally administered.
            assert_eq!(mac(name).0[0] & 3, 2);
        }
    }

    #[test]
    fn a_replacement_keeps_the_checksum() {
        let mac = MacAddress::of(&"az-a".parse().unwrap());
        for seed in (0..=u32::MAX).step_by(65_521) {
            let other = mac.replacement(seed.to_be_bytes());
            assert_eq!((sum(&other.0), other.0[0] & 3), (sum(&mac.0), 2), "{other}");
        }
    }
}
