//! `vipctl init` and its script, with the real AWS CLI against moto.

use serde_json::json;

use crate::lab::{Lab, text};
use crate::moto::{ENDPOINT, Moto};

#[test]
fn the_script_prepares_what_init_has_found_and_can_be_run_twice() {
    let lab = Lab::up_with("init", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.script("init.py", &["make"]);
    let run = |command: &[&str]| {
        let mut inside = lab.command(&["ns", "router", "--", "env", "-i"]);
        inside.args(crate::pilot::environment(&lab)).arg(format!("AWS_ENDPOINT_URL={ENDPOINT}"));
        let output = inside.args(command).current_dir(&lab.dir).output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let hosts = ["10.0.1.10", "10.0.2.10", "10.0.3.10"];
    let options = ["--port", "80", "--operators", "10.0.9.0/24"];
    let said = run(&[&[env!("CARGO_BIN_EXE_vipctl"), "init"], &hosts[..], &options].concat());
    assert!(
        said.contains("192.168.77.10/32") && said.contains("az-c at 10.0.3.10") && !said.contains("warning"),
        "{said}"
    );

    run(&["sh", "edge/aws.sh"]);
    let seen = moto.script("init.py", &["show"]);
    let routed = seen["routed"].as_array().unwrap();
    assert!(
        routed.len() == 2 && routed.contains(&made["used"]),
        "the main table, and the one in use: {seen}"
    );
    assert_eq!(seen["checks"], json!([false, false, false]));
    let name = format!("vipd-edge-{}", made["vpc"].as_str().unwrap());
    assert_eq!(seen["profiles"], json!(["proxy", name, name]));
    let rules = json!([
        "tcp 7400 x",
        "tcp 7400 y",
        "tcp 7401 10.0.9.0/24",
        "tcp 80 10.0.0.0/16",
        "tcp 80 x",
        "tcp 80 y",
        "udp 7400 x",
        "udp 7400 y"
    ]);
    assert_eq!((&seen["rules"]["x"], &seen["rules"]["y"]), (&rules, &rules));
    let table = format!("arn:aws:ec2:eu-west-1:123456789012:route-table/{}", made["used"].as_str().unwrap());
    for role in ["proxy", &name] {
        assert!(seen["policies"][role][&name].to_string().contains(&table), "{seen}");
    }
    run(&["sh", "edge/aws.sh"]);
    assert_eq!(moto.script("init.py", &["show"]), seen);
}
