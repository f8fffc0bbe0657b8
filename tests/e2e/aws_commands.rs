//! Runs the AWS CLI commands of docs/INSTALL.md and docs/DRILL.md verbatim against the lab's EC2.

use crate::calls::Call;
use crate::harness::aws_cli::environment;
use crate::harness::lab::{Lab, MEMBERS, text};

const INSTALL: &str = include_str!("../../docs/INSTALL.md");
const DRILL: &str = include_str!("../../docs/DRILL.md");

/// Returns the blocks of a page that call `aws ec2`, without their prompts.
fn commands(page: &str) -> Vec<String> {
    let blocks = page.split("```console\n").skip(1).map(|rest| rest.split("```").next().unwrap());
    let commands = blocks.filter(|block| block.contains("aws ec2 "));
    commands.map(|block| block.trim().trim_start_matches("$ ").to_owned()).collect()
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn the_documented_aws_commands_work() {
    let lab = Lab::up_with("awscli", &["--no-vipd", "--initial-route", "none"]);
    for member in MEMBERS {
        lab.ok(&["ec2", "eni", member, "--source-dest-check", "on"]);
    }
    let environment = environment(&lab);
    let run = |command: &String| {
        let mut inside = lab.command(&["ns", "az-a", "--", "env", "-i"]);
        let output = inside.args(&environment).args(["sh", "-ec", command]).output().unwrap();
        assert!(output.status.success(), "{command}: {}", text(&output.stderr));
        text(&output.stdout).split_whitespace().collect::<String>()
    };
    let commands = [commands(INSTALL), commands(DRILL)].concat();
    let said: Vec<String> = commands.iter().map(run).collect();
    let [created, _, route] = said.as_slice() else { panic!("{commands:#?}") };
    assert_eq!(created, r#"{"Return":true}"#);
    assert_eq!(route, r#"[["eni-0a","active"]]"#);

    let calls = lab.calls();
    assert!(calls.iter().all(|call| call.outcome == "ok"), "{calls:?}");
    let changes = |call: &&Call| !call.action.starts_with("Describe");
    let changes: Vec<_> = calls.iter().filter(changes).map(|call| call.action.as_str()).collect();
    assert_eq!(changes, ["CreateRoute", "ModifyNetworkInterfaceAttribute"]);
}
