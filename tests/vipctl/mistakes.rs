//! Common mistakes get a message that names the real cause.

use std::process::Output;

use crate::{code, command, json, text, vipctl};

#[track_caller]
fn assert_usage_error(output: &Output, words: &str) {
    assert!(text(&output.stderr).contains(words), "no {words:?} in {output:?}");
    assert_eq!(code(output.status), 2);
}

#[tokio::test]
async fn a_bare_transfer_target_gets_a_hint() {
    let output = vipctl(&["unix:/nonexistent"], &["transfer-leader", "az-b"]).await;
    assert_usage_error(&output, "next: vipctl transfer-leader --to az-b");
}

#[tokio::test]
async fn the_words_for_a_move_get_a_hint() {
    for arguments in [&["failover"][..], &["switchover", "--to", "az-b"]] {
        assert_usage_error(&vipctl(&[], arguments).await, "next: vipctl transfer-leader --to NAME");
    }
    let error = json(&vipctl(&[], &["-o", "json", "failover"]).await);
    assert!(error["error"]["next"].as_str().unwrap().contains("vipctl drain NAME"), "{error}");
}

#[tokio::test]
async fn usage_omits_options_from_the_environment() {
    for (arguments, usage) in [
        (&["drain"][..], "Usage: vipctl drain [OPTIONS] <NAME>"),
        (&["member", "remove"], "Usage: vipctl member remove [OPTIONS] <NAME>"),
    ] {
        let variables = [("VIPCTL_ENDPOINTS", "unix:/nonexistent"), ("VIPCTL_CA", "ca.pem")];
        assert_usage_error(&command(&[], arguments).envs(variables).output().await.unwrap(), usage);
    }
}

#[tokio::test]
async fn endpoints_need_commas() {
    for endpoints in ["unix:/x unix:/y", "http://127.0.0.1:1;http://127.0.0.1:2"] {
        assert_usage_error(&vipctl(&[endpoints], &["status"]).await, "separate the endpoints by commas");
    }
}

/// The CA cannot revoke its own certificate.
#[tokio::test]
async fn a_revocation_list_is_shown() {
    let dir = tempfile::tempdir().unwrap();
    let certs = async |arguments: &[&str]| {
        command(&[], &["certs"]).args(arguments).current_dir(dir.path()).output().await.unwrap()
    };
    for step in [&["init", "--cluster", "edge"][..], &["issue", "member", "az-a"], &["revoke", "az-a.pem"]] {
        assert_eq!(code(certs(step).await.status), 0, "{step:?}");
    }
    assert_usage_error(&certs(&["revoke", "ca.pem"]).await, "ca.pem is a CA's certificate");

    let shown = json(&certs(&["show", "az-a.pem", "crl.pem", "-o", "json"]).await);
    assert_eq!(shown[1]["revoked"], serde_json::json!([shown[0]["serial"]]), "{shown}");
    assert!(text(&certs(&["show", "crl.pem"]).await.stdout).contains("revocation list, 1 revoked"));
}
