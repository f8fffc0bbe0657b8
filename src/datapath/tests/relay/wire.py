"""Carries the tunnel's frames over a bridge as a wire does: only their bytes arrive.

The kernel counts in a packet's buffer how often it was redirected, and drops it at the fourth time. A bridge would pass
the buffer on, and with it the count. The arguments are the bridge and its ports, which have to drop these frames.
"""

import select
import socket
import sys

ALL_PROTOCOLS = 3
IPV4_UDP_TO_TUNNEL = (b"\x08\x00", 17, (7400).to_bytes(2, "big"))


def open_port(name: str) -> socket.socket:
    port = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ALL_PROTOCOLS))
    port.bind((name, 0))
    return port


def main(bridge_name: str, port_names: list[str]) -> None:
    bridge, ports = open_port(bridge_name), [open_port(name) for name in port_names]
    print("ready", flush=True)
    while True:
        for readable in select.select([sys.stdin, *ports], [], [])[0]:
            if not isinstance(readable, socket.socket):
                return
            frame, (_, _, direction, _, _) = readable.recvfrom(1 << 16)
            if direction != socket.PACKET_OUTGOING and (frame[12:14], frame[23], frame[36:38]) == IPV4_UDP_TO_TUNNEL:
                bridge.send(frame)


main(sys.argv[1], sys.argv[2:])
