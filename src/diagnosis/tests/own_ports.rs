//! vipd's own ports and the ephemeral range.

use super::host::Host;
use crate::finding::{Finding, Level};
use crate::own_ports::ephemeral;

fn found(range: &str, reserved: &str) -> Finding {
    let host = Host::new()
        .with("proc/sys/net/ipv4/ip_local_port_range", range)
        .with("proc/sys/net/ipv4/ip_local_reserved_ports", reserved);
    ephemeral(&host.root(), &["10.0.1.10:7400".parse().unwrap(), "[::]:9407".parse().unwrap()])
}

#[test]
fn ports_outside_the_range_or_reserved_are_ok() {
    assert_eq!(found("32768\t60999\n", "\n").level, Level::Ok);
    assert_eq!(found("1024\t65535\n", "7000-7400,9407\n").level, Level::Ok);
}

#[test]
fn the_fix_keeps_the_ports_that_are_reserved_already() {
    for (reserved, list) in [("\n", "=7400,9407 "), ("7400,8000-8010\n", "=7400,8000-8010,9407 ")] {
        let found = found("1024\t65535\n", reserved);
        assert!(found.level == Level::Warn && found.mend.contains(list), "{found:?}");
    }
}
