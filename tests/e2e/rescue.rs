//! The last healthy host serves without a majority, by the lines of docs/RECOVERY.md.

use std::os::unix::fs::PermissionsExt as _;

use crate::lab::{BOUND, Lab, PATIENT_CHECK, holds, text, until};
use crate::status::others;

const PAGE: &str = include_str!("../../docs/RECOVERY.md");

/// Runs the page's lines on a client. `ssh` leads to the survivor, whichever host it names.
pub fn follow_the_page(lab: &Lab, survivor: &str) {
    let block = PAGE.split_once("```console\n").unwrap().1.split_once("```").unwrap().0;
    assert!(block.lines().count() <= 4, "{block}");
    as_operator(lab, survivor, &block.replace("$ ", ""));
}

/// Runs `commands` on a machine with the AWS CLI, whose ssh leads to `survivor`.
pub fn as_operator(lab: &Lab, survivor: &str, commands: &str) {
    let (namespace, dir) = (lab.namespace(survivor), lab.dir.display());
    let ssh = format!(
        "#!/bin/sh\nshift 2\nexport PATH={}:/usr/sbin:/usr/bin VIPCTL_ENDPOINTS=unix:{dir}/{survivor}/admin.sock\n\
         exec nsenter --net={namespace} \"$@\"\n",
        crate::lab::programs().display()
    );
    std::fs::write(lab.dir.join("ssh"), ssh).unwrap();
    std::fs::set_permissions(lab.dir.join("ssh"), std::fs::Permissions::from_mode(0o755)).unwrap();
    let script = format!("cd {dir}; PATH={dir}:$PATH\n{commands}");
    let mut inside = lab.command(&["ns", "client", "--", "env", "-i"]);
    let output = inside.args(crate::pilot::environment(lab)).args(["sh", "-ec", &script]).output().unwrap();
    assert!(output.status.success(), "{}{}", text(&output.stdout), text(&output.stderr));
}

#[test]
fn a_rescued_member_serves_until_the_majority_takes_over() {
    let lab = Lab::up_with("rescue", &PATIENT_CHECK);
    let owner = lab.steady();
    let [lost, survivor] = others(&owner)[..] else { panic!("three members") };
    assert_eq!(lab.vipctl_json(survivor, &["rescue"]).0, 4, "the cluster has a majority");
    for member in [lost, &owner] {
        lab.ok(&["cut", member]);
    }
    lab.says(survivor, "the others are silent", |s| s.state == "no-quorum" && !s.member(&owner).reachable);
    let swaps = lab.swaps().len();
    follow_the_page(&lab, survivor);
    let load = lab.load(survivor);
    // vipd waits 15 seconds for reads that lag. After that only its reads keep the address.
    let since = std::time::Instant::now();
    until("the survivor has served for 20 seconds", BOUND * 3, || {
        assert!(lab.has_address(survivor), "{}", lab.vipd_log(survivor));
        holds(since.elapsed() > BOUND * 2, String::new)
    });
    assert_eq!(lab.swaps().len(), swaps + 3, "only the operator has changed the three routes");

    lab.ok(&["heal", "all"]);
    let owner = until("the cluster has taken over", BOUND * 3, || {
        let status = lab.status(survivor)?;
        let owner = status.owner.clone().filter(|_| status.state == "steady").ok_or(status.state)?;
        lab.routes_are_on(&owner)?;
        holds(lab.with_address() == [owner.as_str()], || format!("{:?}", lab.with_address())).map(|()| owner)
    });
    load.end(&lab, &owner).assert_none_failed("the return of the majority", &owner);
}
