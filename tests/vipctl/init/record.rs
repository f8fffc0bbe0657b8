//! `issued.list`, from which `init` and `certs revoke` know the certificates.

use vipd_transport::tls::describe;

use super::changes::{AZ_C, AZ_D};
use super::*;

impl Machine {
    fn serial(&self, member: &str) -> String {
        describe(self.bundle(member).cert.unwrap().as_bytes()).unwrap().remove(0).serial
    }

    /// Replaces az-c, and returns the serial numbers that `init` says it has revoked.
    async fn revoked_with_az_c(&self) -> Vec<String> {
        let page = self.edit_and_init(AZ_C, AZ_D).await;
        let revoked = page["revoked_certificates"].as_array().unwrap();
        revoked.iter().map(|one| one["serial"].as_str().unwrap().to_owned()).collect()
    }
}

/// `git commit -a` takes only the files that the first commit had.
#[tokio::test]
async fn the_files_of_the_first_run_know_every_later_certificate() {
    let machine = Machine::with_group().await;
    machine.shell("find edge -type f ! -name '*.bundle' >tracked");
    let first = machine.serial("az-c");
    machine.vipctl("init --offline --renew az-c");
    machine.vipctl("certs issue operator alice --dir edge");
    let second = machine.serial("az-c");
    machine.shell("find edge -type f | grep -vxFf tracked | xargs rm");
    assert!(machine.vipctl("certs revoke operator alice --dir edge").contains("revoked 1 of"));
    assert_eq!(machine.revoked_with_az_c().await, [first, second]);
}

#[tokio::test]
async fn each_revoked_certificate_is_printed_with_its_date() {
    let machine = Machine::with_group().await;
    let old = describe(machine.bundle("az-c").cert.unwrap().as_bytes()).unwrap().remove(0);
    let said = machine.vipctl("init --offline az-c=10.0.3.11");
    let line = format!("the certificate of az-c, valid from {}, serial {}\n", old.from.rfc3339(), old.serial);
    assert!(said.contains(&line) && said.matches("\nrevoked ").count() == 1, "{said}");
}

#[tokio::test]
async fn a_conflict_in_the_record_keeps_both_sides() {
    let machine = Machine::with_group().await;
    let mut serials = vec![machine.serial("az-c")];
    for _ in 0..2 {
        machine.vipctl("init --offline --renew az-c");
        serials.push(machine.serial("az-c"));
    }
    let record = machine.read("edge/issued.list");
    let lines: Vec<&str> = record.lines().collect();
    let [base @ .., ours, theirs] = &lines[..] else { unreachable!() };
    let merged = [base, &["<<<<<<< HEAD", ours, "=======", theirs, ">>>>>>> main", ""]].concat().join("\r\n");
    std::fs::write(machine.0.path().join("edge/issued.list"), format!("\u{feff}{merged}")).unwrap();
    machine.shell("rm -r edge/issued edge/*.bundle");
    assert_eq!(machine.revoked_with_az_c().await, serials);
    assert!(machine.read("edge/issued.list").starts_with(&record));
}

#[tokio::test]
async fn a_damaged_record_is_refused_with_its_line() {
    let machine = Machine::with_group().await;
    machine.edit("edge/issued.list", "member/az-b ", "member/az-b x");
    let (code, page) = machine.init(&[&["--offline"]]).await;
    assert!(code == 2 && page["error"].to_string().contains("edge/issued.list:3: "), "{page}");
}

#[tokio::test]
async fn a_record_may_be_larger_than_other_files() {
    let machine = Machine::with_group().await;
    let line = "spiffe://edge/viewer/grafana 01 2020-01-01T00:00:00Z 2020-01-02T00:00:00Z CN=a former CA\n";
    let record = machine.read("edge/issued.list") + &line.repeat(20_000);
    std::fs::write(machine.0.path().join("edge/issued.list"), record).unwrap();
    assert!(machine.vipctl("certs revoke member az-c --dir edge").contains("revoked 1 of"));
}

#[tokio::test]
async fn a_certificate_that_a_revocation_has_missed_gets_a_warning() {
    let machine = Machine::with_group().await;
    machine.vipctl("certs issue operator carol --dir edge --out first");
    machine.shell("cp -a edge other");
    assert!(machine.vipctl("certs issue operator carol --dir other --out second").contains("commit"));
    assert!(machine.vipctl("certs revoke operator carol --dir edge").contains("\n  valid from 20"));
    machine.vipctl("certs issue operator carol --dir edge --out third");
    let warnings = async || machine.plan("", "").await["warnings"].to_string();
    assert!(!warnings().await.contains("carol"), "a later certificate is meant to be valid");

    // Only the list knows a revocation by 0.12, and it names no holder.
    machine.shell("sed -i /^#revoked/d edge/issued.list");
    machine.shell("tail -n 1 other/issued.list | sed -E 's/ 2[0-9]{3}-/ 2020-/' >>edge/issued.list");
    assert!(warnings().await.contains("run vipctl certs revoke operator carol --dir edge"));
    machine.vipctl("certs revoke operator carol --dir edge");
    assert!(!warnings().await.contains("carol"));
}
