//! Certificate revocation lists: `tls.crl`.

use std::assert_matches;
use std::fs;
use std::sync::Arc;

use vipd_transport::tls::{ExpectedPeer, ListenerPortKind, TlsCredentials, TlsFilePaths, TlsLoadError};

use crate::handshake::{meet, member, member_a, name};
use crate::pki::{Kind, Pki};

pub fn issue_with_serial(pki: &Pki, who: &str, serial: u64) -> TlsFilePaths {
    pki.issue_as(who, who, &Kind { serial: Some(serial), ..Kind::default() })
}

pub fn with_crl(pki: &Pki, files: TlsFilePaths) -> TlsFilePaths {
    TlsFilePaths { crl: Some(pki.path("crl.pem")), ..files }
}

#[tokio::test]
async fn fault_64_a_revoked_client_or_server_is_refused() {
    let pki = Pki::new();
    pki.revoke(&[1], 30);
    let a = member(&with_crl(&pki, issue_with_serial(&pki, "member/az-a", 10)), "az-a");
    let b = member(&with_crl(&pki, issue_with_serial(&pki, "member/az-b", 11)), "az-b");
    let c = member(&issue_with_serial(&pki, "member/az-c", 12), "az-c");
    let alice = Arc::new(TlsCredentials::of_person(issue_with_serial(&pki, "operator/alice", 13)).unwrap());
    let eve = Arc::new(TlsCredentials::of_person(issue_with_serial(&pki, "viewer/eve", 14)).unwrap());
    let everybody = async |a: &Arc<TlsCredentials>| {
        let mut told = Vec::new();
        for (port, client) in [
            (ListenerPortKind::Peer, &b),
            (ListenerPortKind::Peer, &c),
            (ListenerPortKind::Operators, &alice),
            (ListenerPortKind::Operators, &eve),
        ] {
            told.push(meet(a, port, Arc::clone(client), member_a()).await);
        }
        told.into_iter().map(|(principal, told)| (principal.is_ok(), told)).collect::<Vec<_>>()
    };
    assert!(everybody(&a).await.iter().all(|(in_, told)| *in_ && told.is_ok()));
    // Revoke az-c and alice. They are accepted until the reload, and then refused as revoked.
    pki.revoke(&[1, 12, 13], 30);
    assert!(everybody(&a).await.iter().all(|(in_, _)| *in_));
    a.reload().unwrap();
    b.reload().unwrap();
    let out = (false, Err("refused by them: it is revoked".to_owned()));
    let fine = (true, Ok(()));
    assert_eq!(everybody(&a).await, [fine.clone(), out.clone(), out, fine]);
    // A revoked server is refused too: az-b no longer connects to az-c, and says why.
    let (_, told) =
        meet(&c, ListenerPortKind::Peer, Arc::clone(&b), ExpectedPeer::Member(name("az-c"))).await;
    assert_eq!(told, Err("refused by me: it is revoked".to_owned()));
}

/// An expired list causes a warning, but locks out no valid certificate.
#[tokio::test]
async fn an_expired_list_still_applies() {
    let pki = Pki::new();
    pki.revoke(&[12], -1);
    let a = member(&with_crl(&pki, issue_with_serial(&pki, "member/az-a", 10)), "az-a");
    assert!(a.warnings()[0].starts_with("tls.crl should have been renewed"));
    let (b, c) = (issue_with_serial(&pki, "member/az-b", 11), issue_with_serial(&pki, "member/az-c", 12));
    assert!(meet(&a, ListenerPortKind::Peer, member(&b, "az-b"), member_a()).await.0.is_ok());
    assert!(meet(&a, ListenerPortKind::Peer, member(&c, "az-c"), member_a()).await.0.is_err());
    pki.revoke(&[12], 1);
    a.reload().unwrap();
    assert!(a.warnings().is_empty());
}

#[tokio::test]
async fn a_list_covers_only_its_own_ca() {
    // During a change of CA, both CAs are trusted, but only the old one has a list.
    let (old, new) = (Pki::new(), Pki::named("the next one"));
    old.revoke(&[11], 30);
    let both = [fs::read(old.path("ca.pem")).unwrap(), fs::read(new.path("ca.pem")).unwrap()].concat();
    for pki in [&old, &new] {
        fs::write(pki.path("both.pem"), &both).unwrap();
    }
    let trusts_both = |pki: &Pki, files: TlsFilePaths| TlsFilePaths { ca: pki.path("both.pem"), ..files };
    let a = trusts_both(&old, with_crl(&old, issue_with_serial(&old, "member/az-a", 10)));
    let a = member(&a, "az-a");
    // The same serial number from the other CA is a different certificate.
    for (pki, welcome) in [(&old, false), (&new, true)] {
        let b = member(&trusts_both(pki, issue_with_serial(pki, "member/az-b", 11)), "az-b");
        let (principal, told) = meet(&a, ListenerPortKind::Peer, b, member_a()).await;
        assert_eq!((principal.is_ok(), told.is_ok()), (welcome, welcome), "{told:?}");
    }
}

#[test]
fn fault_63_an_invalid_list_is_refused() {
    let pki = Pki::new();
    let list = pki.revoke(&[12], 30);
    let files = with_crl(&pki, issue_with_serial(&pki, "member/az-a", 10));
    let load = || TlsCredentials::of_member(files.clone(), &name("edge"), &name("az-a"));
    let credentials = load().unwrap();
    let refused = |words: &str| {
        for error in [load().map(drop), credentials.reload()].map(|r| r.expect_err("is refused")) {
            assert!(error.to_string().contains(words), "no {words:?} in: {error}");
            assert!(!error.next().is_empty());
        }
    };
    let good = fs::read(&list).unwrap();
    fs::write(&list, "").unwrap();
    refused("tls.crl");
    fs::write(&list, fs::read(&files.cert).unwrap()).unwrap();
    refused("no revocation list in PEM");
    let garbled = "-----BEGIN X509 CRL-----\nAAAA\n-----END X509 CRL-----\n";
    fs::write(&list, garbled).unwrap();
    refused("no revocation list that can be used");
    fs::write(&list, with_damaged_signature(str::from_utf8(&good).unwrap())).unwrap();
    refused("its signature is not that of the CA");
    fs::remove_file(&list).unwrap();
    refused("cannot be read");
    // A member whose own certificate is revoked learns that when it loads its files.
    pki.revoke(&[10], 30);
    refused("it is revoked");
    assert_matches!(load(), Err(TlsLoadError::Refused { .. }));
    fs::write(&list, good).unwrap();
    credentials.reload().unwrap();
}

/// Changes a letter near the end of a list in PEM, which belongs to the signature.
#[allow(clippy::unwrap_used, reason = "tests")]
pub fn with_damaged_signature(list: &str) -> String {
    let (end, _) =
        list.rmatch_indices(|c: char| c.is_ascii_alphanumeric()).nth("ENDX509CRL".len() + 8).unwrap();
    let mut damaged = list.to_owned();
    damaged.replace_range(end..=end, if list[end..].starts_with('A') { "B" } else { "A" });
    damaged
}
