//! Making, restoring and removing the device and the rules.

use vipd_datapath::relay_datapath::{self, KernelRelay, Peer, Relay as _, RelayError};

use crate::group::Group;
use crate::network::{Host, Network, PEER_PORT, eventually, isolated, isolated_by, settings};

fn prepare(host: &Host, relay: &KernelRelay, others: &[&Host]) -> Result<(), RelayError> {
    crate::group::prepare(host, relay, others, false)
}

fn leftovers(host: &Host) -> String {
    host.sh("nft list tables; ip -br link show type vxlan; tc qdisc show dev eth0 ingress")
}

#[test]
fn what_another_program_changes_is_restored() {
    isolated("upkeep::what_another_program_changes_is_restored", || {
        let group = Group::new();
        let mut held = group.connect("a");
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
                group.host("b").sh("nft list set ip6 vipd_7400 holds-a").contains("expires")
            });
            held = group.answered(held, "a");
        }
    });
}

#[test]
fn the_rules_are_restored_once_nft_works_again() {
    isolated("upkeep::the_rules_are_restored_once_nft_works_again", || {
        let group = Group::new();
        let a = group.host("a");
        // The mounts of this test are its own.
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
        group.answered(held, "b");
    });
}

#[test]
fn what_the_same_cluster_left_for_another_port_is_removed() {
    isolated("upkeep::what_the_same_cluster_left_for_another_port_is_removed", || {
        let network = Network::new(&["a", "b"]);
        let [a, b] = &network.members[..] else { panic!("two members") };
        let at = |port: u16, cluster: &str| {
            let (cluster, address) = (cluster.parse().unwrap(), (a.address(false), port).into());
            KernelRelay::new(relay_datapath::Host { cluster, address, ..a.settings(false) })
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
        // A change of the link tells of it.
        b.sh("ip link set eth1 mtu 1400");
        eventually("eth1 is watched", || outside().contains("eth1"));
        b.sh("ip link del eth1");
        eventually("eth1 is forgotten", || !outside().contains("eth1"));
    });
}

#[test]
fn close_leaves_nothing_but_the_filters_of_others() {
    isolated("upkeep::close_leaves_nothing_but_the_filters_of_others", || {
        let network = Network::new(&["a", "b"]);
        let [a, b] = &network.members[..] else { panic!("two members") };
        let close = || {
            let relay = b.relay(false);
            b.run(async move { relay.close().await }).unwrap();
        };
        assert_eq!(leftovers(b), "");
        // An earlier process has left it.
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

/// Why a member that has only `lo` cannot prepare its relay.
fn refusal() -> RelayError {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let relay = KernelRelay::new(settings("a", ([127, 0, 0, 1], PEER_PORT).into()));
    let other =
        Peer { name: "b".parse().unwrap(), address: ([127, 0, 0, 2], PEER_PORT).into(), secret: None };
    let error = runtime.block_on(relay.prepare([other].into())).unwrap_err();
    let devices = std::fs::read_to_string("/proc/self/net/dev").unwrap();
    assert!(!devices.contains("vipd"), "{devices}");
    error
}

#[test]
fn without_nft_the_reason_is_clear() {
    isolated_by(&["env", "PATH=/nowhere"], "upkeep::without_nft_the_reason_is_clear", || {
        let error = refusal();
        assert!(matches!(error, RelayError::NoNft), "{error}");
    });
}

#[test]
fn without_net_admin_the_reason_is_clear() {
    let drop = ["setpriv", "--bounding-set", "-net_admin", "--inh-caps", "-net_admin"];
    isolated_by(&drop, "upkeep::without_net_admin_the_reason_is_clear", || {
        let error = refusal();
        assert!(matches!(error, RelayError::NotPermitted), "{error}");
    });
}

#[test]
fn a_port_that_another_program_has_is_named() {
    isolated("upkeep::a_port_that_another_program_has_is_named", || {
        let _other = std::net::UdpSocket::bind(("0.0.0.0", PEER_PORT)).unwrap();
        let error = refusal();
        assert!(matches!(error, RelayError::PortInUse), "{error}");
    });
}

/// Puts a script in the place of nft. The mounts of a test are its own. The real program is `/run/nft`.
fn replace_nft(script: &str) {
    std::fs::write("/run/script", format!("#!/bin/sh\n{script}\n")).unwrap();
    crate::network::sh(
        "nft=$(readlink -f \"$(command -v nft)\"); cp \"$nft\" /run/nft; chmod +x /run/script
         mount --bind /run/script \"$nft\"",
    );
}

#[test]
fn a_crash_of_nft_names_the_signal_and_the_version() {
    isolated("upkeep::a_crash_of_nft_names_the_signal_and_the_version", || {
        replace_nft("[ $1 = --version ] && echo nftables v0.9.8 || kill -SEGV $$");
        let said = refusal().to_string();
        assert!(said.starts_with("nft (nftables v0.9.8) was terminated by signal 11"), "{said}");
    });
}

#[test]
fn a_kernel_without_tproxy_forwards_all_the_same() {
    isolated("upkeep::a_kernel_without_tproxy_forwards_all_the_same", || {
        replace_nft(
            "rules=$(cat); case $rules in *tproxy*) touch /run/refused; exit 1;; esac; echo \"$rules\" | /run/nft -f -",
        );
        let group = Group::new();
        let held = group.connect("a");
        group.move_to("b", &["a"]);
        group.route_to("b");
        group.answered(held, "a");
        assert!(std::path::Path::new("/run/refused").exists());
    });
}
