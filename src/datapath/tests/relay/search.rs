//! How a packet finds its connection: at rest, after a move, and when other members know nothing.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use vipd_datapath::relay_datapath::Relay as _;
use vipd_engine::decide::Directions;

use crate::group::{Group, name, names, owned_by, prepare};
use crate::network::{Host, Network, eventually, isolated, vips};

/// The directions with zonal routing, long after the last move.
fn at_rest(holders: &[&str]) -> Directions {
    Directions { holders: names(holders), spare: Some(name(holders[0])), ..Directions::default() }
}

fn after_a_move(holders: &[&str], likely: &[&str]) -> Directions {
    Directions { likely: names(likely), has_moved: true, ..at_rest(holders) }
}

/// Starts counting the clients' packets that arrive at `host`, and returns what reads the count.
fn count_visits(host: &Host) -> impl Fn() -> u64 {
    host.sh("nft 'table inet count { chain in { type filter hook prerouting priority -450; tcp dport 8080 counter; }; }'");
    move || {
        let listing = host.sh("nft list table inet count");
        listing.split("packets ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap()
    }
}

/// The client sends nothing but SYNs, until the result is called.
fn hold_handshakes(client: &Host) -> impl FnOnce() {
    client.sh("nft 'table inet hold { chain out { type filter hook output priority 0; tcp dport 8080 tcp flags != syn drop; }; }'");
    move || drop(client.sh("nft delete table inet hold"))
}

#[test]
fn at_rest_no_packet_leaves_the_host() {
    isolated("search::at_rest_no_packet_leaves_the_host", || {
        let group = Group::new();
        let (a, client) = (group.host("a"), &group.network.client);
        group.suggest("a", &at_rest(&["b", "c"]));
        let visits = ["b", "c"].map(|other| count_visits(group.host(other)));
        // A handshake that leaves no socket, and that takes longer than any note of it lasts.
        a.sh("echo 2 > /proc/sys/net/ipv4/tcp_syncookies");
        let release = hold_handshakes(client);
        let slow = vips().map(|vip| client.connect(vip.ip(), 0).unwrap());
        std::thread::sleep(Duration::from_millis(5_500));
        release();
        group.answered(slow.into(), "a");
        assert_eq!(Group::counter(a, "TcpExtSyncookiesRecv"), 2);
        assert_eq!(visits.map(|visits| visits()), [0, 0]);
        assert!(
            !a.sh("nft list set ip vipd_7400 young").contains("elements"),
            "noting handshakes costs time"
        );
        eventually("no packet passes a traffic filter", || {
            group.probe("a");
            a.sh("tc filter show dev eth0 egress").is_empty()
        });
    });
}

#[test]
fn at_rest_a_suppressed_reset_finds_a_connection_on_another_member() {
    isolated("search::at_rest_a_suppressed_reset_finds_a_connection_on_another_member", || {
        let group = Group::new();
        group.route_to("c");
        let held = group.connect("c");
        group.wait_until_settled("a");
        group.suggest("a", &at_rest(&["b", "c"]));
        group.route_to("a");
        group.answered(held, "c");
        assert_eq!(Group::counter(group.host("a"), "TcpOutRsts"), 2, "one retransmission each");
        let visits = count_visits(group.host("b"));
        group.connect("a");
        assert_eq!(visits(), 0, "other connections stay at rest");
    });
}

#[test]
fn at_rest_a_connection_is_found_behind_a_firewall_that_drops_unknown_ones() {
    isolated("search::at_rest_a_connection_is_found_behind_a_firewall_that_drops_unknown_ones", || {
        let group = Group::new();
        let a = group.host("a");
        a.sh("nft 'table inet host { chain in { type filter hook input priority 0; ct state established accept; }; }'");
        group.route_to("a");
        let _tracked = group.connect("a");
        a.sh("nft 'add rule inet host in ct state new tcp flags & syn == 0 drop'");
        eventually("the rules know that the host tracks connections", || {
            a.sh("nft list table ip vipd_7400").contains("ct state new")
        });
        group.route_to("c");
        let held = group.connect("c");
        group.wait_until_settled("a");
        group.suggest("a", &at_rest(&["b", "c"]));
        group.route_to("a");
        group.answered(held, "c");
        assert_eq!(Group::counter(a, "TcpOutRsts"), 0, "the firewall has kept the packets from TCP");
    });
}

/// The client may repeat its packet only seconds later, if it has waited for a failover.
#[test]
fn a_host_without_holders_suppresses_no_reset() {
    isolated("search::a_host_without_holders_suppresses_no_reset", || {
        let group = Group::new();
        let lost = group.connect("a");
        group.wait_until_settled("b");
        group.move_to("b", &["a"]);
        group.move_to("b", &[]);
        group.route_to("b");
        group.are_reset(lost);
        assert_eq!(Group::counter(group.host("b"), "TcpOutRsts"), 2);
    });
}

/// The packet that follows the suppressed reset is a keepalive, which Linux sends 75 seconds later.
#[test]
fn a_suppressed_reset_is_remembered_for_minutes() {
    isolated("search::a_suppressed_reset_is_remembered_for_minutes", || {
        let group = Group::on(Network::listening_on(&[vips()[0].ip()], &["a", "b"]), false);
        let (b, client) = (group.host("b"), &group.network.client);
        let mut held = client.connect(vips()[0].ip(), 0).unwrap();
        group.move_to("b", &["a"]);
        group.wait_until_settled("b");
        group.route_to("b");
        client.sh("nft 'table ip once { chain out { type filter hook output priority 0; tcp dport 8080 limit rate over 1/hour burst 1 packets drop; }; }'");
        let _held = client.run(async move { held.write_all(b"?").await.map(|()| held) }).unwrap();
        eventually("b notes it", || b.sh("nft list set ip vipd_7400 elsewhere").contains("expires 4m"));
    });
}

#[test]
fn a_member_without_directions_sends_the_packet_back() {
    isolated("search::a_member_without_directions_sends_the_packet_back", || {
        let group = Group::new();
        group.route_to("c");
        let held = group.connect("c");
        group.wait_until_settled("a");
        let visits = count_visits(group.host("a"));
        group.suggest("b", &after_a_move(&["a", "c"], &["a", "c"]));
        group.route_to("b");
        group.answered(held, "c");
        assert!(visits() > 0);
    });
}

#[test]
fn five_members_ask_only_the_likely_holder() {
    isolated("search::five_members_ask_only_the_likely_holder", || {
        let group = Group::on(Network::new(&["a", "b", "c", "d", "e"]), false);
        group.route_to("e");
        let held = group.connect("e");
        let visits = ["b", "c", "d"].map(|other| count_visits(group.host(other)));
        group.suggest("a", &after_a_move(&["b", "c", "d", "e"], &["e"]));
        group.route_to("a");
        group.answered(held, "e");
        assert_eq!(visits.map(|visits| visits()), [0, 0, 0]);
        assert_eq!(Group::counter(group.host("a"), "TcpOutRsts"), 0);
    });
}

#[test]
fn an_unlikely_holder_is_found_and_a_lost_connection_is_reset_where_it_entered() {
    isolated("search::an_unlikely_holder_is_found_and_a_lost_connection_is_reset_where_it_entered", || {
        let group = Group::on(Network::new(&["a", "b", "c", "d", "e"]), false);
        let _wire = group.network.allow_any_number_of_hops();
        let [held, lost] = ["d", "e"].map(|server| {
            group.route_to(server);
            vips().map(|vip| group.network.client.connect(vip.ip(), 0).unwrap())
        });
        group.wait_until_settled("a");
        // Whatever the others believe plays no part.
        group.suggest("b", &owned_by("c", &["a", "d"]));
        group.suggest("c", &owned_by("b", &["a", "e"]));
        group.suggest("a", &after_a_move(&["b", "c", "d"], &["b", "c"]));
        group.route_to("a");
        for stream in held {
            assert_eq!(group.network.client.exchange(stream, 1).1.unwrap(), "d");
        }
        group.are_reset(lost.into());
        assert_eq!(
            ["a", "b", "c", "d"].map(|host| Group::counter(group.host(host), "TcpOutRsts")),
            [2, 0, 0, 0]
        );
    });
}

/// Nothing notes a handshake at rest, unless it uses a SYN cookie.
#[test]
fn a_handshake_that_began_at_rest_completes_after_a_move() {
    isolated("search::a_handshake_that_began_at_rest_completes_after_a_move", || {
        let group = Group::on(Network::new(&["a", "b"]), false);
        let (a, client) = (group.host("a"), &group.network.client);
        let _wire = group.network.allow_any_number_of_hops();
        ["a", "b"].into_iter().for_each(|host| group.wait_until_settled(host));
        for (cookies, entry) in [(1, "a"), (1, "b"), (2, "a"), (2, "b")] {
            a.sh(&format!("echo {cookies} > /proc/sys/net/ipv4/tcp_syncookies"));
            group.move_to("a", &[]);
            group.route_to("a");
            let release = hold_handshakes(client);
            let begun = vips().map(|vip| client.connect(vip.ip(), 0).unwrap());
            group.move_to("b", &["a"]);
            group.route_to(entry);
            release();
            // The request has several packets, which are all on their way before the first one completes the handshake.
            for stream in begun {
                assert_eq!(client.exchange(stream, 5000).1.unwrap(), "a", "{cookies} {entry}");
            }
        }
    });
}

/// The route leaves a and returns at once. Meanwhile the client has reused the port of a connection that a has closed.
#[test]
fn a_closed_connection_takes_no_packet_of_its_ports_next_connection() {
    isolated("search::a_closed_connection_takes_no_packet_of_its_ports_next_connection", || {
        let group = Group::on(Network::new(&["a", "b"]), false);
        let (a, client, vip) = (group.host("a"), &group.network.client, vips()[0].ip());
        group.move_to("a", &["b"]);
        let visits = count_visits(group.host("b"));
        let mut first = client.connect(vip, 0).unwrap();
        let port = first.local_addr().unwrap().port();
        let read = client.run(async move {
            first.write_all(crate::network::CLOSE).await?;
            first.read(&mut [0]).await
        });
        assert_eq!(read.unwrap(), 0);
        eventually("the client has closed it too", || !client.sh("ss -Htan").contains(":8080"));
        assert!(a.sh("ss -Htan state time-wait").contains(&format!(":{port}")));
        assert_eq!(visits(), 0, "the end of a connection needs no search");

        group.route_to("b");
        group.move_to("b", &["a"]);
        let second = client.connect(vip, port).unwrap();
        group.move_to("a", &["b"]);
        group.route_to("a");
        assert_eq!(client.exchange_within(Duration::from_secs(2), second, 1).1.unwrap(), "b");
    });
}

#[test]
fn fragmented_packets_reach_a_former_owner_wherever_they_enter() {
    isolated("search::fragmented_packets_reach_a_former_owner_wherever_they_enter", || {
        let group = Group::new();
        let client = &group.network.client;
        // The client sizes its segments for eth0, and a narrower route then fragments them, as a gateway would.
        client.sh("echo 1 > /proc/sys/net/ipv4/ip_no_pmtu_disc; ip rule add fwmark 1 table 5
             nft 'table ip narrow { chain out { type route hook output priority 0; tcp dport 8080 meta mark set 1; }; }'");
        let route_to = |entry: &str| {
            let via = group.host(entry).address(false);
            client.sh(&format!("ip route replace {} via {via} mtu lock 576 table 5", vips()[0].ip()));
        };
        route_to("a");
        let mut held = client.connect(vips()[0].ip(), 0).unwrap();
        group.move_to("b", &["a"]);
        for entry in ["a", "b", "c"] {
            route_to(entry);
            let answer;
            (held, answer) = client.exchange(held, 3000);
            assert_eq!(answer.unwrap(), "a");
            assert_eq!(client.exchange(client.connect(vips()[0].ip(), 0).unwrap(), 3000).1.unwrap(), "b");
            assert!(Group::counter(group.host(entry), "IpReasmReqds") > 0);
        }
    });
}

/// c has asked the owner a, and the VIP returns to b before the packet is back.
#[test]
fn a_move_during_a_search_skips_no_holder() {
    isolated("search::a_move_during_a_search_skips_no_holder", || {
        let group = Group::on(Network::listening_on(&[vips()[0].ip()], &["a", "b", "c"]), false);
        let (c, client) = (group.host("c"), &group.network.client);
        let wire = group.network.allow_any_number_of_hops();
        group.route_to("b");
        let held = client.connect(vips()[0].ip(), 0).unwrap();
        group.wait_until_settled("c");
        group.suggest("c", &owned_by("a", &["b"]));
        group.route_to("c");
        let (held, answer) = client.exchange(held, 1);
        assert_eq!(answer.unwrap(), "b");

        let (resets, visits) = (Group::counter(c, "TcpOutRsts"), count_visits(c));
        wire.hold(|| {
            held.try_write(b"?").unwrap();
            eventually("the packet has entered", || visits() > 0);
            group.relay("c").suggest(&owned_by("b", &["a"]));
            eventually("c follows", || c.sh("nft list set ip vipd_7400 new-b").contains("expires"));
        });
        assert_eq!(client.exchange(held, 1).1.unwrap(), "b");
        assert_eq!(Group::counter(c, "TcpOutRsts"), resets);
    });
}

#[test]
fn a_translated_connection_outlasts_its_tracking_entry() {
    isolated("search::a_translated_connection_outlasts_its_tracking_entry", || {
        let group = Group::on(Network::new(&["a", "b"]), false);
        let (a, client) = (group.host("a"), &group.network.client);
        client.sh("nft 'table ip port { chain out { type nat hook output priority -100; tcp dport 8080 dnat to :80; }; }'");
        a.sh("nft 'table ip nat { chain pre { type nat hook prerouting priority -100; tcp dport 80 counter redirect to :8080; }; }'
              echo 1 > /proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established");
        let held = group.answered(vec![client.connect(vips()[0].ip(), 0).unwrap()], "a");
        eventually("the rules know of the NAT", || {
            a.sh("nft list table ip vipd_7400").contains("ct status dnat")
        });
        eventually("the entry has expired", || group.count("a") == 0);
        group.wait_until_settled("a");
        group.suggest("a", &at_rest(&["b"]));
        group.answered(held, "a");
        assert!(
            !a.sh("nft list table ip nat").contains("packets 1 "),
            "NAT has seen the connection only once"
        );
    });
}

/// b's vipd has been down since before c joined, and c's name comes between the others'.
#[test]
fn a_member_that_joins_is_found_past_one_that_does_not_know_it() {
    isolated("search::a_member_that_joins_is_found_past_one_that_does_not_know_it", || {
        let group = Group::on(Network::new(&["a", "b", "c", "d"]), false);
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|host| group.host(host));
        prepare(a, &group.relay("a"), &[b, d], false).unwrap();
        prepare(b, &group.relay("b"), &[a, d], false).unwrap();
        let gateways = || a.sh("ip neighbour show dev vipd7400");
        let before = gateways();
        prepare(a, &group.relay("a"), &[b, c, d], false).unwrap();
        assert!(!before.is_empty() && before.lines().all(|gateway| gateways().contains(gateway)), "{before}");

        group.route_to("c");
        let held = group.connect("c");
        group.wait_until_settled("b");
        group.suggest("a", &after_a_move(&["b", "c"], &["b", "c"]));
        group.route_to("a");
        group.answered(held, "c");
    });
}
