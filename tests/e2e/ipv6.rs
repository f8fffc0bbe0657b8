//! An IPv6 VIP beside an IPv4 one. These tests check a client's packets as well as the routes.

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, Lab, VIP, holds, until};
use crate::harness::status::{eni, others};

const VIP_V6: &str = "fd00:77::10";
const VIP_V6_BRACKETED: &str = "[fd00:77::10]";

impl Lab {
    /// Starts a lab with both VIPs. The IPv6 VIP comes first, so the load uses it.
    fn up_with_both(name: &str) -> Self {
        Self::up_with(name, &["--vip", "fd00:77::10/128", "--vip", "192.168.77.10/32"])
    }

    /// Waits until the cluster is steady, and checks that the owner has all routes and serves both VIPs. Returns the
    /// owner.
    fn steady_with_both(&self, asked: &str) -> String {
        let status = self.wait_for_status(asked, "steady", |s| s.state == "steady");
        let owner = status.owner.unwrap();
        let routes = self.routes();
        assert_eq!((status.vips.len(), routes.len()), (2, 6), "{routes:?}");
        assert!(routes.iter().all(|(_, target)| target.as_ref() == Some(&eni(&owner))), "{routes:?}");
        self.client_reaches_at(VIP, &owner);
        self.client_reaches_at(VIP_V6_BRACKETED, &owner);
        owner
    }

    fn has_v6(&self, member: &str) -> bool {
        self.exec_in(member, &["ip", "-o", "-6", "address", "show", "dev", "lo"]).contains("fd00:77::10/128")
    }

    /// Waits until the router's kernel sends the client's packets for the IPv6 VIP to `member`.
    fn wait_for_v6_route_to(&self, member: &str) {
        let number = 1 + u32::from(member.as_bytes()[3] - b'a');
        let get = ["ip", "-6", "route", "get", VIP_V6, "iif", "to-client", "from", "2001:db8:0:109::10"];
        until(&format!("the route points to {member}"), BOUND, || {
            let looked = self.exec_in("router", &get);
            holds(looked.contains(&format!("via 2001:db8:0:10{number}::10")), || looked)
        });
    }
}

#[test]
fn an_ipv6_vip_fails_over() {
    let lab = Lab::up_with_both("six");
    let first = lab.steady_with_both("az-a");
    lab.wait_for_v6_route_to(&first);
    let load = lab.load_at(VIP_V6_BRACKETED, &first);

    lab.ok(&["kill", &first]);
    let asked = others(&first)[0];
    let second = until("another member owns", BOUND, || {
        let owner = lab.status(asked)?.owner.unwrap_or_default();
        holds(!owner.is_empty() && owner != first, || owner.clone()).map(|()| owner)
    });
    lab.client_reaches_at(VIP, &second);
    lab.client_reaches_at(VIP_V6_BRACKETED, &second);
    lab.wait_for_v6_route_to(&second);
    let report = load.end(&lab, &second);
    assert!(report.vip.is_ipv6() && report.ok > 0, "{report:?}");
    report.print_outage("IPv6, owner killed", &second);
    assert!(lab.has_v6(&second));

    // A planned move back fails no new connection.
    lab.ok(&["start", &first]);
    lab.steady_with_both(&second);
    lab.wait_for_status(&second, "no quarantine", |s| s.members.iter().all(|m| !m.quarantined));
    lab.wait_until_moves_keep_connections(&second);
    let clients = lab.clients_at(&format!("{VIP_V6_BRACKETED}:8080"), 50);
    let load = lab.load_at(VIP_V6_BRACKETED, &second);
    let (code, moved) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first]);
    assert_eq!((code, &moved["to"]), (0, &first.as_str().into()), "{moved}");
    load.end(&lab, &first).assert_resets_only_at_swaps(&lab, "IPv6, transfer-leader", &first);
    end_later(clients).assert_none_broke("IPv6, transfer-leader");
    until("the old owner's address goes", BOUND, || holds(!lab.has_v6(&second), || "it is there".into()));
    assert_eq!(lab.steady_with_both(&first), first);
    lab.assert_fenced();
}

/// Checks the lab itself: IPv6 packets need a route, and EC2's source/dest check drops them. Otherwise the other IPv6
/// test would prove nothing.
#[test]
#[ignore = "variant: a tier has the main case"]
fn an_ipv6_vip_needs_its_route() {
    let lab = Lab::up_with("sixnone", &["--vip", "fd00:77::10/128", "--no-vipd", "--initial-route", "a"]);
    lab.exec_in("az-a", &["ip", "address", "add", "fd00:77::10/128", "dev", "lo"]);
    lab.client_reaches_at(VIP_V6_BRACKETED, "az-a");
    lab.ok(&["ec2", "eni", "az-a", "--source-dest-check", "on"]);
    let refused = || lab.get("client", &format!("{VIP_V6_BRACKETED}:8080"), "/").err();
    assert!(refused().is_some(), "its packets pass the check");
    lab.ok(&["ec2", "eni", "az-a", "--source-dest-check", "off"]);
    lab.client_reaches_at(VIP_V6_BRACKETED, "az-a");
    lab.ok(&["ec2", "delete-route", "--table", "rtb-0a"]);
    let error = refused().expect("no route, no answer");
    assert!(error.contains("nreachable") || error.contains("No route"), "{error}");
}
