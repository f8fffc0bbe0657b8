//! Tests Elastic IPs: the EC2 calls, the instance metadata, and the path of the internet's packets.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::{Lab, wait_until, xml_texts};

const FIRST_IP: &str = "203.0.113.10";
const SECOND_IP: &str = "203.0.113.11";

/// Starts a lab with two Elastic IPs, and configures each member's secondary addresses.
fn elastic_lab(name: &str, more: &[&str]) -> Lab {
    let lab = Lab::bare(name, &[&["--elastic-ips", "2"], more].concat());
    for (member, n) in [("a", 1), ("b", 2), ("c", 3)] {
        for host in [11, 12] {
            lab.add_address(member, &format!("10.0.{n}.{host}/32"));
        }
    }
    lab
}

impl Lab {
    fn set_lag(&self, allocation: &str, ms: &str) {
        self.ok(&["ec2", "lag", ms, "--table", allocation]);
    }

    /// Calls AssociateAddress from az-c.
    fn associate(&self, allocation: &str, eni: &str, private_ip: &str, more: &str) -> String {
        let target = format!("NetworkInterfaceId={eni}&PrivateIpAddress={private_ip}");
        self.ec2("c", &format!("Action=AssociateAddress&AllocationId={allocation}&{target}&{more}"))
    }

    fn associate_by_hand(&self, allocation: &str, member: &str, private_ip: &str) {
        self.ok(&[
            "ec2",
            "associate",
            "--allocation",
            allocation,
            "--member",
            member,
            "--private-ip",
            private_ip,
        ]);
    }

    /// Returns two members for the `n`th Elastic IP: its target according to EC2, and the one that gets its packets.
    fn address(&self, n: usize) -> Value {
        let address = &self.json(&["addresses"])[n];
        json!([address["member"], address["effective_member"]])
    }

    /// Returns the member that serves a request from the internet to `ip`, or an empty string.
    fn internet_served_by(&self, ip: &str) -> String {
        self.served_by("internet", ip).unwrap_or_default()
    }

    fn interface_metadata(&self, member: &str, key: &str) -> Option<String> {
        let mac = self.metadata(member, "network/interfaces/macs/")?;
        self.metadata(member, &format!("network/interfaces/macs/{mac}{key}"))
    }
}

#[test]
fn associations_take_effect_after_their_lag() {
    let lab = elastic_lab("lea", &[]);
    assert_eq!(lab.internet_served_by(FIRST_IP), "");
    // Neither command changes the default lag of Elastic IPs.
    lab.ok(&["ec2", "lag", "0"]);
    lab.ok(&["ec2", "clear"]);
    let begun = Instant::now();
    assert!(lab.associate("eipalloc-01", "eni-0a", "10.0.1.11", "").contains("<associationId>"));
    wait_until("az-a answers", || lab.internet_served_by(FIRST_IP) == "az-a");
    assert!(begun.elapsed() >= Duration::from_secs(2));
    lab.set_lag("eipalloc-01", "600000");
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.12");
    assert_eq!(lab.internet_served_by(FIRST_IP), "az-a");
    assert_eq!(
        lab.json(&["addresses"])[0],
        json!({"allocation": "eipalloc-01", "public_ip": FIRST_IP, "member": "az-b", "private_ip": "10.0.2.12",
            "effective_member": "az-a", "pending": true})
    );
    lab.set_lag("eipalloc-01", "0");
    assert_eq!((lab.internet_served_by(FIRST_IP), lab.address(0)), ("az-b".into(), json!(["az-b", "az-b"])));
    lab.ok(&["ec2", "disassociate", "--allocation", "eipalloc-01"]);
    assert_eq!((lab.internet_served_by(FIRST_IP), lab.address(0)), (String::new(), json!([null, null])));
    let calls = lab.json(&["calls"]);
    let logged = |n: usize| json!(["source", "table", "destination", "eni"].map(|key| &calls[n][key]));
    assert_eq!(logged(0), json!(["10.0.3.10", "eipalloc-01", "10.0.1.11", "eni-0a"]));
    assert_eq!(logged(1), json!(["hand", "eipalloc-01", "10.0.2.12", "eni-0b"]));
    assert_eq!(logged(2), json!(["hand", "eipalloc-01", null, null]));
}

#[test]
fn a_move_and_its_reversal_are_pending() {
    let lab = elastic_lab("lep", &[]);
    lab.set_lag("eipalloc-01", "0");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    lab.set_lag("eipalloc-01", "600000");
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.11");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    assert_eq!(lab.address(0), json!(["az-a", "az-a"]));
    let pending = || [0, 1].map(|n| lab.json(&["addresses"])[n]["pending"].clone());
    assert_eq!(pending(), [true, false]);
    lab.set_lag("eipalloc-01", "0");
    assert_eq!(pending(), [false, false]);
}

#[test]
fn a_move_breaks_open_connections() {
    let lab = elastic_lab("leb", &["--no-overlay"]);
    let timeout = Duration::from_secs(10);
    lab.set_lag("eipalloc-01", "0");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    let listener = lab.within("a", || TcpListener::bind("10.0.1.11:9000"));
    let public = SocketAddr::new(FIRST_IP.parse().unwrap(), 9000);
    let mut client = lab.within("internet", || TcpStream::connect_timeout(&public, timeout));
    client.set_read_timeout(Some(timeout)).unwrap();
    let (mut server, peer) = listener.accept().unwrap();
    assert_eq!(peer.ip().to_string(), "192.0.2.10");
    // Repeating the association breaks nothing.
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    server.write_all(&[1; 10_000]).unwrap();
    client.read_exact(&mut [0; 10_000]).unwrap();
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.11");
    // The former owner's packets no longer leave, and the new owner resets the connection.
    server.write_all(b"late").unwrap();
    client.write_all(b"request").unwrap();
    assert_eq!(client.read(&mut [0; 4]).unwrap_err().kind(), ErrorKind::ConnectionReset);
}

#[test]
fn the_gateway_passes_only_elastic_ips() {
    let lab = elastic_lab("lec", &[]);
    lab.add_address("a", "192.168.77.10/32");
    lab.set_lag("eipalloc-01", "0");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    assert_eq!((lab.internet_served_by(FIRST_IP), lab.owner()), ("az-a".into(), "az-a".into()));
    for closed in ["10.0.1.10", "10.0.1.11", "192.168.77.10", "198.51.100.1", SECOND_IP] {
        assert_eq!(lab.internet_served_by(closed), "", "{closed}");
    }
    assert_eq!(lab.ec2("internet", "Action=DescribeVpcs"), "");
    let internet = lab.within("internet", || UdpSocket::bind("192.0.2.10:9000"));
    internet.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    for source in ["10.0.1.10", "10.0.1.12", "10.0.1.11"] {
        lab.within("a", || UdpSocket::bind((source, 0))?.send_to(b"x", "192.0.2.10:9000"));
    }
    assert_eq!(internet.recv_from(&mut [0; 1]).unwrap().1.ip().to_string(), FIRST_IP);

    lab.ok(&["cut", "a", "--from", "client"]);
    assert_eq!(lab.internet_served_by(FIRST_IP), "");
    lab.ok(&["heal", "a"]);
    assert_eq!(lab.internet_served_by(FIRST_IP), "az-a");

    let default_routes = || {
        lab.ec2("a", "Action=DescribeRouteTables")
            .matches("0.0.0.0/0</destinationCidrBlock><gatewayId>igw-0lab<")
            .count()
    };
    assert_eq!(default_routes(), 3);
    lab.ok(&["ec2", "gateway", "off"]);
    assert_eq!(
        (default_routes(), lab.internet_served_by(FIRST_IP), lab.address(0)),
        (0, String::new(), json!(["az-a", null]))
    );
    assert_eq!(
        xml_texts(&lab.associate("eipalloc-01", "eni-0b", "10.0.2.11", ""), "Code"),
        ["Gateway.NotAttached"]
    );
    lab.ok(&["ec2", "gateway", "on"]);
    assert_eq!(lab.internet_served_by(FIRST_IP), "az-a");

    lab.ok(&["ec2", "eni", "a", "--gone", "on"]);
    assert_eq!((lab.internet_served_by(FIRST_IP), lab.address(0)), (String::new(), json!([null, null])));
}

#[test]
fn an_association_displaces_another_elastic_ip() {
    let lab = elastic_lab("led", &[]);
    lab.set_lag("eipalloc-01", "0");
    lab.set_lag("eipalloc-02", "0");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    lab.associate_by_hand("eipalloc-02", "a", "10.0.1.12");
    assert_eq!(
        (lab.internet_served_by(FIRST_IP), lab.internet_served_by(SECOND_IP)),
        ("az-a".into(), "az-a".into())
    );
    // The newer association gets the packets, even if the displaced one has the longer lag.
    lab.set_lag("eipalloc-01", "600000");
    lab.associate_by_hand("eipalloc-02", "a", "10.0.1.11");
    assert_eq!(
        (lab.internet_served_by(FIRST_IP), lab.internet_served_by(SECOND_IP)),
        (String::new(), "az-a".into())
    );
    assert_eq!((lab.address(0), lab.address(1)), (json!([null, null]), json!(["az-a", "az-a"])));
}

#[test]
fn address_calls_behave_like_ec2() {
    let lab = Lab::bare("lee", &["--elastic-ips", "2"]);
    let describe = |more: &str| lab.ec2("a", &format!("Action=DescribeAddresses&{more}"));
    assert_eq!(xml_texts(&describe(""), "allocationId"), ["eipalloc-01", "eipalloc-02", "eipalloc-0other"]);
    let first = lab.associate("eipalloc-01", "eni-0a", "10.0.1.11", "AllowReassociation=false");
    let second = lab.associate("eipalloc-01", "eni-0a", "10.0.1.11", "AllowReassociation=false");
    let (first, second) = (xml_texts(&first, "associationId")[0], xml_texts(&second, "associationId")[0]);
    let disassociate = |id: &str| lab.ec2("a", &format!("Action=DisassociateAddress&AssociationId={id}"));
    let by_instance =
        |more: &str| lab.ec2("a", &format!("Action=AssociateAddress&AllocationId=eipalloc-01&{more}"));
    for (answer, code) in [
        (lab.associate("eipalloc-09", "eni-0b", "10.0.2.11", ""), "InvalidAllocationID.NotFound"),
        (lab.associate("eipalloc-01", "eni-0z", "10.0.2.11", ""), "InvalidNetworkInterfaceID.NotFound"),
        (lab.associate("eipalloc-01", "eni-0b", "10.0.1.11", ""), "InvalidParameterValue"),
        (
            lab.associate("eipalloc-01", "eni-0b", "10.0.2.11", "AllowReassociation=false"),
            "Resource.AlreadyAssociated",
        ),
        (lab.associate("eipalloc-01", "eni-0b", "10.0.2.11", "DryRun=true"), "DryRunOperation"),
        (
            lab.associate("eipalloc-01", "eni-0b", "10.0.2.11", "InstanceId=i-0b"),
            "InvalidParameterCombination",
        ),
        (by_instance("InstanceId=i-0z"), "InvalidInstanceID.NotFound"),
        (by_instance(""), "MissingParameter"),
        (disassociate(first), "InvalidAssociationID.NotFound"),
        (disassociate(&format!("{second}&DryRun=true")), "DryRunOperation"),
        (describe("AllocationId.1=eipalloc-09"), "InvalidAllocationID.NotFound"),
    ] {
        assert_eq!(xml_texts(&answer, "Code"), [code]);
    }
    for only in [
        "AllocationId.1=eipalloc-01",
        "Filter.1.Name=allocation-id&Filter.1.Value.1=eipalloc-01",
        "Filter.1.Name=public-ip&Filter.1.Value.1=203.0.113.10",
        "Filter.1.Name=network-interface-id&Filter.1.Value.1=eni-0a",
    ] {
        let answer = describe(only);
        assert_eq!(
            (xml_texts(&answer, "publicIp"), xml_texts(&answer, "associationId")),
            (vec![FIRST_IP], vec![second])
        );
    }
    lab.ok(&["ec2", "read-lag", "600000"]);
    assert!(!describe("").contains("eni-0a"));
    lab.ok(&["ec2", "clear"]);
    lab.ok(&["ec2", "deny", "DisassociateAddress", "--table", "eipalloc-01"]);
    lab.ok(&["ec2", "deny", "AssociateAddress", "--table", "eipalloc-01"]);
    for denied in [disassociate(second), lab.associate("eipalloc-01", "eni-0b", "10.0.2.11", "")] {
        assert!(denied.contains(":123456789012:elastic-ip/eipalloc-01 "), "{denied}");
    }
    assert!(lab.associate("eipalloc-02", "eni-0b", "10.0.2.11", "").contains("<associationId>"));
    lab.ok(&["ec2", "clear"]);
    assert!(disassociate(second).contains("<return>true</return>"));
    assert_eq!(xml_texts(&describe(""), "privateIpAddress"), ["10.0.2.11"]);
}

#[test]
fn an_elastic_ip_replaces_the_automatic_address() {
    let lab = Lab::bare("lef", &["--elastic-ips", "2"]);
    let interface = || lab.ec2("a", "Action=DescribeNetworkInterfaces&NetworkInterfaceId.1=eni-0b");
    let public = || lab.interface_metadata("b", "public-ipv4s").unwrap_or_default();
    assert_eq!(lab.interface_metadata("b", "local-ipv4s").unwrap(), "10.0.2.10\n10.0.2.11\n10.0.2.12");
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.12");
    assert_eq!(public(), "198.51.100.2\n203.0.113.10");
    let answer = interface();
    assert_eq!(xml_texts(&answer, "primary"), ["true", "false", "false"]);
    // The primary address's public IP appears twice: once for the interface, and once for the address.
    assert_eq!(xml_texts(&answer, "publicIp"), ["198.51.100.2", "198.51.100.2", FIRST_IP]);
    assert_eq!(xml_texts(&answer, "allocationId"), ["eipalloc-01"]);
    lab.ec2("a", "Action=AssociateAddress&AllocationId=eipalloc-01&InstanceId=i-0b");
    assert_eq!((public(), xml_texts(&interface(), "publicIp")), (FIRST_IP.into(), vec![FIRST_IP, FIRST_IP]));
    lab.ok(&["ec2", "disassociate", "--allocation", "eipalloc-01"]);
    assert_eq!(public(), "198.51.100.102");
    // An instance that keeps an Elastic IP gets no new automatic address.
    lab.ok(&["ec2", "associate", "--allocation", "eipalloc-01", "--member", "b"]);
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.11");
    assert_eq!((public(), lab.metadata("b", "public-ipv4")), (FIRST_IP.into(), None));
}

#[test]
fn no_overlay_leaves_only_elastic_ips() {
    let lab = Lab::bare("leg", &["--elastic-ips", "1", "--no-overlay", "--secondary-ips", "b=0"]);
    let toml = lab.vipd_toml("az-a");
    assert!(toml.contains("elastic_ips = [\"eipalloc-01\"]\n"), "{toml}");
    assert!(!toml.contains("addresses") && !toml.contains("route_tables"), "{toml}");
    assert_eq!(lab.json(&["routes"]), json!([]));
    assert_eq!(xml_texts(&lab.ec2("a", "Action=DescribeNetworkInterfaces"), "sourceDestCheck"), ["true"; 3]);
    assert_eq!(lab.interface_metadata("b", "local-ipv4s").unwrap(), "10.0.2.10");
    lab.set_lag("eipalloc-01", "0");
    lab.associate_by_hand("eipalloc-01", "a", "10.0.1.11");
    assert_eq!(lab.internet_served_by(FIRST_IP), "", "the host does not have its secondary address yet");
    lab.add_address("a", "10.0.1.11/32");
    assert_eq!(lab.internet_served_by(FIRST_IP), "az-a");
    // The source/dest check drops an address that is not the ENI's.
    lab.add_address("a", "10.0.1.12/32");
    assert_eq!(lab.served_by("client", "10.0.1.12"), None);
    lab.ok(&["ec2", "eni", "a", "--source-dest-check", "off"]);
    assert_eq!(lab.served_by("client", "10.0.1.12").as_deref(), Some("az-a"));
}

#[test]
fn load_defaults_to_the_first_elastic_ip() {
    let lab = elastic_lab("leh", &["--no-overlay"]);
    lab.associate_by_hand("eipalloc-01", "b", "10.0.2.11");
    lab.associate_by_hand("eipalloc-02", "c", "10.0.3.11");
    wait_until("both associations", || lab.internet_served_by(SECOND_IP) == "az-c");
    for (to, member) in [(&[][..], "az-b"), (&["--to", SECOND_IP], "az-c")] {
        let report = lab.json(
            &[&["load", "--from", "internet", "--seconds", "1", "--every-ms", "50", "--json"], to].concat(),
        );
        assert!(report["owners"][0]["member"] == member && report["failed"] == 0, "{report}");
    }
    assert!(String::from_utf8_lossy(&lab.run(&["load"]).stderr).contains("the lab has no VIP"));
}
