//! Runs `vipctl init` and its script with the real AWS CLI against moto.

use serde_json::{Value, json};

use crate::harness::aws_cli::environment;
use crate::harness::lab::{Lab, released, text};
use crate::harness::moto::{ENDPOINT, Moto};

const HOSTS: [&str; 3] = ["10.0.1.10", "10.0.2.10", "10.0.3.10"];
const INIT: [&str; 2] = [env!("CARGO_BIN_EXE_vipctl"), "init"];

/// Runs a command on the operator's machine, and returns what it printed.
fn run_as_operator(lab: &Lab, command: &[&str]) -> String {
    let mut inside = lab.command(&["ns", "router", "--", "env", "-i"]);
    inside.args(environment(lab)).arg(format!("AWS_ENDPOINT_URL={ENDPOINT}"));
    let output = inside.args(command).current_dir(&lab.dir).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

#[test]
#[ignore = "release: it needs moto"]
fn the_script_prepares_aws_idempotently() {
    let lab = Lab::up_with("init", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.script("init.py", &["make"]);
    let run = |command: &[&str]| run_as_operator(&lab, command);
    let options = ["--port", "80", "--operators", "10.0.9.0/24"];
    let said = run(&[&INIT[..], &HOSTS, &options].concat());
    assert!(said.contains("192.168.77.10/32") && said.contains("az-c at 10.0.3.10"), "{said}");
    assert!(said.matches("warning").count() == 1 && said.contains("az-a, az-b, az-c track"), "{said}");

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
        "icmp 3/4 0.0.0.0/0",
        "icmpv6 2/0 ::/0",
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
    assert!(
        run(&["grep", "^vpc-pr", "edge/aws.added"]).starts_with("vpc-pruned "),
        "nothing is left to prune"
    );
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn prune_and_undo_remove_only_additions() {
    let lab = Lab::up_with("initundo", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    moto.script("init.py", &["make"]);
    moto.script("init.py", &["prepare"]);
    let ids = moto.script("init.py", &["allocate"]);
    let before = moto.script("init.py", &["show"]);
    let options = ["--port", "80,443", "--vip", "192.168.77.10", "--elastic-ip", ids[0].as_str().unwrap()];
    run_as_operator(&lab, &[&INIT[..], &HOSTS, &options].concat());
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let prepared = moto.script("init.py", &["show"]);
    assert_eq!(
        (&prepared["secondary"], &prepared["checks"]),
        (&json!([1, 1, 1]), &json!([false, false, false]))
    );

    run_as_operator(&lab, &["sed", "-i", "s/80, 443/443/", "edge/group.toml"]);
    assert!(run_as_operator(&lab, &INIT).ends_with("\n  sh edge/apply.sh\n"));
    run_as_operator(&lab, &["sh", "edge/aws.sh", "--prune"]);
    let mut expected = prepared;
    for (name, rules) in expected["rules"].as_object_mut().unwrap() {
        let is_own = |rule: &Value| before["rules"][name].as_array().unwrap().contains(rule);
        rules.as_array_mut().unwrap().retain(|rule| !rule.to_string().contains("tcp 80 ") || is_own(rule));
    }
    assert!(
        run_as_operator(&lab, &["sh", "edge/aws-undo.sh", "--dry-run"]).contains("would remove route rtb-")
    );
    assert_eq!(moto.script("init.py", &["show"]), expected);

    run_as_operator(&lab, &["sh", "edge/aws-undo.sh", "--yes"]);
    assert_eq!(moto.script("init.py", &["show"]), before);
    assert_eq!(run_as_operator(&lab, &["sh", "edge/aws-undo.sh"]), "removals: 0\n");
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn the_offered_commands_end_the_tracking() {
    let lab = Lab::up_with("inittrack", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    moto.script("init.py", &["make"]);
    moto.script("init.py", &["close"]);
    let init = [&INIT[..], &HOSTS, &["--port", "80"]].concat();
    let said = run_as_operator(&lab, &init);
    assert!(
        said.contains("the outbound rules do not allow it") && said.contains("no response from az-a:"),
        "{said}"
    );

    let offer = said.split_once("to end the tracking").unwrap().1.split_once("\n\n").unwrap().0;
    for command in offer.lines().skip(1) {
        run_as_operator(&lab, &["sh", "-c", &command.replacen("vipctl", INIT[0], 1)]);
    }
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let rules = &moto.script("init.py", &["show"])["rules"];
    assert!(["x", "y"].iter().all(|group| rules[group].to_string().contains("tcp 80 0.0.0.0/0")), "{rules}");
    assert!(rules["x"].to_string().contains("tcp 80 10.0.0.0/16"), "{rules}");
    // `init` does not take the open rule of `aws.sh` for a present client.
    let said = run_as_operator(&lab, &INIT);
    assert!(said.contains("reject if { dst_port 80 } !{ src 10.0.0.0/16 "), "{said}");
    assert!(!said.contains("may reject present clients"), "{said}");
    // A new directory has no record of the first run, so `init` judges only by the rules in EC2.
    let said = run_as_operator(&lab, &[&init[..], &["--dir", "other"]].concat());
    let warns_of_tracking = said.lines().any(|line| line.starts_with("warning") && line.contains("track"));
    assert!(said.contains("do not track") && said.contains("rules allow it") && !warns_of_tracking, "{said}");

    moto.script("init.py", &["expose"]);
    let said = run_as_operator(&lab, &["sh", "-c", "! sh edge/aws.sh 2>&1"]);
    assert!(said.contains("to the internet: delete untracked"), "{said}");
    run_as_operator(&lab, &["sed", "-i", "/^untracked/d", "edge/group.toml"]);
    run_as_operator(&lab, &INIT);
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let rules = moto.script("init.py", &["show"])["rules"].to_string();
    assert!(rules.contains("tcp 80 10.0.0.0/16") && !rules.contains("tcp 80 0.0.0.0/0"), "{rules}");
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn a_zonal_route_starts_in_its_zone() {
    let lab = Lab::up_with("initzonal", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    let made = moto.script("init.py", &["make"]);
    let used = made["used"].as_str().unwrap();
    let said = run_as_operator(&lab, &[&INIT[..], &HOSTS, &["--routing", "zonal"]].concat());
    assert!(said.contains(&format!("{used} is in eu-west-1c, with az-c")), "{said}");
    assert!(said.contains("its subnets are in eu-west-1a and eu-west-1b"), "{said}");
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let targets = moto.script("init.py", &["targets"]);
    assert!(targets[used] == "10.0.3.10" && targets.to_string().contains("10.0.1.10"), "{targets}");
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn the_script_assigns_only_missing_addresses() {
    let lab = Lab::up_with("initeip", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    moto.script("init.py", &["make"]);
    let ids = moto.script("init.py", &["allocate"]);
    let [first, second] = [0, 1].map(|at| ids[at].as_str().unwrap());
    let hosts = [HOSTS[0], HOSTS[1], "--witness", HOSTS[2]];
    let options = ["--elastic-ip", first, "--elastic-ip", second, "--port", "443", "--clients", "0.0.0.0/0"];
    // The script has to find the VPC by itself.
    run_as_operator(&lab, &[&INIT[..], &hosts, &options, &["--offline"]].concat());
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let seen = moto.script("init.py", &["show"]);
    assert_eq!((&seen["secondary"], &seen["routed"]), (&json!([2, 2, 0]), &json!([])), "{seen}");
    assert_eq!(seen["checks"], json!([true, true, true]));
    assert!(seen["rules"]["x"].to_string().contains("tcp 443 0.0.0.0/0"), "{seen}");
    assert!(seen["policies"]["proxy"].to_string().contains(&format!("elastic-ip/{second}")), "{seen}");

    let said = run_as_operator(&lab, &[&INIT[..], &options].concat());
    assert!(!said.contains("VIP") && !said.contains("warning"), "{said}");
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let again = moto.script("init.py", &["show"]);
    assert_eq!((&again["secondary"], &again["rules"]), (&seen["secondary"], &seen["rules"]));
}

#[test]
#[ignore = "release: it starts the AWS CLI dozens of times"]
fn a_neighbour_gains_nothing() {
    let lab = Lab::up_with("initshare", &["--no-vipd"]);
    let moto = Moto::start(&lab);
    moto.script("init.py", &["make"]);
    let ids = moto.script("init.py", &["allocate"]);
    let neighbour = moto.script("init.py", &["share"]);
    let before = moto.script("init.py", &["show"]);
    let options = ["--elastic-ip", ids[0].as_str().unwrap(), "--port", "443", "--clients", "0.0.0.0/0"];
    run_as_operator(&lab, &[&INIT[..], &HOSTS, &options].concat());
    let refusal = || run_as_operator(&lab, &["sh", "-c", "! sh edge/aws.sh 2>&1"]);
    let said = refusal();
    assert_eq!(said.matches(neighbour.as_str().unwrap()).count(), 2, "by the group and by the role: {said}");
    assert_eq!(moto.script("init.py", &["show"]), before);

    let advice = said.split_once("again:\n").unwrap().1.split_once("Or accept").unwrap().0;
    run_as_operator(&lab, &["sh", "-ec", advice]);
    run_as_operator(&lab, &["sh", "edge/aws.sh"]);
    let seen = moto.script("init.py", &["show"]);
    assert_eq!((&seen["rules"]["x"], &seen["policies"]["proxy"]), (&json!([]), &json!({})), "{seen}");
    assert_eq!(seen["policies"].to_string().matches("network-interface/eni-").count(), 3, "{seen}");

    // A later neighbour stops only a run that would add something.
    moto.script("init.py", &["share"]);
    let said = run_as_operator(&lab, &["sh", "-c", "sh edge/aws.sh 2>&1"]);
    assert!(said.contains("additions: 0") && said.contains("also applies to i-"), "{said}");
    run_as_operator(&lab, &[&INIT[..], &["--elastic-ip", ids[1].as_str().unwrap()]].concat());
    let said = refusal();
    assert!(said.contains("The policy for") && !said.contains("The rules for"), "{said}");
}

#[test]
#[ignore = "release: it needs the previous release"]
fn the_previous_releases_directory_is_taken_over() {
    let home = tempfile::tempdir().unwrap();
    let run = |script: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", script]).env("OLD", released("vipctl")).env("NEW", INIT[0]);
        let output = shell.current_dir(home.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {}", text(&output.stderr));
        text(&output.stdout)
    };
    let init = |arguments: &str| -> Value {
        serde_json::from_str(&run(&format!("\"$NEW\" -o json init --offline {arguments}"))).unwrap()
    };
    run(r#"
        "$OLD" init --offline az-a=10.0.1.10 az-b=10.0.2.10 az-c=10.0.3.10 --vip 192.168.77.10 --route-table rtb-0a \
            --operators 10.0.9.0/24
        "$OLD" certs issue operator alice --dir edge --out people
        "$OLD" certs revoke member az-b --dir edge
        "$OLD" init --offline
        mv edge/ca.key ."#);
    // A bundle's first line names its format, which `init` may raise.
    let files = "cd edge; tail -qn +2 *.bundle; cat ca.pem crl.pem operator.pem group.toml revisions";
    let before = run(files);
    let page = init("");
    assert_eq!((&page["issued"], &page["keyless"]), (&json!([]), &json!([])), "{page}");
    assert!(run(files) == before, "init has changed the contents of a bundle, or another file");
    // The previous release needs no CA's key either, so it has read the members' keys from the new bundles.
    let page: Value = serde_json::from_str(&run(r#""$OLD" -o json init --offline"#)).unwrap();
    assert_eq!((&page["issued"], &page["keyless"]), (&json!([]), &json!([])), "{page}");

    run("mv ca.key edge; mv edge/issued .; rm edge/*.bundle");
    assert!(run(r#""$NEW" certs revoke operator alice --dir edge"#).contains("revoked 1 of"));
    assert_eq!(init("az-c=10.0.3.11")["revoked_certificates"].as_array().map(Vec::len), Some(1));

    // A colleague who has not upgraded can still use the directory, and those keys are known afterwards.
    run(r#""$OLD" init --offline --renew"#);
    let page = init("");
    assert_eq!((&page["issued"], &page["keyless"]), (&json!([]), &json!([])), "{page}");
}
