//! The relay's two traffic filters (tc-u32(8)). They are not part of the nftables ruleset, so saving or flushing the
//! ruleset does not affect them.

use std::net::IpAddr;

use rtnetlink::packet_route::RouteNetlinkMessage as Message;
use rtnetlink::packet_route::tc::{
    TcAction, TcActionAttribute, TcActionGeneric, TcActionMirror, TcActionMirrorOption, TcActionOption,
    TcActionType, TcAttribute, TcFilterU32, TcFilterU32Option, TcHandle, TcMessage, TcMirror,
    TcMirrorActionType, TcOption, TcU32Key, TcU32Selector, TcU32SelectorFlags,
};

use super::RelayError;
use super::device::{MacAddress, VxlanDevice, request};
use vipd_model::Vip;
use vipd_net::request::{NetlinkHandle, ask, find_interface, list_links};

/// ETH_P_ALL (linux/if_ether.h), in network byte order.
const EVERY_PROTOCOL: u16 = 3_u16.to_be();

/// The two hooks of the `clsact` queueing discipline that filters attach to.
const INGRESS: TcHandle = TcHandle::new(0xffff, TcHandle::MIN_INGRESS);
const EGRESS: TcHandle = TcHandle::new(0xffff, TcHandle::MIN_EGRESS);

/// Matches the reset that the kernel sends for an unknown connection. The value is the fourth 32-bit word of the TCP
/// header: no options, only the RST flag, and a window of 0.
const UNAPPROVED_RESET: u32 = 0x5004_0000;

/// Redirects frames from the tunnel so that they appear to arrive on `interface`. The firewall, the reverse path filter
/// and HAProxy's `bind` then treat a forwarded packet like any other.
pub(super) async fn deliver_on(interface: &str, device: &VxlanDevice) -> Result<(), RelayError> {
    let target = ask(|handle| async move { find_interface(&handle, interface).await }).await?;
    // Match the frame's destination MAC address. A u32 offset is relative to the IP header, and must be a multiple of
    // four.
    let MacAddress([a, b, c, d, e, f]) = device.mac;
    let keys = vec![
        key(-16, 0xffff, u32::from_be_bytes([0, 0, a, b])),
        key(-12, u32::MAX, u32::from_be_bytes([c, d, e, f])),
    ];
    let filter = filter(keys, TcMirrorActionType::IngressRedir, target);
    replace(device.index, INGRESS, device.port, vec![filter]).await
}

/// Installs a filter that discards outgoing TCP resets from a VIP unless the nftables rules have approved them. The
/// filter protects forwarded connections after `nft flush ruleset`. Without it, the kernel would answer their packets
/// with resets until the rules are restored. To discard a reset, the filter redirects it to the VXLAN device. The
/// device drops the frame, because the destination MAC address belongs to no member.
pub(super) async fn guard_resets(
    interface: &str,
    device: &VxlanDevice,
    vips: &[Vip],
) -> Result<(), RelayError> {
    let index = ask(|handle| async move { find_interface(&handle, interface).await }).await?;
    let of_vip = |vip: &Vip| filter(reset_from(vip.ip()), TcMirrorActionType::EgressRedir, device.index);
    replace(index, EGRESS, device.port, vips.iter().map(of_vip).collect()).await
}

/// Removes the filters of [`guard_resets`] from every interface. Also removes the `clsact` qdisc if that leaves it
/// empty. On the interfaces in `guarded`, an empty `clsact` is removed even if the filters are already gone.
pub(super) async fn remove_guards(port: u16, guarded: &[String]) -> Result<(), RelayError> {
    for link in ask(|handle| async move { list_links(&handle).await }).await? {
        request("removing the forwarding traffic filter", async |handle| {
            if delete(&handle, link.index, EGRESS, port).await.is_err() && !guarded.contains(&link.name) {
                return Ok(());
            }
            if !has_filters(&handle, link.index, INGRESS).await?
                && !has_filters(&handle, link.index, EGRESS).await?
            {
                // Ignore errors, because the qdisc may not exist.
                let _ = handle.change(Message::DelQdisc(clsact(link.index))).await;
            }
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn has_filters(handle: &NetlinkHandle, index: u32, place: TcHandle) -> Result<bool, rtnetlink::Error> {
    let mut wanted = TcMessage::with_index(index.cast_signed());
    wanted.header.parent = place;
    Ok(!handle.dump(Message::GetFilter(wanted)).await?.is_empty())
}

/// The u32 keys that match an unapproved reset from `vip`. The first key rules out almost every packet.
fn reset_from(vip: IpAddr) -> Vec<TcU32Key> {
    match vip {
        IpAddr::V4(ip) => vec![
            key(20 + 12, u32::MAX, UNAPPROVED_RESET),
            key(0, 0xff00_0000, 0x4500_0000),
            key(8, 0x00ff_0000, 6 << 16),
            key(12, u32::MAX, ip.to_bits()),
        ],
        IpAddr::V6(ip) => {
            let header = [
                key(40 + 12, u32::MAX, UNAPPROVED_RESET),
                key(0, 0xf000_0000, 0x6000_0000),
                key(4, 0xff00, 6 << 8),
            ];
            let octets = ip.octets();
            let words = (8..).step_by(4).zip(octets.as_chunks().0);
            header
                .into_iter()
                .chain(words.map(|(offset, word)| key(offset, u32::MAX, u32::from_be_bytes(*word))))
                .collect()
        }
    }
}

/// Replaces the relay's filters on an interface's ingress or egress hook (`place`). The filters use the peer port
/// number as their priority, which distinguishes them from other filters.
async fn replace(
    index: u32,
    place: TcHandle,
    port: u16,
    filters: Vec<Vec<TcAttribute>>,
) -> Result<(), RelayError> {
    let replaced = request("adding the forwarding traffic filter", async |handle| {
        handle.add(Message::NewQdisc(clsact(index))).await?;
        // Ignore errors, because there may be no old filters to delete.
        let _ = delete(&handle, index, place, port).await;
        for attributes in filters {
            let mut message = filter_message(index, place, port);
            message.attributes = attributes;
            handle.add(Message::NewFilter(message)).await?;
        }
        Ok(())
    });
    replaced.await.map_err(RelayError::of_filter)
}

async fn delete(
    handle: &NetlinkHandle,
    index: u32,
    place: TcHandle,
    port: u16,
) -> Result<(), rtnetlink::Error> {
    let mut message = filter_message(index, place, port);
    message.attributes = vec![TcAttribute::Kind(TcFilterU32::KIND.to_owned())];
    handle.change(Message::DelFilter(message)).await
}

fn clsact(index: u32) -> TcMessage {
    let mut message = TcMessage::with_index(index.cast_signed());
    message.header.parent = TcHandle::CLSACT;
    message.header.handle = TcHandle::new(0xffff, 0);
    message.attributes = vec![TcAttribute::Kind("clsact".to_owned())];
    message
}

fn filter_message(index: u32, place: TcHandle, priority: u16) -> TcMessage {
    let mut message = TcMessage::with_index(index.cast_signed());
    message.header.parent = place;
    message.header.info = TcHandle::new(priority, EVERY_PROTOCOL).into();
    message
}

fn key(offset: i32, mask: u32, value: u32) -> TcU32Key {
    let mut key = TcU32Key::default();
    key.off = offset;
    key.mask = mask;
    key.val = value;
    key
}

/// `u32 match KEYS action mirred DIRECTION redirect dev TARGET`
fn filter(keys: Vec<TcU32Key>, direction: TcMirrorActionType, target: u32) -> Vec<TcAttribute> {
    let mut selector = TcU32Selector::default();
    selector.flags = TcU32SelectorFlags::Terminal;
    selector.keys = keys;
    let mut generic = TcActionGeneric::default();
    generic.action = TcActionType::Stolen;
    let mirror = TcMirror::new(generic, direction, target);
    let mut action = TcAction::default();
    action.attributes = vec![
        TcActionAttribute::Kind(TcActionMirror::KIND.to_owned()),
        TcActionAttribute::Options(vec![TcActionOption::Mirror(TcActionMirrorOption::Params(mirror))]),
    ];
    let options = [TcFilterU32Option::Selector(selector), TcFilterU32Option::Action(vec![action])];
    vec![
        TcAttribute::Kind(TcFilterU32::KIND.to_owned()),
        TcAttribute::Options(options.map(TcOption::U32).into()),
    ]
}
