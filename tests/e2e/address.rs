//! The VIP on a member's host: it is deleted, its interface disappears, the majority is lost, or packets arrive without
//! it.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::harness::lab::{BOUND, Lab, MEMBERS, VIP, holds, print_measurement, until};
use crate::harness::machine;
use crate::harness::status::{eni, others};

/// Runs `ip monitor address` in a member's namespace. Unlike polling, it misses no change.
struct Monitor {
    child: Child,
    out: PathBuf,
}

impl Monitor {
    fn start(lab: &Lab, member: &str) -> Self {
        let out = lab.dir.join(format!("{member}.addresses"));
        let mut command = lab.command(&["ns", member, "--", "ip", "-o", "monitor", "address"]);
        let child =
            command.stdout(std::fs::File::create(&out).unwrap()).stdin(Stdio::null()).spawn().unwrap();
        let monitor = Self { child, out };
        until("ip monitor sees what happens", BOUND, || {
            lab.exec_in(member, &["ip", "address", "replace", "10.99.99.9/32", "dev", "lo"]);
            holds(monitor.seen().contains("10.99.99.9"), || monitor.seen())
        });
        monitor
    }

    fn seen(&self) -> String {
        std::fs::read_to_string(&self.out).unwrap()
    }

    /// Returns how often the VIP was removed.
    fn removals(&self) -> usize {
        self.seen().lines().filter(|l| l.contains("Deleted") && l.contains(VIP)).count()
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Lab {
    fn delete_address(&self, member: &str) {
        self.exec_in(member, &["ip", "address", "del", &format!("{VIP}/32"), "dev", "lo"]);
    }

    /// Returns the address's remaining lifetime in seconds, or `None` if the host does not have the address.
    fn lifetime(&self, member: &str) -> Option<u64> {
        let shown: Value =
            serde_json::from_str(&self.exec_in(member, &["ip", "-j", "address", "show", "dev", "lo"]))
                .unwrap();
        let all = shown[0]["addr_info"].as_array().unwrap().clone();
        all.iter().find(|a| a["local"] == VIP).map(|a| a["valid_life_time"].as_u64().unwrap())
    }

    fn wait_for_metric(&self, member: &str, line: &str) {
        until(&format!("{member} counts {line}"), BOUND, || {
            let (_, metrics) = self.get(member, "127.0.0.1:9407", "/metrics")?;
            holds(metrics.lines().any(|l| l == line), || metrics.clone())
        });
    }
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_70_only_the_owner_adopts_the_address() {
    let lab = Lab::up("adopt");
    let owner = lab.steady();
    let standby = others(&owner)[0];
    lab.ok(&["kill", standby, "--only", "vipd"]);
    lab.exec_in(standby, &["ip", "address", "add", &format!("{VIP}/32"), "dev", "lo"]);
    assert!(lab.has_address(standby));
    lab.ok(&["start", standby, "--only", "vipd"]);
    lab.wait_for_address_removal(standby);
    lab.steady();

    // The owner keeps its address throughout a restart of every vipd.
    let monitor = Monitor::start(&lab, &owner);
    lab.ok(&["kill", "all", "--only", "vipd"]);
    assert!(lab.has_address(&owner));
    lab.ok(&["start", "all", "--only", "vipd"]);
    assert_eq!(lab.steady(), owner);
    assert_eq!(lab.members_with_address(), [owner.as_str()]);
    assert_eq!(monitor.removals(), 0, "{}", monitor.seen());
    lab.assert_fenced();
}

/// An operator may delete the address once, and a network agent may do so repeatedly (FAULTS 78).
#[test]
#[ignore = "release: it needs the whole machine"]
fn fault_71_a_deleted_address_is_restored_quickly() {
    machine::whole("it asserts a time");
    let lab = Lab::up("deleted");
    let owner = lab.steady();
    let monitor = Monitor::start(&lab, &owner);
    for times in 1..=5 {
        lab.delete_address(&owner);
        until("it is back", Duration::from_secs(1), || {
            holds(monitor.removals() == times && lab.has_address(&owner), || monitor.seen())
        });
        // Wait until the owner has seen each repair. It would repair several quick deletions too, but count them as
        // one.
        lab.wait_for_metric(&owner, &format!("vipd_address_repairs_total {times}"));
        lab.wait_for_status(&owner, "the owner sees the address", |s| s.member(&owner).vip_local);
    }
    let said = lab.vipd_log(&owner).matches("someone else took the address away").count();
    assert_eq!(said, 5);
    assert_eq!(lab.steady(), owner);
    lab.client_reaches(&owner);
    lab.assert_fenced();
}

/// Also checks the purpose of the lifetime: the kernel removes the address if vipd is frozen.
#[test]
fn fault_72_the_address_lifetime_is_restored() {
    let lab = Lab::up_with("lifetime", &["--set", "vip.lifetime_s=4"]);
    let owner = lab.steady();
    assert!(lab.lifetime(&owner).is_some_and(|s| s <= 4), "{:?}", lab.lifetime(&owner));
    let cidr = format!("{VIP}/32");
    // Remove the lifetime just after a renewal. Otherwise the next renewal could restore it before vipd notices.
    let monitor = Monitor::start(&lab, &owner);
    let renewals = || monitor.seen().lines().filter(|line| line.contains(VIP)).count();
    let before = renewals();
    until("the lifetime is renewed", BOUND, || holds(renewals() > before, || monitor.seen()));
    lab.exec_in(
        &owner,
        &["ip", "address", "replace", &cidr, "dev", "lo", "valid_lft", "forever", "preferred_lft", "forever"],
    );
    let forever = u64::from(u32::MAX);
    drop(monitor);
    let words = "the address is there without the lifetime of vip.lifetime_s";
    until("the lifetime is logged and restored", BOUND, || {
        holds(lab.vipd_log(&owner).contains(words), || "not told".into())?;
        holds(lab.lifetime(&owner).is_some_and(|s| s < forever), || format!("{:?}", lab.lifetime(&owner)))
    });

    let monitor = Monitor::start(&lab, &owner);
    let frozen = Instant::now();
    lab.ok(&["freeze", &owner, "--only", "vipd"]);
    until("the kernel removes it", BOUND, || holds(monitor.removals() == 1, || monitor.seen()));
    let after = frozen.elapsed();
    print_measurement(&format!("lifetime of 4 s: removed {:.2} s after the freeze", after.as_secs_f64()));
    // The last renewal was up to a second before the freeze.
    assert!(after > Duration::from_millis(2900), "{after:?}");
    lab.wait_for_takeover_from(&owner);
    lab.ok(&["continue", &owner, "--only", "vipd"]);
    lab.steady();
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_75_a_missing_interface_bars_a_member() {
    let lab =
        Lab::up_with("nolink", &["--no-vipd", "--set", "tls.insecure=true", "--set", "vip.interface=vip0"]);
    let make = |member| {
        lab.exec_in(member, &["ip", "link", "add", "vip0", "type", "veth", "peer", "name", "vip1"]);
        lab.exec_in(member, &["ip", "link", "set", "vip0", "up"]);
    };
    MEMBERS.into_iter().for_each(make);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let first = lab.steady();
    lab.client_reaches(&first);

    lab.exec_in(&first, &["ip", "link", "del", "vip0"]);
    let second = lab.wait_for_takeover_from(&first);
    let why = format!("{first} is not allowed to become the owner: its interface vip0 is gone or renamed");
    let status = lab.wait_for_status(&second, "why", |s| s.problems.iter().any(|p| p.starts_with(&why)));
    assert_eq!(status.state, "degraded");
    let moved = status.last_move.unwrap();
    assert!(moved["reason"].as_str().unwrap().contains("interface vip0 is gone"), "{moved}");
    let (code, json) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first]);
    assert_eq!((code, &json["error"]["kind"]), (4, &"refused".into()), "{json}");
    assert!(json["error"]["cause"].as_str().unwrap().contains("vip0"), "{json}");

    make(&first);
    assert_eq!(lab.steady(), second);
    // Retry, because the cluster allows only one transfer a second.
    until("it may own again", BOUND, || {
        let (code, json) = lab.vipctl_json(&second, &["transfer-leader", "--to", &first]);
        holds(code == 0, || json.to_string())
    });
    lab.client_reaches(&first);
    lab.assert_fenced();
}

/// With vipd's blackhole rule, a host without the VIP sees such a packet once. Without the rule, the packet loops until
/// its TTL expires.
#[test]
#[ignore = "variant: a tier has the main case"]
fn fault_77_packets_do_not_loop() {
    // Switch forwarding off. Otherwise the host would send the packet into the tunnel before the rule applies.
    let lab = Lab::up_with("loop", &["--set", "relay.limit_s=0"]);
    let owner = lab.steady();
    let standby = others(&owner)[0];
    lab.exec_in(standby, &["sysctl", "-qw", "net.ipv4.ip_forward=1"]);
    let counted = "add table ip seen; add chain ip seen counted { type filter hook prerouting priority -300; }; \
                   add rule ip seen counted ip daddr 192.168.77.10 udp dport 9 counter";
    lab.exec_in(standby, &["nft", counted]);
    let seen = || {
        let shown = lab.exec_in(standby, &["nft", "list", "table", "ip", "seen"]);
        let words: Vec<_> = shown.split_whitespace().collect();
        let at = words.iter().position(|w| *w == "packets").unwrap_or_else(|| panic!("{shown}"));
        words[at + 1].parse::<u32>().unwrap()
    };
    let send = || {
        lab.in_namespace("client", || {
            UdpSocket::bind("0.0.0.0:0").unwrap().send_to(b"?", (VIP, 9)).unwrap();
        });
    };
    let rules = || lab.exec_in(standby, &["ip", "rule"]);
    let guarded = || {
        let rule = format!("from all to {VIP} iif");
        until("the rule is there", BOUND, || holds(rules().contains(&rule), rules));
    };
    guarded();
    // The standby's own connections to the VIP still reach the owner.
    let (_, body) = lab.get(standby, &format!("{VIP}:8080"), "/").unwrap();
    assert_eq!(body.trim(), owner);

    // Without a majority, no member repairs the routes.
    MEMBERS.into_iter().for_each(|m| drop(lab.ok(&["cut", m, "--from", "members"])));
    lab.wait_for_status(&owner, "no majority", |s| s.state == "no-quorum");
    // The tables of both the client's subnet and the standby's subnet point to the standby.
    for table in ["rtb-0a", "rtb-0b", "rtb-0c"] {
        lab.ok(&["ec2", "set-route", "--table", table, "--eni", &eni(standby)]);
    }
    for sent in 1..=3 {
        send();
        until("the packet has arrived", BOUND, || holds(seen() >= sent, || format!("{}", seen())));
        assert_eq!(seen(), sent, "once each");
    }

    // A clean stop removes the rule, so the packet loops.
    assert_eq!(lab.json(&["stop", standby, "--only", "vipd"])[0]["exit_code"], 0);
    assert!(!rules().contains(VIP), "{}", rules());
    send();
    until("the packet loops", BOUND, || holds(seen() > 20, || format!("{}", seen())));
    print_measurement(&format!("without the rule the standby sees one packet {} times", seen() - 3));
    // A killed vipd leaves the rule in place.
    lab.ok(&["start", standby, "--only", "vipd"]);
    guarded();
    lab.ok(&["kill", standby, "--only", "vipd"]);
    guarded();
    let before = seen();
    send();
    until("the packet has arrived", BOUND, || holds(seen() > before, || format!("{}", seen())));
    assert_eq!(seen(), before + 1);
    lab.ok(&["start", standby, "--only", "vipd"]);
    lab.ok(&["heal", "all"]);
    let owner = until("the route is repaired", BOUND + BOUND, || {
        let owner = lab.status("az-a")?.owner.ok_or("no owner")?;
        lab.routes_point_to(&owner).map(|()| owner)
    });
    lab.client_reaches(&owner);
    assert_eq!(rules().matches("blackhole").count(), 1, "vipd adopts the leftover rule: {}", rules());
}

#[test]
fn release_policy_drops_the_address_without_a_majority() {
    let lab = Lab::up_with("release", &["--set", "policy.on_quorum_loss=release"]);
    let owner = lab.steady();
    others(&owner).into_iter().for_each(|m| drop(lab.ok(&["kill", m, "--only", "vipd"])));
    lab.wait_for_status(&owner, "no majority", |s| s.state == "no-quorum");
    lab.wait_for_address_removal(&owner);
    lab.routes_point_to(&owner).unwrap();
    lab.wait_for_log(&owner, "address released");
    lab.ok(&["start", "all", "--only", "vipd"]);
    let owner = lab.steady();
    assert_eq!(lab.members_with_address(), [owner.as_str()]);
    lab.client_reaches(&owner);
    lab.assert_fenced();
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn an_unconfigured_vip_is_removed() {
    let (kept, former) = (format!("{VIP}/32"), "192.168.77.11/32");
    let lab = Lab::up_with("formervip", &["--routing", "zonal", "--vip", &kept, "--vip", former]);
    let addresses = |member| lab.exec_in(member, &["ip", "-o", "address", "show", "dev", "lo"]);
    for member in MEMBERS {
        until("the member has both VIPs", BOUND, || {
            holds(addresses(member).contains(former), || addresses(member))
        });
        lab.exec_in(member, &["ip", "address", "add", "192.168.77.12/32", "dev", "lo"]);
    }
    lab.configure(&[&format!("vip.addresses=[\"{kept}\"]")]);
    for member in MEMBERS {
        lab.ok(&["kill", member, "--only", "vipd"]);
        lab.ok(&["start", member]);
        lab.wait_for_log(member, "it has left the configuration");
        let now = addresses(member);
        assert!(!now.contains(former) && now.contains(&kept) && now.contains("192.168.77.12/32"), "{now}");
    }
}
