//! Realistic hosts, which have firewalls, NAT, containers and local programs that use the VIP.

use std::time::Duration;

use vipd_datapath::relay_datapath::{KernelRelay, RelayDatapath as _, RelayHostSettings};

use crate::group::{Group, owned_by, prepare};
use crate::network::{BOUND, Network, eventually, isolated, sh, vips};
use crate::nft;

/// Longer than `HANDSHAKE_LIFETIME` (5 s), so that the rules no longer treat a connection as a handshake.
const PAST_HANDSHAKE: Duration = Duration::from_millis(5_500);

#[test]
fn a_saved_ruleset_loads_without_vipd() {
    isolated("hosts::a_saved_ruleset_loads_without_vipd", || {
        let group = Group::new();
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        let _open = (group.assert_served(held, "a"), group.connect("b"));
        group.host("a").sh("nft add table inet admin; nft list ruleset > /run/saved");
        let loaded = sh("unshare -n sh -ec 'nft -f /run/saved; nft list tables'");
        assert!(loaded.contains("inet admin") && loaded.contains("ip6 vipd_7400"), "{loaded}");
    });
}

#[test]
fn a_firewall_reload_resets_no_busy_connection() {
    isolated("hosts::a_firewall_reload_resets_no_busy_connection", || {
        let group = Group::new();
        let (b, relay) = (group.host("b"), group.relay("b"));
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        let held = group.assert_served(held, "a");
        // Repeat the directions after each reload of the rules, as vipd's relay task does.
        b.spawn(async move {
            loop {
                relay.reloaded().await;
                relay.suggest(&owned_by("b", &["a"]));
            }
        });
        let release = nft::hold_loading();
        b.sh("nft flush ruleset");
        // Each client sends a request while b has no rules, and retransmits it until the rules are back.
        held.iter().for_each(|stream| assert_eq!(stream.try_write(b"?").unwrap(), 1));
        eventually("both requests have met the host without its rules", || {
            Group::counter(b, "TcpOutRsts") >= 2
        });
        release();
        for stream in held {
            assert_eq!(group.network.client.exchange_within(BOUND, stream, 1).1.unwrap(), "a");
        }
    });
}

#[test]
fn new_rules_suppress_resets_until_directed() {
    isolated("hosts::new_rules_suppress_resets_until_directed", || {
        let group = Group::new();
        let (b, relay, client) = (group.host("b"), group.relay("b"), &group.network.client);
        let held = group.connect("a").remove(0);
        nft::keep_rules_new();
        b.sh("nft flush ruleset");
        eventually("the rules are back", || b.sh("nft list tables").contains("vipd"));
        group.route_to("b");
        held.try_write(b"?").unwrap();
        eventually("b has tried to reset the connection", || Group::counter(b, "TcpOutRsts") > 0);
        relay.suggest(&owned_by("b", &["a"]));
        assert_eq!(client.exchange_within(BOUND, held, 1).1.unwrap(), "a");
    });
}

/// Every host has a strict reverse path filter, and a firewall that admits the port only on eth0.
#[test]
fn forwarded_packets_arrive_on_the_primary_interface() {
    isolated("hosts::forwarded_packets_arrive_on_the_primary_interface", || {
        let group = Group::new();
        for host in &group.network.members {
            host.sh("nft 'table inet filter {
                  chain pre { type filter hook prerouting priority raw; tcp dport 8080 fib saddr . iif oif missing drop; }
                  chain in { type filter hook input priority 0; tcp dport 8080 iifname != eth0 drop; }; }'");
        }
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.connect("b");
        group.route_to("b");
        group.assert_served(held, "a");
    });
}

/// The receiver's default route uses another interface.
#[test]
fn forwarded_packets_arrive_on_the_vips_interface() {
    isolated("hosts::forwarded_packets_arrive_on_the_vips_interface", || {
        let mut group = Group::on(Network::new(&["a", "b"]), false);
        let first = group.relays.pop().unwrap();
        let [a, b] = &group.network.members[..] else { panic!("two members") };
        // A relay that is only dropped may finish a repair, and redirect the filter of the next relay.
        b.run(async move { first.close().await }).unwrap();
        b.sh("ip link add eth1 type veth peer name other; ip addr add 10.5.0.1/24 dev eth1; ip link set eth1 up
              ip link set other up; ip route replace default via 10.5.0.2; ip route add 10.9.0.0/16 via 10.0.0.1");
        let relay = KernelRelay::new(RelayHostSettings { interface: "eth0".to_owned(), ..b.settings(false) });
        prepare(b, &relay, &[a], false).unwrap();
        group.relays.push(relay);
        group.move_to("b", &[]);
        group.connect("b");
    });
}

#[test]
fn translated_connections_survive_and_are_counted() {
    isolated("hosts::translated_connections_survive_and_are_counted", || {
        let network = Network::new(&["a", "b"]);
        network.client.sh(
            "nft 'table inet port { chain out { type nat hook output priority -100;
              tcp dport 8080 dnat ip to 192.168.77.10:80; tcp dport 8080 dnat ip6 to [fd00:77::10]:80; }; }'",
        );
        let group = Group::on(network, false);
        for host in &group.network.members {
            assert!(
                !host.sh("nft list ruleset").contains("ct "),
                "vipd must not switch connection tracking on"
            );
            host.sh("nft 'table inet nat { chain pre { type nat hook prerouting priority -100; tcp dport 80 redirect to :8080; }; }'");
        }
        let held = group.connect("a");
        eventually("a's rules know of the NAT", || {
            group.host("a").sh("nft list ruleset").contains("ct status dnat")
        });
        std::thread::sleep(PAST_HANDSHAKE);
        group.move_to("b", &["a"]);
        let (held, new) = (group.assert_served(held, "a"), group.connect("b"));
        assert_eq!((group.count("a"), group.count("b")), (2, 2));
        group.route_to("b");
        drop((group.assert_served(held, "a"), group.assert_served(new, "b")));
        eventually("the connections have ended", || group.count("a") == 0);
    });
}

/// The client runs on the host that becomes the owner.
#[test]
fn a_local_client_keeps_its_connection() {
    isolated("hosts::a_local_client_keeps_its_connection", || {
        let group = Group::new();
        let b = group.host("b");
        b.sh("ip addr del 192.168.77.10 dev lo; ip addr del fd00:77::10 dev lo
              ip route add 192.168.77.10 via 10.0.0.2; ip -6 route add fd00:77::10 via fd00:1::2");
        let held = vips().map(|vip| b.connect(vip.ip(), 0).unwrap());
        group.move_to("b", &["a"]);
        b.sh("ip addr add 192.168.77.10 dev lo; ip addr add fd00:77::10 dev lo nodad");
        for stream in held {
            assert_eq!(b.exchange(stream, 100_000).1.unwrap(), "a");
        }
        // A new local connection has the VIP as its source address, so only its own host can respond to it.
        let a = group.host("a");
        for vip in vips() {
            assert_eq!(a.exchange(a.connect(vip.ip(), 0).unwrap(), 1).1.unwrap(), "a");
        }
    });
}

#[test]
fn a_host_without_ipv6_forwards_ipv4() {
    isolated("hosts::a_host_without_ipv6_forwards_ipv4", || {
        let network = Network::new(&["a", "b"]);
        network.members[0].sh("echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6");
        let group = Group::on(network, false);
        group.move_to("b", &[]);
        group.assert_served(vec![group.network.client.connect(vips()[0].ip(), 0).unwrap()], "b");
    });
}

/// The owner could not reach the container's private address with its response.
#[test]
fn a_containers_packets_are_not_forwarded() {
    isolated("hosts::a_containers_packets_are_not_forwarded", || {
        let group = Group::new();
        group.move_to("b", &["a"]);
        group.host("a").sh("ip netns add box; ip link add box0 type veth peer name eth0 netns box
              ip addr add 172.17.0.1/24 dev box0; ip link set box0 up
              ip -n box addr add 172.17.0.2/24 dev eth0; ip -n box link set eth0 up; ip -n box route add default via 172.17.0.1");
        group.move_to("b", &["a"]);
        let answer = sh(
            "timeout 5 ip netns exec box bash -c 'exec 3<>/dev/tcp/192.168.77.10/8080; echo >&3; head -c1 <&3'",
        );
        assert_eq!(answer, "a");
    });
}
