//! Probes, which a member's kernel answers with the state of its host.

use std::collections::BTreeSet;

use vipd_datapath::relay_datapath::{KernelRelay, RelayHostSettings, remove_all};
use vipd_engine::decide::ProbedHostState;

use crate::group::{Group, name, prepare};
use crate::network::{Network, eventually, isolated, vips};

fn answering_members(group: &Group) -> BTreeSet<String> {
    let answers = group.probe("a").answers;
    answers.iter().filter(|(_, answer)| answer.is_some()).map(|(name, _)| name.to_string()).collect()
}

/// The answers stop when the tunnel's port is closed or the relay is removed.
#[test]
fn a_host_answers_probes_without_vipd() {
    let name = "probes::a_host_answers_probes_without_vipd";
    isolated(name, || {
        let mut group = Group::new();
        group.relays.truncate(1);
        let b = group.host("b");
        eventually("both answer", || answering_members(&group).len() == 2);
        b.sh("nft 'add table inet closed; add chain inet closed input { type filter hook input priority 0; }
              add rule inet closed input udp dport 7400 drop'");
        eventually("the port of b is closed", || answering_members(&group) == ["c".to_owned()].into());
        b.sh("nft delete table inet closed");
        eventually("both answer again", || answering_members(&group).len() == 2);
        b.run(async { remove_all().await }).unwrap();
        assert_eq!(b.sh("nft list tables; ip -br link show type vxlan; tc qdisc show dev eth0 ingress"), "");
        eventually("b has no relay", || answering_members(&group) == ["c".to_owned()].into());
    });
}

#[test]
fn an_answer_reports_address_and_traffic() {
    isolated("probes::an_answer_reports_address_and_traffic", || {
        let group = Group::new();
        let shows = |has_address, has_traffic| {
            let wanted = Some(ProbedHostState { has_address, has_traffic, ..ProbedHostState::default() });
            eventually(&format!("{wanted:?}"), || {
                group.probe("b").answers[&name("a")].map(|(_, state)| state) == wanted
            });
        };
        shows(true, false);
        assert_eq!(group.probe("a").traffic_age, None);
        group.move_to("b", &[]);
        let _held = group.connect("b");
        shows(true, true);
        assert!(group.probe("a").traffic_age.is_some());
        assert_eq!(group.probe("b").traffic_age, None, "its packets have entered elsewhere");
        group.host("a").sh("ip addr del 192.168.77.10 dev lo; ip addr del fd00:77::10 dev lo");
        shows(false, false);
    });
}

/// The members' lists of VIPs differ while an operator adds a VIP to one file after another.
#[test]
fn a_host_reports_on_its_own_vips() {
    isolated("probes::a_host_reports_on_its_own_vips", || {
        let mut group = Group::on(Network::new(&["a", "b"]), false);
        group.relays.pop();
        let [a, b] = &group.network.members[..] else { panic!("two members") };
        let more = vec!["192.168.77.5/32".parse().unwrap(), vips()[0]];
        let relay = KernelRelay::new(RelayHostSettings { vips: more, ..b.settings(false) });
        prepare(b, &relay, &[a], false).unwrap();
        group.relays.push(relay);
        eventually("a has its address", || {
            group.probe("b").answers[&name("a")].is_some_and(|(_, state)| state.has_address)
        });
    });
}

/// The firewall admits the tunnel's outer packets, but not the inner ones. That stops clients, so it must stop probes
/// too, on either host.
#[test]
fn an_outbound_firewall_stops_probes() {
    isolated("probes::an_outbound_firewall_stops_probes", || {
        let group = Group::on(Network::new(&["a", "b"]), false);
        for host in ["a", "b"].map(|host| group.host(host)) {
            eventually("b answers", || answering_members(&group).len() == 1);
            host.sh("nft 'table inet admin { chain out { type filter hook output priority 0; policy drop;
                  oifname lo accept; tcp sport 7400 accept; tcp dport 7400 accept; udp dport 7400 accept; }; }'");
            eventually("b does not answer", || answering_members(&group).is_empty());
            host.sh("nft add rule inet admin out oifname vipd7400 accept");
        }
        eventually("the interface is allowed", || answering_members(&group).len() == 1);
    });
}
