//! A released vipd and this one in one group, as while members are upgraded one after the other, and when they go back.

use std::path::{Path, PathBuf};

use crate::clients::Expect as _;
use crate::lab::{BOUND, Lab, MEMBERS, programs, until};
use crate::relay::end_later;
use crate::rolling::owner_last;
use crate::status::others;

/// Where `cluster/setup.sh released` has put it.
pub fn released(version: &str) -> PathBuf {
    let home = std::env::var_os("HOME").map(PathBuf::from).unwrap_or_default();
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(|| home.join(".cache"), PathBuf::from);
    let vipd = cache.join("vipd/released").join(version).join("vipd");
    assert!(vipd.exists(), "{} is missing: ./cluster/setup.sh released", vipd.display());
    vipd
}

impl Lab {
    fn running(name: &str, vipd: &Path) -> Self {
        let lab = Lab::up_with(name, &["--no-vipd"]);
        lab.ok(&["install", "all", vipd.to_str().unwrap()]);
        lab.ok(&["start", "all", "--only", "vipd"]);
        lab
    }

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

    /// Version 0.1 cannot keep connections, and version 0.2 needs a list of them.
    fn warns_of_resets_by(&self, owner: &str, older: &str) {
        let (code, would) = self.vipctl_json(owner, &["transfer-leader", "--to", older, "--dry-run"]);
        let warning = would["warnings"][0].as_str().unwrap_or_default();
        assert!(code == 0 && warning.contains("runs an older version of vipd"), "{would}");
    }

    /// As docs/UPGRADE.md has it: install, restart, wait. A member that goes back removes its relay first.
    pub fn runs_from_now_on(&self, member: &str, vipd: &Path) {
        self.ok(&["install", member, vipd.to_str().unwrap()]);
        let ended = self.json(&["stop", member, "--only", "vipd"]);
        assert_eq!(ended[0]["exit_code"], 0, "{ended}");
        let newest = programs().join("vipd");
        if vipd != newest {
            self.inside(member, &[newest.to_str().unwrap(), "--remove-relay"]);
        }
        self.ok(&["start", member, "--only", "vipd"]);
        let (code, said) = self.vipctl_json(member, &["in-service", "--all", "--wait", "30s"]);
        assert_eq!(code, 0, "{said}");
    }
}

#[test]
fn members_of_0_1_are_upgraded_and_go_back() {
    upgrade_and_go_back("upgrade1", "0.1");
}

#[test]
fn members_of_0_2_are_upgraded_and_go_back() {
    upgrade_and_go_back("upgrade2", "0.2");
}

/// An earlier move has left connections on a former owner, which the owner of version 0.2 forwards by its list.
#[test]
fn a_rolling_upgrade_from_0_2_resets_no_connection() {
    let lab = Lab::running("upgradekeeps", &released("0.2"));
    if lab.relay_is_ready() != "az-c" {
        lab.move_to("az-c");
    }
    let earlier = lab.clients(100);
    lab.relay_is_ready();
    lab.move_to("az-a");
    let (later, load) = (lab.clients(100), lab.load("az-a"));
    for member in owner_last("az-a") {
        lab.targets_keep_connections("az-a");
        lab.runs_from_now_on(member, &programs().join("vipd"));
    }
    let owner = lab.relay_is_ready();
    end_later(earlier).assert_none_broke("an upgrade: connections of the former owner");
    end_later(later).assert_none_broke("an upgrade: connections of the owner");
    load.end(&lab, &owner).assert_none_failed("an upgrade", &owner);
    assert!(MEMBERS.iter().all(|member| !lab.inside(member, &["nft", "list", "tables"]).contains("netdev")));
}

/// The VIP moves between the versions in both directions at each step.
fn upgrade_and_go_back(name: &str, version: &str) {
    let (old, new) = (released(version), programs().join("vipd"));
    let lab = Lab::running(name, &old);
    let mut owner = lab.steady();
    let load = lab.load(&owner);
    for (vipd, is_newer) in [(new, true), (old, false)] {
        let [second, third, last] = owner_last(&owner)[..] else { panic!() };
        for member in [second, third] {
            lab.runs_from_now_on(member, &vipd);
            // From one version to the other, and back.
            lab.vip_moves(last, member);
            if is_newer {
                lab.warns_of_resets_by(member, last);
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
