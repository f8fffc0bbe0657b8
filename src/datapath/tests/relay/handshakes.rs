//! A host detects a stall: the connections that it forwards get no response.

use vipd_datapath::relay_datapath::HANDSHAKE_GRACE;

use crate::group::{Group, name};
use crate::network::{eventually, isolated, vips};

/// Returns whether a is stalled, according to a itself and according to its kernel's answer to a probe from b.
fn is_stalled(group: &Group) -> [bool; 2] {
    [
        group.probe("a").is_stalled,
        group.probe("b").answers[&name("a")].is_some_and(|(_, state)| state.is_stalled),
    ]
}

#[test]
fn a_stall_lasts_until_a_handshake_completes() {
    isolated("handshakes::a_stall_lasts_until_a_handshake_completes", || {
        let group = Group::new();
        let (b, client, vip) = (group.host("b"), &group.network.client, vips()[0].ip());
        group.move_to("b", &["a"]);
        b.sh("nft 'table ip group { chain out { type filter hook output priority 0; tcp sport 8080 drop; }; }'");
        for _ in 0..2 {
            client.connect(vip, 5000).unwrap_err();
        }
        assert_eq!(is_stalled(&group), [false, false], "one connection proves nothing");
        // Renew the directions, because the failed attempts have used up much of their lifetime.
        group.move_to("b", &["a"]);
        client.connect(vip, 5001).unwrap_err();
        eventually("both know", || is_stalled(&group) == [true, true]);

        // A handshake that a serves itself does not end the stall, because it proves nothing about b.
        group.move_to("a", &["b"]);
        let served = client.connect(vip, 5000).unwrap();
        assert_eq!(client.exchange(served, 1).1.unwrap(), "a");
        assert_eq!(is_stalled(&group), [true, true]);

        b.sh("nft delete table ip group");
        group.move_to("b", &["a"]);
        group.connect("b");
        eventually("it works again", || is_stalled(&group) == [false, false]);
    });
}

#[test]
fn rare_and_refused_connections_do_not_stall() {
    isolated("handshakes::rare_and_refused_connections_do_not_stall", || {
        let group = Group::new();
        let (client, vip) = (&group.network.client, vips()[0].ip());
        for round in 0..4 {
            group.move_to("b", &["a"]);
            if round < 2 {
                group.connect("b");
            }
            let refused = client.run(tokio::net::TcpStream::connect((vip, 8081))).unwrap_err();
            assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
            std::thread::sleep(HANDSHAKE_GRACE.mul_f64(1.2));
            assert!(!group.probe("a").is_stalled);
        }
    });
}
