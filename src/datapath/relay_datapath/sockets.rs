//! Lists and closes this host's TCP connections to the VIPs, using sock_diag(7). These calls block.

use std::ops::RangeInclusive;

use netlink_packet_sock_diag::inet::{SocketId, StateFlags};
use parking_lot::RwLock;

use super::RelayError;
use vipd_model::Vip;
use vipd_net::sock_diag;

/// The relay and the removal of an address may close the same connections, and only one of them may count them. So the relay takes
/// this lock for writing. The removals share it, because each has its own address.
pub(crate) static CLOSING: RwLock<()> = RwLock::new(());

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

/// Lists the connections to `vips`, and aborts those that `choose` leaves in the list, as `ss --kill` does. Returns their number.
pub(crate) fn close(vips: &[Vip], choose: impl FnOnce(&mut Vec<SocketId>)) -> Result<usize, RelayError> {
    let mut sockets = list(vips)?;
    choose(&mut sockets);
    let count = sockets.len();
    sock_diag::destroy(sockets)
        .map_err(|source| RelayError::Io { what: "closing dead connections", source })?;
    Ok(count)
}
