//! Which certificates `init` revokes when a host leaves, and which bundles carry that list.

use vipd_transport::tls::{describe, describe_lists, revoked};

use super::changes::{AZ_C, AZ_D, INSTALLS, short_steps};
use super::*;

impl Machine {
    /// Returns true if the list in the bundle of `carrier` revokes the certificate in `bundle`.
    fn revokes(&self, carrier: &str, bundle: &Bundle) -> bool {
        let serial = &describe(bundle.cert.as_bytes()).unwrap()[0].serial_bytes;
        revoked(self.bundle(carrier).crl.as_bytes()).unwrap().iter().any(|one| one.serial == *serial)
    }

    fn list_number(&self, carrier: &str) -> u64 {
        describe_lists(self.bundle(carrier).crl.as_bytes()).unwrap()[0].number.unwrap()
    }
}

#[tokio::test]
async fn a_removed_member_is_revoked_after_it_has_left() {
    let machine = Machine::with_group().await;
    let (first, staying) = (machine.bundle("az-c"), machine.bundle("az-a"));
    machine.init(&[&["az-d=10.0.4.10", "--offline"]]).await;
    let second = machine.bundle("az-c");
    let page = machine.edit_and_init(&format!("[[members]]\n{AZ_C}:7400\""), "").await;
    for carrier in ["az-a", "az-b", "az-d"] {
        assert!(machine.revokes(carrier, &first) && machine.revokes(carrier, &second), "{carrier}");
        assert!(!machine.revokes(carrier, &staying), "az-a may still use its first certificate");
    }
    let steps = short_steps(&page["next"]);
    assert!(steps[1].contains("member remove az-c") && steps[2..4] == INSTALLS[..2], "{steps:?}");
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
            assert!(machine.revokes("az-a", &old) && !machine.revokes(successor, &old), "{successor}");
            assert!(machine.list_number(successor) < machine.list_number("az-a"));
            machine.shell(step);
            machine.plan("", "").await;
            assert!(!machine.revokes("az-a", &installed), "{successor} may be using that certificate");
        }
        machine.shell("sh edge/aws.sh --prune");
        machine.plan("", "").await;
        assert!(machine.revokes(successor, &old));
    }
}

#[tokio::test]
async fn a_member_that_stays_after_all_is_installed_first() {
    let machine = Machine::new().with_vpcs(&["vpc-1"], "abc", "192.168.77.10/32");
    machine.init(&[&HOSTS, &["--vip=192.168.77.10"]]).await;
    let (owner, other) = ("name = \"az-a\"\npeer = \"10.0.1.10", AZ_D);
    machine.plan(owner, other).await;
    machine.edit("edge/group.toml", other, owner);
    for _ in 0..3 {
        let (_, page) = machine.init_without_steps(&[]).await;
        assert_eq!(short_steps(&page["next"]), INSTALLS, "{page}");
        assert!(page["warnings"].to_string().contains("do not skip its step"), "{page}");
        assert!(!machine.revokes("az-b", &machine.bundle("az-a")));
    }
}

#[tokio::test]
async fn a_certificate_that_is_not_at_hand_gets_a_warning() {
    let machine = Machine::with_group().await;
    machine.shell("rm -r edge/issued");
    let page = machine.edit_and_init(AZ_C, AZ_D).await;
    assert!(page["revoked"].is_null(), "{page}");
    assert!(page["warnings"].to_string().contains("the key on 10.0.3.10 stays valid"), "{page}");
}
