//! Which member receives the clients' packets.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;
use vipd_datapath::relay_datapath::{
    HOLDER_LIFETIME, KernelRelay, NEW_TARGET_LIFETIME, OWNER_PRECEDENCE, RelayDatapath as _,
    RelayHostSettings,
};
use vipd_engine::decide::RelayDirections;

use crate::group::{Group, name, owned_by};
use crate::network::{Network, SILENCE_TIMEOUT, eventually, isolated, vips};
use crate::nft;

/// Asserts that every connection stays on the member that accepted it. Each member becomes the owner in turn, and for
/// each owner the routes point to each member in turn.
fn assert_moves_keep_connections(group: &Group) {
    let mut held = Vec::new();
    for (owner, former_owners) in [("b", &[][..]), ("c", &["b"]), ("a", &["b", "c"])] {
        for entry in ["a", "b", "c"] {
            group.move_to(owner, former_owners);
            group.route_to(entry);
            held = held
                .into_iter()
                .map(|(server, streams)| (server, group.assert_served(streams, server)))
                .collect();
            // The directions for new connections may have expired, because each old one can need a retransmission.
            group.move_to(owner, former_owners);
            held.push((owner, group.connect(owner)));
        }
    }
}

#[test]
fn moves_keep_connections_over_ipv4() {
    isolated("forwarding::moves_keep_connections_over_ipv4", || {
        assert_moves_keep_connections(&Group::new());
    });
}

#[test]
fn moves_keep_connections_over_ipv6() {
    isolated("forwarding::moves_keep_connections_over_ipv6", || {
        assert_moves_keep_connections(&Group::on(Network::new(&["a", "b", "c"]), true));
    });
}

/// The servers listen as with `bind 192.168.77.10:443`. nftables cannot tell such a listener from a connection.
#[test]
fn moves_keep_connections_with_a_vip_listener() {
    isolated("forwarding::moves_keep_connections_with_a_vip_listener", || {
        let addresses = vips().map(|vip| vip.ip());
        assert_moves_keep_connections(&Group::on(Network::listening_on(&addresses, &["a", "b", "c"]), false));
    });
}

/// b's listener takes the first packet of a's connection by mistake. b has to learn from that even while its rules are
/// new. Otherwise the client would back off for seconds.
#[test]
fn new_rules_forward_past_a_vip_listener() {
    isolated("forwarding::new_rules_forward_past_a_vip_listener", || {
        let group = Group::on(Network::listening_on(&vips().map(|vip| vip.ip()), &["a", "b"]), false);
        let (b, held) = (group.host("b"), group.connect("a"));
        nft::keep_rules_new();
        b.sh("nft flush ruleset");
        eventually("the rules are back", || b.sh("nft list tables").contains("vipd"));
        eventually("b has directions", || {
            group.move_to("b", &["a"]);
            let sets = "nft list set ip vipd_7400 holds-a; nft list set ip6 vipd_7400 holds-a";
            b.sh(sets).matches("expires").count() == 2
        });
        group.route_to("b");
        group.assert_served(held, "a");
        assert!(b.sh("nft list set ip vipd_7400 settling").contains("expires"), "the rules have settled");
    });
}

#[test]
fn a_listener_without_the_vip_captures_nothing() {
    isolated("forwarding::a_listener_without_the_vip_captures_nothing", || {
        let group = Group::on(Network::listening_on(&vips().map(|vip| vip.ip()), &["a", "b"]), false);
        group.host("b").sh("ip addr del 192.168.77.10 dev lo; ip addr del fd00:77::10 dev lo");
        let held = group.connect("a");
        group.move_to("a", &[]);
        group.route_to("b");
        group.assert_served(held, "a");
    });
}

#[test]
fn a_host_without_the_vip_forwards() {
    isolated("forwarding::a_host_without_the_vip_forwards", || {
        let group = Group::new();
        group.host("a").sh("ip addr del 192.168.77.10 dev lo; ip addr del fd00:77::10 dev lo");
        group.move_to("b", &[]);
        group.connect("b");
        for ip in vips().map(|vip| vip.ip()) {
            let server = group.host("b").run(async move { UdpSocket::bind((ip, 443)).await }).unwrap();
            let own = group.network.client.address(ip.is_ipv6());
            group
                .network
                .client
                .run(async move { UdpSocket::bind((own, 0)).await?.send_to(b"?", (ip, 443)).await })
                .unwrap();
            group
                .host("b")
                .run(async move { timeout(SILENCE_TIMEOUT, server.recv(&mut [0])).await })
                .unwrap()
                .unwrap();
        }
    });
}

/// The segments of such a connection are too large to pass through the tunnel in one packet.
#[test]
fn a_connection_older_than_vipd_is_forwarded() {
    isolated("forwarding::a_connection_older_than_vipd_is_forwarded", || {
        let network = Network::new(&["a", "b"]);
        network.route_to(&network.members[0]);
        let early = network.client.connect(vips()[0].ip(), 0).unwrap();
        let group = Group::on(network, false);
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.assert_served(vec![early], "a");
    });
}

/// The former owner still has a socket for the client's port, because it missed the end of the old connection.
#[test]
fn a_reused_port_reaches_the_new_connection() {
    isolated("forwarding::a_reused_port_reaches_the_new_connection", || {
        let group = Group::new();
        let client = &group.network.client;
        let old = group.connect("a");
        let ports: Vec<_> =
            old.iter().map(|old| (old.peer_addr().unwrap().ip(), old.local_addr().unwrap().port())).collect();
        client.sh("nft 'table inet mute { chain out { type filter hook output priority 0; tcp flags rst drop; }; }'");
        old.into_iter().for_each(|old| old.set_zero_linger().unwrap());
        client.sh("nft delete table inet mute");
        group.move_to("b", &["a"]);
        let mut again = ports.into_iter().map(|(ip, port)| client.connect(ip, port).unwrap()).collect();
        for entry in ["a", "c", "b"] {
            group.route_to(entry);
            again = group.assert_served(again, "b");
        }

        assert_eq!(group.count("a"), 2);
        let relay = group.relay("a");
        group.host("a").run(async move { relay.close_connections(|| false).await }).unwrap();
        assert_eq!(group.count("a"), 2, "the member has become the owner meanwhile");
        let relay = group.relay("a");
        group.host("a").run(async move { relay.close_connections(|| true).await }).unwrap();
        assert_eq!(group.count("a"), 0);
        group.move_to("a", &["b"]);
        group.route_to("a");
        group.assert_served(again, "b");
    });
}

/// The owner must accept a handshake of which it has no record. With SYN cookies the kernel keeps no state, and a flood
/// may have filled the sets in which vipd records handshakes.
#[test]
fn handshakes_survive_a_syn_flood() {
    isolated("forwarding::handshakes_survive_a_syn_flood", || {
        let group = Group::new();
        let (b, client) = (group.host("b"), &group.network.client);
        let _wire = group.network.allow_any_number_of_hops();
        b.sh("echo 2 > /proc/sys/net/ipv4/tcp_syncookies");
        // Rewrite the address while the SYN and the SYN-ACK pass vipd's rules, so that the rules record neither.
        b.sh("nft 'table ip flood {
              chain in { type filter hook prerouting priority -360; tcp flags syn ip daddr 192.168.77.10 ip daddr set 192.168.77.11; }
              chain in2 { type filter hook prerouting priority -340; ip daddr 192.168.77.11 ip daddr set 192.168.77.10; }
              chain out { type filter hook postrouting priority 290; tcp flags syn,ack ip saddr 192.168.77.10 ip saddr set 192.168.77.11; }
              chain out2 { type filter hook postrouting priority 310; ip saddr 192.168.77.11 ip saddr set 192.168.77.10; }; }'");
        b.sh("nft insert rule ip flood in ip ttl 200 ip daddr 192.168.77.10 tcp flags syn ether daddr set 2:0:0:0:0:1");
        group.move_to("b", &["a", "c"]);
        for entry in ["b", "c"] {
            group.route_to(entry);
            let stream = client.connect(vips()[0].ip(), 0).unwrap();
            assert_eq!(client.exchange(stream, 1).1.unwrap(), "b");
        }
        assert_eq!(Group::counter(b, "TcpExtSyncookiesRecv"), 2);
        let noted = b.sh("nft list set ip vipd_7400 young; nft list set ip vipd_7400 cookies");
        assert!(!noted.contains("elements"), "{noted}");
    });
}

#[test]
fn directions_expire() {
    isolated("forwarding::directions_expire", || {
        let group = Group::new();
        group.move_to("b", &[]);
        let (directed, held) = (Instant::now(), group.connect("b"));
        std::thread::sleep(NEW_TARGET_LIFETIME);
        group.connect("a");
        let held = group.assert_served(held, "b");
        std::thread::sleep((HOLDER_LIFETIME + SILENCE_TIMEOUT).saturating_sub(directed.elapsed()));
        group.assert_reset(held);
    });
}

#[test]
fn the_owners_directions_take_precedence_briefly() {
    isolated("forwarding::the_owners_directions_take_precedence_briefly", || {
        let group = Group::new();
        group.move_to("b", &[]);
        group.suggest("a", &owned_by("c", &[]));
        group.connect("b");
        std::thread::sleep(OWNER_PRECEDENCE);
        group.suggest("a", &owned_by("c", &[]));
        group.connect("c");
        group.direct("b", &RelayDirections { holders: [name("c")].into(), ..RelayDirections::default() });
        group.probe("b");
        group.connect("a");
    });
}

#[test]
fn a_released_host_obeys_its_own_vipd() {
    isolated("forwarding::a_released_host_obeys_its_own_vipd", || {
        let group = Group::new();
        // The owner releases its own host too.
        for owner in ["b", "a"] {
            group.move_to("b", &[]);
            group.connect("b");
            // Renew the precedence, so that it cannot expire by itself before the check.
            group.move_to("b", &[]);
            group.release(owner, "a");
            assert!(!group.host("a").sh("nft list set ip vipd_7400 directed").contains("expires"));
            group.connect("b");
            group.suggest("a", &owned_by("c", &[]));
            group.connect("c");
        }
    });
}

#[test]
fn renewing_directions_disturbs_no_connection() {
    isolated("forwarding::renewing_directions_disturbs_no_connection", || {
        let group = Group::new();
        let mut held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        let (rounds, mut renewals) = (AtomicUsize::new(0), 0);
        let renew = || {
            group.move_to("b", &["c", "a"][renewals % 2..]);
            renewals += 1;
            renewals >= 50 && rounds.load(Ordering::Relaxed) >= 3
        };
        std::thread::scope(|scope| {
            let renewing = scope.spawn(|| eventually("the clients have met many renewals", renew));
            while !renewing.is_finished() {
                held = group.assert_served(std::mem::take(&mut held), "a");
                rounds.fetch_add(1, Ordering::Relaxed);
            }
        });
    });
}

#[test]
fn open_vip_connections_are_counted() {
    isolated("forwarding::open_vip_connections_are_counted", || {
        let group = Group::new();
        let _other = group.network.client.connect(group.host("a").address(false), 0).unwrap();
        let held = group.connect("a");
        assert_eq!(group.count("a"), 2);
        drop(held);
        eventually("the connections have ended", || group.count("a") == 0);
    });
}

#[test]
fn only_haproxys_connections_are_closed() {
    isolated("forwarding::only_haproxys_connections_are_closed", || {
        let group = Group::new();
        let (a, client, vip) = (group.host("a"), &group.network.client, vips()[0].ip());
        let _other_service = a.run(TcpListener::bind((vip, 5432))).unwrap();
        let _of_others = [a, client].map(|host| host.run(TcpStream::connect((vip, 5432))).unwrap());
        let close = |haproxy_ports| {
            let relay = KernelRelay::new(RelayHostSettings { haproxy_ports, ..a.settings(false) });
            a.run(async move { relay.close_connections(|| true).await }).unwrap();
            [8080, 5432].map(|port| a.sh(&format!("ss -Htn state established sport {port}")).lines().count())
        };
        let _held = group.connect("a");
        assert_eq!(close(|| Some(vec![8000..=8999])), [0, 2]);
        let _held = group.connect("a");
        assert_eq!(close(|| None), [0, 1], "without HAProxy's ports, the local program's connection stays");
    });
}
