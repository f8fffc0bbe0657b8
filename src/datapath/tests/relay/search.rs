//! How a packet finds the member that has its connection: at rest, after a move, and past members without directions.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use vipd_datapath::relay_datapath::RelayDatapath as _;
use vipd_engine::decide::RelayDirections;

use crate::group::{Group, name, names, owned_by, prepare};
use crate::network::{Host, Network, eventually, isolated, vips};

/// Returns the directions of zonal routing at rest, which means long after the last move.
fn at_rest(holders: &[&str]) -> RelayDirections {
    RelayDirections { holders: names(holders), spare: Some(name(holders[0])), ..RelayDirections::default() }
}

fn after_a_move(holders: &[&str], likely: &[&str]) -> RelayDirections {
    RelayDirections { likely_holders: names(likely), has_moved: true, ..at_rest(holders) }
}

/// Starts counting the clients' packets that arrive at `host`. Returns a function that reads the count.
fn count_visits(host: &Host) -> impl Fn() -> u64 {
    host.sh("nft 'table inet count { chain in { type filter hook prerouting priority -450; tcp dport 8080 counter; }; }'");
    move || {
        let listing = host.sh("nft list table inet count");
        listing.split("packets ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap()
    }
}

/// Drops all of the client's packets except SYNs, until the returned function is called.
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
        // This handshake leaves no socket, because of SYN cookies. It also takes longer than `HANDSHAKE_LIFETIME`.
        a.sh("echo 2 > /proc/sys/net/ipv4/tcp_syncookies");
        let release = hold_handshakes(client);
        let slow = vips().map(|vip| client.connect(vip.ip(), 0).unwrap());
        std::thread::sleep(Duration::from_millis(5_500));
        release();
        group.assert_served(slow.into(), "a");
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
fn a_suppressed_reset_starts_a_search() {
    isolated("search::a_suppressed_reset_starts_a_search", || {
        let group = Group::new();
        group.route_to("c");
        let held = group.connect("c");
        group.suggest("a", &at_rest(&["b", "c"]));
        group.route_to("a");
        let held = group.assert_served(held, "c");
        assert_eq!(Group::counter(group.host("a"), "TcpOutRsts"), 2, "one retransmission each");
        // A late acknowledgement of these connections would visit b too.
        for port in held.iter().map(|stream| stream.local_addr().unwrap().port()) {
            group.network.client.sh(&format!(
                "nft 'table inet mute {{ chain out {{ type filter hook output priority 0; tcp sport {port} drop; }}; }}'"
            ));
        }
        let visits = count_visits(group.host("b"));
        group.connect("a");
        assert_eq!(visits(), 0, "other connections stay at rest");
    });
}

/// The firewall drops packets of unknown connections, so TCP sends no reset that could start the search.
#[test]
fn a_search_works_behind_a_stateful_firewall() {
    isolated("search::a_search_works_behind_a_stateful_firewall", || {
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
        group.assert_served(held, "c");
        assert_eq!(Group::counter(a, "TcpOutRsts"), 0, "the firewall has kept the packets from TCP");
    });
}

/// A suppressed reset delays the client: after waiting for a failover, it may retransmit only seconds later.
#[test]
fn a_host_without_holders_suppresses_no_reset() {
    isolated("search::a_host_without_holders_suppresses_no_reset", || {
        let group = Group::new();
        let lost = group.connect("a");
        group.move_to("b", &["a"]);
        group.move_to("b", &[]);
        group.route_to("b");
        group.assert_reset(lost);
        assert_eq!(Group::counter(group.host("b"), "TcpOutRsts"), 2);
    });
}

/// The next packet after the suppressed reset may be a keepalive, which Linux sends 75 seconds later.
#[test]
fn a_suppressed_reset_is_remembered_for_minutes() {
    isolated("search::a_suppressed_reset_is_remembered_for_minutes", || {
        let group = Group::on(Network::listening_on(&[vips()[0].ip()], &["a", "b"]), false);
        let (b, client) = (group.host("b"), &group.network.client);
        let mut held = client.connect(vips()[0].ip(), 0).unwrap();
        group.move_to("b", &["a"]);
        group.route_to("b");
        client.sh("nft 'table ip once { chain out { type filter hook output priority 0; tcp dport 8080 limit rate over 1/hour burst 1 packets drop; }; }'");
        let _held = client.run(async move { held.write_all(b"?").await.map(|()| held) }).unwrap();
        eventually("b notes it", || b.sh("nft list set ip vipd_7400 elsewhere").contains("expires 4m"));
    });
}

#[test]
fn an_undirected_member_returns_the_packet() {
    isolated("search::an_undirected_member_returns_the_packet", || {
        let group = Group::new();
        group.route_to("c");
        let held = group.connect("c");
        let visits = count_visits(group.host("a"));
        group.suggest("b", &after_a_move(&["a", "c"], &["a", "c"]));
        group.route_to("b");
        group.assert_served(held, "c");
        assert!(visits() > 0);
    });
}

#[test]
fn only_the_likely_holder_is_asked() {
    isolated("search::only_the_likely_holder_is_asked", || {
        let group = Group::on(Network::new(&["a", "b", "c", "d", "e"]), false);
        group.route_to("e");
        let held = group.connect("e");
        let visits = ["b", "c", "d"].map(|other| count_visits(group.host(other)));
        group.suggest("a", &after_a_move(&["b", "c", "d", "e"], &["e"]));
        group.route_to("a");
        group.assert_served(held, "e");
        assert_eq!(visits.map(|visits| visits()), [0, 0, 0]);
        assert_eq!(Group::counter(group.host("a"), "TcpOutRsts"), 0);
    });
}

/// If no holder has the connection, the host at which the packet entered sends the reset.
#[test]
fn a_search_finds_an_unlikely_holder() {
    isolated("search::a_search_finds_an_unlikely_holder", || {
        let group = Group::on(Network::new(&["a", "b", "c", "d", "e"]), false);
        let _wire = group.network.allow_any_number_of_hops();
        let [held, lost] = ["d", "e"].map(|server| {
            group.route_to(server);
            vips().map(|vip| group.network.client.connect(vip.ip(), 0).unwrap())
        });
        // The directions of the other members do not affect the search.
        group.suggest("b", &owned_by("c", &["a", "d"]));
        group.suggest("c", &owned_by("b", &["a", "e"]));
        group.suggest("a", &after_a_move(&["b", "c", "d"], &["b", "c"]));
        group.route_to("a");
        for stream in held {
            assert_eq!(group.network.client.exchange(stream, 1).1.unwrap(), "d");
        }
        group.assert_reset(lost.into());
        assert_eq!(
            ["a", "b", "c", "d"].map(|host| Group::counter(group.host(host), "TcpOutRsts")),
            [2, 0, 0, 0]
        );
    });
}

/// At rest, the rules record a handshake only if it uses a SYN cookie.
#[test]
fn a_handshake_completes_across_a_move() {
    isolated("search::a_handshake_completes_across_a_move", || {
        let group = Group::on(Network::new(&["a", "b"]), false);
        let (a, client) = (group.host("a"), &group.network.client);
        let _wire = group.network.allow_any_number_of_hops();
        for (cookies, entry) in [(1, "a"), (1, "b"), (2, "a"), (2, "b")] {
            a.sh(&format!("echo {cookies} > /proc/sys/net/ipv4/tcp_syncookies"));
            group.move_to("a", &[]);
            group.route_to("a");
            let release = hold_handshakes(client);
            let begun = vips().map(|vip| client.connect(vip.ip(), 0).unwrap());
            group.move_to("b", &["a"]);
            group.route_to(entry);
            release();
            // The request has several packets, and all are in flight before the first one completes the handshake.
            for stream in begun {
                assert_eq!(client.exchange(stream, 5000).1.unwrap(), "a", "{cookies} {entry}");
            }
        }
    });
}

/// The route moves away from a and returns at once. In between, the client reuses the port of a connection that a has
/// closed. a's socket in TIME-WAIT must not receive the new connection's packets.
#[test]
fn a_closed_connection_captures_no_packets() {
    isolated("search::a_closed_connection_captures_no_packets", || {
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
fn fragments_reach_a_former_owner() {
    isolated("search::fragments_reach_a_former_owner", || {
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
        for entry in ["a", "b", "c"] {
            group.move_to("b", &["a"]);
            route_to(entry);
            let answer;
            (held, answer) = client.exchange(held, 3000);
            assert_eq!(answer.unwrap(), "a");
            assert_eq!(client.exchange(client.connect(vips()[0].ip(), 0).unwrap(), 3000).1.unwrap(), "b");
            assert!(Group::counter(group.host(entry), "IpReasmReqds") > 0);
        }
    });
}

/// c has sent a packet to the owner a, and the VIP returns to b before the packet comes back.
#[test]
fn a_move_mid_search_skips_no_holder() {
    isolated("search::a_move_mid_search_skips_no_holder", || {
        let group = Group::on(Network::listening_on(&[vips()[0].ip()], &["a", "b", "c"]), false);
        let (c, client) = (group.host("c"), &group.network.client);
        let wire = group.network.allow_any_number_of_hops();
        group.route_to("b");
        let held = client.connect(vips()[0].ip(), 0).unwrap();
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
        let held = group.assert_served(vec![client.connect(vips()[0].ip(), 0).unwrap()], "a");
        eventually("the rules know of the NAT", || {
            a.sh("nft list table ip vipd_7400").contains("ct status dnat")
        });
        eventually("the entry has expired", || group.count("a") == 0);
        group.wait_until_settled("a");
        group.suggest("a", &at_rest(&["b"]));
        group.assert_served(held, "a");
        assert!(
            !a.sh("nft list table ip nat").contains("packets 1 "),
            "NAT has seen the connection only once"
        );
    });
}

/// b does not know c, because b's vipd stopped before c joined. c's name sorts between those of the other members.
#[test]
fn a_search_finds_a_new_member() {
    isolated("search::a_search_finds_a_new_member", || {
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
        ["a", "b"].into_iter().for_each(|host| group.wait_until_settled(host));
        group.suggest("a", &after_a_move(&["b", "c"], &["b", "c"]));
        group.route_to("a");
        group.assert_served(held, "c");
    });
}
