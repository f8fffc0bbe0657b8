//! Checks the systemd unit with systemd-analyze, and compares its timeouts with vipd's.

use std::process::Command;

use vipd_testkit::tool::tool;

use crate::harness::tools::{ok, read, repo};

const UNIT: &str = "cluster/packaging/systemd/vipd.service";

/// Returns the value of a key, which the unit must set exactly once.
fn value(key: &str) -> String {
    let text = read(UNIT);
    let values: Vec<_> = text.lines().filter_map(|l| l.strip_prefix(&format!("{key}="))).collect();
    assert_eq!(values.len(), 1, "{key}: {values:?}");
    values[0].to_owned()
}

fn number(key: &str) -> u64 {
    value(key).parse().unwrap()
}

#[test]
#[ignore = "test.sh: it needs systemd-analyze"]
fn the_exposure_is_at_most_2() {
    let mut command = Command::new(tool("systemd-analyze"));
    let said = ok(command.args(["security", "--offline=true", "--no-pager"]).arg(repo(UNIT)));
    let line = said.lines().find(|l| l.contains("Overall exposure level")).unwrap();
    let exposure: f64 =
        line.split_whitespace().find_map(|word| word.parse().ok()).unwrap_or_else(|| panic!("{line}"));
    assert!(exposure > 0.0 && exposure <= 2.0, "{said}");
}

#[test]
fn a_stop_has_time_to_hand_over() {
    let handover_s = vipd_engine::decide::timing::STOP_DEADLINE.as_secs();
    assert!(number("TimeoutStopSec") >= handover_s + 5, "the handover may take {handover_s} s");
}

#[test]
fn the_unit_grants_only_net_admin() {
    assert_eq!(value("AmbientCapabilities"), "CAP_NET_ADMIN");
    assert_eq!(value("CapabilityBoundingSet"), "CAP_NET_ADMIN");
    assert_eq!(value("DynamicUser"), "yes");
    assert_eq!(value("StateDirectoryMode"), "0700");
    assert_eq!((value("LimitCORE"), value("LimitMEMLOCK")), ("0".into(), "infinity".into()));
}

#[test]
fn fault_07_only_a_wrong_setup_ends_the_restarts() {
    assert_eq!((value("Restart"), number("StartLimitIntervalSec")), ("always".into(), 0));
    assert_eq!(value("RestartPreventExitStatus"), "2 214");
}

#[test]
fn only_a_shutdown_is_announced() {
    let unit = read(UNIT);
    let script = unit.lines().find_map(|line| line.strip_prefix("ExecStop=-+/bin/sh -c '")).unwrap();
    let script = script.trim_end_matches('\'').replace("$$", "$");
    for (state, said) in [
        (
            "stopping",
            "told
end
",
        ),
        (
            "running", "end
",
        ),
    ] {
        let script = format!("systemctl() {{ echo {state}; }}; {script}");
        let mut vipd = Command::new("sh");
        vipd.args(["-c", "trap 'echo told' PWR; MAINPID=$$ sh -c \"$0\"; echo end", &script]);
        assert_eq!(ok(&mut vipd), said);
    }
}
