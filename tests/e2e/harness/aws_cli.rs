//! Runs the real AWS CLI against the lab's EC2, as an operator would.

use std::os::unix::fs::PermissionsExt as _;

use vipd_testkit::tool::tool;

use crate::harness::lab::{Lab, programs_dir, text};

const RUNBOOK: &str = include_str!("../../../docs/RUNBOOK.md");

/// Returns an environment that confines the AWS CLI to the lab. It has fake credentials, and none of the user's files.
pub fn environment(lab: &Lab) -> Vec<String> {
    let aws = tool("aws");
    vec![
        format!("PATH={}:/usr/bin:/bin", aws.parent().unwrap().display()),
        format!("HOME={}", lab.dir.display()),
        "AWS_ENDPOINT_URL=http://10.0.0.2:5000".to_owned(),
        "AWS_ACCESS_KEY_ID=AKIDLAB".to_owned(),
        "AWS_SECRET_ACCESS_KEY=lab-secret".to_owned(),
        "AWS_DEFAULT_REGION=eu-west-1".to_owned(),
        "AWS_DEFAULT_OUTPUT=json".to_owned(),
        "AWS_EC2_METADATA_DISABLED=true".to_owned(),
    ]
}

/// Runs `commands` on a host that has the AWS CLI, and whose `ssh` connects to `survivor`.
pub fn run_as_operator(lab: &Lab, survivor: &str, commands: &str) {
    let (namespace, dir) = (lab.namespace(survivor), lab.dir.display());
    let ssh = format!(
        "#!/bin/sh\nshift 2\nexport PATH={}:/usr/sbin:/usr/bin VIPCTL_ENDPOINTS=unix:{dir}/{survivor}/admin.sock\n\
         exec nsenter --net={namespace} \"$@\"\n",
        programs_dir().display()
    );
    std::fs::write(lab.dir.join("ssh"), ssh).unwrap();
    std::fs::set_permissions(lab.dir.join("ssh"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let script = format!("cd {dir}; PATH={dir}:$PATH\n{commands}");
    let mut inside = lab.command(&["ns", "client", "--", "env", "-i"]);
    let output =
        inside.args(crate::harness::aws_cli::environment(lab)).args(["sh", "-ec", &script]).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

/// Runs the runbook's first commands on the client's host. `ssh` connects to the survivor, whichever host the page names.
pub fn run_recovery_commands(lab: &Lab, survivor: &str) {
    let block = RUNBOOK.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    assert!(block.lines().count() <= 4, "{block}");
    run_as_operator(lab, survivor, &block.replace("$ ", ""));
}
