//! Reads netfilter's tables, rules and set elements over netlink. Changes are made only through the `nft` program.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use rtnetlink::packet_core::{
    DefaultNla, Emitable as _, NLM_F_DUMP, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NlasIterator,
};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, Socket, SocketAddr, TokioSocket};

use super::IpFamily;
use vipd_runtime::fault;

/// Constants from linux/netlink.h.
const NETLINK_NETFILTER: i32 = 12;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// Constants from linux/netfilter/nfnetlink.h.
const NFNLGRP_NFTABLES: u32 = 7;

/// Constants from linux/netfilter/nf_tables.h. A message type has the subsystem's ID in its high byte.
const NFT_MSG_GETTABLE: u16 = 10 << 8 | 1;
const NFT_MSG_GETCHAIN: u16 = 10 << 8 | 4;
const NFT_MSG_GETRULE: u16 = 10 << 8 | 7;
const NFT_MSG_GETSET: u16 = 10 << 8 | 10;
const NFT_MSG_GETSETELEM: u16 = 10 << 8 | 13;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_CHAIN_TABLE: u16 = 1;
const NFTA_CHAIN_NAME: u16 = 3;
const NFTA_CHAIN_TYPE: u16 = 7;
const NFTA_RULE_TABLE: u16 = 1;
const NFTA_SET_TABLE: u16 = 1;
const NFTA_SET_NAME: u16 = 2;
const NFTA_SET_ELEM_LIST_TABLE: u16 = 1;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_SET_ELEM_EXPIRATION: u16 = 5;
const NFTA_DATA_VALUE: u16 = 1;

/// Constants from linux/netfilter.h.
pub(super) const NFPROTO_UNSPEC: u8 = 0;
const NFPROTO_IPV4: u8 = 2;
const NFPROTO_IPV6: u8 = 10;

/// The address families of vipd's tables, each with its number and its nftables keyword.
const TABLE_FAMILIES: [(u8, &str); 2] = [(NFPROTO_IPV4, "ip"), (NFPROTO_IPV6, "ip6")];

/// The size of `nfgenmsg`, which precedes the attributes of every message.
const FAMILY: usize = 4;

/// The maximum number of messages that one call to `sweep` discards. This is enough to empty a full socket buffer
/// (`rmem_default` is 212992 bytes).
const SWEEP: usize = 1024;

/// An nftables table on this host.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct NftTable {
    family: (u8, &'static str),
    pub(super) name: String,
}

impl NftTable {
    pub(super) fn is_of(&self, family: IpFamily) -> bool {
        self.family.0 == number(family)
    }

    /// Returns the nft command that deletes this table.
    pub(super) fn deletion(&self) -> String {
        format!("delete table {} {}\n", self.family.1, self.name)
    }
}

/// A chain or a set.
pub(super) struct NftChainOrSet {
    /// The words that precede the name in an nft command, such as `set ip vipd_7400`.
    place: String,
    pub(super) name: String,
}

impl NftChainOrSet {
    /// Returns the nft command that deletes this part.
    pub(super) fn deletion(&self) -> String {
        format!("delete {} {}\n", self.place, self.name)
    }
}

fn number(family: IpFamily) -> u8 {
    match family {
        IpFamily::V4 => NFPROTO_IPV4,
        IpFamily::V6 => NFPROTO_IPV6,
    }
}

pub(super) async fn tables() -> io::Result<BTreeSet<NftTable>> {
    ask(|netlink| {
        let mut tables = BTreeSet::new();
        for family in TABLE_FAMILIES {
            netlink.dump(NFT_MSG_GETTABLE, family.0, &[], |table| {
                let name = value(table, &[NFTA_TABLE_NAME]).and_then(|name| name.strip_suffix(&[0]));
                tables.extend(
                    name.map(|name| NftTable { family, name: String::from_utf8_lossy(name).into_owned() }),
                );
            })?;
        }
        Ok(tables)
    })
    .await
}

/// Lists the chains and the sets of all tables named `table`.
pub(super) async fn parts(table: String) -> io::Result<Vec<NftChainOrSet>> {
    const KINDS: [(&str, u16, u16, u16); 2] = [
        ("chain", NFT_MSG_GETCHAIN, NFTA_CHAIN_TABLE, NFTA_CHAIN_NAME),
        ("set", NFT_MSG_GETSET, NFTA_SET_TABLE, NFTA_SET_NAME),
    ];
    ask(move |netlink| {
        let mut parts = Vec::new();
        for (family, keyword) in TABLE_FAMILIES {
            for (kind, request, table_attribute, name_attribute) in KINDS {
                netlink.dump(request, family, &[], |part| {
                    if text_value(part, table_attribute) == Some(table.as_str())
                        && let Some(name) = text_value(part, name_attribute)
                    {
                        parts.push(NftChainOrSet {
                            place: format!("{kind} {keyword} {table}"),
                            name: name.to_owned(),
                        });
                    }
                })?;
            }
        }
        Ok(parts)
    })
    .await
}

/// Returns the raw netlink encoding of the rules in all tables named `table`. The result changes whenever a rule
/// changes.
pub(super) async fn rules(table: &str) -> io::Result<Vec<u8>> {
    let name = text_attribute(NFTA_RULE_TABLE, table)?;
    ask(move |netlink| {
        let mut rules = Vec::new();
        netlink.dump(NFT_MSG_GETRULE, NFPROTO_UNSPEC, &name, |rule| rules.extend(rule))?;
        Ok(rules)
    })
    .await
}

pub(super) async fn has_nat_chain() -> io::Result<bool> {
    ask(|netlink| {
        let mut found = false;
        let is_nat = |chain: &[u8]| value(chain, &[NFTA_CHAIN_TYPE]) == Some(b"nat\0");
        netlink.dump(NFT_MSG_GETCHAIN, NFPROTO_UNSPEC, &[], |chain| found |= is_nat(chain))?;
        Ok(found)
    })
    .await
}

/// Opens a netlink socket and runs `read` on a blocking thread. The thread is needed because closing the socket waits
/// for nftables' commit lock (`nft_rcv_nl_event`). On a busy host, that wait can outlast the leader's lease.
pub(super) async fn ask<T: Send + 'static>(
    read: impl FnOnce(&NetfilterSocket) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(move || {
        fault!("relay.netfilter");
        let socket = Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        socket.set_nonblocking(true)?;
        read(&NetfilterSocket(socket))
    })
    .await?
}

pub(super) struct NetfilterSocket(Socket);

impl NetfilterSocket {
    /// The key and the remaining lifetime of each element of a set. The result is empty if the set does not exist.
    pub(super) fn elements(
        &self,
        family: IpFamily,
        table: &str,
        set: &str,
    ) -> io::Result<Vec<(Vec<u8>, Duration)>> {
        let set =
            [text_attribute(NFTA_SET_ELEM_LIST_TABLE, table)?, text_attribute(NFTA_SET_ELEM_LIST_SET, set)?];
        let mut elements = Vec::new();
        self.dump(NFT_MSG_GETSETELEM, number(family), &set.concat(), |part| {
            let list = value(part, &[NFTA_SET_ELEM_LIST_ELEMENTS]).unwrap_or_default();
            elements.extend(values(list, NFTA_LIST_ELEM).filter_map(read_element));
        })?;
        Ok(elements)
    }

    /// Sends the dump request `what`, and calls `each` with the attributes of every response message. Reads never have
    /// to wait, because the kernel prepares the next part of a dump during the previous read.
    pub(super) fn dump(
        &self,
        what: u16,
        family: u8,
        attributes: &[u8],
        mut each: impl FnMut(&[u8]),
    ) -> io::Result<()> {
        let payload = [&[family, 0, 0, 0], attributes].concat();
        let length = u32::try_from(NetlinkHeader::LEN + payload.len()).map_err(io::Error::other)?;
        let header = NetlinkHeader::from_wire(length, what, NLM_F_REQUEST | NLM_F_DUMP, 0, 0);
        let mut request = Vec::new();
        header.emit(&mut request).map_err(io::Error::other)?;
        request.extend(payload);
        self.0.send_to(&request, &SocketAddr::new(0, 0), 0)?;
        loop {
            let bytes = match self.0.recv_from_full() {
                Ok((bytes, _)) => bytes,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let message = NetlinkBuffer::new(rest).map_err(io::Error::other)?;
                if [NLMSG_DONE, NLMSG_ERROR].contains(&message.message_type()) {
                    return end_of_dump(message.payload());
                }
                each(message.payload().get(FAMILY..).unwrap_or_default());
                rest = rest.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
            }
        }
    }
}

fn read_element(element: &[u8]) -> Option<(Vec<u8>, Duration)> {
    let key = value(element, &[NFTA_SET_ELEM_KEY, NFTA_DATA_VALUE])?;
    let ms = value(element, &[NFTA_SET_ELEM_EXPIRATION])?.try_into().ok()?;
    Some((key.to_vec(), Duration::from_millis(u64::from_be_bytes(ms))))
}

/// Both NLMSG_DONE and NLMSG_ERROR begin with a negative error number. A table or a set that does not exist is empty.
fn end_of_dump(payload: &[u8]) -> io::Result<()> {
    let code = payload.first_chunk().map_or(0, |code| i32::from_ne_bytes(*code));
    let error = io::Error::from_raw_os_error(code.saturating_neg());
    if code >= 0 || error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) }
}

/// Follows `path` through nested netlink attributes, and returns the innermost value.
pub(super) fn value<'a>(attributes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(attributes, |attributes, kind| values(attributes, *kind).next())
}

fn text_value(attributes: &[u8], kind: u16) -> Option<&str> {
    str::from_utf8(value(attributes, &[kind])?.strip_suffix(&[0])?).ok()
}

/// Iterates over the values of all netlink attributes of type `kind`.
fn values(attributes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let all = NlasIterator::new(attributes).into_iter().flatten();
    all.filter(move |attribute| attribute.kind_bare() == kind).map(|attribute| attribute.value())
}

fn text_attribute(kind: u16, text: &str) -> io::Result<Vec<u8>> {
    let attribute = DefaultNla::new(kind, [text.as_bytes(), &[0]].concat());
    let mut bytes = Vec::new();
    [attribute].emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

/// Parses an IP address from `bytes`, which are in network byte order.
pub(super) fn address(bytes: &[u8]) -> Option<std::net::IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(Into::into);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(Into::into)).ok()
}

/// A netlink socket that is notified whenever an nftables rule or set changes.
pub(super) struct NftChangeMonitor(TokioSocket);

impl NftChangeMonitor {
    pub(super) fn subscribe() -> io::Result<Self> {
        let socket = TokioSocket::new(NETLINK_NETFILTER)?;
        socket.socket_ref().bind_auto()?;
        socket.socket_ref().add_membership(NFNLGRP_NFTABLES)?;
        Ok(Self(socket))
    }

    /// Waits for the next change. A lost message counts as a change (netlink(7), ENOBUFS).
    pub(super) async fn next(&mut self) {
        let mut message = vec![0; 1 << 13];
        let _ = self.0.recv(&mut message).await;
    }

    /// Discards the queued messages.
    pub(super) fn sweep(&mut self) {
        let mut message = vec![0; 1 << 13];
        for _ in 0..SWEEP {
            if self.0.socket_ref().recv(&mut message, 0).is_err() {
                break;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_refused_dump_is_an_error() {
        let unknown_request = 10 << 8 | 0xff;
        assert!(
            ask(move |netlink| netlink.dump(unknown_request, NFPROTO_UNSPEC, &[], |_| {})).await.is_err()
        );
    }
}
