//! The members prepare for a failover: they keep connections to EC2 open, and look up the tagged tables in advance.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::Duration;

use vip_lab::control::Request;

use crate::calls::Call;
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, print_measurement, until};

/// Every member that may become the owner keeps `aws.warm_connections` connections open, and its first swaps use them.
#[test]
#[ignore = "variant: a tier has the main case"]
fn a_failover_uses_warm_connections() {
    let lab = Lab::up_with("warm", &["--set", "aws.warm_connections=8"]);
    let first = lab.steady();
    let reads = |of: &str, calls: &[Call]| -> BTreeSet<u16> {
        calls.iter().filter(|c| c.is_of(of) && c.action == "DescribeRouteTables").map(|c| c.port).collect()
    };
    until("all keep eight connections warm", BOUND, || {
        let calls = lab.calls();
        let open = MEMBERS.map(|member| reads(member, &calls).len());
        holds(open.iter().all(|n| *n >= 8), || format!("{open:?}"))
    });
    // Without a delay, the first swap could end before the third begins, and both could use one connection.
    lab.ok(&["ec2", "delay", "400", "--action", "ReplaceRoute"]);
    // The pool may have opened a connection that no call has used yet, so only the kernel knows all of them.
    let sockets =
        MEMBERS.map(|member| (member, lab.exec_in(member, &["ss", "-Htn", "state", "established"])));
    let killed_ns = lab.json(&["kill", &first])[0]["at_boot_ns"].as_u64().unwrap();
    let second = lab.wait_for_takeover_from(&first);
    let mut before = lab.calls();
    before.retain(|c| c.received_boot_ns < killed_ns);
    // Count the connections of all earlier calls, because the reads of the interface use the same pool.
    let mut open: BTreeSet<u16> = before.iter().filter(|c| c.is_of(&second)).map(|c| c.port).collect();
    let (_, sockets) = sockets.iter().find(|(member, _)| *member == second).unwrap();
    let local_port = |line: &str| line.split_whitespace().nth(2)?.rsplit(':').next()?.parse::<u16>().ok();
    open.extend(sockets.lines().map(|line| local_port(line).unwrap()));
    let swaps = lab.swaps_since(killed_ns);
    assert!(swaps.len() >= 3 && swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    assert!(swaps.iter().all(|c| open.contains(&c.port)), "{open:?}: {swaps:?}");
    // The swaps run concurrently, each on its own connection.
    let ports: BTreeSet<u16> = swaps.iter().take(3).map(|c| c.port).collect();
    assert_eq!(ports.len(), 3, "{swaps:?}");
    lab.assert_fenced();
}

/// EC2 answers no read during the failover, so the new owner can swap only the tables that it already knows.
#[test]
#[ignore = "variant: a tier has the main case"]
fn tagged_tables_are_known_in_advance() {
    let tag = "aws.route_table_tag=\"vipd:own=yes\"";
    let lab = Lab::up_with("warmtag", &["--route-table", "rtb-0a", "--route-table", "rtb-0b", "--set", tag]);
    // Restart the members, because each one looks up the tag at its start. Its gauge then shows the result of its own
    // read.
    for member in MEMBERS {
        lab.ok(&["kill", member, "--only", "vipd"]);
    }
    lab.ok(&["ec2", "tag", "--table", "rtb-0c", "vipd:own=yes"]);
    for member in MEMBERS {
        lab.ok(&["start", member, "--only", "vipd"]);
    }
    let first = lab.steady();
    let seen = "vipd_route_in_sync{route_table=\"rtb-0c\",vip=\"192.168.77.10/32\"}";
    for member in MEMBERS {
        lab.gauge_is(member, seen, Some("1"));
    }

    lab.ok(&["ec2", "hang", "--action", "DescribeRouteTables"]);
    let killed_ns = lab.json(&["kill", &first])[0]["at_boot_ns"].as_u64().unwrap();
    let swaps = until("all three tables are swapped", BOUND, || {
        let swaps = lab.swaps_since(killed_ns);
        let tables: BTreeSet<_> = swaps.iter().filter_map(|c| c.table.clone()).collect();
        if tables.len() == 3 { Ok(swaps) } else { Err(format!("{swaps:?}")) }
    });
    lab.ok(&["ec2", "clear", "hang"]);
    let second = lab.wait_for_takeover_from(&first);
    assert!(swaps.iter().all(|c| c.is_of(&second)), "{swaps:?}");
    let hung = |c: &Call| c.is_of(&second) && c.faults.iter().any(|f| f.starts_with("hang"));
    assert!(lab.calls().iter().any(hung), "no read of the new owner has hung");
    lab.assert_fenced();
}

/// One response holds all 25 tables, so the cluster reads twelve times a minute (docs/REQUIREMENTS.md, "vipd's calls in CloudTrail"). The
/// credentials are renewed minutes before they expire, so that no failover waits for them.
#[test]
#[ignore = "release: it waits for a minute"]
fn an_idle_cluster_reads_rarely() {
    const LIFETIME: Duration = Duration::from_secs(250);
    // A list and a tag together are the hardest case: EC2 has no filter for both.
    let tag = "aws.route_table_tag=\"vipd:own=yes\"";
    let lab = Lab::up_with("rest", &["--no-vipd", "--tables", "25", "--set", tag]);
    lab.ok(&["imds", "--lifetime", &LIFETIME.as_secs().to_string()]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let owner = lab.wait_for_status("az-a", "steady", |s| s.state == "steady").owner.unwrap();
    // After a claim the owner reads more often for a while.
    sleep(Duration::from_secs(16));
    let since_ns = lab.now_ns();
    sleep(Duration::from_secs(55));
    let until_ns = lab.now_ns();
    let mut calls = lab.calls();
    calls.retain(|c| c.action == "DescribeRouteTables" && (since_ns..until_ns).contains(&c.received_boot_ns));
    let reads = MEMBERS.map(|member| calls.iter().filter(|c| c.is_of(member)).count());
    print_measurement(&format!("a group at rest: {reads:?} reads in 55 s, the owner is {owner}"));
    for (member, reads) in MEMBERS.iter().zip(reads) {
        assert!((1..=if *member == owner { 6 } else { 3 }).contains(&reads), "{member}: {reads}");
    }

    let issued = || -> Vec<u64> {
        let status = lab.ask(&Request::Status);
        let all = status["imds"]["issued"].as_array().unwrap();
        let of_owner = all.iter().filter(|one| one["member"] == *owner);
        of_owner.map(|one| one["at_boot_ns"].as_u64().unwrap()).collect()
    };
    until("the owner has new credentials", LIFETIME, || {
        holds(issued().len() > 1, || format!("{:?}", issued()))
    });
    let lasted = Duration::from_nanos(issued()[1] - issued()[0]);
    assert!(
        lasted > Duration::from_secs(5) && lasted + Duration::from_secs(100) < LIFETIME,
        "{lasted:?} of {LIFETIME:?}"
    );
}

/// AWS's endpoints speak HTTPS only.
#[test]
fn a_failover_works_over_tls() {
    let lab = Lab::up_with("ec2tls", &["--ec2-tls"]);
    let first = lab.steady();
    lab.json(&["kill", &first]);
    lab.wait_for_takeover_from(&first);
    lab.assert_fenced();
}
