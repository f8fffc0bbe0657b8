//! `vipctl certs`: what it makes is what vipd takes, and nothing is written over.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Output;

use vipd_transport::tls::{TlsCredentials, TlsFilePaths};

use crate::{code, json, text, vipctl};

async fn certs(dir: &Path, arguments: &[&str]) -> Output {
    let dir = dir.to_str().unwrap();
    vipctl(&[], &[&["certs"], arguments, &["--dir", dir]].concat()).await
}

async fn made(dir: &Path, arguments: &[&str]) -> serde_json::Value {
    let output = certs(dir, &[arguments, &["-o", "json"]].concat()).await;
    assert_eq!(code(output.status), 0, "{arguments:?}: {}", text(&output.stdout));
    json(&output)
}

fn mode(path: &Path) -> u32 {
    std::fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn files(dir: &Path, stem: &str) -> TlsFilePaths {
    let file = |end: &str| dir.join(format!("{stem}.{end}"));
    TlsFilePaths { ca: dir.join("ca.pem"), cert: file("pem"), key: file("key"), crl: None }
}

/// Nothing listens at the endpoint, so the warning also has to come before an error.
#[tokio::test]
async fn a_user_is_warned_in_the_last_14_days_of_their_certificate() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    made(dir, &["init", "--cluster", "edge"]).await;
    for (role, days, is_warned) in [("operator", "15", false), ("viewer", "14", true)] {
        made(dir, &["issue", role, "alice", "--days", days]).await;
        let TlsFilePaths { ca, cert, key, .. } = files(dir, &format!("{role}-alice"));
        let [ca, cert, key] = [&ca, &cert, &key].map(|path| path.to_str().unwrap());
        let endpoint =
            format!("https://{}", std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap());
        let arguments =
            ["--endpoint", &endpoint, "--ca", ca, "--cert", cert, "--key", key, "-o", "json", "status"];
        let output = vipctl(&[], &arguments).await;
        assert!(json(&output)["error"].is_object());
        let said = text(&output.stderr);
        assert_eq!(
            said.matches("your certificate ends in 13 days").count(),
            usize::from(is_warned),
            "{said}"
        );
        assert_eq!(said.contains(&format!("vipctl certs issue {role} alice")), is_warned, "{said}");
    }
}

#[tokio::test]
async fn a_ca_and_certificates_that_vipd_takes() {
    let temp = tempfile::tempdir().unwrap();
    let dir = &temp.path().join("pki");
    let ca = made(dir, &["init", "--cluster", "edge"]).await;
    assert_eq!((&ca["cluster"], &ca["days"]), (&"edge".into(), &3649.into()), "{ca}");
    assert_eq!((mode(dir), mode(&dir.join("ca.key")), mode(&dir.join("ca.pem"))), (0o700, 0o600, 0o644));

    let issued = made(dir, &["issue", "member", "az-a"]).await;
    assert_eq!(issued["identity"], "spiffe://edge/member/az-a", "{issued}");
    assert_eq!((&issued["role"], &issued["days"]), (&"member".into(), &3649.into()), "{issued}");
    assert_eq!((mode(&dir.join("az-a.key")), mode(&dir.join("az-a.pem"))), (0o600, 0o644));
    let (edge, az_a) = ("edge".parse().unwrap(), "az-a".parse().unwrap());
    assert!(TlsCredentials::of_member(files(dir, "az-a"), &edge, &az_a).is_ok());

    for role in ["operator", "viewer"] {
        made(dir, &["issue", role, "alice", "--days", "7"]).await;
        let person = TlsCredentials::of_person(files(dir, &format!("{role}-alice"))).unwrap();
        assert_eq!(person.identity().to_string(), format!("spiffe://edge/{role}/alice"));
    }
    assert_eq!(made(dir, &["issue", "operator", "bob"]).await["days"], 89);
    // No longer than the CA.
    let issued = made(dir, &["issue", "member", "az-b", "--days", "3650"]).await;
    assert_eq!(issued["days"], 3649, "{issued}");

    let show = ["ca.pem", "az-a.pem", "operator-alice.pem"].map(|f| dir.join(f).display().to_string());
    let show: Vec<&str> = show.iter().map(String::as_str).collect();
    let output = vipctl(&[], &[&["certs", "show", "-o", "json"], show.as_slice()].concat()).await;
    let all = json(&output);
    assert_eq!(
        (&all[0]["ca"], &all[0]["cluster"], &all[0]["identity"]),
        (&true.into(), &"edge".into(), &().into())
    );
    assert_eq!(
        (&all[1]["name"], &all[1]["role"], &all[1]["days"]),
        (&"az-a".into(), &"member".into(), &3649.into())
    );
    assert!(all[2]["issuer"].as_str().unwrap().starts_with("CN=vipd CA of edge (20"), "{all}");
    let output = vipctl(&[], &[&["certs", "show"], show.as_slice()].concat()).await;
    let words = text(&output.stdout);
    for expected in ["the CA of edge", "spiffe://edge/member/az-a", "spiffe://edge/operator/alice", "3649"] {
        assert!(words.contains(expected), "{expected} in {words}");
    }
}

/// A revocation list names its CA by this name alone: with two of one name, either would pass for the other's.
#[tokio::test]
async fn two_cas_of_one_day_have_names_of_their_own() {
    let temp = tempfile::tempdir().unwrap();
    let mut names = Vec::new();
    for dir in ["old", "new"].map(|name| temp.path().join(name)) {
        made(&dir, &["init", "--cluster", "edge"]).await;
        made(&dir, &["issue", "member", "az-a"]).await;
        let file = dir.join("az-a.pem").display().to_string();
        let shown = json(&vipctl(&[], &["certs", "show", "-o", "json", &file]).await);
        names.push(shown[0]["issuer"].as_str().unwrap().to_owned());
    }
    assert_ne!(names[0], names[1]);
}

#[tokio::test]
async fn nothing_is_written_over_and_every_error_has_a_next_step() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let refused = |output: Output, exit: i32, word: &str| {
        assert_eq!(code(output.status), exit, "{word}");
        let error = json(&output)["error"].clone();
        assert!(error["cause"].as_str().unwrap().contains(word), "{word} in {error}");
        assert!(!error["next"].as_str().unwrap().is_empty());
    };
    let run = async |arguments: &[&str]| certs(dir, &[arguments, &["-o", "json"]].concat()).await;
    refused(run(&["issue", "member", "az-a"]).await, 2, "ca.pem");
    made(dir, &["init", "--cluster", "edge"]).await;
    let key = std::fs::read(dir.join("ca.key")).unwrap();
    refused(run(&["init", "--cluster", "edge"]).await, 4, "is there already");
    assert_eq!(std::fs::read(dir.join("ca.key")).unwrap(), key);

    made(dir, &["issue", "member", "az-a"]).await;
    let before = std::fs::read(dir.join("az-a.pem")).unwrap();
    refused(run(&["issue", "member", "az-a"]).await, 4, "is there already");
    // One of the two is enough.
    std::fs::remove_file(dir.join("az-a.key")).unwrap();
    refused(run(&["issue", "member", "az-a"]).await, 4, "az-a.pem is there already");
    assert!(!dir.join("az-a.key").exists());
    assert_eq!(std::fs::read(dir.join("az-a.pem")).unwrap(), before);
    // Not even what a link points at.
    std::os::unix::fs::symlink(dir.join("nowhere"), dir.join("az-b.key")).unwrap();
    refused(run(&["issue", "member", "az-b"]).await, 4, "az-b.key is there already");

    refused(run(&["issue", "member", "az-c", "--cluster", "other"]).await, 4, "is the CA of edge");
    // A folder that is missing is made; one below a file cannot be.
    let (new, below) =
        (dir.join("new").display().to_string(), dir.join("az-a.pem/new").display().to_string());
    made(dir, &["issue", "member", "az-a", "--out", &new]).await;
    assert!(dir.join("new/az-a.key").exists());
    refused(run(&["issue", "member", "az-c", "--out", &below]).await, 1, "az-a.pem/new cannot be made");
    refused(run(&["issue", "member", "AZ C"]).await, 2, "is not a name");
    refused(run(&["issue", "king", "az-c"]).await, 2, "king");
    std::fs::remove_file(dir.join("ca.key")).unwrap();
    refused(run(&["issue", "member", "az-c"]).await, 2, "ca.key");
    let missing = dir.join("none.pem").display().to_string();
    refused(vipctl(&[], &["certs", "show", "-o", "json", &missing]).await, 2, "none.pem");
    let other = dir.join("az-b.key").display().to_string();
    std::fs::write(dir.join("nowhere"), "no PEM").unwrap();
    refused(vipctl(&[], &["certs", "show", "-o", "json", &other]).await, 1, "no certificate");
}

#[tokio::test]
async fn what_is_taken_back_stands_in_one_list_that_vipd_takes() {
    let temp = tempfile::tempdir().unwrap();
    let dir = &temp.path().join("pki");
    made(dir, &["init", "--cluster", "edge"]).await;
    for (role, name) in [("member", "az-a"), ("member", "az-b"), ("member", "az-c"), ("operator", "alice")] {
        made(dir, &["issue", role, name]).await;
    }
    let file = |name: &str| dir.join(name).display().to_string();
    assert_eq!(made(dir, &["revoke"]).await["certificates"], 0, "a list to begin with");
    let list = made(dir, &["revoke", &file("operator-alice.pem")]).await;
    assert_eq!(list["revoked"], serde_json::json!(["spiffe://edge/operator/alice"]), "{list}");
    assert_eq!((&list["certificates"], mode(&dir.join("crl.pem"))), (&1.into(), 0o644));
    // Again, and another: the list keeps what it has, once.
    let list = made(dir, &["revoke", &file("operator-alice.pem"), &file("az-b.pem")]).await;
    assert_eq!(list["certificates"], 2, "{list}");
    let revoked = vipd_transport::tls::revoked(&std::fs::read(dir.join("crl.pem")).unwrap()).unwrap();
    let serial = |name: &str| {
        vipd_transport::tls::describe(&std::fs::read(dir.join(name)).unwrap()).unwrap().remove(0).serial_bytes
    };
    let serials: Vec<_> = revoked.iter().map(|one| one.serial.clone()).collect();
    assert_eq!(serials, [serial("operator-alice.pem"), serial("az-b.pem")]);

    let load = |name: &str| {
        let files = TlsFilePaths { crl: Some(dir.join("crl.pem")), ..files(dir, name) };
        TlsCredentials::of_member(files, &"edge".parse().unwrap(), &name.parse().unwrap())
    };
    assert!(load("az-a").is_ok() && load("az-c").is_ok());
    assert!(load("az-b").unwrap_err().to_string().contains("it is revoked"));

    let refused = async |arguments: &[&str], exit: i32, word: &str| {
        let output = certs(dir, &[arguments, &["-o", "json"]].concat()).await;
        assert_eq!(code(output.status), exit, "{word}");
        assert!(json(&output)["error"]["cause"].as_str().unwrap().contains(word), "{word}");
    };
    refused(&["revoke", &file("ca.pem")], 2, "is a CA's certificate").await;
    refused(&["revoke", &file("none.pem")], 2, "none.pem").await;
    // What the list has may not be lost by a list that cannot be read.
    std::fs::write(dir.join("crl.pem"), "x").unwrap();
    assert!(
        json(&certs(dir, &["revoke", "-o", "json"]).await)["warnings"].to_string().contains("was garbled")
    );
    assert!(load("az-b").unwrap_err().to_string().contains("it is revoked"), "the record has the revocation");
    std::fs::remove_file(dir.join("issued.list")).unwrap();
    std::fs::write(dir.join("crl.pem"), "x").unwrap();
    refused(&["revoke", &file("az-c.pem")], 4, "crl.pem").await;
    assert_eq!(std::fs::read(dir.join("crl.pem")).unwrap(), b"x");
}

#[tokio::test]
async fn a_name_revokes_every_certificate_of_its_holder() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, elsewhere) = (&temp.path().join("pki"), temp.path().join("elsewhere").display().to_string());
    made(dir, &["init", "--cluster", "edge"]).await;
    made(dir, &["issue", "operator", "alice"]).await;
    made(dir, &["issue", "operator", "alice", "--out", &elsewhere]).await;
    made(dir, &["issue", "viewer", "alice"]).await;
    let list = made(dir, &["revoke", dir.join("operator-alice.pem").to_str().unwrap()]).await;
    assert!(list["warnings"].to_string().contains("vipctl certs revoke operator alice"), "{list}");

    let list = made(dir, &["revoke", "operator", "alice"]).await;
    assert_eq!((&list["certificates"], &list["warnings"]), (&2.into(), &serde_json::json!([])), "{list}");
    let copy = std::fs::read(format!("{elsewhere}/operator-alice.pem")).unwrap();
    let serial = vipd_transport::tls::describe(&copy).unwrap().remove(0).serial_bytes;
    let revoked = vipd_transport::tls::revoked(&std::fs::read(dir.join("crl.pem")).unwrap()).unwrap();
    assert!(revoked.iter().any(|one| one.serial == serial));

    let output = certs(dir, &["revoke", "operator", "alcie"]).await;
    assert!(code(output.status) == 2 && text(&output.stderr).contains("operator alice, viewer alice"));
}
