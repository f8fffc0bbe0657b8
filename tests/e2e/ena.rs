//! ENA's counters of tracked connections.

use std::os::unix::fs::PermissionsExt as _;

use vipd_testkit::tool::tool;

use crate::harness::lab::{BOUND, Lab, holds, until};

pub const AVAILABLE: &str = "vipd_ena_conntrack_allowance_available";
pub const EXCEEDED: &str = "vipd_ena_conntrack_allowance_exceeded_total";

/// The lab has no ENA, so a wrapper of the real ethtool appends ENA's lines to the statistics of veth.
#[test]
fn ena_counters_are_exported_if_present() {
    let lab = Lab::up("ena");
    lab.steady();
    let ena = lab.dir.join("ena");
    let write = |lines: &str| std::fs::write(&ena, lines).unwrap();
    write("     conntrack_allowance_exceeded: 7\n     conntrack_allowance_available: 136812\n");
    let wrapper = lab.dir.join("ethtool");
    let script = format!("#!/bin/sh\n{} \"$@\" && cat {}\n", tool("ethtool").display(), ena.display());
    let vipd = lab.dir.join("vipd-with-ena");
    let start =
        format!("#!/bin/sh\nPATH={}:$PATH exec {} \"$@\"\n", lab.dir.display(), env!("CARGO_BIN_EXE_vipd"));
    for (path, content) in [(&wrapper, script), (&vipd, start)] {
        std::fs::write(path, content).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
    }
    lab.ok(&["stop", "az-a", "--only", "vipd"]);
    lab.ok(&["install", "az-a", vipd.to_str().unwrap()]);
    lab.ok(&["start", "az-a", "--only", "vipd"]);

    let exports = |member, wanted: &[String]| {
        until("the counters are exported", BOUND * 3, || {
            let (_, metrics) = lab.get(member, "127.0.0.1:9407", "/metrics")?;
            let series: Vec<&str> = metrics.lines().filter(|line| line.starts_with("vipd_ena_")).collect();
            holds(series == wanted, || format!("{series:?}"))
        });
    };
    let series = |name, value| format!("{name}{{interface=\"eth0\"}} {value}");
    exports("az-a", &[series(AVAILABLE, 136_812), series(EXCEEDED, 7)]);
    exports("az-b", &[]);
    // An older driver has only this counter.
    write("     conntrack_allowance_exceeded: 9\n");
    exports("az-a", &[series(EXCEEDED, 9)]);
}
