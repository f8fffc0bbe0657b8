//! Lists and closes this host's TCP connections to the VIPs, using sock_diag(7). These calls block.

use std::ops::RangeInclusive;

use netlink_packet_sock_diag::inet::{SocketId, StateFlags};

use super::RelayError;
use vipd_model::Vip;
use vipd_net::sock_diag;

/// Lists the connections to `vips`, including half-open and half-closed ones, but not those in TIME-WAIT.
pub(crate) fn list(vips: &[Vip]) -> Result<Vec<SocketId>, RelayError> {
    let states = StateFlags::all() - StateFlags::LISTEN - StateFlags::TIME_WAIT - StateFlags::CLOSE;
    let is_of_vip = |id: &SocketId| vips.iter().any(|vip| vip.ip() == id.source_address.to_canonical());
    let addresses: Vec<_> = vips.iter().map(|vip| vip.ip()).collect();
    let mut found = Vec::new();
    let listed = sock_diag::list_at(&addresses, states, |socket| {
        if is_of_vip(&socket.header.socket_id) {
            found.push(socket.header.socket_id.clone());
        }
    });
    listed.map_err(RelayError::of_sockets)?;
    Ok(found)
}

/// Returns true if the connection belongs to HAProxy, which listens on `ports`. If `ports` is `None`, every connection
/// from another host is assumed to be HAProxy's.
pub(super) fn is_haproxys(socket: &SocketId, ports: Option<&[RangeInclusive<u16>]>) -> bool {
    match ports {
        Some(ports) => ports.iter().any(|ports| ports.contains(&socket.source_port)),
        None => socket.destination_address != socket.source_address,
    }
}

/// Aborts the connections, as `ss --kill` does.
pub(crate) fn close(sockets: Vec<SocketId>) -> Result<(), RelayError> {
    sock_diag::destroy(sockets).map_err(|source| RelayError::Io { what: "closing dead connections", source })
}
