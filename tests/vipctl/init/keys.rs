//! When `init` issues a key, and when it needs `ca.key`.

use super::changes::{AZ_C, AZ_D, NAMED};
use super::*;

impl Machine {
    /// Runs `vipctl` with these words, which must succeed.
    pub(super) fn vipctl(&self, words: &str) -> String {
        self.shell(&format!("{} {words}", env!("CARGO_BIN_EXE_vipctl")))
    }

    /// Leaves what a fresh clone of the directory has.
    pub(super) fn remove_ignored_files(&self) {
        self.shell("cd edge; rm -f $(grep -v '^#' .gitignore)");
    }

    async fn with_operator() -> Self {
        let machine = Self::new();
        assert_eq!(machine.init(&[&NAMED, &OFFLINE, &["--operators=10.0.9.0/24"]]).await.0, 0);
        machine
    }

    /// Runs `init`, and returns who has got a key, as `NAME REASON`.
    async fn issued_by(&self, arguments: &[&str]) -> Vec<String> {
        let (code, page) = self.init(&[&["--offline"], arguments]).await;
        assert_eq!(code, 0, "{page}");
        let describe =
            |one: &Value| format!("{} {}", one["name"].as_str().unwrap(), one["reason"].as_str().unwrap());
        page["issued"].as_array().unwrap().iter().map(describe).collect()
    }
}

/// A bundle keeps its key, so a certificate with a wrong signature would outlast the repair.
#[tokio::test]
async fn the_key_of_another_ca_signs_nothing() {
    let machine = Machine::with_operator().await;
    machine.vipctl("certs init --cluster edge --dir staging");
    machine.shell("cp staging/ca.key edge");
    let (code, page) = machine.init(&[&["--offline", "az-d=10.0.4.10"]]).await;
    assert!(code == 2 && page.to_string().contains("belongs to another CA"), "{page}");
    machine.shell("test ! -e edge/az-d.bundle");
}

#[tokio::test]
async fn a_fresh_clone_changes_settings_without_the_ca_key() {
    let machine = Machine::with_operator().await;
    machine.remove_ignored_files();
    let (code, page) = machine.init(&[&["--offline", "--route-table=rtb-0b"]]).await;
    assert!(code == 0 && !page["warnings"].to_string().contains("key"), "{page}");
    assert_eq!((&page["issued"], &page["keyless"]), (&json!([]), &json!(["az-a", "az-b", "az-c"])));
    assert!(machine.bundle("az-a").key.is_none());
}

#[tokio::test]
async fn runs_before_the_first_install_keep_the_keys() {
    let machine = Machine::new();
    machine.init_without_steps(&[&NAMED, &OFFLINE]).await;
    let first = machine.bundle("az-a").key;
    machine.shell("mv edge/ca.key .");
    machine.plan("rtb-0a", "rtb-0b").await;
    assert!(first.is_some() && machine.bundle("az-a").key == first);
}

#[tokio::test]
async fn only_the_holder_who_needs_a_key_gets_one() {
    let machine = Machine::with_operator().await;
    assert_eq!(machine.issued_by(&[]).await, [""; 0]);
    assert_eq!(machine.issued_by(&["az-d=10.0.4.10"]).await, ["az-d new"]);
    assert_eq!(machine.issued_by(&["az-c=10.0.3.11"]).await, ["az-c new"]);
    machine.vipctl("certs revoke member az-b --dir edge");
    assert_eq!(machine.issued_by(&[]).await, ["az-b revoked"]);
    assert_eq!(machine.issued_by(&["--renew", "az-a", "admin"]).await, ["az-a asked", "admin asked"]);
    assert_eq!(machine.issued_by(&["--renew"]).await.len(), 5);
    assert_eq!(machine.issued_by(&[]).await, [""; 0]);
    let (code, page) = machine.init(&[&["--offline", "--renew", "az-x"]]).await;
    assert!(code == 2 && page["error"].to_string().contains("az-a az-b az-c az-d admin"), "{page}");
}

#[tokio::test]
async fn a_run_that_needs_the_ca_key_changes_nothing_without_it() {
    let machine = Machine::with_group().await;
    let refusal = async |arguments: &[&str], why: &str| {
        machine.shell("mv edge/ca.key .");
        let files = || machine.shell("find edge -type f | sort | xargs cksum");
        let before = files();
        let (code, page) = machine.init_without_steps(&[&["--offline"], arguments]).await;
        let cause = page["error"]["cause"].to_string();
        assert!(code == 2 && cause.contains(why) && cause.contains("ca.key is missing"), "{page}");
        assert_eq!(files(), before);
        machine.shell("mv ca.key edge");
    };
    refusal(&["az-d=10.0.4.10"], "az-d needs a key").await;
    refusal(&["--renew", "az-b"], "az-b needs a key").await;
    machine.vipctl("certs revoke member az-a --dir edge");
    refusal(&[], "az-a needs a key, because its certificate is revoked").await;
    machine.edit("edge/group.toml", AZ_C, AZ_D);
    refusal(&[], "the key of az-c has to be revoked").await;
}

#[tokio::test]
async fn a_coming_expiry_renews_or_warns() {
    let machine = Machine::with_group().await;
    let tomorrow = vipd_model::WallMs(vipd_runtime::clock::wall().0 + 86_400_000).rfc3339();
    machine.shell(&format!(
        "sed -i -E '/az-b/s/ 2[0-9T:-]+Z 2[0-9T:-]+Z / 2020-01-01T00:00:00Z {tomorrow} /' edge/issued.list; mv edge/ca.key ."
    ));
    let page = machine.edit_and_init("", "").await;
    assert!(
        page["warnings"].to_string().contains("az-b gets no new key, although its certificate is due"),
        "{page}"
    );
    machine.shell("mv ca.key edge");
    assert_eq!(machine.issued_by(&[]).await, ["az-b expiring"]);
}

#[tokio::test]
async fn a_colleagues_renewal_takes_the_old_key_out_of_the_bundle() {
    let machine = Machine::with_group().await;
    machine.shell("cp -a edge other");
    machine.vipctl("init --offline --dir other --renew az-b");
    machine.shell("cp -a other/issued.list other/state edge");
    assert_eq!(machine.edit_and_init("", "").await["keyless"], json!(["az-b"]));
}

/// A directory in the place of a file makes `init` fail at that file, as a full disk would.
#[tokio::test]
async fn a_failed_run_can_be_repeated() {
    for file in ["ca.pem.new", "az-b.bundle", "issued/", "aws.sh", "state/"] {
        for is_first in [true, false] {
            let machine = Machine::new();
            let mut arguments = [&NAMED[..], &OFFLINE].concat();
            if !is_first {
                machine.init(&[&arguments]).await;
                machine.vipctl("certs revoke member az-b --dir edge");
                arguments = vec!["--offline"];
            }
            if !is_first && ["ca.pem.new", "state/"].contains(&file) {
                continue;
            }
            let (make, path) = file.strip_suffix('/').map_or(("mkdir", file), |path| ("ln -s nowhere", path));
            machine.shell(&format!("mkdir -p edge; cd edge; rm -rf {path}; {make} {path}"));
            assert_ne!(machine.init_without_steps(&[&arguments]).await.0, 0, "{file}");
            machine.shell(&format!("rm -r edge/{path}"));
            assert_eq!(machine.init_without_steps(&[&arguments]).await.0, 0, "{file}");
            assert!(
                machine.bundle("az-b").key.is_some() && machine.configuration("az-b").aws.create_missing,
                "{file}"
            );
        }
    }
}

#[tokio::test]
async fn a_key_that_an_interrupted_run_has_left_is_replaced() {
    let machine = Machine::new();
    machine.shell("mkdir edge; touch edge/ca.key");
    assert_eq!(machine.init(&[&NAMED, &OFFLINE]).await.0, 4, "any other key is never overwritten");
    machine.shell("touch edge/ca.pem.new");
    assert_eq!(machine.init(&[&NAMED, &OFFLINE]).await.0, 0);
}

#[tokio::test]
async fn install_says_that_it_is_too_old_for_a_later_format() {
    let machine = Machine::with_group().await;
    machine.edit("edge/az-a.bundle", "vipd bundle 2 ", "vipd bundle 3 ");
    let said = machine.vipctl("install edge/az-a.bundle 2>&1 || echo exit $?");
    let expected = ["this vipctl is too old", "upgrade this host's package", "exit 2"];
    assert!(expected.iter().all(|words| said.contains(words)), "{said}");
}
