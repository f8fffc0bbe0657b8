//! `aws.sh` and `aws-undo.sh` against a stand-in for the AWS CLI. tests/e2e/init.rs runs them against moto.

use super::*;

impl Machine {
    /// Runs `aws-undo.sh` with `option`. `before` is shell text in front of the command, such as a pipe or a variable.
    /// Returns the exit code and the output.
    fn undo(&self, before: &str, option: &str) -> (String, String) {
        let said = self.shell(&format!(
            ": >calls; set +e; {before} sh edge/aws-undo.sh {option} 2>&1; printf '\\n%s' $?"
        ));
        (said.lines().last().unwrap().to_owned(), said)
    }
}

#[tokio::test]
async fn undo_needs_confirmation_and_the_right_account() {
    let machine = Machine::with_group().await;
    // Duplicate the account's line, as a merge of two colleagues' lists would.
    machine.shell("sh edge/aws.sh; echo account 111 >>edge/aws.added; sh edge/aws.sh");
    let list = machine.read("edge/aws.added");
    for (before, option, words) in [
        (": |", "", "would remove route rtb-0a"),
        ("echo no |", "", "add --yes"),
        ("ACCOUNT=222", "--yes", "account 222"),
    ] {
        let (code, said) = machine.undo(before, option);
        assert!(code == "1" && said.contains(words), "{said}");
        assert!(machine.read("calls").lines().all(|call| call.starts_with("sts ")), "{said}");
        assert_eq!(machine.read("edge/aws.added"), list);
    }
    let (code, said) = machine.undo("echo yes | FAILS=delete-route", "");
    assert!(code == "1" && said.contains("removed the exemption of"), "{said}");
    let is_left =
        |line: &&str| ["account ", "region ", "host ", "route "].iter().any(|kind| line.starts_with(kind));
    assert_eq!(
        machine.read("edge/aws.added"),
        list.lines().filter(is_left).map(|line| format!("{line}\n")).collect::<String>()
    );
    assert_eq!(machine.undo("", "--yes").0, "0");
    assert!(machine.read("calls").contains("delete-route"));
}

#[tokio::test]
async fn the_scripts_print_their_help_without_calling_aws() {
    let machine = Machine::with_group().await;
    for script in ["aws.sh", "aws-undo.sh"] {
        let said = machine.shell(&format!(": >calls; sh edge/{script} --help"));
        assert!(said.starts_with(&format!("Usage: sh {script} [")), "{said}");
        assert_eq!(machine.read("calls"), "");
    }
}

#[tokio::test]
async fn undo_keeps_preexisting_routes_and_policies() {
    let machine = Machine::with_group().await;
    machine.shell("ROUTED=192.168.77.10/32 POLICY=vipd-edge-vpc-1 sh edge/aws.sh");
    assert_eq!(machine.undo("", "--yes").0, "0");
    let calls = machine.read("calls");
    assert!(calls.contains("revoke-security-group") && !calls.contains("delete-"), "{calls}");
}

/// A mistyped host stops the whole script. A host that was terminated later keeps what its successor may need.
#[tokio::test]
async fn a_missing_host_stops_setup_but_keeps_no_port_open() {
    let machine = Machine::with_group().await;
    let said = machine.shell("GONE=10.0.1.10 sh edge/aws.sh 2>&1 || echo failed");
    assert!(said.contains("with the address 10.0.1.10\nfailed"), "{said}");
    let rule = "rule sg-1 IpProtocol=tcp,FromPort=81,ToPort=81,IpRanges=[{CidrIp=0.0.0.0/0}]";
    machine.shell(&format!("sh edge/aws.sh; echo '{rule}' >>edge/aws.added"));
    machine.shell("GONE=10.0.1.10 sh edge/aws.sh 2>&1");
    assert!(machine.read("edge/aws.added").contains("vpc-prepared"));
    let said = machine.shell("GONE=10.0.1.10 sh edge/aws.sh --prune 2>&1");
    let removed = Vec::from_iter(said.lines().filter(|line| line.starts_with("removed")));
    assert_eq!(removed, [format!("removed {rule}")], "{said}");
    assert!(machine.read("edge/aws.added").contains("vpc-pruned"));
}

#[tokio::test]
async fn undo_takes_the_permission_away_before_the_routes() {
    let machine = Machine::with_group().await;
    machine.shell("sh edge/aws.sh");
    let (_, said) = machine.undo("", "--yes");
    let removed: Vec<&str> = said.lines().filter(|line| line.starts_with("removed")).collect();
    assert!(removed[0].contains("policy") && removed.last().unwrap().contains("route"), "{said}");
}

#[tokio::test]
async fn routes_that_vipd_has_created_are_removed() {
    let machine = Machine::new();
    machine.init(&[&super::changes::NAMED, &OFFLINE, &["--vip=192.168.77.11"]]).await;
    machine.edit_and_init("route_tables = [\"rtb-0a\"]", "route_table_tag = 'vipd=edge'").await;
    machine.shell("sh edge/aws.sh");
    let tagged = "case $* in *'Values=vpc-1 Name=tag:vipd,Values=edge'*) echo rtb-0t; exit ;; esac";
    std::fs::write(machine.0.path().join("answers"), tagged).unwrap();

    machine.plan(", \"192.168.77.11/32\"", "").await;
    let said = machine.shell("sh edge/aws.sh --prune");
    assert!(said.contains("removed route rtb-0t 192.168.77.11/32") && !said.contains("77.10"), "{said}");
    let (_, said) = machine.undo("", "--yes");
    assert!(said.contains("removed route rtb-0t 192.168.77.10/32"), "{said}");
}
