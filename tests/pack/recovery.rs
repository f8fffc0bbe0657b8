//! From the only survivor of a group of `vipctl init` back to three members, by RECOVERY.md.

use std::net::TcpListener;
use std::sync::atomic::AtomicBool;

use crate::setup::Operator;
use crate::walk::{APPLICATION, Ends, Vpc, application};
use crate::year::{PATIENCE, answers, boot, carry_out, documented, settles};

const PAGE: &str = "docs/RECOVERY.md";

/// A script for sed that deletes the lost members from a file.
const DELETE_LOST: &str = "/^\\[\\[members/{N;/az-[bc]/{N;d}}";

#[test]
#[ignore = "release: it boots six hosts"]
fn the_survivor_founds_a_group_that_grows_to_three_members() {
    let vpc = Vpc::up_with("refound", &["--zones", "4"]);
    let mut hosts = Vec::from(["az-a", "az-b", "az-c"].map(|zone| boot(&vpc, zone)));
    let (operator, over) = (Operator::new(&vpc, &hosts), AtomicBool::new(false));
    let listener = vpc.on_client(|| TcpListener::bind(APPLICATION).unwrap());
    listener.set_nonblocking(true).unwrap();
    std::thread::scope(|scope| {
        let _ends = Ends([&over, &over]);
        scope.spawn(|| application(&listener, &over));
        operator.ok("vipctl init 10.0.1.10 10.0.2.10 10.0.3.10 --port 80 --route-table rtb-0a");
        operator.ok(&format!("echo '{PATIENCE}' >>edge/group.toml"));
        carry_out(&operator, "");

        hosts.truncate(1);
        for line in ["systemctl stop vipd", "mv /var/lib/private/vipd"] {
            hosts[0].ok(&["sh", "-ec", &documented(PAGE, line)]);
        }
        hosts[0].ok(&["sed", "-i", DELETE_LOST, "/etc/vipd/vipd.toml"]);
        operator.ok(&format!("sed -i '{DELETE_LOST}' edge/group.toml"));
        hosts[0].ok(&["sh", "-ec", &documented(PAGE, "systemctl start vipd &&")]);
        answers(&vpc, "client", "192.168.77.10");

        // az-b keeps its address, and az-c gets that of the zone d. The host in the zone c stays unused.
        for zone in ["az-b", "az-c", "az-d"] {
            vpc.ok(&["ns", zone, "--", "ip", "address", "flush", "dev", "lo", "scope", "global"]);
            hosts.push(boot(&vpc, zone));
        }
        operator.reaches(&hosts);
        carry_out(&operator, documented(PAGE, "vipctl init").trim_start_matches("vipctl init"));
        settles(&hosts[0], &["az-a", "az-b", "az-c"]);
        hosts[0].ok(&["vipctl", "in-service", "--all", "--wait", "1m"]);
        hosts[0].ok(&["grep", "-q", "az-b", "/etc/vipd/vipd.toml"]);
        answers(&vpc, "client", "192.168.77.10");
    });
}
