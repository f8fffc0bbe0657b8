//! `apply.sh`, with a stand-in for `ssh` that logs its calls.

use super::changes::{AZ_C, AZ_D, NAMED};
use super::*;

/// Fails for the addresses in `$DOWN`, and answers `member list` from the file `members`. Like `ssh`, it reads its input.
const SSH: &str = r#"
input=$(head -c 11)
echo "$*${input:+ < $input}" >>log
case " ${DOWN:-} " in *" $1 "*) exit 255 ;; esac
case $* in *'member list') cat members ;; esac
"#;

const MEMBERS: &str =
    "az-a  voter  100  -  10.0.1.10:7400  -  0  1\naz-b  voter  100  -  10.0.2.10:7400  -  0  2\n";
const AZ_C_VOTES: &str = "az-c  voter  100  -  10.0.3.10:7400  -  0  3\n";
const AZ_D_VOTES: &str = "az-d  voter  100  -  10.0.4.10:7400  -  0  4\n";

struct Outcome {
    code: i32,
    said: String,
    /// The calls of `ssh`, except those of `member list`.
    calls: Vec<String>,
}

impl Outcome {
    /// Returns each call as `HOST WORD`, such as `1.10 install`.
    fn short(&self) -> Vec<String> {
        let shorten = |call: &String| {
            let call =
                call.replace("10.0.", "").replace(" sudo", "").replace(" vipctl", "").replace(" member", "");
            let verb = if call.contains("--dry-run") { "try" } else { call.split(' ').nth(1).unwrap() };
            format!("{} {verb}", call.split(' ').next().unwrap())
        };
        self.calls.iter().map(shorten).collect()
    }
}

impl Machine {
    /// Runs `line` with `$SSH` set. `third` is the line of the cluster's third member in `member list`.
    fn run_with_ssh(&self, line: &str, third: &str) -> Outcome {
        std::fs::write(self.0.path().join("my ssh"), SSH).unwrap();
        std::fs::write(self.0.path().join("members"), format!("{MEMBERS}{third}")).unwrap();
        let said = self.shell(&format!(
            ": >log; export SSH=\"sh 'my ssh'\"; code=0; echo input | {line} 2>&1 || code=$?; echo; echo $code"
        ));
        let (said, code) = said.trim_end().rsplit_once('\n').unwrap();
        let calls = self
            .read("log")
            .lines()
            .filter(|call| !call.ends_with("member list"))
            .map(str::to_owned)
            .collect();
        Outcome { code: code.parse().unwrap(), said: said.to_owned(), calls }
    }

    fn apply(&self, third: &str) -> Outcome {
        let outcome = self.run_with_ssh("sh edge/apply.sh", third);
        assert_eq!(outcome.code, 0, "{}", outcome.said);
        outcome
    }

    async fn applied() -> Self {
        let machine = Self::new();
        machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
        machine.apply("");
        machine
    }
}

#[tokio::test]
async fn the_script_takes_the_printed_steps() {
    let machine = Machine::new();
    let dir = "it's $(touch x) a dir";
    let (_, page) = machine.init_without_steps(&[&NAMED, &OFFLINE, &["--dir", dir]]).await;
    let outcome = machine.run_with_ssh(page["apply"].as_str().unwrap(), "");
    let printed = page["next"].as_array().unwrap()[1..].iter().map(|step| {
        let step = step.as_str().unwrap().strip_prefix("ssh ").unwrap();
        step.split_once(" < ").map_or(step.to_owned(), |(command, _)| format!("{command} < vipd bundle"))
    });
    assert_eq!((outcome.code, &outcome.calls), (0, &Vec::from_iter(printed)), "{}", outcome.said);
    assert!(outcome.said.starts_with("[1/5] prepare AWS\n") && outcome.said.contains("[3/5] install az-b\n"));
    assert!(machine.0.path().join(dir).join("aws.added").exists() && !machine.0.path().join("x").exists());
}

#[tokio::test]
async fn a_failure_stops_the_script_and_names_the_way_on() {
    let machine = Machine::applied().await;
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    let outcome = machine.run_with_ssh("DOWN=10.0.2.10 sh edge/apply.sh", "");
    assert_eq!((outcome.code, outcome.short()), (1, vec!["1.10 install".into(), "2.10 install".into()]));
    for words in ["step 2 of 3 has failed", "run this again: sh edge/apply.sh\n", "add --skip az-b"] {
        assert!(outcome.said.contains(words), "{}", outcome.said);
    }
    let refused = machine.run_with_ssh("SSH=false sh edge/apply.sh", "");
    assert!(refused.code == 1 && !refused.said.contains("--skip"), "{}", refused.said);
    assert_eq!(machine.apply("").calls.len(), 3);
}

#[tokio::test]
async fn another_member_is_asked_in_place_of_a_skipped_one() {
    let machine = Machine::applied().await;
    machine.vipctl("init --offline az-d=10.0.4.10");
    let outcome = machine.run_with_ssh("DOWN=10.0.1.10 sh edge/apply.sh --skip az-a", AZ_C_VOTES);
    let expected = ["2.10 try", "4.10 install", "2.10 add", "2.10 promote", "2.10 install", "3.10 install"];
    assert!(outcome.code == 0 && outcome.short() == expected, "{}", outcome.said);
    assert!(outcome.said.contains("skipped: install az-a"), "{}", outcome.said);
}

#[tokio::test]
async fn bad_options_and_outdated_steps_run_nothing() {
    let machine = Machine::applied().await;
    machine.vipctl("init --offline az-d=10.0.4.10");
    let refusal = |options: &str, words: &str| {
        let outcome = machine.run_with_ssh(&format!("sh edge/apply.sh {options}"), "");
        assert!(
            outcome.code == 2 && outcome.calls.is_empty() && outcome.said.contains(words),
            "{}",
            outcome.said
        );
    };
    refusal("--skip", "needs the name of a host");
    refusal("--skip 'az-a az-b'", "name one of az-a az-b az-c az-d");
    refusal("--skip=az-d", "it joins the cluster");
    refusal("--skip az-a --skip az-b --skip az-c", "every member that stays");
    refusal("az-a", "the only option");
    machine.edit("edge/group.toml", "rtb-0a", "rtb-0b");
    refusal("", "has changed since vipctl init");
}

#[tokio::test]
async fn a_second_run_repeats_no_change_of_the_members() {
    let machine = Machine::applied().await;
    machine.plan(AZ_C, AZ_D).await;
    let all = [
        "1.10 try",
        "1.10 drain",
        "4.10 install",
        "1.10 replace",
        "3.10 systemctl",
        "1.10 install",
        "2.10 install",
    ];
    assert_eq!(machine.apply(AZ_C_VOTES).short(), all);
    let without = |verbs: &[&str]| {
        Vec::from_iter(all.into_iter().filter(|call| !verbs.iter().any(|verb| call.ends_with(verb))))
    };
    assert_eq!(machine.apply(&AZ_C_VOTES.replace(" 0 ", " silent ")).short(), without(&["drain"]));
    assert_eq!(machine.apply(AZ_D_VOTES).short(), without(&["drain", "replace"]));
    assert_eq!(machine.plan("", "").await["if_unfinished"], json!([]));
}

#[tokio::test]
async fn a_join_that_has_failed_survives_further_runs_of_init() {
    let machine = Machine::applied().await;
    machine.vipctl("init --offline az-d=10.0.4.10");
    assert_eq!(machine.run_with_ssh("DOWN=10.0.4.10 sh edge/apply.sh", AZ_C_VOTES).code, 1);
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    machine.plan("fall = 7", "fall = 6").await;
    assert!(machine.bundle("az-d").key.is_some());
    assert_eq!(machine.apply(AZ_C_VOTES).short()[1..4], ["4.10 install", "1.10 add", "1.10 promote"]);
}

#[tokio::test]
async fn a_member_leaves_although_its_first_successor_never_joins() {
    let machine = Machine::applied().await;
    machine.plan(AZ_C, AZ_D).await;
    assert_eq!(machine.run_with_ssh("DOWN=10.0.4.10 sh edge/apply.sh", AZ_C_VOTES).code, 1);
    machine.plan("10.0.4.10", "10.0.5.10").await;
    let calls = machine.apply(AZ_C_VOTES).short();
    assert_eq!(
        calls[1..6],
        ["1.10 drain", "1.10 remove", "3.10 systemctl", "5.10 install", "1.10 replace"],
        "{calls:?}"
    );
}

#[tokio::test]
async fn a_replacement_that_is_taken_back_ends_the_drain() {
    let machine = Machine::applied().await;
    machine.plan(AZ_C, AZ_D).await;
    assert_eq!(machine.run_with_ssh("DOWN=10.0.4.10 sh edge/apply.sh", AZ_C_VOTES).code, 1);
    machine.plan(AZ_D, AZ_C).await;
    let calls = machine.apply(AZ_C_VOTES).short();
    assert!(calls.contains(&"1.10 undrain".into()) && !calls.contains(&"1.10 remove".into()), "{calls:?}");
}

/// Git has no bundles, so the colleague's clone lacks the key that az-c has missed.
#[tokio::test]
async fn a_clone_gives_a_skipped_host_the_key_that_it_has_missed() {
    for (options, has_key) in [("--skip az-c", true), ("", false)] {
        let machine = Machine::applied().await;
        machine.vipctl("init --offline --renew az-c");
        assert_eq!(machine.run_with_ssh(&format!("sh edge/apply.sh {options}"), "").code, 0);
        machine.shell("rm edge/*.bundle");
        machine.vipctl("init --offline");
        assert_eq!(
            ["az-a", "az-c"].map(|name| machine.bundle(name).key.is_some()),
            [false, has_key],
            "{options}"
        );
    }
}

/// The rebuilt az-a is installed first, and has no vipd that could answer before that.
#[tokio::test]
async fn a_host_that_is_rebuilt_at_its_address_is_not_asked() {
    let machine = Machine::applied().await;
    machine.vipctl("certs revoke member az-a --dir edge");
    machine.vipctl("init --offline az-d=10.0.4.10");
    assert_eq!(machine.apply(AZ_C_VOTES).short()[..3], ["2.10 try", "4.10 install", "2.10 add"]);
}

/// The operator has taken the steps of a replacement by hand, except for the last one.
#[tokio::test]
async fn finished_steps_of_an_earlier_run_are_not_repeated() {
    let machine = Machine::applied().await;
    machine.plan(AZ_C, AZ_D).await;
    machine.shell("sh edge/aws.sh");
    assert_ne!(machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await["if_unfinished"], json!([]));
    assert_eq!(
        machine.apply(AZ_D_VOTES).short(),
        ["1.10 try", "1.10 install", "2.10 install", "4.10 install"]
    );
}

/// The join was done by hand, so this copy cannot know whether a colleague has removed az-d since.
#[tokio::test]
async fn a_member_can_refuse_an_outdated_copy_before_an_earlier_join() {
    let machine = Machine::applied().await;
    machine.vipctl("init --offline az-d=10.0.4.10");
    machine.shell("sh edge/aws.sh");
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    assert_eq!(machine.apply(AZ_C_VOTES).short()[..2], ["1.10 try", "4.10 install"]);
}

#[tokio::test]
async fn an_interrupted_set_up_reaches_all_hosts_before_it_waits() {
    let machine = Machine::new();
    machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
    assert_eq!(machine.run_with_ssh("DOWN=10.0.2.10 sh edge/apply.sh", "").code, 1);
    machine.plan("[vip]", "[health]\nfall = 7\n[vip]").await;
    let waits = Vec::from_iter(machine.apply("").calls.iter().map(|call| call.contains("--wait")));
    assert_eq!(waits, [false, false, false, true, true, true]);
}

#[tokio::test]
async fn all_members_can_be_exchanged_at_once() {
    let machine = Machine::applied().await;
    machine.shell("sed -i 's/az-/lb-/; s/\\.10:7400/.11:7400/' edge/group.toml");
    machine.plan("", "").await;
    let calls = machine.apply(AZ_C_VOTES).short();
    assert!(
        calls[..2] == ["1.11 install", "1.10 add"] && calls[9..11] == ["1.11 drain", "1.11 remove"],
        "{calls:?}"
    );
}

#[tokio::test]
async fn the_manuals_steps_for_a_stolen_key_revoke_first() {
    let page = include_str!("../../../docs/SECURITY.md");
    let section =
        page.split("\n## ").find(|section| section.starts_with("If a member's key is stolen")).unwrap();
    for role in ["", "--witness "] {
        let machine = Machine::new();
        machine.vipctl(&format!("init {} {role}{} {}", NAMED[..2].join(" "), NAMED[2], OFFLINE.join(" ")));
        machine.apply("");
        let stolen = vipd_transport::tls::describe(machine.bundle("az-c").cert.unwrap().as_bytes()).unwrap();
        let mut calls = Vec::new();
        for line in section.lines().filter_map(|line| line.trim_start().strip_prefix("$ ")) {
            let line = line.replace("vipctl init ", &format!("vipctl init --offline {role}"));
            let line = match line.split_once(' ').unwrap() {
                ("vipctl", rest) => format!("{} {rest}", env!("CARGO_BIN_EXE_vipctl")),
                ("ssh", rest) => format!("sh 'my ssh' {rest}"),
                _ => line.clone(),
            };
            let outcome = machine.run_with_ssh(&line, AZ_C_VOTES);
            assert_eq!(outcome.code, 0, "{line}: {}", outcome.said);
            let list = vipd_transport::tls::describe_lists(machine.read("edge/crl.pem").as_bytes()).unwrap();
            assert!(list[0].serials.contains(&stolen[0].serial), "{line}");
            calls.extend(outcome.calls);
        }
        assert!(calls[0].ends_with("/etc/vipd/crl.pem < -----BEGIN "), "{calls:?}");
        assert!(calls.iter().any(|call| call.contains("member replace az-c --peer 10.0.4.10")), "{calls:?}");
        assert!(!calls.iter().any(|call| call.starts_with("10.0.3.10")), "{calls:?}");
    }
}
