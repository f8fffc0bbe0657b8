//! `vipctl in-service`

use std::time::Duration;

use serde_json::json;

use super::*;

/// Makes the fake member az-a report why members are not in service: `of_b` for az-b, and `of_a` for the others. An
/// empty reason means in service.
fn set_reasons(fake: &Fake, of_a: &str, of_b: &str) {
    fake.script(|s| {
        let mut status = steady();
        status.seen_by = "az-a".into();
        for member in &mut status.members {
            let of = if member.name == "az-b" { of_b } else { of_a };
            member.not_in_service = Some(of.to_owned());
        }
        s.local = status.clone();
        s.group = Answer::Is(status);
    });
}

#[tokio::test]
async fn in_service_checks_one_member_or_all() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    set_reasons(&fake, "", "it does not vote yet");
    let output = vipctl(&[&endpoint], &["in-service"]).await;
    assert_eq!((code(output.status), text(&output.stdout)), (0, "in service: az-a\n"));
    let output = vipctl(&[&endpoint], &["in-service", "--all"]).await;
    let said = text(&output.stderr);
    assert_eq!(code(output.status), 4, "{said}");
    assert!(said.contains("error: not in service: az-b: it does not vote yet\nnext: repair it"), "{said}");
    set_reasons(&fake, "", "");
    let output = vipctl(&[&endpoint], &["-o", "json", "in-service", "--all"]).await;
    assert_eq!(json(&output), json!({"in_service": ["az-a", "az-b", "az-c"], "drained": []}));
}

/// The fake's checks take two seconds to show a failure, which is longer than plain `in-service` waits.
#[tokio::test]
async fn the_gate_after_a_reload_waits_for_a_slow_check() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    set_reasons(&fake, "", "");
    let fails_later = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        set_reasons(&fake, "it is unhealthy", "");
    };
    let endpoints = [endpoint.as_str()];
    let (output, ()) = tokio::join!(vipctl(&endpoints, &["in-service", "--reloaded"]), fails_later);
    assert_eq!(code(output.status), 4, "{}", text(&output.stdout));
}

#[tokio::test]
async fn in_service_marks_a_drained_member() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    set_reasons(&fake, "", "");
    fake.script(|s| {
        s.local.members[1].drained = true;
        s.group = Answer::Is(s.local.clone());
    });
    let output = vipctl(&[&endpoint], &["in-service", "--all"]).await;
    assert_eq!(text(&output.stdout), "in service: az-a, az-b (drained), az-c\n");
    let output = vipctl(&[&endpoint], &["-o", "json", "in-service", "--all"]).await;
    assert_eq!(json(&output)["drained"], json!(["az-b"]));
}

#[tokio::test]
async fn a_drain_must_leave_a_member_to_take_over() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    for (has_witness, question, expected) in [(false, "--all", 0), (true, "--all", 4), (true, "--votes", 0)] {
        fake.script(|s| {
            let mut status = steady();
            status.members.iter_mut().for_each(|member| member.not_in_service = Some(String::new()));
            status.members[1].drained = true;
            status.members[2].witness = has_witness;
            s.local = status.clone();
            s.group = Answer::Is(status);
        });
        let output = vipctl(&[&endpoint], &["in-service", question]).await;
        assert_eq!(code(output.status), expected, "{output:?}");
        assert_eq!(text(&output.stderr).contains("next: vipctl undrain az-b"), expected == 4);
    }
}

#[tokio::test]
async fn in_service_waits_for_vipd_and_readiness() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("admin.sock");
    let endpoint = format!("unix:{}", path.display());
    let output = vipctl(&[&endpoint], &["in-service"]).await;
    assert_eq!(code(output.status), 5, "nobody is there: {output:?}");
    let mut waiting =
        command(&[&endpoint], &["in-service", "--wait", "10s"]).stdout(Stdio::piped()).spawn().unwrap();
    let fake = Fake::new();
    set_reasons(&fake, "it lags 120 log entries", "");
    fake.on_unix(&path).await;
    tokio::time::sleep(Duration::from_millis(1200)).await;
    assert!(waiting.try_wait().unwrap().is_none(), "it has not caught up");
    set_reasons(&fake, "", "");
    let output = tokio::time::timeout(BOUND, waiting.wait_with_output()).await.unwrap().unwrap();
    assert_eq!((code(output.status), text(&output.stdout)), (0, "in service: az-a\n"));
}

#[tokio::test]
async fn a_silent_member_is_not_in_service() {
    let fake = Fake::new();
    let endpoint = fake.on_tcp().await;
    set_reasons(&fake, "", "");
    fake.script(|s| {
        let Answer::Is(status) = &mut s.group else { panic!() };
        status.members[1].reachable = false;
    });
    let output = vipctl(&[&endpoint], &["in-service", "--all"]).await;
    assert_eq!(code(output.status), 4);
    assert!(text(&output.stderr).contains("az-b: it does not answer"), "{output:?}");
}
