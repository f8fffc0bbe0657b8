//! Creating, restoring and removing the relay's device and rules.

use std::assert_matches;

use vipd_datapath::relay_datapath::{self, KernelRelay, RelayDatapath as _, RelayError, RelayPeer};

use crate::group::Group;
use crate::network::{Host, Network, PEER_PORT, eventually, isolated, isolated_with, settings};
use crate::nft;

fn prepare(host: &Host, relay: &KernelRelay, others: &[&Host]) -> Result<(), RelayError> {
    crate::group::prepare(host, relay, others, false)
}

fn leftovers(host: &Host) -> String {
    host.sh("nft list tables; ip -br link show type vxlan; tc qdisc show dev eth0 ingress")
}

#[test]
fn external_changes_are_repaired() {
    isolated("upkeep::external_changes_are_repaired", || {
        let group = Group::new();
        let mut held = group.connect("a");
        // Without directions, b would reset a connection whose delayed ACK is still to come.
        group.move_to("b", &["a"]);
        group.route_to("b");
        let harms = [
            "nft flush ruleset",
            "ip link del vipd7400",
            "ip link set vipd7400 down",
            "nft flush chain ip vipd_7400 vip",
        ];
        for harm in harms {
            for host in ["a", "b"].map(|name| group.host(name)) {
                host.sh(harm);
                eventually(harm, || {
                    let state =
                        host.sh("nft list ruleset; ip -6 route; tc filter show dev vipd7400 ingress || true");
                    state.matches("goto opening").count() == 2
                        && state.lines().filter(|line| line.starts_with("100::1ce8:")).count() == 2
                        && state.contains("mirred")
                });
            }
            eventually("b reaches a again", || {
                group.move_to("b", &["a"]);
                let sets = "nft list set ip vipd_7400 holds-a; nft list set ip6 vipd_7400 holds-a";
                group.host("b").sh(sets).matches("expires").count() == 2
            });
            held = group.assert_served(held, "a");
        }
    });
}

#[test]
fn the_rules_return_once_nft_works() {
    isolated("upkeep::the_rules_return_once_nft_works", || {
        let group = Group::new();
        let a = group.host("a");
        // The bind mount affects only this test, which has its own mount namespace.
        a.sh(
            "nft=$(readlink -f \"$(command -v nft)\"); cp \"$nft\" /run/nft; mount --bind /bin/false \"$nft\"
              /run/nft flush ruleset",
        );
        eventually("a does not answer", || group.probe("b").answers[&crate::group::name("a")].is_none());
        a.sh("umount --lazy \"$(readlink -f \"$(command -v nft)\")\"");
        group.move_to("b", &[]);
    });
}

#[test]
fn a_restart_of_vipd_keeps_the_directions() {
    isolated("upkeep::a_restart_of_vipd_keeps_the_directions", || {
        let mut group = Group::new();
        group.move_to("b", &[]);
        let held = group.connect("b");
        group.relays.clear();
        let [a, b, c] = &group.network.members[..] else { panic!("three members") };
        let device = a.sh("ip -o link show vipd7400");
        let next = a.relay(false);
        prepare(a, &next, &[b, c]).unwrap();
        assert_eq!(a.sh("ip -o link show vipd7400"), device);
        group.assert_served(held, "b");
    });
}

/// Counts the other members' chains, sets, routes, neighbours and tunnel entries on `host`.
fn entries_of_members(host: &Host) -> [usize; 5] {
    [
        "nft list ruleset | grep 'chain [a-z]*-'",
        "nft list ruleset | grep 'set [a-z]*-'",
        "(ip route show dev vipd7400; ip -6 route show dev vipd7400) | grep -E '^(24|100:)'",
        "ip neighbour show dev vipd7400 nud permanent",
        "bridge fdb show dev vipd7400",
    ]
    .map(|list| host.sh(&format!("{list} || true")).lines().count())
}

/// The relay of b keeps running, and that of a stands for a new vipd process.
#[test]
fn a_removed_member_leaves_nothing_behind() {
    isolated("upkeep::a_removed_member_leaves_nothing_behind", || {
        let mut group = Group::new();
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.relays[0] = group.host("a").relay(false);
        for (name, other) in [("a", "b"), ("b", "a")] {
            let host = group.host(name);
            assert_eq!(entries_of_members(host), [8, 16, 4, 4, 2]);
            prepare(host, &group.relay(name), &[group.host(other)]).unwrap();
            assert_eq!(entries_of_members(host), [4, 8, 2, 2, 1]);
        }
        group.assert_served(held, "a");
    });
}

#[test]
fn a_failed_cleanup_keeps_the_relay_working() {
    isolated("upkeep::a_failed_cleanup_keeps_the_relay_working", || {
        let group = Group::new();
        let held = group.connect("a");
        nft::replace(
            "rules=$(cat); case $rules in *'delete set'*) touch /run/refused; exit 1;; esac; echo \"$rules\" | /run/nft -f -",
        );
        prepare(group.host("b"), &group.relay("b"), &[group.host("a")]).unwrap();
        assert!(std::path::Path::new("/run/refused").exists());
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.assert_served(held, "a");
    });
}

/// The device and the rules of another cluster stay.
#[test]
fn leftovers_of_an_old_port_are_removed() {
    isolated("upkeep::leftovers_of_an_old_port_are_removed", || {
        let network = Network::new(&["a", "b"]);
        let [a, b] = &network.members[..] else { panic!("two members") };
        let at = |port: u16, cluster: &str| {
            let (cluster, address) = (cluster.parse().unwrap(), (a.address(false), port).into());
            KernelRelay::new(relay_datapath::RelayHostSettings { cluster, address, ..a.settings(false) })
        };
        for (port, cluster) in [(7410, "blue"), (7399, "edge"), (7400, "edge")] {
            prepare(a, &at(port, cluster), &[b]).unwrap();
        }
        let left = leftovers(a);
        assert!(!left.contains("7399") && left.contains("vipd_7410") && left.contains("vipd7410"), "{left}");
        let relay = at(7401, "edge");
        a.run(async move { relay.close().await }).unwrap();
        let left = leftovers(a);
        assert!(!left.contains("7400") && left.contains("vipd_7410") && left.contains("vipd7410"), "{left}");
    });
}

#[test]
fn a_new_interface_is_watched_too() {
    isolated("upkeep::a_new_interface_is_watched_too", || {
        let network = Network::new(&["a", "b"]);
        let [a, b] = &network.members[..] else { panic!("two members") };
        let relay = b.relay(false);
        prepare(b, &relay, &[a]).unwrap();
        let outside = || b.sh("nft list chain ip vipd_7400 opening");
        assert!(outside().contains("eth0") && !outside().contains("eth1"));
        b.sh("ip link add eth1 type veth peer name other; ip addr add 10.5.0.1/24 dev eth1; ip link set eth1 up
              ip link set other up; ip route add 10.6.0.0/24 via 10.5.0.2");
        // A change of the link makes the relay notice the new interface.
        b.sh("ip link set eth1 mtu 1400");
        eventually("eth1 is watched", || outside().contains("eth1"));
        b.sh("ip link del eth1");
        eventually("eth1 is forgotten", || !outside().contains("eth1"));
    });
}

#[test]
fn close_removes_all_but_foreign_filters() {
    isolated("upkeep::close_removes_all_but_foreign_filters", || {
        let network = Network::new(&["a", "b"]);
        let [a, b] = &network.members[..] else { panic!("two members") };
        let close = || {
            let relay = b.relay(false);
            b.run(async move { relay.close().await }).unwrap();
        };
        assert_eq!(leftovers(b), "");
        // These leftovers stand for those of an earlier process.
        prepare(b, &b.relay(false), &[a]).unwrap();
        assert!(leftovers(b).contains("vipd_7400") && leftovers(b).contains("clsact"));
        close();
        assert_eq!(leftovers(b), "");

        // A host at rest has the queueing discipline without the filter.
        let relay = b.relay(false);
        prepare(b, &relay, &[a]).unwrap();
        eventually("the filter is gone", || {
            let relay = relay.clone();
            b.run(async move { relay.probe().await }).unwrap();
            b.sh("tc filter show dev eth0 egress").is_empty()
        });
        drop(relay);
        close();
        assert_eq!(leftovers(b), "");

        b.sh(
            "tc qdisc add dev eth0 clsact; tc filter add dev eth0 egress prio 1 u32 match u8 0 0 classid 1:1",
        );
        prepare(b, &b.relay(false), &[a]).unwrap();
        close();
        let filters = b.sh("tc filter show dev eth0 egress");
        assert!(filters.contains("pref 1 ") && !filters.contains("7400"), "{filters}");
    });
}

/// Returns the error from preparing a relay on a host that has only `lo`. Asserts that no device is left behind.
fn prepare_error() -> RelayError {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let relay = KernelRelay::new(settings("a", ([127, 0, 0, 1], PEER_PORT).into()));
    let other =
        RelayPeer { name: "b".parse().unwrap(), address: ([127, 0, 0, 2], PEER_PORT).into(), secret: None };
    let error = runtime.block_on(relay.prepare([other].into())).unwrap_err();
    let devices = std::fs::read_to_string("/proc/self/net/dev").unwrap();
    assert!(!devices.contains("vipd"), "{devices}");
    error
}

#[test]
fn a_missing_nft_is_reported() {
    isolated_with(&["env", "PATH=/nowhere"], "upkeep::a_missing_nft_is_reported", || {
        let error = prepare_error();
        assert_matches!(error, RelayError::NoNft);
    });
}

#[test]
fn a_missing_net_admin_is_reported() {
    let drop = ["setpriv", "--bounding-set", "-net_admin", "--inh-caps", "-net_admin"];
    isolated_with(&drop, "upkeep::a_missing_net_admin_is_reported", || {
        let error = prepare_error();
        assert_matches!(error, RelayError::NotPermitted);
    });
}

#[test]
fn a_port_in_use_is_reported() {
    isolated("upkeep::a_port_in_use_is_reported", || {
        let _other = std::net::UdpSocket::bind(("0.0.0.0", PEER_PORT)).unwrap();
        let error = prepare_error();
        assert_matches!(error, RelayError::PortInUse);
    });
}

#[test]
fn an_nft_crash_names_signal_and_version() {
    isolated("upkeep::an_nft_crash_names_signal_and_version", || {
        nft::replace("[ $1 = --version ] && echo nftables v0.9.8 || kill -SEGV $$");
        let said = prepare_error().to_string();
        assert!(said.starts_with("nft (nftables v0.9.8) was terminated by signal 11"), "{said}");
    });
}

#[test]
fn forwarding_works_without_tproxy() {
    isolated("upkeep::forwarding_works_without_tproxy", || {
        nft::replace(
            "rules=$(cat); case $rules in *tproxy*) touch /run/refused; exit 1;; esac; echo \"$rules\" | /run/nft -f -",
        );
        let group = Group::new();
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.assert_served(held, "a");
        assert!(std::path::Path::new("/run/refused").exists());
    });
}

#[test]
fn a_failed_start_keeps_inherited_rules() {
    isolated("upkeep::a_failed_start_keeps_inherited_rules", || {
        let mut group = Group::new();
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.relays.clear();
        // This nft loads no rules, but can still delete tables.
        nft::replace("rules=$(cat); case $rules in *chain*) exit 1;; esac; echo \"$rules\" | /run/nft -f -");
        let [a, b, c] = &group.network.members[..] else { panic!("three members") };
        prepare(a, &a.relay(false), &[b, c]).unwrap_err();
        group.assert_served(held, "a");
    });
}
