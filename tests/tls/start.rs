//! vipd's own words about its three files, at `--check` and at the start.

use std::process::Command;

use vipd_transport::tls::TlsFilePaths;

use crate::pki::{Kind, Pki, chmod, expired};

const FILE: &str = r#"
cluster = "edge"
member = "az-a"
peer.listen = "127.0.0.1:7400"
vip.addresses = ["192.168.77.10/32"]
aws.route_tables = ["rtb-0a"]
[[members]]
name = "az-a"
peer = "127.0.0.1:7400"
[tls]
"#;

/// Exit code, standard output and standard error of `vipd --check`, and of `vipd`.
fn run(files: &TlsFilePaths) -> [(i32, String); 2] {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vipd.toml");
    let TlsFilePaths { ca, cert, key, .. } = files;
    let data = dir.path().join("data");
    // A data directory that cannot be made: whoever gets so far has taken the certificates.
    std::fs::write(&data, "").unwrap();
    let text = format!("data_dir = {data:?}\n{FILE}ca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n");
    std::fs::write(&path, text).unwrap();
    [&["--check"][..], &[]].map(|arguments| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
        let output = command.arg("--config").arg(&path).args(arguments).output().unwrap();
        let said = [output.stdout, output.stderr].map(|b| String::from_utf8_lossy(&b).into_owned());
        (output.status.code().unwrap(), said.concat())
    })
}

#[test]
fn fault_63_vipd_does_not_start_and_says_why() {
    let pki = Pki::new();
    let (mine, other) = (pki.issue("member/az-a"), pki.issue("member/az-b"));
    let another = Pki::named("another");
    let exposed = pki.issue_as("exposed", "member/az-a", &Kind::default());
    chmod(&exposed.key, 0o604);
    for (files, words) in [
        (TlsFilePaths { key: other.key.clone(), ..mine.clone() }, "is not the key of the certificate"),
        (pki.issue_as("old", "member/az-a", &expired()), "has been over for"),
        (other, "is spiffe://edge/member/az-b, and this is spiffe://edge/member/az-a"),
        (TlsFilePaths { ca: another.path("ca.pem"), ..mine.clone() }, "was not issued by the CA"),
        (exposed, "mode 0604: everybody on this host can read it"),
    ] {
        for (code, said) in run(&files) {
            assert_eq!(code, 2, "{said}");
            assert!(said.contains(words), "no {words:?} in {said}");
            assert!(said.contains("next:") || said.contains("help:"), "{said}");
        }
    }
}

#[test]
fn fault_63_a_certificate_that_ends_soon_is_warned_of() {
    let pki = Pki::new();
    for (days, words) in [
        (200, None),
        (25, Some("ends in 24 days")),
        (3, Some("ends in 2 days")),
        (1, Some("ends in 23 hours")),
    ] {
        let kind = Kind { days: (-300, days), ..Kind::default() };
        let [(code, said), _] = run(&pki.issue_as(&format!("in-{days}"), "member/az-a", &kind));
        assert_eq!(code, 0, "{said}");
        match words {
            Some(words) => {
                assert!(said.contains(words) && said.contains("vipctl certs issue"), "{words}: {said}");
            }
            None => assert!(!said.contains("certificate"), "{said}"),
        }
    }
    // One that lives a day is fresh in its first hours.
    let kind = Kind { days: (0, 1), ..Kind::default() };
    let [(code, said), _] = run(&pki.issue_as("a-day", "member/az-a", &kind));
    assert!(code == 0 && !said.contains("certificate"), "{said}");
}

/// As `openssl req -x509` makes it on each host.
#[test]
fn a_ca_certificate_in_place_of_a_members_is_named_as_one() {
    let pki = Pki::new();
    let mine = pki.issue("member/az-a");
    for (code, said) in run(&TlsFilePaths { cert: pki.path("ca.pem"), ..mine }) {
        assert_eq!(code, 2, "{said}");
        assert!(said.contains("ca.pem is a CA certificate"), "{said}");
        assert!(
            said.contains("next: issue a certificate for this member: vipctl certs issue member"),
            "{said}"
        );
    }
}

/// `cat old.pem new.pem`, where the first has no newline at its end.
#[test]
fn both_cas_of_a_joined_file_count() {
    let (old, new) = (Pki::named("the old CA"), Pki::named("the new CA"));
    let read = |pki: &Pki| std::fs::read_to_string(pki.path("ca.pem")).unwrap();
    let both = old.path("both.pem");
    std::fs::write(&both, format!("{}{}", read(&old).trim_end(), read(&new))).unwrap();
    for pki in [&old, &new] {
        let [(code, said), _] = run(&TlsFilePaths { ca: both.clone(), ..pki.issue("member/az-a") });
        assert_eq!(code, 0, "{said}");
    }
}

/// `vipd --check | head -1`, and a full disk behind the redirection.
#[test]
fn check_ends_quietly_where_its_reader_has_gone_and_says_that_a_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vipd.toml");
    std::fs::write(&path, FILE.replace("[tls]", "[tls]\ninsecure = true")).unwrap();
    let check = |out: std::process::Stdio| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_vipd"));
        let output = command.arg("--check").arg("--config").arg(&path).stdout(out).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    assert_eq!(check(writer.into()), (Some(0), String::new()));
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let (code, said) = check(full.into());
    assert!(code == Some(1) && said.starts_with("error: the result cannot be written"), "{code:?}: {said}");
}
