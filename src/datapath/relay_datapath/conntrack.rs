//! Counts the connections that reach HAProxy through NAT, for example through a port redirect or into a container. They
//! match no socket on this host, so they are visible only in the conntrack table.

use std::io;
use std::path::Path;

use super::netfilter::{self, NFPROTO_UNSPEC, address, value};
use vipd_model::Vip;

/// Constants from linux/netfilter/nfnetlink_conntrack.h. The message type has the subsystem's ID in its high byte.
const IPCTNL_MSG_CT_GET: u16 = 1 << 8 | 1;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_TUPLE_IP: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;

/// Constants from linux/netfilter/nf_conntrack_common.h and nf_conntrack_tcp.h.
const IPS_DST_NAT: u32 = 1 << 5;
const TCP_CONNTRACK_TIME_WAIT: u8 = 7;

/// Whether the host translates addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NatUsage {
    Absent,
    /// There is a NAT chain, but no tracked connection yet. vipd avoids `ct` rules in this state, because they would
    /// turn connection tracking on.
    Unused,
    InUse,
}

pub(super) async fn nat() -> io::Result<NatUsage> {
    let is_legacy =
        ["iptable_nat", "ip6table_nat"].iter().any(|module| Path::new("/sys/module").join(module).exists());
    if !is_legacy && !netfilter::has_nat_chain().await? {
        return Ok(NatUsage::Absent);
    }
    Ok(if is_tracking() { NatUsage::InUse } else { NatUsage::Unused })
}

/// Returns true if connection tracking is already active on this host, for example because of a stateful firewall.
pub(super) fn is_tracking() -> bool {
    std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count")
        .is_ok_and(|count| count.trim() != "0")
}

/// Counts the open TCP connections to `vips` that go through destination NAT.
pub(super) async fn count(vips: Vec<Vip>) -> io::Result<usize> {
    if nat().await? != NatUsage::InUse {
        return Ok(0);
    }
    netfilter::ask(move |netlink| {
        let mut count = 0;
        let counts = |entry: &[u8]| is_translated_and_open(entry, &vips) == Some(true);
        netlink.dump(IPCTNL_MSG_CT_GET, NFPROTO_UNSPEC, &[], |entry| count += usize::from(counts(entry)))?;
        Ok(count)
    })
    .await
}

fn is_translated_and_open(entry: &[u8], vips: &[Vip]) -> Option<bool> {
    let status = u32::from_be_bytes(value(entry, &[CTA_STATUS])?.try_into().ok()?);
    let state = *value(entry, &[CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE])?.first()?;
    let original = value(entry, &[CTA_TUPLE_ORIG, CTA_TUPLE_IP])?;
    let destination =
        address(value(original, &[CTA_IP_V4_DST]).or_else(|| value(original, &[CTA_IP_V6_DST]))?)?;
    Some(
        status & IPS_DST_NAT != 0
            && state < TCP_CONNTRACK_TIME_WAIT
            && vips.iter().any(|vip| vip.ip() == destination),
    )
}
