//! Tests the zones' clients, their subnets, and the counters of traffic between zones.

use std::net::UdpSocket;
use std::time::Duration;

use vip_lab::crossed::{Count, Crossed};

use super::{Lab, xml_texts};

const VIP: &str = "192.168.77.10";
const VIP_V6: &str = "2001:db8:77::10";

/// Starts a lab with an IPv4 and an IPv6 VIP, in which each table points to the member of its zone.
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
            assert_eq!(lab.served_by(client, vip).as_deref(), Some(member), "{client} to {vip}");
        }
    }
    route(&lab, "rtb-0b", "192.168.77.10/32", "c");
    let report = lab.json(&["load", "--from", "client-b", "--seconds", "1", "--every-ms", "50", "--json"]);
    assert!(report["owners"][0]["member"] == "az-c" && report["failed"] == 0, "{report}");
    lab.ok(&["cut", "c", "--from", "client"]);
    assert_eq!((lab.served_by("client-b", VIP), lab.served_by("client-c", VIP)), (None, None));
    assert_eq!(lab.served_by("client-a", VIP).as_deref(), Some("az-a"));
    lab.ok(&["heal", "c"]);
    assert_eq!(lab.served_by("client-c", VIP).as_deref(), Some("az-c"));
}

#[test]
fn subnets_name_their_zones() {
    let lab = Lab::bare("lzb", &["--zone-clients"]);
    assert!(!lab.vipd_toml("az-a").contains("routing"));
    let describe = |more: &str| lab.ec2("a", &format!("Action=DescribeSubnets&{more}"));
    let first = describe("MaxResults=5&Filter.1.Name=vpc-id&Filter.1.Value.1=vpc-0lab");
    assert_eq!(
        xml_texts(&first, "subnetId"),
        ["subnet-0a", "subnet-0client", "subnet-0a-clients", "subnet-0b", "subnet-0b-clients"]
    );
    assert_eq!(
        xml_texts(&first, "availabilityZoneId"),
        ["euw1-az1", "euw1-az1", "euw1-az1", "euw1-az2", "euw1-az2"]
    );
    let second = describe(&format!("MaxResults=5&NextToken={}", xml_texts(&first, "nextToken")[0]));
    assert_eq!(xml_texts(&second, "subnetId"), ["subnet-0c", "subnet-0c-clients"]);
    assert!(!second.contains("nextToken"), "{second}");
    for one in ["SubnetId.1=subnet-0b-clients", "Filter.1.Name=subnet-id&Filter.1.Value.1=subnet-0b-clients"]
    {
        assert_eq!(xml_texts(&describe(one), "availabilityZone"), ["eu-west-1b"]);
    }
    assert!(describe("Filter.1.Name=vpc-id&Filter.1.Value.1=vpc-0else").contains("<subnetSet></subnetSet>"));
    assert_eq!(xml_texts(&describe("SubnetId.1=subnet-0z"), "Code"), ["InvalidSubnetID.NotFound"]);
    let table = lab.ec2("a", "Action=DescribeRouteTables&RouteTableId.1=rtb-0b");
    assert_eq!(xml_texts(&table, "subnetId"), ["subnet-0b", "subnet-0b-clients"]);
    assert_eq!(lab.metadata("b", "placement/availability-zone-id").as_deref(), Some("euw1-az2"));
}

fn crossed(lab: &Lab) -> Crossed {
    serde_json::from_value(lab.json(&["crossed"])).unwrap()
}

fn bind(lab: &Lab, who: &str, ip: &str, port: u16) -> UdpSocket {
    let socket = lab.within(who, || UdpSocket::bind((ip, port)));
    socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    socket
}

/// Sends 100 bytes from a client to a VIP on a member, and 10 bytes back.
fn exchange(lab: &Lab, client: &str, member: &str, vip: &str) {
    // A fixed port may still be open in a child that another test has just forked.
    let server = bind(lab, member, vip, 0);
    let client = bind(lab, client, if vip == VIP { "0.0.0.0" } else { "::" }, 0);
    client.send_to(&[0; 100], server.local_addr().unwrap()).unwrap();
    let (_, sender) = server.recv_from(&mut [0; 100]).unwrap();
    server.send_to(&[0; 10], sender).unwrap();
    client.recv(&mut [0; 10]).unwrap();
}

#[test]
fn crossed_counts_only_vip_traffic_between_zones() {
    let lab = zonal_lab("lzc");
    for (client, member) in [("client", "a"), ("client-a", "a"), ("client-b", "b"), ("client-c", "c")] {
        exchange(&lab, client, member, VIP);
        exchange(&lab, client, member, VIP_V6);
    }
    assert_eq!(lab.served_by("client-a", "10.0.2.10").as_deref(), Some("az-b"));
    assert_eq!(crossed(&lab).packets, 0);
    route(&lab, "rtb-0a", "192.168.77.10/32", "b");
    route(&lab, "rtb-0c", "2001:db8:77::10/128", "a");
    exchange(&lab, "client", "b", VIP);
    exchange(&lab, "client-a", "b", VIP);
    exchange(&lab, "client-c", "a", VIP_V6);
    let expected = Count { packets: 6, bytes: 3 * 110 + 4 * (20 + 8) + 2 * (40 + 8) };
    assert_eq!(crossed(&lab).direct, expected);
    // A cut does not reset the counters, and the packets that it drops are not counted.
    lab.ok(&["cut", "b"]);
    assert_eq!(lab.served_by("client-a", VIP), None);
    lab.ok(&["heal", "b"]);
    let after = crossed(&lab);
    assert_eq!((after.direct, after.bytes), (expected, expected.bytes));
}

#[test]
fn crossed_counts_only_tcp_in_the_tunnel() {
    let lab = Lab::bare("lzd", &["--zone-clients"]);
    let receiver = bind(&lab, "b", "10.0.2.10", 7400);
    lab.ok(&[
        "ns",
        "a",
        "--",
        "ip",
        "link",
        "add",
        "tunnel",
        "up",
        "type",
        "vxlan",
        "id",
        "77",
        "dstport",
        "7400",
        "remote",
        "10.0.2.10",
    ]);
    lab.ok(&["ns", "a", "--", "ip", "link", "set", "tunnel", "arp", "off"]);
    lab.add_address("a", "2001:db8:78::1/128");
    for (vip, headers) in [(VIP, 20), (VIP_V6, 40)] {
        lab.ok(&["ns", "a", "--", "ip", "route", "add", vip, "dev", "tunnel"]);
        let before = crossed(&lab);
        let sender = bind(&lab, "a", if vip == VIP { "0.0.0.0" } else { "::" }, 0);
        sender.send_to(&[6; 333], (vip, 1)).unwrap();
        // Wait for the packet of the expected size, because the device also sends IPv6 control messages.
        while receiver.recv(&mut [0; 1500]).unwrap() != 8 + 14 + headers + 8 + 333 {}
        assert_eq!(crossed(&lab), before, "UDP to {vip}");
        // Exactly one SYN crosses the tunnel: az-b has no tunnel device, and the connect times out before the SYN is
        // retransmitted.
        assert_eq!(lab.served_by("a", vip), None);
        let after = crossed(&lab);
        assert_eq!(
            (after.tunnel.packets, after.direct.packets),
            (before.tunnel.packets + 1, 0),
            "TCP to {vip}"
        );
    }
}
