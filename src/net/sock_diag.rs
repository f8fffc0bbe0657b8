//! Lists and closes TCP sockets using sock_diag(7). These calls block.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use netlink_packet_core::{
    NLM_F_DUMP, NLM_F_REQUEST, NetlinkHeader, NetlinkMessage, NetlinkPayload, NetlinkSerializable,
};
use netlink_packet_sock_diag::constants::{AF_INET, AF_INET6, IPPROTO_TCP};
use netlink_packet_sock_diag::inet::{ExtensionFlags, InetRequest, InetResponse, SocketId, StateFlags};
use netlink_packet_sock_diag::{SockDiagDestroy, SockDiagMessage};
use rtnetlink::sys::{Socket, SocketAddr};

/// The size of the receive buffer. A larger buffer would not help, because the kernel caps each datagram at this size
/// (`netlink_recvmsg`).
const DATAGRAM: usize = 1 << 15;

/// How long the thread that lists sockets runs before it yields. It has the same real-time priority as the heartbeat
/// thread, so on a single core no heartbeat is sent until it yields.
const WORK_SLICE: Duration = Duration::from_millis(5);

/// From linux/netlink.h.
const NETLINK_SOCK_DIAG: i32 = 4;

/// Constants from linux/inet_diag.h.
const INET_DIAG_REQ_BYTECODE: u16 = 1;
const INET_DIAG_BC_JMP: u8 = 1;
const INET_DIAG_BC_S_COND: u8 = 7;
const ANY_PORT: i32 = -1;

/// Calls `each` for every TCP socket that is in one of `states`.
pub fn list(states: StateFlags, each: impl FnMut(&InetResponse)) -> io::Result<()> {
    list_with(&[], states, each)
}

/// Like [`list`], but the kernel skips the sockets whose local address is not among `addresses`. That is many times
/// cheaper than decoding them. An IPv4 address also matches its IPv4-mapped form.
pub fn list_at(addresses: &[IpAddr], states: StateFlags, each: impl FnMut(&InetResponse)) -> io::Result<()> {
    let filter = filter(addresses);
    let length = u16::try_from(4 + filter.len()).map_err(io::Error::other)?;
    let attribute = [&length.to_ne_bytes()[..], &INET_DIAG_REQ_BYTECODE.to_ne_bytes(), &filter].concat();
    list_with(&attribute, states, each)
}

fn list_with(attributes: &[u8], states: StateFlags, mut each: impl FnMut(&InetResponse)) -> io::Result<()> {
    // Always list both families, because a program that listens on [::] serves its IPv4 clients on IPv6 sockets.
    for family in [SocketId::new_v4(), SocketId::new_v6()] {
        dump(encode(request(family, states.clone()), NLM_F_DUMP, attributes), &mut each)?;
    }
    Ok(())
}

/// Returns a program that accepts the sockets with one of these local addresses. Each instruction says how many bytes to
/// advance if it matches, and how many if not. A program accepts by reaching its end exactly, and rejects by jumping
/// past it.
fn filter(addresses: &[IpAddr]) -> Vec<u8> {
    // A jump never matches. The kernel reads its first distance only to validate the program.
    let jump = |distance| instruction(INET_DIAG_BC_JMP, 4, distance);
    // Build the program from its end, so that the distance to the end is known.
    let mut program = jump(8);
    for address in addresses {
        let (family, bits, octets) = match address {
            IpAddr::V4(ip) => (AF_INET, 32, ip.octets().to_vec()),
            IpAddr::V6(ip) => (AF_INET6, 128, ip.octets().to_vec()),
        };
        let condition = [&[family, bits, 0, 0][..], &ANY_PORT.to_ne_bytes(), &octets].concat();
        let length = 4 + condition.len();
        let accept = jump(4 + program.len());
        program = [instruction(INET_DIAG_BC_S_COND, length, length + 4), condition, accept, program].concat();
    }
    program
}

fn instruction(code: u8, yes: usize, no: usize) -> Vec<u8> {
    [[code, yes as u8], (no as u16).to_ne_bytes()].concat()
}

fn dump(bytes: Vec<u8>, mut each: impl FnMut(&InetResponse)) -> io::Result<()> {
    let socket = Socket::new(NETLINK_SOCK_DIAG)?;
    socket.bind_auto()?;
    socket.send_to(&bytes, &SocketAddr::new(0, 0), 0)?;
    let mut bytes = vec![0; DATAGRAM];
    let mut worked_since = Instant::now();
    loop {
        let length = socket.recv(&mut bytes, 0)?;
        let mut rest = bytes.get(..length).unwrap_or_default();
        while !rest.is_empty() {
            let message = NetlinkMessage::<SockDiagMessage>::deserialize(rest).map_err(io::Error::other)?;
            match message.payload {
                NetlinkPayload::InnerMessage(SockDiagMessage::InetResponse(found)) => each(&found),
                NetlinkPayload::Error(refusal) => {
                    let errno = refusal.raw_code().saturating_neg();
                    return if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) };
                }
                NetlinkPayload::Done(end) if end.code < 0 => {
                    return Err(io::Error::from_raw_os_error(end.code.saturating_neg()));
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
        socket.send_to(&encode(request, 0, &[]), &SocketAddr::new(0, 0), 0)?;
        std::thread::yield_now();
    }
    Ok(())
}

fn request(socket_id: SocketId, states: StateFlags) -> SockDiagMessage {
    let family = if socket_id.source_address.is_ipv4() { AF_INET } else { AF_INET6 };
    let extensions = ExtensionFlags::empty();
    SockDiagMessage::InetRequest(InetRequest { family, protocol: IPPROTO_TCP, extensions, states, socket_id })
}

fn encode(request: impl NetlinkSerializable, flags: u16, attributes: &[u8]) -> Vec<u8> {
    let mut header = NetlinkHeader::default();
    header.flags = NLM_F_REQUEST | flags;
    let mut message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(request));
    message.finalize();
    let mut bytes = vec![0; message.buffer_len()];
    message.serialize(&mut bytes);
    bytes.extend(attributes);
    // The header begins with the length of the whole message.
    let length = bytes.len() as u32;
    bytes.splice(..4, length.to_ne_bytes());
    bytes
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_kernel_lists_only_the_given_addresses() {
        let ip = |last: u8| IpAddr::from([127, 99, 5, last]);
        let listeners = [1, 2, 3].map(|last| TcpListener::bind((ip(last), 0)).unwrap());
        let _clients =
            listeners.each_ref().map(|listener| TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let _accepted = listeners.each_ref().map(|listener| listener.accept().unwrap());
        let listed = |addresses: &[IpAddr]| {
            let mut found = Vec::new();
            let note = |socket: &InetResponse| found.push(socket.header.socket_id.source_address);
            list_at(addresses, StateFlags::ESTABLISHED, note).unwrap();
            found.sort();
            found
        };
        assert_eq!(listed(&[ip(1), "fd00::1".parse().unwrap(), ip(3)]), [ip(1), ip(3)]);
        assert!(listed(&[]).is_empty());
    }
}
