//! The entry point of the `netlink` fuzz target (`crate::fuzz`).

use rtnetlink::packet_core::{NetlinkMessage, NetlinkPayload};
use rtnetlink::packet_route::RouteNetlinkMessage;

use super::{local, valid_s};
use crate::error::{NetlinkOperation, is_absent};

/// Interprets one kernel message in the same way as the code that lists, adds and removes addresses.
pub fn netlink(data: &[u8]) {
    let Ok(message) = NetlinkMessage::<RouteNetlinkMessage>::deserialize(data) else { return };
    match message.payload {
        NetlinkPayload::InnerMessage(RouteNetlinkMessage::NewAddress(address)) => {
            let _ = (local(&address), valid_s(&address));
        }
        NetlinkPayload::Error(refusal) => {
            let error = || rtnetlink::Error::NetlinkError(refusal.clone());
            let _: bool = is_absent(&error());
            for asked in
                [NetlinkOperation::List, NetlinkOperation::Remove, NetlinkOperation::FindInterface("lo")]
            {
                drop(asked.failed(error()).to_string());
            }
        }
        _ => {}
    }
}

/// Returns the target, the name and the bytes of each seed. The corpus also contains responses from a real kernel.
pub fn seeds() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    use rtnetlink::packet_core::{Emitable as _, NLM_F_MULTIPART, NetlinkHeader};
    use rtnetlink::packet_route::AddressFamily;
    use rtnetlink::packet_route::address::{AddressAttribute, AddressCacheInfo, AddressMessage};

    let with = |family, len, ip: &str, valid| {
        let mut address = AddressMessage::default();
        (address.header.family, address.header.prefix_len, address.header.index) = (family, len, 1);
        #[allow(clippy::expect_used, reason = "the seeds are literals")]
        let ip = ip.parse().expect("an address");
        let mut lifetime = AddressCacheInfo::default();
        (lifetime.ifa_valid, lifetime.ifa_preferred) = (valid, valid);
        address.attributes = vec![
            AddressAttribute::Address(ip),
            AddressAttribute::Local(ip),
            AddressAttribute::CacheInfo(lifetime),
        ];
        let mut header = NetlinkHeader::default();
        (header.flags, header.sequence_number) = (NLM_F_MULTIPART, 1);
        let message = NetlinkMessage::<RouteNetlinkMessage>::new(
            header,
            RouteNetlinkMessage::NewAddress(address).into(),
        );
        let mut bytes = Vec::new();
        #[allow(clippy::expect_used, reason = "the seeds are literals")]
        message.emit(&mut bytes).expect("a short message");
        bytes
    };
    vec![
        ("netlink", "v4", with(AddressFamily::Inet, 32, "192.168.77.10", u32::MAX)),
        ("netlink", "v4-lifetime", with(AddressFamily::Inet, 32, "192.168.77.10", 3)),
        ("netlink", "v6", with(AddressFamily::Inet6, 128, "fd00:77::10", u32::MAX)),
    ]
}
