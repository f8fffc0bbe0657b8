//! Tests of roles, renewal and revocation with the lab's certificates, which the other tests only use.

use serde_json::Value;

use crate::harness::certificates::vipctl_at;
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, text, until};
use crate::harness::status::{Status, others};

/// Runs vipctl from the client's network against the operators' port of az-a, with the certificate of `who`.
fn vipctl_as(lab: &Lab, who: &str, verb: &[&str]) -> (i32, Value) {
    vipctl_at(lab, "az-a", who, verb)
}

#[test]
fn fault_64_only_operators_may_give_orders() {
    let lab = Lab::up("tls");
    let owner = lab.steady();
    let (code, status) = vipctl_as(&lab, "pki/viewer-lab", &["status"]);
    assert_eq!((code, &status["owner"]), (0, &owner.as_str().into()), "{status}");
    // The target is not az-a, so that az-a has to forward the later orders.
    let to = if owner == "az-b" { "az-c" } else { "az-b" };
    let (code, error) = vipctl_as(&lab, "pki/viewer-lab", &["transfer-leader", "--to", to]);
    assert_eq!((code, &error["error"]["kind"]), (4, &"refused".into()), "{error}");
    assert!(
        error["error"]["cause"].as_str().unwrap().contains("spiffe://edge/viewer/lab may not call"),
        "{error}"
    );
    // A follower refuses a viewer's orders too, instead of forwarding them.
    for order in [&["pause"][..], &["drain", to], &["transfer-leader"], &["member", "list"]] {
        let (code, error) = vipctl_at(&lab, others(&owner)[0], "pki/viewer-lab", order);
        assert_eq!((code, &error["error"]["kind"]), (4, &"refused".into()), "{order:?}: {error}");
    }
    for member in MEMBERS {
        assert!(!lab.vipd_log(member).contains("by way of another member"), "{}", lab.vipd_log(member));
    }
    // vipctl itself refuses a member's certificate. Another client would be refused in the handshake.
    let (code, error) = vipctl_as(&lab, "az-b/az-b", &["status"]);
    assert_eq!(code, 2, "{error}");
    let (code, made) = vipctl_as(&lab, "pki/operator-lab", &["transfer-leader", "--to", to]);
    assert_eq!((code, &made["to"]), (0, &to.into()), "{made}");
    lab.wait_for_log("az-a", "who=spiffe://edge/operator/lab");
    // The leader logs an order that az-a has forwarded with the names of both the operator and az-a.
    for order in ["pause", "resume"] {
        assert_eq!(vipctl_as(&lab, "pki/operator-lab", &[order]).0, 0, "{order}");
    }
    let both = "who=\"spiffe://edge/operator/lab\" by=spiffe://edge/member/az-a what=\"Order\"";
    until("both orders are logged", BOUND, || {
        let log = lab.vipd_log(to);
        holds(log.matches(both).count() == 2, || log)
    });
    // The status and the metrics show how long the certificates remain valid.
    let (_, status) = vipctl_as(&lab, "pki/operator-lab", &["status"]);
    for member in status["members"].as_array().unwrap() {
        assert_eq!(member["certificate_days"], 3649, "{member}");
    }
    for member in MEMBERS {
        until("the metric", BOUND, || {
            let (_, metrics) = lab.get(member, "127.0.0.1:9407", "/metrics")?;
            let value = metrics.lines().find_map(|l| l.strip_prefix("vipd_certificate_expiry_seconds "));
            let seconds: f64 = value.ok_or("it is missing")?.parse().map_err(|e| format!("{e}"))?;
            holds((3649.0 * 86_400.0..3650.0 * 86_400.0).contains(&seconds), || format!("{seconds}"))
        });
    }
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn insecure_mode_needs_no_certificates() {
    let lab = Lab::up_with("clear", &["--set", "tls.insecure=true"]);
    lab.steady();
    let (_, metrics) = lab.get("az-a", "127.0.0.1:9407", "/metrics").unwrap();
    assert!(!metrics.contains("vipd_certificate_expiry_seconds"));
}

/// A certificate that does not match the key is refused.
#[test]
fn a_reload_applies_a_renewed_certificate() {
    let lab = Lab::up("renew");
    let owner = lab.steady();
    let other = others(&owner)[0];
    let term = lab.status(&owner).unwrap().term;
    let (dir, new) = (lab.dir.join(&owner), lab.dir.join("new"));
    std::fs::create_dir(&new).unwrap();
    let issued = std::process::Command::new(env!("CARGO_BIN_EXE_vipctl"))
        .args(["certs", "issue", "member", &owner, "--days", "8", "--dir"])
        .arg(lab.dir.join("pki"))
        .arg("--out")
        .arg(&new)
        .output()
        .unwrap();
    assert!(issued.status.success(), "{}", text(&issued.stderr));
    let put = |end: &str| {
        let file = format!("{owner}.{end}");
        std::fs::copy(new.join(&file), dir.join(&file)).unwrap();
    };
    let said =
        |words: &str| lab.wait_for_status(other, words, |s| s.problems.iter().any(|p| p.contains(words)));
    // Install the new certificate without its key.
    put("pem");
    lab.reload(&owner);
    said("is not the key of the certificate");
    put("key");
    lab.reload(&owner);
    let is_new = |s: &Status| s.member(&owner).certificate_days == Some(7);
    let status = lab.wait_for_status(other, "the new certificate", is_new);
    assert_eq!((status.state.as_str(), status.term), ("steady", term), "{status:?}");
    let about = |p: &String| p.contains("old configuration") || p.contains("certificate");
    assert!(!status.problems.iter().any(about), "fresh for one of eight days: {status:?}");
    // New connections use the new certificate, and the other members accept it.
    lab.ok(&["kill", other, "--only", "vipd"]);
    lab.ok(&["start", other]);
    assert_eq!(lab.steady(), owner);
}

#[test]
fn fault_64_a_revoked_certificate_is_refused() {
    let lab = Lab::up("revoke");
    let owner = lab.steady();
    assert_eq!(vipctl_as(&lab, "pki/viewer-lab", &["status"]).0, 0);
    let revoked = std::process::Command::new(env!("CARGO_BIN_EXE_vipctl"))
        .args(["certs", "revoke"])
        .arg(lab.dir.join("pki/viewer-lab.pem"))
        .arg("--dir")
        .arg(lab.dir.join("pki"))
        .output()
        .unwrap();
    assert!(revoked.status.success(), "{}", text(&revoked.stderr));
    for member in MEMBERS {
        lab.reload(member);
        let (code, error) = vipctl_at(&lab, member, "pki/viewer-lab", &["status"]);
        assert_eq!(code, 5, "{member}: {error}");
        lab.wait_for_log(member, "it is revoked");
        assert_eq!(
            vipctl_at(&lab, member, "pki/operator-lab", &["status"]).0,
            0,
            "{member}: others are let in"
        );
    }
    assert_eq!(lab.steady(), owner);
}

/// A member is not in service while its files would keep it from starting again.
#[test]
#[ignore = "variant: a tier has the main case"]
fn replaced_certificates_apply_without_a_reload() {
    let lab = Lab::up("replace");
    let owner = lab.steady();
    let (member, dir, new) = (others(&owner)[0], lab.dir.join(others(&owner)[0]), lab.dir.join("new"));
    let mut issue = std::process::Command::new(env!("CARGO_BIN_EXE_vipctl"));
    issue.args(["certs", "issue", "member", member, "--days", "8", "--dir"]).arg(lab.dir.join("pki"));
    assert!(issue.arg("--out").arg(&new).output().unwrap().status.success());
    let put = |file: String| std::fs::copy(new.join(&file), dir.join(&file)).unwrap();
    let assert_in_service = |wanted: i32, words: &str| {
        until(words, BOUND * 2, || {
            let (code, page) = lab.vipctl_json(&owner, &["in-service", "--all"]);
            holds(code == wanted && page.to_string().contains(words), || page.to_string())
        });
    };
    put(format!("{member}.pem"));
    assert_in_service(4, &format!("{member}: it would not start again"));
    lab.gauge_is(member, "vipd_cannot_restart", Some("1"));
    assert_eq!(lab.vipctl_json(member, &["in-service", "--votes"]).0, 0);
    put(format!("{member}.key"));
    assert_in_service(0, "in_service");
    lab.wait_for_status(&owner, "the new certificate", |status| {
        status.member(member).certificate_days == Some(7)
    });

    std::fs::write(dir.join("vipd.toml"), "cluster = ").unwrap();
    assert_in_service(4, "vipd.toml");
}
