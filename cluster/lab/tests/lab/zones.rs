//! The zones' clients, their subnets, and the counters of traffic between zones.

use super::{Lab, texts};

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

#[test]
fn subnets_name_their_zones() {
    let lab = Lab::bare("lzb", &["--zone-clients"]);
    assert!(!lab.vipd_toml("az-a").contains("routing"));
    let describe = |more: &str| lab.ec2("a", &format!("Action=DescribeSubnets&{more}"));
    let first = describe("MaxResults=5&Filter.1.Name=vpc-id&Filter.1.Value.1=vpc-0lab");
    assert_eq!(
        texts(&first, "subnetId"),
        ["subnet-0a", "subnet-0client", "subnet-0a-clients", "subnet-0b", "subnet-0b-clients"]
    );
    assert_eq!(
        texts(&first, "availabilityZoneId"),
        ["euw1-az1", "euw1-az1", "euw1-az1", "euw1-az2", "euw1-az2"]
    );
    let second = describe(&format!("MaxResults=5&NextToken={}", texts(&first, "nextToken")[0]));
    assert_eq!(texts(&second, "subnetId"), ["subnet-0c", "subnet-0c-clients"]);
    assert!(!second.contains("nextToken"), "{second}");
    for one in ["SubnetId.1=subnet-0b-clients", "Filter.1.Name=subnet-id&Filter.1.Value.1=subnet-0b-clients"]
    {
        assert_eq!(texts(&describe(one), "availabilityZone"), ["eu-west-1b"]);
    }
    assert!(describe("Filter.1.Name=vpc-id&Filter.1.Value.1=vpc-0else").contains("<subnetSet></subnetSet>"));
    assert_eq!(texts(&describe("SubnetId.1=subnet-0z"), "Code"), ["InvalidSubnetID.NotFound"]);
    let table = lab.ec2("a", "Action=DescribeRouteTables&RouteTableId.1=rtb-0b");
    assert_eq!(texts(&table, "subnetId"), ["subnet-0b", "subnet-0b-clients"]);
    assert_eq!(lab.metadata("b", "placement/availability-zone-id").as_deref(), Some("euw1-az2"));
}
