//! The revocation lists in the data directory: when they are read and written, and what a member says about damage.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use vipd_transport::tls::TlsFilePaths;

use crate::host::{Host, OWN_SERIAL, operator};
use crate::pki::Pki;
use crate::revoked::{issue_with_serial, with_damaged_signature};

const BEGIN: &str = "-----BEGIN";

/// Returns a member that has saved three lists, and whose `tls.crl` has only the last one.
fn host_with_history(pki: &Pki) -> Host {
    let host = Host::new(pki);
    for serial in 21..24 {
        host.load(&pki.without_key_id(&pki.list(serial, &[serial], None)));
    }
    host.save();
    host
}

fn warnings_after_start(host: &mut Host, history: &str) -> Vec<String> {
    fs::write(host.history(), history).unwrap();
    host.restart().unwrap();
    host.credentials.start_warnings()
}

#[test]
fn each_kind_of_damage_is_reported_and_repaired() {
    let pki = Pki::new();
    let mut host = host_with_history(&pki);
    let sound = fs::read_to_string(host.history()).unwrap();
    let starts = Vec::from_iter(sound.match_indices(BEGIN).map(|(at, _)| at));
    let without_checksum = &sound[starts[0]..];
    for history in [&sound, without_checksum] {
        assert_eq!(warnings_after_start(&mut host, history), [""; 0]);
        assert_eq!(host.kept_count(), 3);
    }
    for history in [
        String::new(),
        "\0".repeat(sound.len()),
        sound[..starts[0]].to_owned(),
        sound[..starts[1]].to_owned(),
        sound[..starts[1] + 100].to_owned(),
        with_damaged_signature(&sound[..starts[1]]) + &sound[starts[1]..],
        without_checksum[..100].to_owned(),
        without_checksum[100..].to_owned(),
        with_damaged_signature(&pki.list(1, &[OWN_SERIAL], None)),
    ] {
        let warnings = warnings_after_start(&mut host, &history);
        assert!(warnings.concat().contains("revocation-history.pem is damaged"), "{warnings:?}: {history}");
        host.save();
        host.restart().unwrap();
        assert_eq!(host.credentials.start_warnings(), [""; 0], "{history}");
    }
}

#[test]
fn a_missing_history_is_no_damage_but_an_unreadable_one_is() {
    let mut host = Host::new(&Pki::new());
    assert_eq!(host.credentials.start_warnings(), [""; 0]);
    fs::create_dir(host.history()).unwrap();
    host.restart().unwrap();
    assert!(host.credentials.start_warnings().concat().contains("revocation-history.pem cannot be read"));
}

#[test]
fn the_history_is_written_only_if_it_differs() {
    let mut host = host_with_history(&Pki::new());
    let written = host.history().metadata().unwrap().ino();
    host.restart().unwrap();
    host.credentials.reload().unwrap();
    host.save();
    assert_eq!(host.history().metadata().unwrap().ino(), written);
    fs::remove_file(host.history()).unwrap();
    assert_eq!(host.kept_count(), 3);
}

#[tokio::test]
async fn the_check_of_the_next_start_uses_the_lists_in_memory() {
    let pki = Pki::new();
    let host = host_with_history(&pki);
    fs::remove_file(host.history()).unwrap();
    assert!(!host.admits(&operator(&pki, 21, &pki)).await);
    let check = |files: TlsFilePaths| host.credentials.check_start(files, &host.config);
    assert_eq!(check(TlsFilePaths::of(&host.config.tls).unwrap()).unwrap(), host.credentials.validity());
    let error = check(issue_with_serial(&pki, "member/az-a", 21)).unwrap_err();
    assert!(error.to_string().ends_with("it is revoked"), "{error}");
}
