//! Revocation lists that come from another member, or from the data directory.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::sync::Arc;

use rustls::pki_types::CertificateRevocationListDer;
use rustls::pki_types::pem::PemObject as _;
use vipd_api::proto::ListVersion;
use vipd_config::Config;
use vipd_transport::tls::{Credentials, Files, ListError, LoadError, Port, Transport, kept_lists};

use crate::handshake::{meet, member, member_a, name};
use crate::pki::Pki;
use crate::revoked::{issue_with_serial, with_crl};

const OWN_SERIAL: u64 = 10;
const ALICE: u64 = 13;

/// az-a, whose `tls.crl` has the number 5 and revokes nothing.
struct Host {
    pki: Pki,
    config: Config,
    credentials: Arc<Credentials>,
    alice: Arc<Credentials>,
}

impl Host {
    fn new() -> Self {
        let pki = Pki::new();
        pki.write_list("crl.pem", 5, &[], 30);
        let Files { ca, cert, key, crl } = with_crl(&pki, issue_with_serial(&pki, "member/az-a", OWN_SERIAL));
        let mut config = crate::member::config(&pki.path(""), "");
        (config.tls.ca, config.tls.cert, config.tls.key, config.tls.crl) =
            (Some(ca), Some(cert), Some(key), crl);
        fs::create_dir(&config.data_dir).unwrap();
        let alice =
            Arc::new(Credentials::of_person(issue_with_serial(&pki, "operator/alice", ALICE)).unwrap());
        Self { credentials: start(&config).unwrap(), pki, config, alice }
    }

    fn take(&self, der: Vec<u8>) -> Result<(), ListError> {
        self.credentials.take_list(&name("az-b"), &self.version(1000), der)
    }

    fn version(&self, number: u64) -> ListVersion {
        ListVersion { number: number.to_string(), ..self.credentials.list_versions().remove(0) }
    }

    fn restart(&mut self) -> Result<(), LoadError> {
        self.credentials = start(&self.config)?;
        Ok(())
    }

    fn save(&self) {
        fs::write(kept_lists(&self.config.data_dir), self.credentials.lists_to_keep()).unwrap();
    }

    async fn admits_alice(&self) -> bool {
        meet(&self.credentials, Port::Operators, Arc::clone(&self.alice), member_a()).await.1.is_ok()
    }
}

fn start(config: &Config) -> Result<Arc<Credentials>, LoadError> {
    Ok(Arc::clone(Transport::of_member(config)?.credentials().unwrap()))
}

fn list(pki: &Pki, number: u64, serials: &[u64]) -> Vec<u8> {
    CertificateRevocationListDer::from_pem_file(pki.write_list("other.pem", number, serials, 30))
        .unwrap()
        .to_vec()
}

#[tokio::test]
async fn a_newer_list_outlasts_an_older_file_and_a_restart() {
    let mut host = Host::new();
    assert!(host.admits_alice().await);
    // As text, 10 would sort before 5.
    host.take(list(&host.pki, 10, &[ALICE])).unwrap();
    assert!(!host.admits_alice().await);
    assert_eq!(host.take(list(&host.pki, 9, &[])), Err(ListError::NotNewer));
    host.credentials.reload().unwrap();
    assert!(!host.admits_alice().await, "the file is older");
    host.save();
    host.restart().unwrap();
    assert!(!host.admits_alice().await, "the data directory has the list");
    host.config.tls.crl = None;
    host.restart().unwrap();
    assert!(!host.admits_alice().await, "a member without tls.crl uses the list too");
}

#[tokio::test]
async fn a_newer_file_replaces_a_kept_list() {
    let mut host = Host::new();
    host.take(list(&host.pki, 10, &[])).unwrap();
    host.save();
    host.pki.write_list("crl.pem", 11, &[ALICE], 30);
    host.restart().unwrap();
    assert!(!host.admits_alice().await);
}

#[tokio::test]
async fn a_forged_damaged_or_oversized_list_changes_nothing() {
    let host = Host::new();
    let before = host.credentials.list_versions();
    let real = list(&host.pki, 10, &[ALICE]);
    let same_name = list(&Pki::new(), 10, &[ALICE]);
    let other_name = list(&Pki::named("another CA"), 10, &[ALICE]);
    let oversized = list(&host.pki, 10, &Vec::from_iter(ALICE..60_000));
    assert_eq!(host.take(same_name), Err(ListError::Untrusted));
    assert_eq!(host.take(other_name), Err(ListError::Untrusted));
    assert_eq!(host.take(oversized), Err(ListError::TooLong));
    assert!(matches!(host.take([&real[..], b"x"].concat()), Err(ListError::Unusable(_))));
    for at in 0..real.len() {
        let mut flipped = real.clone();
        flipped[at] ^= 1;
        assert!(host.take(flipped).is_err(), "byte {at} is flipped");
        assert_eq!(host.take(real[..at].to_vec()), Err(ListError::Garbled));
    }
    assert_eq!(host.credentials.list_versions(), before);
    assert!(host.admits_alice().await);
    host.take(real).unwrap();
}

#[test]
fn one_members_false_list_does_not_hide_the_real_one() {
    let host = Host::new();
    let announced = [host.version(10)];
    let is_missing = |member| host.credentials.missing_list(&name(member), &announced).is_some();
    assert!(host.credentials.missing_list(&name("az-b"), &[host.version(4), host.version(5)]).is_none());
    assert!(is_missing("az-b") && is_missing("az-c"));
    host.credentials.take_list(&name("az-b"), &announced[0], b"garbage".to_vec()).unwrap_err();
    assert!(!is_missing("az-b") && is_missing("az-c"));
}

#[tokio::test]
async fn a_list_is_taken_once_its_ca_is_trusted() {
    let (host, next) = (Host::new(), Pki::named("the next CA"));
    next.revoke(&[ALICE], 30);
    let b = member(&with_crl(&next, next.issue("member/az-b")), "az-b");
    let announced = b.list_versions();
    let take = || host.credentials.take_list(&name("az-b"), &announced[0], b.list(&announced[0].id).unwrap());
    assert_eq!(take(), Err(ListError::Untrusted));

    let own_ca = fs::read(host.pki.path("ca.pem")).unwrap();
    let trust = |cas: &[u8]| {
        fs::write(host.pki.path("ca.pem"), cas).unwrap();
        host.credentials.reload().unwrap();
    };
    trust(&[own_ca.clone(), fs::read(next.path("ca.pem")).unwrap()].concat());
    assert!(host.credentials.missing_list(&name("az-b"), &announced).is_some());
    take().unwrap();
    assert!(host.admits_alice().await, "the same serial number of another CA");
    assert_eq!(host.credentials.list_versions().len(), 2);
    trust(&own_ca);
    assert_eq!(host.credentials.list_versions().len(), 1);
}

/// Some PKIs keep a CA's name when they replace its key. TLS would apply the old key's list to the new key's certificates.
#[tokio::test]
async fn a_kept_list_locks_out_no_ca_of_the_same_name() {
    let (mut host, namesake) = (Host::new(), Pki::new());
    host.save();
    host.config.tls.crl = None;
    let both =
        [host.pki.path("ca.pem"), namesake.path("ca.pem")].map(|path| fs::read(path).unwrap()).concat();
    fs::write(host.pki.path("ca.pem"), &both).unwrap();
    fs::write(namesake.path("ca.pem"), &both).unwrap();
    host.restart().unwrap();
    host.alice = Arc::new(Credentials::of_person(namesake.issue("operator/alice")).unwrap());
    assert!(host.admits_alice().await);
}

#[test]
fn a_certificate_that_a_kept_list_revokes_is_not_loaded() {
    let mut host = Host::new();
    host.take(list(&host.pki, 10, &[OWN_SERIAL])).unwrap();
    host.save();
    for error in [host.credentials.reload().unwrap_err(), host.restart().unwrap_err()] {
        assert!(error.to_string().ends_with("is refused by every member: it is revoked"), "{error}");
    }
    issue_with_serial(&host.pki, "member/az-a", 11);
    host.restart().unwrap();
}

#[tokio::test]
async fn a_damaged_file_in_the_data_directory_prevents_no_start() {
    let mut host = Host::new();
    let forged = fs::read(Pki::new().write_list("crl.pem", 10, &[ALICE], 30)).unwrap();
    for content in [&b"\0\xff"[..], &forged[..forged.len() / 2], &forged] {
        fs::write(kept_lists(&host.config.data_dir), content).unwrap();
        host.restart().unwrap();
        assert!(host.admits_alice().await);
    }
}
