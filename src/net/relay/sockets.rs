//! The TCP connections of this host, by sock_diag(7). Everything here blocks.

use std::collections::BTreeSet;

use netlink_packet_sock_diag::constants::{TCP_LISTEN, TCP_TIME_WAIT};
use netlink_packet_sock_diag::inet::{InetResponseHeader, SocketId, StateFlags};
use rtnetlink::packet_core::NLM_F_DUMP;

use super::{Flow, RelayError};
use crate::model::Vip;
use crate::net::sock_diag;

/// Up to here it is quicker to ask for each flow than to list all connections of a busy host.
pub(super) const FEW: usize = 256;

/// INET_DIAG_NOCOOKIE (linux/inet_diag.h): any socket with these addresses.
const ANY_COOKIE: [u8; 8] = [0xff; 8];

/// All connections to one of `vips`: half-open and half-closed ones too, but none that only waits for late packets.
pub(super) fn open_connections(vips: &[Vip]) -> Result<BTreeSet<Flow>, RelayError> {
    let mut found = BTreeSet::new();
    // Both: a program that listens on [::] has its IPv4 clients in the second.
    for id in [SocketId::new_v4(), SocketId::new_v6()] {
        ask(id, NLM_F_DUMP, |socket| found.extend(flow(socket, vips)))?;
    }
    Ok(found)
}

/// Drops the flows that this host has a connection for. It asks for each of them.
pub(super) fn drop_served(flows: &mut Vec<Flow>) -> Result<(), RelayError> {
    let mut served = BTreeSet::new();
    for flow in &*flows {
        if is_served(flow)? {
            served.insert(*flow);
        }
    }
    flows.retain(|flow| !served.contains(flow));
    Ok(())
}

fn is_served(flow: &Flow) -> Result<bool, RelayError> {
    let id = SocketId {
        source_port: flow.port,
        destination_port: flow.client_port,
        source_address: flow.vip.ip(),
        destination_address: flow.client,
        interface_id: 0,
        cookie: ANY_COOKIE,
    };
    let mut served = false;
    // The kernel answers with the listening socket if there is no connection.
    ask(id, 0, |socket| served |= ![TCP_LISTEN, TCP_TIME_WAIT].contains(&socket.state))?;
    Ok(served)
}

fn flow(socket: &InetResponseHeader, vips: &[Vip]) -> Option<Flow> {
    let id = &socket.socket_id;
    let ip = id.source_address.to_canonical();
    let vip = *vips.iter().find(|vip| vip.ip() == ip)?;
    let client = id.destination_address.to_canonical();
    Some(Flow { client, client_port: id.destination_port, vip, port: id.source_port })
}

/// Asks the kernel for connections, and passes each one on.
fn ask(id: SocketId, flags: u16, mut each: impl FnMut(&InetResponseHeader)) -> Result<(), RelayError> {
    let states = StateFlags::all() - StateFlags::LISTEN - StateFlags::TIME_WAIT - StateFlags::CLOSE;
    sock_diag::ask(id, flags, states, |socket| each(&socket.header)).map_err(|error| {
        match error.raw_os_error() {
            Some(errno) => RelayError::of_sockets(errno),
            None => RelayError::sockets(error),
        }
    })
}
