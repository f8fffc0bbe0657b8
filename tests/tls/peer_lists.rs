//! Revocations only add up, whether a list comes from `tls.crl`, from another member, or from the data directory.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::assert_matches;
use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use vipd_api::proto::{self, RevocationList};
use vipd_testkit::random::Random;
use vipd_transport::tls::{CrlError, KEPT_WARNING_MIB, kept_lists};

use crate::handshake::name;
use crate::host::{Host, OWN_SERIAL, operator};
use crate::pki::Pki;
use crate::revoked::{issue_with_serial, with_damaged_signature};

const ALICE: u64 = 13;
const BOB: u64 = 14;

fn der(list: &str) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_slice(list.as_bytes()).unwrap().to_vec()
}

impl Host {
    /// Another member sends these lists, under a digest that it has not used before.
    fn take_all(&self, page: Vec<Vec<u8>>) -> Option<CrlError> {
        static SENT: AtomicUsize = AtomicUsize::new(0);
        let revocation_digest = SENT.fetch_add(1, Ordering::Relaxed).to_string();
        let report = proto::Member { revocation_digest, ..proto::Member::default() };
        let offer = self.credentials.open_offer(&name("az-c"), &report).unwrap();
        let answer = RevocationList { page, ..RevocationList::default() };
        self.credentials.take_lists(&name("az-c"), &offer, answer).refused
    }

    fn take(&self, der: Vec<u8>) -> Option<CrlError> {
        self.take_all(vec![der])
    }
}

/// Two CAs have the same name, and use the same serial numbers.
#[tokio::test]
async fn no_order_of_lists_and_restarts_undoes_a_revocation() {
    const SERIALS: [u64; 3] = [21, 22, 23];
    let cas = [Pki::new(), Pki::new()];
    let people: Vec<_> = (0..cas.len())
        .flat_map(|ca| SERIALS.map(|serial| ((ca, serial), operator(&cas[ca], serial, &cas[0]))))
        .collect();
    for seed in 1..=5_u64 {
        let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut hosts = [(); 3].map(|()| Host::new(&cas[0]));
        hosts.iter().for_each(|host| host.trust(&[&cas[0], &cas[1]]));
        let mut revoked: [BTreeSet<(usize, u64)>; 3] = Default::default();
        for step in 0..20 {
            let at = random.below(hosts.len());
            match random.below(5) {
                0 | 1 => {
                    let ca = random.below(cas.len());
                    let serials: Vec<u64> = SERIALS.into_iter().filter(|_| random.below(4) == 0).collect();
                    let point = [None, Some("http://old.test"), Some("http://new.test")][random.below(3)];
                    hosts[at].load(&cas[ca].list(random.below(12) as u64, &serials, point));
                    revoked[at].extend(serials.iter().map(|serial| (ca, *serial)));
                }
                2 | 3 => {
                    let from = random.below(hosts.len());
                    assert_eq!(hosts[at].fetch(&hosts[from]), []);
                    revoked[at] = &revoked[at] | &revoked[from];
                }
                _ => {
                    hosts[at].save();
                    hosts[at].restart().unwrap();
                }
            }
            for (who, person) in &people {
                let is_admitted = hosts[at].admits(person).await;
                assert_eq!(is_admitted, !revoked[at].contains(who), "seed {seed}, step {step}: {who:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_member_that_was_down_gets_a_replaced_list() {
    let pki = Pki::new();
    let [running, returning] = [(); 2].map(|()| Host::new(&pki));
    running.load(&pki.list(6, &[ALICE], None));
    running.load(&pki.list(7, &[BOB], None));
    assert_eq!(returning.fetch(&running), []);
    for (serial, is_admitted) in [(ALICE, false), (BOB, false), (BOB + 1, true)] {
        assert_eq!(returning.admits(&operator(&pki, serial, &pki)).await, is_admitted, "{serial}");
    }
}

/// Each day the CA revokes one certificate, and drops the entry of one that has expired after 30 days. The lists arrive day by
/// day at first, and then a year at a time, which is quicker.
#[tokio::test]
async fn ten_years_of_daily_lists_take_little_room() {
    let pki = Pki::new();
    let [host, new_host] = [(); 2].map(|()| Host::new(&pki));
    let list_of = |day: u64| pki.list(day, &Vec::from_iter(day - 29..=day), None);
    let days = Vec::from_iter(1_000..1_000 + 3_653);
    let (first_days, years) = days.split_at(100);
    first_days.iter().for_each(|day| host.load(&list_of(*day)));
    for year in years.chunks(365) {
        assert_eq!(host.take_all(year.iter().map(|day| der(&list_of(*day))).collect()), None);
    }
    assert!(host.kept_count() < 130, "{}", host.kept_count());
    new_host.fetch(&host);
    for serial in [971, 2_500, 4_652] {
        assert!(!new_host.admits(&operator(&pki, serial, &pki)).await, "{serial}");
    }
}

/// A long distribution point makes the lists large, so that they also fill many responses.
#[tokio::test]
async fn nothing_is_forgotten_past_the_warning() {
    const POINT_BYTES: usize = 60 << 10;
    let pki = Pki::new();
    let [mut host, new_host] = [(); 2].map(|()| Host::new(&pki));
    let point = "x".repeat(POINT_BYTES);
    let serials = Vec::from_iter(100..100 + ((KEPT_WARNING_MIB << 20) / POINT_BYTES) as u64);
    let (most, rest) = serials.split_at(serials.len() - 20);
    for part in [most, rest] {
        assert!(!host.credentials.keeps_too_many_lists());
        let lists = part.iter().map(|serial| der(&pki.list(*serial, &[*serial], Some(&point))));
        assert_eq!(host.take_all(lists.collect()), None);
    }
    host.load(&pki.list(1, &[ALICE], None));
    host.save();
    host.restart().unwrap();
    assert_eq!(new_host.fetch(&host), []);
    for host in [host, new_host] {
        assert!(host.credentials.keeps_too_many_lists());
        for serial in [most[0], rest[19], ALICE] {
            assert!(!host.admits(&operator(&pki, serial, &pki)).await, "{serial}");
        }
    }
}

#[tokio::test]
async fn a_forged_damaged_or_oversized_list_changes_nothing() {
    let pki = Pki::new();
    let host = Host::new(&pki);
    let before = host.report();
    let real = der(&pki.list(10, &[ALICE], None));
    for forger in [Pki::new(), Pki::named("another CA")] {
        let refused = host.take(der(&forger.list(10, &[ALICE], None)));
        assert_matches!(refused, Some(CrlError::Unverified(_)));
    }
    let oversized = der(&pki.list(10, &Vec::from_iter(ALICE..60_000), None));
    assert_eq!(host.take(oversized), Some(CrlError::TooLong));
    assert_matches!(host.take([&real[..], b"x"].concat()), Some(CrlError::Unusable(_)));
    for at in 1..real.len() {
        let mut flipped = real.clone();
        flipped[at] ^= 1;
        assert!(host.take(flipped).is_some(), "byte {at} is flipped");
        assert_eq!(host.take(real[..at].to_vec()), Some(CrlError::Garbled));
    }
    assert_eq!(host.report(), before);
    let alice = operator(&pki, ALICE, &pki);
    assert!(host.admits(&alice).await);
    assert_eq!(host.take(real), None);
    assert!(!host.admits(&alice).await);
}

#[test]
fn one_members_false_list_does_not_hide_the_real_one() {
    let pki = Pki::new();
    let [host, other] = [(); 2].map(|()| Host::new(&pki));
    other.load(&pki.list(10, &[ALICE], None));
    let offer = |member| host.credentials.open_offer(&name(member), &other.report());
    let garbage = RevocationList { page: vec![b"garbage".to_vec()], ..RevocationList::default() };
    host.credentials.take_lists(&name("az-b"), &offer("az-b").unwrap(), garbage);
    assert!(offer("az-b").is_none() && offer("az-c").is_some());
}

#[tokio::test]
async fn a_list_of_an_unknown_issuing_ca_is_named_until_it_applies() {
    let root = Pki::new();
    let people = root.issuing("people");
    let alice = operator(&people, ALICE, &root);
    let list = people.list(1, &[ALICE], None);
    let remedies: [&dyn Fn(&Host); 2] = [&|host| host.load(&list), &|host| {
        host.put("ca.pem", &(root.certificate() + &people.own_certificate())).unwrap();
    }];
    for remedy in remedies {
        let [mut user, other] = [(); 2].map(|()| Host::new(&root));
        user.load(&people.list(0, &[], None));
        assert_eq!(other.fetch(&user), [], "an empty list admits nobody");
        user.load(&list);
        user.load(&people.list(2, &[], None));
        user.save();
        user.restart().unwrap();
        assert!(!user.admits(&alice).await);

        other.fetch(&user);
        assert!(other.admits(&alice).await);
        assert_eq!(other.unverified_of(&user).unwrap(), "CN=people");
        remedy(&other);
        assert_eq!(other.fetch(&user), []);
        assert!(!other.admits(&alice).await && other.unverified_of(&user).is_none());
    }
}

/// The member cannot verify the second list when it loads it, and drops the first one in its favour.
#[tokio::test]
async fn a_damaged_signature_of_an_unknown_issuing_ca_admits_nobody() {
    let root = Pki::new();
    let people = root.issuing("people");
    let host = Host::new(&root);
    host.load(&people.list(1, &[ALICE], None));
    host.load(&with_damaged_signature(&people.list(2, &[ALICE], None)));
    assert!(!host.admits(&operator(&people, ALICE, &root)).await);
}

#[test]
fn members_with_the_same_revocations_fetch_nothing() {
    let pki = Pki::new();
    let [host, other] = [(); 2].map(|()| Host::new(&pki));
    host.load(&pki.list(6, &[ALICE], None));
    other.fetch(&host);
    assert!(
        host.credentials.open_offer(&name("az-b"), &other.report()).is_none(),
        "an older tls.crl is no news"
    );
}

/// Returns a member whose lists take one response each, and revoke `serials`.
fn host_with_long_lists(pki: &Pki, serials: std::ops::Range<u64>) -> Host {
    let host = Host::new(pki);
    let padding = Vec::from_iter(1 << 40..(1 << 40) + 22_000);
    let list = |serial| der(&pki.list(serial, &[&padding[..], &[serial]].concat(), None));
    assert_eq!(host.take_all(serials.map(list).collect()), None);
    host
}

/// The work that depends on all lists must not be repeated for each response: pruning, saving, and the others' fetching.
#[test]
fn a_newcomer_announces_and_saves_its_lists_once() {
    let pki = Pki::new();
    let (complete, newcomer) = (host_with_long_lists(&pki, 100..103), Host::new(&pki));
    complete.fetch(&newcomer);
    let changes = newcomer.credentials.changes();
    for page in 0..3 {
        assert!(!changes.has_changed().unwrap(), "page {page}");
        assert_eq!(complete.fetch_page(&newcomer), None, "page {page}");
        assert!(newcomer.fetch_page(&complete).unwrap().has_news, "page {page}");
    }
    assert!(changes.has_changed().unwrap());
    assert_eq!(newcomer.report(), complete.report());
}

#[tokio::test]
async fn a_part_of_the_lists_applies_at_once_and_is_passed_on() {
    let pki = Pki::new();
    let [newcomer, third] = [(); 2].map(|()| Host::new(&pki));
    let revoked = operator(&pki, 101, &pki);
    newcomer.fetch_page(&host_with_long_lists(&pki, 100..102)).unwrap();
    assert!(!newcomer.admits(&revoked).await);
    newcomer.credentials.abandon_fetch();
    third.fetch(&newcomer);
    assert!(!third.admits(&revoked).await);
}

#[test]
fn a_member_fetches_nothing_that_it_had_earlier() {
    let pki = Pki::new();
    let [mut ahead, behind, newcomer] = [(); 3].map(|()| Host::new(&pki));
    ahead.load(&pki.list(6, &[ALICE], None));
    behind.fetch(&ahead);
    let newest = pki.list(7, &[BOB], None);
    ahead.load(&newest);
    assert_eq!(ahead.fetch_page(&behind), None);

    ahead.save();
    ahead.restart().unwrap();
    newcomer.load(&newest);
    assert_eq!(ahead.fetch_page(&newcomer), None, "it has the same tls.crl, and nothing else");
}

#[tokio::test]
async fn a_revoked_issuing_ca_ends_all_its_certificates() {
    let root = Pki::new();
    let host = Host::new(&root);
    let people = root.issuing("people");
    let alice = operator(&people, ALICE, &root);
    host.load(&root.list(6, &[ALICE], None));
    assert!(host.admits(&alice).await, "the root's list does not apply to her own certificate");
    host.load(&root.list(7, &[Pki::ISSUING_SERIAL], None));
    assert!(!host.admits(&alice).await);
}

/// Some PKIs keep a CA's name when they replace its key.
#[tokio::test]
async fn a_renewed_issuing_ca_locks_nobody_out() {
    let root = Pki::new();
    let [first, second] = [(); 2].map(|()| root.issuing("issuing"));
    let lists = first.list(1, &[ALICE], None) + &second.list(1, &[BOB], None);
    for host in [&first, &second].map(Host::new) {
        host.load(&lists);
        for (pki, serial, is_admitted) in
            [(&first, ALICE, false), (&first, BOB, true), (&second, ALICE, true), (&second, BOB, false)]
        {
            assert_eq!(host.admits(&operator(pki, serial, &root)).await, is_admitted, "{serial}");
        }
    }
}

#[tokio::test]
async fn a_replaced_ca_draws_no_warning_and_keeps_its_revocations() {
    let (old, new) = (Pki::new(), Pki::named("the next CA"));
    let host = Host::new(&old);
    host.load(&old.list(6, &[ALICE], None));
    host.trust(&[&old, &new]);
    let files = issue_with_serial(&new, "member/az-a", OWN_SERIAL);
    fs::copy(files.cert, host.config.tls.cert.as_ref().unwrap()).unwrap();
    fs::copy(files.key, host.config.tls.key.as_ref().unwrap()).unwrap();
    host.trust(&[&new]);
    host.load(&new.list(1, &[], None));

    let new_host = Host::new(&new);
    assert_eq!(new_host.fetch(&host), []);
    assert_eq!(new_host.unverified_of(&host), None);
    host.trust(&[&old, &new]);
    assert!(!host.admits(&operator(&old, ALICE, &new)).await);
}

#[tokio::test]
async fn the_lists_that_an_earlier_release_has_kept_stay_in_force() {
    let pki = Pki::new();
    let mut host = Host::new(&pki);
    host.load(&pki.list(10, &[ALICE], None));
    host.save();
    host.config.tls.crl = None;
    let earlier = host.config.data_dir.join("revocation-lists.pem");
    fs::write(&earlier, pki.list(11, &[BOB], None)).unwrap();
    host.restart().unwrap();

    // The next save takes the list over, so that the earlier file is no longer needed.
    host.save();
    fs::remove_file(earlier).unwrap();
    host.restart().unwrap();
    for serial in [ALICE, BOB] {
        assert!(!host.admits(&operator(&pki, serial, &pki)).await, "{serial}");
    }
}

/// As text, 10 would sort before 9.
#[test]
fn the_list_with_the_higher_number_replaces_an_equal_one() {
    let pki = Pki::new();
    let host = Host::new(&pki);
    for number in [9, 10, 8] {
        host.load(&pki.list(number, &[ALICE], None));
    }
    host.save();
    let numbers = Vec::from_iter(kept_lists(&host.config.data_dir).into_iter().map(|list| list.number));
    assert_eq!(numbers, [Some(10)]);
}

#[test]
fn a_certificate_that_a_kept_list_revokes_is_not_loaded() {
    let pki = Pki::new();
    let mut host = Host::new(&pki);
    host.take(der(&pki.list(10, &[OWN_SERIAL], None)));
    host.save();
    for error in [host.credentials.reload().unwrap_err(), host.restart().unwrap_err()] {
        assert!(error.to_string().ends_with("is refused by every member: it is revoked"), "{error}");
    }
    let files = issue_with_serial(&pki, "member/az-a", 11);
    (host.config.tls.cert, host.config.tls.key) = (Some(files.cert), Some(files.key));
    host.restart().unwrap();
}

#[tokio::test]
async fn damage_in_the_data_directory_prevents_no_start() {
    let pki = Pki::new();
    let mut host = Host::new(&pki);
    let [alice, bob] = [ALICE, BOB].map(|serial| operator(&pki, serial, &pki));
    let forged = Pki::new().list(10, &[ALICE], None);
    let sound = pki.list(9, &[BOB], None);
    for content in [
        format!("\0\u{ff}\n{sound}"),
        format!("{sound}{}", &forged[..forged.len() / 2]),
        forged.replace('A', "?") + &sound,
        forged.clone() + &sound,
    ] {
        fs::write(host.config.data_dir.join("revocation-history.pem"), &content).unwrap();
        host.restart().unwrap();
        assert!(host.admits(&alice).await && !host.admits(&bob).await, "{content}");
    }
}
