//! Sends rtnetlink requests to the kernel. Each request has its own socket and its own timeout.

mod handle;

use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;
use std::time::Duration;

use rtnetlink::packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressHeaderFlags, AddressMessage, AddressScope,
};
use rtnetlink::packet_route::link::{LinkAttribute, LinkExtMask, LinkInfo, LinkMessage};
use rtnetlink::packet_route::route::{RouteHeader, RouteMessage, RouteProtocol, RouteType};
use rtnetlink::packet_route::rule::{RuleAction, RuleMessage};
use rtnetlink::packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use rtnetlink::{AddressMessageBuilder, RouteMessageBuilder, RuleMessageBuilder};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

pub use self::handle::NetlinkHandle;
use super::IpFamily;
use super::NetlinkError;
use super::error::{NetlinkOperation, is_absent, is_there};
use super::loops::{BlackholeRule, NetworkLink};
use vipd_model::Vip;
use vipd_runtime::fault;

/// The timeout for a netlink request. The kernel answers within microseconds, unless another process holds its RTNL
/// lock. One second is therefore ample, yet short enough for the engine to decide again on its next tick. A request may
/// still take effect after this timeout.
const NETLINK_TIMEOUT: Duration = Duration::from_secs(1);

/// A lifetime that never ends (INFINITY_LIFE_TIME in net/addrconf.h).
pub const FOREVER: u32 = u32::MAX;

/// The thread that sends the requests. The kernel executes a request within `sendmsg`, and waits there for the RTNL
/// lock even if the socket is non-blocking. Blocking the main thread there would stop the heartbeats. Using a single
/// thread keeps the requests in order: a request that has missed its deadline takes effect before any later one.
static SENDER: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(1).thread_name("netlink").enable_io().build()
});

/// Runs `work` on a new netlink socket, for at most `NETLINK_TIMEOUT`. Opening a socket takes only a few microseconds.
/// With a shared socket we would have to track responses that never arrived, and reopen the socket when it breaks.
pub async fn ask<T, F>(work: impl FnOnce(NetlinkHandle) -> F) -> Result<T, NetlinkError>
where
    F: Future<Output = Result<T, NetlinkError>>,
{
    let sender = SENDER.as_ref().map_err(|error| NetlinkError::Socket(error.kind().into()))?;
    // `_unasked` keeps the connection open after `work` has dropped the handle.
    let (connection, handle, _unasked) = {
        let _on_its_reactor = sender.enter();
        NetlinkHandle::open().map_err(NetlinkError::Socket)?
    };
    let send = async {
        fault!("net.send");
        // The waiting request gets the same error.
        let _ = connection.await;
    };
    // Dropping the `JoinSet` aborts the task, which discards any unsent requests.
    let mut sending = JoinSet::new();
    sending.spawn_on(send, sender.handle());
    let asked = async {
        tokio::select! {
            biased;
            answer = work(handle) => answer,
            _ = sending.join_next() => Err(NetlinkError::Closed),
        }
    };
    tokio::time::timeout(NETLINK_TIMEOUT, asked).await.unwrap_or(Err(NetlinkError::Timeout(NETLINK_TIMEOUT)))
}

/// The interface's index. The name is looked up for each request, because an interface can be deleted and created again
/// under the same name.
pub async fn find_interface(handle: &NetlinkHandle, name: &str) -> Result<u32, NetlinkError> {
    let mut wanted = without_statistics();
    wanted.attributes.push(LinkAttribute::IfName(name.to_owned()));
    match handle
        .get(Message::GetLink(wanted))
        .await
        .map_err(|e| NetlinkOperation::FindInterface(name).failed(e))?
    {
        Some(Message::NewLink(link)) => Ok(link.header.index),
        _ => Err(NetlinkError::NoInterface(name.to_owned())),
    }
}

fn without_statistics() -> LinkMessage {
    let mut link = LinkMessage::default();
    link.attributes.push(LinkAttribute::ExtMask(LinkExtMask::SkipStats));
    link
}

/// Returns the kernel's address entries for `vips` on interface `index`. The prefix length is ignored, because it does
/// not affect whether the kernel accepts packets for the address.
pub async fn list(
    handle: &NetlinkHandle,
    index: u32,
    vips: &[Vip],
) -> Result<Vec<(Vip, AddressMessage)>, NetlinkError> {
    let mut found = Vec::new();
    for message in addresses(handle, index).await? {
        let Some(ip) = local(&message) else { continue };
        if let Some(vip) = vips.iter().find(|vip| vip.ip() == ip) {
            found.push((*vip, message));
        }
    }
    Ok(found)
}

/// The addresses of global scope on the interface with this index.
pub async fn list_global(handle: &NetlinkHandle, index: u32) -> Result<Vec<IpAddr>, NetlinkError> {
    let all = addresses(handle, index).await?;
    Ok(all
        .iter()
        .filter(|message| message.header.scope == AddressScope::Universe)
        .filter_map(local)
        .collect())
}

async fn addresses(handle: &NetlinkHandle, index: u32) -> Result<Vec<AddressMessage>, NetlinkError> {
    let all = handle.dump(Message::GetAddress(AddressMessage::default())).await;
    let all = all.map_err(|e| NetlinkOperation::List.failed(e))?;
    let of_interface = all.into_iter().filter_map(|entry| match entry {
        Message::NewAddress(address) if address.header.index == index => Some(address),
        _ => None,
    });
    Ok(of_interface.collect())
}

/// Returns the local address in `message`. On a point-to-point link IFA_ADDRESS is the other end's address, and
/// IFA_LOCAL is ours (linux/if_addr.h). IPv6 messages usually have no IFA_LOCAL.
fn local(message: &AddressMessage) -> Option<IpAddr> {
    let ranked = message.attributes.iter().filter_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some((0, *ip)),
        AddressAttribute::Address(ip) => Some((1, *ip)),
        _ => None,
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|(_, ip)| ip)
}

/// Returns the remaining lifetime of the address in seconds, or [`FOREVER`] if the address is permanent.
pub fn valid_s(message: &AddressMessage) -> u32 {
    let valid = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::CacheInfo(info) => Some(info.ifa_valid),
        _ => None,
    });
    valid.unwrap_or(FOREVER)
}

/// Adds the address, or renews it if it exists. A `lifetime_s` of 0 makes the address permanent, even if it already
/// exists with a finite lifetime.
pub async fn set(
    handle: &NetlinkHandle,
    index: u32,
    vip: Vip,
    prefix_len: u8,
    interface: &str,
    lifetime_s: u32,
) -> Result<(), NetlinkError> {
    let mut message =
        AddressMessageBuilder::<IpAddr>::new().ifindex(index).address(vip.ip(), prefix_len).build();
    if vip.ip().is_ipv6() {
        // Skip duplicate address detection, which would keep the address unusable for a second (RFC 4862, section 5.4).
        // The VIP is an overlay address that is not part of any link's subnet, so there is no duplicate to detect.
        message.header.flags = AddressHeaderFlags::NoDad;
    }
    let mut lifetime = AddressCacheInfo::default();
    lifetime.ifa_valid = if lifetime_s == 0 { FOREVER } else { lifetime_s };
    // The VIP must not become the source of the host's own connections, because their responses follow it to the next owner.
    // IPv6 avoids a deprecated address as a source (RFC 6724, rule 3), and still accepts connections to it.
    lifetime.ifa_preferred = if vip.ip().is_ipv6() { 0 } else { lifetime.ifa_valid };
    message.attributes.push(AddressAttribute::CacheInfo(lifetime));
    handle
        .replace(Message::NewAddress(message))
        .await
        .map_err(|e| NetlinkOperation::Add(vip, interface).failed(e))
}

/// Whether the kernel delivers packets for `vip` on interface `index` to this host. It refuses the question if it has no
/// route at all.
pub async fn is_local(handle: &NetlinkHandle, index: u32, vip: Vip) -> bool {
    let route = RouteMessageBuilder::<IpAddr>::new().destination_prefix(vip.ip(), vip.prefix_len());
    let found = handle.get(Message::GetRoute(route.output_interface(index).build())).await;
    matches!(found, Ok(Some(Message::NewRoute(route))) if route.header.kind == RouteType::Local)
}

/// Removes an address entry returned by [`list`]. Succeeds if the entry is already gone.
pub async fn remove(handle: &NetlinkHandle, found: AddressMessage) -> Result<(), NetlinkError> {
    match handle.change(Message::DelAddress(found)).await {
        Err(error) if !is_absent(&error) => Err(NetlinkOperation::Remove.failed(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The kernel's entries for all network interfaces.
pub async fn links(handle: &NetlinkHandle) -> Result<Vec<LinkMessage>, rtnetlink::Error> {
    let all = handle.dump(Message::GetLink(without_statistics())).await?;
    Ok(all
        .into_iter()
        .filter_map(|entry| if let Message::NewLink(link) = entry { Some(link) } else { None })
        .collect())
}

/// Lists all network interfaces.
pub async fn list_links(handle: &NetlinkHandle) -> Result<Vec<NetworkLink>, NetlinkError> {
    let mut found = Vec::new();
    for message in links(handle).await.map_err(|e| NetlinkOperation::ListLinks.failed(e))? {
        let mut name = None;
        let mut is_virtual = false;
        for attribute in message.attributes {
            match attribute {
                LinkAttribute::IfName(text) => name = Some(text),
                LinkAttribute::LinkInfo(infos) => {
                    is_virtual = infos.iter().any(|info| matches!(info, LinkInfo::Kind(_)));
                }
                _ => {}
            }
        }
        found.extend(name.map(|name| NetworkLink { index: message.header.index, name, is_virtual }));
    }
    Ok(found)
}

/// Lists the IPv4 and IPv6 routes in all of the kernel's routing tables.
pub async fn list_routes(handle: &NetlinkHandle) -> Result<Vec<RouteMessage>, NetlinkError> {
    let mut found = Vec::new();
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family;
        for entry in handle
            .dump(Message::GetRoute(wanted))
            .await
            .map_err(|e| NetlinkOperation::ListRoutes.failed(e))?
        {
            if let Message::NewRoute(route) = entry {
                found.push(route);
            }
        }
    }
    Ok(found)
}

pub async fn list_rules(handle: &NetlinkHandle, family: IpFamily) -> Result<Vec<RuleMessage>, NetlinkError> {
    let mut wanted = RuleMessage::default();
    wanted.header.family = match family {
        IpFamily::V4 => AddressFamily::Inet,
        IpFamily::V6 => AddressFamily::Inet6,
    };
    let all =
        handle.dump(Message::GetRule(wanted)).await.map_err(|e| NetlinkOperation::ListRules.failed(e))?;
    Ok(all
        .into_iter()
        .filter_map(|entry| if let Message::NewRule(rule) = entry { Some(rule) } else { None })
        .collect())
}

/// Adds a routing rule, like `ip rule add iif DEV to VIP blackhole`. Succeeds if the rule already exists.
pub async fn add_rule(
    handle: &NetlinkHandle,
    rule: &BlackholeRule,
    protocol: RouteProtocol,
) -> Result<(), NetlinkError> {
    let message = RuleMessageBuilder::<IpAddr>::new()
        .destination_prefix(rule.vip.ip(), rule.vip.prefix_len())
        .input_interface(&rule.interface)
        .priority(rule.priority)
        .protocol(protocol)
        .table_id(RouteHeader::RT_TABLE_UNSPEC.into())
        .action(RuleAction::BlackHole);
    match handle.create(Message::NewRule(message.build())).await {
        Err(error) if !is_there(&error) => Err(NetlinkOperation::AddRule.failed(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Removes a rule returned by [`list_rules`]. Succeeds if the rule is already gone.
pub async fn remove_rule(handle: &NetlinkHandle, found: RuleMessage) -> Result<(), NetlinkError> {
    match handle.change(Message::DelRule(found)).await {
        Err(error) if !is_absent(&error) => Err(NetlinkOperation::RemoveRule.failed(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(debug_assertions)]
pub mod fuzz;
