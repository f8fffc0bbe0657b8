//! Which certificates `init` revokes when a host leaves, and which bundles carry that list.

use vipd_transport::tls::{describe, describe_lists, revoked};

use super::changes::{AZ_C, AZ_D};
use super::*;

fn revokes(list: &str, bundle: &InstallBundle) -> bool {
    let serial = &describe(bundle.cert.as_ref().unwrap().as_bytes()).unwrap()[0].serial_bytes;
    revoked(list.as_bytes()).unwrap().iter().any(|one| one.serial == *serial)
}

fn number(list: &str) -> u64 {
    describe_lists(list.as_bytes()).unwrap()[0].number.unwrap()
}

impl Machine {
    /// Returns true if the list in the bundle of `carrier` revokes the certificate in `bundle`.
    fn revokes(&self, carrier: &str, bundle: &InstallBundle) -> bool {
        revokes(&self.bundle(carrier).crl, bundle)
    }
}

#[tokio::test]
async fn a_removed_member_loses_all_its_certificates() {
    let machine = Machine::with_group().await;
    let (first, staying) = (machine.bundle("az-c"), machine.bundle("az-a"));
    machine.init(&[&["az-d=10.0.4.10", "--offline", "--renew"]]).await;
    let second = machine.bundle("az-c");
    let page = machine.edit_and_init(&format!("[[members]]\n{AZ_C}:7400\""), "").await;
    for carrier in ["az-a", "az-b", "az-d"] {
        assert!(machine.revokes(carrier, &first) && machine.revokes(carrier, &second), "{carrier}");
        assert!(!machine.revokes(carrier, &staying), "az-a may still use its first certificate");
    }
    assert_eq!(page["revoked"], json!(["az-c"]));
}

#[tokio::test]
async fn a_successor_does_not_bring_the_list_in() {
    for (successor, entry) in [("az-d", AZ_D), ("az-c", "name = \"az-c\"\npeer = \"10.0.3.11")] {
        let machine = Machine::with_group().await;
        let old = machine.bundle("az-c");
        machine.plan(AZ_C, entry).await;
        let installed = machine.bundle(successor);
        // `init` may run again after any of the steps.
        for step in [":", "sh edge/aws.sh", ":"] {
            let joining = machine.bundle(successor).joining_crl.expect(successor);
            assert!(machine.revokes("az-a", &old) && !revokes(&joining, &old), "{successor}");
            assert!(number(&joining) < number(&old.crl));
            machine.shell(step);
            machine.plan("", "").await;
            assert!(!machine.revokes("az-a", &installed), "{successor} may be using that certificate");
        }
    }
}

/// The members were revoked by an earlier run, or by the operator.
#[tokio::test]
async fn a_joining_host_starts_without_revoked_members() {
    for is_removed in [true, false] {
        let machine = Machine::with_group().await;
        machine.init(&[&["az-d=10.0.4.10", "--offline"]]).await;
        let old = machine.bundle("az-c");
        if is_removed {
            machine.plan(&format!("[[members]]\n{AZ_C}:7400\""), "").await;
        } else {
            machine.shell(&format!("{} certs revoke member az-c --dir edge", env!("CARGO_BIN_EXE_vipctl")));
        }
        machine.init_without_steps(&[&["az-e=10.0.5.10", "--offline"]]).await;
        assert!(machine.revokes("az-e", &old));
        assert!(!revokes(&machine.bundle("az-e").joining_crl.unwrap(), &old));
    }
}

#[tokio::test]
async fn a_lost_list_is_not_replaced_by_a_newer_empty_one() {
    let machine = Machine::with_group().await;
    machine.vipctl("certs issue operator carol --dir edge --out keys");
    machine.vipctl("certs revoke operator carol --dir edge");
    machine.plan("", "").await;
    let before = number(&machine.bundle("az-a").crl);
    let entries = || revoked(machine.bundle("az-a").crl.as_bytes()).unwrap().len();
    machine.shell("rm edge/crl.pem");
    machine.plan("", "").await;
    assert_eq!(entries(), 1, "the record has the revocation");

    machine.shell("rm edge/crl.pem; sed -i /^#revoked/d edge/issued.list");
    machine.plan("", "").await;
    assert!(number(&machine.bundle("az-a").crl) < before);
}

#[tokio::test]
async fn a_certificate_that_is_not_at_hand_gets_a_warning() {
    let machine = Machine::with_group().await;
    machine.shell("rm -r edge/issued edge/issued.list edge/*.bundle");
    let page = machine.edit_and_init(AZ_C, AZ_D).await;
    assert!(page["revoked"].is_null(), "{page}");
    assert!(page["warnings"].to_string().contains("the key on 10.0.3.10 stays valid"), "{page}");
}
