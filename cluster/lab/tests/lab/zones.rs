//! The zones' clients, their subnets, and the counters of traffic between zones.

use super::Lab;

const VIP: &str = "192.168.77.10";
const VIP_V6: &str = "2001:db8:77::10";

/// A lab with a VIP of each family, in which each table leads to the member of its zone.
fn zonal_lab(name: &str) -> Lab {
    let cidrs = [format!("{VIP}/32"), format!("{VIP_V6}/128")];
    let lab = Lab::bare(name, &["--routing", "zonal", "--vip", &cidrs[0], "--vip", &cidrs[1]]);
    for member in ["a", "b", "c"] {
        for cidr in &cidrs {
            lab.add_address(member, cidr);
            route(&lab, &format!("rtb-0{member}"), cidr, member);
        }
    }
    lab
}

fn route(lab: &Lab, table: &str, cidr: &str, member: &str) {
    lab.ok(&["ec2", "set-route", "--table", table, "--eni", member, "--destination", cidr]);
}

#[test]
fn each_zones_client_follows_its_own_table() {
    let lab = zonal_lab("lza");
    assert!(lab.vipd_toml("az-c").contains("routing = \"zonal\"\n"));
    for (client, member) in
        [("client", "az-a"), ("client-a", "az-a"), ("client-b", "az-b"), ("client-c", "az-c")]
    {
        for vip in [VIP, VIP_V6] {
            assert_eq!(lab.reached(client, vip).as_deref(), Some(member), "{client} to {vip}");
        }
    }
    route(&lab, "rtb-0b", "192.168.77.10/32", "c");
    let report = lab.json(&["load", "--from", "client-b", "--seconds", "1", "--every-ms", "50", "--json"]);
    assert!(report["owners"][0]["member"] == "az-c" && report["failed"] == 0, "{report}");
    lab.ok(&["cut", "c", "--from", "client"]);
    assert_eq!((lab.reached("client-b", VIP), lab.reached("client-c", VIP)), (None, None));
    assert_eq!(lab.reached("client-a", VIP).as_deref(), Some("az-a"));
    lab.ok(&["heal", "c"]);
    assert_eq!(lab.reached("client-c", VIP).as_deref(), Some("az-c"));
}
