//! Follows RARE-TASKS.md from the only survivor of a cluster back to three members. `vipctl init` set the cluster up.

use std::net::TcpListener;
use std::sync::atomic::AtomicBool;

use crate::harness::cluster::{RELAXED_TIMEOUTS, boot, wait_until_steady};
use crate::harness::operator::{Operator, documented_command, init_and_apply};
use crate::harness::traffic::{APPLICATION, StopOnDrop, run_application, wait_for_response};
use crate::harness::vpc::Vpc;

const PAGE: &str = "docs/RARE-TASKS.md";

/// A sed script that deletes the lost members from a file.
const DELETE_LOST: &str = "/^\\[\\[members/{N;/az-[bc]/{N;d}}";

#[test]
#[ignore = "release: it boots six hosts"]
fn a_survivor_regrows_to_three_members() {
    let vpc = Vpc::up_with("refound", &["--zones", "4"]);
    let mut hosts = Vec::from(["az-a", "az-b", "az-c"].map(|zone| boot(&vpc, zone)));
    let (operator, over) = (Operator::new(&vpc, &hosts), AtomicBool::new(false));
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = StopOnDrop([&over, &over]);
        scope.spawn(|| run_application(&listener, &over));
        operator.ok("vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --route-table rtb-0a");
        operator.ok(&format!("echo '{RELAXED_TIMEOUTS}' >>edge/group.toml"));
        init_and_apply(&operator, "");

        hosts.truncate(1);
        for line in ["systemctl stop vipd", "mv /var/lib/private/vipd", "install -D -t /var/lib/private/vipd"]
        {
            hosts[0].ok(&["sh", "-ec", &documented_command(PAGE, line)]);
        }
        hosts[0].ok(&["sed", "-i", DELETE_LOST, "/etc/vipd/vipd.toml"]);
        operator.ok(&format!("sed -i '{DELETE_LOST}' edge/group.toml"));
        hosts[0].ok(&["sh", "-ec", &documented_command(PAGE, "systemctl start vipd &&")]);
        wait_for_response(&vpc, "client", "192.168.77.10");
        hosts[0].ok(&["test", "-s", "/var/lib/private/vipd/revocation-history.pem"]);

        // az-b keeps its address, and az-c gets the address in zone d. The host in zone c stays unused.
        for zone in ["az-b", "az-c", "az-d"] {
            vpc.ok(&["ns", zone, "--", "ip", "address", "flush", "dev", "lo", "scope", "global"]);
            hosts.push(boot(&vpc, zone));
        }
        operator.set_ssh_hosts(&hosts);
        init_and_apply(
            &operator,
            documented_command(PAGE, "vipctl init az-b").trim_start_matches("vipctl init"),
        );
        wait_until_steady(&hosts[0], &["az-a", "az-b", "az-c"]);
        hosts[0].ok(&["vipctl", "in-service", "--all", "--wait", "1m"]);
        hosts[0].ok(&["grep", "-q", "az-b", "/etc/vipd/vipd.toml"]);
        wait_for_response(&vpc, "client", "192.168.77.10");
    });
}
