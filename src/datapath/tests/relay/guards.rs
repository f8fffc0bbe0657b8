//! What must not get through the relay.

use std::collections::BTreeSet;
use std::net::IpAddr;

use futures_util::FutureExt as _;
use tokio::net::UdpSocket;
use tokio::time::timeout;
use vipd_datapath::relay_datapath::{Peer, Relay as _};
use vipd_model::Secret;
use vipd_net::LoopGuard;

use crate::group::{Group, name, owned_by, prepare};
use crate::network::{Host, NOTHING, Network, PEER_PORT, eventually, isolated, vips};

/// The MAC address that members write into packets for `a`. It follows from the name.
const MAC_OF_A: &str = "ae:63:dc:4c:86:01";

/// A prepared member `a` that lists `b` or does not, and a device on `b` by which `b` reaches `a`'s relay.
fn sender(listed: bool) -> Network {
    let network = Network::new(&["a", "b", "c"]);
    let [a, b, c] = &network.members[..] else { panic!("three members") };
    let others: BTreeSet<_> = [c.peer(false)].into_iter().chain(listed.then(|| b.peer(false))).collect();
    let relay = a.relay(false);
    a.run(async move {
        relay.prepare(others).await.unwrap();
        // Its rules stay when it is gone.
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

/// `from` reaches `ip` by a's eth0, or through a's relay.
fn route(from: &Host, ip: IpAddr, tunnel: bool) {
    let (via, source) = match (ip.is_ipv6(), tunnel) {
        (false, false) => ("10.0.0.2 dev eth0", from.address(false)),
        (false, true) => ("10.9.9.9 dev tunnel onlink", from.address(false)),
        (true, false) => ("fd00:1::2 dev eth0", from.address(true)),
        (true, true) => ("fd00:9::9 dev tunnel onlink", from.address(true)),
    };
    from.sh(&format!("ip route replace {ip} via {via} src {source}"));
}

/// Whether `to` gets a datagram of UDP that `from` sends to `ip`.
fn datagram_arrives(to: &Host, from: &Host, ip: IpAddr) -> bool {
    let socket = to.run(async move { UdpSocket::bind((ip, 0)).await }).unwrap();
    let address = socket.local_addr().unwrap();
    from.run(async move {
        let any = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        UdpSocket::bind(any).await?.send_to(b"?", address).await
    })
    .unwrap();
    to.run(async move { timeout(NOTHING, socket.recv(&mut [0])).await }).is_ok()
}

/// A connection that b opened by a's eth0 goes on through the relay, or does not.
fn goes_on_through_the_relay(listed: bool) {
    let network = sender(listed);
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
    isolated("guards::a_members_packets_get_through", || goes_on_through_the_relay(true));
}

#[test]
fn another_hosts_packets_do_not() {
    isolated("guards::another_hosts_packets_do_not", || goes_on_through_the_relay(false));
}

/// Nobody restores the rules while vipd is stopped.
#[test]
fn without_the_rules_nothing_gets_through() {
    isolated("guards::without_the_rules_nothing_gets_through", || {
        let network = sender(true);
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
fn from_a_member_only_packets_for_a_vip_get_through() {
    isolated("guards::from_a_member_only_packets_for_a_vip_get_through", || {
        let network = sender(true);
        let [a, b, _] = &network.members[..] else { panic!("three members") };
        for vip in vips() {
            route(b, vip.ip(), true);
            assert!(datagram_arrives(a, b, vip.ip()) && b.connect(vip.ip(), 0).is_ok());
        }
        // Another address of the same host.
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
fn a_forwarded_packet_is_never_routed_back_into_the_network() {
    isolated("guards::a_forwarded_packet_is_never_routed_back_into_the_network", || {
        let network = sender(true);
        let [a, b, c] = &network.members[..] else { panic!("three members") };
        let vip = vips()[0].ip();
        // a has given the address up, and would route packets for it to c.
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
        assert_eq!(answer.unwrap(), c.name, "a forwards what comes by eth0");
        let guard = a.run(async { LoopGuard::set(vips().to_vec()) });
        eventually("the rules against loops are set", || !guard.rules().borrow().is_empty());
        route(b, vip, true);
        assert!(b.exchange(stream, 1).1.is_err());
    });
}

/// A client's datagram that looks like directions would come to the owner through the tunnel, as real ones do.
#[test]
fn a_client_cannot_send_messages() {
    isolated("guards::a_client_cannot_send_messages", || {
        let group = Group::new();
        group.suggest("a", &owned_by("b", &[]));
        let (vip, client) = (vips()[0].ip(), &group.network.client);
        let own = client.address(false);
        let directed = || group.host("b").sh("nft list set ip vipd_7400 directed").contains("expires");
        // The port says that the owner sends them, and the client even has b's secret.
        let send =
            async move { UdpSocket::bind((own, 0x108)).await?.send_to(&[b'b'; 16], (vip, PEER_PORT)).await };
        client.run(send).unwrap();
        // This packet follows on the same path.
        assert!(datagram_arrives(group.host("b"), client, vip));
        assert!(!directed());
    });
}

/// The sender has a member's address, as an instance without the source/dest check could.
#[test]
fn directions_and_probes_need_the_hosts_secret() {
    isolated("guards::directions_and_probes_need_the_hosts_secret", || {
        let group = Group::new();
        let (b, c) = (group.host("b"), group.host("c"));
        for secret in [None, Some(Secret::new([b'c'; 16]))] {
            let (relay, others) =
                (group.relay("b"), [Peer { secret, ..group.host("a").peer(false) }, c.peer(false)]);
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
fn probes_use_a_new_secret_before_the_rules_are_loaded_again() {
    isolated("guards::probes_use_a_new_secret_before_the_rules_are_loaded_again", || {
        let group = Group::new();
        let (relay, [a, c]) = (group.relay("b"), ["a", "c"].map(|other| group.host(other).peer(false)));
        let without_secret = [Peer { secret: None, ..a.clone() }, c.clone()];
        group.host("b").run(async move {
            relay.prepare(without_secret.into()).await.unwrap();
            assert!(relay.prepare([a, c].into()).now_or_never().is_none(), "the rules are not loaded yet");
        });
        eventually("a answers", || group.probe("b").answers[&name("a")].is_some());
    });
}

#[test]
fn another_user_of_a_members_host_cannot_use_the_tunnel() {
    isolated("guards::another_user_of_a_members_host_cannot_use_the_tunnel", || {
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

/// The rules of the sender's host do not know that address, so any user there can send to it.
#[test]
fn the_tunnel_is_closed_at_a_members_other_addresses() {
    isolated("guards::the_tunnel_is_closed_at_a_members_other_addresses", || {
        let network = sender(true);
        let [a, b, _] = &network.members[..] else { panic!("three members") };
        let vip = vips()[0].ip();
        route(b, vip, true);
        assert!(datagram_arrives(a, b, vip));
        a.sh("ip addr add 10.0.0.102/24 dev eth0");
        b.sh("ip link set tunnel type vxlan remote 10.0.0.102");
        assert!(!datagram_arrives(a, b, vip));
    });
}

/// Nobody restores the device while vipd is stopped, and the directions stay in force for some seconds.
#[test]
fn without_the_device_no_packet_is_sent_back_into_the_network() {
    isolated("guards::without_the_device_no_packet_is_sent_back_into_the_network", || {
        let mut group = Group::new();
        group.move_to("b", &[]);
        group.relays.clear();
        let client = &group.network.client;
        group.host("a").sh("ip link del vipd7400");
        // The client is the members' gateway.
        client.sh("nft 'table ip count { chain in { type filter hook prerouting priority 0; ip daddr 192.168.77.10 counter; }; }'");
        assert!(client.connect(vips()[0].ip(), 0).is_err());
        assert!(client.sh("nft list table ip count").contains("packets 0 "));
    });
}
