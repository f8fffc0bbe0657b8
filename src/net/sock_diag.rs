//! Lists and closes TCP sockets using sock_diag(7). These calls block.

use std::io;
use std::time::{Duration, Instant};

use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use rtnetlink::packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use rtnetlink::sys::protocols::NETLINK_SOCK_DIAG;
use rtnetlink::sys::{Socket, SocketAddr};

/// The size of the receive buffer. A larger buffer would not help, because the kernel caps each datagram at this size
/// (`netlink_recvmsg`).
const DATAGRAM: usize = 1 << 15;

/// How long the thread that lists sockets runs before it yields. It has the same real-time priority as the heartbeat
/// thread, so on a single core no heartbeat is sent until it yields.
const WORK_SLICE: Duration = Duration::from_millis(5);

/// Calls `each` for every TCP socket that has the address family of `id` and is in one of `states`.
pub fn list(id: SocketId, states: StateFlags, mut each: impl FnMut(&InetResponse)) -> io::Result<()> {
    let bytes = encode(request(id, states), NLM_F_DUMP);
    let mut socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.send_to(&bytes, &SocketAddr::new(0, 0), 0)?;
    let mut bytes = Vec::with_capacity(DATAGRAM);
    let mut worked_since = Instant::now();
    loop {
        bytes.clear();
        socket.recv(&mut bytes, 0)?;
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            let message = NetlinkMessage::<SockDiagMessage>::deserialize(rest).map_err(io::Error::other)?;
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => each(&found),
                NetlinkPayload::Error(refusal) => {
                    let errno = refusal.raw_code().saturating_neg();
                    return if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) };
                }
                NetlinkPayload::Done(_) => return Ok(()),
                _ => {}
            }
            // Messages are aligned to 4 bytes.
            let length = (message.header.length as usize).next_multiple_of(4).max(4);
            rest = rest.get(length..).unwrap_or_default();
        }
        if worked_since.elapsed() > WORK_SLICE {
            std::thread::yield_now();
            worked_since = Instant::now();
        }
    }
}

/// Aborts the sockets' connections. The kernel's responses are ignored, because a socket may already be gone. On a
/// kernel without CONFIG_INET_DIAG_DESTROY, the sockets stay open until their programs time them out.
pub fn destroy(sockets: Vec<SocketId>) -> io::Result<()> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    for id in sockets {
        let request = SockDiagDestroy::new(request(id, StateFlags::all()));
        socket.send_to(&encode(request, 0), &SocketAddr::new(0, 0), 0)?;
        std::thread::yield_now();
    }
    Ok(())
}

fn request(socket_id: SocketId, states: StateFlags) -> SockDiagMessage {
    let family = if socket_id.source_address.is_ipv4() { AF_INET } else { AF_INET6 };
    let extensions = ExtensionFlags::empty();
    SockDiagMessage::InetRequest(InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id })
}

fn encode(request: impl NetlinkSerializable, flags: u16) -> Vec<u8> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request));
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes
}
