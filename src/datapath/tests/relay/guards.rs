//! Packets that the relay must drop.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::FutureExt as _;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use vipd_datapath::relay_datapath::{RelayDatapath as _, RelayPeer};
use vipd_model::TunnelSecret;
use vipd_net::RoutingLoopGuard;

use crate::group::{Group, name, owned_by, prepare};
use crate::network::{Host, Network, PEER_PORT, SILENCE_TIMEOUT, eventually, isolated, vips};

/// The destination MAC address of tunnelled packets for a. It is derived from the member's name.
const MAC_OF_A: &str = "ae:63:dc:4c:86:01";

/// Prepares a's relay, and gives b a plain VXLAN device that sends to it. `listed` says whether a knows b as a member.
fn network_with_tunnel(listed: bool) -> Network {
    let network = Network::new(&["a", "b", "c"]);
    let [a, b, c] = &network.members[..] else { panic!("three members") };
    let others: BTreeSet<_> = [c.peer(false)].into_iter().chain(listed.then(|| b.peer(false))).collect();
    let relay = a.relay(false);
    a.run(async move {
        relay.prepare(others).await.unwrap();
        // The rules stay in the kernel after the relay is dropped.
        drop(relay);
    });
    b.sh(&format!(
        "echo 0 > /proc/sys/net/ipv4/conf/all/rp_filter; echo 0 > /proc/sys/net/ipv4/conf/eth0/rp_filter
         ip addr del 192.168.77.10 dev lo; ip addr del fd00:77::10 dev lo
         ip link add tunnel type vxlan id 77 dstport 7400 remote 10.0.0.2 local 10.0.0.3
         ip link set tunnel up
         ip neigh add 10.9.9.9 lladdr {MAC_OF_A} dev tunnel
         ip neigh add fd00:9::9 lladdr {MAC_OF_A} dev tunnel nud permanent"
    ));
    network
}

/// Routes `ip` from the host `from` to a, either through a's relay (`tunnel`) or directly to its eth0.
fn route(from: &Host, ip: IpAddr, tunnel: bool) {
    let (via, source) = match (ip.is_ipv6(), tunnel) {
        (false, false) => ("10.0.0.2 dev eth0", from.address(false)),
        (false, true) => ("10.9.9.9 dev tunnel onlink", from.address(false)),
        (true, false) => ("fd00:1::2 dev eth0", from.address(true)),
        (true, true) => ("fd00:9::9 dev tunnel onlink", from.address(true)),
    };
    from.sh(&format!("ip route replace {ip} via {via} src {source}"));
}

/// Returns true if a UDP datagram that `from` sends to `ip` arrives at `to`.
fn datagram_arrives(to: &Host, from: &Host, ip: IpAddr) -> bool {
    let socket = to.run(async move { UdpSocket::bind((ip, 0)).await }).unwrap();
    let address = socket.local_addr().unwrap();
    from.run(async move {
        let any = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        UdpSocket::bind(any).await?.send_to(b"?", address).await
    })
    .unwrap();
    to.run(async move { timeout(SILENCE_TIMEOUT, socket.recv(&mut [0])).await }).is_ok()
}

/// Opens a connection from b directly to a, and then sends it through the relay. Asserts that it keeps working if and
/// only if a knows b as a member.
fn assert_relayed_if(listed: bool) {
    let network = network_with_tunnel(listed);
    let b = &network.members[1];
    for vip in vips() {
        route(b, vip.ip(), false);
        let stream = b.connect(vip.ip(), 0).unwrap();
        route(b, vip.ip(), true);
        let (_, answer) = b.exchange(stream, 1);
        assert_eq!(answer.is_ok(), listed, "{vip}: {answer:?}");
    }
}

#[test]
fn a_members_packets_get_through() {
    isolated("guards::a_members_packets_get_through", || assert_relayed_if(true));
}

#[test]
fn a_strangers_packets_are_dropped() {
    isolated("guards::a_strangers_packets_are_dropped", || assert_relayed_if(false));
}

/// A flushed ruleset must leave the tunnel closed, because nothing restores the rules while vipd is stopped.
#[test]
fn nothing_gets_through_without_the_rules() {
    isolated("guards::nothing_gets_through_without_the_rules", || {
        let network = network_with_tunnel(true);
        let [a, b, _] = &network.members[..] else { panic!("three members") };
        a.sh("nft flush ruleset");
        for vip in vips() {
            route(b, vip.ip(), false);
            let stream = b.connect(vip.ip(), 0).unwrap();
            assert!(datagram_arrives(a, b, vip.ip()));
            route(b, vip.ip(), true);
            assert!(b.exchange(stream, 1).1.is_err(), "TCP came through the relay to {vip}");
            assert!(!datagram_arrives(a, b, vip.ip()), "UDP came through the relay to {vip}");
        }
    });
}

#[test]
fn only_packets_for_a_vip_get_through() {
    isolated("guards::only_packets_for_a_vip_get_through", || {
        let network = network_with_tunnel(true);
        let [a, b, _] = &network.members[..] else { panic!("three members") };
        for vip in vips() {
            route(b, vip.ip(), true);
            assert!(datagram_arrives(a, b, vip.ip()) && b.connect(vip.ip(), 0).is_ok());
        }
        // Packets for another address of the same host are dropped.
        a.sh("ip addr add 10.7.7.7 dev lo; ip addr add fd00:7::7 dev lo nodad");
        for ip in ["10.7.7.7", "fd00:7::7"].map(|ip| ip.parse().unwrap()) {
            route(b, ip, false);
            let stream = b.connect(ip, 0).unwrap();
            route(b, ip, true);
            assert!(b.exchange(stream, 1).1.is_err(), "a packet for {ip} came through the relay");
        }
    });
}

#[test]
fn a_forwarded_packet_is_not_routed_onwards() {
    isolated("guards::a_forwarded_packet_is_not_routed_onwards", || {
        let network = network_with_tunnel(true);
        let [a, b, c] = &network.members[..] else { panic!("three members") };
        let vip = vips()[0].ip();
        // Remove the VIP from a, and let a route its packets to c.
        let give_up = |device: &str| {
            a.sh(&format!(
                "echo 1 > /proc/sys/net/ipv4/ip_forward; ip addr del {vip} dev lo; ip route add {vip} via 10.0.0.4
                 echo 0 > /proc/sys/net/ipv4/conf/{device}/send_redirects"
            ));
        };
        route(b, vip, false);
        let stream = {
            b.sh(&format!("ip route replace {vip} via 10.0.0.4 dev eth0 src 10.0.0.3"));
            b.connect(vip, 0).unwrap()
        };
        give_up("eth0");
        route(b, vip, false);
        let (stream, answer) = b.exchange(stream, 1);
        assert_eq!(answer.unwrap(), c.name, "a routes the packets that arrive on eth0");
        let guard = a.run(async { RoutingLoopGuard::set(vips().to_vec()) });
        eventually("the rules against loops are set", || !guard.rules().borrow().is_empty());
        route(b, vip, true);
        assert!(b.exchange(stream, 1).1.is_err());
    });
}

/// A client's datagram can look like directions, and reaches the owner through the tunnel as real directions do.
#[test]
fn a_client_cannot_send_directions() {
    isolated("guards::a_client_cannot_send_directions", || {
        let group = Group::new();
        group.suggest("a", &owned_by("b", &[]));
        let (vip, client) = (vips()[0].ip(), &group.network.client);
        let own = client.address(false);
        let directed = || group.host("b").sh("nft list set ip vipd_7400 directed").contains("expires");
        // The source port marks the datagram as the owner's directions, and the client even knows b's secret.
        let send =
            async move { UdpSocket::bind((own, 0x108)).await?.send_to(&[b'b'; 16], (vip, PEER_PORT)).await };
        client.run(send).unwrap();
        // This datagram follows on the same path, so its arrival shows that the first one has been processed.
        assert!(datagram_arrives(group.host("b"), client, vip));
        assert!(!directed());
    });
}

/// A member's source address is not enough, because any instance without the source/dest check could forge it.
#[test]
fn directions_and_probes_need_the_hosts_secret() {
    isolated("guards::directions_and_probes_need_the_hosts_secret", || {
        let group = Group::new();
        let (b, c) = (group.host("b"), group.host("c"));
        for secret in [None, Some(TunnelSecret::new([b'c'; 16]))] {
            let (relay, others) =
                (group.relay("b"), [RelayPeer { secret, ..group.host("a").peer(false) }, c.peer(false)]);
            b.run(async move { relay.prepare(others.into()).await }).unwrap();
            group.direct("b", &owned_by("b", &[]));
            eventually("c answers", || group.probe("b").answers[&name("c")].is_some());
            assert_eq!(group.probe("b").answers[&name("a")], None);
            group.connect("a");
        }
        prepare(b, &group.relay("b"), &[group.host("a"), c], false).unwrap();
        group.move_to("b", &[]);
        group.connect("b");
    });
}

#[test]
fn probes_use_a_new_secret_at_once() {
    isolated("guards::probes_use_a_new_secret_at_once", || {
        let group = Group::new();
        let (relay, [a, c]) = (group.relay("b"), ["a", "c"].map(|other| group.host(other).peer(false)));
        let without_secret = [RelayPeer { secret: None, ..a.clone() }, c.clone()];
        group.host("b").run(async move {
            relay.prepare(without_secret.into()).await.unwrap();
            assert!(relay.prepare([a, c].into()).now_or_never().is_none(), "the rules are not loaded yet");
        });
        eventually("a answers", || group.probe("b").answers[&name("a")].is_some());
    });
}

#[test]
fn other_users_cannot_use_the_tunnel() {
    isolated("guards::other_users_cannot_use_the_tunnel", || {
        let group = Group::new();
        let sends = |user: u32, to: &str| {
            let send = format!("bash -c 'echo > /dev/udp/{to}/7400'");
            group.host("a").sh(&format!("setpriv --reuid {user} {send} 2>/dev/null && echo sent || true"))
        };
        for to in ["10.0.0.3", "10.0.0.2", "127.0.0.1"] {
            assert_eq!([sends(0, to), sends(65_534, to)], ["sent\n", ""], "{to}");
        }
    });
}

/// The sender's rules do not know a member's secondary address, so any user on the sender's host can send to it.
#[test]
fn the_tunnel_is_closed_on_secondary_addresses() {
    isolated("guards::the_tunnel_is_closed_on_secondary_addresses", || {
        let network = network_with_tunnel(true);
        let [a, b, _] = &network.members[..] else { panic!("three members") };
        let vip = vips()[0].ip();
        route(b, vip, true);
        assert!(datagram_arrives(a, b, vip));
        a.sh("ip addr add 10.0.0.102/24 dev eth0");
        b.sh("ip link set tunnel type vxlan remote 10.0.0.102");
        assert!(!datagram_arrives(a, b, vip));
    });
}

/// While vipd is stopped, nothing restores a deleted device, but the directions stay in force for some seconds.
#[test]
fn a_missing_device_leaks_no_packet() {
    isolated("guards::a_missing_device_leaks_no_packet", || {
        let mut group = Group::new();
        group.move_to("b", &[]);
        group.relays.clear();
        let client = &group.network.client;
        group.host("a").sh("ip link del vipd7400");
        // Count leaked packets on the client, which is the members' gateway.
        client.sh("nft 'table ip count { chain in { type filter hook prerouting priority 0; ip daddr 192.168.77.10 counter; }; }'");
        assert!(client.connect(vips()[0].ip(), 0).is_err());
        assert!(client.sh("nft list table ip count").contains("packets 0 "));
    });
}
