//! `vipctl doctor` and `vipctl iam-policy`.

use std::process::Stdio;

use vipd_api::proto::{Diagnosis, Finding, IamPolicies};

use super::fake::Fake;
use super::{code, json, text, vipctl};

fn finding(member: &str, level: &str, words: &str) -> Finding {
    let bad = |text: &str| if level == "ok" { String::new() } else { text.to_owned() };
    Finding {
        member: member.into(),
        check: "quorum".into(),
        level: level.into(),
        finding: words.into(),
        why: bad("it matters"),
        mend: bad("do this"),
    }
}

fn diagnosis(levels: &[&str]) -> Diagnosis {
    let findings =
        levels.iter().map(|level| finding("az-a", level, &format!("it is {level}\x1b[2J"))).collect();
    Diagnosis { cluster: "edge".into(), findings, set_up_by_init: false }
}

#[tokio::test]
async fn doctor_exits_1_on_a_failure() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    for (levels, exit, verdict) in
        [(&["ok"][..], 0, "ok"), (&["ok", "warn"], 0, "warn"), (&["warn", "fail", "ok"], 1, "fail")]
    {
        fake.script(|s| s.diagnosis = diagnosis(levels));
        let output = vipctl(&[&endpoint], &["doctor", "-o", "json"]).await;
        assert_eq!(code(output.status), exit, "{levels:?}");
        let page = json(&output);
        assert_eq!((&page["cluster"], &page["verdict"]), (&"edge".into(), &verdict.into()));
        assert_eq!(page["findings"].as_array().unwrap().len(), levels.len());
        assert_eq!(page["findings"][0]["member"], "az-a");
        let output = vipctl(&[&endpoint], &["doctor"]).await;
        assert_eq!(code(output.status), exit, "{levels:?}");
    }
}

#[tokio::test]
async fn doctor_prints_the_worst_findings_first() {
    let fake = Fake::new();
    fake.script(|s| s.diagnosis = diagnosis(&["ok", "warn", "fail"]));
    fake.script(|s| {
        s.diagnosis.findings.push(finding("", "warn", "all of it"));
        s.diagnosis.findings.push(finding("az-b", "warn", "it is warn\x1b[2J"));
    });
    let output = vipctl(&[&fake.on_tcp().await], &["doctor"]).await;
    let expected = "\
edge  1 fail, 3 warn, 1 ok

fail  az-a  quorum: it is fail [2J
      why  it matters
      fix  do this

warn  az-a, az-b  quorum: it is warn [2J
      why  it matters
      fix  do this

warn  the cluster  quorum: all of it
      why  it matters
      fix  do this

    MEMBER  CHECK   FINDING
ok  az-a    quorum  it is ok [2J
";
    assert_eq!(text(&output.stdout), expected);
}

/// Returns what vipctl prints on a terminal of 60 columns, and asserts that every line fits.
#[allow(clippy::unwrap_used, reason = "tests")]
async fn on_a_terminal(arguments: &str) -> String {
    let line = format!("stty rows 24 cols 60; exec {} {arguments}", env!("CARGO_BIN_EXE_vipctl"));
    let mut script = tokio::process::Command::new("script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).env("NO_COLOR", "1").stdin(Stdio::null());
    let shown = text(&script.output().await.unwrap().stdout).replace('\r', "");
    assert!(shown.lines().all(|row| row.chars().count() <= 60), "{shown}");
    shown
}

#[tokio::test]
async fn terminal_output_is_wrapped_and_brief() {
    let fake = Fake::new();
    let findings =
        ["ok", "warn"].map(|level| finding("az-a", level, &format!("{}{level}!", "long ".repeat(30))));
    fake.script(|s| {
        s.diagnosis = Diagnosis { cluster: "edge".into(), findings: findings.to_vec(), set_up_by_init: false }
    });
    let doctor = format!("--endpoint {} doctor", fake.on_tcp().await);
    let brief = on_a_terminal(&doctor).await;
    assert!(brief.starts_with("edge  0 fail, 1 warn, 1 ok (--all lists them)\n"), "{brief}");
    assert!(brief.contains("warn!") && !brief.contains("ok!"), "{brief}");
    assert!(on_a_terminal(&format!("{doctor} --all")).await.contains("ok!"));
    assert!(on_a_terminal("doctor --help").await.contains("--endpoint"));
    assert!(on_a_terminal("--endpoint unix:/nowhere status").await.starts_with("error: no endpoint reached"));
}

#[tokio::test]
async fn help_omits_irrelevant_options() {
    let help = vipctl(&[], &["completion", "--help"]).await;
    assert!(
        text(&help.stdout).contains("--output") && !text(&help.stdout).contains("--endpoint"),
        "{help:?}"
    );
    assert_eq!(code(vipctl(&[], &["completion", "bash", "--endpoint", "unix:/a"]).await.status), 0);
}

#[tokio::test]
async fn doctor_examines_a_host_whose_vipd_is_down() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let peer = taken.local_addr().unwrap();
    let good = format!(
        "cluster = \"edge\"\nmember = \"az-a\"\npeer.listen = \"{peer}\"\nvip.addresses = [\"192.168.77.10/32\"]\n\
         aws.route_tables = [\"rtb-0a\"]\ntls.insecure = true\n[[members]]\nname = \"az-a\"\npeer = \"{peer}\"\n"
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    let arguments = ["doctor", "--config", file.path().to_str().unwrap(), "-o", "json"];
    for (config, found) in [
        (good.replace("cluster", "clutser"), "clutser".to_owned()),
        (good, format!("port {} is in use", peer.port())),
    ] {
        std::fs::write(&file, config).unwrap();
        let output = vipctl(&["unix:/nowhere"], &arguments).await;
        let page = json(&output);
        assert_eq!((code(output.status), &page["error"]["kind"]), (5, &"unreachable".into()), "{page}");
        assert!(page["verdict"] == "fail" && page["findings"].to_string().contains(&found), "{page}");
    }
}

#[tokio::test]
async fn iam_policy_prints_the_members_policy() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    let instance = "{\n  \"Version\": \"1\"\n}".to_owned();
    fake.script(|s| s.policies = IamPolicies { instance: instance.clone(), routes: None });
    // Use another cluster name, because this machine may have a configuration file for the cluster `edge`.
    fake.script(|s| s.local.cluster = "elsewhere".into());
    let output = vipctl(&[&endpoint], &["iam-policy"]).await;
    assert_eq!(text(&output.stdout), format!("{instance}\n"));
    assert!(text(&output.stderr).starts_with("note: this policy is for the configuration in force"));
    fake.script(|s| {
        s.local.members.iter_mut().for_each(|m| m.configured_vips = vec!["192.168.77.10/32".into()]);
        s.local.members.last_mut().unwrap().configured_tables.push("rtb-0f".into());
    });
    let output = vipctl(&[&endpoint], &["iam-policy"]).await;
    assert!(text(&output.stderr).contains("may not fit every member: rtb-0f"), "{}", text(&output.stderr));
    let output = vipctl(&[&endpoint], &["-o", "json", "iam-policy", "--role", "routes"]).await;
    assert_eq!((code(output.status), &json(&output)["error"]["kind"]), (4, &"refused".into()));
    fake.script(|s| s.policies.routes = Some("{\n  \"Version\": \"2\"\n}".to_owned()));
    let output = vipctl(&[&endpoint], &["iam-policy"]).await;
    let both = json(&output);
    assert_eq!((&both["instance"]["Version"], &both["routes"]["Version"]), (&"1".into(), &"2".into()));
    let output = vipctl(&[&endpoint], &["iam-policy", "--role", "routes"]).await;
    assert_eq!(json(&output)["Version"], "2");
}

/// With `--config`, vipctl needs only the file and calls no member.
#[tokio::test]
async fn iam_policy_reproduces_the_shipped_policy() {
    let root = env!("CARGO_MANIFEST_DIR");
    let file = format!("{root}/cluster/deploy/examples/az-a.toml");
    let arguments = ["iam-policy", "--config", &file, "--region", "eu-west-1", "--account", "123456789012"];
    let output = vipctl(&["unix:/nowhere"], &arguments).await;
    let ships = std::fs::read_to_string(format!("{root}/cluster/deploy/iam/policy.json")).unwrap();
    assert_eq!(text(&output.stdout), ships, "{}", text(&output.stderr));
    let output = vipctl(&["unix:/nowhere"], &["iam-policy", "--config", "/no/such/file"]).await;
    assert_eq!(code(output.status), 2);
    // The account may be written with dashes, as the AWS console shows it.
    let arguments = arguments.map(|text| if text == "123456789012" { "1234-5678-9012" } else { text });
    assert_eq!(text(&vipctl(&["unix:/nowhere"], &arguments).await.stdout), ships);
    for (option, value, says) in [
        ("--region", "eu-west-1a", "write eu-west-1"),
        ("--region", "EU (Ireland)", "for instance eu-west-1"),
        ("--account", "12345", "12 digits"),
    ] {
        let output = vipctl(&["unix:/nowhere"], &["iam-policy", "--config", &file, option, value]).await;
        assert_eq!(code(output.status), 2, "{value}");
        assert!(text(&output.stderr).contains(says), "{}", text(&output.stderr));
    }
    let output = vipctl(&["unix:/nowhere"], &["iam-policy", "--account", "1"]).await;
    assert_eq!(code(output.status), 2, "--account needs --config");
}

#[tokio::test]
async fn iam_policy_covers_other_members_interfaces() {
    let example = include_str!("../../cluster/deploy/examples/az-a.toml");
    let own = example.replace("\n[aws]", "\n[aws]\neni = \"eni-0a\"");
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, own.replace("\n[vip]\n", "\n[vip]\nelastic_ips = [\"eipalloc-01\"]\n")).unwrap();
    let output = vipctl(&["unix:/nowhere"], &["iam-policy", "--config", file.path().to_str().unwrap()]).await;
    assert!(own != example && text(&output.stdout).contains("network-interface/*"), "{output:?}");
}

#[tokio::test]
async fn doctor_folds_similar_findings_and_long_lists() {
    let tables = (0..250).map(|n| format!("rtb-{n:017}")).collect::<Vec<_>>().join(", ");
    let mend =
        format!("set ports = [{}]", (8000..8050).map(|n| n.to_string()).collect::<Vec<_>>().join(", "));
    let mut findings = vec![Finding {
        mend: mend.clone(),
        ..finding("az-a", "warn", &format!("not known yet for {tables}"))
    }];
    for member in ["az-a", "az-b"] {
        for n in 10..30 {
            findings.push(finding(member, "ok", &format!("a socket listens for 192.168.77.{n}/32")));
            findings.push(finding(member, "fail", &format!("192.168.77.{n}/32 lies inside the VPC")));
        }
    }
    let fake = Fake::new();
    fake.script(|s| s.diagnosis.findings = findings);
    let endpoint = fake.on_tcp().await;
    let output = vipctl(&[&endpoint], &["doctor"]).await;
    let page = text(&output.stdout);
    assert!(page.lines().count() <= 15 && page.lines().all(|line| line.len() <= 500), "{page}");
    for words in ["40 fail, 1 warn, 40 ok", "19 more like this, for 192.168.77.11/32", "and 242 more", &mend]
    {
        assert!(page.contains(words), "{words}: {page}");
    }
    let all = json(&vipctl(&[&endpoint], &["doctor", "-o", "json"]).await);
    assert_eq!(all["findings"].as_array().unwrap().len(), 81);
    assert!(all["findings"][0]["finding"].as_str().unwrap().ends_with(&tables));
}
