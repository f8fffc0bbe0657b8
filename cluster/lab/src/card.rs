//! Makes the members' links deliver packets in batches, as network cards do.
//!
//! A plain veth delivers each packet on its own. A network card is polled, and all packets of one poll pass a netfilter
//! hook before the first of them reaches its socket. So on real hosts a rule cannot assume that the previous packet has
//! been processed.
//!
//! A veth is polled if it has GRO and its peer has no TSO. The lab sets these features through ethtool's netlink
//! interface (linux/ethtool_netlink.h), so that it does not need the ethtool program.

use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context, ensure};
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_REQUEST};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketType, netlink};

use crate::ns;
use crate::spec::{LINK, Zone};

/// The time between two polls while packets keep coming. The first packet after a pause is delivered at once.
const POLL_INTERVAL: Duration = Duration::from_micros(50);
/// After this many empty polls, the link waits for the next packet.
const EMPTY_POLLS: u32 = 2;

const NLMSG_ERROR: u16 = 2;
const GENL_ID_CTRL: u16 = 0x10;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const ETHTOOL_MSG_FEATURES_SET: u8 = 12;
const ETHTOOL_A_FEATURES_HEADER: u16 = 1;
const ETHTOOL_A_FEATURES_WANTED: u16 = 3;
const ETHTOOL_A_HEADER_DEV_NAME: u16 = 2;
const ETHTOOL_A_BITSET_BITS: u16 = 3;
const ETHTOOL_A_BITSET_BITS_BIT: u16 = 1;
const ETHTOOL_A_BITSET_BIT_NAME: u16 = 2;
const ETHTOOL_A_BITSET_BIT_VALUE: u16 = 3;
const NLA_F_NESTED: u16 = 1 << 15;
/// The length of the netlink header. `BOTH_HEADERS` adds the header of generic netlink.
const NETLINK_HEADER: usize = 16;
const BOTH_HEADERS: usize = NETLINK_HEADER + 4;

/// Makes the member receive in batches.
pub fn deliver_in_batches(router: &str, zone: &Zone) -> anyhow::Result<()> {
    ns::within(router, || {
        set_feature(&zone.port, "tx-tcp-segmentation", false)?;
        set_feature(&zone.port, "tx-tcp6-segmentation", false)
    })?;
    ns::within(&zone.ns, || set_feature(LINK, "rx-gro", true))?;
    // Skip the polling settings in a user namespace, where the kernel refuses them. A batch then has only the packets
    // that arrived during a poll.
    if ns::is_in_user_namespace() {
        return Ok(());
    }
    ns::sysfs(&zone.ns, &format!("class/net/{LINK}/gro_flush_timeout"), POLL_INTERVAL.as_nanos())?;
    ns::sysfs(&zone.ns, &format!("class/net/{LINK}/napi_defer_hard_irqs"), EMPTY_POLLS)
}

/// Does the same as `ethtool -K DEVICE FEATURE on|off`, in the calling thread's namespace.
pub fn set_feature(device: &str, feature: &str, is_on: bool) -> anyhow::Result<()> {
    let socket = rustix::net::socket(AddressFamily::NETLINK, SocketType::RAW, Some(netlink::GENERIC))?;
    let mut bit = text(ETHTOOL_A_BITSET_BIT_NAME, feature);
    if is_on {
        bit.extend(attribute(ETHTOOL_A_BITSET_BIT_VALUE, &[]));
    }
    let bits = nested(ETHTOOL_A_BITSET_BITS, &nested(ETHTOOL_A_BITSET_BITS_BIT, &bit));
    let header = nested(ETHTOOL_A_FEATURES_HEADER, &text(ETHTOOL_A_HEADER_DEV_NAME, device));
    let attributes = [header, nested(ETHTOOL_A_FEATURES_WANTED, &bits)].concat();
    let family = ethtool_family(&socket).context("the kernel lacks CONFIG_ETHTOOL_NETLINK")?;
    request(&socket, family, ETHTOOL_MSG_FEATURES_SET, &attributes)
        .with_context(|| format!("cannot switch {feature} of {device}"))?;
    Ok(())
}

fn ethtool_family(socket: &OwnedFd) -> anyhow::Result<u16> {
    let response =
        request(socket, GENL_ID_CTRL, CTRL_CMD_GETFAMILY, &text(CTRL_ATTR_FAMILY_NAME, "ethtool"))?;
    let mut at = 0;
    while u16::from_ne_bytes(bytes_at(&response, at + 2)?) != CTRL_ATTR_FAMILY_ID {
        at += usize::from(u16::from_ne_bytes(bytes_at(&response, at)?)).next_multiple_of(4);
    }
    Ok(u16::from_ne_bytes(bytes_at(&response, at + 4)?))
}

/// Sends one request, and waits for its acknowledgement. Returns the attributes of the response.
fn request(socket: &OwnedFd, family: u16, command: u8, attributes: &[u8]) -> anyhow::Result<Vec<u8>> {
    let length = u32::try_from(BOTH_HEADERS + attributes.len())?;
    let (flags, sequence_and_port, version) = (NLM_F_REQUEST | NLM_F_ACK, [0; 8], 1);
    let header = [&length.to_ne_bytes()[..], &family.to_ne_bytes(), &flags.to_ne_bytes(), &sequence_and_port];
    let message = [&header.concat()[..], &[command, version, 0, 0], attributes].concat();
    rustix::net::send(socket, &message, SendFlags::empty())?;
    let (mut buffer, mut response) = ([0; 8192], Vec::new());
    loop {
        let (length, _) = rustix::net::recv(socket, &mut buffer, RecvFlags::empty())?;
        if u16::from_ne_bytes(bytes_at(&buffer, 4)?) == NLMSG_ERROR {
            let code = i32::from_ne_bytes(bytes_at(&buffer, NETLINK_HEADER)?);
            ensure!(code == 0, std::io::Error::from_raw_os_error(-code));
            return Ok(response);
        }
        response = buffer[BOTH_HEADERS..length].to_vec();
    }
}

fn bytes_at<const N: usize>(message: &[u8], at: usize) -> anyhow::Result<[u8; N]> {
    message.get(at..).and_then(<[u8]>::first_chunk).copied().context("the kernel's response is too short")
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&(4 + value.len() as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn nested(kind: u16, attributes: &[u8]) -> Vec<u8> {
    attribute(kind | NLA_F_NESTED, attributes)
}

fn text(kind: u16, text: &str) -> Vec<u8> {
    attribute(kind, format!("{text}\0").as_bytes())
}
