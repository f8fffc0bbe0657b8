//! `apply.sh`, with a stand-in for `ssh` that answers from files. The choice of the steps is tested against a model in
//! `src/vipctl/setup/tests`, and against real hosts in `tests/pack`.

use vipd_transport::tls::describe;

use super::changes::{AZ_C, AZ_D, NAMED};
use super::hosts::SSH_COMMAND;
use super::*;

/// A host answers a dry run with the file `dry-ADDRESS`, which an installation deletes, or else reports no difference. `log`
/// gets the commands that change something. Each of them then runs the file `step`, if there is one.
const HOST: &str = r#"
case "$program $*" in
'grep -qF'*) [ ! -e "foreign-$host" ] ;;
grep* | 'systemctl is-system-running') exit 1 ;;
*--discard-edits*--dry-run*) cat "discarding-$host" ;;
*--dry-run*) cat "dry-$host" 2>/dev/null || echo '{"changes":[],"discarded":[],"written":[],"action":"reload","warnings":[],"outdated":false}' ;;
'vipctl status'*) cat status ;;
*)
    input=$(head -c 11)
    echo "$host sudo $program $*${input:+ < $input}" >>log
    [ ! -e step ] || . ./step
    rm -f "dry-$host"
    ;;
esac
"#;

struct Outcome {
    code: i32,
    said: String,
    calls: Vec<String>,
}

impl Outcome {
    /// Returns the end of the advice, from `start` on.
    fn advice(&self, start: &str) -> &str {
        let next = self.said.lines().find(|line| line.starts_with("next: ")).expect(&self.said);
        &next[next.find(start).expect(next)..]
    }
}

impl Machine {
    /// Makes the cluster consist of the hosts in `dir`, in service and with their bundles' keys. az-a is the owner.
    fn set_cluster(&self, dir: &str) {
        let member = |name: &str| {
            let bundle = InstallBundle::read(self.read(&format!("{dir}/{name}.bundle")).as_bytes()).unwrap();
            let certificate = describe(bundle.cert.unwrap().as_bytes()).unwrap().remove(0);
            let host = bundle.blueprint.host(&bundle.member).unwrap();
            let member = vipd_api::proto::Member {
                name: name.to_owned(),
                peer: format!("{}:7400", host.address),
                voter: true,
                reachable: true,
                not_in_service: Some(String::new()),
                certificate_serial: certificate.serial,
                certificate_from: Some(certificate.from.rfc3339()),
                ..Default::default()
            };
            serde_json::to_value(member).unwrap()
        };
        let members = ["az-a", "az-b", "az-c"].map(member);
        self.write("status", &json!({"cluster": "edge", "owner": "az-a", "members": members}));
    }

    /// Makes the host report that it lacks `file` of `/etc/vipd`.
    fn set_lacking(&self, host: &str, file: &str) {
        let written = [format!("/etc/vipd/{file}")];
        let page = json!({"changes": [], "discarded": [], "written": written, "action": "reload", "warnings": [], "outdated": false});
        self.write(&format!("dry-{host}"), &page);
    }

    fn silence_az_c(&self) {
        let mut status: Value = serde_json::from_str(&self.read("status")).unwrap();
        status["members"][2]["reachable"] = json!(false);
        self.write("status", &status);
    }

    /// `error` has the fields that the refusal has besides its kind and its cause.
    fn set_refusal(&self, host: &str, mut error: Value) {
        error["kind"] = json!("refused");
        error["cause"] = json!("it is refused");
        let page = json!({"error": error});
        self.write(&format!("dry-{host}"), &page);
        self.write(&format!("discarding-{host}"), &page);
    }

    /// Runs `line` with `$SSH` set.
    fn run_with_ssh(&self, line: &str) -> Outcome {
        self.set_up_hosts("vipctl systemctl grep tee", HOST);
        self.write("line", line);
        let said = self.shell(&format!(
            "ln -sf {} bin; : >log; : >calls; : >logins; export SSH=\"{SSH_COMMAND}\"; code=0; echo input | sh line 2>&1 || code=$?; echo; echo $code",
            env!("CARGO_BIN_EXE_vipctl")
        ));
        let (said, code) = said.trim_end().rsplit_once('\n').unwrap();
        let calls = self.read("log").lines().map(str::to_owned).collect();
        Outcome { code: code.parse().unwrap(), said: said.to_owned(), calls }
    }

    async fn running() -> Self {
        let machine = Self::with_group().await;
        machine.set_cluster("edge");
        machine
    }

    /// Returns the calls of `aws.sh` that `apply.sh` would make.
    pub(super) fn aws_steps(&self) -> Vec<String> {
        self.set_cluster("edge");
        let outcome = self.run_with_ssh("sh edge/apply.sh --dry-run");
        assert_eq!(outcome.code, 0, "{}", outcome.said);
        let steps =
            outcome.said.lines().filter_map(|line| line.strip_prefix("sh edge/")?.split("    #").next());
        steps.map(str::to_owned).collect()
    }
}

fn install(host: &str) -> String {
    format!("{host} sudo vipctl install --replace-all --wait 2m - < vipd bundle")
}

#[tokio::test]
async fn the_dry_run_prints_the_commands_of_the_real_run() {
    let machine = Machine::new();
    let dir = "it's $(touch x) a dir";
    let (_, page) = machine.init_without_steps(&[&NAMED, &OFFLINE, &["--dir", dir]]).await;
    let apply = page["apply"].as_str().unwrap();
    assert_eq!(page["next"], json!([apply]));
    machine.set_cluster(dir);
    let outdate = || HOSTS.iter().for_each(|host| machine.set_lacking(host, "vipd.toml"));
    outdate();
    let files = || machine.shell("find it* -type f -exec cksum {} + | sort");
    let before = files();
    let dry = machine.run_with_ssh(&format!("{apply} --dry-run"));
    assert!(dry.code == 0 && dry.calls.is_empty() && machine.read("calls").is_empty(), "{}", dry.said);
    assert_eq!(files(), before);

    let owner_last = [HOSTS[1], HOSTS[2], HOSTS[0]].map(install);
    let real = machine.run_with_ssh(apply);
    assert!(real.code == 0 && real.calls == owner_last, "{}", real.said);
    assert_eq!(machine.logins(), HOSTS);
    assert!(
        real.said.starts_with("[1] prepare AWS\n") && real.said.contains("All steps are done"),
        "{}",
        real.said
    );
    outdate();
    let typed = machine.run_with_ssh(&dry.said);
    assert!(typed.calls == owner_last && typed.said.contains("AWS is prepared"), "{}", typed.said);
    assert!(!machine.0.path().join("x").exists());
}

#[tokio::test]
async fn a_change_of_settings_does_not_call_aws() {
    let machine = Machine::running().await;
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    machine.set_lacking(HOSTS[1], "vipd.toml");
    let outcome = machine.run_with_ssh("sh edge/apply.sh -o json 2>/dev/null");
    let page: Value = serde_json::from_str(&outcome.said).unwrap();
    let step = "sh 'my ssh' 10.0.2.10 sudo vipctl install --replace-all --wait 2m - < edge/az-b.bundle";
    assert_eq!((&page["steps"], machine.read("calls")), (&json!([step]), String::new()));
}

#[tokio::test]
async fn a_failed_step_stops_the_run_and_names_what_is_missing() {
    let machine = Machine::running().await;
    HOSTS.iter().for_each(|host| machine.set_lacking(host, "crl.pem"));
    machine.write("step", "exit 4");
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert_eq!((outcome.code, outcome.calls.len()), (1, 1), "{}", outcome.said);
    assert!(
        outcome.said.contains("Not in force: the revocation list on az-a, az-b, az-c"),
        "{}",
        outcome.said
    );
    machine.shell("rm step");
    assert_eq!(machine.run_with_ssh(&format!("unset SSH; {}", outcome.advice("SSH="))).code, 0);
}

#[tokio::test]
async fn a_step_prints_one_line_and_its_warnings_unless_it_fails() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "vipd.toml");
    machine.write("step", "echo chatter; echo complaint >&2; exit 4");
    let failed = machine.run_with_ssh("sh edge/apply.sh");
    let command = "sh 'my ssh' 10.0.2.10 sudo vipctl install --replace-all --wait 2m - < edge/az-b.bundle";
    let lines: Vec<&str> = failed.said.lines().take(4).collect();
    assert_eq!((failed.code, lines), (1, vec!["[1] install az-b", command, "chatter", "complaint"]));

    machine.write("step", "echo chatter; echo 'warning: the disk is nearly full' >&2");
    let passed = machine.run_with_ssh("sh edge/apply.sh");
    let lines: Vec<&str> = passed.said.lines().collect();
    assert_eq!(lines[..2], ["[1] install az-b", "warning: az-b: the disk is nearly full"]);
    assert!(passed.code == 0 && matches!(lines[2..], [last] if last.starts_with("All steps")), "{lines:?}");
}

#[tokio::test]
async fn a_later_run_stops_this_one() {
    let machine = Machine::running().await;
    HOSTS.iter().for_each(|host| machine.set_lacking(host, "vipd.toml"));
    machine.write("step", "echo 9000000000000000000 a colleague >hosts/10.0.3.10/run/vipctl/run");
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.calls == [install(HOSTS[1])], "{}", outcome.said);
    assert!(outcome.said.contains("az-c: a later run has taken over: a colleague"), "{}", outcome.said);
}

#[tokio::test]
async fn a_step_without_an_effect_is_no_success() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "crl.pem");
    let outcome = machine.run_with_ssh("echo exit 0 >step; sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("has had no effect"), "{}", outcome.said);
    assert!(outcome.advice("sudo").starts_with("sudo tee /etc/vipd/crl.pem < edge/crl.pem && "));
}

#[tokio::test]
async fn a_revocation_does_not_wait_for_a_host_that_is_down() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "crl.pem");
    machine.write("fails-10.0.3.10", "ssh: connect to host 10.0.3.10 port 22: Connection timed out");
    machine.silence_az_c();
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("--skip az-c"), "{}", outcome.said);
    assert!(matches!(&outcome.calls[..], [call] if call.starts_with(HOSTS[1])), "{:?}", outcome.calls);
}

#[tokio::test]
#[ignore = "release: it waits a minute for the login"]
async fn a_revocation_does_not_wait_for_a_host_that_hangs() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "crl.pem");
    machine.write("hangs-10.0.1.10", "");
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("it has timed out"), "{}", outcome.said);
    assert!(matches!(&outcome.calls[..], [call] if call.starts_with(HOSTS[1])), "{:?}", outcome.calls);
}

#[tokio::test]
async fn a_revocation_does_not_wait_for_aws() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "crl.pem");
    let outcome = machine.run_with_ssh("rm edge/aws.added; FAILS=put-role-policy sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("\"prepare AWS\" has failed"), "{}", outcome.said);
    assert!(matches!(&outcome.calls[..], [call] if call.starts_with(HOSTS[1])), "{:?}", outcome.calls);
}

/// Every host lacks the change too, so none can get the list alone.
#[tokio::test]
async fn a_list_behind_a_change_comes_with_the_command_that_forces_it() {
    let machine = Machine::running().await;
    for host in HOSTS {
        machine.set_lacking(host, "crl.pem");
        let page = machine.read(&format!("dry-{host}"));
        machine
            .write(&format!("dry-{host}"), &page.replace("crl.pem\"", "crl.pem\", \"/etc/vipd/vipd.toml\""));
    }
    let without_aws = machine.run_with_ssh("rm edge/aws.added; FAILS=put-role-policy sh edge/apply.sh");
    machine.write("fails-10.0.3.10", "No route to host");
    let without_host = machine.run_with_ssh("sh edge/apply.sh");
    for outcome in [without_aws, without_host] {
        assert!(outcome.code == 1 && outcome.said.contains("install the list by hand: "), "{}", outcome.said);
    }
}

/// The list has the certificate of az-c, which has to stay until its successor serves.
#[tokio::test]
async fn a_list_that_is_held_back_comes_with_the_command_that_forces_it() {
    let machine = Machine::running().await;
    machine.plan(AZ_C, AZ_D).await;
    machine.set_lacking(HOSTS[1], "crl.pem");
    machine.write("step", "exit 4");
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("That locks az-c out"), "{}", outcome.said);
    assert!(
        outcome.advice("10.0.2.10").starts_with("10.0.2.10 sudo tee /etc/vipd/crl.pem < edge/crl.pem && ")
    );
}

#[tokio::test]
async fn only_a_host_that_seems_down_gets_the_advice_to_skip_it() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "vipd.toml");
    machine.write("fails-10.0.1.10", "ec2-user@10.0.1.10: Permission denied (publickey).");
    let denied = machine.run_with_ssh("sh edge/apply.sh");
    assert!(denied.code == 1 && denied.calls.is_empty(), "{}", denied.said);
    assert!(denied.said.contains("set SSH") && !denied.said.contains("--skip"), "{}", denied.said);

    std::fs::remove_file(machine.0.path().join("fails-10.0.1.10")).unwrap();
    machine.write("fails-10.0.3.10", "ssh: connect to host 10.0.3.10 port 22: Connection timed out");
    let shut_out = machine.run_with_ssh("sh edge/apply.sh");
    assert!(shut_out.said.contains("set SSH") && !shut_out.said.contains("--skip"), "{}", shut_out.said);

    machine.silence_az_c();
    let down = machine.run_with_ssh("sh edge/apply.sh");
    let skipping = machine.run_with_ssh(down.advice("SSH="));
    assert!(skipping.code == 0 && skipping.calls == [install(HOSTS[1])], "{}", skipping.said);
    assert!(skipping.said.contains("except on az-c"), "{}", skipping.said);
}

#[tokio::test]
async fn an_advised_option_comes_with_its_whole_command() {
    for (error, option) in [
        (json!({"next": "mend it", "code": "has-edits"}), "--discard-edits"),
        (json!({"next": "mend it", "code": "outdated-bundle"}), "--roll-back"),
        (
            json!({"next": "mend it", "code": "needs-socket", "value": "/run/h.sock"}),
            "--haproxy-socket /run/h.sock",
        ),
    ] {
        let machine = Machine::running().await;
        machine.set_refusal(HOSTS[1], error);
        let refused = machine.run_with_ssh("sh edge/apply.sh");
        assert!(refused.code == 1 && refused.calls.is_empty(), "{}", refused.said);
        let typed = machine.run_with_ssh(refused.advice("sh 'my ssh'"));
        let call = format!("10.0.2.10 sudo vipctl install --replace-all {option} - < vipd bundle");
        assert!(typed.code == 0 && typed.calls == [call], "{}", typed.said);
    }
}

#[tokio::test]
async fn a_sentence_without_a_known_code_draws_no_command() {
    let next = "add --discard-edits";
    for error in [json!({"next": next}), json!({"next": next, "code": "of-a-later-version"})] {
        let machine = Machine::running().await;
        machine.set_refusal(HOSTS[1], error);
        let refused = machine.run_with_ssh("sh edge/apply.sh");
        assert!(refused.code == 1 && refused.calls.is_empty(), "{}", refused.said);
        assert!(!refused.advice(next).contains("vipctl install"), "{}", refused.said);
    }
}

#[tokio::test]
async fn only_a_takeover_leaves_further_settings_on_a_host() {
    for (record, new, code) in [
        ("vipd.toml.installed", json!(null), 0),
        ("vipd.toml.old", json!(null), 1),
        ("vipd.toml.installed", json!(5), 1),
    ] {
        let machine = Machine::running().await;
        machine.set_refusal(HOSTS[1], json!({"next": "mend it", "code": "has-edits"}));
        let page = json!({
            "changes": [{"key": "health.fall", "old": 7, "new": new}],
            "discarded": [{"key": "health.fall", "old": null, "new": 7}],
            "written": ["/etc/vipd/vipd.toml", "/etc/vipd/member.key", format!("/etc/vipd/{record}")],
            "action": "reload", "warnings": [], "outdated": false,
        });
        machine.write("discarding-10.0.2.10", &page);
        let outcome = machine.run_with_ssh("sh edge/apply.sh");
        let calls = &["10.0.2.10 sudo vipctl install --replace --wait 2m - < vipd bundle"][code..];
        assert!(outcome.code == i32::try_from(code).unwrap() && outcome.calls == calls, "{}", outcome.said);
    }
}

#[tokio::test]
async fn a_clone_issues_the_key_that_a_host_has_missed() {
    let machine = Machine::running().await;
    machine.vipctl("init --offline --renew az-c");
    machine.shell("rm edge/*.bundle; mv edge/ca.key .");
    machine.vipctl("init --offline");
    let outcome = machine.run_with_ssh("sh edge/apply.sh");
    assert!(outcome.code == 1 && outcome.said.contains("the newest certificate of az-c"), "{}", outcome.said);

    let outcome = machine.run_with_ssh("mv ca.key edge; sh edge/apply.sh");
    assert_eq!(
        ["az-a", "az-c"].map(|name| machine.bundle(name).key.is_some()),
        [false, true],
        "{}",
        outcome.said
    );
    assert_eq!(machine.read("edge/issued.list").matches("/az-c ").count(), 3);
}

#[tokio::test]
async fn bad_options_and_a_changed_directory_run_nothing() {
    let machine = Machine::running().await;
    machine.set_lacking(HOSTS[1], "vipd.toml");
    let refusal = |line: &str, words: &str| {
        let outcome = machine.run_with_ssh(line);
        assert!(
            outcome.code == 2 && outcome.calls.is_empty() && outcome.said.contains(words),
            "{line}: {}",
            outcome.said
        );
    };
    refusal("sh edge/apply.sh --skip az-x", "name one of az-a az-b az-c");
    refusal("sh edge/apply.sh --skip az-a --skip az-b --skip az-c", "az-a cannot be skipped");
    refusal("vipctl apply --dir nowhere", "is not a directory of vipctl init");
    for change in [
        "sed -i s/rtb-0a/rtb-0b/ edge/group.toml",
        "vipctl certs revoke member az-a --dir edge",
        "echo 7 >>edge/revisions",
        "sed -i 's/$/\r/' edge/aws.sh",
        "vipctl certs issue member az-b --dir edge",
    ] {
        refusal(&format!("{change} && sh edge/apply.sh"), "next: run vipctl init --dir edge");
        machine.vipctl("init --offline");
    }
    machine.vipctl("init --offline az-d=10.0.4.10");
    refusal("sh edge/apply.sh --skip=az-d", "az-d cannot be skipped");
}

#[tokio::test]
async fn a_leaver_with_an_unknown_certificate_gets_a_warning_or_stops_the_run() {
    let machine = Machine::running().await;
    let serial = describe(machine.bundle("az-c").cert.unwrap().as_bytes()).unwrap().remove(0).serial;
    machine.edit("status", &serial, "01:02");
    machine.plan(AZ_C, AZ_D).await;
    let outcome = machine.run_with_ssh("sh edge/apply.sh --dry-run");
    assert!(
        outcome.code == 1 && outcome.said.contains("does not know it or its certificate"),
        "{}",
        outcome.said
    );

    machine.silence_az_c();
    let outcome = machine.run_with_ssh("sh edge/apply.sh --dry-run");
    assert!(outcome.said.contains("the key of az-c at 10.0.3.10:7400 stays valid"), "{}", outcome.said);
    assert!(outcome.code == 0 && outcome.said.contains("member remove az-c"), "{}", outcome.said);
}

#[tokio::test]
async fn a_former_host_is_stopped_unless_it_is_another_clusters() {
    let machine = Machine::running().await;
    machine.vipctl("init --offline az-d=10.0.4.10");
    machine.shell("sh edge/aws.sh");
    machine.plan(&format!("[[members]]\n{AZ_D}:7400\""), "").await;
    let stops = || {
        machine.run_with_ssh("sh edge/apply.sh --dry-run").said.contains("10.0.4.10 sudo systemctl disable")
    };
    assert!(stops());
    machine.write("foreign-10.0.4.10", "");
    assert!(!stops());

    let outcome = machine.run_with_ssh("rm foreign-*; echo exit 4 >step; sh edge/apply.sh");
    assert!(outcome.code == 0 && outcome.said.contains("Terminate that host, or repeat"), "{}", outcome.said);
}

/// `git commit -a` has left `pending.json` and `unpruned.json` out, so only the steps in `last.json` show the change.
#[tokio::test]
async fn a_change_that_0_11_has_begun_is_finished() {
    let machine = Machine::running().await;
    machine.plan(AZ_C, AZ_D).await;
    let mut last: Value = serde_json::from_str(&machine.read("edge/state/last.json")).unwrap();
    let old = json!({"name": "az-c", "address": "10.0.3.10", "is_witness": false});
    last = json!({"setup": last["setup"], "crl": 0, "steps": ["Prepare", {"Drain": {"via": "10.0.1.10", "old": old}}, "Prune"]});
    machine.write("edge/state/last.json", &last);
    machine.shell("echo planned 1 >edge/state/progress; sed -i /^vpc-pr/d edge/aws.added");
    assert_eq!(machine.run_with_ssh("sh edge/apply.sh").code, 2, "init has to come first");
    let said = machine.run_with_ssh("vipctl init --offline && sh edge/apply.sh --dry-run").said;
    let at = |words: &str| said.find(words).expect(&said);
    assert!(
        [at("aws.sh  "), at("member add az-d"), at("member remove az-c"), at("aws.sh --prune")].is_sorted(),
        "{said}"
    );
    machine.shell("test ! -e edge/state/progress");
}

#[tokio::test]
async fn a_removal_that_0_11_has_planned_stays_on_record() {
    for left_out in ["", "state/pending.json state/unpruned.json"] {
        let machine = Machine::with_group().await;
        let last_run = || serde_json::from_str::<Value>(&machine.read("edge/state/last.json")).unwrap();
        let before = last_run()["setup"].clone();
        machine.plan(AZ_C, AZ_D).await;
        let old = json!({"name": "az-c", "address": "10.0.3.10", "is_witness": false});
        let steps = json!(["Prepare", {"Drain": {"via": "10.0.1.10", "old": old}}, "Prune"]);
        machine
            .write("edge/state/last.json", &json!({"setup": last_run()["setup"], "crl": 0, "steps": steps}));
        machine.write("edge/state/pending.json", &json!({"setup": before, "crl": 0, "steps": []}));
        machine.write("edge/state/unpruned.json", &json!([before]));
        machine.shell(&format!("cd edge; rm -f {left_out}; : >aws.added"));

        machine.vipctl("init --offline");
        assert_eq!(machine.shell("ls edge/state | xargs").trim(), "first.json last.json");
        machine.shell("grep -qx former_hosts=10.0.3.10 edge/aws.sh; test ! -s edge/aws.added");
        let departure = &last_run()["departures"][0];
        assert!(departure["name"] == "az-c" && departure["serials"][0].is_string(), "{departure}");
    }
}

#[tokio::test]
async fn a_finished_directory_of_0_11_needs_nothing_of_aws() {
    let machine = Machine::with_group().await;
    let last: Value = serde_json::from_str(&machine.read("edge/state/last.json")).unwrap();
    machine.write("edge/state/last.json", &json!({"setup": last["setup"], "crl": 0, "steps": ["Prepare"]}));
    machine.shell("echo finished 1 >edge/state/progress; sed -i /^vpc-pr/d edge/aws.added");
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    assert_eq!(machine.aws_steps(), [""; 0]);
}

#[tokio::test]
async fn the_manuals_steps_for_a_stolen_key_revoke_first() {
    let page = include_str!("../../../docs/SECURITY.md");
    let section =
        page.split("\n## ").find(|section| section.starts_with("If a member's key is stolen")).unwrap();
    for role in ["", "--witness "] {
        let machine = Machine::new();
        machine.vipctl(&format!("init {} {role}{} {}", NAMED[..2].join(" "), NAMED[2], OFFLINE.join(" ")));
        machine.set_cluster("edge");
        machine.silence_az_c();
        machine.write("fails-10.0.3.10", "No route to host");
        machine.set_lacking("10.0.4.10", "member.key");
        let stolen = describe(machine.bundle("az-c").cert.unwrap().as_bytes()).unwrap();
        let (mut calls, mut said) = (Vec::new(), String::new());
        for line in section.lines().filter_map(|line| line.trim_start().strip_prefix("$ ")) {
            let line = line.replace("vipctl init ", &format!("vipctl init --offline {role}"));
            let line = line.replace("ssh ", "sh 'my ssh' ").replace("apply.sh", "apply.sh --dry-run");
            let outcome = machine.run_with_ssh(&line);
            assert_eq!(outcome.code, 0, "{line}: {}", outcome.said);
            let list = vipd_transport::tls::describe_lists(machine.read("edge/crl.pem").as_bytes()).unwrap();
            assert!(list[0].serials.contains(&stolen[0].serial), "{line}");
            calls.extend(outcome.calls);
            said = outcome.said;
        }
        assert!(calls[0].ends_with("/etc/vipd/crl.pem < -----BEGIN "), "{calls:?}");
        assert!(said.contains(&format!("member replace az-c --peer 10.0.4.10:7400 {role}")), "{said}");
        assert!(
            said.contains("10.0.4.10 sudo vipctl install") && !said.contains("10.0.3.10 sudo vipctl"),
            "{said}"
        );
    }
}

#[tokio::test]
async fn a_refused_promotion_fails_only_if_the_member_does_not_vote() {
    for (step, code) in [("cp voting status; exit 4", 0), ("exit 4", 1)] {
        let machine = Machine::running().await;
        let mut status: Value = serde_json::from_str(&machine.read("status")).unwrap();
        machine.write("voting", &status);
        status["members"][2]["voter"] = json!(false);
        machine.write("status", &status);
        machine.write("step", step);
        let outcome = machine.run_with_ssh("sh edge/apply.sh");
        assert!(outcome.code == code && outcome.calls[0].contains("member promote az-c"), "{}", outcome.said);
    }
}
