//! Tests the model of security groups that track connections.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use super::{Lab, wait_until};

const VIP: &str = "192.168.77.10";
const VIP_V6: &str = "2001:db8:77::10";

fn dropped(lab: &Lab, member: &str, direction: &str) -> u64 {
    lab.json(&["security-groups", "dropped"])[member][direction].as_u64().unwrap()
}

fn send(from: &mut TcpStream, to: &mut TcpStream) {
    from.write_all(b"x").unwrap();
    to.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    to.read_exact(&mut [0]).unwrap();
}

#[test]
fn only_admit_any_passes_midstream_packets() {
    let cidrs = [format!("{VIP}/32"), format!("{VIP_V6}/128")];
    let lab = Lab::up("lga", &["--vip", &cidrs[0], "--vip", &cidrs[1]]);
    for member in ["a", "b"] {
        lab.add_address(member, &cidrs[1]);
    }
    for (vip, cidr) in [VIP, VIP_V6].into_iter().zip(&cidrs) {
        for (inbound, port) in [("any", 9000), ("syn", 9001)] {
            let route_to =
                |eni| lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", eni, "--destination", cidr]);
            lab.ok(&["security-groups", "track", "--inbound", inbound]);
            route_to("a");
            let (mut client, mut server) = lab.connect(SocketAddr::new(vip.parse().unwrap(), port));
            send(&mut client, &mut server);
            route_to("b");
            client.write_all(b"x").unwrap();
            if inbound == "any" {
                assert_eq!(client.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionReset, "{vip}");
                continue;
            }
            wait_until("az-b's group drops the packet", || dropped(&lab, "az-b", "inbound") > 0);
            assert_eq!(lab.served_by("client", vip).as_deref(), Some("az-b"));
            // The connection was not reset, and az-a's group still knows it.
            route_to("a");
            server.read_exact(&mut [0]).unwrap();
        }
    }
}

#[test]
fn admit_opening_drops_responses_to_forwarded_syns() {
    let lab = Lab::up("lgb", &[]);
    let address = SocketAddr::new(VIP.parse().unwrap(), 8080);
    // The SYN enters at az-b, which forwards it to az-a through a tunnel.
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", "b"]);
    let (tunnel, mac) = ("type vxlan id 77 dstport 7400", "02:00:00:00:00:77");
    let forward = format!(
        "ip link add tunnel up {tunnel} remote 10.0.1.10; ip neighbor add {VIP} lladdr {mac} dev tunnel
         ip address del {VIP}/32 dev lo; ip route add {VIP} dev tunnel; echo 1 >/proc/sys/net/ipv4/ip_forward"
    );
    lab.ok(&["ns", "a", "--", "sh", "-ec", &format!("ip link add tunnel up address {mac} {tunnel}")]);
    lab.ok(&["ns", "b", "--", "sh", "-ec", &forward]);
    lab.ok(&["security-groups", "track"]);
    assert_eq!(lab.served_by("client", VIP).as_deref(), Some("az-a"));

    lab.ok(&["security-groups", "track", "--inbound", "any", "--outbound", "opening"]);
    let connect = || Ok(TcpStream::connect_timeout(&address, Duration::from_millis(500)).err());
    assert_eq!(lab.within("client", connect).map(|error| error.kind()), Some(ErrorKind::TimedOut));
    assert!(dropped(&lab, "az-a", "outbound") > 0);
    assert_eq!(lab.served_by("client", "10.0.1.10").as_deref(), Some("az-a"));

    lab.ok(&["security-groups", "untrack"]);
    assert_eq!(lab.served_by("client", VIP).as_deref(), Some("az-a"));
    assert!(!lab.run(&["security-groups", "dropped"]).status.success());
}

#[test]
fn a_full_group_drops_new_connections() {
    let lab = Lab::up("lgc", &[]);
    lab.ok(&["security-groups", "track", "--capacity", "1", "--idle-timeout", "3"]);
    let (mut client, mut server) = lab.connect(SocketAddr::new(VIP.parse().unwrap(), 9000));
    assert_eq!(lab.served_by("client", VIP), None);
    send(&mut client, &mut server);
    wait_until("the idle connection expires", || lab.served_by("client", VIP).is_some());
    let before = dropped(&lab, "az-a", "outbound");
    server.write_all(b"x").unwrap();
    wait_until("the expired connection's packet is dropped", || dropped(&lab, "az-a", "outbound") > before);
}
