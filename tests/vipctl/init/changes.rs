//! Changing a cluster: edits of `group.toml`, and what they ask of AWS.

use super::*;

pub(super) const NAMED: [&str; 3] = ["az-a=10.0.1.10", "az-b=10.0.2.10", "az-c=10.0.3.10"];

impl Machine {
    pub(super) async fn with_group() -> Self {
        let machine = Self::new();
        assert_eq!(machine.init(&[&NAMED, &OFFLINE]).await.0, 0);
        machine
    }

    pub(super) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.0.path().join(file)).unwrap()
    }

    pub(super) fn edit(&self, file: &str, old: &str, new: &str) {
        let text = self.read(file);
        assert!(text.contains(old), "{old} in {text}");
        std::fs::write(self.0.path().join(file), text.replacen(old, new, 1)).unwrap();
    }

    pub(super) async fn edit_and_init(&self, old: &str, new: &str) -> Value {
        self.edit("edge/group.toml", old, new);
        let (code, page) = self.init(&[&["--offline"]]).await;
        assert_eq!(code, 0, "{page}");
        page
    }

    /// Edits `group.toml` and runs `init`, but not `aws.sh`.
    pub(super) async fn plan(&self, old: &str, new: &str) -> Value {
        self.edit("edge/group.toml", old, new);
        let (code, page) = self.init_without_steps(&[&["--offline"]]).await;
        assert_eq!(code, 0, "{page}");
        page
    }

    /// Runs a command that must succeed, with a stand-in for the AWS CLI.
    pub(super) fn shell(&self, line: &str) -> String {
        let script = format!("mkdir -p bin; printf %s \"$1\" >bin/aws; chmod +x bin/aws; {line}");
        let mut shell = std::process::Command::new("/bin/sh");
        shell.args(["-ec", &script, "sh", AWS]).current_dir(self.0.path());
        let output = shell.env("PATH", "bin:/usr/bin:/bin").output().unwrap();
        assert!(output.status.success(), "{line}: {}", text(&output.stderr));
        text(&output.stdout).to_owned()
    }

    /// Makes the cluster's directory look as version 0.3 has left it.
    fn revert_to_0_3(&self) {
        let last: serde_json::Value = serde_json::from_str(&self.read("edge/state/last.json")).unwrap();
        self.shell(&format!("cat >edge/setup.json <<'END'\n{}\nEND", last["setup"]));
        self.shell("rm -r edge/group.toml edge/state edge/aws.added");
    }
}

const AWS: &str = r#"#!/bin/sh
echo "$*" >>calls
[ ! -e answers ] || . ./answers
case "$*" in
*Name=group-id* | *Name=tag:*) ;;
*get-caller-identity*) echo "${ACCOUNT:-111}" ;;
*Routes*) echo "10.0.0.0/16 None $ROUTED" ;;
*list-role-policies*) echo "$POLICY" ;;
*"Values=$GONE "*) echo None ;;
*"${FAILS:-nothing}"*) echo denied >&2; exit 1 ;;
*describe-route-tables* | *'[].VpcId'*) echo vpc-1 ;;
*describe-network-interfaces*) echo "eni-${5##*=10.0.} sg-1 i-1 True" ;;
*) echo stand-in ;;
esac
"#;

pub(super) const AZ_C: &str = "name = \"az-c\"\npeer = \"10.0.3.10";
pub(super) const AZ_D: &str = "name = \"az-d\"\npeer = \"10.0.4.10";

#[tokio::test]
async fn group_toml_keeps_any_key_and_comment() {
    let machine = Machine::with_group().await;
    machine.edit(
        "edge/group.toml",
        "name = \"az-b\"",
        "# the big one\nname = \"az-b\"\npriority = 200\nonly.aws.eni = \"eni-0b\"",
    );
    machine.edit("edge/group.toml", "[\"rtb-0a\"]", "[\"rtb-0a\"] # ours");
    let page = machine
        .edit_and_init("[vip]", "[health]\nhttp = 'http://127.0.0.1/' # ü\n[health.checks.disk]\n\n[vip]")
        .await;
    assert!(page["changes"].to_string().contains("health.http"), "{page}");
    let (a, b) = (machine.configuration("az-a"), machine.configuration("az-b"));
    assert_eq!(
        (a.health.http.as_deref(), a.health.checks.len(), a.members[1].priority),
        (Some("http://127.0.0.1/"), 1, 200)
    );
    assert_eq!((a.aws.eni.is_some(), b.aws.eni.is_some()), (false, true));

    let before = machine.read("edge/group.toml");
    let options =
        ["--offline", "--route-table", "rtb-0b", "--witness", "w=10.0.4.10", "--operators", "10.0.9.0/24"];
    assert_eq!(machine.init(&[&options]).await.0, 0);
    let after = machine.read("edge/group.toml");
    let changed: Vec<&str> = before.lines().filter(|line| !after.lines().any(|kept| kept == *line)).collect();
    assert_eq!(changed, ["route_tables = [\"rtb-0a\"] # ours"]);
    assert!(after.contains("route_tables = [\"rtb-0a\", \"rtb-0b\"] # ours"), "{after}");
    assert!(!machine.configuration("w").health.has_check(), "a witness has nothing to check");
    assert_eq!(machine.init(&[]).await.1["changes"], json!([]));
}

#[tokio::test]
async fn an_invalid_group_toml_changes_nothing() {
    let machine = Machine::with_group().await;
    let bundle = machine.read("edge/az-a.bundle");
    // Each case has the edit, the text that the error must point to, and words of the error.
    for (old, new, place, words) in [
        ("addresses", "adresses", "adresses", "did you mean addresses"),
        ("[vip]", "[vip", "[vip", "not TOML"),
        ("[vip]", "x\u{a0}= 1\n[vip]", "x\u{a0}", "sed -i"),
        ("[vip]", "[health]\nfall = 0\n[vip]", "fall", "health.fall"),
        ("[vip]", "[health]\ntimeout_ms = '300'\n[vip]", "timeout_ms", "health.timeout_ms: invalid type"),
        ("[vip]", "[setup]\nprots = [80]\n[vip]", "prots", "unknown key setup.prots"),
        ("[vip]", "[setup]\nreconcile_s = 5\n[vip]", "reconcile_s", "belongs in [aws]"),
        ("[vip]", "[setup]\nports = ['80']\n[vip]", "ports = ", "expected a port"),
        ("[vip]", "[peer]\nlisten = '10.0.1.10:7400'\n[vip]", "listen", "another host's address"),
        ("\"rtb-0a\"", "\"0a\"", "route_tables", "aws.route_tables"),
        ("\"rtb-0a\"", "", "route_tables", "aws.route_tables is empty"),
        ("\"edge\"", "\"core\"", "core", "as in the certificates"),
        ("cluster = ", "member = 'az-a'\ncluster = ", "member = ", "delete that line"),
        ("10.0.2.10:7400", "10.0.2.10:7500", ":7500", "same port"),
        ("10.0.2.10:7400", "lb.example:7400", "lb.example", "az-b needs"),
        ("name = \"az-b\"", "name = ''", "name = ''", "members.name"),
        ("name = \"az-b\"", "name = 'az-b'\npriority = 'high'", "priority", "members.priority"),
        ("name = \"az-b\"", "name = 'az-b'\nonly.health.rise = 0", "rise", "health.rise"),
        ("name = \"az-b\"", "name = 'az-b'\nonly.aws.route_tables = ['rtb-0b']", "rtb-0b", "would differ"),
    ] {
        let good = machine.read("edge/group.toml");
        machine.edit("edge/group.toml", old, new);
        let (code, page) = machine.init(&[&["--offline"]]).await;
        assert!(code == 2 && page["error"].to_string().contains(words), "{new}: {page}");
        let line = machine.read("edge/group.toml").lines().position(|line| line.contains(place)).unwrap() + 1;
        assert!(page["error"]["cause"].to_string().contains(&format!("group.toml:{line}:")), "{new}: {page}");
        assert_eq!(machine.read("edge/az-a.bundle"), bundle);
        std::fs::write(machine.0.path().join("edge/group.toml"), good).unwrap();
    }
}

#[tokio::test]
async fn aws_is_extended_first_and_pruned_last() {
    let machine = Machine::with_group().await;
    let page = machine.plan("rtb-0a", "rtb-0b").await;
    assert_eq!(machine.aws_steps(), ["aws.sh", "aws.sh --prune"]);
    assert_eq!(page["changes"], json!([{"key": "aws.route_tables", "old": ["rtb-0a"], "new": ["rtb-0b"]}]));
    let script = machine.script();
    let (until_pruned, exact) = script.split_once("\npolicy=").unwrap();
    assert!(until_pruned.contains("route-table/rtb-0a") && until_pruned.contains("route-table/rtb-0b"));
    assert!(!exact.contains("rtb-0a") && exact.contains("route-table/rtb-0b"));

    machine.shell("sh edge/aws.sh --prune");
    machine.plan("[vip]", "[setup]\nports = [80, 443]\nclients = ['10.0.0.0/16']\n[vip]").await;
    assert_eq!(machine.aws_steps(), ["aws.sh"]);
    machine.shell("sh edge/aws.sh");
    assert_eq!(machine.aws_steps(), [""; 0]);
    machine.plan("80, ", "").await;
    machine.shell("sh edge/aws.sh");
    assert_eq!(machine.aws_steps(), ["aws.sh --prune"]);
    let bundle =
        vipd_config::bundle::InstallBundle::read(machine.read("edge/az-a.bundle").as_bytes()).unwrap();
    assert_eq!(bundle.blueprint.check(&bundle.member).unwrap().health.service_ports, [443].into());
}

#[tokio::test]
async fn a_replaced_host_loses_its_key_and_its_bundle() {
    let machine = Machine::with_group().await;
    let (_, page) = machine.init(&[&["az-a=10.0.1.11", "--offline"]]).await;
    assert_eq!(page["revoked"], json!(["az-a"]));
    assert_eq!(machine.edit_and_init(AZ_C, AZ_D).await["revoked"], json!(["az-c"]));
    assert!(!machine.0.path().join("edge/az-c.bundle").exists());
}

#[tokio::test]
async fn an_impossible_change_is_refused() {
    let machine = Machine::with_group().await;
    let (bundle, list) = (machine.read("edge/az-a.bundle"), machine.read("edge/crl.pem"));
    for (script, words) in [
        ("s/:7400/:7500/", "peer port cannot change"),
        ("s/az-c/az-x/", "keep the name az-c"),
        ("'s/az-/lb-/; s/.10:/.11:/'", "no host with HAProxy stays"),
    ] {
        machine.shell(&format!("sed -i.good {script} edge/group.toml"));
        let (code, page) = machine.init(&[&["--offline"]]).await;
        assert!(code == 4 && page["error"].to_string().contains(words), "{page}");
        assert_eq!((&machine.read("edge/az-a.bundle"), &machine.read("edge/crl.pem")), (&bundle, &list));
        machine.shell("mv edge/group.toml.good edge/group.toml");
    }
    machine.shell("sed -i s/:7400/:7500/ edge/group.toml; rm -r edge/state");
    assert_eq!(machine.init(&[&["--offline"]]).await.0, 0, "the refusal names this remedy");
}

#[tokio::test]
async fn two_runs_cannot_exchange_all_hosts_either() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE]).await;
    machine.shell("sh edge/aws.sh; sed -i -E 's/(10.0.[12]).10:/\\1.11:/' edge/group.toml");
    assert_eq!(machine.init(&[&["--offline"]]).await.0, 0);
    machine.shell("sed -i 's/10.0.3.10:/10.0.3.11:/' edge/group.toml");
    let (code, page) = machine.init(&[&["--offline"]]).await;
    assert!(code == 4 && page["error"].to_string().contains("no host with HAProxy stays"), "{page}");
}

#[tokio::test]
async fn a_named_interface_is_a_need_of_aws() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE]).await;
    let id = || machine.script().lines().find(|line| line.starts_with("needs_id=")).unwrap().to_owned();
    let before = id();
    machine.plan("name = \"az-b\"", "name = \"az-b\"\nonly.aws.eni = \"eni-0b\"").await;
    assert_ne!(id(), before);
}

#[tokio::test]
async fn pruning_spares_possibly_tagged_tables() {
    let machine = Machine::new();
    machine.init(&[&NAMED, &OFFLINE, &["--vip=192.168.77.11"]]).await;
    machine.shell("sh edge/aws.sh");
    machine.edit("edge/group.toml", ", \"192.168.77.11/32\"", "");
    machine.plan("route_tables = [\"rtb-0a\"]", "route_table_tag = 'vipd=edge'").await;
    let said = machine.shell("sh edge/aws.sh --prune");
    let removed: Vec<&str> = said.lines().filter(|line| line.starts_with("removed")).collect();
    assert_eq!(removed, ["removed route rtb-0a 192.168.77.11/32"]);
}

#[tokio::test]
async fn names_and_the_port_can_change_before_the_first_set_up() {
    let machine = Machine::new();
    machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
    machine.shell("sed -i 's/az-/lb-/; s/:7400/:7500/' edge/group.toml");
    assert_eq!(machine.plan("", "").await["issued"].as_array().map(Vec::len), Some(3));
}

#[tokio::test]
async fn aws_keeps_a_former_table_until_it_is_pruned() {
    let machine = Machine::with_group().await;
    machine.plan("rtb-0a", "rtb-0b").await;
    let has_former =
        || machine.shell(": >calls; sh edge/aws.sh >/dev/null; cat calls").contains("route-table/rtb-0a");
    for (old, new) in [("[vip]", "[health]\nfall = 7\n[vip]"), ("", "")] {
        machine.plan(old, new).await;
        assert!(has_former(), "the hosts may still need that table");
        assert_eq!(machine.aws_steps(), ["aws.sh --prune"]);
    }
    machine.shell("sh edge/aws.sh --prune");
    assert!(!has_former());
    machine.plan("", "").await;
    assert!(!machine.script().contains("rtb-0a") && machine.aws_steps().is_empty());
}

#[tokio::test]
async fn aws_counts_as_unprepared_unless_its_record_is_certain() {
    for doubt in [
        "! FAILS=put-role-policy sh edge/aws.sh",
        "sh edge/aws-undo.sh --yes",
        "echo vpc-pruned 1 >>edge/aws.added",
        "rm edge/aws.added",
    ] {
        let machine = Machine::with_group().await;
        machine.shell(&format!("sh edge/aws.sh; {doubt}"));
        assert_eq!(machine.aws_steps(), ["aws.sh"], "{doubt}");
    }
}

#[tokio::test]
async fn an_interrupted_takeover_with_a_change_prepares_aws() {
    let machine = Machine::with_group().await;
    machine.shell("rm -r edge/state edge/aws.added edge/aws.sh; mkdir edge/aws.sh");
    let new_port = ["--offline", "--port", "8443", "--clients", "10.0.0.0/16"];
    assert_ne!(machine.init_without_steps(&[&new_port]).await.0, 0);
    assert!(machine.read("edge/group.toml").contains("8443"));
    machine.shell("rmdir edge/aws.sh");
    assert_eq!(machine.init_without_steps(&[&new_port]).await.0, 0);
    assert_eq!(machine.aws_steps().first().unwrap(), "aws.sh");
}

/// A colleague may have applied the change, and not pushed `aws.added`.
#[tokio::test]
async fn taking_a_change_back_prepares_aws_again() {
    let machine = Machine::with_group().await;
    machine.plan("rtb-0a", "rtb-0b").await;
    machine.plan("rtb-0b", "rtb-0a").await;
    assert_eq!(machine.aws_steps().first().unwrap(), "aws.sh");
}

#[tokio::test]
async fn only_a_run_without_a_change_mentions_renew() {
    let machine = Machine::with_group().await;
    let init = format!("{} init --offline", env!("CARGO_BIN_EXE_vipctl"));
    machine.plan("rtb-0a", "rtb-0b").await;
    machine.edit("edge/group.toml", "rtb-0b", "rtb-0a");
    let (undone, repeated) = (machine.shell(&init), machine.shell(&init));
    assert!(undone.contains("\nchanged ") && !undone.contains("renew"), "{undone}");
    assert!(!repeated.contains("\nchanged ") && repeated.contains("renew"), "{repeated}");
}

#[tokio::test]
async fn new_routes_start_at_the_owner() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "192.168.77.10/32");
    let first = [
        "i-0b",
        "i-0a",
        "i-0c",
        "--vip=192.168.77.10",
        "--port=80,443",
        "--profile=ops",
        "--region=eu-west-1",
    ];
    let (_, page) = machine.init(&[&first]).await;
    assert_eq!(page["ports"], json!([80, 443]), "{page}");
    let (_, page) = machine.init(&[&["--vip=192.168.77.11"]]).await;
    assert!(machine.script().contains("\nhosts='10.0.1.10 10.0.2.10 10.0.3.10'\n"), "{}", machine.script());
    assert_eq!(page["warnings"], json!([]), "the group's own route is no surprise");
    assert!(machine.read("calls").lines().all(|call| call.ends_with("--region eu-west-1 --profile ops")));
    assert!(machine.script().contains("export AWS_PROFILE=ops\n"));
}

#[tokio::test]
async fn a_version_0_3_directory_still_works() {
    let machine = Machine::with_group().await;
    machine.revert_to_0_3();
    let (_, page) = machine.init(&[&["az-c=10.0.3.11", "--offline"]]).await;
    assert_eq!(page["revoked"], json!(["az-c"]), "{page}");
    assert!(machine.read("edge/group.toml").contains("10.0.2.10"));
    machine.shell("test ! -e edge/setup.json");
}

/// Hosts that version 0.3 installed have no record of their installation.
#[tokio::test]
async fn old_hosts_are_compared_with_the_first_configuration() {
    let machine = Machine::with_group().await;
    let installed = machine.bundle("az-a").blueprint;
    machine.revert_to_0_3();
    machine.init_without_steps(&[]).await;
    machine.plan("rtb-0a", "rtb-0c").await;
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    assert_eq!(machine.bundle("az-a").earlier, Some(installed));
}

#[tokio::test]
async fn init_warns_of_what_aws_will_refuse() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "0.0.0.0/0");
    let address = json!([{"AllocationId": "eipalloc-01", "PublicIp": "203.0.113.10", "NetworkBorderGroup": "eu-west-1-waw-1"}]);
    machine.set_answer("describe-addresses", &address);
    let (_, page) = machine.init(&[&HOSTS, &["--elastic-ip=eipalloc-01", "--vip=8.8.8.8"]]).await;
    let warnings = page["warnings"].to_string();
    assert!(
        warnings.contains("network border group") && warnings.contains("8.8.8.8 is a public address"),
        "{page}"
    );
    let tables: Vec<String> = (0..200).map(|number| format!("\"rtb-{number:017x}\"")).collect();
    let page = machine.edit_and_init("\"rtb-0a\"", &tables.join(", ")).await;
    assert!(page["warnings"].to_string().contains("IAM allows"), "{page}");
}

#[tokio::test]
async fn required_backends_reach_every_bundle() {
    let refusal = Machine::new().refusal(&[&NAMED, &OFFLINE, &["--required-backend", "my shop"]]).await;
    assert!(refusal.contains("not the name of a backend"), "{refusal}");

    let machine = Machine::with_group().await;
    assert!(!machine.configuration("az-a").health.are_backends_given);
    for names in ["shop", "api,shop"] {
        let (code, page) = machine.init(&[&["--offline", "--required-backend", names]]).await;
        assert_eq!(code, 0, "{page}");
    }
    assert_eq!(Vec::from_iter(machine.configuration("az-c").health.required_backends), ["api", "shop"]);

    machine.edit_and_init(r#"required_backends = ["shop", "api"]"#, "required_backends = []").await;
    let health = machine.configuration("az-b").health;
    assert!(health.are_backends_given && health.required_backends.is_empty());
}
