//! Two colleagues change their own clones of the directory, and real git merges them.

use std::collections::BTreeSet;

use vipd_testkit::random::Random;
use vipd_transport::tls::{describe, revoked};

use super::*;

const CLONES: [&str; 2] = ["ann", "ben"];
const OPERATORS: [&str; 2] = ["carol", "dave"];

/// Merges ben's clone into ann's, and that back. It follows the manual if both have changed `group.toml`.
const MERGE: &str =
    "for clone in ann ben; do git -C $clone add -A; git -C $clone commit -q --allow-empty -m change; done
    cd ann
    git pull -q --no-rebase --no-edit ../ben main >/dev/null 2>&1 || {
        git diff --name-only --diff-filter=U | tee ../conflicts | xargs git checkout -q --theirs
        git commit -qam merge
    }
    git -C ../ben pull -q --ff-only ../ann main";

struct Team(Machine);

impl Team {
    async fn new() -> Self {
        let machine = Machine::with_group().await;
        machine.shell(
            "git init -q -b main ann; mv edge ann; git -C ann add -A
            git -C ann -c user.name=ann -c user.email=ann@example.com commit -qm first; git clone -q ann ben; cp ann/edge/ca.key ben/edge
            for clone in ann ben; do git -C $clone config user.name $clone; git -C $clone config user.email $clone@example.com; done",
        );
        Self(machine)
    }

    fn run(&self, clone: &str, command: &str) -> String {
        self.0.vipctl(&format!("{command} --dir {clone}/edge"))
    }

    /// Returns the serial numbers of `holder`, which is `ROLE/NAME`, in both clones.
    fn serials(&self, holder: &str) -> BTreeSet<Vec<u8>> {
        let files = holder.replace('/', ".");
        let pem = self.0.shell(&format!("cat */edge/issued/{files}.* 2>/dev/null || true"));
        describe(pem.as_bytes()).unwrap_or_default().into_iter().map(|one| one.serial_bytes).collect()
    }

    fn bundle(&self, member: &str) -> InstallBundle {
        InstallBundle::read(self.0.read(&format!("ann/edge/{member}.bundle")).as_bytes()).unwrap()
    }

    /// What the hosts get.
    fn revoked(&self) -> BTreeSet<Vec<u8>> {
        revoked(self.bundle("az-a").crl.as_bytes()).unwrap().into_iter().map(|entry| entry.serial).collect()
    }
}

#[tokio::test]
async fn no_revoked_key_gets_in_after_a_merge() {
    for seed in 1..5_u64 {
        let (team, mut random) = (Team::new().await, Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        let mut due = BTreeSet::new();
        for round in 0..2 {
            for clone in CLONES {
                for operator in OPERATORS {
                    team.run(clone, &format!("certs issue operator {operator} --out keys-{clone}-{round}"));
                }
                team.run(clone, ["init --offline", "init --offline --renew az-c"][random.below(2)]);
            }
            // A revocation reaches the certificates of earlier seconds.
            tokio::time::sleep(Duration::from_millis(1_100)).await;
            let of_az_c = team.serials("member/az-c");
            let mut replacements = 0;
            for (clone, number) in CLONES.into_iter().zip(11 + 2 * round..) {
                if let Some(operator) = OPERATORS.get(random.below(3)) {
                    team.run(clone, &format!("certs revoke operator {operator}"));
                    due.extend(team.serials(&format!("operator/{operator}")));
                } else {
                    team.run(clone, &format!("init --offline az-c=10.0.3.{number}"));
                    due.extend(of_az_c.clone());
                    replacements += 1;
                }
            }
            team.0.shell(&format!(": >conflicts; {MERGE}"));
            assert!(
                replacements == 2 || team.0.read("conflicts").is_empty(),
                "seed {seed}: {}",
                team.0.read("conflicts")
            );
            team.run("ann", "init --offline");
            assert!(team.revoked().is_superset(&due), "seed {seed}, round {round}");
            assert!(team.serials("member/az-a").is_disjoint(&team.revoked()), "seed {seed}, round {round}");
        }
    }
}

#[tokio::test]
async fn a_merged_revocation_stops_a_copy_without_the_key() {
    let team = Team::new().await;
    for (clone, operator) in CLONES.into_iter().zip(OPERATORS) {
        team.run(clone, &format!("certs issue operator {operator} --out keys"));
        team.run(clone, &format!("certs revoke operator {operator}"));
        team.run(clone, "init --offline");
    }
    team.0.shell(&format!("rm ann/edge/ca.key; {MERGE}"));
    for command in ["init --offline", "apply"] {
        let said = team.0.shell(&format!("! {} {command} --dir ann/edge 2>&1", env!("CARGO_BIN_EXE_vipctl")));
        assert!(said.contains("lacks a revocation") && said.contains("ca.key"), "{command}: {said}");
    }
}

#[tokio::test]
async fn a_member_that_has_left_keeps_no_later_certificate() {
    let team = Team::new().await;
    team.0.shell("sed -i 's/az-c/az-d/; s/10.0.3.10/10.0.4.10/' ann/edge/group.toml");
    team.run("ann", "init --offline");
    team.run("ben", "init --offline --renew az-c");
    team.0.shell(MERGE);
    team.run("ann", "init --offline");
    assert!(team.revoked().is_superset(&team.serials("member/az-c")));
}

#[tokio::test]
async fn init_takes_over_the_list_of_an_earlier_release() {
    let team = Team::new().await;
    team.run("ann", "certs issue operator carol --out keys");
    team.run("ann", "certs revoke operator carol");
    team.0.shell("sed -i /^#revoked/d ann/edge/issued.list");
    team.run("ann", "init --offline");
    team.0.shell("rm ann/edge/crl.pem");
    team.run("ann", "init --offline");
    assert_eq!(team.revoked(), team.serials("operator/carol"));
}
