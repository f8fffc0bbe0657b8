//! A released vipd and this one in one group, as while members are upgraded one after the other, and when they go back.

use std::path::{Path, PathBuf};

use crate::lab::{BOUND, Lab, programs, until};
use crate::rolling::owner_last;
use crate::status::others;

/// Where `cluster/setup.sh released` has put it.
fn released(version: &str) -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
    let vipd = cache.join("vipd/released").join(version).join("vipd");
    assert!(vipd.exists(), "{} is missing: ./cluster/setup.sh released", vipd.display());
    vipd
}

impl Lab {
    fn vip_moves(&self, from: &str, to: &str) {
        // One transfer a second is made.
        let moved = until(&format!("the VIP moves to {to}"), BOUND, || {
            let (code, answer) = self.vipctl_json(to, &["transfer-leader", "--to", to]);
            let too_soon =
                answer["error"]["cause"].as_str().is_some_and(|c| c.contains("one transfer a second"));
            assert!(code == 0 || (code == 4 && too_soon), "{answer}");
            if code == 0 { Ok(answer) } else { Err(answer.to_string()) }
        });
        assert_eq!(moved["from"], from, "{moved}");
        assert_eq!(moved["to"], to, "{moved}");
        self.client_reaches(to);
    }

    /// Version 0.1 cannot keep connections.
    fn warns_of_resets_by(&self, owner: &str, older: &str) {
        let (code, would) = self.vipctl_json(owner, &["transfer-leader", "--to", older, "--dry-run"]);
        let warning = would["warnings"][0].as_str().unwrap_or_default();
        assert!(code == 0 && warning.contains("runs an older version of vipd"), "{would}");
    }

    /// As docs/OPERATIONS.md has it: install, restart, wait.
    fn runs_from_now_on(&self, member: &str, vipd: &Path) {
        self.ok(&["install", member, vipd.to_str().unwrap()]);
        let ended = self.json(&["stop", member, "--only", "vipd"]);
        assert_eq!(ended[0]["exit_code"], 0, "{ended}");
        self.ok(&["start", member, "--only", "vipd"]);
        let (code, said) = self.vipctl_json(member, &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }
}

#[test]
fn members_of_0_1_are_upgraded_and_go_back() {
    upgrade_and_go_back("upgrade1", "0.1", Lab::warns_of_resets_by);
}

#[test]
fn members_of_0_2_are_upgraded_and_go_back() {
    upgrade_and_go_back("upgrade2", "0.2", |lab, owner, _| lab.targets_keep_connections(owner));
}

/// The VIP moves between the versions in both directions at each step. `while_mixed` is called with an upgraded owner and
/// a member of the old version.
fn upgrade_and_go_back(name: &str, version: &str, while_mixed: fn(&Lab, &str, &str)) {
    let (old, new) = (released(version), programs().join("vipd"));
    let lab = Lab::up_with(name, &["--no-vipd"]);
    lab.ok(&["install", "all", old.to_str().unwrap()]);
    lab.ok(&["start", "all", "--only", "vipd"]);
    let mut owner = lab.steady();
    let load = lab.load(&owner);
    for (vipd, is_newer) in [(new, true), (old, false)] {
        let [second, third, last] = owner_last(&owner)[..] else { panic!() };
        for member in [second, third] {
            lab.runs_from_now_on(member, &vipd);
            // From one version to the other, and back.
            lab.vip_moves(last, member);
            if is_newer {
                while_mixed(&lab, member, last);
            }
            lab.vip_moves(member, last);
        }
        lab.runs_from_now_on(last, &vipd);
        owner = lab.steady();
        assert!(
            others(last).contains(&owner.as_str()),
            "{last} was the last to go, and handed over to {owner}"
        );
    }
    load.end(&lab, &owner).assert_only_what_straddled_a_swap_failed(&lab, "upgrade and back", &owner);
    lab.assert_fenced();
}
