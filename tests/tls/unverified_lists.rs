//! A list that the operator has loaded applies even if the member cannot verify it, unless it is another key's.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::sync::Arc;

use vipd_transport::tls::TlsCredentials;

use crate::host::{Host, operator};
use crate::pki::{Kind, Pki, with_sha512};
use crate::revoked::with_damaged_signature;

const ALICE: u64 = 13;
const BOB: u64 = 14;

/// No member has the certificate of the issuing CA.
#[tokio::test]
async fn a_list_with_an_unsupported_algorithm_applies_for_good() {
    let root = Pki::new();
    let people = root.issuing("people");
    for pki in [&root, &people] {
        let [alice, bob] = [ALICE, BOB].map(|serial| operator(pki, serial, &root));
        let with_key_id = pki.list(6, &[ALICE], None);
        for list in [pki.without_key_id(&with_key_id), with_key_id].map(|list| with_sha512(&list)) {
            let [mut host, other] = [(); 2].map(|()| Host::new(&root));
            host.load(&list);
            assert!(!host.admits(&alice).await && host.admits(&bob).await);
            for warnings in [host.credentials.warnings(), host.credentials.start_warnings()] {
                assert!(
                    warnings.concat().contains("does not support its signature algorithm"),
                    "{warnings:?}"
                );
            }

            other.fetch(&host);
            assert!(other.admits(&alice).await, "a member could have forged the list");
            assert!(other.unverified_of(&host).is_some());
            other.load(&list);
            assert_eq!(other.fetch(&host), []);
            assert!(!other.admits(&alice).await && other.unverified_of(&host).is_none());

            host.load(&root.list(7, &[], None));
            host.save();
            host.restart().unwrap();
            assert!(!host.admits(&alice).await);
            assert_eq!(host.credentials.start_warnings(), [""; 0]);
        }
    }
}

/// The CA has been replaced under its old name, and uses the same serial numbers again.
#[tokio::test]
async fn an_unverified_list_spares_a_newer_certificate() {
    let (former, present) = (Pki::new(), Pki::new());
    let host = Host::new(&present);
    host.load(&with_sha512(&former.without_key_id(&former.list(6, &[ALICE], None))));
    let kind = Kind { serial: Some(ALICE), days: (0, 90), ..Kind::default() };
    let alice = TlsCredentials::of_person(present.issue_as("alice", "operator/alice", &kind)).unwrap();
    assert!(host.admits(&Arc::new(alice)).await);
}

#[test]
fn lists_with_an_unsupported_algorithm_do_not_pile_up() {
    let pki = Pki::new();
    let host = Host::new(&pki);
    let counts = [6, 7, 8].map(|number| {
        host.load(&with_sha512(&pki.without_key_id(&pki.list(number, &[ALICE], None))));
        host.kept_count()
    });
    assert_eq!(counts, [2; 3]);
}

#[tokio::test]
async fn a_damaged_list_without_a_key_identifier_admits_nobody() {
    let root = Pki::new();
    let people = root.issuing("people");
    for (pki, is_known) in [(&root, true), (&people, false)] {
        let host = Host::new(&root);
        host.load(&with_damaged_signature(&pki.without_key_id(&pki.list(6, &[ALICE], None))));
        assert!(!host.admits(&operator(pki, ALICE, &root)).await);
        assert_eq!(host.credentials.warnings().concat().contains("it is damaged"), is_known);
    }
}

/// Both CAs have the same name, and use the same serial numbers.
#[tokio::test]
async fn a_list_that_is_plainly_another_keys_does_not_apply() {
    let (own, other) = (Pki::new(), Pki::new());
    let alice = operator(&own, ALICE, &own);
    let list = other.list(6, &[ALICE], None);
    let host = Host::new(&own);
    host.load(&with_sha512(&list));
    assert!(host.admits(&alice).await, "the key identifiers differ");

    host.trust(&[&own, &other]);
    host.load(&other.without_key_id(&other.list(7, &[ALICE], None)));
    assert!(host.admits(&alice).await, "the other key verifies it");

    host.load(&own.list(1, &[], None));
    host.trust(&[&own]);
    assert!(host.admits(&alice).await, "it is a former CA's");
}

/// The member has only the first certificate of the CA.
#[tokio::test]
async fn a_renewed_ca_needs_no_key_identifiers() {
    let root = Pki::new();
    let [first, second] = [(); 2].map(|()| root.issuing("issuing"));
    let host = Host::new(&first);
    let list = |pki: &Pki, serial| pki.without_key_id(&pki.list(6, &[serial], None));
    host.load(&(list(&first, ALICE) + &list(&second, BOB)));
    for (pki, serial, is_admitted) in [(&first, ALICE, false), (&second, BOB, false), (&second, ALICE, true)]
    {
        assert_eq!(host.admits(&operator(pki, serial, &root)).await, is_admitted, "{serial}");
    }
}
