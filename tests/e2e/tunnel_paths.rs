//! A path through the tunnel is proven before it is used, and dropped when it fails.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use vip_lab::control::Request;

use crate::harness::clients::{Expect as _, end_later};
use crate::harness::lab::{BOUND, DEFAULT_CHECK_TIMEOUT, Lab, MEMBERS, VIP, holds, text, until};
use crate::harness::machine;
use crate::harness::status::others;

impl Lab {
    /// Opens a connection every 50 ms, and waits up to 5 s for each response. Returns the member that answered each
    /// one.
    fn patient_clients(&self, count: u32) -> Vec<Result<String, String>> {
        let ask = || {
            let mut stream =
                TcpStream::connect_timeout(&format!("{VIP}:8080").parse().unwrap(), Duration::from_secs(5))?;
            stream.set_read_timeout(Some(Duration::from_secs(5)))?;
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
            let mut response = String::new();
            stream.read_to_string(&mut response)?;
            Ok::<_, std::io::Error>(response.trim().lines().next_back().unwrap_or_default().to_owned())
        };
        // A new thread inherits the network namespace of the thread that starts it.
        self.in_namespace("client", || {
            let start = |_| {
                std::thread::sleep(Duration::from_millis(50));
                std::thread::spawn(ask)
            };
            let clients: Vec<_> = (0..count).map(start).collect();
            clients
                .into_iter()
                .map(|client| client.join().unwrap().map_err(|error| error.to_string()))
                .collect()
        })
    }

    fn relay_findings(&self, ask: &str) -> Vec<String> {
        let (_, found) = self.doctor(ask);
        let of_relay = found.iter().filter(|finding| finding["check"] == "relay" && finding["level"] != "ok");
        of_relay.map(|finding| finding["finding"].as_str().unwrap().to_owned()).collect()
    }
}

#[test]
#[ignore = "release: no other test in the lab has this case"]
fn a_former_owner_serves_if_forwarding_fails() {
    let lab = Lab::up("noreturn");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    lab.ok(&["security-groups", "track", "--inbound", "any", "--outbound", "opening"]);
    // EC2 denies the swap of the client's table, so that route stays. After five seconds the VIP returns to the member
    // to which it points.
    lab.ok(&["ec2", "deny", "ReplaceRoute", "--table", "rtb-0a"]);
    let answers = std::thread::scope(|scope| {
        let clients = scope.spawn(|| lab.patient_clients(200));
        lab.vipctl(&first, &["transfer-leader", "--to", to, "--wait", "1s"]);
        let said = format!("the clients that {first} forwarded got no response; {first} serves them itself");
        let status = lab.wait_for_status(to, "status says why", |s| {
            s.problems.iter().any(|problem| problem.starts_with(&said))
        });
        assert_eq!(status.clients, "served");
        clients.join().unwrap()
    });
    assert!(lab.json(&["security-groups", "dropped"])[to]["outbound"].as_u64() > Some(0));
    assert!(answers.iter().all(|answer| answer.as_ref() == Ok(&first)), "{answers:?}");
}

/// The firewall allows the tunnel's UDP port, but not the packets on the tunnel's interface.
#[test]
#[ignore = "variant: it breaks one more path of the tunnel"]
fn an_outbound_firewall_disables_forwarding() {
    let lab = Lab::up("outbound");
    let first = lab.relay_is_ready();
    let to = others(&first)[0];
    let rules = "table inet admin { chain out { type filter hook output priority 0; policy drop; oifname lo accept; \
                 ct state established,related accept; tcp sport { 7400, 8080 } accept; \
                 tcp dport { 80, 5000, 7400 } accept; udp dport 7400 accept; }; }";
    MEMBERS.into_iter().for_each(|member| drop(lab.exec_in(member, &["nft", rules])));
    lab.wait_for_status(&first, "it is known before the move", |s| {
        s.member(to).resets_connections.as_ref().is_some_and(|why| why.contains("the interface vipd7400"))
    });
    lab.ok(&["ec2", "deny", "ReplaceRoute", "--table", "rtb-0a"]);
    lab.vipctl(&first, &["transfer-leader", "--to", to, "--wait", "1s"]);
    lab.wait_for_status(to, "it owns the VIP", |s| s.owner.as_deref() == Some(to));
    let answers = lab.patient_clients(40);
    assert!(answers.iter().all(|answer| answer.as_ref() == Ok(&first)), "{answers:?}");
}

/// The table of the drained member goes to the owner, which reaches that member directly.
#[test]
#[ignore = "variant: it breaks one more path of the tunnel"]
fn a_closed_path_between_followers_is_avoided() {
    let (lab, owner) = Lab::zonal("onelink", &[]);
    let [other, drained] = others(&owner)[..] else { panic!("two followers") };
    let address = format!("10.0.{}.10", MEMBERS.iter().position(|member| *member == other).unwrap() + 1);
    let rule = format!(
        "table ip closed {{ chain in {{ type filter hook prerouting priority -400; ip saddr {address} udp dport 7400 drop; }}; }}"
    );
    lab.exec_in(drained, &["nft", &rule]);
    let said = format!("no packet gets through the tunnel between {other} and {drained}");
    lab.wait_for_status(&owner, "status names the pair", |s| {
        s.warnings.iter().any(|warning| warning.starts_with(&said))
    });
    let findings = lab.relay_findings(&owner);
    assert!(findings.len() == 1 && findings[0].starts_with(&said), "{findings:?}");

    let held = lab.hold_connections_from(drained);
    lab.ok(&["vipctl", &owner, "--", "drain", other]);
    lab.ok(&["vipctl", &owner, "--", "drain", drained]);
    lab.wait_for_entry_at(drained, |entry| entry == owner);
    end_later(held).assert_none_broke("a drain beside a closed path");
}

#[test]
#[ignore = "variant: it breaks one more path of the tunnel"]
fn a_lost_bystander_breaks_no_connection() {
    let (lab, _) = Lab::zonal("bystander", &[]);
    let order = |order, member| lab.ok(&["vipctl", "az-c", "--", order, member]);
    // The clients of az-b go to az-a and then to az-c, so az-b will try both for an unknown connection, az-a first. As
    // the new owner, az-c also directs the kernel of az-b for a moment.
    order("drain", "az-b");
    order("drain", "az-c");
    lab.wait_for_entry_at("az-b", |entry| entry == "az-a");
    order("undrain", "az-c");
    order("drain", "az-a");
    lab.wait_for_entry_at("az-b", |entry| entry == "az-c");
    lab.zone_reaches("az-b", "az-c");
    let held = lab.hold_connections_from("az-b");
    order("undrain", "az-a");
    order("undrain", "az-b");
    lab.wait_for_entry_at("az-b", |entry| entry == "az-b");
    lab.wait_for_entry_at("az-a", |entry| entry == "az-a");
    lab.ok(&["cut", "az-a"]);
    lab.wait_for_status("az-b", "az-a is lost", |s| !s.member("az-a").reachable);
    lab.wait_for_entry_at("az-a", |entry| entry != "az-a");
    lab.ok(&["heal", "az-a"]);
    lab.wait_for_entry_at("az-a", |entry| entry == "az-a");
    end_later(held).assert_none_broke("az-a was cut off");
}

#[test]
#[ignore = "variant: it breaks one more path of the tunnel"]
fn a_failed_haproxy_spares_other_services() {
    machine::whole("it keeps the default health timeout");
    let (lab, _) = Lab::zonal("otherservice", &DEFAULT_CHECK_TIMEOUT);
    let address = format!("{VIP}:5432");
    let listener = lab.in_namespace("az-a", || TcpListener::bind(&address).unwrap());
    let open = |host| {
        (lab.in_namespace(host, || TcpStream::connect(&address).unwrap()), listener.accept().unwrap().0)
    };
    let mut pairs = ["az-a", "client-a"].map(open);
    let of_haproxy = lab.hold_connections_from("az-a");
    lab.ok(&["freeze", "az-a", "--only", "haproxy"]);
    until("HAProxy's connections are closed", BOUND, || {
        let open =
            lab.exec_in("az-a", &["ss", "-Htn", "state", "established", "src", &format!("{VIP}:8080")]);
        holds(open.is_empty(), || open)
    });
    lab.wait_for_entry_at("az-a", |entry| entry != "az-a");
    for (client, server) in &mut pairs {
        client.write_all(b"?").unwrap();
        server.set_read_timeout(Some(BOUND)).unwrap();
        server.read_exact(&mut [0]).unwrap();
    }
    drop(of_haproxy);
}

/// The packets begin to enter at the standby just before it stops.
#[test]
#[ignore = "variant: it breaks one more path of the tunnel"]
fn a_stopped_standby_keeps_forwarding() {
    let lab = Lab::up("stopforward");
    let owner = lab.relay_is_ready();
    let standby = others(&owner)[0];
    lab.ok(&["ec2", "hang"]);
    let load = lab.load(&owner);
    lab.ok(&["ec2", "set-route", "--table", "rtb-0a", "--eni", standby]);
    lab.client_reaches(&owner);
    lab.ok(&["stop", standby, "--only", "vipd"]);
    let answers = lab.patient_clients(20);
    assert!(answers.iter().all(|answer| answer.as_ref() == Ok(&owner)), "{answers:?}");
    load.end(&lab, &owner).assert_none_failed("the standby stops", &owner);
}

/// After their restart, the other members know the stopped member's tunnel secret only from their data directories.
#[test]
#[ignore = "release: it tests stored data"]
fn tunnel_secrets_survive_a_restart() {
    let lab = Lab::up("keptsecret");
    let first = lab.relay_is_ready();
    lab.ok(&["ec2", "lag", "600000"]);
    lab.ok(&["kill", "all", "--only", "vipd"]);
    others(&first).into_iter().for_each(|member| drop(lab.ok(&["start", member, "--only", "vipd"])));
    let second = lab.wait_for_takeover_from(&first);
    lab.client_reaches(&second);
    assert_eq!(lab.ask(&Request::Routes)[0]["effective_member"], first);

    let secrets = std::fs::read_to_string(lab.dir.join(&second).join("data/tunnel-secrets")).unwrap();
    let shown = text(&lab.vipctl(&second, &["status", "-o", "json"]).stdout) + &lab.vipd_log(&second);
    assert_eq!(secrets.lines().count(), 3);
    assert!(secrets.lines().all(|line| !shown.contains(line.split(' ').next_back().unwrap())));
}
