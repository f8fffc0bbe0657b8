//! Tests that the links between the hosts behave like real ones.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::time::Duration;

use super::{Lab, wait_until, xml_texts};

const VIP: &str = "192.168.77.10";

impl Lab {
    /// Runs a shell script in a member's namespace.
    fn script(&self, member: &str, script: &str) {
        self.ok(&["ns", member, "--", "sh", "-ec", script]);
    }

    fn counter(&self, member: &str, table: &str, name: &str) -> u64 {
        let listed = self.json(&["ns", member, "--", "nft", "--json", "list", "counter", "ip", table, name]);
        listed["nftables"][1]["counter"]["packets"].as_u64().unwrap()
    }
}

/// The rules count a packet as batched if it passes the first hook before the previous packet has reached the second
/// hook.
#[test]
fn members_receive_packets_in_batches() {
    let lab = Lab::bare("lla", &[]);
    lab.script(
        "a",
        "nft 'table ip batches {
            counter batched {}
            set waiting { type inet_service; flags dynamic; }
            chain first { type filter hook prerouting priority 0
                udp dport 9000 udp dport @waiting counter name batched
                udp dport 9000 add @waiting { udp dport }
            }
            chain second { type filter hook input priority 0; udp dport 9000 delete @waiting { udp dport } drop; }
        }'",
    );
    let client = lab.within("client", || UdpSocket::bind("0.0.0.0:0"));
    wait_until("most packets of a burst arrive in batches", || {
        let before = lab.counter("a", "batches", "batched");
        for _ in 0..100 {
            client.send_to(&[0], "10.0.1.10:9000").unwrap();
        }
        lab.counter("a", "batches", "batched") > before + 50
    });
}

/// Two members pass each packet back and forth, and redirect it on arrival as vipd does. The seventh hop ends at az-b.
#[test]
fn a_packet_survives_seven_tunnel_hops() {
    let lab = Lab::up("llb", &[]);
    for (member, own, other) in [("a", 1, 2), ("b", 2, 1)] {
        lab.script(
            member,
            &format!(
                "ip link add tunnel address 02:00:00:00:00:0{own} up type vxlan id 77 dstport 7400 remote 10.0.{other}.10
                 ip route add 240.0.0.1 dev tunnel
                 ip neighbour add 240.0.0.1 lladdr 02:00:00:00:00:0{other} dev tunnel
                 tc qdisc add dev tunnel clsact
                 tc filter add dev tunnel ingress protocol ip u32 match u32 0 0 action mirred ingress redirect dev eth0
                 nft 'table ip hops {{ chain first {{ type filter hook prerouting priority 0
                     ip daddr {VIP} ip ttl > 56 dup to 240.0.0.1 device tunnel drop; }}; }}'"
            ),
        );
    }
    wait_until("az-b answers", || lab.served_by("client", VIP).as_deref() == Some("az-b"));
}

/// The second round shows that a link can pause again.
#[test]
fn a_pause_delays_packets_and_loses_none() {
    const PACKETS: u8 = 100;
    let lab = Lab::bare("llf", &[]);
    let bind = |host, address: &str| lab.within(host, || UdpSocket::bind(address));
    let (host, client) = (bind("a", "10.0.1.10:9000"), bind("client", "10.0.9.10:9000"));
    let directions = [(&client, &host), (&host, &client)];
    let receive = |socket: &UdpSocket, timeout| {
        let mut number = [0];
        socket.set_read_timeout(Some(timeout)).unwrap();
        socket.recv(&mut number).ok().map(|_| number[0])
    };
    for (from, to) in directions {
        from.send_to(&[0], to.local_addr().unwrap()).unwrap();
        assert_eq!(receive(to, Duration::from_secs(10)), Some(0));
    }
    for _ in 0..2 {
        lab.ok(&["pause", "a"]);
        let early = directions.map(|(from, to)| {
            for number in 0..PACKETS {
                from.send_to(&[number], to.local_addr().unwrap()).unwrap();
            }
            std::iter::from_fn(|| receive(to, Duration::from_millis(200))).count() as u8
        });
        assert!(early.iter().all(|count| *count <= 1), "{early:?} packets have passed");
        lab.ok(&["continue", "a"]);
        for ((_, to), first) in directions.into_iter().zip(early) {
            let late: Option<BTreeSet<u8>> =
                (first..PACKETS).map(|_| receive(to, Duration::from_secs(10))).collect();
            assert_eq!(late, Some((first..PACKETS).collect()));
        }
    }
}

#[test]
fn links_have_the_given_mtu() {
    for (name, options, mtu) in [("llc", &[][..], 1500), ("lld", &["--mtu", "9001"], 9001)] {
        let lab = Lab::bare(name, options);
        let server = lab.within("b", || UdpSocket::bind("10.0.2.10:9000"));
        server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        for host in ["client", "a"] {
            let sender = lab.within(host, || UdpSocket::bind("0.0.0.0:0"));
            sender.connect("10.0.2.10:9000").unwrap();
            assert_eq!(rustix::net::sockopt::ip_mtu(&sender), Ok(mtu));
            let mut payload = vec![0; mtu as usize - 20 - 8];
            sender.send(&payload).unwrap();
            assert_eq!(server.recv(&mut payload).unwrap(), payload.len());
        }
        assert_eq!(lab.kernel_counter("b", "IpReasmReqds"), 0);
    }
}

#[test]
fn further_members_share_the_zones() {
    let lab = Lab::bare("lle", &["--members", "5", "--region", "us-east-1"]);
    let placement = |member, what| lab.metadata(member, &format!("placement/{what}")).unwrap();
    let zones = ["a", "b", "c", "d", "e"].map(|member| placement(member, "availability-zone"));
    assert_eq!(zones, ["us-east-1a", "us-east-1b", "us-east-1c", "us-east-1a", "us-east-1b"]);
    assert_eq!(placement("e", "availability-zone-id"), "use1-az2");
    let subnet = lab.ec2("a", "Action=DescribeSubnets&SubnetId.1=subnet-0d");
    assert_eq!(xml_texts(&subnet, "availabilityZone"), ["us-east-1a"]);
    assert!(!lab.run(&["up", "--no-vipd", "--members", "2"]).status.success());
}
