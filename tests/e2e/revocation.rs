//! A revocation list reaches every member, whichever files that member has.

use std::fs;

use crate::harness::certificates::vipctl_at;
use crate::harness::lab::{BOUND, Lab, MEMBERS, holds, text, until};
use crate::harness::status::{Status, others};

#[test]
fn a_member_that_was_down_gets_the_list_and_keeps_it() {
    let lab = Lab::up("missed");
    lab.steady();
    let list = lab.give_own_file("az-a", "crl.pem");
    assert_eq!(vipctl_at(&lab, "az-c", "pki/operator-lab", &["status"]).0, 0);
    lab.ok(&["stop", "az-c", "--only", "vipd"]);
    lab.certs(&["revoke", "operator", "lab"]);
    fs::copy(lab.ca_copy().join("crl.pem"), &list).unwrap();
    lab.reload("az-a");
    until("az-b has the list", BOUND, || lab.refuses_operator("az-b"));
    lab.sign_list_in_outdated_copy(&list);
    lab.reload("az-a");

    // az-c hears the others, but cannot ask them for the list.
    let block = "table inet test { chain out { type filter hook output priority 0; tcp dport 7400 drop; }; }";
    lab.exec_in("az-c", &["nft", block]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    until("az-c waits for the list", BOUND, || {
        let (code, said) = lab.vipctl_json("az-c", &["in-service"]);
        holds(code == 4 && said.to_string().contains("not fetched the revocation lists"), || said.to_string())
    });
    lab.exec_in("az-c", &["nft", "delete table inet test"]);
    lab.wait_for_service();
    lab.refuses_operator("az-c").unwrap();
    assert_eq!(vipctl_at(&lab, "az-c", "pki/viewer-lab", &["status"]).0, 0);

    lab.ok(&["stop", "all", "--only", "vipd"]);
    lab.ok(&["start", "az-c", "--only", "vipd"]);
    until("az-c refuses the operator without the others", BOUND, || lab.refuses_operator("az-c"));
}

/// No member has the certificate of the second CA, as if it were an issuing CA for people.
#[test]
#[ignore = "release: it needs a second CA"]
fn a_member_that_cannot_verify_a_list_is_named() {
    let lab = Lab::up("unverified");
    lab.steady();
    let list = lab.give_own_file("az-a", "crl.pem");
    lab.certs(&["init", "--cluster", "people", "--dir", "people"]);
    lab.certs(&["issue", "operator", "alice", "--dir", "people"]);
    lab.certs(&["revoke", "operator", "alice", "--dir", "people"]);
    fs::copy(lab.ca_copy().join("people/crl.pem"), &list).unwrap();
    lab.reload("az-a");
    let is_named =
        |status: &Status| ["az-b", "az-c"].map(|member| status.has_problem("list-unverified", member));
    lab.wait_for_status("az-a", "the warning", |status| is_named(status) == [true; 2]);
    assert!(text(&lab.vipctl("az-a", &["doctor"]).stdout).contains("cannot verify a revocation list"));

    fs::copy(list, lab.dir.join("pki/crl.pem")).unwrap();
    lab.wait_for_status("az-a", "the warning's end", |status| is_named(status) == [false; 2]);
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn a_revoked_owner_is_cut_off_and_clients_move() {
    let lab = Lab::up("stolen");
    let standby = others(&lab.steady())[0];
    let list = lab.give_own_file(standby, "crl.pem");
    let owner = lab.steady();
    let certificate = lab.dir.join(&owner).join(format!("{owner}.pem"));
    lab.certs(&["revoke", certificate.to_str().unwrap()]);
    fs::copy(lab.ca_copy().join("crl.pem"), list).unwrap();
    lab.reload(standby);
    let successor = lab.wait_for_takeover_from(&owner);
    lab.client_reaches(&successor);
    lab.assert_fenced();
}

/// The members' open connections were made with the old certificates.
#[test]
#[ignore = "variant: a tier has the main case"]
fn revoking_a_replaced_certificate_moves_nothing() {
    let lab = Lab::up("rekey");
    let owner = lab.steady();
    let term = lab.status(&owner).unwrap().term;
    for member in MEMBERS {
        let file = |end: &str| format!("{member}.{end}");
        lab.certs(&["revoke", lab.dir.join(member).join(file("pem")).to_str().unwrap()]);
        lab.certs(&["issue", "member", member, "--days", "8", "--out", "new"]);
        for name in [file("pem"), file("key")] {
            fs::copy(lab.ca_copy().join("new").join(&name), lab.dir.join(member).join(&name)).unwrap();
        }
        // The new certificate and the list arrive together, as they do in a bundle.
        fs::copy(lab.ca_copy().join("crl.pem"), lab.dir.join("pki/crl.pem")).unwrap();
        lab.reload(member);
        lab.wait_for_status(others(member)[0], "the new certificate", |status| {
            status.member(member).certificate_days == Some(7)
        });
        lab.wait_for_service();
    }
    assert_eq!((lab.steady(), lab.status(&owner).unwrap().term), (owner, term));
}

#[test]
#[ignore = "variant: a tier has the main case"]
fn status_and_doctor_name_a_member_with_other_cas() {
    let lab = Lab::up("cas");
    lab.steady();
    let path = lab.give_own_file("az-c", "ca.pem");
    lab.certs(&["init", "--cluster", "edge", "--dir", "next"]);
    let both = [path.clone(), lab.ca_copy().join("next/ca.pem")].map(|path| fs::read(path).unwrap());
    fs::write(path, both.concat()).unwrap();
    lab.reload("az-c");
    let status =
        lab.wait_for_status("az-a", "the warning", |status| status.has_problem("cas-differ", "az-c"));
    assert_eq!(status.state, "steady");
    let doctor = text(&lab.vipctl("az-a", &["doctor"]).stdout);
    assert!(doctor.contains("az-c trusts other CAs than az-a and az-b"), "{doctor}");
}
