//! Tests the check that vipd's own ports are reserved or outside the ephemeral range.

use super::host::Host;
use crate::finding::{DoctorFinding, FindingLevel};
use crate::own_ports::ephemeral;

fn check_ports(range: &str, reserved: &str) -> DoctorFinding {
    let host = Host::new()
        .with("proc/sys/net/ipv4/ip_local_port_range", range)
        .with("proc/sys/net/ipv4/ip_local_reserved_ports", reserved);
    ephemeral(&host.root(), &["10.0.1.10:7400".parse().unwrap(), "[::]:9407".parse().unwrap()])
}

#[test]
fn reserved_and_non_ephemeral_ports_are_ok() {
    assert_eq!(check_ports("32768\t60999\n", "\n").level, FindingLevel::Ok);
    assert_eq!(check_ports("1024\t65535\n", "7000-7400,9407\n").level, FindingLevel::Ok);
}

#[test]
fn the_fix_keeps_existing_reservations() {
    for (reserved, list) in [("\n", "=7400,9407 "), ("7400,8000-8010\n", "=7400,8000-8010,9407 ")] {
        let found = check_ports("1024\t65535\n", reserved);
        assert!(found.level == FindingLevel::Warn && found.mend.contains(list), "{found:?}");
    }
}
