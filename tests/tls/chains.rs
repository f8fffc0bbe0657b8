//! Chains and files as a company's CA delivers them. vipd either accepts them or names the real problem.

use std::fs;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType,
};
use time::{Duration, OffsetDateTime};
use vipd_transport::tls::{TlsCredentials, TlsFilePaths};

use crate::pki::chmod;

/// A root CA, an intermediate CA and a member, in PEM.
struct Chain {
    root: String,
    intermediate: String,
    member: String,
    key: String,
}

#[allow(clippy::unwrap_used, reason = "only the tests below call it")]
impl Chain {
    fn new(change_intermediate: impl Fn(&mut CertificateParams)) -> Self {
        let named = |name: &str, is_ca| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = is_ca;
            (params, KeyPair::generate().unwrap())
        };
        let ca = || IsCa::Ca(BasicConstraints::Unconstrained);
        let (params, key) = named("root", ca());
        let root = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        let (mut params, key) = named("issuing", ca());
        change_intermediate(&mut params);
        let intermediate = params.signed_by(&key, &issuer).unwrap().pem();
        let issuer = Issuer::new(params, key);
        let (mut params, key) = named("az-a", IsCa::NoCa);
        params.subject_alt_names = vec![SanType::URI("spiffe://edge/member/az-a".try_into().unwrap())];
        let member = params.signed_by(&key, &issuer).unwrap().pem();
        Self { root, intermediate, member, key: key.serialize_pem() }
    }
}

/// Loads these files as the credentials of az-a. An error contains its cause and the suggested next step.
#[allow(clippy::unwrap_used, reason = "only the tests below call it")]
fn load(ca: &str, certificates: &[&str], key: &str) -> Result<(), String> {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.path().join(name);
        fs::write(&path, text).unwrap();
        chmod(&path, 0o600);
        path
    };
    let files = TlsFilePaths {
        ca: write("ca", ca),
        cert: write("cert", &certificates.concat()),
        key: write("key", key),
        crl: None,
    };
    let loaded = TlsCredentials::of_member(files, &"edge".parse().unwrap(), &"az-a".parse().unwrap());
    loaded.map(drop).map_err(|error| format!("{error}; {}", error.next()))
}

#[track_caller]
fn assert_refused(loaded: Result<(), String>, words: &str) {
    assert!(loaded.as_ref().is_err_and(|error| error.contains(words)), "no {words:?} in {loaded:?}");
}

#[test]
fn a_chain_is_accepted_in_any_order() {
    let Chain { root, intermediate, member, key } = &Chain::new(|_| {});
    for order in [[member, intermediate, root], [root, intermediate, member], [intermediate, member, root]] {
        assert_eq!(load(root, &order.map(String::as_str), key), Ok(()));
    }
}

#[test]
fn a_missing_intermediate_is_named() {
    let Chain { root, member, key, .. } = &Chain::new(|_| {});
    assert_refused(
        load(root, &[member], key),
        "an intermediate certificate is missing: neither file has \"CN=issuing\"",
    );
}

#[test]
fn a_flawed_intermediate_is_named() {
    let load_with = |change: fn(&mut CertificateParams)| {
        let Chain { root, intermediate, member, key } = &Chain::new(change);
        load(root, &[member, intermediate], key)
    };
    let expired = load_with(|ca| ca.not_after = OffsetDateTime::now_utc() - Duration::days(1));
    assert_refused(expired, "the CA \"CN=issuing\", which expired");
    let for_servers = load_with(|ca| ca.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
    assert_refused(
        for_servers,
        "\"CN=issuing\" is for another purpose: its extended key usage lacks clientAuth",
    );
    assert_refused(
        load_with(|ca| ca.is_ca = IsCa::ExplicitNoCa),
        "\"CN=issuing\" has issued a certificate, but",
    );
}

/// The certificates are stored files, because rcgen cannot create them. Each file has a root CA, followed by the
/// certificate and the key of az-a.
#[test]
fn an_unsupported_algorithm_is_named() {
    for (file, words) in [
        (include_str!("chains/key-p521.pem"), "the key of \"CN=az-a\" is on the curve P-521"),
        (include_str!("chains/ca-p521.pem"), "the key of \"CN=root\" is on the curve P-521"),
        (include_str!("chains/ca-rsa1024.pem"), "the key of \"CN=root\" is RSA with 1024 bits"),
        (include_str!("chains/sha1.pem"), "\"CN=az-a\" is signed with ECDSA and SHA-1"),
    ] {
        let (root, member) = file.split_once("\n\n").unwrap();
        assert_refused(load(root, &[member], member), words);
    }
}
