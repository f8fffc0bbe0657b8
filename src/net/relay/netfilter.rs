//! nftables by netlink, for what has to be quick: many elements of sets, and a look at the rules. The program `nft`
//! makes everything else.

use std::collections::BTreeSet;
use std::io;

use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, Socket, SocketAddr, TokioSocket};

/// Numbers of linux/netfilter/nfnetlink.h.
const NFNLGRP_NFTABLES: u32 = 7;
const NFNL_MSG_BATCH_BEGIN: u16 = 0x10;
const NFNL_MSG_BATCH_END: u16 = 0x11;
const NFNL_SUBSYS_NFTABLES: u8 = 10;

/// Numbers of linux/netfilter/nf_tables.h, with the subsystem's.
const NFT_MSG_NEWTABLE: u16 = 10 << 8;
const NFT_MSG_GETTABLE: u16 = 10 << 8 | 1;
const NFT_MSG_NEWRULE: u16 = 10 << 8 | 6;
const NFT_MSG_GETRULE: u16 = 10 << 8 | 7;
pub(super) const NFT_MSG_NEWSETELEM: u16 = 10 << 8 | 12;
pub(super) const NFT_MSG_GETSETELEM: u16 = 10 << 8 | 13;
pub(super) const NFT_MSG_DELSETELEM: u16 = 10 << 8 | 14;
const NFTA_TABLE_NAME: u16 = 1;
const NFTA_RULE_TABLE: u16 = 1;

/// Numbers of linux/netfilter.h.
const NFPROTO_UNSPEC: u8 = 0;
pub(super) const NFPROTO_INET: u8 = 1;
pub(super) const NFPROTO_NETDEV: u8 = 5;

/// Numbers of linux/netlink.h.
const NLM_F_REQUEST: u16 = 1;
const NLM_F_ACK: u16 = 4;
const NLM_F_DUMP: u16 = 0x300;
const NLM_F_CREATE: u16 = 0x400;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const NLA_F_NESTED: u16 = 0x8000;

/// nlmsghdr and nfgenmsg.
const HEADER: usize = 16;
const FAMILY: usize = 4;

/// More than a full socket buffer holds (rmem_default 212992 bytes).
const SWEEP: usize = 1024;

/// Changes that the kernel makes together or not at all.
pub(super) struct Batch(Vec<u8>);

impl Batch {
    pub(super) fn new() -> Self {
        let mut batch = Self(Vec::new());
        batch.mark(NFNL_MSG_BATCH_BEGIN);
        batch
    }

    fn mark(&mut self, kind: u16) {
        message(&mut self.0, kind, NLM_F_REQUEST, [0, 0, 0, NFNL_SUBSYS_NFTABLES], &[]);
    }

    /// One request about a table of this family.
    pub(super) fn push(&mut self, kind: u16, family: u8, attributes: &[u8]) {
        let flags = NLM_F_REQUEST | NLM_F_ACK | NLM_F_CREATE;
        message(&mut self.0, kind, flags, [family, 0, 0, 0], attributes);
    }

    /// Blocks for some milliseconds.
    pub(super) fn commit(mut self) -> io::Result<()> {
        self.mark(NFNL_MSG_BATCH_END);
        let mut outcome = Ok(());
        ask(&self.0, |kind, body| {
            // nlmsgerr begins with the negated errno, or 0.
            if let (NLMSG_ERROR, Some(code)) = (kind, body.first_chunk()) {
                let errno = i32::from_ne_bytes(*code).saturating_neg();
                if errno != 0 && outcome.is_ok() {
                    outcome = Err(io::Error::from_raw_os_error(errno));
                }
            }
            false
        })?;
        outcome
    }
}

/// How many rules the two tables of this name have.
pub(super) async fn count_rules(table: &str) -> io::Result<usize> {
    let mut rules = 0;
    for family in [NFPROTO_NETDEV, NFPROTO_INET] {
        let mut name = Vec::new();
        attribute(&mut name, NFTA_RULE_TABLE, &text(table));
        rules += list(NFT_MSG_GETRULE, NFT_MSG_NEWRULE, family, &name).await?.len();
    }
    Ok(rules)
}

/// The names of all tables of this host.
pub(super) async fn tables() -> io::Result<BTreeSet<String>> {
    let tables = list(NFT_MSG_GETTABLE, NFT_MSG_NEWTABLE, NFPROTO_UNSPEC, &[]).await?;
    let names = tables.iter().flat_map(|table| values(table, NFTA_TABLE_NAME));
    let names = names.filter_map(|name| name.strip_suffix(&[0]));
    Ok(names.map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}

/// Sends the request `what`, and returns the attributes of each answer of the type `item`.
pub(super) async fn list(what: u16, item: u16, family: u8, attributes: &[u8]) -> io::Result<Vec<Vec<u8>>> {
    let mut request = Vec::new();
    message(&mut request, what, NLM_F_REQUEST | NLM_F_DUMP, [family, 0, 0, 0], attributes);
    let read = move || {
        let mut items = Vec::new();
        ask(&request, |kind, body| {
            if kind == item {
                items.push(body.get(FAMILY..).unwrap_or_default().to_vec());
            }
            kind == NLMSG_DONE
        })?;
        Ok(items)
    };
    tokio::task::spawn_blocking(read).await?
}

/// The value of each attribute of this kind.
pub(super) fn values(mut attributes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    let next = move || {
        let [a, b, c, d] = *attributes.first_chunk()?;
        let length = usize::from(u16::from_ne_bytes([a, b]));
        let value = attributes.get(4..length)?;
        attributes = attributes.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((u16::from_ne_bytes([c, d]) & !NLA_F_NESTED, value))
    };
    std::iter::from_fn(next).filter(move |(found, _)| *found == kind).map(|(_, value)| value)
}

/// A text as the kernel takes it.
pub(super) fn text(text: &str) -> Vec<u8> {
    [text.as_bytes(), &[0]].concat()
}

/// Sends a request and passes the type and the body of each answer on, until `each` says that it was the last one or
/// there is no more: the kernel has answered when the request is sent.
///
/// It must not run on the main thread, even for a read. Closing the socket waits for nftables' commit lock
/// (`nft_rcv_nl_event`), and on a busy host that can take longer than a lease.
fn ask(request: &[u8], mut each: impl FnMut(u16, &[u8]) -> bool) -> io::Result<()> {
    fault!("relay.netfilter");
    let mut socket = Socket::new(NETLINK_NETFILTER)?;
    socket.bind_auto()?;
    socket.set_non_blocking(true)?;
    socket.send_to(request, &SocketAddr::new(0, 0), 0)?;
    loop {
        let bytes = match socket.recv_from_full() {
            Ok((bytes, _)) => bytes,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(error),
        };
        let mut rest = bytes.as_slice();
        while let Some((header, body)) = rest.split_first_chunk::<HEADER>() {
            let [a, b, c, d, e, f, ..] = *header;
            let length = u32::from_ne_bytes([a, b, c, d]) as usize;
            if each(u16::from_ne_bytes([e, f]), body.get(..length.saturating_sub(HEADER)).unwrap_or(body)) {
                return Ok(());
            }
            rest = rest.get(length.next_multiple_of(4).max(HEADER)..).unwrap_or_default();
        }
    }
}

/// Appends a message: nlmsghdr, nfgenmsg and attributes.
fn message(to: &mut Vec<u8>, kind: u16, flags: u16, nfgenmsg: [u8; 4], attributes: &[u8]) {
    let length = HEADER + nfgenmsg.len() + attributes.len();
    to.extend((length as u32).to_ne_bytes());
    to.extend(kind.to_ne_bytes());
    to.extend(flags.to_ne_bytes());
    to.extend([0; 8]);
    to.extend(nfgenmsg);
    to.extend(attributes);
}

/// Appends an attribute, and aligns what follows.
pub(super) fn attribute(to: &mut Vec<u8>, kind: u16, value: &[u8]) {
    to.extend((4 + value.len() as u16).to_ne_bytes());
    to.extend(kind.to_ne_bytes());
    to.extend(value);
    to.resize(to.len().next_multiple_of(4), 0);
}

/// Appends an attribute that holds others.
pub(super) fn nested(to: &mut Vec<u8>, kind: u16, attributes: &[u8]) {
    attribute(to, kind | NLA_F_NESTED, attributes);
}

/// A socket that gets a message for each change of any rule or set.
pub(super) struct Changes(TokioSocket);

impl Changes {
    pub(super) fn subscribe() -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
        socket.socket_mut().bind_auto()?;
        socket.socket_mut().add_membership(NFNLGRP_NFTABLES)?;
        Ok(Self(socket))
    }

    /// Waits for the next change. A message that was lost is one too (netlink(7), ENOBUFS).
    pub(super) async fn next(&mut self) {
        let mut message = Vec::with_capacity(1 << 13);
        let _ = self.0.recv(&mut message).await;
    }

    /// Drops what is there already.
    pub(super) fn sweep(&mut self) {
        let mut message = Vec::with_capacity(1 << 13);
        for _ in 0..SWEEP {
            message.clear();
            if self.0.socket_ref().recv(&mut message, 0).is_err() {
                break;
            }
        }
    }
}
